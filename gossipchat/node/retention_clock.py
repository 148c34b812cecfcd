"""A clock for expiring old messages, which ignores sudden forward jumps."""

from collections.abc import Callable

MAX_JUMP_MS = 3600 * 1000
"""Largest forward jump of the wall clock that takes effect immediately."""

JUMP_PROBATION = 24 * 3600.0
"""Seconds for which a larger jump must last before it takes effect."""


class RetentionClock:
    """
    Follow the wall clock, but distrust it for a day after it has jumped forward.

    Deletion cannot be undone. With ``max_age`` set, a clock that was years ahead for a
    minute would otherwise erase the node's whole history.

    Args:
        wall_ms: Returns the wall time in Unix milliseconds.
        monotonic: Returns the time in seconds on a clock that does not jump.
    """

    def __init__(
        self, wall_ms: Callable[[], int], monotonic: Callable[[], float]
    ) -> None:
        self._wall_ms = wall_ms
        self._monotonic = monotonic
        self._offset_ms = wall_ms() - int(1000 * monotonic())
        self._jumped_at: float | None = None

    def now_ms(self) -> int:
        """Return the time to use for retention, in Unix milliseconds."""
        now = self._monotonic()
        wall_ms = self._wall_ms()
        expected_ms = int(1000 * now) + self._offset_ms
        if wall_ms > expected_ms + MAX_JUMP_MS:
            if self._jumped_at is None:
                self._jumped_at = now
            if now - self._jumped_at < JUMP_PROBATION:
                return expected_ms
        self._jumped_at = None
        self._offset_ms = wall_ms - int(1000 * now)
        return wall_ms
