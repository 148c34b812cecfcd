"""
Decide when this member's copy is complete enough for a program to use.

A member first fetches what its neighbors have. If one of them was loaded, that is
enough. Otherwise some member has to be the first to load, as in a new cluster or after
a power cut. That member must have every copy that it has heard of (see ``copies``), and
must have given news of other copies a chance to arrive.

A restarted member whose copy may be old needs more than empty members (see ``doubts``).

Whether a member is fetching depends only on its own seeds and links, and never on what
its neighbors say of themselves. Members that start together cannot wait for each other.
"""

from collections.abc import Collection
from enum import Enum, auto
from typing import NamedTuple, Protocol

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.kv.copies import KnownCopies
from gossipchat.cluster.kv.doubts import Backing, is_doubt
from gossipchat.cluster.kv.fetching import LoadReport
from gossipchat.cluster.kv.neighbor import STALL_TIMEOUT, KvNeighbor
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.wire.frames import StoreCopy, Summary

LINKING_TIME = 1.0
"""Seconds after its first link for which a member waits for further links, although a
loaded member has sent everything. Without such a member, it waits ``STALL_TIMEOUT``."""

NEWS_TIME = 2.0
"""Seconds after its first link for which a member waits for news of copies, if it would
be the first to load, and has no link to some members."""

LOST_COPY_TIMEOUT = 300.0
"""Seconds without progress after which a copy counts as one that nobody reaches. That
is enough for the host of its holder to reboot."""


class ClusterView(Protocol):
    """What the store needs to know about the other gossipchat members."""

    local_key: AuthorKey
    members: MemberList

    @property
    def is_trying_seeds(self) -> bool:
        """Whether a seed has yet to answer or fail."""

    @property
    def is_linking(self) -> bool:
        """Whether this member wants more links, and has yet to try."""

    @property
    def has_joined(self) -> bool:
        """Whether this member has joined, or has no seed but itself."""

    @property
    def is_alone(self) -> bool:
        """Whether this member has joined, and knows no other that has not left."""

    def live_members(self) -> list[AuthorKey]:
        """Return the other members that are alive or suspect."""

    def live_seeds(self) -> list[AuthorKey]:
        """Return those of them that have the address of one of this member's seeds."""


class LoadState(Enum):
    """How far a member has come. Only a doubt takes it back from ``LOADED``."""

    FETCHING = auto()
    """It may soon get rows from a seed or a neighbor."""
    UNVOUCHED = auto()
    """It has what its neighbors had, but that may be only a part of the store."""
    LOADED = auto()


