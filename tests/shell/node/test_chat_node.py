"""
A page that is not all here is fetched while whoever asked waits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import alsoProvides

from gossipchat.chat.events import Line
from gossipchat.membership.events import Status
from gossipchat.node.api import NodeStatus
from gossipchat.node.chat_node import (
    FEEDS_AT_ONCE,
    PAGE_STALLED,
    PAGE_TIMEOUT,
    ChatNode,
)
from gossipchat.node.user_files import UserFiles
from gossipchat.node.watchers import Watchers
from gossipchat.replication.events import Hole, PageWanted
from gossipchat.types import AuthorKey, Durations, FeedId, NodeName

FEED = FeedId(AuthorKey(b"a" * 32), 7)
OTHER = FeedId(AuthorKey(b"b" * 32), 7)
AUTHOR = AuthorKey(bytes(32))


class Reactor(Clock):
    """Time, and a thread's way in."""

    def __init__(self) -> None:
        super().__init__()
        alsoProvides(self, IReactorFromThreads)

    def callFromThread(self, call: Callable[..., Any], *given: Any) -> None:
        call(*given)


def chat_node(
    reactor: Reactor, replication: object, driver: object, store: object
) -> ChatNode:
    """A node called ``me`` with two dead members."""
    dead = {NodeName("zoe"): Status.DEAD, NodeName("amy"): Status.DEAD}
    membership = SimpleNamespace(
        me=SimpleNamespace(name=NodeName("me"), key=AUTHOR),
        name=NodeName("me"),
        refused_name=None,
        is_leaving=False,
        health_score=0,
        probe_durations=Durations(),
        statuses=lambda: {NodeName("me"): Status.ALIVE, **dead},
    )
    chat = SimpleNamespace(receipts=SimpleNamespace(), directory=None)
    peer: Any = SimpleNamespace(
        membership=membership,
        replication=replication,
        chat=chat,
        name_of=lambda key: NodeName(f"n{key}"),
    )
    return ChatNode(
        cast(Any, reactor),
        peer,
        cast(Any, driver),
        cast(Any, store),
        UserFiles("amy"),
        lambda: succeed(None),
        lambda: 0,
    )


class PageTests(SynchronousTestCase):
    """Asked about one room whose lines all may stand in the holes there are."""

    def setUp(self) -> None:
        self.clock = Reactor()
        self.holes: list[Hole] = []
        self.wanted: list[PageWanted] = []
        self.looks = 0
        replication = SimpleNamespace(holes=lambda: self.holes)
        driver = SimpleNamespace(feed=self.wanted.append)
        self.node = chat_node(self.clock, replication, driver, self)
        self.wanted.clear()  # but for who watches

    def ask(
        self, question: Callable[[Any], Any], answered: Callable[[Any], None]
    ) -> None:
        """As the store is asked."""
        self.looks += 1
        reader = SimpleNamespace(
            history=lambda *page: [],
            holes_in=lambda page, before, limit, holes, after: [*holes],
        )
        answered(question(reader))

    def page(self) -> Deferred[list[Line]]:
        return self.node.history("#lobby", None, 50, False)

    def test_a_page_without_holes_is_answered_at_once(self) -> None:
        """It costs one look."""
        assert self.successResultOf(self.page()) == []
        assert (self.looks, self.wanted) == (1, [])

    def test_what_it_lacks_is_asked_for_until_it_is_here(self) -> None:
        """Then it is answered."""
        self.holes = [Hole(FEED, 1, 200)]
        asked = self.page()
        self.clock.advance(0.05)
        self.holes = [Hole(FEED, 1, 100)]
        self.clock.advance(0.05)
        assert not asked.called
        assert self.wanted[0] == PageWanted((Hole(FEED, 1, 200),))
        assert self.wanted[-1] == PageWanted((Hole(FEED, 1, 100),))
        self.holes = []
        self.clock.advance(0.05)
        assert self.successResultOf(asked) == []

    def test_what_is_said_meanwhile_keeps_nobody_waiting(self) -> None:
        """Or a page would never be whole where people talk."""
        self.holes = [Hole(FEED, 1, 200)]
        asked = self.page()
        self.holes = [Hole(FEED, 201, 202), Hole(OTHER, 1, 3)]
        self.clock.advance(0.05)
        assert self.successResultOf(asked) == []

    def test_nobody_waits_for_what_does_not_come(self) -> None:
        """Nothing new for a while, or not all in time: what is here is shown."""
        self.holes = [Hole(FEED, 1, 200)]
        asked = self.page()
        self.clock.pump([0.05] * round(PAGE_STALLED / 0.05 + 1))
        assert asked.called
        asked = self.page()
        for left in range(round(PAGE_TIMEOUT / 0.05) + 1):
            self.holes = [Hole(FEED, 1, 300 - left)]
            self.clock.advance(0.05)
        assert asked.called and not self.clock.getDelayedCalls()


