"""The SQLite file: its tables, how it is opened, and what its errors mean."""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Any

from gossipchat.chat.messages import HISTORY_KINDS
from gossipchat.errors import (
    DecodeError,
    StoreCorruptError,
    StoreError,
    StoreOutdatedError,
)
from gossipchat.log.batch import PREV_OFFSET
from gossipchat.types import EntryId, Reference

APPLICATION = 0x67636874
"""``PRAGMA application_id``, the letters gcht: this file is ours."""

SCHEMA_VERSION = 15
"""``PRAGMA user_version``. Whoever changes the tables counts on: a file with others is
set aside, and what was said is read from it (``repair``)."""

SEARCH_INDEX = """fts5 (text, content = '',
    tokenize = "unicode61 remove_diacritics 2 categories 'L* M* N* Co'")"""
"""An index of words. Vowel signs are marks (M) in most scripts of Asia."""

PREV_HASH = f"substr(encoded, {PREV_OFFSET + 1}, 32)"
"""Of a row of ``runs``: the hash of the entry before it."""

# Epochs and hybrid times (hlc) stand in their columns less 2**63: see ``column``.
SCHEMA = f"""
    CREATE TABLE feeds (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        signed INTEGER NOT NULL,  -- the epoch in its runs: another one in a branch
        floor INTEGER NOT NULL DEFAULT 0,
        floor_tip BLOB,  -- the hash of that entry
        bytes INTEGER NOT NULL DEFAULT 0,  -- of its runs
        UNIQUE (author, epoch)
    ) STRICT;
    CREATE INDEX branches ON feeds (author, signed);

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
    CREATE TRIGGER run_changed AFTER UPDATE ON runs BEGIN
        UPDATE feeds SET bytes = bytes - length(old.encoded) WHERE id = old.feed;
        UPDATE feeds SET bytes = bytes + length(new.encoded) WHERE id = new.feed;
    END;

    CREATE TABLE rooms (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE) STRICT;
    CREATE TABLE users (author BLOB, nick TEXT, PRIMARY KEY (author, nick))
        STRICT, WITHOUT ROWID;

    CREATE TABLE entries (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        hlc INTEGER NOT NULL,
        wall INTEGER NOT NULL,
        arrived INTEGER NOT NULL,
        late INTEGER NOT NULL,
        room INTEGER,
        nick TEXT NOT NULL,
        kind TEXT NOT NULL,
        text TEXT NOT NULL,
        token TEXT,
        target BLOB,  -- see reference_column
        gap INTEGER NOT NULL DEFAULT 0,
        peer BLOB,
        apart TEXT,  -- what is indexed instead of the text: see search.words_apart
        addressee TEXT,  -- whom a private message was written to
        tags TEXT  -- the client-only tags of IRC
    ) STRICT;
    CREATE INDEX entries_by_id ON entries (feed, seq);
    CREATE INDEX entries_by_arrival ON entries (room);  -- and by n: it is the rowid
    CREATE INDEX entries_by_order ON entries (room, hlc);
    CREATE INDEX topics ON entries (room, hlc) WHERE kind = 'topic';
    CREATE INDEX rules ON entries (room, hlc) WHERE kind IN ('mode', 'invite', 'kick');
    CREATE INDEX tokens ON entries (token) WHERE token IS NOT NULL;
    CREATE INDEX entries_by_target ON entries (target) WHERE target IS NOT NULL;
    CREATE INDEX private_by_peer ON entries (peer, hlc) WHERE peer IS NOT NULL;

    CREATE VIRTUAL TABLE words USING {SEARCH_INDEX};
    CREATE VIEW searched (n, text) AS SELECT n, coalesce(apart, text) FROM entries
        WHERE +room IS NOT NULL AND text != '' AND kind IN {(*HISTORY_KINDS, "edit")};
    -- the index keeps no texts, so it must be told those that go
    CREATE TRIGGER entry_deleted BEFORE DELETE ON entries BEGIN
        INSERT INTO words (words, rowid, text) SELECT 'delete', n, text FROM searched
        WHERE n = old.n AND n <= (SELECT value FROM marks WHERE what = 'words');
    END;

    -- lines that are dated too far ahead to be shown yet, in MessagePack
    CREATE TABLE future (feed INTEGER, seq INTEGER, due INTEGER, line BLOB) STRICT;
    CREATE INDEX future_by_id ON future (feed, seq);
    CREATE INDEX future_by_due ON future (due);

    -- what authors said of themselves last; it has their name, so it outlives its run
    CREATE TABLE openings (author BLOB PRIMARY KEY, hlc INTEGER, body BLOB) STRICT;

    -- what was said of the rules of rooms, where retention has let go of the entry
    CREATE TABLE old_rules (
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        seq INTEGER NOT NULL,
        hlc INTEGER NOT NULL,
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
        epoch INTEGER NOT NULL,  -- as it was signed
        seq INTEGER NOT NULL,
        kind TEXT NOT NULL,
        body BLOB NOT NULL
    ) STRICT;

    -- members, counters and names of private rooms, in JSON; alive: a member, when last
    CREATE TABLE facts (kind TEXT, key ANY, alive INT, fact TEXT, UNIQUE (kind, key))
        STRICT;
    CREATE TABLE marks (what TEXT PRIMARY KEY, value ANY) STRICT, WITHOUT ROWID;
"""


