"""Tests that the log and the status warnings are deduplicated and bounded."""

from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.base.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.base.warnings import CLOCKS_DISAGREE, UDP_BLOCKED
from gossipchat.cluster.effects import (
    ExpiredEntries,
    ExpiryNoticed,
    WarningCleared,
    WarningRaised,
)
from gossipchat.cluster.member.monitoring.inbound import (
    UNDECODABLE_WARNING_TTL,
    UndecodablePackets,
)
from gossipchat.cluster.member.monitoring.log_events import (
    MAX_LINE_BURST,
    MAX_LOGGED_SINGLY,
    MAX_SUBJECTS,
    EventLog,
)
from gossipchat.cluster.member.monitoring.warning_list import MAX_WARNINGS, WarningList
from gossipchat.cluster.membership.events import (
    Joined,
    JoinFailed,
    ListChange,
    Member,
    MemberChanged,
    MemberForgotten,
    PacketRejected,
    Status,
)
from gossipchat.cluster.membership.member_list import MembersChanged
from testbed.member_list import ManualMemberList

BOB = NodeName("bob")
SEED = Address("10.0.0.1", 1)
OTHER_SEED = Address("10.0.0.2", 1)

JOIN_FAILED = JoinFailed(SEED, "connection refused")
JOINED = Joined(SEED, members=2)
UDP_WARNING = WarningRaised(BOB, "UDP is blocked", kind=UDP_BLOCKED)
CLOCK_WARNING = WarningRaised(BOB, "clock is ahead", kind=CLOCKS_DISAGREE)
BOB_DIED = MemberChanged(
    Member(BOB, SEED, Status.DEAD, 1), Member(BOB, SEED, Status.ALIVE, 1)
)
BOB_LEFT = MemberChanged(Member(BOB, SEED, Status.LEFT, 1), None)
SPOOFED_PACKETS = [
    PacketRejected(Address(f"fd00::{number}", 1), "type: got 99")
    for number in range(1500)
]
WRONG_KEY_PACKETS = [
    PacketRejected(Address("10.0.0.9", port), "", unknown_key=True) for port in (1, 2)
]


def report_of(change: ListChange) -> MembersChanged:
    return ManualMemberList(AuthorKey(bytes(32))).view.report([change])


def play(steps: list[Any]) -> tuple[list[str], list[str]]:
    """
    Return the log lines and active warnings that result from a sequence of steps.

    A step is either an event, or a number of seconds by which to advance the clock.
    """
    clock = Clock()
    seeds = (SEED, OTHER_SEED)
    event_log = EventLog(
        clock.seconds, clock.callLater, is_seed=lambda address: address in seeds
    )
    active = WarningList(clock, lambda: 0)
    undecodable = UndecodablePackets(clock.seconds)
    active.add_source(undecodable.problems)
    with capturedLogs() as logged:
        for step in steps:
            if isinstance(step, float):
                clock.advance(step)
            else:
                event = report_of(step) if isinstance(step, ListChange) else step
                event_log.write(event)
                active.handle_event(event)
            if isinstance(step, PacketRejected):
                undecodable.record(step)

    warnings = [warning.text for warning in active.list()]
    lines = [
        formatEvent(event) for event in logged if event["log_namespace"] == "gossipchat"
    ]
    return lines, warnings


@pytest.mark.parametrize(
    ("steps", "expected_lines"),
    [
        pytest.param(
            [JOIN_FAILED, JOIN_FAILED],
            ["cannot join through 10.0.0.1:1: connection refused; retrying"],
            id="repeated-join-failure",
        ),
        pytest.param(
            [JOIN_FAILED, JOINED, JOIN_FAILED],
            ["cannot join", "joined the cluster through 10.0.0.1:1", "cannot join"],
            id="join-failure-after-success",
        ),
        pytest.param(
            [Joined(OTHER_SEED, members=2), JOINED, JOIN_FAILED, JOINED, JOINED],
            ["through 10.0.0.2:1", "cannot join", "joined"],
            id="later-join-is-logged-only-after-a-failure",
        ),
        pytest.param(
            [JOIN_FAILED, BOB_DIED, JOIN_FAILED],
            ["cannot join", "is dead", "cannot join"],
            id="join-failure-after-seed-dies",
        ),
        pytest.param(
            [JOIN_FAILED, JoinFailed(SEED, "timed out")] * 5,
            ["refused", "timed out"],
            id="alternating-reasons",
        ),
        pytest.param(
            [PacketRejected(SEED, f"type: got {number}") for number in range(99)],
            ["got 0"],
            id="varying-packet-contents",
        ),
        pytest.param(
            [*SPOOFED_PACKETS, JOIN_FAILED],
            ["packets from"] * MAX_SUBJECTS + ["cannot join"],
            id="spoofed-senders",
        ),
        pytest.param(
            [*[MemberForgotten(BOB), 0.0] * (MAX_LINE_BURST + 500), 0.2, BOB_DIED],
            [
                *["forgotten"] * MAX_LINE_BURST,
                "500 log lines were suppressed",
                "is dead",
            ],
            id="rate-limit",
        ),
        pytest.param(
            [JoinFailed(SEED, "no\nok\x1b[2J \u202eö")],
            ["no\\nok\\x1b[2J \\u202eö"],
            id="control-characters-are-escaped",
        ),
    ],
)
def test_event_log_suppresses_repeats_and_floods(
    steps: list[Any], expected_lines: list[str]
) -> None:
    lines, _ = play(steps)

    for expected, line in zip(expected_lines, lines, strict=True):
        assert expected in line


