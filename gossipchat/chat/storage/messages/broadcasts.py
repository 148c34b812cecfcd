"""
Give the library's broadcasts positions, from which a program can resume.

The upper bits of a position count up, and the lower ones are random. A database that
was restored or replaced may put the broadcasts in another order, and the random bits
keep it from mistaking an old position for one of its own.

The broadcasts of one entry share a row and their random bits. The row has the position
of the last one, and the others count up to it.

History arrives newest first, so it gets its positions only when it is complete. They
are below ``FIRST_NEWS``, which lets news go ahead for programs that want no history.
In the same way, its latest part can go ahead of the rest, above ``FIRST_RECENT``.

A reader gets ``PositionError`` where broadcasts may be missing. ``expiries`` records
those that were deleted after they had positions, and ``expiry_notices`` the others.
"""

import json
import sqlite3
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import closing
from enum import IntEnum
from random import Random
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import PositionError, StorageError
from gossipchat.base.memory import text_size
from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.protocol.core.decoding import decode_broadcasts
from gossipchat.chat.protocol.core.events import Broadcast
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.messages.news_queue import (
    Item,
    NewsKind,
    ReleasedItem,
    has_history_since,
)
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.cluster.log.clock import COUNTER_BITS

RANDOM_BITS = 20

POSITION_STEP = 1 << RANDOM_BITS
"""The difference between the positions of consecutive broadcasts in one entry."""

FIRST_NEWS = 1 << (32 + RANDOM_BITS)
"""A position after all history and before all news. The first two billion positions of
each kind are exact even in a JSON parser that has only floating-point numbers."""

FIRST_RECENT = FIRST_NEWS // 2
"""A position before the history that was numbered early, and after all the rest."""

MAX_POSITION = 2**63 - 1

UNKNOWN_MS = 1
"""Stands for the time of history that has expired or could not be fetched."""

MAX_NUMBERED_PER_STEP = 2048
"""Number of entries from history that get their positions in one transaction."""

MAX_PAGE_LENGTH = 256
MAX_PAGE_BYTES = 1024 * 1024
"""A page ends with the entry that reaches either of these limits."""


_SELECT_ROWS = """
    SELECT position, is_history, is_late, author, epoch, first + item.n - batches.n
    FROM broadcasts AS item
    CROSS JOIN batches ON batches.n = (SELECT max(n) FROM batches WHERE n <= item.n)
    CROSS JOIN feeds ON id = feed
    WHERE position > ? AND position <= ? ORDER BY position
"""

_MIN_KEY = -(2**63)

_SELECT_UNNUMBERED = """
    SELECT n, length FROM broadcasts INDEXED BY unnumbered_broadcasts
    WHERE position IS NULL AND order_key >= ? ORDER BY order_key LIMIT ?
"""

_INSERT_ROW = "INSERT INTO broadcasts VALUES (?, ?, ?, ?, ?, ?)"

_INSERT_ROWS = "INSERT INTO broadcasts SELECT {} FROM json_each(?)".format(
    ", ".join(f"json_extract(value, '$[{column}]')" for column in range(6))
)

_SELECT_LAST_POSITION = f"""
    SELECT max(
        coalesce((SELECT max(position) FROM broadcasts), 0),
        coalesce((SELECT max(position) FROM expiries), 0),
        coalesce((SELECT max(position) FROM expiry_notices), 0),
        {FIRST_NEWS}
    )
"""

_SELECT_LAST_POSITION_AND_STATE = f"""
    {_SELECT_LAST_POSITION},
    coalesce((SELECT value FROM marks WHERE what = 'history'), 0)
"""


class _HistoryState(IntEnum):
    """The values of the ``history`` mark."""

    COMPLETE = 0
    BEFORE_NEWS = 1
    """History is being fetched, and will be numbered below ``FIRST_NEWS``."""
    WITH_NEWS = 2
    """History is being fetched, but a program may already be past ``FIRST_NEWS``, for
    example because it broadcast before it joined. Further news waits for the history,
    and the two are numbered together."""


class StoredBroadcast(Struct, frozen=True):
    """A broadcast, and its place in this node's stream."""

    broadcast: Broadcast
    position: int
    is_history: bool
    is_late: bool


