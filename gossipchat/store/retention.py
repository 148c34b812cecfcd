"""
Choose and delete the data that exceeds the limits in ``StoreConfig``.

Entries are deleted in whole batches, from the start of their feed. The sequence number
of the last deleted entry is the feed's *floor*. A node neither keeps nor requests
entries at or below it.

``accounting`` records how much space each author uses. ``size_limit`` decides when
space has to be freed, and ``statements`` protects the rows that control access to rooms
from deletion.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import pairwise
from math import inf
from operator import itemgetter
from typing import NamedTuple

from msgspec import Struct, field, msgpack

from gossipchat.chat.entries import EntryKind
from gossipchat.log.clock import milliseconds
from gossipchat.replication.events import FloorRaised
from gossipchat.store import statements
from gossipchat.store.accounting import EVICTABLE, DiskBudget, UsageAccount, row_cost
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import fetch_value, get_mark, set_mark, to_unsigned
from gossipchat.types import AuthorKey, BoundedDict, FeedId

MAX_DELETIONS_PER_STEP = 256
"""Maximum number of batches, or of other rows, that are deleted in one transaction."""

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS

MAX_TRACKED_DAYS = 16_384
"""Maximum number of daily totals that are tracked for all authors together. The total
that was updated least recently is evicted first."""

MAX_TRACKED_AUTHORS = 16_384
"""Maximum number of authors whose recent traffic is tracked."""

MAX_SAVED_AUTHORS = 1024
"""Maximum number of authors whose recent traffic is saved for the next startup. The
authors who have sent the most are saved."""

MAX_STATE_BYTES = 16 << 20
"""Maximum size of an author's ``UsageAccount.STATE``. Deleting batches does not shrink
that account, so the daily quota alone would not limit it."""

ESTABLISHED_FRACTION = 1 / 2
"""Maximum fraction of all disk usage that can belong to *established* authors, the ones
that have been known the longest and are protected against floods."""

MAX_ESTABLISHED_SHARE = 1 / 8
"""Fraction of ``max_bytes`` above which an author is not protected as established. It
applies both to what the author stores and to what it has sent recently."""

_SELECT_OLDEST_FEEDS = f"""
    SELECT id, author, hlc AS oldest FROM feeds CROSS JOIN runs
        ON n = (SELECT n FROM runs WHERE feed = id ORDER BY first LIMIT 1)
    {{where}} ORDER BY oldest, id LIMIT {MAX_DELETIONS_PER_STEP}
"""
"""A query for the feeds that have batches, sorted by the time of their first batch."""

_SELECT_USAGE = f"""
    SELECT author, sum(bytes),
        total(bytes) FILTER (WHERE account = '{UsageAccount.STATE}')
    FROM usage WHERE {EVICTABLE} GROUP BY author
    ORDER BY (SELECT min(id) FROM feeds WHERE author = usage.author) NULLS LAST
"""
"""A query for the usage of each author, starting with the one known the longest."""

_KEYS = f"""
    room_records WHERE author = :author AND is_protected = 0
    AND kind = '{EntryKind.ROOM_KEY}'
"""

_SELECT_KEY_BYTES = f"SELECT total({row_cost('room_records')}) FROM {_KEYS}"

_DELETE_OBSOLETE_KEYS = f"""
    DELETE FROM room_records WHERE rowid IN (
        SELECT position FROM (
            SELECT rowid AS position,
                sum(length(body)) OVER (ORDER BY rowid) - length(body) AS bytes_before
            FROM {_KEYS}
            AND rowid NOT IN (SELECT max(rowid) FROM {_KEYS} GROUP BY room)
            AND epoch NOT IN (
                SELECT signed FROM feeds WHERE author = :author
                AND EXISTS (SELECT 1 FROM runs WHERE feed = id)
            )
        ) WHERE bytes_before < :max_bytes LIMIT :limit
    ) RETURNING {row_cost("room_records")}
"""
"""A statement that deletes the keys of feeds that have no batches left. It keeps an
author's last key in each room, which shows that the author has joined."""

_DELETE_OLDEST_DELETIONS = f"""
    DELETE FROM deletions WHERE rowid IN (
        SELECT rowid FROM deletions WHERE author = :author ORDER BY rowid LIMIT :limit
    ) RETURNING {row_cost("deletions")}
"""
"""A statement that forgets an author's oldest deletions. The erased entries keep their
keys, so this matters only if one of the bodies arrives again."""

