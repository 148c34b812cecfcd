"""
The database is looked through in the background, a little at a time.
"""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.task import Clock
from zope.interface import implementer

from gossipchat.chat.events import ClocksCompared
from gossipchat.effects import LinkLost, Warned, WarningOver
from gossipchat.errors import StoreError
from gossipchat.net.connections import ClockRead
from gossipchat.node import upkeep
from gossipchat.node.upkeep import CLOCK, MAX_CLOCK_ERROR, ROUND_PAUSE, STEP_PAUSE
from gossipchat.replication.events import EntriesLost, FloorRaised, Salvaged
from gossipchat.store.config import StoreConfig
from gossipchat.store.repair import CheckedRuns, Salvage
from gossipchat.types import AuthorKey, EntryId, NodeName
from tests.store.builders import pen, said

ANN = pen()
RUNS = [ANN.compose([said()]) for _ in range(4)]


@implementer(IReactorFromThreads)
class Bench(Clock):
    """A reactor of one thread, and a store that gives the *answers* in turn."""

    def __init__(self, *answers: object) -> None:
        super().__init__()
        self.answers, self.heard = list(answers), list[Any]()
        self.ok, self.said_today, self.grown_bytes = True, 0, 0

    def callFromThread(self, do: Any, *values: object) -> None:  # type: ignore[override]
        do(*values)

    def ask(self, *asked: Any) -> None:
        asked[-1](self.answers.pop(0))

    trim = ask

    def end_salvage(self) -> None:
        self.heard.append("end")

    def begin(self, job: Any, *values: object) -> None:
        self.job = Deferred.fromCoroutine(job(self, self, *values, self.heard.append))
        self.advance(upkeep.FIRST_CHECK)


LOST = EntriesLost(ANN.feed, 3, 4, b"p" * 32, b"t" * 32)
ENDS = [
    (CheckedRuns(None, ()), []),
    (CheckedRuns(100, ()), []),  # what came since the start is not looked at again
    (StoreError("the disk fails"), [upkeep.CheckFailed("the disk fails")]),
]


@pytest.mark.parametrize(("last", "told"), ENDS)
def test_runs_are_checked_once_and_step_by_step(last: object, told: list[Any]) -> None:
    bench = Bench(CheckedRuns(9, (LOST,)), last, "not asked for")
    bench.begin(upkeep.check_database, 100, bench.heard.append)
    assert len(bench.answers) == 2
    bench.pump([STEP_PAUSE] * 9)
    assert len(bench.answers) == 1
    assert bench.heard == [upkeep.RunDamaged(LOST), LOST, *told]


def test_who_says_more_than_others_keep_is_told_until_it_is_over() -> None:
    bench, config = Bench(*[()] * 5), StoreConfig(author_bytes_a_day=7)
    bench.begin(upkeep.trim_database, config, int, bench.heard.append)
    for bench.said_today in (7, 8, 7, 0):
        bench.advance(config.trim_interval)
    assert bench.heard == [upkeep.SaidMuch(8, 7), upkeep.SaidMuch(0, 7)]


def test_when_much_has_come_it_is_trimmed_soon_until_that_is_cancelled() -> None:
    """A past of gigabytes comes in minutes: the disk may be a small one."""
    raised = FloorRaised(ANN.feed, 7, bytes(32))
    bench, config = Bench((), (raised,), (raised,), ()), StoreConfig(max_bytes=8000)
    bench.begin(upkeep.trim_database, config, int, bench.heard.append)
    for bench.grown_bytes, heard in ((1000, []), (1001, [raised])):
        bench.advance(upkeep.GROWTH_CHECK)
        assert bench.heard == heard
    bench.pump([STEP_PAUSE] * 4)
    assert bench.heard == [raised] * 2
    bench.job.addErrback(lambda why: why.trap(CancelledError)).cancel()
    assert bench.getDelayedCalls() == []


