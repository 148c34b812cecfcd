"""
Find out which entries of a batch are new, by comparing hashes with the stored entries.

Only entries are compared, never the boundaries of batches, because an author can sign
the same entries in any number of ways. The hash of an entry covers all earlier entries,
so two chains agree up to some entry and differ everywhere after it. One comparison
therefore recognizes a duplicate, and a binary search finds a fork point.

A comparison changes nothing. If it needs a hash that is not in memory, it raises an
exception and is repeated later. The hashes that it has looked up so far are kept in its
``ComparisonQueue``, so each attempt gets further than the last.
"""

from bisect import bisect_left
from typing import NamedTuple

from msgspec import Struct

from gossipchat.log.batch import Batch
from gossipchat.log.feed import Feed, Root, Segment, branch_of
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.replication.state import ComparisonQueue, ReplicationState
from gossipchat.types import FeedId

MAX_WORK_PER_EVENT = 48
"""Units of work after which comparisons continue in a later event. A unit takes about
0.1 ms: hashing 32 entries or 32 KiB, or inserting one queued batch."""


class NotCachedError(Exception):
    """A comparison needs an entry that has to be read from disk."""

    def __init__(self, feed: FeedId, seq: int) -> None:
        """Record which entry has to be read."""
        super().__init__(feed, seq)
        self.position = (feed, seq)


class PostponedError(Exception):
    """A comparison must wait for a disk write, or has hit this event's work limit."""


class _CorruptEntryError(Exception):
    """The hash of a stored entry is lost, because its batch is corrupt."""

    def __init__(self, batch: Segment) -> None:
        super().__init__(batch)
        self.batch = batch


class Divergence(NamedTuple):
    """Stored entries that conflict with an incoming batch, starting at a fork point."""

    feed: Feed
    part: Segment
    """The entries from the fork point to the end of their segment."""
    first_hash: bytes


class ComparisonOutcome(Struct):
    """The result of comparing an incoming batch with a stored feed and its branches."""

    new: Ranges
    """The entries that this node has never had."""
    has_conflict: bool = False
    """Whether the batch contradicts a stored entry, which proves a fork."""
    divergences: list[Divergence] = []
    """The newly found fork points, whose stored entries still have to move to a
    branch."""
    repairs: list[Batch] = []
    """Excerpts of the batch that replace corrupt copies."""
    found_in: Feed | None = None
    """The feed or branch that holds the first of the batch's entries that this node
    already has."""


def work_of(batch: Batch) -> int:
    """Return the cost of parsing and hashing a batch, in units of work."""
    return 1 + batch.whole.count // 32 + len(batch.encoded) // 32768


