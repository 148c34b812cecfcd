"""
Decide when this member's copy is complete enough for a program to use.

No member can know about a copy that nobody reaches. The store therefore counts as
loaded once this member has tried its seeds and links, and has what its neighbors had.
At least one of them must have been done fetching, or two newcomers would agree on an
empty store while a third member was still sending it to them.

Whether a member is fetching depends only on its own seeds and links, and never on what
its neighbors say of themselves. Members that start together cannot wait for each other.
"""

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple, Protocol

from gossipchat.base.types import AuthorKey
from gossipchat.gossip.kv.neighbor import STALL_TIMEOUT, KvNeighbor


class ClusterView(Protocol):
    """What the store needs to know about the other gossipchat members."""

    @property
    def is_connecting(self) -> bool:
        """Whether a seed or a new link has yet to answer or fail."""

    @property
    def has_had_enough_links(self) -> bool:
        """Whether this member has had the links that it needs at some time."""

    @property
    def is_alone(self) -> bool:
        """Whether this member has joined, and knows no other that has not left."""

    def live_members(self) -> list[AuthorKey]:
        """Return the other members that are alive or suspect."""


class LoadState(Enum):
    """How far a member has come. It never goes back from ``LOADED``."""

    FETCHING = auto()
    """It may soon get rows from a seed or a neighbor."""
    UNVOUCHED = auto()
    """It has all that it can get, but no neighbor has said the same of itself."""
    LOADED = auto()


class ObstacleKind(Enum):
    """A reason why the store is not loaded."""

    CONNECTING = auto()
    INCOMPLETE = auto()
    """Members have rows that have not arrived, or have not said what they have."""
    REFUSING = auto()
    """This member has refused rows for lack of room."""
    ISOLATED = auto()
    NEIGHBORS_FETCHING = auto()


class Obstacle(NamedTuple):
    """Why the store is not loaded, and which members that concerns."""

    kind: ObstacleKind
    members: tuple[AuthorKey, ...] = ()


class Loading:
    """
    Follow one member from its start until its store is loaded.

    Attributes:
        state: How far it has come.
        obstacle: What it is waiting for, or None once it is loaded.
        is_wanted: Whether a program has asked for the store. Until then, being alone
            does not count as loaded, because the member may yet join a cluster.
    """

    def __init__(self, cluster: ClusterView) -> None:
        self.state = LoadState.FETCHING
        self.obstacle: Obstacle | None = Obstacle(ObstacleKind.CONNECTING)
        self.is_wanted = False
        self._cluster = cluster
        self._interrupted: dict[AuthorKey, float] = {}
        """When each link was lost over which rows were still to come."""

    def link_lost(self, neighbor: KvNeighbor, now: float) -> None:
        """Give a neighbor a moment to return, if only a part of its rows arrived."""
        if self.state is not LoadState.LOADED and neighbor.has_more:
            self._interrupted[neighbor.peer] = now

    def link_made(self, peer: AuthorKey) -> None:
        """Stop waiting for a neighbor to return."""
        self._interrupted.pop(peer, None)

    def update(
        self, neighbors: Collection[KvNeighbor], now: float, *, is_refusing: bool
    ) -> None:
        """Move to the state that the facts now call for."""
        if self.state is LoadState.LOADED:
            return
        if is_refusing:
            self.obstacle = Obstacle(ObstacleKind.REFUSING)
        else:
            self.obstacle = self._fetching_obstacle(neighbors, now)
        if self.obstacle is not None:
            self.state = LoadState.FETCHING
            return

        self.obstacle = self._vouching_obstacle(neighbors)
        if self.obstacle is None:
            self.state = LoadState.LOADED
        elif self._cluster.has_had_enough_links:
            self.state = LoadState.UNVOUCHED
        else:
            self.state = LoadState.FETCHING

    def _fetching_obstacle(
        self, neighbors: Collection[KvNeighbor], now: float
    ) -> Obstacle | None:
        self._interrupted = {
            peer: lost_at
            for peer, lost_at in self._interrupted.items()
            if now - lost_at < STALL_TIMEOUT
        }
        awaited = [each.peer for each in neighbors if self._is_awaited(each, now)]
        awaited += self._interrupted
        if awaited:
            return Obstacle(ObstacleKind.INCOMPLETE, tuple(awaited))
        if self._cluster.is_connecting:
            return Obstacle(ObstacleKind.CONNECTING)
        return None

    def _is_awaited(self, neighbor: KvNeighbor, now: float) -> bool:
        if neighbor.summary is not None and not neighbor.has_more:
            return False
        if not neighbor.is_stalled(now):
            return True
        # A link stays open while its peer is frozen, even if that peer counts as dead.
        return neighbor.peer in self._cluster.live_members()

    def _vouching_obstacle(self, neighbors: Collection[KvNeighbor]) -> Obstacle | None:
        fetching = []
        for neighbor in neighbors:
            if neighbor.summary is None or neighbor.has_more:
                continue
            if not neighbor.summary.is_fetching:
                return None
            fetching.append(neighbor.peer)
        if fetching:
            return Obstacle(ObstacleKind.NEIGHBORS_FETCHING, tuple(fetching))
        if self.is_wanted and self._cluster.is_alone:
            return None
        return Obstacle(ObstacleKind.ISOLATED)
