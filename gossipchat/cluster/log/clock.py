"""
The order key and the displayed time of log entries.

The *order key* decides where an entry sorts, and means nothing else. It moves past
every key that the node has seen, and advances with the monotonic clock from there. One
fast wall clock can therefore carry all keys decades ahead for good, which is harmless.
Source: Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System"
(1978), section "Physical Clocks".

The *displayed time* is the sender's wall time, unless that is implausible.
"""

from collections.abc import Iterable

from gossipchat.cluster.log.entry import MAX_ORDER_KEY

COUNTER_BITS = 16
"""A key advances by 2**16 in a millisecond, which leaves room for many entries."""

MIN_PLAUSIBLE_WALL_MS = 1_577_836_800_000
"""The start of 2020. An earlier wall time predates this program and must be wrong."""

MAX_PLAUSIBLE_WALL_MS = 4_102_444_800_000
"""The start of 2100. A later wall time probably comes from a broken clock."""

MAX_TIME_ERROR_MS = 5 * 60_000
"""Error up to which a sender's wall time is displayed as it is."""

_YEAR_MS = 31_556_952_000

_LOWEST_CEILING_MS = MAX_PLAUSIBLE_WALL_MS + 100 * _YEAR_MS
"""Keys that began at the latest plausible time need a century to get here."""

_CEILING_RATE = 16
"""How many times faster than keys the ceiling rises. Even if an attacker has pushed all
keys up to the ceiling, they are far below it again a moment later."""

_MAX_ADVANCE = _YEAR_MS / 1000
"""Most seconds by which one reading of the monotonic clock advances the key. An
application's own reactor may pass off the wall clock as monotonic."""


class OrderClock:
    """
    Generate order keys that are higher than any that this node has written or adopted.

    Args:
        value: The value that was last persisted.
        step: The amount by which each new key exceeds the current value.

    Attributes:
        value: The current value, which never decreases.
    """

    def __init__(self, value: int = 0, step: int = 1) -> None:
        self.value = value
        self._step = step
        self._now: float | None = None
        self._wall_ms = MIN_PLAUSIBLE_WALL_MS

    @property
    def ceiling(self) -> int:
        """The highest key that the node adopts, so that nobody can exhaust the keys."""
        return ceiling_at(self._wall_ms)

    def advance(self, now: float, wall_ms: int) -> None:
        """Move on to a monotonic time in seconds, and note the wall time."""
        if self._now is not None and now > self._now:
            elapsed = min(now - self._now, _MAX_ADVANCE)
            self.value += int(elapsed * (1000 << COUNTER_BITS))
        self._now = now
        self._wall_ms = clamp_to_plausible(wall_ms)

    def adopt(self, key: int) -> None:
        """Make all later keys higher than ``key``, unless it is above the ceiling."""
        if self.value < key <= self.ceiling:
            self.value = key

    def adopt_all(self, keys: Iterable[int]) -> None:
        """Adopt the highest of some keys that is not above the ceiling."""
        ceiling = self.ceiling
        for key in keys:
            if self.value < key <= ceiling:
                self.value = key

    def tick(self, above: int = 0) -> int:
        """
        Return the key for a new entry.

        Args:
            above: The key of the entry that the new one answers or changes. If it is
                above the ceiling, the result is still higher, but later keys are not.
                Only the highest possible key cannot be exceeded.
        """
        self.adopt(above)
        # The wall clock interleaves the messages of nodes that have not heard from each
        # other, and accounts for the time during which this node was not running.
        self.value = max(self.value + self._step, self._wall_ms << COUNTER_BITS)
        return max(self.value, min(above + 1, MAX_ORDER_KEY))

    def is_recent(self, key: int) -> bool:
        """Return whether a key is within ``MAX_TIME_ERROR_MS`` of the current value."""
        return self.value - key <= MAX_TIME_ERROR_MS << COUNTER_BITS


def ceiling_at(wall_ms: int) -> int:
    """Return the highest key that a node adopts at a wall time."""
    risen_ms = _CEILING_RATE * (clamp_to_plausible(wall_ms) - MIN_PLAUSIBLE_WALL_MS)
    return (_LOWEST_CEILING_MS + risen_ms) << COUNTER_BITS


def displayed_time(claimed_ms: int, arrived_ms: int, *, is_new: bool = False) -> int:
    """
    Return the time to show for an entry, in Unix milliseconds.

    Args:
        claimed_ms: The sender's wall time. It is the result unless it is implausible.
        arrived_ms: This node's wall time when the entry arrived.
        is_new: Whether the entry is known to have just been written. Otherwise an early
            time is plausible, because the entry may have been delayed.
    """
    if not MIN_PLAUSIBLE_WALL_MS <= claimed_ms <= MAX_PLAUSIBLE_WALL_MS:
        return clamp_to_plausible(arrived_ms)
    if not MIN_PLAUSIBLE_WALL_MS <= arrived_ms <= MAX_PLAUSIBLE_WALL_MS:
        return claimed_ms  # It is our own clock that is wrong.
    is_ahead = claimed_ms > arrived_ms + MAX_TIME_ERROR_MS
    is_behind = is_new and claimed_ms < arrived_ms - MAX_TIME_ERROR_MS
    return arrived_ms if is_ahead or is_behind else claimed_ms


def clamp_to_plausible(wall_ms: int) -> int:
    """Return the nearest wall time that a working clock could show."""
    return min(max(wall_ms, MIN_PLAUSIBLE_WALL_MS), MAX_PLAUSIBLE_WALL_MS)
