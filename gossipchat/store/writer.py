"""
The thread that writes. All that is kept goes through it, and this is where it becomes
durable.

Jobs wait in a queue. The writer takes all that wait, writes them in one transaction,
and only then tells whoever asked. When there is something among them that was said
here, the commit is fsynced first: once ``say`` is answered, a power cut can't take it
away. What others said is not fsynced; it can come again.

Between jobs the writer fills the index of words, for searches, and has SQLite's
write-ahead log ("WAL") folded into the database before it gets long.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from random import randint
from typing import Any, NamedTuple

from gossipchat.effects import Rename
from gossipchat.errors import StoreError
from gossipchat.store import database as sqlite
from gossipchat.store.database import error_code, explained, set_mark, stat, value
from gossipchat.store.search import STEP, index_words
from gossipchat.store.tables import LogTables

MAX_GROUP = 1024
"""Jobs in one commit: what waits behind them is never far away."""

PROBE_SECONDS = 5.0
"""After a failure, with nothing to write, the disk is tried this often."""

ROOM_BYTES = 64 * 1024
"""A failure is over only with so much free: on a full disk a small write still works
now and then, and health checks would go up and down with it."""

REST_SECONDS = 1.0
"""After so long without writing, the words of the last few entries are indexed."""

BREATH_SECONDS = 0.02
"""Between two steps of indexing, while there is much to index."""

CHECKPOINT_BYTES = 4 << 20
"""About so much new WAL is folded into the database, beside the writing."""

MAX_WAL_BYTES = 64 << 20
"""Above this (it was written to without a pause) writing stops for a moment while
the WAL is folded in whole and begins anew."""

INDEX_BYTES = 200_000
"""About what a step of the index of words adds to the WAL."""

COMMIT_BYTES = 24_000
"""About what a commit adds to the WAL, beside what is in it."""


class Job(NamedTuple):
    """Something to write, whole or not at all; or something to read."""

    work: Callable[[], Any]
    """What writes is called inside the transaction."""
    done: Callable[[Any], None]
    """Is told what *work* returned, once that is committed, or the StoreError."""
    own: bool = False
    """It holds what was said here: fsynced before the answer."""


class Writer:
    """
    All writing, on its own connection. One thread calls ``run``, another ``fold``.

    After a failed fsync the kernel may take the pages for written though they are
    not; a later fsync would then succeed over a hole. So before anything is
    acknowledged again, all of the WAL is copied into the database and synced.
    """

    def __init__(
        self, tables: LogTables, path: Path, jobs: SimpleQueue[Job | None]
    ) -> None:
        self._jobs = jobs
        """What is to be written; None ends the thread."""
        self.folds: SimpleQueue[bool] = SimpleQueue()
        """True: the WAL is to be folded in; False ends that thread."""
        self.failure = ""
        """Why the last attempt to write failed, for people; empty: it worked."""
        self._tables = tables
        self._database = tables.database
        self._path = path
        self._files = self._inodes()
        self._is_full_sync: bool | None = None
        self._has_disk_failed = False
        self._overdue: list[Rename] = []
        """What must be renamed before anything else is written."""
        self._indexed: int | None = sqlite.mark(self._database, "words")
        """The last entry in the index of words; None: the index is damaged."""
        self._until_fold = _around(CHECKPOINT_BYTES)
        """About the bytes that the WAL may still grow by until it is folded in."""

    def run(self) -> None:
        """Write all that comes, until None does."""
        waiting: list[Job | None] = []
        enough = _around(STEP)
        while None not in waiting:
            waiting = self._waiting()
            if jobs := [job for job in waiting if job is not None]:
                self._write(jobs)
            elif not waiting and self.failure:
                probe = partial(set_mark, self._database, "probe", os.urandom(4096))
                self._write([Job(probe, lambda outcome: None, own=True)])
            try:
                if not self.failure and self._unindexed >= (enough if waiting else 1):
                    enough = _around(STEP)
                    self._index_words()
                self._keep_wal_short()
            except sqlite3.Error as problem:
                self._failed(problem)

    def _waiting(self) -> list[Job | None]:
        """
        All jobs that wait, or the next one; none after a while of failure, or of
        rest while there is something to index.
        """
        patience: float | None = None
        if self.failure:
            patience = PROBE_SECONDS
        elif self._unindexed:
            patience = BREATH_SECONDS if self._unindexed >= STEP else REST_SECONDS
        waiting: list[Job | None] = []
        with suppress(Empty):
            waiting.append(self._jobs.get(timeout=patience))
            while len(waiting) < MAX_GROUP:
                waiting.append(self._jobs.get_nowait())
        return waiting

    def _write(self, jobs: Sequence[Job]) -> None:
        """
        Write *jobs* in one commit, then answer them in their order.

        When that fails, each is tried alone: one that can't be written must not
        take the others with it.
        """
        try:
            outcomes = self._commit(jobs)
        except Exception as problem:  # unanswered, the node would wait for ever
            with suppress(sqlite3.Error):
                self._database.rollback()
            self._tables.roll_back()
            if isinstance(problem, sqlite3.Error):
                self._failed(problem)
            if len(jobs) > 1:
                for job in jobs:
                    self._write([job])
                return
            outcomes = [explained(problem, self._path)]
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.done(outcome)

    def _commit(self, jobs: Sequence[Job]) -> list[Any]:
        if self._inodes() != self._files:
            self.failure = (
                f"{self._path} was deleted or moved away while the node runs, so"
                " nothing that is said could be kept: put it back, or start the node"
                " again"
            )
            raise StoreError(self.failure)
        if self._has_disk_failed:
            if not self.checkpoint():
                raise StoreError(f"{self._path} is locked by another program")
            self._has_disk_failed = False
        before = self._tables.written_bytes
        self._sync_fully(any(job.own for job in jobs))
        self._database.execute("BEGIN IMMEDIATE")
        for change in self._overdue:
            self._tables.rename(change)
        outcomes = [job.work() for job in jobs]
        self._database.execute("COMMIT")  # and fsync, if any of it is our own
        self._tables.commit()
        self._overdue.clear()
        self._until_fold -= COMMIT_BYTES + self._tables.written_bytes - before
        if self.failure and _has_room(self._path):
            self.failure = ""
        return outcomes

    def rename(self, change: Rename) -> None:
        """A job. If its commit fails, it is tried again before anything else."""
        self._overdue.append(change)
        self._tables.rename(change)

    def _inodes(self) -> tuple[int, int]:
        return stat(self._path, "").st_ino, stat(self._path, "-wal").st_ino

    def _sync_fully(self, full: bool) -> None:
        """From now on fsync each commit, or (*full* False) only checkpoints."""
        if full is not self._is_full_sync:
            level = "FULL" if full else "NORMAL"
            self._database.execute(f"PRAGMA synchronous = {level}")
            self._is_full_sync = full

    def _failed(self, problem: sqlite3.Error) -> None:
        self.failure = str(explained(problem, self._path))
        if error_code(problem) == sqlite3.SQLITE_IOERR:
            self._has_disk_failed = True
        elif error_code(problem) == sqlite3.SQLITE_CORRUPT:
            self.note_damage()

    def note_damage(self) -> None:
        """The parts of the file don't fit together: the next start moves it aside."""
        with suppress(sqlite3.Error):
            set_mark(self._database, "damaged", 1)

    @property
    def _unindexed(self) -> int:
        """About how many entries wait for the index of words."""
        return 0 if self._indexed is None else self._tables.next_n - 1 - self._indexed

    def _index_words(self) -> None:
        self._sync_fully(False)
        try:
            last = index_words(self._database, self._indexed or 0)
            self._indexed = last or self._tables.next_n - 1
            self._until_fold -= INDEX_BYTES
        except sqlite3.Error as problem:
            if error_code(problem) in sqlite.SENTENCES:
                raise  # it is the disk, not the index
            self._indexed = None  # what is said can be kept without it
            self.note_damage()

    def _keep_wal_short(self) -> None:
        if self._until_fold <= 0:
            self._until_fold = _around(CHECKPOINT_BYTES)
            if stat(self._path, "-wal").st_size < MAX_WAL_BYTES:
                self.folds.put(True)
            else:
                self.checkpoint()

    def fold(self, database: sqlite3.Connection) -> None:
        """Fold the WAL in beside the writing, over a connection of its own."""
        while self.folds.get():
            try:
                value(database, "PRAGMA wal_checkpoint(PASSIVE)")
            except sqlite3.Error as problem:
                if error_code(problem) == sqlite3.SQLITE_IOERR:
                    self._has_disk_failed = True

    def checkpoint(self) -> bool:
        """
        Fold all of the WAL into the database and sync that; whether it was possible.

        Raises sqlite3.Error when the disk is full or failing.
        """
        return not value(self._database, "PRAGMA wal_checkpoint(TRUNCATE)")


def _has_room(path: Path) -> bool:
    """Whether the disk of *path* has ``ROOM_BYTES`` for this user, or does not tell."""
    try:
        disk = os.statvfs(path)
    except OSError:
        return True
    free = disk.f_bavail if os.geteuid() else disk.f_bfree
    return not disk.f_blocks or free * disk.f_frsize >= ROOM_BYTES


def _around(amount: int) -> int:
    """
    *amount*, give or take half.

    All nodes write the same. Those on one machine would else index and fold in the
    same moment, and all that is said would wait for that.
    """
    return randint(amount // 2, amount + amount // 2)
