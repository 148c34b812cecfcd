"""What is acknowledged is on disk: syncs, disks that fill or fail."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from gossipchat.errors import StoreError
from gossipchat.store.store import Store
from tests.unit.store.builders import make_entry, open_store

ROOT = Path(__file__).parents[3]
TALKER = [sys.executable, "-m", "tests.unit.store.talker"]

strace = pytest.mark.skipif(not shutil.which("strace"), reason="strace isn't installed")


def traced(path: Path, whose: str, times: int, *options: str) -> tuple[list[str], str]:
    """The answers of a talker, and its system calls."""
    trace = path.with_name("trace")
    command = ["strace", "-fyo", str(trace), *options, *TALKER, str(path), whose]
    told = subprocess.check_output(command, input="\n" * times, text=True, cwd=ROOT)
    return told.splitlines()[1:], trace.read_text()


@strace
@pytest.mark.parametrize("whose", ["own", "others"])
def test_own_batches_are_fsynced_before_they_are_acknowledged(
    tmp_path: Path, whose: str
) -> None:
    """And those of others are not: they can come again."""
    answers, calls = traced(tmp_path / "db", whose, 5, "-etrace=fsync,fdatasync,write")
    assert [len(answer.split()) for answer in answers] == [3] * 5
    _, *spoken = re.split(r"write\(1<.*", calls)  # "open", five answers, the end
    synced = [bool(re.search(r"sync\(\d+<\S*db-wal>", part)) for part in spoken]
    assert synced[:5] == [whose == "own"] * 5


@strace
def test_a_failing_disk_refuses_and_is_not_believed_too_soon(tmp_path: Path) -> None:
    """The kernel reports a failed fsync once and may then forget the pages."""
    # strace counts by thread; nobody but the writer syncs that often
    inject = "-etrace=fdatasync", "-einject=fdatasync:error=EIO:when=25"
    answers, calls = traced(tmp_path / "chat.db", "own", 27, *inject)
    assert "is failing: check the system log" in answers.pop(24)
    assert [len(answer.split()) for answer in answers] == [3] * 26
    synced = re.findall(r"sync\(\d+<\S*(chat\.db\S*)>", calls.split("(INJECTED)")[1])
    assert synced[:2] == ["chat.db-wal", "chat.db"], "folded in and synced first"
    with open_store(tmp_path / "chat.db") as kept:
        assert kept.texts() == [str(number) for number in range(1, 27)]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 2 MiB."""
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", tmp_path]):
        pytest.skip("nothing can be mounted here; that needs root")
    yield tmp_path
    subprocess.check_call(["umount", tmp_path])


def test_a_full_disk_refuses_and_all_is_well_with_room(small_disk: Path) -> None:
    """What was acknowledged stays, what was refused is not there."""
    (ballast := small_disk / "ballast").write_bytes(bytes(1 << 20))
    with open_store(small_disk / "chat.db") as kept:
        with pytest.raises(StoreError, match="is full: free some space"):
            while run := kept.ann.compose([make_entry()] * 64):
                kept.put(run, own=True)
        with pytest.raises(StoreError, match="is full: free some space"):
            kept.put(run, own=True)
        assert len(kept.texts()) == run.first - 1
        ballast.unlink()
        kept.put(run, own=True)
        kept.restart()
        assert len(kept.texts()) == run.last


def test_no_store_is_begun_on_a_full_disk(small_disk: Path) -> None:
    (small_disk / "ballast").write_bytes(bytes(2 << 20))
    with pytest.raises(StoreError, match=r"chat\.db.*full"):
        Store(small_disk / "chat.db").open()


def test_no_file_is_set_aside_and_forgotten_on_a_full_disk(small_disk: Path) -> None:
    with open_store(small_disk / "chat.db") as kept:
        kept.store.close()
        free = shutil.disk_usage(small_disk).free
        (ballast := small_disk / "ballast").write_bytes(bytes(free - 65536))
        with pytest.raises(StoreError, match="is full"):
            kept.restart("PRAGMA user_version = 1")
        ballast.unlink()
        assert kept.restart().salvage_from


OPEN_AS_NOBODY = """
import os, sys
from pathlib import Path
from gossipchat.errors import StoreError
from gossipchat.store.store import Store
os.setgroups([])
os.setgid(65534)
os.setuid(65534)
try:
    Store(Path(sys.argv[1])).open()
except StoreError as problem:
    print(problem)
"""


def is_alone() -> bool:
    """Whether this user can become no other: all but root, and root of one user."""
    users = Path("/proc/self/uid_map").read_text(encoding="ascii").split()
    return os.geteuid() != 0 or users[2] == "1"


@pytest.mark.skipif(is_alone(), reason="only the machine's root can become nobody")
@pytest.mark.parametrize("mode", [None, 0o600, 0o644])
def test_what_is_not_ours_to_write_is_refused(tmp_path: Path, mode: int | None) -> None:
    """Root may write anywhere, so this is tried as nobody."""
    place = Path(mkdtemp())  # pytest's own directories let nobody pass
    place.chmod(0o755)
    path = place / "chat.db"
    if mode is not None:
        Store(path).open()
        path.chmod(mode)
    command = [sys.executable, "-c", OPEN_AS_NOBODY, str(path)]
    told = subprocess.check_output(command, text=True, cwd=ROOT)
    shutil.rmtree(place)
    assert told.startswith(f"{path} is not writable")
