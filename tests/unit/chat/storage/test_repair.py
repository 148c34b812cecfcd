"""Tests for detecting corruption, replacing the database and salvaging its batches."""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest

from gossipchat.base.errors import StorageCorruptError, StorageError
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.log.local_feed import MARKER_SUFFIX
from gossipchat.chat.storage.messages.pages import read_history
from gossipchat.chat.storage.messages.rows import DAMAGED_TEXT
from gossipchat.chat.storage.people import read_people
from gossipchat.chat.storage.repair import (
    Loss,
    move_aside,
    recovery_notice,
    salvage,
    salvage_arrivals,
    write_arrivals,
)
from gossipchat.chat.storage.storage import MAX_IDLE_BACKLOG
from gossipchat.chat.storage.writing.maintenance import Indexer
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.chat.storage.writing.transactions import Transactions
from gossipchat.chat.storage.writing.wal import WriteAheadLog
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.membership.events import PersistCounter
from gossipchat.cluster.replication.events import CorruptionFound
from tests.multinode.room_nodes import Node, sync
from tests.unit.chat.storage.builders import (
    LOBBY,
    WALL,
    BlockingStorage,
    corrupt_batches,
    make_author,
    make_entry,
    open_storage,
    persist_request_with,
    wait_until,
)

PAGE_SIZE = 4096

UNREADABLE_FILE = Path("/proc/self/mem")
"""Reading the start of this file fails with an I/O error, like a bad sector."""

CHANGE_LAST_BYTE = "CAST(substr(encoded, 1, length(encoded) - 1) || '!' AS BLOB)"

INDEX_ROW = "FROM sqlite_schema WHERE name = 'entries_by_order'"

CORRUPTION_MISSED_AT_STARTUP = {
    "wrong tip": ["UPDATE batches SET tip = zeroblob(32) WHERE first = 5"],
    "wrong range": ["UPDATE batches SET last = 7 WHERE first = 5"],
    "corrupt search index": ["UPDATE words_0_data SET block = x'0102' WHERE id > 10"],
    "stale index": [
        f"CREATE TABLE hidden AS SELECT * {INDEX_ROW}; DELETE {INDEX_ROW}",
        "DELETE FROM entries WHERE n = 3",
        "INSERT INTO sqlite_schema SELECT * FROM hidden",
    ],
}


@pytest.fixture
def batches(storage: BlockingStorage) -> list[Batch]:
    """Store 300 batches, which fill many pages."""
    text = "hello " + "x" * 399
    batches = [
        storage.ann.compose([make_entry(text, order_key=order_key)])
        for order_key in range(300)
    ]
    storage.put(*batches)
    return batches


def find_corruption(storage: BlockingStorage) -> list[CorruptionFound]:
    return storage.read(corrupt_batches)


def salvaged_batches(path: Path | None) -> list[Batch]:
    return list(chain(*salvage(path))) if path else []


@pytest.mark.full
@pytest.mark.parametrize(
    ("seq", "corrupt_value"),
    [
        (1, CHANGE_LAST_BYTE),
        (300, CHANGE_LAST_BYTE),
        (5, "x'00'"),
        (5, "zeroblob(600)"),
    ],
    ids=["first batch", "last batch", "truncated", "zeroed"],
)
def test_corrupt_batch_is_repaired_without_changing_its_messages(
    storage: BlockingStorage, batches: list[Batch], seq: int, corrupt_value: str
) -> None:
    messages_before = storage.messages()
    batch = batches[seq - 1]
    storage.restart(f"UPDATE batches SET encoded = {corrupt_value} WHERE first = {seq}")
    assert find_corruption(storage) == [CorruptionFound(batch.feed, Segment.of(batch))]
    intact = [other for other in batches if other != batch]
    assert storage.reader.batches(batch.feed, 1, 300, max_bytes=10**6) == intact

    # The batch is reported as already stored, so that users do not see it twice.
    assert storage.put(batch).already_stored == (0,)

    assert find_corruption(storage) == []
    assert storage.messages() == messages_before
    assert storage.restart().salvage_from is None


def test_invalid_utf8_in_one_message_does_not_hide_the_others(
    storage: BlockingStorage,
) -> None:
    storage.write("1", "2", "3")

    storage.restart("UPDATE entries SET text = CAST(x'ff41' AS TEXT) WHERE n = 2")

    assert storage.texts() == ["1", DAMAGED_TEXT, "3"]


