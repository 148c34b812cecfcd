"""Tests for Serf's join and leave intents, and for leaving gracefully."""

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import LeaveRequest
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import LeaveDone, PersistMember, Status
from gossipchat.cluster.membership.serf.intents import PRUNE_LEAD, REJOIN_TIMEOUT
from gossipchat.cluster.wire.frames import Claims
from gossipchat.cluster.wire.memberlist import (
    Ack,
    Alive,
    Message,
    Ping,
    UserMessage,
    encode,
)
from gossipchat.cluster.wire.serf import JoinIntent, LeaveIntent
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import (
    BOB,
    EVE,
    ME,
    Harness,
    alive,
    dead,
    suspect,
)

LEAVE_INTENT = b.serf(LeaveIntent(ltime=5, node=BOB))
PRUNE_INTENT = b.serf(LeaveIntent(ltime=5, node=BOB, prune=True))
NEWER_JOIN_INTENT = b.serf(JoinIntent(ltime=6, node=BOB))


@pytest.mark.parametrize(
    ("messages", "expected_statuses"),
    [
        ([LEAVE_INTENT], []),
        ([LEAVE_INTENT, dead(BOB, by=BOB)], [Status.LEFT]),
        ([LEAVE_INTENT, dead(BOB, by=EVE)], [Status.LEFT]),
        ([dead(BOB, by=EVE), LEAVE_INTENT], [Status.DEAD, Status.LEFT]),
        ([LEAVE_INTENT, NEWER_JOIN_INTENT, dead(BOB)], [Status.DEAD]),
        ([LEAVE_INTENT, b.serf(JoinIntent(5, BOB)), dead(BOB)], [Status.LEFT]),
        (
            [LEAVE_INTENT, dead(BOB, by=BOB), alive(BOB, 2), dead(BOB, 2)],
            [Status.LEFT, Status.ALIVE, Status.DEAD],
        ),
    ],
)
def test_newest_intent_determines_whether_a_member_has_left_or_died(
    messages: list[Message], expected_statuses: list[Status]
) -> None:
    effects = b.idle_node(BOB).receive(*messages)

    assert effects.status_changes() == [(BOB, status) for status in expected_statuses]


@pytest.mark.parametrize(
    ("messages", "status_before_delay", "status_after_delay"),
    [
        ([dead(BOB), PRUNE_INTENT], None, None),
        ([PRUNE_INTENT, dead(BOB, by=BOB)], Status.LEFT, None),
        ([PRUNE_INTENT, NEWER_JOIN_INTENT, dead(BOB)], Status.DEAD, Status.DEAD),
        ([PRUNE_INTENT], Status.ALIVE, Status.ALIVE),
    ],
)
def test_pruned_member_is_forgotten_if_it_dies_or_leaves_within_six_seconds(
    messages: list[Message],
    status_before_delay: Status | None,
    status_after_delay: Status | None,
) -> None:
    node = b.idle_node(BOB)

    node.receive(*messages)

    assert node.status_after(5.9, BOB) is status_before_delay
    assert node.status_after(0.2, BOB) is status_after_delay


@pytest.mark.parametrize("name", [BOB, EVE], ids=["known-member", "unknown-member"])
def test_outdated_and_invalid_intents_are_not_gossiped(
    name: NodeName,
) -> None:
    """Only the newest valid intent is gossiped and advances the Lamport clock."""
    node = b.idle_node(BOB)

    node.receive(*(b.serf(JoinIntent(ltime, name)) for ltime in (70, 69, 2**64 - 1)))
    node.receive(UserMessage(b"\x00junk"))

    assert node.effects.counters() == ["dropped.ltime", "dropped.serf"]
    assert set(node.advance(5).serf_sent(JoinIntent)) == {JoinIntent(70, name)}
    assert node.membership.state.serf.clock.value == 71


