"""
Keep encrypted attachments on disk, within a quota.

Each file's path contains its metadata, so the directory needs no index and survives the
loss of the database::

    files/UPLOADER/DIGEST-SIZE-LOCK.ROLE
    files/drafts/RANDOM

Everything here blocks. The methods of ``FileStorage`` must all be called from one
thread, except where noted. A ``FileDraft`` can be used from any thread, one call at a
time.
"""

import errno
import os
import re
import secrets
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from functools import partial
from heapq import nlargest
from itertools import accumulate
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.system.directories import allow_long_paths, free_bytes
from gossipchat.base.system.files import (
    move_file,
    open_private,
    read_at,
    sync_directory,
    sync_file,
    write_at,
)
from gossipchat.base.types import AuthorKey
from gossipchat.base.usage import FileUsage
from gossipchat.chat.files.config import FilesConfig
from gossipchat.chat.files.format import (
    FILE_KEY_BYTES,
    FileEncryptor,
    decrypt_chunk,
    find_missing_chunks,
    read_block,
)
from gossipchat.chat.files.reference import CHUNK_BYTES, MAX_BLOCK_BYTES, FileRef

MIN_CHARGE = 64 * 1024
"""The least that a file counts toward the quota. This limits the number of files, and
with it the memory that describes them."""

REPLICA_SHARE = 0.9
"""The part of the quota beyond which persistent files leave no room for a new replica.
People cannot delete each other's files, so a node that replicas had filled completely
could neither send nor open a file."""

MAX_OPEN_FOR_READING = 16

WRITEBACK_BYTES = 4 << 20
"""Bytes after which the kernel is asked to start writing a file to disk. If a gigabyte
were left for the final sync, the sync of a message could have to wait behind it."""

_RAISE_QUOTA = (
    "raise max_bytes under [files] in the node's --config FILE and restart the node"
)

_UPLOADER_NAME = re.compile(r"[0-9a-f]{64}")
_FILE_NAME = re.compile(
    r"([0-9a-f]{64})-(0|[1-9][0-9]{0,9})-([0-9a-f]{32}|)\.(partial|cached|persistent)"
)


class FileRole(StrEnum):
    """
    The state of a file on disk: partial, cached or persistent.

    The value is also the extension of the file's name. The roles are listed from the
    least to the most valuable.
    """

    PARTIAL = "partial"
    CACHED = "cached"
    """A local user has downloaded the file."""
    PERSISTENT = "persistent"
    """This node uploaded the file, or stores a replica of it for the uploader. Such a
    file may be the last copy, so it is never evicted."""


class NoRoomError(RefusedError):
    """A file does not fit, even without the downloads. Deleting files makes room."""


class DiskFile(Struct, frozen=True, kw_only=True):
    """A complete or partial file on disk."""

    file: FileRef
    role: FileRole
    lock: bytes
    """The hash of the secret key that deletes the log entry which announces this file.
    For a local upload, this is empty until the message has been sent."""


class _Writer:
    """A file that is open for writing. Writes must leave ``min_free_bytes`` free."""

    def __init__(self, path: Path, min_free_bytes: int, expected_bytes: int) -> None:
        self.fd = open_private(path, os.O_RDWR | os.O_CREAT)
        self._directory = path.parent
        self.remaining_bytes = expected_bytes
        self._min_free_bytes = min_free_bytes
        self._unflushed_bytes = 0

    def write(self, pieces: Iterable[tuple[int, bytes]]) -> None:
        """Write data at the given offsets."""
        # Other programs may have filled the disk since the space was reserved.
        available = free_bytes(self._directory) - self._min_free_bytes
        for offset, data in pieces:
            available -= len(data)
            if available < 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            written = 0
            while written < len(data):
                written += write_at(self.fd, data[written:], offset + written)
            self.remaining_bytes = max(self.remaining_bytes - written, 0)
            self._start_writeback(offset + written, written)

    def close(self) -> None:
        """Close the file. Calling this again has no effect."""
        self.remaining_bytes = 0
        if self.fd >= 0:
            # Errors that matter have been reported by the sync.
            with suppress(OSError):
                os.close(self.fd)
            self.fd = -1

    def _start_writeback(self, end: int, written: int) -> None:
        self._unflushed_bytes += written
        if sys.platform == "linux" and self._unflushed_bytes >= WRITEBACK_BYTES:
            start = max(end - self._unflushed_bytes, 0)
            os.posix_fadvise(self.fd, start, end - start, os.POSIX_FADV_DONTNEED)
            self._unflushed_bytes = 0


