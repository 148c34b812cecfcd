"""
All that one node knows of logs: what it holds, what others have, what is under way.

The rules are functions on it, each in the file that one looks for by its name: ``push``
passes on what is new, ``pull`` asks for what is lacking, ``links`` opens and ends
links, ``forks`` copes with an author who has written two different entries under one
number.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from random import Random
from typing import NamedTuple

from gossipchat.effects import StartTimer
from gossipchat.log.feed import Author, Feed
from gossipchat.replication.config import LONG_AGO, ReplicationConfig
from gossipchat.replication.events import Effect, Link
from gossipchat.replication.holdings import Holdings
from gossipchat.replication.intake import Intake
from gossipchat.replication.neighbours import Neighbour
from gossipchat.replication.overlay import AntiEntropy, Overlay
from gossipchat.types import AuthorKey, FeedId


class Parent(NamedTuple):
    """Who pushes what an author says, and when it last did."""

    near: Neighbour
    at: float


class ReplicationState:
    """See ``Replication`` for the arguments."""

    def __init__(
        self,
        me: AuthorKey,
        config: ReplicationConfig,
        chance: Random,
        feeds: Mapping[FeedId, Feed],
        author: Author | None,
        has_log: bool = True,
    ) -> None:
        self.me = me
        self.has_log = has_log
        self.config = config
        self.chance = chance
        self.author = author
        self.round_trips: dict[AuthorKey, float] = {}
        """Seconds to members and back, as membership has measured them last."""

        self.holdings = Holdings(config, feeds, me)
        self.intake = Intake(config, self.holdings)

        self.overlay = Overlay(me, config, chance)
        self.anti_entropy = AntiEntropy(chance)
        self.links: dict[Link, Neighbour] = {}
        """All links, one to a peer, the oldest first."""
        self.neighbours: list[Neighbour] = []
        """Those of them over which logs travel."""
        self.timers: set[Hashable] = set()
        """Those of ``start_timer`` that run."""

        self.parents: dict[AuthorKey, Parent] = {}
        """Of authors whose entries are held; who spoke last is at the end."""
        self.news_at = LONG_AGO
        """When the last run was taken."""
        self.announced_at = LONG_AGO

        self.entry_bytes = 512.0
        """The mean size of the entries that were pulled lately; at first a guess."""
        self.paused_until = 0.0
        """Until then nothing is asked for, since the disk took nothing."""
        self.pause = 0.0
        """Seconds of the last such pause; the next one is twice as long."""

    def link_to(self, peer: AuthorKey | None) -> Neighbour | None:
        """The link to *peer*, if there is one."""
        return next((near for near in self.links.values() if near.peer == peer), None)

    def start_timer(self, key: Hashable, delay: float) -> list[Effect]:
        """Start the timer *key*, unless it runs."""
        if key in self.timers:
            return []
        self.timers.add(key)
        return [StartTimer(key, delay)]
