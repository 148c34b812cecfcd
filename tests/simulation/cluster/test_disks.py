"""Test clusters with full, failing, slow or corrupt disks, and retention."""

import pytest

from testbed.simulator.disk import SimulatedDisk
from tests.simulation.builders import (
    delivered_texts,
    no_duplicate_deliveries,
    seeds,
    send_messages,
    start_cluster,
    stored_texts,
)


@pytest.mark.promise("disks")
@seeds(5)
def test_node_with_full_disk_forwards_messages_and_catches_up_later(seed: int) -> None:
    """The only path from n0 to n2 goes through n1, whose disk is full."""
    cluster = start_cluster(seed, size=3)
    cluster.partition(["n0"], ["n2"])
    cluster.run(20)
    relay = cluster.nodes["n1"]
    relay.disk.is_full = True

    send_messages(cluster, ["n0"], 3, interval=0.5)
    assert stored_texts(cluster.nodes["n2"]) == ["0 of n0", "1 of n0", "2 of n0"]
    assert stored_texts(relay) == []
    assert delivered_texts(relay) == []

    cluster.say("n1", "refused")
    cluster.run(1)
    assert "full" in relay.refusals["refused"]

    relay.disk.is_full = False
    assert cluster.run_until(lambda: len(delivered_texts(relay)) == 3, timeout=30)
    cluster.say("n1", "accepted")
    assert cluster.run_until(
        lambda: cluster.histories_match() and len(delivered_texts(relay)) == 4,
        timeout=5,
    )
    assert no_duplicate_deliveries(cluster)


@seeds(2)
def test_node_with_a_failing_disk_does_not_block_other_nodes(
    seed: int,
) -> None:
    """
    Only n1 has n0's messages, and its disk is failing when n2 and n3 join. The new
    nodes can still exchange messages, and they get the history once the disk recovers.
    """
    cluster = start_cluster(seed, size=2)
    for number in range(30):
        cluster.say("n0", f"message {number}")
    faulty = cluster.nodes["n1"]
    assert cluster.run_until(lambda: len(faulty.history()) == 30, timeout=10)
    cluster.crash("n0")
    cluster.crash("n1")
    cluster.start("n1")
    faulty.disk.is_failing = True

    cluster.start("n2", seeds=["n1"])
    cluster.start("n3", seeds=["n1"])
    cluster.run(10)
    cluster.say("n1", "from n1")
    cluster.say("n2", "from n2")
    cluster.run(5)
    assert faulty.refusals["from n1"] == "the disk is failing"
    assert stored_texts(cluster.nodes["n3"]) == ["from n2"]

    faulty.disk.is_failing = False
    assert cluster.run_until(cluster.histories_match, timeout=60)
    assert len(cluster.nodes["n3"].history()) == 31


def test_messages_are_not_acknowledged_or_sent_until_a_slow_disk_commits() -> None:
    cluster = start_cluster(5, size=2)
    cluster.run(3)
    sender = cluster.nodes["n0"]
    receiver = cluster.nodes["n1"]

    sender.disk.latency = 3.0
    cluster.say("n0", "first")
    sender.disk.latency = 0.5
    cluster.say("n0", "second")
    cluster.run(2.9)
    assert receiver.history() == []
    assert sender.sent_ids == {}

    cluster.run(1)
    assert [message.text for message in receiver.delivered[-2:]] == ["first", "second"]


@pytest.mark.full
@seeds(5)
def test_corrupt_batches_and_an_erased_disk_are_restored_from_peers(seed: int) -> None:
    """Repaired messages keep their arrival numbers and are not delivered again."""
    cluster = start_cluster(seed, size=4)
    send_messages(cluster, cluster.nodes, 3, interval=0.2)
    assert cluster.run_until(cluster.histories_match, timeout=10)
    node = cluster.nodes["n1"]
    entries = node.disk.entries()
    messages = list(node.disk.messages)
    history = node.history()

    for _ in range(4):
        node.handle(node.disk.corrupt_random_batch(cluster.scheduler.rng))
    assert len(node.disk.entries()) < len(entries)
    assert cluster.run_until(lambda: node.disk.entries() == entries, timeout=5)
    assert node.disk.messages == messages
    assert no_duplicate_deliveries(cluster)

    # A node starts with an empty database after it has moved a corrupt one aside.
    cluster.crash("n1")
    node.disk = SimulatedDisk()
    cluster.start("n1", seeds=["n3"])
    assert cluster.run_until(lambda: node.history() == history, timeout=60)
    cluster.say("n1", "recovered")
    assert cluster.run_until(
        lambda: cluster.histories_match() and len(stored_texts(node)) == 13, timeout=20
    )


@pytest.mark.full
@seeds(4)
def test_messages_deleted_by_retention_are_not_fetched_again(seed: int) -> None:
    """
    Two nodes trim their feeds while messages are being sent, and restart occasionally.
    The other nodes keep the full history, and a new node gets all of it from them.
    """
    cluster = start_cluster(seed, size=4)
    rng = cluster.scheduler.rng
    trimming_nodes = [cluster.nodes["n1"], cluster.nodes["n2"]]
    deleted: dict[str, set[object]] = {node.name: set() for node in trimming_nodes}
    for number in range(40):
        cluster.say(rng.choice(list(cluster.nodes)), f"message {number}")
        cluster.run(rng.uniform(0, 1))
        node = trimming_nodes[number // 4 % len(trimming_nodes)]
        if number % 4 == 3 and node.is_running:
            before = set(node.history())
            node.handle(node.disk.trim_random_feed(rng))
            deleted[node.name] |= before - set(node.history())
        if number % 10 == 9:
            cluster.crash(node.name)
            cluster.run(1)
            cluster.start(node.name)
    cluster.run(5)

    newcomer = cluster.start("n4", seeds=["n1"])
    assert cluster.run_until(cluster.membership_converged, timeout=60)
    full_history = set(cluster.nodes["n0"].history())
    assert cluster.run_until(
        lambda: set(newcomer.history()) == full_history, timeout=30
    )
    cluster.run(40)

    assert set(cluster.nodes["n3"].history()) == full_history
    for node in trimming_nodes:
        assert deleted[node.name]
        assert set(node.history()) == full_history - deleted[node.name]
        assert node.running_peer.replication.log.behind() == {}
