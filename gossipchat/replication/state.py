"""
All that one node knows of logs: what it holds, what others have, what is under way.

The rules are in files that one looks for by name: ``intake`` takes runs in, ``push``
passes on what is new, ``pull`` asks for what is lacking, ``overlay`` makes links.

Nothing is queued for a neighbour but names and ranges. Frames are made of these when
its link takes more, so one that reads nothing costs no more than one that keeps up.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from enum import Enum
from itertools import islice
from random import Random
from typing import NamedTuple

from msgspec import Struct

from gossipchat.effects import StartTimer
from gossipchat.log.batch import Batch
from gossipchat.log.feed import REGISTERS, Author
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.replication.config import (
    LONG_AGO,
    MAX_RANGES_PER_FEED,
    ReplicationConfig,
)
from gossipchat.replication.digests import DigestExchange
from gossipchat.replication.events import Effect, Link
from gossipchat.replication.inventory import BatchCache, EncodedBatch, Inventory
from gossipchat.types import Address, AuthorKey, FeedId
from gossipchat.wire.frames import MAX_FEEDS_PER_FRAME

TURNS_IN_BATCH = 4
"""A feed's turn is over when it has filled this part of a batch."""

LOOKED_AT = 64
"""Feeds that are tried in one round; as many as an honest peer asks for at a time."""


class Due(Enum):
    """What a timer is for; of each, one runs at most."""

    ANNOUNCE = "tell lazy links what was said since the last tick"
    GRAFT = "see whether what was announced has come"
    WANTS = "see whether what was asked for comes"
    DIGEST = "let links compare what they have"
    ANTI_ENTROPY = "compare with somebody who is not linked"
    DIAL = "members and links have been gathered: choose one more"


class Parent(NamedTuple):
    """Who pushes what an author says, and when it last did."""

    neighbor: Neighbor
    at: float


class ReplicationState(Struct):
    """See ``Replication`` for the first fields."""

    local_key: AuthorKey
    config: ReplicationConfig
    rng: Random
    author: Author | None
    has_log: bool
    inventory: Inventory
    links: dict[Link, Neighbor] = {}
    """All links, one to a peer, the oldest first."""
    neighbors: list[Neighbor] = []
    """Those of them over which logs travel."""
    timers: set[Hashable] = set()
    """Those of ``start_timer`` that run."""
    uncompared: dict[tuple[FeedId, int], list[tuple[Batch, Link | None]]] = {}
    """Runs, each with its origin, that wait for what the disk has there."""
    round_trips: dict[AuthorKey, float] = {}
    """Seconds to members and back, as membership has measured them last."""
    parents: dict[AuthorKey, Parent] = {}
    """Of authors whose entries are held; who spoke last is at the end."""
    news_at: float = LONG_AGO
    """When the last run was taken."""
    announced_at: float = LONG_AGO
    entry_bytes: float = 512.0
    """The mean size of the entries that were pulled lately; at first a guess."""
    paused_until: float = 0.0
    """Until then no history is asked for, since the disk took nothing."""
    pause: float = 0.0
    """Seconds of the last such pause; the next one is twice as long."""

    def tell_all_of(self, feed: FeedId) -> None:
        for near in self.neighbors:
            near.tell_of(feed)

    def start_timer(self, key: Due, delay: float, spread: float = 0) -> list[Effect]:
        """Start the timer *key*, unless it runs; give or take *spread* of *delay*."""
        if key in self.timers:
            return []
        self.timers.add(key)
        around = self.rng.uniform(1 - spread, 1 + spread) if spread else 1
        return [StartTimer(key, delay * around)]


class RangeRequest(Struct):
    """Ranges of one feed that a neighbour was asked for, and that have not come."""

    ranges: Ranges
    since: float
    """When it was asked, or last brought some of them."""
    fresh: bool
    """They were said just now, and are pushed on when they come."""
    urgent: Ranges = NO_RANGES
    """What of them was asked for before all else."""


