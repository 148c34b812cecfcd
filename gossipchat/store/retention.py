"""
Delete old entries to enforce the limits in ``StoreConfig``.

Entries are deleted one batch at a time, from the start of their feed. The sequence
number of the last deleted entry is the feed's *floor*. The floor never decreases, and a
node neither keeps nor requests entries at or below it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import pairwise
from math import inf
from typing import NamedTuple

from gossipchat.chat.messages import ROOM_CHANGE
from gossipchat.chat.private_rooms import RECORD_OVERHEAD_BYTES
from gossipchat.log.clock import milliseconds
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import fetch_value, to_unsigned
from gossipchat.types import AuthorKey, BoundedDict, FeedId

MAX_RECORD_BYTES = 8 << 20
"""Limit on the keys, and on the welcomes, that are stored for each author."""

MAX_BATCHES_PER_TRIM = 256
"""Maximum number of batches that are deleted in one transaction."""

DAY_MS = 24 * 3_600_000

MAX_TRACKED_DAYS = 16_384
"""Maximum number of daily totals that are tracked for all authors together. The total
that was updated least recently is evicted first."""

MAX_OLD_RULES = 10_000
"""Maximum number of changes to room rules that are kept after their entries are
gone."""

SELECT_RULE_CHANGES = """
    SELECT author, epoch, seq, hlc, wall, name, nick, kind, text
    FROM entries INDEXED BY {index}
    JOIN feeds ON feeds.id = feed JOIN rooms ON rooms.id = room
    WHERE kind IN ('mode', 'invite', 'kick')
"""
"""A query for the entries that change room rules, with the columns of ``old_rules``."""

_DELETE_EXCESS_RULES = f"""
    DELETE FROM old_rules WHERE (author, epoch, seq) IN (
        SELECT author, epoch, seq FROM old_rules
        ORDER BY hlc DESC LIMIT -1 OFFSET {MAX_OLD_RULES}
    )
"""

_DELETE_EXCESS_KEYS = """
    DELETE FROM room_records WHERE rowid IN (
        SELECT id FROM (
            SELECT rowid AS id, sum(length(body) + :overhead)
                OVER (PARTITION BY author, kind ORDER BY rowid DESC) AS running_total
            FROM room_records WHERE kind != :change_kind
        ) WHERE running_total > :max_bytes
    )
"""
"""Deletes the old keys of private rooms, which chat would discard on loading anyway.
Membership changes are never deleted."""

_SELECT_FIRST_BATCHES = f"""
    SELECT coalesce((SELECT hlc FROM entries WHERE feed = id AND seq = last),
        {2**63 - 1}), n
    FROM feeds CROSS JOIN runs
        ON n = (SELECT n FROM runs WHERE feed = id ORDER BY first LIMIT 1)
