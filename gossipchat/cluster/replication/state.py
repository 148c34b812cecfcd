"""
The mutable state of replication: the inventory, the neighbors and pending requests.

The protocol rules that update this state are in ``intake``, ``push``, ``pull`` and
``overlay``.

Only feed IDs and ranges are queued for a neighbor. Frames are built from them when the
link is ready for more data, so a neighbor that stops reading cannot make us buffer an
unbounded amount.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterable
from enum import Enum, auto
from itertools import islice
from random import Random
from typing import NamedTuple

from msgspec import Struct, field

from gossipchat.base.containers import BoundedDict
from gossipchat.base.memory import MemoryCap
from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.effects import StartTimer
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import REGISTERS, Author, Segment
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.replication.config import (
    LONG_AGO,
    MAX_RANGES_PER_FEED,
    ReplicationConfig,
)
from gossipchat.cluster.replication.digests import DigestExchange
from gossipchat.cluster.replication.events import Effect, Link, SendFrames
from gossipchat.cluster.replication.floors import LearnedFloors
from gossipchat.cluster.replication.history import History, RecentJoins
from gossipchat.cluster.replication.inventory import EncodedBatch, Inventory
from gossipchat.cluster.replication.outbox import Outbox
from gossipchat.cluster.replication.progress import Backfill
from gossipchat.cluster.replication.push_rate import PushPacer
from gossipchat.cluster.wire.frames import (
    MAX_FEEDS_PER_FRAME,
    MAX_RANGES,
    Frame,
    MembershipFrame,
)

MAX_DOUBTED_FEEDS = 64
"""Maximum number of feeds per neighbor from which entries are requested for comparison
or repair (``Neighbor.doubted``)."""

MAX_EXAMINED_FEEDS = 128
"""Maximum number of feeds per neighbor for which we remember entries that are not worth
requesting (``Neighbor.examined``)."""

MAX_INTERRUPTED_FEEDS = 256
"""Maximum number of feeds for which we remember what closed links had offered."""

INTERRUPTED_OFFER_LIFETIME = 300.0
"""Seconds for which a node counts as behind after losing the neighbor that it was
fetching from. Without a limit, a member that never returns would block it forever."""


class TimerKey(Enum):
    """The keys of replication's timers. At most one timer runs for each key."""

    PUSH = auto()
    """Push the local batches that have been held."""
    ANNOUNCE = auto()
    """Announce new batches to lazy neighbors."""
    NEW_FEEDS = auto()
    """Advertise the feeds that this node has fetched for the first time."""
    GRAFT = auto()
    """Check whether announced batches have arrived."""
    WANTS = auto()
    """Check for requests that have timed out."""
    DIGEST = auto()
    """Compare digests with the neighbors."""
    DIAL = auto()
    """Dial more members, now that membership changes have had time to accumulate."""
    REPLACE_LINKS = auto()
    """Replace the links that have failed."""
    COMPARE = auto()
    """Continue to compare queued batches with stored entries."""
    HEALTH = auto()
    """Ask members whether they have our entries."""
    TRACE = auto()
    """Resume checking which log entries of removed devices are valid."""


class Parent(NamedTuple):
    """The neighbor that we rely on to push an author's new batches to us."""

    neighbor: Neighbor
    updated_at: float
    """When the neighbor last delivered a new batch or was grafted."""


class InterruptedOffer(NamedTuple):
    """Entries that a neighbor was offering when its link closed."""

    ranges: Ranges
    expires_at: float


class Arrival(NamedTuple):
    """A verified batch, and where it came from."""

    batch: Batch
    link: Link | None
    """The link that the batch arrived on, ``FROM_DISK`` for a salvaged batch, or None
    for a local batch."""
    offered: EncodedBatch
    """The batch as its sender described it, under the sender's ID for the feed."""


class ComparisonQueue(Struct):
    """A feed's incoming batches, waiting to be compared with its stored entries."""

    arrivals: deque[Arrival] = field(default_factory=deque)
    size: int = 0
    """The total size of the batches in bytes."""
    loaded: dict[FeedId, Segment] = {}
    """The stored batches that have been read from disk to compare the first batch with,
    by feed. Clear this whenever the stored batches may have changed."""
    loading: tuple[FeedId, int] | None = None
    """The entry that is being read from disk, if any."""


