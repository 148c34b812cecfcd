"""Read which parts of each feed are stored, and single batches."""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.log.batch_rows import BatchRow, check_row
from gossipchat.chat.storage.schema.log import PREV_HASH
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.feed import Feed, Root, Segment

_SELECT_SEGMENT = f"""
    SELECT (SELECT {PREV_HASH} FROM batches WHERE feed = ?1 AND first = ?2),
        order_key, feed, first, last, tip, encoded
    FROM batches WHERE feed = ?1 AND first <= ?3 ORDER BY first DESC LIMIT 1
"""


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
        segments = []
        last_order_key = 0
        for ends in read_ranges(database, feed_row):
            segment, last_order_key = _read_segment(database, feed_row, *ends)
            segments.append(segment)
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
                last_order_key=last_order_key,
            )


def read_branches(database: sqlite3.Connection, signed: FeedId) -> list[Feed]:
    """Return a signed feed and its branches."""
    where = "author = ? AND signed = ?"
    return list(read_feeds(database, where, signed.author, to_signed(signed.epoch)))


def read_tip(database: sqlite3.Connection, feed: FeedId, last: int) -> bytes | None:
    """Return the hash of the stored batch that ends at entry ``last``, if any."""
    tip: bytes | None = fetch_value(
        database,
        "SELECT tip FROM feeds CROSS JOIN batches ON feed = feeds.id"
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
        "SELECT author, epoch, encoded FROM batches JOIN feeds ON id = feed"
        " WHERE n = ?",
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


def read_batches_by(
    database: sqlite3.Connection, author: AuthorKey, where: str, *parameters: object
) -> Iterator[Batch]:
    """Yield an author's intact batches that match an SQL condition."""
    rows = database.execute(
        "SELECT n FROM feeds CROSS JOIN batches ON feed = feeds.id"
        f" WHERE author = ? AND {where}",
        (author, *parameters),
    )
    return filter(None, (read_batch(database, n) for (n,) in rows))


def _read_segment(
    database: sqlite3.Connection, feed_row: int, first: int, last: int
) -> tuple[Segment, int]:
    """Return a gapless part of a feed, and the order key of its last entry."""
    prev, order_key, *columns = database.execute(
        _SELECT_SEGMENT, (feed_row, first, last)
    ).fetchone()
    last_batch = BatchRow._make(columns)
    # A corrupt tip would make the next batch look like a fork.
    check_row(last_batch)
    segment = Segment(first=first, last=last, prev=prev, tip=last_batch.tip)
    return segment, to_unsigned(order_key)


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