class ObstacleKind(Enum):
    """A reason why the store is not loaded."""

    CONNECTING = auto()
    INCOMPLETE = auto()
    """Members have rows that have not arrived, or have not said what they have."""
    COPY_MISSING = auto()
    """Members have offered rows, to this member or another, that no neighbor has."""
    HOLDER_MISSING = auto()
    """This member has restarted, and members with a disk may have a newer copy."""
    COPY_DOUBTED = auto()
    """Other members have restarted, and are waiting for that reason."""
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

    def __init__(
        self, cluster: ClusterView, table: Table, *, is_borrowed: bool
    ) -> None:
        self.state = LoadState.FETCHING
        self.obstacle: Obstacle | None = Obstacle(ObstacleKind.CONNECTING)
        self.is_wanted = False
        self._cluster = cluster
        self._table = table
        self._copies = KnownCopies(cluster.local_key)
        self._backing = Backing(cluster.members, table, is_borrowed=is_borrowed)
        self._has_loaded_copy = False
        """Whether a loaded member has sent everything."""
        self._linked_at: float | None = None
        """When this member last went from no link to one, or last awaited a seed."""
        self._gives_up_at: float | None = None
        """When to stop waiting for the missing copies, unless that has happened."""

    @property
    def report(self) -> LoadReport:
        """What to tell the neighbors."""
        if self.state is LoadState.LOADED:
            return LoadReport(is_loaded=True, is_backed=self._backing.is_backed)
        is_fetching = self.state is LoadState.FETCHING
        return LoadReport(is_fetching=is_fetching, copies=self._copies.newest)

    @property
    def is_final(self) -> bool:
        """Whether ``update`` has nothing to do."""
        return self.state is LoadState.LOADED and self._backing.is_backed

    @property
    def is_borrowed(self) -> bool:
        """Whether this member's disk only mirrors a copy that is under doubt."""
        return self._backing.is_borrowed

    def start(self) -> None:
        """Note what earlier runs have left, once the member list has been restored."""
        self._backing.start()

    def first_link_made(self, now: float) -> None:
        """Note that this member had no link, and now has one."""
        if self._linked_at is None and self.state is not LoadState.LOADED:
            self._copies.add_own(self._table)
            if doubt := self._backing.own_doubt():
                self._copies.add_doubt(doubt)
                self.note_progress(now)
        self._linked_at = now

    def summary_received(self, peer: AuthorKey, summary: Summary, now: float) -> None:
        """Learn of the copies that a neighbor knows."""
        doubts = [
            each for each in summary.copies if is_doubt(each) and each.awaited_from
        ]
        known = self._copies.newest
        if self.state is LoadState.LOADED and not self._share_doubts(doubts):
            return
        self._copies.note_offered(peer, summary)
        self._backing.note_offered(summary)
        for doubt in filter(self._backing.has_other_copy, doubts):
            self._copies.settle(doubt)
        self._settle_doubts()
        if self._copies.newest != known:
            self.note_progress(now)

    def note_progress(self, now: float) -> None:
        """Restart the wait for the missing copies."""
        self._gives_up_at = now + LOST_COPY_TIMEOUT

    def give_up_if_due(self, now: float) -> tuple[AuthorKey, ...]:
        """End a wait for copies that has lasted too long, and return their holders."""
        is_due = self._gives_up_at is not None and now >= self._gives_up_at
        if not is_due or self.state is not LoadState.UNVOUCHED:
            return ()
        self._gives_up_at = None
        doubted = self._doubt_obstacle()
        for doubt in self._copies.open_doubts():
            self._copies.settle(doubt)
        return (*(doubted.members if doubted else ()), *self._copies.awaited_holders())

    def update(
        self, neighbors: Collection[KvNeighbor], now: float, *, is_refusing: bool
    ) -> None:
        """Move to the state that the facts now call for."""
        if self.state is LoadState.LOADED:
            self._note_fetched(neighbors)
            return
        if self._linked_at is not None and self._awaits_seeds():
            # A seed that answers late brings members that have had no time to link.
            self._linked_at = now
        if is_refusing:
            self.obstacle = Obstacle(ObstacleKind.REFUSING)
        else:
            self._note_fetched(neighbors)
            self.obstacle = self._fetching_obstacle(neighbors, now)
        if self.obstacle is not None:
            self.state = LoadState.FETCHING
            return

        if not self._has_loaded_copy:
            self.obstacle = self._obstacle_to_being_first(neighbors, now)
        self.state = LoadState.LOADED if self.obstacle is None else LoadState.UNVOUCHED
        if self.state is LoadState.LOADED:
            self._backing.note_loaded()
            self._copies.forget_copies()

    def _note_fetched(self, neighbors: Collection[KvNeighbor]) -> None:
        for neighbor in neighbors:
            if summary := neighbor.take_fetched_summary():
                self._backing.note_fetched(neighbor.peer, summary)
                if self.state is not LoadState.LOADED:
                    self._copies.note_fetched(summary)
                    self._has_loaded_copy |= summary.is_loaded
        self._settle_doubts()

    def _share_doubts(self, doubts: Collection[StoreCopy]) -> bool:
        """Go back to waiting if this loaded member cannot settle one of the doubts."""
        for doubt in doubts:
            if not self._backing.vouches_while_loaded(doubt):
                self._copies.add_doubt(doubt)
        if not self._copies.open_doubts():
            return False
        self.state = LoadState.UNVOUCHED
        self._copies.add_own(self._table)
        return True

    def _settle_doubts(self) -> None:
        for doubt in filter(self._backing.is_answered, self._copies.open_doubts()):
            self._copies.settle(doubt)
        if self._copies.open_doubts():
            self._has_loaded_copy = False
            self._backing.note_waiting()

    def _awaits_seeds(self) -> bool:
        needs_seed = not (self._has_loaded_copy and self._cluster.has_joined)
        return needs_seed and self._cluster.is_trying_seeds

    def _time_linked(self, now: float) -> float:
        return 0.0 if self._linked_at is None else now - self._linked_at

    def _fetching_obstacle(
        self, neighbors: Collection[KvNeighbor], now: float
    ) -> Obstacle | None:
        # All links share one deadline, or each newcomer would extend the wait.
        patience = LINKING_TIME if self._has_loaded_copy else STALL_TIMEOUT
        awaits_links = self._time_linked(now) < patience
        awaited = tuple(
            each.peer
            for each in neighbors
            if (each.summary is not None or awaits_links)
            and not (each.is_fetched or each.is_stalled(now))
        )
        if awaited:
            return Obstacle(ObstacleKind.INCOMPLETE, awaited)
        if self._awaits_seeds() or (awaits_links and self._cluster.is_linking):
            return Obstacle(ObstacleKind.CONNECTING)
        return None

    def _doubt_obstacle(self) -> Obstacle | None:
        doubts = self._copies.open_doubts()
        if not doubts:
            return None
        if missing := self._backing.missing_holders():
            is_live = self._cluster.members.is_live
            dead = tuple(each for each in missing if not is_live(each))
            return Obstacle(ObstacleKind.HOLDER_MISSING, dead or missing)
        waiting = filter(None, (each.awaited_from for each in doubts))
        return Obstacle(ObstacleKind.COPY_DOUBTED, tuple(waiting))

    def _obstacle_to_being_first(
        self, neighbors: Collection[KvNeighbor], now: float
    ) -> Obstacle | None:
        if doubted := self._doubt_obstacle():
            return doubted
        holders = self._copies.awaited_holders()
        if holders and self._gives_up_at is not None:
            return Obstacle(ObstacleKind.COPY_MISSING, holders)

        summaries = {
            each.peer: each.summary
            for each in neighbors
            if each.summary is not None and each.is_fetched
        }
        if not summaries:
            is_alone = self.is_wanted and self._cluster.is_alone
            return None if is_alone else Obstacle(ObstacleKind.ISOLATED)
        finished = {peer for peer, each in summaries.items() if not each.is_fetching}
        if not finished:
            return Obstacle(ObstacleKind.NEIGHBORS_FETCHING, tuple(summaries))
        return self._news_obstacle(finished, now)

    def _news_obstacle(self, finished: set[AuthorKey], now: float) -> Obstacle | None:
        """Wait for news from the members other than the neighbors that are finished."""
        cluster = self._cluster
        if cluster.has_joined and finished.issuperset(cluster.live_members()):
            return None
        seeds = cluster.live_seeds()
        unheard = tuple(seed for seed in seeds if seed not in finished)
        if not cluster.has_joined or (seeds and finished.isdisjoint(seeds)):
            # Workers link to each other long before a distant or busy seed has told any
            # of them what it has, so going first is left to the seeds' neighbors.
            patience = LOST_COPY_TIMEOUT
        elif unheard:
            # In a large cluster, there may be no member with a link to every seed.
            patience = STALL_TIMEOUT
        else:
            patience = NEWS_TIME
        if self._time_linked(now) >= patience:
            return None
        if unheard:
            return Obstacle(ObstacleKind.INCOMPLETE, unheard)
        return Obstacle(ObstacleKind.CONNECTING)
