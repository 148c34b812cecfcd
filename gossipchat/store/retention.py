"""
What retention removes: entries that are too old, or too many for the disk.

Entries go run by run from the beginning of their feed. The feed's floor is the last
entry that was removed: it never sinks, and what is at or below it is neither kept nor
asked of other nodes. ``Trimmer`` removes a step; ``StoreConfig`` has the limits.
"""

from __future__ import annotations

import sqlite3
from collections import OrderedDict
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import pairwise

from gossipchat.chat.messages import ROOM_CHANGE
from gossipchat.chat.private_rooms import MAX_RECORD_BYTES, RECORD_BYTES
from gossipchat.log.clock import milliseconds
from gossipchat.log.entry import Entry
from gossipchat.log.run import Run
from gossipchat.replication.events import FloorRaised
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import column, unsigned
from gossipchat.store.search import unindex
from gossipchat.types import AuthorKey, FeedId

STEP = 256
"""Runs removed in one transaction."""

_LOWEST = (
    "SELECT feed, min(first) AS low FROM runs INDEXED BY runs_by_place GROUP BY feed"
)
_RUN = f"""
    SELECT coalesce(
               (SELECT hlc FROM entries WHERE entries.n = runs.n + last - first),
               {(1 << 63) - 1}  -- is not shown yet
           ),
           runs.n, runs.feed, last, length(encoded)
    FROM runs
"""  # noqa: S608
"""Runs that sort by their date, then by their arrival."""

_LOWEST_RUNS_OF = f"""
    {_RUN} JOIN ({_LOWEST}) AS lowest ON (runs.feed, first) = (lowest.feed, low)
    WHERE runs.feed IN (SELECT id FROM feeds WHERE author = ?)
"""  # noqa: S608
_SIZES = """
    SELECT author, sum(bytes) AS size FROM feeds GROUP BY author ORDER BY size DESC
"""
_NEXT_RUN = f"{_RUN} WHERE feed = ? AND first > ? ORDER BY first LIMIT 1"
_UP_TO = """
    SELECT n, last - first + 1 FROM runs WHERE feed = ?1 AND last <= ?2
    UNION ALL SELECT damaged.n, last - first + 1 FROM damaged JOIN entries USING (n)
        WHERE feed = ?1 AND last <= ?2
"""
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


