"""
What a node in a team knows about the logs of devices that are not on the roster.

A removal names the last entry to keep in each of a device's feeds. For each such feed,
the node traces the hash chain back from that *cutoff tip* (``gossipchat.log.chains``).
This module holds the results, and ``removals`` has the protocol rules that use them.
"""

from __future__ import annotations

from collections.abc import Iterable

from gossipchat.identity.roster.device_limits import DeviceLimits
from gossipchat.log.batch import Batch
from gossipchat.log.chains import Anchor, ChainTrace, anchors_by_feed
from gossipchat.log.ranges import NO_RANGES, Ranges
from gossipchat.memory import MIB, Budget
from gossipchat.types import AuthorKey, FeedId

MAX_TIPS_PER_FEED = 32
"""Maximum number of entries that a device's removal can list as the last valid ones in
one feed. If there are more, those with the highest sequence numbers are used. An honest
node lists one for each segment of each branch."""

MAX_UNVERIFIED_BYTES = 2 * MIB
"""Memory limit for a removed device's batches that await verification by a later
batch."""

_BatchEnd = tuple[FeedId, Anchor]


class RestrictedFeed:
    """
    The progress of verifying and fetching one feed of a removed device.

    Attributes:
        tips: The last valid entries, as listed in the removal, highest first.
        trace: The latest result of tracing their hash chains, or None before the first.
        wanted: The entries to fetch next: the latest missing entry of each hash chain,
            and the ends of valid batches that are corrupt on disk.
        offered: The stored entries that are known to be valid, in all branches.
        hashes: Hashes that were looked up in the middle of stored segments. None stands
            for an entry that could not be read.
        loading: The entry that is being read from disk, if any.
        failed_loads: The number of consecutive reads that have returned nothing.
    """

    def __init__(self, tips: Iterable[Anchor]) -> None:
        self.tips = sorted(tips, reverse=True)[:MAX_TIPS_PER_FEED]
        self.trace: ChainTrace | None = None
        self.wanted: tuple[Anchor, ...] = ()
        self.offered = NO_RANGES
        self.hashes: dict[tuple[FeedId, int], bytes | None] = {}
        self.loading: tuple[FeedId, int] | None = None
        self.failed_loads = 0


class RestrictedLogs:
    """
    The verification state of the logs of all devices removed from the team.

    Attributes:
        limits: The restricted devices and their tips, from the current roster.
        feeds: The feeds that have cutoff tips, by author and signed epoch.
        stale: By author, the feeds whose trace and digest have to be computed again.
        unverified: The batches that cannot be checked yet.
    """

    def __init__(self, limits: DeviceLimits) -> None:
        self.limits = limits
        self.feeds: dict[AuthorKey, dict[int, RestrictedFeed]] = {}
        self.stale: dict[AuthorKey, dict[FeedId, None]] = {}
        self.unverified = UnverifiedBatches()

    def get(self, signed: FeedId) -> RestrictedFeed | None:
        """
        Return the progress of verifying a removed device's feed.

        The result is None if the removal leaves none of the feed's entries valid.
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
        tips = self.limits.tips.get(author, ())
        for signed, anchors in anchors_by_feed(author, tips).items():
            self.feeds.setdefault(author, {})[signed.epoch] = RestrictedFeed(anchors)
            self.mark_stale(signed)
        # Chat needs a result even for an author without any feeds.
        self.stale.setdefault(author, {})

    def offered(self, signed: FeedId) -> Ranges:
        """
        Return the entries of a removed device's feed that are verified and can be sent.
        """
        feed = self.get(signed)
        return NO_RANGES if feed is None else feed.offered


class UnverifiedBatches:
    """
    A buffer for removed devices' batches that cannot be verified yet.

    Such a batch is trusted only once the next batch, which holds its hash, is verified.

    Chains are verified backward, but a neighbor sends each requested range in ascending
    order. An evicted batch is simply requested again.
    """

    def __init__(self) -> None:
        self._batches: dict[_BatchEnd, tuple[Batch, AuthorKey]] = {}
        self.budget = Budget[AuthorKey, _BatchEnd](
            "unverified_batches", MAX_UNVERIFIED_BYTES, is_cache=True
        )

    def add(self, batch: Batch, sender: AuthorKey) -> None:
        """
        Buffer a batch until it can be verified against the hash in the next batch.

        The caller must have checked the signature. The batch counts toward the memory
        budget of the neighbor that sent it.

        This can evict other held batches.
        """
        end = (batch.signed, Anchor(batch.last, batch.tip))
        if end in self._batches:
            return
        self._batches[end] = (batch, sender)
        self.budget.charge(sender, end, batch.footprint)
        for _, evicted in self.budget.evict():
            del self._batches[evicted]

    def take_before(self, batch: Batch) -> Batch | None:
        """
        Remove and return the batch that directly precedes the given one, if it is held.
        """
        end = (batch.signed, Anchor(batch.first - 1, batch.prev))
        held = self._batches.pop(end, None)
        if held is None:
            return None
        previous, sender = held
        self.budget.release(sender, end)
        return previous
