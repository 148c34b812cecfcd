"""
Notice that a database's write-ahead log has lost transactions since a crash.

SQLite silently ignores a log from its first damaged frame on, because it cannot tell
that from a write that the crash interrupted. But the log's index, in the ``-shm`` file,
counts a transaction only once it is synced, and stays as it is until the database is
next opened. See https://sqlite.org/walformat.html#the_wal_index_header.
"""

import sqlite3
import struct
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

_HEADER = struct.Struct("=16x I 12x 8s 56x I")
_LOG_MAGIC = b"\x37\x7f\x06"
_LOG_HEADER_BYTES = 32
_LOG_SALT = slice(16, 24)


class _Index(NamedTuple):
    frame_count: int
    salt: bytes
    """Changes whenever the log starts again from its beginning."""
    checkpointed_count: int


def has_lost_commits(path: Path, *, may_be_truncated: bool) -> bool:
    """
    Return whether a crashed database's log lacks transactions that were committed.

    This process must not have the database open, because closing a file releases all of
    its POSIX locks. Only the first call can tell, because it rebuilds the index.

    Args:
        path: The database file.
        may_be_truncated: Whether the database's writer ever empties the log.
    """
    before = _read_index(path)
    if before is None or before.frame_count <= before.checkpointed_count:
        return False
    # The index is never synced, so after a power cut it may describe an earlier log,
    # all of which is in the database.
    if _may_be_later_log(path, before, may_be_truncated=may_be_truncated):
        return False
    # Unlike a writer, a reader leaves the log in place when it closes.
    uri = f"{path.absolute().as_uri()}?mode=ro"
    try:
        with closing(sqlite3.connect(uri, uri=True)) as reader:
            reader.execute("PRAGMA schema_version")
    except sqlite3.Error:
        return False  # The index may be half built. The caller will meet the error too.
    after = _read_index(path)
    return after is not None and after.frame_count < before.frame_count


def _may_be_later_log(path: Path, index: _Index, *, may_be_truncated: bool) -> bool:
    try:
        with open(f"{path}-wal", "rb") as file:
            header = file.read(_LOG_HEADER_BYTES)
    except OSError:
        return False
    if not header:
        return may_be_truncated
    is_log = len(header) == _LOG_HEADER_BYTES and header.startswith(_LOG_MAGIC)
    return is_log and header[_LOG_SALT] != index.salt


def _read_index(path: Path) -> _Index | None:
    try:
        with open(f"{path}-shm", "rb") as file:
            header = file.read(_HEADER.size)
        frame_count, salt, checkpointed_count = _HEADER.unpack(header)
    except (OSError, struct.error):
        return None
    return _Index(
        frame_count=frame_count, salt=salt, checkpointed_count=checkpointed_count
    )
