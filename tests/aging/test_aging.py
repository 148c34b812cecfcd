"""A team that has been in use for years works as well as a new one."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from tests.aging.ledger import Ledger
from tests.aging.real_nodes import fast_directory, read_everything, start_nodes
from tests.aging.team import DAYS_PER_YEAR, AgingTeam, Habits
from tests.compat.contents import download
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.invites import invite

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
)
"""The things that must have happened in every run."""

HECTIC = Habits(
    messages_per_start=2, departures=5, new_laptops=8, restores=8, room_changes=20
)
"""With these habits, a few weeks contain every kind of event several times."""


@pytest.fixture
def home() -> Iterator[Path]:
    with fast_directory() as directory:
        yield directory


@pytest.mark.minute
def test_team_works_after_a_few_hectic_weeks(home: Path, lab: Lab) -> None:
    team = AgingTeam(home, people=5, days=25, checked=4, habits=HECTIC)

    check_aging(lab, team)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("people", "years", "checked"), [(10, 10, 10), (50, 3, 4), (200, 1, 4)]
)
def test_team_works_after_years(
    home: Path, lab: Lab, people: int, years: int, checked: int
) -> None:
    days = years * DAYS_PER_YEAR
    team = AgingTeam(home, people=people, days=days, checked=checked, habits=Habits())

    check_aging(lab, team)


def check_aging(lab: Lab, team: AgingTeam) -> None:
    team.live_until(team.days)
    team.settle()
    counts = team.counts
    for event, count in counts.items():
        lab.record_timing(event, count)
    for event in EVENTS:
        assert counts[event], f"the team has had no {event}"
    assert team.problems() == []
    # A restored snapshot forks a feed into two branches, and then begins a new feed.
    extra_feeds = counts["backups restored"] + 3 * counts["snapshots restored"]
    assert team.feed_count() <= counts["devices"] + extra_feeds

    team.switch_off()
    devices = team.checked_devices[:REAL_NODES]
    nodes = start_nodes(lab, team, devices)
    nicks = {node: device.nick for node, device in zip(nodes, devices, strict=True)}
    owner = nodes[0]
    newcomer = invite(owner, "newcomer", "--nick=newcomer")
    nicks[newcomer] = "newcomer"
    invite_to_a_private_room(team.ledger, owner, newcomer)
    for node, nick in nicks.items():
        wait_for_ledger(team.ledger, node, nick)

    for node in nicks:
        greet(node, list(nicks))
    message, content = next(
        device.public_files[0] for device in devices if device.public_files
    )
    assert download(newcomer, str(message)) == content
    for node in nicks:
        status = node.status()
        assert status["warnings"] == []
        assert status["healthy"]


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