"""
"""A query for the time and arrival number of the first stored batch of each feed. A
batch that is dated too far in the future to be shown gets the highest possible time."""


class AuthorDay(NamedTuple):
    """An author and a day, which together identify a daily byte total."""

    author: AuthorKey | None
    """The author, or None for this node, which is exempt from its own quota."""
    day: int
    """Days since the Unix epoch, in UTC."""


class Retention:
    """
    Track how much each author writes per day, and delete what exceeds the limits.

    A batch counts toward the day on which it was written, not the day on which it
    arrived. Otherwise, backfilling a long history would look like a flood. A batch also
    counts only once it has been committed, because a batch that a full disk rejects
    will arrive again.

    Attributes:
        daily_bytes: The bytes stored since startup, by author and day.
        deleted_entries: The number of entries that the last ``trim`` deleted.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self.daily_bytes = BoundedDict[AuthorDay, int](MAX_TRACKED_DAYS)
        self.deleted_entries = 0
        self._uncommitted: list[tuple[AuthorDay, int]] = []
        self._raised_floors: dict[int, FloorRaised] = {}
        self._batch_budget = 0

    def add(self, author: AuthorKey | None, size: int, written_ms: int) -> None:
        """
        Add to a daily total when the current transaction commits.

        Args:
            author: The author, or None for this node.
            size: The number of bytes. This is negative if they were deleted.
            written_ms: When the bytes were written, in milliseconds since the epoch.
        """
        key = AuthorDay(author=author, day=written_ms // DAY_MS)
        self._uncommitted.append((key, size))

    def commit(self) -> None:
        """Apply the pending changes to the daily totals after a successful commit."""
        for key, size in self._uncommitted:
            self.daily_bytes.put(key, self.daily_bytes.get(key, 0) + size)
        self._uncommitted.clear()

    def roll_back(self) -> None:
        """Discard the pending changes to the daily totals after a rollback."""
        self._uncommitted.clear()

    def local_bytes_on(self, wall_ms: int) -> int:
        """Return how many bytes this node wrote on the UTC day of the given time."""
        return self.daily_bytes.get(AuthorDay(author=None, day=wall_ms // DAY_MS), 0)

    def trim(self, config: StoreConfig, wall_ms: int) -> tuple[FloorRaised, ...]:
        """
        Delete up to ``MAX_BATCHES_PER_TRIM`` batches. Call this inside a transaction.

        Returns:
            The new floor of each affected feed. An empty result means that nothing
            exceeds the limits. Otherwise, there may be more to delete.
        """
        self._batch_budget = MAX_BATCHES_PER_TRIM
        self._raised_floors = {}
        self.deleted_entries = 0

        if config.author_bytes_per_day > 0:
            self._enforce_daily_quota(config.author_bytes_per_day)
        if config.max_age:
            cutoff_ms = wall_ms - int(config.max_age * 1000)
            self._delete_oldest(author=None, before_ms=cutoff_ms)
        if config.max_bytes:
            self._enforce_size_limit(config.max_bytes)

        if self._raised_floors:
            self._database.execute(_DELETE_EXCESS_RULES)
            self._database.execute(
                _DELETE_EXCESS_KEYS,
                {
                    "change_kind": ROOM_CHANGE,
                    "overhead": RECORD_OVERHEAD_BYTES,
                    "max_bytes": MAX_RECORD_BYTES,
                },
            )
        return tuple(self._raised_floors.values())

    def _enforce_daily_quota(self, quota: int) -> None:
        for (author, day), size in self.daily_bytes.items():
            if author is not None and size > quota:
                deleted_bytes = self._delete_oldest(author, target_bytes=size - quota)
                self.add(author, -deleted_bytes, day * DAY_MS)

    def _enforce_size_limit(self, max_bytes: int) -> None:
        """
        Enforce the size limit by trimming the authors that use the most space.

        These authors are all reduced to the same size. Simply deleting the oldest
        entries would let one author that floods the cluster erase everyone else's
        history.
        """
        page_count = fetch_value(self._database, "PRAGMA page_count")
        free_pages = fetch_value(self._database, "PRAGMA freelist_count")
        page_size = fetch_value(self._database, "PRAGMA page_size")
        used_bytes = (page_count - free_pages) * page_size
        if used_bytes <= max_bytes:
            return

        size_by_author = dict(
            self._database.execute(
                "SELECT author, sum(bytes) FROM feeds GROUP BY author ORDER BY 2 DESC"
            )
        )
        # Batches make up only part of the database. Assume that the derived rows and
        # indexes shrink in proportion to them.
        batch_bytes = sum(size_by_author.values())
        excess = batch_bytes * (used_bytes - max_bytes) // used_bytes + 1
        share = fair_share(size_by_author.values(), excess)
        for author, size in size_by_author.items():
            if size > share:
                self._delete_oldest(author, target_bytes=size - share)

    def _delete_oldest(
        self,
        author: AuthorKey | None,
        *,
        target_bytes: float = inf,
        before_ms: float = inf,
    ) -> int:
        """
        Delete the oldest batches, and return their total size in bytes.

        Age is judged by a batch's timestamp and not by its arrival, because a node that
        joins late fetches the newest batches first.

        Args:
            author: The author whose batches to delete, or None for all authors.
            target_bytes: Stop once this many bytes have been deleted.
            before_ms: Delete only batches that were written before this time.
        """
        where = "WHERE author = :author" if author else ""
        query = f"{_SELECT_FIRST_BATCHES} {where}"
        # A sorted list is a valid heap.
        candidates = sorted(self._database.execute(query, {"author": author}))
        deleted_bytes = 0
        while candidates and deleted_bytes < target_bytes and self._batch_budget > 0:
            hlc, n = heappop(candidates)
            if milliseconds(to_unsigned(hlc)) >= before_ms:
                break
            feed_row, last, tip, encoded = self._database.execute(
                "DELETE FROM runs WHERE n = ? RETURNING feed, last, tip, encoded", (n,)
            ).fetchone()
            self._raise_floor(feed_row, last, tip)
            self._batch_budget -= 1
            deleted_bytes += len(encoded)

            next_in_feed = f"{_SELECT_FIRST_BATCHES} WHERE id = ?"
            for candidate in self._database.execute(next_in_feed, (feed_row,)):
                heappush(candidates, candidate)
        return deleted_bytes

    def _raise_floor(self, feed_row: int, last: int, tip: bytes) -> None:
        """Delete a feed's entries up to ``last``, but keep changes to room rules."""
        execute = self._database.execute
        parameters = {"feed": feed_row, "last": last, "tip": tip}
        below_floor = "feed = :feed AND seq <= :last"
        rule_changes = SELECT_RULE_CHANGES.format(index="entries_by_id")
        execute(f"REPLACE INTO old_rules {rule_changes} AND {below_floor}", parameters)
        for table in ("entries", "future"):
            cursor = execute(f"DELETE FROM {table} WHERE {below_floor}", parameters)
            self.deleted_entries += cursor.rowcount

        # A batch that was in flight may have been stored below the existing floor.
        author, epoch, floor, floor_tip = execute(
            "UPDATE feeds SET floor_tip = iif(floor < :last, :tip, floor_tip),"
            " floor = max(floor, :last) WHERE id = :feed"
            " RETURNING author, epoch, floor, floor_tip",
            parameters,
        ).fetchone()
        self._raised_floors[feed_row] = FloorRaised(
            feed=FeedId(author, to_unsigned(epoch)), floor=floor, tip=floor_tip
        )


def fair_share(sizes: Iterable[int], excess: int) -> int:
    """
    Return the largest per-author size limit that frees at least ``excess`` bytes.

    The result is 0 if the sizes add up to less than ``excess``.
    """
    descending = [*sorted(sizes, reverse=True), 0]
    remaining = -excess
    for count, (size, next_size) in enumerate(pairwise(descending), start=1):
        # This is what the largest ``count`` sizes add up to after losing the excess.
        remaining += size
        if remaining >= count * next_size:
            return remaining // count
    return 0
