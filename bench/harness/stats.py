"""Grouping and percentiles."""

from collections.abc import Callable, Hashable, Iterable, Sequence
from math import ceil, inf
from statistics import median
from typing import Any, TypeVar

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)


def group_by(items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group items by a key, keeping the groups in order of first appearance."""
    groups: dict[K, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def median_row(runs: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Combine the runs of a measurement, with the median of each float."""
    return {
        name: median(run[name] for run in runs) if isinstance(value, float) else value
        for name, value in runs[0].items()
    }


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
