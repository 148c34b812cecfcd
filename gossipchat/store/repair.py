"""
What happens with a damaged file: check, move aside, read what reads, fetch the rest.

At the start the file is checked (``check_file``). When its pages don't fit together, or
a query has met damage since the last start (``note_damage``), it is moved aside, never
deleted, and a new one is begun (``set_aside``). The runs that can still be read of the
old one are taken over behind the node's work (``salvage``); other nodes bring the rest.

SQLite does not notice a changed byte inside a run, but neighbours would, and end each
link over which it comes. So after a start all runs are compared with their signatures
(``check_runs``), and one that differs is deleted and fetched again (``give_up``).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from gossipchat.chat.events import RoomRecord
from gossipchat.chat.messages import ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME
from gossipchat.chat.room_members import read_change
from gossipchat.errors import DecodeError
from gossipchat.log.entry import GENESIS
from gossipchat.log.run import Run, check
from gossipchat.membership.events import RememberCounter
from gossipchat.replication.events import EntriesLost
from gossipchat.store import database as sqlite
from gossipchat.store import errors
from gossipchat.store.database import unsigned
from gossipchat.store.reader import Reader
from gossipchat.store.tables import (
    Fact,
    counters,
    keep_record,
    members,
    remember,
    room_names,
    room_records,
)
from gossipchat.types import FeedId

# --- At the start: is the file whole?


def check_file(database: sqlite3.Connection, path: Path) -> None:
    """
    Raises StoreDamaged or sqlite3.Error unless the pages of *path* fit together and no
    damage was noted. Takes seconds of a long past.
    """
    if database.execute("SELECT 1 FROM marks WHERE what = 'damaged'").fetchone():
        raise errors.damaged(path, "a query has failed on it")
    (found,) = database.execute("PRAGMA quick_check(1)").fetchone()
    if found != "ok":
        raise errors.damaged(path, str(found).splitlines()[-1])


def note_damage(database: sqlite3.Connection) -> None:
    """
    Something in it does not fit together: the next start moves it aside.

    ``quick_check`` compares no index with its table, so that is found in use only.
    """
    database.execute("INSERT OR REPLACE INTO marks VALUES ('damaged', 1)")


# --- A file that is not: moved aside, and read for what is left of it.


SIDE_FILES = ("", "-wal", "-shm")

SALVAGED_FROM = "salvage"
"""Marks, in the new file, the name of the damaged one until all of it has been read."""


def set_aside(path: Path, wall_ms: int, what: str = "damaged") -> Path:
    """
    Rename *path* and what belongs to it, and begin a new store in its place.

    What can still be read of members, private rooms, counters and arrival numbers is
    taken over. Returns where the damaged one is now. Raises StoreError.
    """
    aside = _free_name(path, wall_ms, what)
    try:
        for side in SIDE_FILES:
            file = path.with_name(path.name + side)
            if file.exists():
                file.rename(aside.with_name(aside.name + side))
        sqlite.sync_directory(path)
    except OSError as problem:
        raise errors.unusable(path, problem) from problem
    sqlite.create(path)
    try:
        with closing(sqlite.open_writing(path)) as fresh:
            _take_over(aside, fresh, wall_ms)
    except sqlite3.Error as problem:
        raise errors.explained(problem, path) from problem
    return aside


def damaged_file(database: sqlite3.Connection, path: Path) -> Path | None:
    """The file that *path* took the place of, until ``end_salvage``."""
    select = "SELECT value FROM marks WHERE what = ?"
    row = database.execute(select, (SALVAGED_FROM,)).fetchone()
    aside = path.with_name(str(row[0])) if row else None
    return aside if aside and aside.exists() else None


def end_salvage(database: sqlite3.Connection) -> None:
    """Nothing is left in the damaged file that is not here."""
    database.execute("DELETE FROM marks WHERE what = ?", (SALVAGED_FROM,))


def _free_name(path: Path, wall_ms: int, what: str) -> Path:
    moment = datetime.fromtimestamp(wall_ms / 1000, UTC)
    stamp = f"{path.name}.{what}-{moment:%Y%m%d-%H%M%S}"
    aside, number = path.with_name(stamp), 1
    while aside.exists():
        number += 1
        aside = path.with_name(f"{stamp}-{number}")
    return aside


def _take_over(aside: Path, fresh: sqlite3.Connection, wall_ms: int) -> None:
    """
    Arrival numbers go on from the seconds since 1970 where the last one can't be
    read: more than anybody has given away.
    """
    last_n = wall_ms // 1000
    found: list[Fact] = []
    records: list[RoomRecord] = []
    with closing(sqlite3.connect(aside)) as old:
        with suppress(sqlite3.Error, ValueError):
            found += members(old)
        with suppress(sqlite3.Error, ValueError):
            found += room_names(old)
        # retention may have had their runs; and nothing is sealed to the removed while
        # the rest is read
        with suppress(sqlite3.Error, TypeError, ValueError):
            records += filter(_is_sound, room_records(old))
        with suppress(sqlite3.Error, ValueError):
            found += [RememberCounter(*counter) for counter in counters(old).items()]
        with suppress(sqlite3.Error, ValueError):
            (given,) = old.execute("SELECT max(n) FROM entries").fetchone()
            last_n = max(last_n, int(given or 0))
    with fresh:
        fresh.execute("BEGIN IMMEDIATE")
        for fact in found:
            remember(fresh, fact)
        for record in records:
            keep_record(fresh, record)
        marks = ("n", last_n), (SALVAGED_FROM, aside.name)
        fresh.executemany("INSERT OR REPLACE INTO marks VALUES (?, ?)", marks)


def _is_sound(record: RoomRecord) -> bool:
    """A change proves itself by its signature; a damaged key only opens nothing."""
    (author, epoch, seq), kind, body = record
    types = list(map(type, (author, epoch, seq, body)))
    if types != [bytes, int, int, bytes] or seq < 1:
        return False
    if kind == ROOM_CHANGE:
        return read_change(body) is not None
    return kind in (ROOM_KEY, ROOM_WELCOME)


AT_ONCE = 32
"""Runs read by one query; where it fails they are read one by one."""

MAX_N = 1 << 62
"""Above all arrival numbers."""

_NEXT = "SELECT n, encoded FROM runs WHERE n > ? ORDER BY n LIMIT ?"


class Salvage(NamedTuple):
    """Part of what is left."""

    runs: tuple[Run, ...]
    """Their signatures were not checked."""
    last_n: int | None
    """Where to go on; None: this was the end."""


def salvage(path: Path, after_n: int, max_bytes: int) -> Salvage:
    """
    Runs of the damaged file *path* behind the arrival number *after_n*: about
    *max_bytes*, one at least.

    Only runs are read: each proves itself by its signature, so nothing else of such a
    file need be believed.
    """
    runs: list[Run] = []
    last_n, size = after_n, 0
    uri = f"{path.absolute().as_uri()}?mode=rw"  # its write-ahead log is read, too
    # Unreadable as a whole: it was moved away, or is no database at all any more.
    # SQLite's complaint may quote damaged bytes, which Python can't read then
    with (
        suppress(sqlite3.Error, UnicodeDecodeError),
        closing(sqlite3.connect(uri, uri=True)) as database,
    ):
        database.text_factory = bytes  # a damaged row may say that it is text
        # what the schema says of other tables may be damaged: passed over
        database.execute("PRAGMA writable_schema = ON")
        for last_n, encoded in _readable_rows(database, after_n):
            try:
                runs.append(Run.parse(encoded))
            except (DecodeError, TypeError, ValueError):
                continue
            size += len(encoded)
            if size >= max_bytes:
                return Salvage(tuple(runs), last_n)
    return Salvage(tuple(runs), None)


def _readable_rows(
    database: sqlite3.Connection, after_n: int
) -> Iterator[tuple[int, bytes]]:
    """All runs that can be read, in the order of their numbers."""
    while True:
        rows = _rows(database, after_n, AT_ONCE)
        if rows is None:
            rows = _rows(database, after_n, 1)
        if rows is None:
            beyond = _beyond(database, after_n)
            if beyond is None:
                return
            after_n = beyond
            continue
        if not rows:
            return
        yield from rows
        after_n = rows[-1][0]


def _rows(
    database: sqlite3.Connection, after_n: int, most: int
) -> list[tuple[int, bytes]] | None:
    """The next rows, nothing behind the last one; None when they can't be read."""
    try:
        return database.execute(_NEXT, (after_n, most)).fetchall()
    except (sqlite3.Error, UnicodeDecodeError):
        return None


