"""
Persist a node's messages and members in one SQLite database.

Two threads use the database: a writer and a reader. The reactor thread only queues
jobs. Completion callbacks run on the storage threads, so they should do nothing but
pass the result on to the reactor.

The writer takes all queued jobs and commits them together (see ``transactions``).
Between transactions, it does background work (see ``maintenance`` and ``wal``).
"""

import os
import sqlite3
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from traceback import clear_frames
from typing import TypeVar

from msgspec.structs import replace

from gossipchat.base.errors import (
    DecodeError,
    GossipChatError,
    PositionError,
    RefusedError,
    StorageCorruptError,
    StorageError,
    UsageError,
)
from gossipchat.base.system.database_errors import (
    DELETED_MESSAGE,
    ERROR_MESSAGES,
    error_code,
    to_storage_error,
)
from gossipchat.base.types import AuthorKey
from gossipchat.chat.protocol.core import events
from gossipchat.chat.storage import repair, revocations, startup
from gossipchat.chat.storage.decoders import prepare_decoding
from gossipchat.chat.storage.engine import database, reserve
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.log import local_feed
from gossipchat.chat.storage.messages.originals import Keys
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.search import INDEX_STEP
from gossipchat.chat.storage.opening import OpenedDatabase, open_or_replace
from gossipchat.chat.storage.private_rooms.room_records import RoomRecords
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.batch_writer import rename_feed, write_request
from gossipchat.chat.storage.writing.bookkeeping import WAL_BYTES_PER_ROW
from gossipchat.chat.storage.writing.facts import (
    MAX_MEMBER_BYTES,
    Fact,
    trim_members,
    write_fact,
)
from gossipchat.chat.storage.writing.maintenance import Indexer, Scrubber, Trimmer
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.storage.writing.transactions import (
    Callback,
    StorageJob,
    Transactions,
    ignore_result,
)
from gossipchat.chat.storage.writing.wal import WriteAheadLog
from gossipchat.cluster.effects import Rename

T = TypeVar("T")

MAX_QUEUED_JOBS = 16_384
"""Length of the write queue at which ``remember`` starts to reject facts. The callers
that queue other kinds of job limit those themselves."""

MAX_JOBS_PER_COMMIT = 1024
"""Maximum number of jobs in one transaction, which limits how long the next job
waits."""

FACTS_PER_MEMBER_TRIM = 1000
"""Number of facts that are written between two checks of ``MAX_MEMBER_BYTES``."""

PROBE_INTERVAL = 5.0
"""Seconds between test writes after a failure, if there is nothing else to write."""

IDLE_INDEX_DELAY = 1.0
"""Seconds without a write after which the remaining entries are indexed for search."""

MAX_IDLE_BACKLOG = 100
"""Number of entries that are not worth indexing yet. A search finds them anyway, and
indexing each message by itself would cost nearly as much as storing it."""

BACKLOG_DELAY = 0.02
"""Seconds between two steps of background work while there is a large backlog."""


