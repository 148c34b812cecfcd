"""
The writer thread's background work: indexing, erasing deleted text, and retention.

All of it is done in small steps, so that it does not delay messages for long.
"""

import sqlite3
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from gossipchat.base.errors import StorageError
from gossipchat.base.system.database_errors import ERROR_MESSAGES, error_code
from gossipchat.chat.protocol.core.events import NewsExpired
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.messages import search
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.search import INDEX_STEP
from gossipchat.chat.storage.retention import Step
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.bookkeeping import WAL_BYTES_PER_ROW
from gossipchat.chat.storage.writing.facts import MAX_MEMBER_BYTES, trim_members
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.storage.writing.transactions import (
    Callback,
    StorageJob,
    Transactions,
    ignore_result,
)
from gossipchat.chat.storage.writing.wal import WriteAheadLog, jittered
from gossipchat.cluster.replication.events import BatchesErased, FloorRaised

ERASE_DELAY = 1.0
"""Seconds without a deletion after which deleted text is erased from the search index
and the WAL. Erasing is expensive, so it waits for a series of deletions to end."""

MAX_ERASE_DELAY = 60.0
"""Seconds after which erasing begins even if deletions continue."""

WAL_BYTES_PER_INDEX_STEP = 200_000
"""Estimated growth of the WAL for one step of indexing."""


class Indexer:
    """
    Add new entries to the search index.

    Attributes:
        indexed_up_to: The last arrival number in the index, or None if it is corrupt.
    """

    def __init__(
        self,
        tables: LogTables,
        transactions: Transactions,
        wal: WriteAheadLog,
        indexed_up_to: int,
    ) -> None:
        self.indexed_up_to: int | None = indexed_up_to
        self._tables = tables
        self._connection = tables.database
        self._transactions = transactions
        self._wal = wal
        self._busy_threshold = jittered(INDEX_STEP)

    @property
    def backlog(self) -> int:
        """The approximate number of entries that are not in the search index yet."""
        if self.indexed_up_to is None:
            return 0
        return self._tables.counters.last_n - self.indexed_up_to

    def is_due(self, *, is_idle: bool) -> bool:
        """Return whether to index now. A busy writer waits for a full step."""
        return self.backlog >= (1 if is_idle else self._busy_threshold)

    def step(self) -> None:
        """Index the next few entries."""
        self._busy_threshold = jittered(INDEX_STEP)
        try:
            last_indexed = search.update_index(self._connection)
        except sqlite3.Error as exc:
            if error_code(exc) in ERROR_MESSAGES:
                raise  # The problem is the disk, not the index.
            # Messages can still be stored, so only stop indexing.
            self.indexed_up_to = None
            self._transactions.mark_corrupt()
        else:
            self.indexed_up_to = last_indexed or self._tables.counters.last_n
            self._wal.record_growth(WAL_BYTES_PER_INDEX_STEP)


class Scrubber:
    """
    Remove every copy of deleted text from the batches, the search index and the WAL.

    Attributes:
        on_erased: Called on the writer thread when deleted bodies have been erased.
    """

    def __init__(
        self,
        tables: LogTables,
        transactions: Transactions,
        wal: WriteAheadLog,
        indexer: Indexer,
        queue_read: Callable[
            [Callable[[Reader], object], Callable[[object], None]], None
        ],
    ) -> None:
        self.on_erased: Callable[[BatchesErased], None] = ignore_result
        self._tables = tables
        self._connection = tables.database
        self._transactions = transactions
        self._wal = wal
        self._indexer = indexer
        self._queue_read = queue_read
        # The times of the first and the latest deletion that is not fully erased yet.
        self._first_unerased_at = inf
        self._last_unerased_at = inf
        # When the current round of erasing began, and what it still has to do.
        self._round_started_at: float | None = None
        self._shards_to_clear: list[int] = []

    @property
    def is_scheduled(self) -> bool:
        """Whether copies of deleted text are waiting to be removed."""
        return self._first_unerased_at < inf

    def is_due(self) -> bool:
        """Return whether ``step`` has anything to do now."""
        return self._is_round_due() or self._tables.eraser.has_backlog

    def schedule(self) -> None:
        """Record that text has just been deleted."""
        self._last_unerased_at = time.monotonic()
        self._first_unerased_at = min(self._first_unerased_at, self._last_unerased_at)

    def report_erasures(self) -> None:
        """Act on the batches that the last transaction erased or found corrupt."""
        eraser = self._tables.eraser
        if eraser.has_left_traces:
            eraser.has_left_traces = False
            self.schedule()
        if eraser.originals:
            self.on_erased(BatchesErased(originals=tuple(eraser.originals)))
            eraser.originals = []
        while eraser.corrupt:
            # Reading a corrupt batch reports it, so that it is fetched again.
            feed, seq = eraser.corrupt.pop()
            read = partial(Reader.batches, feed=feed, first=seq, last=seq, max_bytes=0)
            self._queue_read(read, ignore_result)

    def step(self) -> None:
        """
        Do one step of erasing deleted messages, and of removing their leftover copies.
        """
        if self._tables.eraser.has_backlog:
            erase = partial(revisions.erase_queued, self._tables)
            self._transactions.run([StorageJob(work=erase)])
        if self._is_round_due():
            self._remove_traces()

    def _is_round_due(self) -> bool:
        if self._round_started_at is not None:
            return True
        quiet_at = self._last_unerased_at + ERASE_DELAY
        deadline = self._first_unerased_at + MAX_ERASE_DELAY
        return time.monotonic() >= min(quiet_at, deadline)

    def _remove_traces(self) -> None:
        """
        Do one step of removing deleted text from the search index, WAL and database.

        SQLite has already overwritten the rows, but only in the pages in the WAL. The
        database file keeps the old pages until the next checkpoint.
        """
        if self._round_started_at is None:
            # Later deletions wait for the next round. Otherwise a member who keeps
            # deleting messages could keep this round from ever finishing.
            self._round_started_at = time.monotonic()
            self._shards_to_clear = search.stale_shards(self._connection)
        if self._shards_to_clear and self._indexer.indexed_up_to is not None:
            shard = self._shards_to_clear.pop()
            clear = partial(search.clear_shard, self._connection, shard)
            self._transactions.run([StorageJob(work=clear)])
            self._indexer.indexed_up_to = search.indexed_up_to(self._connection)
        elif self._wal.try_to_truncate():
            self._end_round(self._round_started_at)

    def _end_round(self, round_started_at: float) -> None:
        self._round_started_at = None
        has_stale_words = (
            self._indexer.indexed_up_to is not None
            and search.stale_bytes(self._connection)
        )
        if self._last_unerased_at >= round_started_at or has_stale_words:
            # Something was deleted during this round, or a step failed, so another
            # round is needed.
            self._first_unerased_at = self._last_unerased_at
            return
        self._first_unerased_at = inf
        self._last_unerased_at = inf
        finish = partial(set_mark, self._connection, "unerased", 0)
        self._transactions.run([StorageJob(work=finish)])


