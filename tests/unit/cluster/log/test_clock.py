"""Tests for order keys and displayed times."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.cluster.log.clock import (
    COUNTER_BITS,
    MAX_PLAUSIBLE_WALL_MS,
    MAX_TIME_ERROR_MS,
    MIN_PLAUSIBLE_WALL_MS,
    OrderClock,
    displayed_time,
)
from gossipchat.cluster.log.entry import MAX_ORDER_KEY

NOW_MS = 1_790_000_000_000
DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS

keys = st.integers(0, MAX_ORDER_KEY)
wall_times = st.integers(-(2**62), 2**62)


def clock_at(wall_ms: int) -> OrderClock:
    clock = OrderClock()
    clock.advance(0, wall_ms)
    return clock


@given(st.lists(st.tuples(st.floats(0, 1e18), wall_times, keys), max_size=20))
def test_keys_increase_and_stay_far_from_overflow_whatever_clocks_and_peers_say(
    steps: list[tuple[float, int, int]],
) -> None:
    clock = OrderClock()
    previous = 0
    for now, wall_ms, seen in steps:
        clock.advance(now, wall_ms)
        clock.adopt(seen)
        key = clock.tick()
        assert previous < key < MAX_ORDER_KEY // 2
        assert seen < key or seen > clock.ceiling
        previous = key


@given(wall_times, wall_times, st.integers(0, 90 * YEAR_MS // 1000))
def test_every_node_adopts_the_key_of_an_honest_node_whatever_their_clocks_say(
    sender_ms: int, receiver_ms: int, uptime: int
) -> None:
    sender = clock_at(sender_ms)
    sender.tick()
    for now in range(0, uptime, YEAR_MS // 1000):
        sender.advance(now, sender_ms)
    key = sender.tick()

    receiver = clock_at(receiver_ms)
    receiver.adopt(key)

    assert receiver.tick() > key


def test_key_advances_with_the_monotonic_clock_after_a_jump() -> None:
    jumped = (NOW_MS + 50 * YEAR_MS) << COUNTER_BITS
    clock = clock_at(NOW_MS)
    clock.adopt(jumped)

    clock.advance(60, NOW_MS - DAY_MS)

    assert clock.tick() == jumped + (60_000 << COUNTER_BITS) + 1


def test_keys_that_were_pushed_to_the_ceiling_are_soon_adopted_by_a_slow_node() -> None:
    pushed = clock_at(NOW_MS)
    pushed.adopt(pushed.ceiling)
    pushed.advance(11, NOW_MS + 11_000)
    key = pushed.tick()

    ten_seconds_slow = clock_at(NOW_MS + 1000)
    ten_seconds_slow.adopt(key)

    assert ten_seconds_slow.tick() > key


@given(st.integers(0, MAX_ORDER_KEY - 1))
def test_key_exceeds_its_target_without_adopting_one_above_the_ceiling(
    target: int,
) -> None:
    clock = clock_at(NOW_MS)

    assert clock.tick(above=target) > target
    assert clock.value <= clock.ceiling + 1


def test_key_for_a_change_to_the_highest_possible_key_does_not_overflow() -> None:
    assert clock_at(NOW_MS).tick(above=MAX_ORDER_KEY) == MAX_ORDER_KEY


@pytest.mark.parametrize(
    ("claimed_ms", "arrived_ms", "is_new", "expected_ms"),
    [
        (NOW_MS + MAX_TIME_ERROR_MS, NOW_MS, True, NOW_MS + MAX_TIME_ERROR_MS),
        (NOW_MS + MAX_TIME_ERROR_MS + 1, NOW_MS, False, NOW_MS),
        (NOW_MS - DAY_MS, NOW_MS, False, NOW_MS - DAY_MS),
        (NOW_MS - DAY_MS, NOW_MS, True, NOW_MS),
        (0, NOW_MS, False, NOW_MS),
        (NOW_MS, 0, True, NOW_MS),
        (NOW_MS, 9 * NOW_MS, True, NOW_MS),
        (0, 0, True, MIN_PLAUSIBLE_WALL_MS),
        (9 * NOW_MS, 9 * NOW_MS, True, MAX_PLAUSIBLE_WALL_MS),
    ],
)
def test_displayed_time_is_the_senders_unless_that_is_implausible(
    claimed_ms: int, arrived_ms: int, is_new: bool, expected_ms: int
) -> None:
    assert displayed_time(claimed_ms, arrived_ms, is_new=is_new) == expected_ms