class KnownLosses(NamedTuple):
    """What was already missing when a reader started, and so causes no error."""

    expiry: int = 0
    """The last such row of ``expiries``."""
    notice: int = 0
    """The position of the last such row of ``expiry_notices``."""


class BroadcastPage(NamedTuple):
    """Some consecutive broadcasts."""

    broadcasts: list[StoredBroadcast]
    known: KnownLosses
    """The argument of that name with which to read the next page."""
    oldest_history_ms: int
    """When the oldest broadcast in the history so far was sent at the latest, or 0 if
    there is none."""


class RecentHistory(NamedTuple):
    """The next few broadcasts from history that may have been sent since some time."""

    broadcasts: list[StoredBroadcast]
    is_pending: bool
    """Whether some have no positions yet. News must wait for them, to stay in order."""
    is_final: bool
    """Whether no further history will be numbered before the news."""
    has_expired: bool
    """Whether some were deleted before they could be read, without an expiry notice."""


class BroadcastTable:
    """The table of broadcasts. Use this inside a transaction."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._random = Random()

    def last_position(self) -> int:
        """Return the position that all future news will come after."""
        last: int = fetch_value(self._database, _SELECT_LAST_POSITION)
        return last

    def next_position(self) -> int:
        """Return a new position after all others."""
        return self._position_after(self.last_position(), 1)

    def record_deleted(self, position: int) -> None:
        """Treat a position like that of a broadcast which retention has deleted."""
        execute = self._database.execute
        execute("INSERT INTO expiries (position) VALUES (?)", (position,))
        execute("DELETE FROM expiries WHERE position < ?", (position,))

    def has_unnumbered_news(self, feed_row: int, last: int) -> bool:
        """Return whether any news up to an entry of a feed is waiting for history."""
        if get_mark(self._database, "history") != _HistoryState.WITH_NEWS:
            return False
        query = """
            SELECT 1 FROM batches CROSS JOIN broadcasts AS item
                ON item.n BETWEEN batches.n AND batches.n + last - first
            WHERE feed = ? AND first <= ? AND position IS NULL AND NOT is_history
        """
        return bool(fetch_value(self._database, query, feed_row, last))

    def begin_history(self) -> None:
        """Record that history is about to arrive."""
        if not is_fetching_history(self._database):
            has_news = self.last_position() > FIRST_NEWS
            state = _HistoryState.WITH_NEWS if has_news else _HistoryState.BEFORE_NEWS
            set_mark(self._database, "history", state)

    def record_history(self, sent_ms: int) -> None:
        """
        Record that the history may have a broadcast that was sent by some time.

        The rows cannot show that, because retention may delete them unread.
        """
        oldest_ms = get_mark(self._database, "oldest_history")
        if not oldest_ms or sent_ms < oldest_ms:
            set_mark(self._database, "oldest_history", max(sent_ms, UNKNOWN_MS))

    def add(self, history: Iterable[Item], news: Iterable[ReleasedItem]) -> int:
        """Add the broadcasts among some items, and return the last position, or 0."""
        history = [item for item in history if item.kind is NewsKind.BROADCAST]
        news = [each for each in news if each.item.kind is NewsKind.BROADCAST]
        if not history and not news:
            return 0
        if history:
            self.record_history(min(item.order_key for item in history) >> COUNTER_BITS)
        last, state = self._database.execute(_SELECT_LAST_POSITION_AND_STATE).fetchone()
        # History that turns up after the node has stopped waiting for it is appended.
        is_complete = state == _HistoryState.COMPLETE
        is_news_ready = state != _HistoryState.WITH_NEWS
        rows = []
        for item in history:
            if is_complete:
                last = self._position_after(last, item.length)
            position = last if is_complete else None
            order_key = to_signed(item.order_key)
            rows.append((item.n, order_key, True, is_complete, item.length, position))
        for item, is_late in news:
            if is_news_ready:
                last = self._position_after(last, item.length)
            position = last if is_news_ready else None
            order_key = to_signed(item.order_key)
            rows.append((item.n, order_key, False, is_late, item.length, position))
        if len(rows) == 1:  # A sender is probably waiting, and JSON would be slower.
            self._database.execute(_INSERT_ROW, rows[0])
        else:
            self._database.execute(_INSERT_ROWS, (json.dumps(rows),))
        return int(last)

    def end_history(self) -> bool:
        """Number the oldest few broadcasts from history. Return whether any remain."""
        database = self._database
        after = self.last_position()
        if get_mark(database, "history") == _HistoryState.BEFORE_NEWS:
            # A feed's history can grow after its latest part has been numbered.
            query = (
                "SELECT order_key FROM broadcasts WHERE position BETWEEN ? AND ?"
                " ORDER BY position LIMIT 1"
            )
            recent_key = fetch_value(database, query, FIRST_RECENT, FIRST_NEWS)
            if recent_key is not None and self._number_recent(recent_key):
                return True
            after = self._last_position_below(FIRST_RECENT)
        has_more = self._number(after, _MIN_KEY) == MAX_NUMBERED_PER_STEP
        if not has_more:
            set_mark(database, "history", _HistoryState.COMPLETE)
        return has_more

    def number_history_since(self, since_ms: int) -> bool:
        """
        Number a few broadcasts of the latest history, if all of that has arrived.

        A subscriber that wants only those then need not wait for the whole log. Every
        call must have the same ``since_ms``, or a sender's broadcasts change places.

        Returns:
            Whether any were numbered.
        """
        key = _first_key_at(since_ms)
        return (
            get_mark(self._database, "history") == _HistoryState.BEFORE_NEWS
            and has_history_since(self._database, key)
            and self._number_recent(key)
        )

    def _number_recent(self, first_key: int) -> bool:
        after = max(FIRST_RECENT, self._last_position_below(FIRST_NEWS))
        return self._number(after, first_key) > 0

    def _last_position_below(self, end: int) -> int:
        query = "SELECT max(position) FROM broadcasts WHERE position < ?"
        return fetch_value(self._database, query, end) or 0

    def _number(self, after: int, first_key: int) -> int:
        """Number the oldest few entries from an order key on, and return how many."""
        rows = self._database.execute(
            _SELECT_UNNUMBERED, (first_key, MAX_NUMBERED_PER_STEP)
        ).fetchall()
        numbered = []
        for n, length in rows:
            after = self._position_after(after, length)
            numbered.append((n, after))
        self._database.execute(
            "UPDATE broadcasts SET position = json_extract(value, '$[1]')"
            " FROM json_each(?) WHERE n = json_extract(value, '$[0]')",
            (json.dumps(numbered),),
        )
        return len(rows)

    def _position_after(self, previous: int, length: int) -> int:
        """Choose the position for the last broadcast of a new entry."""
        counter = (previous >> RANDOM_BITS) + length
        return counter << RANDOM_BITS | self._random.getrandbits(RANDOM_BITS)


def is_fetching_history(database: sqlite3.Connection) -> bool:
    """Return whether the node is still waiting for some of its history."""
    return bool(get_mark(database, "history") != _HistoryState.COMPLETE)


def check_position(database: sqlite3.Connection, position: int) -> None:
    """Raise ``PositionError`` unless a reader can start after a position."""
    with database:
        database.execute("BEGIN")
        _find_readable_end(database, position, _known_losses(database, position, None))


def read_broadcasts(
    reader: Reader, after: int, known: KnownLosses | None = None
) -> BroadcastPage:
    """
    Return the next page of broadcasts. It is empty if there are no more yet.

    Args:
        reader: The database.
        after: A position, or 0 for the oldest stored broadcast.
        known: The value from the reader's previous page, if it has had one.

    Raises:
        PositionError: The position is not valid, or broadcasts may be missing after it.
        StorageError: A broadcast is corrupt.
    """
    database = reader.database
    # In one snapshot, so that retention cannot intervene after the check.
    with database:
        database.execute("BEGIN")
        known = _known_losses(database, after, known)
        end = _find_readable_end(database, after, known)
        broadcasts = _read_page(reader, after, end)
        oldest_ms = get_mark(database, "oldest_history")
    return BroadcastPage(
        broadcasts=broadcasts, known=known, oldest_history_ms=oldest_ms
    )


def read_recent_history(reader: Reader, after: int, since_ms: int) -> RecentHistory:
    """
    Return the next page of the history that precedes the news and is recent enough.

    Order keys never lag behind their senders' wall clocks, so they tell without any
    backfill that there is no such history. They can run ahead, so the caller must still
    check each broadcast's own time.

    Args:
        reader: The database.
        after: The position of the last broadcast of the previous page, or 0.
        since_ms: The earliest time of sending, in Unix milliseconds.
    """
    database = reader.database
    key = _first_key_at(since_ms)
    feeds_query = """
        SELECT max(history_key) >= ?1,
            max(expired_key) >= ?1 AND NOT EXISTS (SELECT 1 FROM expiry_notices)
        FROM news_feeds
    """
    first_query = """
        SELECT position, length FROM broadcasts
        WHERE position > ? AND position < ? AND order_key >= ? ORDER BY position LIMIT 1
    """
    with database:
        database.execute("BEGIN")
        has_recent, has_expired = database.execute(feeds_query, (key,)).fetchone()
        is_unnumbered = get_mark(database, "history") == _HistoryState.BEFORE_NEWS
        has_news = fetch_value(database, _SELECT_LAST_POSITION) > FIRST_NEWS
        is_pending = bool(has_recent and is_unnumbered) and (
            not has_history_since(database, key)
            or fetch_value(database, _SELECT_UNNUMBERED, key, 1) is not None
        )
        broadcasts = []
        if has_recent and not is_pending:
            first = database.execute(first_query, (after, FIRST_NEWS, key)).fetchone()
            if first is not None:
                start = _positions(*first)[0] - 1
                broadcasts = _read_page(reader, max(after, start), FIRST_NEWS)
    return RecentHistory(
        broadcasts=broadcasts,
        is_pending=is_pending,
        is_final=has_news and not is_unnumbered and not broadcasts,
        has_expired=bool(has_expired),
    )


def last_waiting_broadcast(reader: Reader) -> int:
    """Return the highest arrival number of a broadcast that is not released, or 0."""
    query = "SELECT max(n) FROM waiting_news WHERE kind = ?"
    return fetch_value(reader.database, query, NewsKind.BROADCAST) or 0


def last_readable_position(reader: Reader, waited_for: int) -> int | None:
    """
    Return the position of the last stored broadcast, or 0 if there is none.

    The result is None while history has no positions yet, or while a broadcast with an
    arrival number of up to ``waited_for`` has not been released.
    """
    database = reader.database
    query = "SELECT 1 FROM waiting_news WHERE kind = ? AND n <= ? LIMIT 1"
    is_waiting = fetch_value(database, query, NewsKind.BROADCAST, waited_for)
    if is_waiting or is_fetching_history(database):
        return None
    return fetch_value(database, "SELECT max(position) FROM broadcasts") or 0


def has_messages_after(reader: Reader, entries: Iterable[EntryId]) -> bool:
    """Return whether a message or broadcast follows any of some entries in its feed."""
    query = """
        SELECT 1 FROM feeds WHERE author = ?1 AND epoch = ?2 AND (
            EXISTS (SELECT 1 FROM entries WHERE feed = feeds.id AND seq > ?3)
            OR EXISTS (
                SELECT 1 FROM batches CROSS JOIN broadcasts
                    ON broadcasts.n BETWEEN batches.n AND batches.n + last - first
                WHERE feed = feeds.id AND last > ?3
            )
        )
    """
    return any(
        fetch_value(reader.database, query, id.author, to_signed(id.epoch), id.seq)
        for id in entries
    )


def _known_losses(
    database: sqlite3.Connection, after: int, known: KnownLosses | None
) -> KnownLosses:
    """
    Return the losses that a reader accepts.

    Retention does not delete in order of position, so it leaves gaps. A reader that
    starts at 0, or where an error told it to go on, skips those that exist by then.
    """
    if known is None:
        query = "SELECT max(position) FROM expiry_notices"
        last_notice = (fetch_value(database, query) or 0) if after == 0 else 0
        known = KnownLosses(notice=last_notice)
    if after == 0 or _is_stored(database, after + 1):
        last_expiry = fetch_value(database, "SELECT max(id) FROM expiries") or 0
        known = known._replace(expiry=last_expiry)
    return known


def _first_key_at(wall_ms: int) -> int:
    """Return the lowest order key of an entry that was written then, as stored."""
    return to_signed(max(0, wall_ms) << COUNTER_BITS)


def _find_readable_end(
    database: sqlite3.Connection, after: int, known: KnownLosses
) -> int:
    """Return the position up to which a reader can go, or raise ``PositionError``."""
    next_stored = _next_stored(database, after) or MAX_POSITION
    query = "SELECT max(position) FROM expiries WHERE id > ?"
    expired: int = fetch_value(database, query, known.expiry) or 0
    if after < expired:
        # The number just below a stored broadcast stands for "accept the gaps".
        raise may_be_missing(after, go_on_from=min(next_stored - 1, expired))
    if after not in (0, expired, FIRST_NEWS, next_stored - 1):
        _require_own_position(database, after)
    is_incomplete = get_mark(database, "history") == _HistoryState.BEFORE_NEWS
    if is_incomplete and after < FIRST_NEWS:
        return after

    accepted = max(after, known.notice)
    query = (
        "SELECT max(position) FROM expiry_notices WHERE position > ? AND position < ?"
    )
    if notice := fetch_value(database, query, accepted, next_stored):
        raise may_be_missing(after, go_on_from=notice)
    query = "SELECT min(position) FROM expiry_notices WHERE position > ?"
    return fetch_value(database, query, accepted) or MAX_POSITION


def may_be_missing(after: int, *, go_on_from: int) -> PositionError:
    """Return the error that reports a gap after a position."""
    return PositionError(
        f"broadcasts may be missing after position {after}, because retention has"
        " deleted entries before they were read here: reload any state that depends on"
        f" them, and go on with since={go_on_from}",
        position=go_on_from,
    )


def _require_own_position(database: sqlite3.Connection, position: int) -> None:
    query = "SELECT 1 FROM expiry_notices WHERE position = ?"
    if not _is_stored(database, position) and not fetch_value(
        database, query, position
    ):
        raise PositionError(
            f"cannot resume after position {position}, which comes from another member"
            " or from before this member's data was restored or replaced: pass since=0"
            " to start again from the oldest stored broadcast"
        )


def _is_stored(database: sqlite3.Connection, position: int) -> bool:
    return _next_stored(database, position - 1) == position


def _next_stored(database: sqlite3.Connection, after: int) -> int | None:
    """Return the position of the first stored broadcast after a position, if any."""
    row = database.execute(
        "SELECT position, length FROM broadcasts WHERE position > ?"
        " ORDER BY position LIMIT 1",
        (after,),
    ).fetchone()
    if row is None:
        return None
    last, length = row
    positions = _positions(last, length)
    return positions[bisect_right(positions, after)]


def _read_page(reader: Reader, after: int, end: int) -> list[StoredBroadcast]:
    page: list[StoredBroadcast] = []
    size = 0
    with closing(reader.database.execute(_SELECT_ROWS, (after, end))) as rows:
        for broadcasts in _read_entries(reader, rows):
            if not broadcasts and not page:
                raise StorageError(
                    "the next broadcast is corrupt on disk, and has been requested from"
                    " the other members: subscribe again in a moment"
                )
            page += [each for each in broadcasts if each.position > after]
            for each in broadcasts:
                size += text_size(each.broadcast.topic) + len(each.broadcast.payload)
            if not broadcasts or size >= MAX_PAGE_BYTES or len(page) >= MAX_PAGE_LENGTH:
                break
    return page


def _read_entries(
    reader: Reader, rows: sqlite3.Cursor
) -> Iterator[list[StoredBroadcast]]:
    """Yield the broadcasts of each row. A corrupt entry has none."""
    batch = None
    for last, is_history, is_late, author, epoch, seq in rows:
        feed = FeedId(author, to_unsigned(epoch))
        if not (batch and batch.feed == feed and batch.first <= seq <= batch.last):
            batch = next(iter(reader.batches(feed, seq, seq, max_bytes=0)), None)
        if batch is None:
            yield []
            continue
        entry = batch.entries()[seq - batch.first]
        messages = decode_broadcasts(entry)
        positions = _positions(last, len(messages))
        yield [
            StoredBroadcast(
                broadcast=Broadcast(
                    id=BroadcastId(author, feed.epoch, seq, index),
                    order_key=entry.order_key,
                    wall_ms=entry.wall_ms,
                    topic=topic,
                    payload=payload,
                ),
                position=positions[index],
                is_history=bool(is_history),
                is_late=bool(is_late),
            )
            for index, (topic, payload) in enumerate(messages)
        ]


def _positions(last: int, length: int) -> range:
    """Return the positions of an entry's broadcasts, given the last one."""
    return range(last - (length - 1) * POSITION_STEP, last + 1, POSITION_STEP)
