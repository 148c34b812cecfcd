"""
The log says each thing once, whoever tries to fill it.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from twisted.internet.task import Clock
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from gossipchat.effects import MemberForgotten, Warned, WarningOver
from gossipchat.membership.events import (
    Joined,
    JoinFailed,
    Member,
    MemberChanged,
    PacketRefused,
    Status,
)
from gossipchat.node.api import Trouble
from gossipchat.node.log_events import (
    LINES_A_SECOND,
    MAX_SUBJECTS,
    MAX_TROUBLES,
    MOST_LINES,
    UNREADABLE_FOR,
    EventLog,
    Troubles,
)
from gossipchat.node.seeds import SeedAnswered, SeedSilent, SeedUnresolved
from gossipchat.node.upkeep import SaidMuch
from gossipchat.types import Address, NodeName

SEED = Address("192.0.2.1", 7946)


@pytest.fixture
def logged() -> Iterator[list[LogEvent]]:
    """What has been logged, as events."""
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)  # type: ignore[arg-type]
    yield events
    globalLogPublisher.removeObserver(events.append)  # type: ignore[arg-type]


def texts(logged: list[LogEvent]) -> list[str]:
    return [formatEvent(event) for event in logged]


def test_a_seed_that_stays_away_is_told_once(logged: list[LogEvent]) -> None:
    """And again when it was there in between."""
    event_log = EventLog(Clock().seconds)
    event_log.write(JoinFailed(SEED, "nobody there"))
    event_log.write(JoinFailed(SEED, "nobody there"))
    assert texts(logged) == ["can't join by 192.0.2.1:7946: nobody there; trying again"]
    event_log.write(Joined(SEED, 2))
    event_log.write(JoinFailed(SEED, "nobody there"))
    assert len(logged) == 3


def test_a_join_is_told_once_though_several_let_us_in(logged: list[LogEvent]) -> None:
    """And once more of an address that had refused us."""
    event_log = EventLog(Clock().seconds)
    event_log.write(Joined(Address("192.0.2.2", 7946), 2))
    event_log.write(JoinFailed(SEED, "192.0.2.1:7946 refused the connection"))
    event_log.write(Joined(Address("192.0.2.3", 7946), 2))
    event_log.write(Joined(SEED, 2))
    event_log.write(Joined(SEED, 2))
    assert texts(logged) == [
        "joined the cluster by 192.0.2.2:7946",
        "can't join by 192.0.2.1:7946: it refused the connection; trying again",
        "joined the cluster by 192.0.2.1:7946",
    ]


def test_reasons_that_take_turns_are_told_once_each(logged: list[LogEvent]) -> None:
    """Not at every turn."""
    event_log = EventLog(Clock().seconds)
    for _ in range(5):
        event_log.write(JoinFailed(SEED, "one reason"))
        event_log.write(JoinFailed(SEED, "another"))
    assert len(logged) == 2


def test_who_varies_bytes_is_logged_once(logged: list[LogEvent]) -> None:
    """Complaints about packets are told apart by what was wrong with them."""
    event_log = EventLog(Clock().seconds)
    for number in range(100):
        event_log.write(PacketRefused(SEED, f"type byte: got {number}, want 0 to 13"))
    assert len(logged) == 1


def test_forged_senders_do_not_fill_the_disk(logged: list[LogEvent]) -> None:
    """After a thousand of them it is silent about packets, not about seeds."""
    event_log = EventLog(Clock().seconds)
    for number in range(MAX_SUBJECTS + 500):
        source = Address(f"198.51.{number >> 8}.{number & 255}", 1)
        event_log.write(PacketRefused(source, "type byte: got 99"))
    assert len(logged) == MAX_SUBJECTS
    event_log.write(JoinFailed(SEED, "nobody there"))
    assert len(logged) == MAX_SUBJECTS + 1


def test_members_made_up_do_not_fill_the_disk(logged: list[LogEvent]) -> None:
    """Whoever has the key can tell of new ones for ever; how many is said."""
    clock = Clock()
    event_log = EventLog(clock.seconds)
    for number in range(MOST_LINES + 500):
        event_log.write(MemberForgotten(NodeName(f"{number}")))
    assert len(logged) == MOST_LINES
    clock.advance(1 / LINES_A_SECOND)
    event_log.write(MemberForgotten(NodeName("bob")))
    assert texts(logged)[-2:] == [
        "500 more lines were left out here",
        "member 'bob' is forgotten",
    ]


def test_no_word_of_others_begins_a_line_or_steers_a_terminal(
    logged: list[LogEvent],
) -> None:
    """A seed's error message is whatever it likes."""
    EventLog(Clock().seconds).write(
        JoinFailed(SEED, "no\n2026 all is well\x1b[2J \u202eö")
    )
    (line,) = texts(logged)
    assert "no\\n2026 all is well\\x1b[2J \\u202eö" in line


