"""
Store the keys of private rooms, and find the messages that have to be decrypted again.

A room's messages, their keys and the statements about their senders arrive in any
order. ``room_messages`` therefore lists every encrypted message under the tag of its
key. When something arrives that can change how messages decode, the same transaction
marks exactly those messages as *due*. The work thus survives a crash, and its cost does
not depend on the length of the feed.

All functions must be called inside a transaction.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from functools import lru_cache, partial
from typing import NamedTuple

from msgspec import msgpack

from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.decoding import key_id_of
from gossipchat.chat.protocol.core.encryption import KeyId, MessageCipher, RoomKey
from gossipchat.chat.protocol.core.events import (
    NO_GRANT,
    ChangedRoom,
    CheckedRoom,
    FindRoomKeys,
    KeyOwner,
    Reread,
    RoomKeysFound,
    RoomRecord,
    RoomSender,
    StoredBatch,
)
from gossipchat.chat.protocol.core.room_roster import RoomChange, RoomStatement
from gossipchat.chat.protocol.core.shared_items import (
    MAX_ROOM_KEYS_PER_ENTRY,
    SharedRoomKeys,
)
from gossipchat.chat.storage.engine.columns import (
    pack_devices,
    to_signed,
    to_unsigned,
    unpack_devices,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark, set_mark
from gossipchat.chat.storage.log.feeds import read_batch, read_branches, read_tip
from gossipchat.chat.storage.private_rooms.room_records import (
    add_room,
    has_unchecked_rooms,
    is_addressed_to_us,
    number_change,
    read_rooms_checked,
)
from gossipchat.chat.storage.schema.private_rooms import IS_ROOM_KEY
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.chains import (
    Anchor,
    ChainTrace,
    anchors_by_feed,
    trace_chains,
)

MAX_REREAD_MESSAGES = 256
"""Maximum number of messages that are decrypted in one step."""

MAX_REREAD_BYTES = 256 * 1024
"""Total size of the decrypted messages at which a step ends."""

MAX_SCANNED_RECORDS = 2048
"""Maximum number of records that one step of the search for keys to share examines."""

_OF_SENDER = "room = :room AND grant_id = :grant AND author = :author"


class _State(IntEnum):
    """The values of ``room_messages.state``."""

    DECODED = 0
    WAITING = 1
    """The message could not be decoded with what was known at the time."""
    DUE = 2
    """The index ``due_room_messages`` depends on this value."""


class NewBatch(NamedTuple):
    """A batch that has just been stored, with the arrival number of its first entry."""

    stored: StoredBatch
    n: int


class RereadStep(NamedTuple):
    """The outcome of decrypting the next few messages that were due."""

    messages: list[tuple[int, ChatMessage]]
    """The messages, each with the row ID of its feed."""
    ciphers: tuple[MessageCipher, ...]
    has_more: bool
    needed_room: bytes | None


class _RoomNotLoadedError(Exception):
    """A due message belongs to a room that chat has to load first."""

    def __init__(self, room: bytes) -> None:
        self.room = room


class _OpenKey(NamedTuple):
    sender: RoomSender
    owner: KeyOwner
    cipher: MessageCipher


class RoomKeyTables:
    """
    The tables that connect the messages of private rooms with their keys.

    Args:
        database: The writer's connection.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    # --- New batches ------------------------------------------------------------------

    def add(
        self, batches: Sequence[NewBatch], *, is_local: bool
    ) -> tuple[bool, tuple[ChangedRoom, ...]]:
        """
        Index the encrypted messages of new batches, and store the keys that they share.

        The batches and their room records must have been written already.

        Returns:
            Whether any message has become due, and the rooms that chat has to check.
        """
        due_count = self._index_messages(batches) + self._retry_unproven(batches)
        with_keys: list[bytes] = []
        with_changes: list[bytes | None] = []
        for stored, _ in batches:
            for record in stored.records:
                if record.kind != EntryKind.ROOM_KEY:
                    with_changes.append(self._add_change(record, is_local=is_local))
                    continue
                room_key = msgpack.decode(record.body, type=RoomKey)
                due_count += self._retry_waiting(room_key.tag)
                with_keys.append(room_key.room)
            for shared in stored.room_keys:
                new = self._add_secrets(shared)
                # This node could already use the keys that it has sent itself.
                for key_hash in () if is_local else new:
                    due_count += self._apply_secret(shared.room, key_hash)
                    with_keys.append(shared.room)
                    if self._unlock_snapshot(shared.room, key_hash):
                        with_changes.append(shared.room)
        has_only_keys = dict.fromkeys(with_keys, True)
        has_only_keys |= dict.fromkeys(filter(None, with_changes), False)
        return due_count > 0, tuple(self._number_changes(has_only_keys))

    def _add_change(self, record: RoomRecord, *, is_local: bool) -> bytes | None:
        """Return the room whose members a statement or snapshot may affect, if any."""
        if record.kind == EntryKind.ROOM_CHANGE:
            change = try_decode(record.body, RoomChange)
            if change is not None and is_local:
                self._notice_invitation(change)
            return None if change is None else change.room
        snapshot = msgpack.decode(record.body, type=RoomKey)
        room = snapshot.room
        key_hash = snapshot.envelope.sum
        if is_addressed_to_us(snapshot):
            add_room(self._database, room)
            return room
        secret, _ = read_shared_key(self._database, room, key_hash)
        return room if secret and self._unlock_snapshot(room, key_hash) else None

    def _number_changes(self, rooms: dict[bytes, bool]) -> Iterator[ChangedRoom]:
        for id, has_only_keys in rooms.items():
            number = number_change(self._database, id)
            if number is not None:
                yield ChangedRoom(id=id, number=number, has_only_keys=has_only_keys)

    def retry_batch(self, n: int, count: int) -> None:
        """Mark the undecoded messages of a batch that has been repaired as due."""
        self._database.execute(
            f"UPDATE room_messages SET state = {_State.DUE}"
            f" WHERE n BETWEEN ? AND ? AND state = {_State.WAITING}",
            (n, n + count - 1),
        )

    def _index_messages(self, batches: Sequence[NewBatch]) -> int:
        """Add rows to ``room_messages``, and return how many of them are due."""
        is_known: dict[bytes, bool] = {}
        rows = []
        for stored, first_n in batches:
            batch = stored.batch
            decoded = {message.id.seq for message in stored.messages}
            for seq, entry in enumerate(batch.entries(), batch.first):
                key_id = key_id_of(batch, entry)
                if key_id is None:
                    continue
                state = _State.DECODED
                if seq not in decoded:
                    # The key may be on disk, although chat did not have it in memory.
                    if key_id.tag not in is_known:
                        is_known[key_id.tag] = self._is_known_key(key_id.tag)
                    state = _State.DUE if is_known[key_id.tag] else _State.WAITING
                rows.append((first_n + seq - batch.first, key_id.tag, int(state)))
        if rows:
            self._database.executemany(
                "INSERT INTO room_messages VALUES (?, ?, ?)", rows
            )
        return sum(state == _State.DUE for _, _, state in rows)

    def _is_known_key(self, tag: bytes) -> bool:
        """Return whether a key is stored, and chat knows whose it is."""
        query = (
            "SELECT 1 FROM room_records AS record CROSS JOIN room_senders AS sender"
            " USING (room, grant_id) WHERE tag = ? AND sender.author = creator LIMIT 1"
        )
        return bool(fetch_value(self._database, query, tag))

    def _retry_waiting(self, tag: bytes) -> int:
        """Mark the undecoded messages of a key as due, and return their number."""
        if not self._is_known_key(tag):
            return 0  # ``_set_standing`` marks them once the sender is known.
        return self._database.execute(
            f"UPDATE room_messages SET state = {_State.DUE}"
            f" WHERE tag = ? AND state = {_State.WAITING}",
            (tag,),
        ).rowcount

    def _retry_unproven(self, batches: Sequence[NewBatch]) -> int:
        """Mark the former members' messages that the new batches may prove valid."""
        awaiting = self._database.execute(
            "SELECT room, grant_id, author, awaited_seq FROM room_senders"
            " WHERE awaited_seq > 0"
        ).fetchall()
        count = 0
        for room, grant, author, awaited_seq in awaiting:
            of_author = (
                stored.batch
                for stored, _ in batches
                if stored.batch.feed.author == author
            )
            if any(batch.first <= awaited_seq for batch in of_author):
                sender = RoomSender(room=room, grant=grant, author=author)
                self._database.execute(
                    f"UPDATE room_senders SET awaited_seq = 0 WHERE {_OF_SENDER}",
                    sender._asdict(),
                )
                count += self._mark_due(sender, [_State.WAITING])
        return count

    def _mark_due(self, sender: RoomSender, states: Iterable[_State]) -> int:
        return self._database.execute(
            f"""
            UPDATE room_messages SET state = {_State.DUE}
            WHERE state IN ({", ".join(map(str, states))}) AND tag IN (
                SELECT tag FROM room_records WHERE {IS_ROOM_KEY}
                AND room = :room AND grant_id = :grant AND creator = :author
            )
            """,
            sender._asdict(),
        ).rowcount

    # --- Keys that other nodes have shared --------------------------------------------

    def _add_secrets(self, shared: SharedRoomKeys) -> list[bytes]:
        """Store shared keys, and return the hashes of those that have new holders."""
        new = []
        for key_hash, key in shared.by_hash().items():
            known, holders = read_shared_key(self._database, shared.room, key_hash)
            # A second local device that is given a key may have to pass it on too.
            if not known or not shared.holders <= holders:
                new.append(key_hash)
            self._database.execute(
                "INSERT INTO shared_room_keys VALUES (?, ?, ?, ?)"
                " ON CONFLICT DO UPDATE SET holders = excluded.holders",
                (
                    shared.room,
                    key_hash,
                    key,
                    pack_devices(holders | shared.holders),
                ),
            )
        return new

    def _apply_secret(self, room: bytes, key_hash: bytes) -> int:
        """Put a new shared key to use, and return how many messages are now due."""
        rows = self._database.execute(
            "SELECT rowid, tag FROM room_records"
            " WHERE key_hash = ? AND +room = ? AND +tag IS NOT NULL",
            (key_hash, room),
        ).fetchall()
        # Move the record to the end, where ``find_keys`` will come across it again.
        self._database.executemany(
            "UPDATE room_records SET rowid = (SELECT max(rowid) + 1 FROM room_records)"
            " WHERE rowid = ?",
            [(row_id,) for row_id, _ in rows],
        )
        return sum(self._retry_waiting(tag) for _, tag in rows)

    def _unlock_snapshot(self, room: bytes, key_hash: bytes) -> bool:
        """Mark the snapshot that a shared key opens as readable, if there is one."""
        unlocked = self._database.execute(
            "UPDATE room_records SET grant_id = ? WHERE key_hash = ? AND +room = ?"
            f" AND +kind = '{EntryKind.ROOM_SNAPSHOT}' AND grant_id IS NULL",
            (NO_GRANT, key_hash, room),
        )
        if unlocked.rowcount:
            add_room(self._database, room)
        return unlocked.rowcount > 0

    # --- Decrypting stored messages ---------------------------------------------------

    def reread(self, request: Reread) -> RereadStep:
        """Save the results of checking rooms, and decrypt the next due messages."""
        for room in request.checked_rooms:
            self._save_check(room)
        checked = msgpack.encode(request.checked)
        if checked != get_mark(self._database, "rooms"):
            set_mark(self._database, "rooms", checked)
        due = self._database.execute(
            f"SELECT n FROM room_messages WHERE state = {_State.DUE}"
            " ORDER BY n LIMIT ?",
            (MAX_REREAD_MESSAGES + 1,),
        ).fetchall()
        reader = _MessageReader(self, self._database, request)
        messages = []
        states = []
        size = 0
        needed_room = None
        for (n,) in due[:MAX_REREAD_MESSAGES]:
            try:
                found = reader.read(n)
            except _RoomNotLoadedError as exc:
                needed_room = exc.room
                break
            states.append((int(_State.DECODED if found else _State.WAITING), n))
            if found:
                messages.append(found)
                size += found[1].content_size
            if size >= MAX_REREAD_BYTES:
                break
        self._database.executemany(
            "UPDATE room_messages SET state = ? WHERE n = ?", states
        )
        return RereadStep(
            messages=messages,
            ciphers=reader.ciphers,
            has_more=len(states) < len(due),
            needed_room=needed_room,
        )

    def _save_check(self, room: CheckedRoom) -> None:
        summary = None if room.summary is None else msgpack.encode(room.summary)
        self._database.execute(
            "UPDATE private_rooms SET summary = ?1 WHERE id = ?2 AND summary IS NOT ?1",
            (summary, room.id),
        )
        for sender, owner in room.owners.items():
            self._set_standing(sender, owner.digest())
        if not room.has_all_senders:
            return
        query = "SELECT room, grant_id, author FROM room_senders WHERE room = ?"
        for row in self._database.execute(query, (room.id,)).fetchall():
            sender = RoomSender._make(row)
            if sender not in room.owners:
                self._set_standing(sender, digest=b"")

    def _set_standing(self, sender: RoomSender, digest: bytes) -> None:
        changed = self._database.execute(
            "INSERT INTO room_senders VALUES (:room, :grant, :author, :digest, 0)"
            " ON CONFLICT DO UPDATE SET standing = :digest WHERE standing != :digest",
            {**sender._asdict(), "digest": digest},
        )
        if changed.rowcount:
            self._mark_due(sender, [_State.DECODED, _State.WAITING])

    def open_key(self, request: Reread, key_id: KeyId) -> _OpenKey | None:
        """Return a message's key, or None if the key or its owner is unknown."""
        author = key_id.entry.author
        room_key = read_room_key(self._database, key_id)
        if room_key is None:
            return None
        sender = RoomSender(room=room_key.room, grant=room_key.by, author=author)
        if sender.room not in request.owners:
            raise _RoomNotLoadedError(sender.room)
        owner = request.owners[sender.room](sender)
        if owner is None:
            # Without its row, the sender's messages become due when chat next reports
            # a standing, even if that is the same as before.
            self._database.execute(
                f"DELETE FROM room_senders WHERE {_OF_SENDER}", sender._asdict()
            )
            return None
        secret, _ = read_shared_key(
            self._database, room_key.room, room_key.envelope.sum
        )
        secret = secret or request.unwrap(author, room_key)
        if not secret:
            return None
        return _OpenKey(sender, owner, MessageCipher(secret, key_id.entry, room_key))

    # --- Sharing keys -----------------------------------------------------------------

    def find_keys(self, request: FindRoomKeys) -> RoomKeysFound:
        """Collect the next few keys of a room that a recipient needs."""
        progress = self._resume_sharing(request)
        if progress is None:
            return RoomKeysFound(is_finished=True)
        position, backlog_end = progress
        rows = self._database.execute(
            "SELECT rowid, author, epoch, seq, kind, body FROM room_records"
            " WHERE room = ? AND rowid > ? ORDER BY rowid LIMIT ?",
            (request.room, position, MAX_SCANNED_RECORDS),
        )
        keys: list[bytes] = []
        copies = []
        count = 0
        for row_id, author, epoch, seq, kind, body in rows:
            position = row_id
            count += 1
            room_key = try_decode(body, RoomKey)
            is_late = position > backlog_end
            if not room_key or not request.recipient.needs(
                kind, room_key, is_late=is_late
            ):
                continue
            secret = self._unshared_key(request, author, room_key)
            if not secret:
                continue
            keys.append(secret)
            if self._needs_copy(room_key, EntryId(author, to_unsigned(epoch), seq)):
                copies.append(room_key.as_copy(author))
            if len(keys) == MAX_ROOM_KEYS_PER_ENTRY:
                break
        rows.close()
        if count and not keys:
            self._save_position(request, position)
        return RoomKeysFound(
            keys=tuple(keys),
            copies=tuple(copies),
            resume_after=position,
            is_finished=not keys and count < MAX_SCANNED_RECORDS,
        )

    def _notice_invitation(self, change: RoomChange) -> None:
        """
        Begin a transfer if a local record is an invitation with history.

        No transfer begins for an invitation that this node only fetches, as it does
        after a reinstall. It may not have fetched the invitee's removal yet.
        """
        statement = None if change.is_copy else RoomStatement.load(change)
        if statement is not None and statement.terms.shares_history:
            self._begin_sharing(change.room, statement.id)

    def _begin_sharing(self, room: bytes, recipient: bytes) -> None:
        self._database.execute(
            "INSERT OR IGNORE INTO room_sharing VALUES (:room, :recipient, 0,"
            " (SELECT coalesce(max(rowid), 0) FROM room_records WHERE room = :room))",
            {"room": room, "recipient": recipient},
        )

    def _resume_sharing(self, request: FindRoomKeys) -> tuple[int, int] | None:
        """Return a transfer's position and last initial record, if it has begun."""
        if request.recipient.invitation is None:
            self._begin_sharing(request.room, request.recipient.id)
        if request.after is not None:
            self._save_position(request, request.after)
        row: tuple[int, int] | None = self._database.execute(
            "SELECT position, backlog_end FROM room_sharing"
            " WHERE room = ? AND recipient = ?",
            (request.room, request.recipient.id),
        ).fetchone()
        return row

    def _save_position(self, request: FindRoomKeys, position: int) -> None:
        self._database.execute(
            "UPDATE room_sharing SET position = ? WHERE room = ? AND recipient = ?",
            (position, request.room, request.recipient.id),
        )

    def _unshared_key(
        self, request: FindRoomKeys, author: AuthorKey, room_key: RoomKey
    ) -> bytes:
        """Return a key that the sender has and the recipient lacks, or empty bytes."""
        devices = request.recipient.devices
        lacking = devices - room_key.envelope.readers_among(devices)
        secret, holders = read_shared_key(
            self._database, request.room, room_key.envelope.sum
        )
        if lacking <= holders:
            return b""
        if request.recipient.sender in holders:
            return secret
        return request.unwrap(author, room_key)

    def _needs_copy(self, room_key: RoomKey, id: EntryId) -> bool:
        """Return whether retention has deleted a key's entry, but not all messages."""
        is_stored = fetch_value(
            self._database,
            "SELECT 1 FROM feeds CROSS JOIN batches ON feed = feeds.id WHERE author = ?"
            " AND signed = ? AND first BETWEEN ? AND ? AND last >= ?",
            id.author,
            to_signed(id.epoch),
            id.seq - MAX_BATCH_ENTRIES,
            id.seq,
            id.seq,
        )
        query = "SELECT 1 FROM room_messages WHERE tag = ? LIMIT 1"
        return not is_stored and bool(fetch_value(self._database, query, room_key.tag))


