"""
Read and write the small files of a data directory.

Each file is declared as a ``DataFile``. Every write replaces a whole file
atomically, and is synced. A running node writes only through its ``StateFiles``, so the
reactor never waits for the disk. The functions of this module block, and are for
startup, for worker threads and for commands.

A file's value is either ``bytes``, or anything that msgspec can encode as JSON. A later
release gives a JSON file a higher ``version`` if this release must not use it.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any, NamedTuple

import msgspec
from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import StorageError, check_data_format
from gossipchat.base.system.data_files import (
    IDENTITY_FILE,
    TEAM_DIRECTORY,
    DataFile,
    IfDamaged,
)
from gossipchat.base.system.directories import command_for
from gossipchat.base.system.files import (
    move_file,
    open_private,
    path_exists,
    restrict_to_owner,
    sync_directory,
    sync_file,
)
from gossipchat.base.warnings import DATA_DAMAGED, STATE_UNSAVED, Problem
from gossipchat.cluster.member.async_utils import CoalescedCall, Signal, deferred

log = Logger()

JSON_VERSION = 1
"""The ``version`` of every JSON file. Most files leave it out."""

RETRY_DELAY = 5.0
"""Seconds before a failed write of a ``MirroredFile`` is repeated."""

_UNSAVED = (
    "{error}; the latest changes to it are in effect, but are lost if the node restarts"
    " before it can save them"
)


class StateFiles:
    """
    The small files of a running node, which one worker at a time writes, in order.

    Use ``write`` for a change that must not take effect unless it is saved, or that its
    caller repeats. Use ``mirror`` for state that lives in memory.

    Args:
        directory: The data directory. With None, no file exists and writes do nothing.
        reactor: The reactor that times delayed writes.
        in_thread: Runs a blocking function in a worker thread.
    """

    def __init__(
        self,
        directory: Path | None,
        reactor: IReactorTime,
        in_thread: Callable[..., Deferred[Any]],
    ) -> None:
        self.directory = directory
        self._reactor = reactor
        self._in_thread = in_thread
        self._queue = DeferredLock()
        self._mirrors: dict[DataFile, MirroredFile] = {}
        self._needed_by_commit: set[MirroredFile] = set()
        self._damaged: dict[DataFile, Problem] = {}
        self._is_closed = False

    def read(self, file: DataFile, expected_type: Any) -> Any:
        """
        Read a file like ``read_file``, and report its loss if it is damaged.

        This blocks, so call it at startup and keep the result.
        """
        if self.directory is None:
            return None
        try:
            return _load(self.directory, file, expected_type)
        except _DamagedFileError as exc:
            if file.if_damaged is IfDamaged.STOP:
                raise exc.with_advice(self.directory, file) from None
            text = f"{exc}; without it, {file.loss}" if file.loss else str(exc)
            if file.if_damaged is IfDamaged.WARN:
                self._damaged[file] = DATA_DAMAGED.problem(text, subject=file.name)
            else:
                log.warn("{text}", text=text)
            return None

    def write(self, file: DataFile, value: object) -> Deferred[None]:
        """
        Replace a file, or delete it if the value is None. The value must not change.

        Returns:
            A Deferred that fires when the change is durable, or fails with
            ``StorageError``. Canceling it does not cancel the write.
        """
        if self.directory is None:
            return succeed(None)
        return self.run(write_file, self.directory, file, value)

    def run(self, function: Callable[..., object], *args: object) -> Deferred[Any]:
        """Call a blocking function that changes files, in turn with other writes."""
        return self._enqueue(lambda: self._in_thread(function, *args))

    def mirror(self, file: DataFile, get_value: Callable[[], object]) -> MirroredFile:
        """
        Keep a file up to date with a value in memory.

        Args:
            file: The file.
            get_value: Returns a snapshot of the value, or None to delete the file.
        """
        self._mirrors[file] = MirroredFile(self, file, get_value)
        return self._mirrors[file]

    @deferred
    async def flush(self) -> None:
        """Wait until every change so far has been written, or has failed."""
        for mirror in list(self._mirrors.values()):
            mirror.try_to_flush()
        await self._enqueue(lambda: succeed(None))

    def write_before_commit(self) -> None:
        """Save the files that a commit depends on. The storage thread calls this."""
        while self._needed_by_commit:
            # Messages matter more, so a file that cannot be written does not stop them.
            with suppress(StorageError):
                self._needed_by_commit.pop()._write_snapshot()

    def warnings(self) -> list[Problem]:
        """Describe the files that were lost at startup, or cannot be written."""
        unsaved = [
            STATE_UNSAVED.problem(mirror.failure, subject=file.name)
            for file, mirror in self._mirrors.items()
            if mirror.failure
        ]
        return [*self._damaged.values(), *unsaved]

    @deferred
    async def close(self) -> None:
        """Finish writing, and refuse further writes."""
        flushed = self.flush()
        self._is_closed = True
        for mirror in self._mirrors.values():
            mirror._timer.cancel()
        await flushed

    def _enqueue(self, start: Callable[[], Deferred[Any]]) -> Deferred[Any]:
        # A thread cannot be interrupted, so canceling must not end its turn.
        done: Signal[Any] = Signal()
        if self._is_closed:
            done.fire(Failure(StorageError("the node is shutting down")))
        else:
            self._queue.run(start).addBoth(done.fire)
        return done.wait()


class _Snapshot(NamedTuple):
    revision: int
    value: object


class MirroredFile:
    """
    A file that follows a value in memory. ``StateFiles.mirror`` creates it.

    Changes that arrive while a write is waiting share that write. A write that fails is
    repeated until it succeeds.

    Attributes:
        failure: A message for the user while the file cannot be written.
    """

    def __init__(
        self, files: StateFiles, file: DataFile, get_value: Callable[[], object]
    ) -> None:
        self.failure = ""
        self._files = files
        self._file = file
        self._get_value = get_value
        self._timer = CoalescedCall(files._reactor, self.try_to_flush)
        self._revision = 0
        self._saved_revision = 0
        self._snapshot = _Snapshot(revision=0, value=None)
        self._next_write: Signal[None] | None = None
        self._lock = Lock()

    def changed(self, *, delay: float = 0) -> None:
        """Write the value in the background, within ``delay`` seconds."""
        if self._files.directory is None or self._files._is_closed:
            return
        self._revision += 1
        if delay:
            self._timer.schedule(delay)
        else:
            self.try_to_flush()

    def changed_before_commit(self) -> None:
        """Write the value in the background, and before the database's next commit."""
        self.changed()
        self._take_snapshot()
        self._files._needed_by_commit.add(self)

    def flush(self) -> Deferred[None]:
        """
        Write any changes now. A request awaits this before it completes.

        Returns:
            A Deferred that fires when all changes so far are durable. If it fails with
            ``StorageError``, they stay in effect, and are saved as soon as possible.
        """
        self._timer.cancel()
        if self._saved_revision == self._revision and not self.failure:
            return succeed(None)
        if self._next_write is not None:
            return self._next_write.wait()
        write = self._next_write = Signal()
        self._files._enqueue(self._write).addBoth(write.fire)
        return write.wait()

    def try_to_flush(self) -> Deferred[None]:
        """Call ``flush``, and leave it to the node's warnings to report a failure."""
        return self.flush().addErrback(_ignore_storage_error)

    @deferred
    async def _write(self) -> None:
        self._next_write = None
        if self._saved_revision < self._revision:
            self._take_snapshot()
            try:
                await self._files._in_thread(self._write_snapshot)
            except StorageError as exc:
                self._handle_failure(exc)
                raise StorageError(self.failure) from None
        self.failure = ""

    def _take_snapshot(self) -> None:
        self._snapshot = _Snapshot(revision=self._revision, value=self._get_value())

    def _write_snapshot(self) -> None:
        directory = self._files.directory
        with self._lock:
            snapshot = self._snapshot
            if directory is not None and snapshot.revision > self._saved_revision:
                write_file(directory, self._file, snapshot.value)
                self._saved_revision = snapshot.revision

    def _handle_failure(self, exc: StorageError) -> None:
        self.failure = _UNSAVED.format(error=exc)
        if self._files._is_closed:
            log.error("{error}", error=str(exc))
        else:
            self._timer.schedule(RETRY_DELAY)


