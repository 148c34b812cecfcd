"""The local node's inventory: its feeds, branches, registers and cached batches."""

from __future__ import annotations

import struct
from bisect import bisect_right, insort
from collections import Counter, deque
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import contextmanager
from operator import attrgetter

from msgspec import Struct

from gossipchat.base.containers import BoundedDict, batched
from gossipchat.base.memory import LruCache, MemoryCap, MemoryUsage
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.effects import Rename
from gossipchat.cluster.log.batch import PREV_OFFSET, Batch
from gossipchat.cluster.log.feed import (
    MAX_BRANCHES,
    MAX_SEGMENTS,
    REGISTERS,
    Feed,
    Root,
    Segment,
)
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.replication.allowance import (
    FEED_COST,
    Allowances,
    RefusalReason,
    RefusedAuthor,
    batch_cost,
)
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.digests import Buckets
from gossipchat.cluster.replication.events import FloorRaised
from gossipchat.cluster.replication.restricted import RestrictedLogs
from gossipchat.cluster.wire.frames import MAX_RANGES, FeedRanges

MAX_REFUSED_AUTHORS = 256
"""Maximum number of authors for which a refusal is remembered and reported."""

MAX_EMPTIED_FEEDS = 256
"""Number of completely expired feeds, and also of learned floors, that a new neighbor
is told of. A node that has missed an older one has almost certainly missed one of these
too."""

FEED_BYTES = 1024
"""Approximate memory for a feed in the index, including its digest."""

MAX_AUTHOR_SHARE = 1 / 3
"""The part of the batch cache that one author can fill. It has room for a full push."""

CACHED_BATCH_BYTES = 640
"""Approximate memory for a cached batch, in addition to its encoding."""

REGISTER_ENTRY_OVERHEAD = 1280
REGISTER_EXPANSION = 12
"""The estimated memory for a register entry is a fixed overhead plus this multiple of
its size. That covers chat's decoded copy, which consists of many short strings."""

RANGES_PER_HINT = 16
"""``max_link_ranges`` is divided by this number to limit how many unverified reports of
branches the node remembers. A small table is enough, because forks are rare."""

MAX_RECENT_MOVES = 256
"""Number of recent moves of entries between feed IDs that are remembered, because
storage applies them later and can still report the old IDs."""

_SEGMENT_SUMMARY = struct.Struct(">QQ32s")
"""The part of a segment that digests cover: its first and last numbers and its tip."""

_by_first = attrgetter("first")


