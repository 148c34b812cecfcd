"""Test the mark on members that answer only through others, and what it costs."""

from collections import Counter

import pytest

from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import MemberChanged, SendPacket, Status
from gossipchat.cluster.wire.memberlist import NO_NAME, Ping, decode
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode


def start(size: int) -> tuple[SimulatedCluster, list[str]]:
    cluster = SimulatedCluster(seed=0)
    names = cluster.start_converged(size, with_chat=False)
    cluster.run(10)
    return cluster, names


def marks(cluster: SimulatedCluster) -> set[tuple[str, str]]:
    """Return each observer and the member that it last reported as indirect."""
    latest = {
        (observer, change.member.name): change.member.is_indirect
        for _, observer, change in cluster.notifications_of(MemberChanged)
    }
    return {pair for pair, is_indirect in latest.items() if is_indirect}


def count_extra_pings(cluster: SimulatedCluster) -> Counter[str]:
    """Start counting each node's anonymous pings, which probes never are."""
    sent: Counter[str] = Counter()

    def record(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, SendPacket):
            for message in map(decode, effect.parts):
                if isinstance(message, Ping) and message.source:
                    sent[node.hostname] += message.source_node == NO_NAME

    cluster.on_effect = record
    return sent


@pytest.mark.parametrize("size", [3, 16])
def test_cut_link_is_marked_at_both_ends_until_it_is_restored(size: int) -> None:
    cluster, _ = start(size)

    cluster.partition(["n0"], ["n2"])
    assert cluster.run_until(lambda: len(marks(cluster)) == 2, 65)
    assert marks(cluster) == {("n0", "n2"), ("n2", "n0")}
    member = cluster.nodes["n0"].member("n2")
    assert member and member.status is Status.ALIVE and member.rtt is None

    cluster.heal()
    cluster.run(2)
    assert not marks(cluster)
    member = cluster.nodes["n0"].member("n2")
    assert member and member.rtt


def test_packet_loss_marks_nobody() -> None:
    cluster, names = start(8)
    for name in names:
        cluster.network.set_packet_loss(name, inbound=0.3, outbound=0)
    pings = count_extra_pings(cluster)

    cluster.run(120)

    assert pings.total() > 20
    changes = cluster.notifications_of(MemberChanged)
    assert not any(change.member.is_indirect for _, _, change in changes)


def test_pings_are_limited_and_stop_in_a_partition_and_on_working_paths() -> None:
    cluster, names = start(16)
    pings = count_extra_pings(cluster)
    cluster.run(10)
    assert pings.total() == 0

    cluster.partition(["n0"], names[10:])
    assert cluster.run_until(lambda: len(marks(cluster)) == 12, 90)
    cluster.run(10)
    pings.clear()
    cluster.run(30)
    assert 0 < max(pings.values()) <= 36

    cluster.partition(names[:10], names[10:])
    cluster.run(30)
    pings.clear()
    cluster.run(10)
    assert pings.total() == 0
    assert not marks(cluster)
