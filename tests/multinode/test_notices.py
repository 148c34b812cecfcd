"""Every line that clients print about an outage, and the situation that causes it."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from gossipchat.base.outages import Cause, Outcome
from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import NO_RELAY, NOT_DELIVERING, STORAGE_FAILING
from gossipchat.chat.node.services.alerts.webhooks import AddWebhook, Destination
from gossipchat.cluster.membership.events import Member, MemberChanged, Status
from gossipchat.cluster.membership.identity import RUN_TAG
from testbed.deferreds import result_of
from testbed.simulator.cluster import SimulatedCluster
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.unit.apps.tui.session_driver import SessionDriver
from tests.unit.server.api.builders import InMemoryClient, items
from tests.unit.server.irc.builders import Server, texts

PROBLEMS = {
    "disk": STORAGE_FAILING.problem("the disk is full"),
    "relay": NO_RELAY.problem("none", delay=0),
    "stuck": NOT_DELIVERING.problem("to a", members=(NodeName("a"),)),
}

STATUSES = {
    "suspect": Status.SUSPECT,
    "cut": Status.DEAD,
    "crash": Status.DEAD,
    "unplug": Status.DEAD,
    "leave": Status.LEFT,
    "back": Status.ALIVE,
    "restart": Status.ALIVE,
}


class Scene:
    """A node with a client of each kind, whose other members follow a script."""

    def __init__(self, place: str) -> None:
        if place == "cluster":
            self.node = FakeNode()
            self.others = {name: self.node.make_member(name).key for name in "abcd"}
        else:
            team = _make_team(has_servers=place == "servers")
            self.node = team["me"]
            self.others = {each.name: each.key for each in team.nodes.values()}
            me = replace(self.node.make_member("me"), key=self.others.pop("me"))
            self.node.update_member(me)
        self._runs = Counter[str]()
        self.play(f"1; back {' '.join(self.others)}; 1")
        self._tail = InMemoryClient(self.node)
        self._tail.request(1, "watch_notices")
        self._irc = Server(self.node).sign_in(self.node.owner.person.nick)
        self._terminal = SessionDriver(self.node)

    def play(self, script: str) -> None:
        """Run steps such as "cut a b; 30; back a". A number waits for seconds."""
        for verb, *names in map(str.split, script.split(";")):
            if verb.isdigit():
                self.node.wait(int(verb))
            elif verb == "warn":
                self.node.warn(*(PROBLEMS[name] for name in names))
            elif verb == "forget":
                result_of(self.node.member.members.forget(*names))
            else:
                for name in names:
                    self._runs[name] += verb == "restart"
                    self.node.update_member(self._member(name, verb))

    def _member(self, name: str, verb: str) -> Member:
        member = self.node.make_member(name, STATUSES[verb])
        return replace(
            member,
            key=self.others[name],
            address=Address("fe80::1", 7946) if verb == "unplug" else member.address,
            changed_at=self.node.clock.seconds(),
            crash_confirmed=verb == "crash",
            tags={RUN_TAG: str(self._runs[name])},
        )

    def notices(self) -> list[dict[str, Any]]:
        return items(self._tail.receive())

    def irc_lines(self) -> list[str]:
        on_server = [each for each in self._irc.receive() if " NOTICE #" not in each]
        return texts(on_server, "NOTICE")

    def terminal_lines(self) -> list[str]:
        return [each.removeprefix("-- ") for each in self._terminal.refresh()]


def _make_team(*, has_servers: bool) -> InlineTeam:
    builder = TeamBuilder.of("me", "a", "b")
    for name in ("hub", "monitor") if has_servers else ():
        builder.add_server(name)
    team = InlineTeam(builder)
    if has_servers:
        host = team["monitor"]
        host.member.frontends["web"] = "http://127.0.0.1:8080/"
        host.webhooks.start()
        request = AddWebhook(destination=Destination(name="#lobby"), nick="alerts")
        team["me"].host_requests.ask(host.key, request)
    team.run()
    return team


A = "a is offline."
AB = "a and b are unreachable."
CATCH_UP = "Both sides will catch up afterward."
ALERTS = "Alerts in #lobby cannot arrive."
HUB = "The server hub is unreachable."
BOTH = "The servers hub and monitor are unreachable."
OFFICE = "a and the server monitor are unreachable."
FAR = "People on other networks get your messages later."

SITUATIONS = {
    # Each has the place, the script, and the lines of `tail` and IRC. Outside a team,
    # the terminals' shorter lines follow.
    "refuted suspicion": ("cluster", "suspect a; 5; back a", [], []),
    "leave and return": ("cluster", "leave a; 30; restart a", [], []),
    "restart before a verdict": ("cluster", "restart a", [], []),
    "crash and restart": (
        "cluster",
        "crash a; 5; restart a",
        [f"Warning: {A}", f"Resolved: {A}"],
        ["a went offline", "a is back"],
    ),
    "dead member is forgotten": (
        "cluster",
        "cut a; 300; forget a",
        [f"Warning: {A}", f"Closed: {A} a was forgotten."],
        ["a went offline", "a was forgotten"],
    ),
    "dead member is forced to leave": (
        "cluster",
        "cut a; 30; leave a",
        [f"Warning: {A}", f"Closed: {A} a has left."],
        ["a went offline", "a has left"],
    ),
    "separate crashes": (
        "cluster",
        "crash a; 30; crash b; 30; restart a",
        [f"Warning: {A}", "Warning: b is offline.", f"Resolved: {A}"],
        ["a went offline", "b went offline", "a is back"],
    ),
    "verdicts and returns one by one": (
        "cluster",
        "suspect a b; cut a; 4; cut b; 30; back a; 6; back b",
        [f"Warning: {AB} {CATCH_UP}", f"Resolved: {AB}"],
        ["a and b are unreachable", "a and b are back"],
    ),
    "staggered heal": (
        "cluster",
        "cut a b; 30; back a; 30; back b",
        [
            f"Warning: {AB} {CATCH_UP}",
            f"Partly resolved: {AB} a is back. b is still offline.",
            f"Resolved: {AB}",
        ],
        ["a and b are unreachable", "a is back", "b is back"],
    ),
    "heal without one who is forgotten": (
        "cluster",
        "cut a b; 30; forget b; 30; back a",
        [
            f"Warning: {AB} {CATCH_UP}",
            f"Update: {AB} b was forgotten. a is still offline.",
            f"Closed: {AB} a is back. b was forgotten.",
        ],
        ["a and b are unreachable", "b was forgotten", "a is back"],
    ),
    "outage takes another member": (
        "cluster",
        "cut a; 5; cut b; 30; back a b",
        [f"Warning: {A}", f"Warning: {AB} {CATCH_UP}", f"Resolved: {AB}"],
        ["a went offline", "b is unreachable", "a and b are back"],
    ),
    "crash during a partition": (
        "cluster",
        "cut a b; 30; crash c; 30; back a b",
        [f"Warning: {AB} {CATCH_UP}", "Warning: c is offline.", f"Resolved: {AB}"],
        ["a and b are unreachable", "c went offline", "a and b are back"],
    ),
    "other warning": (
        "cluster",
        "warn disk; 5; warn",
        [
            "Warning: Messages cannot be stored: the disk is full.",
            "Resolved: Messages cannot be stored.",
        ],
        None,
    ),
    "warning about a member that then dies": (
        "cluster",
        "warn stuck; 5; cut a; warn",
        ["Warning: Messages are not getting through: to a.", f"Warning: {A}"],
        ["Warning: Messages are not getting through: to a.", "a went offline"],
    ),
    "closed lid": ("servers", "cut a; 60; back a", [], None),
    "meeting": ("servers", "cut a b; 60; back a b", [], None),
    "quick restart of a server": ("servers", "leave hub; 5; restart hub", [], None),
    "server is stopped": (
        "servers",
        "leave hub; 30; restart hub",
        [f"Warning: {HUB}", f"Resolved: {HUB}"],
        None,
    ),
    "server is removed": (
        "servers",
        "crash hub; 30; forget hub",
        [f"Warning: {HUB}", f"Closed: {HUB} hub was forgotten."],
        None,
    ),
    "two servers return one by one": (
        "servers",
        "crash hub monitor; 30; restart hub; 30; restart monitor",
        [
            f"Warning: {BOTH} {ALERTS} {FAR}",
            f"Partly resolved: {BOTH} hub is back. monitor is still offline.",
            f"Resolved: {BOTH}",
        ],
        None,
    ),
    "laptop stays closed after a partition": (
        "servers",
        "cut a monitor; 30; back monitor",
        [
            f"Warning: {OFFICE} {ALERTS} {CATCH_UP}",
            f"Partly resolved: {OFFICE} monitor is back. a is still offline.",
        ],
        None,
    ),
    "crash loop": (
        "servers",
        "restart monitor; 20; " * 5 + "60",
        [
            "Warning: The server monitor is unreachable, on and off. Alerts in #lobby"
            " may be delayed or lost.",
            "Resolved: The server monitor is unreachable, on and off.",
        ],
        None,
    ),
    "member that goes again is not said to be back": (
        "servers",
        "restart monitor; 10; " * 3
        + "cut a monitor; 30; back monitor; 15; back a; 12;"
        + "suspect a monitor; 2; cut monitor; 1; cut a; 30",
        [
            "Warning: The server monitor is unreachable, on and off. Alerts in #lobby"
            " may be delayed or lost.",
            f"Warning: {OFFICE} {ALERTS} {CATCH_UP}",
        ],
        None,
    ),
    "hidden warning is not resolved": (
        "servers",
        "warn relay; 5; crash hub; 30; restart hub",
        [
            "Warning: No relay is connected: none.",
            f"Warning: {HUB}",
            f"Resolved: {HUB}",
        ],
        None,
    ),
    "no network": (
        "servers",
        "unplug a b hub monitor; 30; back hub monitor a b",
        [
            f"Warning: This computer is offline. {ALERTS} Your messages are sent when"
            " it reconnects.",
            "Resolved: This computer is offline.",
        ],
        None,
    ),
    "laptops without a server": (
        "laptops",
        "cut a b; 60; back a b",
        [
            "Note: a and b went offline. They get your messages when they are back.",
            "Resolved: a and b went offline.",
        ],
        None,
    ),
    "last laptop says goodbye": ("laptops", "cut a; 30; leave b", [], None),
}


@pytest.mark.parametrize(
    ("place", "script", "expected", "in_terminal"), SITUATIONS.values(), ids=SITUATIONS
)
def test_situation_gives_its_lines(
    place: str, script: str, expected: list[str], in_terminal: list[str] | None
) -> None:
    scene = Scene(place)

    scene.play(f"{script}; 20")

    assert [each["text"] for each in scene.notices()] == expected
    assert scene.irc_lines() == expected
    assert scene.terminal_lines() == (expected if in_terminal is None else in_terminal)


# --- Random incidents -----------------------------------------------------------------

STEPS = 8


def random_incident(
    seed: int, names: list[str]
) -> tuple[list[tuple[float, MemberChanged]], float]:
    """Return what the real protocol tells a node during some faults, and their end."""
    rng = Random(seed)
    cluster = SimulatedCluster(seed)
    for name in ("me", *names):
        cluster.start(name, seeds=["me"])
    assert cluster.run_until(cluster.membership_converged, timeout=20)
    cluster.notifications.clear()
    down: dict[str, str] = {}

    def recover(name: str) -> None:
        if down.pop(name) == "pause":
            cluster.resume(name)
        else:
            cluster.start(name, seeds=["me"])

    for _ in range(STEPS):
        action = rng.choice(["crash", "pause", "cut", "heal", "recover", "recover"])
        name = rng.choice(names)
        if action == "cut":
            side = rng.sample(names, rng.randint(1, len(names)))
            cluster.partition(side, {"me", *names} - {*side})
        elif action == "heal":
            cluster.heal()
        elif down and (action == "recover" or name in down):
            recover(rng.choice(sorted(down)))
        elif action != "recover":
            down[name] = action
            getattr(cluster, action)(name)
        cluster.run(rng.choice([0.5, 4, 15, 30]))
    cluster.heal()
    for name in sorted(down):
        recover(name)
    assert cluster.run_until(cluster.membership_converged, timeout=60)
    changes = [
        (time, event)
        for time, observer, event in cluster.notifications
        if observer == "me" and isinstance(event, MemberChanged)
        if event.member.name != "me"
    ]
    return changes, cluster.scheduler.now


@pytest.mark.parametrize("place", ["cluster", "servers"])
@pytest.mark.parametrize(
    "seed",
    [pytest.param(each, marks=[pytest.mark.full] * (each > 1)) for each in range(10)],
)
def test_clients_tell_one_true_story_of_a_random_incident(
    seed: int, place: str
) -> None:
    scene = Scene(place)
    node = scene.node
    tracker = node.member.outages.tracker
    changes, end = random_incident(seed, list(scene.others))
    offset = node.clock.seconds()
    lines = []
    announced: list[int] = []
    continued: set[int] = set()
    untold: set[str] = set()

    def check_notices() -> None:
        for notice in scene.notices():
            lines.append(notice["text"])
            members = notice["warning"]["members"]
            outages = {each.outage.id for each in map(tracker.latest, members) if each}
            if notice["kind"] == "began" and "on and off" not in notice["text"]:
                assert outages - {*announced}, lines
            if notice["kind"] in ("began", "spread"):
                is_repeat = untold >= {*members} and notice["text"] in lines[-2:-1]
                assert not is_repeat, lines
                announced.extend(outages)
            untold.difference_update(members)
            untold.update(notice["missing"])
            if notice["kind"] == "resolved":
                assert all(
                    node.member.members.by_name[name].is_live for name in members
                ), lines

        # A member that is lost again before its return got a line needs no new one.
        lost = filter(None, map(tracker.missing.get, map(NodeName, untold)))
        continued.update(each.outage.id for each in lost)

    def run_until(time: float) -> None:
        while (remaining := offset + time - node.clock.seconds()) > 1e-6:
            node.clock.advance(min(remaining, 1))
            node.check_warnings()
            check_notices()

    for time, change in changes:
        run_until(time)
        name = change.member.name
        member = replace(
            change.member,
            key=scene.others[name],
            address=node.make_member(name).address,
            changed_at=offset + change.member.changed_at,
        )
        node.update_member(member, like=change)
        check_notices()
    run_until(end + 70)

    assert not untold, lines
    assert scene.irc_lines() == lines
    assert len(scene.terminal_lines()) == len(lines)
    absences = [
        each for outage in tracker.outages() for each in outage.absences.values()
    ]
    assert {each.state for each in absences} <= {Outcome.BACK}
    assert all(each.last_alive_ms <= each.lost_ms for each in absences)
    if place == "cluster":
        lasting = [each for each in absences if each.ended_at > each.lost_at + 25]
        assert {each.outage.id for each in lasting} <= continued, lines


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ("crash", Cause.CRASHED),
        ("pause", Cause.PAUSED),
        ("lose_power", Cause.UNREACHABLE),
    ],
)
@pytest.mark.parametrize("size", [2, 5])
def test_every_member_records_the_cause_of_a_death(
    fault: str, cause: Cause, size: int
) -> None:
    cluster = SimulatedCluster(0)
    victim, *others = cluster.start_converged(size, with_chat=False)
    getattr(cluster, fault)(victim)
    cluster.run(30)

    for name in others:
        node = FakeNode()
        for _, observer, event in cluster.notifications:
            if observer == name and isinstance(event, MemberChanged):
                node.update_member(event.member, like=event)
        (outage,) = node.member.outages.listing()
        assert [(each.name, each.cause) for each in outage.members] == [(victim, cause)]


def test_refusal_by_a_firewall_is_no_crash_once_the_member_is_back() -> None:
    scene = Scene("cluster")

    scene.play("crash a; 30; back a")

    ((absence,),) = (each.members for each in scene.node.member.outages.listing())
    assert (absence.cause, absence.has_restarted) == (Cause.UNREACHABLE, False)
