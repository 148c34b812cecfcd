"""
Neighbours are members that a link leads to: what each is known to have, and is owed.

Nothing is queued for a neighbour but names and ranges. Frames are made of these when
its link takes more, so one that reads nothing costs no more than one that keeps up.
"""

from __future__ import annotations

from msgspec import Struct, field

from gossipchat.log.feed import PAGES
from gossipchat.log.ranges import NONE, Ranges, covers
from gossipchat.replication.config import LONG_AGO, MAX_PAIRS
from gossipchat.replication.digests import DigestExchange
from gossipchat.replication.events import Link
from gossipchat.replication.holdings import Holdings
from gossipchat.replication.outbox import Outbox
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire.frames import MAX_HOLDINGS_IN_FRAME


class Request(Struct):
    """Ranges of one feed that a neighbour was asked for, and that have not come."""

    ranges: Ranges
    since: float
    """When it was asked, or last brought some of them."""
    fresh: bool
    """They were said just now, and are pushed on when they come."""
    urgent: Ranges = NONE
    """What of them was asked for before all else."""


class Neighbour(Struct, eq=False):
    """A link and what is known of its far end."""

    link: Link
    peer: AuthorKey
    dialled: bool
    """By us."""
    has_log: bool
    """Whether logs travel over it: both sides keep one."""
    since: float
    outbox: Outbox
    feeds_compared: DigestExchange[FeedId]
    busy: bool = False
    """A batch is under way; ``Drained`` ends that."""
    moved: float = 0.0
    """When a batch was last handed over, or a frame came."""
    fault: str | None = None
    """What it did that must not be done: the link ends."""

    # --- for ``pull``
    has: dict[FeedId, Ranges] = field(default_factory=dict)
    """What it holds, as far as we know: what it told, what it sent, what we sent.
    Rather too little than too much, for what is in here is not pushed to it."""
    ranges: int = 0
    """How many ranges there are in that; a feed with none counts as one."""
    offers: dict[FeedId, bool] = field(default_factory=dict)
    """Feeds of which it may have what we lack, and whether that is fresh."""
    page_offers: dict[FeedId, bool] = field(default_factory=dict)
    """The same of pages, which wait neither for history nor for the disk."""
    may_ask: bool = False
    """Whether it is worth looking through these again."""
    requests: dict[FeedId, Request] = field(default_factory=dict)
    answered: float = LONG_AGO
    """When it last brought something of these."""
    wants: dict[tuple[FeedId, bool], Ranges] = field(default_factory=dict)
    """What the next ``Want`` names, by feed and by whether it is urgent."""
    haves: dict[FeedId, bool] = field(default_factory=dict)
    """The feeds that the next ``Have`` names, and whether as fresh."""

    # --- for ``push``
    lazy: set[AuthorKey] = field(default_factory=set)
    """Authors for whom it has pruned us."""
    pruned: set[AuthorKey] = field(default_factory=set)
    """Authors for whom we have pruned it."""
    tree_changes: dict[AuthorKey, None] = field(default_factory=dict)
    """Authors for whom it has yet to hear that it was pruned or grafted."""
    unannounced: dict[FeedId, Ranges] = field(default_factory=dict)
    """What others should push to it; it is told of that at the next tick."""
    deferred: dict[FeedId, Ranges] = field(default_factory=dict)
    """The same, which the last tick has passed over."""
    awaited: dict[FeedId, tuple[int, float]] = field(default_factory=dict)
    """Up to which entry it has announced what others should push to us, and when."""

    # --- for ``forks``
    fork_searches: dict[FeedId, int] = field(default_factory=dict)
    """How far down it was asked for where the branches of a feed part."""
    warned: set[AuthorKey] = field(default_factory=set)
    """Authors with too many branches of whom it was told."""

    def is_owed(self) -> bool:
        """Whether there may be anything to send to it."""
        digests = self.feeds_compared.is_due
        words = self.may_ask or self.wants or self.haves or self.tree_changes
        runs = self.outbox.urgent or self.outbox.normal
        return bool(digests or words or runs)

    def knows(self, feed: FeedId) -> Ranges:
        """What it holds of *feed*, as far as we know."""
        return self.has.get(feed, NONE)

    def learn(self, feed: FeedId, ranges: Ranges) -> None:
        """It holds *ranges* too, so they are due to it no more."""
        self._remember(feed, self.has.get(feed, NONE).union(ranges))
        self.outbox.remove(feed, ranges)

    def unlearn(self, feed: FeedId, ranges: Ranges) -> None:
        """It does not hold *ranges* after all."""
        if feed in self.has:
            self._remember(feed, self.has[feed].minus(ranges))

    def offers_like(self, feed: FeedId) -> dict[FeedId, bool]:
        return self.page_offers if feed.epoch in PAGES else self.offers

    def offer(self, feed: FeedId, fresh: bool = False) -> None:
        """It may be asked for what it has of *feed* and we lack."""
        self.offers_like(feed)[feed] = fresh
        self.may_ask = True

    def want(self, feed: FeedId, ranges: Ranges, urgent: bool = False) -> None:
        """Name *ranges* in the next ``Want``, if there is room."""
        if len(self.wants) < MAX_HOLDINGS_IN_FRAME:
            wanted = self.wants.get((feed, urgent), NONE).union(ranges)
            self.wants[feed, urgent] = wanted.first_pairs(MAX_PAIRS)

    def tell_of(self, feed: FeedId) -> None:
        """Tell it what we hold of *feed*, so that it asks for what it lacks."""
        self.haves[feed] = False

    def prune(self, author: AuthorKey) -> None:
        """It shall only announce what *author* says."""
        self.pruned.add(author)
        self.tree_changes[author] = None

    def graft(self, author: AuthorKey) -> None:
        """It shall push what *author* says."""
        if author in self.pruned:
            self.pruned.remove(author)
            self.tree_changes[author] = None

    def wait_anew(self, now: float) -> None:
        """This process has stood still: the neighbour is not to blame for that."""
        self.moved = now
        self.awaited = {feed: (up_to, now) for feed, (up_to, _) in self.awaited.items()}
        for request in self.requests.values():
            request.since = now

    def bound(self, most: int, holdings: Holdings) -> None:
        """
        Remember at most *most* ranges that it has, and as many feeds that are due.

        What this node has as well is forgotten first, then what is claimed of authors
        whom nobody knows, then the oldest. Digests bring back what matters.
        """
        if len(self.outbox.urgent) + len(self.outbox.normal) > most:
            self.outbox.urgent.clear()
            self.outbox.normal.clear()
            self.feeds_compared.in_doubt = True
        if self.ranges <= most:
            return

        def worth(feed: FeedId) -> int:
            if covers(holdings.ranges(feed), self.has[feed]):
                return 0
            return 2 if holdings.knows(feed.author) else 1

        for feed in sorted(self.has, key=worth):
            if self.ranges <= most * 3 // 4:  # or the next frame would sort all again
                break
            self.ranges -= len(self.has.pop(feed).bounds) or 1
            self.offers_like(feed).pop(feed, None)

    def _remember(self, feed: FeedId, ranges: Ranges) -> None:
        if len(ranges.bounds) > MAX_PAIRS:
            ranges = ranges.first_pairs(MAX_PAIRS)
        if feed in self.has:
            self.ranges -= len(self.has[feed].bounds) or 1
        self.ranges += len(ranges.bounds) or 1
        self.has[feed] = ranges
