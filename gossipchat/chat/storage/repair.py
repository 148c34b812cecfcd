"""
Detect corruption in the database and recover from it.

There are three kinds of corruption:

- **The file is inconsistent.** A query that runs into this marks the database, and at
  the next startup ``move_aside`` renames the file, which is never deleted, and creates
  a new database. While the node runs, ``salvage`` reads the intact batches from the old
  file, and replication fetches the rest.
- **A byte inside a batch has changed.** This is noticed when the batch is read (see
  ``batch_rows``). The batch is then fetched again instead of being sent.
- **A byte inside a message's row has changed.** This is noticed when the row is read,
  and the row is derived from its batch again (see ``originals``).
"""

import errno
import sqlite3
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from enum import StrEnum, auto
from itertools import count
from pathlib import Path

from gossipchat.base.containers import batched
from gossipchat.base.errors import DecodeError
from gossipchat.base.system.database_errors import corruption_error
from gossipchat.base.system.files import move_file, path_exists
from gossipchat.base.types import AuthorKey
from gossipchat.chat.protocol.core.events import RECORD_KINDS, RoomRecord
from gossipchat.chat.storage.engine.database import (
    FILE_SUFFIXES,
    connect,
    create,
    fetch_value,
    prepare,
    stat_file,
)
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.messages.actions import ACTION_COLUMNS
from gossipchat.chat.storage.messages.erasure import read_deletions, write_deletions
from gossipchat.chat.storage.messages.rows import try_decode_message
from gossipchat.chat.storage.private_rooms.room_records import read_room_records
from gossipchat.chat.storage.writing.bookkeeping import Row
from gossipchat.chat.storage.writing.facts import (
    FACT_KINDS,
    Fact,
    read_facts,
    write_fact,
)
from gossipchat.cluster.log.batch import Batch

SALVAGE_STEP_BYTES = 32 * 1024
"""Size of the batches in one step, whose signatures take milliseconds to check."""

ARRIVALS_PER_STEP = 512

LOCAL_TABLES = (
    "readers",
    "bookmarks",
    "read_ranges",
    "follows",
    "people",
    "absences",
    "revocations",
    "shared_items",
    "shared_room_keys",
)
"""The tables that salvaging batches would not restore, because they hold what this node
has observed, or outlive their batches. They refer to no other table's row numbers."""

_SELECT_BATCHES_FROM = (
    "SELECT n, encoded FROM batches WHERE n >= :start ORDER BY n"
    " LIMIT :limit OFFSET :offset"
)


class Loss(StrEnum):
    """
    How a database lost data.

    This is saved, so that a start that is interrupted or fails cannot hide the loss.
    """

    MISSING = auto()
    """The file was missing or empty."""
    LATEST_WRITES = auto()
    """The write-ahead log was damaged after a crash."""
    CORRUPT = auto()
    UNREADABLE = auto()
    """The file was corrupt, and the disk reported read errors."""


# --- Detecting corruption -------------------------------------------------------------


def check_file(database: sqlite3.Connection, path: Path, *, is_suspect: bool) -> None:
    """
    Check whether the database file has to be replaced.

    Args:
        database: A connection to the database.
        path: The database file.
        is_suspect: Whether another program has written the file, for example to restore
            a backup. The structure of the whole file is then checked, which takes
            seconds for a long history.

    Raises:
        StorageCorruptError: The check failed, or corruption was found in an earlier
            run.
        sqlite3.Error: The file cannot be read.
    """
    if get_mark(database, "damaged"):
        raise corruption_error(path, "corruption was detected in an earlier run")
    # SQLite fills a partial page with zeros. Only the log can have the rest of it.
    page_size = fetch_value(database, "PRAGMA page_size")
    has_partial_page = stat_file(path, "").st_size % page_size != 0
    if has_partial_page and not stat_file(path, "-wal").st_size:
        raise corruption_error(path, "it has been cut short")
    if not is_suspect:
        return
    result = fetch_value(database, "PRAGMA quick_check(1)")
    if result != "ok":
        raise corruption_error(path, str(result).splitlines()[-1])


