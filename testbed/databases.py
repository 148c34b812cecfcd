"""
Empty chat databases, copied from a template.

Creating the schema takes longer than most tests that need a database.
"""

import sqlite3
from contextlib import closing
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self

from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.schema import SCHEMA


def memory_database() -> sqlite3.Connection:
    """Return a new database in memory, with all the tables of a real one."""
    connection = sqlite3.connect(":memory:", isolation_level=None)
    database.define_functions(connection)
    _memory_template().backup(connection)
    return connection


def create_database(path: Path) -> None:
    """Create the file that ``Storage`` would create when it is first opened."""
    database.create(path)
    path.write_bytes(_file_template())


@cache
def _memory_template() -> sqlite3.Connection:
    template = sqlite3.connect(":memory:", isolation_level=None)
    template.executescript(SCHEMA)
    return template


@cache
def _file_template() -> bytes:
    with TemporaryDirectory() as directory:
        path = Path(directory, "template.db")
        database.create(path)
        with closing(database.connect(path)) as connection:
            database.prepare(connection, path)
        return path.read_bytes()


class CopyableDatabase(sqlite3.Connection):
    """An in-memory database that is copied along with a simulated disk."""

    def __init__(self) -> None:
        super().__init__(":memory:", isolation_level=None, check_same_thread=False)

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        copied = type(self)()
        self.backup(copied)
        return copied

    def __del__(self) -> None:
        self.close()
