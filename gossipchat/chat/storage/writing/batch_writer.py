"""
Store batches, together with everything that is derived from them on arrival.

Each batch is a row of ``batches``, without any bodies that have been deleted (see
``erasure``). ``message_writer`` builds the rows for the chat messages in it.
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import StorageError
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.chat.model.authority import is_action, is_shown_on_arrival
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.deletions import erased_arrivals
from gossipchat.chat.protocol.core.events import Persist, StoredBatch
from gossipchat.chat.storage.branches import has_other_entry, last_to_move, move_entries
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.files.file_records import file_record_rows
from gossipchat.chat.storage.log.local_feed import record_local_end
from gossipchat.chat.storage.messages.erasure import edit_rows
from gossipchat.chat.storage.private_rooms.room_keys import NewBatch
from gossipchat.chat.storage.revocations import write_revocations
from gossipchat.chat.storage.writing.bookkeeping import (
    WAL_BYTES_PER_ROW,
    FeedRow,
    Row,
    insert_rows,
)
from gossipchat.chat.storage.writing.facts import write_fact
from gossipchat.chat.storage.writing.message_writer import NewMessage
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.feed import is_permanent
from gossipchat.cluster.replication.allowance import batch_cost

_INSERT_BATCH = "INSERT INTO batches VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"

_ADD_USAGE = (
    "INSERT INTO usage VALUES (?, ?)"
    " ON CONFLICT DO UPDATE SET received = received + excluded.received"
)


def write_request(tables: LogTables, request: Persist) -> events.Persisted:
    """Store batches like ``write_batches``, with fewer statements for broadcasts."""
    # Beside a thread that computes, each statement waits for the GIL several times.
    if request.is_local and len(request.batches) == 1 and not request.history:
        (stored,) = request.batches
        if len(stored.broadcasts) == stored.batch.count:
            first_n = tables.counters.next_n
            news = write_broadcasts(tables, stored, request.arrived_ms)
            return events.Persisted(number=request.number, first_n=first_n, news=news)
    return write_batches(tables, request)


def write_batches(tables: LogTables, request: Persist) -> events.Persisted:
    """
    Store batches together with their messages.

    Every entry takes an arrival number. If a batch is already stored, its numbers
    are left unused. So is the number of a reply that has to wait for its parent,
    and that of a remote action, which has to be judged.

    Raises:
        StorageError: A different batch is stored at the same position, or a local
            batch does not chain to the stored ones because an earlier write failed.
    """
    first_n = tables.counters.next_n
    rows_by_table: dict[str, list[Row]] = defaultdict(list)
    # Rows are inserted at the end, so duplicates within the request need tracking.
    added: dict[FeedId, set[int]] = defaultdict(set)
    already_stored: list[int] = []
    arrivals: list[NewMessage] = []
    received: Counter[AuthorKey] = Counter()
    new_batches: list[NewBatch] = []
    has_new_keys = False
    batches = tables.eraser.before_write(request.batches)
    overlapping_feeds = _overlapping_feeds(tables, batches)
    kept_since = tables.retention.kept_since(request.arrived_ms)

    for position, stored in enumerate(batches):
        batch = stored.batch
        feed = tables.row_ids.feed(batch.feed, batch.signed.epoch)
        seqs = range(batch.first, batch.last + 1)
        is_repeated = not added[batch.feed].isdisjoint(seqs)
        may_be_stored = batch.feed in overlapping_feeds
        if is_repeated or (may_be_stored and _overwrite_if_stored(tables, feed, batch)):
            already_stored.append(position)
        else:
            added[batch.feed].update(seqs)
            cost = batch_cost(batch)
            received[batch.feed.author] += cost
            _advance_feed(tables, feed, batch, cost, is_local=request.is_local)
            _save_records(tables, stored)
            new_batches.append(NewBatch(stored, tables.counters.next_n))
            has_new_keys |= tables.shared.add(
                stored, tables.counters.next_n, is_local=request.is_local
            )
            for table, row in _rows_for_batch(
                tables, feed, stored, cost, request.arrived_ms, kept_since
            ):
                rows_by_table[table].append(row)
            offset = tables.counters.next_n - batch.first
            arrivals += [
                NewMessage(offset + message.id.seq, feed.id, message)
                for message in stored.messages
                if not message.is_withheld
                and is_shown_on_arrival(message, is_local=request.is_local)
            ]
        tables.counters.next_n += batch.count

    held = tables.messages.find_held(arrivals, request)
    late = tables.messages.find_late_arrivals(arrivals, held, request)
    for table, row in tables.messages.rows_for_arrivals(arrivals, held, late, request):
        rows_by_table[table].append(row)
    insert_rows(tables.database, rows_by_table)
    tables.database.executemany(_ADD_USAGE, received.items())
    tables.counters.written_bytes += tables.eraser.after_write(batches)
    shown = (arrival.message for arrival in arrivals if arrival.n not in held)
    placeholders = tables.eraser.take_placeholders()
    has_due_replies = tables.messages.wake_replies(chain(shown, placeholders))
    _save_order_key(tables.database, request.highest_order_key)
    if request.is_local and batches and not is_permanent(batches[-1].batch):
        record_local_end(tables.database, batches[-1], request.arrived_ms)
    has_due_room_messages, changed_rooms = tables.room_keys.add(
        new_batches, is_local=request.is_local
    )
    has_due_actions = _add_actions(tables, new_batches, is_local=request.is_local)
    visible = {arrival.n for arrival in arrivals} - held
    return events.Persisted(
        number=request.number,
        first_n=first_n,
        already_stored=tuple(already_stored),
        erased=erased_arrivals(batches, first_n),
        has_new_keys=has_new_keys,
        has_due_room_messages=has_due_room_messages,
        has_due_actions=has_due_actions,
        changed_rooms=changed_rooms,
        held=held,
        late=late,
        has_due_replies=has_due_replies,
        news=tables.news.add(request, new_batches, visible),
    )


def write_broadcasts(
    tables: LogTables, stored: StoredBatch, wall_ms: int
) -> events.News:
    """
    Store a local batch that has only broadcasts, just as ``write_batches`` would.

    This skips the searches for deletions, keys, replies and actions. It postpones no
    row, because any 1.x release must find the database whole after a crash.

    Raises:
        StorageError: The batch does not chain to the stored ones.
    """
    batch = stored.batch
    feed = tables.row_ids.feed(batch.feed, batch.signed.epoch)
    cost = batch_cost(batch)
    _advance_feed(tables, feed, batch, cost, is_local=True)
    kept_since = tables.retention.kept_since(wall_ms)
    row = _batch_row(tables, feed, batch, cost, wall_ms, kept_since)
    tables.database.execute(_INSERT_BATCH, row)
    tables.database.execute(_ADD_USAGE, (batch.feed.author, cost))
    _save_order_key(tables.database, batch.entries()[-1].order_key)
    record_local_end(tables.database, stored, wall_ms)
    first_n = tables.counters.next_n
    tables.counters.next_n += batch.count
    return tables.news.add_broadcasts(stored, first_n)


def rename_feed(tables: LogTables, change: Rename) -> None:
    """Move entries to another feed ID after a fork. This is safe to repeat."""
    row = tables.database.execute(
        "SELECT id, signed FROM feeds WHERE author = ? AND epoch = ?",
        (change.old.author, to_signed(change.old.epoch)),
    ).fetchone()
    if row is None or has_other_entry(tables.database, row[0], change):
        return
    old_row, signed_epoch = row
    new_row = tables.row_ids.feed(change.new, to_unsigned(signed_epoch)).id
    tables.actions.move(change, last_to_move(tables.database, old_row, change.part))
    moved_batches = move_entries(tables.database, old_row, new_row, change.part)
    tables.counters.written_bytes += WAL_BYTES_PER_ROW * moved_batches
    tables.row_ids.feed.cache_clear()


def _add_actions(
    tables: LogTables, batches: Sequence[NewBatch], *, is_local: bool
) -> bool:
    """Store the actions in new batches, and return whether any action is due."""
    actions = [
        replace(message, id=stored.batch.feed.entry(message.id.seq))
        for stored, _ in batches
        for message in filter(is_action, stored.messages)
    ]
    for action in actions:
        tables.counters.written_bytes += tables.actions.add(action, is_local=is_local)
    tables.counters.written_bytes += WAL_BYTES_PER_ROW * len(actions)
    authors = {stored.batch.feed.author for stored, _ in batches}
    return tables.actions.retry_unproven(authors) or bool(actions)


def _overlapping_feeds(
    tables: LogTables, batches: Sequence[StoredBatch]
) -> set[FeedId]:
    """
    Return the feeds for which some of the batches may already be stored.

    Backfill writes many consecutive batches into a gap. This rules out all of them
    with one query per feed.
    """
    by_feed: dict[FeedId, list[Batch]] = defaultdict(list)
    for stored in batches:
        by_feed[stored.batch.feed].append(stored.batch)
    overlapping = set()
    for feed_id, its_batches in by_feed.items():
        feed = tables.row_ids.feed(feed_id, its_batches[0].signed.epoch)
        first = min(batch.first for batch in its_batches)
        last = max(batch.last for batch in its_batches)
        if _find_overlap(tables, feed, first, last) is not None:
            overlapping.add(feed_id)
    return overlapping


def _find_overlap(
    tables: LogTables, feed: FeedRow, first: int, last: int
) -> tuple[int, int, int, bytes] | None:
    """
    Find a stored batch that overlaps a range of sequence numbers, if there is one.

    The result is the batch's arrival number, its first and last sequence numbers,
    and its last hash.
    """
    if first > feed.last:
        return None
    row: tuple[int, int, int, bytes] | None = tables.database.execute(
        "SELECT n, first, last, tip FROM batches"
        " WHERE feed = ? AND first BETWEEN ? AND ? AND last >= ? LIMIT 1",
        (feed.id, first - MAX_BATCH_ENTRIES + 1, last, first),
    ).fetchone()
    return row


def _overwrite_if_stored(tables: LogTables, feed: FeedRow, batch: Batch) -> bool:
    """
    Return whether a batch is already stored, and if so, overwrite its bytes.

    This is how a corrupt batch is repaired after it has been fetched again.
    """
    overlapping = _find_overlap(tables, feed, batch.first, batch.last)
    if overlapping is None:
        return False
    n, first, last, tip = overlapping
    if (first, last, tip) != (batch.first, batch.last, batch.tip):
        raise StorageError("another branch of the feed is stored at this position")
    updated = tables.database.execute(
        "UPDATE batches SET encoded = ?1 WHERE n = ?2 AND encoded != ?1",
        (batch.encoded, n),
    )
    if updated.rowcount:
        tables.eraser.handle_repair(n)
        tables.room_keys.retry_batch(n, batch.count)
    return True


def _advance_feed(
    tables: LogTables, feed: FeedRow, batch: Batch, cost: int, *, is_local: bool
) -> None:
    """Advance a feed's end past a new batch, and count the batch's size."""
    is_chained = not feed.last or batch.prev == feed.tip
    if is_local and not (batch.first == feed.last + 1 and is_chained):
        raise StorageError("the previous message could not be saved")
    if batch.last > feed.last:
        feed.last = batch.last
        feed.tip = batch.tip

    tables.counters.stored_cost += cost
    tables.counters.written_bytes += cost + WAL_BYTES_PER_ROW * batch.count


def _save_records(tables: LogTables, stored: StoredBatch) -> None:
    """Save the records in a new batch that remain after retention has deleted it."""
    batch = stored.batch
    if batch.feed.author == tables.local_author:
        write_revocations(tables.database, batch)
    for record in stored.records:
        write_fact(tables.database, record)
        tables.counters.written_bytes += len(record.body) + WAL_BYTES_PER_ROW


def _rows_for_batch(
    tables: LogTables,
    feed: FeedRow,
    stored: StoredBatch,
    cost: int,
    arrived_ms: int,
    kept_since: int,
) -> Iterator[tuple[str, Row]]:
    """Yield the table names and rows for a batch and its withheld messages."""
    batch = stored.batch
    yield "batches", _batch_row(tables, feed, batch, cost, arrived_ms, kept_since)
    for edit_row in edit_rows(batch, tables.counters.next_n):
        yield "edits", edit_row
    for file_row in file_record_rows(batch, tables.counters.next_n):
        yield "file_records", file_row
    for message in stored.messages:
        if message.is_withheld and not is_action(message):
            encoded = msgpack.encode(replace(message, is_withheld=False))
            yield "withheld", (feed.id, message.id.seq, False, encoded, None)


def _batch_row(
    tables: LogTables,
    feed: FeedRow,
    batch: Batch,
    cost: int,
    arrived_ms: int,
    kept_since: int,
) -> Row:
    return (
        tables.counters.next_n,
        feed.id,
        batch.first,
        batch.last,
        batch.tip,
        to_signed(batch.entries()[-1].order_key),
        cost,
        arrived_ms,
        kept_since,
        batch.encoded,
    )


def read_order_key(database: sqlite3.Connection) -> int:
    """Return the highest ``Persist.highest_order_key`` that has been stored, or 0."""
    return int.from_bytes(get_mark(database, "order_key") or b"")


def _save_order_key(database: sqlite3.Connection, key: int) -> None:
    # The stored entries cannot tell, because some of their keys were never adopted.
    database.execute(
        "INSERT INTO marks VALUES ('order_key', ?1)"
        " ON CONFLICT DO UPDATE SET value = ?1 WHERE value < ?1",
        (key.to_bytes(8),),
    )
