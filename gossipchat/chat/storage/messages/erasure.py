"""
Erase deleted messages from the database's rows.

To delete a message, its author publishes a *deletion key*: a secret whose hash is in
the message's header, and which proves to any node that the body may be erased.

Storage remembers every deletion key that it has seen, in the ``deletions`` table,
under the device that sent the deleted message. Edits are filed under that device too,
because they can come from any device of the same person. Storage applies the keys to
a batch in two situations:

- **The batch arrives after the deletion.** It is erased before it is written, so the
  body never reaches the disk.
- **The batch is already stored.** It is put into ``erasure_queue``, and then rewritten
  together with its rows in ``entries``. An ordinary deletion is finished within the
  transaction that stores it. A deletion can affect any number of batches, though, so
  the writer works through the rest in the background.

None of this requires decrypting anything. Afterward, the writer removes the copies that
SQLite leaves in the search index and the write-ahead log.

All functions that write must be called inside a transaction.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from msgspec import msgpack

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey, EntryId, FeedId, Reference
from gossipchat.chat.model.bodies import MessageKind, Redaction, Written
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.deletions import (
    deletions_in,
    empty_body,
    erase_batch,
    lock_owner,
    placeholder_for,
)
from gossipchat.chat.protocol.core.events import StoredBatch
from gossipchat.chat.storage.engine.columns import (
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.chat.storage.engine.marks import set_mark
from gossipchat.chat.storage.messages.rows import (
    body_from_columns,
    message_from_row,
    select_messages,
)
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.clock import displayed_time
from gossipchat.cluster.log.entry import Entry, lock_of

ROW_BYTES = 150
"""The estimated size of a row's fixed-size columns and its index entries."""

MAX_STEP_BYTES = 32 * 1024
"""Total size of the processed batches at which one step of erasing ends."""

COPIES_OF_TEXT = 4
"""Estimated number of times that a text is stored, in its batch and in its row."""

MAX_BATCHES_PER_STEP = 32

WAL_BYTES_PER_DELETION = 4096
"""Estimated growth of the write-ahead log for each deletion. The hashes of deletion
keys are random, so each new one changes a different page of their index."""

# Each statement releases the GIL, and reacquiring it is slow while the reactor is busy.
# Statements therefore take all values for a batch at once, as a JSON array.
_ITEMS = "(SELECT value FROM json_each(?))"

# This runs for every write. With IN, SQLite would first build a temporary index.
_SELECT_KEYS = """
    SELECT deletions.key FROM json_each(?) CROSS JOIN deletions
    WHERE author = ? AND lock = value
"""

_ENQUEUE = "INSERT OR IGNORE INTO erasure_queue (n)"

_ENQUEUE_MESSAGES = f"""
    WITH targets (epoch, seq) AS (
        SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]')
        FROM json_each(:positions)
    )
    {_ENQUEUE} SELECT n FROM targets
    CROSS JOIN feeds CROSS JOIN batches ON feed = feeds.id
    WHERE author = :author AND signed = coalesce(
        (SELECT signed FROM feeds WHERE author = :author AND epoch = targets.epoch),
        targets.epoch
    ) AND first BETWEEN seq - {MAX_BATCH_ENTRIES - 1} AND seq AND last >= seq
"""
"""A statement that queues the batches at some positions, in any branch of a feed."""

_ENQUEUE_EDITS = f"""
    {_ENQUEUE} SELECT (SELECT max(n) FROM batches WHERE batches.n <= edits.n)
    FROM edits WHERE author = ? AND lock IN {_ITEMS}
"""


class _QueuedBatch(NamedTuple):
    """A stored batch, with the arrival number of its first entry."""

    n: int
    feed_row: int
    batch: Batch

    def number_of(self, seq: int) -> int:
        """
        Return the arrival number that was reserved for entry ``seq`` of this batch.
        """
        return self.n + seq - self.batch.first


