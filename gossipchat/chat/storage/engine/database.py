"""Create the database's file, and open and configure connections to it."""

import os
import sqlite3
from pathlib import Path
from typing import Any

from gossipchat.base.errors import StorageError, check_data_format
from gossipchat.base.system.database_errors import ERROR_MESSAGES
from gossipchat.base.system.files import restrict_to_owner, sync_directory
from gossipchat.chat.storage.engine.columns import order_key_of
from gossipchat.chat.storage.schema import SCHEMA, SCHEMA_VERSION

APPLICATION_ID = 0x67636874
"""The value of ``PRAGMA application_id``, which is "gcht" in ASCII."""

MIN_SQLITE_VERSION = (3, 37)
"""The first version of SQLite that supports STRICT tables."""

LOCK_TIMEOUT = 2.0
"""Seconds for which a connection waits for a lock that another connection holds."""

FILE_SUFFIXES = ("", "-wal", "-shm")
"""The file name suffixes of a database, its write-ahead log (WAL) and the WAL index."""


def connect(path: Path, mode: str = "rw") -> sqlite3.Connection:
    """Connect to an existing database file. The mode is "rw" or "ro" (read-only)."""
    database = sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={mode}",
        uri=True,
        timeout=LOCK_TIMEOUT,
        isolation_level=None,  # Transactions are managed explicitly.
        check_same_thread=False,  # One thread opens it and hands it to another.
    )
    # Storage schedules checkpoints itself.
    database.execute("PRAGMA wal_autocheckpoint = 0")
    # Overwrite deleted rows with zeros. The default depends on how SQLite was built.
    database.execute("PRAGMA secure_delete = ON")
    # Statement journals, sorts and temporary tables contain message text, which SQLite
    # would write to the system's temporary directory.
    database.execute("PRAGMA temp_store = MEMORY")
    # On macOS, a plain fsync does not flush the drive's cache.
    database.execute("PRAGMA fullfsync = ON")
    database.execute("PRAGMA checkpoint_fullfsync = ON")
    define_functions(database)
    return database


def define_functions(database: sqlite3.Connection) -> None:
    """Give a connection the SQL functions that our queries call."""
    database.create_function("order_key_of", 1, order_key_of, deterministic=True)


def create(path: Path) -> None:
    """
    Ensure that the database file exists and that only its owner can access it.

    An existing file may be too permissive, for example after it was restored from a
    backup. SQLite gives the WAL and its index the same permissions as the database.

    Raises:
        OSError: The file cannot be created.
    """
    if not os.path.lexists(path):
        path.touch(0o600)
        # Sync the directory, or a power failure could lose the new file's name.
        sync_directory(path.parent)
    else:
        restrict_to_owner(path)


def prepare(database: sqlite3.Connection, path: Path) -> None:
    """
    Check the schema version, enable WAL mode, and create the tables if there are none.

    Raises:
        StorageError: The database has another schema version or belongs to another
            application, or the SQLite library or the file system is not supported.
        sqlite3.Error: The database cannot be read or written.
    """
    check_sqlite_version(sqlite3.sqlite_version_info)
    application_id = fetch_value(database, "PRAGMA application_id")
    if application_id == APPLICATION_ID:
        # This comes before any query. SQLite reports a schema that it cannot parse as
        # corrupt, and a newer release's database must not be repaired.
        version = fetch_value(database, "PRAGMA user_version")
        check_data_format(str(path), version, supported=SCHEMA_VERSION)
    has_tables = fetch_value(database, "SELECT count(*) FROM sqlite_schema") > 0
    is_blank = not application_id and not has_tables
    if application_id != APPLICATION_ID and not is_blank:
        raise StorageError(ERROR_MESSAGES[sqlite3.SQLITE_NOTADB].format(path=path))
    if not has_tables:
        # This allows the file to shrink. It must be set before the first write.
        database.execute("PRAGMA auto_vacuum = INCREMENTAL")

    if fetch_value(database, "PRAGMA journal_mode = WAL") != "wal":
        raise StorageError(
            f"{path} is on a file system that does not support SQLite's write-ahead log"
        )
    database.execute("PRAGMA synchronous = FULL")
    if not has_tables:
        database.executescript(
            f"BEGIN IMMEDIATE; PRAGMA application_id = {APPLICATION_ID};"
            f"{SCHEMA} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT"
        )


def check_sqlite_version(version: tuple[int, ...]) -> None:
    """Raise ``StorageError`` if the given version of SQLite is too old."""
    if version < MIN_SQLITE_VERSION:
        found = ".".join(map(str, version))
        required = ".".join(map(str, MIN_SQLITE_VERSION))
        raise StorageError(
            f"this Python uses SQLite {found}, but {required} or newer is required: use"
            " another build of Python, or upgrade the operating system"
        )


def fetch_value(database: sqlite3.Connection, query: str, *parameters: object) -> Any:
    """Return the first column of a query's first row, or None if there are no rows."""
    row = database.execute(query, parameters).fetchone()
    return None if row is None else row[0]


def stat_file(path: Path, suffix: str) -> os.stat_result:
    """
    Stat the database file with the given suffix, or return zeros if it is missing.
    """
    try:
        return os.stat(f"{path}{suffix}")
    except OSError:
        return os.stat_result([0] * 10)
