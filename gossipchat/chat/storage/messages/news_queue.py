"""
Put news into the order that live streams deliver.

Entries are stored, shown on screens and counted as unread in whatever order they
arrive. A stream can only append, so it gets an entry once the entry is *released*:
after the earlier entries of its feed, and after the message that it refers to. Most
entries are released by the write that stores them, and the others wait in a table.
``gossipchat.chat.protocol.delivery.news`` decides when to stop waiting for what is
missing.

A feed is identified by the ID that it was signed with, which a fork does not change.
The queue reads no tables but its own, which lets the simulator run it too.
"""

import json
import sqlite3
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from functools import cache
from typing import NamedTuple

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import StoredBatch, WaitingFeed
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.cluster.effects import MAX_LEARNED_FLOORS, ExpiredEntries, HistoryEnd
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.ranges import Ranges, span

MAX_RELEASED_PER_STEP = 1024
"""Approximate number of waiting entries that are released in one transaction."""

_KEY_BYTES = 32

_RANGES_DECODER = msgpack.Decoder(list[tuple[int, int]])

_RELEASE_IN_ORDER = """
    UPDATE news_feeds
    SET complete_up_to = ?6, released_seq = ?6, settled = ?7, released_key = ?8
    WHERE author = ?1 AND epoch = ?2
        AND complete_up_to = ?3 AND released_seq <= ?3 AND settled = ?4
        AND NOT EXISTS (SELECT 1 FROM waiting_news)
        AND NOT EXISTS (
            SELECT 1 FROM news_feeds AS other
            WHERE other.author = ?1 AND other.released_key > ?5
        )
"""


class NewsKind(IntEnum):
    """The values of ``waiting_news.kind``."""

    MESSAGE = 0
    BROADCAST = 1
    WITHHELD = 2
    """Keeps the place of a message that is stored but not visible yet, because it waits
    for its parent, for its key or to be judged."""


class Item(NamedTuple):
    """An entry that streams may deliver."""

    kind: NewsKind
    n: int
    feed: FeedId
    seq: int
    order_key: int
    parent_key: int | None = None
    """The order key of the message that it answers or changes."""
    length: int = 1
    """The number of messages or broadcasts in the entry."""

    @classmethod
    def of(cls, message: ChatMessage, n: int, signed: FeedId) -> "Item":
        """Describe a visible message, given its arrival number and signed feed."""
        parent = message.reply_to or message.target or message.thread
        parent_key = None if parent is None else parent.order_key
        # Entries wait only for lower keys, so forged references cannot form a cycle.
        if parent_key is not None and parent_key >= message.order_key:
            parent_key = None
        seq = message.id.seq
        return cls(NewsKind.MESSAGE, n, signed, seq, message.order_key, parent_key)


class ReleasedItem(NamedTuple):
    """An entry whose turn has come."""

    item: Item
    is_overtaken: bool
    """Whether a later entry of its author, or a notice of its expiry, came first."""


class Sorted(NamedTuple):
    """What has become of some new entries."""

    history: list[Item]
    released: list[ReleasedItem]
    has_waiting: bool


class Expiry(NamedTuple):
    """What has become of some reports of expired entries."""

    missed: list[ExpiredEntries]
    """Those that include news which the streams have missed and not been told of."""
    partly_expired: frozenset[FeedId]
    """The feeds whose reports were recorded only up to their first waiting entry."""


