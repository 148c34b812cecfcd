"""A team that has been in use for years works as well as a new one."""

import gc
import os
import shutil
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from multiprocessing import get_context
from pathlib import Path

import pytest

from gossipchat.base.warnings import OVERLOADED
from gossipchat.chat.node.services.alerts.webhooks import URL_PATH
from gossipchat.chat.protocol.core.events import RevocationsFound
from testbed.aging.ledger import Ledger, Shown
from testbed.aging.real_nodes import install, new_fast_directory, read_everything
from testbed.aging.server import ALERT_ROOM, SERVER, RunningServer, TeamWithServer
from testbed.aging.team import DAYS_PER_YEAR, AgingTeam, Habits
from testbed.lab import Lab, NodeProcess, Row
from testbed.lab.invites import invite
from testbed.lab.webhooks import post
from tests.compat.contents import download

pytestmark = pytest.mark.processes

REAL_NODES = 6

TIMEOUT = 600.0

EVENTS = (
    "departures",
    "new laptops",
    "backups restored",
    "snapshots restored",
    "room departures",
    "room removals",
    "replies",
    "files",
    "thread replies",
    "alerts",
    "private alerts",
    "webhooks removed",
    "sign-outs",
    "hosted devices removed",
    "server backups",
    "server snapshots",
)
"""The things that must have happened in every run."""

HECTIC = Habits(
    days_between_visits=2,
    messages_per_visit=2,
    departures=7,
    new_laptops=10,
    restores=12,
    backup_age_days=4,
    room_changes=20,
    uses_threads=True,
)
"""With these habits, three weeks contain every kind of event."""

TACITURN = Habits(days_between_visits=20, uses_threads=True)
"""The long runs have few messages, because the daily restarts take most of the time."""

PROGRESS_REPORTS = 50

EARLY_CHECK = 8
"""The progress report after which a long run is first checked, to fail early."""


@pytest.fixture
def home(request: pytest.FixtureRequest) -> Iterator[Path]:
    """Provide a directory for the devices. A long run keeps it if it fails."""
    directory = new_fast_directory()
    failures_before = request.session.testsfailed
    yield directory
    has_failed = request.session.testsfailed > failures_before
    if not (has_failed and request.node.get_closest_marker("soak")):
        shutil.rmtree(directory)


@pytest.mark.minute
def test_team_works_after_a_few_hectic_weeks(home: Path, lab: Lab) -> None:
    with new_workers(1) as workers:
        team = TeamWithServer(
            home, people=5, days=15, checked=4, habits=HECTIC, workers=workers
        )
        team.live_until(team.days)

    check_aging(lab, team)


class ForgetfulServer(RunningServer):
    """A server that ignores the revocations that it finds in its own feed."""

    def _handle_event(self, event: object) -> None:
        if not isinstance(event, RevocationsFound):
            super()._handle_event(event)


def test_checker_notices_credentials_that_a_restore_brings_back(home: Path) -> None:
    team = TeamWithServer(home, people=3, days=3, checked=3, habits=Habits())
    team.server_class = ForgetfulServer
    team.live_until(team.days)

    problems = team.problems()
    team.switch_off()

    assert "hub: on day 3, a revoked webhook works" in problems
    assert "hub: on day 3, a revoked session works" in problems
    assert "hub: on day 3, a revoked push subscription is back" in problems


def test_checker_notices_a_wrong_number_of_replies() -> None:
    ledger = Ledger()
    ledger.public["#lobby"] = ["first", "reply"]
    ledger.threads["reply"] = "first"

    problems = ledger.problems(
        "anna", {"#lobby": [Shown("first", 2), Shown("reply", 0)]}
    )

    assert problems == ["#lobby counts 2 replies to 'first' instead of 1"]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("people", "years", "checked", "founders"),
    [
        pytest.param(10, 1, 10, 2, id="first-year"),
        pytest.param(10, 10, 10, 2, id="10x10"),
        pytest.param(50, 3, 4, 2, id="50x3"),
        pytest.param(200, 1, 7, 5, id="200x1"),
    ],
)
def test_team_works_after_years(
    home: Path,
    lab: Lab,
    capsys: pytest.CaptureFixture[str],
    people: int,
    years: int,
    checked: int,
    founders: int,
) -> None:
    days = years * DAYS_PER_YEAR
    with new_workers(os.cpu_count() or 1) as workers, capsys.disabled():
        print(f"\nThe data directories are in {home}, and stay there after a failure.")
        team = TeamWithServer(
            home,
            people=people,
            days=days,
            checked=checked,
            habits=TACITURN,
            founders=founders,
            workers=workers,
        )
        live_and_report(team)

    check_aging(lab, team)


def new_workers(count: int) -> Executor:
    return ProcessPoolExecutor(
        count,
        get_context("spawn"),
        initializer=prepare_worker,
        initargs=gc.get_threshold(),
    )


