"""
Select entries and batches as they were written, on the read-only connection.

``Storage.read`` passes a ``Reader`` to each query on the reader thread. The queries are
functions in modules such as ``pages``, ``amendments`` and ``search``.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, TypeVar

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.system.database_errors import corruption_error
from gossipchat.base.types import (
    MAX_SEQ,
    AuthorKey,
    EntryId,
    FeedId,
    PersonId,
    Reference,
)
from gossipchat.chat.model.bodies import Edit, Written
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.deletions import without_content
from gossipchat.chat.protocol.core.encryption import Envelope
from gossipchat.chat.storage.engine.columns import (
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.chat.storage.engine.database import FILE_SUFFIXES, stat_file
from gossipchat.chat.storage.log.batch_rows import (
    SELECT_BATCHES,
    BatchRow,
    describe_corruption,
    parse_batch,
)
from gossipchat.chat.storage.messages.originals import Keys, Originals
from gossipchat.chat.storage.messages.rows import (
    as_damaged,
    message_from_row,
    row_checksum,
    select_messages,
)
from gossipchat.chat.storage.messages.scopes import (
    PartialRoom,
    Scope,
    conversations_in,
    without_early_messages,
)
from gossipchat.chat.storage.messages.shared_results import SharedResults
from gossipchat.chat.storage.people import read_unloaded_people
from gossipchat.chat.team.identity.statements import PersonRecord
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.replication.events import CorruptionFound

T = TypeVar("T")

OLDEST_FIRST = "ORDER BY order_key, author, epoch, seq"
"""The *display order* of messages, which is the same on every node.

