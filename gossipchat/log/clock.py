"""
The hybrid logical clock that timestamps log entries.

A hybrid timestamp follows wall time when it can and counts up when it cannot, so an
entry always sorts after every entry that its author had seen. The upper 48 bits are
milliseconds since the Unix epoch. The lower 16 bits are a counter, which overflows into
the milliseconds.

Source: Kulkarni et al., "Logical Physical Clocks" (2014), section 6.2.
"""

from gossipchat.log.entry import MAX_WALL_MS, clamp_wall_ms

COUNTER_BITS = 16

MAX_FUTURE_MS = 24 * 3600 * 1000
"""Entries dated more than this far in the future are not displayed yet."""

SKEW_MARGIN_MS = 3600 * 1000
"""Entries dated within this margin below ``MAX_FUTURE_MS`` are displayed, but do not
advance the clock. Otherwise one such entry would push everyone's timestamps to the
limit, and a node whose clock is a few seconds slow would display every message late."""

MIN_PLAUSIBLE_WALL_MS = 1_767_225_600_000
"""The start of 2026. An earlier wall time predates this program and must be wrong."""

MAX_PLAUSIBLE_WALL_MS = 4_102_444_800_000
"""The start of 2100. A later wall time probably comes from a broken clock."""


class HybridClock:
    """
    Generate timestamps that are higher than any that this node has written or seen.

    The caller decides which remote timestamps to pass to ``witness``; chat skips those
    that are too far in the future. Timestamps after the year 9999 are always ignored,
    so a malicious node cannot make the clock overflow.

    Attributes:
        value: The current value of the clock.
        highest_seen: The highest timestamp received from another node or from disk.
    """

    def __init__(self, value: int = 0, local: int = 0, step: int = 1) -> None:
        """
        Restore the clock from the timestamps on disk.

        Args:
            value: The highest timestamp that is known to be trustworthy.
            local: The highest timestamp of our own entries, if that is higher.
                ``correct`` discards it if it came from a faulty wall clock.
            step: The amount by which a tick advances the counter.
        """
        self._step = step
        self.value = 0
        self.highest_seen = 0
        self.witness(value)
        self.value = max(self.value, local)
        # The last value that came from our own wall clock rather than from a peer.
        self._from_wall_clock = local

    def tick(self, wall_ms: int) -> int:
        """Return a new, higher timestamp that is no earlier than ``wall_ms``."""
        clamped_ms = clamp_wall_ms(wall_ms)
        wall_timestamp = clamped_ms << COUNTER_BITS
        self.value += self._step
        if wall_timestamp > self.value:
            self.value = wall_timestamp
            self._from_wall_clock = wall_timestamp
        return self.value

    def correct(self, wall_ms: int) -> None:
        """
        Move the clock back if a faulty wall clock pushed it far into the future.

        This applies if our wall clock produced a timestamp more than ``MAX_FUTURE_MS``
        ahead of both the current wall time and every timestamp we have seen. Without
        the correction, other nodes would hide all our new messages until that time.
        """
        limit_ms = max(wall_ms, milliseconds(self.highest_seen)) + MAX_FUTURE_MS
        if milliseconds(self._from_wall_clock) > limit_ms:
            self.value = self.highest_seen
            self._from_wall_clock = 0

    def witness(self, hlc: int) -> None:
        """Advance the clock so that our next entry sorts after the given timestamp."""
        if milliseconds(hlc) <= MAX_WALL_MS:
            self.highest_seen = max(self.highest_seen, hlc)
            self.value = max(self.value, hlc)

    def roll_back(self, before: int) -> None:
        """
        Roll the clock back to its earlier value ``before``, undoing later ticks.

        Call this only if none of the entries with those timestamps has left the node.
        Timestamps witnessed in the meantime still count. Without the rollback, a
        briefly wrong wall clock would make all incoming messages look old.
        """
        self.value = max(before, self.highest_seen)
        self._from_wall_clock = min(self._from_wall_clock, self.value)


def milliseconds(hlc: int) -> int:
    """Return the wall time of a hybrid timestamp, in milliseconds since 1970 UTC."""
    return hlc >> COUNTER_BITS
