"""Tests that a malicious neighbor cannot make a node's state grow without limit."""

import gc
from collections.abc import Callable
from typing import Any

import pytest

from gossipchat.base.types import AuthorKey, FeedId, NodeName
from gossipchat.cluster.log.feed import REGISTERS, Feed, Segment
from gossipchat.cluster.log.ranges import Ranges, span
from gossipchat.cluster.membership.events import MemberForgotten
from gossipchat.cluster.replication.config import FEEDS_PER_FRAME, MAX_RANGES_PER_FEED
from gossipchat.cluster.replication.events import EndLink
from gossipchat.cluster.replication.history import MAX_RECENT_EVENTS
from gossipchat.cluster.replication.outbox import MAX_DETAILED_FEEDS
from gossipchat.cluster.replication.pull import next_haves
from gossipchat.cluster.wire.frames import (
    MAX_FEEDS_PER_FRAME,
    MAX_RANGES,
    Digest,
    FeedRanges,
    Frame,
    Graft,
    Have,
    Prune,
    Want,
)
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    author,
    batches_frame,
    feed_of,
    have,
    make_batches,
    next_batch,
    want,
)

SMALL_LIMITS: dict[str, Any] = {
    "max_feeds": 4,
    "max_link_ranges": 32,
    "max_register_bytes": 12_000,
    "max_pending_bytes": 40_000,
}
FLOOD_SIZE = 400
"""Number of frames in a flood, which is enough to reach the limits above."""


def count_items(root: object) -> int:
    """Count the items in all containers that are reachable from an object."""
    # Keeping the objects alive ensures that their IDs are not reused.
    visited: dict[int, object] = {}
    count = 0
    stack = [root]
    while stack:
        value = stack.pop()
        if id(value) in visited or callable(value):
            continue
        visited[id(value)] = value
        if isinstance(value, dict | list | tuple | set | frozenset):
            count += len(value)
        stack += gc.get_referents(value)
    return count


def invented_key(number: int) -> AuthorKey:
    return AuthorKey(number.to_bytes(32))


def invented_branch(number: int) -> FeedRanges:
    feed = FeedId(invented_key(number), epoch=number)
    return FeedRanges.of(feed, ((1, 3),), signed=number + 1)


FLOODS: dict[str, Callable[[int], Frame]] = {
    "empty-wants": lambda n: Want((FeedRanges.of(FeedId(invented_key(n), n), ()),)),
    "wants": lambda n: Want((invented_branch(n),)),
    "haves": lambda n: Have((invented_branch(n),)),
    "announcements": lambda n: Have((invented_branch(n),), fresh=True),
    "gaps": lambda n: have(2 * n, 2 * n),
    "grafts": lambda n: Graft((invented_key(n),)),
    "prunes": lambda n: Prune((invented_key(n),)),
    "batches": lambda n: batches_frame(next_batch(author(1 + n % 200, epoch=n))),
    "registers": lambda n: batches_frame(
        next_batch(author(n % 199, epoch=REGISTERS[n % 64]))
    ),
    "register-haves": lambda n: have(1, n, feed=FeedId(invented_key(n), REGISTERS[0])),
    "digests": lambda n: Digest(n.to_bytes(16), wants_reply=True),
}
"""For each kind of flood, a function that builds its nth frame."""


@pytest.mark.promise("key-holders")
@pytest.mark.parametrize("kind", FLOODS)
def test_state_stops_growing_when_a_neighbor_floods_frames_and_never_reads(
    kind: str,
) -> None:
    node = ReplicationHarness(1, 2, **SMALL_LIMITS)
    node.receive_batches(2, *make_batches(1, 3))

    sizes = []
    for start in (1, FLOOD_SIZE + 1, 2 * FLOOD_SIZE + 1):
        for number in range(start, start + FLOOD_SIZE):
            node.receive(1, FLOODS[kind](number))
        sizes.append(count_items(node.core))

    # A table that evicts many items at once can be nearly empty at one measurement.
    assert sizes[2] <= max(sizes[:2]) + 20, sizes


@pytest.mark.full
@pytest.mark.promise("key-holders")
@pytest.mark.parametrize("kind", ["haves", "announcements", "wants"])
def test_flooding_over_more_links_does_not_use_more_memory(kind: str) -> None:
    """All links share one limit, because an attacker can invent many members."""

    def growth_with(link_count: int) -> int:
        links = range(1, link_count + 1)
        node = ReplicationHarness(*links, **SMALL_LIMITS)
        idle_size = count_items(node.core)
        for link in links:
            for number in range(FLOOD_SIZE):
                node.receive(link, FLOODS[kind](number))
        return count_items(node.core) - idle_size

    growth_with_few_links = growth_with(4)
    assert growth_with(16) <= growth_with_few_links + 300