class Inventory:
    """
    An index of the entries that this node has, including those not yet on disk.

    A *register* is a feed of which only the latest batch counts. Presence uses them.

    Attributes:
        feeds: All feeds, including branches and registers.
        buckets: The hashes from which digests are built.
        changes: The number of each feed's latest change, in ascending order. Branches
            count as their original feed. Registers and empty feeds are left out.
        last_change: The number of the latest change.
        emptied: The feeds that have most recently expired completely.
        cache: The batches that are in memory.
        entries: The total number of entries, excluding registers.
        authors: The IDs of each author's feeds and branches, excluding registers.
        index_size: The number of feeds and branches, excluding registers. Each gap in a
            feed adds 0.5, because it takes half as much memory as a feed.
        allowances: How much of their storage allowance each person has used.
        hints: Feeds that neighbors describe as branches, mapped to the original feed.
            These claims are unverified and only influence what we request.
        lacks_registers: Whether a register has been rejected or evicted since startup.
        restricted: In a team, the state of removed devices' logs. Otherwise None.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        config: ReplicationConfig,
        members: MemberList,
        feeds: Mapping[FeedId, Feed],
        restricted: RestrictedLogs | None = None,
        received: Mapping[AuthorKey, int] | None = None,
    ) -> None:
        """Build the inventory from the stored feeds and each author's past usage."""
        self._local_key = local_key
        self._config = config
        self.restricted = restricted
        self.feeds = dict(feeds)
        self.buckets = Buckets()
        self.changes: dict[FeedId, int] = {}
        self.last_change = 0
        self.emptied = BoundedDict[FeedId, None](MAX_EMPTIED_FEEDS)
        self.cache = BatchCache(config.cache_bytes, config.max_pending_bytes)
        self.entries = sum(feed.ranges.size for feed in feeds.values())
        self.authors: dict[AuthorKey, list[FeedId]] = {}
        self.index_size = 0.0
        self.allowances = Allowances(config.allowance_bytes, received or {})
        # For each author, the latest feed in which entries were refused, and why.
        self._refused = BoundedDict[AuthorKey, tuple[FeedId, RefusalReason]](
            MAX_REFUSED_AUTHORS
        )
        self._gap_counts: dict[FeedId, int] = {}
        for feed_id in feeds:
            self._count_feed(feed_id)

        max_hints = 1 + config.max_link_ranges // RANGES_PER_HINT
        self.hints = BoundedDict[FeedId, FeedId](max_hints)
        # Each forked feed, followed by its branches.
        self._forked: dict[FeedId, list[Feed]] = {}
        self._recent_moves: deque[Rename] = deque(maxlen=MAX_RECENT_MOVES)

        # Our own registers are not charged.
        self._register_memory = MemoryCap[AuthorKey](
            "presence", config.max_register_bytes
        )
        self._register_sizes: dict[FeedId, int] = {}
        self.lacks_registers = False
        self._members = members
        # Authors that have registers but are not live members, longest absent first.
        self._absent_authors: dict[AuthorKey, None] = {}

        for feed in feeds.values():
            self._update_digest(feed)
            if feed.signed != feed.id:
                self._register_branch(feed)
        # The order of earlier changes is not stored, so estimate it.
        for feed in sorted(feeds.values(), key=self._recency):
            self._record_change(feed)

    def __getitem__(self, feed_id: FeedId) -> Feed:
        """Return a feed for reading, or an empty placeholder if it is unknown."""
        return self.feeds.get(feed_id) or Feed(feed_id, signed=self.hints.get(feed_id))

    @property
    def is_team(self) -> bool:
        """Whether this node is in a team, which is where allowances apply."""
        return self.restricted is not None

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of the inventory's tables."""
        feeds = MemoryUsage(
            name="feeds",
            used=int(self.index_size * FEED_BYTES),
            limit=self._config.max_feeds * FEED_BYTES,
        )
        usage = [feeds, self._register_memory.usage(), *self.cache.memory_usage()]
        if self.restricted is not None:
            usage.append(self.restricted.unverified.usage())
        return usage

    def feeds_by(self, author: AuthorKey) -> list[Feed]:
        """Return an author's feeds, in the order in which they were added."""
        return [self.feeds[feed_id] for feed_id in self.authors.get(author, ())]

    def feeds_of(self, signed: FeedId) -> list[Feed]:
        """Return a feed and any branches of it."""
        feed = self.feeds.get(signed)
        if feed is None:
            return []
        return self.branches(signed) or [feed]

    def sendable(self, feed_id: FeedId) -> Ranges:
        """Return the entries of a feed that this node can send to its neighbors."""
        if self.restricted is not None and self.is_restricted(feed_id.author):
            return self.restricted.offered(feed_id)
        return self[feed_id].ranges

    def sendable_of_any_branch(self, signed: FeedId) -> Ranges:
        """
        Return the sequence numbers that this node can send from any branch of a feed.

        Nodes can disagree on the IDs of branches, so delivery checks treat them as one
        feed. A branch that is stuck is thus noticed only once it is the longest.
        """
        ranges = NO_RANGES
        for feed in self.feeds_of(signed):
            ranges = ranges.union(self.sendable(feed.id))
        return ranges

    def describe(self, feed_id: FeedId, ranges: Ranges) -> Iterator[FeedRanges]:
        """Build the items of a ``Have`` frame that advertise some ranges of a feed."""
        feed = self[feed_id]
        signed = feed.signed.epoch if feed.signed in self._forked else None
        for part in map(Ranges, batched(ranges, MAX_RANGES) if ranges else [()]):
            order_key = feed.last_order_key if part.highest == ranges.highest else 0
            if self.is_restricted(feed_id.author):
                yield FeedRanges.of(feed_id, part, order_key=order_key)
            else:
                tip = feed.tip_at(part.highest) or b""
                yield FeedRanges.of(
                    feed_id,
                    part,
                    feed.floor,
                    tip[:8],
                    signed,
                    order_key,
                    floor_order_key=feed.floor_order_key,
                )

    def digest(self) -> bytes:
        """Return a 32-byte hash of the whole inventory."""
        return self.buckets.by_id.hashes(2)

    def missing(self, feed_id: FeedId, offered: Ranges) -> Ranges:
        """Return the offered entries that this node lacks and should request."""
        if self.restricted is not None and self.is_restricted(feed_id.author):
            return self._missing_restricted(self.restricted, feed_id, offered)
        feed = self.feeds.get(feed_id)
        missing = offered.minus(feed.ranges) if feed else offered
        if not missing or missing.highest <= (feed.floor if feed else 0):
            return NO_RANGES
        if not self.has_room_for(feed_id):
            return NO_RANGES
        if feed_id.epoch in REGISTERS:
            return span(missing.highest, missing.highest)
        return missing.within(feed.floor + 1, missing.highest) if feed else missing

    def has_room_for(self, feed_id: FeedId) -> bool:
        """
        Return whether the limits allow this node to store more entries of a feed.

        A negative result is recorded in ``refusals`` or ``lacks_registers``.
        """
        if feed_id.epoch in REGISTERS:
            if feed_id in self.feeds:
                return True
            # A live member may be able to evict other registers.
            is_live = self._is_live(feed_id.author)
            if is_live or self._register_memory.admits(REGISTER_ENTRY_OVERHEAD):
                return True
            self.lacks_registers = True
            return False
        return self._check_limits(
            feed_id,
            RefusalReason.ALLOWANCE,
            RefusalReason.MAX_FEEDS,
        )

    def has_room_for_branch(self, signed: FeedId) -> bool:
        """Return whether a feed may get another branch."""
        branches = self._forked.get(signed, [])[1:]
        if len(branches) >= self.limit_for(signed.author, MAX_BRANCHES):
            return False
        return not self._is_index_full

    def has_room_for_segment(self, feed: Feed) -> bool:
        """Return whether the limits allow a feed to have one more separate segment."""
        return self._check_limits(feed.id, RefusalReason.GAPS)

    def knows(self, author: AuthorKey) -> bool:
        """Return whether an author has stored feeds or is a live member."""
        return author in self.authors or self._is_live(author)

    def member_changed(self, member: AuthorKey, *, is_live: bool) -> None:
        """Allow a member's registers to be evicted only while it is gone."""
        if is_live:
            self._absent_authors.pop(member, None)
        elif self._register_memory.size_of(member):
            self._absent_authors[member] = None

    def _is_live(self, author: AuthorKey) -> bool:
        return author == self._members.local.key or self._members.is_live(author)

    def add(self, run: Sequence[Batch]) -> None:
        """Add and cache consecutive new batches, or one that repairs a corrupt copy."""
        feed = self._get_or_create(run[0].feed, run[0].signed)
        segment = Segment.of_run(run)
        if feed.corrupt and feed.holds(segment.first):
            feed.repair(segment)
        else:
            feed.add(segment)
        feed.note_timestamps(run)
        self.entries += segment.last - segment.first + 1
        self.allowances.charge(feed.id.author, sum(map(batch_cost, run)))
        self._update_digest(feed)
        for batch in run:
            self.cache.add(batch)

    def discard_pending(self, batch: Batch) -> None:
        """Remove a batch that could not be written to disk."""
        if batch.encoded in self.cache.pending:
            self.cache.remove(batch.encoded)
            self.allowances.charge(batch.feed.author, -batch_cost(batch))
            with self.removing(batch.feed, batch.first, batch.last) as feed:
                feed.remove(Segment.of(batch))
            self._remove_if_unused(feed)

    @contextmanager
    def removing(self, feed_id: FeedId, first: int, last: int) -> Iterator[Feed]:
        """
        Provide a context in which the caller removes the given range from a feed.

        The entry count, the cache and the digest are updated afterward.
        """
        feed = self[feed_id]
        size_before = feed.ranges.size
        yield feed
        self.entries -= size_before - feed.ranges.size
        self.cache.remove_range(feed_id, first, last)
        if self.restricted is not None:
            self.restricted.forget_hashes(feed.signed)
        self._update_digest(feed)

    def _get_or_create(self, feed_id: FeedId, signed: FeedId) -> Feed:
        if feed_id not in self.feeds:
            self.feeds[feed_id] = Feed(feed_id, signed=signed)
            self._count_feed(feed_id)
        return self.feeds[feed_id]

    def _count_feed(self, feed_id: FeedId) -> None:
        self.authors.setdefault(feed_id.author, []).append(feed_id)
        self._grow_index(feed_id.author, feeds=1)

    def _count_gaps(self, feed: Feed) -> None:
        gaps = max(len(feed.segments) - 1, 0)
        growth = gaps - self._gap_counts.pop(feed.id, 0)
        if gaps:
            self._gap_counts[feed.id] = gaps
        if growth:
            self._grow_index(feed.id.author, feeds=growth / 2)

    def _grow_index(self, author: AuthorKey, feeds: float) -> None:
        self.index_size += feeds
        self.allowances.charge(author, int(feeds * FEED_COST))

    def _recency(self, feed: Feed) -> tuple[bool, int]:
        order_key = max(feed.last_order_key, feed.floor_order_key)
        return feed.id.author == self._local_key, order_key

    def _record_change(self, feed: Feed) -> None:
        if feed.id.epoch not in REGISTERS:
            self.last_change += 1
            self.changes.pop(feed.signed, None)
            # Retention can leave tens of thousands of empty feeds, and delivery checks
            # would go through them for every silent member.
            if any(branch.segments for branch in self.feeds_of(feed.signed)):
                self.changes[feed.signed] = self.last_change
        self.emptied.pop(feed.id, None)
        if feed.floor and not feed.segments:
            self.emptied.put(feed.id, None)

    def _update_digest(self, feed: Feed) -> None:
        self._record_change(feed)
        self._count_gaps(feed)
        if self.restricted is not None and self.is_restricted(feed.id.author):
            self.restricted.mark_stale(feed.signed)
        else:
            self._hash_segments(feed)

    def _hash_segments(self, feed: Feed) -> None:
        summary = bytearray()
        for segment in (*feed.segments, *feed.corrupt):
            # Treat a segment that starts at the floor as complete, so that nodes that
            # retain different amounts of history have the same digest.
            first = 1 if segment.first == feed.floor + 1 else segment.first
            summary += _SEGMENT_SUMMARY.pack(first, segment.last, segment.tip)
        self.buckets.put(feed.id, bytes(summary), feed.last_order_key)

    # --- Refusals ---------------------------------------------------------------------

    @property
    def feed_limit_used(self) -> float:
        """The part of ``max_feeds`` that is in use."""
        return self.index_size / self._config.max_feeds

    @property
    def own_allowance_used(self) -> float:
        """The part of a new node's allowance that this node's person would use."""
        if not self.is_team:
            return 0.0
        return self.allowances.fraction_of_initial(self._local_key)

    def refusals(self) -> list[RefusedAuthor]:
        """Return the authors whose entries have been refused, and still would be."""
        return [
            RefusedAuthor(author=author, reason=reason)
            for author, (feed_id, reason) in self._refused.items()
            if self._is_over_limit(feed_id, reason)
        ]

    def record_refusal(self, feed_id: FeedId, reason: RefusalReason) -> None:
        """Report in ``refusals`` that entries were refused, until the reason ends."""
        self._refused.put(feed_id.author, (feed_id, reason))

    def forget_refusal(self, author: AuthorKey) -> None:
        """Stop reporting an author, unless its entries are refused again."""
        self._refused.pop(author, None)

    def take_resumed(self) -> set[AuthorKey]:
        """Return and forget the refused authors whose entries are accepted again."""
        resumed = self._refused.keys() - {each.author for each in self.refusals()}
        for author in resumed:
            del self._refused[author]
        return resumed

    @property
    def _is_index_full(self) -> bool:
        return self.index_size >= self._config.max_feeds

    def _check_limits(self, feed_id: FeedId, *reasons: RefusalReason) -> bool:
        for reason in reasons:
            if self._is_over_limit(feed_id, reason):
                self.record_refusal(feed_id, reason)
                return False
        return True

    def _is_over_limit(self, feed_id: FeedId, reason: RefusalReason) -> bool:
        author = feed_id.author
        match reason:
            case RefusalReason.ALLOWANCE:
                used = self.allowances.fraction_used(author)
                return self.is_team and used >= self.limit_for(author, 1)
            case RefusalReason.MAX_FEEDS:
                return self._is_index_full and feed_id not in self.feeds
            case RefusalReason.BRANCHES:
                return not self.has_room_for_branch(feed_id)
            case RefusalReason.GAPS:
                segments = len(self[feed_id].segments)
                # One gap is always allowed, so that new entries can overtake old ones.
                if segments > 1 and self._is_index_full:
                    return True
                return segments >= self.limit_for(author, MAX_SEGMENTS)

    # --- Devices that are not on a team's roster --------------------------------------

    def is_restricted(self, author: AuthorKey) -> bool:
        """
        Return whether an author was removed from the team or is not on its roster.

        A valid signature is not enough to accept such an author's entries.
        """
        return self.restricted is not None and self.restricted.limits.restricts(author)

    def is_unknown(self, author: AuthorKey) -> bool:
        """Return whether a team's roster has never listed an author."""
        if self.restricted is None or author in self.restricted.limits.cutoffs:
            return False
        return self.is_restricted(author)

    def limit_for(self, author: AuthorKey, limit: int) -> int:
        """
        Return an author's limit on branches, segments or bytes, tripled once removed.

        If the device was stolen, the thief may have used up the normal limit before the
        removal. The extra capacity leaves room for the entries that the removal
        names, which are the only ones that are accepted afterward.
        """
        return 3 * limit if self.is_restricted(author) else limit

    def refresh_digest(self, feed_id: FeedId) -> None:
        """
        Recompute a feed's digest after a change in which of its entries are valid.
        """
        if self.restricted is None or not self.is_restricted(feed_id.author):
            self._hash_segments(self[feed_id])
            return
        # Discarded entries and branch IDs differ between nodes, so neither is included.
        feed = self.restricted.get(feed_id)
        summary = b""
        if feed is not None and feed.offered:
            summary = b"kept" + b"".join(anchor.hash for anchor in feed.wanted)
        self.buckets.put(feed_id, summary)

    def valid_parts(self, signed: FeedId, ranges: Ranges) -> dict[FeedId, Ranges]:
        """Return a removed device's verified entries in some ranges, by branch."""
        feed = None if self.restricted is None else self.restricted.get(signed)
        if feed is None:
            return {}
        return {
            feed_id: self[feed_id].ranges.intersection(verified).intersection(ranges)
            for feed_id, verified in feed.verified.items()
        }

    def _missing_restricted(
        self, restricted: RestrictedLogs, signed: FeedId, offered: Ranges
    ) -> Ranges:
        """
        Return the range of a removed device's entries to fetch next from a neighbor.

        Hash chains are verified backward, so nothing is requested unless the neighbor
        has the latest entry that is still missing from a chain. The range ends at that
        entry, and must be requested from the top down.
        """
        feed = restricted.get(signed)
        if feed is None or restricted.is_stale(signed):
            return NO_RANGES
        if not feed.wanted or not self.has_room_for(signed):
            return NO_RANGES
        for anchor in feed.wanted:
            window = offered.within(1, anchor.seq)
            if window.highest != anchor.seq:
                continue
            # Stored entries before a gap usually belong to the chain. If they do not,
            # verification stops at them, and they are requested in the next step.
            absent = window.minus(self[signed].ranges)
            return Ranges([(absent if absent.highest == anchor.seq else window)[-1]])
        return NO_RANGES

    # --- Registers --------------------------------------------------------------------

    def registers_of(self, author: AuthorKey) -> list[EncodedBatch]:
        """Return the current value of each of an author's registers."""
        if author != self._local_key and not self._register_memory.size_of(author):
            return []
        values = (self.cache.find(FeedId(author, epoch), 1) for epoch in REGISTERS)
        return [value for value in values if value is not None]

    def set_register(self, batch: Batch) -> tuple[EncodedBatch | None, list[FeedId]]:
        """
        Replace the value of a register, evicting other registers if memory is short.

        Returns:
            The stored value, or None if it exceeds the memory limit, and the evicted
            registers.
        """
        feed_id = batch.feed
        evicted: list[FeedId] = []
        if feed_id.author != self._local_key:
            is_stored, evicted = self._charge_register(batch)
            self.lacks_registers |= not is_stored or bool(evicted)
            if not is_stored:
                return None, evicted

        previous = self.cache.find(feed_id, 1)
        if previous is not None:
            self.cache.remove(previous.encoded)

        # The latest value supersedes all earlier ones, so it covers their numbers too.
        segment = Segment(first=1, last=batch.last, prev=batch.prev, tip=batch.tip)
        self.feeds[feed_id] = Feed(feed_id, [segment])
        self._update_digest(self.feeds[feed_id])
        return self.cache.add(batch), evicted

    def drop_registers(self, author: AuthorKey) -> list[FeedId]:
        """Remove all of a remote author's registers, and return their IDs."""
        values = self.registers_of(author)
        for value in values:
            self._register_sizes.pop(value.feed, None)
            self._remove_register(value)
        self._register_memory.release(author)
        self._absent_authors.pop(author, None)
        return [value.feed for value in values]

    def _remove_register(self, value: EncodedBatch) -> None:
        self.cache.remove(value.encoded)
        self.buckets.put(value.feed, b"")
        del self.feeds[value.feed]

    def _charge_register(self, batch: Batch) -> tuple[bool, list[FeedId]]:
        """
        Count a register's new value toward the memory limit, if it fits.

        A live member's value can evict the registers of authors that are not live
        members.

        Returns:
            Whether the value fits, and the registers that were evicted.
        """
        memory = self._register_memory
        author = batch.feed.author
        size = register_size(batch)
        growth = size - self._register_sizes.get(batch.feed, 0)
        needed = memory.size_of(author) + growth
        is_live = self._is_live(author)
        evicted: list[FeedId] = []
        while is_live and self._absent_authors and needed > memory.limit - memory.used:
            evicted += self.drop_registers(next(iter(self._absent_authors)))
        if not memory.admits_from(author, growth):
            return False, evicted

        self._register_sizes[batch.feed] = size
        memory.grow(author, growth)
        if not is_live:
            self._absent_authors[author] = None
        return True, evicted

    # --- Forks ------------------------------------------------------------------------

    def branches(self, signed: FeedId) -> list[Feed]:
        """Return a feed and all its branches, or an empty list if it has not forked."""
        return list(self._forked.get(signed, ()))

    def has_forked(self, feed_id: FeedId) -> bool:
        """
        Return whether a feed is part of a fork, as the original feed or as a branch.

        For a feed that this node does not have, the result relies on neighbors'
        reports.
        """
        if feed_id in self.feeds:
            return self.feeds[feed_id].signed in self._forked
        return feed_id in self.hints

    def begin_branch(self, branch_id: FeedId, signed: FeedId, root: Root) -> Feed:
        """Create an empty branch of ``signed`` under an unused ID."""
        branch = self._get_or_create(branch_id, signed)
        branch.root = root
        self._register_branch(branch)
        return branch

    def move(self, change: Rename) -> None:
        """
        Move a range of entries from one feed to another.

        If the source is a provisional branch and is now empty, it is removed.
        """
        source = self.feeds[change.old]
        target = self.feeds[change.new]
        source.move(change.part, to=target)
        target.root = min(target.root, change.part.root)
        target.last_order_key = max(target.last_order_key, source.last_order_key)
        self.cache.rename(source.id, target.id, change.part)
        self._recent_moves.append(change)
        if self.restricted is not None:
            self.restricted.forget_hashes(source.signed)
        self._update_digest(source)
        self._update_digest(target)
        self._remove_if_unused(source)

    def current_floors(self, raised: FloorRaised) -> list[FloorRaised]:
        """
        Translate storage's report of expired entries to the current feed IDs.

        Storage runs in another thread, so it can delete entries under an old feed ID
        after a fork has moved them to a branch. When storage applies that move, it
        adjusts its own record of the deleted range in the same way.
        """
        return self._follow_moves(raised, list(self._recent_moves))

    def _follow_moves(
        self, raised: FloorRaised, moves: list[Rename]
    ) -> list[FloorRaised]:
        if not self._has_moved(raised.feed, raised.floor, moves):
            return [raised]
        floors: list[FloorRaised] = []
        for index, move in enumerate(moves):
            part = move.part
            if move.old != raised.feed or raised.floor < part.first:
                continue
            if raised.floor > part.last:
                moved = FloorRaised(move.new, part.last, part.tip, raised.order_key)
            else:
                moved = FloorRaised(
                    move.new, raised.floor, raised.tip, raised.order_key
                )
                raised = FloorRaised(
                    move.old, part.first - 1, part.prev, raised.order_key
                )
            floors += self._follow_moves(moved, moves[index + 1 :])
        source = self.feeds.get(raised.feed)
        if source is not None and source.root.first <= raised.floor:
            floors.append(raised)
        return floors

    def _has_moved(self, feed_id: FeedId, seq: int, moves: list[Rename]) -> bool:
        """
        Return whether entry ``seq`` was moved out of ``feed_id`` because of a fork.
        """
        feed = self[feed_id]
        cached = self.cache.find(feed_id, seq)
        is_pending = cached is not None and cached.encoded in self.cache.pending
        if seq <= feed.floor or (feed.holds(seq) and not is_pending):
            return False
        return any(
            move.old == feed_id and move.part.first <= seq <= move.part.last
            for move in moves
        )

    def _remove_if_unused(self, branch: Feed) -> None:
        is_unused = branch.is_provisional and not branch.segments and not branch.floor
        if is_unused and branch.id in self.feeds:
            del self.feeds[branch.id]
            self.authors[branch.id.author].remove(branch.id)
            self._grow_index(branch.id.author, feeds=-1)
            self._forked[branch.signed].remove(branch)

    def _register_branch(self, branch: Feed) -> None:
        trunk = self._get_or_create(branch.signed, branch.signed)
        self._forked.setdefault(branch.signed, [trunk]).append(branch)


