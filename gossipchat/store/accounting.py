"""
Charge every row that another node can create to an author.

The ``usage`` table holds each author's total in each ``UsageAccount``. Triggers, which
are generated from ``CHARGES``, update it in the same transaction as the rows
themselves, so no code path can forget to charge or refund a row.

A charge is an estimate, and decides only *whose* data is deleted. *How much* is deleted
depends on the measured size of the file (see ``size_limit``).

Every table must be listed in ``CHARGES``, ``CHARGED_THROUGH`` or ``BOUNDED``. A test
compares them with the schema.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

from msgspec import msgpack

from gossipchat.chat.bodies import Say
from gossipchat.chat.entries import EntryKind
from gossipchat.chat.events import StoredBatch
from gossipchat.chat.message import ChatMessage

ROW_BYTES = 150
"""The charge for a row's fixed-size columns and its index entries."""

FEED_BYTES = 2 * ROW_BYTES
"""The charge for a feed."""

ROOM_RECORD_BYTES = 3 * ROW_BYTES
"""The charge for a room record, in addition to the length of its body."""

INDEX_BYTES_PER_TEXT_BYTE = 2
"""The growth of the search index for text in which no word is repeated."""

MAX_WAL_BYTES = 64 << 20
"""Size of the write-ahead log (WAL) at which the writer pauses to checkpoint and
truncate it. Background checkpoints cannot reset it while writes continue."""

MAX_TRANSACTION_BYTES = 8 << 20
"""Estimated number of bytes after which a transaction takes on no further work."""

MAX_STATEMENT_BYTES = 64 << 20
"""Maximum total size of the statements that are protected from retention."""

MAX_MEMBER_BYTES = 8 << 20
"""Maximum total size of the persisted members."""

STATEMENT_SHARES = 128
"""Number of equal shares into which the disk space for rule changes and membership
changes is divided. A signer can use one share for each of the two, so fewer than 64
signers cannot fill the space."""


class UsageAccount(StrEnum):
    """
    A category of an author's disk usage. Retention treats each category differently.
    """

    BATCHES = "batches"
    """Batches, together with the messages, conversations and search terms in them."""
    STATE = "state"
    """Rows that outlive their batches, such as room keys and floors."""
    RULES = "rules"
    """Protected mode changes, invitations and kicks."""
    CHANGES = "changes"
    """Protected membership changes of private rooms."""


EVICTABLE = f"account IN ('{UsageAccount.BATCHES}', '{UsageAccount.STATE}')"
"""An SQL condition on ``usage`` for the accounts from which retention can delete."""


class Charge(NamedTuple):
    """
    The SQL expressions that charge a table's rows to their authors' disk usage.

    In each expression, ``{row}`` stands for the row.
    """

    author: str
    account: str
    cost: str
    columns: str
    """The columns that the expressions depend on."""


CHARGES = {
    "runs": Charge(
        author="(SELECT author FROM feeds WHERE id = {row}.feed)",
        account=f"'{UsageAccount.BATCHES}'",
        cost="{row}.cost",
        columns="cost",  # A batch moves only between feeds of the same author.
    ),
    "feeds": Charge(
        author="{row}.author",
        account=f"'{UsageAccount.STATE}'",
        cost=f"{FEED_BYTES}",
        columns="author",
    ),
    "deletions": Charge(
        author="{row}.author",
        account=f"'{UsageAccount.STATE}'",
        cost=f"{2 * ROW_BYTES}",
        columns="author",
    ),
    "room_records": Charge(
        author="{row}.author",
        account=(
            f"iif({{row}}.is_protected, '{UsageAccount.CHANGES}',"
            f" '{UsageAccount.STATE}')"
        ),
        cost=f"{ROOM_RECORD_BYTES} + length({{row}}.body)",
        columns="author, is_protected, body",
    ),
    "old_rules": Charge(
        author="{row}.author",
        account=f"'{UsageAccount.RULES}'",
        cost="110 + length(CAST({row}.room AS BLOB)) + length({row}.body)",
        columns="author, room, body",
    ),
}
"""The tables whose rows are charged directly."""

CHARGED_THROUGH = {
    "entries": "runs",
    "future": "runs",
    "edits": "runs",
    "file_records": "runs",
    "message_keys": "runs",
    "erasure_queue": "runs",
    "conversations": "runs",
    "words": "runs",
    "usage": "feeds",
}
"""The tables whose rows are paid for by, and deleted with, rows of another table."""

BOUNDED = {
    "facts": (
        "Members have no author, and have their own DiskBudget. There are a fixed"
        " number of counters. A private room's name is deleted with its last record."
    ),
    "marks": "There is a fixed set of marks.",
    "people": (
        "There are at most twice as many rows as people that fit in memory. Only a part"
        " of them counts toward max_bytes (see DiskBudget)."
    ),
    "shared_items": (
        "Only the owner's own devices add items, up to a fixed number of each kind."
    ),
    "shards": "There is one row for each shard of the search index.",
}
"""The tables that are not charged to authors, and what limits their size instead."""


