"""Check the schema of the databases that each release wrote."""

import re
from contextlib import closing
from pathlib import Path

import pytest

from gossipchat.base.errors import StorageError
from gossipchat.chat.storage.engine.database import connect
from gossipchat.chat.storage.schema import SCHEMA_VERSION
from gossipchat.chat.storage.schema.search import SEARCH_INDEX
from gossipchat.chat.storage.storage import Storage
from gossipchat.cluster.kv.events import Marks, SaveRows
from gossipchat.cluster.member.kv_file import KeyValueFile
from tests.compat.releases import RELEASES, Release


def open_and_close(path: Path) -> None:
    storage = Storage(path)
    state = storage.open()
    storage.close()
    assert not state.recovery_notice


def read_schema(path: Path) -> dict[str, list[str]]:
    """Return the tokens of each definition, ignoring comments, layout and quotes."""
    with closing(connect(path)) as database:
        rows = database.execute("SELECT name, coalesce(sql, '') FROM sqlite_schema")
        return {
            name: re.findall(r"\w+|[^\w\s\"]", re.sub(r"--.*", "", sql))
            for name, sql in rows
        }


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_recorded_database_has_the_same_schema_as_a_new_one(
    release: Release, tmp_path: Path
) -> None:
    """If this fails, the schema has changed without a new ``SCHEMA_VERSION``."""
    recorded = release.unpack("anna", tmp_path) / "gossipchat.db"
    new = tmp_path / "new.db"

    open_and_close(recorded)
    open_and_close(new)
    # A database gets a shard of the search index only once it has messages.
    with closing(connect(new)) as database:
        database.execute(f"CREATE VIRTUAL TABLE words_0 USING {SEARCH_INDEX}")

    assert read_schema(recorded) == read_schema(new)


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_recorded_key_value_store_keeps_its_rows_and_has_the_schema_of_a_new_one(
    release: Release, tmp_path: Path
) -> None:
    recorded = KeyValueFile(release.unpack("agent", tmp_path) / "kv.db")
    new = KeyValueFile(tmp_path / "new.db")

    with closing(recorded), closing(new):
        saved = recorded.load()
        rows = saved.rows
        new.save(SaveRows(purged_until_ms=0, rows=rows, marks=Marks()))

    assert not saved.marks.damaged_copy
    assert {row.key: row.value for row in rows} == {
        "flags/old": None,
        "flags/größe": b"large",
        "presence/agent": b"here",
    }
    assert read_schema(recorded.path) == read_schema(new.path)


def test_newer_schema_that_sqlite_cannot_parse_is_not_mistaken_for_corruption(
    tmp_path: Path,
) -> None:
    path = RELEASES[0].unpack("anna", tmp_path) / "gossipchat.db"
    with closing(connect(path)) as database:
        database.execute(f"PRAGMA user_version = {SCHEMA_VERSION + 1}")
        database.execute("PRAGMA writable_schema = ON")
        database.execute(
            "UPDATE sqlite_schema SET sql = sql || ', NEW OPTION' WHERE name = 'people'"
        )
    before = path.read_bytes()

    with pytest.raises(StorageError, match="newer gossipchat release"):
        Storage(path).open()

    assert path.read_bytes() == before
    assert list(path.parent.glob("*.damaged-*")) == []
