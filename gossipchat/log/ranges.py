"""Sets of sequence numbers, as the few ranges that they are."""

from __future__ import annotations


class Ranges(tuple[tuple[int, int], ...]):
    """Inclusive (low, high) pairs: ascending, neither overlapping nor touching."""

    __slots__ = ()

    @property
    def size(self) -> int:
        """How many numbers."""
        return sum([high - low + 1 for low, high in self])

    @property
    def lowest(self) -> int:
        """0 when empty, as is ``highest``: sequence numbers begin at 1."""
        return self[0][0] if self else 0

    @property
    def highest(self) -> int:
        return self[-1][1] if self else 0

    def union(self, other: Ranges) -> Ranges:
        merged: list[tuple[int, int]] = []
        for low, high in sorted(self + other):
            if merged and low <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(high, merged[-1][1])
            else:
                merged.append((low, high))
        return Ranges(merged)

    def minus(self, other: Ranges) -> Ranges:
        left, at = [], 0
        for low, high in self:
            while at < len(other) and other[at][0] <= high:
                if low < other[at][0]:
                    left.append((low, other[at][0] - 1))
                low = max(low, other[at][1] + 1)
                if low > high:
                    break  # it may cover what comes next, too
                at += 1
            if low <= high:
                left.append((low, high))
        return Ranges(left)

    def intersection(self, other: Ranges) -> Ranges:
        """What is in both."""
        return self.minus(self.minus(other))

    def within(self, first: int, last: int) -> Ranges:
        cut = [(max(low, first), min(high, last)) for low, high in self]
        return Ranges([(low, high) for low, high in cut if low <= high])

    def take(self, most: int) -> Ranges:
        """The lowest *most* numbers of it."""
        for low, high in self:
            if most <= high - low:
                return self.within(1, low + most - 1)
            most -= high - low + 1
        return self


NO_RANGES = Ranges()


def span(first: int, last: int) -> Ranges:
    """*first* to *last*."""
    return Ranges([(first, last)]) if first <= last else NO_RANGES
