"""
Commit write jobs in groups, and keep track of whether the disk is working.

Every commit is synced before the callbacks run, and before readers can see it. Whatever
the node has acknowledged, shown or confirmed therefore survives a power failure, and so
does every position that a stream has handed out. The jobs that are queued during one
sync share the next, so a slow disk adds delay but hardly limits the rate.
"""

import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from gossipchat.base.errors import DecodeError, StorageError
from gossipchat.base.system.database_errors import (
    DELETED_MESSAGE,
    corruption_error,
    error_code,
    has_free_space,
    to_storage_error,
)
from gossipchat.chat.storage.engine.database import stat_file
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.writing.batch_writer import rename_feed
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.storage.writing.wal import WriteAheadLog
from gossipchat.cluster.effects import Rename

T = TypeVar("T")

Callback = Callable[[T | StorageError], None]
"""Receives the result of a job, or the error with which it failed."""

MAX_TRANSACTION_BYTES = 8 << 20
"""Estimated number of bytes after which a transaction takes on no further jobs."""

WAL_BYTES_PER_COMMIT = 24_000
"""Estimated growth of the WAL for one commit, in addition to its contents."""


def ignore_result(result: object) -> None:
    """Do nothing, as the callback of a job that nobody waits for."""


class StorageJob(NamedTuple):
    """A unit of work for the writer or the reader."""

    work: Callable[[], Any]
    """Does the work. A write job is called inside a transaction."""
    done: Callable[[Any], None] = ignore_result
    """Receives the result or the error. For a write job, this follows the commit."""


class Transactions:
    """
    Run jobs in transactions on the writer thread.

    Attributes:
        failure: A message for the user while writes are failing, and otherwise empty.
        corruption: A message for the user once the file has been found to be corrupt.
        before_commit: Called before changes are committed, to save other files that
            those changes depend on. If it raises ``StorageError``, the jobs fail as
            they would on a full disk.
        after_callbacks: Called when a transaction's jobs have received their results.
        pending_renames: Renames that failed. They are applied before the next write.
    """

    def __init__(self, tables: LogTables, wal: WriteAheadLog, path: Path) -> None:
        self.failure = ""
        self.corruption = ""
        self.before_commit: Callable[[], None] = lambda: None
        self.after_callbacks: Callable[[], None] = lambda: None
        self.pending_renames: list[Rename] = []
        self._tables = tables
        self._connection = tables.database
        self._wal = wal
        self._path = path
        self._inodes_at_open = self._inodes()

    def run(self, jobs: Sequence[StorageJob]) -> int:
        """
        Commit the first few jobs in one transaction, then call their callbacks.

        If the transaction fails, each job is retried separately, so that one bad job
        does not fail the others.

        Returns:
            The number of jobs that are finished.
        """
        try:
            results = self._commit(jobs)
        except Exception as exc:  # Every job needs a result, or its caller would hang.
            with suppress(sqlite3.Error):
                self._connection.rollback()
            self._tables.roll_back()
            if isinstance(exc, sqlite3.Error | OSError):
                self.record_failure(exc)
            elif isinstance(exc, DecodeError):
                # The row would make the same job fail forever.
                self.mark_corrupt()
            if len(jobs) > 1:
                for job in jobs:
                    self.run([job])
                return len(jobs)
            results = [to_storage_error(exc, self._path)]
        for job, result in zip(jobs, results, strict=False):
            job.done(result)
        self.after_callbacks()
        return len(results)

    def record_failure(self, exc: sqlite3.Error | OSError) -> None:
        """Set ``failure``, and prepare to recover from an I/O error or corruption."""
        self.failure = str(to_storage_error(exc, self._path))
        if error_code(exc) == sqlite3.SQLITE_IOERR:
            self._wal.had_io_error = True
        elif error_code(exc) == sqlite3.SQLITE_CORRUPT:
            self.mark_corrupt()

    def mark_corrupt(self) -> None:
        """Make the next startup replace the database."""
        error = corruption_error(self._path, "a part of it is unreadable")
        self.corruption = str(error)
        with suppress(sqlite3.Error):
            set_mark(self._connection, "damaged", 1)

    def was_deleted(self) -> bool:
        """Return whether the database or its WAL has been deleted or replaced."""
        return self._inodes() != self._inodes_at_open

    def _commit(self, jobs: Sequence[StorageJob]) -> list[Any]:
        """Run jobs until the transaction is large enough, and return their results."""
        if self.was_deleted():
            # Writes would still succeed, but they would be lost when the node exits.
            self.failure = DELETED_MESSAGE.format(path=self._path)
            raise StorageError(self.failure)
        if self._wal.had_io_error:
            # After a failed fsync, the kernel may treat unwritten pages as clean. A
            # later fsync would then succeed and leave a hole in the WAL. Copy the whole
            # WAL into the database before trusting it again.
            if not self._wal.truncate():
                raise StorageError(f"{self._path} is locked by another program")
            self._wal.had_io_error = False

        written_before = self._tables.counters.written_bytes
        changes_before = self._connection.total_changes
        self._connection.execute("BEGIN IMMEDIATE")
        for change in self.pending_renames:
            rename_feed(self._tables, change)
        results = []
        for job in jobs:
            results.append(job.work())
            if (
                self._tables.counters.written_bytes - written_before
                >= MAX_TRANSACTION_BYTES
            ):
                break
        # Some jobs only read. They must keep working on a full disk, and their success
        # does not show that the disk has recovered.
        has_changes = self._connection.total_changes != changes_before
        if has_changes:
            self._save_other_files()
        self._connection.execute("COMMIT")
        self._tables.counters.commit()
        self.pending_renames.clear()

        written = self._tables.counters.written_bytes - written_before
        self._wal.record_growth(WAL_BYTES_PER_COMMIT + written)
        if self.failure and has_changes and has_free_space(self._path):
            self.failure = ""
        return results

    def _save_other_files(self) -> None:
        try:
            self.before_commit()
        except StorageError as exc:
            self.failure = str(exc)
            raise

    def _inodes(self) -> tuple[int, int]:
        return stat_file(self._path, "").st_ino, stat_file(self._path, "-wal").st_ino
