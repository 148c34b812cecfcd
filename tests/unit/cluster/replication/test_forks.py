"""Tests for duplicates, for forks that meet retention and for hostile forks."""

from collections import Counter
from copy import copy
from itertools import chain, permutations

import pytest

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Count,
    Notify,
    Publish,
    Rename,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import (
    MAX_BRANCHES,
    Feed,
    Segment,
    branch_of,
    provisional_branch_of,
)
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication.events import (
    CorruptionFound,
    FloorRaised,
    FrameReceived,
    FramesReceived,
    Load,
    Loaded,
)
from gossipchat.cluster.replication.intake import (
    COMPARE_DELAY,
    MAX_COMPARISONS_PER_EVENT,
    MAX_WAITING_BATCHES,
)
from gossipchat.cluster.replication.pull import WANT_TIMEOUT
from gossipchat.cluster.wire.frames import Batches, FeedRanges, Frame, Have, Want
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    batches_frame,
    have,
    lack,
    next_batch,
    want,
)


def make_chains(shared: int, length: int, count: int = 2) -> list[list[Batch]]:
    """Return each branch's one-entry batches, from 1 up to ``length``."""
    writer = author(1)
    trunk = [next_batch(writer) for _ in range(shared)]
    chains = []
    for size in range(count):
        clone = copy(writer)
        tail = [next_batch(clone, size=size) for _ in range(length - shared)]
        chains.append(trunk + tail)
    return chains


# Both chains have eight entries, of which the first three are the same.
LEFT, RIGHT = make_chains(shared=3, length=8)
LEFT_ID = branch_of(FEED, 4, LEFT[3].tip)
RIGHT_ID = branch_of(FEED, 4, RIGHT[3].tip)
RIGHT_TIP = RIGHT[-1].tip[:8]


def left(first: int, last: int) -> list[Batch]:
    return LEFT[first - 1 : last]


def right(first: int, last: int) -> list[Batch]:
    return RIGHT[first - 1 : last]


def deliver(node: ReplicationHarness, *ranges: list[Batch]) -> list[Batch]:
    """Receive and persist batches in turn, and return those that were accepted."""
    accepted: list[Batch] = []
    for batch in chain(*ranges):
        effects = node.receive_batches(1, batch)
        for effect in effects:
            if isinstance(effect, Load):
                effects += node.handle(read(node, effect))
            elif isinstance(effect, BatchesArrived):
                node.handle(BatchesPersisted(effect.batches))
                accepted += effect.batches
    return accepted


def read(node: ReplicationHarness, load: Load) -> Loaded:
    """Respond to a ``Load`` with one batch of the branch ``LEFT`` or ``RIGHT``."""
    segment = node.core.state.inventory[load.feed].segment_at(load.first)
    assert segment is not None
    branch = LEFT if LEFT[segment.last - 1].tip == segment.tip else RIGHT
    batch = branch[load.first - 1].with_feed(load.feed)
    return Loaded(load.link, load.feed, load.first, load.last, batches=(batch,))


def layout(node: ReplicationHarness) -> dict[FeedId, tuple[tuple[int, int], ...]]:
    return {
        feed.id: feed.ranges for feed in node.core.log.feeds_of(FEED) if feed.ranges
    }


def take_wants(node: ReplicationHarness) -> list[Want]:
    return [frame for _link, frame in node.drain_all() if isinstance(frame, Want)]


def take_wants_after_timeout(node: ReplicationHarness) -> list[Want]:
    node.advance(WANT_TIMEOUT + 1)
    return take_wants(node)


# --- Duplicates and branches ----------------------------------------------------------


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
def test_batches_that_arrive_repeatedly_are_accepted_once(
    ranges: list[tuple[int, int]],
) -> None:
    node = ReplicationHarness(1, cache_bytes=1)

    accepted = deliver(node, *(left(first, last) for first, last in ranges))

    assert Counter(accepted) == Counter(LEFT)
    assert layout(node) == {FEED: ((1, 8),)}
    assert node.effects_of(Notify) == []