def register_size(batch: Batch) -> int:
    """Return the memory that is charged for the value of a register."""
    content_bytes = sum(map(len, batch.contents))
    return REGISTER_ENTRY_OVERHEAD * batch.count + REGISTER_EXPANSION * content_bytes


class EncodedBatch(Struct):
    """The bytes and position of a batch, which is all that is needed to forward it."""

    feed: FeedId
    """The feed that the batch is stored under. This changes if a fork is discovered."""
    first: int
    last: int
    encoded: bytes
    span: Ranges
    """The sequence numbers from ``first`` to ``last``."""
    signed: FeedId
    """The feed that the author signed the batch for."""
    tip: bytes = b""
    """The batch's tip. Hashing is expensive, so only cached batches have it."""

    @property
    def segment(self) -> Segment:
        """The range and hashes of a cached batch."""
        prev = self.encoded[PREV_OFFSET : PREV_OFFSET + len(self.tip)]
        return Segment(first=self.first, last=self.last, prev=prev, tip=self.tip)

    @classmethod
    def of(cls, batch: Batch) -> EncodedBatch:
        """
        Create an instance from a parsed batch.

        A register value supersedes all earlier values, so its range starts at 1.
        """
        first = 1 if batch.feed.epoch in REGISTERS else batch.first
        last = batch.last
        return cls(
            feed=batch.feed,
            first=first,
            last=last,
            encoded=batch.encoded,
            span=span(first, last),
            signed=batch.signed,
        )

    @classmethod
    def of_run(cls, run: Sequence[Batch]) -> EncodedBatch:
        """Describe consecutive batches as one. The result cannot be sent or cached."""
        whole = cls.of(run[0])
        whole.last = run[-1].last
        whole.span = span(whole.first, whole.last)
        whole.encoded = b"".join([batch.encoded for batch in run])
        return whole