def is_readable(path: Path, open_files: ExitStack) -> bool:
    """
    Read a whole file, and return False if the disk reports an I/O error.

    Args:
        path: The database file.
        open_files: Takes ownership of the open file. Do not close it while SQLite has
            the database open, because closing a file releases all of the process's
            POSIX locks on it. Another program, such as a backup tool, could then delete
            the write-ahead log while it is in use.
    """
    try:
        file = open_files.enter_context(path.open("rb", buffering=0))
        while file.read(1 << 20):
            pass
    except OSError as exc:
        return exc.errno != errno.EIO
    return True


# --- Replacing the database -----------------------------------------------------------


def move_aside(path: Path, wall_ms: int, loss: Loss = Loss.CORRUPT) -> None:
    """
    Rename a corrupt database, and create a new one in its place.

    The new database starts with whatever can be read of the members, counters,
    deletions, private rooms, old rules and ``LOCAL_TABLES``. Its ``salvage`` mark
    names the old file until the batches have been salvaged too.

    Args:
        path: The database file.
        wall_ms: The current time in milliseconds since the Unix epoch.
        loss: The reason to report.

    Raises:
        OSError: A file cannot be created or renamed.
        sqlite3.Error: The new database cannot be written.
    """
    old_path = _unused_path(path, wall_ms)
    last_n = 0
    with closing(sqlite3.connect(path)) as old:
        with suppress(sqlite3.Error):
            old.execute("PRAGMA writable_schema = ON")  # See _readable_rows.
        facts = _recover_facts(old)
        rules = _recover_old_rules(old)
        deletions = _recover_deletions(old)
        with suppress(Exception):
            last_n = fetch_value(old, "SELECT max(n) FROM entries") or 0

    # Build the new database before renaming anything. If this fails, for example on a
    # full disk, the next startup finds the old file and tries again.
    new_path = Path(f"{path}.new")
    new_path.unlink(missing_ok=True)
    create(new_path)
    with closing(connect(new_path)) as new, new:
        prepare(new, path)
        new.execute("BEGIN IMMEDIATE")
        for fact in facts:
            with suppress(sqlite3.IntegrityError):
                write_fact(new, fact)
        for rule in rules:
            with suppress(sqlite3.IntegrityError):
                new.execute(
                    f"INSERT INTO actions ({ACTION_COLUMNS})"
                    f" VALUES ({', '.join('?' * len(rule))})",
                    rule,
                )
        for author, keys in deletions.items():
            write_deletions(new, author, keys)
        _copy_local_tables(path, new)
        set_mark(new, "n", last_n)
        set_mark(new, "news", last_n)
        set_mark(new, "salvage", old_path.name)
        set_mark(new, "loss", loss)

    _rename_database(path, old_path)
    _rename_database(new_path, path)


def finish_moving_aside(path: Path) -> None:
    """Do the remaining renames of a ``move_aside`` that was interrupted, if any."""
    new_path = Path(f"{path}.new")
    if path_exists(path) or not path_exists(new_path):
        return
    old_name = ""
    with suppress(sqlite3.DatabaseError), closing(connect(new_path)) as new:
        old_name = get_mark(new, "salvage")
    if old_name:
        _rename_database(path, path.with_name(old_name))  # Its log may be left.
        _rename_database(new_path, path)


def end_recovery(database: sqlite3.Connection) -> None:
    """Forget a loss, and the file that was being salvaged."""
    database.execute("DELETE FROM marks WHERE what IN ('loss', 'salvage')")


def recovery_notice(loss: str, path: Path, old_path: Path | None) -> str:
    """
    Build the message that tells the user what has been lost.

    Args:
        loss: The ``Loss`` that the database has saved.
        path: The database file.
        old_path: The file that it has replaced, if that still exists.
    """
    if old_path is None:
        what = {
            Loss.MISSING.value: "was missing or empty",
            Loss.LATEST_WRITES.value: "has lost its latest changes since a crash",
        }.get(loss, "was corrupt")
        return (
            f"the database {path} {what}; messages will be fetched from other members,"
            " and any that only this node had are lost"
        )
    notice = (
        f"the database is corrupt and has been moved to {old_path}; messages will be"
        " restored from that file and from other members; delete the file once a"
        " restart has cleared this warning, because deleting a message does not erase"
        " it from there"
    )
    if loss == Loss.UNREADABLE:
        notice += "; the disk reported read errors, so check the system log (dmesg)"
    return notice