class FileDraft:
    """
    An upload that is being encrypted to a temporary file.

    Create one with ``FileStorage.new_draft``.

    Attributes:
        key: The file's key.
        charge: The part of the quota that is reserved for the file.
    """

    def __init__(
        self, path: Path, uploader: AuthorKey, size: int, min_free_bytes: int
    ) -> None:
        self.path = path
        self.key = secrets.token_bytes(FILE_KEY_BYTES)
        self.charge = charge_for(FileRef(uploader, size, digest=b""))
        self.writer = _Writer(path, min_free_bytes, expected_bytes=self.charge)
        self._encryptor = FileEncryptor(uploader, self.key)
        self._offset = 0

    def write(self, plaintext: bytes) -> None:
        """Append to the file, or raise ``StorageError``."""
        self._append(self._encryptor.update(plaintext))

    def finish(self) -> FileRef:
        """Complete and sync the file, or raise ``StorageError``."""
        rest, file = self._encryptor.finish()
        self._append([rest])
        with _explaining_errors(self.path.parent):
            sync_file(self.writer.fd)
        return file

    def read(self, file: FileRef) -> Iterator[bytes]:
        """Yield the plaintext of the finished file in pieces."""
        for number in range(file.chunk_count):
            offset, length = file.locate(number)
            with _explaining_errors(self.path.parent):
                chunk = read_at(self.writer.fd, length, offset)
            yield decrypt_chunk(self.key, number, chunk)

    def _append(self, pieces: list[bytes]) -> None:
        *offsets, end = accumulate(map(len, pieces), initial=self._offset)
        with _explaining_errors(self.path.parent):
            self.writer.write(zip(offsets, pieces, strict=True))
        self._offset = end


