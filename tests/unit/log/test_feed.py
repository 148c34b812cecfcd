"""What a node holds of a feed, and how its author writes it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import UsageError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.feed import Feed, Segment
from tests.unit.replication.builders import author, next_batch


def holding(*runs: Batch) -> Feed:
    return Feed(author(1).feed, map(Segment.of, runs))


def runs_of(lengths: list[int]) -> list[Batch]:
    by = author(1)
    return [next_batch(by, length) for length in lengths]


RUNS = runs_of([2, 2, 1, 3, 1])


@given(st.permutations(RUNS), st.integers(0, 5))
def test_losing_undoes_adding(runs: list[Batch], cut: int) -> None:
    feed = holding(*runs)
    assert feed.segments == (Segment(1, 9, GENESIS, RUNS[-1].tip),)
    for run in runs[:cut] * 2:
        feed.remove(Segment.of(run))
        assert not feed.contradicts(run)
    assert feed.segments == holding(*runs[cut:]).segments


@pytest.mark.parametrize("lengths", [[4, 1], [1, 1], [3], [5]])
def test_another_chain_behind_before_into_or_around_is_a_fork(
    lengths: list[int],
) -> None:
    assert holding(RUNS[1]).contradicts(runs_of(lengths)[-1])


@pytest.mark.parametrize("times", [[], [1] * (MAX_BATCH_ENTRIES + 1), [1, -1], [2**64]])
def test_what_is_refused_or_taken_back_leaves_no_trace(times: list[int]) -> None:
    next_batch(by := author(1), 2)
    for run in (next_batch(author(2)), next_batch(by), next_batch(by)):
        by.roll_back(run)
    with pytest.raises(UsageError):
        by.compose([Entry(hlc, 0, (), "say", b"") for hlc in times])
    assert next_batch(by, 2) == RUNS[1]