class ReplicationState(Struct):
    """
    The mutable state that all parts of the replication protocol share.

    The first five fields are described in the constructor of ``Replication``.
    """

    local_key: AuthorKey
    config: ReplicationConfig
    rng: Random
    author: Author | None
    has_log: bool
    members: MemberList
    inventory: Inventory
    history: History
    learned_floors: LearnedFloors
    pacer: PushPacer
    link_memory: MemoryCap[Link]
    """Charges each link's ``Neighbor.footprint`` to its peer."""
    links: dict[Link, Neighbor] = {}
    """All open links, oldest first. There is at most one for each peer."""
    neighbors: list[Neighbor] = []
    """The subset of links that replicate logs."""
    timers: set[Hashable] = set()
    """The keys of the running timers that ``start_timer`` started."""
    comparisons: dict[FeedId, ComparisonQueue] = {}
    """The batches that wait to be compared, by the feed that they were signed for."""
    comparison_work: int = 0
    """The number of queued batches that the current event has compared."""
    round_trips: dict[AuthorKey, float] = {}
    """The latest round-trip time to each member, in seconds."""
    parents: dict[AuthorKey, Parent] = {}
    """The parent for each author, with the most recently active author last."""
    last_announced_at: float = LONG_AGO
    new_feeds: dict[FeedId, None] = {}
    """Feeds that have just been fetched, and wait to be advertised together."""
    new_feeds_advertised_at: float = LONG_AGO
    mean_entry_bytes: float = 512.0
    """A moving average of the size of requested entries."""
    backfill_paused_until: float = 0.0
    """After a failed disk write, no history is requested until this time."""
    backfill_pauses: int = 0
    """Number of those pauses since the last successful write."""
    backfill: Backfill = field(default_factory=Backfill)
    recent_joins: RecentJoins = field(default_factory=RecentJoins)
    interrupted: BoundedDict[FeedId, InterruptedOffer] = field(
        default_factory=lambda: BoundedDict(MAX_INTERRUPTED_FEEDS)
    )

    @property
    def can_store(self) -> bool:
        """Whether the latest write to the disk has succeeded."""
        return not self.backfill_pauses

    def remember_offers(self, lost: Neighbor, now: float) -> None:
        """Record what we had yet to fetch from a neighbor whose link has closed."""
        expires_at = now + INTERRUPTED_OFFER_LIFETIME
        for feed in islice(lost.offers, MAX_INTERRUPTED_FEEDS):
            ranges = lost.offered_ranges(feed).union(self.interrupted_offer(feed, now))
            newest = Ranges(ranges[-MAX_RANGES_PER_FEED:])
            self.interrupted.put(feed, InterruptedOffer(newest, expires_at))

    def interrupted_offer(self, feed: FeedId, now: float) -> Ranges:
        """Return the entries of a feed that recently closed links were offering."""
        offer = self.interrupted.get(feed)
        return offer.ranges if offer and now < offer.expires_at else NO_RANGES

    def withdraw_interrupted_offer(self, feed: FeedId, expired: Ranges) -> None:
        """Stop waiting for entries that have expired since a closed link's offer."""
        if offer := self.interrupted.get(feed):
            self.interrupted[feed] = offer._replace(ranges=offer.ranges.minus(expired))

    def advertise_to_all(self, feed: FeedId) -> None:
        """Schedule a ``Have`` frame about a feed for every neighbor."""
        for neighbor in self.neighbors:
            neighbor.advertise(feed)

    def floor_elsewhere(self, feed: FeedId) -> int:
        """Return the last entry of a feed that is known to have expired elsewhere."""
        learned = self.learned_floors.get(feed)
        reported = (each.floors.get(feed, 0) for each in self.neighbors)
        return max([learned.last if learned else 0, *reported])

    def start_timer(
        self, key: TimerKey, delay: float, jitter: float = 0
    ) -> list[Effect]:
        """
        Start a timer unless one with the same key is running.

        Args:
            key: The purpose of the timer.
            delay: The delay in seconds.
            jitter: The maximum random deviation, as a fraction of the delay.
        """
        if key in self.timers:
            return []
        self.timers.add(key)
        if jitter:
            delay *= self.rng.uniform(1 - jitter, 1 + jitter)
        return [StartTimer(key=key, delay=delay)]


class RangeRequest(Struct):
    """Entries of one feed that we requested from a neighbor and have not received."""

    ranges: Ranges
    updated_at: float
    """When the request was made or last made progress."""
    fresh: bool
    """Whether the entries are live, so that we push them onward when they arrive."""
    urgent: Ranges = NO_RANGES
    """The entries that were requested as urgent."""