class _Feed(Struct, kw_only=True):
    """A row of ``news_feeds``, which describes the fields."""

    row: int
    settled: Ranges
    skipped_seq: int
    expired_seq: int
    expired_key: int
    history_seq: int
    history_key: int
    released_seq: int
    released_key: int
    other_feeds_key: int
    """The highest ``released_key`` among the author's other feeds."""

    @property
    def complete_up_to(self) -> int:
        not_awaited = max(self.history_seq, self.skipped_seq, self.expired_seq)
        return self.settled.union(span(1, not_awaited)).prefix

    def has_missed(self, last: int) -> bool:
        """Return whether any news up to an entry is neither stored nor reported."""
        first = max(self.history_seq, self.expired_seq) + 1
        return bool(span(first, last).minus(self.settled))

    def is_before_join(self, expired: ExpiredEntries, joined_key: int) -> bool:
        """
        Return whether entries expired too long ago to have been listed as history.
        """
        is_known = self.history_seq or self.released_seq or self.settled.covers(1)
        return not is_known and expired.order_key < joined_key

    def expire(self, last: int, order_key: int) -> None:
        self.expired_seq = max(self.expired_seq, last)
        self.expired_key = max(self.expired_key, order_key)

    def is_disproved_by(self, expired: ExpiredEntries) -> bool:
        """Return whether a newer report shows that the feed was never that long."""
        is_unconfirmed = max(expired.last, self.settled.highest) < self.expired_seq
        return is_unconfirmed and expired.order_key > self.expired_key

    def is_history(self, item: Item) -> bool:
        # A device that was restored from a snapshot reuses numbers, but not keys.
        return item.seq <= self.history_seq and item.order_key <= self.history_key

    def release(self, item: Item) -> ReleasedItem:
        if item.seq < self.released_seq and item.order_key < self.released_key:
            return ReleasedItem(item, is_overtaken=True)
        self.released_seq = item.seq
        self.released_key = item.order_key
        # A new feed cannot wait for its author's previous one, whose end is unknown.
        follows_newer_feed = item.order_key < self.other_feeds_key
        # Readers have been told that it expired, and may have reloaded newer state.
        follows_notice = item.seq <= self.expired_seq
        return ReleasedItem(item, is_overtaken=follows_newer_feed or follows_notice)


