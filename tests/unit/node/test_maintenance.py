"""The database is looked after a little at a time; clocks are compared."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.effects import LinkLost
from gossipchat.errors import StoreError
from gossipchat.log.feed import Segment
from gossipchat.net.connections import ClockOffsetMeasured
from gossipchat.node import maintenance
from gossipchat.node.maintenance import SALVAGE_ROUND_PAUSE, STEP_PAUSE
from gossipchat.node.status import ClockWarnings
from gossipchat.replication.events import CorruptionFound, FloorRaised, Salvaged
from gossipchat.store.config import StoreConfig
from gossipchat.types import AuthorKey, EntryId, NodeName
from tests.unit.node.builders import Reactor
from tests.unit.store.builders import make_author, make_entry

ANN = make_author()
RUNS = [ANN.compose([make_entry()]) for _ in range(4)]


class Bench(Reactor):
    """A reactor of one thread, and a store that gives the *answers* in turn."""

    def __init__(self, *answers: object) -> None:
        super().__init__()
        self.answers, self.heard = list(answers), list[Any]()
        self.ok, self.local_bytes_today, self.bytes_since_trim = True, 0, 0
        store: Any = self
        self.upkeep = maintenance.StoreMaintenance(self, store, self.heard.append, {})

    def read(self, *asked: Any) -> None:
        asked[-1](self.answers.pop(0))

    trim, reader = read, None

    def end_salvage(self) -> None:
        self.heard.append("end")

    def begin(self, job: Any) -> None:
        self.job = Deferred.fromCoroutine(job)
        self.advance(maintenance.FIRST_CHECK_DELAY)


LOST = CorruptionFound(ANN.feed, Segment.of(RUNS[2]))


@pytest.mark.parametrize(("last", "told"), [(None, []), (StoreError("why"), ["why"])])
def test_runs_are_checked_once_and_step_by_step(last: object, told: list[Any]) -> None:
    bench = Bench([LOST], last, "not asked for")
    bench.begin(bench.upkeep.check(100))
    assert len(bench.answers) == 2
    bench.pump([STEP_PAUSE] * 9)
    assert len(bench.answers) == 1
    assert (bench.heard, list(bench.upkeep.warnings.values())) == ([LOST], told)


def test_who_says_more_than_others_keep_is_told_until_it_is_over() -> None:
    bench, config = Bench(*[StoreError(), ()] * 2), StoreConfig()
    bench.begin(bench.upkeep.trim(config))
    for bench.local_bytes_today in (64 << 20, 80 << 20, 0):
        bench.advance(config.trim_interval)
        is_told = "MiB today: others keep the newest 64" in str(bench.upkeep.warnings)
        assert is_told == (bench.local_bytes_today == 80 << 20)


def test_when_much_has_come_it_is_trimmed_soon_until_that_is_cancelled() -> None:
    """A past of gigabytes comes in minutes: the disk may be a small one."""
    raised = FloorRaised(ANN.feed, 7, bytes(32))
    bench, config = Bench((), (raised,), (raised,), ()), StoreConfig(max_bytes=8000)
    bench.begin(bench.upkeep.trim(config))
    for bench.bytes_since_trim, heard in ((1000, []), (1001, [raised])):
        bench.advance(maintenance.GROWTH_CHECK_INTERVAL)
        assert bench.heard == heard
    bench.pump([STEP_PAUSE] * 4)
    assert bench.heard == [raised] * 2
    bench.job.addErrback(lambda why: why.trap(CancelledError)).cancel()
    assert bench.getDelayedCalls() == []


@pytest.mark.parametrize("rounds", [1, maintenance.MAX_SALVAGE_ROUNDS])
def test_what_is_lacking_of_a_damaged_file_is_offered_until_held(rounds: int) -> None:
    """But not for ever, and not to a disk that fails."""

    def holds(id: EntryId) -> bool:
        return id.seq % 2 == 0 or (rounds == 1 and len(bench.heard) == 2)

    bench = Bench(*[RUNS[:2], RUNS[2:], None] * 9)
    bench.ok = False
    bench.begin(bench.upkeep.salvage(Path(), holds))
    bench.pump([SALVAGE_ROUND_PAUSE] * 3)
    assert bench.heard == []
    bench.ok = True
    bench.pump([SALVAGE_ROUND_PAUSE] * 30)
    offers = [Salvaged((run.encoded,)) for run in RUNS[::2]]
    assert bench.heard == [*offers * rounds, "end"]


def test_a_second_run_at_one_place_is_offered_though_that_place_is_held() -> None:
    """It is of another branch."""
    twin = make_author().compose([make_entry("other words")])
    bench = Bench(RUNS, [twin], None)
    bench.begin(bench.upkeep.salvage(Path(), lambda _: True))
    bench.pump([STEP_PAUSE] * 3)
    assert bench.heard == [Salvaged((twin.encoded,))]


@pytest.mark.parametrize(
    ("steps", "median", "told"),
    [
        ("a=0.2 b=-10 c=10", [0], []),
        ("a=0.1 b=7200 c=-0.1 b=7201", [0], ["b: its clock is 2 hours ahead of most"]),
        ("a=0 b=150 b=0.3", [0], ["b: its clock is 2 minutes", "b: over"]),
        ("a=0 b=5e5 b= c=", [0], ["6 days", "b: over"]),
        ("a=-90", [], ["a: its clock is 90 seconds behind this machine's: set the"]),
        ("a=3600 b=3600.4 c=3599.8", [3_599_800], ["a: its", "a: over", "me: this"]),
        ("a=5 b=7 c=9", [5000], []),  # of two in the middle, the one nearer to ours
        ("a=-5 b=-7 c=-9", [-5000], []),
        ("a=-3 b=1e9", [0], ["b: its"]),
    ],
)
def test_a_wrong_clock_is_named_once(steps: str, median: Any, told: list[str]) -> None:
    """A step is how many seconds a member is ahead; none: its link has ended."""
    medians, heard, name_of = list[Any](), list[Any](), Mock(wraps=bytes.decode)
    clocks = ClockWarnings(NodeName("me"), name_of, medians.append, heard.append)
    for name, ahead in (step.split("=") for step in steps.split()):
        key = AuthorKey(name.encode())
        clocks.handle_event(
            ClockOffsetMeasured(key, float(ahead)) if ahead else LinkLost(key)
        )
    assert [one.ahead_ms for one in medians[-1:]] == median
    for part, one in zip(told, heard, strict=True):
        assert part in f"{one.member}: {getattr(one, 'message', 'over')}"
