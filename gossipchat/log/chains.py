"""
Follow hash chains backward, to find the stored entries that lead to a given entry.

The hash of an entry covers all earlier entries in its feed. Knowing one hash is
therefore enough to tell a device's real history from anything else that its key has
signed, even with the same sequence numbers.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from gossipchat.log.feed import Feed, Root
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.types import EntryId, FeedId

ValidRanges = Mapping[int, Ranges]
"""The sequence numbers of a removed device's entries that are still valid, by the epoch
of the feed that stores them."""

HashLookup = Callable[[FeedId, int], bytes | None]
"""Returns the hash of a stored entry, or None if it cannot be read."""


class Anchor(NamedTuple):
    """
    The sequence number and trusted hash of a log entry, which may not be stored yet.

    Earlier entries are verified by following the hash chain back from this entry.
    """

    seq: int
    hash: bytes


class ChainTrace(Struct, frozen=True, kw_only=True):
    """
    The result of following a feed's hash chains back from entries with trusted hashes.
    """

    verified: Mapping[FeedId, Ranges]
    """The entries that the hash chains have verified, in the feed and in each of its
    branches. This includes entries that retention has deleted."""
    frontier: tuple[Anchor, ...]
    """For each incomplete hash chain, the latest entry that is not stored, highest
    first. Earlier entries cannot be verified until that entry arrives."""

    def not_ruled_out(self, feed: FeedId) -> Ranges:
        """Return a feed's entries that are verified, or that cannot be checked yet."""
        undecided = span(1, self.frontier[0].seq) if self.frontier else NO_RANGES
        return self.verified.get(feed, NO_RANGES).union(undecided)


def trace_chains(
    anchors: Iterable[Anchor], feeds: Sequence[Feed], hash_of: HashLookup
) -> ChainTrace:
    """
    Verify stored entries by following hash chains back from trusted entries.

    Args:
        anchors: The last entry of each chain.
        feeds: A signed feed and all of its branches.
        hash_of: Looks up a hash in the middle of a segment. Any exception that it
            raises is passed on.
    """
    verified: dict[FeedId, Ranges] = {}
    frontier: set[Anchor] = set()
    for anchor in anchors:
        while anchor.seq > 0:
            located = _locate(anchor, feeds, hash_of)
            if located is None:
                frontier.add(anchor)
                break
            feed, root = located
            known = verified.get(feed, NO_RANGES)
            verified[feed] = known.union(span(root.first, anchor.seq))
            if known.within(root.first, root.first):
                break  # The rest of this chain has been followed already.
            anchor = Anchor(seq=root.first - 1, hash=root.prev)
    return ChainTrace(verified=verified, frontier=tuple(sorted(frontier, reverse=True)))


def is_still_valid(valid: ValidRanges | None, entry: EntryId) -> bool:
    """
    Return whether a log entry is still valid after its device's removal, if any.

    ``valid`` holds the device's valid entries, or is None if all of them are valid.
    """
    if valid is None:
        return True
    return any(low <= entry.seq <= high for low, high in valid.get(entry.epoch, ()))


def _locate(
    anchor: Anchor, feeds: Sequence[Feed], hash_of: HashLookup
) -> tuple[FeedId, Root] | None:
    """
    Return the feed that stores an entry, and the start of the segment that contains it.
    """
    seq = anchor.seq
    holders = [(feed, part) for feed in feeds if (part := feed.segment_at(seq))]
    # The hash at the end of a segment is in memory, so those are checked first.
    for feed, segment in sorted(holders, key=lambda holder: holder[1].last != seq):
        stored = segment.tip if segment.last == seq else hash_of(feed.id, seq)
        if stored == anchor.hash:
            return feed.id, segment.root
    for feed in feeds:
        # Deleted entries cannot be compared, and are never fetched again.
        is_deleted = feed.root.first <= seq <= feed.floor
        if is_deleted and feed.tip_at(seq) in (None, anchor.hash):
            return feed.id, feed.root
    return None