class AwaitedEntries(NamedTuple):
    """Entries that a neighbor announced and that we expect our parent to push."""

    last: int
    since: float


class Neighbor(Struct, eq=False):
    """An open link, and what we know about the peer at its other end."""

    link: Link
    peer: AuthorKey
    dialed: bool
    """Whether this node opened the link."""
    has_log: bool
    """Whether the link replicates logs, which requires both sides to store them."""
    opened_at: float
    peer_opened_after: float
    """The earliest time at which the peer can have opened its end."""
    outbox: Outbox
    digests: DigestExchange
    busy: bool = False
    """Whether we have sent frames and are waiting for ``Drained``."""
    last_active_at: float = 0.0
    """When the link last became busy, or delivered one of replication's frames."""
    last_used_at: float = LONG_AGO
    """When the link last carried data other than membership's, which has datagrams to
    fall back on, and floods every link just when a partition begins."""
    silent_at: float = LONG_AGO
    """When the link was last reported as silent."""
    was_live: bool = False
    """Whether the peer has stopped being a live member while this link was open."""

    # State for ``health``.
    last_large_frame_at: float = LONG_AGO
    """When the peer last delivered a frame of batches that took several packets."""

    # State for ``pull``.
    is_paused: bool = False
    """Whether we take no entries from the peer, because its roster may be newer."""
    known: dict[FeedId, Ranges] = {}
    """The entries that the peer has advertised, sent or been sent. We never push these
    to it, so an underestimate is safe but an overestimate is not."""
    known_range_count: int = 0
    """The total number of ranges in ``known``. A feed without any counts as one."""
    last_order_keys: dict[FeedId, int] = {}
    """For feeds in ``known``, the last entry's timestamp according to the peer."""
    floors: dict[FeedId, int] = {}
    """For feeds in ``known``, the last entry that retention has deleted on the peer or,
    if the peer lacks the entry, on the nodes that it could have come from."""
    floor_order_keys: dict[FeedId, int] = {}
    """For feeds in ``floors``, the highest timestamp among the deleted entries."""
    offers: dict[FeedId, bool] = {}
    """Feeds in which the peer may have entries that we lack, and whether those entries
    are live."""
    register_offers: dict[FeedId, bool] = {}
    """Like ``offers``, but for registers, which never wait for backfill or the disk."""
    should_check_offers: bool = False
    """Whether something has changed that may allow new requests."""
    requests: dict[FeedId, RangeRequest] = {}
    last_response_at: float = LONG_AGO
    """When the peer last delivered entries that we had requested from it."""
    last_backfill_at: float = LONG_AGO
    """When the peer last delivered new, verified entries as backfill."""
    wants: dict[tuple[FeedId, bool], Ranges] = {}
    """The contents of the next ``Want`` frames, keyed by feed and urgency."""
    lacks: dict[FeedId, Ranges] = {}
    """The contents of the next ``Lack`` frame."""
    untold_floors: dict[FeedId, None] = {}
    """The feeds whose learned floors we have yet to pass on to the peer."""
    should_tell_floors: bool = False
    """Whether the next flush checks which of those floors can be passed on."""
    doubted: BoundedDict[FeedId, Ranges] = field(
        default_factory=lambda: BoundedDict(MAX_DOUBTED_FEEDS)
    )
    """Entries to request even if we have the same IDs or the peer has not offered them.
    They are requested until the peer sends them or responds that it lacks them."""
    examined: BoundedDict[FeedId, Ranges] = field(
        default_factory=lambda: BoundedDict(MAX_EXAMINED_FEEDS)
    )
    """Entries that seem to be missing but must not be requested, because we have
    deleted them or store them under another feed ID. After a fork, two nodes can use
    different IDs for the same entries."""
    haves: dict[FeedId, bool] = {}
    """The feeds to advertise in the next ``Have`` frames, and whether to mark each
    one's entries as live traffic instead of history."""
    history_ends: dict[FeedId, int] = {}
    """For the feeds in ``haves``, where their history ends if the peer has asked."""
    joined_at: float = LONG_AGO
    """When the peer joined, if it has asked for history."""
    shares_our_history: bool = False
    """Whether the peer has asked for history, and what is history here is so for it."""
    was_asked_about_floors: bool = False
    """Whether the peer may declare its floors history, if not also its entries."""
    was_asked_for_history: bool = False

    # State for ``push``.
    lazy: set[AuthorKey] = set()
    """Authors whose batches the peer has asked us only to announce."""
    pruned: set[AuthorKey] = set()
    """Authors whose batches we have asked the peer only to announce."""
    tree_changes: dict[AuthorKey, None] = {}
    """Authors for which we still have to send a ``Prune`` or ``Graft`` frame."""
    unannounced: dict[FeedId, Ranges] = {}
    """Live entries to announce to the peer in the next round."""
    deferred: dict[FeedId, Ranges] = {}
    """Live entries whose announcement was postponed in the last round."""
    awaited: dict[FeedId, AwaitedEntries] = {}
    """Entries that the peer announced and that we have not received yet."""

    @property
    def footprint(self) -> int:
        """
        The estimated size in bytes of the tables that grow with this peer's input.
        """
        queued = len(self.outbox.urgent) + len(self.outbox.normal)
        queued += len(self.unannounced) + len(self.deferred)
        authors = len(self.lazy) + len(self.pruned) + len(self.tree_changes)
        return (
            450 * self.known_range_count
            + 300 * queued
            + 100 * authors
            + 40 * (len(self.haves) + len(self.history_ends) + len(self.untold_floors))
        )

    def send(self, frames: tuple[Frame, ...], now: float) -> SendFrames:
        """Return the effect that writes frames, and wait for the link to drain."""
        # Writing more to a link that has not drained is no sign of progress.
        if not self.busy:
            self.last_active_at = now
        self.busy = True
        if not all(isinstance(frame, MembershipFrame) for frame in frames):
            self.last_used_at = now
        return SendFrames(link=self.link, frames=frames)

    def may_have_output(self) -> bool:
        """Return whether there may be any frames to send to the peer."""
        return bool(
            self.digests.is_due
            or self.should_check_offers
            or self.wants
            or self.lacks
            or self.should_tell_floors
            or self.haves
            or self.tree_changes
            or self.outbox.urgent
            or self.outbox.normal
        )

    def has_offers(self) -> bool:
        """Return whether there may be any entries to request from the peer."""
        return bool(self.offers or self.register_offers or self.doubted)

    def known_ranges(self, feed: FeedId) -> Ranges:
        """Return the entries of a feed that the peer is known to have."""
        return self.known.get(feed, NO_RANGES)

    def offered_ranges(self, feed: FeedId) -> Ranges:
        """
        Return the peer's entries of a feed, except those not worth requesting.

        Entries are excluded by ``mark_examined``.
        """
        known = self.known_ranges(feed)
        return known.minus(self.examined[feed]) if feed in self.examined else known

    def mark_examined(self, feed: FeedId, ranges: Ranges) -> None:
        """Record that there is no use in requesting some entries from the peer."""
        examined = self.examined.get(feed, NO_RANGES).union(ranges)
        if examined:
            self.examined.put(feed, Ranges(examined[:MAX_RANGES_PER_FEED]))

    def forget_examined(self, author: AuthorKey) -> None:
        """
        Allow an author's entries to be requested from the peer again.

        This undoes ``mark_examined``. Call it when our copy of the entries has changed.
        """
        for feed in [feed for feed in self.examined if feed.author == author]:
            del self.examined[feed]
            if feed in self.known:
                self.offer(feed)

    def doubt(self, feed: FeedId, ranges: Ranges) -> None:
        """
        Request entries even if we seem to have them or the peer has not offered them.
        """
        doubted = self.doubted.get(feed, NO_RANGES).union(ranges)
        if doubted:
            self.doubted.put(feed, Ranges(doubted[:MAX_RANGES_PER_FEED]))
            self.should_check_offers = True

    def resolve_doubt(self, feed: FeedId, ranges: Ranges) -> None:
        """
        Stop requesting entries that ``doubt`` asked for, because the peer responded.
        """
        if feed in self.doubted:
            self.doubt(feed, self.doubted.pop(feed).minus(ranges))

    def learn(self, feed: FeedId, ranges: Ranges, *, may_differ: bool = False) -> None:
        """
        Record that the peer has some entries, and stop sending them to it.

        Args:
            feed: The peer's ID for the feed.
            ranges: The entries.
            may_differ: Whether our entries with these numbers may be of another branch.
                They then stay queued, because the peer requests entries that it seems
                to have in order to compare them.
        """
        self._set_known(feed, self.known_ranges(feed).union(ranges))
        if not may_differ:
            self.outbox.remove(feed, ranges)

    def unlearn(self, feed: FeedId, ranges: Ranges) -> None:
        """Stop assuming that the peer has some entries."""
        if feed in self.known:
            self._set_known(feed, self.known[feed].minus(ranges))

    def offer_table(self, feed: FeedId) -> dict[FeedId, bool]:
        """Return the table in which the peer's offers for a feed are recorded."""
        return self.register_offers if feed.epoch in REGISTERS else self.offers

    def offer(self, feed: FeedId, *, fresh: bool = False) -> None:
        """Mark the peer as a source from which we can request entries of a feed."""
        self.offer_table(feed)[feed] = fresh
        self.should_check_offers = True

    def want(self, feed: FeedId, ranges: Ranges, *, urgent: bool = False) -> None:
        """Add entries to the next ``Want`` frame, unless it is full."""
        if len(self.wants) < MAX_FEEDS_PER_FRAME:
            wanted = self.wants.get((feed, urgent), NO_RANGES).union(ranges)
            self.wants[feed, urgent] = Ranges(wanted[:MAX_RANGES_PER_FEED])

    def advertise(self, feed: FeedId) -> None:
        """Add a feed to the next ``Have`` frame, so the peer can request entries."""
        self.haves[feed] = False

    def tell_floors(self, feeds: Iterable[FeedId] = ()) -> None:
        """Pass on the learned floors of some feeds, and any that were held back."""
        self.untold_floors.update(dict.fromkeys(feeds))
        self.should_tell_floors = bool(self.untold_floors)

    def prune(self, author: AuthorKey) -> None:
        """Ask the peer to announce an author's batches instead of pushing them."""
        self.pruned.add(author)
        self.tree_changes[author] = None

    def graft(self, author: AuthorKey) -> None:
        """Ask the peer to resume pushing an author's batches, if it was pruned."""
        if author in self.pruned:
            self.pruned.remove(author)
            self.tree_changes[author] = None

    def restart_timeouts(self, now: float) -> None:
        """Restart all timeouts after a local stall, which is not the peer's fault."""
        self.last_active_at = now
        self.awaited = {
            feed: awaited._replace(since=now) for feed, awaited in self.awaited.items()
        }
        for request in self.requests.values():
            request.updated_at = now

    def enforce_limit(self, limit: int, inventory: Inventory) -> None:
        """
        Discard state about the peer to stay within a memory limit.

        Each table is limited separately. For ``known``, the limit is a number of
        ranges, and for the other tables it is a number of feeds. Discarding is safe
        because a later digest exchange rediscovers any differences.
        """
        for table in (self.lacks, self.doubted, self.examined):
            for feed in list(islice(table, max(0, len(table) - limit))):
                del table[feed]
        if len(self.outbox.urgent) + len(self.outbox.normal) > limit:
            self.outbox.urgent.clear()
            self.outbox.normal.clear()
            self.digests.force_next = True
        if self.known_range_count <= limit:
            return

        # Go well below the limit, so that the next frame does not cause another sort.
        target = limit * 3 // 4
        for feed in sorted(self.known, key=lambda feed: self._value(feed, inventory)):
            if self.known_range_count <= target:
                break
            self.known_range_count -= len(self.known.pop(feed)) or 1
            if self.offer_table(feed).pop(feed, None) is not None:
                self.digests.has_dropped_offers = True
            self.last_order_keys.pop(feed, None)
            self.floors.pop(feed, None)
            self.floor_order_keys.pop(feed, None)

    def _value(self, feed_id: FeedId, inventory: Inventory) -> tuple[int, int]:
        """
        Score how useful it is to remember which entries of a feed the peer has.

        The feeds with the lowest score are evicted from ``known`` first. Among equals,
        those are the feeds that would be fetched last.
        """
        feed = inventory.feeds.get(feed_id)
        order_key = self.last_order_keys.get(feed_id, 0)
        if feed is not None and not self.known[feed_id].minus(feed.ranges):
            return 0, order_key  # The peer has nothing that we lack.
        if not inventory.knows(feed_id.author):
            return 1, order_key  # A live member's presence is more urgent.
        return 2, order_key

    def _set_known(self, feed: FeedId, ranges: Ranges) -> None:
        ranges = Ranges(ranges[-MAX_RANGES:])
        if feed in self.known:
            self.known_range_count -= len(self.known[feed]) or 1
        self.known_range_count += len(ranges) or 1
        self.known[feed] = ranges