def prepare_worker(*gc_threshold: int) -> None:
    # Every stopped node is garbage. Collecting it need not visit the imported modules.
    gc.freeze()
    gc.set_threshold(*gc_threshold)
    # The visits cannot run in parallel, so they should never wait for a CPU.
    os.nice(5)


def live_and_report(team: AgingTeam) -> None:
    """Live through all of a team's days, and print the progress."""
    started_at = time.monotonic()
    for report in range(1, PROGRESS_REPORTS + 1):
        step_started_at = time.monotonic()
        starts_before = team.counts["starts"]
        team.live_until(team.days * report // PROGRESS_REPORTS)
        now = time.monotonic()
        starts = team.counts["starts"]
        pace_ms = 1000 * (now - step_started_at) / (starts - starts_before)
        print(
            f"day {team.day} of {team.days} after {(now - started_at) / 60:.1f} min:"
            f" {starts} restarts, now {pace_ms:.0f} ms each",
            flush=True,
        )
        if report == EARLY_CHECK:
            check_devices(team)


def check_devices(team: AgingTeam) -> None:
    """Check what the checked devices show, and how many feeds they store."""
    team.settle()
    assert team.problems() == []
    assert team.feed_count() <= team.max_feed_count()
    assert team.feed_count(permanent=True) <= team.feed_count()


def check_aging(lab: Lab, team: TeamWithServer) -> None:
    check_devices(team)
    for event, count in team.counts.items():
        lab.record_timing(event, count)
    for event in EVENTS:
        assert team.counts[event], f"the team has had no {event}"

    team.switch_off()
    # The owner comes first, and the people who have joined most recently come last.
    first, *others = team.checked_devices
    devices = [first, *others[1 - REAL_NODES :]]
    install(lab, team, [*devices, team.server])
    nodes = lab.cluster(*(device.name for device in devices))
    nicks = {node: device.nick for node, device in zip(nodes, devices, strict=True)}
    owner = nodes[0]
    server = lab.start(SERVER, "--web", "tcp:0", seeds=[owner])
    post_alerts(team, server)
    newcomer = invite(owner, "newcomer", "--nick=newcomer")
    nicks[newcomer] = "newcomer"
    invite_to_a_private_room(team.ledger, owner, newcomer)
    for node, nick in nicks.items():
        wait_for_ledger(team.ledger, node, nick)

    for node in nicks:
        greet(node, list(nicks))
    message, content = team.oldest_file
    assert download(newcomer, str(message)) == content
    for node in (*nicks, server):
        status = status_after_overload(node)
        assert status["warnings"] == []
        assert status["healthy"]


def status_after_overload(node: NodeProcess) -> Row:
    """Return a node's status once it no longer warns that its host is too busy."""

    def status_if_calm() -> Row | None:
        status = node.status()
        codes = [warning["code"] for warning in status["warnings"]]
        return None if OVERLOADED.code in codes else status

    return node.lab.wait_for(status_if_calm)


def post_alerts(team: TeamWithServer, server: NodeProcess) -> None:
    """Check over HTTP that the server's current webhook works, and no removed one."""
    text = "an alert for the real nodes"
    url = server.status()["frontends"]["web"] + URL_PATH

    def status_for(secret: str) -> int:
        status, _ = post(server, url + secret, {"text": text})
        return status

    assert status_for(team.webhooks[0].secret) == HTTPStatus.OK
    team.ledger.public[ALERT_ROOM].append(text)
    assert status_for(team.revoked_webhooks[0]) == HTTPStatus.NOT_FOUND
    assert status_for(team.revoked_webhooks[-1]) == HTTPStatus.NOT_FOUND


def invite_to_a_private_room(
    ledger: Ledger, founder: NodeProcess, newcomer: NodeProcess
) -> None:
    room = next(room for room in ledger.private if room.founder == founder.name)
    founder.lab.wait_for(
        lambda: any(row["nick"] == newcomer.name for row in founder.stream("people"))
    )
    founder.request("invite_to", room=room.name, user=newcomer.name, history=True)
    room.add(newcomer.name, shares_history=True)


def wait_for_ledger(ledger: Ledger, node: NodeProcess, nick: str) -> None:
    """Wait until a node shows exactly what its person should see."""

    def problems() -> list[str]:
        return ledger.problems(nick, read_everything(node))

    # After a timeout, the assertion below describes what is wrong.
    with suppress(AssertionError):
        node.lab.wait_for(lambda: not node.status()["behind"], timeout=TIMEOUT)
        node.lab.wait_for(lambda: not problems(), timeout=TIMEOUT)
    assert problems() == [], node.name


def greet(sender: NodeProcess, nodes: Sequence[NodeProcess]) -> None:
    """Send a message, and wait until it is the latest one on every node."""
    text = f"greetings from {sender.name}"
    sender.say(text, "#lobby")
    sender.lab.wait_for_each(
        nodes,
        lambda node: node.stream("history", room="#lobby", limit=1)[0]["text"] == text,
    )
