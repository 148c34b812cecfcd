"""Log and status say each thing once, whoever tries to fill them."""

from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.effects import MemberForgotten, WarningCleared, WarningRaised
from gossipchat.membership.events import (
    Joined,
    JoinFailed,
    Member,
    MemberChanged,
    PacketRejected,
    Status,
)
from gossipchat.node.log_events import MAX_LINE_BURST, MAX_SUBJECTS, EventLog
from gossipchat.node.status import MAX_WARNINGS, UNDECODABLE_WARNING_TTL, ActiveWarnings
from gossipchat.types import Address, NodeName

BOB, SEED, OTHER = NodeName("bob"), Address("10.0.0.1", 1), Address("10.0.0.2", 1)
AWAY, JOINED = JoinFailed(SEED, "10.0.0.1:1 refused"), Joined(SEED, 2)
UDP, CLOCK = WarningRaised(BOB, "blocked", "udp"), WarningRaised(BOB, "ahead", "clock")
DEAD = MemberChanged(Member(BOB, SEED, Status.DEAD, 1), Status.ALIVE)
LEFT = MemberChanged(Member(BOB, SEED, Status.LEFT, 1), None)
FORGED = [PacketRejected(Address(f"fd00::{n}", 1), "x: y") for n in range(1500)]
SEALED = [PacketRejected(Address("10.0.0.9", port), "", True) for port in (1, 2)]


def told(*steps: Any) -> tuple[list[str], list[str]]:
    """The log and the warnings after these happenings; a number lets seconds pass."""
    clock = Clock()
    log, troubles = EventLog(clock.seconds), ActiveWarnings(clock.seconds)
    with capturedLogs() as logged:
        for step in steps:
            clock.advance(step if isinstance(step, float) else 0)
            log.write(step)
            troubles.handle_event(step)
    disk, *warnings = [f"{one.member}: {one.text}" for one in troubles.list("disk")]
    assert disk == "None: disk", "it comes first"
    ours = [one for one in logged if one["log_namespace"] == "gossipchat"]
    return list(map(formatEvent, ours)), warnings


@pytest.mark.parametrize(
    ("steps", "lines"),
    [
        ([AWAY, AWAY], ["can't join by 10.0.0.1:1: it refused; trying again"]),
        ([AWAY, JOINED, AWAY], ["can't", "joined the cluster by 10.0.0.1:1", "can't"]),
        ([Joined(OTHER, 2), JOINED, AWAY, JOINED, JOINED], [".2:1", "can't", "joined"]),
        ([AWAY, DEAD, AWAY], ["can't", "is dead", "can't"]),
        ([AWAY, JoinFailed(SEED, "another")] * 5, ["refused", "another"]),
        ([PacketRejected(SEED, f"type: got {n}") for n in range(99)], ["got 0"]),
        ([*FORGED, AWAY], ["packets from"] * MAX_SUBJECTS + ["can't join"]),
        (
            [*[DEAD] * (MAX_LINE_BURST + 500), 0.2, MemberForgotten(BOB)],
            ["is dead"] * MAX_LINE_BURST
            + ["500 more lines were left out", "forgotten"],
        ),
        ([JoinFailed(SEED, "no\nok\x1b[2J \u202eö")], ["no\\nok\\x1b[2J \\u202eö"]),
    ],
)
def test_the_log_says_each_thing_once(steps: list[Any], lines: list[str]) -> None:
    for part, line in zip(lines, told(*steps)[0], strict=True):
        assert part in line


@pytest.mark.parametrize(
    ("steps", "lines"),
    [
        (
            [UDP, WarningRaised(BOB, "still", "udp"), CLOCK],
            ["bob: still", "bob: ahead"],
        ),
        ([UDP, CLOCK, WarningCleared(BOB, "udp"), DEAD], ["ahead"]),
        ([UDP, LEFT], []),
        ([UDP, MemberForgotten(BOB)], []),
        (
            [*SEALED, UNDECODABLE_WARNING_TTL - 1],
            ["10.0.0.9 sends can't be read: it is sealed"],
        ),
        ([*SEALED, UNDECODABLE_WARNING_TTL + 1], []),
        ([*FORGED, *SEALED], ["fd00::"] * MAX_WARNINGS),
        ([*FORGED, UNDECODABLE_WARNING_TTL + 1, *SEALED], ["10.0.0.9"]),
        (
            [WarningRaised(NodeName(f"{n}"), "x") for n in range(999)],
            ["x"] * MAX_WARNINGS,
        ),
    ],
)
def test_a_warning_stands_while_it_goes_on(steps: list[Any], lines: list[str]) -> None:
    for part, line in zip(lines, told(*steps)[1], strict=True):
        assert part in line
