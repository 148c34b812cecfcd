"""Test that a leave or a record of one run of a member does not stick to the next."""

import pytest

from gossipchat.cluster.membership.events import IdentityChecked, Status
from gossipchat.cluster.wire.memberlist import Alive, Ping, Suspect, UserMessage
from gossipchat.cluster.wire.serf import (
    JoinIntent,
    LeaveIntent,
    SerfState,
    encode_serf,
    encode_tags,
)
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, ME, Harness, alive, dead

LEAVE = LeaveIntent(ltime=5, node=BOB)
BOB_HAS_LEFT = encode_serf(SerfState(6, status_ltimes={BOB: 5}, left_members=(BOB,)))
BOB_IS_LEAVING = encode_serf(SerfState(6, leaving_ltimes={BOB: 5}))


def node_with_bob() -> Harness:
    """Return an idle node that has a link to Eve, and so does not gossip."""
    node = b.idle_node().add_nodes(BOB, EVE).link_to(EVE)
    node.advance(12)
    return node


def reinstalled_bob(incarnation: int) -> Alive:
    return alive(BOB, incarnation, meta=b.signed_meta(BOB, b.private_key_of("new")))


def test_member_that_joins_after_a_leave_of_its_name_is_shown_that_leave() -> None:
    """The seed still lists the previous run, and the new join intent is lost."""
    node = b.idle_node(EVE)
    node.receive_push_pull(user_state=BOB_HAS_LEFT)

    effects = node.receive(b.signed_alive(BOB))

    assert effects.sent(UserMessage, to=BOB) == [b.serf(LEAVE)]


@pytest.mark.parametrize("user_state", [BOB_HAS_LEFT, BOB_IS_LEAVING])
def test_live_member_is_shown_a_leave_from_a_push_pull_at_once(
    user_state: bytes,
) -> None:
    node = node_with_bob()

    effects = node.receive_push_pull(user_state=user_state)

    assert node.membership.is_leaving(BOB)
    assert effects.serf_sent(LeaveIntent) == [LEAVE]


def test_long_drain_draws_no_packets_besides_the_probes() -> None:
    node = node_with_bob()
    node.receive(b.serf(LEAVE))

    effects = node.advance(20)

    assert len(effects.sent(Ping)) == len(node_with_bob().advance(20).sent(Ping))
    assert node.membership.is_leaving(BOB)


@pytest.mark.parametrize("has_left", [False, True])
def test_member_is_shown_its_leave_until_it_has_left_or_refuted(has_left: bool) -> None:
    node = node_with_bob()
    node.receive(b.serf(LEAVE))
    effects = node.advance(7)
    probes = effects.sent(Ping, to=BOB)
    assert probes
    assert effects.serf_sent(LeaveIntent) == [LEAVE] * len(probes)
    assert node.membership.is_leaving(BOB)

    node.receive(dead(BOB, by=BOB) if has_left else b.serf(JoinIntent(6, BOB)))

    assert not node.advance(10).serf_sent(LeaveIntent)


def test_node_answers_an_outdated_leave_with_its_join_intent_in_the_ack() -> None:
    node = b.idle_node(BOB)
    node.receive(b.serf(LeaveIntent(50, ME)))
    node.advance(9)

    ping = Ping(7, ME, b.address_of(BOB), BOB)
    effects = node.receive(ping, b.serf(LeaveIntent(50, ME)))

    assert effects.serf_sent(JoinIntent) == [JoinIntent(51, ME)]


def test_push_pull_does_not_apply_a_known_leave_to_the_successor() -> None:
    """One tick later, the leave would also tie with the successor's join intent."""
    node = node_with_bob()
    node.receive(b.serf(LEAVE), dead(BOB, by=BOB), b.signed_alive(BOB, 2))

    node.receive_push_pull(user_state=BOB_HAS_LEFT)

    assert not node.membership.is_leaving(BOB)


def test_successor_with_a_new_key_is_not_leaving_and_its_crash_is_a_death() -> None:
    node = node_with_bob()
    node.receive(b.serf(LEAVE), reinstalled_bob(incarnation=2))

    node.handle(IdentityChecked(b.key_of("new"), b.address_of(BOB), found=True))

    assert not node.membership.is_leaving(BOB)
    node.receive(dead(BOB, 2, by=ME))
    assert node.status(BOB) is Status.DEAD


@pytest.mark.parametrize(
    ("known", "claim", "is_prompted"),
    [
        pytest.param(b.signed_alive(BOB, 5), reinstalled_bob(1), True, id="new-key"),
        pytest.param(
            alive(BOB, 5), alive(BOB, 5, encode_tags({"a": "b"})), True, id="agent"
        ),
        pytest.param(
            alive(BOB, 5), alive(BOB, 4, encode_tags({"a": "b"})), False, id="old-tags"
        ),
    ],
)
def test_member_is_prompted_if_its_record_may_be_from_an_earlier_run(
    known: Alive, claim: Alive, is_prompted: bool
) -> None:
    """A successor at the same address answers the pings for its predecessor."""
    node = b.idle_node()
    node.receive(known)

    prompts = node.receive(claim).sent(Suspect, to=BOB)

    assert prompts == ([b.suspect(BOB, 5, by=ME)] if is_prompted else [])
