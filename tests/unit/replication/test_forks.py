"""Tests for rebatched entries, for forks that meet retention and for hostile forks."""

from copy import copy
from itertools import permutations

import pytest

from gossipchat.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    Notify,
    Publish,
    Rename,
)
from gossipchat.errors import DecodeError
from gossipchat.log.batch import PREV_OFFSET, Batch, verify_batch
from gossipchat.log.feed import MAX_BRANCHES, Segment, branch_of
from gossipchat.replication.comparison import MAX_WORK_PER_EVENT
from gossipchat.replication.events import CorruptionFound, FloorRaised, Load, Loaded
from gossipchat.replication.forks import MAX_PROVISIONAL_BRANCHES
from gossipchat.replication.intake import COMPARE_DELAY
from gossipchat.replication.pull import WANT_TIMEOUT
from gossipchat.types import FeedId
from gossipchat.wire.frames import Batches, FeedRanges, Have, Want
from tests.unit.replication.builders import (
    FEED,
    EntryTree,
    ReplicationHarness,
    author,
    hashes_of,
    have,
    lack,
    next_batch,
    want,
)


def make_chains(shared: int, length: int, count: int = 2) -> list[Batch]:
    """Return one batch per branch, each with all entries from 1 up to ``length``."""
    writer = author(1)
    trunk = [next_batch(writer, shared)] if shared else []
    tails = [next_batch(copy(writer), length - shared, size) for size in range(count)]
    tree = EntryTree([*trunk, *tails])
    return [tree.sign(tail.tip, 1, length) for tail in tails]


# Both chains have eight entries, of which the first three are the same.
LEFT, RIGHT = make_chains(shared=3, length=8)
TREE = EntryTree([LEFT, RIGHT])
LEFT_ID = branch_of(FEED, 4, LEFT.hash_at(4))
RIGHT_ID = branch_of(FEED, 4, RIGHT.hash_at(4))


def left(first: int, last: int) -> Batch:
    return TREE.sign(LEFT.tip, first, last)


def right(first: int, last: int) -> Batch:
    return TREE.sign(RIGHT.tip, first, last)


def deliver(node: ReplicationHarness, *batches: Batch) -> list[bytes]:
    """Receive and persist batches in turn, and return the accepted entries' hashes."""
    accepted = []
    for batch in batches:
        effects = node.receive_batches(1, batch)
        for effect in effects:
            if isinstance(effect, Load):
                effects += node.handle(read(node, effect))
            elif isinstance(effect, BatchesArrived):
                node.handle(BatchesPersisted(effect.batches))
                for arrived in effect.batches:
                    accepted += hashes_of(arrived)
    return accepted


def read(node: ReplicationHarness, load: Load) -> Loaded:
    """Respond to a ``Load`` with one entry of the branch ``LEFT`` or ``RIGHT``."""
    segment = node.core.state.inventory[load.feed].segment_at(load.first)
    assert segment is not None
    batch = TREE.sign(segment.tip, load.first, load.first).with_feed(load.feed)
    return Loaded(load.link, load.feed, load.first, load.last, batches=(batch,))


def layout(node: ReplicationHarness) -> dict[FeedId, tuple[tuple[int, int], ...]]:
    return {feed.id: feed.ranges for feed in node.core.feeds_of(FEED) if feed.ranges}


def take_wants(node: ReplicationHarness) -> list[Want]:
    return [frame for _link, frame in node.drain_all() if isinstance(frame, Want)]


def take_wants_after_timeout(node: ReplicationHarness) -> list[Want]:
    node.advance(WANT_TIMEOUT + 1)
    return take_wants(node)


# --- The same entries in different batches --------------------------------------------


@pytest.mark.parametrize(
    "ranges",
    [
        pytest.param([(1, last) for last in range(8, 0, -1)], id="shrinking"),
        pytest.param([(1, last) for last in range(1, 9)], id="growing"),
        pytest.param([(1, 4), (3, 6), (5, 8)], id="overlapping"),
        pytest.param([(5, 8), (3, 6), (1, 4)], id="overlapping-backward"),
        pytest.param([(1, 8), (3, 5), (4, 4)], id="nested"),
        pytest.param([(2, 2), (5, 6), (1, 8)], id="enclosing"),
    ],
)
def test_entries_that_are_signed_in_several_batches_are_accepted_once(
    ranges: list[tuple[int, int]],
) -> None:
    node = ReplicationHarness(1)

    accepted = deliver(node, *(left(first, last) for first, last in ranges))

    assert sorted(accepted) == sorted(hashes_of(LEFT))
    assert layout(node) == {FEED: ((1, 8),)}
    assert node.effects_of(Notify) == []


