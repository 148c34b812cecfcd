"""Persist small facts: members, counters, people and the state of private rooms."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from typing import TypeVar

from msgspec import convert, to_builtins

from gossipchat.chat.protocol.core.events import RememberRoom, RoomRecord
from gossipchat.chat.storage.files.file_records import (
    PersistReplicas,
    write_file_fact,
)
from gossipchat.chat.storage.people import write_people
from gossipchat.chat.storage.private_rooms.room_records import add_room, write_record
from gossipchat.chat.team.identity.statements import PersistPeople
from gossipchat.cluster.membership.events import (
    ForgetMember,
    PersistCounter,
    PersistMember,
)
from gossipchat.cluster.membership.remembered import worth_remembering

MAX_MEMBER_BYTES = 8 << 20
"""Maximum total size of the persisted members."""

Fact = (
    PersistMember
    | ForgetMember
    | PersistCounter
    | PersistPeople
    | RememberRoom
    | PersistReplicas
)
"""A small piece of state that is persisted separately from the log."""

FactT = TypeVar("FactT", bound=Fact)

FACT_KINDS: dict[type, str] = {
    PersistMember: "member",
    PersistCounter: "counter",
    RememberRoom: "room",
}
"""The value of ``facts.kind`` for each type. These types are stored as JSON, so their
field names are part of the storage format."""


def write_fact(database: sqlite3.Connection, fact: Fact | RoomRecord) -> None:
    """Persist a record such as a member or counter, replacing any earlier version."""
    # A member's name can contain surrogates, which SQLite cannot store as text. Both
    # ascii() and json.dumps() escape them.
    match fact:
        case PersistMember(name):
            # Update the row in place, because its row ID shows how long it has existed.
            database.execute(
                "INSERT INTO facts VALUES ('member', ?, ?)"
                " ON CONFLICT DO UPDATE SET fact = excluded.fact",
                (ascii(name), json.dumps(to_builtins(fact))),
            )
        case PersistCounter(key) | RememberRoom(key):
            encoded = json.dumps(to_builtins(fact))
            column = key if isinstance(key, bytes) else ascii(key)
            database.execute(
                "REPLACE INTO facts VALUES (?, ?, ?)",
                (FACT_KINDS[type(fact)], column, encoded),
            )
            if isinstance(fact, RememberRoom):
                # A repair restores the room's name, but perhaps not its snapshots.
                add_room(database, fact.id)
        case ForgetMember(name):
            database.execute(
                "DELETE FROM facts WHERE kind = 'member' AND key = ?", (ascii(name),)
            )
        case PersistPeople():
            write_people(database, fact)
        case PersistReplicas():
            write_file_fact(database, fact)
        case RoomRecord():
            write_record(database, fact)


def trim_members(database: sqlite3.Connection, max_bytes: int) -> None:
    """
    Delete the members least useful for rejoining, until the rest fit in ``max_bytes``.
    """
    members = list(read_facts(database, PersistMember))
    # The size of each row. Those that remain in here at the end are deleted.
    sizes = dict(
        database.execute(
            "SELECT key, 2 * length(key) + length(fact) FROM facts"
            " WHERE kind = 'member'"
        )
    )
    for member in worth_remembering(members):
        key = ascii(member.name)
        max_bytes -= sizes[key]
        if max_bytes < 0:
            break
        del sizes[key]
    database.executemany(
        "DELETE FROM facts WHERE kind = 'member' AND key = ?", [(key,) for key in sizes]
    )


def read_facts(database: sqlite3.Connection, fact_type: type[FactT]) -> Iterator[FactT]:
    """
    Yield the stored records of one type, such as members or counters.

    Members are in the order in which they were first written, and other facts in the
    order in which they were last written.
    """
    rows = database.execute(
        "SELECT fact FROM facts WHERE kind = ? ORDER BY rowid",
        (FACT_KINDS[fact_type],),
    )
    for (encoded,) in rows:
        yield convert(json.loads(encoded), fact_type)