@pytest.mark.parametrize(
    ("steps", "expected_warnings"),
    [
        pytest.param(
            [
                UDP_WARNING,
                WarningRaised(BOB, "updated", kind=UDP_BLOCKED),
                CLOCK_WARNING,
            ],
            ["(bob): clock is ahead", "(bob): updated"],
            id="same-kind-replaces",
        ),
        pytest.param(
            [UDP_WARNING, CLOCK_WARNING, WarningCleared(BOB, UDP_BLOCKED), BOB_DIED],
            ["clock is ahead"],
            id="cleared-by-kind-but-not-by-death",
        ),
        pytest.param([UDP_WARNING, BOB_LEFT], [], id="member-left"),
        pytest.param([UDP_WARNING, MemberForgotten(BOB)], [], id="member-forgotten"),
        pytest.param([PacketRejected(SEED, "", is_stalled=True)], [], id="wrong-mtu"),
        pytest.param(
            [*WRONG_KEY_PACKETS, UNDECODABLE_WARNING_TTL - 1],
            ["cannot decode packets from 10.0.0.9: they are encrypted"],
            id="wrong-key",
        ),
        pytest.param(
            [*WRONG_KEY_PACKETS, UNDECODABLE_WARNING_TTL + 1],
            [],
            id="wrong-key-expires",
        ),
        pytest.param(
            [*SPOOFED_PACKETS, *WRONG_KEY_PACKETS],
            ["and 95 more", "10.0.0.9"],
            id="spoofed-senders-share-one-warning",
        ),
        pytest.param(
            [*SPOOFED_PACKETS, UNDECODABLE_WARNING_TTL + 1, *WRONG_KEY_PACKETS],
            ["10.0.0.9"],
            id="expired-senders-free-up-space",
        ),
        pytest.param(
            [
                WarningRaised(NodeName(f"m{number}"), "slow", UDP_BLOCKED)
                for number in range(999)
            ],
            ["slow"] * MAX_WARNINGS,
            id="member-limit",
        ),
    ],
)
def test_status_warning_is_listed_for_as_long_as_it_applies(
    steps: list[Any], expected_warnings: list[str]
) -> None:
    _, warnings = play(steps)

    for expected, warning in zip(expected_warnings, warnings, strict=True):
        assert expected in warning


@pytest.mark.promise("nat")
def test_failed_join_through_an_address_that_is_no_seed_promises_no_retry() -> None:
    lines, _ = play([JoinFailed(Address("10.0.0.3", 1), "connection refused")])

    assert lines == ["cannot join through 10.0.0.3:1: connection refused"]


def test_members_that_fail_and_return_together_are_logged_in_a_few_lines() -> None:
    """In each of two partitions, 50 members become suspect, die and return."""
    clock = Clock()
    event_log = EventLog(clock.seconds, clock.callLater)
    statuses = (Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.ALIVE)

    for _ in range(2):
        with capturedLogs() as logged:
            for previous, status in pairwise(statuses):
                for number in range(50):
                    member = Member(NodeName(f"n{number}"), SEED, status, 1)
                    change = MemberChanged(member, replace(member, status=previous))
                    event_log.write(report_of(change))
            clock.advance(60)

        assert len(logged) <= 3 * (MAX_LOGGED_SINGLY + 1)
        deaths = " ".join(line["text"] for line in logged if "dead" in line["text"])
        assert all(f"'n{number}'" in deaths for number in range(50))


def test_partition_that_is_detected_slowly_does_not_get_a_line_per_member() -> None:
    clock = Clock()
    event_log = EventLog(clock.seconds, clock.callLater)

    with capturedLogs() as logged:
        for number in range(120):
            member = Member(NodeName(f"n{number}"), SEED, Status.DEAD, 1)
            change = MemberChanged(member, replace(member, status=Status.SUSPECT))
            event_log.write(report_of(change))
            clock.advance(0.25)

    singles = [line for line in logged if line["text"].startswith("member ")]
    assert len(singles) == MAX_LOGGED_SINGLY


def test_warning_about_undecodable_packets_does_not_quote_them() -> None:
    packet = PacketRejected(Address("10.0.0.9", 1), "label: got 'sign in again'")

    _, (warning,) = play([packet])

    assert "10.0.0.9" in warning and "sign in" not in warning


def test_notice_of_expiry_is_logged_with_the_neighbor_that_reported_it() -> None:
    author = AuthorKey(b"a" * 32)
    source = AuthorKey(b"m" * 32)
    clock = Clock()
    event_log = EventLog(clock.seconds, clock.callLater, {source: "mallory"}.get)
    missed = ExpiredEntries(
        feed=FeedId(author, 1),
        last=9,
        order_key=0,
        source=source,
        earlier_sources=(AuthorKey(b"b" * 32),),
    )

    with capturedLogs() as logged:
        event_log.write(ExpiryNoticed((missed,)))

    (line,) = logged
    assert "'mallory' reported that entries from '61616161' expired" in line["text"]
    assert "it heard this through '62626262'" in line["text"]


def test_thousands_of_dead_and_forgotten_members_take_a_few_short_lines() -> None:
    names = [NodeName(f"web-{number}") for number in range(2500)]
    deaths = [MemberChanged(Member(name, SEED, Status.DEAD, 1), None) for name in names]

    lines, _ = play([*deaths, 60.0, *map(MemberForgotten, names), 60.0])

    assert len(lines) == MAX_LOGGED_SINGLY + 2
    assert max(map(len, lines)) < 1000
    assert lines[-1].endswith("and 2450 others were forgotten")