class NewsQueue:
    """
    The news that is waiting for its turn. Use this inside a transaction.

    Args:
        database: A connection to a database with ``schema.news.NEWS_QUEUE``.
        is_withheld: Returns whether the entry with a signed ID and an arrival number is
            still expected to become a visible message.
    """

    def __init__(
        self, database: sqlite3.Connection, is_withheld: Callable[[EntryId, int], bool]
    ) -> None:
        self._database = database
        self._is_withheld = is_withheld

    def extend_history(self, ends: Iterable[HistoryEnd]) -> None:
        """Record that the entries up to some points are history."""
        feeds = _FeedRows(self._database)
        for end in ends:
            feed = feeds[end.feed]
            # Streams put history first, so it must not extend past any news.
            if 0 < feed.released_seq < end.seq:
                continue
            first_waiting = self._first_waiting(feed, end.seq)
            last = end.seq if first_waiting is None else first_waiting - 1
            feed.history_seq = max(feed.history_seq, last)
            feed.history_key = max(feed.history_key, end.order_key)
        feeds.save()

    def close_history(self, order_key: int) -> None:
        """Make everything after an order key news, whatever a neighbor has claimed."""
        self._database.execute(
            "UPDATE news_feeds SET history_key = ?1 WHERE history_key > ?1",
            (to_signed(order_key),),
        )

    def add(self, batches: Iterable[Batch], items: Iterable[Item]) -> Sorted:
        """Record newly stored batches, and release the items that need not wait."""
        feeds = _FeedRows(self._database)
        for batch in batches:
            feed = feeds[batch.signed]
            feed.settled = feed.settled.union(span(batch.first, batch.last))
            if batch.feed != batch.signed:
                self._wait_for_branch(batch.signed, feeds)
        history, news = _split_history(items, feeds)

        is_queue_empty = not has_waiting_news(self._database)
        ready_up_to = {
            id: feed.complete_up_to if is_queue_empty else self._last_ready(feed)
            for id, feed in feeds.items()
        }
        released = []
        waiting = []
        waiting_keys = set()
        for item in sorted(news, key=lambda item: item.order_key):
            parent = item.parent_key
            is_parent_waiting = parent is not None and (
                parent in waiting_keys or self._is_waiting(parent)
            )
            is_ready = item.seq <= ready_up_to.get(item.feed, 0)
            if not is_ready or is_parent_waiting or self._keeps_place(item):
                ready_up_to.pop(item.feed, None)
                waiting.append(item)
                waiting_keys.add(item.order_key)
            elif item.kind is not NewsKind.WITHHELD:
                released.append(feeds[item.feed].release(item))
        self._insert(waiting, feeds)
        feeds.save()
        return Sorted(history, released, bool(waiting) or not is_queue_empty)

    def release_in_order(self, batch: Batch) -> bool:
        """
        Do what ``add`` does for a batch of broadcasts, in the usual case.

        That is the next batch of a complete feed, while nothing is waiting. All of its
        entries are then released, and none is overtaken.

        Returns:
            False if this is another case. Nothing has changed then.
        """
        entries = batch.entries()
        update = self._database.execute(
            _RELEASE_IN_ORDER,
            (
                batch.signed.author,
                to_signed(batch.signed.epoch),
                batch.first - 1,
                msgpack.encode([(1, batch.first - 1)]),
                to_signed(entries[0].order_key),
                batch.last,
                msgpack.encode([(1, batch.last)]),
                to_signed(entries[-1].order_key),
            ),
        )
        return bool(update.rowcount)

    def add_revealed(self, items: Iterable[Item]) -> list[Item]:
        """
        Queue stored messages that have become visible, and return those from history.
        """
        feeds = _FeedRows(self._database)
        history, news = _split_history(items, feeds)
        self._insert(news, feeds)
        feeds.save()
        return history

    def skip(self, up_to: Mapping[FeedId, int]) -> None:
        """Stop waiting for missing and withheld entries, up to a number per feed."""
        feeds = _FeedRows(self._database)
        for id, last in up_to.items():
            feed = feeds[id]
            feed.skipped_seq = max(feed.skipped_seq, last)
            self._database.execute(
                "DELETE FROM waiting_news WHERE feed = ? AND seq <= ? AND kind = ?",
                (feed.row, last, NewsKind.WITHHELD),
            )
        feeds.save()

    def expire_elsewhere(
        self, entries: Iterable[ExpiredEntries], joined_key: int, now_key: int
    ) -> Expiry:
        """
        Stop waiting for entries that the neighbors have deleted.

        A report counts only up to its feed's first waiting entry, because each gap
        needs a notice of its own. Otherwise, a program that reloads its state at the
        notice would apply the older changes afterward, and miss the newer ones.

        Args:
            entries: The entries.
            joined_key: An order key from before this node joined, or 0.
            now_key: The current value of the order clock.
        """
        feeds = _FeedRows(self._database)
        missed = []
        partly_expired = set()
        for reported in entries:
            feed = feeds[reported.feed]
            expired = reported
            if first_waiting := self._first_waiting(feed, reported.last):
                expired = replace(reported, last=first_waiting - 1)
                partly_expired.add(reported.feed)
            if feed.is_disproved_by(reported):
                feed.expired_seq = 0
            is_before_join = feed.is_before_join(expired, joined_key)
            if feed.has_missed(expired.last) and not is_before_join:
                missed.append(expired)
            feed.expire(expired.last, min(expired.order_key, now_key))
        feeds.save()
        return Expiry(missed=missed, partly_expired=frozenset(partly_expired))

    def save_floors(self, floors: Sequence[ExpiredEntries]) -> None:
        """Save floors that other members have reported, and keep only the newest."""
        if not floors:
            return
        feeds = _FeedRows(self._database)
        for floor in floors:
            if floor.is_history:
                feeds[floor.feed].expire(floor.last, floor.order_key)
            elif not floor.last:
                # Any other report or entry can now disprove the withdrawn one.
                feeds[floor.feed].expired_key = 0
        feeds.save()
        self._database.executemany(
            "REPLACE INTO learned_floors VALUES (?, ?, ?, ?, ?)",
            [
                (
                    floor.feed.author,
                    to_signed(floor.feed.epoch),
                    floor.last,
                    to_signed(floor.order_key),
                    b"".join(floor.sources),
                )
                for floor in floors
            ],
        )
        self._database.execute("DELETE FROM learned_floors WHERE floor = 0")
        self._database.execute(
            "DELETE FROM learned_floors WHERE rowid IN (SELECT rowid"
            " FROM learned_floors ORDER BY order_key DESC LIMIT -1 OFFSET ?)",
            (MAX_LEARNED_FLOORS,),
        )

    def expire_here(self, expired: ExpiredEntries, joined_key: int) -> bool:
        """Like ``expire_elsewhere``, for entries that this node is about to delete."""
        feeds = _FeedRows(self._database)
        feed = feeds[expired.feed]
        is_waiting = self._first_waiting(feed, expired.last) is not None
        has_missed = is_waiting or feed.has_missed(expired.last)
        is_before_join = feed.is_before_join(expired, joined_key)
        feed.settled = feed.settled.union(span(1, expired.last))
        if has_missed:
            # A batch from the gap may still be on its way to the disk.
            feed.expire(expired.last, expired.order_key)
        feeds.save()
        return has_missed and not is_before_join

    def release(self) -> tuple[list[ReleasedItem], bool]:
        """Release the next few entries, and also return whether more may be ready."""
        feeds = _FeedRows(self._database)
        released = []
        finished_count = 0
        blocked: set[int] = set()
        while finished_count < MAX_RELEASED_PER_STEP:
            page = list(self._read_complete(excluded_feeds=blocked))
            if not page:
                break
            finished: set[int] = set()
            for item, waiting_parent in page:
                feed = feeds[item.feed]
                lacks_parent = waiting_parent and waiting_parent not in finished
                if feed.row in blocked or lacks_parent or self._keeps_place(item):
                    blocked.add(feed.row)
                    continue
                finished.add(item.n)
                if item.kind is not NewsKind.WITHHELD:
                    released.append(feed.release(item))
            self._database.execute(
                "DELETE FROM waiting_news WHERE n IN (SELECT value FROM json_each(?))",
                (json.dumps(list(finished)),),
            )
            finished_count += len(finished)
        feeds.save()
        return released, finished_count >= MAX_RELEASED_PER_STEP

    def waiting_feeds(self) -> Iterator[WaitingFeed]:
        """Describe each feed that has waiting entries."""
        rows = self._database.execute(
            "SELECT author, epoch, settled, complete_up_to, min(seq), max(seq)"
            " FROM waiting_news CROSS JOIN news_feeds ON id = feed GROUP BY feed"
        )
        for author, epoch, settled, complete_up_to, first, last in rows.fetchall():
            yield WaitingFeed(
                feed=FeedId(author, to_unsigned(epoch)),
                next_seq=min(first, complete_up_to + 1),
                last_seq=last,
                missing=span(complete_up_to + 1, last).minus(_decode_ranges(settled)),
            )

    def _wait_for_branch(self, id: FeedId, feeds: "_FeedRows") -> None:
        """
        Hold a forked feed's entries until the wait times out.

        A branch is found from its end, and reuses numbers, so its gaps do not show.
        """
        n = -feeds[id].row
        self._insert([Item(NewsKind.WITHHELD, n, id, seq=0, order_key=0)], feeds)

    def _keeps_place(self, item: Item) -> bool:
        if item.kind is not NewsKind.WITHHELD:
            return False
        is_for_branch = item.n < 0
        return is_for_branch or self._is_withheld(item.feed.entry(item.seq), item.n)

    def _last_ready(self, feed: _Feed) -> int:
        """Return the sequence number up to which nothing is missing or waiting."""
        query = "SELECT min(seq) FROM waiting_news WHERE feed = ?"
        first_waiting: int | None = fetch_value(self._database, query, feed.row)
        if first_waiting is None:
            return feed.complete_up_to
        return min(feed.complete_up_to, first_waiting - 1)

    def _first_waiting(self, feed: _Feed, last: int) -> int | None:
        """Return the lowest sequence number, up to ``last``, of a waiting entry."""
        query = (
            "SELECT min(seq) FROM waiting_news WHERE feed = ? AND seq BETWEEN 1 AND ?"
        )
        first: int | None = fetch_value(self._database, query, feed.row, last)
        return first

    def _is_waiting(self, order_key: int) -> bool:
        query = "SELECT 1 FROM waiting_news WHERE order_key = ? LIMIT 1"
        return bool(fetch_value(self._database, query, to_signed(order_key)))

    # These two pass rows as JSON. Handling a row at a time would release the GIL for
    # each, and reacquiring it takes milliseconds when the reactor is busy.

    def _insert(self, items: Sequence[Item], feeds: "_FeedRows") -> None:
        """Queue items. A message replaces the row that has kept its place."""
        if not items:
            return
        rows = [
            (
                item.n,
                item.kind,
                feeds[item.feed].row,
                item.seq,
                to_signed(item.order_key),
                None if item.parent_key is None else to_signed(item.parent_key),
                item.length,
            )
            for item in items
        ]
        columns = ", ".join(f"json_extract(value, '$[{i}]')" for i in range(7))
        self._database.execute(
            f"REPLACE INTO waiting_news SELECT {columns} FROM json_each(?)",
            (json.dumps(rows),),
        )

    def _read_complete(
        self, excluded_feeds: Iterable[int]
    ) -> Iterator[tuple[Item, int | None]]:
        """
        Yield the oldest waiting items that have no gap before them.

        Each comes with the arrival number of its parent, if that is waiting too.
        """
        query = f"""
            SELECT json_group_array(
                json_array(order_key, seq, n, kind, feed, length, parent)
            )
            FROM (
                SELECT order_key, seq, n, kind, feed, length, (
                    SELECT n FROM waiting_news WHERE order_key = item.parent_key
                ) AS parent
                FROM waiting_news AS item CROSS JOIN news_feeds ON id = feed
                WHERE seq <= complete_up_to
                    AND feed NOT IN (SELECT value FROM json_each(?))
                ORDER BY order_key LIMIT {MAX_RELEASED_PER_STEP}
            )
        """
        rows = fetch_value(self._database, query, json.dumps(list(excluded_feeds)))
        feed_id = cache(self._feed_id)
        for order_key, seq, n, kind, feed, length, parent in sorted(json.loads(rows)):
            item = Item(
                kind=NewsKind(kind),
                n=n,
                feed=feed_id(feed),
                seq=seq,
                order_key=to_unsigned(order_key),
                length=length,
            )
            yield item, parent

    def _feed_id(self, row: int) -> FeedId:
        query = "SELECT author, epoch FROM news_feeds WHERE id = ?"
        author, epoch = self._database.execute(query, (row,)).fetchone()
        return FeedId(author, to_unsigned(epoch))