class Neighbor(Struct, eq=False):
    """A link and what is known of its far end."""

    link: Link
    peer: AuthorKey
    dialed: bool
    """By us."""
    has_log: bool
    """Whether logs travel over it: both sides keep one."""
    since: float
    outbox: Outbox
    digests: DigestExchange
    busy: bool = False
    """A batch is under way; ``Drained`` ends that."""
    moved: float = 0.0
    """When a batch was last handed over, or a frame came."""
    last_address: Address | None = None
    """Where it was, if it is no member any more."""

    # --- for ``pull``
    has: dict[FeedId, Ranges] = {}
    """What it holds, as far as we know: what it told, what it sent, what we sent.
    Rather too little than too much, for what is in here is not pushed to it."""
    ranges: int = 0
    """How many ranges there are in that; a feed with none counts as one."""
    offers: dict[FeedId, bool] = {}
    """Feeds of which it may have what we lack, and whether that is fresh."""
    register_offers: dict[FeedId, bool] = {}
    """The same of registers, which wait neither for history nor for the disk."""
    may_ask: bool = False
    """Whether it is worth looking through these again."""
    requests: dict[FeedId, RangeRequest] = {}
    answered: float = LONG_AGO
    """When it last brought something of these."""
    wants: dict[tuple[FeedId, bool], Ranges] = {}
    """What the next ``Want`` names, by feed and by whether it is urgent."""
    haves: dict[FeedId, bool] = {}
    """The feeds that the next ``Have`` names, and whether as fresh."""

    # --- for ``push``
    lazy: set[AuthorKey] = set()
    """Authors for whom it has pruned us."""
    pruned: set[AuthorKey] = set()
    """Authors for whom we have pruned it."""
    tree_changes: dict[AuthorKey, None] = {}
    """Authors for whom it has yet to hear that it was pruned or grafted."""
    unannounced: dict[FeedId, Ranges] = {}
    """What others should push to it; it is told of that at the next tick."""
    deferred: dict[FeedId, Ranges] = {}
    """The same, which the last tick has passed over."""
    awaited: dict[FeedId, tuple[int, float]] = {}
    """Up to which entry it has announced what others should push to us, and when."""

    # --- for forks
    fork_searches: dict[FeedId, int] = {}
    """How far down it was asked for where the branches of a feed part."""
    warned: set[AuthorKey] = set()
    """Authors with too many branches of whom it was told."""

    def is_owed(self) -> bool:
        """Whether there may be anything to send to it."""
        words = self.may_ask or self.wants or self.haves or self.tree_changes
        runs = self.outbox.urgent or self.outbox.normal
        return bool(self.digests.is_due or words or runs)

    def knows(self, feed: FeedId) -> Ranges:
        """What it holds of *feed*, as far as we know."""
        return self.has.get(feed, NO_RANGES)

    def learn(self, feed: FeedId, ranges: Ranges) -> None:
        """It holds *ranges* too, so they are due to it no more."""
        self._remember(feed, self.has.get(feed, NO_RANGES).union(ranges))
        self.outbox.remove(feed, ranges)

    def unlearn(self, feed: FeedId, ranges: Ranges) -> None:
        """It does not hold *ranges* after all."""
        if feed in self.has:
            self._remember(feed, self.has[feed].minus(ranges))

    def offers_like(self, feed: FeedId) -> dict[FeedId, bool]:
        return self.register_offers if feed.epoch in REGISTERS else self.offers

    def offer(self, feed: FeedId, fresh: bool = False) -> None:
        """It may be asked for what it has of *feed* and we lack."""
        self.offers_like(feed)[feed] = fresh
        self.may_ask = True

    def want(self, feed: FeedId, ranges: Ranges, urgent: bool = False) -> None:
        """Name *ranges* in the next ``Want``, if there is room."""
        if len(self.wants) < MAX_FEEDS_PER_FRAME:
            wanted = self.wants.get((feed, urgent), NO_RANGES).union(ranges)
            self.wants[feed, urgent] = Ranges(wanted[:MAX_RANGES_PER_FEED])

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

    def bound(self, most: int, holdings: Inventory) -> None:
        """
        Remember at most *most* ranges that it has, and as many feeds that are due.

        What this node has as well is forgotten first, then what is claimed of authors
        whom nobody knows, then the oldest. Digests bring back what matters.
        """
        if len(self.outbox.urgent) + len(self.outbox.normal) > most:
            self.outbox.urgent.clear()
            self.outbox.normal.clear()
            self.digests.force_next = True
        if self.ranges <= most:
            return

        def worth(feed: FeedId) -> int:
            held, author = holdings.feeds.get(feed), feed.author
            if held and not self.has[feed].minus(held.ranges):
                return 0
            return 2 if author in holdings.authors or author in holdings.members else 1

        for feed in sorted(self.has, key=worth):
            if self.ranges <= most * 3 // 4:  # or the next frame would sort all again
                break
            self.ranges -= len(self.has.pop(feed)) or 1
            self.offers_like(feed).pop(feed, None)

    def _remember(self, feed: FeedId, ranges: Ranges) -> None:
        ranges = Ranges(ranges[:MAX_RANGES_PER_FEED])
        if feed in self.has:
            self.ranges -= len(self.has[feed]) or 1
        self.ranges += len(ranges) or 1
        self.has[feed] = ranges


