"""
What a node holds of a feed: runs chain, or they are forks.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import UsageError
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.feed import Feed, Segment
from gossipchat.log.run import MAX_RUN_ENTRIES, Run
from tests.pure.log.builders import OTHER_KEY, author, entry, runs_of


def holding(*runs: Run) -> Feed:
    return Feed(author().feed, map(Segment.of, runs))


RUNS = runs_of([2, 2, 1, 3, 1])


@given(st.permutations(RUNS), st.integers(0, 5))
def test_losing_undoes_adding(runs: list[Run], cut: int) -> None:
    feed = holding(*runs)
    assert feed.segments == (Segment(1, 9, GENESIS, RUNS[-1].tip),)
    for run in runs[:cut] * 2:
        feed.lose(Segment.of(run))
        assert not feed.contradicts(run)
    assert feed.segments == holding(*runs[cut:]).segments


@pytest.mark.parametrize("lengths", [[4, 1], [1, 1], [3], [5]])
def test_another_chain_behind_before_into_or_around_is_a_fork(
    lengths: list[int],
) -> None:
    assert holding(RUNS[1]).contradicts(runs_of(lengths)[-1])


# --- The author: numbers and hashes go on, or go back.


def test_what_was_not_written_is_taken_back_with_all_behind_it() -> None:
    """The disk was full: the whole pending tail is refused."""
    by = author()
    by.compose([entry()])
    before = (by.next_seq, by.tip)
    lost = by.compose([entry("lost")])
    for run in (
        author(OTHER_KEY).compose([entry()]),
        lost,
        by.compose([entry("lost, too")]),
    ):
        by.take_back(run)
    assert (by.next_seq, by.tip) == before
    again = by.compose([entry("again")])
    assert (again.first, again.prev) == before


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [entry()] * (MAX_RUN_ENTRIES + 1),
        [entry(), Entry(-1, 0, (), "say", b"")],
    ],
    ids=["none", "too many", "a bad one"],
)
def test_a_refused_run_moves_nothing(entries: list[Entry]) -> None:
    by = author()
    by.compose([entry()])
    before = (by.next_seq, by.tip)
    with pytest.raises(UsageError):
        by.compose(entries)
    assert (by.next_seq, by.tip) == before
