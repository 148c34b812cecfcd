"""Tests for syncing, and for disks that are full, failing or not writable."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from gossipchat.base.errors import StorageError
from gossipchat.chat.protocol.core.events import OpenMessages
from gossipchat.chat.storage.storage import Storage
from tests.privileges import requires_other_users
from tests.unit.chat.storage.builders import (
    BlockingStorage,
    call_and_wait,
    make_entry,
    open_storage,
)

PROJECT_ROOT = Path(__file__).parents[4]

requires_strace = pytest.mark.skipif(
    not shutil.which("strace"), reason="strace is not installed"
)


def trace_writes(
    path: Path, origin: str, count: int, *strace_options: str
) -> tuple[list[str], str]:
    """Run ``writer_process`` under strace, and return its results and the trace."""
    trace_file = path.with_name("trace")
    strace = ["strace", "-fyo", str(trace_file), *strace_options]
    writer = [
        sys.executable,
        "-m",
        "tests.unit.chat.storage.writer_process",
        str(path),
        origin,
    ]
    output = subprocess.check_output(
        strace + writer, input="\n" * count, text=True, cwd=PROJECT_ROOT
    )
    _opened, *results = output.splitlines()
    return results, trace_file.read_text()


@requires_strace
@pytest.mark.parametrize("origin", ["local", "remote"])
def test_batch_is_synced_before_it_is_reported_as_stored(
    tmp_path: Path, origin: str
) -> None:
    results, trace = trace_writes(
        tmp_path / "db", origin, 5, "-etrace=fsync,fdatasync,write"
    )

    assert results == ["stored"] * 5
    # Split the trace at each line of output. The first part precedes "open".
    calls_before_each_result = re.split(r"write\(1<.*", trace)[1:6]
    synced_wal = [
        bool(re.search(r"sync\(\d+<\S*db-wal>", calls))
        for calls in calls_before_each_result
    ]
    assert synced_wal == [True] * 5


@pytest.mark.full
@requires_strace
def test_failed_sync_rejects_the_write_and_forces_a_checkpoint(tmp_path: Path) -> None:
    """The kernel reports a failed sync only once, and may then drop the dirty pages."""
    path = tmp_path / "chat.db"
    # strace counts calls per thread, and only the writer syncs as many as 25 times.
    calls = "fsync,fdatasync"  # Which one SQLite uses depends on how it was built.
    results, trace = trace_writes(
        path, "local", 27, f"-etrace={calls}", f"-einject={calls}:error=EIO:when=25"
    )

    assert "is failing: check the system log" in results.pop(24)
    assert results == ["stored"] * 26
    after_failure = trace.split("(INJECTED)")[1]
    synced_files = re.findall(r"sync\(\d+<\S*(chat\.db\S*)>", after_failure)
    # A checkpoint syncs the WAL and then the database.
    assert synced_files[:2] == ["chat.db-wal", "chat.db"]
    with open_storage(path) as storage:
        assert storage.texts() == [str(number) for number in range(1, 27)]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a file system of 2 MiB."""
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", tmp_path]):
        pytest.skip("mounting a file system requires root")
    yield tmp_path
    subprocess.check_call(["umount", tmp_path])


def test_full_disk_rejects_writes_until_space_is_freed(small_disk: Path) -> None:
    """Acknowledged batches survive, and the rejected batch leaves nothing behind."""
    filler = small_disk / "filler"
    filler.write_bytes(bytes(1 << 20))
    with open_storage(small_disk / "chat.db") as storage:
        with pytest.raises(StorageError, match="is full: free some space"):
            while True:
                batch = storage.ann.compose([make_entry()] * 64)
                storage.put(batch, is_local=True)
        with pytest.raises(StorageError, match="is full: free some space"):
            storage.put(batch, is_local=True)
        assert len(storage.texts()) == batch.first - 1

        filler.unlink()
        storage.put(batch, is_local=True)
        storage.restart()
        assert len(storage.texts()) == batch.last


def test_store_opens_repeatedly_on_a_disk_that_stays_full(small_disk: Path) -> None:
    with open_storage(small_disk / "chat.db") as storage:
        storage.put(storage.ann.compose([make_entry()]), is_local=True)

        for number in range(10):
            storage.raw.close()
            filler = small_disk / f"filler-{number}"
            filler.write_bytes(bytes(shutil.disk_usage(small_disk).free))
            storage.restart()

        assert len(storage.texts()) == 1


def test_new_database_cannot_be_opened_on_a_full_disk(small_disk: Path) -> None:
    (small_disk / "filler").write_bytes(bytes(2 << 20))

    with pytest.raises(StorageError, match=r"chat\.db.*full"):
        Storage(small_disk / "chat.db").open()


def test_corrupt_database_is_salvaged_once_disk_space_is_freed(
    small_disk: Path,
) -> None:
    """The old file must stay in place until its replacement has been created."""
    with open_storage(small_disk / "chat.db") as storage:
        storage.raw.close()
        filler = small_disk / "filler"
        filler.write_bytes(bytes(shutil.disk_usage(small_disk).free - 65536))

        with pytest.raises(StorageError, match="is full"):
            storage.restart("REPLACE INTO marks VALUES ('damaged', 1)")

        filler.unlink()
        assert storage.restart().salvage_from is not None


OPEN_AS_NOBODY = """
import os, sys
from pathlib import Path
from gossipchat.base.errors import StorageError
from gossipchat.chat.storage.storage import Storage
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
try:
    Storage(Path(sys.argv[1])).open()
except StorageError as exc:
    print(exc)
"""


@pytest.mark.full
@requires_other_users
@pytest.mark.parametrize("file_mode", [None, 0o600, 0o644])
def test_opening_the_database_fails_without_write_permission(
    file_mode: int | None,
) -> None:
    """Root can write anywhere, so the test opens the database as ``nobody``."""
    # Other users cannot enter pytest's temporary directories.
    with TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        path = Path(directory) / "chat.db"
        if file_mode is not None:
            Storage(path).open()
            path.chmod(file_mode)
        command = [sys.executable, "-c", OPEN_AS_NOBODY, str(path)]
        output = subprocess.check_output(command, text=True, cwd=PROJECT_ROOT)

    assert output.startswith(f"{path} is not writable")


def test_writes_fail_but_reads_succeed_while_a_required_file_cannot_be_saved(
    storage: BlockingStorage,
) -> None:
    def fail() -> None:
        raise StorageError("cannot write the roster")

    batch = storage.ann.compose([make_entry("hello")])
    storage.raw.transactions.before_commit = fail

    with pytest.raises(StorageError, match="cannot write the roster"):
        storage.put(batch)
    assert storage.raw.transactions.failure == "cannot write the roster"
    assert storage.texts() == []
    only_reads = OpenMessages(read=lambda *_: None, wall_ms=0)
    assert not call_and_wait(storage.raw.execute, only_reads).failed
    assert not storage.raw.ok

    storage.raw.transactions.before_commit = lambda: None
    storage.put(batch)
    assert storage.raw.ok
    assert storage.texts() == ["hello"]
