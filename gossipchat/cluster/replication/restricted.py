"""
What a node in a team knows about the logs of devices that are not on the roster.

A removal names the last entry to keep in each of a device's feeds. For each such feed,
the node traces the hash chain back from that *cutoff tip*
(``gossipchat.cluster.log.chains``). This module holds the results, and ``removals`` has
the protocol rules that use them.

If a device was removed several times, an entry is valid only if every cutoff covers it.
The rest of each chain is replicated too, because newcomers need it to verify the part
that the chains share. A stored entry counts as valid until a chain rules it out.
Waiting for every chain instead would withhold honest messages if one chain has a gap.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import reduce

from gossipchat.base.memory import LruCache
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import (
    Anchor,
    ChainTrace,
    HashLookup,
    anchors_by_feed,
    trace_chains,
)
from gossipchat.cluster.log.device_limits import DeviceLimits
from gossipchat.cluster.log.feed import Feed
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges

MAX_TIPS_PER_FEED = 4096
"""Maximum number of cutoff tips that are traced in one feed, which bounds the time that
a trace takes. Only modified software gets there: an honest removal lists one tip for
each segment of each branch, and a feed has at most a few hundred, even after years."""

_BatchEnd = tuple[FeedId, Anchor]


class RestrictedFeed:
    """
    The progress of verifying and fetching one feed of a removed device.

    Attributes:
        cutoffs: The last valid entries according to each removal, highest first.
        verified: The entries on the chain of any tip, by the feed that stores them.
        wanted: The entries to fetch next: the latest missing entry of each hash chain,
            and the ends of valid batches that are corrupt on disk.
        offered: The stored entries that are verified, in all branches.
        hashes: Hashes that were looked up in the middle of stored segments. None stands
            for an entry that could not be read.
        loading: The entry that is being read from disk, if any.
        failed_loads: The number of consecutive reads that have returned nothing.
    """

    def __init__(self, cutoffs: Iterable[tuple[Anchor, ...]]) -> None:
        self.cutoffs = sorted({tips[:MAX_TIPS_PER_FEED] for tips in cutoffs})
        self.verified: dict[FeedId, Ranges] = {}
        self.wanted: tuple[Anchor, ...] = ()
        self.offered = NO_RANGES
        self.hashes: dict[tuple[FeedId, int], bytes | None] = {}
        self.loading: tuple[FeedId, int] | None = None
        self.failed_loads = 0
        self._traces: list[ChainTrace] = []

    def trace(self, stored: Sequence[Feed], hash_of: HashLookup) -> None:
        """Follow each cutoff's chains through the stored feed and its branches."""
        self._traces = [trace_chains(tips, stored, hash_of) for tips in self.cutoffs]
        self.verified = {}
        for trace in self._traces:
            for feed_id, ranges in trace.verified.items():
                known = self.verified.get(feed_id, NO_RANGES)
                self.verified[feed_id] = known.union(ranges)
        wanted = {end for trace in self._traces for end in trace.frontier}
        self.offered = NO_RANGES
        for branch in stored:
            verified = self.verified.get(branch.id, NO_RANGES)
            self.offered = self.offered.union(branch.ranges.intersection(verified))
            wanted.update(
                Anchor(seq=corrupt.last, hash=corrupt.tip)
                for corrupt in branch.corrupt
                if verified.covers(corrupt.last)
            )
        self.wanted = tuple(sorted(wanted, reverse=True))

    def not_ruled_out(self, feed_id: FeedId) -> Ranges:
        """Return the entries of a traced feed or branch that no cutoff rules out."""
        allowed = (trace.not_ruled_out(feed_id) for trace in self._traces)
        return reduce(Ranges.intersection, allowed)


class RestrictedLogs:
    """
    The verification state of the logs of all devices removed from the team.

    Attributes:
        limits: The restricted devices and their tips, from the current roster.
        feeds: The feeds that have cutoff tips, by author and signed epoch.
        stale: By author, the feeds whose trace and digest have to be computed again.
        unverified: The batches that cannot be checked yet, by their last entry. Chains
            are verified backward, but a neighbor sends each requested range in
            ascending order. The batches that arrived first are needed last, so they
            are the right ones to evict, and are simply requested again.
    """

    def __init__(self, limits: DeviceLimits, buffer_bytes: int) -> None:
        self.limits = limits
        self.feeds: dict[AuthorKey, dict[int, RestrictedFeed]] = {}
        self.stale: dict[AuthorKey, dict[FeedId, None]] = {}
        self.unverified = LruCache[_BatchEnd, Batch]("unverified_batches", buffer_bytes)

    def get(self, signed: FeedId) -> RestrictedFeed | None:
        """
        Return the progress of verifying a removed device's feed.

        The result is None if the removal names none of the feed's entries.
        """
        return self.feeds.get(signed.author, {}).get(signed.epoch)

    def mark_stale(self, signed: FeedId) -> None:
        """
        Mark a removed device's feed to be verified again.

        Call this when the feed's stored entries or the device's removal have changed.
        """
        self.stale.setdefault(signed.author, {})[signed] = None

    def is_stale(self, signed: FeedId) -> bool:
        """
        Return whether a removed device's feed has changed since it was last verified.
        """
        return signed in self.stale.get(signed.author, ())

    def forget_hashes(self, signed: FeedId) -> None:
        """
        Clear the cached entry hashes of a removed device's feed.

        Call this after the feed's entries have been moved to a branch or deleted.
        """
        feed = self.get(signed)
        if feed is not None:
            feed.hashes.clear()

    def reset(self, author: AuthorKey) -> None:
        """
        Discard an author's verification state, and rebuild it from the current roster.
        """
        for epoch in self.feeds.pop(author, {}):
            self.mark_stale(FeedId(author, epoch))
        cutoffs = [
            anchors_by_feed(author, tips)
            for tips in self.limits.cutoffs.get(author, ())
        ]
        for signed in sorted(set().union(*cutoffs), reverse=True):
            feed = RestrictedFeed(cutoff.get(signed, ()) for cutoff in cutoffs)
            self.feeds.setdefault(author, {})[signed.epoch] = feed
            self.mark_stale(signed)
        # Chat needs a result even for an author without any feeds.
        self.stale.setdefault(author, {})

    def offered(self, signed: FeedId) -> Ranges:
        """
        Return the entries of a removed device's feed that are verified and can be sent.
        """
        feed = self.get(signed)
        return NO_RANGES if feed is None else feed.offered