def _beyond(database: sqlite3.Connection, after_n: int) -> int | None:
    """
    The lowest number from which on rows can be read again; None: there is none.

    A page holds neighbours: so it is looked for in strides that double, then between
    the last two of them.
    """
    stride = 1
    while _rows(database, after_n + stride, 1) is None:
        stride *= 2
        if after_n + stride > MAX_N:
            return None
    low, high = after_n + stride // 2, after_n + stride
    while low + 1 < high:
        middle = (low + high) // 2
        if _rows(database, middle, 1) is None:
            low = middle
        else:
            high = middle
    return high


# --- While the node runs: is what is kept still what was signed?


MAX_ENTRIES = 512
"""Entries checked in one step: a run may hold 256."""


class DamagedRun(NamedTuple):
    """A run whose bytes are no longer what its author signed."""

    n: int
    feed: FeedId
    first: int
    last: int


class CheckedRuns(NamedTuple):
    """One step of the check."""

    last_n: int | None
    """Where the next step goes on; None: all has been checked."""
    damaged: tuple[DamagedRun, ...]


def check_runs(reader: Reader, after_n: int, most: int) -> CheckedRuns:
    """Check hashes and signatures of *most* runs behind arrival number *after_n*."""
    last_n: int | None = None
    damaged: list[DamagedRun] = []
    left = MAX_ENTRIES
    rows = reader.database.execute(
        """
        SELECT n, author, epoch, coalesce(signed, epoch), first, last, tip, encoded
        FROM runs JOIN feeds ON feeds.id = runs.feed WHERE n > ? ORDER BY n LIMIT ?
        """,
        (after_n, most),
    ).fetchall()
    for n, author, epoch, signed, first, last, tip, encoded in rows:
        last_n = n
        if not _is_whole(encoded, FeedId(author, unsigned(signed)), first, last, tip):
            damaged.append(DamagedRun(n, FeedId(author, unsigned(epoch)), first, last))
        left -= last - first + 1
        if left <= 0:
            break
    return CheckedRuns(last_n, tuple(damaged))


