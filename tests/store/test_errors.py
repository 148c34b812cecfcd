"""What goes wrong with a disk is said of the disk, not of the file on it."""

import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from gossipchat.errors import StoreError
from gossipchat.node.log_events import StoreSetAside
from gossipchat.store import repair
from gossipchat.store.reader import Reader
from tests.store.builders import opened

UNREADABLE = Path("/proc/self/mem")
"""Reading its first bytes is an input/output error, as of a bad sector."""


def test_a_file_that_the_disk_does_not_give_back_is_not_readable(
    tmp_path: Path,
) -> None:
    """EIO; anything else that is wrong with it is not the disk's fault."""
    (tmp_path / "whole").write_bytes(bytes(3 * 2**20 + 1))
    with ExitStack() as files:
        assert repair.is_readable(tmp_path / "whole", files)
        assert repair.is_readable(tmp_path / "nowhere", files)
        assert not repair.is_readable(UNREADABLE, files)


def test_what_can_not_be_read_is_blamed_on_the_disk(tmp_path: Path) -> None:
    """SQLite calls it malformed; a restart, or a backup put there, would not help."""
    corrupt = sqlite3.DatabaseError("malformed")
    corrupt.sqlite_errorcode = sqlite3.SQLITE_CORRUPT

    def meet_it(reader: Reader) -> None:
        raise corrupt

    path = tmp_path / "chat.db"
    with opened(path) as kept:
        kept.store.path = UNREADABLE
        for _ in range(2):
            with pytest.raises(StoreError, match="dmesg"):
                kept.ask(meet_it)
    with closing(sqlite3.connect(path)) as database:
        marks = database.execute("SELECT what FROM marks").fetchall()
    assert ("damaged",) not in marks, "to repair it at the next start would be in vain"
    told = str(StoreSetAside(Path("old.db"), is_unread=True))
    assert "dmesg" in told and "old.db" in told
    assert "dmesg" not in str(StoreSetAside(Path("old.db")))
