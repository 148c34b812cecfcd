"""Read the records of private rooms, in amounts that fit in memory."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.chat.entries import EntryKind
from gossipchat.chat.events import LoadRoom, RoomLoaded, RoomRecord, StoredRoom
from gossipchat.chat.known_room import RECORD_OVERHEAD_BYTES
from gossipchat.memory import KIB, MIB
from gossipchat.store.database import fetch_value, to_unsigned
from gossipchat.types import AuthorKey, EntryId

PAGE_BYTES = 48 * KIB
"""Approximate size of the records that one ``LoadRoom`` returns. Chat handles a page in
one reactor turn."""

MAX_STARTUP_BYTES = 8 * MIB
"""Maximum size of the records that are read at startup. Chat loads any other rooms page
by page once the node is running."""

MAX_STARTUP_ROOMS = 4096
"""Maximum number of rooms that are considered at startup. This is more than the rooms
that fit in memory, unless they have been joined."""

# A snapshot contains the keys of its readers. A room with a name is included even if
# its snapshots are gone. Joined rooms come first, and then the inviters take turns, so
# that one inviter cannot crowd out the others.
_SELECT_ROOMS = f"""
    WITH mentions AS (
        SELECT room, author, min(position) AS position FROM (
            SELECT room, author, rowid AS position FROM room_records AS snapshot
            INDEXED BY snapshots
            WHERE kind = '{EntryKind.ROOM_SNAPSHOT}' AND (
                instr(body, :local) OR EXISTS (
                    SELECT 1 FROM shared_room_keys
                    WHERE room = snapshot.room AND key_hash = snapshot.key_hash
                )
            )
            UNION ALL
            SELECT room, author, room_records.rowid FROM facts CROSS JOIN room_records
            WHERE facts.kind = 'room' AND room_records.rowid = (
                SELECT min(rowid) FROM room_records WHERE room = facts.key
            )
        ) GROUP BY room
    )
    SELECT mentions.room, mentions.author, max(records.author = :local) AS is_joined,
        sum(length(body) + :overhead)
    FROM mentions CROSS JOIN room_records AS records INDEXED BY current_records
    WHERE records.room = mentions.room AND NOT is_replaced
    GROUP BY mentions.room
    ORDER BY is_joined DESC,
        row_number() OVER (PARTITION BY mentions.author ORDER BY position), position
    LIMIT :limit
"""

_CURRENT = "room_records INDEXED BY current_records WHERE room = ? AND NOT is_replaced"


def read_private_rooms(
    database: sqlite3.Connection, local_author: AuthorKey | None
) -> tuple[tuple[StoredRoom, ...], RoomLoaded]:
    """
    Return this node's private rooms, and their records up to a size limit.

    A room's records are either all included or all left out.
    """
    parameters = {
        "local": local_author,
        "overhead": RECORD_OVERHEAD_BYTES,
        "limit": MAX_STARTUP_ROOMS,
    }
    rooms = []
    rows: list[_Row] = []
    free_bytes = MAX_STARTUP_BYTES
    for id, inviter, is_joined, size in database.execute(_SELECT_ROOMS, parameters):
        rooms.append(StoredRoom(id=id, inviter=inviter, is_joined=bool(is_joined)))
        if size <= free_bytes:
            free_bytes -= size
            rows += _read_records(database, id, after=0)
    return tuple(rooms), _to_response(rows)


def load_room(database: sqlite3.Connection, request: LoadRoom) -> RoomLoaded:
    """Return the next page of a room's records."""
    rows = []
    resume_after = None
    free_bytes = PAGE_BYTES
    for row in _read_records(database, request.room, request.after):
        rows.append(row)
        free_bytes -= len(row.record.body) + RECORD_OVERHEAD_BYTES
        if free_bytes <= 0:
            resume_after = row.position
            break
    is_joined = request.after == 0 and _has_record_by_owner(database, request)
    return replace(_to_response(rows), resume_after=resume_after, is_joined=is_joined)


class _Row(NamedTuple):
    position: int
    record: RoomRecord
    secret: bytes | None


def _has_record_by_owner(database: sqlite3.Connection, request: LoadRoom) -> bool:
    if not request.own_devices:
        return False
    placeholders = ", ".join("?" * len(request.own_devices))
    query = f"SELECT 1 FROM {_CURRENT} AND author IN ({placeholders}) LIMIT 1"
    return bool(fetch_value(database, query, request.room, *request.own_devices))


def _read_records(
    database: sqlite3.Connection, room: bytes, after: int
) -> Iterator[_Row]:
    rows = database.execute(
        f"""
        SELECT rowid, author, epoch, seq, kind, body, (
            SELECT key FROM shared_room_keys
            WHERE room = room_records.room AND key_hash = room_records.key_hash
        ) FROM {_CURRENT} AND rowid > ? ORDER BY rowid
        """,
        (room, after),
    )
    with closing(rows):
        for position, author, epoch, seq, kind, body, secret in rows:
            entry_id = EntryId(author=author, epoch=to_unsigned(epoch), seq=seq)
            yield _Row(position, RoomRecord(id=entry_id, kind=kind, body=body), secret)


def _to_response(rows: Sequence[_Row]) -> RoomLoaded:
    return RoomLoaded(
        records=tuple(row.record for row in rows),
        secrets={row.record: row.secret for row in rows if row.secret},
    )
