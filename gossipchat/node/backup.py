"""
Write a data directory to a ZIP archive, and restore it.

Both run in the command's own process, so a running node only sees another reader of its
database. A backup has the database and the state files as they were at one moment,
which is what a crash at that moment would have left. Attachments never change, and are
copied afterward.
"""

import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

import msgspec
from msgspec import Struct

from gossipchat.base.data_files import RECOVERY_KEY_FILE, SAVED_OPTIONS_FILE
from gossipchat.base.errors import RefusedError, StoreError, check_data_format
from gossipchat.base.system.locks import DATA_DIR_LOCK, try_lock
from gossipchat.base.system.platforms import (
    allow_long_paths,
    create_private_directory,
    move_file,
    open_private,
    path_exists,
    sync_directory,
    sync_file,
)
from gossipchat.node.datadir.data_dir import lock_data_dir
from gossipchat.node.datadir.data_switch import (
    STAGING_DIRECTORY,
    finish_switch,
    is_switch_pending,
    stage_switch,
)
from gossipchat.node.datadir.state_files import read_file
from gossipchat.node.datadir.team_files import read_team
from gossipchat.node.net.connections import wall_ms
from gossipchat.node.services.people.accounts import read_sessions
from gossipchat.node.services.webhooks import read_webhooks
from gossipchat.node.times import iso_time
from gossipchat.store.engine import database
from gossipchat.store.people import read_people

FORMAT_VERSION = 1
MANIFEST = "gossipchat-backup.json"
DATABASE = "gossipchat.db"

STATE_FILES = (
    "*.json",
    "*.pem",
    "*.toml",
    "*.txt",
    "team/*",
    "conversations/*",
    "acme/**/*",
)
"""Glob patterns for the small files that must match the database."""

LEFTOVERS = (DATA_DIR_LOCK, STAGING_DIRECTORY, "lost+found")
"""What an interrupted restore or a new file system leaves in an empty directory."""

MAX_SNAPSHOT_ATTEMPTS = 100
CHUNK_BYTES = 1024 * 1024
PAGES_PER_STEP = 1024

Progress = Callable[[str, int, int], None]
"""Receives the name of a stage, the amount that is done, and the stage's total."""


class BackupWritten(Struct, frozen=True, kw_only=True):
    """A new archive."""

    path: str
    size: int
    has_recovery_key: bool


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


class _Manifest(Struct, frozen=True, kw_only=True):
    version: int
    created: str
    files: list[str]
    """ZIP has a checksum for each file, but none for the list of files."""


def write_backup(data_dir: Path, path: Path, report: Progress) -> BackupWritten:
    """
    Archive a running or stopped node. The file appears only once it is complete.

    Raises:
        RefusedError: The directory has no node, or the file exists.
        StoreError: The data cannot be read, or the archive cannot be written.
    """
    with _explained(f"cannot back up to {path}"):
        if not path_exists(data_dir / "identity.json"):
            raise RefusedError(f"{data_dir} has no node to back up; check --data")
        if os.path.lexists(path):
            raise RefusedError(f"{path} already exists; choose a new file")
        with _workspace(path) as workspace:
            created = iso_time(wall_ms())
            state = _snapshot(data_dir, workspace / DATABASE, report)
            large_files = _list_large_files(data_dir, workspace / DATABASE)
            draft = workspace / "archive"
            with open(draft, "wb", opener=open_private) as file:
                with ZipFile(file, "w", ZIP_DEFLATED, compresslevel=1) as archive:
                    for name, content in state.items():
                        archive.writestr(name, content)
                    _add_large_files(archive, large_files, report)
                    manifest = _Manifest(
                        version=FORMAT_VERSION,
                        created=created,
                        files=archive.namelist(),
                    )
                    archive.writestr(MANIFEST, msgspec.json.encode(manifest))
                file.flush()
                sync_file(file.fileno())
            move_file(draft, path)
            sync_directory(path.parent)
        return BackupWritten(
            path=str(path),
            size=path.stat().st_size,
            has_recovery_key=RECOVERY_KEY_FILE.name in state,
        )


def restore_backup(path: Path, data_dir: Path, report: Progress) -> BackupRestored:
    """
    Unpack and check an archive, and only then move it into an empty data directory.

    Raises:
        RefusedError: The directory is not empty.
        StoreError: The archive is unusable, or the files cannot be written.
    """
    with (
        _explained(f"cannot restore {path}"),
        open(path, "rb") as file,
        _lock_empty_directory(data_dir),
    ):
        with stage_switch(data_dir, replaces_identity=False) as staging:
            with _reading_archive(path):
                archive = ZipFile(file)
                manifest = _read_manifest(archive, path)
            _unpack(archive, manifest, allow_long_paths(staging), report)
            restored = _inspect(staging, manifest)
        # If this is interrupted, the node finishes it when it starts.
        finish_switch(data_dir)
    return restored


@contextmanager
def _explained(failure: str) -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        where = f" ({exc.filename})" if exc.filename else ""
        raise StoreError(f"{failure}: {exc.strerror}{where}") from None
    except sqlite3.Error as exc:
        raise StoreError(f"{failure}: {exc}") from None


# --- Backing up -----------------------------------------------------------------------


