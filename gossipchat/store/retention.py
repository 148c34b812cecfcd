"""
What retention removes: entries that are too old, or too many for the disk.

Entries go run by run from the beginning of their feed. The feed's floor is the last
entry that was removed: it never sinks, and what is at or below it is neither kept nor
asked of other nodes. ``StoreConfig`` has the limits.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import pairwise
from math import inf

from gossipchat.chat.messages import ROOM_CHANGE
from gossipchat.chat.private_rooms import MAX_RECORD_BYTES, RECORD_OVERHEAD_BYTES
from gossipchat.log.clock import milliseconds
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import to_unsigned
from gossipchat.types import AuthorKey, BoundedDict, FeedId

STEP = 256
"""Runs removed in one transaction."""

DAY_MS = 24 * 3_600_000
MAX_TRACKED_DAYS = 16_384
"""Of all authors together; those of which something came last are counted."""

RULES = """
    SELECT author, epoch, seq, hlc, wall, name, nick, kind, text
    FROM entries INDEXED BY {index}
    JOIN feeds ON feeds.id = feed JOIN rooms ON rooms.id = room
    WHERE kind IN ('mode', 'invite', 'kick')
"""
_OLDEST_RULES = """
    DELETE FROM old_rules WHERE (author, epoch, seq) IN (
        SELECT author, epoch, seq FROM old_rules ORDER BY hlc DESC LIMIT -1 OFFSET 10000
    )
"""
"""Rules of rooms outlive the entries that set them: the last 10,000 of them."""

_OLDEST_KEYS = """
    DELETE FROM room_records WHERE rowid IN (
        SELECT id FROM (
            SELECT rowid AS id, sum(length(body) + ?2)
                OVER (PARTITION BY author, kind ORDER BY rowid DESC) AS newer
            FROM room_records WHERE kind != ?1
        ) WHERE newer > ?3
    )
"""
"""Keys of private rooms that chat would not remember anyway. Changes always stay."""

_LOWEST_RUNS = f"""
    SELECT coalesce((SELECT hlc FROM entries WHERE feed = id AND seq = last),
        {2**63 - 1}), n
    FROM feeds CROSS JOIN runs
        ON n = (SELECT n FROM runs WHERE feed = id ORDER BY first LIMIT 1)
"""
"""Date and arrival number of each feed's lowest run; one not shown yet sorts last."""


class Retention:
    """
    Counts what authors say, and removes what is too much, inside transactions.

    A day is by its author's clock, not what has come within one: who fetches a long
    history gets all of it at once, and must not take that for a flood. Only what is
    committed counts: what a full disk refuses comes again.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._execute = database.execute
        self.daily_bytes = BoundedDict[tuple[AuthorKey | None, int], int](
            MAX_TRACKED_DAYS
        )
        """Bytes since the start, by author and day. None: we, who have no quota."""
        self.uncommitted: list[tuple[tuple[AuthorKey | None, int], int]] = []
        self._floors: dict[int, FloorRaised] = {}
        self._left = self.removed = 0
        """Runs that may still go in this step, and entries that have gone in it."""

    def add(self, author: AuthorKey | None, size: int, said_ms: int) -> None:
        """*author* has said *size* bytes at *sent_ms*; below 0: they were removed."""
        self.uncommitted.append(((author, said_ms // DAY_MS), size))

    def commit(self) -> None:
        """What was added is on disk."""
        for day, size in self.uncommitted:
            self.daily_bytes.put(day, self.daily_bytes.get(day, 0) + size)
        self.uncommitted.clear()

    def trim(self, config: StoreConfig, wall_ms: int) -> tuple[FloorRaised, ...]:
        """Remove ``STEP`` runs at most; the floors that have risen. None: done."""
        self._left, self.removed, self._floors = STEP, 0, {}
        for (author, day), size in self.daily_bytes.items():
            if author is not None and 0 < (quota := config.author_bytes_per_day) < size:
                self.add(author, -self._remove(author, size - quota), day * DAY_MS)
        if config.max_age:
            self._remove(None, before_ms=wall_ms - int(config.max_age * 1000))
        if config.max_bytes:
            self._by_size(config.max_bytes)
        if self._floors:
            self._execute(_OLDEST_RULES)
            self._execute(
                _OLDEST_KEYS, (ROOM_CHANGE, RECORD_OVERHEAD_BYTES, MAX_RECORD_BYTES)
            )
        return tuple(self._floors.values())

    def _by_size(self, max_bytes: int) -> None:
        """
        Those who have said most lose their oldest, until they have no more than the
        next ones: else whoever floods would delete what all others have said.
        """
        pages, free, page_bytes = (
            self._execute(f"PRAGMA {what}").fetchone()[0]
            for what in ("page_count", "freelist_count", "page_size")
        )
        held = (pages - free) * page_bytes
        if held <= max_bytes:
            return
        query = "SELECT author, sum(bytes) FROM feeds GROUP BY author ORDER BY 2 DESC"
        sizes = dict(self._execute(query))
        excess = sum(sizes.values()) * (held - max_bytes) // held + 1
        share = fair_share(sizes.values(), excess)
        for author, size in sizes.items():
            if size > share:
                self._remove(author, size - share)

    def _remove(
        self, author: AuthorKey | None, excess: float = inf, before_ms: float = inf
    ) -> int:
        """
        Remove the oldest that *author* (None: anybody) said before *before_ms*, about
        *excess* bytes at most; how many it were. Dates decide: what came first may be
        the newest, to a node that has joined late.
        """
        where = "WHERE author = :author" if author else ""
        runs = sorted(self._execute(f"{_LOWEST_RUNS} {where}", {"author": author}))
        removed = 0
        while runs and removed < excess and self._left > 0:
            hlc, n = heappop(runs)
            if milliseconds(to_unsigned(hlc)) >= before_ms:
                break
            delete = "DELETE FROM runs WHERE n = ? RETURNING feed, last, tip, encoded"
            feed, last, tip, encoded = self._execute(delete, (n,)).fetchone()
            self._raise_floor(feed, last, tip)
            self._left -= 1
            removed += len(encoded)
            for above in self._execute(f"{_LOWEST_RUNS} WHERE id = ?", (feed,)):
                heappush(runs, above)
        return removed

    def _raise_floor(self, feed: int, last: int, tip: bytes) -> None:
        below, floor = "feed = ? AND seq <= ?", (feed, last)
        rules = RULES.format(index="entries_by_id")
        self._execute(f"REPLACE INTO old_rules {rules} AND {below}", floor)
        for table in ("entries", "future"):
            deleted = self._execute(f"DELETE FROM {table} WHERE {below}", floor)
            self.removed += deleted.rowcount
        author, epoch, last, tip = self._execute(  # a run may have come below the floor
            "UPDATE feeds SET floor_tip = iif(floor < :last, :tip, floor_tip),"
            " floor = max(floor, :last) WHERE id = :feed"
            " RETURNING author, epoch, floor, floor_tip",
            {"last": last, "tip": tip, "feed": feed},
        ).fetchone()
        self._floors[feed] = FloorRaised(FeedId(author, to_unsigned(epoch)), last, tip)


def fair_share(sizes: Iterable[int], excess: int) -> int:
    """What is left to each of the largest of *sizes* when they give *excess* away."""
    ordered = [*sorted(sizes, reverse=True), 0]
    left = -excess
    for count, (size, next_size) in enumerate(pairwise(ordered), 1):
        left += size
        if left >= count * next_size:
            return left // count
    return 0