def _unused_path(path: Path, wall_ms: int) -> Path:
    now = datetime.fromtimestamp(wall_ms / 1000, UTC)
    base = f"{path}.damaged-{now:%Y%m%d-%H%M%S}"
    candidate = Path(base)
    suffixes = count(2)
    while path_exists(candidate):
        candidate = Path(f"{base}-{next(suffixes)}")
    return candidate


def _rename_database(source: Path, target: Path) -> None:
    for suffix in FILE_SUFFIXES:
        with suppress(FileNotFoundError):
            move_file(f"{source}{suffix}", f"{target}{suffix}")


def _copy_local_tables(old_path: Path, new: sqlite3.Connection) -> None:
    for table in LOCAL_TABLES:
        columns = [row[1] for row in new.execute(f"PRAGMA table_info({table})")]
        insert = f"INSERT INTO {table} VALUES ({', '.join('?' * len(columns))})"
        query = f"SELECT {', '.join(columns)} FROM {table}"
        for row in _readable_rows(old_path, query):
            with suppress(sqlite3.IntegrityError):
                new.execute(insert, row)
    # These are arrival numbers, which will be derived again.
    new.execute(
        "UPDATE bookmarks"
        " SET closed_at = NULL, closed_order_key = NULL, skippable = NULL"
    )
    # Another conversation would get a lost bookmark's ID, and appear to have been read.
    for table in ("read_ranges", "follows"):
        new.execute(
            f"DELETE FROM {table} WHERE bookmark NOT IN (SELECT id FROM bookmarks)"
        )


def _readable_rows(path: Path, query: str) -> Iterator[tuple[object, ...]]:
    uri = f"{path.absolute().as_uri()}?mode=rw"
    with (
        suppress(sqlite3.Error, UnicodeError),
        closing(sqlite3.connect(uri, uri=True, check_same_thread=False)) as old,
    ):
        # This makes SQLite ignore a truncated file and other tables' definitions.
        old.execute("PRAGMA writable_schema = ON")
        yield from old.execute(query)


def _recover_facts(old: sqlite3.Connection) -> list[Fact | RoomRecord]:
    """
    Read members, counters and room records from a corrupt database.

    Each kind of record is read up to its first unreadable row.
    """
    facts: list[Fact | RoomRecord] = []
    # A corrupt column can contain anything, so any exception is possible.
    for fact_type in FACT_KINDS:
        with suppress(Exception):
            facts.extend(read_facts(old, fact_type))
    with suppress(Exception):
        facts.extend(_recover_room_records(old))
    return facts


def _recover_deletions(old: sqlite3.Connection) -> dict[AuthorKey, list[bytes]]:
    """
    Read the deletion keys from a corrupt database.

    Without them, a deleted message could be fetched again from a node that missed its
    deletion.
    """
    deletions: dict[AuthorKey, list[bytes]] = {}
    with suppress(Exception):
        deletions.update(read_deletions(old))
    return deletions


def _recover_old_rules(old: sqlite3.Connection) -> list[Row]:
    """
    Read the room rules whose batches retention deleted, from a corrupt database.

    Salvaging the batches would not bring these rules back.
    """
    rules: list[Row] = []
    with suppress(Exception):
        rows = old.execute(
            f"""
            SELECT {ACTION_COLUMNS} FROM actions
            WHERE is_rule AND verdict IN (1, 2) AND NOT EXISTS (
                SELECT 1 FROM feeds WHERE author = actions.author
                AND epoch = actions.epoch AND floor < seq
            ) ORDER BY id
            """
        )
        rules.extend(row for row in rows if try_decode_message(row[-1]))
    return rules


