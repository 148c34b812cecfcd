"""
The store: all that a node keeps, in one SQLite file.

Three threads work on it. One writes, one answers questions (``reader``), one folds
SQLite's write-ahead log ("WAL") into the file. The reactor's thread only ever puts a
job into a queue. Answers come on the store's threads: hand them on, don't work there.

The writer takes all jobs that wait, writes them in one transaction, and only then tells
whoever asked. When something among them was said here, the commit is fsynced first:
once ``say`` is answered, a power cut can't take it away. What others said can come
again. Between jobs the writer fills the index of words.
"""

import os
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from random import randint
from threading import Lock, Thread
from traceback import clear_frames
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from gossipchat import errors
from gossipchat.chat import events
from gossipchat.effects import Rename
from gossipchat.errors import StoreCorruptError, StoreError, UsageError
from gossipchat.replication.events import FloorRaised
from gossipchat.store import database, repair, startup
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import (
    error_code,
    fetch_value,
    set_mark,
    stat,
    to_store_error,
)
from gossipchat.store.reader import Reader
from gossipchat.store.retention import DAY_MS
from gossipchat.store.search import INDEX_STEP, update_index
from gossipchat.store.startup import StoredState
from gossipchat.store.tables import ROW_BYTES, Fact, LogTables, trim_members, write_fact
from gossipchat.types import AuthorKey

Found = TypeVar("Found")
Done = Callable[[Found | StoreError], None]

MAX_QUEUED_JOBS = 16_384
"""Jobs behind which small facts are not put any more. Others bound themselves."""

TRIM_EVERY = 1000
"""Facts about members between two trims of their table."""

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


def ignore(outcome: object) -> None:
    """For what nobody waits for."""


