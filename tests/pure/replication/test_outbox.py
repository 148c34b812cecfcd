"""
What is due to one link, and the next batch of it.
"""

from __future__ import annotations

from collections import Counter

from gossipchat.log.ranges import span
from gossipchat.replication.config import MAX_PAIRS
from gossipchat.replication.holdings import RunCache, Sealed
from gossipchat.replication.outbox import Outbox, in_frames
from tests.pure.replication.builders import feed_of, sealed

FEED = feed_of(1)
BATCH = 900


def cache_with(*runs: Sealed) -> RunCache:
    cache = RunCache(1_000_000)
    for run in runs:
        cache.add(run, kept=True)
    return cache


def firsts(runs: list[Sealed]) -> list[int]:
    return [run.first for run in runs]


def test_a_batch_is_bounded_and_the_rest_stays_due() -> None:
    """About the batch's size; one run may exceed it."""
    outbox = Outbox(cache_with(*(sealed(FEED, n, n, 300) for n in range(1, 9))), BATCH)
    outbox.add(FEED, span(1, 8))
    assert firsts(outbox.next_batch()) == [1, 2, 3]
    assert outbox.due(FEED) == span(4, 8)
    assert firsts(outbox.next_batch()) == [4, 5, 6]


def test_urgent_wants_go_first() -> None:
    """A person waits for them."""
    other = feed_of(2)
    outbox = Outbox(cache_with(sealed(FEED, 1, 1), sealed(other, 5, 5)), BATCH)
    outbox.add(FEED, span(1, 1))
    outbox.add(other, span(5, 5), urgent=True)
    assert [run.feed for run in outbox.next_batch()] == [other, FEED]
    assert not outbox


def test_what_is_not_in_memory_is_loaded_once_at_a_time() -> None:
    """Up to where the cache goes on; the loaded runs go before the cached ones."""
    outbox = Outbox(cache_with(sealed(FEED, 5, 5)), BATCH)
    outbox.add(FEED, span(1, 5))
    assert outbox.next_batch() == []
    assert outbox.next_load() == (FEED, 1, 4)
    assert outbox.next_load() is None
    outbox.loaded(FEED, 1, 4, [sealed(FEED, 1, 2), sealed(FEED, 3, 4)])
    assert firsts(outbox.next_batch()) == [1, 3, 5]
    assert outbox.next_load() is None


def test_what_becomes_urgent_above_what_is_due_overtakes_it() -> None:
    """In one feed, and both from disk: neither keeps the other from being sent."""
    outbox = Outbox(cache_with(), BATCH)
    outbox.add(FEED, span(1, 9))
    outbox.add(FEED, span(8, 9), urgent=True)
    assert outbox.next_load() == (FEED, 8, 9)
    outbox.loaded(FEED, 8, 9, [sealed(FEED, 8, 9)])
    assert firsts(outbox.next_batch()) == [8]
    assert outbox.next_load() == (FEED, 1, 7)
    outbox.loaded(FEED, 1, 7, [sealed(FEED, 1, 7)])
    assert firsts(outbox.next_batch()) == [1]
    assert not outbox


def test_what_is_gone_from_disk_is_due_no_more() -> None:
    """All of it, or what lies before the first run found."""
    outbox = Outbox(cache_with(), BATCH)
    outbox.add(FEED, span(1, 9))
    assert outbox.next_load() == (FEED, 1, 9)
    outbox.loaded(FEED, 1, 9, [sealed(FEED, 4, 5)])
    assert outbox.due(FEED) == span(4, 9)
    assert firsts(outbox.next_batch()) == [4]
    assert outbox.next_load() == (FEED, 6, 9)
    outbox.loaded(FEED, 6, 9, [])
    assert not outbox


def test_what_the_peer_got_while_it_was_loaded_is_not_sent() -> None:
    outbox = Outbox(cache_with(), BATCH)
    outbox.add(FEED, span(5, 9))
    assert outbox.next_load() == (FEED, 5, 9)
    outbox.remove(FEED, span(5, 6))
    outbox.loaded(FEED, 5, 9, [sealed(FEED, 5, 6)])
    assert outbox.next_batch() == []
    assert outbox.next_load() == (FEED, 7, 9)


def test_an_answer_to_nothing_is_ignored() -> None:
    """A load whose link has changed its mind."""
    outbox = Outbox(cache_with(), BATCH)
    outbox.loaded(FEED, 1, 9, [sealed(FEED, 1, 9)])
    outbox.add(FEED, span(1, 9))
    assert outbox.next_batch() == []


def test_a_frame_is_read_in_a_few_milliseconds() -> None:
    """A bounded number of runs, of bounded size unless it is a single one."""
    tiny = [sealed(FEED, number, number) for number in range(150)]
    assert [len(frame.runs) for frame in in_frames(tiny)] == [64, 64, 22]
    sizes = [5000, 3000, 5000, 200_000, 50]
    mixed = [sealed(FEED, place, place, size) for place, size in enumerate(sizes)]
    assert [len(frame.runs) for frame in in_frames(mixed)] == [2, 1, 1, 1]
    assert sum(len(run) for frame in in_frames(mixed) for run in frame.runs) == 213_050


def test_floods_take_turns_and_a_single_line_overtakes_them() -> None:
    floods = [sealed(feed_of(who), n, n) for who in range(8) for n in range(1, 100)]
    line = sealed(feed_of(9), 1, 1)
    outbox = Outbox(cache_with(*floods, line), BATCH)
    for run in floods:
        outbox.push(run.feed, run.span)
    sent = Counter(run.feed for _ in range(10) for run in outbox.next_batch())
    assert len(sent) == 8 and max(sent.values()) - min(sent.values()) <= 4
    outbox.push(line.feed, line.span)
    assert outbox.next_batch()[0] == line


def test_feeds_that_wait_for_the_disk_take_turns_and_let_others_pass() -> None:
    cached = sealed(feed_of(3), 1, 1)
    outbox = Outbox(cache_with(cached), BATCH)
    for number in (1, 2, 3):
        outbox.add(feed_of(number), span(1, 9))
    assert outbox.next_batch() == [cached]
    assert outbox.next_load() == (FEED, 1, 9)
    outbox.loaded(FEED, 1, 9, [sealed(FEED, 1, 2)])
    assert firsts(outbox.next_batch()) == [1]
    assert outbox.next_load() == (feed_of(2), 1, 9)


def test_gaps_without_end_become_one_range() -> None:
    """Bounded memory is worth a repetition."""
    outbox = Outbox(cache_with(), BATCH)
    for number in range(1, 1000, 2):
        outbox.add(FEED, span(number, number))
        assert len(outbox.due(FEED).bounds) <= MAX_PAIRS
    assert all(number in outbox.due(FEED) for number in range(1, 1000, 2))
