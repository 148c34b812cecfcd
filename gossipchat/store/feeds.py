"""Read which parts of each feed are stored, and single batches."""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress

from gossipchat.errors import DecodeError
from gossipchat.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.log.feed import Feed, Root, Segment
from gossipchat.store.batch_rows import SELECT_BATCHES, BatchRow, parse_batch
from gossipchat.store.database import PREV_HASH, fetch_value, to_signed, to_unsigned
from gossipchat.types import FeedId


def read_feeds(
    database: sqlite3.Connection, where: str = "true", *parameters: object
) -> Iterator[Feed]:
    """Yield the feeds that match an SQL condition, in the order of first arrival."""
    rows = database.execute(
        "SELECT id, author, epoch, signed, floor, floor_tip, floor_order_key,"
        f" root_first, root_prev FROM feeds WHERE {where} ORDER BY id",
        parameters,
    )
    for (
        feed_row,
        author,
        epoch,
        signed_epoch,
        floor,
        tip,
        order_key,
        first,
        prev,
    ) in rows:
        segments = list(_read_segments(database, feed_row))
        if segments or floor:
            feed_id = FeedId(author, to_unsigned(epoch))
            signed_id = FeedId(author, to_unsigned(signed_epoch))
            root = Root(first=first, prev=prev) if first else None
            yield Feed(
                feed_id,
                segments,
                floor,
                signed_id,
                floor_tip=tip,
                floor_order_key=to_unsigned(order_key),
                root=root,
                last_order_key=_read_last_order_key(database, feed_row),
            )


def read_branches(database: sqlite3.Connection, signed: FeedId) -> list[Feed]:
    """Return a signed feed and its branches."""
    where = "author = ? AND signed = ?"
    return list(read_feeds(database, where, signed.author, to_signed(signed.epoch)))


def read_tip(database: sqlite3.Connection, feed: FeedId, last: int) -> bytes | None:
    """Return the hash of the stored batch that ends at entry ``last``, if any."""
    tip: bytes | None = fetch_value(
        database,
        "SELECT tip FROM feeds CROSS JOIN runs ON feed = feeds.id"
        " WHERE author = ? AND epoch = ? AND first BETWEEN ? AND ? AND last = ?",
        feed.author,
        to_signed(feed.epoch),
        last - MAX_BATCH_ENTRIES,
        last,
        last,
    )
    return tip


def read_batch(database: sqlite3.Connection, n: int | None) -> Batch | None:
    """Read a batch by its arrival number. A corrupt one counts as missing."""
    row = database.execute(
        "SELECT author, epoch, encoded FROM runs JOIN feeds ON id = feed WHERE n = ?",
        (n,),
    ).fetchone()
    if row is None:
        return None
    author, epoch, encoded = row
    with suppress(DecodeError):
        batch = Batch.parse(encoded).with_feed(FeedId(author, to_unsigned(epoch)))
        batch.entries()
        return batch
    return None


def _read_last_order_key(database: sqlite3.Connection, feed_row: int) -> int:
    query = "SELECT order_key FROM runs WHERE feed = ? ORDER BY first DESC LIMIT 1"
    order_key = fetch_value(database, query, feed_row)
    return 0 if order_key is None else to_unsigned(order_key)


def _read_segments(database: sqlite3.Connection, feed_row: int) -> Iterator[Segment]:
    for first, last in read_ranges(database, feed_row):
        prev = fetch_value(
            database,
            f"SELECT {PREV_HASH} FROM runs WHERE feed = ? AND first = ?",
            feed_row,
            first,
        )
        columns = database.execute(
            f"{SELECT_BATCHES} WHERE feeds.id = ? AND first <= ?"
            " ORDER BY first DESC LIMIT 1",
            (feed_row, last),
        ).fetchone()
        last_batch = BatchRow._make(columns)
        # This raises if the tip is corrupt, which would make the next batch look like
        # a fork.
        parse_batch(last_batch)
        yield Segment(first=first, last=last, prev=prev, tip=last_batch.tip)


def read_ranges(
    database: sqlite3.Connection, feed_row: int
) -> Iterator[tuple[int, int]]:
    """Yield the first and last sequence numbers of each gapless part of a feed."""
    first = 0
    depth = 0
    for seq, step in database.execute(
        "SELECT seq, step FROM boundaries WHERE feed = ? ORDER BY seq", (feed_row,)
    ).fetchall():
        if not depth:
            first = seq + 1
        depth += step
        if not depth:
            yield first, seq
