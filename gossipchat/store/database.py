"""
The SQLite file: how it is opened, its tables, and how ids stand in their columns.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path
from struct import Struct

from gossipchat.errors import StoreError
from gossipchat.store import errors
from gossipchat.types import AuthorKey, EntryId, Reference

OLDEST_SQLITE = (3, 37)
"""The first that has STRICT tables."""

LOCK_WAIT = 2.0
"""Seconds that a connection waits for another program's lock."""


def create(path: Path) -> None:
    """
    Make an empty file that only its owner can read, unless there is one; a file that
    others can read (a backup that was put back) is closed to them.

    SQLite gives its side files the same mode. Raises StoreError.
    """
    try:
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600))
        sync_directory(path)
    except FileExistsError:
        if path.stat().st_mode & 0o077 and not path.is_symlink():
            with suppress(OSError):  # not ours; SQLite says whether we may write
                path.chmod(0o600)
    except OSError as problem:
        raise errors.unusable(path, problem) from problem


def sync_directory(path: Path) -> None:
    """Make the name of *path* durable: a power cut could take it away."""
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def open_writing(path: Path) -> sqlite3.Connection:
    """
    The connection that writes; the tables are brought up to date first.

    Raises StoreError or sqlite3.Error.
    """
    check_version(sqlite3.sqlite_version_info)
    database = _connect(path)
    try:
        _prepare(database, path)
    except BaseException:
        database.close()
        raise
    return database


def check_version(found: tuple[int, ...]) -> None:
    """Raises StoreError when the SQLite of this Python is too old."""
    if found < OLDEST_SQLITE:
        have, need = (".".join(map(str, each)) for each in (found, OLDEST_SQLITE))
        raise StoreError(
            f"this Python comes with SQLite {have}, and {need} or newer is needed: use"
            " another Python, or a newer system"
        )


def open_reading(path: Path) -> sqlite3.Connection:
    """
    A connection that can't write; one that can must be open.

    Damaged texts are read as far as that goes.
    """
    database = _connect(path, f"{path.absolute().as_uri()}?mode=ro")
    database.text_factory = lambda text: text.decode(errors="replace")
    return database


def open_checkpointing(path: Path) -> sqlite3.Connection:
    """A connection that runs checkpoints beside the one that writes."""
    database = _connect(path)
    database.execute("PRAGMA checkpoint_fullfsync = ON")  # matters on macOS only
    return database


def bytes_on_disk(path: Path) -> int:
    """The size of the database with SQLite's side files."""
    return _size(path) + wal_bytes(path) + _size(path.with_name(path.name + "-shm"))


def file_numbers(path: Path) -> tuple[int, int]:
    """
    Which files have the names of *path* and of its write-ahead log now: others, when
    the open ones were deleted or moved. What is written into those is lost.
    """
    return _number(path), _number(path.with_name(path.name + "-wal"))


def _number(path: Path) -> int:
    try:
        return path.stat().st_ino
    except OSError:
        return 0


def wal_bytes(path: Path) -> int:
    """The size of SQLite's write-ahead log beside *path*."""
    return _size(path.with_name(path.name + "-wal"))


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def _connect(path: Path, uri: str | None = None) -> sqlite3.Connection:
    return sqlite3.connect(
        uri or path,
        uri=uri is not None,
        timeout=LOCK_WAIT,
        isolation_level=None,  # BEGIN and COMMIT are said explicitly
        check_same_thread=False,  # opened by one thread, then used by one other
    )


def _prepare(database: sqlite3.Connection, path: Path) -> None:
    (application,) = database.execute("PRAGMA application_id").fetchone()
    (tables,) = database.execute("SELECT count(*) FROM sqlite_schema").fetchone()
    if application not in (0, APPLICATION) or (application == 0 and tables > 0):
        raise errors.foreign(path)
    (found,) = database.execute("PRAGMA user_version").fetchone()
    if tables and found != FORMAT:
        raise errors.other_format(path, found, FORMAT)
    (mode,) = database.execute("PRAGMA journal_mode = WAL").fetchone()
    if mode != "wal":
        raise StoreError(f"{path}: its file system can't hold a write-ahead log")
    database.execute("PRAGMA wal_autocheckpoint = 0")  # ``Writer`` runs them
    database.execute("PRAGMA fullfsync = ON")  # matters on macOS only
    database.execute("PRAGMA checkpoint_fullfsync = ON")
    database.execute("PRAGMA synchronous = FULL")
    if not tables:
        database.executescript(
            f"BEGIN IMMEDIATE; PRAGMA application_id = {APPLICATION};"
            f"{TABLES}; PRAGMA user_version = {FORMAT}; COMMIT"
        )


