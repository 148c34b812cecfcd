"""Tests for attachments on disk: partial files, verification and the quota."""

import os
import shutil
from collections import Counter
from collections.abc import Iterator
from hashlib import sha256
from itertools import count
from pathlib import Path
from random import Random

import pytest

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.types import AuthorKey
from gossipchat.base.usage import FILES_DISK_MARGIN
from gossipchat.chat.files.config import FilesConfig
from gossipchat.chat.files.format import FileEncryptor
from gossipchat.chat.files.reference import CHUNK_BYTES, FileRef
from gossipchat.chat.node.services.durable_log.storage_limits import file_warnings
from gossipchat.chat.storage.files.file_storage import (
    MIN_CHARGE,
    DiskFile,
    FileRole,
    FileStorage,
    NoRoomError,
)

LOCAL, ANNA, BERT, HOSTED = (AuthorKey(bytes([n]) * 32) for n in range(4))
LOCK = bytes(16)
KEY = bytes(32)
SLOTS = 20
"""The quota, as a number of small files."""


class Disk:
    """A test wrapper around a ``FileStorage`` that records which files are evicted."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.evicted: list[FileRef] = []
        self._numbers = count()
        self.storage = self._open(min_free_bytes=0)

    def _open(self, min_free_bytes: int, slots: int = SLOTS) -> FileStorage:
        config = FilesConfig(slots * MIN_CHARGE, min_free_bytes)
        storage = FileStorage(
            self.directory,
            config,
            LOCAL,
            self.evicted.append,
            node_of=lambda device: LOCAL if device == HOSTED else device,
        )
        storage.load()
        return storage

    def restart(self, min_free_bytes: int = 0, slots: int = SLOTS) -> None:
        self.storage.close()
        self.storage = self._open(min_free_bytes, slots)

    def receive(self, uploader: AuthorKey, *, is_replica: bool = True) -> FileRef:
        file = FileRef(uploader, 1, sha256(str(next(self._numbers)).encode()).digest())
        self.storage.open_download(file, LOCK, is_replica=is_replica)
        self.storage.finish_download(file, is_replica=is_replica)
        return file

    def upload(self, content: bytes = b"x") -> FileRef:
        draft = self.storage.new_draft(len(content))
        draft.write(content)
        file = draft.finish()
        self.storage.commit_draft(draft, file)
        self.storage.release([file])
        return file

    def counts(self) -> dict[bytes, int]:
        paths = self.directory.glob("*/*")
        return Counter(bytes.fromhex(path.parent.name) for path in paths)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path / "files")
    yield disk
    disk.storage.close()


def encrypted(content: bytes) -> tuple[FileRef, list[tuple[int, bytes]]]:
    encryptor = FileEncryptor(ANNA, KEY)
    chunks = b"".join(encryptor.update(content))
    rest, file = encryptor.finish()
    stored = chunks + rest
    places = map(file.locate, range(file.block_count))
    return file, list(enumerate(stored[at : at + length] for at, length in places))


def test_partial_download_resumes_after_a_restart_and_corruption_is_not_served(
    disk: Disk,
) -> None:
    content = Random(1).randbytes(3 * CHUNK_BYTES)
    file, blocks = encrypted(content)
    disk.storage.open_download(file, LOCK, is_replica=False)
    disk.storage.write_blocks(file, [blocks[3], blocks[1]])
    disk.restart()

    assert disk.storage.open_download(file, LOCK, is_replica=False) == b"\1\0\1"
    disk.storage.write_blocks(file, [blocks[0], blocks[2]])
    disk.storage.finish_download(file, is_replica=True)
    disk.restart()

    assert disk.storage.get(file) == DiskFile(
        file=file, role=FileRole.PERSISTENT, lock=LOCK
    )
    assert disk.storage.read_range(file, KEY, 65_000, 70_000) == content[65_000:135_000]
    (path,) = disk.directory.glob("*/*")
    assert path.stat().st_mode & 0o777 == 0o600
    with path.open("r+b") as stored:
        stored.write(b"rot")
    assert disk.storage.read_block(file, 0) is None
    assert disk.storage.read_block(file, 1) == blocks[1][1]
    assert disk.storage.read_range(file, KEY, 0, 1) is None


@pytest.mark.promise("files")
@pytest.mark.parametrize("slots", [SLOTS, SLOTS // 2])
def test_full_node_refuses_every_new_file_and_keeps_its_uploads_and_replicas(
    disk: Disk, slots: int
) -> None:
    """The node may also have been restarted with a lower quota."""
    for _ in range(SLOTS // 2):
        disk.receive(ANNA)
    for _ in range(SLOTS // 2):
        disk.upload()
    disk.restart(slots=slots)

    with pytest.raises(NoRoomError, match=r"delete messages .* raise max_bytes"):
        disk.upload()
    for is_replica in (False, True):
        with pytest.raises(NoRoomError):
            disk.receive(BERT, is_replica=is_replica)

    assert disk.counts() == {LOCAL: SLOTS // 2, ANNA: SLOTS // 2}


def test_downloads_are_evicted_starting_with_the_least_recently_used(
    disk: Disk,
) -> None:
    used, first, second = (disk.receive(ANNA, is_replica=False) for _ in range(3))
    disk.storage.mark_used(used)
    for _ in range(SLOTS - 3):
        disk.receive(BERT)

    disk.receive(BERT)
    disk.upload()
    disk.receive(BERT, is_replica=False)

    assert disk.evicted == [first, second, used]


def test_replicas_leave_room_for_the_nodes_own_uploads_and_downloads(
    disk: Disk,
) -> None:
    for _ in range(SLOTS - 2):
        replica = disk.receive(BERT)

    with pytest.raises(NoRoomError):
        disk.receive(BERT)
    downloaded = disk.receive(ANNA, is_replica=False)
    with pytest.raises(NoRoomError):
        disk.storage.open_download(downloaded, LOCK, is_replica=True)
    disk.upload()
    disk.storage.open_download(replica, LOCK, is_replica=True)  # A repair

    assert disk.counts() == {LOCAL: 1, ANNA: 1, BERT: SLOTS - 2}


@pytest.mark.parametrize("uploader", [LOCAL, HOSTED])
@pytest.mark.parametrize("was_cached", [False, True])
def test_own_file_that_was_downloaded_again_is_never_evicted(
    disk: Disk, uploader: AuthorKey, was_cached: bool
) -> None:
    """Release 1.0 stored such a file as a cached download."""
    own = disk.receive(uploader, is_replica=False)
    if was_cached:
        (path,) = disk.directory.glob("*/*")
        path.rename(path.with_suffix(f".{FileRole.CACHED}"))
        disk.restart()

    for _ in range(SLOTS):
        disk.receive(ANNA, is_replica=False)

    assert disk.storage.adopt(own, LOCK) == DiskFile(
        file=own, role=FileRole.PERSISTENT, lock=LOCK
    )


def test_user_is_warned_before_the_quota_refuses_a_file(disk: Disk) -> None:
    for _ in range(SLOTS):
        disk.receive(ANNA, is_replica=False)
    assert file_warnings(disk.storage.usage()) == []

    while not file_warnings(disk.storage.usage()):
        disk.receive(ANNA)
    disk.restart()

    (warning,) = file_warnings(disk.storage.usage())
    assert "files.max_bytes" in warning.detail
    assert "Delete messages with large files" in warning.detail


def test_user_is_warned_before_the_disk_refuses_a_file(tmp_path: Path) -> None:
    free = shutil.disk_usage(tmp_path).free
    config = FilesConfig(min_free_bytes=free - FILES_DISK_MARGIN // 2)
    storage = FileStorage(tmp_path / "files", config, LOCAL, on_evicted=print)
    assert file_warnings(storage.usage()) == []

    (tmp_path / "files").mkdir()

    (warning,) = file_warnings(storage.usage())
    assert "Free some disk space" in warning.detail


def test_file_that_cannot_fit_in_the_quota_evicts_no_other_files(disk: Disk) -> None:
    for _ in range(SLOTS // 2):
        disk.upload()
        disk.receive(ANNA, is_replica=False)

    with pytest.raises(RefusedError, match="must keep"):
        disk.storage.new_draft(SLOTS // 2 * MIN_CHARGE + 1)
    with pytest.raises(RefusedError, match=r"stores at most 1\.2 MiB"):
        disk.storage.new_draft(SLOTS * MIN_CHARGE + 1)

    assert not disk.evicted


@pytest.mark.promise("files")
def test_files_are_refused_if_free_space_is_below_the_minimum(disk: Disk) -> None:
    file, blocks = encrypted(b"partial")
    disk.storage.open_download(file, LOCK, is_replica=True)
    disk.receive(ANNA)
    disk.restart(min_free_bytes=shutil.disk_usage(disk.directory).total)

    with pytest.raises(RefusedError, match="kept free for messages"):
        disk.upload()
    disk.storage.open_download(file, LOCK, is_replica=True)
    with pytest.raises(StorageError, match="too full"):
        disk.storage.write_blocks(file, blocks)

    assert disk.counts() == {ANNA: 2}


def test_unfinished_upload_counts_toward_the_quota_and_is_deleted_after_a_crash(
    disk: Disk,
) -> None:
    draft = disk.storage.new_draft(10 * MIN_CHARGE)
    draft.write(bytes(CHUNK_BYTES))
    with pytest.raises(RefusedError):
        disk.storage.new_draft(10 * MIN_CHARGE)
    assert draft.path.exists()

    Disk(disk.directory)

    assert not draft.path.exists()


def test_files_that_storage_did_not_write_are_ignored_and_kept(disk: Disk) -> None:
    file = disk.receive(ANNA)
    (path,) = disk.directory.glob("*/*")
    strays = [path.with_name("notes.txt"), disk.directory / "backup" / path.name]
    for stray in strays:
        stray.parent.mkdir(exist_ok=True)
        stray.touch()

    disk.restart()

    assert disk.storage.get(file) is not None
    assert disk.storage.usage().used_bytes == MIN_CHARGE
    assert all(stray.exists() for stray in strays)


@pytest.mark.parametrize("age", [-60, 60])
@pytest.mark.parametrize(
    ("is_replica", "role"), [(True, FileRole.CACHED), (False, FileRole.PARTIAL)]
)
def test_better_copy_wins_over_a_second_one_that_a_backup_has_restored(
    disk: Disk, age: int, is_replica: bool, role: FileRole
) -> None:
    disk.receive(ANNA, is_replica=is_replica)
    (replica,) = disk.directory.glob("*/*")
    restored = replica.with_suffix(f".{role}")
    restored.touch()
    modified_at = replica.stat().st_mtime - age
    os.utime(restored, (modified_at, modified_at))

    disk.restart()

    assert list(disk.directory.glob("*/*")) == [replica]


def test_block_of_an_unknown_or_deleted_file_is_missing(disk: Disk) -> None:
    file = disk.receive(ANNA)
    (path,) = disk.directory.glob("*/*")
    path.unlink()

    assert disk.storage.read_block(file, 0) is None
    assert disk.storage.read_block(file._replace(uploader=BERT), 0) is None


def test_unusable_directory_is_reported_with_its_path(disk: Disk) -> None:
    disk.receive(ANNA)
    (disk.directory / BERT.hex()).touch()

    with pytest.raises(StorageError, match=r"cannot use .*files"):
        disk.receive(BERT)


@pytest.mark.skipif(not Path("/proc/self/fd").is_dir(), reason="needs Linux's /proc")
def test_file_is_closed_before_it_is_renamed(disk: Disk) -> None:
    """Windows cannot rename a file that is open."""
    file, blocks = encrypted(bytes(100))
    disk.storage.open_download(file, LOCK, is_replica=False)
    disk.storage.write_blocks(file, blocks)
    assert disk.storage.read_block(file, 0)

    disk.storage.finish_download(file, is_replica=True)

    open_paths = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    assert not [path for path in open_paths if path.startswith(str(disk.directory))]
