"""Take and test the file locks that show that a node is running."""

import fcntl
import time
from pathlib import Path

DATA_DIR_LOCK = "lock"
"""The file that a node locks in its data directory."""

LOCK_ATTEMPTS = 100
LOCK_RETRY_INTERVAL = 0.005


def try_lock(descriptor: int) -> bool:
    """
    Lock an open file until it is closed, and return False if a node has locked it.

    Raises:
        OSError: The file system does not support locks.
    """
    for _ in range(LOCK_ATTEMPTS):
        if _flock(descriptor, fcntl.LOCK_EX):
            return True
        # ``is_locked`` holds a shared lock for a moment, which is worth waiting for.
        if not _flock(descriptor, fcntl.LOCK_SH):
            return False
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        time.sleep(LOCK_RETRY_INTERVAL)
    return False


def is_locked(path: Path) -> bool:
    """Return whether a node has locked a file. An unreadable one is not locked."""
    try:
        with open(path, "rb") as file:
            return not _flock(file.fileno(), fcntl.LOCK_SH)
    except OSError:
        return False


def _flock(descriptor: int, mode: int) -> bool:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
