"""
Give the library's broadcasts positions, from which a program can resume.

The upper bits of a position count up, and the lower ones are random. A database that
was restored or replaced may put the broadcasts in another order, and the random bits
keep it from mistaking an old position for one of its own.

History arrives newest first, so it gets its positions only when it is complete. They
are below ``FIRST_NEWS``, which lets news go ahead for programs that want no history.
"""

import json
import sqlite3
from collections.abc import Iterable
from enum import IntEnum
from itertools import count
from typing import NamedTuple

from gossipchat.base.errors import PositionError, StoreError
from gossipchat.base.types import FeedId
from gossipchat.chat.core.decoding import decode_broadcast
from gossipchat.chat.core.events import Broadcast
from gossipchat.store.engine.database import (
    fetch_value,
    get_mark,
    set_mark,
    to_signed,
    to_unsigned,
)
from gossipchat.store.messages.news_queue import Item, NewsKind, ReleasedItem
from gossipchat.store.messages.reader import Reader

RANDOM_BITS = 20

FIRST_NEWS = 1 << (32 + RANDOM_BITS)
"""A position after all history and before all news. The first four billion positions of
each kind are exact even in a JSON parser that has only floating-point numbers."""

MAX_NUMBERED_PER_STEP = 2048
"""Number of broadcasts from history that get their positions in one transaction."""

MAX_PAGE_LENGTH = 256
MAX_PAGE_BYTES = 1024 * 1024


class _HistoryState(IntEnum):
    """The values of the ``history`` mark."""

    COMPLETE = 0
    BEFORE_NEWS = 1
    """History is being fetched, and will be numbered below ``FIRST_NEWS``."""
    WITH_NEWS = 2
    """History is being fetched, but a program may already be past ``FIRST_NEWS``, for
    example because it broadcast before it joined. Further news waits for the history,
    and the two are numbered together."""


class StoredBroadcast(NamedTuple):
    """A broadcast, and its place in this node's stream."""

    broadcast: Broadcast
    position: int
    is_history: bool
    is_late: bool


class BroadcastPage(NamedTuple):
    """Some consecutive broadcasts."""

    broadcasts: list[StoredBroadcast]
    known_expiry: int
    """The argument of that name with which to read the next page."""


