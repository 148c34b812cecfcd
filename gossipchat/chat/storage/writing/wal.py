"""
Keep SQLite's write-ahead log (WAL) short by copying it into the database file.

Only the writer's connection may do that. SQLite before 3.51.3 can lose commits or
corrupt the database if one connection checkpoints while another writes
(https://sqlite.org/wal.html#walresetbug), so every other connection is read-only.
"""

import sqlite3
from pathlib import Path
from random import randint

from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.engine.database import fetch_value, stat_file

MAX_WAL_BYTES = 64 << 20
"""Size of the WAL at which the writer waits for readers, and truncates it. It grows
this large if readers keep it from being reused."""

CHECKPOINT_BYTES = 4 << 20
"""Approximate growth of the WAL between two checkpoints."""


class WriteAheadLog:
    """
    Run checkpoints on the writer's thread, between its transactions.

    SQLite's automatic checkpoints would run inside a commit, which delays its
    acknowledgment, and would hide their errors.

    Args:
        connection: The writer's connection.
        path: The database file.

    Attributes:
        is_pinned: Whether a reader blocked the last call to ``try_to_truncate``.
        had_io_error: Whether the WAL may have a hole, and must be truncated before the
            next write.
    """

    def __init__(self, connection: sqlite3.Connection, path: Path) -> None:
        self.is_pinned = False
        self.had_io_error = False
        self._path = path
        self._connection = connection
        self._bytes_until_checkpoint = jittered(CHECKPOINT_BYTES)

    def record_growth(self, size: int) -> None:
        """Count an estimated number of bytes toward the next checkpoint."""
        self._bytes_until_checkpoint -= size

    def checkpoint_if_due(self) -> None:
        """Checkpoint if enough has been written since the previous checkpoint."""
        if self._bytes_until_checkpoint > 0:
            return
        self._bytes_until_checkpoint = jittered(CHECKPOINT_BYTES)
        if stat_file(self._path, "-wal").st_size >= MAX_WAL_BYTES:
            self.try_to_truncate()
        else:
            # This waits for no reader, and keeps the file, because overwriting it is
            # faster to sync than appending to it.
            fetch_value(self._connection, "PRAGMA wal_checkpoint(PASSIVE)")

    def try_to_truncate(self) -> bool:
        """
        Truncate the WAL, and return False if a reader prevents that.

        If the previous attempt was blocked too, this one does not wait for the reader.
        """
        connection = self._connection
        if self.is_pinned:
            connection.execute("PRAGMA busy_timeout = 0")
        try:
            self.is_pinned = not self.truncate()
        finally:
            connection.execute(f"PRAGMA busy_timeout = {database.LOCK_TIMEOUT * 1000}")
        return not self.is_pinned

    def truncate(self) -> bool:
        """Checkpoint and empty the WAL, or return False if a reader prevents that."""
        is_blocked = fetch_value(self._connection, "PRAGMA wal_checkpoint(TRUNCATE)")
        return not is_blocked


def jittered(amount: int) -> int:
    """
    Return a random number within 50% of the given amount.

    All nodes write the same data. Without jitter, nodes on the same host would index
    and checkpoint at the same moment, which would delay every message.
    """
    return randint(amount // 2, amount + amount // 2)