# The branches of a forked feed refer to each other, so they are deleted together.
_DELETE_EMPTY_FEEDS = f"""
    DELETE FROM feeds WHERE author = :author AND signed IN (
        SELECT signed FROM feeds WHERE author = :author GROUP BY signed
        HAVING NOT max(EXISTS (SELECT 1 FROM runs WHERE feed = id))
        ORDER BY min(id) LIMIT :limit
    ) RETURNING {row_cost("feeds")}
"""

_SELECT_OLDEST_RECORDS = f"""
    SELECT rowid, {row_cost("room_records")}, kind = '{EntryKind.ROOM_CHANGE}'
        AND EXISTS (SELECT 1 FROM facts WHERE kind = 'room' AND key = room)
    FROM room_records WHERE author = ? AND is_protected = 0
    ORDER BY kind = '{EntryKind.ROOM_CHANGE}', rowid LIMIT ?
"""
"""A query for an author's evictable room records, with their cost and whether each is a
membership statement that this node needs. A statement is needed only if a local user
has been invited to its room, which gives the room a name on this node. Statements come
last, because a room depends on them."""


class AuthorDay(NamedTuple):
    """An author and a day, which together identify a daily byte total."""

    author: AuthorKey | None
    """The author, or None for this node, which is exempt from its own quota."""
    day: int
    """Days since the Unix epoch, in UTC."""


class Step(Struct):
    """The remaining work budget and the results of one retention transaction."""

    remaining_bytes: int
    remaining_deletions: int = MAX_DELETIONS_PER_STEP
    floors: list[FloorRaised] = field(default_factory=list)
    deleted_entries: int = 0
    refused_statements: int = 0
    deleted_bytes: Counter[AuthorKey] = field(default_factory=Counter)
    """The bytes that have been freed from each author's evictable data."""

    @property
    def is_finished(self) -> bool:
        """Whether the transaction has reached its limit on bytes or on deletions."""
        return self.remaining_bytes <= 0 or self.remaining_deletions <= 0

    def spend(self, author: AuthorKey, cost: int) -> None:
        """Record the deletion of one batch or row."""
        self.remaining_bytes -= cost
        self.remaining_deletions -= 1
        self.deleted_bytes[author] += cost


class _Usage(NamedTuple):
    """
    An author's evictable data. The author whose tuple sorts highest loses data first.
    """

    pays_first: bool
    """Whether the author loses data before all others, because it is flooding and is
    not one of the long-established authors."""
    flood_bytes: int
    """The bytes that the author has sent recently, or 0 if too few to be a flood."""
    total_bytes: int
    state_bytes: float
    author: AuthorKey


class _SavedTraffic(Struct):
    """The authors' recent traffic, as it is stored in the ``traffic`` mark."""

    hour: int
    """When the amounts were last halved, in hours since the Unix epoch."""
    recent_bytes: list[tuple[AuthorKey, int]]


class _StoredBatch(NamedTuple):
    last: int
    tip: bytes
    cost: int
    size: int
    hlc: int