def _is_whole(encoded: bytes, feed: FeedId, first: int, last: int, tip: bytes) -> bool:
    try:
        run = Run.parse(encoded)
        return (run.signed, run.first, run.last, check(run)) == (feed, first, last, tip)
    except DecodeError:
        return False


def give_up(database: sqlite3.Connection, run: DamagedRun) -> EntriesLost | None:
    """
    Delete the bytes of *run*, inside a transaction; what is known of the entries beside
    it. Its rows stay, and are shown, until it comes again (``tables.put_back``).

    None: it is not there any more.
    """
    row = database.execute(
        "SELECT feed, tip FROM runs WHERE n = ?", (run.n,)
    ).fetchone()
    if row is None:
        return None
    feed, tip = row
    before = database.execute(
        "SELECT tip FROM runs WHERE feed = ? AND last = ?", (feed, run.first - 1)
    ).fetchone()
    after = database.execute(
        "SELECT encoded FROM runs WHERE feed = ? AND first = ?", (feed, run.last + 1)
    ).fetchone()
    database.execute("DELETE FROM runs WHERE n = ?", (run.n,))
    database.execute(
        "INSERT OR REPLACE INTO damaged VALUES (?, ?, ?, ?)",
        (run.n, run.feed.author, run.first, run.last),
    )
    if after:
        with suppress(DecodeError):
            tip = Run.parse(after[0]).prev
    prev = before[0] if before else GENESIS
    return EntriesLost(run.feed, run.first, run.last, prev, tip)
