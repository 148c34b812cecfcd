"""
What a node has: its feeds and the digest over them.
"""

from __future__ import annotations

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.log.feed import Feed
from gossipchat.log.ranges import Ranges
from gossipchat.log.run import Run
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import FloorRaised
from gossipchat.replication.holdings import Holdings, RunCache
from gossipchat.types import EntryId, FeedId
from gossipchat.wire.frames import Frame, Have, Holding, Want
from tests.pure.replication.builders import (
    Machine,
    bare,
    feed_of,
    holding,
    holdings_with,
    runs_in,
    sealed,
    some_runs,
    take,
    tip,
)

RUNS = [run for number in (1, 2, 3) for run in some_runs(number, 3, entries=2)]


@given(st.permutations(RUNS), st.integers(0, 9))
def test_equal_holdings_have_equal_digests(order: list[Run], cut: int) -> None:
    """Whatever the order in which they came; and others have others."""
    one, other = holdings_with(RUNS[:cut]), holdings_with(RUNS)
    some = holdings_with(run for run in order if run in RUNS[:cut])
    assert one.digest() == some.digest()
    assert (one.digest() == other.digest()) == (cut == 9)


def test_a_restart_has_the_digest_of_before() -> None:
    """It is over what is held, not over how it came."""
    before = holdings_with(RUNS)
    feeds: dict[FeedId, Feed] = {}
    for run in RUNS:
        feeds.setdefault(run.feed, Feed(run.feed)).take(run, tip(run))
    after = Holdings(ReplicationConfig(), feeds)
    assert after.digest() == before.digest()
    assert (after.entries, before.entries) == (18, 18)


def test_what_could_not_be_written_is_held_no_more() -> None:
    """As if it had never come."""
    holdings = holdings_with(RUNS[:2])
    digest = holdings.digest()
    take(holdings, RUNS[2], kept=False)
    assert holdings.digest() != digest
    holdings.drop(RUNS[2])
    holdings.drop(RUNS[1])  # that one is on disk
    assert holdings.digest() == digest
    assert (holdings.entries, holdings.cache.unkept_bytes) == (4, 0)


def test_lacking_is_what_others_have_above_the_floor() -> None:
    """What retention let go of is not wanted back."""
    feed = feed_of(9)
    held = Feed(feed, floor=10)
    holdings = Holdings(ReplicationConfig(), {feed: held})
    assert holdings.lacking(feed, Ranges(((1, 20),))) == Ranges(((11, 20),))
    assert not holdings.lacking(feed, Ranges(((1, 10),)))


def test_authors_epochs_and_feeds_are_bounded() -> None:
    """Of those beyond nothing is wanted."""
    config = ReplicationConfig(max_authors=2, max_epochs=2, max_feeds=3)
    holdings = Holdings(config, {})
    for run in (some_runs(1, 1)[0], some_runs(2, 1)[0]):
        take(holdings, run)
    known = RUNS[0].feed.author
    assert not holdings.turned_away
    assert not holdings.has_room_for(feed_of(3))
    assert holdings.turned_away, "a person is to know"
    assert holdings.has_room_for(RUNS[0].feed)
    other = RUNS[0].feed._replace(epoch=7)
    assert holdings.has_room_for(other)
    assert not holdings.lacking(feed_of(3), Ranges(((1, 1),)))
    feeds = {feed: Feed(feed) for feed in (other, RUNS[0].feed)}
    full = Holdings(config, feeds)
    assert not full.has_room_for(other._replace(author=known, epoch=8))


@given(st.integers(0, 2**32))
def test_the_digest_keeps_up_with_any_changes(seed: int) -> None:
    """Taken and dropped at random, it is that of a fresh start."""
    chance = Random(seed)
    holdings = Holdings(ReplicationConfig(), {})
    held = []
    for run in chance.sample(RUNS, 6):
        take(holdings, run, kept=False)
        held.append(run)
        if chance.random() < 0.3:
            holdings.drop(held.pop(chance.randrange(len(held))))
        if chance.random() < 0.5:
            holdings.digest()
    assert holdings.digest() == holdings_with(held).digest()


# --- The newest runs in memory.


FEED = feed_of(1)


def test_a_run_is_found_by_any_of_its_numbers() -> None:
    """And not by those beside it."""
    cache = RunCache(1000)
    cache.add(sealed(FEED, 3, 5), kept=True)
    found = [cache.find(FEED, seq) for seq in range(2, 7)]
    assert [run.first if run else None for run in found] == [None, 3, 3, 3, None]
    assert cache.find(feed_of(2), 3) is None
    assert (cache.next_start(FEED, 1), cache.next_start(FEED, 3)) == (3, None)


def test_the_oldest_comers_leave_when_it_is_full() -> None:
    """Whatever feed they belong to."""
    cache = RunCache(250)
    runs = [sealed(feed_of(number % 2), number, number) for number in range(1, 5)]
    for run in runs:
        cache.add(run, kept=True)
    assert [run.encoded in cache for run in runs] == [False, False, True, True]
    assert cache.kept_bytes == 200


def test_what_is_not_on_disk_yet_stays() -> None:
    """Nobody else could serve it; once written it takes its turn."""
    cache = RunCache(150)
    first, second = sealed(FEED, 1, 1), sealed(FEED, 2, 2)
    cache.add(first, kept=False)
    cache.add(second, kept=False)
    assert (cache.unkept_bytes, first.encoded in cache) == (200, True)
    cache.kept(first.encoded)
    cache.kept(second.encoded)
    assert (cache.unkept_bytes, first.encoded in cache) == (0, False)
    assert cache.get(second.encoded) is second