def test_branch_ids_do_not_depend_on_which_ranges_arrive_first() -> None:
    for batches in permutations([left(1, 5), left(5, 8), right(2, 6), right(7, 8)]):
        node = ReplicationHarness(1)

        accepted = deliver(node, *batches)

        assert Counter(accepted) == Counter(LEFT + right(4, 8))
        assert layout(node) == {
            FEED: ((1, 3),),
            LEFT_ID: ((4, 8),),
            RIGHT_ID: ((4, 8),),
        }


def test_local_entries_are_kept_if_duplicates_from_a_clone_cannot_be_written() -> None:
    """Our batch reached the disk first, so storage refuses the clone's batch."""
    node = ReplicationHarness(1)
    node.receive_batches(1, LEFT[0])

    node.handle(Publish(LEFT[0]))
    node.handle(BatchesNotPersisted((LEFT[0],)))
    node.advance(COMPARE_DELAY)

    assert layout(node) == {FEED: ((1, 1),)}


def test_corrupt_batch_at_a_fork_point_moves_to_its_branch_and_is_repaired() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT)
    node.handle(CorruptionFound(FEED, Segment.of(LEFT[3])))

    assert deliver(node, RIGHT, LEFT) == right(4, 8) + left(4, 4)

    assert layout(node) == {FEED: ((1, 3),), LEFT_ID: ((4, 8),), RIGHT_ID: ((4, 8),)}


def test_lost_first_batch_of_a_branch_returns_to_that_branch_after_a_restart() -> None:
    """The restarted node does not know where the stored part of the branch forks."""
    trunk = Feed(FEED, [Segment.of_run(left(1, 3))])
    branch = Feed(RIGHT_ID, [Segment.of_run(right(5, 8))], signed=FEED)
    node = ReplicationHarness(1, feeds=[trunk, branch])

    deliver(node, right(4, 4))

    assert layout(node) == {FEED: ((1, 3),), RIGHT_ID: ((4, 8),)}


def test_report_of_a_corrupt_batch_that_has_since_moved_to_a_branch_is_ignored() -> (
    None
):
    node = ReplicationHarness(1)
    deliver(node, LEFT, RIGHT)
    node.drain_all()

    node.handle(CorruptionFound(FEED, Segment.of(LEFT[5])))

    assert take_wants(node) == []
    assert layout(node) == {FEED: ((1, 3),), LEFT_ID: ((4, 8),), RIGHT_ID: ((4, 8),)}


def test_entries_after_a_gap_are_not_merged_with_another_branch() -> None:
    """Closing the gap in one branch must not adopt the other branch's entries."""
    node = ReplicationHarness(1)

    deliver(node, left(5, 6), right(7, 8), right(5, 5), left(1, 4), right(4, 6))

    assert layout(node) == {FEED: ((1, 3),), LEFT_ID: ((4, 6),), RIGHT_ID: ((4, 8),)}


# --- Answering a neighbor that has another branch -------------------------------------


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(
            Have((FeedRanges.of(FEED, ((1, 8),), tip=RIGHT_TIP),)), id="different tip"
        ),
        pytest.param(
            Have((FeedRanges.of(FEED, ((1, 8),), signed=FEED.epoch),)), id="known fork"
        ),
        pytest.param(batches_frame(RIGHT[-1]), id="rival batch"),
    ],
)
def test_requested_entry_is_sent_although_the_neighbor_has_one_with_its_number(
    frame: Frame,
) -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT)
    node.drain_all()
    node.receive(1, want(1, 1))  # The link is now busy, so the next request waits.

    node.receive(1, want(8, 8))
    node.receive(1, frame)
    node.drain(1)

    assert node.batches_sent(1) == [LEFT[0], LEFT[-1]]


def test_entries_that_move_to_a_branch_are_renamed_before_they_are_read() -> None:
    on_disk = Feed(FEED, [Segment.of_run(left(5, 8))])
    node = ReplicationHarness(1, feeds=[on_disk])
    deliver(node, left(1, 4))
    node.drain_all()
    frames = (FrameReceived(1, want(8, 8)), FrameReceived(1, batches_frame(RIGHT[3])))

    effects = node.handle(FramesReceived(frames))

    (rename,) = node.effects_of(Rename)
    (load,) = node.effects_of(Load)
    assert rename.new == load.feed == LEFT_ID
    assert effects.index(rename) < effects.index(load)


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
        node.handle(CorruptionFound(FEED, Segment.of(LEFT[-1])))
    else:
        node.receive(1, Have((FeedRanges.of(FEED, ((1, 8),), tip=RIGHT_TIP),)))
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
    node.handle(
        FloorRaised(
            FEED, floor=5, tip=LEFT[4].tip, order_key=LEFT[4].entries()[-1].order_key
        )
    )

    accepted = deliver(node, LEFT, RIGHT, left(4, 8), right(4, 8))

    assert accepted == right(5, 8)


