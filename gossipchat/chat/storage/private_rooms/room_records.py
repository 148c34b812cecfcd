"""
Store the records of private rooms, and look them up by the grant that authorizes them.

``room_records`` has the statements, keys and snapshots of all rooms. ``private_rooms``
has a row for each room for which this node has been sent a snapshot, with the room's
summary and the number of its latest change. See ``protocol.private_rooms.tracker``.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterator
from hashlib import sha256
from typing import Any
from zlib import crc32

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, StorageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.room_view import InvitedTopic, PrivateRoomSummary
from gossipchat.chat.model.rules import Rule, RuleKey, RuleValue
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.core.events import (
    NO_GRANT,
    UNKNOWN_GRANT,
    ChangedRoom,
    RoomRecord,
    RoomsChecked,
    RoomSource,
    StoredRecord,
)
from gossipchat.chat.protocol.core.room_roster import RoomChange, RoomStatement
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.schema.private_rooms import AFFECTS_MEMBERS, IS_ROOM_KEY
from gossipchat.chat.team.roster.statements import (
    UnreadableStatementError,
    statement_signer,
)

PAGE_RECORDS = 32
"""Number of records that one query reads."""

MAX_COPIES = 64
"""Maximum number of records that are read when a statement is looked up by its ID."""

MAX_FOUNDED_ROOMS = 4096
"""Maximum number of a device's rooms that are counted before it is removed."""

_NEXT_CHANGE = "(SELECT coalesce(max(changed), 0) + 1 FROM private_rooms)"

_UNDER_GRANT = """room_records INDEXED BY current_records
    WHERE room = ? AND kind = ? AND grant_id = ? AND NOT is_replaced"""

_RECORD_COLUMNS = """rowid, author, epoch, seq, kind, body, (
    SELECT key FROM shared_room_keys
    WHERE room = room_records.room AND key_hash = room_records.key_hash
)"""

MAX_JOINED_ROOMS = 10_000
"""Maximum number of a person's public rooms that are listed. A malicious member can add
someone to any number of rooms."""

_CURRENT_RULES = "actions WHERE is_current AND rule = ? AND subject = ?"


class RoomRecords(RoomSource):
    """
    The queries with which chat loads a room.

    Each one uses an index and ends its read transaction before it returns.

    Args:
        database: A connection that only chat's thread uses.
        to_error: Converts the exception of a failed query.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        to_error: Callable[[Exception], StorageError] = lambda exc: StorageError(
            str(exc)
        ),
    ) -> None:
        self._database = database
        self._to_error = to_error

    def rule_value(self, key: RuleKey) -> RuleValue | None:
        """Return a rule's current value, or None if it has never been changed."""
        query = f"SELECT change, is_set FROM {_CURRENT_RULES} AND room = ?"
        rows = self._query(query, key.rule.value, key.subject, key.room.id)
        return RuleValue(change=rows[0][0], is_set=bool(rows[0][1])) if rows else None

    def rooms_joined_by(self, person: PersonId) -> list[RoomName]:
        """Return the public rooms whose ``MEMBER`` rule is set for a person."""
        query = f"SELECT room FROM {_CURRENT_RULES} AND is_set LIMIT {MAX_JOINED_ROOMS}"
        return [room for (room,) in self._query(query, Rule.MEMBER.value, person)]

    def next_change(self, after: int) -> ChangedRoom | None:
        """Return the room whose latest change is the first with a higher number."""
        rows = self._query(
            "SELECT id, changed FROM private_rooms WHERE changed > ?"
            " ORDER BY changed LIMIT 1",
            after,
        )
        return ChangedRoom(id=rows[0][0], number=rows[0][1]) if rows else None

    def creators(
        self, room: bytes, kind: str, grant: bytes, among: Collection[AuthorKey] | None
    ) -> list[AuthorKey]:
        """Return the devices that have made records under a grant, oldest first."""
        query = f"SELECT min(rowid), creator FROM {_UNDER_GRANT}"
        if among is not None:
            if not among:
                return []  # SQLite cannot plan an empty list with a partial index.
            query += f" AND creator IN ({', '.join('?' * len(among))})"
        # Most results are empty, and ORDER BY would set up a sorter even for those.
        query += " GROUP BY creator"
        rows = self._query(query, room, kind, grant, *among or ())
        return [creator for _, creator in sorted(rows)]

    def records(
        self, room: bytes, kind: str, grant: bytes, creator: AuthorKey, after: int = 0
    ) -> Iterator[StoredRecord]:
        """Yield a device's records under a grant that arrived after a position."""
        query = (
            f"SELECT {_RECORD_COLUMNS} FROM {_UNDER_GRANT} AND creator = ?"
            f" AND rowid > ? ORDER BY rowid LIMIT {PAGE_RECORDS}"
        )
        position = after
        while True:
            rows = self._query(query, room, kind, grant, creator, position)
            yield from map(_to_record, rows)
            if len(rows) < PAGE_RECORDS:
                return
            position = rows[-1][0]

    def key_grants(self, room: bytes, creator: AuthorKey, limit: int) -> list[bytes]:
        """Return the IDs of up to ``limit`` grants that a device's keys refer to."""
        query = (
            "SELECT DISTINCT grant_id FROM room_records INDEXED BY keys_by_sender"
            f" WHERE {IS_ROOM_KEY} AND room = ? AND creator = ?"
            " ORDER BY grant_id LIMIT ?"
        )
        return [row[0] for row in self._query(query, room, creator, limit)]

    def statement_records(self, room: bytes, id: bytes) -> list[StoredRecord]:
        """Return the records that carry a statement, in order of arrival."""
        rows = self._query(
            f"SELECT {_RECORD_COLUMNS} FROM room_records WHERE key_hash = ?"
            f" AND +room = ? AND +kind = '{EntryKind.ROOM_CHANGE}'"
            f" ORDER BY rowid LIMIT {MAX_COPIES}",
            id,
            room,
        )
        return list(map(_to_record, rows))

    def rooms_founded_by(self, device: AuthorKey) -> list[bytes]:
        """Return the IDs of the rooms that were created on a device."""
        # A statement contains its signer's key, so ``instr`` skips others' copies.
        query = (
            "SELECT DISTINCT room FROM room_records INDEXED BY changes_by_author"
            f" WHERE author = ?1 AND {AFFECTS_MEMBERS} AND grant_id = ?2"
            f" AND kind = '{EntryKind.ROOM_CHANGE}' AND instr(body, ?1)"
            f" LIMIT {MAX_FOUNDED_ROOMS}"
        )
        return [row[0] for row in self._query(query, device, NO_GRANT)]

    def has_changes_by(self, device: AuthorKey) -> bool:
        """Return whether a device has published statements or snapshots for us."""
        query = (
            "SELECT 1 FROM room_records CROSS JOIN private_rooms ON id = room"
            f" WHERE author = ? AND {AFFECTS_MEMBERS} LIMIT 1"
        )
        return bool(self._query(query, device))

    def _query(self, query: str, *parameters: object) -> list[Any]:
        try:
            return self._database.execute(query, parameters).fetchall()
        except sqlite3.Error as exc:
            raise self._to_error(exc) from exc


