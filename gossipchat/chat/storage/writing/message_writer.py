"""
Write the messages that are derived from batches.

A visible message has a row in ``entries``, which history queries and search use. A
message that cannot be shown yet waits in ``withheld``.
"""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey, Reference
from gossipchat.chat.model.bodies import WithText
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import searchable_text
from gossipchat.chat.protocol.core.events import Persist
from gossipchat.chat.storage.engine.columns import (
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.messages.erasure import Eraser
from gossipchat.chat.storage.messages.held_replies import HeldReplies
from gossipchat.chat.storage.messages.lateness import Lateness
from gossipchat.chat.storage.messages.news import NewsTables
from gossipchat.chat.storage.messages.originals import Keys, Originals
from gossipchat.chat.storage.messages.rows import (
    as_damaged,
    checksum_of,
    content_columns,
    message_from_row,
    select_messages,
    try_decode_message,
)
from gossipchat.chat.storage.messages.threads import register_thread
from gossipchat.chat.storage.schema.messages import IS_DUE
from gossipchat.chat.storage.schema.search import INDEX_BYTES_PER_TEXT_BYTE
from gossipchat.chat.storage.writing.bookkeeping import (
    WAL_BYTES_PER_ROW,
    Row,
    RowIds,
    WriteCounters,
    insert_rows,
)

MAX_ENTRIES_PER_STEP = 256
"""Approximate number of entries that are revealed in one transaction."""

MAX_BYTES_PER_STEP = 256 * 1024
"""Approximate size of the entries that are revealed in one transaction."""

WAL_BYTES_PER_CHECKSUM = 16

_REQUIRED_ENTRY_COLUMNS = (
    "n, feed, seq, order_key, wall, arrived, late, gap, erased, conversation, sender,"
    " kind, text"
)

_OPTIONAL_ENTRY_COLUMNS = (
    "token, target, thread, mentions, body, spans, search_text, claimed, waited"
)
"""The columns of ``entries`` that are NULL for most messages. The sqlite3 module takes
ten times as long to bind None as a number, so these are omitted if possible."""

_PLAIN_ENTRIES = f"entries ({_REQUIRED_ENTRY_COLUMNS})"

_FULL_ENTRIES = f"entries ({_REQUIRED_ENTRY_COLUMNS}, {_OPTIONAL_ENTRY_COLUMNS})"


class NewMessage(NamedTuple):
    """A message in a new batch, with its arrival number and its feed's row ID."""

    n: int
    feed_row: int
    message: ChatMessage


class MessageWriter:
    """
    Build, move, repair and delete the rows of ``entries`` and ``withheld``.

    Attributes:
        keys: Decode the signed entries with which messages are compared.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        *,
        counters: WriteCounters,
        row_ids: RowIds,
        eraser: Eraser,
        held: HeldReplies,
        news: NewsTables,
        local_author: AuthorKey | None,
    ) -> None:
        self.keys: Keys | None = None
        self._database = database
        self._counters = counters
        self._row_ids = row_ids
        self._eraser = eraser
        self._held = held
        self._news = news
        self._local_author = local_author

    # --- Messages in new batches ------------------------------------------------------

    def find_held(
        self, arrivals: Sequence[NewMessage], request: Persist
    ) -> frozenset[int]:
        """Return the arrival numbers of the replies that must wait for a parent."""
        if request.is_local:
            return frozenset()  # A person can reply only to a visible message.
        orphans = self._held.find_orphans(
            [arrival.message for arrival in arrivals], ignored=request.discarded_parents
        )
        return frozenset(arrivals[position].n for position in orphans)

    def find_late_arrivals(
        self, arrivals: Sequence[NewMessage], held: frozenset[int], request: Persist
    ) -> frozenset[int]:
        """Return the arrival numbers of the messages that are late."""
        if request.is_local:
            return frozenset()
        lateness = Lateness(self._database)
        return frozenset(
            n for n, _, message in arrivals if n not in held and lateness.add(message)
        )

    def rows_for_arrivals(
        self,
        arrivals: Sequence[NewMessage],
        held: frozenset[int],
        late: frozenset[int],
        request: Persist,
    ) -> Iterator[tuple[str, Row]]:
        """Yield the table name and row for each message that is not withheld."""
        for n, feed_row, message in arrivals:
            if n in held:
                yield "withheld", self._held.row_for(feed_row, message)
            else:
                marked = replace(message, late=True) if n in late else message
                yield from self._entry_rows(
                    n, feed_row, marked, request.arrived_ms, is_local=request.is_local
                )

    # --- Messages whose batches are already stored ------------------------------------

    def show_late(
        self,
        messages: Sequence[tuple[int, ChatMessage]],
        wall_ms: int,
        *,
        may_hold: bool = True,
    ) -> tuple[ChatMessage, ...]:
        """
        Make messages from already stored batches visible, and return those messages.

        Args:
            messages: The messages in order, each with the row ID of its feed.
            wall_ms: The arrival time.
            may_hold: Whether a reply whose parent is not visible is held back. If not,
                it is shown with the ``gap`` flag.
        """
        orphans = self._held.find_orphans(
            [message for _, message in messages], will_hold=may_hold
        )
        lateness = Lateness(self._database)
        shown = []
        rows_by_table: dict[str, list[Row]] = defaultdict(list)
        for position, (feed_row, message) in enumerate(messages):
            self._counters.written_bytes += _wal_bytes(message)
            is_orphan = position in orphans
            if is_orphan and may_hold:
                rows_by_table["withheld"].append(self._held.row_for(feed_row, message))
                continue
            visible = replace(
                message,
                gap=message.gap or is_orphan,
                late=lateness.add(message),
                news_number=0,
            )
            n = self._counters.next_n
            self._counters.next_n += 1
            for table, row in self._entry_rows(
                n, feed_row, visible, wall_ms, is_local=False
            ):
                rows_by_table[table].append(row)
            shown.append(visible.with_arrival(n, wall_ms))
        insert_rows(self._database, rows_by_table)
        for message in shown:
            self._eraser.handle_late_message(message)
        self.wake_replies(shown)
        self._news.add_revealed(shown)
        return tuple(shown)

    def wake_replies(self, shown: Iterable[ChatMessage | Reference]) -> bool:
        """
        Mark held replies to ``shown`` as ready to show, and return whether any exist.
        """
        size = self._held.wake(shown)
        self._counters.written_bytes += size
        return size > 0

    def take_withheld(self, where: str) -> list[tuple[int, ChatMessage]]:
        """
        Remove a few messages from the ``withheld`` table, and return them.

        Each message is paired with the row ID of its feed.
        """
        cursor = self._database.execute(
            "SELECT withheld.rowid, feed, epoch, message FROM withheld"
            f" CROSS JOIN feeds ON id = feed WHERE {where} LIMIT ?",
            (MAX_ENTRIES_PER_STEP,),
        )
        rows = []
        size = 0
        while size < MAX_BYTES_PER_STEP and (row := cursor.fetchone()):
            rows.append(row)
            size += len(row[-1])
        cursor.close()
        self._database.execute(
            "DELETE FROM withheld WHERE rowid IN (SELECT value FROM json_each(?))",
            (json.dumps([row[0] for row in rows]),),
        )

        messages = []
        for _, feed_row, epoch, encoded in rows:
            message = try_decode_message(encoded)
            if message is None:
                set_mark(self._database, "damaged", 1)
                continue
            # The feed may have forked while the message was waiting.
            message = replace(message, id=message.id._replace(epoch=to_unsigned(epoch)))
            messages.append((feed_row, message))
        return self.verify(messages)

    def verify(
        self, messages: Iterable[tuple[int, ChatMessage]]
    ) -> list[tuple[int, ChatMessage]]:
        """Undo or mark any damage to messages that have waited in another table."""
        originals = Originals(self._database, self.keys)
        verified = []
        for feed_row, message in messages:
            try:
                verified.append((feed_row, originals.restore(message) or message))
            except DecodeError:
                verified.append((feed_row, as_damaged(message)))
        return verified

    def update_if_withheld(self, feed_row: int, message: ChatMessage) -> bool:
        """Update a message in ``withheld``, and return whether it is there."""
        updated = self._database.execute(
            "UPDATE withheld SET message = ? WHERE feed = ? AND seq = ?",
            (msgpack.encode(message), feed_row, message.id.seq),
        )
        return updated.rowcount > 0

    def stored_kind(self, feed_row: int, message: ChatMessage) -> str | None:
        """
        Return a message's kind as stored in ``entries``, or None if it has no row.
        """
        query = "SELECT kind FROM entries WHERE feed = ? AND seq = ?"
        kind: str | None = fetch_value(self._database, query, feed_row, message.id.seq)
        return kind

    def retract(self, feed_row: int | None, action: ChatMessage) -> None:
        """Delete the row of an action that no longer counts."""
        if feed_row is None:
            return
        # The action may have the highest arrival number, and be its room's only entry.
        self._counters.save_last_n()
        self.delete_entry(feed_row, action)
        self._database.execute(
            "DELETE FROM conversations WHERE name = ? AND NOT EXISTS"
            " (SELECT 1 FROM entries WHERE conversation = conversations.id)",
            (action.conversation.id,),
        )
        self._row_ids.conversation.cache_clear()

    def delete_entry(self, feed_row: int, message: ChatMessage) -> None:
        """Delete a message's row from ``entries``, if it has one."""
        self._database.execute(
            "DELETE FROM entries WHERE feed = ? AND seq = ?", (feed_row, message.id.seq)
        )

    # --- Rows that a reader has compared with their signed entries --------------------

    def save_checksums(self, checksums: Mapping[int, int]) -> None:
        """Save ``Reader.verified``, except for messages that were deleted meanwhile."""
        self._database.execute(
            "INSERT INTO checksums SELECT n, value FROM json_each(?)"
            " CROSS JOIN entries ON n = CAST(key AS INTEGER) WHERE NOT erased",
            (json.dumps(checksums),),
        )
        self._counters.written_bytes += WAL_BYTES_PER_CHECKSUM * len(checksums)

    def repair(self, numbers: Iterable[int]) -> None:
        """
        Derive the rows in ``Reader.damaged`` from their batches again.

        They are compared once more, because they may have changed since they were read.

        Raises:
            DecodeError: Only a new database can repair one of the rows.
        """
        originals = Originals(self._database, self.keys)
        rows = self._database.execute(
            f"{select_messages()} WHERE n IN (SELECT value FROM json_each(?))",
            (json.dumps(sorted(numbers)),),
        ).fetchall()
        for stored in map(message_from_row, rows):
            signed = originals.restore(stored)
            if signed is not None and signed != stored and not signed.is_damaged:
                self._rewrite(signed)

    def _rewrite(self, message: ChatMessage) -> None:
        """Replace a message's row, and keep its place in streams and read sets."""
        # As for a deletion, the triggers take its words and mentions off the indexes.
        ((feed_row, token),) = self._database.execute(
            "UPDATE entries SET erased = 1 WHERE n = ? RETURNING feed, token",
            (message.n,),
        ).fetchall()
        self._eraser.record_traces()
        message = replace(message, token=token)
        for table, row in self._entry_rows(
            message.n, feed_row, message, message.arrived_ms, is_local=True
        ):
            placeholders = ", ".join("?" * len(row))
            self._database.execute(f"REPLACE INTO {table} VALUES ({placeholders})", row)
        self._database.execute(
            "UPDATE entries SET news_number = ?, overtaken = ?, outage = ? WHERE n = ?",
            (message.news_number, message.is_overtaken, message.outage, message.n),
        )
        self._counters.written_bytes += _wal_bytes(message)

    def _entry_rows(
        self,
        n: int,
        feed_row: int,
        message: ChatMessage,
        arrived_ms: int,
        *,
        is_local: bool,
    ) -> Iterator[tuple[str, Row]]:
        """
        Build a message's row and its checksum, and register its conversation.

        Yields:
            Each table with its list of columns, and the values for those columns.
        """
        is_ours = is_local or message.id.author == self._local_author
        content = content_columns(message)
        target = message.target
        conversation_row = self._row_ids.conversation(message.conversation)
        required = (
            n,
            feed_row,
            message.id.seq,
            to_signed(message.order_key),
            message.wall_ms,
            arrived_ms,
            int(message.late),
            int(message.gap),
            int(message.redacted),
            conversation_row,
            message.sender,
            message.kind.value,
            content.text,
        )
        optional = (
            message.token if is_ours else None,
            pack_reference(target) if target else None,
            register_thread(self._database, message, conversation_row, n),
            content.mentions,
            content.body,
            content.spans,
            _search_text(message, content.text),
            message.claimed_ms,
            message.waited_ms,
        )
        if optional.count(None) == len(optional):
            yield _PLAIN_ENTRIES, required
        else:
            yield _FULL_ENTRIES, required + optional
        if not message.is_damaged:
            yield "checksums", (n, checksum_of(message, content))


def has_due_withheld(database: sqlite3.Connection) -> bool:
    """Return whether any restored message or released reply has yet to be shown."""
    return bool(fetch_value(database, f"SELECT 1 FROM withheld WHERE {IS_DUE} LIMIT 1"))


def _wal_bytes(message: ChatMessage) -> int:
    """Estimate how much the WAL grows when a message is stored and indexed."""
    text_bytes = len(message.text.encode())
    return WAL_BYTES_PER_ROW + (1 + INDEX_BYTES_PER_TEXT_BYTE) * text_bytes


def _search_text(message: ChatMessage, text: str) -> str | None:
    """Return what to index for a message, or None if its ``text`` column will do."""
    if not isinstance(message.body, WithText):
        return None
    words = searchable_text(message)
    # The index itself ignores the case of ASCII letters.
    is_same = words == text or (text.isascii() and words == text.lower())
    return None if is_same else words