class DiskBudget(NamedTuple):
    """The limits, in bytes, that follow from the ``max_bytes`` setting."""

    directory: int
    """The size of the whole data directory, or 0 if there is no limit."""
    wal: int
    """The size at which the WAL is truncated."""
    transaction: int
    statements: int
    members: int
    people: int
    """How much of the table of people counts toward the size of the directory. Names
    cannot be deleted, so a flood of them would otherwise displace every message."""

    @classmethod
    def of(cls, max_bytes: int) -> DiskBudget:
        """Derive the individual limits from ``max_bytes``, where 0 means unlimited."""

        def part(divisor: int, at_most: int) -> int:
            return min(max_bytes // divisor, at_most) if max_bytes else at_most

        return cls(
            directory=max_bytes,
            wal=part(16, MAX_WAL_BYTES),
            transaction=part(16, MAX_TRANSACTION_BYTES),
            statements=part(4, MAX_STATEMENT_BYTES),
            members=part(16, MAX_MEMBER_BYTES),
            people=max_bytes // 16,
        )

    @property
    def statements_per_signer(self) -> int:
        """
        The maximum size of one signer's rule changes that is exempt from retention.

        The same limit applies separately to the signer's changes to private room
        membership.
        """
        return self.statements // STATEMENT_SHARES


def batch_cost(stored: StoredBatch) -> int:
    """Estimate the space that a batch and all rows derived from it take up."""
    batch = stored.batch
    entries = batch.entries()
    # An edit has a row in another table, and an erased entry may get a placeholder.
    extra_rows = sum(entry.target is not None or entry.is_erased for entry in entries)
    # A file record has up to two more rows, each with two indexes.
    extra_rows += 2 * [entry.kind for entry in entries].count(EntryKind.FILE)
    rows_cost = ROW_BYTES * (1 + 2 * extra_rows + 2 * len(stored.shared))
    return rows_cost + len(batch.encoded) + messages_cost(stored.messages)


def state_cost(stored: StoredBatch, *, is_new_feed: bool) -> int:
    """
    Estimate the space for a batch's private room records, and for its feed row if new.
    """
    records = sum(ROOM_RECORD_BYTES + len(record.body) for record in stored.records)
    return records + (FEED_BYTES if is_new_feed else 0)


def messages_cost(messages: Iterable[ChatMessage]) -> int:
    """Estimate the space for messages, their conversations and their search terms."""
    cost = 0
    conversations = set()
    for message in messages:
        cost += _message_cost(message)
        conversations.add(message.conversation)
    # Every batch pays for its conversations, because any batch may be the last of them
    # to be deleted.
    return cost + sum(30 + 3 * len(each.id.encode()) for each in conversations)


def _message_cost(message: ChatMessage) -> int:
    text = message.text
    # The text that is indexed is stored too if it differs from the text as typed: it
    # has no formatting, and has spaces between the words of scripts that omit them.
    copies = 1 if message.formatting is None else 2
    if not text.isascii():
        copies = 3
    cost = (copies + INDEX_BYTES_PER_TEXT_BYTE) * len(text.encode())
    cost += ROW_BYTES + len(message.sender) + len(message.tags.encode())
    if message.formatting is not None:
        # The mentions in the spans are repeated in a column and in its index.
        cost += 2 * len(msgpack.encode(message.formatting))
    body = message.body
    if not isinstance(body, Say) or body.mentions or body.reply_to or body.attachment:
        cost += len(msgpack.encode(body))
        if message.target is not None or message.reply_to is not None:
            cost += ROW_BYTES
    return cost


def row_cost(table: str) -> str:
    """Return the SQL expression for the cost of a row in a query on its table."""
    return CHARGES[table].cost.format(row=table)


def accounting_schema() -> str:
    """Return the SQL that creates the ``usage`` table and the triggers that fill it."""
    statements = [
        "CREATE TABLE usage (author BLOB, account TEXT, bytes INTEGER NOT NULL,"
        " PRIMARY KEY (author, account)) STRICT, WITHOUT ROWID;"
    ]
    for table, charge in CHARGES.items():
        add = _charge_statement(charge)
        refund = _refund_statements(charge)
        statements += [
            f"CREATE TRIGGER charge_{table} AFTER INSERT ON {table} BEGIN {add} END;",
            f"CREATE TRIGGER refund_{table} AFTER DELETE ON {table}"
            f" BEGIN {refund} END;",
            f"CREATE TRIGGER recharge_{table} AFTER UPDATE OF {charge.columns}"
            f" ON {table} BEGIN {add} {refund} END;",
        ]
    return "\n".join(statements)


def _charge_statement(charge: Charge) -> str:
    return (
        f"INSERT INTO usage VALUES ({charge.author}, {charge.account}, {charge.cost})"
        " ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;"
    ).format(row="new")


def _refund_statements(charge: Charge) -> str:
    where = f"WHERE author = {charge.author} AND account = {charge.account}"
    return (
        f"UPDATE usage SET bytes = bytes - ({charge.cost}) {where};"
        f" DELETE FROM usage {where} AND bytes <= 0;"
    ).format(row="old")
