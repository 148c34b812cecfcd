"""Read the records of private rooms, in amounts that fit in memory."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing

from gossipchat.chat.entries import EntryKind
from gossipchat.chat.events import (
    KeysLoaded,
    LoadKeys,
    LoadRoom,
    RoomLoaded,
    RoomRecord,
    StoredRoom,
)
from gossipchat.chat.known_room import RECORD_OVERHEAD_BYTES
from gossipchat.memory import KIB, MIB
from gossipchat.store.database import to_signed, to_unsigned
from gossipchat.types import AuthorKey, EntryId

PAGE_BYTES = 48 * KIB
"""Approximate size of the records that one ``LoadRoom`` returns. Chat handles a page in
one reactor turn."""

MAX_STARTUP_BYTES = 8 * MIB
"""Maximum size of the records that are read at startup. Chat loads any other rooms page
by page once the node is running."""

MAX_STARTUP_ROOMS = 4096
"""Maximum number of rooms that are considered at startup. This is more than chat's
budgets hold."""

MAX_KEYS_PER_ID = 2
"""Maximum number of keys that are read for one ID. Only a fork creates a second."""

# A snapshot contains the keys of its readers. A room with a name is included even if
# retention has deleted its snapshots. Joined rooms come first, and then the inviters
# take turns, so that one inviter cannot crowd out the others.
_SELECT_ROOMS = """
    WITH mentions AS (
        SELECT room, author, min(rowid) AS position FROM room_records
        WHERE room IS NOT NULL AND (
            kind = :snapshot AND instr(body, :local)
            OR room IN (SELECT key FROM facts WHERE kind = 'room')
        ) GROUP BY room
    )
    SELECT room, author,
        (SELECT max(author = :local) FROM room_records WHERE room = mentions.room)
            AS is_joined,
        (SELECT sum(length(body) + :overhead) FROM room_records
            WHERE room = mentions.room)
    FROM mentions
    ORDER BY is_joined DESC,
        row_number() OVER (PARTITION BY author ORDER BY position), position
    LIMIT :limit
"""


def read_private_rooms(
    database: sqlite3.Connection, local_author: AuthorKey | None
) -> tuple[tuple[StoredRoom, ...], tuple[RoomRecord, ...]]:
    """
    Return this node's private rooms, and their records up to a size limit.

    A room's records are either all included or all left out.
    """
    parameters = {
        "snapshot": EntryKind.ROOM_SNAPSHOT,
        "local": local_author,
        "overhead": RECORD_OVERHEAD_BYTES,
        "limit": MAX_STARTUP_ROOMS,
    }
    rooms = []
    records: list[RoomRecord] = []
    free_bytes = MAX_STARTUP_BYTES
    for id, inviter, is_joined, size in database.execute(_SELECT_ROOMS, parameters):
        rooms.append(StoredRoom(id=id, inviter=inviter, is_joined=bool(is_joined)))
        if size <= free_bytes:
            free_bytes -= size
            records += (record for _, record in _read_records(database, id, after=0))
    return tuple(rooms), tuple(records)


def load_room(database: sqlite3.Connection, request: LoadRoom) -> RoomLoaded:
    """Return the next page of a room's records."""
    records = []
    free_bytes = PAGE_BYTES
    for position, record in _read_records(database, request.room, request.after):
        records.append(record)
        free_bytes -= len(record.body) + RECORD_OVERHEAD_BYTES
        if free_bytes <= 0:
            return RoomLoaded(records=tuple(records), resume_after=position)
    return RoomLoaded(records=tuple(records))


def load_keys(database: sqlite3.Connection, request: LoadKeys) -> KeysLoaded:
    """Return the requested keys of private rooms, omitting any that are not stored."""
    records = []
    for key_id in request.ids:
        rows = database.execute(
            f"SELECT body FROM room_records WHERE kind = '{EntryKind.ROOM_KEY}'"
            " AND author = ? AND epoch = ? AND seq = ? LIMIT ?",
            (key_id.author, to_signed(key_id.epoch), key_id.seq, MAX_KEYS_PER_ID),
        )
        records += [
            RoomRecord(id=key_id, kind=EntryKind.ROOM_KEY, body=body)
            for (body,) in rows
        ]
    return KeysLoaded(records=tuple(records))


def _read_records(
    database: sqlite3.Connection, room: bytes, after: int
) -> Iterator[tuple[int, RoomRecord]]:
    rows = database.execute(
        "SELECT rowid, author, epoch, seq, kind, body FROM room_records"
        " WHERE room = ? AND rowid > ? ORDER BY rowid",
        (room, after),
    )
    with closing(rows):
        for position, author, epoch, seq, kind, body in rows:
            entry_id = EntryId(author=author, epoch=to_unsigned(epoch), seq=seq)
            yield position, RoomRecord(id=entry_id, kind=kind, body=body)
