"""Tests for the digest exchange, by which two nodes find their differences."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.effects import TimerFired
from gossipchat.cluster.log.clock import COUNTER_BITS
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.replication.digests import (
    FULL_REPORT_INTERVAL,
    MISMATCH_RETRIES,
)
from gossipchat.cluster.replication.events import CompareLogs, LinkOpened
from gossipchat.cluster.replication.state import TimerKey
from gossipchat.cluster.wire.frames import Digest, Frame, Have, Want, encode_frame
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    feed_of,
    key,
    make_batches,
)

MISMATCHING_DIGEST = Digest(bytes(16), wants_reply=True)

FeedLengths = dict[FeedId, int]


def node_with_feeds(
    lengths: FeedLengths, last_days: dict[FeedId, int] | None = None
) -> ReplicationHarness:
    """Start a node with feeds of the given lengths, last written on the given days."""
    feeds = []
    for feed_id, length in lengths.items():
        tip = bytes([length]) * 32
        segment = Segment(first=1, last=length, prev=bytes(32), tip=tip)
        last_ms = (last_days or {}).get(feed_id, 0) * 86_400_000
        feeds.append(Feed(feed_id, [segment], last_order_key=last_ms << COUNTER_BITS))
    return ReplicationHarness(feeds=feeds)


def connect(dialer: ReplicationHarness, listener: ReplicationHarness) -> list[Frame]:
    """Open link 1 between two nodes, and return the frames that they exchange."""
    dialer.handle(LinkOpened(1, peer=key(1), dialed=True))
    listener.handle(LinkOpened(1, peer=key(1), dialed=False))
    return exchange(dialer, listener)


def exchange(sender: ReplicationHarness, receiver: ReplicationHarness) -> list[Frame]:
    """
    Deliver frames in both directions until the link is idle, and return them.

    Want frames are discarded, so the nodes find their differences without fixing them.
    """
    delivered: list[Frame] = []
    while sender.frames_sent(1) or receiver.frames_sent(1):
        frames = [
            frame for frame in sender.frames_sent(1) if not isinstance(frame, Want)
        ]
        sender.effects.clear()
        sender.drain(1)
        for frame in frames:
            receiver.receive(1, frame)
        delivered += frames
        sender, receiver = receiver, sender
    return delivered


def advertised_feeds(frames: list[Frame]) -> set[FeedId]:
    haves = [frame for frame in frames if isinstance(frame, Have)]
    return {item.feed for have in haves for item in have.feeds}


def entries_missing(ours: FeedLengths, theirs: FeedLengths) -> dict[AuthorKey, int]:
    return {
        feed.author: length - ours.get(feed, 0)
        for feed, length in theirs.items()
        if length > ours.get(feed, 0)
    }


feed_lengths = st.dictionaries(st.integers(0, 60).map(feed_of), st.integers(1, 3))
feed_days = st.dictionaries(st.integers(0, 60).map(feed_of), st.integers(0, 600))


@pytest.mark.full
@given(feed_lengths, feed_lengths, feed_lengths, feed_days, feed_days)
def test_digest_exchange_lets_each_side_discover_every_entry_that_it_lacks(
    shared: FeedLengths,
    only_left: FeedLengths,
    only_right: FeedLengths,
    left_days: dict[FeedId, int],
    right_days: dict[FeedId, int],
) -> None:
    """The nodes need not agree on when any feed was last written."""
    left_feeds = shared | only_left
    right_feeds = shared | only_right
    left = node_with_feeds(left_feeds, left_days)
    right = node_with_feeds(right_feeds, right_days)

    connect(left, right)

    assert left.core.log.behind() == entries_missing(left_feeds, right_feeds)
    assert right.core.log.behind() == entries_missing(right_feeds, left_feeds)


@pytest.mark.full
@pytest.mark.parametrize("differences", [0, 1, 50])
def test_digest_traffic_depends_on_the_differences_not_the_number_of_feeds(
    differences: int,
) -> None:
    """The nodes compare 11,000 feeds. Listing all of them would take 1.3 MB."""
    rng = Random(7)
    keys = [AuthorKey(rng.randbytes(32)) for _ in range(1000)]
    authors = keys + [keys[0]] * 10_000
    feeds = [FeedId(author, rng.getrandbits(64)) for author in authors]
    our_feeds = dict.fromkeys(feeds, 3)
    their_feeds = our_feeds | dict.fromkeys(rng.sample(feeds, differences), 4)
    node = node_with_feeds(our_feeds)

    frames = connect(node, node_with_feeds(their_feeds))

    assert sum(node.core.log.behind().values()) == differences
    assert (
        sum(len(encode_frame(frame)) for frame in frames) < 17_000 + 7000 * differences
    )


def bytes_to_catch_up(idle_feeds: int) -> int:
    """Reconnect a node after a night in which all 400 current devices have written."""
    rng = Random(7)
    today = 3650
    feeds = [FeedId(AuthorKey(rng.randbytes(32)), 1) for _ in range(400 + idle_feeds)]
    active = feeds[:400]
    lengths = dict.fromkeys(feeds, 3)
    days = {feed: rng.randrange(today) for feed in feeds}
    days |= {feed: today - rng.choice((1, 1, 1, 2, 3, 4)) for feed in active}
    returning = node_with_feeds(lengths, days)
    current = node_with_feeds(
        lengths | dict.fromkeys(active, 4), days | dict.fromkeys(active, today)
    )

    frames = connect(returning, current)

    assert sum(returning.core.log.behind().values()) == len(active)
    return sum(len(encode_frame(frame)) for frame in frames)


@pytest.mark.full
def test_feeds_of_former_devices_add_little_to_the_traffic_of_a_reconnection() -> None:
    """A team of 200 leaves about 2,100 idle feeds behind in ten years."""
    assert bytes_to_catch_up(idle_feeds=2100) < 1.3 * bytes_to_catch_up(idle_feeds=0)


def test_new_node_learns_about_2000_feeds_in_frames_of_a_valid_size() -> None:
    new_node = ReplicationHarness()
    old_node = node_with_feeds({feed_of(1, epoch): 3 for epoch in range(2000)})

    frames = connect(new_node, old_node)

    assert new_node.core.log.behind() == {key(1): 6000}
    assert all(encode_frame(frame) for frame in frames)


def test_lost_batches_are_discovered_by_the_next_digest_exchange() -> None:
    """The link then becomes idle, because neither node's inventory has changed."""
    sender = ReplicationHarness(9)
    receiver = ReplicationHarness()
    connect(sender, receiver)
    # The sender pushes two batches, but they never reach the receiver.
    sender.receive_batches(9, *make_batches(1, 2))
    sender.drain(1)
    sender.effects.clear()

    sender.handle(TimerFired(TimerKey.DIGEST))
    exchange(sender, receiver)
    assert sum(receiver.core.log.behind().values()) == 2

    # The nodes still differ, but nothing changes, so they soon stop comparing.
    for _ in range(MISMATCH_RETRIES + 1):
        for node in (sender, receiver):
            node.handle(TimerFired(TimerKey.DIGEST))
        frames = exchange(sender, receiver)
    assert frames == []


