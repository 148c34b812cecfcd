"""
What happens with a damaged file.

Damage is found in three ways, and each has its answer:

- At the start the file is checked (``check_file``). When its pages don't fit together
  it is moved aside, never deleted, and a new one is begun (``set_aside``). What can
  still be read of the old one is taken over behind the node's work (``salvage``).
- While the node runs, every run that is kept is compared with what its author signed
  (``check_runs``). One that differs is given up (``give_up``) and asked of other nodes
  again. Rows beside a whole run, and indexes, are made anew (``replace_row``,
  ``rebuild_indexes``).
- When a query fails on what it reads, that is noted (``note_damage``), and the next
  start makes all indexes anew.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from gossipchat.chat.events import Row
from gossipchat.chat.messages import PRIVATE, ROOM_LINE
from gossipchat.errors import DecodeError
from gossipchat.log.entry import GENESIS
from gossipchat.log.run import Run, check
from gossipchat.membership.events import RememberCounter
from gossipchat.replication.events import EntriesLost
from gossipchat.store import database as sqlite
from gossipchat.store import errors
from gossipchat.store.database import column, reference_column, unsigned
from gossipchat.store.reader import Reader
from gossipchat.store.search import empty_index, is_index_incomplete
from gossipchat.store.tables import (
    Fact,
    LogTables,
    counters,
    members,
    remember,
    room_names,
)
from gossipchat.types import AuthorKey, FeedId

# --- At the start: is the file whole?


def check_file(database: sqlite3.Connection, path: Path) -> None:
    """
    Check that the pages of *path* fit together, after making its indexes anew if
    damage was noted.

    Takes seconds of a long past. Raises StoreDamaged or sqlite3.Error.
    """
    if database.execute("SELECT 1 FROM marks WHERE what = 'reindex'").fetchone():
        database.execute("REINDEX")
        with database:  # commits, or rolls back
            database.execute("BEGIN IMMEDIATE")
            empty_index(database)
            database.execute("DELETE FROM marks WHERE what = 'reindex'")
        _expect_ok(database, "PRAGMA integrity_check(1)", path)
    _expect_ok(database, "PRAGMA quick_check(1)", path)


def _expect_ok(database: sqlite3.Connection, check: str, path: Path) -> None:
    (found,) = database.execute(check).fetchone()
    if found != "ok":
        raise errors.damaged(path, str(found).splitlines()[-1])


def note_damage(database: sqlite3.Connection) -> None:
    """
    Something in it does not fit together: at the next start make all indexes anew.

    ``quick_check`` compares no index with its table, so that is found in use only.
    """
    database.execute("INSERT OR REPLACE INTO marks VALUES ('reindex', 1)")


# --- A file that is not: moved aside, and read for what is left of it.


SIDE_FILES = ("", "-wal", "-shm")

SALVAGED_FROM = "salvage"
"""Marks, in the new file, the name of the damaged one until all of it has been read."""


def set_aside(path: Path, wall_ms: int, what: str = "damaged") -> Path:
    """
    Rename *path* and what belongs to it, and begin a new store in its place.

    What can still be read of members, counters and arrival numbers is taken over.
    Returns where the damaged one is now. Raises StoreError.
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
    with closing(sqlite3.connect(aside)) as old:
        with suppress(sqlite3.Error, ValueError):
            found += members(old)
        with suppress(sqlite3.Error, ValueError):
            found += room_names(old)
        with suppress(sqlite3.Error, ValueError):
            found += [RememberCounter(*counter) for counter in counters(old).items()]
        with suppress(sqlite3.Error, ValueError):
            (given,) = old.execute("SELECT max(n) FROM entries").fetchone()
            last_n = max(last_n, int(given or 0))
    with fresh:
        fresh.execute("BEGIN IMMEDIATE")
        for fact in found:
            remember(fresh, fact)
        marks = ("n", last_n), (SALVAGED_FROM, aside.name)
        fresh.executemany("INSERT OR REPLACE INTO marks VALUES (?, ?)", marks)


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

MAX_SPAN = 100_000
"""Arrival numbers in one step: some were never used."""

