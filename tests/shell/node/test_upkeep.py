"""
The database is looked through in the background, a little at a time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from gossipchat.chat.events import ClocksCompared
from gossipchat.effects import LinkLost, Warned, WarningOver
from gossipchat.errors import StoreError
from gossipchat.net.connections import ClockRead
from gossipchat.node.upkeep import (
    CLOCK,
    FIRST_CHECK,
    GROWTH_CHECK,
    MAX_CLOCK_ERROR,
    STEP_PAUSE,
    CheckFailed,
    ClockWarnings,
    RunDamaged,
    SaidMuch,
    check_database,
    in_words,
    median_of,
    trim_database,
)
from gossipchat.replication.events import EntriesLost, FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.repair import CheckedRuns
from gossipchat.types import AuthorKey, FeedId, NodeName


@implementer(IReactorFromThreads)
class OneThread(Clock):
    """A clock whose other threads are this one."""

    def callFromThread(  # type: ignore[override]
        self, do: Callable[..., Any], *values: object
    ) -> None:
        do(*values)


FEED = FeedId(AuthorKey(bytes(32)), 7)
LOST = EntriesLost(FEED, 3, 4, b"p" * 32, b"t" * 32)


LAST_N = 100


class Disk:
    """A store that answers what it is told to."""

    def __init__(self, *answers: CheckedRuns | StoreError) -> None:
        self.answers = list(answers)
        self.floors: list[tuple[FloorRaised, ...]] = []
        self.said_today = 0
        self.grown_bytes = 0
        self.trims = 0

    def ask(self, question: object, done: Callable[[Any], None]) -> None:
        done(self.answers.pop(0))

    def trim(
        self, config: StoreConfig, wall_ms: int, done: Callable[[Any], None]
    ) -> None:
        self.trims += 1
        done(self.floors.pop(0) if self.floors else ())


class UpkeepTests(SynchronousTestCase):
    """One look at everything after a start."""

    def begin(
        self, *answers: CheckedRuns | StoreError, config: StoreConfig | None = None
    ) -> Disk:
        self.clock = OneThread()
        self.fed: list[object] = []
        self.told: list[object] = []
        disk = Disk(*answers)
        store: Any = disk
        fed, told = self.fed.append, self.told.append
        check = check_database(self.clock, store, LAST_N, fed, told)
        trim = trim_database(
            self.clock, store, config or StoreConfig(), lambda: 0, fed, told
        )
        self.jobs = [Deferred.fromCoroutine(job) for job in (check, trim)]
        self.clock.advance(FIRST_CHECK)
        return disk

    def test_it_ends_with_the_last_run(self) -> None:
        disk = self.begin(CheckedRuns(9, ()), CheckedRuns(None, ()))
        assert len(disk.answers) == 1
        self.clock.advance(STEP_PAUSE)
        assert disk.answers == []
        self.clock.advance(60)

    def test_what_came_since_the_start_is_not_looked_at_again(self) -> None:
        disk = self.begin(CheckedRuns(LAST_N, ()), CheckedRuns(None, ()))
        self.clock.advance(60)
        assert len(disk.answers) == 1

    def test_what_is_damaged_is_given_up_and_told(self) -> None:
        self.begin(CheckedRuns(9, (LOST,)), CheckedRuns(None, ()))
        assert self.fed == [LOST]
        assert self.told == [RunDamaged(LOST)]

    def test_a_store_that_cannot_be_read_is_told_once(self) -> None:
        self.begin(StoreError("the disk fails"))
        assert self.told == [CheckFailed("the disk fails")]

    def test_it_ends_when_cancelled(self) -> None:
        self.begin(CheckedRuns(9, ()))
        for job in self.jobs:
            job.cancel()
            self.failureResultOf(job, CancelledError)  # type: ignore[no-untyped-call]
        assert self.clock.getDelayedCalls() == []

    def test_who_says_more_than_others_keep_is_told_until_it_is_over(self) -> None:
        disk = self.begin(CheckedRuns(None, ()))
        quota = StoreConfig().author_bytes_a_day
        for said in (quota, quota + 1, quota, 0):
            disk.said_today = said
            self.clock.advance(StoreConfig().trim_interval)
        assert self.told == [SaidMuch(quota + 1, quota), SaidMuch(0, quota)]

    def test_when_much_has_come_it_is_trimmed_soon(self) -> None:
        """A past of gigabytes comes in minutes: the disk may be a small one."""
        config = StoreConfig(max_bytes=8000)
        disk = self.begin(CheckedRuns(None, ()), config=config)
        trims = disk.trims
        disk.grown_bytes = 1000
        self.clock.advance(GROWTH_CHECK)
        assert disk.trims == trims
        disk.grown_bytes = 1001
        self.clock.advance(GROWTH_CHECK)
        assert disk.trims == trims + 1

    def test_floors_are_told_and_the_next_step_follows_soon(self) -> None:
        raised = FloorRaised(FEED, 7, bytes(32))
        disk = self.begin(CheckedRuns(None, ()))
        disk.floors = [(raised,), (raised,), ()]
        self.clock.advance(StoreConfig().trim_interval)
        assert self.fed == [raised]
        self.clock.advance(STEP_PAUSE)
        assert self.fed == [raised, raised]
        self.clock.advance(STEP_PAUSE)
        self.clock.advance(STEP_PAUSE)
        assert self.fed == [raised, raised]


# --- A clock that is far from the others' is named, once, and no longer when it is set.


ME = NodeName("me")
NAMES = {AuthorKey(bytes([n]) * 32): NodeName(f"n{n}") for n in range(1, 6)}
KEYS = list(NAMES)


class Cluster:
    """Who is told what."""

    def __init__(self) -> None:
        self.medians: list[int] = []
        self.told: list[object] = []
        self.clocks = ClockWarnings(ME, NAMES.get, self.feed, self.told.append)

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


@pytest.mark.parametrize(
    ("ahead", "median"),
    [
        ([], 0.0),
        ([1e9], 0.0),
        ([5.0, 7.0], 5.0),
        ([5.0, 7.0, 9.0], 5.0),
        ([-5.0, -7.0, -9.0], -5.0),
        ([-3.0, 1e9], 0.0),
    ],
)
def test_fewer_than_half_cannot_move_the_median(
    ahead: list[float], median: float
) -> None:
    """Of the two in the middle the one nearer to our own counts."""
    assert median_of(ahead) == median


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (11.2, "11 seconds"),
        (150.0, "2 minutes"),
        (7200.0, "2 hours"),
        (5e5, "6 days"),
    ],
)
def test_a_span_is_told_in_its_largest_unit(seconds: float, words: str) -> None:
    """Not in thousands of seconds."""
    assert in_words(seconds) == words
