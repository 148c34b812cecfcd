"""
Number the messages and broadcasts that the ``NewsQueue`` releases.

A stream reads messages by ``entries.news_number``. That is 0 while a message waits, and
counts up from 1 as news is released. For history it is a negative form of the order
key, so history sorts before all news, and in the order in which it was written.

News that expires before it is released leaves an *expiry notice* in its place. Expired
entries cannot be inspected, so the notice goes into both the messages and the
broadcasts.
"""

import json
import sqlite3
from collections.abc import Callable, Container, Iterable, Sequence

from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.model.message import ChatMessage, StreamPosition
from gossipchat.chat.protocol.core import events
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.messages.actions import has_due_actions
from gossipchat.chat.storage.messages.broadcasts import (
    UNKNOWN_MS,
    BroadcastTable,
    is_fetching_history,
)
from gossipchat.chat.storage.messages.news_queue import (
    Expiry,
    Item,
    NewsKind,
    NewsQueue,
    ReleasedItem,
    has_waiting_news,
    items_in,
    lacks_history,
)
from gossipchat.chat.storage.private_rooms.room_keys import (
    NewBatch,
    may_become_readable,
)
from gossipchat.cluster.effects import ExpiredEntries
from gossipchat.cluster.replication.inventory import MAX_EMPTIED_FEEDS