RowsOf = Callable[[Run], Sequence[Row]]
"""What stands beside a run, as chat reads it. Called on the reading thread."""


class DamagedRun(NamedTuple):
    """A run whose bytes are no longer what its author signed."""

    n: int
    feed: FeedId
    first: int
    last: int


class MismatchedRow(NamedTuple):
    """An entry whose row is not what the entry says."""

    n: int
    """Under which it is shown."""
    feed: FeedId
    row: Row
    """As it must be."""


class CheckedRuns(NamedTuple):
    """One step of the check."""

    last_n: int | None
    """Where the next step goes on; None: all has been checked."""
    damaged: tuple[DamagedRun, ...]
    mismatched: tuple[MismatchedRow, ...] = ()
    bad_index: bool = False
    """An index does not lead to a row that is there."""


def check_runs(
    reader: Reader, after_n: int, most: int, rows_of: RowsOf | None = None
) -> CheckedRuns:
    """
    Check *most* runs behind arrival number *after_n*: hashes and signatures, and the
    rows beside them, if it is known how these are read.
    """
    database = reader.database
    last_n: int | None = None
    last_entry = after_n
    damaged: list[DamagedRun] = []
    mismatched: list[MismatchedRow] = []
    left = MAX_ENTRIES
    rows = database.execute(
        """
        SELECT n, feed, author, epoch, signed, first, last, tip, encoded
        FROM runs JOIN feeds ON feeds.id = runs.feed WHERE n > ? ORDER BY n LIMIT ?
        """,
        (after_n, most),
    ).fetchall()
    for n, id, author, epoch, signed, first, last, tip, encoded in rows:
        last_n, last_entry = n, n + last - first
        feed = FeedId(AuthorKey(author), unsigned(epoch))
        signed_for = feed if signed is None else feed._replace(epoch=unsigned(signed))
        run = _whole(encoded, signed_for, first, last, tip)
        if run is None:
            damaged.append(DamagedRun(n, feed, first, last))
        elif rows_of is not None:
            run = run.named(feed)
            mismatched += _mismatched(database, n, id, run, rows_of(run))
        left -= last - first + 1
        if left <= 0:
            break
    # what a damaged row says of its length does not make this step a long one
    last_entry = min(last_entry, after_n + MAX_SPAN)
    bad_index = _is_index_bad(database, after_n + 1, last_entry)
    return CheckedRuns(last_n, tuple(damaged), tuple(mismatched), bad_index)


def _whole(
    encoded: bytes, signed: FeedId, first: int, last: int, tip: bytes
) -> Run | None:
    """What *encoded* holds, if that is the run that it should be."""
    try:
        run = Run.parse(encoded)
        placed = (run.signed, run.first, run.last) == (signed, first, last)
        return run if placed and check(run) == tip else None
    except DecodeError:
        return None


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


# --- The rows beside a run.


_STORED = """
    SELECT n, feed, seq, hlc, wall, CAST(rooms.name AS BLOB), CAST(nick AS BLOB),
           CAST(kind AS BLOB), CAST(text AS BLOB), target, peer
    FROM entries LEFT JOIN rooms ON rooms.id = room WHERE n BETWEEN ? AND ?
"""


def _mismatched(
    database: sqlite3.Connection, n: int, id: int, run: Run, rows: Sequence[Row]
) -> Iterator[MismatchedRow]:
    """
    Those of *rows* that stand otherwise beside *run*, which is at *n*, in feed *id*.

    What is dated ahead and not shown yet is not checked.
    """
    span = n, n + len(rows) - 1
    moved = dict(
        database.execute("SELECT n, shown FROM revealed WHERE n BETWEEN ? AND ?", span)
    )
    future = "SELECT n FROM future WHERE n BETWEEN ? AND ?"
    waiting = {number for (number,) in database.execute(future, span)}
    found = {held[0]: held[1:] for held in database.execute(_STORED, span)}
    for shown in moved.values():
        later = database.execute(_STORED, (shown, shown))
        found |= {held[0]: held[1:] for held in later}
    for number, row in enumerate(rows, n):
        shown = moved.get(number, number)
        if number in waiting and number not in moved:
            continue
        if not _is_match(found.get(shown), id, row):
            yield MismatchedRow(shown, run.feed, row)


