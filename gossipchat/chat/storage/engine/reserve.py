"""
Set disk space aside, so that the database can still be opened once the disk is full.

Opening needs room for SQLite's shared-memory file, and for one small transaction that
records the start. Without that record, a later start could not recognize a restore.
"""

import os
from contextlib import suppress
from pathlib import Path

from gossipchat.base.memory import KIB
from gossipchat.base.system.database_errors import has_free_space
from gossipchat.base.system.files import restrict_to_owner

RESERVE_BYTES = 256 * KIB
"""Enough for several starts, because a crash does not give back what a start took."""


def release_if_needed(database_path: Path) -> None:
    """Free the reserved space if the disk is nearly full."""
    if not has_free_space(database_path):
        with suppress(OSError):
            _reserve_path(database_path).unlink()


def refill(database_path: Path) -> None:
    """Reserve as much of ``RESERVE_BYTES`` as the disk has room for."""
    path = _reserve_path(database_path)
    with suppress(OSError):
        path.touch(0o600)
        restrict_to_owner(path)
        with path.open("ab") as file:
            # A file system that compresses would store zeros in no space at all.
            file.write(os.urandom(max(0, RESERVE_BYTES - file.tell())))


def _reserve_path(database_path: Path) -> Path:
    return Path(f"{database_path}.reserve")