@pytest.mark.full
@pytest.mark.parametrize("corruption", CORRUPTION_MISSED_AT_STARTUP)
def test_corruption_found_by_a_query_causes_a_rebuild_at_the_next_startup(
    storage: BlockingStorage, batches: list[Batch], corruption: str
) -> None:
    storage.wait_for_index()
    state = storage.restart(*CORRUPTION_MISSED_AT_STARTUP[corruption])

    assert state.salvage_from is None

    with pytest.raises(StorageCorruptError, match="restart the node"):
        find_corruption(storage)
        storage.search("hello")
        storage.read(
            lambda reader: read_history(reader, LOBBY, None, None, 999, False, None)
        )
    wait_until(lambda: "restart the node" in storage.raw.transactions.corruption)
    storage.restart()

    assert salvaged_batches(storage.state.salvage_from) == batches


@pytest.mark.full
def test_corrupt_hash_at_the_end_of_a_feed_causes_a_rebuild_at_startup(
    storage: BlockingStorage, batches: list[Batch]
) -> None:
    """The feed's next batch would otherwise look like a fork."""
    state = storage.restart("UPDATE batches SET tip = zeroblob(32) WHERE first = 300")

    assert salvaged_batches(state.salvage_from) == batches


def test_messages_are_still_stored_if_indexing_fails(storage: BlockingStorage) -> None:
    storage.restart(
        "CREATE TRIGGER broken BEFORE INSERT ON shards BEGIN SELECT * FROM missing; END"
    )
    first = storage.write(*["1"] * (MAX_IDLE_BACKLOG + 1), is_local=True)
    wait_until(lambda: get_mark(storage.reader.database, "damaged"))
    assert storage.raw.ok

    second = storage.write("2", is_local=True)

    assert salvaged_batches(storage.restart().salvage_from) == [first, second]


def test_unwritable_disk_is_not_mistaken_for_a_corrupt_search_index(
    storage: BlockingStorage,
) -> None:
    storage.write("word")
    storage.raw.close()
    with closing(connect(storage.path)) as database:
        wal = WriteAheadLog(database, storage.path)
        tables = LogTables(database, 2, None)
        transactions = Transactions(tables, wal, storage.path)
        indexer = Indexer(tables, transactions, wal, indexed_up_to=0)
        database.execute("PRAGMA query_only = ON")

        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            indexer.step()

    assert not transactions.corruption


def test_unreadable_file_is_reported_as_a_disk_failure(
    storage: BlockingStorage,
) -> None:
    """SQLite reports corruption, but neither a restart nor a restore would help."""

    def corrupt_query(reader: object) -> None:
        error = sqlite3.DatabaseError("malformed")
        error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        raise error

    storage.raw.path = UNREADABLE_FILE

    for _ in range(2):
        with pytest.raises(StorageError, match="dmesg"):
            storage.read(corrupt_query)
    assert storage.restart().salvage_from is None


def test_database_with_a_corrupt_schema_is_replaced_and_salvaged(
    storage: BlockingStorage,
) -> None:
    """SQLite's error message is invalid UTF-8 because it quotes the corrupt schema."""
    batch = storage.write("1")

    state = storage.restart(
        "UPDATE sqlite_schema SET sql = 'CREATE ' || CAST(x'afaf' AS TEXT)"
        " WHERE name = 'conversations'"
    )

    assert (
        f"corrupt and has been moved to {state.salvage_from}" in state.recovery_notice
    )
    assert salvaged_batches(state.salvage_from) == [batch]
    assert storage.texts() == []


def test_corrupt_member_row_does_not_prevent_recovery_of_other_data(
    storage: BlockingStorage,
) -> None:
    storage.remember(PersistCounter("clock", 5))
    batch = storage.write("1")

    state = storage.restart("INSERT INTO facts VALUES ('member', 1, '[1]')")

    assert salvaged_batches(state.salvage_from) == [batch]
    assert state.counters == {"clock": 5}


@pytest.mark.parametrize(("damage", "kept"), [("entries", 1), ("bookmarks", 0)])
def test_repair_keeps_what_was_read_unless_its_conversation_is_unknown(
    storage: BlockingStorage, damage: str, kept: int
) -> None:
    state = storage.restart(
        "INSERT INTO bookmarks (id, person, subject) VALUES (1, 'ann', '#ops')",
        "INSERT INTO read_ranges VALUES (x'01', 1, 0, 0, 5, 1, 5, FALSE)",
        f"REPLACE INTO marks VALUES ('damaged', 1); DROP TABLE {damage}",
    )

    assert state.last_n >= state.first_n == WALL
    ranges = storage.reader.database.execute("SELECT * FROM read_ranges").fetchall()
    assert len(ranges) == kept


