"""Grouping and percentiles."""

from collections.abc import Callable, Hashable, Iterable, Sequence
from math import ceil, inf
from typing import TypeVar

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)


def group_by(items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group items by a key, keeping the groups in order of first appearance."""
    groups: dict[K, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def percentile(values: Sequence[float], fraction: float) -> float:
    """
    Return the nearest-rank percentile, or infinity if there are no values.

    Args:
        values: The sample, in any order.
        fraction: The percentile as a number from 0 to 1.
    """
    if not values:
        return inf
    rank = max(1, ceil(fraction * len(values)))
    return sorted(values)[rank - 1]
