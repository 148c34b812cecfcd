"""
The store: all that a node keeps, in one SQLite file.

Three threads work on it. One writes (``writer``), one answers questions (``reader``),
one folds SQLite's write-ahead log into the file. The reactor's thread only ever puts
something into a queue. Answers come on the store's threads, so they should be handed
on there, not worked on.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Lock, Thread
from traceback import clear_frames
from typing import TypeVar

from msgspec.structs import replace

from gossipchat import errors
from gossipchat.chat import events
from gossipchat.effects import Rename
from gossipchat.errors import StoreDamaged, StoreError, UsageError
from gossipchat.replication.events import FloorRaised
from gossipchat.store import database, opening, repair
from gossipchat.store.config import StoreConfig
from gossipchat.store.opening import StoredState
from gossipchat.store.reader import Reader
from gossipchat.store.retention import DAY_MS
from gossipchat.store.tables import ROW_BYTES, Fact, LogTables, remember, trim_members
from gossipchat.store.writer import Job, Writer
from gossipchat.types import AuthorKey

Found = TypeVar("Found")
Done = Callable[[Found | StoreError], None]

MAX_WAITING = 16_384
"""Jobs behind which small facts are not put any more. Others bound themselves."""

TRIM_EVERY = 1000
"""Facts about members between two trims of their table."""


def ignore(outcome: object) -> None:
    """For what nobody waits for."""


class Store:
    """
    What is kept in the file *path*. The caller holds a lock that makes it ours alone.

    ``open`` first and ``close`` last, both from one thread.
    """

    def __init__(
        self, path: Path, broke: Callable[[BaseException], None] = ignore
    ) -> None:
        """*broke*: is called by a thread that ends because something raised there."""
        self.path = path
        self.said_today = 0
        """Bytes that were said here today (UTC), as of the last ``trim``."""
        self._broke = broke
        self._questions: SimpleQueue[Job | None] = SimpleQueue()
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._is_open = False
        self._open_lock = Lock()
        self._written_before = 0
        self._facts_since_trim = 0
        self._is_readable: bool | None = None
        """Whether the disk gives back the whole file; None: there was no doubt yet."""
        self._files = ExitStack()
        self._threads: list[Thread] = []

    @property
    def ok(self) -> bool:
        """Open, and the last attempt to write worked."""
        return self._is_open and not self.failure

    @property
    def failure(self) -> str:
        """Why the last attempt to write failed, for people; empty: it worked."""
        return self._writer.failure

    @property
    def grown_bytes(self) -> int:
        """About what was written since the last ``trim``."""
        return self._tables.written_bytes - self._written_before

    def open(
        self, wall_ms: int | None = None, own: AuthorKey | None = None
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
                found = self._open_file(wall_ms, own)
            except StoreDamaged as problem:
                old = isinstance(problem, errors.StoreOutdated)
                why = "old" if old else "damaged"
                aside = repair.set_aside(self.path, wall_ms, why)
                found = self._open_file(wall_ms, own)
                found = replace(found, aside=aside, is_unread=unread, is_old=old)
            self._reader = Reader(database.connect(self.path, "ro"), self.path)
            self._folding = database.connect(self.path)
        except (sqlite3.Error, OSError) as problem:
            raise database.explained(problem, self.path) from problem
        # damaged texts are read as far as that goes
        self._reader.database.text_factory = lambda text: text.decode(errors="replace")
        self._is_open = True
        threads = {
            "write": self._writer.run,
            "read": self._answer_questions,
            "checkpoint": lambda: self._writer.fold(self._folding),
        }
        for name, work in threads.items():
            target = partial(self._watched, work)
            thread = Thread(target=target, name=f"store-{name}", daemon=True)
            thread.start()
            self._threads.append(thread)
        return found

    def _open_file(self, wall_ms: int, own: AuthorKey | None) -> StoredState:
        database.create(self.path)
        self._writing = writing = database.connect(self.path)
        try:
            database.prepare(writing, self.path)
            repair.check_file(writing, self.path)
            trim_members(writing)
            next_n = opening.first_free(writing)
            found = opening.read_state(writing, wall_ms, next_n - 1, own)
            self._tables = LogTables(writing, next_n, own)
            self._writer = Writer(self._tables, self.path, self._jobs)
            name = database.mark(writing, "salvage")
            if name and self.path.with_name(name).exists():
                return replace(found, salvage_from=self.path.with_name(name))
            return found
        except Exception as problem:
            writing.close()
            if isinstance(problem, (sqlite3.Error, StoreError, OSError)):
                raise database.explained(problem, self.path) from problem
            # all of it was once written by us: what makes no sense has changed since
            raise database.damaged(self.path, repr(problem)) from problem

    def _watched(self, work: Callable[[], None]) -> None:
        try:
            work()
        except BaseException as problem:
            self._writer.failure = repr(problem)
            self._broke(problem)

    def close(self) -> None:
        """Answer all that was asked, fold the WAL in, end the threads; blocks."""
        with self._open_lock:
            if not self._is_open:
                return
            self._is_open = False
            self._jobs.put(None)
            self._questions.put(None)
            self._writer.folds.put(False)
        for thread in self._threads:
            thread.join()
        with suppress(sqlite3.Error):  # the WAL holds all that was acknowledged
            opening.note_numbers(self._writing, self._tables.next_n - 1)
            self._writer.checkpoint()
        for connection in (self._reader.database, self._folding, self._writing):
            connection.close()
        self._files.close()

    # --- writing: ``done`` is called on the writing thread ------------------------

    def persist(self, batch: events.Persist, done: Done[events.Persisted]) -> None:
        """
        Write *batch*, whole or not at all.

        *done* is told, in the order of the batches, its place once it is committed
        (and fsynced, if it was said here), or why nothing of it is on disk. When an own
        batch fails, those that chain to it fail too.
        """
        self._put(lambda: self._tables.put(batch), done, batch.own)

    def reveal(self, asked: events.Reveal, done: Done[events.Revealed]) -> None:
        """Show what was dated ahead and is due by now."""
        self._put(lambda: self._tables.reveal(asked), done)

    def reread(self, asked: events.Reread, done: Done[events.RereadDone]) -> None:
        """Read some lines of private rooms again."""
        self._put(lambda: self._tables.reread(asked), done)

    def rename(self, change: Rename) -> None:
        """Keep runs under another feed's id, before anything that follows."""
        self._put(lambda: self._writer.rename(change))

    def remember(self, facts: Sequence[Fact], done: Done[None] = ignore) -> None:
        """
        Write small facts. While very much waits for a disk that hangs they are refused
        at once: nothing waits for them.
        """

        def write() -> None:
            for fact in facts:
                remember(self._writing, fact)
            self._facts_since_trim += len(facts)
            if self._facts_since_trim >= TRIM_EVERY:
                self._facts_since_trim = 0
                trim_members(self._writing)

        if self._jobs.qsize() < MAX_WAITING:
            self._put(write, done)
        else:
            done(StoreError(f"{self.path}: the disk hangs"))

    def trim(
        self, config: StoreConfig, wall_ms: int, done: Done[tuple[FloorRaised, ...]]
    ) -> None:
        """Remove some of what is too old or too much; none: nothing is."""

        def write() -> tuple[FloorRaised, ...]:
            retention = self._tables.retention
            floors = retention.trim(config, wall_ms)
            self.said_today = retention.said.get((None, wall_ms // DAY_MS), 0)
            self._tables.written_bytes += ROW_BYTES * retention.removed
            return floors

        self._written_before = self._tables.written_bytes
        self._put(write, done)

    def end_salvage(self) -> None:
        """All that is left of the damaged file is on disk here."""
        self._put(lambda: database.set_mark(self._writing, "salvage", 0))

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

    # --- reading ------------------------------------------------------------------

    def ask(
        self,
        question: Callable[[Reader], Found],
        done: Callable[[Found | errors.GossipChatError], None],
    ) -> None:
        """
        Call *question* on the reading thread, then *done* there with what it found,
        or with a StoreError, or with the UsageError that it raised.
        """
        self._put(lambda: question(self._reader), done, reads=True)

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
        is_corrupt = database.error_code(problem) == sqlite3.SQLITE_CORRUPT
        if is_corrupt or isinstance(problem, StoreDamaged):
            if self._is_readable is None:
                self._is_readable = repair.is_readable(self.path, self._files)
            if not self._is_readable:
                failing = database.SENTENCES[sqlite3.SQLITE_IOERR]
                return StoreError(failing.format(self.path))
            self._put(self._writer.note_damage)
        return database.explained(problem, self.path)