def to_signed(unsigned: int) -> int:
    """0 to 2**64 - 1 as SQLite, whose integers are signed, can hold and sort it."""
    return unsigned - 2**63


def to_unsigned(column: int) -> int:
    """What ``column`` was made from."""
    return column + 2**63


_ID = Struct(">32sQQ")


def pack_reference(target: Reference) -> bytes:
    """An entry's id as 48 bytes, and its hybrid time as 8 if that is known."""
    hlc = b"" if target.hlc is None else target.hlc.to_bytes(8)
    return _ID.pack(*target.id) + hlc


def unpack_reference(column: bytes) -> Reference:
    """What ``pack_reference`` was made from."""
    hlc = int.from_bytes(column[_ID.size :]) if len(column) > _ID.size else None
    return Reference(EntryId(*_ID.unpack_from(column)), hlc)


def fetch_value(database: sqlite3.Connection, query: str, *values: object) -> Any:
    """The first column of the first row that *query* finds; None: it finds none."""
    row = database.execute(query, values).fetchone()
    return row and row[0]


def get_mark(database: sqlite3.Connection, what: str) -> Any:
    """What the store has noted of itself under *what*; 0: nothing."""
    return fetch_value(database, "SELECT value FROM marks WHERE what = ?", what) or 0


def set_mark(database: sqlite3.Connection, what: str, to: int | str | bytes) -> None:
    database.execute("REPLACE INTO marks VALUES (?, ?)", (what, to))


# --- The file.


LOCK_WAIT = 2.0
"""Seconds that a connection waits for another program's lock."""


def connect(path: Path, mode: str = "rw") -> sqlite3.Connection:
    """A connection to the file *path*, which must exist; *mode* ``ro`` can't write."""
    database = sqlite3.connect(
        f"{path.absolute().as_uri()}?mode={mode}",
        uri=True,
        timeout=LOCK_WAIT,
        isolation_level=None,  # BEGIN and COMMIT are said explicitly
        check_same_thread=False,  # opened by one thread, then used by one other
    )
    database.execute("PRAGMA wal_autocheckpoint = 0")  # ``Store`` runs them
    database.execute("PRAGMA fullfsync = ON")  # these two matter on macOS only
    database.execute("PRAGMA checkpoint_fullfsync = ON")
    return database


def create(path: Path) -> None:
    """
    Make an empty file that only its owner can read, unless there is one; a file that
    others can read (a backup that was put back) is closed to them.

    SQLite gives its side files the same mode. Raises OSError.
    """
    if not os.path.lexists(path):
        path.touch(0o600)
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)  # or a power cut could take the name away
        finally:
            os.close(directory)
    elif path.stat().st_mode & 0o077 and not path.is_symlink():
        with suppress(OSError):  # not ours; SQLite says whether we may write
            path.chmod(0o600)


