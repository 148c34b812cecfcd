"""Tests for the database's writer: atomicity, ordering, group commit and failures."""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from queue import SimpleQueue
from threading import Event

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, StorageError
from gossipchat.base.system.database_errors import to_storage_error
from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.protocol.core.events import (
    JudgeActions,
    News,
    Persist,
    Persisted,
    Revealed,
)
from gossipchat.chat.storage.messages.amendments import read_message
from gossipchat.chat.storage.messages.conversations import summarize_conversations
from gossipchat.chat.storage.storage import MAX_IDLE_BACKLOG, MAX_QUEUED_JOBS, Storage
from gossipchat.chat.storage.writing import revisions
from gossipchat.chat.storage.writing.batch_writer import write_batches
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.storage.writing.wal import MAX_WAL_BYTES
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.feed import Segment
from testbed.databases import memory_database
from tests.unit.chat.storage.builders import (
    BOB,
    DUE,
    TIMEOUT,
    WALL,
    BlockingStorage,
    call_and_wait,
    make_author,
    make_entry,
    persist_request,
    persist_request_with,
    wait_until,
)


def next_request(storage: BlockingStorage, *, is_local: bool = True) -> Persist:
    """Build a request to persist Ann's next message."""
    return persist_request(storage.ann.compose([make_entry()]), is_local=is_local)


@contextmanager
def writer_blocked(storage: BlockingStorage) -> Iterator[None]:
    """
    Block the writer thread, so that the jobs queued meanwhile share a transaction.
    """
    blocked = Event()
    released = Event()

    def block(result: StorageError | None) -> None:
        blocked.set()
        released.wait(TIMEOUT)

    storage.raw.remember((), block)
    assert blocked.wait(TIMEOUT)
    yield
    released.set()


def sqlite_error(code: int) -> sqlite3.Error:
    error = sqlite3.DatabaseError("failed")
    error.sqlite_errorcode = code
    return error


def without_news(result: object) -> Persisted:
    assert isinstance(result, Persisted)
    return replace(result, news=News())


def test_batches_are_numbered_in_arrival_order_and_stored_once(
    storage: BlockingStorage,
) -> None:
    """A duplicate batch still consumes arrival numbers, whichever request it is in."""
    batches = [storage.ann.compose([make_entry(str(index))] * 2) for index in range(4)]

    results = [
        storage.put(batches[3], batches[3]),
        storage.put(batches[1], batches[3], batches[0]),
        storage.put(batches[2], batches[0]),
    ]

    assert list(map(without_news, results)) == [
        Persisted(number=1, first_n=first_n, already_stored=(1,), late=frozenset(late))
        for first_n, late in ((1, ()), (5, (5, 6, 9, 10)), (11, (11, 12)))
    ]
    assert storage.texts() == list("33110022")
    assert [message.n for message in storage.messages()] == [1, 2, 5, 6, 9, 10, 11, 12]
    assert storage.reader.batches(storage.ann.feed, 1, 8, max_bytes=10**6) == batches
    assert storage.restart().last_n == 14
    assert storage.put(batches[0]).first_n == 15


def test_batch_that_overlaps_different_stored_batches_is_rejected(
    storage: BlockingStorage,
) -> None:
    """This happens if a cloned author forks its feed and the caller has not noticed."""
    storage.write("1")
    storage.write("2")
    clone = make_author()

    with pytest.raises(StorageError, match="another branch"):
        storage.write("x", "y", "z", by=clone)

    assert storage.texts() == ["1", "2"]


def test_local_batch_is_rejected_if_its_predecessor_was_not_stored(
    storage: BlockingStorage,
) -> None:
    storage.write("1", is_local=True)
    lost = storage.ann.compose([make_entry("lost")])

    with pytest.raises(StorageError, match="previous message"):
        storage.write("2", is_local=True)

    storage.ann.roll_back(lost)
    storage.write("retried", is_local=True)
    assert storage.texts() == ["1", "retried"]


def test_queued_requests_are_committed_in_one_transaction(
    storage: BlockingStorage,
) -> None:
    visible_counts: SimpleQueue[int] = SimpleQueue()

    with writer_blocked(storage):
        for _ in range(5):
            storage.raw.persist(
                next_request(storage),
                lambda _: visible_counts.put(len(storage.messages())),
            )

    assert [visible_counts.get(timeout=TIMEOUT) for _ in range(5)] == [5] * 5


def test_metadata_writes_are_rejected_when_the_write_queue_is_full(
    storage: BlockingStorage,
) -> None:
    """
    With a hung disk, membership changes would otherwise exhaust the node's memory.
    """
    results: list[StorageError | None] = []

    with writer_blocked(storage):
        for _ in range(MAX_QUEUED_JOBS + 5):
            storage.raw.remember((), results.append)

        assert [type(result) for result in results] == [StorageError] * 5