def read_room_key(database: sqlite3.Connection, key_id: KeyId) -> RoomKey | None:
    """Return the record that published a key, if it is stored."""
    # Unlike a copy, the original may be addressed to this node.
    body = fetch_value(
        database,
        "SELECT body FROM room_records WHERE tag = ? AND creator = ?"
        " ORDER BY is_copy LIMIT 1",
        key_id.tag,
        key_id.entry.author,
    )
    return try_decode(body or b"", RoomKey)


def read_shared_key(
    database: sqlite3.Connection, room: bytes, key_hash: bytes
) -> tuple[bytes, frozenset[AuthorKey]]:
    """Return a shared key and the devices that were sent it, or empty values."""
    row = database.execute(
        "SELECT key, holders FROM shared_room_keys WHERE room = ? AND key_hash = ?",
        (room, key_hash),
    ).fetchone()
    return (row[0], unpack_devices(row[1])) if row else (b"", frozenset())


def has_due_messages(database: sqlite3.Connection) -> bool:
    """Return whether any message of a private room is waiting for a ``Reread``."""
    query = f"SELECT 1 FROM room_messages WHERE state = {_State.DUE} LIMIT 1"
    return bool(fetch_value(database, query))


def may_become_readable(database: sqlite3.Connection, n: int) -> bool:
    """Return whether work that is in progress may decrypt the entry numbered ``n``."""
    state = fetch_value(database, "SELECT state FROM room_messages WHERE n = ?", n)
    if state == _State.WAITING:
        return has_unchecked_rooms(database, read_rooms_checked(database))
    return bool(state == _State.DUE)