class Storage:
    """
    Run reads and writes on a node's database in background threads.

    Call ``open`` first and ``close`` last. The caller must hold a lock that prevents
    any other node from using the file.

    Args:
        path: The database file.
        on_crash: Called on one of the storage threads if an unexpected exception ends
            that thread.

    Attributes:
        transactions: Commits the writes, and knows why they fail.
        scrubber: Erases deleted text.
        trimmer: Enforces the retention limits.
    """

    def __init__(
        self, path: Path, on_crash: Callable[[BaseException], None] = ignore_result
    ) -> None:
        prepare_decoding()
        self.path = path
        self._on_crash = on_crash

        # None in a queue stops its thread.
        self._write_queue: SimpleQueue[StorageJob | None] = SimpleQueue()
        self._read_queue: SimpleQueue[StorageJob | None] = SimpleQueue()
        self._threads: list[Thread] = []
        self._is_open = False
        self._open_lock = Lock()
        self._open_files = ExitStack()

        self._facts_since_trim = 0
        # Only the reactor counts the queued renames, and only the writer the others.
        self._queued_renames = 0
        self._finished_renames = 0
        # The cached result of ``repair.is_readable``, or None if it was never needed.
        self._is_file_readable: bool | None = None

    @property
    def ok(self) -> bool:
        """Whether the database is open and its writes are succeeding."""
        return self._is_open and not self.transactions.failure

    # --- Opening and closing ----------------------------------------------------------

    def open(
        self,
        wall_ms: int | None = None,
        local_author: AuthorKey | None = None,
        *,
        has_run: bool = False,
    ) -> StoredState:
        """
        Create or check the database, load its state and start the threads.

        This blocks, and can be called only once. A corrupt database is moved aside and
        replaced with a new one.

        Args:
            wall_ms: The current time in milliseconds since the Unix epoch. The default
                is the system clock.
            local_author: This node's identity.
            has_run: Whether the node's other files show that it had a database.

        Raises:
            StorageError: The database cannot be used. The message says what to do.
        """
        if wall_ms is None:
            wall_ms = int(time.time() * 1000)
        reserve.release_if_needed(self.path)
        try:
            opened = open_or_replace(self.path, wall_ms, local_author, has_run=has_run)
            self._prepare_writer(opened)
            self.reader = Reader(database.connect(self.path, mode="ro"), self.path)
            self._chat_connection = database.connect(self.path, mode="ro")
        except (sqlite3.Error, OSError) as exc:
            raise to_storage_error(exc, self.path) from exc
        reserve.refill(self.path)
        # Invalid UTF-8 in one corrupt row must not make a whole page unreadable.
        for connection in (self.reader.database, self._connection):
            connection.text_factory = lambda text: text.decode(errors="replace")

        self._is_open = True
        self._start_thread("storage-writer", self._run_writer)
        self._start_thread("storage-reader", self._run_reader)
        rooms = RoomRecords(self._chat_connection, self._diagnose_read_error)
        return replace(opened.state, room_source=rooms)

    def use_keys(self, keys: Keys) -> None:
        """Provide what is needed to compare messages with their signed entries."""
        self.reader.keys = keys
        self._tables.messages.keys = keys

    def close(self) -> None:
        """Finish all queued jobs, stop the threads and checkpoint. This blocks."""
        with self._open_lock:
            if not self._is_open:
                return
            self._is_open = False
            self._write_queue.put(None)
            self._read_queue.put(None)
        for thread in self._threads:
            thread.join()
        # A failure here loses nothing, because acknowledged writes are in the WAL.
        with suppress(sqlite3.Error, OSError):
            local_feed.renew_marker(self._connection, self.path)
            startup.record_clean_shutdown(
                self._connection, self._tables.counters.last_n
            )
            self._wal.truncate()
        self.reader.database.close()
        self._chat_connection.close()
        self._connection.close()
        self._open_files.close()
        reserve.refill(self.path)

    def _prepare_writer(self, opened: OpenedDatabase) -> None:
        tables = opened.tables
        wal = WriteAheadLog(tables.database, self.path)
        self._tables = tables
        self._connection = tables.database
        self._wal = wal
        self.transactions = Transactions(tables, wal, self.path)
        self._indexer = Indexer(tables, self.transactions, wal, opened.indexed_up_to)
        self.scrubber = Scrubber(
            tables, self.transactions, wal, self._indexer, self.read
        )
        self.trimmer = Trimmer(tables, self.scrubber, self._queue_write)
        self.transactions.after_callbacks = self.scrubber.report_erasures
        if opened.has_traces:
            self.scrubber.schedule()

    def _start_thread(self, name: str, loop: Callable[[], None]) -> None:
        def run() -> None:
            try:
                loop()
            except BaseException as exc:
                self.transactions.failure = repr(exc)
                self._on_crash(exc)

        thread = Thread(target=run, name=name, daemon=True)
        self._threads.append(thread)
        thread.start()

    # --- Queueing jobs ----------------------------------------------------------------

    def persist(
        self, request: events.Persist, done: Callback[events.Persisted]
    ) -> None:
        """
        Write batches atomically.

        Requests complete in the order in which they were made. If a local batch fails,
        the later batches that chain to it fail too.
        """
        self._queue_write(partial(write_request, self._tables, request), done)

    def execute(
        self,
        request: events.StorageRequest,
        done: Callable[[events.StorageResponse], None],
    ) -> None:
        """
        Do one step of chat's background work, after the writes that are queued.

        ``done`` always receives a response, whose ``failed`` is set after an error.
        """

        def respond(result: events.StorageResponse | StorageError) -> None:
            if isinstance(result, StorageError):
                result = events.failure_of(request)
            done(result)

        self._queue_write(lambda: revisions.execute(self._tables, request), respond)

    def rename(self, change: Rename) -> None:
        """Move batches to another feed ID before any later write is applied."""

        def finish(error: StorageError | None) -> None:
            self._finished_renames += 1
            if error is not None:
                self.transactions.pending_renames.append(change)

        self._queued_renames += 1
        self._queue_write(lambda: rename_feed(self._tables, change), finish)

    def read_after_renames(
        self,
        query: Callable[[Reader], T],
        done: Callable[[T | GossipChatError], None],
    ) -> None:
        """
        Like ``read``, but wait until the renames that are queued have been applied.

        Replication uses a branch's ID at once. A read that overtook the writer would
        find nothing under that ID, as if the entries had been deleted.
        """
        if self._finished_renames == self._queued_renames:
            self.read(query, done)
        else:
            self.when_written(lambda _: self.read(query, done))

    def remember(
        self, facts: Sequence[Fact], done: Callback[None] = ignore_result
    ) -> None:
        """
        Persist small facts, such as members and counters.

        The facts are rejected immediately if the write queue is full. Callers do not
        wait for them, so a hung disk would otherwise make the queue grow without limit.
        """

        def write() -> None:
            for fact in facts:
                write_fact(self._connection, fact)
            self._tables.counters.written_bytes += WAL_BYTES_PER_ROW * len(facts)
            self._facts_since_trim += len(facts)
            if self._facts_since_trim >= FACTS_PER_MEMBER_TRIM:
                self._facts_since_trim = 0
                trim_members(self._connection, MAX_MEMBER_BYTES)

        if self._write_queue.qsize() < MAX_QUEUED_JOBS:
            self._queue_write(write, done)
        else:
            done(StorageError(f"the disk that holds {self.path} is not responding"))

    def end_recovery(self) -> None:
        """Record that a loss has been reported, and any replaced database salvaged."""
        self._queue_write(lambda: repair.end_recovery(self._connection))

    def end_restore(self) -> None:
        """Record that the node has acted on ``StoredState.is_restored``."""
        self._queue_write(lambda: set_mark(self._connection, "restored", 0))

    def find_revoked(
        self, ids: Iterable[str], device: AuthorKey | None = None
    ) -> set[str]:
        """
        Return those of some credentials' IDs that have been revoked. This blocks.

        The credentials belong to ``device``, or by default to this device. The result
        is empty if a table is corrupt, so that the node can still start.
        """
        try:
            with closing(database.connect(self.path, mode="ro")) as connection:
                if device is None:
                    return revocations.find_revoked(connection, ids)
                return revocations.find_revoked_by(connection, device, ids)
        except sqlite3.Error as exc:
            if error_code(exc) != sqlite3.SQLITE_CORRUPT:
                raise to_storage_error(exc, self.path) from exc
            self._queue_write(self.transactions.mark_corrupt)
            return set()

    def read(
        self,
        query: Callable[[Reader], T],
        done: Callable[[T | GossipChatError], None],
    ) -> None:
        """
        Run a query on the reader thread.

        Args:
            query: A function that takes a ``Reader``.
            done: Called on the reader thread with the query's result, the
                error with which it rejected the request, or a ``StorageError``.
        """
        self._queue(
            self._read_queue, StorageJob(work=lambda: query(self.reader), done=done)
        )

    def write(
        self, change: Callable[[sqlite3.Connection], T], done: Callback[T]
    ) -> None:
        """Run a small change in a transaction on the writer thread."""
        self._queue_write(lambda: change(self._connection), done)

    def try_write(self, change: Callable[[LogTables], T], done: Callback[T]) -> None:
        """
        Run a change on the writer thread, or do nothing once the database is closing.

        This takes no lock, so a thread that signals can interrupt may call it.
        """
        self._write_queue.put(StorageJob(work=partial(change, self._tables), done=done))

    def when_written(self, done: Callback[None]) -> None:
        """Call ``done`` once the writes that are queued have finished."""
        self._queue_write(lambda: None, done)

    def _queue_write(
        self, work: Callable[[], T], done: Callback[T] = ignore_result
    ) -> None:
        self._queue(self._write_queue, StorageJob(work=work, done=done))

    def _queue(self, queue: SimpleQueue[StorageJob | None], job: StorageJob) -> None:
        # The lock ensures that no job is queued behind the stop signal.
        with self._open_lock:
            if self._is_open:
                queue.put(job)
                return
        job.done(StorageError(f"{self.path} is closed: the node is stopping"))

    # --- The writer thread ------------------------------------------------------------

    def _run_writer(self) -> None:
        is_stopping = False
        while not is_stopping:
            items = self._take_queued_writes()
            is_idle = not items
            is_stopping = None in items
            jobs = [job for job in items if job is not None]
            while jobs:
                finished = self.transactions.run(jobs)
                jobs = jobs[finished:]
            if is_idle and self.transactions.failure:
                self._probe_disk()

            try:
                if not self.transactions.failure and self._indexer.is_due(
                    is_idle=is_idle
                ):
                    self._indexer.step()
                elif not self.transactions.failure:
                    self.scrubber.step()
                self._wal.checkpoint_if_due()
            except (sqlite3.Error, OSError) as exc:
                self.transactions.record_failure(exc)

    def _take_queued_writes(self) -> list[StorageJob | None]:
        """Wait for queued jobs, or return an empty list when background work is due."""
        items: list[StorageJob | None] = []
        with suppress(Empty):
            items.append(self._write_queue.get(timeout=self._idle_timeout()))
            while not self._write_queue.empty() and len(items) < MAX_JOBS_PER_COMMIT:
                items.append(self._write_queue.get_nowait())
        return items

    def _idle_timeout(self) -> float | None:
        if self.transactions.failure:
            return PROBE_INTERVAL
        if self._indexer.backlog >= INDEX_STEP or self.scrubber.is_due():
            return IDLE_INDEX_DELAY if self._wal.is_pinned else BACKLOG_DELAY
        should_index = self._indexer.backlog > MAX_IDLE_BACKLOG
        if should_index or self.scrubber.is_scheduled:
            return IDLE_INDEX_DELAY
        return None

    def _probe_disk(self) -> None:
        """Attempt a write, which clears ``failure`` if it succeeds."""
        self.transactions.run([StorageJob(work=self._write_random_page)])

    def _write_random_page(self) -> None:
        # SQLite does not touch the disk for a transaction that changes nothing.
        set_mark(self._connection, "probe", os.urandom(4096))

    # --- The reader thread ------------------------------------------------------------

    def _run_reader(self) -> None:
        while (job := self._read_queue.get()) is not None:
            try:
                result = job.work()
            except (PositionError, RefusedError, UsageError) as exc:
                result = exc
                # The traceback's frames may keep a cursor, and thus a snapshot, open.
                clear_frames(exc.__traceback__)
            except Exception as exc:
                # Every job needs a result, or its caller would hang.
                result = self._diagnose_read_error(exc)
            self._queue_repairs()
            job.done(result)

    def _queue_repairs(self) -> None:
        """Pass on what the last query has learned by comparing rows with batches."""
        verified = self.reader.verified
        damaged = self.reader.damaged
        if not verified and not damaged:
            return
        self.reader.verified = {}
        self.reader.damaged = set()
        # The next query finds the same, so nothing is lost by skipping the writes.
        if self.transactions.failure or self.transactions.corruption:
            return
        self._queue_write(partial(self._tables.messages.save_checksums, verified))
        if damaged:
            self._queue_write(partial(self._tables.messages.repair, damaged))

    def _diagnose_read_error(self, exc: Exception) -> StorageError:
        """Convert a failed query into an error that names the most likely cause."""
        is_corrupt = error_code(exc) == sqlite3.SQLITE_CORRUPT
        if is_corrupt or isinstance(exc, StorageCorruptError | DecodeError):
            # SQLite also reports corruption when the disk cannot read a page. Read the
            # whole file once to tell the two cases apart.
            if self._is_file_readable is None:
                self._is_file_readable = repair.is_readable(self.path, self._open_files)
            if not self._is_file_readable:
                template = ERROR_MESSAGES[sqlite3.SQLITE_IOERR]
                return StorageError(template.format(path=self.path))
            self._queue_write(self.transactions.mark_corrupt)
        if self.transactions.was_deleted():
            return StorageError(DELETED_MESSAGE.format(path=self.path))
        return to_storage_error(exc, self.path)