def _is_match(held: tuple[object, ...] | None, id: int, row: Row) -> bool:
    if held is None:
        return False
    if held[:4] != (id, row.seq, column(row.hlc), row.wall_ms):
        return False
    if row.kind in (PRIVATE, ROOM_LINE) and row.peer is None:
        return True  # nobody can open it here, now: what was read once is kept
    if row.kind == "open" and held[6:8] == (b"open", b""):
        return True  # its author's own row has the whole name of the node
    if held[5:8] != (row.nick.encode(), row.kind.encode(), row.text.encode()):
        return False
    if row.peer is not None:
        return True  # its author's own row calls the addressee as its user did
    room = None if row.room is None else row.room.encode()
    target = row.target and reference_column(row.target)
    return (held[4], held[8], held[9]) == (room, target, row.peer)


def replace_row(
    database: sqlite3.Connection, tables: LogTables, one: MismatchedRow
) -> None:
    """
    Make a row of the table of entries anew, inside a transaction, unless its run is
    gone. How the entry came here stays, as far as that can be read.
    """
    seq = one.row.seq
    found = database.execute(
        """
        SELECT feed FROM runs JOIN feeds ON feeds.id = feed
        WHERE author = ? AND epoch = ? AND first <= ? AND last >= ? LIMIT 1
        """,
        (one.feed.author, column(one.feed.epoch), seq, seq),
    ).fetchone()
    if found is None:
        return
    wall_ms = one.row.wall_ms
    row = list(tables.columns(one.n, found[0], one.feed.author, one.row, wall_ms))
    kept = database.execute(
        "SELECT arrived, late, gap, token FROM entries WHERE n = ?", (one.n,)
    ).fetchone()
    if kept is not None:
        row[5], row[6], row[13], row[11] = kept
    marks = ", ".join("?" * len(row))
    put = f"INSERT OR REPLACE INTO entries VALUES ({marks})"  # noqa: S608
    try:
        database.execute(put, row)
    except sqlite3.DatabaseError:
        # an index knows the row by what it was before: first they are to agree
        database.execute("REINDEX entries")
        database.execute(put, row)


# --- Indexes: a line that one has lost would be missing from a page, or from what a
# search finds, for ever.


INDEXES = (
    ("runs", "runs_by_place", ("feed", "first", "last"), "1"),
    ("entries", "entries_by_arrival", ("room",), "1"),
    ("entries", "entries_by_order", ("room", "hlc"), "1"),
    ("entries", "topics", ("room", "hlc"), "kind = 'topic'"),
    ("entries", "rules", ("room", "hlc"), "kind IN ('mode', 'invite', 'kick')"),
    ("entries", "tokens", ("token",), "token IS NOT NULL"),
    ("entries", "entries_by_target", ("target",), "target IS NOT NULL"),
    ("entries", "private_by_peer", ("peer", "hlc"), "peer IS NOT NULL"),
)
"""Table, name, columns, and of which rows."""


def _finds_missing(table: str, name: str, columns: Sequence[str], where: str) -> str:
    same = " AND ".join(f"{each} IS looked.{each}" for each in columns)
    return f"""
        SELECT EXISTS (
            SELECT 1 FROM {table} AS looked NOT INDEXED
            WHERE n BETWEEN ?1 AND ?2 AND {where} AND NOT EXISTS (
                SELECT 1 FROM {table} INDEXED BY {name}
                WHERE {same} AND {where} AND n = looked.n
            )
        )
    """  # noqa: S608


_MISSING = tuple(_finds_missing(*index) for index in INDEXES)


def _is_index_bad(database: sqlite3.Connection, first_n: int, last_n: int) -> bool:
    """Whether any index misses a row of those from *first_n* to *last_n*."""
    span = first_n, last_n
    missing = any(database.execute(each, span).fetchone() == (1,) for each in _MISSING)
    return missing or is_index_incomplete(database, first_n, last_n)


def rebuild_indexes(database: sqlite3.Connection) -> None:
    """All but that of words, inside a transaction: seconds of a long past."""
    for table in ("runs", "entries"):
        database.execute(f"REINDEX {table}")
