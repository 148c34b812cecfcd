"""Test what live streams deliver after a join or an outage."""

import pytest

from gossipchat.cluster.membership.identity import KIND_TAG
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.wire.frames import Batches
from testbed.simulator.cluster import SimulatedNode
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    delivered_texts,
    seeds,
    send_messages,
    start_cluster,
)
from tests.simulation.cluster.forks import fork_feed

pytestmark = pytest.mark.full

SMALL_WINDOW = ReplicationConfig(page_entries=4, max_wanted_bytes=20_000)


def streamed(node: SimulatedNode, suffix: str = "") -> list[str]:
    return [each.text for each in node.streamed if each.text.endswith(suffix)]


@seeds(3)
def test_newcomer_streams_what_was_sent_once_it_was_listed_and_no_history(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=3)
    send_messages(cluster, ["n0", "n1"], count=10)
    cluster.run(1)

    newcomer = cluster.start("new", seeds=["n0"])
    assert cluster.run_until(cluster.membership_converged, 10)
    cluster.say("n0", "welcome")
    cluster.run(3)

    assert len(delivered_texts(newcomer)) == 21
    assert streamed(newcomer) == ["welcome"]


@pytest.mark.promise("replies")
@seeds(2)
def test_slow_catch_up_keeps_the_order_and_shows_a_fresh_alert_meanwhile(
    seed: int,
) -> None:
    """The catch-up takes longer than a stream waits for an entry that nobody offers."""
    conditions = NetworkConditions(latency=0.2)
    cluster = start_cluster(
        seed, size=4, conditions=conditions, replication_config=SMALL_WINDOW
    )
    cluster.run(5)
    cluster.partition(["n0", "n1"], ["n2", "n3"])
    cluster.run(60)
    send_messages(cluster, ["n0", "n1"], count=150, interval=0.2)
    cluster.heal()
    reader = cluster.nodes["n3"]
    assert cluster.run_until(lambda: bool(streamed(reader)), 60)

    cluster.say("n0", "alert of n0")
    assert cluster.run_until(lambda: "alert of n0" in delivered_texts(reader), 2)
    cluster.run(6)
    assert len(streamed(reader)) < 300

    assert cluster.run_until(lambda: len(streamed(reader)) == 301, 120)
    for sender in ("n0", "n1"):
        assert streamed(reader, sender) == streamed(cluster.nodes[sender], sender)


@seeds(3)
def test_newcomers_that_start_together_stream_no_history(seed: int) -> None:
    cluster = start_cluster(seed, size=3)
    send_messages(cluster, ["n0", "n1"], count=10)
    cluster.run(5)

    newcomers = [cluster.start(f"new{number}", seeds=["n0"]) for number in range(4)]
    cluster.run(15)

    for node in newcomers:
        assert len(delivered_texts(node)) == 20
        assert streamed(node) == []


@seeds(3)
def test_newcomers_that_start_together_stream_whatever_follows_their_own_join(
    seed: int,
) -> None:
    """A newcomer's first neighbor may have joined later, and so have more history."""
    cluster = start_cluster(seed, size=1, conditions=NetworkConditions(latency=0.001))
    cluster.say("n0", "old")
    cluster.run(5)

    news: dict[str, set[str]] = {}
    for number in range(6):
        cluster.start(f"new{number}", seeds=["n0"])
        cluster.run(0.01)
        for name, node in cluster.nodes.items():
            if name != "n0" and node.status_of("n0") is not None:
                news.setdefault(name, set()).add(str(number))
        cluster.say("n0", str(number))
    cluster.run(8)

    assert news
    for name, texts in news.items():
        assert texts <= set(streamed(cluster.nodes[name]))
        assert "old" not in streamed(cluster.nodes[name])