def items_in(
    stored: StoredBatch, first_n: int, visible: Container[int]
) -> Iterator[Item]:
    """
    Yield the items of a newly stored batch.

    Args:
        stored: The batch.
        first_n: The arrival number of its first entry.
        visible: The arrival numbers of the messages that have been shown.
    """
    batch = stored.batch
    messages = {message.id.seq: message for message in stored.messages}
    for seq, entry in enumerate(batch.entries(), batch.first):
        n = first_n + seq - batch.first
        if n in visible:
            yield Item.of(messages[seq], n, batch.signed)
        elif seq in stored.broadcasts:
            length = stored.broadcasts[seq]
            yield Item(
                NewsKind.BROADCAST, n, batch.signed, seq, entry.order_key, length=length
            )
        elif seq in messages or entry.kind == EntryKind.ROOM_MESSAGE:
            yield Item(NewsKind.WITHHELD, n, batch.signed, seq, entry.order_key)


def has_history_since(database: sqlite3.Connection, key: int) -> bool:
    """Return whether all history from an order key on is stored. The key is signed."""
    feeds_query = """
        SELECT author, epoch, settled, expired_seq, history_seq FROM news_feeds
        WHERE history_key >= ?
    """
    oldest_query = """
        SELECT order_key FROM feeds CROSS JOIN batches ON feed = id
        WHERE author = ?1 AND signed = ?2 AND epoch = ?2 AND first >= ?3
        ORDER BY first LIMIT 1
    """
    feeds = database.execute(feeds_query, (key,)).fetchall()
    for author, epoch, settled, expired_seq, history_seq in feeds:
        missing = span(expired_seq + 1, history_seq).minus(_decode_ranges(settled))
        if not missing:
            continue
        # Keys grow along a feed, so an old entry shows that those before it are old.
        oldest = fetch_value(database, oldest_query, author, epoch, missing.highest + 1)
        if oldest is None or oldest >= key:
            return False
    return True


