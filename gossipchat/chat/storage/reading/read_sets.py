"""
Store which messages each local person has read, and which threads they follow.

A position in the display order would not do, because after a partition, unread messages
sort among those that have been read. Arrival numbers would mean nothing on the person's
other devices. A *read set* is therefore kept as ranges of sequence numbers, for each
feed in each timeline or thread. A person who skips nothing has one range for each.

The set only grows, so devices can merge each other's ranges in any order. A row stays
unshared until it has been in a handover that all the person's devices can decrypt. The
functions that write must be called inside a transaction.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import closing
from itertools import takewhile
from typing import NamedTuple

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.protocol.core.shared_items import (
    AUTHOR_PREFIX_BYTES,
    RECORDS_PER_PAGE,
    Following,
    ReadPage,
    ReadRange,
)
from gossipchat.chat.storage.engine.columns import (
    pack_devices,
    to_signed,
    to_unsigned,
    unpack_devices,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span

THREAD_KEY = "coalesce((SELECT key FROM threads WHERE id = entries.thread), 0)"
"""An SQL expression on ``entries`` for ``ReadRange.thread``."""

_MAY_APPLY = f"""
    read.author = substr(feeds.author, 1, {AUTHOR_PREFIX_BYTES})
    AND read.bookmark = :bookmark AND read.thread = {THREAD_KEY}
    AND read.last >= entries.seq
"""

_LAST_READ_KEY = "(SELECT max(order_key) FROM read_ranges WHERE bookmark = :bookmark)"
"""An SQL expression that is evaluated once per statement. Most unread messages sort
after everything that has been read, and so need no lookup of their own."""

# A range may predate the discovery of a fork. It then applies to the branch that its
# last message has moved to.
IS_READ = f"""(
    (+entries.order_key <= {_LAST_READ_KEY}) IS TRUE AND (
        SELECT read.first <= entries.seq AND read.order_key >= entries.order_key
        FROM read_ranges AS read WHERE {_MAY_APPLY} AND read.epoch = feeds.epoch
        ORDER BY read.last LIMIT 1
    ) IS TRUE OR feeds.signed != feeds.epoch AND EXISTS (
        SELECT 1 FROM read_ranges AS read CROSS JOIN entries AS final
        WHERE {_MAY_APPLY} AND read.first <= entries.seq AND final.feed = feeds.id
            AND final.seq = read.last AND final.order_key = read.order_key
    )
)"""
"""An SQL condition on ``entries`` and ``feeds`` for the read set of ``:bookmark``."""

FORGET_SKIPPABLE = "UPDATE bookmarks SET skippable = NULL, generation = generation + 1"
"""The statement to run after a change that can make a stored message unread."""

_IN_FEED = "author = :author AND bookmark = :bookmark AND thread = :thread"
_IN_FEED += " AND epoch = :epoch"

_AUTHORS = """
    WITH RECURSIVE authors (prefix) AS (
        SELECT min(author) FROM read_ranges UNION ALL
        SELECT (SELECT min(author) FROM read_ranges WHERE author > prefix)
        FROM authors WHERE prefix IS NOT NULL
    ) SELECT prefix FROM authors
"""
"""A query that skips from author to author in ``read_ranges``. The table's key starts
with the author, so this finds one person's ranges without reading everyone's."""


class BookmarkKey(NamedTuple):
    """Identifies one person's state in one conversation."""

    person: PersonId
    subject: str
    """The name of the conversation on all the person's devices. See ``Subjects``."""


class Skippable(Struct, frozen=True, kw_only=True):
    """
    A cache of the arrival numbers among which nothing is unread.

    It saves counting from examining the whole history, and never changes a result.
    """

    timeline: tuple[tuple[int, int], ...] = ()
    threads: tuple[tuple[int, int], ...] = ()
    """The values of ``threads.changed`` for which no thread has an unread count."""
    muted: frozenset[PersonId] = frozenset()
    """The people whose unread messages were skipped. Unmuting one voids the cache."""
    first_order_key: int = 0
    """The order key before which unread messages were skipped."""
    is_member: bool = True
    """False if threads with ``@here`` were skipped. Joining then voids the cache."""


