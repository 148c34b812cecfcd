"""Answer questions about the entries that this node has, and those that it lacks."""

from collections import Counter
from collections.abc import Collection, Iterable
from itertools import chain, islice

from msgspec.structs import replace

from gossipchat.base.status import BackfillProgress
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import Gap
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip, cutoff_tips
from gossipchat.cluster.log.feed import Feed, Segment
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication.progress import STALL_TIMEOUT
from gossipchat.cluster.replication.state import Neighbor, ReplicationState

COMPARISON_TIME = 1.0
"""Seconds after a link opens by which the neighbor has normally answered our digest."""

MAX_GAPS = 512
"""Maximum number of gaps that ``gaps`` returns, which limits a call to a few
milliseconds."""


class ReplicatedLog:
    """The read-only view of all logs, for the chat and for status reports."""

    def __init__(self, state: ReplicationState) -> None:
        self._state = state
        self._inventory = state.inventory

    # --- What this node has -----------------------------------------------------------

    def holds(self, entry: EntryId) -> bool:
        """
        Return whether an entry is stored in any branch or was deleted by retention.
        """
        return any(
            branch.holds(entry.seq) or entry.seq <= branch.floor
            for branch in self.feeds_of(entry.feed)
        )

    def contiguous_end(self, feed: FeedId) -> int:
        """Return the sequence number of the last entry before a feed's first gap."""
        known = NO_RANGES
        for branch in self.feeds_of(feed):
            known = known.union(branch.ranges).union(span(1, branch.floor))
        return known.prefix

    def persisted(self, feed: FeedId) -> Ranges:
        """Return the entries that are on disk, and not pending in any branch."""
        ranges = NO_RANGES
        for branch in self.feeds_of(feed):
            ranges = ranges.union(branch.ranges)
        signed = self.signed_feed(feed)
        pending = self._inventory.cache.pending_ranges([signed])
        return ranges.minus(pending.get(signed, NO_RANGES))

    def segment_up_to(self, entry: EntryId) -> Segment | None:
        """Return the last range of a branch that starts at or before an entry."""
        return self._inventory[entry.feed].segment_up_to(entry.seq)

    def tip_at(self, entry: EntryId) -> bytes | None:
        """Return the hash of the batch that ends with an entry, if it is in memory."""
        cached = self._inventory.cache.find(entry.feed, entry.seq)
        if cached is not None and cached.last == entry.seq:
            return cached.tip
        return self._inventory[entry.feed].tip_at(entry.seq)

    def with_current_feed(self, batch: Batch) -> Batch:
        """
        Return a pending batch with its current feed ID.

        The ID can change while the batch is pending if a fork is discovered.
        """
        cached = self._inventory.cache.batches.get(batch.encoded)
        return batch.with_feed(cached.feed) if cached else batch

    def signed_feed(self, feed: FeedId) -> FeedId:
        """
        Return the ID of the original feed if ``feed`` is a branch, or else ``feed``.
        """
        stored = self._inventory.feeds.get(feed)
        return feed if stored is None else stored.signed

    def feeds_of(self, feed: FeedId) -> list[Feed]:
        """Return a feed and any branches of it. The caller must not modify them."""
        return self._inventory.feeds_of(self.signed_feed(feed))

    def branch_ids(self, feed: FeedId) -> list[FeedId]:
        """Return the IDs of a feed and its branches, even if the feed is unknown."""
        return [branch.id for branch in self.feeds_of(feed)] or [feed]

    def feeds_by(self, author: AuthorKey) -> list[Feed]:
        """Return an author's feeds, in the order in which they were added."""
        return self._inventory.feeds_by(author)

    def cutoff_tips(self, device: AuthorKey) -> list[CutoffTip]:
        """Return the cutoff tips that cover everything received from a device."""
        return cutoff_tips(self.feeds_by(device))

    def registers_of(self, author: AuthorKey) -> list[Batch]:
        """Return the current value of each of an author's registers."""
        values = self._inventory.registers_of(author)
        return [Batch.parse(value.encoded) for value in values]

    @property
    def room_in_next_push(self) -> int:
        """The work that local batches can add to the next push. See ``push_rate``."""
        return self._state.pacer.room

    def time_until_push(self, now: float) -> float:
        """Return the seconds for which a new local batch would wait to be pushed."""
        return self._state.pacer.time_until_push(now)

    # --- What it lacks ----------------------------------------------------------------

    def obtainable(self, feed: FeedId) -> Ranges:
        """Return the entries that have arrived or are on offer, in any branch."""
        ranges = NO_RANGES
        for id in self.branch_ids(feed):
            offered = self._missing(id, self._state.neighbors)
            ranges = ranges.union(self._inventory[id].ranges).union(offered)
        return ranges

    def has_expired_elsewhere(self, entry: EntryId) -> bool:
        """Return whether an entry is known to have expired on another member."""
        floors = map(self._state.floor_elsewhere, self.branch_ids(entry.feed))
        return entry.seq <= max(floors)

    def expired_elsewhere(
        self, feed: FeedId, now: float
    ) -> shared.ExpiredEntries | None:
        """
        Find the news that this node lacks, and that another's retention has deleted.

        Returns:
            None if there is no such news. Otherwise the result ends before the first
            of it that another neighbor offers, so its ``last`` can be 0.
        """
        state = self._state
        signed = self.signed_feed(feed)
        branches = self.branch_ids(feed)
        floors = [
            shared.ExpiredEntries(
                feed=signed,
                last=neighbor.floors[id],
                order_key=neighbor.floor_order_keys[id],
                source=neighbor.peer,
            )
            for neighbor in state.neighbors
            for id in branches
            if id in neighbor.floors
        ]
        learned = state.learned_floors.get(signed)
        if learned is not None:
            floors.append(learned)
        if not floors or self._inventory.is_restricted(signed.author):
            return None
        floor = max(floors, key=lambda each: each.last)
        lacking = state.learned_floors.lacking(signed, floor.last)
        lacking = lacking.minus(span(1, max(map(state.history.end_of, branches))))
        if not lacking:
            return None
        offered = self.obtainable(signed)
        if floor is learned:
            # Losing the link to a member that still has the entries is no expiry.
            for id in branches:
                offered = offered.union(state.interrupted_offer(id, now))
        if expected := lacking.intersection(offered):
            lacking = lacking.within(1, expected.lowest - 1)
        return replace(floor, last=lacking.highest)

    def is_caught_up(self, feed: FeedId, now: float) -> bool:
        """Return whether a neighbor has compared logs, and none has more of a feed."""
        neighbors = self._state.neighbors
        has_compared = any(
            now >= each.opened_at + COMPARISON_TIME for each in neighbors
        )
        return has_compared and not any(
            self._missing(id, neighbors) for id in self.branch_ids(feed)
        )

    def behind(self, feeds: Collection[FeedId] | None = None) -> dict[AuthorKey, int]:
        """
        Count, per author, the entries that our neighbors have and we lack.

        The counts rely on what the neighbors claim, so a lying neighbor can make us
        appear to be behind for as long as it is linked.

        Args:
            feeds: The feeds to check, at about 7 µs each. The default is all feeds in
                ``offered_feeds``.
        """
        if feeds is None:
            feeds = self.offered_feeds()
        counts: Counter[AuthorKey] = Counter()
        for feed in feeds:
            counts[feed.author] += self._missing(feed, self._state.neighbors).size
        return {author: count for author, count in counts.items() if count}

    @property
    def last_backfill_at(self) -> float:
        """The monotonic time at which the latest backfilled entry arrived."""
        return self._state.backfill.last_arrival_at

    def backfill_remaining(self, feeds: Iterable[FeedId], now: float) -> int:
        """
        Count the entries of some feeds that backfill has yet to deliver.

        Unlike ``behind``, this ignores neighbors that advertise but do not deliver.
        """
        sources = [
            neighbor
            for neighbor in self._state.neighbors
            if now - neighbor.last_backfill_at <= STALL_TIMEOUT
        ]
        return sum(self._missing(feed, sources).size for feed in feeds)

    def backfill_progress(self, remaining: int) -> BackfillProgress | None:
        """Return the progress, given ``backfill_remaining`` for all offered feeds."""
        return self._state.backfill.report(remaining)

    def offered_feeds(self) -> list[FeedId]:
        """Return the feeds in which a neighbor may have entries that we lack."""
        offers = (neighbor.offers for neighbor in self._state.neighbors)
        return list(dict.fromkeys(chain.from_iterable(offers)))

    def gaps(self) -> list[Gap]:
        """
        Return up to ``MAX_GAPS`` ranges that we lack but a neighbor has, newest first.
        """
        neighbors = self._state.neighbors
        last_order_keys: dict[FeedId, int] = {}
        for neighbor in neighbors:
            for feed in neighbor.offers:
                reported = neighbor.last_order_keys.get(feed, 0)
                last_order_keys[feed] = max(reported, last_order_keys.get(feed, 0))
        gaps = (
            Gap(
                feed=feed,
                first=first,
                last=last,
                max_order_key=last_order_keys[feed] or None,
            )
            for feed in sorted(
                last_order_keys, key=last_order_keys.__getitem__, reverse=True
            )
            for first, last in self._missing(feed, neighbors)
        )
        return sorted(
            islice(gaps, MAX_GAPS), key=self._estimate_order_key, reverse=True
        )

    def _estimate_order_key(self, gap: Gap) -> float:
        estimate = self._inventory[gap.feed].estimate_order_key(gap.last)
        return (gap.max_order_key or 0) if estimate is None else estimate

    def _missing(self, feed: FeedId, sources: Iterable[Neighbor]) -> Ranges:
        offered = NO_RANGES
        for neighbor in sources:
            offered = offered.union(neighbor.offered_ranges(feed))
        return self._inventory.missing(feed, offered)
