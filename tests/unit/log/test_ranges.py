"""Ranges are sets of numbers: the laws of Python's sets hold."""

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.log.ranges import Ranges, span

numbers = st.integers(1, 20)


def of(some: set[int]) -> Ranges:
    lows = sorted(n for n in some if n - 1 not in some)
    return Ranges(zip(lows, sorted(n for n in some if n + 1 not in some), strict=True))


@given(st.sets(numbers), st.sets(numbers), numbers, numbers)
def test_ranges_answer_as_sets_do(
    a: set[int], b: set[int], low: int, high: int
) -> None:
    one, other, window = of(a), of(b), set(range(low, high + 1))
    assert one.union(other) == of(a | b)
    assert one.minus(other) == of(a - b)
    assert one.intersection(other) == of(a & b)
    assert span(low, high) == of(window)
    assert one.within(low, high) == of(a & window)
    assert one.take(low - 1) == of(set(sorted(a)[: low - 1]))
    assert (one.lowest, one.highest) == (min(a, default=0), max(a, default=0))
    assert one.size == len(a)
