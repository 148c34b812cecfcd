"""Test that joining members cause the others no needless work in the log or in chat."""

from collections import Counter

import pytest

from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import SendPacket
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.wire.datagrams import DatagramMessage
from gossipchat.cluster.wire.memberlist import decode
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.invariants import entries_match

SIZE = 16
JOINERS = 8


@pytest.mark.full
def test_members_that_join_together_cause_no_receipts_and_few_frames() -> None:
    cluster = SimulatedCluster(seed=1)
    names = cluster.start_converged(SIZE)
    cluster.run(2)
    sent: Counter[str] = Counter()

    def record(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, SendFrames) and node.hostname in names:
            sent.update(type(frame).__name__ for frame in effect.frames)
        elif isinstance(effect, SendPacket):
            for message in map(decode, effect.parts):
                if isinstance(message, DatagramMessage):
                    sent[type(message.datagram).__name__] += 1

    cluster.on_effect = record
    for number in range(JOINERS):
        cluster.start(f"joiner{number}", seeds=["n0"])
        cluster.run(0.05)
    cluster.run(4)

    assert cluster.membership_converged()
    assert entries_match(cluster)
    assert sent["ReceiptDatagram"] == sent["ReceiptQueryDatagram"] == 0
    # Only a new link needs a digest, and a joiner opens about five.
    assert 0 < sent["Digest"] <= 8 * JOINERS
    assert 0 < sent["Have"] <= 2 * SIZE * JOINERS
