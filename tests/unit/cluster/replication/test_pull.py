"""Tests for requesting missing entries: what is requested, from which link and when."""

from itertools import pairwise
from typing import Any

from msgspec.structs import replace

from gossipchat.cluster.effects import (
    BackfillRequest,
    BatchesNotPersisted,
    BatchesPersisted,
    Gap,
    Stalled,
    TimerFired,
)
from gossipchat.cluster.log.batch import footprint_of
from gossipchat.cluster.log.feed import Segment, branch_of
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import CorruptionFound, LinkEnded
from gossipchat.cluster.replication.pull import FIRST_OFFER_DELAY, MAX_LINKS_PER_FEED
from gossipchat.cluster.replication.state import TimerKey
from gossipchat.cluster.wire.frames import FeedRanges, Have, Lack, Want
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    feed_of,
    have,
    make_batches,
    next_batch,
    want,
)

BATCHES = make_batches(1, 10, entries=10)
ASSUMED_ENTRY_BYTES = footprint_of(512, entries=1)
"""The memory per entry that a node assumes until it has received some."""


def node_with_offers(last: int, links: int = 2, **settings: Any) -> ReplicationHarness:
    """Start a node whose neighbors, numbered from 1, all offer FEED up to ``last``."""
    settings.setdefault("page_entries", 10**9)
    link_numbers = range(1, links + 1)
    node = ReplicationHarness(*link_numbers, **settings)
    for link in link_numbers:
        node.receive(link, have(1, last))
    return node


def take_wants(node: ReplicationHarness) -> list[tuple[int, Want]]:
    """Return the Want frames sent since the last call, each with its link."""
    sent = node.drain_all()
    return [(link, frame) for link, frame in sent if isinstance(frame, Want)]


def wants_after(node: ReplicationHarness, seconds: float) -> list[tuple[int, Want]]:
    """Let time pass, run the timeout check and return the resulting Want frames."""
    node.drain_all()
    node.now += seconds
    node.handle(TimerFired(TimerKey.WANTS))
    return take_wants(node)


def test_missing_range_is_requested_from_one_neighbor_at_a_time() -> None:
    node = node_with_offers(10)
    node.receive(2, have(1, 15))
    assert take_wants(node) == [(1, want(1, 10)), (2, want(11, 15))]
    assert node.core.log.behind() == {FEED.author: 15}

    node.handle(LinkEnded(1, reason=None))
    node.receive_batches(2, BATCHES[1])
    assert take_wants(node) == [(2, want(1, 10))]


def node_with_history(last: int, links: int = 2, **settings: Any) -> ReplicationHarness:
    """Create a new node, to which every neighbor offers a feed as history."""
    node = ReplicationHarness(*range(1, links + 1), **settings)
    offer = replace(FeedRanges.of(FEED, ((1, last),)), history=last)
    for link in range(1, links + 1):
        node.receive(link, Have((offer,)))
    return node


def test_long_gap_in_the_news_is_filled_forward_after_its_last_page() -> None:
    node = node_with_offers(100, links=1, page_entries=10)
    assert take_wants(node) == [(1, want(91, 100, urgent=True)), (1, want(1, 10))]

    node.receive_batches(1, BATCHES[-1], BATCHES[0])
    assert take_wants(node) == [(1, want(11, 90))]

    node.receive(1, have(1, 101))
    assert take_wants(node) == [(1, want(101, 101, urgent=True))]


def test_newest_history_is_requested_before_older_history() -> None:
    node = node_with_history(100, page_entries=5)
    assert take_wants(node) == [(1, want(96, 100))]

    node.receive_batches(1, BATCHES[-1])
    assert take_wants(node) == [(1, want(1, 90))]


def test_repeating_a_backfill_request_does_not_resend_the_urgent_want_frame() -> None:
    node = node_with_offers(100, page_entries=5)
    node.receive_batches(1, BATCHES[-1])
    node.drain_all()
    assert node.core.log.gaps() == [Gap(FEED, first=1, last=90)]

    node.handle(BackfillRequest(tuple(node.core.log.gaps())))
    assert take_wants(node) == [(1, want(86, 90, urgent=True))]

    node.handle(BackfillRequest(tuple(node.core.log.gaps())))
    assert take_wants(node) == []


def test_waiting_user_gets_the_newest_gaps_urgently_but_not_all_of_them() -> None:
    node = ReplicationHarness(1)
    offers = [
        replace(
            FeedRanges.of(feed_of(number), ((1, 1000),), order_key=number), history=1000
        )
        for number in range(1, 100)
    ]
    node.receive(1, Have(tuple(offers)))
    node.drain_all()

    node.handle(BackfillRequest(tuple(node.core.log.gaps())))

    ((_link, urgent),) = take_wants(node)
    feeds = [item.feed for item in urgent.feeds]
    assert 1 < len(feeds) < 20
    assert feeds == [feed_of(99 - index) for index in range(len(feeds))]


def test_forked_feed_is_requested_in_order_from_a_single_neighbor() -> None:
    """A batch that arrives before its predecessor could belong to any branch."""
    node = node_with_offers(10, page_entries=5)
    conflicting = next_batch(author(1), entries=2, size=1)
    node.receive_batches(1, BATCHES[0], conflicting)
    node.drain_all()
    branch = branch_of(FEED, 1, BATCHES[0].tip)

    node.receive(1, have(1, 100, feed=branch))
    node.receive(2, have(1, 200, feed=branch))

    assert take_wants(node) == [(1, want(11, 100, feed=branch))]