def read_summaries(database: sqlite3.Connection) -> tuple[PrivateRoomSummary, ...]:
    """
    Return the summaries of the readable rooms, oldest first.

    A topic without the right checksum is left out. Its room then counts as changed, so
    that chat decrypts the topic again.
    """
    rows = database.execute(
        "SELECT summary FROM private_rooms INDEXED BY readable_rooms"
        " WHERE summary IS NOT NULL ORDER BY rowid"
    )
    summaries = []
    for (encoded,) in rows.fetchall():
        summary = msgpack.decode(encoded, type=PrivateRoomSummary)
        topic = summary.invited_topic
        if topic.checksum != crc32(topic.text.encode()):
            summary = replace(summary, invited_topic=InvitedTopic())
            number_change(database, summary.id)
        summaries.append(summary)
    return tuple(summaries)


def read_rooms_checked(database: sqlite3.Connection) -> RoomsChecked:
    """Return how far chat had checked the rooms."""
    encoded = get_mark(database, "rooms")
    return msgpack.decode(encoded, type=RoomsChecked) if encoded else RoomsChecked()


def has_unchecked_rooms(database: sqlite3.Connection, checked: RoomsChecked) -> bool:
    """Return whether any room has changed since chat last checked it."""
    query = "SELECT 1 FROM private_rooms WHERE changed > ? LIMIT 1"
    return bool(fetch_value(database, query, checked.position))


def read_room_records(database: sqlite3.Connection) -> Iterator[RoomRecord]:
    """Yield the records of all private rooms in order of arrival."""
    query = f"SELECT {_RECORD_COLUMNS} FROM room_records ORDER BY rowid"
    return (_to_record(row).record for row in database.execute(query))


def add_room(database: sqlite3.Connection, id: bytes) -> None:
    """Begin to number the changes to a room, because this node may be a member."""
    database.execute(
        f"INSERT OR IGNORE INTO private_rooms (id, changed) VALUES (?, {_NEXT_CHANGE})",
        (id,),
    )


def number_change(database: sqlite3.Connection, id: bytes) -> int | None:
    """Record a change to a room and return its number, unless the room is not ours."""
    query = (
        f"UPDATE private_rooms SET changed = {_NEXT_CHANGE} WHERE id = ?"
        " RETURNING changed"
    )
    rows = database.execute(query, (id,)).fetchall()
    return rows[0][0] if rows else None