class Bookmark(Struct, frozen=True, kw_only=True):
    """One person's state in one conversation. Their read set refers to it."""

    id: int = 0
    closed_at: int | None = None
    """The arrival number of the last message when the person last closed the
    conversation on this device."""
    closed_order_key: int | None = None
    """The ``OpenState.closed_order_key`` that ``closed_at`` belongs to."""
    skippable: Skippable = Skippable()
    generation: int = 0
    """Increases whenever ``skippable`` is discarded."""


# --- Bookmarks ------------------------------------------------------------------------


def read_bookmark(database: sqlite3.Connection, key: BookmarkKey) -> Bookmark:
    """Return a bookmark, or a blank one if there is none."""
    row = database.execute(
        "SELECT id, closed_at, closed_order_key, skippable, generation"
        " FROM bookmarks WHERE person = ? AND subject = ?",
        (key.person, key.subject),
    ).fetchone()
    if row is None:
        return Bookmark()
    id, closed_at, closed_key, skippable, generation = row
    return Bookmark(
        id=id,
        closed_at=closed_at,
        closed_order_key=None if closed_key is None else to_unsigned(closed_key),
        skippable=try_decode(skippable or b"", Skippable) or Skippable(),
        generation=generation,
    )


def save_skippable(
    database: sqlite3.Connection, key: BookmarkKey, bookmark: Bookmark
) -> None:
    """Save a bookmark's cache, unless it was discarded after the bookmark was read."""
    database.execute(
        "UPDATE bookmarks SET skippable = ? WHERE id = ? AND generation = ?",
        (
            msgpack.encode(bookmark.skippable),
            _bookmark_row(database, key),
            bookmark.generation,
        ),
    )


def save_closing(
    database: sqlite3.Connection, key: BookmarkKey, *, n: int, order_key: int
) -> None:
    """Record where a person has closed a conversation."""
    database.execute(
        "UPDATE bookmarks SET closed_at = ?, closed_order_key = ? WHERE id = ?",
        (n, to_signed(order_key), _bookmark_row(database, key)),
    )


def forget_person(database: sqlite3.Connection, person: PersonId) -> None:
    """Delete everything about a person's reading."""
    database.execute(
        f"DELETE FROM read_ranges WHERE author IN ({_AUTHORS})"
        " AND bookmark IN (SELECT id FROM bookmarks WHERE person = ?)",
        (person,),
    )
    for table in ("follows", "bookmarks", "readers"):
        database.execute(f"DELETE FROM {table} WHERE person = ?", (person,))


# --- Ranges and followed threads ------------------------------------------------------


def add_ranges(
    database: sqlite3.Connection,
    key: BookmarkKey,
    ranges: Iterable[ReadRange],
    holders: frozenset[AuthorKey] = frozenset(),
) -> None:
    """Add to a read set. ``holders`` are the devices that already have the ranges."""
    bookmark = _bookmark_row(database, key)
    is_shared = _devices_of(database, key.person) <= holders
    for each in ranges:
        _add_range(database, bookmark, each, is_shared=is_shared)


def end_of_earlier_range(
    database: sqlite3.Connection, bookmark: int, later: ReadRange
) -> int:
    """Return the ``last`` of the range that precedes one in its feed, or 0."""
    query = f"SELECT max(last) FROM read_ranges WHERE {_IN_FEED} AND last < :first"
    (last,) = database.execute(query, _columns(bookmark, later)).fetchone()
    return last or 0


