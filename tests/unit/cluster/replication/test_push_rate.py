"""Tests for limiting how often a node pushes its own batches."""

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.token_bucket import MAX_SLOWDOWN, TokenBucket
from gossipchat.cluster.effects import LeaveRequest, Publish
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import BROADCAST_KIND, Entry
from gossipchat.cluster.log.feed import Author
from gossipchat.cluster.replication.events import EndLink, SendFrames
from gossipchat.cluster.replication.push_rate import PushPacer
from gossipchat.cluster.wire.frames import Digest
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    batches_frame,
    have,
    make_batches,
)

INTERVAL = 0.1
BATCHES = make_batches(1, 5)


def publish(node: ReplicationHarness, *batches: Batch) -> None:
    for batch in batches:
        node.handle(Publish(batch))
        node.drain(1)


def node_that_holds_batches() -> ReplicationHarness:
    """Return a node that has pushed two of ``BATCHES``, and holds the others."""
    node = ReplicationHarness(1, push_burst=2)
    publish(node, *BATCHES)
    assert node.drain_all() == [(1, batches_frame(batch)) for batch in BATCHES[:2]]
    return node


def test_batches_beyond_the_burst_are_pushed_together_after_the_interval() -> None:
    node = node_that_holds_batches()

    node.advance(INTERVAL)

    assert node.drain_all() == [(1, batches_frame(*BATCHES[2:]))]


@pytest.mark.parametrize(
    ("other_kind", "count"), [("message", 4), (BROADCAST_KIND, 16)]
)
def test_push_holds_more_only_of_batches_that_have_nothing_but_broadcasts(
    other_kind: str, count: int
) -> None:
    author = Author(Ed25519PrivateKey.generate(), epoch=1)
    entries = [
        Entry(order_key=1, wall_ms=1, kind=kind, body=bytes(30_500))
        for kind in (BROADCAST_KIND, other_kind)
    ]
    pacer = PushPacer(burst=1, interval=INTERVAL)

    for _ in range(count):
        assert pacer.room
        pacer.hold([author.compose(entries)], now=0)

    assert not pacer.room


def test_batches_that_are_published_together_share_one_push() -> None:
    node = ReplicationHarness(1, push_burst=1)

    node.handle(Publish(BATCHES[-1], preceding=tuple(BATCHES[:-1])))

    assert node.drain_all() == [(1, batches_frame(*BATCHES))]


def test_held_batches_are_not_advertised() -> None:
    """The neighbor would request them, and take the broadcast tree for broken."""
    node = node_that_holds_batches()

    node.receive(1, Digest(bytes(16)))

    assert (1, have(1, 2)) in node.drain_all()


def test_node_that_leaves_pushes_its_held_batches_before_it_closes_its_links() -> None:
    node = node_that_holds_batches()

    effects = node.handle(LeaveRequest())

    assert node.batches_sent(1) == BATCHES[2:]
    kinds = [type(effect) for effect in effects]
    assert kinds.index(SendFrames) < kinds.index(EndLink)


def test_pushes_of_other_nodes_lengthen_the_interval_once_per_frame() -> None:
    node = ReplicationHarness(1, push_burst=1)
    node.receive_batches(1, *make_batches(2, 50))

    publish(node, *BATCHES)

    assert node.core.log.time_until_push(node.now) == pytest.approx(1.1 * INTERVAL)


@pytest.mark.full
@pytest.mark.parametrize(("authors", "rate"), [(1, 10), (16, 35), (24, 45)])
def test_total_rate_of_pushes_grows_with_square_root_of_author_count(
    authors: int, rate: int
) -> None:
    pacers = [PushPacer(20, INTERVAL) for _ in range(authors)]
    pushes = 0
    for now in (tick / 100 for tick in range(6000)):
        for pacer in pacers:
            if pacer.time_until_push(now):
                continue
            pacer.hold(BATCHES[:1], now)
            pacer.release(now)
            pushes += now >= 30
            for other in set(pacers) - {pacer}:
                other.record_remote_push(now)
    assert pushes / 30 == pytest.approx(rate, rel=0.15 if authors > 1 else 0.05)


def test_flood_of_remote_pushes_slows_ours_by_a_bounded_factor() -> None:
    """The delay is at most six intervals, and it ends with the flood."""
    bucket = TokenBucket(1, INTERVAL)
    bucket.spend(0.0)
    bucket.record_remote_spending(100_000, 0.0)
    assert bucket.time_until_token(0.0) == pytest.approx(MAX_SLOWDOWN * INTERVAL)
    bucket.spend(30.0)
    assert bucket.time_until_token(30.0) == pytest.approx(INTERVAL, rel=0.001)