def lacks_history(database: sqlite3.Connection) -> bool:
    """Return whether any entry of the history has never been stored."""
    query = "SELECT settled, history_seq FROM news_feeds WHERE history_seq"
    return any(
        span(1, history_seq).minus(_decode_ranges(settled))
        for settled, history_seq in database.execute(query).fetchall()
    )


def has_waiting_news(database: sqlite3.Connection) -> bool:
    """Return whether any entry has yet to be released."""
    return bool(fetch_value(database, "SELECT 1 FROM waiting_news LIMIT 1"))


def read_history_ends(database: sqlite3.Connection) -> dict[FeedId, int]:
    """Return the last sequence number of each feed's history, if it has any."""
    query = "SELECT author, epoch, history_seq FROM news_feeds WHERE history_seq"
    return {
        FeedId(author, to_unsigned(epoch)): seq
        for author, epoch, seq in database.execute(query)
    }


def read_learned_floors(database: sqlite3.Connection) -> tuple[ExpiredEntries, ...]:
    """Return the floors that ``NewsQueue.save_floors`` has saved."""
    query = "SELECT author, epoch, floor, order_key, source FROM learned_floors"
    return tuple(
        ExpiredEntries(
            feed=FeedId(author, to_unsigned(epoch)),
            last=floor,
            order_key=to_unsigned(order_key),
            source=sources[-_KEY_BYTES:],
            earlier_sources=tuple(
                AuthorKey(sources[start : start + _KEY_BYTES])
                for start in range(0, len(sources) - _KEY_BYTES, _KEY_BYTES)
            ),
        )
        for author, epoch, floor, order_key, sources in database.execute(query)
    )


