"""
Hold a reply on disk until the message that it answers (its *parent*) is visible.

A stored parent is not necessarily visible: it may lack its key or be held itself.
Only the ``entries`` table has the answer, so storage checks it
whenever a reply is about to get an arrival number. Every stream follows those numbers.

A held reply is a row of ``withheld`` with a ``parent``. No query
reads that table, and retention, erasure and forks already take care of its rows. The
parent's arrival makes the row due. ``gossipchat.chat.protocol.delivery.reply_wait``
decides when to stop waiting for a parent that does not arrive.
"""

import json
import sqlite3
import struct
from collections.abc import Container, Iterable, Sequence
from itertools import chain

from msgspec import msgpack

from gossipchat.base.containers import batched
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value

MAX_PARENTS_PER_QUERY = 512

MAX_WOKEN_BYTES = 256 * 1024
"""Approximate size of the held replies that one write makes due. Any number of replies
can have the same parent, and the others are shown when the node stops waiting."""

_KEY_LAYOUT = struct.Struct(">Q32sQ")
"""The timestamp, author and sequence number of a message, none of which change if its
feed forks. A reply sorts after its parent, so sorting held replies by this key puts
each of them before the replies to it."""


class HeldReplies:
    """The replies that are waiting for their parents. Use this inside a transaction."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._may_exist = True
        """False if no reply is held, which spares most writes a query."""

    def roll_back(self) -> None:
        """Invalidate the cached check for held replies after a transaction rollback."""
        self._may_exist = True

    def exist(self) -> bool:
        """Return whether any reply is held."""
        self._may_exist = self._may_exist and has_held_replies(self._database)
        return self._may_exist

    def find_orphans(
        self,
        messages: Sequence[ChatMessage],
        *,
        will_hold: bool = True,
        ignored: Container[EntryId] = (),
    ) -> set[int]:
        """
        Return the positions of the replies that would be shown before their parents.

        Args:
            messages: The messages that are about to be shown, in order.
            will_hold: Whether the caller holds those replies instead of showing them,
                in which case the replies to them have to wait too.
            ignored: The parents that no reply has to wait for.
        """
        parents = {
            position: parent
            for position, message in enumerate(messages)
            if (parent := message.reply_to) is not None and parent.id not in ignored
        }
        if not parents:
            return set()
        for position in self._with_visible_parent(messages, parents):
            del parents[position]

        orphans = set()
        earlier = set()
        for position, message in enumerate(messages):
            parent = parents.get(position)
            if parent and (_key_of(parent), message.conversation) not in earlier:
                orphans.add(position)
                if will_hold:
                    continue
            earlier.add(
                (_pack_key(message.id, message.order_key), message.conversation)
            )
        return orphans

    def row_for(self, feed_row: int, reply: ChatMessage) -> tuple[object, ...]:
        """
        Build a held reply's row, for the caller to insert into the ``withheld`` table.
        """
        self._may_exist = True
        encoded = msgpack.encode(reply)
        parent = reply.reply_to and _key_of(reply.reply_to)
        return feed_row, reply.id.seq, False, encoded, parent

    def wake(self, shown: Iterable[ChatMessage | Reference]) -> int:
        """
        Mark held replies as ready to show, now that their parents are visible.

        ``shown`` has the messages and placeholders that have just become visible.

        Returns:
            The total size of those replies in bytes, or 0 if there are none.
        """
        if not self.exist():
            return 0
        woken = []
        size = 0
        keys = (_pack_key(parent.id, parent.order_key or 0) for parent in shown)
        for group in batched(keys, MAX_PARENTS_PER_QUERY):
            cursor = self._database.execute(
                "SELECT rowid, length(message) FROM withheld"
                f" WHERE parent IN ({', '.join('?' * len(group))})",
                group,
            )
            while size < MAX_WOKEN_BYTES and (row := cursor.fetchone()):
                woken.append(row[0])
                size += row[1]
            cursor.close()
        if woken:
            self._database.execute(
                "UPDATE withheld SET parent = NULL"
                " WHERE rowid IN (SELECT value FROM json_each(?))",
                (json.dumps(woken),),
            )
        return size

    def _with_visible_parent(
        self, messages: Sequence[ChatMessage], parents: dict[int, Reference]
    ) -> list[int]:
        """
        Return the indexes of the replies whose parents are in the ``entries`` table.

        Like ``Reader.resolve``, this searches all branches of the parent's feed. A
        parent must be in the same conversation as its reply. Otherwise, a reply could
        reveal that a message exists in another conversation.
        """
        wanted = [
            (
                position,
                parent.id.author,
                to_signed(parent.id.epoch),
                parent.id.seq,
                to_signed(parent.order_key or 0),
                messages[position].conversation.id,
            )
            for position, parent in parents.items()
        ]
        found: list[int] = []
        for group in batched(wanted, MAX_PARENTS_PER_QUERY):
            query = f"""
                WITH wanted (position, author, epoch, seq, order_key, name)
                    AS (VALUES {", ".join(["(?, ?, ?, ?, ?, ?)"] * len(group))})
                SELECT json_group_array(position) FROM wanted WHERE EXISTS (
                    SELECT 1 FROM feeds
                    CROSS JOIN entries INDEXED BY entries_by_id ON feed = feeds.id
                    CROSS JOIN conversations ON conversations.id = conversation
                    WHERE feeds.author = wanted.author AND feeds.signed = coalesce(
                        (SELECT signed FROM feeds
                            WHERE author = wanted.author AND epoch = wanted.epoch),
                        wanted.epoch
                    ) AND entries.seq = wanted.seq
                    AND entries.order_key = wanted.order_key
                        AND conversations.name = wanted.name
                )
            """
            values = chain.from_iterable(group)
            found += json.loads(fetch_value(self._database, query, *values))
        return found


def has_held_replies(database: sqlite3.Connection) -> bool:
    """Return whether any reply is waiting for its parent."""
    query = "SELECT 1 FROM withheld WHERE parent IS NOT NULL LIMIT 1"
    return bool(fetch_value(database, query))


def _key_of(parent: Reference) -> bytes:
    return _pack_key(parent.id, parent.order_key or 0)


def _pack_key(id: EntryId, order_key: int) -> bytes:
    return _KEY_LAYOUT.pack(order_key, id.author, id.seq)
