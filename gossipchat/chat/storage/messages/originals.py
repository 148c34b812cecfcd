"""
Compare stored messages with the entries that their authors signed.

Verifying and decrypting an entry costs many times as much as reading its row, so it is
done once, and the row's checksum remembers the result. Only a row whose checksum is
wrong, or that an earlier release wrote without one, is compared again.
"""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import Void
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.decoding import (
    Senders,
    build_direct_message,
    build_message,
    decode_payload,
)
from gossipchat.chat.protocol.core.deletions import without_content
from gossipchat.chat.protocol.core.encryption import (
    DIRECT_CONTEXT,
    Envelope,
    KeyId,
    MessageCipher,
    key_id_in,
    open_with_key,
)
from gossipchat.chat.protocol.core.local_devices import LocalDevices
from gossipchat.chat.protocol.core.shared_items import message_key_name
from gossipchat.chat.room_names import room_name
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.log.batch_rows import (
    SELECT_BATCHES,
    BatchRow,
    describe_corruption,
    parse_batch,
)
from gossipchat.chat.storage.messages.rows import as_damaged
from gossipchat.chat.storage.private_rooms.room_keys import (
    read_room_key,
    read_shared_key,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.replication.events import CorruptionFound


class Keys(NamedTuple):
    """What decoding an entry needs from chat. Both parts are thread-safe."""

    senders: Senders
    devices: LocalDevices


class Originals:
    """
    Find the signed form of messages. Use an instance for only one query or step.

    Args:
        database: The connection to read from.
        keys: None until chat has started, and no entry can be decoded until then.
        on_corruption: Called for each corrupt batch, so that it is fetched again.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        keys: Keys | None,
        on_corruption: Callable[[CorruptionFound], None] = lambda _: None,
    ) -> None:
        self._database = database
        self._keys = keys
        self._on_corruption = on_corruption
        self._last_row: BatchRow | None = None
        self._last_batch: Batch | None = None
        self._ciphers: dict[KeyId, tuple[Room, MessageCipher] | None] = {}

    def restore(self, stored: ChatMessage) -> ChatMessage | None:
        """
        Return a message with the content, sender and time that its author signed.

        The result is marked as damaged if its batch is corrupt. It is None if there is
        nothing to compare with, because this node can no longer decode the entry.

        Raises:
            DecodeError: The message has the wrong ID, position or conversation. Other
                tables refer to those, so only a new database can repair them.
        """
        if isinstance(stored.body, Void):
            return stored  # The entry has content, which must not be shown.
        batch = self._batch_with(stored.id)
        if batch is None:
            return as_damaged(stored)
        entry = batch.entries()[stored.id.seq - batch.first]
        if (batch.feed.author, entry.order_key) != (stored.id.author, stored.order_key):
            raise DecodeError("entries.seq", stored.id.seq, "that of its signed entry")
        if entry.is_erased:
            return replace(without_content(stored), is_damaged=False)
        signed = self._keys and self._decode(self._keys, batch, stored.id, entry)
        if not signed:
            return None
        if signed.conversation != stored.conversation:
            raise DecodeError("entries.conversation", stored.n, "the signed one")
        # Whether a time was plausible depended on how the message arrived.
        timed = stored
        if stored.sender_ms != entry.wall_ms:
            timed = signed.with_displayed_time(stored.arrived_ms)
        return replace(
            stored,
            sender=signed.sender,
            body=signed.body,
            formatting=signed.formatting,
            wall_ms=timed.wall_ms,
            claimed_ms=timed.claimed_ms,
            waited_ms=signed.waited_ms,
            redacted=False,
            is_damaged=False,
        )

    def _batch_with(self, id: EntryId) -> Batch | None:
        """Return the batch that contains an entry, or None if it is corrupt."""
        columns = self._database.execute(
            f"{SELECT_BATCHES} WHERE author = ? AND epoch = ? AND first <= ?"
            " ORDER BY first DESC LIMIT 1",
            (id.author, to_signed(id.epoch), id.seq),
        ).fetchone()
        row = BatchRow._make(columns) if columns else None
        if row is None or row.last < id.seq:
            raise DecodeError("entries.seq", id.seq, "that of a stored entry")
        if row != self._last_row:
            self._last_batch = parse_batch(row)
            self._last_row = row
            if self._last_batch is None:
                self._on_corruption(describe_corruption(self._database, id.feed, row))
        return self._last_batch

    def _decode(
        self, keys: Keys, batch: Batch, id: EntryId, entry: Entry
    ) -> ChatMessage | None:
        if entry.kind == EntryKind.DIRECT_MESSAGE:
            plaintext = keys.devices.decrypt(id.author, entry.body)
            plaintext = plaintext or self._open_with_shared_key(batch, id, entry)
            return build_direct_message(id, entry, plaintext, keys.senders)
        room: Room | None = None
        plaintext = entry.body
        if entry.kind == EntryKind.ROOM_MESSAGE:
            key_id = key_id_in(entry.body, batch.signed)
            if key_id not in self._ciphers:
                self._ciphers[key_id] = self._open_room_key(keys, key_id)
            opened = self._ciphers[key_id]
            if opened is None:
                return None
            room, cipher = opened
            plaintext = cipher.decrypt(entry.body)
        payload = decode_payload(plaintext)
        if payload is None:
            return None
        with suppress(UsageError):
            room = room or PublicRoom(room_name(payload.room))
        sender = keys.senders.sender_of(id.author, payload.account, payload.person)
        if room is None or sender is None:
            return None
        return build_message(
            id, entry, payload, conversation=room, sender=sender, senders=keys.senders
        )

    def _open_with_shared_key(self, batch: Batch, id: EntryId, entry: Entry) -> bytes:
        """Decrypt a direct message with a key from another of a person's devices."""
        envelope = try_decode(entry.body, Envelope)
        if envelope is None:
            return b""
        name = message_key_name(batch.signed.entry(id.seq), envelope.sum)
        query = "SELECT key FROM message_keys WHERE name = ?"
        key = fetch_value(self._database, query, name) or b""
        return open_with_key(DIRECT_CONTEXT, id.author, envelope, key)

    def _open_room_key(
        self, keys: Keys, key_id: KeyId
    ) -> tuple[Room, MessageCipher] | None:
        published = read_room_key(self._database, key_id)
        if published is None:
            return None
        key, _ = read_shared_key(self._database, published.room, published.envelope.sum)
        key = key or keys.devices.unwrap_room_key(key_id.entry.author, published)
        name = fetch_value(
            self._database,
            "SELECT json_extract(fact, '$.name') FROM facts"
            " WHERE kind = 'room' AND key = ?",
            published.room,
        )
        if not key or not name:
            return None
        return PrivateRoom(name), MessageCipher(key, key_id.entry, published)
