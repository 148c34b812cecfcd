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
from gossipchat.chat.files.config import FilesConfig
from gossipchat.chat.files.format import FileEncryptor
from gossipchat.chat.files.reference import CHUNK_BYTES, FileRef
from gossipchat.member.monitoring.status import file_warnings
from gossipchat.storage.files.file_storage import (
    MIN_CHARGE,
    DiskFile,
    FileRole,
    FileStorage,
    SpacePurpose,
)

LOCAL, ANNA, BERT, MALLORY = (AuthorKey(bytes([n]) * 32) for n in range(4))
LOCK = bytes(16)
KEY = bytes(32)
SLOTS = 20
"""The quota, as a number of small files."""


class Disk:
    """A test wrapper around a ``FileStorage`` that records which files are evicted."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.evicted: list[DiskFile] = []
        self._numbers = count()
        self.storage = self._open(min_free_bytes=0)

    def _open(self, min_free_bytes: int) -> FileStorage:
        config = FilesConfig(SLOTS * MIN_CHARGE, min_free_bytes)
        storage = FileStorage(self.directory, config, LOCAL, self.evicted.append)
        storage.load()
        return storage

    def restart(self, min_free_bytes: int = 0) -> None:
        self.storage.close()
        self.storage = self._open(min_free_bytes)

    def receive(
        self, uploader: AuthorKey, purpose: SpacePurpose = SpacePurpose.REPLICA
    ) -> FileRef:
        file = FileRef(uploader, 1, sha256(str(next(self._numbers)).encode()).digest())
        self.storage.open_download(file, LOCK, purpose)
        self.storage.finish_download(file, is_replica=purpose is SpacePurpose.REPLICA)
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
    chunks = encryptor.update(content)
    rest, file = encryptor.finish()
    stored = chunks + rest
    places = map(file.locate, range(file.block_count))
    return file, list(enumerate(stored[at : at + length] for at, length in places))


def test_partial_download_resumes_after_a_restart_and_corruption_is_not_served(
    disk: Disk,
) -> None:
    content = Random(1).randbytes(3 * CHUNK_BYTES)
    file, blocks = encrypted(content)
    disk.storage.open_download(file, LOCK, SpacePurpose.DOWNLOAD)
    disk.storage.write_blocks(file, [blocks[3], blocks[1]])
    disk.restart()

    assert disk.storage.open_download(file, LOCK, SpacePurpose.DOWNLOAD) == b"\1\0\1"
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
def test_member_who_uploads_ten_times_the_quota_displaces_only_their_own_files(
    disk: Disk,
) -> None:
    disk.upload()
    for _ in range(4):
        disk.receive(ANNA)
        disk.receive(BERT, SpacePurpose.DOWNLOAD)

    flood = [disk.receive(MALLORY) for _ in range(10 * SLOTS)]

    assert disk.counts() == {LOCAL: 1, ANNA: 4, BERT: 4, MALLORY: 11}
    assert [evicted.file for evicted in disk.evicted] == flood[:-11]
    assert disk.storage.usage().used_bytes == SLOTS * MIN_CHARGE


def test_new_uploader_gets_a_fair_share_by_evicting_the_largest_uploaders_files(
    disk: Disk,
) -> None:
    for _ in range(SLOTS):
        disk.receive(MALLORY)

    for _ in range(SLOTS):
        disk.receive(ANNA)

    assert disk.counts() == {ANNA: SLOTS // 2, MALLORY: SLOTS // 2}


def test_download_evicts_the_least_recently_used_download_before_any_replica(
    disk: Disk,
) -> None:
    replicas = [disk.receive(MALLORY) for _ in range(SLOTS - 2)]
    used, unused = (disk.receive(ANNA, SpacePurpose.DOWNLOAD) for _ in range(2))
    disk.storage.mark_used(used)

    large = FileRef(BERT, 2 * MIN_CHARGE, bytes(32))
    disk.storage.open_download(large, LOCK, SpacePurpose.DOWNLOAD)

    assert [evicted.file for evicted in disk.evicted] == [unused, used, replicas[0]]


@pytest.mark.promise("files")
def test_download_of_a_huge_file_cannot_evict_all_replicas_and_uploads(
    disk: Disk,
) -> None:
    """
    Announcing a huge file costs an attacker nothing. If a user tries to download it,
    the node must not evict all of its other files to make space.
    """
    for _ in range(SLOTS // 2):
        disk.receive(ANNA)
        disk.storage.set_has_copies(disk.upload(), has_copies=True)

    huge = FileRef(MALLORY, (SLOTS - 1) * MIN_CHARGE, bytes(32))
    with pytest.raises(RefusedError, match="cannot evict"):
        disk.storage.open_download(huge, LOCK, SpacePurpose.DOWNLOAD)
    assert not disk.evicted

    for digest in (b"a" * 32, b"b" * 32):
        large = FileRef(MALLORY, (SLOTS // 2 - 1) * MIN_CHARGE, digest)
        disk.storage.open_download(large, LOCK, SpacePurpose.DOWNLOAD)
        disk.storage.close_download(large)
    assert disk.counts() == {LOCAL: SLOTS // 4, ANNA: SLOTS // 4, MALLORY: 1}


def test_local_upload_is_evicted_only_once_another_member_has_a_copy(
    disk: Disk,
) -> None:
    own = [disk.upload() for _ in range(SLOTS)]

    with pytest.raises(RefusedError, match="cannot evict"):
        disk.upload()
    with pytest.raises(RefusedError, match="cannot evict"):
        disk.receive(ANNA, SpacePurpose.DOWNLOAD)
    disk.storage.set_has_copies(own[5], has_copies=True)
    disk.upload()

    assert [evicted.file for evicted in disk.evicted] == [own[5]]


def test_no_upload_or_replica_is_evicted_until_the_user_has_been_warned(
    disk: Disk,
) -> None:
    for _ in range(SLOTS // 2):
        disk.storage.set_has_copies(disk.upload(), has_copies=True)
    disk.receive(ANNA)
    assert file_warnings(disk.storage.usage()) == []
    with pytest.raises(RefusedError, match="cannot evict"):
        disk.storage.new_draft(SLOTS // 2 * MIN_CHARGE)

    while not file_warnings(disk.storage.usage()):
        disk.receive(ANNA)
    disk.restart()

    assert not disk.evicted
    (warning,) = file_warnings(disk.storage.usage())
    assert "last copy" in warning.detail


def test_file_that_cannot_fit_in_the_quota_evicts_no_other_files(disk: Disk) -> None:
    for _ in range(SLOTS // 2):
        disk.upload()
        disk.receive(ANNA, SpacePurpose.DOWNLOAD)

    with pytest.raises(RefusedError, match="cannot evict"):
        disk.storage.new_draft(SLOTS // 2 * MIN_CHARGE + 1)
    with pytest.raises(RefusedError, match=r"stores at most 1\.2 MiB"):
        disk.storage.new_draft(SLOTS * MIN_CHARGE + 1)

    assert not disk.evicted


@pytest.mark.promise("files")
def test_files_are_refused_if_free_space_is_below_the_minimum(disk: Disk) -> None:
    file, blocks = encrypted(b"partial")
    disk.storage.open_download(file, LOCK, SpacePurpose.REPLICA)
    disk.receive(ANNA)
    disk.restart(min_free_bytes=shutil.disk_usage(disk.directory).total)

    with pytest.raises(RefusedError, match="kept free for messages"):
        disk.upload()
    disk.storage.open_download(file, LOCK, SpacePurpose.REPLICA)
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
def test_replica_wins_over_a_second_copy_that_a_backup_has_restored(
    disk: Disk, age: int
) -> None:
    disk.receive(ANNA)
    (replica,) = disk.directory.glob("*/*")
    restored = replica.with_suffix(f".{FileRole.CACHED}")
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
    disk.storage.open_download(file, LOCK, SpacePurpose.DOWNLOAD)
    disk.storage.write_blocks(file, blocks)
    assert disk.storage.read_block(file, 0)

    disk.storage.finish_download(file, is_replica=True)

    open_paths = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
    assert not [path for path in open_paths if path.startswith(str(disk.directory))]
