"""Decide which messages are *late*: those that sort before one that is shown."""

import sqlite3

from gossipchat.base.types import EntryId, SortPosition
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import to_unsigned
from gossipchat.chat.storage.messages.reader import NEWEST_FIRST
from gossipchat.chat.storage.messages.scopes import scope_filter


class Lateness:
    """Track the end of each conversation while one write adds messages to it."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._ends: dict[Conversation, SortPosition | None] = {}

    def add(self, message: ChatMessage) -> bool:
        """Record that a message is about to be shown, and return whether it is late."""
        conversation = message.conversation
        if conversation not in self._ends:
            self._ends[conversation] = self._read_end(conversation)
        end = self._ends[conversation]
        if end is not None and (message.order_key, message.id) < end:
            return True
        self._ends[conversation] = message.position
        return False

    def _read_end(self, conversation: Conversation) -> SortPosition | None:
        in_conversation, parameters = scope_filter(conversation)
        row = self._database.execute(
            "SELECT order_key, author, epoch, seq"
            " FROM entries INDEXED BY entries_by_order"
            " CROSS JOIN feeds ON feeds.id = feed"
            f" WHERE {in_conversation} {NEWEST_FIRST} LIMIT 1",
            parameters,
        ).fetchone()
        if row is None:
            return None
        order_key, author, epoch, seq = row
        id = EntryId(author=author, epoch=to_unsigned(epoch), seq=seq)
        return SortPosition(order_key=to_unsigned(order_key), id=id)
