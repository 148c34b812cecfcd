"""
Move stored entries between the branches of a forked feed.

Replication decides where entries belong (``gossipchat.cluster.replication.forks``).
Storage follows later, in its own thread, so retention may have deleted some of the
entries in the meantime. All functions must be called inside a transaction.
"""

import sqlite3
from typing import NamedTuple

from gossipchat.base.errors import DecodeError
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.reading.read_sets import FORGET_SKIPPABLE
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES, Batch
from gossipchat.cluster.log.feed import Segment

BATCHES_PER_STATEMENT = 64
"""Number of batches that one statement moves. SQLite keeps a copy of each page that a
statement changes in memory, and a branch can be as long as the history."""


class _BatchRow(NamedTuple):
    first: int
    last: int
    tip: bytes
    encoded: bytes

    def parse(self) -> Batch | None:
        """Return the batch, or None if it is corrupt."""
        try:
            batch = Batch.parse(self.encoded)
        except DecodeError:
            return None
        is_intact = (batch.first, batch.tip) == (self.first, self.tip)
        return batch if is_intact else None


def has_other_entry(
    database: sqlite3.Connection, feed_row: int, change: Rename
) -> bool:
    """Return whether the first batch to be moved to a branch has an unexpected hash."""
    row = _find_batch(database, feed_row, change.part.first)
    if row is None:
        return False
    if change.first_hash is not None:
        return row.tip != change.first_hash
    batch = row.parse()
    return batch is not None and batch.prev != change.part.prev


def last_to_move(database: sqlite3.Connection, old_row: int, part: Segment) -> int:
    """Return the last entry that ``move_entries`` will move."""
    # The range can end in a clone's batch that was never written, because we had just
    # written a longer one in its place. Our batch stays, with all of its entries.
    final = _find_batch(database, old_row, part.last)
    if final is not None and final.last > part.last:
        return final.first - 1
    return part.last


def move_entries(
    database: sqlite3.Connection, old_row: int, new_row: int, part: Segment
) -> int:
    """Move a range of entries to another feed, and return the number of batches."""
    last = last_to_move(database, old_row, part)
    names = {"old": old_row, "new": new_row, "first": part.first, "last": last}
    moved = 0
    while names["first"] <= last:
        next_first = fetch_value(
            database,
            "SELECT first FROM batches WHERE feed = ? AND first > ? AND first <= ?"
            f" ORDER BY first LIMIT 1 OFFSET {BATCHES_PER_STATEMENT - 1}",
            old_row,
            names["first"],
            last,
        )
        names["last"] = last if next_first is None else next_first - 1
        moved += _move_rows(database, names)
        names["first"] = names["last"] + 1
    _move_floor(database, old_row, new_row, part)
    if moved:
        # What the person has read may have been on the other branch.
        database.execute(FORGET_SKIPPABLE)
    # An author can make a node create any number of provisional branches in turn.
    database.execute(
        "DELETE FROM feeds WHERE id = :old AND signed != epoch AND floor = 0"
        " AND NOT EXISTS (SELECT 1 FROM batches WHERE feed = :old)",
        names,
    )
    return moved


def _move_rows(database: sqlite3.Connection, names: dict[str, int]) -> int:
    for table in ("entries", "withheld"):
        database.execute(
            f"UPDATE {table} SET feed = :new"
            " WHERE feed = :old AND seq BETWEEN :first AND :last",
            names,
        )
    return database.execute(
        "UPDATE OR IGNORE batches SET feed = :new"
        " WHERE feed = :old AND first BETWEEN :first AND :last",
        names,
    ).rowcount


def _find_batch(
    database: sqlite3.Connection, feed_row: int, seq: int
) -> _BatchRow | None:
    row = database.execute(
        "SELECT first, last, tip, encoded FROM batches"
        " WHERE feed = ? AND first BETWEEN ? AND ? AND last >= ?",
        (feed_row, seq - MAX_BATCH_ENTRIES + 1, seq, seq),
    ).fetchone()
    return _BatchRow._make(row) if row else None


def _move_floor(
    database: sqlite3.Connection, old_row: int, new_row: int, part: Segment
) -> None:
    """
    Update the retention floors when the entries in ``part`` move to another feed.

    A feed's *floor* is the last sequence number that retention has deleted. Nothing
    changes unless retention has already deleted entries in ``part``. In that case, the
    new feed's floor is raised, so that the node does not fetch those entries again.

    If the old feed's floor lies within ``part``, it is lowered, so that the old feed
    can still accept different entries that have the same sequence numbers.
    """
    floor, floor_tip, root_first = database.execute(
        "SELECT floor, floor_tip, root_first FROM feeds WHERE id = ?", (old_row,)
    ).fetchone()
    if floor < part.first:
        return
    database.execute(
        "UPDATE feeds SET floor_order_key ="
        " (SELECT max(floor_order_key) FROM feeds WHERE id IN (?1, ?2)) WHERE id = ?2",
        (old_row, new_row),
    )
    set_floor = "UPDATE feeds SET floor = ?1, floor_tip = ?2 WHERE id = ?3"
    raise_floor = f"{set_floor} AND floor < ?1"
    if floor > part.last:
        database.execute(raise_floor, (part.last, part.tip, new_row))
    else:
        database.execute(raise_floor, (floor, floor_tip, new_row))
        if root_first == part.first:
            database.execute(
                "UPDATE feeds SET floor = 0, floor_tip = NULL, root_first = NULL"
                " WHERE id = ?",
                (old_row,),
            )
        else:
            database.execute(set_floor, (part.first - 1, part.prev, old_row))
    database.execute(
        "UPDATE feeds SET root_first = ?1, root_prev = ?2"
        " WHERE id = ?3 AND coalesce(root_first > ?1, TRUE) AND signed != epoch",
        (part.first, part.prev, new_row),
    )