class FileStorage:
    """
    Store encrypted attachments in a directory, and evict downloads to stay in a quota.

    Call ``load`` first and ``close`` last.

    Methods raise ``RefusedError`` if there is not enough space for a file, and
    ``StorageError`` if the disk fails.

    Args:
        directory: The directory, which is created with the first file.
        config: The limits.
        local_key: This node's key.
        on_evicted: Called with each download that has been deleted to make room.
        node_of: Returns the node that runs a device. It must be thread-safe.
    """

    def __init__(
        self,
        directory: Path,
        config: FilesConfig,
        local_key: AuthorKey,
        on_evicted: Callable[[FileRef], None],
        node_of: Callable[[AuthorKey], AuthorKey] = lambda device: device,
    ) -> None:
        self._directory = allow_long_paths(directory)
        self._config = config
        self._local_key = local_key
        self._on_evicted = on_evicted
        self._node_of = node_of
        self._files: dict[FileRef, DiskFile] = {}
        """The files, starting with the least recently used."""
        self._used_bytes = 0
        self._persistent_bytes = 0
        self._evictions = 0
        self._drafts: set[FileDraft] = set()
        self._unsent: set[FileRef] = set()
        self._downloads: dict[FileRef, _Writer] = {}
        self._arriving_replicas: set[FileRef] = set()
        self._open_for_reading: dict[FileRef, int] = {}

    def usage(self) -> FileUsage:
        """Return the usage statistics. Any thread can call this."""
        used_bytes = self._used_bytes
        persistent_bytes = self._persistent_bytes
        try:
            spare_bytes = free_bytes(self._directory) - self._config.min_free_bytes
            disk_room_bytes = max(spare_bytes + used_bytes - persistent_bytes, 0)
        except OSError:
            disk_room_bytes = None
        return FileUsage(
            files=len(self._files),
            used_bytes=used_bytes,
            max_bytes=self._config.max_bytes,
            evictions=self._evictions,
            persistent_bytes=persistent_bytes,
            disk_room_bytes=disk_room_bytes,
        )

    def get(self, file: FileRef) -> DiskFile | None:
        """Look up a file."""
        return self._files.get(file)

    def largest(self, count: int) -> list[FileRef]:
        """Return the largest of the files that are never evicted, largest first."""
        kept = (file for file, stored in self._files.items() if self._is_kept(stored))
        return nlargest(count, kept, key=lambda file: file.size)

    def locks(self) -> dict[FileRef, bytes]:
        """
        Return the lock of every stored file, except uploads that are still being sent.

        A *lock* is the hash of the secret key that deletes a file's message. The caller
        uses it to find out from the database whether the file has been deleted.
        """
        return {
            stored.file: stored.lock
            for stored in self._files.values()
            if stored.file not in self._unsent
        }

    def load(self) -> None:
        """
        Scan the directory for files, and delete any unfinished uploads left in it.
        """
        shutil.rmtree(self._directory / "drafts", ignore_errors=True)
        found = []
        for path in self._directory.glob("*/*"):
            name = _FILE_NAME.fullmatch(path.name)
            if name is None or not _UPLOADER_NAME.fullmatch(path.parent.name):
                continue
            digest, size, lock, role = name.groups()
            uploader = AuthorKey(bytes.fromhex(path.parent.name))
            file = FileRef(uploader, int(size), bytes.fromhex(digest))
            stored = DiskFile(file=file, role=FileRole(role), lock=bytes.fromhex(lock))
            with suppress(OSError):
                found.append((path.stat().st_mtime_ns, stored))
        for _, stored in sorted(found, key=lambda item: item[0]):
            self._add_found(stored)

    def close(self) -> None:
        """Close all files."""
        for draft in list(self._drafts):
            self.discard_draft(draft)
        for file in [*self._downloads, *self._open_for_reading]:
            self._close_descriptors(file)

    # --- Uploads ----------------------------------------------------------------------

    def new_draft(self, size: int, uploader: AuthorKey | None = None) -> FileDraft:
        """
        Make room for a local file of the given size, and start writing it.

        ``uploader`` is the hosted device that sends the file, if any.
        """
        uploader = uploader or self._local_key
        charge = charge_for(FileRef(uploader, size, digest=b""))
        with _explaining_errors(self._directory):
            directory = self._subdirectory("drafts")
            self._make_room(charge, charge)
            path = directory / secrets.token_hex(16)
            draft = FileDraft(path, uploader, size, self._config.min_free_bytes)
        self._drafts.add(draft)
        self._used_bytes += draft.charge
        return draft

    def commit_draft(self, draft: FileDraft, file: FileRef) -> None:
        """
        Move a fully written upload from its temporary file to its final path.

        Call ``release`` after trying to send the message that the file is attached to.
        """
        stored = DiskFile(file=file, role=FileRole.PERSISTENT, lock=b"")
        with _explaining_errors(self._directory):
            directory = self._subdirectory(file.uploader.hex())
            draft.writer.close()  # Windows cannot rename an open file.
            move_file(draft.path, self._path_of(stored))
            self.discard_draft(draft)
            self._unsent.add(file)
            self._add(stored)
            sync_directory(directory)

    def discard_draft(self, draft: FileDraft) -> None:
        """
        Delete an upload's temporary file, unless it was already committed or deleted.
        """
        if draft in self._drafts:
            self._drafts.remove(draft)
            self._used_bytes -= draft.charge
            draft.writer.close()
            with suppress(OSError):
                draft.path.unlink()

    def release(self, files: Iterable[FileRef]) -> None:
        """
        Record that the attempt to send these uploads has ended, successfully or not.

        Until then, ``locks`` omits the files, because they have no log entry yet.
        """
        self._unsent.difference_update(files)

    # --- Downloads --------------------------------------------------------------------

    def open_download(self, file: FileRef, lock: bytes, *, is_replica: bool) -> bytes:
        """
        Open a file for ``write_blocks``, and return which chunks are missing.

        The result has the format of ``find_missing_chunks``.
        """
        # Someone may have deleted or replaced the file since it was opened for reading.
        self._close_descriptors(file)
        stored = self.get(file)
        is_new_replica = is_replica and not (stored and self._is_kept(stored))
        replica_limit = self._config.max_bytes * REPLICA_SHARE
        if is_new_replica and self._persistent_bytes + charge_for(file) > replica_limit:
            raise NoRoomError("this node has no room for another replica")
        with _explaining_errors(self._directory):
            if stored is None:
                missing = self._create_download(file, lock)
            else:
                missing = self._resume_download(stored)
        if is_new_replica:
            self._arriving_replicas.add(file)
            self._persistent_bytes += charge_for(file)
        return missing

    def write_blocks(self, file: FileRef, blocks: Iterable[tuple[int, bytes]]) -> None:
        """Write verified blocks, given with their numbers, to an open download."""
        pieces = ((file.locate(number)[0], block) for number, block in blocks)
        with _explaining_errors(self._directory):
            self._download(file).write(pieces)

    def finish_download(self, file: FileRef, *, is_replica: bool) -> None:
        """Sync a download whose blocks have all been written, and close it."""
        writer = self._download(file)
        stored = self._files[file]
        is_persistent = is_replica or self._is_kept(stored) or self._is_own(file)
        with _explaining_errors(self._directory):
            sync_file(writer.fd)
            self.close_download(file)
            role = FileRole.PERSISTENT if is_persistent else FileRole.CACHED
            self._rename(stored, replace(stored, role=role))

    def close_download(self, file: FileRef) -> None:
        """Close a download's file, leaving the blocks written so far on disk."""
        writer = self._downloads.pop(file, None)
        if writer is not None:
            writer.close()
        if file in self._arriving_replicas:
            self._arriving_replicas.remove(file)
            self._persistent_bytes -= charge_for(file)

    def _create_download(self, file: FileRef, lock: bytes) -> bytes:
        stored = DiskFile(file=file, role=FileRole.PARTIAL, lock=lock)
        self._directory.mkdir(0o700, exist_ok=True)
        self._make_room(charge_for(file), file.stored_bytes)
        self._subdirectory(file.uploader.hex())
        self._downloads[file] = _Writer(
            self._path_of(stored), self._config.min_free_bytes, file.stored_bytes
        )
        self._add(stored)
        return b"\1" * file.chunk_count

    def _resume_download(self, stored: DiskFile) -> bytes:
        file = stored.file
        self._subdirectory(file.uploader.hex())
        path = self._path_of(stored)
        writer = _Writer(path, self._config.min_free_bytes, expected_bytes=0)
        try:
            missing = find_missing_chunks(file, partial(read_at, writer.fd))
        except OSError:
            writer.close()
            raise
        writer.remaining_bytes = missing.count(1) * MAX_BLOCK_BYTES
        self._downloads[file] = writer
        return missing

    def _download(self, file: FileRef) -> _Writer:
        if file not in self._downloads:
            raise RefusedError("the download has been stopped")
        return self._downloads[file]

    # --- Stored files -----------------------------------------------------------------

    def read_block(self, file: FileRef, number: int) -> bytes | None:
        """Return a verified block, or None if it is missing, corrupt or unreadable."""
        stored = self.get(file)
        if stored is None:
            return None
        try:
            return read_block(file, number, partial(read_at, self._open(stored)))
        except OSError:
            return None

    def read_range(
        self, file: FileRef, key: bytes, offset: int, length: int
    ) -> bytes | None:
        """
        Decrypt a part of a file, or return None if the file has to be repaired.

        Raises:
            DecodeError: The key does not belong to the file.
        """
        first = offset // CHUNK_BYTES
        pieces = []
        for number in range(first, -(-(offset + length) // CHUNK_BYTES)):
            chunk = self.read_block(file, number)
            if chunk is None:
                return None
            pieces.append(decrypt_chunk(key, number, chunk))
        start = offset - first * CHUNK_BYTES
        return b"".join(pieces)[start : start + length]

    def mark_used(self, file: FileRef) -> None:
        """
        Mark a file as recently used, so that it is evicted later than older files.
        """
        stored = self.get(file)
        if stored is not None:
            self._files[file] = self._files.pop(file)
            with suppress(OSError):
                os.utime(self._path_of(stored))

    def adopt(self, file: FileRef, lock: bytes) -> DiskFile | None:
        """
        Update a stored file with the metadata from its log entry in the database.

        ``lock`` is the hash of the secret key that deletes the entry. The result is the
        updated file, or None if it is no longer on disk.
        """
        stored = self.get(file)
        if stored is None:
            return None
        role = FileRole.PERSISTENT if self._is_kept(stored) else stored.role
        adopted = replace(stored, lock=lock, role=role)
        if adopted != stored:
            # If the rename fails, it is retried at the next start.
            with suppress(OSError):
                self._rename(stored, adopted)
        return self.get(file)

    def remove(self, file: FileRef) -> None:
        """Delete a complete or partial file, if it is on disk."""
        stored = self.get(file)
        if stored is None:
            return
        self._close_descriptors(file)
        path = self._path_of(stored)
        with _explaining_errors(self._directory):
            path.unlink(missing_ok=True)
        self._persistent_bytes -= _persistent_charge(stored)
        self._used_bytes -= charge_for(file)
        del self._files[file]
        with suppress(OSError):  # The uploader may have other files.
            path.parent.rmdir()

    def _add_found(self, stored: DiskFile) -> None:
        """
        Register a file that was found on disk at startup.

        After a backup has been restored, the same file can exist under two names. The
        less valuable one is then deleted.
        """
        other = self.get(stored.file)
        rank = list(FileRole).index
        with suppress(OSError, StorageError):
            if other is not None and rank(stored.role) < rank(other.role):
                self._path_of(stored).unlink()
                return
            self.remove(stored.file)
            self._add(stored)

    def _add(self, stored: DiskFile) -> None:
        self._files[stored.file] = stored
        self._persistent_bytes += _persistent_charge(stored)
        self._used_bytes += charge_for(stored.file)

    def _rename(self, old: DiskFile, new: DiskFile) -> None:
        path = self._path_of(new)
        self._close_reader(old.file)  # Windows cannot rename an open file.
        move_file(self._path_of(old), path)
        self._files[new.file] = new
        self._persistent_bytes += _persistent_charge(new) - _persistent_charge(old)
        sync_directory(path.parent)

    def _path_of(self, stored: DiskFile) -> Path:
        file = stored.file
        name = f"{file.digest.hex()}-{file.size}-{stored.lock.hex()}.{stored.role}"
        return self._directory / file.uploader.hex() / name

    def _subdirectory(self, name: str) -> Path:
        """Return a subdirectory, after creating it durably if necessary."""
        path = self._directory / name
        if not path.is_dir():
            self._directory.mkdir(0o700, exist_ok=True)
            path.mkdir(0o700)
            sync_directory(self._directory)
            sync_directory(self._directory.parent)
        return path

    def _open(self, stored: DiskFile) -> int:
        descriptors = self._open_for_reading
        if stored.file not in descriptors:
            if len(descriptors) >= MAX_OPEN_FOR_READING:
                os.close(descriptors.pop(next(iter(descriptors))))
            descriptors[stored.file] = open_private(self._path_of(stored), os.O_RDONLY)
        return descriptors[stored.file]

    def _close_descriptors(self, file: FileRef) -> None:
        self.close_download(file)
        self._close_reader(file)

    def _close_reader(self, file: FileRef) -> None:
        if file in self._open_for_reading:
            os.close(self._open_for_reading.pop(file))

    # --- Eviction ---------------------------------------------------------------------

    def _make_room(self, charge: int, size: int) -> None:
        """Evict downloads until a file fits. If it cannot fit, nothing is evicted."""
        config = self._config
        if charge > config.max_bytes:
            raise RefusedError(
                f"the file needs {_mib(charge)}, but this node stores at most"
                f" {_mib(config.max_bytes)} of attachments; {_RAISE_QUOTA}"
            )
        writers = [*self._downloads.values(), *(each.writer for each in self._drafts)]
        promised = sum(writer.remaining_bytes for writer in writers)
        available = free_bytes(self._directory) - promised - config.min_free_bytes
        over_quota = self._used_bytes + charge - config.max_bytes
        over_disk = size - available

        victims = []
        candidates = (
            stored
            for stored in self._files.values()
            if not self._is_kept(stored) and stored.file not in self._downloads
        )
        while over_quota > 0 or over_disk > 0:
            victim = next(candidates, None)
            if victim is None:
                raise self._no_room(is_disk_full=over_disk > 0)
            victims.append(victim)
            over_quota -= charge_for(victim.file)
            if victim.role is not FileRole.PARTIAL:
                over_disk -= victim.file.stored_bytes
        for victim in victims:
            self.remove(victim.file)
            self._evictions += 1
            self._on_evicted(victim.file)

    def _is_kept(self, stored: DiskFile) -> bool:
        """Return whether other members count on this copy of a file."""
        # Release 1.0 evicted its own uploads, and cached them if it fetched them again.
        is_own_download = stored.role is FileRole.CACHED and self._is_own(stored.file)
        return stored.role is FileRole.PERSISTENT or is_own_download

    def _is_own(self, file: FileRef) -> bool:
        return self._node_of(file.uploader) == self._local_key

    def _no_room(self, *, is_disk_full: bool) -> NoRoomError:
        if is_disk_full:
            return NoRoomError(
                f"the disk that holds {self._directory} is too full for this file,"
                f" because {_mib(self._config.min_free_bytes)} is kept free for"
                " messages; free some space and try again"
            )
        ways = f"delete messages with large files, or {_RAISE_QUOTA}"
        if self._drafts or self._downloads:
            ways = f"wait for the running transfers, {ways}"
        return NoRoomError(
            "there is no room for this file, because this node's"
            f" {_mib(self._config.max_bytes)} for attachments is taken by files that it"
            f" must keep; {ways}"
        )


def charge_for(file: FileRef) -> int:
    """Return how much a file counts toward the quota, even while it is partial."""
    return max(file.stored_bytes, MIN_CHARGE)


def _persistent_charge(stored: DiskFile) -> int:
    return charge_for(stored.file) if stored.role is FileRole.PERSISTENT else 0


@contextmanager
def _explaining_errors(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        if exc.errno in (errno.ENOSPC, errno.EDQUOT):
            raise StorageError(
                f"the disk that holds {directory} is too full for this file; free some"
                " space and try again"
            ) from exc
        raise StorageError(f"cannot use {directory}: {exc.strerror or exc}") from exc


def _mib(size: int) -> str:
    return f"{size / 2**20:,.1f}".removesuffix(".0") + " MiB"