def write_record(database: sqlite3.Connection, record: RoomRecord) -> None:
    """Store a record, unless it is malformed or its statement's signature is wrong."""
    if record.kind == EntryKind.ROOM_CHANGE:
        _write_statement(database, record)
        return
    room_key = try_decode(record.body, RoomKey)
    if room_key is None:
        return
    if record.kind == EntryKind.ROOM_KEY:
        _write_key(database, record, room_key)
        return
    _insert(
        database,
        record,
        room=room_key.room,
        grant=NO_GRANT if is_addressed_to_us(room_key) else None,
        creator=record.id.author,
        key_hash=room_key.envelope.sum,
    )


def is_addressed_to_us(snapshot: RoomKey) -> bool:
    """Return whether this node can decrypt a stored snapshot without a shared key."""
    # Chat strips the other readers' keys from a record before it is stored.
    return any(snapshot.envelope.sealed.values())


def _write_statement(database: sqlite3.Connection, record: RoomRecord) -> None:
    change = try_decode(record.body, RoomChange)
    if change is None:
        return
    try:
        statement = RoomStatement.verify(change)
    except UnreadableStatementError:
        _write_unreadable_statement(database, record, change)
        return
    except DecodeError:
        return
    publisher = record.id.author
    signer = statement.signed.signer
    authority = statement.grant.authority
    _insert(
        database,
        record,
        room=change.room,
        grant=authority or NO_GRANT,
        # Anyone can invent signers, and no grant says which ones may found a room.
        creator=signer if authority else publisher,
        key_hash=statement.id,
        # Only an author's latest copy is stored. An original is stored under its entry
        # ID, which decides whether it still counts after its author's removal.
        identity=statement.id if change.is_copy or signer != publisher else None,
    )


def _write_unreadable_statement(
    database: sqlite3.Connection, record: RoomRecord, change: RoomChange
) -> None:
    """Store a statement that may be a removal, so that chat stops encrypting."""
    signer = statement_signer(change.statement)
    digest = sha256(change.statement).digest()
    _insert(
        database,
        record,
        room=change.room,
        grant=UNKNOWN_GRANT,
        creator=signer,
        key_hash=digest,
        identity=digest if change.is_copy or signer != record.id.author else None,
    )


def _write_key(
    database: sqlite3.Connection, record: RoomRecord, room_key: RoomKey
) -> None:
    creator = room_key.creator(record.id.author)
    is_copy = room_key.copy_of is not None
    query = "SELECT 1 FROM room_records WHERE tag = ? AND creator = ? LIMIT 1"
    if is_copy and fetch_value(database, query, room_key.tag, creator):
        return
    # A copy must not replace an original, which shows that its creator has joined.
    database.execute(
        f"UPDATE room_records SET is_replaced = 1 WHERE {IS_ROOM_KEY} AND room = ?"
        " AND grant_id = ? AND creator = ? AND is_replaced = 0 AND is_copy >= ?",
        (room_key.room, room_key.by, creator, is_copy),
    )
    _insert(
        database,
        record,
        room=room_key.room,
        grant=room_key.by,
        creator=creator,
        key_hash=room_key.envelope.sum,
        tag=room_key.tag,
        is_copy=is_copy,
    )


def _insert(
    database: sqlite3.Connection,
    record: RoomRecord,
    *,
    room: bytes,
    grant: bytes | None,
    creator: AuthorKey,
    key_hash: bytes,
    tag: bytes | None = None,
    is_copy: bool = False,
    identity: bytes | None = None,
) -> None:
    """Insert a record, or replace its author's record with the same ``identity``."""
    author, epoch, seq = record.id
    if identity is None:
        identity = f"{record.id} {record.kind} ".encode() + record.body
    database.execute(
        """
        INSERT INTO room_records
            (hash, author, epoch, seq, kind, room, grant_id, key_hash, tag, creator,
            is_copy, body)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)
        ON CONFLICT DO UPDATE SET epoch = ?3, seq = ?4, is_replaced = 0
        """,
        (
            sha256(author + identity).digest(),
            author,
            to_signed(epoch),
            seq,
            record.kind,
            room,
            grant,
            key_hash,
            tag,
            creator,
            is_copy,
            record.body,
        ),
    )


def _to_record(row: Any) -> StoredRecord:
    position, author, epoch, seq, kind, body, secret = row
    entry_id = EntryId(author=author, epoch=to_unsigned(epoch), seq=seq)
    record = RoomRecord(id=entry_id, kind=kind, body=body)
    return StoredRecord(position=position, record=record, secret=secret or b"")
