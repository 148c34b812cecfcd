"""Test that the key-value store's file keeps its rows, also if it is damaged."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from gossipchat.base.errors import StorageError
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.cluster.kv.events import Marks, SavedRows, SaveRows
from gossipchat.cluster.member.kv_file import ROWS_PER_STATEMENT, KeyValueFile
from gossipchat.cluster.wire.frames import Row
from tests.unit.cluster.kv.builders import row

PAGE = 4096
ROWS = tuple(row(f"key{number}", b"value%3d" % number * 20) for number in range(200))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "kv.db"


def save(path: Path, *rows: Row, purged_until_ms: int = 0) -> None:
    change = SaveRows(
        purged_until_ms=purged_until_ms, rows=rows, marks=Marks(order_key=2**64 - 1)
    )
    with closing(KeyValueFile(path)) as file:
        file.save(change)


def load(path: Path) -> tuple[SavedRows, Path | None]:
    with closing(KeyValueFile(path)) as file:
        saved = file.load()
    name = saved.marks.damaged_copy
    return saved, path.with_name(name) if name else None


def test_rows_are_replaced_purged_and_loaded_again(path: Path) -> None:
    save(path, row("a\0é"), row("brief", expires_ms=10), row("later", expires_ms=11))
    replacement = row("a\0é", b"new", order_key=2**64 - 1)

    save(path, replacement, purged_until_ms=10)

    saved, damaged_copy = load(path)
    assert set(saved.rows) == {replacement, row("later", expires_ms=11)}
    assert saved.marks.order_key == 2**64 - 1
    assert damaged_copy is None
    assert IS_WINDOWS or path.stat().st_mode & 0o777 == 0o600


def test_run_of_writes_takes_one_statement_each_and_leaves_valid_marks(
    path: Path,
) -> None:
    rows = tuple(row(str(number)) for number in range(2 * ROWS_PER_STATEMENT + 1))
    statements: list[str] = []

    def count_statements(
        order_key: int, size: int, *, unconfirmed_from: int, purged_until_ms: int = 0
    ) -> int:
        statements.clear()
        marks = Marks(order_key=order_key, unconfirmed_from=unconfirmed_from)
        file.save(
            SaveRows(purged_until_ms=purged_until_ms, rows=rows[:size], marks=marks)
        )
        return len(statements)

    with closing(KeyValueFile(path)) as file:
        count_statements(1, len(rows), unconfirmed_from=1)
        assert file._connection is not None
        file._connection.set_trace_callback(statements.append)

        assert count_statements(2, 1, unconfirmed_from=1) == 1
        assert count_statements(3, 32, unconfirmed_from=1) == 1
        count_statements(4, 1, unconfirmed_from=4)
        assert load(path)[0].marks == Marks(order_key=4, unconfirmed_from=4)
        # A purged row no longer tells the next run its order key.
        count_statements(5, 1, unconfirmed_from=4, purged_until_ms=1)

    saved, _ = load(path)
    assert saved.marks == Marks(order_key=5, unconfirmed_from=4)
    assert set(saved.rows) == set(rows)


def test_file_stops_growing_while_keys_come_and_go(path: Path) -> None:
    sizes = []
    for time_ms in range(1, 13):
        rows = [
            row(f"{time_ms}/{n}", bytes(100), expires_ms=time_ms) for n in range(99)
        ]
        save(path, *rows, purged_until_ms=time_ms - 1)
        sizes.append(path.stat().st_size)

    assert sizes[-1] <= sizes[2] + PAGE


def overwrite_a_page(content: bytes) -> bytes:
    start = content.index(b"value100") // PAGE * PAGE
    return content[:start] + b"\xff" * PAGE + content[start + PAGE :]


@pytest.mark.parametrize(
    ("damage", "fewest_rows"),
    [
        (lambda content: content.replace(b"value100", b"value999", 1), 199),
        (overwrite_a_page, 175),
        (lambda content: content[: -2 * PAGE], 150),
        (lambda content: b"garbage" * 1000, 0),
    ],
    ids=["value", "page", "truncated", "garbage"],
)
def test_damaged_file_is_kept_aside_and_its_intact_rows_are_saved_again(
    path: Path, damage: Callable[[bytes], bytes], fewest_rows: int
) -> None:
    save(path, *ROWS)
    damaged = damage(path.read_bytes())
    path.write_bytes(damaged)

    saved, damaged_copy = load(path)

    assert damaged_copy is not None
    assert damaged_copy.read_bytes() == damaged
    assert set(saved.rows) < set(ROWS)
    assert len(saved.rows) >= fewest_rows
    assert load(path) == (saved, damaged_copy)
    save(path)
    assert load(path)[1] is None


@pytest.mark.parametrize("is_log_left", [False, True])
def test_replacement_that_was_interrupted_between_its_renames_is_finished(
    path: Path, is_log_left: bool
) -> None:
    save(path, *ROWS)
    path.write_bytes(overwrite_a_page(path.read_bytes()))
    repaired, damaged_copy = load(path)
    path.rename(f"{path}.new")
    if is_log_left:
        Path(f"{path}-wal").write_bytes(b"the damaged file's log")

    assert load(path) == (repaired, damaged_copy)
    assert Path(f"{damaged_copy}-wal").exists() == is_log_left


def test_unfinished_replacement_is_ignored_if_the_file_has_been_deleted(
    path: Path,
) -> None:
    Path(f"{path}.new").write_bytes(b"garbage" * 1000)

    assert load(path) == (SavedRows(), None)


def test_file_of_a_newer_release_is_refused_and_left_unchanged(path: Path) -> None:
    save(path, row())
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 2")
    content = path.read_bytes()

    with pytest.raises(StorageError, match="from a newer gossipchat release"):
        load(path)

    assert path.read_bytes() == content


@pytest.mark.skipif(IS_WINDOWS, reason="an open file cannot be deleted")
def test_saving_fails_once_the_file_has_been_deleted(path: Path) -> None:
    change = SaveRows(purged_until_ms=0, rows=(row(),), marks=Marks())
    with closing(KeyValueFile(path)) as file:
        file.save(change)
        path.unlink()

        with pytest.raises(StorageError, match="was deleted or replaced"):
            file.save(change)
