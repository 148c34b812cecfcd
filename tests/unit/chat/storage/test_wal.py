"""Test the checkpoints that keep the write-ahead log short."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.writing.wal import MAX_WAL_BYTES, WriteAheadLog
from gossipchat.cluster.kv.events import Marks, SaveRows
from gossipchat.cluster.member.kv_file import KeyValueFile
from tests.unit.chat.storage.builders import BlockingStorage

INSERT = "INSERT INTO rows VALUES (zeroblob(10000))"

requires_procfs = pytest.mark.skipif(
    not Path("/proc/self/fdinfo").is_dir(), reason="this system has no procfs"
)


def count_writers(path: Path) -> int:
    """Count the connections of this process that can write or checkpoint a file."""
    count = 0
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            if descriptor.readlink() == path.resolve():
                info = Path("/proc/self/fdinfo", descriptor.name).read_text().split()
                flags = int(info[info.index("flags:") + 1], 8)
                count += flags & os.O_ACCMODE != os.O_RDONLY
    return count


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "chat.db"


@pytest.fixture
def writer(path: Path) -> Iterator[sqlite3.Connection]:
    database.create(path)
    with closing(database.connect(path)) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("CREATE TABLE rows (data)")
        connection.execute(INSERT)
        yield connection


@requires_procfs
def test_only_one_connection_can_write_or_checkpoint_the_messages(
    storage: BlockingStorage,
) -> None:
    """With a second one, SQLite before 3.51.3 can lose commits."""
    storage.write("hello")

    assert storage.texts() == ["hello"]
    assert count_writers(storage.path) == 1


@requires_procfs
def test_only_one_connection_can_write_or_checkpoint_the_store(path: Path) -> None:
    with closing(KeyValueFile(path)) as file:
        file.save(SaveRows(purged_until_ms=0, rows=(), marks=Marks()))

        assert count_writers(path) == 1


def test_wal_is_reused_after_a_checkpoint(
    path: Path, writer: sqlite3.Connection
) -> None:
    wal = WriteAheadLog(writer, path)
    size = database.stat_file(path, "-wal").st_size

    wal.record_growth(MAX_WAL_BYTES)
    wal.checkpoint_if_due()
    writer.execute(INSERT)

    assert database.stat_file(path, "").st_size > 10000
    assert database.stat_file(path, "-wal").st_size == size


def test_checkpoint_that_a_reader_held_back_is_completed_by_the_next(
    path: Path, writer: sqlite3.Connection
) -> None:
    wal = WriteAheadLog(writer, path)
    with closing(database.connect(path, mode="ro")) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM rows").fetchall()
        writer.execute(INSERT)
        wal.record_growth(MAX_WAL_BYTES)
        wal.checkpoint_if_due()
    held_back_size = database.stat_file(path, "").st_size

    wal.record_growth(MAX_WAL_BYTES)
    wal.checkpoint_if_due()

    assert database.stat_file(path, "").st_size > held_back_size