class Comparison:
    """Compare a batch with the stored copy of its feed, including any branches."""

    def __init__(
        self, state: ReplicationState, queue: ComparisonQueue, batch: Batch
    ) -> None:
        """Prepare a comparison, reusing the hashes in ``queue``."""
        self._state = state
        self._cache = state.inventory.cache
        self._queue = queue
        self._batch = batch
        inventory = state.inventory
        self._feeds = inventory.branches(batch.signed) or [inventory[batch.signed]]
        self._outcome = ComparisonOutcome(new=span(batch.first, batch.last))
        # For each feed, the entries that it is known to share with the batch's chain.
        # They can include the entry just before the batch.
        self._shared: dict[FeedId, Ranges] = {}

    def run(self) -> ComparisonOutcome:
        """
        Compare the batch with every segment that it overlaps or touches.

        Raises:
            NotCachedError: Read the entry into ``queue.last_read``, and try again.
            PostponedError: Try again in a later event.
        """
        batch = self._batch
        for feed in self._feeds:
            self._find_repairs(feed)
            # A batch usually continues a feed. Noticing that first saves looking up
            # the same position in all the other branches.
            if batch.first > 1 and feed.tip_at(batch.first - 1) == batch.prev:
                self._shared[feed.id] = span(batch.first - 1, batch.first - 1)
        for feed in self._feeds:
            for segment in feed.segments:
                if segment.first - 1 <= batch.last and batch.first - 1 <= segment.last:
                    self._compare_segment(feed, segment, min(segment.last, batch.last))
        for feed in self._feeds:
            if feed.floor:
                self._exclude_deleted(feed)
        return self._outcome

    def _find_repairs(self, feed: Feed) -> None:
        batch = self._batch
        for corrupt in feed.corrupt:
            is_covered = batch.first <= corrupt.last <= batch.last
            if is_covered and batch.hash_at(corrupt.last) == corrupt.tip:
                repair = batch.excerpt(max(batch.first, corrupt.first), corrupt.last)
                self._outcome.repairs.append(repair.with_feed(feed.id))

    def _compare_segment(self, feed: Feed, segment: Segment, highest: int) -> int:
        """
        Compare the batch with a stored segment, up to sequence number ``highest``.

        Return the sequence number of the last entry that they share, or -1.
        """
        lowest = max(segment.first, self._batch.first) - 1
        if self._first_shared_with_another(feed, max(lowest, segment.first), lowest):
            return -1
        try:
            last_shared = self._last_shared(feed, segment, lowest, highest)
            if lowest <= last_shared < highest:
                self._record_divergence(feed, segment, last_shared + 1)
        except _CorruptEntryError as exc:
            corrupt = exc.batch
            before = corrupt.first - 1
            if before >= lowest:
                last_shared = self._compare_segment(feed, segment, before)
                if last_shared < before:
                    return last_shared
            # The corrupt entries may have been displayed, so they must not be treated
            # as new. They are compared again after the repair, and later entries are
            # stored under a provisional ID until then.
            unknown = span(corrupt.first, corrupt.last)
            self._outcome.new = self._outcome.new.minus(unknown)
            return before
        if last_shared >= max(lowest, segment.first):
            self._record_shared(feed, span(segment.first, last_shared))
        return last_shared

    def _last_shared(
        self, feed: Feed, segment: Segment, lowest: int, highest: int
    ) -> int:
        """
        Return the last sequence number in a range at which the batch matches the feed.

        The result is -1 if their hashes differ throughout the range.
        """

        def differs(seq: int) -> bool:
            for corrupt in feed.corrupt:
                # The last hash of a corrupt batch is known. If it matches, so do the
                # batch's earlier entries.
                is_inside = corrupt.first <= seq <= corrupt.last <= highest
                if is_inside and corrupt.tip == self._batch.hash_at(corrupt.last):
                    return False
            return self._stored_hash(feed, segment, seq) != self._batch.hash_at(seq)

        if not differs(highest):
            return highest
        self._outcome.has_conflict = True
        if differs(lowest):
            return -1
        return lowest + bisect_left(range(lowest + 1, highest), True, key=differs)

    def _record_divergence(self, feed: Feed, segment: Segment, first: int) -> None:
        root = Root(first=first, prev=self._batch.hash_at(first - 1))
        is_branch = feed.id != feed.signed and not feed.is_provisional
        if is_branch and feed.root == root:
            return
        cached = self._cache.find(feed.id, first)
        if cached and cached.first < first and cached.encoded in self._cache.pending:
            # The batch is on its way to the disk, and can only be split once it is
            # there.
            raise PostponedError
        part = Segment(first=first, last=segment.last, prev=root.prev, tip=segment.tip)
        first_hash = self._stored_hash(feed, segment, first)
        self._outcome.divergences.append(Divergence(feed, part, first_hash))

    def _record_shared(self, feed: Feed, shared: Ranges) -> None:
        outcome = self._outcome
        self._shared[feed.id] = self._shared.get(feed.id, NO_RANGES).union(shared)
        if shared.within(self._batch.first, self._batch.first):
            outcome.found_in = feed
        outcome.new = outcome.new.minus(shared)

    def _first_shared_with_another(self, feed: Feed, first: int, last: int) -> int:
        """
        Find the batch's first entry that is stored in a branch other than ``feed``.

        The result is a sequence number from ``first`` to ``last``, or 0 if that range
        has no such entry. No entry is stored twice, so ``feed`` cannot contain that
        entry, or any of the batch's later entries.
        """
        shared = [
            ranges.within(first, last)
            for other, ranges in self._shared.items()
            if other != feed.id
        ]
        return min((ranges.lowest for ranges in shared if ranges), default=0)

    def _exclude_deleted(self, feed: Feed) -> None:
        """
        Do not treat entries as new if retention may already have deleted them.

        Only the hashes at both ends of a deleted range remain, so the entries within it
        cannot be compared. Accepting them again could show a message twice, so they are
        new only if the batch provably belongs to another branch.
        """
        batch = self._batch
        root = feed.root
        reaches_floor = batch.first - 1 <= feed.floor <= batch.last
        if reaches_floor and feed.floor_tip not in (None, batch.hash_at(feed.floor)):
            self._outcome.has_conflict = True

        if self._starts_differently(feed):
            return
        differs_from = self._first_shared_with_another(feed, root.first, feed.floor)
        uncertain = span(root.first, differs_from or feed.floor)
        self._outcome.new = self._outcome.new.minus(uncertain)

    def _starts_differently(self, feed: Feed) -> bool:
        """
        Return whether the batch's hashes prove that it is not part of a given branch.
        """
        batch = self._batch
        first, prev = feed.root
        if feed.id == feed.signed or not batch.first - 1 <= first - 1 <= batch.last:
            return False
        if batch.hash_at(first - 1) != prev:
            return True
        if feed.is_provisional or first > batch.last:
            return False
        return branch_of(feed.signed, first, batch.hash_at(first)) != feed.id

    def _stored_hash(self, feed: Feed, segment: Segment, seq: int) -> bytes:
        """Return the hash of a stored entry, or of the entry just before a segment."""
        if seq == segment.last:
            return segment.tip
        if seq == segment.first - 1:
            return segment.prev
        for corrupt in feed.corrupt:
            if seq == corrupt.last:
                return corrupt.tip
            if corrupt.first <= seq < corrupt.last:
                raise _CorruptEntryError(corrupt)

        hashes = self._queue.hashes
        if (feed.id, seq) not in hashes:
            hashes[feed.id, seq] = self._stored_batch(feed.id, seq).hash_at(seq)
        return hashes[feed.id, seq]

    def _stored_batch(self, feed_id: FeedId, seq: int) -> Batch:
        stored = self._queue.last_read
        if stored and stored.feed == feed_id and stored.first - 1 <= seq <= stored.last:
            return stored
        cached = self._cache.find(feed_id, seq)
        if cached is None:
            raise NotCachedError(feed_id, seq)
        if self._state.comparison_work >= MAX_WORK_PER_EVENT:
            raise PostponedError
        stored = Batch.parse(cached.encoded).with_feed(feed_id)
        self._state.comparison_work += work_of(stored)
        self._queue.last_read = stored
        return stored