def read_file(data_dir: Path, file: DataFile, expected_type: Any) -> Any:
    """
    Return a file's value, or None if it is missing, or is damaged and can be spared.

    Args:
        data_dir: The data directory.
        file: The file.
        expected_type: ``bytes``, or the type of the JSON value.

    Raises:
        StorageError: The file is damaged, and is declared with ``IfDamaged.STOP``. Or
            it has a newer release's format, and its contents cannot be rebuilt.
    """
    try:
        return _load(data_dir, file, expected_type)
    except _DamagedFileError as exc:
        if file.if_damaged is IfDamaged.STOP:
            raise exc.with_advice(data_dir, file) from None
        return None


def lost_team_advice(data_dir: Path) -> str:
    """Say how to go on without a file that a team's device cannot do without."""
    # Moving less than the whole directory would leave the team's messages unprotected.
    return (
        f"move {data_dir} aside, and then restore a backup"
        f" (`{command_for(data_dir, 'restore FILE')}`), or have this device removed"
        " from the team and join it again with a new code"
    )


def refuse_newer_version(name: str, value: object) -> None:
    """Raise ``StorageError`` if the value of a JSON file has a higher ``version``."""
    version = value.get("version") if isinstance(value, dict) else None
    if isinstance(version, int) and version > JSON_VERSION:
        check_data_format(name, version, supported=JSON_VERSION)