# --- The tables.


APPLICATION = 0x67636874
"""``PRAGMA application_id``, the letters gcht: this file is ours."""

FORMAT = 13
"""``PRAGMA user_version``. Whoever changes the tables counts on: a file with others is
set aside, and what was said is read from it (``repair``)."""

TOKENIZER = "unicode61 remove_diacritics 2 categories 'L* M* N* Co'"
"""What a word is to a search. Vowel signs are marks (M) in most scripts of Asia."""

TABLES = f"""
    CREATE TABLE feeds (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- less 2**63
        signed INTEGER,  -- less 2**63; null: is no branch
        floor INTEGER NOT NULL DEFAULT 0,
        floor_tip BLOB,  -- the hash of that entry
        bytes INTEGER NOT NULL DEFAULT 0,  -- of its runs
        UNIQUE (author, epoch)
    ) STRICT;
    CREATE INDEX branches ON feeds (author, signed) WHERE signed IS NOT NULL;

    -- n is the arrival number of the run's first entry; the others follow it
    CREATE TABLE runs (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        first INTEGER NOT NULL,
        last INTEGER NOT NULL,
        tip BLOB NOT NULL,
        encoded BLOB NOT NULL
    ) STRICT;
    CREATE UNIQUE INDEX runs_by_place ON runs (feed, first, last);
    CREATE TRIGGER run_put AFTER INSERT ON runs BEGIN
        UPDATE feeds SET bytes = bytes + length(new.encoded) WHERE id = new.feed;
    END;
    CREATE TRIGGER run_deleted AFTER DELETE ON runs BEGIN
        UPDATE feeds SET bytes = bytes - length(old.encoded) WHERE id = old.feed;
    END;
    CREATE TRIGGER run_moved AFTER UPDATE OF feed ON runs BEGIN
        UPDATE feeds SET bytes = bytes - length(old.encoded) WHERE id = old.feed;
        UPDATE feeds SET bytes = bytes + length(new.encoded) WHERE id = new.feed;
    END;
    -- runs that were damaged on disk; their entries are still there
    CREATE TABLE damaged (
        n INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        first INTEGER NOT NULL,
        last INTEGER NOT NULL
    ) STRICT;

    CREATE TABLE rooms (
        id INTEGER PRIMARY KEY,
        name TEXT NOT NULL UNIQUE
    ) STRICT;
    CREATE TABLE speakers (
        room INTEGER NOT NULL,
        nick TEXT NOT NULL,
        PRIMARY KEY (room, nick)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE users (
        author BLOB NOT NULL,
        nick TEXT NOT NULL,
        PRIMARY KEY (author, nick)
    ) STRICT, WITHOUT ROWID;

    CREATE TABLE entries (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        hlc INTEGER NOT NULL,  -- less 2**63
        wall INTEGER NOT NULL,
        arrived INTEGER NOT NULL,
        late INTEGER NOT NULL,
        room INTEGER,
        nick TEXT NOT NULL,
        kind TEXT NOT NULL,
        text TEXT NOT NULL,
        token TEXT,
        target BLOB,  -- author, epoch, seq: 48 bytes
        gap INTEGER NOT NULL DEFAULT 0,
        peer BLOB,
        apart TEXT,  -- what is indexed instead of the text: see search.words_apart
        addressee TEXT,  -- whom a private message was written to
        tags TEXT  -- the client-only tags of IRC
    ) STRICT;
    CREATE INDEX entries_by_arrival ON entries (room);  -- and by n: it is the rowid
    CREATE INDEX entries_by_order ON entries (room, hlc);
    CREATE INDEX topics ON entries (room, hlc) WHERE kind = 'topic';
    CREATE INDEX rules ON entries (room, hlc) WHERE kind IN ('mode', 'invite', 'kick');
    CREATE INDEX tokens ON entries (token) WHERE token IS NOT NULL;
    CREATE INDEX entries_by_target ON entries (target) WHERE target IS NOT NULL;
    CREATE INDEX private_by_peer ON entries (peer, hlc) WHERE peer IS NOT NULL;
    CREATE VIRTUAL TABLE words USING fts5 (
        text, content = '', tokenize = "{TOKENIZER}"
    );

    -- what is dated too far ahead to be shown yet; n as its run has it
    CREATE TABLE future (
        n INTEGER PRIMARY KEY,
        due INTEGER NOT NULL,
        feed INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        hlc INTEGER NOT NULL,
        wall INTEGER NOT NULL,
        late INTEGER NOT NULL,
        room TEXT,
        nick TEXT NOT NULL,
        kind TEXT NOT NULL,
        text TEXT NOT NULL,
        target BLOB,
        gap INTEGER NOT NULL,
        peer BLOB,
        addressee TEXT,
        tags TEXT
    ) STRICT;
    CREATE INDEX future_by_due ON future (due);
    -- an entry whose time, or whose key, has come is shown under a new n
    CREATE TABLE revealed (
        n INTEGER PRIMARY KEY,
        shown INTEGER NOT NULL
    ) STRICT;

    -- what authors said of themselves last, where retention has let go of the entry
    CREATE TABLE openings (
        author BLOB PRIMARY KEY,
        hlc INTEGER NOT NULL,  -- less 2**63
        body BLOB NOT NULL
    ) STRICT, WITHOUT ROWID;

    -- what was said of the rules of rooms, where retention has let go of the entry
    CREATE TABLE old_rules (
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- less 2**63
        seq INTEGER NOT NULL,
        hlc INTEGER NOT NULL,  -- less 2**63
        wall INTEGER NOT NULL,
        room TEXT NOT NULL,
        nick TEXT NOT NULL,
        kind TEXT NOT NULL,
        text TEXT NOT NULL,
        PRIMARY KEY (author, epoch, seq)
    ) STRICT, WITHOUT ROWID;

    -- changes and keys of private rooms, which outlive their runs
    CREATE TABLE room_records (
        hash BLOB NOT NULL UNIQUE,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,  -- less 2**63; as it was signed
        seq INTEGER NOT NULL,
        kind TEXT NOT NULL,
        body BLOB NOT NULL
    ) STRICT;
    -- what those are called here that somebody here was invited to
    CREATE TABLE room_names (
        id BLOB NOT NULL UNIQUE,
        name TEXT NOT NULL
    ) STRICT;

    CREATE TABLE members (
        name BLOB PRIMARY KEY,
        host TEXT NOT NULL,
        port INTEGER NOT NULL,
        key BLOB,
        alive INTEGER NOT NULL,
        has_left INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE counters (
        what TEXT PRIMARY KEY,
        value TEXT NOT NULL
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE marks (
        what TEXT PRIMARY KEY,
        value ANY NOT NULL
    ) STRICT, WITHOUT ROWID;
"""  # noqa: S608


# --- How numbers and ids stand in columns.


_SHIFT = 2**63
"""SQLite's integers are signed: so 64 unsigned bits fit, and sort in their order."""

_ID = Struct(">32sQQ")


def column(unsigned: int) -> int:
    """0 to 2**64 - 1 as SQLite can hold and sort it."""
    return unsigned - _SHIFT


def unsigned(column: int) -> int:
    """What ``column`` was made from."""
    return column + _SHIFT


def reference_column(target: Reference) -> bytes:
    """An entry's id as 48 bytes, and its hybrid time as 8 if that is known."""
    hlc = b"" if target.hlc is None else target.hlc.to_bytes(8)
    return _ID.pack(*target.id) + hlc


def reference_in(column: bytes | None) -> Reference | None:
    """What ``reference_column`` was made from."""
    if column is None:
        return None
    author, epoch, seq = _ID.unpack_from(column)
    hlc = int.from_bytes(column[_ID.size :]) if len(column) > _ID.size else None
    return Reference(EntryId(AuthorKey(author), epoch, seq), hlc)
