"""The counters, the cache and the bulk inserts that the writers of the tables share."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import chain

from msgspec import Struct

from gossipchat.base.types import FeedId
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.messages.rows import conversation_columns

WAL_BYTES_PER_ROW = 1_500
"""Estimated growth of the write-ahead log (WAL) for each entry that is written."""

FEED_CACHE_SIZE = 8192

CONVERSATION_CACHE_SIZE = 2048

_ROWS_PER_INSERT = (128, 64, 32, 16, 8, 4, 2, 1)
"""The numbers of rows that one INSERT statement can have. Each statement releases the
GIL, and reacquiring it takes milliseconds when the reactor is busy, so rows are
inserted in bulk. Using only a few sizes keeps all of the statements in the statement
cache."""

Row = tuple[object, ...]


class WriteCounters:
    """
    Counters that advance with a transaction, and go back if it is rolled back.

    Attributes:
        next_n: The next arrival number to assign.
        written_bytes: An estimate of the total number of bytes written to the WAL.
        stored_cost: The total ``batch_cost`` of the batches stored since startup.
    """

    def __init__(self, database: sqlite3.Connection, next_n: int) -> None:
        self.next_n = next_n
        self.written_bytes = 0
        self.stored_cost = 0
        self._database = database
        self._committed_next_n = next_n
        self._committed_written_bytes = 0
        self._committed_stored_cost = 0

    @property
    def last_n(self) -> int:
        """The highest arrival number that has been assigned."""
        return self.next_n - 1

    def take_n(self) -> int:
        """Assign an arrival number to something that is not an entry."""
        self.next_n += 1
        self.save_last_n()
        return self.last_n

    def save_last_n(self) -> None:
        """Keep the highest arrival number from being reused once its row is deleted."""
        set_mark(self._database, "n", self.last_n)

    def commit(self) -> None:
        """Record that the transaction has been committed."""
        self._committed_next_n = self.next_n
        self._committed_written_bytes = self.written_bytes
        self._committed_stored_cost = self.stored_cost

    def roll_back(self) -> None:
        """Restore the values of the last commit."""
        self.next_n = self._committed_next_n
        self.written_bytes = self._committed_written_bytes
        self.stored_cost = self._committed_stored_cost


class FeedRow(Struct):
    """A feed's row ID, with the sequence number and hash of its last stored entry."""

    id: int
    last: int
    tip: bytes


class RowIds:
    """Find or create the rows of feeds and conversations, and cache their IDs."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self.feed = lru_cache(FEED_CACHE_SIZE)(self._upsert_feed)
        self.conversation = lru_cache(CONVERSATION_CACHE_SIZE)(
            self._upsert_conversation
        )

    def clear(self) -> None:
        """Forget the cached row IDs. Call this after deleting rows."""
        self.feed.cache_clear()
        self.conversation.cache_clear()

    def _upsert_feed(self, feed: FeedId, signed_epoch: int) -> FeedRow:
        """
        Find or create a feed's row.

        ``signed_epoch`` is the epoch in the feed's signatures. It differs from the
        epoch in the feed ID only for a branch of a forked feed.
        """
        row_id, floor, floor_tip = self._database.execute(
            "INSERT INTO feeds (author, epoch, signed) VALUES (?, ?, ?) ON CONFLICT"
            " DO UPDATE SET signed = iif(signed = epoch, excluded.signed, signed)"
            " RETURNING id, floor, floor_tip",
            (feed.author, to_signed(feed.epoch), to_signed(signed_epoch)),
        ).fetchone()
        last_batch = self._database.execute(
            "SELECT last, tip FROM batches WHERE feed = ? ORDER BY first DESC LIMIT 1",
            (row_id,),
        ).fetchone()
        last, tip = last_batch or (floor, floor_tip)
        return FeedRow(id=row_id, last=last, tip=tip)

    def _upsert_conversation(self, conversation: Conversation) -> int:
        """Find or create a conversation's row, and return its row ID."""
        self._database.execute(
            "INSERT OR IGNORE INTO conversations"
            " (name, type, first_person, second_person) VALUES (?, ?, ?, ?)",
            conversation_columns(conversation),
        )
        query = "SELECT id FROM conversations WHERE name = ?"
        row_id: int = fetch_value(self._database, query, conversation.id)
        return row_id


def insert_rows(
    database: sqlite3.Connection, rows_by_table: Mapping[str, Sequence[Row]]
) -> None:
    """Insert rows into several tables with as few statements as possible."""
    for table, rows in rows_by_table.items():
        placeholders = f"({', '.join('?' * len(rows[0]))})"
        start = 0
        for size in _ROWS_PER_INSERT:
            while start + size <= len(rows):
                database.execute(
                    f"INSERT INTO {table} VALUES {', '.join([placeholders] * size)}",
                    tuple(chain.from_iterable(rows[start : start + size])),
                )
                start += size
