"""Serf's join and leave intents, and a graceful leave."""

import pytest

from gossipchat.effects import LeaveRequest
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import (
    ForgetMemberRequest,
    LeaveDone,
    PersistMember,
    Status,
)
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Ack, Alive, Dead, Message, Ping, UserMessage
from gossipchat.wire.serf import JoinIntent, LeaveIntent
from tests.unit.membership import builders as b
from tests.unit.membership.builders import BOB, EVE, ME, Driven, alive, dead, suspect

JOINS, LEAVES = b.serf(JoinIntent(6, BOB)), b.serf(LeaveIntent(5, BOB))
PRUNED = b.serf(LeaveIntent(5, BOB, prune=True))


@pytest.mark.parametrize(
    ("told", "shown"),
    [
        ([LEAVES], []),
        ([LEAVES, dead(by=BOB)], [b.LEFT]),
        ([LEAVES, dead(by=EVE)], [b.LEFT]),
        ([dead(by=EVE), LEAVES], [b.DEAD, b.LEFT]),
        ([LEAVES, JOINS, dead()], [b.DEAD]),
        ([LEAVES, b.serf(JoinIntent(5, BOB)), dead()], [b.LEFT]),
        (
            [LEAVES, dead(by=BOB), alive(BOB, 2), dead(BOB, 2)],
            [b.LEFT, b.ALIVE, b.DEAD],
        ),
    ],
)
def test_the_newest_intent_says_whether_an_end_was_meant(
    told: list[Message], shown: list[Status]
) -> None:
    assert b.idle(BOB).hear(*told).changes() == [(BOB, status) for status in shown]


@pytest.mark.parametrize(
    ("told", "before", "after"),
    [
        ([dead(), PRUNED], None, None),
        ([PRUNED, dead(by=BOB)], b.LEFT, None),
        ([PRUNED, JOINS, dead()], b.DEAD, b.DEAD),
        ([PRUNED], b.ALIVE, b.ALIVE),
    ],
)
def test_a_pruned_member_is_forgotten_if_it_is_gone_within_six_seconds(
    told: list[Message], before: Status | None, after: Status | None
) -> None:
    node = b.idle(BOB)
    node.hear(*told)
    for seconds, status in ((5.9, before), (0.2, after)):
        assert node.status_after(seconds) is status


@pytest.mark.parametrize("about", [BOB, EVE])
def test_only_a_newer_intent_is_passed_on_and_moves_the_clock(about: NodeName) -> None:
    node = b.idle(BOB)
    node.hear(*(b.serf(JoinIntent(ltime, about)) for ltime in (70, 69, 2**64 - 1)))
    node.hear(UserMessage(b"\x00junk"))
    assert node.effects.counted() == ["dropped.ltime", "dropped.serf"]
    assert set(node.advance(5).serf_sent(JoinIntent)) == {JoinIntent(70, about)}
    assert node.membership.state.serf.clock.value == 71


@pytest.mark.parametrize(("seconds", "status"), [(299, b.LEFT), (301, b.DEAD)])
def test_an_intent_waits_a_while_for_its_member(seconds: int, status: Status) -> None:
    node = b.idle()
    node.hear(LEAVES, b.serf(JoinIntent(6, EVE)))
    node.advance(seconds)
    node.hear(alive(), dead(), alive(EVE), dead(EVE, by=ME))
    assert (node.status(BOB), node.status(EVE)) == (status, b.DEAD)


def test_waiting_intents_are_bounded_and_what_crowds_them_is_not_passed_on() -> None:
    """It would come back, and go round for ever: nobody would know it again."""
    node = Driven(b.quiet(MembershipConfig(max_intents=3)), answered=True).start(BOB)
    for names, passed_on in (("abcde", "abc"), ("f", "f")):
        node.advance(301)
        node.hear(*(b.serf(LeaveIntent(1, NodeName(name))) for name in names))
        told = node.advance(5).serf_sent(LeaveIntent)
        assert {intent.node for intent in told} == {*passed_on}
        assert len(node.membership.state.serf.intents) == 3


@pytest.mark.parametrize("prune", [False, True])
def test_a_leave_about_us_is_refuted_with_a_later_join(prune: bool) -> None:
    node = b.idle(BOB)
    node.hear(b.serf(LeaveIntent(50, ME, prune)))
    assert set(node.advance(9).sent(UserMessage)) == {b.serf(JoinIntent(51, ME))}
    assert node.status(ME) is b.ALIVE


def test_who_is_forgotten_is_to_be_forgotten_by_all() -> None:
    node = b.idle(BOB, EVE)
    node.hear(JOINS, dead())
    node.feed(ForgetMemberRequest(BOB))
    assert set(node.advance(5).serf_sent(LeaveIntent)) == {LeaveIntent(7, BOB, True)}


