"""Test broadcast trees and backfill with slow links, firewalls and malicious peers."""

from collections.abc import Callable

import pytest

from gossipchat.base.types import EntryId
from gossipchat.cluster.effects import BackfillRequest, LinkLost
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.receiving import INVALID_BATCH_REASON
from gossipchat.cluster.routing.events import Reachable
from gossipchat.cluster.wire.frames import Batches, FeedRanges, Frame, Have, Lack
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    delivered_texts,
    duplicate_ratio,
    seeds,
    send_messages,
    start_cluster,
)

pytestmark = pytest.mark.full


def caught_up(cluster: SimulatedCluster, *names: str) -> Callable[[], bool]:
    """Return a predicate that checks if the nodes have every acknowledged message."""

    def condition() -> bool:
        sent: set[EntryId] = set()
        for node in cluster.nodes.values():
            sent.update(node.sent_ids.values())
        return all(sent <= dict(cluster.nodes[name].history()).keys() for name in names)

    return condition


@pytest.mark.promise("durability")
@pytest.mark.parametrize(
    "size",
    [
        5,
        16,
        pytest.param(32, marks=pytest.mark.soak),
    ],
)
def test_established_broadcast_trees_keep_duplicates_below_five_percent(
    size: int,
) -> None:
    cluster = SimulatedCluster(1)
    names = cluster.start_converged(size)
    cluster.run(5)
    send_messages(cluster, names, 3)
    cluster.run(1)
    for node in cluster.running_nodes:
        node.counters.clear()

    send_messages(cluster, names, 100 // size)

    assert cluster.run_until(caught_up(cluster, *names), timeout=1)
    assert duplicate_ratio(cluster.running_nodes) < 0.05


@pytest.mark.promise("durability")
@seeds(2)
def test_broken_tree_edge_is_repaired_by_a_graft(seed: int) -> None:
    """The first message waits for the graft timer. The second is not delayed."""
    conditions = NetworkConditions(latency=0.004, jitter=0.0)
    cluster = start_cluster(seed, size=5, conditions=conditions)
    send_messages(cluster, ["n0"], 5, interval=0.3)

    def drop_batches_to_n1(source: str, target: str, frame: Frame) -> Frame | None:
        if (source, target) == ("n0", "n1") and isinstance(frame, Batches):
            return None
        return frame

    cluster.links.tamper = drop_batches_to_n1
    for deadline in (1.5, 0.1):
        text = f"within {deadline} s"
        cluster.say("n0", text)
        cluster.run(deadline)
        assert text in delivered_texts(cluster.nodes["n1"])
        cluster.run(1)


@pytest.mark.parametrize("size", [5, 12])
@seeds(4)
def test_message_that_reached_one_neighbor_spreads_after_its_author_crashes(
    seed: int, size: int
) -> None:
    cluster = start_cluster(seed, size)
    cluster.run(3)
    author, *others = cluster.running_nodes
    linked_keys = author.running_peer.replication.links()
    neighbor = next(node for node in others if node.key in linked_keys)
    cluster.partition(
        ["n0"], [node.hostname for node in others if node is not neighbor]
    )

    cluster.say("n0", "my last words")
    assert cluster.run_until(lambda: bool(neighbor.history()), timeout=1)
    cluster.crash("n0")

    survivors = [node.hostname for node in others]
    assert cluster.run_until(caught_up(cluster, *survivors), timeout=1)


@seeds(2)
def test_late_joiner_backfills_the_history_with_few_duplicates(seed: int) -> None:
    """
    The new node requests each range over only one link, and its neighbors do not push
    old batches. Runs with an odd random seed use small caches and request limits.
    """
    small_limits = ReplicationConfig(cache_bytes=20_000, max_wanted_bytes=300_000)
    config = small_limits if seed % 2 else None
    cluster = start_cluster(seed, size=4, replication_config=config)
    send_messages(cluster, cluster.nodes, 60, interval=0.002)
    cluster.run(3)

    joiner = cluster.start("joiner", seeds=["n0"])

    assert cluster.run_until(caught_up(cluster, "joiner"), timeout=10)
    assert duplicate_ratio([joiner]) < 0.1


@pytest.mark.promise("durability")
@seeds(2)
def test_requested_page_of_history_is_backfilled_before_the_rest(seed: int) -> None:
    """A user scrolls up while the node is still backfilling over a slow link."""
    page_size = 32
    config = ReplicationConfig(flush_bytes=8192, page_entries=page_size)
    cluster = start_cluster(seed, size=2, replication_config=config)
    send_messages(cluster, ["n0", "n1"], 600, interval=0.002, length=150)
    cluster.run(3)
    cluster.links.bandwidth_limits["joiner"] = 30_000
    joiner = cluster.start("joiner", seeds=["n0"])
    cluster.run(3)
    replication = joiner.running_peer.replication
    by_size = sorted(replication.log.gaps(), key=lambda gap: gap.last - gap.first)
    gaps = list({gap.feed: gap for gap in by_size}.values())
    assert len(gaps) == 2
    page = [
        gap.feed.entry(gap.last - offset) for gap in gaps for offset in range(page_size)
    ]

    joiner.handle(BackfillRequest(tuple(gaps)))

    assert not any(map(replication.log.holds, page))
    cluster.run(2)
    assert all(map(replication.log.holds, page))
    assert replication.log.gaps(), (
        "the rest of the backfill should still be in progress"
    )
    assert cluster.run_until(caught_up(cluster, "joiner"), timeout=120)


@seeds(2)
def test_node_on_a_slow_link_does_not_delay_other_nodes(seed: int) -> None:
    cluster = start_cluster(seed, size=5)
    cluster.links.bandwidth_limits["n4"] = 20_000
    slow_node_caught_up = caught_up(cluster, "n4")

    send_messages(cluster, ["n1"], 300, interval=0.01, length=2000)

    assert cluster.run_until(caught_up(cluster, "n0", "n1", "n2", "n3"), timeout=0.5)
    assert not slow_node_caught_up()
    cluster.run(60)
    assert slow_node_caught_up()


@pytest.mark.promise("key-holders")
@seeds(2)
def test_flooding_author_does_not_starve_another_author_on_a_shared_link(
    seed: int,
) -> None:
    """Both n0 and n1 can only reach n3 through its slow link to n2."""
    bandwidth = 100_000
    flood_count = 250
    flood_text = "x" * 4000
    cluster = start_cluster(seed, size=4)
    cluster.partition(["n0", "n1"], ["n3"])
    cluster.run(15)
    cluster.links.bandwidth_limits["n3"] = bandwidth
    started_at = cluster.scheduler.now

    for number in range(flood_count):
        cluster.say("n0", flood_text, request_id=object())
        if number % 10 == 0:
            cluster.say("n1", f"message {number}")
        cluster.run(0.02)
    quiet_ids = list(cluster.nodes["n1"].sent_ids.values())
    seconds_per_flush = ReplicationConfig().flush_bytes / bandwidth
    cluster.run(3 * seconds_per_flush)

    assert all(map(cluster.nodes["n3"].running_peer.replication.log.holds, quiet_ids))
    receiver_caught_up = caught_up(cluster, "n3")
    assert not receiver_caught_up()
    assert cluster.run_until(receiver_caught_up, timeout=15)
    elapsed = cluster.scheduler.now - started_at
    assert elapsed > flood_count * len(flood_text) / bandwidth


@seeds(4)
def test_batches_that_a_neighbor_advertises_but_withholds_are_fetched_elsewhere(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=3)
    send_messages(cluster, cluster.nodes, 15)
    cluster.run(2)
    everything = tuple(
        FeedRanges.of(feed.id, ((1, feed.segments[-1].last),))
        for feed in cluster.nodes["n0"].disk.feeds().values()
    )

    def advertise_but_withhold(source: str, target: str, frame: Frame) -> Frame | None:
        if "liar" in (source, target) and isinstance(frame, Batches | Lack):
            return None
        if source == "liar" and isinstance(frame, Have):
            return Have(everything)
        return frame

    cluster.links.tamper = advertise_but_withhold
    liar = cluster.start("liar", seeds=["n0"])
    cluster.run(2)
    cluster.partition(["joiner"], ["n0", "n1", "n2"])
    replication = cluster.start("joiner", seeds=["liar"]).running_peer.replication
    cluster.run(3)
    assert replication.links() == (liar.key,)
    assert sum(replication.log.behind().values()) >= 45

    cluster.heal()

    assert cluster.run_until(caught_up(cluster, "joiner"), timeout=20)


@pytest.mark.promise("key-holders")
@seeds(4)
def test_truncated_batch_closes_the_link_and_is_fetched_after_reconnecting(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=5)
    cluster.run(3)
    sender = cluster.nodes["n0"]
    receiver = cluster.nodes["n1"]
    corrupted: list[bytes] = []

    def truncate(source: str, target: str, frame: Frame) -> Frame:
        if corrupted or (source, target) != ("n0", "n1"):
            return frame
        if not isinstance(frame, Batches):
            return frame
        corrupted.append(frame.batches[0][:-1])
        return Batches((corrupted[0], *frame.batches[1:]))

    cluster.links.tamper = truncate
    send_messages(cluster, ["n0", "n3"], 10)
    cluster.run(20)

    assert corrupted
    assert caught_up(cluster, *cluster.nodes)()
    losses = [(name, event) for _, name, event in cluster.notifications_of(LinkLost)]
    assert ("n1", LinkLost(sender.key, INVALID_BATCH_REASON)) in losses
    assert ("n0", LinkLost(receiver.key, INVALID_BATCH_REASON)) in losses
    assert sender.key in receiver.running_peer.replication.links()


@seeds(3)
def test_ring_successor_behind_a_firewall_is_asked_to_dial_back(seed: int) -> None:
    """
    Half of the nodes cannot dial their ring successors, so other nodes relay their
    dial-back requests.
    """
    cluster = SimulatedCluster(seed)
    cluster.start("n0")
    cluster.run(0.1)
    for number in range(1, 12):
        name = f"n{number}"
        # Skip the reachability test, so that the join begins before the firewalls.
        cluster.add_node(name, hostname=name).reachable = Reachable.YES
        cluster.start(name, seeds=["n0"])
    ring = sorted(cluster.nodes.values(), key=lambda node: node.key)
    blocked_pairs = list(zip(ring[::2], ring[1::2], strict=True))
    for node, successor in blocked_pairs:
        cluster.network.add_stateful_firewall(node.hostname, successor.hostname)

    assert cluster.run_until(cluster.membership_converged, timeout=30)
    cluster.run(30)

    for node, successor in blocked_pairs:
        assert successor.key in node.running_peer.replication.links()


@seeds(2)
def test_anti_entropy_recovers_a_batch_that_links_silently_dropped(seed: int) -> None:
    sparse = ReplicationConfig(full_mesh_size=1, min_links=1)
    cluster = start_cluster(seed, replication_config=sparse)
    cluster.run(5)
    first_half = {"n0", "n1", "n2", "n3"}

    def drop_between_halves(source: str, target: str, frame: Frame) -> Frame | None:
        crosses = (source in first_half) != (target in first_half)
        return None if crosses and isinstance(frame, Batches | Have) else frame

    cluster.links.tamper = drop_between_halves
    cluster.say("n1", "reaches one half")
    cluster.run(1)
    assert not cluster.histories_match()

    cluster.links.tamper = None

    assert cluster.run_until(cluster.histories_match, timeout=90)
