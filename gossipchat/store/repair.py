"""
What happens with a damaged file: check, move aside, read what reads, fetch the rest.

At the start the file is checked (``check_file``). When its pages don't fit together, or
a query has met damage since the last start, it is moved aside, never deleted,
and a new one is begun (``move_aside``). The runs that can still be read of the
old one are taken over behind the node's work (``salvage``); other nodes bring the rest.

SQLite does not notice a changed byte inside a run, but neighbours would, and end each
link over which it comes. So after a start all runs are compared with their signatures
(``verify_batches``), and one that differs is fetched again; its lines stay as they are.
"""

import errno
import sqlite3
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count
from pathlib import Path

from gossipchat.chat.events import RoomRecord
from gossipchat.chat.messages import ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME
from gossipchat.chat.room_members import decode_change
from gossipchat.errors import DecodeError
from gossipchat.log.batch import Batch, verify_batch
from gossipchat.log.entry import GENESIS
from gossipchat.log.feed import Segment
from gossipchat.replication.events import CorruptionFound
from gossipchat.store import database as sqlite
from gossipchat.store import tables
from gossipchat.store.database import (
    corruption_error,
    fetch_value,
    get_mark,
    set_mark,
    to_unsigned,
)
from gossipchat.store.reader import Reader
from gossipchat.types import FeedId

CHECKED_RUNS, CHECKED_ENTRIES, SALVAGED_BYTES = 32, 512, 32 * 1024
"""One step of the check, and of a salvage: its signatures take a few milliseconds."""

_ASIDE = "it is {} now; what can be read of it, and what other members hold, comes back"
OLD = f"the database is of an older gossipchat: {_ASIDE}"
BROKEN = f"the database was damaged: {_ASIDE}"
UNREAD = f"{BROKEN}; the disk fails to read all of it (see the system's log, dmesg)"


def check_file(database: sqlite3.Connection, path: Path) -> None:
    """
    Raises StoreCorruptError or sqlite3.Error unless the pages of *path* fit together and no
    damage was noted. Takes seconds of a long past.
    """
    if get_mark(
        database, "damaged"
    ):  # ``quick_check`` compares no index with its table
        raise corruption_error(path, "a query has failed on it")
    if (found := fetch_value(database, "PRAGMA quick_check(1)")) != "ok":
        raise corruption_error(path, str(found).splitlines()[-1])


def is_readable(path: Path, files: ExitStack) -> bool:
    """
    Whether the disk gives back all bytes of *path*; reads them all, if so.

    The file stays open until *files* is closed, which must not happen while SQLite has
    it open: closing a file drops all POSIX locks that the process holds on it. Another
    program, such as a backup, would then delete the write-ahead log under us.
    """
    try:
        file = files.enter_context(path.open("rb", buffering=0))
        while file.read(1 << 20):
            pass
    except OSError as problem:
        return problem.errno != errno.EIO
    return True


def verify_batches(reader: Reader, last_n: int) -> Iterator[list[CorruptionFound]]:
    """
    Check the runs up to arrival number *last_n* in steps; the damaged ones of each.

    Raises StoreCorruptError when a run is whole, but not what the tables say of it.
    """
    n = 0
    while rows := reader.database.execute(
        "SELECT n, feed, author, epoch, signed, first, last, tip, encoded"
        " FROM runs JOIN feeds ON id = feed WHERE n > ? AND n <= ? ORDER BY n LIMIT ?",
        (n, last_n, CHECKED_RUNS),
    ).fetchall():
        found = []
        for n, feed, author, epoch, signed, first, last, tip, encoded in rows:
            try:
                run, place = (
                    Batch.parse(encoded),
                    (author, to_unsigned(signed), first, last),
                )
                if (
                    verify_batch(run) != tip
                    or (*run.signed, run.first, run.last) != place
                ):
                    raise corruption_error(reader.path, "a run is not in its place")
            except DecodeError:
                before = "SELECT tip FROM runs WHERE feed = ? AND last = ?"
                prev = fetch_value(reader.database, before, feed, first - 1) or GENESIS
                id = FeedId(author, to_unsigned(epoch))
                found.append(CorruptionFound(id, Segment(first, last, prev, tip)))
            if n + last - first + 1 >= rows[0][0] + CHECKED_ENTRIES:
                break
        yield found


