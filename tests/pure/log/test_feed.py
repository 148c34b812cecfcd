"""
What a node holds of a feed: runs chain, or they are forks.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import UsageError
from gossipchat.log.entry import GENESIS, Entry
from gossipchat.log.feed import MAX_SEGMENTS, Feed, RunStatus, Segment
from gossipchat.log.run import MAX_RUN_ENTRIES, Run, check, seal_run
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


def test_runs_in_order_make_one_segment() -> None:
    first, second = runs_of([2, 3])
    feed = holding(first, second)
    assert feed.segments == (Segment(1, 5, GENESIS, tip_of(second)),)


def test_a_run_that_fills_the_gap_joins_both_sides() -> None:
    first, second, third = runs_of([2, 3, 1])
    feed = holding(first, third)
    assert feed.ranges == ((1, 2), (6, 6))
    feed.take(second, tip_of(second))
    assert feed.segments == (Segment(1, 6, GENESIS, tip_of(third)),)


@given(
    st.lists(st.integers(1, 3), min_size=1, max_size=MAX_SEGMENTS),
    st.randoms(use_true_random=False),
)
def test_runs_in_any_order_make_the_same_feed(
    lengths: list[int], chance: Random
) -> None:
    """Of up to 8 runs no order is too scattered."""
    runs = runs_of(lengths)
    shuffled = chance.sample(runs, len(runs))
    assert holding(*shuffled).segments == holding(*runs).segments


@given(st.data())
def test_dropping_undoes_taking(data: st.DataObject) -> None:
    """Whatever was taken in between: what could not be written is asked for again."""
    runs = runs_of(data.draw(st.lists(st.integers(1, 3), min_size=1, max_size=6)))
    order = data.draw(st.permutations(runs))
    dropped = data.draw(st.sets(st.sampled_from(order)))
    feed = holding(*order)
    for run in order:
        if run in dropped:
            assert feed.lose(run.first, run.last, run.prev, tip_of(run))
    kept = holding(*(run for run in runs if run not in dropped))
    assert feed.segments == kept.segments
    for run in runs:
        wanted = RunStatus.NEW if run in dropped else RunStatus.KNOWN
        assert status(feed, run) is wanted


def test_dropping_what_is_not_held_does_nothing() -> None:
    first, second, third = runs_of([2, 2, 2])
    feed = holding(first, third)
    assert not feed.lose(3, 4, second.prev, tip_of(second))
    assert feed.ranges == ((1, 2), (5, 6))


def test_a_held_run_is_known() -> None:
    first, second, third = runs_of([2, 2, 2])
    feed = holding(first, second, third)
    assert {status(feed, run) for run in (first, second, third)} == {RunStatus.KNOWN}


def test_nothing_new_lies_below_the_floor() -> None:
    """Retention let it go: it is not wanted again."""
    first, second = runs_of([2, 2])
    feed = Feed(author().feed, floor=2)
    assert status(feed, first) is RunStatus.KNOWN
    assert status(feed, second) is RunStatus.NEW


@pytest.mark.parametrize(
    ("held", "kept", "then"),
    [
        pytest.param([2], [], 2, id="all of it again, in other words"),
        pytest.param([2, 2], [2], 2, id="the last run in other words"),
        pytest.param([2, 2], [2], 3, id="the last run and more"),
        pytest.param([2, 2], [], 5, id="around everything"),
        pytest.param([2], [], 3, id="around the one run"),
    ],
)
def test_other_entries_under_the_same_ids_are_a_fork(
    held: list[int], kept: list[int], then: int
) -> None:
    feed = holding(*runs_of(held))
    assert status(feed, branch(kept, [then])[0]) is RunStatus.FORKED


def test_a_run_that_reaches_into_a_segment_from_below_is_a_fork() -> None:
    """Its author sealed the segment's first run as it begins there."""
    feed = holding(runs_of([2, 2])[1])
    assert status(feed, branch([], [3])[0]) is RunStatus.FORKED


def test_what_follows_on_another_branch_is_a_fork() -> None:
    """Its prev is not the hash that we hold."""
    feed = holding(*runs_of([2]))
    assert status(feed, branch([], [2, 1])[1]) is RunStatus.FORKED


def test_what_comes_before_on_another_branch_is_a_fork() -> None:
    """Its tip is not what the segment above chains to."""
    feed = holding(runs_of([2, 2])[1])
    assert status(feed, branch([], [2])[0]) is RunStatus.FORKED


def test_the_same_entries_on_another_chain_are_a_fork() -> None:
    """The first run of a segment, but after another hash than it has there."""
    held = runs_of([2, 2])[1]
    feed = holding(held)
    other = seal_run(KEY, held.feed, held.first, b"p" * 32, held.contents)
    assert feed.status_of(other, tip_of(held)) is RunStatus.FORKED


@pytest.mark.parametrize(("kept", "then"), [([1], 2), ([], 3)])
def test_a_fork_inside_a_segment_cannot_be_seen(kept: list[int], then: int) -> None:
    """Only the hashes at the edges are kept; what we hold stays what we hold."""
    feed = holding(*runs_of([1, 2, 1]))
    assert status(feed, branch(kept, [then])[0]) is RunStatus.KNOWN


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


def test_segments_from_disk_are_joined() -> None:
    """In whatever order they come."""
    first, second, third = runs_of([2, 2, 2])
    parts = [
        Segment(run.first, run.last, run.prev, tip_of(run))
        for run in (third, first, second)
    ]
    assert Feed(author().feed, parts).segments == holding(first, second, third).segments


# --- The author: numbers and hashes go on, or go back.


def test_the_first_entry_follows_nothing() -> None:
    by = author()
    run = by.compose([entry()])
    assert (run.feed, run.first, run.prev) == (by.feed, 1, GENESIS)
    assert by.feed.author == KEY.public_key().public_bytes_raw()


def test_each_run_follows_the_last() -> None:
    by = author()
    first = by.compose([entry(), entry()])
    tip = by.tip
    second = by.compose([entry()])
    assert (second.first, second.prev) == (3, tip)
    assert (check(first), check(second)) == (tip, by.tip)
    assert by.next_seq == 4


def test_what_was_not_written_is_taken_back_with_all_behind_it() -> None:
    """The disk was full: the whole pending tail is refused."""
    by = author()
    by.compose([entry()])
    before = (by.next_seq, by.tip)
    lost = by.compose([entry("lost")])
    by.compose([entry("lost, too")])
    by.take_back(lost)
    assert (by.next_seq, by.tip) == before
    again = by.compose([entry("again")])
    assert (again.first, again.prev) == before


def test_taking_back_twice_does_no_harm() -> None:
    """Each refused batch of the tail says so by itself."""
    by = author()
    lost = by.compose([entry("lost")])
    lost_too = by.compose([entry("lost, too")])
    by.take_back(lost)
    by.take_back(lost_too)
    assert (by.next_seq, by.tip) == (1, GENESIS)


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