def test_branch_ids_depend_on_neither_batch_boundaries_nor_arrival_order() -> None:
    for batches in permutations([left(1, 5), left(5, 8), right(2, 6), right(7, 8)]):
        node = ReplicationHarness(1)

        accepted = deliver(node, *batches)

        assert sorted(accepted) == sorted(TREE.contents)
        assert layout(node) == {
            FEED: ((1, 3),),
            LEFT_ID: ((4, 8),),
            RIGHT_ID: ((4, 8),),
        }


def test_fork_inside_a_batch_that_is_being_written_waits_for_the_write() -> None:
    node = ReplicationHarness(1)
    node.receive_batches(1, LEFT, RIGHT)
    node.advance(1)
    assert layout(node) == {FEED: ((1, 8),)}

    node.handle(BatchesPersisted((LEFT,)))
    node.advance(COMPARE_DELAY)

    assert layout(node).keys() == {FEED, LEFT_ID, RIGHT_ID}


def test_local_entries_are_kept_if_duplicates_from_a_clone_cannot_be_written() -> None:
    """Our batch reached the disk first, so the store refuses the clone's batch."""
    node = ReplicationHarness(1)
    node.receive_batches(1, left(1, 2))

    node.handle(Publish(left(1, 3)))
    node.handle(BatchesNotPersisted((left(1, 2),)))
    node.advance(COMPARE_DELAY)

    assert layout(node) == {FEED: ((1, 3),)}


def test_neighbor_cannot_make_a_node_store_an_honest_batch_in_pieces() -> None:
    """
    Every excerpt contains the whole batch, so storing each one separately would use up
    the author's quota.
    """
    node = ReplicationHarness(1)

    node.receive_batches(1, *(LEFT.excerpt(seq, seq) for seq in range(1, 9)))

    assert node.effects_of(BatchesArrived) == [BatchesArrived((LEFT,))]


@pytest.mark.parametrize("offset", [1, 40, 48, 49, PREV_OFFSET, -1])
def test_partial_batch_excerpt_with_an_altered_header_or_content_is_invalid(
    offset: int,
) -> None:
    encoded = bytearray(LEFT.excerpt(3, 5).encoded)
    assert verify_batch(Batch.parse(bytes(encoded))) == LEFT.hash_at(5)

    encoded[offset] ^= 1

    with pytest.raises(DecodeError):
        verify_batch(Batch.parse(bytes(encoded)))


def test_corrupt_batch_is_repaired_from_copies_that_were_batched_differently() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT)
    node.handle(CorruptionFound(FEED, Segment.of(LEFT)))

    assert deliver(node, left(1, 4), left(5, 8)) == hashes_of(left(5, 8))
    assert deliver(node, left(1, 4), left(5, 8)) == hashes_of(left(1, 4))

    assert layout(node) == {FEED: ((1, 8),)}


def test_entries_after_a_gap_are_not_merged_with_another_branch() -> None:
    """Closing the gap in one branch must not adopt the other branch's entries."""
    node = ReplicationHarness(1)

    deliver(node, left(5, 6), right(7, 8), right(5, 5), left(1, 4), right(4, 6))

    assert layout(node) == {FEED: ((1, 3),), LEFT_ID: ((4, 6),), RIGHT_ID: ((4, 8),)}


# --- Retries --------------------------------------------------------------------------


def test_request_to_find_a_fork_point_is_repeated_until_the_neighbor_responds() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT, right(8, 8))
    assert take_wants(node) == [want(1, 7)]

    assert take_wants_after_timeout(node) == [want(1, 7)]
    assert take_wants_after_timeout(node) == [want(1, 7)]

    deliver(node, right(1, 7))
    node.drain_all()
    assert take_wants_after_timeout(node) == []


@pytest.mark.parametrize("reason", ["different tip", "corrupt copy", "offer"])
def test_request_is_repeated_until_the_neighbor_says_that_it_lacks_the_entries(
    reason: str,
) -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 7), *([] if reason == "offer" else [left(8, 8)]))
    if reason == "corrupt copy":
        node.handle(CorruptionFound(FEED, Segment.of(left(8, 8))))
    else:
        node.receive(1, Have((FeedRanges.of(FEED, ((1, 8),), tip=RIGHT.tip[:8]),)))
    assert take_wants(node) == [want(8, 8)]
    assert take_wants_after_timeout(node) == [want(8, 8)]

    node.receive(1, lack(8, 8))

    assert take_wants_after_timeout(node) == []


def test_entries_that_one_neighbor_lacks_are_requested_from_another_at_once() -> None:
    node = ReplicationHarness(1, 2)
    node.receive(1, have(1, 8))
    node.receive(2, have(1, 8))
    assert node.drain_all() == [(1, want(1, 8))]

    node.receive(1, lack(1, 8))

    assert node.drain_all() == [(2, want(1, 8))]


# --- Retention ------------------------------------------------------------------------


