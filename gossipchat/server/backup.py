"""
Write a data directory to a ZIP archive, and restore it.

Both run in the command's own process, so a running node only sees another reader of its
database. A backup has the database and the state files as they were at one moment,
which is what a crash at that moment would have left. The key-value store does not
depend on them, and is copied as it was a moment later. Attachments never change, and
are copied last.

A file that is damaged is skipped and named, unless it is declared as essential.
"""

import json
import os
import shutil
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path, PurePosixPath
from tempfile import TemporaryFile, gettempdir
from typing import IO, Any
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, StorageError, check_data_format
from gossipchat.base.system.data_files import (
    IDENTITY_FILE,
    KEY_VALUE_FILE,
    DataFile,
    IfDamaged,
    is_switch_pending,
)
from gossipchat.base.system.database_errors import error_code
from gossipchat.base.system.directories import (
    allow_long_paths,
    create_private_directory,
)
from gossipchat.base.system.files import (
    move_file,
    open_private,
    path_exists,
    sync_directory,
    sync_file,
)
from gossipchat.base.system.iso_times import iso_time, parse_iso_time
from gossipchat.base.system.locks import DATA_DIR_LOCK, try_lock
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.chat.data_files import (
    ATTACHMENT_FILES,
    DATABASE_FILE,
    RECOVERY_KEY_FILE,
)
from gossipchat.chat.node.datadir.data_switch import (
    STAGING_DIRECTORY,
    finish_switch,
    stage_switch,
)
from gossipchat.chat.node.datadir.team_files import read_team
from gossipchat.chat.node.services.alerts.webhooks import read_webhooks
from gossipchat.chat.node.services.people.accounts import read_sessions
from gossipchat.chat.storage.engine import database
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.people import read_people
from gossipchat.chat.storage.schema import SCHEMA_VERSION
from gossipchat.cluster.member import kv_file
from gossipchat.cluster.member.data_dir import lock_data_dir, read_identity
from gossipchat.cluster.member.state_files import (
    lost_team_advice,
    read_file,
    refuse_newer_version,
)
from gossipchat.server.data_files import SAVED_OPTIONS_FILE, all_data_files

FORMAT_VERSION = 1
MANIFEST = "gossipchat-backup.json"
DATABASE = DATABASE_FILE.name
KEY_VALUE_STORE = KEY_VALUE_FILE.name

SCHEMA_VERSIONS = {
    DATABASE: SCHEMA_VERSION,
    KEY_VALUE_STORE: kv_file.SCHEMA_VERSION,
}
"""The SQLite files, and the newest format of each that this release can read."""

DATA_FILES = all_data_files()

STATE_FILES = [
    file
    for file in DATA_FILES
    if file.is_backed_up
    and file not in (DATABASE_FILE, KEY_VALUE_FILE, ATTACHMENT_FILES)
]
"""The small files, which must match the database."""

USER_FILE_SUFFIXES = (".json", ".pem", ".toml", ".txt")
"""The kinds of undeclared file that a backup takes from the top of the directory. The
owner may keep a configuration, a keyring or a certificate there."""

LEFTOVERS = (DATA_DIR_LOCK, STAGING_DIRECTORY, "lost+found")
"""What an interrupted restore or a new file system leaves in an empty directory."""

MAX_SNAPSHOT_ATTEMPTS = 100
CHUNK_BYTES = 1024 * 1024
PAGES_PER_STEP = 1024

Progress = Callable[[str, int, int], None]
"""Receives the name of a stage, the amount that is done, and the stage's total."""


class SkippedFile(Struct, frozen=True, kw_only=True):
    """A damaged file that was left out."""

    name: str
    """The path within the data directory."""
    loss: str
    """What happens without the file, if that is known."""


class BackupWritten(Struct, frozen=True, kw_only=True):
    """A new archive."""

    path: str
    size: int
    has_recovery_key: bool
    skipped: list[SkippedFile]