@pytest.mark.parametrize(
    ("delay", "expected"), [(299, Status.LEFT), (301, Status.DEAD)]
)
def test_intent_about_an_unknown_member_is_buffered_for_five_minutes(
    delay: int, expected: Status
) -> None:
    node = b.idle_node()
    node.receive(LEAVE_INTENT, b.serf(JoinIntent(6, EVE)))
    node.advance(delay)

    node.receive(alive(BOB), dead(BOB), alive(EVE), dead(EVE, by=ME))

    assert node.status(BOB) is expected
    assert node.status(EVE) is Status.DEAD


def test_intent_is_not_gossiped_if_buffering_it_evicts_another_unexpired_intent() -> (
    None
):
    """Otherwise, intents that no longer fit in any buffer would circulate forever."""
    config = b.quiet_config(max_intents=3)
    node = Harness(config, auto_ack=True).start(BOB)

    for received, expected in [("abcde", {"a", "b", "c"}), ("f", {"f"})]:
        node.advance(301)
        node.receive(*(b.serf(LeaveIntent(1, NodeName(name))) for name in received))
        gossiped = node.advance(5).serf_sent(LeaveIntent)
        assert {intent.node for intent in gossiped} == expected
        assert len(node.membership.state.serf.intents) == 3


@pytest.mark.parametrize("prune", [False, True])
def test_false_leave_intent_about_this_node_is_refuted_with_a_newer_join_intent(
    prune: bool,
) -> None:
    node = b.idle_node(BOB)

    node.receive(b.serf(LeaveIntent(50, ME, prune=prune)))

    assert set(node.advance(9).sent(UserMessage)) == {b.serf(JoinIntent(51, ME))}
    assert node.status(ME) is Status.ALIVE


def test_leave_intent_that_ties_with_this_nodes_join_intent_is_refuted() -> None:
    """An agent that applied the leave intent first ignores the join intent."""
    node = b.idle_node(BOB)
    node.receive(b.serf(LeaveIntent(50, ME)))
    node.advance(9)

    node.receive(b.serf(LeaveIntent(51, ME)))

    assert set(node.advance(9).sent(UserMessage)) == {b.serf(JoinIntent(52, ME))}


@pytest.mark.parametrize(
    "request_",
    [events.ForgetMemberRequest(BOB), events.ForceLeaveRequest(BOB, prune=True)],
    ids=["forget", "force-leave"],
)
def test_prune_intent_is_newer_than_a_leave_that_agents_have_advanced(
    request_: events.Event,
) -> None:
    """Each push/pull of a Serf agent adds one to the time of a member's leave."""
    node = b.idle_node(BOB, EVE)
    node.receive(LEAVE_INTENT, dead(BOB, by=BOB))
    node.advance(5)
    time_on_agents = 5 + 3

    node.handle(request_)

    (intent,) = set(node.advance(5).serf_sent(LeaveIntent))
    assert (intent.node, intent.prune) == (BOB, True)
    assert intent.ltime > time_on_agents


@pytest.mark.parametrize(
    ("departure", "expected"),
    [
        pytest.param([LEAVE_INTENT, dead(BOB, by=BOB)], Status.DEAD, id="older-leave"),
        pytest.param([dead(BOB, by=BOB)], Status.LEFT, id="leave-at-an-unknown-time"),
    ],
)
def test_member_that_rejoins_and_stays_silent_is_dead_if_its_leave_was_older(
    departure: list[Message], expected: Status
) -> None:
    node = b.idle_node(BOB)
    node.receive(*departure, NEWER_JOIN_INTENT)
    node.advance(REJOIN_TIMEOUT + 1)

    node.receive(dead(BOB, by=BOB))

    assert node.status(BOB) is expected


@pytest.mark.parametrize(
    "first_run",
    [
        pytest.param([], id="unseen"),
        pytest.param([b.serf(LeaveIntent(7, BOB))], id="only-its-leave-seen"),
        pytest.param(
            [alive(BOB, 2), b.serf(LeaveIntent(7, BOB)), dead(BOB, 2, by=BOB)],
            id="seen",
        ),
    ],
)
def test_timeout_of_an_earlier_rejoin_does_not_fail_a_later_one(
    first_run: list[Message],
) -> None:
    node = b.idle_node(BOB)
    node.receive(LEAVE_INTENT, dead(BOB, by=BOB), NEWER_JOIN_INTENT, *first_run)
    node.advance(REJOIN_TIMEOUT - 1)

    node.receive(b.serf(JoinIntent(ltime=8, node=BOB)))

    assert node.status_after(REJOIN_TIMEOUT - 1, BOB) is Status.LEFT
    assert node.status_after(3, BOB) is Status.DEAD