def test_newer_entries_of_a_branch_are_accepted_after_its_fork_point_has_expired() -> (
    None
):
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(6, 8))
    node.handle(FloorRaised(FEED, floor=5, tip=LEFT.hash_at(5)))

    accepted = deliver(node, LEFT, RIGHT, left(4, 8), right(4, 8))

    assert accepted == hashes_of(right(6, 8))


def test_retention_in_one_fork_branch_does_not_hide_the_entries_of_another() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT, right(4, 4))
    node.handle(FloorRaised(LEFT_ID, floor=8, tip=LEFT.tip))

    accepted = deliver(node, left(6, 7), right(5, 6), LEFT, RIGHT)

    assert accepted == hashes_of(right(5, 8))


def test_retention_also_deletes_entries_that_have_just_moved_to_a_fork_branch() -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(6, 8), right(4, 4))

    node.handle(FloorRaised(FEED, floor=5, tip=LEFT.hash_at(5)))

    assert layout(node) == {LEFT_ID: ((6, 8),), RIGHT_ID: ((4, 4),)}
    assert deliver(node, LEFT, RIGHT) == hashes_of(right(5, 8))


def test_branch_that_a_neighbor_stores_under_another_id_is_fetched_only_once() -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(6, 8))
    node.handle(FloorRaised(FEED, floor=5, tip=LEFT.hash_at(5)))
    item = FeedRanges.of(RIGHT_ID, ((4, 8),), tip=RIGHT.tip[:8], signed=FEED.epoch)
    node.receive(1, Have((item,)))
    assert take_wants(node) == [want(6, 8, feed=RIGHT_ID)]

    node.receive(1, Batches((right(4, 8).encoded,), branch=RIGHT_ID.epoch))
    node.receive(1, Have((item,)))

    assert node.core.entries == 6
    assert node.core.behind() == {}
    assert take_wants_after_timeout(node) == []


# --- Hostile authors ------------------------------------------------------------------


@pytest.mark.parametrize("is_attached", [True, False])
def test_many_forks_of_forks_cause_bounded_state_and_traffic(
    is_attached: bool,
) -> None:
    """
    If ``is_attached`` is false, the author withholds the entry at each fork point.
    """
    node = ReplicationHarness(1, 2)
    writers = [author(1)]
    for number in range(1500):
        writer = copy(writers[number // 3])
        writers.append(writer)
        if not is_attached:
            next_batch(writer, size=number)
        deliver(node, next_batch(writer, size=number))
        node.drain(1)
        node.drain(2)

    limit = 1 + MAX_BRANCHES + 1 + MAX_PROVISIONAL_BRANCHES
    assert len(node.core.feeds_of(FEED)) <= limit
    assert len(node.effects_of(Rename)) <= 2 * limit
    assert len(node.frames_sent(1)) + len(node.frames_sent(2)) <= 6 * limit


def test_branch_over_the_fork_limit_is_not_fetched_again_until_a_slot_is_free() -> None:
    chains = make_chains(shared=0, length=3, count=MAX_PROVISIONAL_BRANCHES + 1)
    tree = EntryTree(chains)
    *stored, refused = [tree.sign(chain.tip, 3, 3) for chain in chains]
    their_id = FeedId(FEED.author, 77)
    item = FeedRanges.of(their_id, ((3, 3),), tip=refused.tip[:8], signed=FEED.epoch)
    node = ReplicationHarness(1, 2)
    deliver(node, *stored)
    node.receive(2, Batches((refused.encoded,), branch=their_id.epoch))
    node.drain_all()

    node.receive(2, Have((item,)))
    assert take_wants(node) == []

    deliver(node, chains[0])
    assert want(3, 3, feed=their_id) in take_wants(node)


def test_comparisons_with_large_batches_are_spread_over_several_events() -> None:
    """Each small duplicate makes the node hash all 256 entries of a stored batch."""
    stored = next_batch(author(1), entries=256)
    tree = EntryTree([stored])
    duplicates = [tree.sign(stored.tip, seq, seq) for seq in range(1, 41)]
    node = ReplicationHarness(1)
    deliver(node, stored)

    node.receive_batches(1, *duplicates)
    node.advance(1)

    counts = [c.amount for c in node.effects_of(Count) if c.name == "batches.duplicate"]
    assert sum(counts) == len(duplicates)
    assert max(counts) * 256 <= 2 * 32 * MAX_WORK_PER_EVENT


def test_fetching_older_entries_of_a_long_branch_does_not_change_its_id_each_time() -> (
    None
):
    ours, theirs = make_chains(shared=0, length=200)
    tree = EntryTree([theirs])
    node = ReplicationHarness(1)
    deliver(node, ours, tree.sign(theirs.tip, 101, 200))

    deliver(node, *(tree.sign(theirs.tip, seq, seq) for seq in range(100, 1, -1)))

    moves = node.effects_of(Rename)
    assert sum(move.part.last - move.part.first + 1 for move in moves) < 100
    assert node.core.entries == 399