No index covers the whole order, because the authors are in another table. A query that
reads a conversation in this order must therefore name its index. Otherwise, recent
versions of SQLite may read and sort all of the conversation."""

NEWEST_FIRST = "ORDER BY order_key DESC, author DESC, epoch DESC, seq DESC"

MAX_INTEGER = 2**63 - 1

_RELATED_FEEDS = """feeds WHERE author = :author AND signed = coalesce(
    (SELECT signed FROM feeds WHERE author = :author AND epoch = :epoch), :epoch
)"""
"""A FROM clause for the trunk and all branches of the feed ``:author``, ``:epoch``."""


class Reader:
    """
    Queries on a read-only connection. Each query sees everything committed before it.

    A query raises ``UsageError`` if its arguments are invalid, and ``sqlite3.Error`` or
    ``DecodeError`` if the disk fails or the data is corrupt. A limit below 1 gives an
    empty result.

    Attributes:
        on_corruption: Called for each corrupt batch that a query comes across.
        keys: Decode the signed entries with which rows are compared.
        verified: The checksums of the rows that were found to match their signed
            entries, by arrival number. ``Storage`` saves them after each query.
        damaged: The arrival numbers of the rows that do not match, which it repairs.
    """

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self.database = database
        self.path = path
        self.on_corruption: Callable[[CorruptionFound], None] = lambda _: None
        self.keys: Keys | None = None
        self.verified: dict[int, int] = {}
        self.damaged: set[int] = set()
        self.people_in_results: set[PersonId] = set()
        """The people whom the results of the current query refer to."""
        self._shared = SharedResults(database, self.people_in_results)

    def shared(self) -> SharedResults:
        """
        Return the results that other queries have left, and that are still current.

        Call this before reading anything that a new result is computed from.
        """
        self._shared.drop_outdated()
        return self._shared

    def with_people(
        self, query: Callable[[Reader], T]
    ) -> tuple[T, tuple[PersonRecord, ...]]:
        """
        Run a query, and also read the people in its results who are only on disk.

        Pass those to ``People.records.recall`` before showing the results.
        """
        self.people_in_results.clear()
        result = query(self)
        return result, read_unloaded_people(self.database, self.people_in_results)

    def select(
        self, where: str, limit: int, index: str | None = None, /, **parameters: object
    ) -> Iterator[ChatMessage]:
        """
        Yield the entries that match an SQL condition, without applying amendments.

        Read a message's content only through this method, which checks it for damage.

        Args:
            where: The WHERE clause, optionally followed by an ORDER BY clause.
            limit: The maximum number of entries.
            index: The index on ``entries`` to use. By default, SQLite chooses one.
            **parameters: The values of the named parameters in the clause.
        """
        query = f"{select_messages(index)} WHERE {where} LIMIT :limit"
        parameters["limit"] = max(limit, 0)
        originals = None
        for row in self.database.execute(query, parameters):
            message = message_from_row(row)
            if row[-1] != row_checksum(row):
                originals = originals or Originals(
                    self.database, self.keys, self.on_corruption
                )
                message = self._verify(row, message, originals)
            self.people_in_results.update(message.people)
            yield message

    def _verify(
        self, row: Sequence[Any], stored: ChatMessage, originals: Originals
    ) -> ChatMessage:
        """Return what to show for a row whose checksum is missing or wrong."""
        has_checksum = row[-1] is not None
        if stored.redacted and not stored.text and not has_checksum:
            return without_content(stored)  # A deleted message keeps no checksum.
        try:
            signed = originals.restore(stored)
        except DecodeError:
            self.damaged.add(stored.n)
            return as_damaged(stored)
        if signed is None:
            return as_damaged(stored) if has_checksum else stored
        if signed.is_damaged:
            return signed
        if signed == stored:
            self.verified[stored.n] = row_checksum(row)
        else:
            self.damaged.add(stored.n)
        return signed

    def find_by_token(self, sender: PersonId, token: str) -> EntryId | None:
        """Return the ID of a local person's first message with an idempotency token."""
        where = "token = :token AND sender = :sender ORDER BY n"
        matches = list(self.select(where, 1, token=token, sender=sender))
        return matches[0].id if matches else None

    # --- Batches and disk usage -------------------------------------------------------

    def batches(
        self, feed: FeedId, first: int, last: int, max_bytes: int
    ) -> list[Batch]:
        """
        Return the batches of a feed that overlap a range of sequence numbers, in order.

        The total size is limited to ``max_bytes``, except that the first batch is
        always included. Corrupt batches are reported to ``on_corruption`` instead.
        """
        rows = self.database.execute(
            f"""
            {SELECT_BATCHES}
            WHERE author = ?1 AND epoch = ?2 AND last >= ?3 AND first BETWEEN coalesce(
                (SELECT max(first) FROM batches WHERE feed = feeds.id AND first <= ?3),
                ?3
            ) AND ?4
            ORDER BY first
            """,
            (feed.author, to_signed(feed.epoch), first, last),
        )
        batches: list[Batch] = []
        total_bytes = 0
        for row in map(BatchRow._make, rows):
            total_bytes += len(row.encoded)
            if batches and total_bytes > max_bytes:
                break
            try:
                batch = parse_batch(row)
            except DecodeError as exc:
                raise corruption_error(self.path, str(exc)) from None
            if batch is None:
                self.on_corruption(describe_corruption(self.database, feed, row))
            else:
                batches.append(batch.with_feed(feed))
        return batches

    def lock_of(self, entry_id: EntryId) -> bytes | None:
        """
        Return an entry's *lock*, the hash of the secret key that can delete it.

        The result is None if the entry has no lock, is not stored or is corrupt.
        """
        seq = entry_id.seq
        for batch in self.batches(entry_id.feed, seq, seq, max_bytes=0):
            return batch.entries()[seq - batch.first].lock
        return None

    def readers_among(
        self, entry_id: EntryId, devices: Iterable[AuthorKey]
    ) -> frozenset[AuthorKey]:
        """
        Return those of some devices for which a direct message was encrypted.

        The result has all of them if the entry is gone, or has been erased.
        """
        seq = entry_id.seq
        for batch in self.batches(entry_id.feed, seq, seq, max_bytes=0):
            envelope = try_decode(batch.entries()[seq - batch.first].body, Envelope)
            if envelope is not None:
                return envelope.readers_among(devices)
        return frozenset(devices)

    def bytes_on_disk(self) -> int:
        """Return the total size of the database, its WAL and the WAL index."""
        return sum(stat_file(self.path, suffix).st_size for suffix in FILE_SUFFIXES)

    # --- Resolving references after a fork --------------------------------------------
    #
    # When a feed forks, the entries after the fork point move to branches and get new
    # IDs. A reference holds the ID that its target had at the time, and usually also
    # the target's order key. Branches keep their sequence numbers, so the sequence
    # number and the order key together identify the target.

    def resolve(self, target: Reference, scope: Scope = None) -> list[ChatMessage]:
        """Return every entry that a reference could mean, preferring an exact match."""
        author, epoch, seq = target.id
        if seq > MAX_SEQ:
            return []  # An ID in a request or a mark can be too large for SQLite.
        in_scope, parameters = without_early_messages(conversations_in(scope), scope)
        candidates = self.select(
            f"feed IN (SELECT id FROM {_RELATED_FEEDS}) AND seq = :seq AND {in_scope}",
            MAX_SEQ,
            author=author,
            epoch=to_signed(epoch),
            seq=seq,
            **parameters,
        )
        matches = [
            entry for entry in candidates if target.order_key in (None, entry.order_key)
        ]
        exact_matches = [entry for entry in matches if entry.id == target.id]
        return exact_matches or matches

    def edits_as_targets(
        self, entries: Iterable[ChatMessage], part: PartialRoom | None = None
    ) -> Iterator[ChatMessage]:
        """Replace each edit with its original message, if that is within ``part``."""
        for entry in entries:
            if not isinstance(entry.body, Edit):
                yield entry
                continue
            for target in self.resolve(entry.body.target, part or entry.conversation):
                # A forged edit must have no effect on someone else's message.
                if target.sender == entry.sender and isinstance(target.body, Written):
                    yield target

    def require_message(self, entry_id: EntryId, scope: Scope = None) -> ChatMessage:
        """
        Look up an entry by its current or pre-fork ID.

        Raise ``UsageError`` if the ID is unknown or ambiguous.
        """
        matches = self.resolve(Reference(entry_id), scope)
        if not matches:
            raise UsageError(
                f"message {entry_id} not found: it may not have reached this node yet"
            )
        if len(matches) > 1:
            choices = " or ".join(str(match.id) for match in matches)
            raise UsageError(
                f"message ID {entry_id} is ambiguous because its feed has forked: use"
                f" {choices}"
            )
        return matches[0]

    def possible_references(self, message: ChatMessage) -> Iterator[bytes]:
        """Yield every value of the ``target`` column that could refer to a message."""
        yield pack_reference(Reference(message.id))
        yield pack_reference(Reference(message.id, message.order_key))
        if not message.fork:
            return
        related_epochs = self.database.execute(
            f"SELECT epoch, signed FROM {_RELATED_FEEDS}",
            {"author": message.id.author, "epoch": to_signed(message.id.epoch)},
        )
        for epoch in chain.from_iterable(related_epochs):
            alias = message.id._replace(epoch=to_unsigned(epoch))
            yield pack_reference(Reference(alias, message.order_key))


def in_display_order(messages: Iterable[ChatMessage]) -> list[ChatMessage]:
    """Sort messages into the order in which every node shows them, oldest first."""
    return sorted(messages, key=lambda message: (message.order_key, message.id))