class RestoredCredential(Struct, frozen=True, kw_only=True):
    """A session or webhook that works again after a restore."""

    kind: str
    id: str
    nick: str
    label: str


class BackupRestored(Struct, frozen=True, kw_only=True):
    """What a restore has brought back."""

    created: str
    is_server: bool
    credentials: list[RestoredCredential]
    skipped: list[SkippedFile]


class _ManifestHeader(Struct, frozen=True, kw_only=True):
    version: int


class _Manifest(_ManifestHeader, frozen=True, kw_only=True):
    created: str
    files: list[str]
    """ZIP has a checksum for each file, but none for the list of files."""


def write_backup(data_dir: Path, path: Path, report: Progress) -> BackupWritten:
    """
    Archive a running or stopped node. The file appears only once it is complete.

    Raises:
        RefusedError: The directory has no node, or the file exists.
        StorageError: The data cannot be read, or the archive cannot be written.
    """
    with _explained(f"cannot back up to {path}"):
        _require_node(data_dir)
        if os.path.lexists(path):
            raise RefusedError(f"{path} already exists; choose a new file")
        # Beside the archive, the workspace cannot fill up the node's own disk.
        with _workspace(path.parent) as workspace:
            draft = workspace / "archive"
            with open(draft, "wb", opener=open_private) as file:
                written = _write_archive(data_dir, file, workspace, report)
                sync_file(file.fileno())
            move_file(draft, path)
            sync_directory(path.parent)
        return replace(written, path=str(path), size=path.stat().st_size)


def stream_backup(data_dir: Path, output: IO[bytes], report: Progress) -> BackupWritten:
    """
    Write an archive to a pipe, like ``write_backup``. The result has no path or size.

    The database is first copied to the system's temporary directory. The keys are not.
    """
    with _explained("cannot back up to standard output"):
        _require_node(data_dir)
        with _workspace(Path(gettempdir())) as workspace:
            return _write_archive(data_dir, _Unseekable(output), workspace, report)


def restore_backup(
    path: Path | None, data_dir: Path, report: Progress
) -> BackupRestored:
    """
    Unpack and check an archive, and only then move it into an empty data directory.

    Args:
        path: The archive, or None for standard input.
        data_dir: The directory.
        report: Receives the progress.

    Raises:
        RefusedError: The directory is not empty.
        StorageError: The archive's keys or messages are damaged, or a write has failed.
    """
    label = str(path or "standard input")
    with _explained(f"cannot restore {label}"), ExitStack() as stack:
        file: IO[bytes] = sys.stdin.buffer
        if path is not None:
            file = stack.enter_context(open(path, "rb"))
        stack.enter_context(_lock_empty_directory(data_dir))
        with stage_switch(data_dir, replaces_identity=False) as staging:
            with _seekable(file, staging) as source:
                with _reading_archive(label):
                    archive = ZipFile(source)
                    manifest = _read_manifest(archive, label)
                root = allow_long_paths(staging)
                skipped = _unpack(archive, label, manifest, root, report)
            with _reading_archive(label):
                _check_describes_node(manifest)
            with _blaming_archive(label, staging):
                restored = _inspect(staging, manifest, skipped)
        # If this is interrupted, the node finishes it when it starts.
        finish_switch(data_dir, DATA_FILES)
    return restored


def _declaration_of(name: str) -> DataFile | None:
    """Return the first declaration that matches a path within the data directory."""
    path = PurePosixPath("/", name)
    return next((file for file in DATA_FILES if path.match(f"/{file.name}")), None)


def _is_essential(name: str) -> bool:
    file = _declaration_of(name)
    return file is not None and file.is_essential


def _skipped(name: str) -> SkippedFile:
    file = _declaration_of(name)
    return SkippedFile(name=name, loss="" if file is None else file.loss)


