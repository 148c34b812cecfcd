"""
Cutoffs, which say how much of an author's log stays valid.

A removed author could backdate new entries or reuse old sequence numbers, so neither a
date nor a number would stop them. A removal from a team or from a private room instead
lists *cutoff tips*, and an entry stays valid if the hash chain leads from it to one of
them. The hash of a batch covers all earlier batches in its feed, so one hash tells a
feed's real history from anything else that its key has signed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.cluster.log.feed import REGISTERS, Feed, Root
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.log.tips import CutoffTip as CutoffTip

ValidRanges = Mapping[int, Ranges]
"""The sequence numbers of a removed device's entries that are still valid, by the epoch
of the feed that stores them."""

HashLookup = Callable[[FeedId, int], bytes | None]
"""Returns the hash of a stored entry, or None if it cannot be read."""


TipsByDevice = Mapping[AuthorKey, Sequence[CutoffTip]]
"""The cutoff tips of some devices, with each device's most important tips first."""

MAX_APPOINTMENT_TIPS = 800
"""Maximum number of cutoff tips that end an appointment, so that they fit in one log
entry. A person needs one for each feed, which is usually one for each device."""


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

    def verdict(self, entry: EntryId) -> bool | None:
        """Return whether a stored entry is valid, or None if it cannot be checked."""
        if self.verified.get(entry.feed, NO_RANGES).within(entry.seq, entry.seq):
            return True
        if self.frontier and entry.seq <= self.frontier[0].seq:
            return None
        return False

    def not_ruled_out(self, feed: FeedId) -> Ranges:
        """Return a feed's entries that are verified, or that cannot be checked yet."""
        undecided = span(1, self.frontier[0].seq) if self.frontier else NO_RANGES
        return self.verified.get(feed, NO_RANGES).union(undecided)


def cutoff_tips(feeds: Iterable[Feed]) -> list[CutoffTip]:
    """
    Return the cutoff tips that keep everything valid that this node has received.

    There is a tip for each segment of each feed and branch. Entries that retention has
    deleted are covered too, because other nodes may still have them.

    The tips that cover the most entries come first. A flood of small feeds therefore
    cannot displace an author's real history if the list has to be shortened.
    """
    sizes: dict[CutoffTip, int] = {}
    for feed in feeds:
        epoch = feed.signed.epoch
        for segment in feed.segments:
            tip = CutoffTip(epoch=epoch, seq=segment.last, hash=segment.tip)
            sizes[tip] = segment.last - segment.first + 1
        if feed.floor and feed.floor_tip and not feed.holds(feed.floor + 1):
            sizes[CutoffTip(epoch=epoch, seq=feed.floor, hash=feed.floor_tip)] = 0
    return sorted(sizes, key=lambda tip: (-sizes[tip], tip))


def appointment_cutoffs(tips: TipsByDevice) -> dict[AuthorKey, tuple[CutoffTip, ...]]:
    """
    Return the cutoffs to record when an admin is demoted.

    Raises:
        RefusedError: There are more than ``MAX_APPOINTMENT_TIPS``.
    """
    cutoffs = {device: tuple(listed) for device, listed in tips.items() if listed}
    if sum(map(len, cutoffs.values())) > MAX_APPOINTMENT_TIPS:
        raise RefusedError(
            "this person has used or restored too many devices to be demoted;"
            " remove them instead"
        )
    return cutoffs


def anchors_by_feed(
    author: AuthorKey, tips: Iterable[CutoffTip]
) -> dict[FeedId, tuple[Anchor, ...]]:
    """Group an author's cutoff tips by their signed feed, highest first."""
    grouped: dict[FeedId, list[Anchor]] = {}
    for tip in sorted(set(tips), reverse=True):
        if tip.epoch not in REGISTERS:
            anchor = Anchor(seq=tip.seq, hash=tip.hash)
            grouped.setdefault(FeedId(author, tip.epoch), []).append(anchor)
    return {feed: tuple(anchors) for feed, anchors in grouped.items()}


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
