"""Sets of sequence numbers, stored compactly as ranges."""

from __future__ import annotations


class Ranges(tuple[tuple[int, int], ...]):
    """
    An immutable set of sequence numbers, stored as inclusive ``(low, high)`` pairs.

    The pairs must be sorted and must not overlap or be adjacent. The constructor does
    not check this. Note that ``len`` counts the pairs, and ``size`` counts the numbers.
    """

    __slots__ = ()

    @property
    def size(self) -> int:
        """The number of sequence numbers in the set."""
        return sum([high - low + 1 for low, high in self])

    @property
    def lowest(self) -> int:
        """The lowest sequence number, or 0 if the set is empty."""
        return self[0][0] if self else 0

    @property
    def highest(self) -> int:
        """The highest sequence number, or 0 if the set is empty."""
        return self[-1][1] if self else 0

    @property
    def prefix(self) -> int:
        """The number up to which the set is complete, or 0 if it lacks 1."""
        return self[0][1] if self.lowest == 1 else 0

    def covers(self, number: int) -> bool:
        """Return whether a number is in the set."""
        return any(low <= number <= high for low, high in self)

    def union(self, other: Ranges) -> Ranges:
        """Return the numbers that are in either set."""
        merged: list[tuple[int, int]] = []
        for low, high in sorted(self + other):
            if merged and low <= merged[-1][1] + 1:
                previous_low, previous_high = merged[-1]
                merged[-1] = (previous_low, max(high, previous_high))
            else:
                merged.append((low, high))
        return Ranges(merged)

    def minus(self, other: Ranges) -> Ranges:
        """Return the numbers that are in this set but not in ``other``."""
        remaining = []
        index = 0
        for low, high in self:
            while index < len(other) and other[index][0] <= high:
                other_low, other_high = other[index]
                if low < other_low:
                    remaining.append((low, other_low - 1))
                low = max(low, other_high + 1)
                if low > high:
                    # Do not advance, because this range may overlap our next one too.
                    break
                index += 1
            if low <= high:
                remaining.append((low, high))
        return Ranges(remaining)

    def intersection(self, other: Ranges) -> Ranges:
        """Return the numbers that are in both sets."""
        outside = self.minus(other)
        return self.minus(outside) if outside else self

    def within(self, first: int, last: int) -> Ranges:
        """Return the numbers in the set between ``first`` and ``last``, inclusive."""
        clipped = [(max(low, first), min(high, last)) for low, high in self]
        return Ranges([(low, high) for low, high in clipped if low <= high])

    def take(self, count: int) -> Ranges:
        """Return the lowest ``count`` numbers in the set."""
        for low, high in self:
            length = high - low + 1
            if count < length:
                return self.within(1, low + count - 1)
            count -= length
        return self

    def take_last(self, count: int) -> Ranges:
        """Return the highest ``count`` numbers in the set."""
        return self.minus(self.take(max(0, self.size - count)))


NO_RANGES = Ranges()


def span(first: int, last: int) -> Ranges:
    """Return the set of numbers from ``first`` to ``last``, inclusive."""
    return Ranges([(first, last)]) if first <= last else NO_RANGES