class BroadcastTable:
    """The table of broadcasts. Use this inside a transaction."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def last_position(self) -> int:
        """Return the position that all future news will come after."""
        query = "SELECT max(position) FROM broadcasts"
        stored: int = fetch_value(self._database, query) or 0
        return max(stored, _expired_up_to(self._database), FIRST_NEWS)

    def begin_history(self) -> None:
        """Record that history is about to arrive."""
        if not is_fetching_history(self._database):
            has_news = self.last_position() > FIRST_NEWS
            state = _HistoryState.WITH_NEWS if has_news else _HistoryState.BEFORE_NEWS
            set_mark(self._database, "history", state)

    def add(self, history: Iterable[Item], news: Iterable[ReleasedItem]) -> int:
        """Add the broadcasts among some items, and return the last position, or 0."""
        history = [item for item in history if item.kind is NewsKind.BROADCAST]
        news = [each for each in news if each.item.kind is NewsKind.BROADCAST]
        if not history and not news:
            return 0
        state = get_mark(self._database, "history")
        # History that turns up after the node has stopped waiting for it is appended.
        is_complete = state == _HistoryState.COMPLETE
        counters = count((self.last_position() >> RANDOM_BITS) + 1)
        rows = []
        for item in history:
            counter = next(counters) if is_complete else None
            rows.append((item.n, to_signed(item.order_key), True, is_complete, counter))
        for item, is_late in news:
            counter = None if state == _HistoryState.WITH_NEWS else next(counters)
            rows.append((item.n, to_signed(item.order_key), False, is_late, counter))
        *columns, counter_sql = (f"json_extract(value, '$[{i}]')" for i in range(5))
        self._database.execute(
            f"INSERT INTO broadcasts SELECT {', '.join(columns)},"
            f" {_position_sql(counter_sql)} FROM json_each(?)",
            (json.dumps(rows),),
        )
        return self.last_position()

    def end_history(self) -> bool:
        """Number the oldest few broadcasts from history. Return whether any remain."""
        rows = self._database.execute(
            "SELECT n FROM broadcasts INDEXED BY unnumbered_broadcasts"
            " WHERE position IS NULL ORDER BY order_key LIMIT ?",
            (MAX_NUMBERED_PER_STEP,),
        ).fetchall()
        after = self.last_position()
        if get_mark(self._database, "history") == _HistoryState.BEFORE_NEWS:
            query = "SELECT max(position) FROM broadcasts WHERE position < ?"
            after = fetch_value(self._database, query, FIRST_NEWS) or 0
        self._database.execute(
            f"UPDATE broadcasts SET position = {_position_sql('? + key')}"
            " FROM json_each(?) WHERE n = value",
            ((after >> RANDOM_BITS) + 1, json.dumps([n for (n,) in rows])),
        )
        has_more = len(rows) == MAX_NUMBERED_PER_STEP
        if not has_more:
            set_mark(self._database, "history", _HistoryState.COMPLETE)
        return has_more


def is_fetching_history(database: sqlite3.Connection) -> bool:
    """Return whether the node is still waiting for some of its history."""
    return bool(get_mark(database, "history") != _HistoryState.COMPLETE)


def check_position(
    database: sqlite3.Connection, position: int, known_expiry: int = 0
) -> None:
    """Raise ``PositionError`` unless every broadcast after a position can be read."""
    expired = _expired_up_to(database, known_expiry)
    if position in (0, expired):
        return
    advice = "pass since=0 to start again from the oldest stored broadcast"
    if position < expired:
        raise PositionError(
            f"cannot resume after position {position}, because retention has deleted"
            f" later broadcasts: {advice}"
        )
    query = "SELECT 1 FROM broadcasts WHERE position = ?"
    if position != FIRST_NEWS and not fetch_value(database, query, position):
        raise PositionError(
            f"cannot resume after position {position}, which comes from another member"
            f" or from before this member's data was restored or replaced: {advice}"
        )


def read_broadcasts(reader: Reader, after: int, known_expiry: int = 0) -> BroadcastPage:
    """
    Return the next page of broadcasts. It is empty if there are no more yet.

    Retention does not delete in order of position, so it leaves gaps. A subscriber that
    starts at 0 has asked for whatever is stored, and skips the gaps that exist by then.

    Args:
        reader: The database.
        after: A position, or 0 for the oldest stored broadcast.
        known_expiry: The last row of ``expiries`` that is no reason for an error.

    Raises:
        PositionError: The position is not valid.
        StoreError: A broadcast is corrupt.
    """
    database = reader.database
    # In one snapshot, so that retention cannot intervene after the check.
    with database:
        database.execute("BEGIN")
        if after == 0:
            known_expiry = fetch_value(database, "SELECT max(id) FROM expiries") or 0
        check_position(database, after, known_expiry)
        is_incomplete = get_mark(database, "history") == _HistoryState.BEFORE_NEWS
        must_wait = is_incomplete and after < FIRST_NEWS
        broadcasts = [] if must_wait else _read_page(reader, after)
    return BroadcastPage(broadcasts=broadcasts, known_expiry=known_expiry)


def _read_page(reader: Reader, after: int) -> list[StoredBroadcast]:
    rows = reader.database.execute(
        """
        SELECT position, is_history, is_late, author, epoch, first + item.n - batches.n
        FROM broadcasts AS item
        CROSS JOIN batches ON batches.n = (SELECT max(n) FROM batches WHERE n <= item.n)
        CROSS JOIN feeds ON id = feed
        WHERE position > ? ORDER BY position LIMIT ?
        """,
        (after, MAX_PAGE_LENGTH),
    ).fetchall()
    page: list[StoredBroadcast] = []
    size = 0
    batch = None
    for position, is_history, is_late, author, epoch, seq in rows:
        feed = FeedId(author, to_unsigned(epoch))
        if not (batch and batch.feed == feed and batch.first <= seq <= batch.last):
            batch = next(iter(reader.batches(feed, seq, seq, max_bytes=0)), None)
        broadcast = None
        if batch is not None:
            entry = batch.entries()[seq - batch.first]
            broadcast = decode_broadcast(feed.entry(seq), entry)
        if broadcast is None:
            if page:
                break
            raise StoreError(
                "the next broadcast is corrupt on disk, and has been requested from the"
                " other members: subscribe again in a moment"
            )
        page.append(
            StoredBroadcast(
                broadcast=broadcast,
                position=position,
                is_history=bool(is_history),
                is_late=bool(is_late),
            )
        )
        size += len(broadcast.payload)
        if size >= MAX_PAGE_BYTES:
            break
    return page


def _position_sql(counter: str) -> str:
    """Return the SQL for a new position, which is NULL if its counter is."""
    return f"(({counter}) << {RANDOM_BITS}) | (random() & {2**RANDOM_BITS - 1})"


def _expired_up_to(database: sqlite3.Connection, known_expiry: int = 0) -> int:
    query = "SELECT max(position) FROM expiries WHERE id > ?"
    return fetch_value(database, query, known_expiry) or 0