class Trimmer:
    """
    Queue the steps of retention, and report what they delete.

    Attributes:
        counts: The entries that retention has deleted since startup, under the keys
            ``deleted.REASON``. The writer replaces the whole object, so any thread can
            read it.
        on_news_expired: Called on the writer thread if a step affects live streams.
    """

    def __init__(
        self,
        tables: LogTables,
        scrubber: Scrubber,
        queue_write: Callable[[Callable[[], Any], Callback[Any]], None],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.on_news_expired: Callable[[NewsExpired], None] = ignore_result
        self._tables = tables
        self._connection = tables.database
        self._scrubber = scrubber
        self._queue_write = queue_write
        self._on_floor: Callable[[FloorRaised], None] = ignore_result
        self._counted_cost = 0
        self._excess_arrivals = 0

    @property
    def growth(self) -> int:
        """The estimated size of the batches that have arrived since the last step."""
        return self._tables.counters.stored_cost - self._counted_cost

    @property
    def is_outpaced(self) -> bool:
        """Whether more is due for deletion, and bytes arrive faster than they go."""
        return self._excess_arrivals > 0

    @property
    def is_limit_too_low(self) -> bool:
        """Whether ``max_bytes`` leaves no room for any messages."""
        return self._tables.retention.is_limit_too_low

    def enforce(
        self, config: RetentionConfig, on_floor: Callable[[FloorRaised], None]
    ) -> None:
        """
        Set the retention limits that ``trim`` enforces.

        Args:
            config: The limits.
            on_floor: Called on the writer thread whenever entries have been deleted.
        """

        def apply(_: object) -> None:
            self._on_floor = on_floor
            self._tables.retention.config = config

        # Use the callback of an empty job, which runs even if the disk is failing.
        self._queue_write(lambda: None, apply)

    def trim(self, wall_ms: int, done: Callback[bool]) -> None:
        """
        Run one step of retention, and retry erasing any corrupt batches.

        The result is whether any space was freed, in which case there may be more.
        """

        def report(step: Step | StorageError) -> None:
            if isinstance(step, StorageError):
                done(step)
                return
            self._compare_with_arrivals(step)
            self._report_deletions(step)
            done(bool(step.deleted_bytes) or step.has_shrunk_file)

        self._queue_write(partial(self._trim, wall_ms), report)

    def _trim(self, wall_ms: int) -> Step:
        """Run a step of retention inside the current transaction."""
        trim_members(self._connection, MAX_MEMBER_BYTES)
        self._tables.eraser.retry_corrupt()
        step = self._tables.retention.trim(wall_ms)
        if step.deleted_bytes:
            self._tables.row_ids.clear()
            # The entry with the highest arrival number may have been deleted.
            self._tables.counters.save_last_n()
            set_mark(self._connection, "unerased", 1)
            self._tables.counters.written_bytes += step.deleted_bytes
            self._tables.counters.written_bytes += (
                WAL_BYTES_PER_ROW * step.deleted_entries
            )
        return step

    def _compare_with_arrivals(self, step: Step) -> None:
        excess = self._excess_arrivals + self.growth - step.deleted_bytes
        self._counted_cost = self._tables.counters.stored_cost
        self._excess_arrivals = max(0, excess) if step.is_finished else 0

    def _report_deletions(self, step: Step) -> None:
        deleted = Counter({f"deleted.{step.reason}": step.deleted_entries})
        self.counts = self.counts + deleted
        # The file only becomes shorter at a checkpoint, with which erasing ends.
        if step.deleted_bytes or step.has_shrunk_file:
            self._scrubber.schedule()
        for floor in step.floors:
            self._on_floor(floor)
        if step.news.notice_number or step.news.has_waiting:
            self.on_news_expired(NewsExpired(step.news))