@contextmanager
def _explained(failure: str) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        where = f" ({exc.filename})" if exc.filename else ""
        raise StorageError(f"{failure}: {exc.strerror}{where}") from None
    except sqlite3.Error as exc:
        raise StorageError(f"{failure}: {exc}") from None


# --- Backing up -----------------------------------------------------------------------


def _require_node(data_dir: Path) -> None:
    if not path_exists(data_dir / IDENTITY_FILE):
        raise RefusedError(f"{data_dir} has no node to back up; check --data")


def _write_archive(
    data_dir: Path, output: Any, workspace: Path, report: Progress
) -> BackupWritten:
    created = iso_time(wall_ms())
    state = _snapshot(data_dir, workspace / DATABASE, report)
    unreadable = []
    if not _copy_key_value_store(data_dir, workspace / KEY_VALUE_STORE):
        unreadable.append(KEY_VALUE_STORE)
    large_files = _list_large_files(data_dir, workspace)
    with ZipFile(output, "w", ZIP_DEFLATED, compresslevel=1) as archive:
        for name, content in state.items():
            if content is None:
                unreadable.append(name)
            else:
                archive.writestr(name, content)
        unreadable += _add_large_files(archive, large_files, report)
        # An archive that was interrupted has no manifest, and cannot be restored.
        manifest = _Manifest(
            version=FORMAT_VERSION,
            created=created,
            files=[name for name in archive.namelist() if name not in unreadable],
        )
        archive.writestr(MANIFEST, msgspec.json.encode(manifest))
    output.flush()
    return BackupWritten(
        path="",
        size=0,
        has_recovery_key=RECOVERY_KEY_FILE.name in state,
        skipped=[_skipped(name) for name in unreadable],
    )


class _Unseekable:
    """Keeps ``ZipFile`` from seeking, which would corrupt a file opened with ``>>``."""

    def __init__(self, output: IO[bytes]) -> None:
        self.write = output.write
        self.flush = output.flush


@contextmanager
def _workspace(parent: Path) -> Iterator[Path]:
    """Yield a private directory, after deleting those of backups that were killed."""
    for abandoned in parent.glob(".gossipchat-backup-*"):
        with suppress(OSError):
            with open(abandoned / DATA_DIR_LOCK, "r+b") as lock:
                is_unused = try_lock(lock.fileno())
            if is_unused:
                shutil.rmtree(abandoned)
    parent.stat()  # A missing directory may be a disk that is not mounted.
    workspace = parent / f".gossipchat-backup-{os.urandom(8).hex()}"
    try:
        create_private_directory(workspace)
        with open(workspace / DATA_DIR_LOCK, "w+b") as lock:
            with suppress(OSError):  # Some network shares have no locks.
                try_lock(lock.fileno())
            yield workspace
    finally:
        shutil.rmtree(workspace, ignore_errors=True)


def _snapshot(data_dir: Path, copy: Path, report: Progress) -> dict[str, bytes | None]:
    """Copy the database, and return the state files of the same moment by name."""
    for _ in range(MAX_SNAPSHOT_ATTEMPTS):
        state = _read_state_files(data_dir)
        if is_switch_pending(data_dir):
            raise RefusedError(
                "the node has not finished joining or leaving a team; start it, and try"
                " again"
            )
        if not path_exists(data_dir / DATABASE):
            return state
        if _is_stopped_and_read_only(data_dir / DATABASE):
            _copy_database_files(data_dir / DATABASE, copy)
            with closing(_open_copy(copy)) as connection:
                _refuse_newer_database(connection, data_dir / DATABASE)
                _finish_copy(connection)
            return state
        with closing(database.connect(data_dir / DATABASE, mode="ro")) as source:
            _refuse_newer_database(source, data_dir / DATABASE)
            # The transaction's first read fixes what the connection sees.
            source.execute("BEGIN")
            database.fetch_value(source, "SELECT count(*) FROM sqlite_schema")
            if _read_state_files(data_dir) == state:
                _copy_database(source, copy, report)
                return state
    raise StorageError(f"the files in {data_dir} keep changing; try again")