class _MessageReader:
    """Decrypt the messages of one step, reading each batch and key only once."""

    def __init__(
        self, tables: RoomKeyTables, database: sqlite3.Connection, request: Reread
    ) -> None:
        self._tables = tables
        self._database = database
        self._request = request
        self._keys: dict[KeyId, _OpenKey | None] = {}
        self._read_batch = lru_cache(maxsize=1)(partial(read_batch, database))
        self._traces: dict[tuple[FeedId, tuple[Anchor, ...]], ChainTrace] = {}

    @property
    def ciphers(self) -> tuple[MessageCipher, ...]:
        """The keys that have been opened."""
        return tuple(key.cipher for key in self._keys.values() if key is not None)

    def read(self, n: int) -> tuple[int, ChatMessage] | None:
        """Return the message with an arrival number, and the row ID of its feed."""
        first_n, feed_row = self._database.execute(
            "SELECT n, feed FROM batches WHERE n <= ? ORDER BY n DESC LIMIT 1", (n,)
        ).fetchone()
        batch = self._read_batch(first_n)
        if batch is None or n - first_n >= batch.count:
            return None
        key_id = key_id_of(batch, batch.entries()[n - first_n])
        if key_id is None:
            return None
        if key_id not in self._keys:
            self._keys[key_id] = self._tables.open_key(self._request, key_id)
        key = self._keys[key_id]
        if key is None:
            return None
        id = batch.feed.entry(batch.first + n - first_n)
        standing = key.owner.standing
        is_valid = self._is_within(standing.cutoff_of(batch.signed), key, batch, id)
        message = self._request.read(key.owner, key.cipher, batch, id.seq, is_valid)
        if message is None:
            return None
        if standing.demotion is not None and message != message.without_authority():
            anchors = anchors_by_feed(id.author, standing.demotion.get(id.author, ()))
            was_admin = self._is_within(anchors.get(batch.signed, ()), key, batch, id)
            if was_admin is False:
                message = message.without_authority()
            elif was_admin is None:
                return None
        return feed_row, message

    def _is_within(
        self,
        cutoff: tuple[Anchor, ...] | None,
        key: _OpenKey,
        batch: Batch,
        id: EntryId,
    ) -> bool | None:
        """Return whether a cutoff covers an entry, or None if that is not known yet."""
        if cutoff is None:
            return True
        if not cutoff or id.seq > cutoff[0].seq:
            return False
        if (batch.signed, cutoff) not in self._traces:
            self._traces[batch.signed, cutoff] = trace_chains(
                cutoff,
                read_branches(self._database, batch.signed),
                partial(read_tip, self._database),
            )
        verdict = self._traces[batch.signed, cutoff].verdict(id)
        if verdict is None:
            self._database.execute(
                "UPDATE room_senders SET awaited_seq = max(awaited_seq, :seq)"
                f" WHERE {_OF_SENDER}",
                {**key.sender._asdict(), "seq": cutoff[0].seq},
            )
        return verdict