class Trimmer:
    """One step of retention, inside a transaction."""

    def __init__(
        self, database: sqlite3.Connection, config: StoreConfig, wall_ms: int
    ) -> None:
        self._database = database
        self._config = config
        self._wall_ms = wall_ms
        self._left = STEP
        self.entries = 0
        """How many have been removed."""
        self._floors: dict[int, FloorRaised] = {}

    def trim(self, quotas: Quotas) -> tuple[FloorRaised, ...]:
        """
        Remove about ``STEP`` runs; the floors that have risen. None: it is done.
        """
        if self._config.author_bytes_a_day:
            self._by_quota(quotas)
        if self._config.max_age:
            self._by_age()
        if self._config.max_bytes:
            self._by_size()
        if self._floors:
            self._database.execute(
                _OLDEST_KEYS, (ROOM_CHANGE, RECORD_BYTES, MAX_RECORD_BYTES)
            )
        return tuple(self._floors.values())

    def _by_quota(self, quotas: Quotas) -> None:
        quota = self._config.author_bytes_a_day
        for author, day, excess in quotas.above(quota):
            removed = self._oldest_first(author, excess)
            quotas.subtract(author, day, removed)

    def _by_age(self) -> None:
        oldest_ms = self._wall_ms - int(self._config.max_age * 1000)
        for feed, first in self._database.execute(_LOWEST).fetchall():
            while self._left > 0 and (
                last := self._last_if_old(feed, first, oldest_ms)
            ):
                self._raise_floor(feed, last)
                first = last + 1

    def _last_if_old(self, feed: int, first: int, oldest_ms: int) -> int | None:
        row = self._database.execute(
            "SELECT last, encoded FROM runs WHERE feed = ? AND first >= ?"
            " ORDER BY first LIMIT 1",
            (feed, first),
        ).fetchone()
        if row is None:
            return None
        newest = Entry.decode(Run.parse(row[1]).contents[-1])
        return int(row[0]) if milliseconds(newest.hlc) < oldest_ms else None

    def _by_size(self) -> None:
        """
        Those who have said most lose their oldest, until they have no more than the
        next ones: else whoever floods would delete what all others have said.
        """
        held = _held_bytes(self._database)
        if held <= self._config.max_bytes:
            return
        sizes = dict(self._database.execute(_SIZES).fetchall())
        excess = sum(sizes.values()) * (held - self._config.max_bytes) // held + 1
        share = fair_share(sizes.values(), excess)
        for author, size in sizes.items():
            if size > share:
                self._oldest_first(author, size - share)

    def _oldest_first(self, author: AuthorKey, excess: int) -> int:
        """
        Remove the oldest that *author* said, about *excess* bytes; how many it were.
        Dates decide: what came first may be the newest, to a node that has joined late.
        """
        removed = 0
        runs = self._database.execute(_LOWEST_RUNS_OF, (author,)).fetchall()
        heapify(runs)
        while runs and removed < excess and self._left > 0:
            _, _, feed, last, size = heappop(runs)
            self._raise_floor(feed, last)
            removed += size
            above = self._database.execute(_NEXT_RUN, (feed, last)).fetchone()
            if above is not None:
                heappush(runs, above)
        return removed

    def _raise_floor(self, feed: int, last: int) -> None:
        """Nothing of *feed* up to entry *last*, where a run ends, is kept any more."""
        execute = self._database.execute
        found = execute(
            "SELECT author, epoch, tip FROM runs JOIN feeds ON feeds.id = feed"
            " WHERE feed = ? AND last = ?",
            (feed, last),
        ).fetchone()
        if found is None:
            return  # it went with one before it
        author, epoch, tip = found
        _keep_opening(self._database, author, feed)
        for n, count in execute(_UP_TO, (feed, last)).fetchall():
            delete_run(self._database, n, count)
            self._left -= 1
            self.entries += count
        execute(
            "UPDATE feeds SET floor = ?, floor_tip = ? WHERE id = ?", (last, tip, feed)
        )
        id = FeedId(AuthorKey(author), unsigned(epoch))
        self._floors[feed] = FloorRaised(id, last, tip)


def fair_share(sizes: Iterable[int], excess: int) -> int:
    """What is left to each of the largest of *sizes* when they give *excess* away."""
    ordered = [*sorted(sizes, reverse=True), 0]
    left = -excess
    for count, (size, next_size) in enumerate(pairwise(ordered), 1):
        left += size
        if left >= count * next_size:
            return left // count
    return 0


def _held_bytes(database: sqlite3.Connection) -> int:
    """What the database holds: its pages, without those that are free again."""
    (pages,) = database.execute("PRAGMA page_count").fetchone()
    (free,) = database.execute("PRAGMA freelist_count").fetchone()
    (size,) = database.execute("PRAGMA page_size").fetchone()
    return int((pages - free) * size)


def delete_run(database: sqlite3.Connection, n: int, count: int) -> None:
    """Delete the run whose first arrival number is *n*, and its *count* entries."""
    last = n + count - 1
    shown_later = database.execute(
        "SELECT shown, shown FROM revealed WHERE n BETWEEN ? AND ?", (n, last)
    ).fetchall()
    for span in [(n, last), *shown_later]:
        _keep_rules(database, *span)
        unindex(database, *span)
        database.execute("DELETE FROM entries WHERE n BETWEEN ? AND ?", span)
    for table in ("future", "revealed", "damaged"):
        database.execute(
            f"DELETE FROM {table} WHERE n BETWEEN ? AND ?",  # noqa: S608
            (n, last),
        )
    database.execute("DELETE FROM runs WHERE n = ?", (n,))