def write_file(data_dir: Path, file: DataFile, value: object) -> None:
    """
    Durably replace a file, or delete it if the value is None.

    Raises:
        StorageError: The file cannot be written.
    """
    path = data_dir / file
    try:
        if value is not None:
            _create_directories(data_dir, file)
            replace_file(path, _encode(value))
        elif path_exists(path):
            path.unlink()
            sync_directory(path.parent)
    except OSError as exc:
        raise StorageError(f"cannot write {path}: {exc.strerror}") from None


def replace_file(path: Path, content: bytes) -> None:
    """
    Atomically and durably replace any file with one that only its owner can read.

    Raises:
        OSError: The file cannot be written.
    """
    temporary = path.with_name(path.name + ".new")
    # Never reuse an existing file: it could be a link, or readable by other users.
    temporary.unlink(missing_ok=True)
    try:
        with open(temporary, "xb", opener=open_private) as file:
            file.write(content)
            file.flush()
            sync_file(file.fileno())
        move_file(temporary, path)
    except OSError:
        # On a nearly full disk, the partial file would take up all remaining space.
        with suppress(OSError):
            temporary.unlink()
        raise
    sync_directory(path.parent)


def rewrite_json_file(path: Path, text: str) -> None:
    """
    Durably write a JSON file that a user has supplied, atomically if possible.

    A file that is mounted by itself, as in a container, or whose directory is not
    writable, cannot be replaced. It is overwritten instead, as a Serf agent does.

    Raises:
        OSError: The file cannot be written.
    """
    content = text.encode()
    try:
        # Resolve the path so that a symlink's target is replaced, not the symlink.
        replace_file(path.resolve(), content)
    except OSError as exc:
        if exc.errno not in _CANNOT_REPLACE or not path_exists(path):
            raise
        with open(path, "r+b") as file:
            # JSON may end in spaces. So the file is valid after each of these steps,
            # and a full disk stops the first of them.
            size = len(file.read())
            file.write(b" " * (len(content) - size))
            file.seek(0)
            file.write(content.ljust(size))
            file.flush()
            sync_file(file.fileno())
            file.truncate(len(content))


_CANNOT_REPLACE = (errno.EACCES, errno.EBUSY, errno.EPERM, errno.EROFS, errno.EXDEV)


class _DamagedFileError(StorageError):
    def with_advice(self, data_dir: Path, file: DataFile) -> StorageError:
        if file is IDENTITY_FILE and path_exists(data_dir / TEAM_DIRECTORY):
            return StorageError(f"{self}; {lost_team_advice(data_dir)}")
        return StorageError(
            f"{self}; restore it from a backup, or move it aside (without it,"
            f" {file.loss})"
        )


class _UnknownLayoutError(_DamagedFileError):
    """A file is valid JSON, so it has probably been written or edited on purpose."""

    def with_advice(self, data_dir: Path, file: DataFile) -> StorageError:
        return StorageError(
            f"{self}; if a newer release wrote it, run that release again, and"
            " otherwise undo any edits or restore the file from a backup"
        )


def _load(data_dir: Path, file: DataFile, expected_type: Any) -> Any:
    path = data_dir / file
    try:
        if file.is_secret:
            restrict_to_owner(path)
        content = path.read_bytes()
        if expected_type is bytes:
            return content
        value = json.loads(content)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as exc:
        message = f"cannot read {path}: {exc.strerror}"
        if file.if_damaged is IfDamaged.STOP:
            # The contents may be intact, so moving the file aside would be bad advice.
            raise StorageError(message) from None
        raise _DamagedFileError(message) from None
    except (ValueError, RecursionError):
        raise _DamagedFileError(f"{path} is corrupt") from None
    # Running without the contents would overwrite them.
    if file.if_damaged is not IfDamaged.REBUILD:
        refuse_newer_version(str(path), value)
    try:
        return msgspec.convert(value, expected_type)
    except (ValueError, RecursionError):
        raise _UnknownLayoutError(
            f"{path} has contents that this release of gossipchat cannot read"
        ) from None


def _encode(value: object) -> bytes:
    if isinstance(value, bytes):
        return value
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        # A member's name may contain surrogates. The standard library's encoder is
        # slower, but can escape them.
        return json.dumps(msgspec.to_builtins(value)).encode()


def _create_directories(data_dir: Path, file: DataFile) -> None:
    directory = data_dir
    for name in Path(file).parts[:-1]:
        directory /= name
        # Creating the team's directory would put the node into a team.
        if name != TEAM_DIRECTORY and not path_exists(directory):
            directory.mkdir(mode=0o700, exist_ok=True)
            sync_directory(directory.parent)


def _ignore_storage_error(failure: Failure) -> None:
    failure.trap(StorageError)