class Retention:
    """
    Track how much each author sends, and delete data in bounded steps.

    The methods that delete must be called inside a transaction.

    For the daily quota, a batch counts toward the day on which it was written, not the
    day on which it arrived. Otherwise, backfilling a long history would look like a
    flood. A batch also counts only once it has been committed, because a batch that a
    full disk rejects will arrive again.

    Args:
        database: The connection to write to.
        local_author: This node's identity.

    Attributes:
        budget: The limits that follow from ``max_bytes``.
        daily_bytes: The bytes stored since startup, by author and day.
    """

    def __init__(
        self, database: sqlite3.Connection, local_author: AuthorKey | None = None
    ) -> None:
        self._database = database
        self._local_author = local_author
        self.budget = DiskBudget.of(max_bytes=0)
        self.daily_bytes = BoundedDict[AuthorDay, int](MAX_TRACKED_DAYS)
        self._uncommitted: list[tuple[AuthorDay, int]] = []
        # The charges for each author's arrivals, halved at the start of every hour.
        self._recent_bytes = BoundedDict[AuthorKey, int](MAX_TRACKED_AUTHORS)
        self._hour = 0
        if encoded := get_mark(database, "traffic"):
            saved = msgpack.decode(encoded, type=_SavedTraffic)
            self._recent_bytes.update(saved.recent_bytes)
            self._hour = saved.hour

    # --- Tracking what authors send ---------------------------------------------------

    def add(self, author: AuthorKey | None, size: int, written_ms: int) -> None:
        """
        Add bytes to an author's daily total once the current transaction commits.

        Args:
            author: The author, or None for this node.
            size: The number of bytes. This is negative if they were deleted.
            written_ms: When the bytes were written, in milliseconds since the epoch.
        """
        key = AuthorDay(author=author, day=written_ms // DAY_MS)
        self._uncommitted.append((key, size))

    def record_arrival(self, author: AuthorKey, cost: int, arrived_ms: int) -> None:
        """Add to an author's recent traffic, which ``evict`` uses to detect floods."""
        self.decay_traffic(arrived_ms)
        self._recent_bytes.put(author, self._recent_bytes.get(author, 0) + cost)

    def decay_traffic(self, wall_ms: int) -> None:
        """Halve the authors' recent traffic once for each hour that has passed."""
        hour = wall_ms // HOUR_MS
        if hour > self._hour:
            for known in self._recent_bytes:
                self._recent_bytes[known] >>= hour - self._hour
        self._hour = hour

    def save_traffic(self) -> None:
        """
        Save the authors' recent traffic for the next startup.

        A flood can leave each flooder with less data than a busy honest author. If a
        restart made the node forget who had flooded it, ``evict`` would then delete the
        honest author's messages first.
        """
        ascending = sorted(self._recent_bytes.items(), key=itemgetter(1))
        saved = _SavedTraffic(self._hour, ascending[-MAX_SAVED_AUTHORS:])
        set_mark(self._database, "traffic", msgpack.encode(saved))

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

    # --- Choosing whose data to delete ------------------------------------------------

    def expire(self, config: StoreConfig, wall_ms: int) -> Step:
        """Delete some of the data that is older than ``max_age``."""
        step = Step(remaining_bytes=self.budget.transaction)
        if config.max_age:
            cutoff_ms = wall_ms - int(config.max_age * 1000)
            self._delete_batches(step, author=None, before_ms=cutoff_ms)
        return step

    def enforce_quotas(self, config: StoreConfig) -> Step:
        """Delete some of the data that exceeds the per-author limits."""
        step = Step(remaining_bytes=self.budget.transaction)
        quota = config.author_bytes_per_day
        for (author, day), size in self.daily_bytes.items():
            if author is not None and 0 < quota < size and not step.is_finished:
                deleted = self._delete_batches(step, author, max_size=size - quota)
                self.add(author, -deleted, day * DAY_MS)

        for author, excess in self._database.execute(
            "SELECT author, bytes - :limit FROM usage"
            " WHERE account = :account AND bytes > :limit",
            {"account": UsageAccount.STATE.value, "limit": MAX_STATE_BYTES},
        ).fetchall():
            self._delete_state(step, author, excess)
        return step

    def evict(self, needed_bytes: int) -> Step:
        """
        Free up to about ``needed_bytes``, taking it from the authors who use the most.

        Deleting the oldest entries instead would let one author erase everyone else's
        history. Ranking authors only by what they have stored is not enough either: a
        flood from many identities would reduce every author to the same small size.
        Authors who have recently sent a lot therefore lose data first, however much of
        that has already been deleted.

        If many identities start at once, each has still sent little when the database
        fills up. The authors that have been known the longest are therefore
        *established*, and lose data only after the newer authors who have sent a lot.

        Every author keeps a *reserve* of half the average usage. A busy author thus
        never loses everything, and the reserves cannot add up to more than half of the
        space, so there is always an author to delete from.
        """
        step = Step(remaining_bytes=min(needed_bytes, self.budget.transaction))
        ranking, reserve = self._rank_authors()
        # Authors who are not flooding are reduced to a common size.
        level = fair_share(
            [usage.total_bytes for usage in ranking], step.remaining_bytes
        )
        flooders = [usage for usage in ranking if usage.pays_first]
        others = [usage for usage in ranking if not usage.pays_first]
        for group in (flooders, others):
            for usage in group:
                keep = reserve if usage.flood_bytes else max(reserve, level)
                if usage.total_bytes > keep:
                    self._evict_from(step, usage, usage.total_bytes - keep)
                if step.is_finished:
                    break
            # Deleting the flooders' data lowers the reserve, so the next step may be
            # able to take more from them instead of from the others.
            if step.deleted_bytes:
                break
        return step

    def _rank_authors(self) -> tuple[list[_Usage], int]:
        """
        Rank the authors for eviction, starting with the first to lose data.

        The result also includes a size in bytes below which no author's data is
        reduced.
        """
        rows = self._database.execute(_SELECT_USAGE).fetchall()
        all_bytes = sum(total for _, total, _ in rows)
        reserve = all_bytes // (2 * len(rows) or 1)
        established_bytes_left = all_bytes * ESTABLISHED_FRACTION
        # A share of ``all_bytes`` would let a flood decide who is established, because
        # names, members and protected statements all leave less space for this data.
        max_share = self.budget.directory * MAX_ESTABLISHED_SHARE
        ranking = []
        for author, total, state in rows:
            recent = self._recent_bytes.get(author, 0)
            is_modest = max(total, recent) <= max_share
            is_established = is_modest and total <= established_bytes_left
            if is_established:
                established_bytes_left -= total
            usage = _Usage(
                pays_first=recent > reserve and not is_established,
                flood_bytes=recent if recent > reserve else 0,
                total_bytes=total,
                state_bytes=state,
                author=author,
            )
            ranking.append(usage)
        return sorted(ranking, reverse=True), reserve

    def _evict_from(self, step: Step, usage: _Usage, excess: int) -> None:
        """
        Delete about ``excess`` bytes of an author's batches and longer-lived rows.

        The longer-lived rows (``UsageAccount.STATE``) go first if they take up most of
        the author's space.
        """
        author = usage.author
        deleted = step.deleted_bytes
        self._delete_rows(step, author, _DELETE_OBSOLETE_KEYS)
        # Leave room keys out of the comparison, because deleting batches makes most of
        # them obsolete.
        (key_bytes,) = self._database.execute(
            _SELECT_KEY_BYTES, {"author": author}
        ).fetchone()
        if usage.state_bytes - key_bytes - deleted[author] > usage.total_bytes / 2:
            self._delete_state(step, author, excess - deleted[author])
        self._delete_batches(step, author, max_cost=excess - deleted[author])
        self._delete_state(step, author, excess - deleted[author])

    # --- Deleting batches -------------------------------------------------------------

    def _delete_batches(
        self,
        step: Step,
        author: AuthorKey | None,
        *,
        max_cost: float = inf,
        max_size: float = inf,
        before_ms: float = inf,
    ) -> int:
        """
        Delete the oldest batches, and return the total size of their encodings.

        Age is judged by a batch's timestamp and not by its arrival, because a node that
        joins late fetches the newest batches first.

        Args:
            step: The current step.
            author: The author whose batches to delete, or None for all authors.
            max_cost: Stop once the charges for the deleted batches reach this amount.
            max_size: Stop once their encodings reach this size.
            before_ms: Delete only batches that were written before this time.
        """
        cost = 0
        size = 0

        def may_delete(hlc: int) -> bool:
            is_enough = step.is_finished or cost >= max_cost or size >= max_size
            return not is_enough and milliseconds(to_unsigned(hlc)) < before_ms

        where = "WHERE author = :author" if author else ""
        feeds = self._database.execute(
            _SELECT_OLDEST_FEEDS.format(where=where), {"author": author}
        ).fetchall()
        for feed_row, feed_author, oldest_hlc in feeds:
            if not may_delete(oldest_hlc):
                break
            for batch in self._first_batches(feed_row, may_delete):
                step.spend(feed_author, batch.cost)
                cost += batch.cost
                size += batch.size
            self._raise_floor(step, feed_author, feed_row, batch)
        return size

    def _first_batches(
        self, feed_row: int, accept: Callable[[int], bool]
    ) -> Iterator[_StoredBatch]:
        """
        Yield a feed's batches in order, until ``accept`` rejects a batch's timestamp.
        """
        rows = self._database.execute(
            "SELECT last, tip, cost, length(encoded), hlc"
            " FROM runs WHERE feed = ? ORDER BY first",
            (feed_row,),
        )
        with closing(rows):
            for batch in map(_StoredBatch._make, rows):
                if not accept(batch.hlc):
                    return
                yield batch

    def _raise_floor(
        self, step: Step, author: AuthorKey, feed_row: int, newest: _StoredBatch
    ) -> None:
        """Delete a feed's batches up to ``newest``, and all rows derived from them."""
        execute = self._database.execute
        step.refused_statements += statements.protect_rules(
            self._database, self.budget, author, feed_row, newest.last
        )
        parameters = {"feed": feed_row, "last": newest.last, "tip": newest.tip}
        below_floor = "WHERE feed = :feed AND seq <= :last"
        (conversations,) = execute(
            "SELECT json_group_array(DISTINCT conversation)"
            f" FROM entries {below_floor}",
            parameters,
        ).fetchone()
        # Entries are counted by their batches, because only messages have rows.
        batch_lengths = execute(
            "DELETE FROM runs WHERE feed = :feed AND first <= :last"
            " RETURNING last - first + 1",
            parameters,
        )
        step.deleted_entries += sum(length for (length,) in batch_lengths)
        for table in ("entries", "future"):
            execute(f"DELETE FROM {table} {below_floor}", parameters)
        execute(
            "DELETE FROM conversations WHERE id IN (SELECT value FROM json_each(?)) AND"
            " NOT EXISTS (SELECT 1 FROM entries WHERE conversation = conversations.id)",
            (conversations,),
        )

        # A batch that was in flight may have been stored below the existing floor.
        epoch, floor, floor_tip = execute(
            "UPDATE feeds SET floor_tip = iif(floor < :last, :tip, floor_tip),"
            " floor = max(floor, :last) WHERE id = :feed"
            " RETURNING epoch, floor, floor_tip",
            parameters,
        ).fetchone()
        feed = FeedId(author, to_unsigned(epoch))
        step.floors.append(FloorRaised(feed=feed, floor=floor, tip=floor_tip))

    # --- Deleting the state that outlives batches -------------------------------------

    def _delete_state(self, step: Step, author: AuthorKey, excess: int) -> None:
        """
        Delete an author's long-lived rows, starting with the least valuable.

        These rows, such as private room records, remain after their batches are
        deleted.
        """
        goal = step.deleted_bytes[author] + excess

        def is_enough() -> bool:
            return step.is_finished or step.deleted_bytes[author] >= goal

        def delete(statement: str) -> None:
            if not is_enough():
                self._delete_rows(step, author, statement)

        if is_enough():
            return
        delete(_DELETE_OBSOLETE_KEYS)
        delete(_DELETE_OLDEST_DELETIONS)
        # The next local batch has to chain to the floor of its feed.
        if author != self._local_author:
            delete(_DELETE_EMPTY_FEEDS)
        records = self._database.execute(
            _SELECT_OLDEST_RECORDS, (author, MAX_DELETIONS_PER_STEP)
        ).fetchall()
        for record_row, cost, is_statement in records:
            if is_enough():
                return
            step.spend(author, cost)
            if is_statement and statements.protect_change(
                self._database, self.budget, author, record_row, cost
            ):
                continue
            step.refused_statements += is_statement
            self._delete_record(record_row)

    def _delete_rows(self, step: Step, author: AuthorKey, statement: str) -> None:
        """
        Delete some of an author's rows, and count the freed bytes toward ``step``.

        ``statement`` is an SQL ``DELETE`` that returns the cost of each deleted row.
        """
        parameters = {
            "author": author,
            "limit": step.remaining_deletions,
            "max_bytes": step.remaining_bytes,
        }
        for (cost,) in self._database.execute(statement, parameters).fetchall():
            step.spend(author, cost)

    def _delete_record(self, record_row: int) -> None:
        """Delete a room record, and the room's name if no other record is left."""
        room = fetch_value(
            self._database,
            "DELETE FROM room_records WHERE rowid = ? RETURNING room",
            record_row,
        )
        self._database.execute(
            "DELETE FROM facts WHERE kind = 'room' AND key = :room"
            " AND NOT EXISTS (SELECT 1 FROM room_records WHERE room = :room)",
            {"room": room},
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
