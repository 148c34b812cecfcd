"""
All that one node knows of logs: what it holds, what others have, what is under way.

The rules are in files that one looks for by name: ``intake`` takes runs in, ``push``
passes on what is new, ``pull`` asks for what is lacking, ``overlay`` makes links.
"""

from collections.abc import Hashable
from random import Random
from typing import NamedTuple

from msgspec import Struct

from gossipchat.effects import StartTimer
from gossipchat.log.feed import Author
from gossipchat.log.run import Run
from gossipchat.replication.config import LONG_AGO, ReplicationConfig
from gossipchat.replication.events import Effect, Link
from gossipchat.replication.holdings import Holdings
from gossipchat.replication.neighbours import Neighbour
from gossipchat.types import AuthorKey, FeedId


class Parent(NamedTuple):
    """Who pushes what an author says, and when it last did."""

    near: Neighbour
    at: float


class ReplicationState(Struct):
    """See ``Replication`` for the first fields."""

    me: AuthorKey
    config: ReplicationConfig
    chance: Random
    author: Author | None
    has_log: bool
    holdings: Holdings
    links: dict[Link, Neighbour] = {}
    """All links, one to a peer, the oldest first."""
    neighbours: list[Neighbour] = []
    """Those of them over which logs travel."""
    timers: set[Hashable] = set()
    """Those of ``start_timer`` that run."""
    uncompared: dict[tuple[FeedId, int], list[tuple[Run, bytes, Link | None]]] = {}
    """Runs, with last hash and origin, that wait for what the disk has there."""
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
        for near in self.neighbours:
            near.tell_of(feed)

    def start_timer(
        self, key: Hashable, delay: float, spread: float = 0
    ) -> list[Effect]:
        """Start the timer *key*, unless it runs; give or take *spread* of *delay*."""
        if key in self.timers:
            return []
        self.timers.add(key)
        around = self.chance.uniform(1 - spread, 1 + spread) if spread else 1
        return [StartTimer(key, delay * around)]