class NewsTables:
    """
    The tables behind live streams. Use this inside a transaction.

    Args:
        database: The connection to write to.
        take_n: Assigns an arrival number to an expiry notice.
    """

    def __init__(self, database: sqlite3.Connection, take_n: Callable[[], int]) -> None:
        self._database = database
        self._take_n = take_n
        self._queue = NewsQueue(database, self._is_withheld)
        self._broadcasts = BroadcastTable(database)

    def add(
        self,
        request: events.Persist,
        batches: Sequence[NewBatch],
        visible: Container[int],
    ) -> events.News:
        """
        Release or queue the entries of batches whose rows have just been written.

        ``visible`` has the arrival numbers of the messages that were shown.
        """
        if request.history:
            self._queue.extend_history(request.history)
            self._broadcasts.begin_history()
        items = [
            item
            for stored, first_n in batches
            for item in items_in(stored, first_n, visible)
        ]
        result = self._queue.add((stored.batch for stored, _ in batches), items)
        self._number_history(result.history)
        return events.News(
            messages=self._number_messages(result.released),
            last_broadcast=self._broadcasts.add(result.history, result.released),
            has_waiting=result.has_waiting,
        )

    def add_broadcasts(self, stored: events.StoredBatch, first_n: int) -> events.News:
        """Like ``add``, for one local batch that has only broadcasts."""
        items = items_in(stored, first_n, visible=())
        if self._queue.release_in_order(stored.batch):
            released = [ReleasedItem(item, is_overtaken=False) for item in items]
            return events.News(last_broadcast=self._broadcasts.add([], released))
        result = self._queue.add([stored.batch], items)
        return events.News(
            last_broadcast=self._broadcasts.add(result.history, result.released),
            has_waiting=result.has_waiting,
        )

    def add_revealed(self, messages: Iterable[ChatMessage]) -> None:
        """Queue messages that have become visible after their batches were stored."""
        signed: dict[FeedId, FeedId] = {}
        items = []
        for message in messages:
            feed = message.id.feed
            if feed not in signed:
                signed[feed] = self._signed_feed(message)
            items.append(Item.of(message, message.n, signed[feed]))
        self._number_history(self._queue.add_revealed(items))

    def release(self, request: events.ReleaseNews) -> events.NewsReleased:
        """Release the next few waiting entries."""
        self._queue.save_floors(request.learned_floors)
        self._account_for_unlisted_floors(request.learned_floors)
        missed, partly_expired = self._expire_elsewhere(request)
        notice = self.after_expiry(has_missed=bool(missed), wall_ms=request.wall_ms)
        self._queue.skip(request.skip)
        released, has_more = self._queue.release()
        last_broadcast = self._broadcasts.add([], released) or notice.last_broadcast
        if any(floor.is_history and floor.last for floor in request.learned_floors):
            self._broadcasts.record_history(UNKNOWN_MS)
            last_broadcast = self._broadcasts.last_position()  # This wakes the readers.
        if request.history_ends_at is not None:
            self._give_up_missing_history()
            self._queue.close_history(request.history_ends_at)
            has_more |= self._broadcasts.end_history()
            last_broadcast = self._broadcasts.last_position()
        waiting = tuple(self._queue.waiting_feeds())
        news = events.News(
            messages=self._number_messages(released),
            last_broadcast=last_broadcast,
            has_waiting=bool(waiting),
            notice_number=notice.notice_number,
        )
        return events.NewsReleased(
            news=news,
            waiting=waiting,
            missed=tuple(missed),
            partly_expired=partly_expired,
            has_more=has_more,
        )

    def expire_here(self, expired: ExpiredEntries, feed_row: int) -> bool:
        """
        Record that retention is about to delete the start of a row of ``feeds``.

        Returns:
            Whether that includes news which has not been released, or not arrived.
        """
        self._give_up_missing_history()
        has_missed = self._queue.expire_here(expired, self._joined_key())
        return has_missed or self._broadcasts.has_unnumbered_news(
            feed_row, expired.last
        )

    def after_expiry(self, *, has_missed: bool, wall_ms: int) -> events.News:
        """Append a notice if news was missed, and say whether entries are waiting."""
        has_waiting = has_waiting_news(self._database)
        if not has_missed:
            return events.News(has_waiting=has_waiting)
        number = get_mark(self._database, "news") + 1
        set_mark(self._database, "news", number)
        position = self._broadcasts.next_position()
        self._database.execute(
            "INSERT INTO expiry_notices VALUES (?, ?, ?, ?)",
            (self._take_n(), number, position, wall_ms),
        )
        return events.News(
            last_broadcast=position, has_waiting=has_waiting, notice_number=number
        )

    def record_deleted(self, position: StreamPosition, highest_n: int) -> None:
        """
        Record that retention has deleted released messages.

        Args:
            position: The position of the last one in the streams.
            highest_n: The highest arrival number among them.
        """
        database = self._database
        if position.news_number > get_mark(database, "expired_news"):
            set_mark(database, "expired_news", position.news_number)
            set_mark(database, "expired_news_n", position.n)
        set_mark(database, "expired_n", max(highest_n, get_mark(database, "expired_n")))

    def delete_notices(self, before_n: int) -> None:
        """Delete the notices before an arrival number, once nothing precedes them."""
        query = """
            DELETE FROM expiry_notices WHERE n < ?
                AND NOT EXISTS (
                    SELECT 1 FROM broadcasts WHERE position < expiry_notices.position
                )
                AND NOT EXISTS (
                    SELECT 1 FROM entries WHERE news_number != 0
                        AND news_number BETWEEN 1 AND expiry_notices.news_number
                )
            RETURNING n, news_number, position
        """
        rows = self._database.execute(query, (before_n,)).fetchall()
        if rows:
            n, news_number, position = max(rows)
            self.record_deleted(StreamPosition(news_number, n), highest_n=n)
            self._broadcasts.record_deleted(position)

    def _give_up_missing_history(self) -> None:
        if is_fetching_history(self._database) and lacks_history(self._database):
            self._broadcasts.record_history(UNKNOWN_MS)

    def _expire_elsewhere(self, request: events.ReleaseNews) -> Expiry:
        if not request.expired:
            return Expiry(missed=[], partly_expired=frozenset())
        return self._queue.expire_elsewhere(
            request.expired,
            joined_key=self._joined_key(),
            now_key=request.order_key,
        )

    def _account_for_unlisted_floors(self, floors: Iterable[ExpiredEntries]) -> None:
        """
        Count the floors that precede a long list of expired history as history too.

        A neighbor lists only the latest floors, and another may list older ones later.
        Feeds expire only roughly in order, so the boundary is mid-list.
        """
        history_keys = [floor.order_key for floor in floors if floor.is_history]
        if not history_keys:
            return
        query = "SELECT order_key FROM learned_floors ORDER BY 1 DESC LIMIT 1 OFFSET ?"
        middle = fetch_value(self._database, query, MAX_EMPTIED_FEEDS // 2)
        if middle is not None:
            key = min(to_unsigned(middle), max(history_keys))
            set_mark(self._database, "old_floors", max(key, self._joined_key()))

    def _joined_key(self) -> int:
        key: int = get_mark(self._database, "old_floors")
        return key

    def _number_history(self, items: Iterable[Item]) -> None:
        numbers = [item.n for item in items if item.kind is NewsKind.MESSAGE]
        if numbers:
            self._database.execute(
                "UPDATE entries SET news_number = min(order_key, -1)"
                " WHERE n IN (SELECT value FROM json_each(?))",
                (json.dumps(numbers),),
            )

    def _number_messages(
        self, released: Iterable[ReleasedItem]
    ) -> tuple[events.NumberedMessage, ...]:
        messages = [each for each in released if each.item.kind is NewsKind.MESSAGE]
        if not messages:
            return ()
        first = get_mark(self._database, "news") + 1
        numbered = tuple(
            events.NumberedMessage(item.n, number, is_overtaken)
            for number, (item, is_overtaken) in enumerate(messages, first)
        )
        self._database.execute(
            "UPDATE entries SET news_number = json_extract(value, '$[1]'),"
            " overtaken = json_extract(value, '$[2]')"
            " FROM json_each(?) WHERE n = json_extract(value, '$[0]')",
            (json.dumps(numbered),),
        )
        set_mark(self._database, "news", numbered[-1].news_number)
        return numbered

    def _signed_feed(self, message: ChatMessage) -> FeedId:
        query = "SELECT signed FROM entries CROSS JOIN feeds ON id = feed WHERE n = ?"
        epoch = fetch_value(self._database, query, message.n)
        return FeedId(message.id.author, to_unsigned(epoch))

    def _is_withheld(self, entry: EntryId, n: int) -> bool:
        is_held = fetch_value(
            self._database,
            "SELECT 1 FROM feeds CROSS JOIN withheld ON feed = id"
            " WHERE author = ? AND signed = ? AND seq = ? AND NOT is_discarded",
            entry.author,
            to_signed(entry.epoch),
            entry.seq,
        )
        return (
            bool(is_held)
            or may_become_readable(self._database, n)
            or has_due_actions(self._database)
        )
