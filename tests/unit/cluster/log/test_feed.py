"""Tests for tracking the segments of a feed, and for writing a feed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import UsageError
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.entry import GENESIS, Entry
from gossipchat.cluster.log.feed import Feed, Segment
from tests.unit.cluster.replication.builders import FEED, author, next_batch


def feed_with(*batches: Batch) -> Feed:
    return Feed(FEED, map(Segment.of, batches))


def batches_of_lengths(lengths: list[int]) -> list[Batch]:
    writer = author(1)
    return [next_batch(writer, entries=length) for length in lengths]


BATCHES = batches_of_lengths([2, 2, 1, 3, 1])


@given(st.permutations(BATCHES), st.integers(0, 5))
def test_removing_batches_is_idempotent_and_undoes_adding_them(
    batches: list[Batch], removed_count: int
) -> None:
    feed = feed_with(*batches)
    complete = Segment(first=1, last=9, prev=GENESIS, tip=BATCHES[-1].tip)
    assert feed.segments == (complete,)

    for batch in batches[:removed_count] * 2:
        feed.remove(Segment.of(batch))
        assert feed.fits(batch)

    assert feed.segments == feed_with(*batches[removed_count:]).segments


@pytest.mark.parametrize(
    "lengths",
    [
        pytest.param([4, 1], id="directly-after"),
        pytest.param([1, 1], id="directly-before"),
        pytest.param([3], id="overlapping"),
        pytest.param([5], id="enclosing"),
    ],
)
def test_feed_rejects_an_adjacent_batch_from_another_hash_chain(
    lengths: list[int],
) -> None:
    entries_3_and_4 = feed_with(BATCHES[1])

    assert not entries_3_and_4.fits(batches_of_lengths(lengths)[-1])


@pytest.mark.parametrize(
    "timestamps",
    [
        pytest.param([], id="no-entries"),
        pytest.param([1] * (MAX_BATCH_ENTRIES + 1), id="too-many-entries"),
        pytest.param([1, -1], id="negative-timestamp"),
        pytest.param([2**64], id="timestamp-too-large"),
    ],
)
def test_rolled_back_and_invalid_batches_leave_the_feed_unchanged(
    timestamps: list[int],
) -> None:
    writer = author(1)
    next_batch(writer, entries=2)
    from_another_feed = next_batch(author(2))

    for batch in (from_another_feed, next_batch(writer), next_batch(writer)):
        writer.roll_back(batch)
    entries = [
        Entry(order_key=order_key, wall_ms=0, kind="say", body=b"")
        for order_key in timestamps
    ]
    with pytest.raises(UsageError):
        writer.compose(entries)

    assert next_batch(writer, entries=2) == BATCHES[1]