@pytest.mark.parametrize(("prune", "expected"), [(False, Status.LEFT), (True, None)])
def test_forced_leave_applies_to_a_dead_member_and_is_gossiped(
    prune: bool, expected: Status | None
) -> None:
    node = b.idle_node(BOB, EVE)
    node.receive(dead(BOB))

    node.handle(events.ForceLeaveRequest(BOB, prune=prune))

    assert node.status(BOB) is expected
    assert set(node.advance(5).serf_sent(LeaveIntent)) == {
        LeaveIntent(1 + PRUNE_LEAD if prune else 1, BOB, prune=prune)
    }


def test_malformed_intent_in_a_frame_does_not_affect_the_other_intents() -> None:
    node = b.idle_node(BOB).add_nodes(EVE).link_to(EVE)
    node.receive(dead(BOB))
    messages = (encode(UserMessage(b"\x00junk")), encode(LEAVE_INTENT))

    effects = node.receive_frame(b.key_of(EVE), Claims(messages=messages))

    assert "dropped.malformed_claim" in effects.counters()
    assert node.status(BOB) is Status.LEFT


def test_intent_is_forwarded_byte_for_byte() -> None:
    """This intent has an unknown field, and its fields are in an unusual order."""
    body = b"\x01\x83\xa4Node\xa3bob\xa3New\x01\xa5LTime\xcc\x09"
    node = b.idle_node(BOB)

    node.receive(UserMessage(body))

    assert {message.body for message in node.advance(5).sent(UserMessage)} == {body}


def test_leave_intent_applies_to_a_member_restored_from_disk() -> None:
    node = Harness(stored_members=(b.stored(BOB),)).start()

    node.receive(LEAVE_INTENT)

    assert node.status(BOB) is Status.LEFT


# --- Leaving --------------------------------------------------------------------------


def leave(node: Harness) -> float:
    """Make the node leave, and return the seconds that it took to finish."""
    start = node.now
    node.handle(LeaveRequest())
    while not node.effects.notified(LeaveDone):
        assert node.now - start <= 5.0
        node.advance(0.01)
    return node.now - start


@pytest.mark.parametrize("other_members", [1, 2, 8, 20, 120])
@pytest.mark.parametrize("seed", range(3))
def test_leaving_an_idle_cluster_takes_less_than_two_seconds(
    other_members: int, seed: int
) -> None:
    node = Harness(b.quiet_config(), auto_ack=True, seed=seed)
    node.start(*(f"m{number}" for number in range(other_members)))
    node.advance(12)

    assert leave(node) < 2.0


def test_node_that_announces_its_leave_stays_alive_and_does_not_refute_it() -> None:
    node = b.idle_node(BOB, EVE)
    node.handle(events.AnnounceLeaveRequest())
    intent = node.advance(0.5).serf_sent(LeaveIntent)[0]

    node.receive(b.serf(intent))

    assert not node.advance(5).serf_sent(JoinIntent)
    assert node.status(ME) is Status.ALIVE
    assert leave(node) < 2.0


def test_leave_intent_and_its_refutation_are_both_reported() -> None:
    node = b.idle_node(BOB)

    for intent in (LeaveIntent(50, BOB), JoinIntent(51, BOB)):
        reports = node.receive(b.serf(intent)).notified(events.LeaveIntentChanged)
        assert reports == [events.LeaveIntentChanged(BOB)]


def test_leave_intent_is_sent_before_the_leave_message() -> None:
    """In the opposite order, Serf agents would show this node as failed."""
    node = b.idle_node(BOB, EVE)

    leave(node)

    intent = b.serf(LeaveIntent(1, ME))
    leave_message = dead(ME, by=ME)
    sent = node.effects.sent(object)
    # Each message is gossiped four times, and sent directly to both members.
    assert sent.count(intent) == sent.count(leave_message) == 4 + 2
    assert sent.index(intent) < sent.index(leave_message)