def _read_state_files(data_dir: Path) -> dict[str, bytes | None]:
    """Return each small file's content, or None for one that has to be skipped."""
    paths = [path for file in STATE_FILES for path in file.find(data_dir)]
    paths += [
        path
        for path in data_dir.iterdir()
        if path.suffix in USER_FILE_SUFFIXES and not _declaration_of(path.name)
    ]
    state: dict[str, bytes | None] = {}
    for path in paths:
        name = path.relative_to(data_dir).as_posix()
        try:
            state[name] = path.read_bytes()
        except FileNotFoundError:
            continue
        except OSError:
            if _is_essential(name):
                raise
            state[name] = None
    return state


def _is_stopped_and_read_only(path: Path) -> bool:
    """Return whether SQLite would need a WAL index that it cannot create."""
    has_index = path_exists(Path(f"{path}-shm"))
    return not has_index and not os.access(path.parent, os.W_OK)


def _copy_database_files(source: Path, path: Path) -> None:
    database.create(path)
    shutil.copyfile(source, path)
    with suppress(FileNotFoundError):  # Only a crash leaves a WAL.
        shutil.copyfile(f"{source}-wal", f"{path}-wal")


def _refuse_newer_database(connection: sqlite3.Connection, path: Path) -> None:
    """Leave a newer release's directory to that release, which knows all its files."""
    supported = SCHEMA_VERSIONS[path.name]
    version = database.fetch_value(connection, "PRAGMA user_version")
    if version > supported:
        check_data_format(str(path), version, supported=supported)


def _copy_database(source: sqlite3.Connection, path: Path, report: Progress) -> None:
    def on_progress(status: int, remaining: int, total: int) -> None:
        report("Copying", total - remaining, total)

    database.create(path)
    with closing(_open_copy(path)) as copy:
        source.backup(copy, pages=PAGES_PER_STEP, progress=on_progress)
        source.rollback()
        _finish_copy(copy)


def _open_copy(path: Path) -> sqlite3.Connection:
    copy = sqlite3.connect(path, isolation_level=None)
    # This needs no shared memory, which a network share does not offer.
    copy.execute("PRAGMA locking_mode = EXCLUSIVE")
    return copy


def _finish_copy(copy: sqlite3.Connection) -> None:
    if database.fetch_value(copy, "PRAGMA quick_check(1)") != "ok":
        raise StorageError(
            "the node's database is corrupt, so no backup was written; to repair it,"
            f" stop the node, delete {DATABASE}.marker, and start the node"
        )
    # The restored node must not dismiss its missing marker as another false alarm.
    set_mark(copy, "alarms", 0)
    copy.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def _copy_key_value_store(data_dir: Path, path: Path) -> bool:
    """Copy the store's file, if there is one. Return False if it has to be skipped."""
    source = data_dir / KEY_VALUE_STORE
    if not path_exists(source):
        return True
    if not os.access(source, os.R_OK):
        return False
    with _ignoring_corruption():
        if _is_stopped_and_read_only(source):
            _copy_database_files(source, path)
        else:
            _copy_in_one_transaction(source, path)
        with closing(_open_copy(path)) as copy:
            _refuse_newer_database(copy, source)
            if database.fetch_value(copy, "PRAGMA quick_check(1)") == "ok":
                copy.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                return True
    path.unlink(missing_ok=True)
    return False


def _copy_in_one_transaction(source: Path, path: Path) -> None:
    database.create(path)
    with (
        closing(database.connect(source, mode="ro")) as connection,
        closing(_open_copy(path)) as copy,
    ):
        connection.backup(copy)


@contextmanager
def _ignoring_corruption() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as exc:
        if error_code(exc) not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
            raise