def test_intents_are_passed_on_byte_for_byte() -> None:
    """As received: keys in another order, unknown keys and all."""
    body = b"\x01\x83\xa4Node\xa3bob\xa3New\x01\xa5LTime\xcc\x09"
    node = b.idle(BOB)
    node.hear(UserMessage(body))
    assert {user.body for user in node.advance(5).sent(UserMessage)} == {body}


def test_what_is_remembered_of_the_disk_can_leave_too() -> None:
    """An intent about a member that only the disk knows is about a known one."""
    node = Driven(remembered=(PersistMember(BOB, b.address_of(BOB)),)).start()
    node.hear(LEAVES)
    assert node.status(BOB) is b.LEFT


def leave(node: Driven, limit: float = 5.0) -> float:
    """Ask for it; seconds until it is done."""
    start = node.now
    node.feed(LeaveRequest())
    while not node.effects.notified(LeaveDone):
        assert node.now - start <= limit
        node.advance(0.01)
    return node.now - start


@pytest.mark.parametrize("others", [1, 2, 8, 20, 120])
@pytest.mark.parametrize("seed", range(3))
def test_in_quiet_it_takes_below_two_seconds(others: int, seed: int) -> None:
    """Both messages told as often as any other, on a local network."""
    node = Driven(b.quiet(), answered=True, seed=seed)
    node.start(*(f"m{number}" for number in range(others)))
    node.advance(12)
    assert leave(node) < 2.0


def test_the_intent_comes_before_the_goodbye() -> None:
    """Or Serf would show us as failed; the goodbye is our own word."""
    node = b.idle(BOB, EVE)
    leave(node)
    intent, goodbye = b.serf(LeaveIntent(1, ME)), Dead(1, ME, ME)
    order = [message for _, message in node.effects.sent_to()]
    assert order.count(intent) == order.count(goodbye) == 4 + 2  # gossip, and straight
    assert order.index(intent) < order.index(goodbye)


@pytest.mark.parametrize("seed", range(10))
def test_the_living_are_told_even_where_the_dead_take_all_of_gossip(seed: int) -> None:
    """The quota counts packets, and the lately dead and their pings get some."""
    node = Driven(b.quiet(MembershipConfig.local()), answered=True, seed=seed)
    node.start(BOB, EVE).hear(dead(EVE, by=BOB))
    leave(node)
    told = node.effects.sent(object, to=BOB)
    assert Dead(1, ME, ME) in told and b.serf(LeaveIntent(1, ME)) in told


def test_pings_are_answered_until_the_end() -> None:
    """Or a suspicion would overtake the goodbye."""
    node = b.idle(BOB)
    node.feed(LeaveRequest())
    for _ in range(30):
        node.advance(0.1)
        assert node.hear(Ping(9, ME, b.MY_ADDRESS, BOB)).sent(Ack)


def test_a_suspicion_is_refuted_only_before_the_goodbye() -> None:
    """After it we do not deny that we are gone."""
    node = b.idle(BOB)
    node.feed(LeaveRequest())
    node.hear(suspect(ME, 1))
    assert node.incarnation(ME) == 2
    leave(node)
    for claim in (suspect(ME, 2), dead(ME, 2), alive(ME, 3, address=b.MY_ADDRESS)):
        node.hear(claim)
    assert (node.incarnation(ME), node.status(ME)) == (2, b.LEFT)


def test_our_own_intent_is_not_refuted_when_it_comes_back() -> None:
    """We mean it."""
    node = b.idle(BOB)
    node.feed(LeaveRequest())
    intent = node.advance(0.5).serf_sent(LeaveIntent)[0]
    node.hear(b.serf(intent), b.serf(LeaveIntent(intent.ltime + 5, ME)))
    assert leave(node) < 2.0
    assert node.status(ME) is b.LEFT


@pytest.mark.parametrize("config", [MembershipConfig.wan(), MembershipConfig.local()])
def test_it_is_done_once_within_five_seconds_and_nothing_comes_after_it(
    config: MembershipConfig,
) -> None:
    node = b.idle(BOB, EVE, config=config)
    assert not node.feed(LeaveRequest()).changes()
    assert node.feed(LeaveRequest()) == []
    assert leave(node) < 4.5
    assert node.effects.changes() == [(ME, b.LEFT)]
    assert node.feed(LeaveRequest()).notified(LeaveDone)
    assert node.advance(100) == []
    assert not node.hear(alive("joe")).sent(Alive)


def test_alone_or_among_the_dead_it_is_done_at_once() -> None:
    for node in (b.idle(), b.idle(BOB)):
        node.hear(dead())
        assert leave(node) == 0
