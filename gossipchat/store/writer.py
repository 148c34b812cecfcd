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
from pathlib import Path
from queue import Empty, SimpleQueue
from random import randint
from typing import Any

from msgspec import Struct

from gossipchat.effects import Rename
from gossipchat.errors import StoreError
from gossipchat.replication.events import EntriesLost, FloorRaised
from gossipchat.store import errors, repair
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import file_numbers, wal_bytes
from gossipchat.store.retention import Trimmer
from gossipchat.store.search import STEP, empty_index, index_words, indexed_up_to
from gossipchat.store.tables import (
    ROW_BYTES,
    Fact,
    LogTables,
    remember,
    trim_members,
)
from gossipchat.types import AuthorKey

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

TRIM_EVERY = 1000
"""Facts about members between two trims of their table."""


class Job(Struct, frozen=True):
    """Something to write, whole or not at all."""

    write: Callable[[Writer], Any]
    """Is called inside the transaction."""
    done: Callable[[Any], None]
    """Is told what *write* returned, once that is committed, or the StoreError."""
    own: bool = False
    """It holds what was said here: fsynced before the answer."""


class Writer:
    """
    All writing, on its own connection. One thread calls ``run``.

    After a failed fsync the kernel may take the pages for written though they are
    not; a later fsync would then succeed over a hole. So before anything is
    acknowledged again, all of the WAL is copied into the database and synced.

    Args:
        next_n: the next arrival number.
        owner: who speaks on this node.
        jobs: what is to be written; None ends the thread.
        fold: has the WAL folded into the database by another thread.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        path: Path,
        next_n: int,
        owner: AuthorKey | None,
        jobs: SimpleQueue[Job | None],
        fold: Callable[[], None],
    ) -> None:
        self.database = database
        self.tables = LogTables(database, next_n, owner)
        self.failure = ""
        """Why the last attempt to write failed, for people; empty: it worked."""
        self.said_today = 0
        """Bytes that were said here today (UTC), as of the last ``trim``."""
        self._path = path
        self._files = file_numbers(path)
        self._jobs = jobs
        self._fold = fold
        self._is_full_sync: bool | None = None
        self._has_disk_failed = False
        self._overdue: list[Rename] = []
        """What must be renamed before anything else is written."""
        self._facts_since_trim = 0
        self._indexed: int | None = indexed_up_to(database)
        """The last entry in the index of words; None: it can't be used until the next
        start, and a search looks through what it can."""
        self._unfolded_bytes = 0
        """About what the WAL has grown by since it was last folded in."""
        self._enough_entries = _around(STEP)
        """While more is written so many that are not indexed make a step."""
        self._enough_bytes = _around(CHECKPOINT_BYTES)

    @property
    def ok(self) -> bool:
        """The last attempt to write worked."""
        return not self.failure

    def run(self) -> None:
        """Write all that comes, until None does."""
        is_last = False
        while not is_last:
            waiting = self._waiting()
            jobs = [job for job in waiting if job is not None]
            is_last = len(jobs) < len(waiting)
            if jobs:
                self._write(jobs)
            elif not waiting and not self.ok:
                self._write([Job(_probe, lambda outcome: None, own=True)])
            enough = self._enough_entries if waiting else 1
            if self.ok and self._unindexed >= enough:
                self.index_words()
                self._enough_entries = _around(STEP)
            self._keep_wal_short()

    def _waiting(self) -> list[Job | None]:
        """
        All jobs that wait, or the next one; none after a while of failure, or of
        rest while there is something to index.
        """
        patience: float | None = None
        if not self.ok:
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
            if len(jobs) == 1:
                outcomes = [errors.explained(problem, self._path)]
            else:
                for job in jobs:
                    self._write([job])
                return
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.done(outcome)

    def _commit(self, jobs: Sequence[Job]) -> list[Any]:
        written_bytes = self.tables.written_bytes
        try:
            if file_numbers(self._path) != self._files:
                self.failure = str(errors.gone(self._path))
                raise errors.gone(self._path)
            if self._has_disk_failed:
                if not self.checkpoint():
                    raise StoreError(f"{self._path} is locked by another program")
                self._has_disk_failed = False
            self._sync_fully(any(job.own for job in jobs))
            self.database.execute("BEGIN IMMEDIATE")
            for change in self._overdue:
                self.tables.rename(change)
            outcomes = [job.write(self) for job in jobs]
            self.database.execute("COMMIT")  # and fsync, if any of it is our own
        except BaseException as problem:
            with suppress(sqlite3.Error):
                self.database.execute("ROLLBACK")
            self.tables.roll_back()
            if isinstance(problem, sqlite3.Error):
                self.failure = str(errors.explained(problem, self._path))
            if errors.is_corrupt(problem):
                with suppress(sqlite3.Error):
                    repair.note_damage(self.database)
            self.note_failure(problem)
            raise
        if self.failure and _has_room(self._path):
            self.failure = ""
        self.tables.commit()
        self._overdue.clear()
        written_bytes = self.tables.written_bytes - written_bytes
        self._unfolded_bytes += COMMIT_BYTES + written_bytes
        return outcomes

    def _sync_fully(self, full: bool) -> None:
        """From now on fsync each commit, or (*full* False) only checkpoints."""
        if full is not self._is_full_sync:
            level = "FULL" if full else "NORMAL"
            self.database.execute(f"PRAGMA synchronous = {level}")
            self._is_full_sync = full

    def note_failure(self, problem: BaseException) -> None:
        """
        *problem* came up while the WAL was written or folded in. If the disk failed,
        nothing more is acknowledged until all of the WAL is known to be on it.
        """
        self._has_disk_failed |= errors.is_failing(problem)

    # --- jobs, inside the transaction -------------------------------------------

    def remember(self, facts: Sequence[Fact]) -> None:
        """Write small facts about members and counters."""
        for fact in facts:
            remember(self.database, fact)
        self._facts_since_trim += len(facts)
        if self._facts_since_trim >= TRIM_EVERY:
            self._facts_since_trim = 0
            trim_members(self.database)

    def rename(self, change: Rename) -> None:
        """
        Move runs to another feed, as their author's has forked. If that fails, it is
        tried again before anything else is written.
        """
        self._overdue.append(change)
        self.tables.rename(change)

    def trim(self, config: StoreConfig, wall_ms: int) -> tuple[FloorRaised, ...]:
        """Remove some of what is too old or too much; none: nothing is."""
        trimmer = Trimmer(self.database, config, wall_ms)
        floors = trimmer.trim(self.tables.quotas)
        self.said_today = self.tables.own.total(wall_ms)
        self.tables.written_bytes += ROW_BYTES * trimmer.entries
        if floors:
            self.tables.forget()
        return floors

    def give_up(self, run: repair.DamagedRun) -> EntriesLost | None:
        """Delete the bytes of a damaged run."""
        lost = repair.give_up(self.database, run)
        self.tables.forget()
        return lost

    def note_damage(self) -> None:
        """Something that is read does not fit together."""
        repair.note_damage(self.database)
        self._empty_word_index()

    # --- the index of words -----------------------------------------------------

    @property
    def _unindexed(self) -> int:
        """About how many entries can't be found in the index of words yet."""
        if self._indexed is None:
            return 0
        return self.tables.next_n - 1 - self._indexed

    def index_words(self) -> None:
        """Put the words of some entries into the index."""
        try:
            self._sync_fully(False)
            last = index_words(self.database, self._indexed or 0)
            self._indexed = self.tables.next_n - 1 if last is None else last
            self._unfolded_bytes += INDEX_BYTES
        except sqlite3.Error as problem:
            if errors.is_nonsense(problem):
                self._empty_word_index()
                return
            self.failure = str(errors.explained(problem, self._path))
            self.note_failure(problem)

    def _empty_word_index(self) -> None:
        try:
            empty_index(self.database)
            self._indexed = 0
        except sqlite3.Error:
            self._indexed = None
            with suppress(sqlite3.Error):
                repair.note_damage(self.database)

    # --- the write-ahead log ----------------------------------------------------

    def _keep_wal_short(self) -> None:
        if self._unfolded_bytes < self._enough_bytes:
            return
        self._unfolded_bytes = 0
        self._enough_bytes = _around(CHECKPOINT_BYTES)
        if wal_bytes(self._path) < MAX_WAL_BYTES:
            self._fold()
            return
        try:
            self.checkpoint()
        except sqlite3.Error as problem:
            self.failure = str(errors.explained(problem, self._path))
            self.note_failure(problem)

    def checkpoint(self) -> bool:
        """
        Fold all of the WAL into the database and sync that; whether it was possible.

        Raises sqlite3.Error when the disk is full or failing.
        """
        row = self.database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        return bool(row[0] == 0)


def _has_room(path: Path) -> bool:
    """Whether the disk of *path* has ``ROOM_BYTES`` for this user, or does not tell."""
    try:
        disk = os.statvfs(path)
    except OSError:
        return True
    free = disk.f_bavail if os.geteuid() else disk.f_bfree
    return not disk.f_blocks or free * disk.f_frsize >= ROOM_BYTES


def _probe(writer: Writer) -> None:
    """Find out whether the disk takes anything again."""
    writer.database.execute(
        "INSERT OR REPLACE INTO marks VALUES ('probe', randomblob(4096))"
    )


def _around(amount: int) -> int:
    """
    *amount*, give or take half.

    All nodes write the same. Those on one machine would else index and fold in the
    same moment, and all that is said would wait for that.
    """
    return randint(amount // 2, amount + amount // 2)
