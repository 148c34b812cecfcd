"""
Discard the stored messages of a device that was removed from a team, or restore them.

A removal lists the device's entries that stay valid. All of its other messages are
discarded, and are restored if the roster later makes them valid.

A discarded message moves from ``entries`` to ``withheld``, with ``is_discarded`` set.
No query reads that table, and retention, erasure and forks already take care of its
rows. Clearing the flag makes the message due, so that it is revealed with a new arrival
number. The batches themselves never change.

See ``gossipchat.chat.protocol.devices.discarding``. All functions must be called inside
a transaction.
"""

import json
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import suppress

from msgspec import msgpack

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import MAX_SEQ, AuthorKey
from gossipchat.chat.model.bodies import MessageKind, Redaction
from gossipchat.chat.model.conversation import is_direct
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.discarded import digest_of, valid_names
from gossipchat.chat.protocol.core.events import ApplyRemoval, StoredName, records_in
from gossipchat.chat.storage.engine.columns import (
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.chat.storage.log.feeds import read_batches_by
from gossipchat.chat.storage.messages.rows import (
    conversation_from_id,
    message_from_row,
    select_messages,
)
from gossipchat.chat.storage.schema.threads import REBUILD_FOLLOWERS
from gossipchat.chat.team.identity.statements import MAX_FORMER_DEVICE_NUMBER
from gossipchat.chat.team.person import OWNER
from gossipchat.cluster.log.chains import ValidRanges, is_still_valid
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span

MAX_ROWS_PER_STEP = 256
"""Maximum number of messages and feeds that are processed in one step of discarding."""

MAX_BYTES_PER_STEP = 256 * 1024

MAX_NAMES_PER_DEVICE = 1024
"""Maximum number of people on one device whose names are reloaded after its entries
have been discarded or restored."""

MAX_BRANCH_RECORDS = 65_536
"""Maximum number of private-room records that are read from a device's forked feeds.
A device that is in many rooms of a large team writes a few thousand in a year."""

_NAME_HEADER_END = msgpack.encode([EntryKind.PERSON, None, None, None])[1:]
"""The last bytes of a name statement's header. Few other batches contain them."""

_IS_ACTION = """EXISTS (
    SELECT 1 FROM actions
    WHERE author = feeds.author AND epoch = feeds.epoch AND seq = entries.seq
)"""
"""An SQL condition on ``select_messages`` for the rows that ``actions`` looks after."""

_ALL_ENTRIES = span(1, MAX_SEQ)


class DiscardStep:
    """
    A size-limited database update that discards or restores a device's messages.

    When a device is removed from a team, its messages are discarded, except those that
    the removal lists as still valid. A later roster change can restore them. The work
    is split into steps so that it does not hold up other writes.

    Args:
        database: The writer's connection.
        request: The device, and its valid entries.
        is_erasing: Whether deleted messages are still waiting to be erased.

    Attributes:
        discarded: The messages that were removed from the ``entries`` table.
        written_bytes: The size of the rows that were written for them.
    """

    def __init__(
        self, database: sqlite3.Connection, request: ApplyRemoval, *, is_erasing: bool
    ) -> None:
        self._database = database
        self._is_erasing = is_erasing
        self._request = request
        self._rows_left = MAX_ROWS_PER_STEP
        self.discarded: list[ChatMessage] = []
        self.written_bytes = 0

    def run(self) -> int | None:
        """
        Discard or restore the next few messages of the device.

        The result is the row ID of the feed at which the next step resumes, or None if
        all feeds have been processed.
        """
        request = self._request
        feeds = self._database.execute(
            "SELECT id, epoch FROM feeds WHERE author = ? AND id >= ? ORDER BY id",
            (request.device, request.position),
        ).fetchall()
        for feed_row, epoch in feeds:
            valid = _ALL_ENTRIES
            if request.valid is not None:
                valid = request.valid.get(to_unsigned(epoch), NO_RANGES)
                self._mark_feed(feed_row)
            self._update_feed(feed_row, valid)
            if self._is_finished:
                return int(feed_row)
            self._rows_left -= 1
        if request.valid is None:
            self._database.execute(
                "UPDATE feeds SET is_restricted = 0 WHERE author = ? AND is_restricted",
                (request.device,),
            )
        return None

    @property
    def _is_finished(self) -> bool:
        return self._rows_left <= 0 or self.written_bytes >= MAX_BYTES_PER_STEP

    def _mark_feed(self, feed_row: int) -> None:
        self._database.execute(
            "UPDATE feeds SET is_restricted = 1 WHERE id = ? AND NOT is_restricted",
            (feed_row,),
        )

    def _update_feed(self, feed_row: int, valid: Ranges) -> None:
        for first, last in _ALL_ENTRIES.minus(valid):
            self._move_out(feed_row, first, last)
            self._set_flag(feed_row, first, last, is_discarded=True)
        for first, last in valid:
            self._set_flag(feed_row, first, last, is_discarded=False)

    def _move_out(self, feed_row: int, first: int, last: int) -> None:
        execute = self._database.execute
        cursor = execute(
            f"{select_messages()} WHERE feed = ? AND seq BETWEEN ? AND ?"
            f" AND NOT {_IS_ACTION} ORDER BY seq",
            (feed_row, first, last),
        )
        numbers = []
        rows = []
        moved = []
        while not self._is_finished and (row := cursor.fetchone()):
            self._rows_left -= 1
            # A corrupt row could not have been shown anyway.
            with suppress(DecodeError):
                message = message_from_row(row)
                if self._is_erasing and isinstance(message.body, Redaction):
                    # Its target may have yet to become the placeholder to drop.
                    self._rows_left = 0
                    break
                encoded = msgpack.encode(message)
                self.written_bytes += len(encoded)
                rows.append((feed_row, message.id.seq, encoded))
                self.discarded.append(message.as_void())
                moved.append(message)
            numbers.append(row[0])
        cursor.close()
        if not numbers:
            return
        self._database.executemany(
            "INSERT INTO withheld VALUES (?, ?, 1, ?, NULL)", rows
        )
        deleted = execute(
            "DELETE FROM entries WHERE n IN (SELECT value FROM json_each(?))"
            " RETURNING conversation, thread",
            (json.dumps(numbers),),
        ).fetchall()
        for message in moved:
            self._drop_placeholder(message)
        self._rebuild_followers({thread for _, thread in deleted if thread})
        # A room that only discarded messages mention must not be listed.
        self._database.executemany(
            "DELETE FROM conversations WHERE id = ?1"
            " AND NOT EXISTS (SELECT 1 FROM entries WHERE conversation = ?1)",
            sorted({(conversation,) for conversation, _ in deleted}),
        )

    def _rebuild_followers(self, threads: set[int]) -> None:
        """Stop people from following threads because of a discarded mention."""
        rows = self._database.execute(
            "SELECT threads.id, name FROM threads"
            " CROSS JOIN conversations ON conversations.id = conversation"
            " WHERE threads.id IN (SELECT value FROM json_each(?))",
            (json.dumps(sorted(threads)),),
        ).fetchall()
        for thread, name in rows:
            if not is_direct(conversation_from_id(name)):
                for statement in REBUILD_FOLLOWERS:
                    self._database.execute(statement, {"thread": thread})

    def _drop_placeholder(self, redaction: ChatMessage) -> None:
        """
        Delete the row of an erased message whose only redaction has been discarded.

        The text cannot return. Nodes that join later have no placeholder for it either,
        because they build that from the redaction.
        """
        if not isinstance(redaction.body, Redaction):
            return
        target = redaction.body.target
        self._database.execute(
            """
            DELETE FROM entries
            WHERE feed IN (SELECT id FROM feeds WHERE author = :author) AND seq = :seq
                AND +order_key = :order_key AND erased AND sender = :sender
                AND NOT EXISTS (
                    SELECT 1 FROM entries
                    WHERE target = :target AND +kind = :kind AND sender = :sender
                )
            """,
            {
                "kind": MessageKind.REDACT.value,
                "author": target.id.author,
                "seq": target.id.seq,
                "order_key": to_signed(target.order_key or 0),
                "sender": redaction.sender,
                "target": pack_reference(target),
            },
        )

    def _set_flag(
        self, feed_row: int, first: int, last: int, *, is_discarded: bool
    ) -> None:
        if self._is_finished:
            return
        # A held reply stops waiting. If it is restored, its parent is looked up again.
        updated = self._database.execute(
            """
            UPDATE withheld SET is_discarded = ?1, parent = NULL
            WHERE rowid IN (
                SELECT rowid FROM withheld INDEXED BY withheld_by_state
                WHERE feed = ?2 AND is_discarded = 1 - ?1 AND seq BETWEEN ?3 AND ?4
                LIMIT ?5
            )
            """,
            (is_discarded, feed_row, first, last, self._rows_left),
        )
        self._rows_left -= updated.rowcount


def read_restricted_devices(database: sqlite3.Connection) -> tuple[AuthorKey, ...]:
    """Return the devices whose messages may be discarded because they left the team."""
    rows = database.execute("SELECT DISTINCT author FROM feeds WHERE is_restricted")
    return tuple(author for (author,) in rows)


def read_names(
    database: sqlite3.Connection, sources: Mapping[AuthorKey, ValidRanges | None]
) -> tuple[StoredName, ...]:
    """
    Return the latest name that each given device has announced for each person.

    ``sources`` maps a removed device to the ranges of its entries that are still valid,
    and only those entries are read. A value of None means that all entries are valid.
    """
    names: list[StoredName] = []
    for device, valid in sources.items():
        latest: dict[object, StoredName] = {}
        for name in _names_by(database, device, valid):
            statement = name.statement
            key = (statement.account, statement.person)
            if valid is not None and statement.number > MAX_FORMER_DEVICE_NUMBER:
                continue
            if key not in latest:
                if statement.account == OWNER or len(latest) < MAX_NAMES_PER_DEVICE:
                    latest[key] = name
            elif statement.supersedes(latest[key].statement):
                latest[key] = name
        names += latest.values()
    return tuple(names)


def read_branch_records(
    database: sqlite3.Connection, request: ApplyRemoval
) -> frozenset[bytes]:
    """
    Return the hashes of the private-room records in a removed device's forks.

    These records are membership changes and key material. Only those that stay valid
    after the removal are included.
    """
    valid = request.valid
    if valid is None or request.is_all_valid:
        return frozenset()
    digests: set[bytes] = set()
    for batch in read_batches_by(database, request.device, "signed != epoch"):
        for record in records_in(batch):
            is_wanted = is_still_valid(valid, batch.feed.entry(record.id.seq))
            if is_wanted and len(digests) < MAX_BRANCH_RECORDS:
                digests.add(digest_of(record))
    return frozenset(digests)


def _names_by(
    database: sqlite3.Connection, device: AuthorKey, valid: ValidRanges | None
) -> Iterator[StoredName]:
    has_name = f"instr(encoded, x'{_NAME_HEADER_END.hex()}')"
    for batch in read_batches_by(database, device, has_name):
        yield from valid_names(batch, valid)