def set_following(
    database: sqlite3.Connection,
    key: BookmarkKey,
    following: Following,
    holders: frozenset[AuthorKey] = frozenset(),
) -> None:
    """Record that a person follows a thread or not, unless they chose again later."""
    columns = {
        "person": key.person,
        "thread": following.thread,
        "bookmark": _bookmark_row(database, key),
        "order_key": to_signed(following.order_key),
        "is_followed": following.is_followed,
        "is_shared": _devices_of(database, key.person) <= holders,
    }
    changed = database.execute(
        """
        INSERT INTO follows
        VALUES (:person, :thread, :bookmark, :order_key, :is_followed, :is_shared)
        ON CONFLICT DO UPDATE
        SET order_key = :order_key, is_followed = :is_followed, is_shared = :is_shared
        WHERE (order_key, is_followed, is_shared)
            < (:order_key, :is_followed, :is_shared)
        """,
        columns,
    )
    if changed.rowcount:
        _examine_again(database, key, following.thread)


def last_following_key(
    database: sqlite3.Connection, person: PersonId, thread: int
) -> int:
    """Return the order key of a person's last choice about a thread, or 0."""
    query = "SELECT order_key FROM follows WHERE person = ? AND thread = ?"
    order_key = fetch_value(database, query, person, thread)
    return 0 if order_key is None else to_unsigned(order_key)


# --- Linked devices -------------------------------------------------------------------


def set_devices(
    database: sqlite3.Connection, person: PersonId, devices: frozenset[AuthorKey]
) -> None:
    """Record a person's other devices. If one is new, everything becomes unshared."""
    known = _devices_of(database, person)
    if devices == known:
        return
    database.execute(
        "INSERT INTO readers VALUES (?1, ?2) ON CONFLICT DO UPDATE SET devices = ?2",
        (person, pack_devices(devices)),
    )
    if devices <= known:
        return
    for table in ("read_ranges", "follows"):
        database.execute(
            f"UPDATE {table} SET is_shared = FALSE"
            " WHERE bookmark IN (SELECT id FROM bookmarks WHERE person = ?)",
            (person,),
        )


def unshared_pages(
    database: sqlite3.Connection, person: PersonId, limit: int
) -> list[ReadPage]:
    """Return up to ``limit`` ranges, and as many choices, that other devices lack."""

    def select(table: str, columns: str) -> sqlite3.Cursor:
        return database.execute(
            f"""
            SELECT subject, {columns}
            FROM {table} INDEXED BY unshared_{table}
            CROSS JOIN bookmarks ON bookmarks.id = bookmark
            WHERE NOT is_shared AND bookmarks.person = ? LIMIT ?
            """,
            (person, limit),
        )

    records: dict[str, list[ReadRange | Following]]
    records = defaultdict(list)
    ranges = select("read_ranges", "thread, author, epoch, first, last, order_key")
    for subject, thread, author, epoch, first, last, order_key in ranges:
        records[subject].append(
            ReadRange(
                thread=thread,
                author=author,
                epoch=to_unsigned(epoch),
                first=first,
                last=last,
                order_key=to_unsigned(order_key),
            )
        )
    follows = select("follows", "thread, is_followed, order_key")
    for subject, thread, is_followed, order_key in follows:
        records[subject].append(
            Following(
                thread=thread,
                is_followed=bool(is_followed),
                order_key=to_unsigned(order_key),
            )
        )
    return [
        ReadPage(
            person=person,
            subject=subject,
            ranges=tuple(each for each in page if isinstance(each, ReadRange)),
            follows=tuple(each for each in page if isinstance(each, Following)),
        )
        for subject, its_records in records.items()
        for page in batched(its_records, RECORDS_PER_PAGE)
    ]


def merge_page(
    database: sqlite3.Connection, page: ReadPage, holders: frozenset[AuthorKey]
) -> None:
    """Apply a page from a handover that the given devices can decrypt."""
    key = BookmarkKey(person=page.person, subject=page.subject)
    add_ranges(database, key, page.ranges, holders)
    for following in page.follows:
        set_following(database, key, following, holders)


# --- Helpers --------------------------------------------------------------------------