def test_what_could_not_be_written_is_forgotten() -> None:
    """Only what waits for the disk can be."""
    cache = RunCache(1000)
    waiting, kept = sealed(FEED, 1, 1), sealed(FEED, 2, 2)
    cache.add(waiting, kept=False)
    cache.add(kept, kept=True)
    assert cache.forget(waiting.encoded)
    assert not cache.forget(waiting.encoded)
    assert not cache.forget(kept.encoded)
    assert cache.find(FEED, 1) is None
    assert cache.find(FEED, 2) is kept


@given(
    st.lists(st.tuples(st.integers(0, 3), st.integers(1, 9), st.sampled_from("akf")))
)
def test_its_size_is_known_and_bounded(steps: list[tuple[int, int, str]]) -> None:
    """Whatever is added, kept and forgotten in whatever order."""
    cache = RunCache(400)
    for feed, seq, what in steps:
        run = sealed(feed_of(feed), seq, seq)
        if what == "a":
            cache.add(run, kept=False)
        elif what == "k":
            cache.kept(run.encoded)
        else:
            cache.forget(run.encoded)
        assert (cache.find(run.feed, seq) is not None) == (run.encoded in cache)
    every = [
        sealed(feed_of(feed), seq, seq) for feed in range(4) for seq in range(1, 10)
    ]
    held = sum(len(run.encoded) for run in every if run.encoded in cache)
    assert held == cache.kept_bytes + cache.unkept_bytes
    assert cache.kept_bytes <= 400


# --- Retention: floors are told, believed, and never asked below.


TRIMMED_RUNS = some_runs(1, 5)
TRIMMED_FEED = TRIMMED_RUNS[0].feed


def floored(machine: Machine, floor: int = 3) -> None:
    machine.feed(FloorRaised(TRIMMED_FEED, floor, tip(TRIMMED_RUNS[floor - 1])))


def filled(*links: int) -> Machine:
    """A machine that holds RUNS, heard over link 9."""
    machine = Machine.linked(9, *links)
    machine.hear_runs(9, *TRIMMED_RUNS)
    for link in (9, *links):
        machine.drain(link)
    machine.effects.clear()
    return machine


def test_a_raised_floor_is_told_to_all() -> None:
    machine = filled(1)
    floored(machine)
    assert machine.core.entries == 2
    for link in (1, 9):
        assert [bare(frame) for frame in machine.sent(link)] == [
            Have((Holding(TRIMMED_FEED, ((4, 5),), 3),))
        ]


def test_who_asks_below_the_floor_is_told_and_gets_the_rest() -> None:
    machine = filled(1)
    floored(machine)
    machine.drain(1)
    machine.effects.clear()
    machine.hear(1, Want((holding(TRIMMED_FEED, (1, 5)),)))
    frames: list[Frame] = [bare(frame) for frame in machine.sent(1)]
    assert frames[0] == Have((Holding(TRIMMED_FEED, (), 3),))
    assert runs_in(frames) == [run.encoded for run in TRIMMED_RUNS[3:]]


def test_nobody_waits_for_what_is_below_the_own_floor() -> None:
    """It was here: what follows it, or answers it, follows nothing that is missing."""
    machine = filled(1)
    floored(machine)
    assert [
        machine.core.holds(EntryId(*TRIMMED_FEED, seq)) for seq in (1, 3, 5, 6)
    ] == [*(True, True, True, False)]


def test_what_is_below_the_own_floor_is_not_wanted() -> None:
    """Whoever offers it, or sends it."""
    machine = filled(1)
    floored(machine)
    machine.drain(1)
    machine.effects.clear()
    machine.hear(1, Have((holding(TRIMMED_FEED, (1, 5)),)))
    machine.hear_runs(1, *TRIMMED_RUNS[:3])
    assert not any(isinstance(frame, Want) for frame in machine.sent(1))
    assert machine.core.entries == 2
    assert machine.core.behind() == {}


def test_nobody_is_asked_for_what_is_below_its_floor() -> None:
    """Not even when a hole is found, and nobody else has it either."""
    machine = Machine.linked(1)
    machine.hear(1, Have((Holding(TRIMMED_FEED, ((4, 4),), 3),)))
    machine.drain(1)
    machine.hear_runs(1, TRIMMED_RUNS[3])
    machine.drain(1)
    machine.hear_runs(1, TRIMMED_RUNS[4])
    wanted = [frame for frame in machine.sent(1) if isinstance(frame, Want)]
    assert wanted == [Want((holding(TRIMMED_FEED, (4, 4)),))]
    assert machine.core.behind() == {}


def test_who_keeps_less_has_the_same_digest_as_who_keeps_all() -> None:
    """Or the two would compare what they have for ever."""
    less, all_of_it = holdings_with(TRIMMED_RUNS), holdings_with(TRIMMED_RUNS)
    less.raise_floor(FloorRaised(TRIMMED_FEED, 3, tip(TRIMMED_RUNS[2])))
    assert less.digest() == all_of_it.digest()
    assert less.digest() != holdings_with(TRIMMED_RUNS[3:]).digest()
