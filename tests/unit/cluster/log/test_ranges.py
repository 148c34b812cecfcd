"""Tests for ``Ranges``, using Python's sets as the reference."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.cluster.log.ranges import Ranges, span

numbers = st.integers(1, 20)


def to_ranges(values: set[int]) -> Ranges:
    lows = sorted(value for value in values if value - 1 not in values)
    highs = sorted(value for value in values if value + 1 not in values)
    return Ranges(zip(lows, highs, strict=True))


@given(st.sets(numbers), st.sets(numbers), numbers, numbers)
def test_range_operations_agree_with_set_operations(
    left: set[int], right: set[int], low: int, high: int
) -> None:
    ranges = to_ranges(left)
    window = set(range(low, high + 1))
    count = low - 1

    assert ranges.union(to_ranges(right)) == to_ranges(left | right)
    assert ranges.minus(to_ranges(right)) == to_ranges(left - right)
    assert ranges.intersection(to_ranges(right)) == to_ranges(left & right)
    assert span(low, high) == to_ranges(window)
    assert ranges.within(low, high) == to_ranges(left & window)
    assert ranges.take(count) == to_ranges(set(sorted(left)[:count]))
    assert ranges.lowest == min(left, default=0)
    assert ranges.highest == max(left, default=0)
    assert ranges.size == len(left)
