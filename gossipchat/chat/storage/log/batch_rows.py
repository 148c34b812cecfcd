"""
Read batches from the ``batches`` table, and notice the corrupt ones.

SQLite does not notice a changed byte inside a batch, but a neighbor would. A batch's
*tip* is a hash of the whole batch, and is stored beside it, so comparing the two finds
corruption without verifying a signature.
"""

import sqlite3
from contextlib import suppress
from typing import NamedTuple

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import FeedId
from gossipchat.cluster.log.batch import Batch, verify_batch, verify_chained
from gossipchat.cluster.log.entry import GENESIS
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.replication.events import CorruptionFound

SELECT_BATCHES = """
    SELECT feed, first, last, tip, encoded
    FROM feeds CROSS JOIN batches ON feed = feeds.id
"""
"""A query for the columns of a ``BatchRow``."""


class BatchRow(NamedTuple):
    """A row of the ``batches`` table."""

    feed_row: int
    first: int
    last: int
    tip: bytes
    encoded: bytes


def parse_batch(row: BatchRow) -> Batch | None:
    """
    Return a row's batch, or None if the batch is corrupt.

    Raises:
        DecodeError: The batch is intact but does not match the rest of its row, which
            fetching the batch again would not repair.
    """
    try:
        batch = Batch.parse(row.encoded)
        if _matches(batch, row):
            verify_chained(batch, row.tip)
            return batch
        verify_batch(batch)
    except (DecodeError, TypeError):  # A corrupt row may claim that its batch is text.
        return None
    raise DecodeError(
        "batches", (row.first, row.last), "the range and tip of its batch"
    )


def check_row(row: BatchRow) -> None:
    """Raise what ``parse_batch`` would, without decoding the entries of a sound row."""
    with suppress(DecodeError, TypeError):
        if _matches(Batch.parse(row.encoded), row):
            return
    parse_batch(row)


def describe_corruption(
    database: sqlite3.Connection, feed: FeedId, row: BatchRow
) -> CorruptionFound:
    """Build the event that makes replication fetch a corrupt batch again."""
    # The batch's own bytes cannot be trusted, so take prev from the batch before it.
    previous = database.execute(
        "SELECT last, tip FROM batches WHERE feed = ? AND first < ?"
        " ORDER BY first DESC LIMIT 1",
        (row.feed_row, row.first),
    ).fetchone()
    prev = previous[1] if previous and previous[0] == row.first - 1 else GENESIS
    segment = Segment(first=row.first, last=row.last, prev=prev, tip=row.tip)
    return CorruptionFound(feed=feed, segment=segment)


def _matches(batch: Batch, row: BatchRow) -> bool:
    return (batch.first, batch.last, batch.tip) == (row.first, row.last, row.tip)
