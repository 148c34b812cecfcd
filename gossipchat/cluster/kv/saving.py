"""
Write rows to disk, in one transaction at a time.

A local write takes effect only once it is on disk, so one that fails changes nothing.
A neighbor's row takes effect at once, so that a slow or full disk does not make reads
stale. It is saved afterward, and acknowledged only then.
"""

from collections.abc import Hashable
from math import inf

from msgspec import Struct, field

from gossipchat.cluster.kv.events import Marks, SaveRows, WriteResult
from gossipchat.cluster.kv.rows import merge
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import Row

RETRY_DELAY = 2.0
"""Seconds after a failure before the rows are saved again, unless a program writes."""

MAX_ROWS_PER_RETRY = 1024
"""Number of unsaved rows in a transaction after a failure. On a full disk, every
refused write would otherwise take time in proportion to the whole store."""


class LocalWrites(Struct):
    """The local writes that share a transaction."""

    requests: dict[Hashable, list[WriteResult]] = field(default_factory=dict)
    """The result of each request, if the transaction succeeds."""
    rows: dict[str, Row] = field(default_factory=dict)
    """The latest write of each key."""
    growth: int = 0
    """The bytes by which they will grow the table."""
    counted_growth: int = 0
    """The bytes by which they will grow the table's ``counted_size``."""
    first_order_key: int | None = None


class Saving:
    """
    Keep track of what the disk lacks.

    Attributes:
        failure: A message for the user from a failure until the disk has caught up.
    """

    def __init__(self, table: Table) -> None:
        self.failure: str | None = None
        self._table = table
        self._dirty: dict[str, None] = {}
        """The keys whose rows in the table are newer than those on disk."""
        self._purged_until_ms = 0
        self._waiting = LocalWrites()
        self._in_progress: tuple[SaveRows, LocalWrites] | None = None
        self._is_partial = False
        """Whether the latest transaction has left some unsaved rows for the next."""
        self._retry_at = -inf

    @property
    def is_busy(self) -> bool:
        """Whether a transaction is in progress."""
        return self._in_progress is not None

    @property
    def local_writes(self) -> list[LocalWrites]:
        """The local writes that have not taken effect yet, oldest first."""
        if self._in_progress is None:
            return [self._waiting]
        return [self._in_progress[1], self._waiting]

    def expected_row(self, key: str) -> Row | None:
        """Return the row that a key will have once the local writes take effect."""
        row = self._table.get(key)
        for writes in self.local_writes:
            if key in writes.rows:
                row = merge(row, writes.rows[key])
        return row

    def add_request(self, request_id: Hashable, results: list[WriteResult]) -> None:
        """Let a request wait for the next transaction."""
        self._waiting.requests[request_id] = results

    def add_write(self, row: Row, growth: int, counted_growth: int) -> None:
        """Put a local write, which has been merged, into the next transaction."""
        writes = self._waiting
        writes.growth += growth
        writes.counted_growth += counted_growth
        writes.rows[row.key] = row
        if writes.first_order_key is None:
            writes.first_order_key = row.order_key

    def row_received(self, key: str) -> None:
        """Note that a neighbor or a longer lease has changed a key's row."""
        self._dirty[key] = None

    def row_purged(self, row: Row) -> None:
        """Note that a row has been removed from the table."""
        self._dirty.pop(row.key, None)
        self._purged_until_ms = max(self._purged_until_ms, row.horizon_ms)

    def is_due(self, now: float) -> bool:
        """Return whether a transaction should start now."""
        if self.is_busy:
            return False
        if self._waiting.requests:
            return True
        if self.failure is not None:
            return now >= self._retry_at
        return bool(self._dirty or self._purged_until_ms)

    def start(self, marks: Marks) -> SaveRows:
        """Start a transaction with the local writes, and rows that the disk lacks."""
        rows = map(self.expected_row, self._take_dirty() | self._waiting.rows)
        save = SaveRows(
            purged_until_ms=self._purged_until_ms,
            rows=tuple(filter(None, rows)),
            marks=marks,
        )
        self._in_progress = (save, self._waiting)
        self._waiting = LocalWrites()
        self._purged_until_ms = 0
        return save

    def finish(self, error: str | None, now: float) -> LocalWrites:
        """End the transaction, and return the local writes that were part of it."""
        if self._in_progress is None:
            raise RuntimeError("no rows are being saved")
        save, writes = self._in_progress
        self._in_progress = None
        if error is not None:
            self.failure = error
            self._retry_at = now + RETRY_DELAY
            self._purged_until_ms = max(self._purged_until_ms, save.purged_until_ms)
            for row in save.rows:
                if self._table.get(row.key) is not None:
                    self._dirty[row.key] = None
        elif self._is_partial:
            self._retry_at = now
        else:
            self.failure = None
        return writes

    def _take_dirty(self) -> dict[str, None]:
        has_failed = self.failure is not None
        self._is_partial = has_failed and len(self._dirty) > MAX_ROWS_PER_RETRY
        if self._is_partial:
            return dict(self._dirty.popitem() for _ in range(MAX_ROWS_PER_RETRY))
        dirty = self._dirty
        self._dirty = {}
        return dirty
