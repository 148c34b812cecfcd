"""
Choose and delete the data that exceeds the limits in ``RetentionConfig``.

Entries are deleted in whole batches, from the start of their feed. The sequence number
of the last deleted entry is the feed's *floor*. A node neither keeps nor requests
entries at or below it.

A batch's age counts from its arrival, on the ``RetentionClock``.

Retention deletes only the batches of ordinary feeds, and the rows that are derived from
them. Permanent feeds, room keys, the statements and rules that control access to rooms,
and floors stay.
"""

from __future__ import annotations

import heapq
import sqlite3
from contextlib import ExitStack, closing
from math import inf
from typing import Literal, NamedTuple

from msgspec import Struct, field

from gossipchat.base.types import FeedId
from gossipchat.chat.model.message import StreamPosition
from gossipchat.chat.protocol.core.events import News
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.messages import search
from gossipchat.chat.storage.messages.news import NewsTables
from gossipchat.chat.storage.retention_clock import RetentionClock
from gossipchat.cluster.effects import ExpiredEntries
from gossipchat.cluster.log.feed import PERMANENT_EPOCHS
from gossipchat.cluster.replication.events import FloorRaised

MAX_DELETIONS_PER_STEP = 256
"""Maximum number of batches that are deleted in one transaction."""

MAX_BYTES_PER_STEP = 8 << 20
"""Estimated number of bytes after which a transaction frees no more."""

_SENT_AT = f"min((order_key >> 16) + {2**47}, arrived)"
"""An SQL expression on ``batches`` for the wall time in a batch's signed order key. It
is capped at the arrival, or the messages of a clock that is ahead would never be
old."""

_SELECT_OLDEST_FEEDS = f"""
    SELECT id FROM feeds CROSS JOIN batches
        ON n = (SELECT n FROM batches WHERE feed = id ORDER BY first LIMIT 1)
    WHERE signed NOT BETWEEN
        {to_signed(PERMANENT_EPOCHS[0])} AND {to_signed(PERMANENT_EPOCHS[-1])}
        AND {{time}} < ?
    ORDER BY {{time}}, id LIMIT {MAX_DELETIONS_PER_STEP}
"""
"""A query for the feeds that have deletable batches, sorted by the time of their first
batch. It reads one batch per feed, however long the history is."""


class Step(Struct):
    """The remaining work budget and the results of one retention transaction."""

    reason: Literal["age", "size"]
    remaining_bytes: int = MAX_BYTES_PER_STEP
    remaining_deletions: int = MAX_DELETIONS_PER_STEP
    floors: list[FloorRaised] = field(default_factory=list)
    deleted_entries: int = 0
    deleted_bytes: int = 0
    has_shrunk_file: bool = False
    has_missed_news: bool = False
    """Whether the step has deleted news that live streams had yet to be given."""
    news: News = News()

    @property
    def is_finished(self) -> bool:
        """Whether the transaction has reached its limit on bytes or on deletions."""
        return self.remaining_bytes <= 0 or self.remaining_deletions <= 0

    def spend(self, cost: int) -> None:
        """Record the deletion of one batch."""
        self.remaining_bytes -= cost
        self.remaining_deletions -= 1
        self.deleted_bytes += cost


class _StoredBatch(NamedTuple):
    time_ms: int
    feed_row: int
    last: int
    tip: bytes
    cost: int
    order_key: int


