"""Tests for the floors that a node learns from its neighbors and passes on."""

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import MAX_LEARNED_FLOORS, FloorLearned
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.replication.events import LinkEnded, LinkOpened
from gossipchat.cluster.replication.inventory import MAX_EMPTIED_FEEDS
from gossipchat.cluster.replication.machine import DIGEST_INTERVAL
from gossipchat.cluster.replication.state import INTERRUPTED_OFFER_LIFETIME
from gossipchat.cluster.wire.frames import Digest, FeedRanges, Have, Lack, Want
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    feed_of,
    have,
    key,
    make_batches,
    want,
)


def floor(last: int, feed: FeedId = FEED, order_key: int = 5) -> FeedRanges:
    return FeedRanges.of(feed, (), last, floor_order_key=order_key)


def passed_on(node: ReplicationHarness) -> list[tuple[int, FeedRanges]]:
    """Return the items of the ``Lack`` frames that the node sends, with their links."""
    return [
        (link, item)
        for link, frame in node.drain_all()
        if isinstance(frame, Lack)
        for item in frame.feeds
    ]


def meet(node: ReplicationHarness, link: int) -> None:
    """Open a link, and receive its first digest."""
    node.handle(LinkOpened(link, key(link), dialed=True))
    digest = node.core.state.inventory.digest()
    node.receive(link, Digest(digest, day_hashes=digest))


def test_floor_is_passed_on_once_to_the_other_neighbors() -> None:
    node = ReplicationHarness(1, 2)

    node.receive(1, Have((floor(9),)))
    assert passed_on(node) == [(2, floor(9))]

    node.receive(2, Lack((floor(9),)))
    assert passed_on(node) == []


def test_floor_outlives_its_link_and_answers_requests() -> None:
    node = ReplicationHarness(1)
    node.receive(1, Have((floor(9),)))
    node.handle(LinkEnded(1, reason=None))

    meet(node, 2)
    assert passed_on(node) == [(2, floor(9))]

    node.now += 10
    node.receive(2, want(3, 3))
    assert [item.floor for _, item in passed_on(node)] == [9]


def test_floor_is_not_learned_for_entries_that_the_node_has() -> None:
    node = ReplicationHarness(1, 2)
    node.receive_batches(1, *make_batches(1, 9))

    node.receive(1, Have((floor(9),)))

    assert not node.effects_of(FloorLearned)


def test_gap_is_not_taken_for_an_expiry() -> None:
    node = ReplicationHarness(1, 2)
    node.receive_batches(1, *make_batches(1, 9)[5:])
    node.now += 600
    node.drain_all()

    node.receive(2, want(3, 3))

    assert [item.floor for _, item in passed_on(node)] == [0]


def test_entries_below_a_learned_floor_are_fetched_and_the_floor_is_held_back() -> None:
    node = ReplicationHarness(1, 2, 3)
    node.receive(2, have(1, 9))
    node.receive(1, Have((floor(9),)))
    assert any(isinstance(frame, Want) for frame in node.frames_sent(2))
    assert passed_on(node) == []

    node.handle(LinkEnded(2, reason=None))
    node.advance(1.2 * DIGEST_INTERVAL)

    assert passed_on(node) == [(3, floor(9))]


def test_learned_floor_does_not_end_the_wait_for_an_interrupted_offer() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(1, Have((floor(9),)))
    node.receive(2, have(1, 9))
    node.handle(LinkEnded(1, reason=None))
    node.handle(LinkEnded(2, reason=None))

    def last_expired(seconds: float) -> int:
        expired = node.core.log.expired_elsewhere(FEED, node.now + seconds)
        assert expired is not None
        return expired.last

    assert last_expired(10) == 0
    assert last_expired(INTERRUPTED_OFFER_LIFETIME) == 9


def test_floor_that_is_learned_after_an_interrupted_offer_ends_the_wait() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 9))
    node.handle(LinkEnded(1, reason=None))

    node.receive(2, Lack((floor(9),)))

    expired = node.core.log.expired_elsewhere(FEED, node.now)
    assert expired is not None
    assert (expired.last, expired.source) == (9, key(2))


def test_only_the_newest_floors_are_kept_and_passed_on() -> None:
    node = ReplicationHarness(1)
    floors = [
        floor(9, feed_of(1, epoch=1000 + number), order_key=number)
        for number in range(MAX_LEARNED_FLOORS + 1)
    ]
    node.receive(1, Lack(tuple(floors)))
    assert len(list(node.core.state.learned_floors)) <= MAX_LEARNED_FLOORS
    node.drain_all()

    assert not node.receive(1, Lack((floors[0],)))
    meet(node, 2)

    assert {item for _, item in passed_on(node)} == set(floors[-MAX_EMPTIED_FEEDS:])


def test_floor_that_a_stored_entry_contradicts_does_not_replace_a_true_one() -> None:
    node = ReplicationHarness(1, 2)
    writer = author(1)
    batches = [
        writer.compose([Entry(order_key=10 * seq, wall_ms=0, kind="say", body=b"")])
        for seq in range(1, 6)
    ]
    node.receive_batches(1, batches[-1])
    node.receive(1, Lack((floor(3, order_key=30),)))

    # Entry 9 cannot be older than entry 5.
    node.receive(2, Lack((floor(9, order_key=40),)))

    known = node.core.state.learned_floors.get(FEED)
    assert known is not None
    assert known.last == 3