def test_advertised_ranges_of_unknown_authors_are_evicted_before_those_of_members() -> (
    None
):
    node = ReplicationHarness(1, **SMALL_LIMITS)
    node.update_members(2)
    node.receive(1, have(1, 9, feed=feed_of(2)))

    for number in range(FLOOD_SIZE):
        node.receive(1, FLOODS["haves"](number))

    neighbor = node.core.state.links[1]
    assert neighbor.known_ranges(feed_of(2)) == span(1, 9)
    assert neighbor.known_range_count <= SMALL_LIMITS["max_link_ranges"]


@pytest.mark.parametrize(
    ("other_feeds", "range_count", "is_merged"),
    [
        (0, MAX_RANGES_PER_FEED, False),
        (0, MAX_RANGES_PER_FEED + 1, True),
        (MAX_DETAILED_FEEDS, 2, False),
        (MAX_DETAILED_FEEDS + 1, 2, True),
    ],
)
def test_outbox_merges_a_feeds_ranges_if_it_has_too_many_ranges_or_feeds(
    other_feeds: int, range_count: int, is_merged: bool
) -> None:
    outbox = ReplicationHarness(1).core.state.links[1].outbox
    for number in range(other_feeds):
        outbox.add(feed_of(2, epoch=number), span(1, 1))
    ranges = Ranges([(seq, seq) for seq in range(1, 2 * range_count, 2)])

    outbox.add(feed_of(1), ranges)

    assert outbox.queued(feed_of(1)) == (
        span(1, ranges.highest) if is_merged else ranges
    )


def test_outbox_with_too_many_feeds_is_discarded_in_favor_of_a_digest() -> None:
    batches = [next_batch(author(number)) for number in (1, 2, 3)]
    feeds = [Feed(batch.feed, [Segment.of(batch)]) for batch in batches]
    node = ReplicationHarness(1, feeds=feeds, max_link_ranges=2)
    neighbor = node.core.state.links[1]

    for batch in batches[:2]:
        node.receive(1, want(1, 1, feed=batch.feed))
    assert len(neighbor.outbox.normal) == 2
    assert not neighbor.digests.force_next

    node.receive(1, want(1, 1, feed=batches[2].feed))
    assert not neighbor.outbox
    assert neighbor.digests.force_next


def test_requests_for_one_neighbor_are_limited_to_what_fits_in_a_frame() -> None:
    neighbor = ReplicationHarness(1).core.state.links[1]

    for number in range(MAX_FEEDS_PER_FRAME + 1):
        neighbor.want(feed_of(1, epoch=number), span(1, 1))

    assert len(neighbor.wants) == MAX_FEEDS_PER_FRAME


def test_feeds_with_many_gaps_are_advertised_one_frame_at_a_time() -> None:
    """Each of these feeds has too many ranges for one item, and takes up two."""
    segments = list(map(Segment.of, make_batches(1, 2 * MAX_RANGES + 1)[::2]))
    ids = [feed_of(1, epoch=1000 + n) for n in range(FEEDS_PER_FRAME // 2 + 1)]
    node = ReplicationHarness(1, feeds=[Feed(id, list(segments)) for id in ids])
    neighbor = node.core.state.links[1]
    neighbor.haves.update(dict.fromkeys(ids, False))

    (first,) = next_haves(node.core.state, neighbor)
    (second,) = next_haves(node.core.state, neighbor)

    assert (len(first.feeds), len(second.feeds)) == (FEEDS_PER_FRAME, 2)


def test_link_with_the_most_state_is_closed_when_all_links_exceed_their_limit() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(2, have(1, 9))
    for number in range(20):
        node.receive(1, FLOODS["haves"](number))
    memory = node.core.state.link_memory
    memory.limit = memory.used

    node.receive(2, have(1, 9, feed=feed_of(2)))

    assert node.effects_of(EndLink) == [EndLink(1, "overloaded")]


def test_message_gets_through_while_a_flood_waits_for_the_disk() -> None:
    node = ReplicationHarness(1, max_pending_bytes=400_000)
    flood = make_batches(2, FLOOD_SIZE)
    node.receive_singly(1, *flood)

    message = next_batch(author(1))
    node.receive_batches(1, message)

    assert node.core.log.contiguous_end(flood[0].feed) < flood[-1].last
    assert node.core.log.contiguous_end(message.feed) == 1


def test_replication_state_stays_bounded_when_many_members_join_and_die() -> None:
    """Anyone with the cluster key can invent any number of members."""
    node = ReplicationHarness(**SMALL_LIMITS)

    def join_and_die(numbers: range) -> None:
        for number in numbers:
            node.update_members(invented_key(number))
            node.update_members(invented_key(number), is_live=False)
            # Membership has its own limit on the list that replication reads.
            forgotten = MemberForgotten(NodeName(invented_key(number).hex()))
            node.handle(node.member_list.apply(forgotten))

    join_and_die(range(MAX_RECENT_EVENTS))
    when_full = count_items(node.core)
    join_and_die(range(MAX_RECENT_EVENTS, MAX_RECENT_EVENTS + FLOOD_SIZE))

    assert when_full < 2 * MAX_RECENT_EVENTS + FLOOD_SIZE  # Each event is a pair.
    assert count_items(node.core) <= when_full