def test_recovered_message_keeps_its_first_arrival(storage: BlockingStorage) -> None:
    batch = storage.write("1")
    old_path = storage.restart(
        "UPDATE entries SET arrived = 5, outage = 7",
        "REPLACE INTO marks VALUES ('damaged', 1)",
    ).salvage_from
    assert old_path is not None
    storage.put(batch)

    with closing(sqlite3.connect(storage.path)) as database:
        database.execute("UPDATE entries SET news_number = -1")
        write_arrivals(database, *salvage_arrivals(old_path))
        assert list(database.execute("SELECT arrived, outage FROM entries")) == [(5, 7)]


def test_corrupt_withheld_message_is_dropped_and_the_database_is_rebuilt(
    storage: BlockingStorage,
) -> None:
    """
    Restored messages wait in a queue until they are shown. A corrupt message
    that stayed in the queue would block all the messages behind it.
    """
    batch = storage.ann.compose([make_entry()])
    storage.persist(persist_request_with(batch, is_withheld=True))
    storage.restart("UPDATE withheld SET message = x'c1'")

    assert not storage.reveal(WALL).has_due_messages
    assert salvaged_batches(storage.restart().salvage_from) == [batch]


def test_second_repair_within_a_second_does_not_overwrite_the_first_file(
    storage: BlockingStorage,
) -> None:
    batch = storage.write("1")
    first = storage.restart("REPLACE INTO marks VALUES ('damaged', 1)").salvage_from
    storage.raw.end_recovery()

    second = storage.restart("REPLACE INTO marks VALUES ('damaged', 1)").salvage_from

    assert second == Path(f"{first}-2")
    assert salvaged_batches(first) == [batch]


@pytest.mark.parametrize("is_disk_failing", [False, True])
def test_notice_of_a_repair_mentions_the_system_log_only_after_read_errors(
    is_disk_failing: bool,
) -> None:
    loss = Loss.UNREADABLE if is_disk_failing else Loss.CORRUPT

    notice = recovery_notice(loss, Path("new"), Path("old"))

    assert ("dmesg" in notice) == is_disk_failing


@pytest.mark.parametrize(
    "record", ["x'c1'", "(SELECT record FROM people WHERE id = :own)"]
)
def test_corrupt_record_of_a_person_is_skipped(record: str) -> None:
    ann = Node("ann")
    sync(ann, Node("bob"))

    query = f"UPDATE people SET record = {record} WHERE id != :own"
    assert ann.database.execute(query, {"own": ann.owner}).rowcount == 1

    assert [person.id for person in read_people(ann.database)] == [ann.owner]


def test_corrupt_table_of_revocations_lets_the_node_start_and_causes_a_rebuild(
    storage: BlockingStorage,
) -> None:
    query = "SELECT rootpage FROM sqlite_schema WHERE tbl_name = 'revocations'"
    pages = storage.reader.database.execute(query).fetchall()
    storage.restart()
    with storage.path.open("r+b") as file:
        for (page,) in pages:
            file.seek((page - 1) * PAGE_SIZE)
            file.write(bytes(PAGE_SIZE))

    assert storage.raw.find_revoked(["id"]) == set()
    assert storage.restart().salvage_from is not None


def test_revocations_that_cannot_be_read_for_another_reason_are_an_error(
    storage: BlockingStorage,
) -> None:
    storage.path.rename(storage.path.with_name("elsewhere"))

    with pytest.raises(StorageError):
        storage.raw.find_revoked(["id"])


def test_truncated_database_is_replaced(
    storage: BlockingStorage, batches: list[Batch]
) -> None:
    storage.raw.close()
    os.truncate(storage.path, 60 * PAGE_SIZE)

    assert storage.restart().salvage_from is not None
    storage.write("new")
    assert storage.texts() == ["new"]


