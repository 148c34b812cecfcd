"""
Choose and delete the data that exceeds the limits in ``StoreConfig``.

Entries are deleted in whole batches, from the start of their feed. The sequence number
of the last deleted entry is the feed's *floor*. A node neither keeps nor requests
entries at or below it.

A batch's age counts from its arrival, on the ``RetentionClock``.

Retention deletes only the batches of ordinary feeds, and the rows that are derived from
them. Permanent feeds, room keys, the statements and rules that control access to rooms,
and floors stay (see ``accounting``).
``size_limit`` decides when space has to be freed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from itertools import pairwise
from math import inf
from operator import attrgetter
from typing import Literal, NamedTuple

from msgspec import Struct, field

from gossipchat.log.feed import PERMANENT_EPOCHS
from gossipchat.replication.events import FloorRaised
from gossipchat.store import accounting
from gossipchat.store.accounting import DiskBudget
from gossipchat.store.config import StoreConfig
from gossipchat.store.database import get_mark, set_mark, to_signed, to_unsigned
from gossipchat.store.retention_clock import RetentionClock
from gossipchat.types import AuthorKey, FeedId

MAX_DELETIONS_PER_STEP = 256
"""Maximum number of batches that are deleted in one transaction."""

_SELECT_OLDEST_FEEDS = f"""
    SELECT id, author, kept_since FROM feeds CROSS JOIN runs
        ON n = (SELECT n FROM runs WHERE feed = id ORDER BY first LIMIT 1)
    WHERE signed NOT BETWEEN
        {to_signed(PERMANENT_EPOCHS[0])} AND {to_signed(PERMANENT_EPOCHS[-1])}
    {{condition}} ORDER BY {{order}}, id LIMIT {MAX_DELETIONS_PER_STEP}