# --- What `status` warns of: each thing once, for as long as it goes on.


BOB = NodeName("bob")
PLACE = Address("192.0.2.7", 7946)


class Watch:
    """A clock that is set by hand."""

    def __init__(self) -> None:
        self.now = 100.0

    def seconds(self) -> float:
        return self.now


def changed(status: Status) -> MemberChanged:
    return MemberChanged(Member(BOB, PLACE, status, 1), Status.ALIVE)


def test_a_node_that_says_much_is_told_what_others_keep_of_it() -> None:
    """As long as it does."""
    troubles = Troubles(Watch().seconds)
    troubles.note(SaidMuch(80 << 20, 64 << 20))
    (told,) = troubles.list()
    assert "80 MiB today: others keep the newest 64 MiB" in told.what
    troubles.note(SaidMuch(0, 64 << 20))
    assert troubles.list() == ()


def test_a_warning_stands_until_it_is_over() -> None:
    """Said again it stands once, in its last words."""
    troubles = Troubles(Watch().seconds)
    troubles.note(Warned(BOB, "its UDP is blocked", "udp"))
    troubles.note(Warned(BOB, "its UDP is still blocked", "udp"))
    troubles.note(Warned(BOB, "its clock is wrong", "clock"))
    assert troubles.list() == (
        Trouble(BOB, "its UDP is still blocked"),
        Trouble(BOB, "its clock is wrong"),
    )
    troubles.note(WarningOver(BOB, "udp"))
    assert troubles.list() == (Trouble(BOB, "its clock is wrong"),)


def test_of_those_who_are_gone_nothing_is_said() -> None:
    """One who left, one who is forgotten; the dead may still need help."""
    troubles = Troubles(Watch().seconds)
    for end, left in (
        (changed(Status.DEAD), 1),
        (changed(Status.LEFT), 0),
        (MemberForgotten(BOB), 0),
    ):
        troubles.note(Warned(BOB, "another key is shown for this name"))
        troubles.note(end)
        assert len(troubles.list()) == left


def test_a_host_that_can_t_be_read_is_named_while_it_goes_on() -> None:
    """By host: each try of a node with another key comes from another port."""
    watch = Watch()
    troubles = Troubles(watch.seconds)
    for port in (1, 2, 3):
        source = Address("198.51.100.9", port)
        troubles.note(PacketRefused(source, "encryption: got another", key=True))
    (trouble,) = troubles.list()
    assert trouble.member is None
    assert "198.51.100.9" in trouble.what
    assert "key" in trouble.what
    watch.now += UNREADABLE_FOR - 1
    assert troubles.list()
    watch.now += 2
    assert troubles.list() == ()


def test_the_disk_comes_first() -> None:
    """It is this node's own."""
    troubles = Troubles(Watch().seconds)
    troubles.note(Warned(BOB, "x"))
    assert troubles.list("the disk is full")[0] == Trouble(None, "the disk is full")


def test_made_up_hosts_do_not_fill_the_memory() -> None:
    """Those of today make room for nobody, those of an hour ago do."""
    watch = Watch()
    troubles = Troubles(watch.seconds)
    for number in range(2 * MAX_TROUBLES):
        source = Address(f"198.51.{number >> 8}.{number & 255}", 1)
        troubles.note(PacketRefused(source, "x: y"))
        troubles.note(Warned(NodeName(f"n{number}"), "x"))
    assert len(troubles.list()) == 2 * MAX_TROUBLES
    watch.now += UNREADABLE_FOR + 1
    troubles.note(PacketRefused(PLACE, "x: y"))
    assert len(troubles.list()) == MAX_TROUBLES + 1


def test_a_seed_stands_there_until_it_answers() -> None:
    """With the last reason."""
    troubles = Troubles(Watch().seconds)
    troubles.note(SeedUnresolved("chat.example:7946", "it has no address"))
    troubles.note(SeedSilent("chat.example:7946", "it refused us: another key"))
    what = "no contact with the seed chat.example:7946: it refused us: another key"
    assert troubles.list() == (Trouble(None, what),)
    troubles.note(SeedAnswered("chat.example:7946"))
    assert troubles.list() == ()