class Store:
    """
    What is kept in the file *path*. The caller holds a lock that makes it ours alone.

    ``open`` first and ``close`` last, both from one thread.
    """

    def __init__(
        self, path: Path, on_crash: Callable[[BaseException], None] = ignore
    ) -> None:
        """*broke*: is called by a thread that ends because something raised there."""
        self.path = path
        self.local_bytes_today = 0
        """Bytes that were said here today (UTC), as of the last ``trim``."""
        self.failure = ""
        """Why the last attempt to write failed, for people; empty: it worked."""
        self._broke = on_crash
        self._questions: SimpleQueue[Job | None] = SimpleQueue()
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._folds: SimpleQueue[bool] = SimpleQueue()
        self._is_open = False
        self._open_lock = Lock()
        self._written_before = 0
        self._facts_since_trim = 0
        self._is_readable: bool | None = None
        """Whether the disk gives back the whole file; None: there was no doubt yet."""
        self._files = ExitStack()
        self._threads: list[Thread] = []
        self._is_full_sync: bool | None = None
        self._has_disk_failed = False
        self._overdue: list[Rename] = []
        """What must be renamed before anything else is written."""
        self._indexed: int | None = 0
        """The last entry in the index of words; None: the index is damaged."""
        self._until_fold = _around(CHECKPOINT_BYTES)
        """About the bytes that the WAL may still grow by until it is folded in."""

    @property
    def ok(self) -> bool:
        """Open, and the last attempt to write worked."""
        return self._is_open and not self.failure

    @property
    def bytes_since_trim(self) -> int:
        """About what was written since the last ``trim``."""
        return self._tables.written_bytes - self._written_before

    def open(
        self, wall_ms: int | None = None, local_author: AuthorKey | None = None
    ) -> StoredState:
        """
        Make or check the file and start the threads; blocks. A store opens once.

        A damaged file, or one of an older release, is moved aside, and the store begins
        anew. *wall_ms*: the machine's clock, unless given. *own*: who writes here.
        Raises StoreError with a sentence that says what to do.
        """
        wall_ms = int(time.time() * 1000) if wall_ms is None else wall_ms
        # This also fills the kernel's cache. SQLite's check jumps to and fro, and a
        # disk brings the same bytes several times sooner in their order.
        with ExitStack() as files:
            unread = not repair.is_readable(self.path, files)
        try:
            try:
                found = self._open_file(wall_ms, local_author)
            except StoreCorruptError as problem:
                old = isinstance(problem, errors.StoreOutdatedError)
                aside = repair.move_aside(self.path, wall_ms, old)
                told = repair.OLD if old else repair.UNREAD if unread else repair.BROKEN
                found = self._open_file(wall_ms, local_author)
                found = replace(found, recovery_notice=told.format(aside))
            self.reader = Reader(database.connect(self.path, "ro"), self.path)
            self._folding = database.connect(self.path)
        except (sqlite3.Error, OSError) as problem:
            raise to_store_error(problem, self.path) from problem
        # damaged texts are read as far as that goes
        self.reader.database.text_factory = lambda text: text.decode(errors="replace")
        self._is_open = True
        for work in (self._write_jobs, self._answer_questions, self._fold):
            target, name = partial(self._watched, work), f"store{work.__name__}"
            self._threads.append(Thread(target=target, name=name, daemon=True))
            self._threads[-1].start()
        return found

    def _open_file(self, wall_ms: int, own: AuthorKey | None) -> StoredState:
        database.create(self.path)
        self._writing = writing = database.connect(self.path)
        try:
            database.prepare(writing, self.path)
            repair.check_file(writing, self.path)
            trim_members(writing)
            next_n = startup.first_free(writing)
            found = startup.read_state(writing, wall_ms, next_n - 1, own)
            self._tables = LogTables(writing, next_n, own)
            self._opened = self._inodes()
            self._indexed = database.get_mark(writing, "words")
            name = database.get_mark(writing, "salvage")
            if name and self.path.with_name(name).exists():
                return replace(found, salvage_from=self.path.with_name(name))
            return found
        except Exception as problem:
            writing.close()
            if isinstance(problem, (sqlite3.Error, StoreError, OSError)):
                raise to_store_error(problem, self.path) from problem
            # all of it was once written by us: what makes no sense has changed since
            raise database.corruption_error(self.path, repr(problem)) from problem

    def _watched(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as problem:
            self.failure = repr(problem)
            self._broke(problem)

    def close(self) -> None:
        """Answer all that was asked, fold the WAL in, end the threads; blocks."""
        with self._open_lock:
            if not self._is_open:
                return
            self._is_open = False
            self._jobs.put(None)
            self._questions.put(None)
            self._folds.put(False)
        for thread in self._threads:
            thread.join()
        with suppress(sqlite3.Error):  # the WAL holds all that was acknowledged
            startup.note_numbers(self._writing, self._tables.next_n - 1)
            self._checkpoint()
        for connection in (self.reader.database, self._folding, self._writing):
            connection.close()
        self._files.close()

    # --- writing: ``done`` is called on the writing thread ------------------------

    def persist(self, request: events.Persist, done: Done[events.Persisted]) -> None:
        """
        Write *batch*, whole or not at all.

        *done* is told, in the order of the batches, its place once it is committed
        (and fsynced, if it was said here), or why nothing of it is on disk. When an own
        batch fails, those that chain to it fail too.
        """
        self._put(lambda: self._tables.put(request), done, request.is_local)

    def reveal(self, request: events.Reveal, done: Done[events.Revealed]) -> None:
        """Show what was dated ahead and is due by now."""
        self._put(lambda: self._tables.reveal(request), done)

    def reread(self, request: events.Reread, done: Done[events.RereadDone]) -> None:
        """Read some lines of private rooms again."""
        self._put(lambda: self._tables.reread(request), done)

    def rename(self, change: Rename) -> None:
        """Keep runs under another feed's id, before anything that follows."""

        def done(outcome: StoreError | None) -> None:
            if outcome is not None:
                self._overdue.append(change)

        self._put(lambda: self._tables.rename(change), done)

    def remember(self, facts: Sequence[Fact], done: Done[None] = ignore) -> None:
        """
        Write small facts. While very much waits for a disk that hangs they are refused
        at once: nothing waits for them.
        """

        def write() -> None:
            for fact in facts:
                write_fact(self._writing, fact)
            self._facts_since_trim += len(facts)
            if self._facts_since_trim >= TRIM_EVERY:
                self._facts_since_trim = 0
                trim_members(self._writing)

        if self._jobs.qsize() < MAX_QUEUED_JOBS:
            self._put(write, done)
        else:
            done(StoreError(f"{self.path}: the disk hangs"))

    def trim(
        self, config: StoreConfig, wall_ms: int, done: Done[tuple[FloorRaised, ...]]
    ) -> None:
        """Remove some of what is too old or too much; none: nothing is."""

        def write() -> tuple[FloorRaised, ...]:
            retention = self._tables.retention
            if floors := retention.trim(config, wall_ms):  # perhaps the newest, too
                set_mark(self._writing, "n", self._tables.next_n - 1)
            self.local_bytes_today = retention.daily_bytes.get(
                (None, wall_ms // DAY_MS), 0
            )
            self._tables.written_bytes += ROW_BYTES * retention.removed
            return floors

        self._written_before = self._tables.written_bytes
        self._put(write, done)

    def end_salvage(self) -> None:
        """All that is left of the damaged file is on disk here."""
        self._put(lambda: set_mark(self._writing, "salvage", 0))

    def _put(
        self,
        work: Callable[[], Found],
        done: Done[Found] = ignore,
        own: bool = False,
        reads: bool = False,
    ) -> None:
        with self._open_lock:
            if self._is_open:
                (self._questions if reads else self._jobs).put(Job(work, done, own))
                return
        done(StoreError(f"{self.path} is closed: the node is stopping"))

    # --- the writing thread -------------------------------------------------------

    def _write_jobs(self) -> None:
        """Write all that comes, until None does."""
        waiting: list[Job | None] = []
        enough = _around(INDEX_STEP)
        while None not in waiting:
            waiting = self._waiting()
            if jobs := [job for job in waiting if job is not None]:
                self._write(jobs)
            elif not waiting and self.failure:
                probe = partial(set_mark, self._writing, "probe", os.urandom(4096))
                self._write([Job(probe, ignore, own=True)])
            try:
                if not self.failure and self._unindexed >= (enough if waiting else 1):
                    enough = _around(INDEX_STEP)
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
            patience = BREATH_SECONDS if self._unindexed >= INDEX_STEP else REST_SECONDS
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
                self._writing.rollback()
            self._tables.roll_back()
            if isinstance(problem, sqlite3.Error):
                self._failed(problem)
            if len(jobs) > 1:
                for job in jobs:
                    self._write([job])
                return
            outcomes = [to_store_error(problem, self.path)]
        for job, outcome in zip(jobs, outcomes, strict=True):
            job.done(outcome)

    def _commit(self, jobs: Sequence[Job]) -> list[Any]:
        if self._inodes() != self._opened:
            self.failure = database.DELETED.format(self.path)
            raise StoreError(self.failure)
        if self._has_disk_failed:
            # After a failed fsync the kernel may take pages for written that are not; a
            # later fsync would succeed over that hole. So all the WAL is copied first.
            if not self._checkpoint():
                raise StoreError(f"{self.path} is locked by another program")
            self._has_disk_failed = False
        before = self._tables.written_bytes
        self._sync_fully(any(job.own for job in jobs))
        self._writing.execute("BEGIN IMMEDIATE")
        for change in self._overdue:
            self._tables.rename(change)
        outcomes = [job.work() for job in jobs]
        self._writing.execute("COMMIT")  # and fsync, if any of it is our own
        self._tables.commit()
        self._overdue.clear()
        self._until_fold -= COMMIT_BYTES + self._tables.written_bytes - before
        if self.failure and _has_room(self.path):
            self.failure = ""
        return outcomes

    def _inodes(self) -> tuple[int, int]:
        return stat(self.path, "").st_ino, stat(self.path, "-wal").st_ino

    def _sync_fully(self, full: bool) -> None:
        """From now on fsync each commit, or (*full* False) only checkpoints."""
        if full is not self._is_full_sync:
            level = "FULL" if full else "NORMAL"
            self._writing.execute(f"PRAGMA synchronous = {level}")
            self._is_full_sync = full

    def _failed(self, problem: sqlite3.Error) -> None:
        self.failure = str(to_store_error(problem, self.path))
        if error_code(problem) == sqlite3.SQLITE_IOERR:
            self._has_disk_failed = True
        elif error_code(problem) == sqlite3.SQLITE_CORRUPT:
            self._note_damage()

    def _note_damage(self) -> None:
        """The parts of the file don't fit together: the next start moves it aside."""
        with suppress(sqlite3.Error):
            set_mark(self._writing, "damaged", 1)

    @property
    def _unindexed(self) -> int:
        """About how many entries wait for the index of words."""
        return 0 if self._indexed is None else self._tables.next_n - 1 - self._indexed

    def _index_words(self) -> None:
        self._sync_fully(False)
        try:
            last = update_index(self._writing, self._indexed or 0)
            self._indexed = last or self._tables.next_n - 1
            self._until_fold -= INDEX_BYTES
        except sqlite3.Error as problem:
            if error_code(problem) in database.SENTENCES:
                raise  # it is the disk, not the index
            self._indexed = None  # what is said can be kept without it
            self._note_damage()

    def _keep_wal_short(self) -> None:
        if self._until_fold <= 0:
            self._until_fold = _around(CHECKPOINT_BYTES)
            if stat(self.path, "-wal").st_size < MAX_WAL_BYTES:
                self._folds.put(True)
            else:
                self._checkpoint()

    def _fold(self) -> None:
        """Fold the WAL in beside the writing, over a connection of its own."""
        while self._folds.get():
            try:
                fetch_value(self._folding, "PRAGMA wal_checkpoint(PASSIVE)")
            except sqlite3.Error as problem:
                if error_code(problem) == sqlite3.SQLITE_IOERR:
                    self._has_disk_failed = True

    def _checkpoint(self) -> bool:
        """
        Fold all of the WAL into the database and sync that; whether it was possible.

        Raises sqlite3.Error when the disk is full or failing.
        """
        return not fetch_value(self._writing, "PRAGMA wal_checkpoint(TRUNCATE)")

    # --- reading ------------------------------------------------------------------

    def read(
        self,
        query: Callable[[Reader], Found],
        done: Callable[[Found | errors.GossipChatError], None],
    ) -> None:
        """
        Call *question* on the reading thread, then *done* there with what it found,
        or with a StoreError, or with the UsageError that it raised.
        """
        self._put(lambda: query(self.reader), done, reads=True)

    def _answer_questions(self) -> None:
        while (job := self._questions.get()) is not None:
            try:
                found = job.work()
            except UsageError as problem:
                found = problem
                clear_frames(problem.__traceback__)  # they may hold an open cursor
            except Exception as problem:  # unanswered, a face would wait for ever
                found = self._explained(problem)
            job.done(found)

    def _explained(self, problem: Exception) -> StoreError:
        """
        *problem*, met while reading, as a sentence.

        SQLite calls a file corrupt, too, when the disk does not give it back. So all
        of it is read once to see whose fault it is.
        """
        is_corrupt = error_code(problem) == sqlite3.SQLITE_CORRUPT
        if is_corrupt or isinstance(problem, StoreCorruptError):
            if self._is_readable is None:
                self._is_readable = repair.is_readable(self.path, self._files)
            if not self._is_readable:
                failing = database.SENTENCES[sqlite3.SQLITE_IOERR]
                return StoreError(failing.format(self.path))
            self._put(self._note_damage)
        if self._inodes() != self._opened:
            return StoreError(database.DELETED.format(self.path))
        return to_store_error(problem, self.path)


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