@pytest.mark.parametrize("rounds", [1, upkeep.MAX_ROUNDS])
def test_what_is_lacking_of_a_damaged_file_is_offered_until_held(rounds: int) -> None:
    """But not for ever, and not to a disk that fails."""

    def holds(id: EntryId) -> bool:
        return id.seq % 2 == 0 or (rounds == 1 and len(bench.heard) == 2)

    bench = Bench(*[Salvage((*RUNS[:2],), 2), Salvage((*RUNS[2:],), None)] * 9)
    bench.ok = False
    bench.begin(upkeep.take_over_damaged, None, holds)
    bench.pump([ROUND_PAUSE] * 3)
    assert bench.heard == []
    bench.ok = True
    bench.pump([ROUND_PAUSE] * 30)
    offers = [Salvaged((run.encoded,)) for run in RUNS[::2]]
    assert bench.heard == [*offers * rounds, "end"]


# --- A clock that is far from the others' is named, once, and no longer when it is set.


ME = NodeName("me")
NAMES = {AuthorKey(bytes([n]) * 32): NodeName(f"n{n}") for n in range(1, 6)}
KEYS = list(NAMES)


class Cluster:
    """Who is told what."""

    def __init__(self) -> None:
        self.medians: list[int] = []
        self.told: list[object] = []
        self.clocks = upkeep.ClockWarnings(ME, NAMES.get, self.feed, self.told.append)

    def feed(self, event: ClocksCompared) -> None:
        self.medians.append(event.ahead_ms)

    def read(self, *ahead: float) -> None:
        for key, seconds in zip(KEYS, ahead, strict=False):
            self.clocks.note(ClockRead(key, seconds))


def test_clocks_that_agree_are_not_spoken_of() -> None:
    """Up to the limit, either way."""
    cluster = Cluster()
    cluster.read(0.2, -MAX_CLOCK_ERROR, MAX_CLOCK_ERROR)
    assert cluster.told == []


def test_the_one_that_is_wrong_is_named_once_until_it_is_set() -> None:
    """The right ones are not, though they differ from it as much."""
    cluster = Cluster()
    cluster.read(0.1, 7200.0, -0.1)
    cluster.read(0.1, 7200.5, -0.1)
    what = "its clock is 2 hours ahead of most members' clocks: set it"
    assert cluster.told == [Warned(NAMES[KEYS[1]], what, CLOCK)]
    cluster.read(0.1, 0.3)
    assert cluster.told[1:] == [WarningOver(NAMES[KEYS[1]], CLOCK)]


def test_of_two_clocks_nobody_knows_which_is_wrong() -> None:
    """So both are named in one sentence, and ours stays the reference."""
    cluster = Cluster()
    cluster.read(-90.0)
    [warned] = cluster.told
    assert isinstance(warned, Warned)
    assert warned.member == NAMES[KEYS[0]]
    assert "90 seconds behind this machine's: set the one that is wrong" in warned.what
    assert cluster.medians == []


def test_our_own_clock_is_named_when_most_others_agree() -> None:
    """And chat is told of the median, which it measures dates by."""
    cluster = Cluster()
    cluster.read(3600.0, 3600.4, 3599.8)
    assert [one.member for one in cluster.told if isinstance(one, Warned)][-1] == ME
    assert cluster.medians[-1] == 3_599_800


def test_a_clock_that_is_linked_no_longer_counts_no_longer() -> None:
    """Neither in the median nor among the warnings."""
    cluster = Cluster()
    cluster.read(0.0, 500.0)
    cluster.clocks.note(LinkLost(KEYS[1]))
    cluster.clocks.note(LinkLost(KEYS[2]))
    assert cluster.told[-1] == WarningOver(NAMES[KEYS[1]], CLOCK)


def test_fewer_than_half_cannot_move_the_median() -> None:
    """Of the two in the middle the one nearer to our own counts."""
    medians = {(5, 7): 5000, (5, 7, 9): 5000, (-5, -7, -9): -5000, (-3, 10**9): 0}
    for ahead, median_ms in medians.items():
        (cluster := Cluster()).read(*ahead)
        assert cluster.medians[-1] == median_ms


def test_a_span_is_told_in_its_largest_unit() -> None:
    told = [upkeep.in_words(seconds) for seconds in (11.2, 150, 7200, 5e5)]
    assert told == ["11 seconds", "2 minutes", "2 hours", "6 days"]
