"""
Store the keys and preferences that one person's devices send to each other.

The devices of a local person share these items in encrypted log entries, called
*handovers*, so that each device can read the person's direct messages. This module also
finds the messages for which another device still needs the key.

``gossipchat.chat.protocol.devices.handovers`` decides what to share and when. The
functions that write must be called inside a transaction.
"""

import json
import sqlite3
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from hashlib import sha256

from msgspec import msgpack

from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.encryption import Envelope
from gossipchat.chat.protocol.core.events import (
    FindUnsharedKeys,
    OpenMessages,
    StoredBatch,
    UnsharedKeysFound,
)
from gossipchat.chat.protocol.core.shared_items import (
    MAX_ITEMS,
    MAX_ITEMS_PER_ENTRY,
    HeldItem,
    ItemKind,
    SharedItem,
    message_id_in,
    message_key_item,
    message_key_name,
    page_in,
)
from gossipchat.chat.storage.engine.columns import (
    pack_devices,
    to_signed,
    unpack_devices,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.log.feeds import read_batch
from gossipchat.chat.storage.reading.read_sets import merge_page
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch

MAX_SCANNED_ROWS = 50_000
"""Maximum range of arrival numbers that is scanned in one step of the search for direct
messages that another of a person's devices cannot decrypt."""

MAX_OPENED_MESSAGES = 64
"""Maximum number of direct messages that are decrypted in one step. The messages of a
step are all delivered in one reactor turn."""

MAX_STEP_BYTES = 256 * 1024
"""Total size of the processed messages at which a step ends."""


_CONTAINS_ENTRY = (
    f"first BETWEEN :seq - {MAX_BATCH_ENTRIES - 1} AND :seq AND last >= :seq"
)


class SharedItemTables:
    """
    Store the keys and preferences that are shared among a person's devices.

    Keys of direct messages are in the ``message_keys`` table, and the other items are
    in ``shared_items``, except for choices, which the node keeps in a file, and the
    pages of read sets.

    Args:
        database: The writer's connection.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        # Most nodes never store a message key. This flag saves them a query for each
        # batch.
        self._may_have_keys = bool(
            fetch_value(database, "SELECT 1 FROM message_keys LIMIT 1")
        )

    def add(self, stored: StoredBatch, n: int, *, is_local: bool) -> bool:
        """
        Store the keys and preferences that a batch shares among a person's devices.

        ``n`` is the arrival number of the batch's first entry.

        Returns:
            Whether a stored direct message may have become decryptable.
        """
        has_new_keys = False
        for held in stored.shared:
            if held.item.kind is ItemKind.MESSAGE_KEY:
                self._add_message_key(held, n, is_due=not is_local)
                has_new_keys = not is_local
            elif held.item.kind in MAX_ITEMS:
                self._add_item(stored.account, held)
            elif page := page_in(held.item):
                merge_page(self._database, page, held.holders)
        for kind in {held.item.kind for held in stored.shared} & MAX_ITEMS.keys():
            self._database.execute(
                "DELETE FROM shared_items WHERE rowid IN ("
                "SELECT rowid FROM shared_items WHERE account = ? AND kind = ?"
                " ORDER BY rowid DESC LIMIT -1 OFFSET ?)",
                (stored.account, kind.value, MAX_ITEMS[kind]),
            )
        if self._may_have_keys and not is_local:
            has_new_keys |= self._mark_keys_due(stored.batch)
        return has_new_keys

    def _add_item(self, account: AccountId, arrived: HeldItem) -> None:
        key = (account, arrived.item.kind.value, arrived.item.name)
        row = self._database.execute(
            "SELECT item, holders FROM shared_items"
            " WHERE account = ? AND kind = ? AND name = ?",
            key,
        ).fetchone()
        known = _held_item(*row) if row else None
        merged = arrived.merge(known)
        if merged != known:
            self._database.execute(
                "REPLACE INTO shared_items VALUES (?, ?, ?, ?, ?)",
                (*key, msgpack.encode(merged.item), pack_devices(merged.holders)),
            )

    def _add_message_key(self, arrived: HeldItem, n: int, *, is_due: bool) -> None:
        self._may_have_keys = True
        item = arrived.item
        _, holders = self._message_key(item.name)
        self._database.execute(
            "INSERT INTO message_keys VALUES (:name, :n, :is_due, :key, :holders)"
            " ON CONFLICT DO UPDATE SET batch = :n, holders = :holders,"
            " is_due = max(is_due, :is_due AND :is_new_holder)",
            {
                "name": item.name,
                "n": n,
                "is_due": int(is_due),
                "is_new_holder": not arrived.holders <= holders,
                "key": item.value,
                "holders": pack_devices(holders | arrived.holders),
            },
        )

    def _message_key(self, name: bytes) -> tuple[bytes, frozenset[AuthorKey]]:
        """Return a stored message key and the devices that have it, or empty values."""
        row = self._database.execute(
            "SELECT key, holders FROM message_keys WHERE name = ?", (name,)
        ).fetchone()
        return (row[0], unpack_devices(row[1])) if row else (b"", frozenset())

    def _mark_keys_due(self, batch: Batch) -> bool:
        """
        Queue a batch's direct messages for decryption if their keys are stored already.

        Another of a person's devices can send a message's key before the message
        itself arrives. The result is whether any such key was found.
        """
        if all(entry.kind != EntryKind.DIRECT_MESSAGE for entry in batch.entries()):
            return False
        lowest = message_key_name(batch.signed.entry(batch.first), b"")
        highest = message_key_name(batch.signed.entry(batch.last), b"\xff" * 32)
        updated = self._database.execute(
            "UPDATE message_keys SET is_due = 1 WHERE name BETWEEN ? AND ?",
            (lowest, highest),
        )
        return updated.rowcount > 0

    # --- Sending keys -----------------------------------------------------------------

    def find_unshared(
        self, request: FindUnsharedKeys, last_n: int
    ) -> UnsharedKeysFound:
        """
        Collect the next few direct-message keys that a person's other devices lack.

        The search ends at arrival number ``last_n``.
        """
        after = self._scan_start(request)
        # A restore or a repair leaves a huge gap in the arrival numbers.
        query = "SELECT min(n) - 1 FROM entries WHERE n > ?"
        gap_end = fetch_value(self._database, query, after)
        end = last_n if gap_end is None else min(gap_end + MAX_SCANNED_ROWS, last_n)
        rows = self._database.execute(
            """
            SELECT n, feed, seq FROM entries
            WHERE n > :after AND n <= :end AND NOT erased AND +conversation IN (
                SELECT id FROM conversations
                WHERE :person IN (first_person, second_person)
            ) ORDER BY n LIMIT :limit
            """,
            {
                "after": after,
                "end": end,
                "person": request.person,
                "limit": MAX_ITEMS_PER_ENTRY,
            },
        ).fetchall()
        if len(rows) == MAX_ITEMS_PER_ENTRY:
            end = rows[-1][0]
        load = lru_cache(maxsize=1)(partial(read_batch, self._database))
        items: list[SharedItem] = []
        for _, feed_row, seq in rows:
            batch_n = fetch_value(
                self._database,
                "SELECT n FROM batches WHERE feed = ? AND first <= ?"
                " ORDER BY first DESC LIMIT 1",
                feed_row,
                seq,
            )
            batch = load(batch_n)
            if batch is not None and batch.first <= seq <= batch.last:
                items += self._unshared_key(request, batch, seq)
        return UnsharedKeysFound(
            account=request.account,
            devices=request.devices,
            items=tuple(items),
            resume_after=end,
            is_finished=end >= last_n,
        )

    def _scan_start(self, request: FindUnsharedKeys) -> int:
        """
        Return the arrival number after which to look for message keys to share.

        If the request has a position, that position is saved and returned. Otherwise
        the search resumes at the saved position, or starts over if a person's devices
        have changed.
        """
        devices = sha256(pack_devices(request.devices)).digest()
        shared_with, shared_up_to = scan_marks(request.account)
        if request.after is not None:
            set_mark(self._database, shared_with, devices)
            set_mark(self._database, shared_up_to, request.after)
            return request.after
        if get_mark(self._database, shared_with) != devices:
            return 0
        position: int = get_mark(self._database, shared_up_to)
        return position

    def _unshared_key(
        self, request: FindUnsharedKeys, batch: Batch, seq: int
    ) -> Iterator[SharedItem]:
        envelope = try_decode(batch.entries()[seq - batch.first].body, Envelope)
        if envelope is None:
            return
        lacking = request.devices - envelope.readers_among(request.devices)
        if not lacking:
            return
        signed_id = batch.signed.entry(seq)
        key, holders = self._message_key(message_key_name(signed_id, envelope.sum))
        if lacking.difference(holders):
            key = key or request.key_of(signed_id.author, envelope)
            if key:
                yield message_key_item(signed_id, key)

    # --- Applying keys ----------------------------------------------------------------

    def open_due(
        self, request: OpenMessages
    ) -> tuple[list[tuple[int, ChatMessage]], bool]:
        """
        Decrypt the next few direct messages for which a linked device sent the key.

        The caller stores the messages. If a key's message has not arrived yet, the key
        is tried again when it does. The result is a list of the messages, each with the
        row ID of its feed, and whether more keys are waiting.
        """
        due = self._database.execute(
            "SELECT rowid, name, key FROM message_keys INDEXED BY due_message_keys"
            " WHERE is_due ORDER BY is_due, rowid LIMIT ?",
            (MAX_OPENED_MESSAGES,),
        ).fetchall()
        load = lru_cache(maxsize=1)(partial(read_batch, self._database))
        opened = []
        finished = []
        size = 0
        for rowid, name, key in due:
            if size >= MAX_STEP_BYTES:
                break
            finished.append(rowid)
            id = message_id_in(name)
            for batch_n, feed_row in self._batches_without_row(id):
                batch = load(batch_n)
                message = batch and request.read(batch, id.seq, key)
                if message:
                    opened.append((feed_row, message))
                    size += message.content_size
        self._database.execute(
            "UPDATE message_keys SET is_due = 0"
            " WHERE rowid IN (SELECT value FROM json_each(?))",
            (json.dumps(finished),),
        )
        has_more = len(finished) < len(due) or len(due) == MAX_OPENED_MESSAGES
        return opened, has_more

    def _batches_without_row(self, signed_id: EntryId) -> Sequence[tuple[int, int]]:
        """
        Find the stored batches that contain an entry but have no message row for it.

        There can be several if the entry's feed has forked. Each result is the arrival
        number of a batch and the row ID of its feed.
        """
        return self._database.execute(
            f"""
            SELECT n, feed FROM feeds CROSS JOIN batches ON feed = feeds.id
            WHERE author = :author AND signed = :epoch AND {_CONTAINS_ENTRY}
            AND NOT EXISTS (SELECT 1 FROM entries WHERE feed = feeds.id AND seq = :seq)
            """,
            {
                "author": signed_id.author,
                "epoch": to_signed(signed_id.epoch),
                "seq": signed_id.seq,
            },
        ).fetchall()


def scan_marks(account: AccountId) -> tuple[str, str]:
    """Return the marks that say to which devices, and how far, keys have been sent."""
    return f"shared_with{account}", f"shared_up_to{account}"


def read_shared_items(database: sqlite3.Connection) -> dict[AccountId, list[HeldItem]]:
    """Return each local device's deletion secrets and completions, oldest first."""
    rows = database.execute(
        "SELECT account, item, holders FROM shared_items WHERE kind IN (?, ?)"
        " ORDER BY +rowid",
        (ItemKind.DELETION_SECRET.value, ItemKind.COMPLETION.value),
    )
    items: dict[AccountId, list[HeldItem]] = {}
    for account, item, holders in rows.fetchall():
        if (held := _held_item(item, holders)) is not None:
            items.setdefault(account, []).append(held)
    return items


def _held_item(encoded: bytes, holders: bytes) -> HeldItem | None:
    item = try_decode(encoded, SharedItem)
    return None if item is None else HeldItem(item, unpack_devices(holders))
