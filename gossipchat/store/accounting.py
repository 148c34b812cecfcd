"""
Record how much disk space each author uses.

The ``usage`` table has one row per author, with three estimates in bytes:

- ``received``: every batch that the node has ever stored. This counts toward the
  allowance (see ``replication.allowance``).
- ``deletable``: the batches that retention can delete, with the rows derived from them.
- ``permanent``: what retention never deletes, which is the batches of permanent feeds
  and the rows in ``PERMANENT_TABLES``.

The estimates decide only *whose* data is deleted. *How much* is deleted depends on the
measured size of the file (see ``size_limit``).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct, msgpack

from gossipchat.chat.core.events import StoredBatch
from gossipchat.log.feed import is_permanent
from gossipchat.replication.allowance import batch_cost
from gossipchat.types import AuthorKey

ROW_BYTES = 150
"""The estimated size of a row's fixed-size columns and its index entries."""

INDEX_BYTES_PER_TEXT_BYTE = 2
"""The growth of the search index for text in which no word is repeated."""

MAX_WAL_BYTES = 64 << 20
"""Size of the write-ahead log (WAL) at which the writer pauses to checkpoint and
truncate it. Background checkpoints cannot reset it while writes continue."""

MAX_TRANSACTION_BYTES = 8 << 20
"""Estimated number of bytes after which a transaction takes on no further work."""

MAX_MEMBER_BYTES = 8 << 20
"""Maximum total size of the persisted members."""

PERMANENT_TABLES = {
    "feeds": f"{2 * ROW_BYTES}",
    "deletions": f"{2 * ROW_BYTES}",
    "room_records": f"{3 * ROW_BYTES} + length({{row}}.body)",
    "revocations": f"{ROW_BYTES}",
    "room_senders": f"{ROW_BYTES}",
    "shared_room_keys": f"{2 * ROW_BYTES}",
    "actions": f"{{row}}.is_rule * ({2 * ROW_BYTES} + length({{row}}.message))",
    "people": f"{8 * ROW_BYTES}",  # A rename can grow a record to this size.
}
"""The tables whose rows outlive their batches, with an SQL expression for the size of a
``{row}``. Each has an ``author`` column. Triggers charge inserted rows and refund
deleted ones, so an ``UPDATE`` must not change a row's size, and ``REPLACE``, which does
not run the second trigger, must not be used."""


class DiskBudget(NamedTuple):
    """The limits, in bytes, that follow from the ``max_bytes`` setting."""

    directory: int
    """The size of the whole data directory, or 0 if there is no limit."""
    wal: int
    """The size at which the WAL is truncated."""
    transaction: int
    members: int

    @classmethod
    def of(cls, max_bytes: int) -> DiskBudget:
        """Derive the individual limits from ``max_bytes``, where 0 means unlimited."""

        def part(divisor: int, at_most: int) -> int:
            return min(max_bytes // divisor, at_most) if max_bytes else at_most

        return cls(
            directory=max_bytes,
            wal=part(16, MAX_WAL_BYTES),
            transaction=part(16, MAX_TRANSACTION_BYTES),
            members=part(16, MAX_MEMBER_BYTES),
        )


class PersonUsage(Struct):
    """The disk usage of all of one person's devices."""

    devices: list[AuthorKey] = []
    deletable: int = 0
    permanent: int = 0

    @property
    def total(self) -> int:
        """The bytes that the person stores."""
        return self.deletable + self.permanent


class Charge(Struct):
    """The additions to one author's usage for some new batches."""

    received: int = 0
    deletable: int = 0
    permanent: int = 0

    def add(self, stored: StoredBatch) -> int:
        """Count a batch, and return the space that deleting it would free."""
        cost = batch_cost(stored.batch)
        self.received += cost
        for message in stored.messages:
            if message.formatting is not None:
                # Parsed text can be many times the size of the text as it was typed.
                cost += 2 * len(msgpack.encode(message.formatting))
        if is_permanent(stored.batch):
            self.permanent += cost
        else:
            self.deletable += cost
        return cost


def charge_batches(
    database: sqlite3.Connection, charges: Mapping[AuthorKey, Charge]
) -> None:
    """Add newly stored batches to their authors' usage."""
    database.executemany(
        "INSERT INTO usage (author, received, deletable, permanent)"
        " VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET received = received + ?2,"
        " deletable = deletable + ?3, permanent = permanent + ?4",
        [
            (author, each.received, each.deletable, each.permanent)
            for author, each in charges.items()
        ],
    )


def refund_batches(database: sqlite3.Connection, author: AuthorKey, cost: int) -> None:
    """Subtract the cost of deleted batches from their author's usage."""
    database.execute(
        "UPDATE usage SET deletable = max(deletable - ?, 0) WHERE author = ?",
        (cost, author),
    )


def read_received(database: sqlite3.Connection) -> dict[AuthorKey, int]:
    """Return the cost of all batches that each author has ever had stored here."""
    return dict(database.execute("SELECT author, received FROM usage"))


def read_permanent_bytes(database: sqlite3.Connection) -> int:
    """Return the total size of the rows that retention never deletes."""
    (size,) = database.execute("SELECT total(permanent) FROM usage").fetchone()
    return int(size)


def read_usage(
    database: sqlite3.Connection, owners: Mapping[AuthorKey, str]
) -> list[PersonUsage]:
    """
    Return each person's usage.

    Args:
        database: The connection to read from.
        owners: The person to whom each device belongs. Any other author counts as a
            person.
    """
    people: dict[AuthorKey | str, PersonUsage] = {}
    rows = database.execute("SELECT author, deletable, permanent FROM usage")
    for author, deletable, permanent in rows:
        usage = people.setdefault(owners.get(author, author), PersonUsage())
        usage.devices.append(author)
        usage.deletable += deletable
        usage.permanent += permanent
    return list(people.values())


def accounting_schema() -> str:
    """Return the SQL that creates the ``usage`` table and its triggers."""
    statements = [
        """
        CREATE TABLE usage (
            author BLOB PRIMARY KEY,
            received INTEGER NOT NULL DEFAULT 0,
            deletable INTEGER NOT NULL DEFAULT 0,
            permanent INTEGER NOT NULL DEFAULT 0
        ) STRICT, WITHOUT ROWID;
        """
    ]
    for table, size in PERMANENT_TABLES.items():
        statements.append(
            f"""
            CREATE TRIGGER charge_{table} AFTER INSERT ON {table} BEGIN
                INSERT INTO usage (author, permanent)
                VALUES (new.author, {size.format(row="new")})
                ON CONFLICT DO UPDATE SET permanent = permanent + excluded.permanent;
            END;
            CREATE TRIGGER refund_{table} AFTER DELETE ON {table} BEGIN
                UPDATE usage SET permanent = permanent - ({size.format(row="old")})
                WHERE author = old.author;
            END;
            """
        )
    return "".join(statements)
