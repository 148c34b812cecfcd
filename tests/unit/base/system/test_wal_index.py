"""A damaged write-ahead log is noticed, and an outdated index is not taken for one."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from gossipchat.base.system.wal_index import has_lost_commits

LOG_HEADER_BYTES = 32
FRAME_BYTES = 24 + 4096


class Crash:
    """A database in use, and a copy that stands for its disk after a power cut."""

    def __init__(self, directory: Path) -> None:
        self._live = directory / "live.db"
        self.path = directory / "crashed.db"
        self.log = directory / "crashed.db-wal"
        self.connection = sqlite3.connect(self._live, isolation_level=None)
        self.connection.execute("PRAGMA journal_mode = WAL")
        self.connection.execute("CREATE TABLE rows (n)")
        for _ in range(5):
            self.write()
        self.flush("", "-wal", "-shm")

    def write(self) -> None:
        self.connection.execute("INSERT INTO rows VALUES (1)")

    def flush(self, *suffixes: str) -> None:
        for suffix in suffixes:
            shutil.copyfile(f"{self._live}{suffix}", f"{self.path}{suffix}")

    def count_rows(self) -> int:
        with closing(sqlite3.connect(self.path)) as connection:
            return len(connection.execute("SELECT n FROM rows").fetchall())


@pytest.fixture
def crash(tmp_path: Path) -> Iterator[Crash]:
    crash = Crash(tmp_path)
    with closing(crash.connection):
        yield crash


@pytest.mark.parametrize(
    "log_bytes", [0, LOG_HEADER_BYTES, LOG_HEADER_BYTES + 100, None], ids=str
)
def test_power_cut_after_a_truncation_is_no_loss(
    crash: Crash, log_bytes: int | None
) -> None:
    """The saved index describes the old log. The next commit may be unfinished."""
    crash.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    crash.write()
    crash.flush("", "-wal")
    crash.log.write_bytes(crash.log.read_bytes()[:log_bytes])

    assert not has_lost_commits(crash.path, may_be_truncated=True)
    assert crash.count_rows() >= 5


def test_power_cut_while_the_log_starts_again_is_no_loss(crash: Crash) -> None:
    """Only the new header has reached the disk, in front of the old frames."""
    old_frames = crash.log.read_bytes()[LOG_HEADER_BYTES:]
    crash.connection.execute("PRAGMA wal_checkpoint")
    crash.write()
    crash.flush("", "-wal")
    crash.log.write_bytes(crash.log.read_bytes()[:LOG_HEADER_BYTES] + old_frames)

    assert not has_lost_commits(crash.path, may_be_truncated=False)
    assert crash.count_rows() == 5


@pytest.mark.parametrize("log_bytes", [10, LOG_HEADER_BYTES, 4 * FRAME_BYTES])
def test_log_that_was_cut_short_is_a_loss(crash: Crash, log_bytes: int) -> None:
    crash.log.write_bytes(crash.log.read_bytes()[:log_bytes])

    assert has_lost_commits(crash.path, may_be_truncated=True)


@pytest.mark.parametrize("filler", [b"\0", b"x"])
def test_log_that_was_overwritten_is_a_loss(crash: Crash, filler: bytes) -> None:
    crash.log.write_bytes(filler * crash.log.stat().st_size)

    assert has_lost_commits(crash.path, may_be_truncated=True)


def test_empty_log_is_a_loss_if_nothing_truncates_it(crash: Crash) -> None:
    crash.log.write_bytes(b"")

    assert has_lost_commits(crash.path, may_be_truncated=False)