@pytest.mark.full
def test_salvage_recovers_every_batch_outside_the_corrupt_pages(
    storage: BlockingStorage, batches: list[Batch]
) -> None:
    """Salvage does not modify the old file, and resumes at each startup until done."""
    storage.raw.close()
    content = bytearray(storage.path.read_bytes())
    pages = {
        content.rindex(batches[index].encoded) // PAGE_SIZE for index in (30, 80, 86)
    }
    for page in pages:
        content[page * PAGE_SIZE : (page + 1) * PAGE_SIZE] = bytes(PAGE_SIZE)
    # Change the row ID of row 151, which is a varint, to 16,279.
    row_id_offset = content.rindex(b"\x81\x17", 0, content.rindex(batches[150].encoded))
    content[row_id_offset] = 255
    storage.path.write_bytes(content)
    # The node checks the whole file only if it looks like a restored backup.
    Path(f"{storage.path}{MARKER_SUFFIX}").unlink()
    old_path = storage.path.with_name("chat.db.damaged-20260921-141320")

    state = storage.restart()

    assert state.salvage_from == old_path
    assert not state.feeds
    assert state.last_n >= WALL // 1000, "arrival numbers must not be reused"
    intact = [batch for batch in batches if batch.encoded in content]
    assert salvaged_batches(old_path) == intact

    state = storage.restart()
    assert state.salvage_from == old_path
    assert str(old_path) in state.recovery_notice
    storage.raw.end_recovery()
    state = storage.restart()
    assert (state.salvage_from, state.recovery_notice) == (None, "")
    assert old_path.read_bytes() == content


@pytest.mark.parametrize("is_log_left", [False, True])
def test_repair_that_was_interrupted_between_its_renames_is_finished(
    storage: BlockingStorage, is_log_left: bool
) -> None:
    storage.remember(PersistCounter("clock", 5))
    batch = storage.write("1")
    storage.raw.close()
    move_aside(storage.path, WALL)
    storage.path.rename(f"{storage.path}.new")
    if is_log_left:
        Path(f"{storage.path}-wal").write_bytes(b"the old file's log")

    state = storage.restart()

    assert f"has been moved to {state.salvage_from}" in state.recovery_notice
    assert Path(f"{state.salvage_from}-wal").exists() == is_log_left
    assert salvaged_batches(state.salvage_from) == [batch]
    assert state.counters == {"clock": 5}


@pytest.mark.parametrize("missing_bytes", [1, 100, PAGE_SIZE, 10 * PAGE_SIZE + 7])
def test_database_that_was_cut_short_is_repaired(
    storage: BlockingStorage, missing_bytes: int
) -> None:
    storage.write("1")
    storage.raw.close()
    os.truncate(storage.path, storage.path.stat().st_size - missing_bytes)

    assert "is corrupt" in storage.restart().recovery_notice


@pytest.mark.parametrize("lose", [Path.unlink, lambda path: path.write_bytes(b"")])
def test_lost_database_is_reported_at_every_start_until_the_recovery_has_ended(
    storage: BlockingStorage, lose: Callable[[Path], object]
) -> None:
    assert not storage.state.recovery_notice
    storage.raw.close()
    lose(storage.path)

    for _ in range(2):
        assert "was missing or empty" in storage.restart().recovery_notice
    storage.raw.end_recovery()
    assert not storage.restart().recovery_notice


def test_salvage_of_a_missing_or_zeroed_file_yields_nothing(tmp_path: Path) -> None:
    path = tmp_path / "chat.db"
    assert salvaged_batches(path) == []
    assert not path.exists()

    path.write_bytes(bytes(9999))
    assert salvaged_batches(path) == []


def test_salvage_skips_rows_with_the_wrong_column_type(tmp_path: Path) -> None:
    """Each row stores its column types, so one flipped bit can change them."""
    path = tmp_path / "chat.db"
    batch = make_author().compose([make_entry()])
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE batches (n INTEGER PRIMARY KEY, encoded)")
        database.execute("INSERT INTO batches VALUES (1, CAST(x'ff' AS TEXT)), (2, 7)")
        database.execute(
            "INSERT INTO batches VALUES (3, NULL), (4, ?)", (batch.encoded,)
        )

    assert salvaged_batches(path) == [batch]


def test_tables_without_rowid_declare_their_primary_key_first(tmp_path: Path) -> None:
    """
    Otherwise SQLite 3.40, which Debian 12 has, reports a sound database as corrupt.

    Its integrity check finds "NULL value" in such a table once the table has a row.
    """
    path = tmp_path / "chat.db"
    with open_storage(path):
        pass

    with closing(sqlite3.connect(path)) as database:
        misplaced_columns = database.execute(
            "SELECT tables.name, columns.name"
            " FROM pragma_table_list tables, pragma_table_info(tables.name) columns"
            " WHERE tables.wr AND columns.pk NOT IN (0, columns.cid + 1)"
        ).fetchall()

    assert misplaced_columns == []