@pytest.mark.parametrize(
    "invalid_field",
    [{"wall_ms": 2**63}, {"body": Say(text="\udcff")}, {"sender": None}],
)
def test_invalid_request_does_not_fail_others_in_the_same_transaction(
    storage: BlockingStorage, invalid_field: dict[str, object]
) -> None:
    bobs_batch = make_author(BOB).compose([make_entry()])
    requests = [
        next_request(storage),
        persist_request_with(bobs_batch, **invalid_field),
        next_request(storage),
    ]
    results: list[object] = []

    with writer_blocked(storage):
        for request in requests:
            storage.raw.persist(request, results.append)
    storage.flush()

    first, invalid, second = results
    assert without_news(first) == Persisted(number=1, first_n=1)
    assert isinstance(invalid, StorageError)
    assert without_news(second) == Persisted(number=1, first_n=2)
    assert storage.raw.ok


@pytest.mark.full
def test_store_recovers_from_a_locked_database_and_retries_a_failed_feed_rename(
    storage: BlockingStorage,
) -> None:
    """The caller never repeats a rename, so storage has to retry it."""
    batch = storage.write("0", by=make_author(BOB))
    branch = make_author(BOB, epoch=8).feed
    rename = Rename(old=batch.feed, new=branch, part=Segment.of(batch))

    with closing(sqlite3.connect(storage.path)) as other_program:
        other_program.execute("BEGIN IMMEDIATE")
        storage.raw.rename(rename)
        with pytest.raises(StorageError, match="locked by another program"):
            storage.write("1", by=make_author(), is_local=True)
        assert not storage.raw.ok

    storage.write("1", is_local=True)
    assert storage.raw.ok
    assert storage.messages()[0].id.feed == branch


def test_close_completes_queued_jobs_in_order_and_rejects_later_ones(
    storage: BlockingStorage,
) -> None:
    results: list[object] = []
    for index in range(200):
        storage.raw.persist(
            next_request(storage, is_local=index % 3 == 0), results.append
        )

    storage.raw.close()

    assert list(map(without_news, results)) == [
        Persisted(number=1, first_n=n) for n in range(1, 201)
    ]
    # The final checkpoint has removed the WAL.
    assert not Path(f"{storage.path}-wal").exists()
    for late_call in (storage.put, storage.remember, lambda: storage.search("word")):
        with pytest.raises(StorageError, match="closed"):
            late_call()
    assert not storage.raw.ok


@pytest.mark.promise("disks")
@pytest.mark.parametrize("file_name", ["chat.db", "chat.db-wal"])
def test_writes_fail_while_the_database_or_wal_is_missing(
    storage: BlockingStorage, file_name: str
) -> None:
    """Writes to a deleted file would succeed, and then be lost when the node exits."""
    original = storage.path.with_name(file_name)
    moved = original.rename(storage.path.with_name("elsewhere"))

    with pytest.raises(StorageError, match="deleted or moved"):
        storage.write("while missing")
    assert "deleted or moved" in storage.raw.transactions.failure
    # A failing query is also attributed to the missing file.
    with pytest.raises(StorageError, match="deleted or moved"):
        storage.fetch_value("SELECT * FROM no_such_table")

    moved.rename(original)
    storage.write("after restoring")
    assert storage.raw.ok


@pytest.mark.parametrize(
    ("number", "message"),
    [
        (errno.ENOSPC, "is full: free some space"),
        (errno.EDQUOT, "is full: free some space"),
        (errno.EROFS, f"is not writable ({os.strerror(errno.EROFS)})"),
    ],
)
def test_error_from_the_operating_system_is_explained(
    tmp_path: Path, number: int, message: str
) -> None:
    exc = OSError(number, os.strerror(number))

    assert message in str(to_storage_error(exc, tmp_path / "chat.db"))


def test_io_error_is_not_blamed_on_a_full_disk_if_the_free_space_is_unknown(
    tmp_path: Path,
) -> None:
    error = to_storage_error(
        sqlite_error(sqlite3.SQLITE_IOERR), tmp_path / "gone" / "db"
    )

    assert "is failing" in str(error)


def test_failed_step_of_retention_reports_its_error(storage: BlockingStorage) -> None:
    storage.path.rename(storage.path.with_name("elsewhere"))

    with pytest.raises(StorageError, match="deleted or moved"):
        call_and_wait(storage.raw.trimmer.trim, WALL)


def fail_a_write(storage: BlockingStorage, code: int) -> None:
    def fail(database: sqlite3.Connection) -> None:
        raise sqlite_error(code)

    with pytest.raises(StorageError):
        call_and_wait(storage.raw.write, fail)


def test_corruption_found_by_a_write_causes_a_rebuild_at_the_next_startup(
    storage: BlockingStorage,
) -> None:
    fail_a_write(storage, sqlite3.SQLITE_CORRUPT)

    assert "restart the node" in storage.raw.transactions.corruption
    assert storage.restart().salvage_from is not None


def test_unreadable_row_found_by_a_write_causes_a_rebuild_at_the_next_startup(
    storage: BlockingStorage,
) -> None:
    def read_row(database: sqlite3.Connection) -> None:
        raise DecodeError("actions.message", 1, "a valid message")

    with pytest.raises(StorageError, match=r"actions\.message"):
        call_and_wait(storage.raw.write, read_row)

    assert "restart the node" in storage.raw.transactions.corruption
    assert storage.restart().salvage_from is not None


