"""
What a node holds of a feed: runs chain, or they are forks.
"""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import UsageError
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.feed import MAX_SEGMENTS, Feed, RunStatus, Segment
from gossipchat.log.run import MAX_RUN_ENTRIES, Run, seal_run
from tests.pure.log.builders import KEY, OTHER_KEY, author, entry, runs_of, tip_of


def holding(*runs: Run) -> Feed:
    feed = Feed(author().feed)
    for run in runs:
        feed.take(run, tip_of(run))
    return feed


def status(feed: Feed, run: Run) -> RunStatus:
    return feed.status_of(run, tip_of(run))


def branch(kept: list[int], lengths: list[int]) -> list[Run]:
    """
    Runs of *lengths* by an author that was cloned after runs of the lengths *kept*.
    """
    by = author()
    runs_of(kept, by)
    return [by.compose([entry("branch")] * length) for length in lengths]


@given(st.data())
def test_dropping_undoes_taking(data: st.DataObject) -> None:
    """Whatever was taken in between: what could not be written is asked for again."""
    runs = runs_of(data.draw(st.lists(st.integers(1, 3), min_size=1, max_size=6)))
    order = data.draw(st.permutations(runs))
    dropped = data.draw(st.sets(st.sampled_from(order)))
    feed = holding(*order)
    assert feed.segments == (Segment(1, runs[-1].last, GENESIS, tip_of(runs[-1])),)
    for run in order:
        if run in dropped:
            assert feed.lose(run.first, run.last, run.prev, tip_of(run))
    kept = holding(*(run for run in runs if run not in dropped))
    assert feed.segments == kept.segments
    for run in runs:
        wanted = RunStatus.NEW if run in dropped else RunStatus.KNOWN
        assert status(feed, run) is wanted


@pytest.mark.parametrize(
    ("held", "kept", "then", "is_seen"),
    [
        (runs_of([2, 2]), [2], [2], True),  # the last run in other words
        (runs_of([2, 2]), [2], [3], True),  # and more
        (runs_of([2, 2]), [], [5], True),  # around everything
        (runs_of([2]), [], [2, 1], True),  # behind what is held
        (runs_of([2, 2])[1:], [], [2], True),  # before it
        (runs_of([2, 2])[1:], [], [3], True),  # into it from below
        (runs_of([1, 2, 1]), [1], [2], False),  # inside: only edges have hashes
    ],
)
def test_other_entries_under_the_same_ids_are_a_fork(
    held: list[Run], kept: list[int], then: list[int], is_seen: bool
) -> None:
    found = status(holding(*held), branch(kept, then)[-1])
    assert found is (RunStatus.FORKED if is_seen else RunStatus.KNOWN)


def test_the_same_entries_on_another_chain_are_a_fork() -> None:
    """The first run of a segment, but after another hash than it has there."""
    held = runs_of([2, 2])[1]
    feed = holding(held)
    other = seal_run(KEY, held.feed, held.first, b"p" * 32, held.contents)
    assert feed.status_of(other, tip_of(held)) is RunStatus.FORKED


def test_a_ninth_range_is_too_much() -> None:
    """Who sends crumbs is asked for the gaps first."""
    runs = runs_of([1] * 19)
    feed = holding(*runs[0:16:2])
    assert len(feed.segments) == MAX_SEGMENTS
    assert status(feed, runs[18]) is RunStatus.TOO_SCATTERED
    assert status(feed, runs[15]) is RunStatus.NEW
    assert status(feed, runs[1]) is RunStatus.NEW


def test_what_is_not_new_is_not_taken() -> None:
    first, second = runs_of([1, 1])
    feed = holding(first)
    with pytest.raises(UsageError, match="known"):
        feed.take(first, tip_of(first))
    with pytest.raises(UsageError, match="forked"):
        feed.take(branch([], [1, 1])[1], bytes(32))
    assert feed.segments == holding(first).segments
    assert status(feed, second) is RunStatus.NEW


# --- The author: numbers and hashes go on, or go back.


def test_what_was_not_written_is_taken_back_with_all_behind_it() -> None:
    """The disk was full: the whole pending tail is refused."""
    by = author()
    by.compose([entry()])
    before = (by.next_seq, by.tip)
    lost = by.compose([entry("lost")])
    for run in (lost, by.compose([entry("lost, too")])):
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


def test_another_feed_s_run_is_not_taken_back() -> None:
    run = author(OTHER_KEY).compose([entry()])
    with pytest.raises(UsageError):
        author().take_back(run)


@pytest.mark.parametrize("epoch", [-1, 2**64])
def test_an_epoch_has_64_bits(epoch: int) -> None:
    with pytest.raises(UsageError):
        author(epoch=epoch)