def test_retention_in_one_fork_branch_does_not_hide_the_entries_of_another() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT, right(4, 4))
    node.handle(
        FloorRaised(
            LEFT_ID,
            floor=8,
            tip=LEFT[-1].tip,
            order_key=LEFT[-1].entries()[-1].order_key,
        )
    )

    accepted = deliver(node, left(6, 7), right(5, 6), LEFT, RIGHT)

    assert accepted == right(5, 8)


def test_retention_also_deletes_entries_that_have_just_moved_to_a_fork_branch() -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(6, 8), right(4, 4))

    node.handle(
        FloorRaised(
            FEED, floor=5, tip=LEFT[4].tip, order_key=LEFT[4].entries()[-1].order_key
        )
    )

    assert layout(node) == {LEFT_ID: ((6, 8),), RIGHT_ID: ((4, 4),)}
    assert deliver(node, LEFT, RIGHT) == right(5, 8)


def test_retention_follows_entries_that_have_moved_to_a_branch_from_before_a_gap() -> (
    None
):
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(7, 8), right(4, 4))

    order_key = LEFT[6].entries()[-1].order_key
    node.handle(FloorRaised(FEED, floor=7, tip=LEFT[6].tip, order_key=order_key))

    assert node.core.state.inventory[LEFT_ID].floor == 5
    assert sorted(layout(node).values()) == [((4, 4),), ((8, 8),)]


def test_branch_that_a_neighbor_stores_under_another_id_is_fetched_only_once() -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 5), left(6, 8))
    node.handle(
        FloorRaised(
            FEED, floor=5, tip=LEFT[4].tip, order_key=LEFT[4].entries()[-1].order_key
        )
    )
    item = FeedRanges.of(RIGHT_ID, ((4, 8),), tip=RIGHT_TIP, signed=FEED.epoch)
    node.receive(1, Have((item,)))
    assert take_wants(node) == [want(6, 8, feed=RIGHT_ID)]

    encoded = tuple(batch.encoded for batch in right(6, 8))
    node.receive(1, Batches(encoded, branch=RIGHT_ID.epoch))
    node.receive(1, Have((item,)))

    assert node.core.inventory.entries == 6
    assert node.core.log.behind() == {}
    assert take_wants_after_timeout(node) == []


# --- Hostile authors ------------------------------------------------------------------