class Outbox:
    """
    Which runs are due to one link. They come from memory or, by ``Load``, from disk.

    What is urgent goes first. Feeds take turns, so a flood delays only itself. Within
    a feed the lowest goes first: what arrives then chains to what is there.
    """

    def __init__(self, cache: BatchCache, batch_bytes: int) -> None:
        self._cache = cache
        self._batch_bytes = batch_bytes
        self.urgent: dict[FeedId, Ranges] = {}
        """What is due, in the order of turns; the same in *normal*."""
        self.normal: dict[FeedId, Ranges] = {}
        self._loading: tuple[FeedId, int, int] | None = None
        self._loaded: list[EncodedBatch] = []

    def __bool__(self) -> bool:
        return bool(self.urgent or self.normal)

    def due(self, feed: FeedId) -> Ranges:
        """What will be sent of *feed*."""
        return self.urgent.get(feed, NO_RANGES).union(self.normal.get(feed, NO_RANGES))

    def add(self, feed: FeedId, ranges: Ranges, urgent: bool = False) -> None:
        """Let *ranges* be due. Of too many, the gaps between them are sent as well."""
        turns = self.urgent if urgent else self.normal
        due = turns.get(feed, NO_RANGES).union(ranges)
        if len(due) > MAX_RANGES_PER_FEED:
            due = span(due.lowest, due.highest)
        if due:
            turns[feed] = due

    def push(self, feed: FeedId, ranges: Ranges) -> None:
        """What is fresh is urgent, unless more of its feed is still waiting."""
        self.add(feed, ranges, feed not in self.urgent and feed not in self.normal)

    def remove(self, feed: FeedId, ranges: Ranges) -> None:
        """The peer has *ranges*, or they are gone here."""
        for turns in (self.urgent, self.normal):
            if feed in turns:
                turns[feed] = turns[feed].minus(ranges)
                if not turns[feed]:
                    del turns[feed]

    def next_batch(self) -> list[EncodedBatch]:
        """What was loaded, and about a batch from memory; these are due no more."""
        batch = [
            run for run in self._loaded if run.span.intersection(self.due(run.feed))
        ]
        self._loaded = []
        for run in batch:
            self.remove(run.feed, run.span)
        room = self._batch_bytes
        for turns in (self.urgent, self.normal):
            for run in self._in_turns(turns):
                batch.append(run)
                room -= len(run.encoded)
                if room <= 0:
                    return batch
        return batch

    def next_load(self) -> tuple[FeedId, int, int] | None:
        """What to read from disk now; None while a load is under way or unneeded."""
        if self._loading or self._loaded:
            return None
        for turns in (self.urgent, self.normal):
            for feed, due in islice(turns.items(), LOOKED_AT):
                first, last = due[0]
                if self._cache.find(feed, first) is None:
                    turns[feed] = turns.pop(feed)  # that is its turn
                    self._loading = feed, first, self._cache.gap_end(feed, first, last)
                    return self._loading
        return None

    def loaded(
        self, feed: FeedId, first: int, last: int, runs: list[EncodedBatch]
    ) -> None:
        """What a load has passed over is not on disk any more, so it is due no more."""
        if self._loading != (feed, first, last):
            return
        self._loading, self._loaded = None, runs
        if self._cache.find(feed, first) is None:
            end = self._cache.gap_end(feed, first, runs[0].first - 1 if runs else last)
            self.remove(feed, span(first, end))

    def _in_turns(self, turns: dict[FeedId, Ranges]) -> Iterator[EncodedBatch]:
        """Take out the runs that are in memory, round after round."""
        found = True
        while found:
            found = False
            for feed in list(islice(turns, LOOKED_AT)):
                share = self._batch_bytes / TURNS_IN_BATCH
                while share > 0 and feed in turns:
                    run = self._cache.find(feed, turns[feed].lowest)
                    if run is None:
                        break
                    found = True
                    share -= len(run.encoded)
                    turns[feed] = turns.pop(feed)  # behind the others
                    self.remove(feed, run.span)
                    yield run
