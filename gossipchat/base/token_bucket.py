"""The rate limiter for pushing batches and for each person's messages."""

from math import exp

MAX_SLOWDOWN = 6.0
"""Maximum factor by which other nodes' pushes can slow down ours."""


class TokenBucket:
    """
    A bucket of ``burst`` tokens that gains one token every ``interval`` seconds.

    Every node has to handle every push, so the bucket that limits pushes refills more
    slowly when other nodes push more. The cluster's total rate then grows with the
    square root of the number of authors: 16 busy authors push about 35 times per
    second instead of 160. The burst size is divided by the square of the slowdown.
    """

    def __init__(self, burst: int, interval: float) -> None:
        self._burst = burst
        self._interval = interval
        self._level = float(burst)
        self._remote_rate = 0.0
        """Other nodes' pushes per second, as an exponentially decaying count."""
        self._filled_at = 0.0

    def record_remote_spending(self, tokens: int, now: float) -> None:
        """Record that other nodes have spent tokens from their own buckets."""
        self._refill(now)
        self._remote_rate += tokens

    def spend(self, now: float, tokens: float = 1.0) -> None:
        """Remove tokens from the bucket."""
        self._refill(now)
        self._level -= tokens

    def time_until_token(self, now: float) -> float:
        """Return the seconds until the bucket has a token, or 0 if it has one now."""
        self._refill(now)
        return max(0.0, 1 - self._level) * (self._interval * self._slowdown)

    @property
    def _slowdown(self) -> float:
        return min(MAX_SLOWDOWN, 1 + self._remote_rate * self._interval)

    def _refill(self, now: float) -> None:
        elapsed = now - self._filled_at
        self._filled_at = now
        self._remote_rate *= exp(-max(0.0, elapsed))
        slowdown = self._slowdown
        interval = self._interval * slowdown
        # Add a tiny margin, so that waiting exactly ``time_until_token`` is enough.
        gained = elapsed / interval + 1e-9 if interval else self._burst
        capacity = max(1.0, self._burst / slowdown**2)
        self._level = min(capacity, self._level + gained)