def prepare(database: sqlite3.Connection, path: Path) -> None:
    """
    Make the tables in a file that has none. Raises StoreError when it has others than
    ours, or sqlite3.Error.
    """
    check_sqlite_version(sqlite3.sqlite_version_info)
    application = fetch_value(database, "PRAGMA application_id")
    tables = fetch_value(database, "SELECT count(*) FROM sqlite_schema")
    found = fetch_value(database, "PRAGMA user_version") if tables else SCHEMA_VERSION
    if application != APPLICATION and (application or tables):
        raise StoreError(SENTENCES[sqlite3.SQLITE_NOTADB].format(path))
    if found < SCHEMA_VERSION:
        raise StoreOutdatedError(f"{path} was written by an older gossipchat")
    if found > SCHEMA_VERSION:
        raise StoreError(
            f"{path} was written by a newer gossipchat (its tables are version {found},"
            f" this program knows {SCHEMA_VERSION}): run that one, or choose another --data"
        )
    if fetch_value(database, "PRAGMA journal_mode = WAL") != "wal":
        raise StoreError(f"{path}: its file system can't hold a write-ahead log")
    database.execute("PRAGMA synchronous = FULL")
    if not tables:
        database.executescript(
            f"BEGIN IMMEDIATE; PRAGMA application_id = {APPLICATION};"
            f"{SCHEMA}; PRAGMA user_version = {SCHEMA_VERSION}; COMMIT"
        )


def check_sqlite_version(found: tuple[int, ...]) -> None:
    """Raises StoreError when this version of SQLite has no STRICT tables."""
    if found < (3, 37):
        raise StoreError(
            f"this Python comes with SQLite {'.'.join(map(str, found))}, and 3.37 or"
            " newer is needed: use another Python, or a newer system"
        )


SIDE_FILES = ("", "-wal", "-shm")
"""How the names of a database, its write-ahead log and the index of that end."""


def stat(path: Path, side: str) -> os.stat_result:
    """Of one of the ``SIDE_FILES`` of *path*; all zeros when it is not there."""
    try:
        return os.stat(f"{path}{side}")
    except OSError:
        return os.stat_result([0] * 10)


# --- What SQLite and the disk complain of, in sentences that say what to do.


DELETED = (
    "{} was deleted or moved away while the node runs, so nothing that is said could be"
    " kept: put it back, or start the node again"
)
_LOCKED = "{} is locked by another program: end that one and try again"
_UNUSABLE = (
    "{} can't be written ({}): choose another --data, or make its directory writable"
)
# By number: a look at their names would load SQLite into members without chat.
SENTENCES = {
    13: "the disk that holds {} is full: make room and try again",  # FULL
    10: "the disk that holds {} fails: see the system's log (dmesg)",  # IOERR
    26: "{} is no store of gossipchat: move it away",  # NOTADB
    5: _LOCKED,  # BUSY
    6: _LOCKED,  # LOCKED
    8: _UNUSABLE,  # READONLY
    14: _UNUSABLE,  # CANTOPEN
    3: _UNUSABLE,  # PERM
}


def to_store_error(problem: Exception, path: Path) -> StoreError:
    """*problem*, met while working on *path*, as a sentence."""
    if isinstance(problem, StoreError):
        return problem
    if isinstance(problem, DecodeError):
        return corruption_error(path, str(problem))
    if isinstance(problem, OSError):
        return StoreError(_UNUSABLE.format(path, problem.strerror or problem))
    if error_code(problem) == sqlite3.SQLITE_CORRUPT:
        return corruption_error(path, "its pages don't fit together")
    sentence = SENTENCES.get(error_code(problem), "").format(path, "not permitted")
    return StoreError(sentence or f"{path}: {problem}")


def corruption_error(path: Path, how: str) -> StoreCorruptError:
    return StoreCorruptError(
        f"{path} is damaged ({how}): start this node again, or restore a backup of it"
    )


def error_code(problem: Exception) -> int:
    """SQLite's plain error code: its extended ones hold it in their lowest byte."""
    return getattr(problem, "sqlite_errorcode", 0) & 0xFF
