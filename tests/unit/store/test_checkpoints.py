"""Tests that no old copy of a row stays in the unused space of the database's pages."""

import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import pytest

from gossipchat.store.checkpoints import Checkpointer
from gossipchat.store.database import connect, create, prepare
from tests.unit.store.builders import BlockingStore, open_store

ROWS = 1500


@contextmanager
def open_database(path: Path) -> Iterator[tuple[sqlite3.Connection, Checkpointer]]:
    create(path)
    with path.open("r+b", buffering=0) as file, closing(connect(path)) as writer:
        prepare(writer, path)
        writer.execute("PRAGMA synchronous = OFF")
        with closing(Checkpointer(path, file.fileno())) as checkpointer:
            yield writer, checkpointer


def write_notes(writer: sqlite3.Connection, numbers: range) -> None:
    """Insert rows in random order, which makes SQLite move them between pages."""
    writer.execute("CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, text)")
    with writer:
        writer.execute("BEGIN")
        for number in numbers:
            rng = Random(number)
            text = f"<note {number}>" + "." * rng.randrange(300)
            writer.execute(
                "INSERT INTO notes VALUES (?, ?)", (rng.getrandbits(40), text)
            )


def extra_copies(path: Path, rows: int = ROWS) -> int:
    """Return how many more notes the database file contains than it has rows."""
    return path.read_bytes().count(b"<note ") - rows


def test_sqlite_by_itself_leaves_old_copies_of_rows(tmp_path: Path) -> None:
    """Without such copies, the other tests here could not fail."""
    with open_database(tmp_path / "db") as (writer, _):
        write_notes(writer, range(ROWS))
        writer.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        assert extra_copies(tmp_path / "db") > 0


@pytest.mark.parametrize("has_reader", [False, True])
def test_pages_are_scrubbed_even_if_sqlite_reuses_the_wal_between_checkpoints(
    tmp_path: Path, has_reader: bool
) -> None:
    """A reader makes some checkpoints partial, and keeps the WAL from being reused."""
    path = tmp_path / "db"
    with (
        open_database(path) as (writer, checkpointer),
        closing(connect(path)) as reader,
    ):
        for step, first in enumerate(range(0, ROWS, 100)):
            write_notes(writer, range(first, first + 100))
            if has_reader and step % 4 == 0:
                reader.execute("BEGIN")
                reader.execute("PRAGMA user_version").fetchone()
            checkpointer.run_in_background()
            if step % 4 == 1:
                reader.rollback()
        assert checkpointer.truncate(writer)

        assert extra_copies(path) == 0
        assert writer.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_failed_scrub_is_retried_even_if_the_writer_continues(tmp_path: Path) -> None:
    """The WAL, which names the pages to scrub, must not be reused in the meantime."""
    path = tmp_path / "db"
    with (
        open_database(path) as (writer, _),
        path.open("rb") as failing,
        path.open("r+b") as working,
        closing(Checkpointer(path, failing.fileno())) as checkpointer,
    ):
        write_notes(writer, range(ROWS))
        with pytest.raises(OSError, match="Bad file descriptor"):
            checkpointer.run_in_background()
        assert extra_copies(path) > 0

        write_notes(writer, range(ROWS, ROWS + 1))
        os.dup2(working.fileno(), failing.fileno())
        assert checkpointer.truncate(writer)

        assert extra_copies(path, rows=ROWS + 1) == 0


def test_writer_does_not_bring_back_old_copies_from_its_cache(tmp_path: Path) -> None:
    path = tmp_path / "db"
    with open_database(path) as (writer, checkpointer):
        write_notes(writer, range(ROWS))
        assert checkpointer.truncate(writer)

        writer.execute("UPDATE notes SET text = replace(text, 'note', 'memo')")

        assert b"<note " not in Path(f"{path}-wal").read_bytes()


@pytest.mark.parametrize("keeps_wal", [True, False])
def test_pages_that_were_copied_but_not_scrubbed_before_a_crash_are_scrubbed_later(
    store: BlockingStore, tmp_path: Path, keeps_wal: bool
) -> None:
    """The WAL is gone if another program has opened the database since the crash."""
    crashed = tmp_path / "crashed.db"
    with closing(connect(store.path)) as other:
        write_notes(other, range(ROWS))
        other.execute("PRAGMA wal_checkpoint(FULL)")
        for suffix in ("", "-wal") if keeps_wal else ("",):
            shutil.copy(f"{store.path}{suffix}", f"{crashed}{suffix}")
    assert extra_copies(crashed) > 0

    with open_store(crashed):
        pass

    assert extra_copies(crashed) == 0


def test_page_with_a_corrupt_header_is_not_scrubbed(tmp_path: Path) -> None:
    """The corrupt header marks rows as unused space, but they can still be salvaged."""
    path = tmp_path / "db"
    with open_database(path) as (writer, checkpointer):
        write_notes(writer, range(10))
        assert checkpointer.truncate(writer)
        page_start = path.read_bytes().index(b"<note ") // 4096 * 4096
        with path.open("r+b", buffering=0) as file:
            cells_offset_field = page_start + 5
            file.seek(cells_offset_field)
            file.write((4090).to_bytes(2))

        assert checkpointer.scrub_whole_file()

        assert extra_copies(path, rows=10) == 0
