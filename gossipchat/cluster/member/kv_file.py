"""
The SQLite file in which a member saves the key-value store.

The file is separate from the database of messages, because members without chat have
it too. It is read only at startup. This module imports nothing of chat.
"""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from zlib import crc32

import msgspec
from msgspec.structs import replace

from gossipchat.base.errors import StorageError, check_data_format
from gossipchat.base.system.database_errors import error_code, to_storage_error
from gossipchat.base.system.files import (
    move_file,
    path_exists,
    restrict_to_owner,
    sync_directory,
)
from gossipchat.base.system.wal_index import has_lost_commits
from gossipchat.cluster.kv.events import Marks, SavedRows, SaveRows
from gossipchat.cluster.wire.frames import FOREVER, Row

APPLICATION_ID = 0x67636B76
"""The value of ``PRAGMA application_id``, which is "gckv" in ASCII."""

SCHEMA_VERSION = 1
"""The value of ``PRAGMA user_version``."""

SCHEMA = f"""
    CREATE TABLE rows (
        key BLOB NOT NULL UNIQUE,
        horizon_ms INTEGER NOT NULL,
        encoded BLOB NOT NULL,  -- The row, as in a frame
        checksum INTEGER NOT NULL  -- The CRC-32 of `encoded`
    );
    CREATE INDEX rows_by_horizon ON rows (horizon_ms) WHERE horizon_ms < {FOREVER};
    CREATE TABLE marks (id INTEGER PRIMARY KEY CHECK (id = 0), encoded BLOB NOT NULL);
"""

LOCK_TIMEOUT = 2.0
"""Seconds for which a connection waits for a lock that another connection holds."""

MAX_WAL_BYTES = 4 << 20
"""The size to which the write-ahead log shrinks again after a burst of writes."""

MAX_ROW_ID = 2**63 - 1

ROWS_PER_STATEMENT = 64
"""``executemany`` would release the GIL for each row, and wait to get it back."""

_DAMAGE_CODES = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR)
_NO_ROOM_CODES = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN)

_ROW_DECODER = msgspec.msgpack.Decoder(Row)
_MARKS_DECODER = msgspec.msgpack.Decoder(Marks)