def test_node_advertises_even_unchanged_feeds_if_digests_keep_differing() -> None:
    """
    Two nodes' digests keep differing. The node advertises even its unchanged feeds
    periodically, and once more when its other feeds stop changing.
    """
    unchanged_feed = feed_of(7)
    node = node_with_feeds({unchanged_feed: 3})
    node.open_link(1)

    def mismatch_gets_full_report() -> bool:
        node.drain(1)
        node.effects.clear()
        node.receive(1, MISMATCHING_DIGEST)
        return unchanged_feed in advertised_feeds(node.frames_sent(1))

    for index, batch in enumerate(make_batches(1, FULL_REPORT_INTERVAL + 2)):
        node.receive_batches(1, batch)
        assert mismatch_gets_full_report() == (index % FULL_REPORT_INTERVAL == 0)

    # The last report was partial, so the node compares again after the changes stop.
    node.drain(1)
    node.effects.clear()
    node.handle(TimerFired(TimerKey.DIGEST))
    assert [type(frame) for frame in node.frames_sent(1)] == [Digest]
    assert mismatch_gets_full_report()


def test_entries_queued_for_a_neighbor_are_not_advertised_to_it() -> None:
    """Otherwise the neighbor would request them and receive them twice."""
    node = ReplicationHarness(1, 2)
    (sent,) = make_batches(1, 1)
    (queued,) = make_batches(2, 1)
    node.receive_batches(2, sent)
    node.receive_batches(2, queued)

    node.receive(1, MISMATCHING_DIGEST)
    node.drain(1)

    assert advertised_feeds(node.frames_sent(1)) == {sent.feed}


@pytest.mark.parametrize("feed_count", [0, 1, 2000])
def test_comparison_is_answered_only_after_every_difference_is_known(
    feed_count: int,
) -> None:
    asker = ReplicationHarness()
    other = node_with_feeds({feed_of(1, epoch): 1 for epoch in range(feed_count)})
    asker.open_link(1)
    other.open_link(1)
    asker.handle(CompareLogs(since=0.0))
    assert not asker.core.catch_up.compared_since(0.0)

    sender, receiver = asker, other
    for _ in range(100):
        frames = sender.frames_sent(1)
        sender.effects.clear()
        sender.drain(1)
        for frame in frames:
            receiver.receive(1, frame)
        sender, receiver = receiver, sender
        if asker.core.catch_up.compared_since(0.0):
            break

    assert asker.core.catch_up.compared_since(0.0)
    assert sum(asker.core.log.behind().values()) == feed_count
    assert not asker.core.catch_up.compared_since(3600.0)