@pytest.mark.parametrize("seed", range(10))
def test_live_member_learns_of_the_leave_even_if_all_gossip_goes_to_dead_members(
    seed: int,
) -> None:
    config = b.quiet_config(MembershipConfig.local())
    node = Harness(config, auto_ack=True, seed=seed).start(BOB, EVE)
    node.unresponsive.add(b.address_of(EVE))
    node.receive(dead(EVE, by=BOB))

    leave(node)

    sent_to_bob = node.effects.sent(object, to=BOB)
    assert b.serf(LeaveIntent(1, ME)) in sent_to_bob
    assert dead(ME, by=ME) in sent_to_bob


@pytest.mark.parametrize("is_leaving_too", [False, True])
def test_leaving_node_persists_which_members_are_staying(is_leaving_too: bool) -> None:
    node = b.idle_node(BOB)
    if is_leaving_too:
        node.receive(b.serf(LeaveIntent(5, BOB)))
    node.effects.clear()

    leave(node)

    (saved,) = [each for each in node.effects if isinstance(each, PersistMember)]
    assert (saved.name, saved.left) == (BOB, is_leaving_too)


def test_leaving_node_keeps_acking_pings() -> None:
    """Otherwise, it could be suspected before its leave message has spread."""
    node = b.idle_node(BOB)
    node.handle(LeaveRequest())

    for _ in range(30):
        node.advance(0.1)
        assert node.receive(Ping(9, ME, b.MY_ADDRESS, BOB)).sent(Ack)


def test_leaving_node_refutes_suspicions_only_until_it_sends_its_leave_message() -> (
    None
):
    node = b.idle_node(BOB)
    node.handle(LeaveRequest())
    node.receive(suspect(ME, 1))
    assert node.incarnation(ME) == 2

    leave(node)
    for claim in (suspect(ME, 2), dead(ME, 2), alive(ME, 3, address=b.MY_ADDRESS)):
        node.receive(claim)

    assert node.incarnation(ME) == 2
    assert node.status(ME) is Status.LEFT


def test_leaving_node_does_not_refute_leave_intents_about_itself() -> None:
    node = b.idle_node(BOB)
    node.handle(LeaveRequest())
    intent = node.advance(0.5).serf_sent(LeaveIntent)[0]

    node.receive(b.serf(intent), b.serf(LeaveIntent(intent.ltime + 5, ME)))

    assert leave(node) < 2.0
    assert node.status(ME) is Status.LEFT


@pytest.mark.parametrize(
    "config", [MembershipConfig.wan(), MembershipConfig.local()], ids=["wan", "local"]
)
def test_graceful_leave_finishes_within_five_seconds(
    config: MembershipConfig,
) -> None:
    """A repeated request to leave is harmless, and no timers remain afterward."""
    node = b.idle_node(BOB, EVE, config=config)
    assert not node.handle(LeaveRequest()).status_changes()
    assert node.handle(LeaveRequest()) == []

    assert leave(node) < 4.5

    assert node.effects.status_changes() == [(ME, Status.LEFT)]
    assert node.handle(LeaveRequest()).notified(LeaveDone)
    assert node.advance(100) == []
    assert not node.receive(alive("joe")).sent(Alive)


def test_leave_finishes_immediately_if_no_other_member_is_live() -> None:
    for node in (b.idle_node(), b.idle_node(BOB)):
        node.receive(dead(BOB))
        assert leave(node) == 0


def test_node_that_has_left_neither_forgets_itself_nor_announces_a_new_address() -> (
    None
):
    node = b.idle_node(BOB)
    leave(node)

    node.handle(events.ForgetMemberRequest(ME))
    node.handle(events.AddressChanged(b.address_of("elsewhere")))

    assert node.status(ME) is Status.LEFT
    assert node.incarnation(ME) == 1
    assert not node.effects.of(events.ForgetMember)