class KeyValueFile:
    """
    Load and save rows. The methods block, and only one thread may call them at a time.

    Attributes:
        has_lost_commits: Whether ``load`` found the write-ahead log damaged.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.has_lost_commits = False
        self._new_path = path.with_name(f"{path.name}.new")
        self._connection: sqlite3.Connection | None = None
        self._opened: os.stat_result | None = None
        self._saved_marks: Marks | None = None

    def load(self) -> SavedRows:
        """
        Read the file, if there is one. Reading it needs no free disk space.

        A damaged file is moved aside, and replaced with the rows that are intact. The
        marks then name it.

        Raises:
            StorageError: The file cannot be opened, or a newer release has written it.
        """
        with self._explained():
            self._finish_replacing()
            if not path_exists(self.path):
                return SavedRows()
            restrict_to_owner(self.path)
            self.has_lost_commits = has_lost_commits(self.path, may_be_truncated=False)
            with suppress(_DamagedError):
                return self._read()
            self.close()
            return self._replace_with_intact_rows()

    def save(self, change: SaveRows) -> None:
        """
        Make a change durable, and create the file if there is none.

        Raises:
            StorageError: Nothing was saved.
        """
        with self._explained():
            connection = self._connection or self._open()
            self._check_still_in_place()
            statements = list(_statements(change, self._saved_marks))
            with connection:
                if len(statements) > 1:
                    connection.execute("BEGIN IMMEDIATE")
                for sql, parameters in statements:
                    connection.execute(sql, parameters)
            self._saved_marks = change.marks

    def close(self) -> None:
        """Close the file. SQLite then merges and deletes its write-ahead log."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    # --- Opening ----------------------------------------------------------------------

    def _open(self) -> sqlite3.Connection:
        if not path_exists(self.path):
            # SQLite gives its other files the same permissions.
            self.path.touch(0o600)
            sync_directory(self.path.parent)
        connection = _connect(self.path)
        try:
            _prepare(connection, self.path)
        except BaseException:
            connection.close()
            raise
        self._connection = connection
        self._opened = self.path.stat()
        return connection

    def _check_still_in_place(self) -> None:
        """Refuse to write to a file that no restart would find."""
        with suppress(FileNotFoundError):
            if self._opened and os.path.samestat(self._opened, self.path.stat()):
                return
        raise StorageError(
            f"{self.path} was deleted or replaced while the node was running: put the"
            " file back, or restart the node"
        )

    def _read(self) -> SavedRows:
        try:
            return self._open_and_read()
        except sqlite3.Error as exc:
            # Python raises an error without a code for text that is not UTF-8.
            if error_code(exc) in (0, *_DAMAGE_CODES):
                raise _DamagedError from exc
            raise
        except (ValueError, TypeError) as exc:
            raise _DamagedError from exc

    def _open_and_read(self) -> SavedRows:
        try:
            connection = self._open()
        except sqlite3.Error as exc:
            if error_code(exc) not in _NO_ROOM_CODES:
                raise
            # Each save tries to open the file again, and reports why it cannot.
            return _read_without_side_files(self.path)
        return _read_rows(connection)

    def _replace_with_intact_rows(self) -> SavedRows:
        names = (f"{self.path.name}.damaged-{n}" for n in count(1))
        name = next(
            each for each in names if not path_exists(self.path.with_name(each))
        )
        # Any of these rows may be a write of ours that no neighbor has confirmed.
        marks = Marks(unconfirmed_from=1, damaged_copy=name)
        rows = tuple(_intact_rows(self.path))
        # The new file comes first, so that a full disk leaves the old one in place.
        self._new_path.unlink(missing_ok=True)
        with closing(KeyValueFile(self._new_path)) as replacement:
            replacement.save(SaveRows(purged_until_ms=0, rows=rows, marks=marks))
        self._swap_files(name)
        return SavedRows(rows=rows, marks=marks)

    def _finish_replacing(self) -> None:
        """Do the remaining renames of a replacement that was interrupted, if any."""
        if path_exists(self.path) or not path_exists(self._new_path):
            return
        damaged_name = ""
        with suppress(_DamagedError), closing(KeyValueFile(self._new_path)) as new:
            damaged_name = new._read().marks.damaged_copy
        if damaged_name:
            self._swap_files(damaged_name)

    def _swap_files(self, damaged_name: str) -> None:
        # The main file goes first, so that it is never read again without its log.
        for suffix in ("", "-wal", "-shm"):
            with suppress(FileNotFoundError):
                target = self.path.with_name(f"{damaged_name}{suffix}")
                move_file(Path(f"{self.path}{suffix}"), target)
        move_file(self._new_path, self.path)
        sync_directory(self.path.parent)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as exc:
            raise to_storage_error(exc, self.path) from exc
        except _DamagedError:
            raise StorageError(
                f"{self.path} is not a key-value store: restart the node to replace it"
            ) from None


class _DamagedError(Exception):
    pass


