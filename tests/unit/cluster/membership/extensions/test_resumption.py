"""Test what a node does with old claims when it resumes after a pause."""

from gossipchat.cluster.effects import SendOverLinks
from gossipchat.cluster.membership.core.state import BACKLOG_PERIOD, LONG_STALL
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.flood import short_alive
from gossipchat.cluster.membership.extensions.resumption import ACK_WAIT, MAX_PINGS
from gossipchat.cluster.membership.identity import RUN_TAG, read_tags
from gossipchat.cluster.wire.frames import ClaimKind, Claims, ShortClaim
from gossipchat.cluster.wire.memberlist import Ack, Ping, State, encode
from gossipchat.cluster.wire.serf import encode_tags
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, EVE, Harness, signed_alive

PAUSE = 5.0


def node_linked_to_bob() -> Harness:
    """Start a node that has known Bob and Eve for long. Only Bob acks from now on."""
    node = Harness(b.quiet_config(), auto_ack=True).start().add_nodes(BOB, EVE)
    node.link_to(BOB).advance(40)
    node.unresponsive.add(b.address_of(EVE))
    return node


def incarnation_of_eve(node: Harness) -> int:
    eve = node.membership.member(EVE)
    assert eve is not None
    return eve.incarnation


def test_claim_is_applied_when_its_member_acks() -> None:
    node = node_linked_to_bob()
    node.now += PAUSE  # The input comes before the report of the stall.

    (ping,) = node.receive(signed_alive(EVE, 2)).sent(Ping, to=EVE)
    assert incarnation_of_eve(node) == 1

    node.receive(Ack(ping.seq_no), source=b.address_of(EVE))
    assert incarnation_of_eve(node) == 2


def test_ack_that_has_waited_out_another_pause_proves_nothing() -> None:
    node = node_linked_to_bob()
    node.stall(PAUSE)
    (ping,) = node.receive(signed_alive(EVE, 2)).sent(Ping, to=EVE)
    node.stall(PAUSE)

    effects = node.receive(Ack(ping.seq_no), source=b.address_of(EVE))

    assert incarnation_of_eve(node) == 1
    assert effects.sent(Ping, to=EVE)


def test_claim_needs_no_ping_on_a_new_link_or_once_the_backlog_is_read() -> None:
    node = node_linked_to_bob()
    node.stall(PAUSE)

    node.link_to(EVE)
    frame = Claims(messages=(encode(signed_alive(EVE, 2)),))
    node.receive_frame(b.key_of(EVE), frame)
    assert incarnation_of_eve(node) == 2

    node.advance(BACKLOG_PERIOD)
    node.receive(signed_alive(EVE, 3))
    assert incarnation_of_eve(node) == 3


def test_heal_that_has_waited_out_a_long_pause_is_not_forwarded() -> None:
    node = node_linked_to_bob()
    (eve,) = node.membership.state.members.named([EVE])
    node.stall(LONG_STALL)

    heal = Claims(short_claims=(short_alive(eve, 2),), is_heal=True)

    assert not node.receive_frame(b.key_of(BOB), heal).of(SendOverLinks)


def test_record_from_just_before_the_pause_is_not_sent_on_request() -> None:
    node = node_linked_to_bob()
    node.receive(signed_alive(EVE, 2))
    node.stall(PAUSE)

    effects = node.receive_frame(b.key_of(BOB), Claims(wanted=(EVE,)))

    assert not effects.of(SendOverLinks)


def test_node_does_not_vouch_after_a_short_pause() -> None:
    node = node_linked_to_bob()
    node.unresponsive.add(b.address_of(BOB))
    node.receive(b.dead(BOB))
    node.advance_until(BOB, Status.DEAD, limit=1)
    node.stall(PAUSE)

    effects = node.receive_push_pull(b.listed(BOB), b.listed(EVE, State.DEAD))

    assert not effects.of(SendOverLinks)


def test_member_list_settles_the_claims_that_are_too_many_to_ping() -> None:
    node = node_linked_to_bob()
    node.stall(PAUSE)

    effects = node.receive(*map(b.alive, b.numbered_names(MAX_PINGS + 10)))

    assert len(effects.sent(Ping)) == MAX_PINGS
    assert node.advance(ACK_WAIT).push_pulls()


def test_late_claim_of_a_process_that_has_just_crashed_needs_an_ack() -> None:
    """A crash is confirmed within a pause that the paused node cannot notice."""
    node = node_linked_to_bob()
    tags = read_tags(b.signed_meta(EVE)) or {}
    meta = encode_tags({**tags, RUN_TAG: "1"})
    node.receive(b.alive(EVE, 2, meta=meta))
    crash = ShortClaim(kind=ClaimKind.CRASHED, name=EVE, incarnation=2, by=BOB)
    node.receive_frame(b.key_of(BOB), Claims(short_claims=(crash,)))

    (ping,) = node.receive(b.alive(EVE, 3, meta=meta)).sent(Ping, to=EVE)
    assert incarnation_of_eve(node) == 2

    node.receive(Ack(ping.seq_no), source=b.address_of(EVE))
    assert incarnation_of_eve(node) == 3
