"""
The hybrid logical clock: wall time while that moves on, a counter where it does not.

Source: Kulkarni et al., "Logical Physical Clocks" (2014), with the 48 + 16 bits
that its section 6.2 proposes: milliseconds, and a counter that spills over into them.
"""

from gossipchat.log.entry import MAX_WALL_MS

COUNTER_BITS = 16

MAX_FUTURE_MS = 24 * 3600 * 1000
"""What is dated further ahead than this is not shown yet."""

SKEW_MARGIN_MS = 3600 * 1000
"""What is dated ahead by less than so much below that moves no clock. Else whoever
says something there would have all others date their words there, too, and nodes
whose clocks are seconds behind would show these seconds late."""

MIN_PLAUSIBLE_WALL_MS = 1_767_225_600_000
"""2026: no clock that shows less can be right, for this program was not written."""


class HybridClock:
    """
    Gives each own entry a time above all that this node has written or read.

    Whoever calls ``witness`` decides what may move the clock (chat ignores what is
    dated too far ahead); what lies beyond the year 9999 never does, so the clock
    cannot be driven to its end.
    """

    def __init__(self, value: int = 0, local: int = 0) -> None:
        """*value*: the highest on disk; *own*: of own entries, where that differs."""
        self.value = 0
        self.highest_seen = 0
        """The highest that others' entries, or the disk, have told."""
        self.witness(value)
        self._set = local
        """What our own wall clock has set the time to."""
        self.value = max(self.value, local)

    def tick(self, wall_ms: int) -> int:
        """The time of the next own entry: strictly increasing, at least *wall_ms*."""
        wall = min(max(wall_ms, 0), MAX_WALL_MS) << COUNTER_BITS
        self.value += 1
        if wall > self.value:
            self.value = self._set = wall
        return self.value

    def correct(self, wall_ms: int) -> None:
        """
        It is *wall_ms* now: if our wall clock alone has led to a time more than a day
        ahead of that, and of all that was read, it was wrong, and nobody would show
        what we say from there on. So that counts no more.
        """
        latest_ms = max(wall_ms, milliseconds(self.highest_seen)) + MAX_FUTURE_MS
        if milliseconds(self._set) > latest_ms:
            self.value, self._set = self.highest_seen, 0

    def witness(self, hlc: int) -> None:
        """An entry of time *hlc* was read: the next own one comes after it."""
        if hlc >> COUNTER_BITS <= MAX_WALL_MS:
            self.highest_seen = max(self.highest_seen, hlc)
            self.value = max(self.value, hlc)

    def roll_back(self, before: int) -> None:
        """
        Nothing written since the time was *before* has left this node: undo that.

        What was read since stays. Else a wall clock that was wrong for a moment
        would make all that others say look old.
        """
        self.value = max(before, self.highest_seen)
        self._set = min(self._set, self.value)


def milliseconds(hlc: int) -> int:
    """The wall part of *hlc*: milliseconds since 1970 UTC."""
    return hlc >> COUNTER_BITS