# --- Those who watch are called in order, until they stop.


class WatchersTests(SynchronousTestCase):
    """Watchers of anything."""

    def test_each_hears_until_it_stops(self) -> None:
        """Stopping twice is fine."""
        changed: list[int] = []
        watchers: Watchers[int] = Watchers(lambda: changed.append(len(watchers)))
        seen: list[int] = []
        stop = watchers.add(seen.append)
        watchers.add(seen.append)()
        watchers.tell(1)
        stop()
        stop()
        watchers.tell(2)
        assert seen == [1]
        assert changed == [1, 0]

    def test_one_that_raises_is_logged_and_hears_the_next_thing_as_well(self) -> None:
        """And so do the others."""
        watchers: Watchers[int] = Watchers()
        seen: list[int] = []
        watchers.add(lambda number: seen[number])  # type: ignore[arg-type]
        watchers.add(seen.append)
        watchers.tell(5)
        watchers.tell(6)
        flushed = self.flushLoggedErrors(IndexError)  # type: ignore[no-untyped-call]
        assert len(flushed) == 2
        assert seen == [5, 6]


# --- Status: asked in pieces, so that no answer holds up the node.


FEEDS = [FeedId(AUTHOR, epoch) for epoch in range(2 * FEEDS_AT_ONCE + 1)]


class Store:
    """Has a size, or fails."""

    ok = True
    failure = ""

    def ask(self, question: object, answered: Callable[[object], None]) -> None:
        answered(4096)


class Fetching:
    """A node that fetches a long past, and what it says of itself."""

    def __init__(self) -> None:
        self.asked: list[int] = []
        self.told: list[NodeStatus] = []
        replication = SimpleNamespace(
            offered=lambda: FEEDS,
            behind=self.behind,
            links=lambda: (1, 2),
            entries=7,
            turned_away=False,
            silenced=[AUTHOR],
        )
        self.reactor = Reactor()
        driver = SimpleNamespace(
            feed=lambda event: None,
            counts=Counter(stalls=1),
            traffic={},
            commits=Durations(),
        )
        node = chat_node(self.reactor, replication, driver, Store())
        node.status().addCallback(self.told.append)

    def behind(self, feeds: list[FeedId]) -> dict[AuthorKey, int]:
        self.asked.append(len(feeds))
        return {AUTHOR: len(feeds)}


def test_what_is_lacking_is_counted_a_few_feeds_a_turn() -> None:
    """3,000 feeds at once held the reactor for 20 ms."""
    node = Fetching()
    assert (node.asked, node.told) == ([FEEDS_AT_ONCE], [])
    node.reactor.pump([0] * 2)
    assert node.asked == [FEEDS_AT_ONCE, FEEDS_AT_ONCE, 1]
    assert node.told[0].behind == {AUTHOR: len(FEEDS)}


def test_members_are_counted_and_the_dead_named() -> None:
    """Each status is there, and names are sorted."""
    node = Fetching()
    node.reactor.pump([0] * 2)
    (status,) = node.told
    counts = {Status.ALIVE: 1, Status.SUSPECT: 0, Status.DEAD: 2, Status.LEFT: 0}
    assert status.members == counts
    assert status.cut == ("amy", "zoe")
    assert status.store_bytes == 4096


def test_it_is_told_who_is_passed_on_no_longer() -> None:
    """Its words are acknowledged, and go nowhere: it is to know."""
    node = Fetching()
    node.reactor.pump([0] * 2)
    (warning,) = node.told[0].warnings
    assert "copies of this node have run at once" in warning.what
