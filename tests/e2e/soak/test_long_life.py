"""
Test that members with retention carry a steady load without aging.

``LONG_LIFE_MINUTES`` in the environment sets the duration of the long run. Its load is
a million broadcasts and 300 workers per quarter of an hour.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import pytest

from testbed.lab import Lab
from testbed.long_life.checker import check, count_errors, run_lengths
from testbed.long_life.journal import Record, Span, Told
from testbed.long_life.run import LongLife, Plan

PLOT = Path(__file__).parents[3] / "build" / "long-life.svg"


@pytest.mark.processes
@pytest.mark.minute
@pytest.mark.promise("limits")
def test_readers_get_everything_or_are_told_through_restarts_and_an_absence(
    lab: Lab,
) -> None:
    plan = Plan(
        seconds=0,
        rate=60,
        payload_bytes=10_000,
        max_bytes=4_000_000,
        restarts=1,
        workers=5,
    )

    outcome = LongLife(lab, plan).run()

    assert check(outcome.journals) == []
    assert count_errors(outcome.journals["absent"])


@pytest.mark.processes
@pytest.mark.soak
def test_disk_memory_rate_and_start_time_stay_flat_over_a_long_life(lab: Lab) -> None:
    from testbed.long_life import plot  # Only `make soak` installs matplotlib.

    minutes = float(os.environ.get("LONG_LIFE_MINUTES", "15"))
    plan = Plan(
        seconds=60 * minutes,
        rate=1200,  # This makes up for the time for which members are down.
        payload_bytes=200,
        max_bytes=12_000_000,
        restarts=max(4, round(0.8 * minutes)),
        workers=round(20 * minutes),
    )

    outcome = LongLife(lab, plan).run()

    total = sum(runs.total() for runs in run_lengths(outcome.journals).values())
    errors = {name: count_errors(each) for name, each in outcome.journals.items()}
    title = (
        f"{total:,} broadcasts, {len(outcome.starts)} restarts, {plan.workers} workers"
    )
    plot.draw(outcome, PLOT, title=title)
    print(f"{title}. PositionErrors: {errors}. The plot is {PLOT}.")
    assert check(outcome.journals) == []
    assert {name for name, count in errors.items() if count} == {"absent"}

    # The log and the caches have filled by the time that the absence ends.
    steady = [
        each for each in outcome.samples["steady"] if each.seconds > outcome.absence[1]
    ]
    disk = growth("disk", [each.disk_bytes for each in steady])
    memory = growth("memory", [each.memory_bytes for each in steady])
    rate = growth("rate", [each.read_rate for each in steady])
    start = growth("start", [seconds for _, seconds in outcome.starts])
    assert disk < 1.2
    assert memory < 1.1
    assert rate > 0.9
    assert start < 1.3


def growth(name: str, values: Sequence[float]) -> float:
    """Return the ratio between the last third of a series and its first third."""
    third = max(1, len(values) // 3)
    early = median(values[:third])
    late = median(values[-third:])
    print(f"{name}: {early:.4g} at first, and {late:.4g} at the end")
    return late / early


def record(*read: Span | Told, run: int = 0, sent: int = 0) -> Record:
    return Record(
        run=run,
        start_seconds=0,
        sent=sent,
        is_sending=True,
        read=list(read),
        position=0,
        entries=0,
        deleted=0,
        warnings=[],
    )


@pytest.mark.parametrize(
    ("read", "problem"),
    [
        ([Span("a", 0, 0, 2), Span("a", 1, 0, 0)], ""),
        ([Span("a", 0, 0, 0), Told(), Span("a", 1, 0, 0)], ""),
        ([Span("a", 1, 0, 0), Span("a", 0, 0, 2, is_late=True)], ""),
        ([Span("a", 0, 0, 1), Span("a", 1, 0, 0)], "was not told"),
        ([Span("a", 0, 0, 1), Span("a", 1, 0, 0), Told()], "was not told"),
        ([Told(), Span("a", 0, 0, 0), Span("a", 1, 0, 0)], "was not told"),
        ([Span("a", 0, 0, 2)], "was not told"),
        ([Span("a", 0, 0, 2), Span("a", 0, 2, 2), Span("a", 1, 0, 0)], "twice"),
        ([Span("a", 1, 0, 0), Span("a", 0, 0, 2)], "out of order"),
    ],
)
def test_checker_accepts_a_gap_only_if_the_reader_was_told_at_that_point(
    read: list[Span | Told], problem: str
) -> None:
    violations = check({"a": [record(sent=3), record(*read, run=1, sent=1)]})

    assert len(violations) == bool(problem)
    assert problem in str(violations)