def _list_large_files(data_dir: Path, workspace: Path) -> dict[str, Path]:
    """Return the databases and the complete attachments, by their archived names."""
    copies = (workspace / name for name in SCHEMA_VERSIONS)
    files = {path.name: path for path in copies if path_exists(path)}
    root = allow_long_paths(data_dir)
    for path in ATTACHMENT_FILES.find(root):
        if path.suffix in (".persistent", ".cached"):
            files[path.relative_to(root).as_posix()] = path
    return files


def _add_large_files(
    archive: ZipFile, files: dict[str, Path], report: Progress
) -> list[str]:
    """Add files to an archive, and return the names of the unreadable attachments."""
    total = sum(database.stat_file(path, "").st_size for path in files.values())
    done = 0
    unreadable = []
    for name, path in files.items():
        # Attachments are encrypted, and a bare ZipInfo turns compression off.
        entry = name if name in SCHEMA_VERSIONS else ZipInfo(name)
        try:
            source = _open_current(path)
            if source is None:
                continue
            with source, archive.open(entry, "w", force_zip64=True) as target:
                while chunk := _read_chunk(source):
                    done += target.write(chunk)
                    report("Writing", done, total)
        except _UnreadableError:
            if _is_essential(name):
                raise
            unreadable.append(name)
    return unreadable


class _UnreadableError(OSError):
    """A failure of the file that is being archived, as opposed to the archive."""


def _open_current(path: Path) -> IO[bytes] | None:
    try:
        with suppress(FileNotFoundError):
            return path.open("rb")
        # The node renames an attachment when its role changes, or has deleted it.
        digest = path.name.partition("-")[0]
        renamed = next(path.parent.glob(f"{digest}-*"), None)
        if renamed is None or renamed.suffix == ".partial":
            return None
        return renamed.open("rb")
    except OSError as exc:
        raise _UnreadableError(*exc.args) from None


def _read_chunk(source: IO[bytes]) -> bytes:
    try:
        return source.read(CHUNK_BYTES)
    except OSError as exc:
        raise _UnreadableError(*exc.args) from None


# --- Restoring ------------------------------------------------------------------------


@contextmanager
def _lock_empty_directory(data_dir: Path) -> Iterator[None]:
    """Keep nodes out of a directory. If the block fails, undo creating it."""
    is_new = not path_exists(data_dir)
    if not is_new and set(os.listdir(data_dir)).difference(LEFTOVERS):
        raise RefusedError(
            f"{data_dir} is not empty, and a restore never overwrites data; stop its"
            " node and move the directory aside, or choose another with --data"
        )
    lock = lock_data_dir(data_dir)
    try:
        yield
    finally:
        os.close(lock)
        if not path_exists(data_dir / IDENTITY_FILE):
            with suppress(OSError):
                (data_dir / DATA_DIR_LOCK).unlink()
                if is_new:
                    data_dir.rmdir()


@contextmanager
def _seekable(file: IO[bytes], directory: Path) -> Iterator[IO[bytes]]:
    """Yield a file or, because ZIP is read from its end, a nameless copy of a pipe."""
    if file.seekable():
        yield file
        return
    with TemporaryFile(dir=directory) as copy:
        shutil.copyfileobj(file, copy)
        yield copy


class _DamagedArchiveError(StorageError):
    pass


@contextmanager
def _reading_archive(label: str) -> Iterator[None]:
    try:
        yield
    except StorageError:
        raise
    except Exception as exc:
        # For damaged headers, zipfile and its decompressors raise many kinds of error.
        raise _DamagedArchiveError(
            f"{label} is damaged or is not a gossipchat backup ({exc}), so nothing was"
            " restored; try another backup"
        ) from None


@contextmanager
def _blaming_archive(label: str, staging: Path) -> Iterator[None]:
    """Make errors name the archive, and not the copies that are about to be deleted."""
    try:
        yield
    except StorageError as exc:
        reason = str(exc).replace(lost_team_advice(staging), "try another backup")
        reason = reason.replace(f"{staging}{os.sep}", "")
        raise StorageError(f"cannot restore {label}: {reason}") from None


