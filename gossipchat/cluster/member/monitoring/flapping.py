"""
Tell a cause that keeps failing from one that has failed once.

Every delay before a warning or a notification starts again when its cause recovers.
Something that recovers for a moment after each failure would therefore never be
reported. The remedy is hysteresis, as in Nagios's flap detection.
"""

from collections import deque

FLAP_COUNT = 3
"""Number of failures within ``FLAP_WINDOW`` from which a cause is flapping."""

FLAP_WINDOW = 300.0
"""Seconds for which a failure is remembered. One that lasts longer is an ordinary
outage, whose warning ends as soon as the outage does."""

STEADY_SECONDS = 60.0
"""Time for which a flapping cause must work before it counts as repaired."""


class FlapDetector:
    """
    The recent failures of one cause. All times are in seconds, on the reactor's clock.

    A failure counts only once ``count`` is called, because it may take until after the
    recovery to learn whose fault it was.
    """

    def __init__(self) -> None:
        self._counted: deque[float] = deque(maxlen=FLAP_COUNT)
        self._uncounted: float | None = None
        self._recovered_at: float | None = float("-inf")
        self._since: float | None = None

    @property
    def is_failing(self) -> bool:
        """Whether the latest failure is still going on."""
        return self._recovered_at is None

    @property
    def is_uncounted(self) -> bool:
        """Whether the latest failure has yet to be counted."""
        return self._uncounted is not None

    def fail(self, now: float) -> None:
        """Note that a failure has begun."""
        self._since = self.flapping_since(now)
        self._uncounted = now
        self._recovered_at = None

    def count(self) -> None:
        """Count the latest failure, unless it was counted already."""
        if self._uncounted is None:
            return
        self._counted.append(self._uncounted)
        self._uncounted = None
        first, last = self._counted[0], self._counted[-1]
        is_frequent = len(self._counted) == FLAP_COUNT and last - first <= FLAP_WINDOW
        if is_frequent and self._since is None:
            self._since = first

    def recover(self, now: float) -> None:
        """Note that the latest failure has ended, unless that is known."""
        if self._recovered_at is None:
            self._recovered_at = now

    def flapping_since(self, now: float) -> float | None:
        """Return the time of the first failure in the series, or None if it is over."""
        if (
            self._recovered_at is not None
            and now >= self._recovered_at + STEADY_SECONDS
        ):
            return None
        return None if self.has_forgotten(now) else self._since

    def has_forgotten(self, now: float) -> bool:
        """Return whether no counted failure is recent enough to matter."""
        return not self._counted or now > self._counted[-1] + FLAP_WINDOW
