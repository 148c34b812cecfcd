"""Assemble the objects that write to the log and to the tables derived from it."""

from __future__ import annotations

import sqlite3

from gossipchat.base.types import AuthorKey
from gossipchat.chat.storage.handovers import SharedItemTables
from gossipchat.chat.storage.messages.actions import ActionTable
from gossipchat.chat.storage.messages.erasure import Eraser
from gossipchat.chat.storage.messages.held_replies import HeldReplies
from gossipchat.chat.storage.messages.news import NewsTables
from gossipchat.chat.storage.private_rooms.room_keys import RoomKeyTables
from gossipchat.chat.storage.retention import Retention
from gossipchat.chat.storage.writing.bookkeeping import RowIds, WriteCounters
from gossipchat.chat.storage.writing.message_writer import MessageWriter


class LogTables:
    """
    The writers that share one connection. They must be used inside a transaction.

    Call ``counters.commit`` or ``roll_back`` after each transaction, to keep the
    counters and caches consistent with the database.

    Args:
        database: The connection to write to.
        next_n: The next arrival number to assign.
        local_author: This node's identity. Only its idempotency tokens are stored.
    """

    def __init__(
        self, database: sqlite3.Connection, next_n: int, local_author: AuthorKey | None
    ) -> None:
        self.database = database
        self.local_author = local_author
        self.counters = WriteCounters(database, next_n)
        self.row_ids = RowIds(database)
        self.news = NewsTables(database, self.counters.take_n)
        self.retention = Retention(database, self.news)
        self.eraser = Eraser(database)
        self.room_keys = RoomKeyTables(database)
        self.held = HeldReplies(database)
        self.shared = SharedItemTables(database)
        self.actions = ActionTable(database)
        self.messages = MessageWriter(
            database,
            counters=self.counters,
            row_ids=self.row_ids,
            eraser=self.eraser,
            held=self.held,
            news=self.news,
            local_author=local_author,
        )

    def roll_back(self) -> None:
        """Restore the counters and clear the caches after a rollback."""
        self.counters.roll_back()
        self.eraser.roll_back()
        self.held.roll_back()
        self.row_ids.clear()