def test_nothing_is_written_after_an_io_error_until_the_wal_has_been_emptied(
    storage: BlockingStorage,
) -> None:
    """The WAL may have a hole, and another program's snapshot prevents emptying it."""
    storage.write("before")
    call_and_wait(
        storage.raw.write, lambda db: db.execute("PRAGMA busy_timeout = 0").close()
    )

    with closing(sqlite3.connect(storage.path)) as other_program:
        other_program.execute("BEGIN")
        other_program.execute("SELECT * FROM entries").fetchall()
        fail_a_write(storage, sqlite3.SQLITE_IOERR)
        with pytest.raises(StorageError, match="locked by another program"):
            storage.write("refused", by=make_author(BOB))
    storage.write("after")

    assert storage.texts() == ["before", "after"]


def test_error_in_background_work_is_reported_and_the_writer_keeps_running(
    storage: BlockingStorage,
) -> None:
    """Another program takes the lock between a write and the indexing of its texts."""
    call_and_wait(
        storage.raw.write, lambda db: db.execute("PRAGMA busy_timeout = 0").close()
    )
    batch = storage.ann.compose([make_entry()] * (MAX_IDLE_BACKLOG + 1))

    with closing(
        sqlite3.connect(storage.path, check_same_thread=False)
    ) as other_program:

        def take_lock(result: object) -> None:
            other_program.execute("BEGIN IMMEDIATE")

        storage.raw.persist(persist_request(batch), take_lock)
        wait_until(lambda: storage.raw.transactions.failure)
        assert "locked by another program" in storage.raw.transactions.failure
        assert not storage.raw.transactions.corruption
    storage.write("after")

    assert storage.raw.ok


@pytest.mark.full
def test_store_notices_that_the_disk_has_recovered_without_anything_to_write(
    storage: BlockingStorage,
) -> None:
    states: SimpleQueue[bool] = SimpleQueue()

    def fail(database: sqlite3.Connection) -> None:
        raise sqlite_error(sqlite3.SQLITE_FULL)

    storage.raw.write(fail, lambda result: states.put(storage.raw.ok))

    assert not states.get(timeout=TIMEOUT)
    wait_until(lambda: storage.raw.ok)


def test_judging_a_corrupt_action_fails_with_the_name_of_its_column() -> None:
    batch = make_author().compose([make_entry(kind="archive")])
    judge = JudgeActions(
        admins=None,
        is_discarded=lambda id: False,
        is_cut_off=lambda id: False,
        wall_ms=WALL,
    )
    with closing(memory_database()) as database:
        tables = LogTables(database, 1, None)
        write_batches(tables, persist_request(batch))
        database.execute("UPDATE actions SET message = x'00'")

        with pytest.raises(DecodeError, match=r"actions\.message"):
            revisions.execute(tables, judge)


@pytest.mark.full
def test_wal_is_checkpointed_during_continuous_writes(storage: BlockingStorage) -> None:
    texts = ["x" * 8000] * 16
    for _ in range(240):
        storage.write(*texts)

    half_of_the_data = 120 * 16 * 8000
    wait_until(lambda: storage.path.stat().st_size > half_of_the_data)
    assert Path(f"{storage.path}-wal").stat().st_size < MAX_WAL_BYTES * 1.2


@pytest.mark.parametrize("thread", ["writer", "reader"])
def test_crash_of_a_storage_thread_is_reported(tmp_path: Path, thread: str) -> None:
    """
    After an unreported crash, callers would wait forever on a healthy-looking node.
    """
    crashes: SimpleQueue[BaseException] = SimpleQueue()
    storage = Storage(tmp_path / "chat.db", on_crash=crashes.put)
    storage.open()

    def broken_callback(result: object) -> None:
        raise ZeroDivisionError

    if thread == "writer":
        storage.remember((), broken_callback)
    else:
        storage.read(lambda reader: None, broken_callback)

    assert isinstance(crashes.get(timeout=TIMEOUT), ZeroDivisionError)
    assert not storage.ok
    storage.close()


def test_withheld_message_is_revealed_once_with_a_new_arrival_number(
    storage: BlockingStorage,
) -> None:
    """
    Until it is revealed, the message is replicated but creates no room.
    """
    withheld_id = EntryId(*storage.ann.feed, 2)
    batch = storage.ann.compose(
        [make_entry("now", order_key=1), make_entry("later", room="#other")]
    )
    storage.persist(persist_request_with(batch, is_withheld=True))

    state = storage.restart()
    assert state.has_due_messages
    assert len(summarize_conversations(storage.reader, scope=None)) == 1
    assert read_message(storage.reader, withheld_id) is None
    assert storage.reader.batches(batch.feed, 1, 2, max_bytes=10**6) == [batch]

    revealed = storage.reveal(DUE)
    assert revealed == Revealed(messages=(storage.message(withheld_id),))
    assert storage.reveal(DUE) == Revealed(messages=())

    messages = storage.messages()
    assert [(message.n, message.text) for message in messages] == [
        (1, "now"),
        (3, "later"),
    ]
