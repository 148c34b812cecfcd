"""Tests for the hybrid logical clock."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.log.clock import COUNTER_BITS, HybridClock, milliseconds
from gossipchat.log.entry import MAX_HLC, MAX_WALL_MS

NOW_MS = 1_790_000_000_000
DAY_MS = 24 * 3600 * 1000

wall_times = st.integers(-(2**70), 2**70)
timestamps = st.integers(0, MAX_HLC)


def timestamp(wall_ms: int, counter: int = 0) -> int:
    return (wall_ms << COUNTER_BITS) + counter


@given(
    timestamps, st.lists(st.tuples(st.booleans(), wall_times, timestamps), max_size=30)
)
def test_clock_never_goes_backward_or_overflows(
    start: int, steps: list[tuple[bool, int, int]]
) -> None:
    clock = HybridClock(start)
    for is_tick, wall_ms, remote in steps:
        before = clock.value
        if is_tick:
            assert before < clock.tick(wall_ms) <= MAX_HLC
        else:
            clock.witness(remote)
            assert clock.value >= remote or milliseconds(remote) > MAX_WALL_MS
        assert clock.value >= before


@given(st.integers(1, MAX_WALL_MS))
def test_clock_follows_wall_time_forward_but_not_backward(wall_ms: int) -> None:
    clock = HybridClock()

    assert milliseconds(clock.tick(wall_ms)) == wall_ms
    assert milliseconds(clock.tick(wall_ms - 1)) == wall_ms


def test_logical_counter_overflows_into_the_next_millisecond() -> None:
    clock = HybridClock(timestamp(5, counter=0xFFFF))

    assert clock.tick(5) == timestamp(6)


def test_hybrid_clock_correction_discards_bad_wall_time_but_not_remote_timestamps() -> (
    None
):
    clock = HybridClock()
    clock.tick(NOW_MS + 3 * DAY_MS)
    clock.witness(timestamp(NOW_MS + 5))

    clock.correct(NOW_MS)

    assert clock.tick(NOW_MS) == timestamp(NOW_MS + 5, counter=1)


def test_hybrid_clock_correction_discards_a_bad_wall_time_from_before_a_restart() -> (
    None
):
    clock = HybridClock(timestamp(NOW_MS), local=timestamp(NOW_MS + 3 * DAY_MS))

    clock.correct(NOW_MS)

    assert clock.tick(NOW_MS) == timestamp(NOW_MS, counter=1)


@pytest.mark.parametrize("witnessed_ms", [NOW_MS, NOW_MS + 9 * DAY_MS])
def test_hybrid_clock_is_not_moved_back_when_the_wall_clock_is_merely_slow(
    witnessed_ms: int,
) -> None:
    clock = HybridClock(
        timestamp(witnessed_ms), local=timestamp(witnessed_ms, counter=7)
    )

    for wall_ms in (NOW_MS - 9 * DAY_MS, NOW_MS):
        before = clock.value
        clock.correct(wall_ms)
        assert clock.tick(wall_ms) == before + 1


@given(timestamps, timestamps, st.integers(0, MAX_WALL_MS))
def test_hybrid_clock_rollback_undoes_a_tick_but_not_later_remote_timestamps(
    start: int, remote: int, wall_ms: int
) -> None:
    never_ticked = HybridClock(start)
    never_ticked.witness(remote)
    clock = HybridClock(start)
    before = clock.value
    clock.tick(wall_ms)
    clock.witness(remote)

    clock.roll_back(before)

    assert clock.value == never_ticked.value
