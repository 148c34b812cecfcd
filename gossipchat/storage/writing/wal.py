"""Keep SQLite's write-ahead log (WAL) short by copying it into the database file."""

import sqlite3
from pathlib import Path
from queue import SimpleQueue
from random import randint
from threading import Event, Lock

from gossipchat.base.system.database_errors import error_code
from gossipchat.storage.engine import database
from gossipchat.storage.engine.database import fetch_value, stat_file

MAX_WAL_BYTES = 64 << 20
"""Size of the WAL at which the writer pauses to checkpoint and truncate it. It grows
this large if readers keep it from being reused."""

CHECKPOINT_BYTES = 4 << 20
"""Approximate growth of the WAL between two background checkpoints."""


class WriteAheadLog:
    """
    Schedule and run checkpoints.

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
        self._checkpoint_connection = database.connect(path)
        self._checkpoint_queue: SimpleQueue[bool] = SimpleQueue()
        # SQLite fails immediately if another checkpoint is running, instead of waiting.
        self._checkpoint_lock = Lock()
        self._is_nearly_copied = Event()
        self._bytes_until_checkpoint = jittered(CHECKPOINT_BYTES)

    def record_growth(self, size: int) -> None:
        """Count an estimated number of bytes toward the next checkpoint."""
        self._bytes_until_checkpoint -= size

    def checkpoint_if_due(self) -> None:
        """Start a checkpoint if enough has been written since the previous one."""
        if self._is_nearly_copied.is_set():
            self._copy_remainder()
        if self._bytes_until_checkpoint > 0:
            return
        self._bytes_until_checkpoint = jittered(CHECKPOINT_BYTES)
        if stat_file(self._path, "-wal").st_size >= MAX_WAL_BYTES:
            self.try_to_truncate()
        else:
            self._checkpoint_queue.put(True)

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
        with self._checkpoint_lock:
            is_blocked = fetch_value(
                self._connection, "PRAGMA wal_checkpoint(TRUNCATE)"
            )
        return not is_blocked

    def run_checkpointer(self) -> None:
        """Run checkpoints on a separate connection, without blocking the writer."""
        while self._checkpoint_queue.get():
            try:
                with self._checkpoint_lock:
                    fetch_value(self._checkpoint_connection, "PRAGMA wal_checkpoint")
                self._is_nearly_copied.set()
            except sqlite3.Error as exc:
                if error_code(exc) == sqlite3.SQLITE_IOERR:
                    self.had_io_error = True

    def stop_checkpointer(self) -> None:
        """Make ``run_checkpointer`` return after the checkpoints that are queued."""
        self._checkpoint_queue.put(False)

    def close(self) -> None:
        """Close the checkpointer's connection, once its thread has ended."""
        self._checkpoint_connection.close()

    def _copy_remainder(self) -> None:
        """
        Checkpoint the few commits that were made during a background checkpoint.

        SQLite reuses the WAL only once all of it has been copied, which a background
        checkpoint never achieves while writes continue. Overwriting the file is faster
        to sync than appending to it.
        """
        if not self._checkpoint_lock.acquire(blocking=False):
            return  # The next background checkpoint has already begun.
        try:
            self._is_nearly_copied.clear()
            fetch_value(self._connection, "PRAGMA wal_checkpoint")
        finally:
            self._checkpoint_lock.release()


def jittered(amount: int) -> int:
    """
    Return a random number within 50% of the given amount.

    All nodes write the same data. Without jitter, nodes on the same host would index
    and checkpoint at the same moment, which would delay every message.
    """
    return randint(amount // 2, amount + amount // 2)