class Retention:
    """
    Delete batches in bounded steps. Call the methods inside a transaction.

    Args:
        database: The connection to write to.
        news: The tables behind the live streams, which must not skip what is deleted.

    Attributes:
        config: The limits.
        is_limit_too_low: Whether the data that is never deleted exceeds ``max_bytes``.
    """

    def __init__(self, database: sqlite3.Connection, news: NewsTables) -> None:
        self._database = database
        self._news = news
        self._clock = RetentionClock(database)
        self.config = RetentionConfig()
        self.is_limit_too_low = False

    def kept_since(self, arrived_ms: int) -> int:
        """Return the time on the ``RetentionClock`` at which a new batch arrives."""
        return self._clock.read(arrived_ms, self.config)

    def trim(self, wall_ms: int) -> Step:
        """Do one step of enforcing ``max_age`` or, once that is met, ``max_bytes``."""
        step = Step(reason="age")
        now_ms = self._clock.read(wall_ms, self.config)
        if self.config.max_age:
            cutoff_ms = now_ms - int(self.config.max_age * 1000)
            self._delete_oldest(step, time="kept_since", before_ms=cutoff_ms)
        if self.config.max_bytes and not step.deleted_bytes:
            step = self._limit_size(self.config.max_bytes)
        if step.floors:
            step.news = self._news.after_expiry(
                has_missed=step.has_missed_news, wall_ms=wall_ms
            )
        return step

    def evict(self, needed_bytes: int) -> Step:
        """Free up to about ``needed_bytes`` by deleting the oldest batches."""
        step = Step(
            reason="size", remaining_bytes=min(needed_bytes, MAX_BYTES_PER_STEP)
        )
        # Arrival order would mislead: a newcomer fetches the newest batches first.
        self._delete_oldest(step, time=_SENT_AT)
        return step

    def _limit_size(self, max_bytes: int) -> Step:
        database = self._database
        page_size, pages, free_pages = database.execute(
            "SELECT * FROM pragma_page_size, pragma_page_count, pragma_freelist_count"
        ).fetchone()

        # Deleted words are about to leave the search index. If they counted, more
        # messages would be deleted in their place.
        used_bytes = (pages - free_pages) * page_size - search.stale_bytes(database)
        step = Step(reason="size")
        if used_bytes > max_bytes:
            step = self.evict(used_bytes - max_bytes)
            if not step.deleted_bytes:
                self.is_limit_too_low = True
        else:
            self.is_limit_too_low = False

        # Free pages are reused, so only those beyond the limit are given back.
        excess_pages = min(free_pages, pages - max_bytes // page_size)
        for _ in range(min(excess_pages, MAX_BYTES_PER_STEP // page_size)):
            # The sqlite3 module stops this statement after its first page.
            database.execute("PRAGMA incremental_vacuum(1)").fetchall()
        step.has_shrunk_file = fetch_value(database, "PRAGMA page_count") < pages
        return step

    def _delete_oldest(self, step: Step, *, time: str, before_ms: float = inf) -> None:
        """
        Delete the oldest batches of all feeds, until the step is finished.

        Args:
            step: The current step.
            time: An SQL expression on ``batches`` for the time of a batch.
            before_ms: Delete only batches from before this time.
        """
        execute = self._database.execute
        feeds = execute(_SELECT_OLDEST_FEEDS.format(time=time), (before_ms,)).fetchall()
        query = (
            f"SELECT {time}, feed, last, tip, cost, order_key FROM batches"
            " WHERE feed = ? ORDER BY first"
        )
        newest_by_feed: dict[int, _StoredBatch] = {}
        with ExitStack() as stack:
            cursors = [
                stack.enter_context(closing(execute(query, feed))) for feed in feeds
            ]
            for batch in map(_StoredBatch._make, heapq.merge(*cursors)):
                if step.is_finished or batch.time_ms >= before_ms:
                    break
                step.spend(batch.cost)
                newest_by_feed[batch.feed_row] = batch
        for newest in newest_by_feed.values():
            self._raise_floor(step, newest)

    def _raise_floor(self, step: Step, newest: _StoredBatch) -> None:
        """Delete a feed's batches up to ``newest``, and all rows derived from them."""
        execute = self._database.execute
        parameters = {"feed": newest.feed_row, "last": newest.last, "tip": newest.tip}
        below_floor = "WHERE feed = :feed AND seq <= :last"
        step.has_missed_news |= self._tell_streams(newest)
        (conversations,) = execute(
            "SELECT json_group_array(DISTINCT conversation)"
            f" FROM entries {below_floor}",
            parameters,
        ).fetchone()
        # Entries are counted by their batches, because only messages have rows.
        batches = execute(
            "DELETE FROM batches WHERE feed = :feed AND first <= :last"
            " RETURNING last - first + 1, order_key, n",
            parameters,
        ).fetchall()
        step.deleted_entries += sum(length for length, _, _ in batches)
        for table in ("entries", "withheld"):
            execute(f"DELETE FROM {table} {below_floor}", parameters)
        self._news.delete_notices(before_n=max(n for _, _, n in batches))
        execute(
            "DELETE FROM conversations WHERE id IN (SELECT value FROM json_each(?)) AND"
            " NOT EXISTS (SELECT 1 FROM entries WHERE conversation = conversations.id)",
            (conversations,),
        )

        # A batch that was in flight may have been stored below the existing floor.
        author, epoch, floor, floor_tip, floor_order_key = execute(
            "UPDATE feeds SET floor_tip = iif(floor < :last, :tip, floor_tip),"
            " floor = max(floor, :last),"
            " floor_order_key = max(floor_order_key, :order_key)"
            " WHERE id = :feed"
            " RETURNING author, epoch, floor, floor_tip, floor_order_key",
            {**parameters, "order_key": max(key for _, key, _ in batches)},
        ).fetchone()
        feed = FeedId(author, to_unsigned(epoch))
        step.floors.append(
            FloorRaised(
                feed=feed,
                floor=floor,
                tip=floor_tip,
                order_key=to_unsigned(floor_order_key),
            )
        )

    def _tell_streams(self, newest: _StoredBatch) -> bool:
        """Record what is about to be deleted. Return whether streams will miss news."""
        execute = self._database.execute
        released = "FROM entries WHERE feed = ? AND seq <= ? AND news_number > 0"
        parameters = (newest.feed_row, newest.last)
        (highest_n,) = execute(f"SELECT max(n) {released}", parameters).fetchone()
        if highest_n is not None:
            last = execute(f"SELECT max(news_number), n {released}", parameters)
            self._news.record_deleted(StreamPosition._make(last.fetchone()), highest_n)
        author, signed = execute(
            "SELECT author, signed FROM feeds WHERE id = ?", (newest.feed_row,)
        ).fetchone()
        expired = ExpiredEntries(
            feed=FeedId(author, to_unsigned(signed)),
            last=newest.last,
            order_key=to_unsigned(newest.order_key),
        )
        return self._news.expire_here(expired, newest.feed_row)
