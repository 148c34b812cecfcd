"""Test how a node tells packet loss from a partition, and what it then does."""

from gossipchat.cluster.effects import Stalled
from gossipchat.cluster.membership.core.packet_loss import (
    MAX_COPIES,
    REPEATS,
    PacketLoss,
)
from gossipchat.cluster.membership.events import MemberSilent, Status
from gossipchat.cluster.wire.memberlist import Ack, IndirectPing, Ping
from tests.unit.cluster.membership import builders as b
from tests.unit.cluster.membership.builders import BOB, Harness

OTHERS = b.numbered_names(8)


def settled_node() -> Harness:
    """Start a node that has measured every member, and whose pings then get no ack."""
    node = b.idle_node().add_nodes(BOB, *OTHERS)
    node.advance(12)
    node.unresponsive = set(map(b.address_of, [BOB, *OTHERS]))
    node.effects.clear()
    return node


def next_pings(node: Harness, count: int) -> list[Ping]:
    return [node.advance_until_sent(Ping) for _ in range(count)]


def lose_packets(node: Harness) -> None:
    """Ack only the fourth ping of several probes."""
    for _ in range(6):
        node.receive(Ack(next_pings(node, 4)[-1].seq_no))
    node.effects.clear()


def test_estimate_ignores_one_lost_ping_is_bounded_and_recovers() -> None:
    loss = PacketLoss()

    loss.record_ack(lost=1)
    assert not loss.is_heavy

    loss.record_ack(lost=1000)
    assert loss.copies == MAX_COPIES

    for _ in range(60):
        loss.record_ack(lost=0)
    assert not loss.is_heavy


def test_acked_repeat_ends_a_probe_and_a_later_helper_starts_no_detour() -> None:
    node = settled_node()
    request = node.advance_until_sent(IndirectPing)
    first, repeat = node.effects.sent(Ping)
    assert first.node == repeat.node == request.node

    node.receive(Ack(repeat.seq_no))
    node.receive(Ack(request.seq_no))

    assert not node.membership.state.members.detoured
    assert node.status_after(0.6, request.node) is Status.ALIVE


def test_member_that_acks_every_ping_late_is_no_sign_of_loss() -> None:
    node = settled_node()

    node.receive(*(Ack(ping.seq_no) for ping in next_pings(node, 4)))

    assert not node.membership.state.loss.is_heavy


def test_late_acks_that_arrive_out_of_order_are_no_sign_of_loss() -> None:
    node = settled_node()
    pings = next_pings(node, 4)
    node.advance(0.2)

    node.receive(*(Ack(ping.seq_no) for ping in reversed(pings)))

    assert not node.membership.state.loss.is_heavy


def test_node_that_runs_late_repeats_no_pings() -> None:
    node = settled_node()
    lose_packets(node)
    node.handle(Stalled(0.9))

    request = node.advance_until_sent(IndirectPing)

    assert len(node.effects.sent(Ping, to=request.node)) == 1


def test_partition_is_no_sign_of_loss() -> None:
    node = settled_node()

    node.advance(20)

    assert node.status(BOB) is not Status.ALIVE
    assert not node.membership.state.loss.is_heavy


def test_node_that_loses_packets_asks_helpers_only_after_many_direct_pings() -> None:
    node = settled_node()
    lose_packets(node)

    request = node.advance_until_sent(IndirectPing)

    assert len(node.effects.sent(Ping, to=request.node)) == 4 * (1 + REPEATS)


def test_search_on_a_lossy_network_starts_with_many_direct_pings() -> None:
    node = settled_node()
    lose_packets(node)

    node.handle(MemberSilent(key=b.key_of(BOB), seconds=1.0))
    node.advance_until_sent(IndirectPing)

    assert len(node.effects.sent(Ping, to=BOB)) == 4 * (1 + REPEATS)


def test_news_of_a_failing_group_starts_one_probe_out_of_turn() -> None:
    node = settled_node()

    effects = node.receive(*map(b.suspect, OTHERS))

    assert effects.counters().count("probes") == 1
