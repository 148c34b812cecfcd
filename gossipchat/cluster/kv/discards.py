"""
Decide which rows this member may drop, and notice when it wants them back.

Neighbors send each row once. A member that drops a row, because its clock is ahead or
its table is full, must therefore fetch again once that has changed.
"""

from collections.abc import Collection
from enum import Enum, auto
from math import inf

from gossipchat.cluster.kv.config import HARD_LIMIT_FACTOR
from gossipchat.cluster.kv.neighbor import KvNeighbor
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import Row

CLOCK_TOLERANCE_MS = 1000
"""A row that was purged less early than this is not fetched again. Our estimates of the
neighbors' clocks vary with the latency."""

REFETCH_INTERVAL = 5.0
"""Minimum seconds between two attempts to get dropped rows back."""


class _Room(Enum):
    ENOUGH = auto()
    REFUSING = auto()
    """Rows have been refused, and fetching them again would be futile."""
    RETRYING = auto()
    """The table has shrunk since, and the refused rows are being fetched."""


class Discards:
    """
    Keep track of the rows that were purged or refused.

    Attributes:
        purge_until_ms: The time up to which horizons count as having passed.
    """

    def __init__(self, table: Table, max_bytes: int) -> None:
        self.purge_until_ms = 0
        self._table = table
        self._hard_limit = HARD_LIMIT_FACTOR * max_bytes
        self._latest_purged_ms = 0
        self._room = _Room.ENOUGH
        self._size_when_refusing = 0
        self._next_refetch_at = -inf

    @property
    def is_refusing(self) -> bool:
        """Whether this member lacks rows for which it had no room."""
        return self._room is not _Room.ENOUGH

    def read_clocks(
        self, neighbors: Collection[KvNeighbor], now: float, wall_ms: int
    ) -> None:
        """
        Set ``purge_until_ms`` to our wall time, unless that is ahead of everyone's.

        A member between others must pass on the rows that they still want, even if its
        own clock says that those have expired. One neighbor alone has no such say, or
        a clock that is behind would fill another member's table.
        """
        bases = [
            each.clock_base_ms for each in neighbors if each.clock_base_ms is not None
        ]
        self.purge_until_ms = wall_ms
        if len(bases) >= 2:
            self.purge_until_ms = min(wall_ms, round(max(bases) + now * 1000))

    def note_purged(self, row: Row) -> None:
        """Note that a row was dropped because its horizon had passed."""
        self._latest_purged_ms = max(self._latest_purged_ms, row.horizon_ms)

    def admit(self, growth: int) -> bool:
        """Return whether a neighbor's row may grow the table by so many bytes."""
        if growth <= 0 or self._table.size + growth <= self._hard_limit:
            return True
        self._room = _Room.REFUSING
        self._size_when_refusing = self._table.size
        return False

    def take_refetch(self, now: float) -> bool:
        """Return whether to fetch everything again now, and assume that it will be."""
        if now < self._next_refetch_at:
            return False
        was_early = self._latest_purged_ms > self.purge_until_ms + CLOCK_TOLERANCE_MS
        has_shrunk = (
            self._room is _Room.REFUSING and self._table.size < self._size_when_refusing
        )
        if not was_early and not has_shrunk:
            return False
        self._next_refetch_at = now + REFETCH_INTERVAL
        self._latest_purged_ms = 0
        if has_shrunk:
            self._room = _Room.RETRYING
        return True

    def fetching_finished(self) -> None:
        """Note that this member has everything that its neighbors have offered."""
        if self._room is _Room.RETRYING:
            self._room = _Room.ENOUGH