def _read_manifest(archive: ZipFile, label: str) -> _Manifest:
    content = archive.read(MANIFEST)
    header = msgspec.json.decode(content, type=_ManifestHeader)
    check_data_format(label, header.version, supported=FORMAT_VERSION)
    manifest = msgspec.json.decode(content, type=_Manifest)
    for name in manifest.files:
        if "\0" in name or Path(name).anchor or ".." in Path(name).parts:
            raise BadZipFile(f"{name!r} is not a file in the data directory")
    return manifest


def _check_describes_node(manifest: _Manifest) -> None:
    """Reject a manifest that ``write_backup`` cannot have written."""
    if IDENTITY_FILE.name not in manifest.files:
        raise BadZipFile(f"it does not list {IDENTITY_FILE.name}")
    parse_iso_time(manifest.created)


def _unpack(
    archive: ZipFile, label: str, manifest: _Manifest, staging: Path, report: Progress
) -> list[SkippedFile]:
    def read_chunks(name: str) -> Iterator[bytes]:
        with _reading_archive(label), archive.open(name) as source:
            while chunk := source.read(CHUNK_BYTES):
                yield chunk

    total = sum(each.file_size for each in archive.infolist())
    done = archive.getinfo(MANIFEST).file_size
    directories = {staging / up for name in manifest.files for up in Path(name).parents}
    for directory in sorted(directories):
        directory.mkdir(mode=0o700, exist_ok=True)
    skipped = []
    for name in manifest.files:
        try:
            with open(staging / name, "xb", opener=open_private) as target:
                for chunk in read_chunks(name):
                    done += target.write(chunk)
                    report("Checking", done, total)
                target.flush()
                sync_file(target.fileno())
            _check_content(staging / name, name, label)
        except _DamagedArchiveError:
            if _is_essential(name):
                raise
            (staging / name).unlink()
            skipped.append(_skipped(name))
    for directory in directories:
        sync_directory(directory)
    return skipped


def _check_content(path: Path, name: str, label: str) -> None:
    """Reject a file that would stop the node, as it is corrupt or of a newer format."""
    file = _declaration_of(name)
    if file and file.if_damaged is IfDamaged.STOP and path.suffix == ".json":
        place = f"{name} in {label}"
        with _reading_archive(place):
            refuse_newer_version(place, json.loads(path.read_bytes()))


def _inspect(
    staging: Path, manifest: _Manifest, skipped: list[SkippedFile]
) -> BackupRestored:
    """Check that this release can read the unpacked files, and describe them."""
    read_identity(staging)
    read_team(staging)
    store = staging / KEY_VALUE_STORE
    if path_exists(store):
        # If the file is corrupt, the node keeps its intact rows when it starts.
        with _ignoring_corruption(), closing(_open_copy(store)) as connection:
            _refuse_newer_database(connection, store)
    nicks = {}
    if DATABASE in manifest.files:
        with closing(database.connect(staging / DATABASE)) as connection:
            database.prepare(connection, staging / DATABASE)
            nicks = {each.id: each.statement.handle for each in read_people(connection)}
    sessions = [
        RestoredCredential(
            kind=session.kind.value,
            id=session.id,
            nick=nicks.get(session.person, session.person),
            label=session.label,
        )
        for session in read_sessions(staging)
    ]
    webhooks = [
        RestoredCredential(
            kind="webhook",
            id=webhook.id,
            nick=nicks.get(webhook.bot, webhook.bot),
            label=webhook.destination.name or "a private room",
        )
        for webhook in read_webhooks(staging)
    ]
    options = read_file(staging, SAVED_OPTIONS_FILE, dict) or {}
    return BackupRestored(
        created=manifest.created,
        is_server="server" in options,
        credentials=sessions + webhooks,
        skipped=skipped,
    )
