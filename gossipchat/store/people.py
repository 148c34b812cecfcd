"""
Persist the table of people.

The rows mirror ``identity.people``, which limits their number. Retention never deletes
them, so names outlive the entries that announced them.
"""

import sqlite3

from msgspec import DecodeError, msgpack

from gossipchat.identity.capacity import MAX_PEOPLE
from gossipchat.identity.statements import PersistPeople, PersonRecord

_DECODER = msgpack.Decoder(PersonRecord)


def write_people(database: sqlite3.Connection, request: PersistPeople) -> None:
    """
    Save the changed records in the ``people`` table, and delete the forgotten ones.
    """
    database.executemany(
        "DELETE FROM people WHERE id = ?", [(id,) for id in request.forgotten]
    )
    # A deletion is lost if the write queue is full. The limit holds nevertheless, and
    # the next startup deletes the leftover rows.
    (count,) = database.execute("SELECT count(*) FROM people").fetchone()
    for record in request.records:
        row = {"id": record.id, "record": msgpack.encode(record)}
        cursor = database.execute(
            "UPDATE people SET record = :record WHERE id = :id", row
        )
        if not cursor.rowcount and count < 2 * MAX_PEOPLE:
            database.execute("INSERT INTO people VALUES (:id, :record)", row)
            count += 1


def read_people(database: sqlite3.Connection) -> tuple[PersonRecord, ...]:
    """
    Return the stored record of every person.

    A corrupt record is skipped, because the node can learn it again.
    """
    records = []
    for id, encoded in database.execute("SELECT id, record FROM people"):
        try:
            record = _DECODER.decode(encoded)
        except (DecodeError, ValueError, TypeError):
            continue
        if record.id == id:
            records.append(record)
    return tuple(records)