MAX_OLD_RULES = 10_000


def _keep_rules(database: sqlite3.Connection, first_n: int, last_n: int) -> None:
    """Rules of rooms outlive the entries that set them: the last ones of them."""
    kept = database.execute(
        """
        INSERT OR REPLACE INTO old_rules
        SELECT author, epoch, seq, hlc, wall, rooms.name, nick, kind, text
        FROM entries JOIN feeds ON feeds.id = feed JOIN rooms ON rooms.id = room
        WHERE n BETWEEN ? AND ? AND kind IN ('mode', 'invite', 'kick')
        """,
        (first_n, last_n),
    )
    if kept.rowcount > 0:
        database.execute(
            """
            DELETE FROM old_rules WHERE (author, epoch, seq) IN (
                SELECT author, epoch, seq FROM old_rules
                ORDER BY hlc DESC LIMIT -1 OFFSET ?
            )
            """,
            (MAX_OLD_RULES,),
        )


def _keep_opening(database: sqlite3.Connection, author: AuthorKey, feed: int) -> None:
    """
    Before the beginning of *feed* goes: keep what its ``open`` says, if that is held.

    It says how to encrypt for that author, which must be known as long as the author.
    """
    row = database.execute(
        "SELECT encoded FROM runs WHERE feed = ? AND first = 1", (feed,)
    ).fetchone()
    entry = None if row is None else Entry.decode(Run.parse(row[0]).contents[0])
    if entry is not None and entry.kind == "open":
        database.execute(
            """
            INSERT INTO openings VALUES (?1, ?2, ?3) ON CONFLICT (author)
            DO UPDATE SET hlc = ?2, body = ?3 WHERE hlc <= ?2
            """,
            (author, column(entry.hlc), entry.body),
        )


# --- How much each author says in a day.


DAY_MS = 24 * 3_600_000
MAX_DAYS = 16_384
"""Of all authors together; those of which something came last are counted."""


class Quotas:
    """
    What each author has said on each day, by its own clock, as far as it came here
    in the life of this process.

    Not what has come within a day: who fetches a long history gets all of it at once,
    and must not take that for a flood. Only what is committed counts: what a full disk
    refuses comes again, and would be counted each time.
    """

    def __init__(self) -> None:
        self._said: OrderedDict[tuple[AuthorKey, int], int] = OrderedDict()
        self._uncommitted: list[tuple[tuple[AuthorKey, int], int]] = []

    def add(self, author: AuthorKey, size: int, said_ms: int) -> None:
        """*author* has said *size* bytes at *said_ms*."""
        self._uncommitted.append(((author, said_ms // DAY_MS), size))

    def subtract(self, author: AuthorKey, day: int, size: int) -> None:
        """*size* bytes of what *author* said on *day* have been removed."""
        self._uncommitted.append(((author, day), -size))

    def commit(self) -> None:
        """What was added is on disk."""
        for day, size in self._uncommitted:
            self._said[day] = self._said.get(day, 0) + size
            if size > 0:
                self._said.move_to_end(day)
            if len(self._said) > MAX_DAYS:
                self._said.popitem(last=False)
        self._uncommitted.clear()

    def roll_back(self) -> None:
        """It is not."""
        self._uncommitted.clear()

    def above(self, quota: int) -> list[tuple[AuthorKey, int, int]]:
        """Authors above *quota*: on which day, and by how many bytes."""
        return [
            (author, day, size - quota)
            for (author, day), size in self._said.items()
            if size > quota
        ]

    def total(self, wall_ms: int) -> int:
        """What all have said on the day of *wall_ms*, in bytes."""
        today = wall_ms // DAY_MS
        return sum(size for (_, day), size in self._said.items() if day == today)