@pytest.mark.parametrize("seconds_apart", [0.5, 20])
@pytest.mark.parametrize("sender_restarts", [False, True])
def test_newcomer_streams_what_was_sent_behind_a_partition_after_it_joined(
    seconds_apart: float, sender_restarts: bool
) -> None:
    """The seed has no log, so the newcomer's first neighbor comes after the heal."""
    cluster = start_cluster(0, size=1)
    cluster.start("seed", seeds=["n0"], tags={KIND_TAG: "member"})
    cluster.say("n0", "old")
    cluster.run(5)
    cluster.partition(["n0"], ["seed", "new"])
    cluster.run(30)

    newcomer = cluster.start("new", seeds=["seed"])
    assert cluster.run_until(lambda: newcomer.status_of("seed") is not None, 10)
    cluster.say("n0", "news")
    cluster.run(seconds_apart)
    if sender_restarts:
        cluster.crash("n0")
        cluster.start("n0")
    cluster.heal()

    assert cluster.run_until(lambda: "news" in streamed(newcomer), 60)
    # A sender that has restarted cannot tell what it had when the newcomer joined.
    assert ("old" in streamed(newcomer)) == sender_restarts


@pytest.mark.parametrize("restarts", [False, True])
def test_interrupted_catch_up_keeps_the_order(restarts: bool) -> None:
    conditions = NetworkConditions(latency=0.2)
    cluster = start_cluster(
        0, size=2, conditions=conditions, replication_config=SMALL_WINDOW
    )
    cluster.run(5)
    cluster.partition(["n0"], ["n1"])
    cluster.run(60)
    send_messages(cluster, ["n0"], count=60, interval=0.2)
    cluster.heal()
    reader = cluster.nodes["n1"]
    assert cluster.run_until(lambda: len(streamed(reader)) > 5, 60)

    cluster.partition(["n0"], ["n1"])
    if restarts:
        cluster.crash("n1")
        cluster.start("n1")
    cluster.run(120)
    cluster.heal()
    cluster.run(60)

    assert streamed(reader) == streamed(cluster.nodes["n0"])


def test_gap_that_retention_has_left_delays_a_stream_only_briefly() -> None:
    cluster = start_cluster(0, size=2)
    cluster.run(5)
    cluster.crash("n1")
    send_messages(cluster, ["n0"], count=10)
    cluster.run(1)
    author = cluster.nodes["n0"]
    while len(author.history()) == 10:
        author.handle(author.disk.trim_random_feed(cluster.scheduler.rng))
    cluster.say("n0", "kept")

    reader = cluster.start("n1")

    assert cluster.run_until(lambda: "kept" in streamed(reader), 15)


def test_stream_does_not_wait_for_an_offered_entry_that_expired_two_hops_away() -> None:
    cluster = start_cluster(0, size=3)
    author = cluster.nodes["n0"]
    reader = cluster.nodes["n2"]
    cluster.run(5)
    cluster.crash("n1")
    cluster.links.tamper = lambda source, target, frame: (
        None
        if isinstance(frame, Batches) and b"stuck" in b"".join(frame.batches)
        else frame
    )
    cluster.say("n0", "stuck")
    cluster.run(1)
    [stuck] = [each for each in author.disk.batches() if b"stuck" in each.encoded]
    cluster.say("n0", "kept")
    assert cluster.run_until(lambda: bool(reader.history()), 30)
    cluster.run(2)
    assert streamed(reader) == []

    cluster.limit_tcp(["n0"], ["n2"], 0)
    author.handle(author.disk.trim(stuck))
    cluster.start("n1")

    assert cluster.run_until(lambda: streamed(reader) == ["kept"], 60)


def test_each_branch_of_a_forked_feed_is_streamed_in_order() -> None:
    cluster = start_cluster(0, size=4)
    fork_feed(cluster, trunk=3, left=8, right=6)
    cluster.run(40)

    for name in ("n1", "n2"):
        for side, count in (("left", 8), ("right", 6)):
            texts = [text for text in streamed(cluster.nodes[name]) if side in text]
            assert texts == [f"{side} {number}" for number in range(count)]
