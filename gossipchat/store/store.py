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
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Lock, Thread
from typing import TypeVar

from msgspec.structs import replace

from gossipchat.chat.events import (
    Persist,
    Persisted,
    Reread,
    RereadDone,
    Reveal,
    Revealed,
)
from gossipchat.effects import Rename
from gossipchat.errors import (
    GossipChatError,
    StoreDamaged,
    StoreError,
    StoreOutdated,
    UsageError,
)
from gossipchat.replication.events import EntriesLost, FloorRaised
from gossipchat.store import database, errors, opening, repair
from gossipchat.store.config import StoreConfig
from gossipchat.store.opening import StoredState
from gossipchat.store.reader import Reader
from gossipchat.store.tables import Fact, trim_members
from gossipchat.store.writer import Job, Writer
from gossipchat.types import AuthorKey

Found = TypeVar("Found")

MAX_WAITING = 16_384
"""Jobs behind which small facts are not put any more. Others bound themselves."""


class Store:
    """
    What is kept in the file *path*. The caller holds a lock that makes it ours alone.

    ``open`` first and ``close`` last, both from one thread.
    """

    def __init__(
        self,
        path: Path,
        broke: Callable[[BaseException], None] = lambda problem: None,
    ) -> None:
        """*broke*: is called by a thread that ends because something raised there."""
        self.path = path
        self._broke = broke
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        self._questions: SimpleQueue[Callable[[Reader], None] | None] = SimpleQueue()
        self._checkpoints: SimpleQueue[bool] = SimpleQueue()
        """True: run one; False: end the thread."""
        self._is_open = False
        self._open_lock = Lock()
        self._written_before = 0
        self._is_readable: bool | None = None
        """Whether the disk gives back the whole file; None: there was no doubt yet."""
        self._files = ExitStack()
        self._threads: list[Thread] = []

    @property
    def ok(self) -> bool:
        """Open, and the last attempt to write worked."""
        return self._is_open and self._writer.ok

    @property
    def failure(self) -> str:
        """Why the last attempt to write failed, for people; empty: it worked."""
        return self._writer.failure

    @property
    def grown_bytes(self) -> int:
        """About what was written since the last ``trim``."""
        return self._writer.tables.written_bytes - self._written_before

    @property
    def said_today(self) -> int:
        """Bytes that were said here today (UTC), as of the last ``trim``."""
        return self._writer.said_today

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
            unread = not errors.is_readable(self.path, files)
        try:
            found = self._open_file(wall_ms, own)
        except StoreDamaged as problem:
            is_old = isinstance(problem, StoreOutdated)
            aside = repair.set_aside(self.path, wall_ms, "old" if is_old else "damaged")
            found = self._open_file(wall_ms, own)
            found = replace(found, aside=aside, is_unread=unread, is_old=is_old)
        self._is_open = True
        threads = {
            "write": self._writer.run,
            "read": self._answer_questions,
            "checkpoint": self._run_checkpoints,
        }
        for name, work in threads.items():
            target = partial(self._watched, work)
            thread = Thread(target=target, name=f"store-{name}", daemon=True)
            thread.start()
            self._threads.append(thread)
        return found

    def _open_file(self, wall_ms: int, own: AuthorKey | None) -> StoredState:
        database.create(self.path)
        connection = None
        try:
            connection = database.open_writing(self.path)
            repair.check_file(connection, self.path)
            trim_members(connection)
            next_n = opening.first_free(connection)
            found = opening.read_state(connection, wall_ms, next_n - 1, own)
            fold = partial(self._checkpoints.put, True)
            self._writer = Writer(connection, self.path, next_n, own, self._jobs, fold)
            self._reading = database.open_reading(self.path)
            self._checkpointing = database.open_checkpointing(self.path)
            damaged = repair.damaged_file(connection, self.path)
            return replace(found, salvage_from=damaged)
        except Exception as problem:
            if connection is not None:
                connection.close()
            raise errors.unreadable(problem, self.path) from problem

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
            self._checkpoints.put(False)
        for thread in self._threads:
            thread.join()
        writer = self._writer
        try:
            opening.note_clean_end(writer.database, writer.tables.next_n)
            writer.checkpoint()
        except sqlite3.Error as problem:  # the WAL holds all that was acknowledged
            writer.failure = str(errors.explained(problem, self.path))
        for connection in (self._reading, self._checkpointing, writer.database):
            connection.close()
        self._files.close()

    # --- writing: ``done`` is called on the writing thread ------------------------

    def persist(
        self, batch: Persist, done: Callable[[Persisted | StoreError], None]
    ) -> None:
        """
        Write *batch*, whole or not at all.

        *done* is told, in the order of the batches, its place once it is committed
        (and fsynced, if it was said here), or why nothing of it is on disk. When an own
        batch fails, those that chain to it fail too.
        """
        self._put(lambda writer: writer.tables.put(batch), done, batch.own)

    def reveal(
        self, asked: Reveal, done: Callable[[Revealed | StoreError], None]
    ) -> None:
        """Show what was dated ahead and is due by now."""
        self._put(lambda writer: writer.tables.reveal(asked), done)

    def reread(
        self, asked: Reread, done: Callable[[RereadDone | StoreError], None]
    ) -> None:
        """Read some lines of private rooms again."""
        self._put(lambda writer: writer.tables.reread(asked), done)

    def rename(self, change: Rename) -> None:
        """Keep runs under another feed's id, before anything that follows."""
        self._put(lambda writer: writer.rename(change))

    def remember(
        self,
        facts: Sequence[Fact],
        done: Callable[[StoreError | None], None] = lambda outcome: None,
    ) -> None:
        """
        Write small facts. While very much waits for a disk that hangs they are refused
        at once: nothing waits for them.
        """
        if self._jobs.qsize() >= MAX_WAITING:
            done(StoreError(f"{self.path}: the disk hangs"))
            return
        self._put(lambda writer: writer.remember(facts), done)

    def trim(
        self,
        config: StoreConfig,
        wall_ms: int,
        done: Callable[[tuple[FloorRaised, ...] | StoreError], None],
    ) -> None:
        """Remove some of what is too old or too much; none: nothing is."""
        self._written_before = self._writer.tables.written_bytes
        self._put(lambda writer: writer.trim(config, wall_ms), done)

    def give_up(
        self,
        run: repair.DamagedRun,
        done: Callable[[EntriesLost | StoreError | None], None],
    ) -> None:
        """Delete the bytes of a damaged run; what is shown of it stays."""
        self._put(lambda writer: writer.give_up(run), done)

    def end_salvage(self) -> None:
        """All that is left of the damaged file is on disk here."""
        self._put(lambda writer: repair.end_salvage(writer.database))

    def _put(
        self,
        write: Callable[[Writer], Found],
        done: Callable[[Found | StoreError], None] = lambda outcome: None,
        own: bool = False,
    ) -> None:
        with self._open_lock:
            if self._is_open:
                self._jobs.put(Job(write, done, own))
                return
        done(self._closed())

    def _closed(self) -> StoreError:
        return StoreError(f"{self.path} is closed: the node is stopping")

    # --- reading ------------------------------------------------------------------

    def ask(
        self,
        question: Callable[[Reader], Found],
        done: Callable[[Found | GossipChatError], None],
    ) -> None:
        """
        Call *question* on the reading thread, then *done* there with what it found,
        or with a StoreError, or with the UsageError that it raised.
        """

        def answer(reader: Reader) -> None:
            found: Found | GossipChatError
            try:
                found = question(reader)
            except UsageError as problem:
                found = problem
            except Exception as problem:  # unanswered, a face would wait for ever
                found = self._explained(problem)
            done(found)

        with self._open_lock:
            if self._is_open:
                self._questions.put(answer)
                return
        done(self._closed())

    def _answer_questions(self) -> None:
        reader = Reader(self._reading, self.path)
        while (answer := self._questions.get()) is not None:
            answer(reader)

    def _explained(self, problem: Exception) -> StoreError:
        """
        *problem*, met while reading, as a sentence.

        SQLite calls a file corrupt, too, when the disk does not give it back. So all
        of it is read once to see whose fault it is.
        """
        if errors.is_corrupt(problem):
            if self._is_readable is None:
                self._is_readable = errors.is_readable(self.path, self._files)
                if self._is_readable:
                    self._put(lambda writer: writer.note_damage())
            if not self._is_readable:
                return errors.failing(self.path)
        return errors.explained(problem, self.path)

    # --- checkpoints ----------------------------------------------------------------

    def _run_checkpoints(self) -> None:
        while self._checkpoints.get():
            try:
                self._checkpointing.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
            except sqlite3.Error as problem:
                self._writer.note_failure(problem)
