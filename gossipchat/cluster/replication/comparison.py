"""
Find out whether a batch that overlaps stored entries is a duplicate or part of a fork.

A batch's tip covers its boundaries and everything before it, so two batches are either
the same or have no entry in common. It is therefore enough to look at the stored batch
that contains the sequence number of the new batch's first entry.

A comparison changes nothing. If it needs a stored batch that is not in memory, it
raises an exception and is repeated once that batch has been read.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.types import FeedId
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Feed, Root, Segment, branch_of
from gossipchat.cluster.replication.inventory import Inventory


class NotCachedError(Exception):
    """A comparison needs an entry that has to be read from disk."""

    def __init__(self, feed: FeedId, seq: int) -> None:
        """Record which entry has to be read."""
        super().__init__(feed, seq)
        self.position = (feed, seq)


class Divergence(NamedTuple):
    """Stored entries that conflict with an incoming batch, starting at a fork point."""

    feed: Feed
    part: Segment
    """The entries from the fork point to the end of their segment."""
    first_hash: bytes
    """The tip of the first batch in ``part``."""


class Duplicate(Struct):
    """The batch is already stored, or retention may have deleted it."""

    found_in: Feed | None
    """The feed or branch that stores the batch, or None if it was deleted."""


class New(Struct):
    """The node has never had the batch."""

    divergence: Divergence | None
    """The stored entries that compete with the batch to follow its predecessor, if they
    still have to move to a branch."""


def compare(
    inventory: Inventory, batch: Batch, loaded: Mapping[FeedId, Segment]
) -> Duplicate | New:
    """
    Compare a batch with the stored copy of its feed, including any branches.

    Args:
        inventory: The node's inventory.
        batch: A verified batch.
        loaded: The stored batches that earlier attempts have asked for, by feed.

    Raises:
        NotCachedError: Read the batch, add it to ``loaded``, and try again.
    """
    feeds = inventory.branches(batch.signed) or [inventory[batch.signed]]
    has_predecessor = batch.first > 1 and any(
        feed.tip_at(batch.first - 1) == batch.prev for feed in feeds
    )
    divergence = None
    for feed in feeds:
        segment = feed.segment_at(batch.first)
        # A batch usually continues a segment. No batch is stored twice, so its rivals
        # can then only be at the start of other segments. The rest need not be read.
        if segment is None or (has_predecessor and not _has_same_root(batch, segment)):
            continue
        outcome = _compare_with_segment(inventory, batch, feed, segment, loaded)
        if isinstance(outcome, Duplicate):
            return outcome
        divergence = outcome or divergence

    is_attached = has_predecessor or (
        divergence is not None and divergence.feed.holds(batch.first - 1)
    )
    if any(_may_have_deleted(feed, batch, is_attached=is_attached) for feed in feeds):
        return Duplicate(found_in=None)
    return New(divergence)


def _compare_with_segment(
    inventory: Inventory,
    batch: Batch,
    feed: Feed,
    segment: Segment,
    loaded: Mapping[FeedId, Segment],
) -> Duplicate | Divergence | None:
    """Return whether a segment that overlaps a batch has that batch or its rival."""
    if segment.tip == batch.tip or _starts_branch(batch, feed):
        return Duplicate(found_in=feed)
    if _is_named_branch(feed) and _has_same_root(batch, feed):
        return None  # This rival has a branch of its own already.
    stored = loaded.get(feed.id) or _find_batch(inventory, feed, batch.first)
    if stored.tip == batch.tip:
        return Duplicate(found_in=feed)
    prev = segment.prev if stored.first == segment.first else stored.prev
    rest = Segment(first=stored.first, last=segment.last, prev=prev, tip=segment.tip)
    if not _has_same_root(batch, rest):
        return None
    return Divergence(feed, rest, first_hash=stored.tip)


def _has_same_root(batch: Batch, stored: Feed | Segment) -> bool:
    return stored.root == Root(first=batch.first, prev=batch.prev)


def _find_batch(inventory: Inventory, feed: Feed, seq: int) -> Segment:
    for corrupt in feed.corrupt:
        if corrupt.first <= seq <= corrupt.last:
            return corrupt
    cached = inventory.cache.find(feed.id, seq)
    if cached is None:
        raise NotCachedError(feed.id, seq)
    return cached.segment


def _may_have_deleted(feed: Feed, batch: Batch, *, is_attached: bool) -> bool:
    """
    Return whether a batch could be one that retention has deleted from a feed.

    Only the hashes at both ends of a deleted range remain, so the batches within it
    cannot be compared. Accepting one again would show its messages twice, so it is new
    only if its hashes show that it belongs to another branch, or if it is newer than
    everything that was deleted.

    Args:
        feed: The original feed or one of its branches.
        batch: A batch that is not stored.
        is_attached: Whether the batch before it is stored, or ends a deleted range.
    """
    if batch.first < feed.root.first or batch.last > feed.floor:
        return False
    if batch.entries()[-1].order_key > feed.floor_order_key:
        return False
    if batch.last == feed.floor and feed.floor_tip is not None:
        return batch.tip == feed.floor_tip
    if batch.first > feed.root.first:
        return not is_attached
    if _is_named_branch(feed):
        return _starts_branch(batch, feed)
    return batch.prev == feed.root.prev


def _is_named_branch(feed: Feed) -> bool:
    return feed.id != feed.signed and not feed.is_provisional


def _starts_branch(batch: Batch, feed: Feed) -> bool:
    """Return whether a feed is the branch that is named after a batch."""
    if batch.first != feed.root.first:
        return False
    return feed.id == branch_of(batch.signed, batch.first, batch.tip)
