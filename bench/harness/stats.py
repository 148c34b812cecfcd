"""Grouping, percentiles and 95% confidence intervals."""

from collections.abc import Callable, Hashable, Iterable, Sequence
from math import ceil, inf, sqrt
from random import Random
from typing import TypeVar

BOOTSTRAP_SAMPLES = 1000

Interval = tuple[float, float]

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


def bootstrap_interval(
    values: Sequence[float], statistic: Callable[[Sequence[float]], float]
) -> Interval:
    """Estimate a 95% confidence interval for a statistic by resampling the values."""
    rng = Random(1)
    estimates = [
        statistic(rng.choices(values, k=len(values))) for _ in range(BOOTSTRAP_SAMPLES)
    ]
    return percentile(estimates, 0.025), percentile(estimates, 0.975)


def poisson_interval(count: int) -> Interval:
    """
    Return a 95% confidence interval for the expected number of rare events.

    This is Byar's approximation, which is accurate to a few percent.
    """
    lower = 0.0
    if count:
        lower = count * (1 - 1 / (9 * count) - 1.96 / (3 * sqrt(count))) ** 3
    plus_one = count + 1
    upper = plus_one * (1 - 1 / (9 * plus_one) + 1.96 / (3 * sqrt(plus_one))) ** 3
    return max(0.0, lower), upper
