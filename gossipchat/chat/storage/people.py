"""
Persist the records of people.

Retention never deletes them, so names outlive the entries that announced them. The rows
that are marked as loaded mirror the table in ``identity.people``. The others are read
along with the messages that name them.
"""

import json
import sqlite3
from collections.abc import Collection, Iterable

from msgspec import DecodeError, msgpack

from gossipchat.base.types import PersonId
from gossipchat.chat.team.identity.statements import PersistPeople, PersonRecord

_DECODER = msgpack.Decoder(PersonRecord)

# Chat does not know the number of an unloaded person's statement, and history arrives
# newest first, so an older statement must be stopped here.
_SAVE_RECORD = """
    INSERT INTO people (id, is_loaded, number, record) VALUES (?, ?, ?, ?)
    ON CONFLICT DO UPDATE SET
        is_loaded = excluded.is_loaded,
        number = excluded.number,
        record = excluded.record
    WHERE is_loaded OR excluded.number >= number
"""


def write_people(database: sqlite3.Connection, request: PersistPeople) -> None:
    """
    Save the changed records in the ``people`` table, and delete the forgotten ones.
    """
    database.executemany(
        "DELETE FROM people WHERE id = ?", [(id,) for id in request.forgotten]
    )
    rows = [_row(record, is_loaded=True) for record in request.records]
    rows += [_row(record, is_loaded=False) for record in request.unloaded]
    database.executemany(_SAVE_RECORD, rows)


def read_people(database: sqlite3.Connection) -> tuple[PersonRecord, ...]:
    """Return the records that are loaded at startup."""
    return _decode(database.execute("SELECT id, record FROM people WHERE is_loaded"))


def read_unloaded_people(
    database: sqlite3.Connection, ids: Collection[PersonId]
) -> tuple[PersonRecord, ...]:
    """Return the records of those of the given people who are only on disk."""
    rows = database.execute(
        "SELECT id, record FROM people"
        " WHERE id IN (SELECT value FROM json_each(?)) AND NOT is_loaded",
        (json.dumps(list(ids)),),
    )
    return _decode(rows)


def _row(record: PersonRecord, *, is_loaded: bool) -> tuple[object, ...]:
    number = record.statement.number
    return record.id, is_loaded, number, msgpack.encode(record)


def _decode(rows: Iterable[tuple[str, bytes]]) -> tuple[PersonRecord, ...]:
    records = []
    for id, encoded in rows:
        try:
            record = _DECODER.decode(encoded)
        except (DecodeError, ValueError, TypeError):
            continue  # The node can learn a corrupt record again.
        if record.id == id:
            records.append(record)
    return tuple(records)