def _recover_room_records(old: sqlite3.Connection) -> Iterator[RoomRecord]:
    """
    Yield the private-room membership changes and keys that appear to be intact.

    These records must be restored before the batches are salvaged. Retention may have
    deleted their batches, and until a removal is restored, the node would encrypt
    messages for the removed member. Storing a membership change checks its
    signature. A key needs no check, because a corrupt key simply fails to decrypt
    anything.
    """
    for record in read_room_records(old):
        author, epoch, seq = record.id
        column_types = [type(value) for value in (author, epoch, seq, record.body)]
        if column_types != [bytes, int, int, bytes] or seq < 1:
            continue
        if record.kind in RECORD_KINDS:
            yield record


# --- Salvaging batches ----------------------------------------------------------------


def salvage(path: Path) -> Iterator[list[Batch]]:
    """
    Yield the batches that can be parsed from an old database, a few at a time.

    The caller must verify the signatures of the batches, so nothing else in the file
    has to be trusted.
    """
    batches: list[Batch] = []
    size = 0
    # The file may be missing or not be a database. SQLite's error message can quote
    # corrupt bytes, which raises UnicodeError.
    with suppress(sqlite3.Error, UnicodeError), closing(connect(path)) as old:
        # A corrupt row may claim that its batch is text.
        old.text_factory = bytes
        # This makes SQLite ignore corrupt definitions of other tables.
        old.execute("PRAGMA writable_schema = ON")
        for encoded in _readable_batches(old):
            try:
                batch = Batch.parse(encoded)
            except (DecodeError, TypeError, ValueError):
                continue
            batches.append(batch)
            size += len(batch.encoded)
            if size >= SALVAGE_STEP_BYTES:
                yield batches
                batches = []
                size = 0
    yield batches


def salvage_arrivals(path: Path) -> Iterator[Sequence[tuple[object, ...]]]:
    """Yield what an old database knows about each message's arrival, in steps."""
    query = """
        SELECT arrived, outage, token, author, epoch, seq, order_key
        FROM entries CROSS JOIN feeds ON feeds.id = feed
    """
    yield from batched(_readable_rows(path, query), ARRIVALS_PER_STEP)


def write_arrivals(
    database: sqlite3.Connection, rows: Sequence[tuple[object, ...]]
) -> None:
    """Apply a step of ``salvage_arrivals`` to the messages that were recovered."""
    # News is left alone, because its time of arrival is part of a stream's position.
    with suppress(sqlite3.IntegrityError):
        database.executemany(
            """
            UPDATE entries SET arrived = ?1, outage = ?2, token = ?3
            WHERE feed = (SELECT id FROM feeds WHERE author = ?4 AND epoch = ?5)
                AND seq = ?6 AND order_key = ?7
                AND +news_number <= 0 AND ?1 BETWEEN 0 AND arrived
            """,
            rows,
        )


def _readable_batches(old: sqlite3.Connection) -> Iterator[bytes]:
    """
    Yield the encoded batches in the ``batches`` table, skipping unreadable pages.

    Row numbers can be corrupt too, so the table is read in one continuous scan that is
    restarted only after an error.
    """
    position = 0
    while (start := _next_readable_position(old, after=position)) is not None:
        last_read = start
        with suppress(sqlite3.Error, UnicodeError):
            # The sqlite3 module reads ahead, so an error also loses the row before it.
            # Fetching the first row separately ensures that the scan makes progress.
            first_row = {"start": start, "limit": 1, "offset": 0}
            other_rows = {"start": start, "limit": -1, "offset": 1}
            for parameters in (first_row, other_rows):
                for n, encoded in old.execute(_SELECT_BATCHES_FROM, parameters):
                    last_read = n
                    yield encoded
            return
        position = max(start, last_read)


def _next_readable_position(old: sqlite3.Connection, after: int) -> int | None:
    """Find the next row number at which a scan can start, by exponential search."""

    def is_readable_at(distance: int) -> bool:
        parameters = {"start": after + distance, "limit": 1, "offset": 0}
        try:
            old.execute(_SELECT_BATCHES_FROM, parameters).fetchall()
        except (sqlite3.Error, UnicodeError, OverflowError):
            return False
        return True

    for exponent in range(62):
        distance = 2**exponent
        if is_readable_at(distance):
            # Half this distance was unreadable, so the boundary lies in between.
            return after + bisect_left(
                range(distance), True, lo=distance // 2 + 1, key=is_readable_at
            )
    return None