"""
"""A query for the feeds that have deletable batches, sorted by a column of their first
batch. It reads one batch per feed, however long the history is."""


class Step(Struct):
    """The remaining work budget and the results of one retention transaction."""

    remaining_bytes: int
    remaining_deletions: int = MAX_DELETIONS_PER_STEP
    floors: list[FloorRaised] = field(default_factory=list)
    deleted_entries: int = 0
    deleted_bytes: int = 0

    @property
    def is_finished(self) -> bool:
        """Whether the transaction has reached its limit on bytes or on deletions."""
        return self.remaining_bytes <= 0 or self.remaining_deletions <= 0

    def spend(self, cost: int) -> None:
        """Record the deletion of one batch."""
        self.remaining_bytes -= cost
        self.remaining_deletions -= 1
        self.deleted_bytes += cost


class _StoredBatch(NamedTuple):
    last: int
    tip: bytes
    cost: int
    kept_since: int


class Retention:
    """
    Delete batches in bounded steps. Call the methods inside a transaction.

    Args:
        database: The connection to write to.

    Attributes:
        config: The limits.
        budget: The limits that follow from ``max_bytes``.
        owners: In a team, the person to whom each device belongs.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._clock = RetentionClock(database)
        self.config = StoreConfig()
        self.budget = DiskBudget.of(max_bytes=0)
        self.owners: Mapping[AuthorKey, str] = {}

    def kept_since(self, arrived_ms: int) -> int:
        """Return the time on the ``RetentionClock`` at which a new batch arrives."""
        return self._clock.read(arrived_ms, self.config)

    def expire(self, wall_ms: int) -> Step:
        """Delete some of the batches that are older than ``max_age``."""
        step = Step(remaining_bytes=self.budget.transaction)
        now_ms = self._clock.read(wall_ms, self.config)
        if self.config.max_age:
            cutoff_ms = now_ms - int(self.config.max_age * 1000)
            self._delete_batches(step, None, order="kept_since", before_ms=cutoff_ms)
        return step

    def evict(self, needed_bytes: int) -> Step:
        """
        Free up to about ``needed_bytes``, taking it from the people who store the most.

        Deleting the oldest entries instead would let one person erase everyone else's
        history.
        """
        step = Step(remaining_bytes=min(needed_bytes, self.budget.transaction))
        everyone = accounting.read_usage(self._database, self.owners)
        people = [person for person in everyone if person.deletable]
        level = fair_share([person.total for person in people], step.remaining_bytes)
        for person in sorted(people, key=attrgetter("total"), reverse=True):
            if step.is_finished or person.total <= level:
                break
            # Arrival order would mislead: a newcomer fetches the newest batches first.
            self._delete_batches(
                step, person.devices, order="order_key", max_cost=person.total - level
            )
        return step

    def _delete_batches(
        self,
        step: Step,
        authors: list[AuthorKey] | None,
        *,
        order: Literal["kept_since", "order_key"],
        max_cost: float = inf,
        before_ms: float = inf,
    ) -> None:
        """
        Delete the oldest batches.

        Args:
            step: The current step.
            authors: The authors whose batches to delete, or None for all authors.
            order: The column of ``runs`` that decides which feed comes first.
            max_cost: Stop once the cost of the deleted batches reaches this amount.
            before_ms: Delete only batches that have been kept since before this time.
        """
        goal = step.deleted_bytes + max_cost

        def may_delete(kept_since: int) -> bool:
            is_enough = step.is_finished or step.deleted_bytes >= goal
            return not is_enough and kept_since < before_ms

        condition = (
            f"AND author IN ({', '.join('?' * len(authors))})" if authors else ""
        )
        feeds = self._database.execute(
            _SELECT_OLDEST_FEEDS.format(condition=condition, order=order), authors or ()
        ).fetchall()
        for feed_row, author, oldest in feeds:
            if not may_delete(oldest):
                break
            for batch in self._first_batches(feed_row, may_delete):
                step.spend(batch.cost)
            self._raise_floor(step, author, feed_row, batch)

    def _first_batches(
        self, feed_row: int, accept: Callable[[int], bool]
    ) -> Iterator[_StoredBatch]:
        """Yield a feed's batches in order, until ``accept`` rejects a batch's age."""
        rows = self._database.execute(
            "SELECT last, tip, cost, kept_since FROM runs"
            " WHERE feed = ? ORDER BY first",
            (feed_row,),
        )
        with closing(rows):
            for batch in map(_StoredBatch._make, rows):
                if not accept(batch.kept_since):
                    return
                yield batch

    def _raise_floor(
        self, step: Step, author: AuthorKey, feed_row: int, newest: _StoredBatch
    ) -> None:
        """Delete a feed's batches up to ``newest``, and all rows derived from them."""
        execute = self._database.execute
        parameters = {"feed": feed_row, "last": newest.last, "tip": newest.tip}
        below_floor = "WHERE feed = :feed AND seq <= :last"
        conversations, last_news = execute(
            "SELECT json_group_array(DISTINCT conversation), max(news_number)"
            f" FROM entries {below_floor}",
            parameters,
        ).fetchone()
        if last_news and last_news > get_mark(self._database, "expired_news"):
            set_mark(self._database, "expired_news", last_news)
        # Entries are counted by their batches, because only messages have rows.
        batches = execute(
            "DELETE FROM runs WHERE feed = :feed AND first <= :last"
            " RETURNING last - first + 1, cost, order_key",
            parameters,
        ).fetchall()
        step.deleted_entries += sum(length for length, _, _ in batches)
        freed = sum(cost for _, cost, _ in batches)
        accounting.refund_batches(self._database, author, freed)
        for table in ("entries", "future"):
            execute(f"DELETE FROM {table} {below_floor}", parameters)
        execute(
            "DELETE FROM conversations WHERE id IN (SELECT value FROM json_each(?)) AND"
            " NOT EXISTS (SELECT 1 FROM entries WHERE conversation = conversations.id)",
            (conversations,),
        )

        # A batch that was in flight may have been stored below the existing floor.
        epoch, floor, floor_tip, floor_order_key = execute(
            "UPDATE feeds SET floor_tip = iif(floor < :last, :tip, floor_tip),"
            " floor = max(floor, :last),"
            " floor_order_key = max(floor_order_key, :order_key)"
            " WHERE id = :feed RETURNING epoch, floor, floor_tip, floor_order_key",
            {**parameters, "order_key": max(key for _, _, key in batches)},
        ).fetchone()
        feed = FeedId(author, to_unsigned(epoch))
        step.floors.append(
            FloorRaised(
                feed=feed,
                floor=floor,
                tip=floor_tip,
                order_key=to_unsigned(floor_order_key),
            )
        )


def fair_share(sizes: Iterable[int], excess: int) -> int:
    """
    Return the largest per-person size limit that frees at least ``excess`` bytes.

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
