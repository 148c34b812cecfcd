"""The tables of the signed batches, and of the feeds that they form."""

from gossipchat.cluster.log.batch import PREV_OFFSET

PREV_HASH = f"substr(encoded, {PREV_OFFSET + 1}, 32)"
"""An SQL expression on the ``batches`` table for the tip of the previous batch."""


def _add_range(row: str, step: int) -> str:
    """Build the statements that add a batch to ``boundaries``, or subtract it."""
    return f"""
        INSERT INTO boundaries
        VALUES ({row}.feed, {row}.first - 1, {step}), ({row}.feed, {row}.last, {-step})
        ON CONFLICT DO UPDATE SET step = step + excluded.step;
        DELETE FROM boundaries
        WHERE feed = {row}.feed AND seq = {row}.first - 1 AND step = 0;
        DELETE FROM boundaries
        WHERE feed = {row}.feed AND seq = {row}.last AND step = 0;
    """


TABLES = f"""
    CREATE TABLE feeds (
        id INTEGER PRIMARY KEY,
        author BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        signed INTEGER NOT NULL,  -- the epoch in its batches, which differs in a branch
        floor INTEGER NOT NULL DEFAULT 0,
        floor_tip BLOB,  -- the tip of the batch that ends at the floor
        floor_order_key INTEGER NOT NULL DEFAULT {-(2**63)},  -- highest deleted
        -- Where a branch starts, once retention has deleted its first entries.
        root_first INTEGER,
        root_prev BLOB,
        is_restricted INTEGER NOT NULL DEFAULT 0,  -- whether a removal was applied
        UNIQUE (author, epoch)
    ) STRICT;
    CREATE INDEX branches ON feeds (author, signed);

    -- One row per signed batch. n is the arrival number of the batch's first entry.
    CREATE TABLE batches (
        n INTEGER PRIMARY KEY,
        feed INTEGER NOT NULL,
        first INTEGER NOT NULL,
        last INTEGER NOT NULL,
        tip BLOB NOT NULL,
        order_key INTEGER NOT NULL,  -- of its last entry
        cost INTEGER NOT NULL,  -- see allowance.batch_cost
        arrived INTEGER NOT NULL,  -- by the wall clock
        kept_since INTEGER NOT NULL,  -- by the RetentionClock
        encoded BLOB NOT NULL
    ) STRICT;
    CREATE UNIQUE INDEX batches_by_place ON batches (feed, first, last);
    CREATE TRIGGER branch_trimmed AFTER DELETE ON batches BEGIN
        UPDATE feeds SET root_first = old.first,
            root_prev = substr(old.encoded, {PREV_OFFSET + 1}, 32)
        WHERE id = old.feed AND signed != epoch
            AND (root_first IS NULL OR root_first > old.first);
    END;

    -- Where each feed's stored ranges start and end, so that startup need not read its
    -- batches. A batch adds 1 at the sequence number before it and -1 at its last one,
    -- so the rows between consecutive batches cancel out.
    CREATE TABLE boundaries (
        feed INTEGER, seq INTEGER, step INTEGER NOT NULL, PRIMARY KEY (feed, seq)
    ) STRICT, WITHOUT ROWID;
    CREATE TRIGGER range_added AFTER INSERT ON batches
        BEGIN {_add_range("new", 1)} END;
    CREATE TRIGGER range_deleted AFTER DELETE ON batches
        BEGIN {_add_range("old", -1)} END;
    CREATE TRIGGER range_moved AFTER UPDATE OF feed, first, last ON batches
        BEGIN {_add_range("old", -1)} {_add_range("new", 1)} END;
"""