@pytest.mark.full
@pytest.mark.parametrize("is_attached", [True, False])
def test_many_forks_of_forks_cause_bounded_state_and_traffic(
    is_attached: bool,
) -> None:
    """
    If ``is_attached`` is false, the author withholds the entry at each fork point.
    """
    node = ReplicationHarness(1, 2)
    writers = [author(1)]
    for number in range(8 * MAX_BRANCHES):
        writer = copy(writers[number // 3])
        writers.append(writer)
        if not is_attached:
            next_batch(writer, size=number)
        deliver(node, [next_batch(writer, size=number)])
        node.drain(1)
        node.drain(2)

    limit = 1 + MAX_BRANCHES
    assert len(node.core.log.feeds_of(FEED)) <= limit
    assert len(node.effects_of(Rename)) <= 2 * limit
    assert len(node.frames_sent(1)) + len(node.frames_sent(2)) <= 6 * limit


@pytest.mark.full
def test_branch_over_the_fork_limit_is_not_fetched_again() -> None:
    chains = make_chains(shared=0, length=3, count=MAX_BRANCHES + 1)
    *stored, refused = [batches[-1] for batches in chains]
    their_id = FeedId(FEED.author, 77)
    item = FeedRanges.of(their_id, ((3, 3),), tip=refused.tip[:8], signed=FEED.epoch)
    node = ReplicationHarness(1, 2)
    deliver(node, stored)
    node.receive(2, Batches((refused.encoded,), branch=their_id.epoch))
    node.drain_all()

    node.receive(2, Have((item,)))
    assert take_wants(node) == []


def test_feed_whose_epoch_collides_with_a_branch_is_not_added_to_that_branch() -> None:
    node = ReplicationHarness(1)
    deliver(node, LEFT, RIGHT)
    before = layout(node)

    accepted = deliver(node, [next_batch(author(1, epoch=RIGHT_ID.epoch))])

    assert accepted == []
    assert layout(node) == before


def test_provisional_branch_does_not_replace_a_feed_that_already_has_its_id() -> None:
    taken = provisional_branch_of(FEED, Segment.of(RIGHT[-1]).root)
    node = ReplicationHarness(1)
    deliver(node, [next_batch(author(1, epoch=taken.epoch))], LEFT)

    assert deliver(node, right(8, 8)) == right(8, 8)

    assert node.core.state.inventory[taken].ranges == ((1, 1),)
    assert node.core.inventory.entries == 10


@pytest.mark.full
def test_number_of_batches_that_wait_for_a_disk_read_is_limited() -> None:
    node = ReplicationHarness(1, feeds=[Feed(FEED, [Segment.of_run(LEFT)])])

    def dropped() -> int:
        counts = node.effects_of(Count)
        return sum(
            each.amount for each in counts if each.name == "dropped.not_compared"
        )

    node.receive_singly(1, *[LEFT[3]] * MAX_WAITING_BATCHES)
    assert dropped() == 0

    node.receive_batches(1, LEFT[3])
    assert dropped() == 1


def test_batch_is_dropped_if_the_disk_read_for_its_comparison_skips_its_entry() -> None:
    node = ReplicationHarness(1, feeds=[Feed(FEED, [Segment.of_run(LEFT)])])
    node.receive_batches(1, RIGHT[3])
    (load,) = node.effects_of(Load)

    effects = node.handle(
        Loaded(load.link, FEED, load.first, load.last, batches=(LEFT[-1],))
    )

    assert Count("dropped.not_compared") in effects
    assert layout(node) == {FEED: ((1, 8),)}


def test_batches_that_waited_for_a_disk_read_are_compared_over_several_events() -> None:
    node = ReplicationHarness(1, cache_bytes=1)
    evicts_the_others = next_batch(author(2))
    deliver(node, LEFT, [evicts_the_others])
    duplicates = [LEFT[0], *[LEFT[-1]] * 200]

    node.receive_batches(1, *duplicates)
    node.handle(read(node, node.effects_of(Load)[-1]))
    node.advance(1)

    counts = [c.amount for c in node.effects_of(Count) if c.name == "batches.duplicate"]
    assert sum(counts) == len(duplicates)
    assert max(counts) <= MAX_COMPARISONS_PER_EVENT


@pytest.mark.full
def test_fetching_older_entries_of_a_long_branch_does_not_change_its_id_each_time() -> (
    None
):
    ours, theirs = make_chains(shared=0, length=200)
    node = ReplicationHarness(1)
    deliver(node, ours, theirs[100:])

    deliver(node, theirs[99:0:-1])

    moves = node.effects_of(Rename)
    assert sum(move.part.last - move.part.first + 1 for move in moves) < 100
    assert node.core.inventory.entries == 399


@pytest.mark.parametrize("feed", [FEED, LEFT_ID, RIGHT_ID])
def test_queries_cover_the_whole_feed_whichever_of_its_ids_they_get(
    feed: FeedId,
) -> None:
    node = ReplicationHarness(1)
    deliver(node, left(1, 6), right(4, 5))
    node.receive(1, Have((FeedRanges.of(LEFT_ID, ((4, 8),), signed=FEED.epoch),)))
    log = node.core.log

    assert {each.id for each in log.feeds_of(feed)} == {FEED, LEFT_ID, RIGHT_ID}
    assert log.persisted(feed) == span(1, 6)
    assert log.contiguous_end(feed) == 6
    assert log.obtainable(feed) == span(1, 8)
    assert not log.is_caught_up(feed, now=1e6)