@contextmanager
def _workspace(path: Path) -> Iterator[Path]:
    """
    Yield a private directory beside the archive, so the node's own disk cannot fill up.

    The workspaces of backups that were killed are deleted first.
    """
    for abandoned in path.parent.glob(".gossipchat-backup-*"):
        with suppress(OSError):
            with open(abandoned / DATA_DIR_LOCK, "r+b") as lock:
                is_unused = try_lock(lock.fileno())
            if is_unused:
                shutil.rmtree(abandoned)
    path.parent.stat()  # A missing directory may be a disk that is not mounted.
    workspace = path.with_name(f".gossipchat-backup-{os.urandom(8).hex()}")
    try:
        create_private_directory(workspace)
        with open(workspace / DATA_DIR_LOCK, "w+b") as lock:
            with suppress(OSError):  # Some network shares have no locks.
                try_lock(lock.fileno())
            yield workspace
    finally:
        shutil.rmtree(workspace, ignore_errors=True)


def _snapshot(data_dir: Path, copy: Path, report: Progress) -> dict[str, bytes]:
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
        with closing(database.connect(data_dir / DATABASE, mode="ro")) as source:
            # The transaction's first read fixes what the connection sees.
            source.execute("BEGIN")
            database.fetch_value(source, "SELECT count(*) FROM sqlite_schema")
            if _read_state_files(data_dir) == state:
                _copy_database(source, copy, report)
                return state
    raise StoreError(f"the files in {data_dir} keep changing; try again")


def _read_state_files(data_dir: Path) -> dict[str, bytes]:
    state = {}
    for pattern in STATE_FILES:
        for path in data_dir.glob(pattern):
            is_temporary = path.suffix == ".new" or path.name == "api.json"
            if not (is_temporary or path.is_dir()):
                with suppress(FileNotFoundError):
                    state[path.relative_to(data_dir).as_posix()] = path.read_bytes()
    return state


def _copy_database(source: sqlite3.Connection, path: Path, report: Progress) -> None:
    def on_progress(status: int, remaining: int, total: int) -> None:
        report("Copying", total - remaining, total)

    database.create(path)
    with closing(sqlite3.connect(path, isolation_level=None)) as copy:
        # This needs no shared memory, which a network share does not offer.
        copy.execute("PRAGMA locking_mode = EXCLUSIVE")
        source.backup(copy, pages=PAGES_PER_STEP, progress=on_progress)
        source.rollback()
        if database.fetch_value(copy, "PRAGMA quick_check(1)") != "ok":
            raise StoreError(
                "the node's database is corrupt, so no backup was written; to repair"
                f" it, stop the node, delete {DATABASE}.marker, and start the node"
            )
        # The restored node must not dismiss its missing marker as another false alarm.
        database.set_mark(copy, "alarms", 0)
        copy.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def _list_large_files(data_dir: Path, database_copy: Path) -> dict[str, Path]:
    """Return the database and the complete attachments, by their archived names."""
    files = {DATABASE: database_copy} if path_exists(database_copy) else {}
    root = allow_long_paths(data_dir)
    for path in root.glob("files/*/*"):
        if path.suffix in (".persistent", ".cached"):
            files[path.relative_to(root).as_posix()] = path
    return files


def _add_large_files(
    archive: ZipFile, files: dict[str, Path], report: Progress
) -> None:
    total = sum(database.stat_file(path, "").st_size for path in files.values())
    done = 0
    for name, path in files.items():
        try:
            source = path.open("rb")
        except FileNotFoundError:
            # The node renames an attachment when its role changes, or has deleted it.
            digest = path.name.partition("-")[0]
            renamed = next(path.parent.glob(f"{digest}-*"), None)
            if renamed is None or renamed.suffix == ".partial":
                continue
            source = renamed.open("rb")
        # Attachments are encrypted, and a bare ZipInfo turns compression off.
        entry = name if name == DATABASE else ZipInfo(name)
        with source, archive.open(entry, "w", force_zip64=True) as target:
            while chunk := source.read(CHUNK_BYTES):
                done += target.write(chunk)
                report("Writing", done, total)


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
        if not path_exists(data_dir / "identity.json"):
            with suppress(OSError):
                (data_dir / DATA_DIR_LOCK).unlink()
                if is_new:
                    data_dir.rmdir()


@contextmanager
def _reading_archive(path: object) -> Iterator[None]:
    try:
        yield
    except StoreError:
        raise
    except Exception as exc:
        # For damaged headers, zipfile and its decompressors raise many kinds of error.
        raise StoreError(
            f"{path} is damaged or is not a gossipchat backup ({exc}), so nothing was"
            " restored; try another backup"
        ) from None


def _read_manifest(archive: ZipFile, path: Path) -> _Manifest:
    manifest = msgspec.json.decode(archive.read(MANIFEST), type=_Manifest)
    check_data_format(str(path), manifest.version, supported=FORMAT_VERSION)
    for name in manifest.files:
        if Path(name).anchor or ".." in Path(name).parts:
            raise BadZipFile(f"{name} is outside the data directory")
    return manifest


def _unpack(
    archive: ZipFile, manifest: _Manifest, staging: Path, report: Progress
) -> None:
    def read_chunks(name: str) -> Iterator[bytes]:
        with _reading_archive(archive.filename), archive.open(name) as source:
            while chunk := source.read(CHUNK_BYTES):
                yield chunk

    total = sum(each.file_size for each in archive.infolist())
    done = archive.getinfo(MANIFEST).file_size
    directories = {staging / up for name in manifest.files for up in Path(name).parents}
    for directory in sorted(directories):
        directory.mkdir(mode=0o700, exist_ok=True)
    for name in manifest.files:
        with open(staging / name, "xb", opener=open_private) as target:
            for chunk in read_chunks(name):
                done += target.write(chunk)
                report("Checking", done, total)
            target.flush()
            sync_file(target.fileno())
    for directory in directories:
        sync_directory(directory)


def _inspect(staging: Path, manifest: _Manifest) -> BackupRestored:
    """Check that this release can read the unpacked files, and describe them."""
    read_team(staging)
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
    )