def test_long_history_is_split_across_a_limited_number_of_neighbors() -> None:
    node = node_with_history(100, links=6, page_entries=10, max_wanted_bytes=200_000)
    assert [link for link, _want in take_wants(node)] == [1]

    node.receive_batches(1, BATCHES[-1])
    node.handle(BatchesPersisted((BATCHES[-1],)))

    requested = [frame.feeds[0].ranges[0] for _link, frame in take_wants(node)]
    assert len(requested) == MAX_LINKS_PER_FEED
    assert requested[0][1] == 90
    for newer, older in pairwise(requested):
        assert older[1] == newer[0] - 1


def test_more_entries_are_requested_once_half_of_the_request_window_is_free() -> None:
    node = node_with_offers(100, links=1, max_wanted_bytes=100 * ASSUMED_ENTRY_BYTES)
    node.receive(1, have(1, 1000, feed=feed_of(2)))
    node.drain_all()

    node.receive_batches(1, *BATCHES[:2])
    assert take_wants(node) == []

    node.receive_batches(1, *BATCHES[2:6])
    ((_link, next_want),) = take_wants(node)
    assert next_want.feeds[0].feed == feed_of(2)


def test_request_window_shrinks_when_entries_are_large() -> None:
    node = node_with_history(40, links=1, max_wanted_bytes=20 * ASSUMED_ENTRY_BYTES)
    assert take_wants(node) == [(1, want(21, 40))]

    for batch in make_batches(1, 40, size=30_000)[20:]:
        node.receive_batches(1, batch)
    assert take_wants(node) == [(1, want(20, 20))]


def test_timed_out_request_is_retried_with_another_neighbor() -> None:
    node = node_with_offers(10)

    assert wants_after(node, 4.5) == []
    assert wants_after(node, 0.5) == [(2, want(1, 10))]
    assert wants_after(node, 5) == [(2, want(1, 10))]


def test_request_timeout_is_longer_while_the_neighbor_delivers_other_feeds() -> None:
    node = node_with_offers(10)
    other_batches = make_batches(2, 10)
    node.receive(1, have(1, 99, feed=other_batches[0].feed))

    for batch in other_batches[:-1]:
        node.receive_batches(1, batch)
        assert wants_after(node, 3) == []

    node.receive_batches(1, other_batches[-1])
    assert wants_after(node, 3) == [(2, want(1, 10))]


def test_local_stall_does_not_time_out_requests_or_links() -> None:
    node = node_with_offers(10)

    node.now += 100
    node.handle(Stalled(100))

    assert wants_after(node, 4) == []
    assert len(node.core.links()) == 2


def test_requests_back_off_exponentially_while_disk_writes_fail() -> None:
    node = node_with_offers(10, links=1)

    for pause in (5, 10, 20, 30, 30):
        node.receive_batches(1, BATCHES[0])
        node.handle(BatchesNotPersisted((BATCHES[0],)))
        assert wants_after(node, pause - 1) == []
        assert wants_after(node, 1) == [(1, want(1, 10))]


def test_requests_wait_until_pending_batches_are_persisted() -> None:
    node = ReplicationHarness(1, max_pending_bytes=16_000)
    pending = make_batches(2, 2, size=200)
    node.receive_batches(1, *pending)

    node.receive(1, have(1, 10))
    assert take_wants(node) == []

    node.handle(BatchesPersisted(tuple(pending)))
    assert take_wants(node) == [(1, want(1, 10))]


def test_corrupt_batch_is_requested_again_immediately() -> None:
    node = ReplicationHarness(1)
    node.receive_batches(1, *BATCHES)

    node.handle(CorruptionFound(FEED, Segment.of(BATCHES[1])))

    assert take_wants(node) == [(1, want(11, 20))]


def test_requests_stay_bounded_when_a_neighbor_advertises_huge_feeds() -> None:
    node = ReplicationHarness(1)

    for epoch in range(1000):
        node.receive(1, have(1, 2**62, feed=feed_of(1, epoch)))

    requested = [item for _link, frame in take_wants(node) for item in frame.feeds]
    assert len(requested) <= ReplicationConfig().max_wanted_feeds
    assert sum(high - low for item in requested for low, high in item.ranges) < 5000


def test_neighbors_own_floor_does_not_replace_a_higher_one_that_it_passed_on() -> None:
    node = ReplicationHarness(1)
    nothing = FeedRanges.of(FEED, ())
    node.receive(1, Lack((replace(nothing, floor=9),)))

    node.receive(1, Have((replace(nothing, floor=2),)))

    assert node.core.state.floor_elsewhere(FEED) == 9


def test_floor_is_not_passed_on_while_another_neighbor_may_have_the_entries() -> None:
    node = ReplicationHarness(1, 2)
    entries = FeedRanges.of(FEED, ((1, 9),))
    node.receive(1, Lack((replace(entries, floor=9),)))
    node.now += 2 * FIRST_OFFER_DELAY

    def reported_floor() -> int:
        node.drain_all()
        node.receive(2, Want((entries,)))
        [lack] = [each for each in node.frames_sent(2) if isinstance(each, Lack)]
        return lack.feeds[0].floor

    assert reported_floor() == 9

    node.open_link(3)
    assert reported_floor() == 0

    node.receive(3, Have((entries,)))
    node.now += 2 * FIRST_OFFER_DELAY
    assert reported_floor() == 0

    node.receive(3, Lack((entries,)))
    assert reported_floor() == 9