def move_aside(path: Path, wall_ms: int, is_old: bool = False) -> Path:
    """
    Rename *path* and what belongs to it, and begin a new store in its place.

    What can still be read of members, private rooms, counters and arrival numbers is
    taken over. Returns where the damaged one is now, which the mark ``salvage`` says,
    too, until all its runs have been read. Raises OSError or sqlite3.Error.
    """
    what = "old" if is_old else "damaged"
    stamp = f"{path}.{what}-{datetime.fromtimestamp(wall_ms / 1000, UTC):%Y%m%d-%H%M%S}"
    aside, numbers = Path(stamp), count(2)
    while aside.exists():
        aside = Path(f"{stamp}-{next(numbers)}")
    found: list[tables.Fact | RoomRecord] = []
    last_n = wall_ms // 1000  # if the last can't be read: more than anybody has given
    with closing(sqlite3.connect(path)) as old:
        kinds = map(partial(tables.facts, old), tables.FACTS)
        for facts in (*kinds, _sound_records(old)):
            with suppress(Exception):  # any column may hold anything
                found.extend(facts)
        with suppress(Exception):
            last_n = max(last_n, fetch_value(old, "SELECT max(n) FROM entries") or 0)
    new = Path(f"{path}.new")  # first: if that fails, the next start must try again
    new.unlink(missing_ok=True)
    sqlite.create(new)
    with closing(sqlite.connect(new)) as fresh, fresh:
        sqlite.prepare(fresh, path)
        fresh.execute("BEGIN IMMEDIATE")
        for fact in found:
            with suppress(sqlite3.IntegrityError):
                tables.write_fact(fresh, fact)
        set_mark(fresh, "n", last_n)
        set_mark(fresh, "salvage", aside.name)
    for source, target in (path, aside), (new, path):
        for side in sqlite.SIDE_FILES:
            with suppress(FileNotFoundError):
                Path(f"{source}{side}").rename(f"{target}{side}")
    return aside


def _sound_records(old: sqlite3.Connection) -> Iterator[RoomRecord]:
    """
    Retention may have had their runs; and nothing is sealed to the removed while the
    rest is read. A change proves itself by its signature; a damaged key opens nothing.
    """
    for record in tables.room_records(old):
        id, kind, body = record
        if list(map(type, (*id, body))) != [bytes, int, int, bytes] or id.seq < 1:
            continue
        is_change = kind == ROOM_CHANGE and decode_change(body) is not None
        if is_change or kind in (ROOM_KEY, ROOM_WELCOME):
            yield record


def salvage(path: Path) -> Iterator[list[Batch]]:
    """
    The runs of the damaged file *path*, a few at a time and unchecked.

    Only runs are read: each proves itself by its signature, so nothing else of such a
    file need be believed.
    """
    runs: list[Batch] = []
    # It may be gone, or no database; SQLite's complaint may quote damaged bytes
    with suppress(sqlite3.Error, UnicodeError), closing(sqlite.connect(path)) as old:
        old.text_factory = bytes  # a damaged row may say that it is text
        # what the schema says of other tables may be damaged: passed over
        old.execute("PRAGMA writable_schema = ON")
        for encoded in _readable_rows(old):
            with suppress(DecodeError, TypeError, ValueError):
                runs.append(Batch.parse(encoded))
            if sum(len(run.encoded) for run in runs) >= SALVAGED_BYTES:
                yield runs
                runs = []
    yield runs


def _readable_rows(old: sqlite3.Connection) -> Iterator[bytes]:
    """
    The rows of ``runs`` as they stand, since their numbers may have rotted. The end of
    a damaged page is looked for in strides that double, then between the last two.
    """
    query = "SELECT n, encoded FROM runs WHERE n >= ? ORDER BY n LIMIT ? OFFSET ?"
    start = n = 0

    def reads(stride: int) -> bool:
        with suppress(sqlite3.Error, UnicodeError, OverflowError):
            old.execute(query, (start + stride, 1, 0)).fetchall()
            return True
        return False

    while far := next(filter(reads, (1 << bits for bits in range(62))), 0):
        start += bisect_left(range(far), True, far // 2 + 1, key=reads)
        with suppress(sqlite3.Error, UnicodeError):
            # the first by itself: Python reads ahead, and drops the row before an error
            for limit in (1, 0), (-1, 1):
                for n, encoded in old.execute(query, (start, *limit)):  # noqa: B007
                    yield encoded
            return
        start = max(start, n)