class Eraser:
    """
    Record deletions, and erase the batches and rows that they apply to.

    Args:
        database: The writer's connection.

    Attributes:
        has_backlog: Whether ``step`` may have work to do.
        originals: The former encodings of the batches that were erased. The caller
            takes them after each transaction.
        corrupt: The feed and first sequence number of each batch that was too corrupt
            to be erased. The caller takes them too.
        has_left_traces: Whether stored text was overwritten. The caller resets this.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        # The batches that stay in the queue until they have been repaired.
        self._skipped: set[int] = set()
        self.has_backlog = self._is_anything_queued()
        self.originals: list[bytes] = []
        self.corrupt: list[tuple[FeedId, int]] = []
        self.has_left_traces = False
        self._placeholders: list[Reference] = []

    def roll_back(self) -> None:
        """Forget what was erased in a transaction that has been rolled back."""
        self.has_backlog = True
        self.originals = []
        self.has_left_traces = False
        self._placeholders = []

    def take_placeholders(self) -> list[Reference]:
        """Return the erased messages that got a placeholder row since the last call."""
        placeholders = self._placeholders
        self._placeholders = []
        return placeholders

    # --- Arriving batches -------------------------------------------------------------

    def before_write(self, batches: Sequence[StoredBatch]) -> list[StoredBatch]:
        """
        Record the deletions in new batches, and prepare the batches for writing.

        In the returned batches, any messages that have already been deleted are erased.
        """
        for stored in batches:
            for device, published in _by_device(stored).items():
                keys = [key for _, key in published]
                write_deletions(self._database, device, keys)
        # A message rarely arrives after its deletion, so check all batches together.
        if not self._keys_for(*(stored.batch for stored in batches)):
            return list(batches)
        return [self._erase_arrival(stored) for stored in batches]

    def after_write(self, batches: Iterable[StoredBatch]) -> int:
        """
        Queue the batches that new deletions apply to, and erase the first few.

        Args:
            batches: The batches from ``before_write``, which the caller has now stored.

        Returns:
            The estimated number of bytes written.
        """
        count = 0
        for stored in batches:
            for device, published in _by_device(stored).items():
                count += len(published)
                locks = [lock_of(key).hex() for _, key in published]
                self._database.execute(_ENQUEUE_EDITS, (device, json.dumps(locks)))
                self._enqueue_messages(device, [target for target, _ in published])
        if not count:
            return 0
        # Newest first, so that a flood of deletions does not delay an ordinary one.
        return count * WAL_BYTES_PER_DELETION + self.step(newest_first=True)

    def handle_late_message(self, message: ChatMessage) -> None:
        """
        Queue a deleted message for erasure again, now that its redaction is readable.

        The message's placeholder is built from the redaction, so it could not be added
        earlier. This does nothing unless ``message`` is a redaction.
        """
        if isinstance(message.body, Redaction):
            target = message.body.target.id
            self._enqueue_messages(target.author, [target])
            self.has_backlog = True

    def handle_repair(self, n: int) -> None:
        """Queue a repaired batch, which may have missed a deletion while corrupt."""
        self._database.execute(f"{_ENQUEUE} VALUES (?)", (n,))
        self._skipped.discard(n)
        self.has_backlog = True
        self.record_traces()

    def retry_corrupt(self) -> None:
        """Make ``step`` try the corrupt batches again, and report those that remain."""
        self._skipped.clear()
        self.has_backlog = self._is_anything_queued()

    def _erase_arrival(self, stored: StoredBatch) -> StoredBatch:
        erased = erase_batch(stored, self._keys_for(stored.batch))
        if erased is not stored:
            self.originals.append(stored.batch.encoded)
        return erased

    def _keys_for(self, *batches: Batch) -> dict[bytes, bytes]:
        """
        Return the known deletion keys for the batches' entries, indexed by key hash.
        """
        locks: dict[AuthorKey, list[str]] = {}
        for batch in batches:
            for entry in batch.entries():
                if entry.lock is not None and not entry.is_erased:
                    device = lock_owner(entry, batch.feed.author)
                    locks.setdefault(device, []).append(entry.lock.hex())
        columns = [
            key
            for device, its_locks in locks.items()
            for (key,) in self._database.execute(
                _SELECT_KEYS, (json.dumps(its_locks), device)
            )
        ]
        return {lock_of(key): key for key in _parse_keys(columns)}

    def _enqueue_messages(self, author: AuthorKey, targets: Iterable[EntryId]) -> None:
        positions = [(to_signed(target.epoch), target.seq) for target in targets]
        self._database.execute(
            _ENQUEUE_MESSAGES, {"author": author, "positions": json.dumps(positions)}
        )

    # --- Stored batches ---------------------------------------------------------------

    def step(self, *, newest_first: bool = False) -> int:
        """Erase a few queued batches, and return the estimated bytes written."""
        read_bytes = 0
        written_bytes = 0
        for n in self._next_queued(newest_first=newest_first):
            if read_bytes >= MAX_STEP_BYTES:
                break
            feed_row, author, epoch, first, encoded = self._database.execute(
                "SELECT feed, author, epoch, first, encoded"
                " FROM batches JOIN feeds ON id = feed WHERE n = ?",
                (n,),
            ).fetchone()
            feed = FeedId(author, to_unsigned(epoch))
            try:
                batch = Batch.parse(encoded).with_feed(feed)
                read_bytes += len(encoded)
                queued = _QueuedBatch(n=n, feed_row=feed_row, batch=batch)
                written_bytes += self._erase_batch(queued)
            except DecodeError:
                # The batch is erased when it has been fetched again.
                self._skipped.add(n)
                self.corrupt.append((feed, first))
            else:
                self._database.execute("DELETE FROM erasure_queue WHERE n = ?", (n,))
        self.has_backlog = self._is_anything_queued()
        return written_bytes

    def _is_anything_queued(self) -> bool:
        return bool(self._next_queued(newest_first=False))

    def _next_queued(self, *, newest_first: bool) -> list[int]:
        rows = self._database.execute(
            f"SELECT n FROM erasure_queue WHERE n NOT IN {_ITEMS}"
            f" ORDER BY position {'DESC' if newest_first else 'ASC'} LIMIT ?",
            (json.dumps(list(self._skipped)), MAX_BATCHES_PER_STEP),
        )
        return [n for (n,) in rows]

    def _erase_batch(self, queued: _QueuedBatch) -> int:
        """Apply all known deletions to a stored batch, and return the bytes written."""
        batch = queued.batch.erase(self._keys_for(queued.batch))
        written_bytes = 0
        if batch is not queued.batch:
            self._database.execute(
                "UPDATE batches SET encoded = ? WHERE n = ?", (batch.encoded, queued.n)
            )
            self.originals.append(queued.batch.encoded)
            self.record_traces()
            written_bytes += COPIES_OF_TEXT * len(queued.batch.encoded)
        erased = {
            seq: entry
            for seq, entry in enumerate(batch.entries(), start=batch.first)
            if entry.is_erased
        }
        if erased:
            without_rows = self._erase_rows(queued, erased)
            self._insert_placeholders(queued, without_rows)
        return written_bytes + ROW_BYTES * len(erased)

    def _erase_rows(
        self, queued: _QueuedBatch, erased: Mapping[int, Entry]
    ) -> dict[int, Entry]:
        """
        Clear the content from the message rows of erased entries.

        ``erased`` maps sequence numbers to entries. The result is the same mapping,
        reduced to the entries that have no row in the ``entries`` table.
        """
        execute = self._database.execute
        numbers = [queued.number_of(seq) for seq in erased]
        execute(f"DELETE FROM edits WHERE n IN {_ITEMS}", (json.dumps(numbers),))
        at_positions = f"WHERE feed = ? AND seq IN {_ITEMS}"
        positions = (queued.feed_row, json.dumps(list(erased)))
        execute(f"DELETE FROM withheld {at_positions}", positions)

        without_rows = dict(erased)
        for n, seq, is_erased, encoded_body in execute(
            f"SELECT n, seq, erased, body FROM entries {at_positions}", positions
        ).fetchall():
            without_rows.pop(seq, None)
            if is_erased:
                continue
            body = empty_body(body_from_columns("", encoded_body, is_erased=True))
            execute(
                "UPDATE entries SET erased = 1, text = '', body = ?,"
                " search_text = NULL, spans = NULL, mentions = NULL WHERE n = ?",
                (msgpack.encode(body), n),
            )
            self.record_traces()
        return without_rows

    def _insert_placeholders(
        self, queued: _QueuedBatch, erased: Mapping[int, Entry]
    ) -> None:
        """
        Add placeholder rows for messages that were erased before they arrived here.

        The conversation and the sender were part of the body, so they are taken from
        the redaction. No row is added if this node cannot read the redaction. Chat has
        already invalidated any redaction that did not come from a device of the
        message's sender.
        """
        batch = queued.batch
        references = {
            pack_reference(Reference(id=feed.entry(seq), order_key=entry.order_key))
            for seq, entry in erased.items()
            for feed in (batch.feed, batch.signed)
        }
        if not references:
            return
        rows = self._database.execute(
            f"{select_messages()} WHERE target IN ({', '.join('?' * len(references))})"
            " AND +kind = ? GROUP BY target",
            (*references, MessageKind.REDACT.value),
        ).fetchall()
        for redaction in map(message_from_row, rows):
            if isinstance(redaction.body, Redaction):
                seq = redaction.body.target.id.seq
                body = placeholder_for(redaction.body)
                if body is not None:
                    self._insert_placeholder(queued, seq, body, redaction)

    def _insert_placeholder(
        self, queued: _QueuedBatch, seq: int, body: Written, redaction: ChatMessage
    ) -> None:
        entry = queued.batch.entries()[seq - queued.batch.first]
        self._database.execute(
            """
            INSERT OR IGNORE INTO entries (n, feed, seq, order_key, wall, arrived, late,
                gap, erased, conversation, thread, sender, kind, body, text)
            SELECT :n, :feed, :seq, :order_key, :wall, arrived, 0, 0,
                1, conversation, thread, sender, :kind, :body, ''
            FROM entries WHERE n = :redaction
            """,
            {
                "n": queued.number_of(seq),
                "feed": queued.feed_row,
                "seq": seq,
                "order_key": to_signed(entry.order_key),
                "wall": displayed_time(entry.wall_ms, redaction.arrived_ms),
                "kind": body.kind.value,
                "body": msgpack.encode(body),
                "redaction": redaction.n,
            },
        )
        self._placeholders.append(
            Reference(queued.batch.feed.entry(seq), entry.order_key)
        )

    def record_traces(self) -> None:
        """Note that the files may still contain text that has been deleted."""
        if not self.has_left_traces:
            self.has_left_traces = True
            set_mark(self._database, "unerased", 1)


def edit_rows(batch: Batch, first_n: int) -> Iterator[tuple[int, AuthorKey, str]]:
    """
    Yield a row of the ``edits`` table for each unerased edit or file record in a batch.
    """
    for n, entry in enumerate(batch.entries(), start=first_n):
        if entry.target is not None and entry.lock is not None and not entry.is_erased:
            yield n, entry.target.author, entry.lock.hex()


def write_deletions(
    database: sqlite3.Connection, author: AuthorKey, keys: Iterable[bytes]
) -> None:
    """Remember an author's deletion keys."""
    by_lock = {lock_of(key).hex(): key.hex() for key in keys}
    database.execute(
        "INSERT OR IGNORE INTO deletions SELECT ?, key, value FROM json_each(?)",
        (author, json.dumps(by_lock)),
    )


def read_deletions(
    database: sqlite3.Connection,
) -> Iterator[tuple[AuthorKey, list[bytes]]]:
    """Yield each author's deletion keys, oldest first. Corrupt rows are skipped."""
    rows = database.execute(
        "SELECT author, key FROM deletions WHERE typeof(author) = 'blob'"
        " ORDER BY author, rowid"
    )
    for author, group in groupby(rows, key=itemgetter(0)):
        yield author, list(_parse_keys(key for _, key in group))


def _parse_keys(columns: Iterable[str]) -> Iterator[bytes]:
    for column in columns:
        with suppress(TypeError, ValueError):
            yield bytes.fromhex(column)


def _by_device(stored: StoredBatch) -> dict[AuthorKey, list[tuple[EntryId, bytes]]]:
    """
    Group the deletions in a batch by the device that sent the deleted message.

    Each deletion is the message's ID and the secret key that authorizes erasing it.
    """
    groups: dict[AuthorKey, list[tuple[EntryId, bytes]]] = {}
    for target, key in deletions_in(stored):
        groups.setdefault(target.author, []).append((target, key))
    return groups