def _bookmark_row(database: sqlite3.Connection, key: BookmarkKey) -> int:
    """Find or create a bookmark's row, and return its ID."""
    database.execute("INSERT OR IGNORE INTO readers VALUES (?, x'')", (key.person,))
    names = (key.person, key.subject)
    database.execute(
        "INSERT OR IGNORE INTO bookmarks (person, subject) VALUES (?, ?)", names
    )
    query = "SELECT id FROM bookmarks WHERE person = ? AND subject = ?"
    row: int = fetch_value(database, query, *names)
    return row


def _examine_again(database: sqlite3.Connection, key: BookmarkKey, thread: int) -> None:
    """Remove the thread with a given key from what the next unread count can skip."""
    bookmark = read_bookmark(database, key)
    ranges = Ranges(bookmark.skippable.threads)
    rows = database.execute("SELECT changed FROM threads WHERE key = ?", (thread,))
    for (changed,) in rows:
        ranges = ranges.minus(span(changed, changed))
    skippable = replace(bookmark.skippable, threads=tuple(ranges))
    database.execute(
        "UPDATE bookmarks SET skippable = ?, generation = generation + 1 WHERE id = ?",
        (msgpack.encode(skippable), bookmark.id),
    )


def _devices_of(database: sqlite3.Connection, person: PersonId) -> frozenset[AuthorKey]:
    query = "SELECT devices FROM readers WHERE person = ?"
    return unpack_devices(fetch_value(database, query, person) or b"")


def _columns(bookmark: int, read: ReadRange) -> dict[str, object]:
    return {
        "author": read.author,
        "bookmark": bookmark,
        "thread": read.thread,
        "epoch": to_signed(read.epoch),
        "first": read.first,
        "last": read.last,
        "order_key": to_signed(read.order_key),
    }


class _Row(NamedTuple):
    last: int
    order_key: int
    first: int
    is_shared: bool

    def agrees_with(self, other: _Row) -> bool:
        """
        Return whether the range that ends later also has the higher order key.

        Otherwise, joining them would cover messages that neither does. That is how a
        stolen device could mark a feed's future messages as read.
        """
        return (self.last - other.last) * (self.order_key - other.order_key) >= 0


def _add_range(
    database: sqlite3.Connection, bookmark: int, read: ReadRange, *, is_shared: bool
) -> None:
    """Insert a range, and join it with those that it touches."""
    columns = _columns(bookmark, read)
    new = _Row(
        last=read.last,
        order_key=to_signed(read.order_key),
        first=read.first,
        is_shared=is_shared,
    )
    # Apart from the rows that it then deletes, this reads at most two. A device can
    # send any number of ranges that overlap and cannot be joined.
    select = (
        f"SELECT last, order_key, first, is_shared FROM read_ranges WHERE {_IN_FEED}"
    )
    earlier = f"{select} AND last BETWEEN :first - 1 AND :last ORDER BY last DESC"
    with closing(database.execute(earlier, columns)) as rows:
        joined = list(takewhile(new.agrees_with, map(_Row._make, rows)))
    later = f"{select} AND last > :last ORDER BY last LIMIT 1"
    for row in map(_Row._make, database.execute(later, columns)):
        if row.first <= new.last + 1 and new.agrees_with(row):
            joined.append(row)
    database.executemany(
        f"DELETE FROM read_ranges WHERE {_IN_FEED} AND last = :last",
        [columns | {"last": each.last} for each in joined],
    )
    joined.append(new)
    final = max(joined)
    first = min(each.first for each in joined)
    database.execute(
        "INSERT INTO read_ranges VALUES"
        " (:author, :bookmark, :thread, :epoch, :last, :first, :order_key, :is_shared)",
        columns
        | {
            "first": first,
            "last": final.last,
            "order_key": final.order_key,
            "is_shared": _shared_part(joined) == span(first, final.last),
        },
    )


def _shared_part(rows: Collection[_Row]) -> Ranges:
    shared = Ranges((each.first, each.last) for each in rows if each.is_shared)
    return NO_RANGES.union(shared)