class _FeedRows(dict[FeedId, _Feed]):
    """The rows of ``news_feeds`` that one operation uses, loaded on first use."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def __missing__(self, id: FeedId) -> _Feed:
        # One plain query, because every acknowledgment waits for this.
        query = """
            SELECT id, settled, skipped_seq, expired_seq, expired_key,
                history_seq, history_key, released_seq, released_key, (
                    SELECT max(released_key) FROM news_feeds
                    WHERE author = ?1 AND epoch != ?2
                )
            FROM news_feeds WHERE author = ?1 AND epoch = ?2
        """
        key = (id.author, to_signed(id.epoch))
        execute = self._database.execute
        columns = execute(query, key).fetchone()
        if columns is None:
            execute("INSERT INTO news_feeds (author, epoch) VALUES (?, ?)", key)
            columns = execute(query, key).fetchone()
        (
            row,
            settled,
            skipped_seq,
            expired_seq,
            expired_key,
            history_seq,
            history_key,
            released_seq,
            released_key,
            other_key,
        ) = columns
        self[id] = _Feed(
            row=row,
            settled=_decode_ranges(settled),
            skipped_seq=skipped_seq,
            expired_seq=expired_seq,
            expired_key=to_unsigned(expired_key),
            history_seq=history_seq,
            history_key=to_unsigned(history_key),
            released_seq=released_seq,
            released_key=to_unsigned(released_key),
            other_feeds_key=0 if other_key is None else to_unsigned(other_key),
        )
        return self[id]

    def save(self) -> None:
        for feed in self.values():
            self._database.execute(
                "UPDATE news_feeds SET settled = ?, complete_up_to = ?,"
                " skipped_seq = ?, expired_seq = ?, expired_key = ?,"
                " history_seq = ?, history_key = ?, released_seq = ?, released_key = ?"
                " WHERE id = ?",
                (
                    msgpack.encode(tuple(feed.settled)),
                    feed.complete_up_to,
                    feed.skipped_seq,
                    feed.expired_seq,
                    to_signed(feed.expired_key),
                    feed.history_seq,
                    to_signed(feed.history_key),
                    feed.released_seq,
                    to_signed(feed.released_key),
                    feed.row,
                ),
            )


def _split_history(
    items: Iterable[Item], feeds: _FeedRows
) -> tuple[list[Item], list[Item]]:
    history = []
    news = []
    for item in items:
        feed = feeds[item.feed]
        if feed.is_history(item):
            history.append(item)
        else:
            news.append(item)
            # History cannot extend past news, so later gaps are worth waiting for.
            feed.history_seq = min(feed.history_seq, item.seq - 1)
            if item.order_key > feed.expired_key:
                # The entry is newer than those that a neighbor claims to have deleted.
                feed.expired_seq = min(feed.expired_seq, item.seq - 1)
    return history, news


def _decode_ranges(encoded: bytes | None) -> Ranges:
    if encoded is None:
        return Ranges()
    return Ranges(_RANGES_DECODER.decode(encoded))