class BatchCache:
    """
    An in-memory cache of batches, used to serve neighbors that are up to date.

    Batches that are also on disk can be evicted, oldest first. Pending batches and
    register values have no other copy, so they are never evicted here. Call ``admits``
    before adding a pending batch.

    Attributes:
        batches: All cached batches, by their encoding.
        pending: The memory used by each batch that is not yet persisted, by encoding.
    """

    def __init__(self, max_bytes: int, max_pending_bytes: int) -> None:
        """Create an empty cache with limits for persisted and pending batches."""
        self.batches: dict[bytes, EncodedBatch] = {}
        self.pending: dict[bytes, int] = {}
        # The pending batches that are evicted as soon as they are persisted.
        self._invalidated: set[bytes] = set()
        self._pending = MemoryCap[AuthorKey]("pending_batches", max_pending_bytes)
        self._persisted = LruCache[bytes, EncodedBatch]("batch_cache", max_bytes)
        self._persisted_bytes = Counter[AuthorKey]()
        self._max_author_bytes = max_bytes * MAX_AUTHOR_SHARE
        # Each list is sorted by sequence number.
        self._by_feed: dict[FeedId, list[EncodedBatch]] = {}

    @property
    def is_disk_behind(self) -> bool:
        """Whether so many batches are pending that no history should be requested."""
        return self._pending.used > self._pending.limit // 4

    def admits(self, *batches: Batch) -> bool:
        """Return whether there is room for more pending batches of one author."""
        # A batch that is larger than the limit must still get through eventually.
        if not self.pending:
            return True
        size = sum([batch.footprint for batch in batches])
        return self._pending.admits_from(batches[0].feed.author, size)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory usage of the pending and the persisted batches."""
        return [self._pending.usage(), self._persisted.usage()]

    def find(self, feed: FeedId, seq: int) -> EncodedBatch | None:
        """Return the cached batch that contains an entry, if there is one."""
        batches = self._by_feed.get(feed, [])
        index = bisect_right(batches, seq, key=_by_first) - 1
        if index >= 0 and batches[index].last >= seq:
            return batches[index]
        return None

    def pending_ranges(self, feeds: Container[FeedId]) -> dict[FeedId, Ranges]:
        """Return the unwritten entries of some feeds, including their branches."""
        spans: dict[FeedId, list[tuple[int, int]]] = {}
        for encoded in self.pending:
            batch = self.batches[encoded]
            if batch.signed in feeds:
                spans.setdefault(batch.signed, []).append((batch.first, batch.last))
        return {feed: NO_RANGES.union(Ranges(each)) for feed, each in spans.items()}

    def gap_end(self, feed: FeedId, first: int, last: int) -> int:
        """
        Return where an uncached range that starts at ``first`` ends.

        That is just before the next cached batch, or at ``last`` if that comes sooner.
        """
        batches = self._by_feed.get(feed, [])
        index = bisect_right(batches, first, key=_by_first)
        if index == len(batches):
            return last
        return min(last, batches[index].first - 1)

    def add(self, batch: Batch) -> EncodedBatch:
        """Cache a batch. Unless it is a register value, it starts out as pending."""
        self.remove(batch.encoded)
        cached = EncodedBatch.of(batch)
        cached.tip = batch.tip
        self.batches[batch.encoded] = cached
        insort(self._by_feed.setdefault(batch.feed, []), cached, key=_by_first)
        if batch.feed.epoch not in REGISTERS:
            footprint = batch.footprint
            self.pending[batch.encoded] = footprint
            self._pending.grow(batch.feed.author, footprint)
        return cached

    def mark_persisted(self, encoded: bytes) -> None:
        """Record that a batch is on disk, and evict batches if the cache is full."""
        if encoded not in self.pending:
            return
        if encoded in self._invalidated:
            self.remove(encoded)
            return
        batch = self.batches[encoded]
        self._pending.grow(batch.feed.author, -self.pending.pop(encoded))
        size = len(encoded) + CACHED_BATCH_BYTES
        self._persisted_bytes[batch.feed.author] += size
        if self._persisted_bytes[batch.feed.author] > self._max_author_bytes:
            self._limit_share(batch.feed)
        for evicted, _ in self._persisted.put(encoded, batch, size):
            self.remove(evicted)

    def _limit_share(self, feed: FeedId) -> None:
        """
        Make a busy author evict its own batches.

        It would otherwise replace the whole cache before a slow link is ready for
        another author's message, which would then wait for its turn on the disk.
        """
        batches = self._by_feed[feed]
        while (
            self._persisted_bytes[feed.author] > self._max_author_bytes
            and batches[0].encoded in self._persisted
        ):
            self.remove(batches[0].encoded)

    def invalidate(self, encoded: bytes) -> None:
        """
        Evict a batch that has changed on disk, once any pending write of it is done.
        """
        if encoded in self.pending:
            self._invalidated.add(encoded)
        else:
            self.remove(encoded)

    def remove(self, encoded: bytes) -> None:
        """Remove a batch if it is cached."""
        batch = self.batches.pop(encoded, None)
        if batch is None:
            return
        self._invalidated.discard(encoded)
        if encoded not in self.pending and batch.feed.epoch not in REGISTERS:
            author = batch.feed.author
            self._persisted_bytes[author] -= len(encoded) + CACHED_BATCH_BYTES
            if not self._persisted_bytes[author]:
                del self._persisted_bytes[author]
        self._pending.grow(batch.feed.author, -self.pending.pop(encoded, 0))
        self._persisted.pop(encoded)
        batches = self._by_feed[batch.feed]
        del batches[bisect_right(batches, batch.first, key=_by_first) - 1]
        if not batches:
            del self._by_feed[batch.feed]

    def remove_range(self, feed: FeedId, first: int, last: int) -> None:
        """Remove the persisted batches in a range that is no longer on disk."""
        batches = self._by_feed.get(feed, [])
        start = bisect_right(batches, first - 1, key=_by_first)
        end = bisect_right(batches, last, key=_by_first)
        for batch in batches[start:end]:
            if batch.last <= last and batch.encoded in self._persisted:
                self.remove(batch.encoded)

    def rename(self, old: FeedId, new: FeedId, part: Segment) -> None:
        """Move the cached batches in a range to another feed."""
        source = self._by_feed.get(old, [])
        start = bisect_right(source, part.first - 1, key=_by_first)
        end = bisect_right(source, part.last, key=_by_first)
        moved = source[start:end]
        if not moved:
            return
        del source[start:end]
        if not source:
            del self._by_feed[old]
        for batch in moved:
            batch.feed = new
        target = self._by_feed.setdefault(new, [])
        position = bisect_right(target, part.first, key=_by_first)
        target[position:position] = moved