def _connect(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(
        path,
        timeout=LOCK_TIMEOUT,
        isolation_level=None,  # Transactions are managed explicitly.
        check_same_thread=False,  # Any thread of the pool may save.
    )


def _read_rows(connection: sqlite3.Connection) -> SavedRows:
    if connection.execute("PRAGMA integrity_check(1)").fetchone() != ("ok",):
        raise _DamagedError
    stored = connection.execute("SELECT encoded, checksum FROM rows")
    rows = tuple(_decode_row(*each) for each in stored)
    marks = connection.execute("SELECT encoded FROM marks").fetchone()
    if marks is None:
        return SavedRows(rows=rows)
    return SavedRows(rows=rows, marks=_MARKS_DECODER.decode(marks[0]))


def _read_without_side_files(path: Path) -> SavedRows:
    """Read the file without creating a write-ahead log or a shared-memory file."""
    # "immutable" would ignore the log that a crash has left, with the latest writes.
    option = "mode=rw" if path_exists(Path(f"{path}-wal")) else "immutable=1"
    uri = f"{path.absolute().as_uri()}?{option}"
    with closing(sqlite3.connect(uri, uri=True, timeout=LOCK_TIMEOUT)) as connection:
        # This keeps the log's index in memory. It would lock out backups if it lasted.
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        has_tables = _check_format(connection, path)
        return _read_rows(connection) if has_tables else SavedRows()


def _check_format(connection: sqlite3.Connection, path: Path) -> bool:
    """Check the file's format, and return whether it has its tables yet."""
    (application_id,) = connection.execute("PRAGMA application_id").fetchone()
    if application_id == APPLICATION_ID:
        # This comes before any query, because a newer schema may look like damage.
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        if version < 1:
            raise _DamagedError
        check_data_format(str(path), version, supported=SCHEMA_VERSION)
    elif connection.execute("SELECT 1 FROM sqlite_master").fetchone():
        raise _DamagedError
    return bool(application_id == APPLICATION_ID)


def _prepare(connection: sqlite3.Connection, path: Path) -> None:
    """Check the file's format, and create the tables if it is blank."""
    has_tables = _check_format(connection, path)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute(f"PRAGMA journal_size_limit = {MAX_WAL_BYTES}")
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute("PRAGMA temp_store = MEMORY")
    # On macOS, a plain fsync does not flush the drive's cache.
    connection.execute("PRAGMA fullfsync = ON")
    if not has_tables:
        connection.executescript(
            f"BEGIN IMMEDIATE; PRAGMA application_id = {APPLICATION_ID};"
            f"{SCHEMA} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT"
        )


def _statements(
    change: SaveRows, previous: Marks | None
) -> Iterator[tuple[str, Sequence[object]]]:
    """Yield the SQL and parameters for a change, given the marks of the one before."""
    if change.purged_until_ms:
        purge = f"DELETE FROM rows WHERE horizon_ms < {FOREVER} AND horizon_ms <= ?"
        yield purge, [change.purged_until_ms]
    for start in range(0, len(change.rows), ROWS_PER_STATEMENT):
        rows = change.rows[start : start + ROWS_PER_STATEMENT]
        upsert = f"""
            INSERT INTO rows VALUES {", ".join(["(?, ?, ?, ?)"] * len(rows))}
            ON CONFLICT (key) DO UPDATE SET
                horizon_ms = excluded.horizon_ms,
                encoded = excluded.encoded,
                checksum = excluded.checksum
        """
        yield upsert, [value for row in rows for value in _encode_row(row)]
    # The next run adopts the order keys of the rows, unless those have been purged.
    marks = change.marks
    is_same = previous and replace(previous, order_key=marks.order_key) == marks
    if change.purged_until_ms or not is_same:
        yield "REPLACE INTO marks VALUES (0, ?)", [msgspec.msgpack.encode(marks)]


def _encode_row(row: Row) -> tuple[bytes, int, bytes, int]:
    encoded = msgspec.msgpack.encode(row)
    return (row.key.encode(), row.horizon_ms, encoded, crc32(encoded))


def _decode_row(encoded: bytes, checksum: int) -> Row:
    """Decode a row, or raise ``ValueError`` or ``TypeError`` if it is damaged."""
    if crc32(encoded) != checksum:
        raise ValueError("wrong checksum")
    return _ROW_DECODER.decode(encoded)


def _intact_rows(path: Path) -> Iterator[Row]:
    """Yield the rows that can still be read, stepping over the damaged pages."""
    query = "SELECT rowid, encoded, checksum FROM rows WHERE rowid >= ? ORDER BY rowid"
    next_id = 0
    gap = 0
    with closing(_connect(path)) as connection:
        try:
            # This makes SQLite read a file that is shorter than its header says.
            connection.execute("PRAGMA writable_schema = ON")
            connection.execute(f"EXPLAIN {query}", (0,)).close()
        except (sqlite3.Error, ValueError):
            return
        while next_id <= MAX_ROW_ID:
            # Python reads ahead, so only a query for one row returns a page's last one.
            try:
                found = connection.execute(f"{query} LIMIT 1", (next_id,)).fetchone()
            except sqlite3.Error:
                # A page can span any range of IDs, so the steps slowly grow.
                step = 1 + gap // 64
                next_id += step
                gap += step
                continue
            if found is None:
                return
            row_id, encoded, checksum = found
            next_id = max(next_id, row_id) + 1
            gap = 0
            with suppress(ValueError, TypeError):
                yield _decode_row(encoded, checksum)
