"""A node on a peer and a store that are made up: its pages, status, news and end."""

from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.chat.events import Kicked
from gossipchat.effects import BackfillRequest, Gap, MemberForgotten
from gossipchat.membership.events import Member, MemberChanged, Status
from gossipchat.node.chat_node import BACKFILL_STALL_TIMEOUT, BACKFILL_TIMEOUT, ChatNode
from gossipchat.node.member import FEEDS_PER_TURN, Change
from gossipchat.node.settings import NodeSettings
from gossipchat.node.status import (
    STATUS_POLL_INTERVAL,
    STATUS_REFRESH_DELAY,
    NodeStatus,
)
from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from tests.unit.chat.builders import LOBBY
from tests.unit.node.builders import Reactor, logging_failures, outcome

FEED, OTHER = FeedId(AuthorKey(b"a" * 32), 7), FeedId(AuthorKey(b"b" * 32), 7)


class Node(ChatNode):
    """Its database has no lines, and all ``holes`` are in every page."""

    peer: Any
    driver: Any

    def __init__(self, folder: Path = Path("/nowhere"), nick: str = "amy") -> None:
        self.clock, self.looks = Reactor(), 0
        self.holes, self.fed, self.told = list[Gap](), list[Any](), list[Any]()
        settings = NodeSettings(folder, nick=nick)
        super().__init__(settings, self.clock, self.told.append, pytest.fail)
        self.key, self._up_since = FEED.author, 0
        self.peer = self.transport = self._clocks = self._seeds = MagicMock()
        self.peer.replication = MagicMock(gaps=lambda: self.holes, limit_reached=False)
        self.peer.chat.presence.validate_session = lambda session: session
        self.driver = MagicMock(feed=self.fed.append, counts=Counter())
        self.store = MagicMock(failure="", read=self.ask)
        self._open_chat(MagicMock(aside=None))
        self.fed.clear()

    def ask(self, question: Any, answered: Any) -> None:
        self.looks += 1
        reader = MagicMock(history=lambda *_: [], gaps_in=lambda *_: self.holes)
        reader.find_by_token = lambda author, token: {"kept": "its id"}.get(token)
        answered(question(reader))

    def page(self, *holes: Gap) -> list[Any]:
        self.holes = list(holes)
        return outcome(self.history("#lobby", None, 50, False))

    def then_lacks(self, *holes: Gap) -> None:
        self.holes = list(holes)
        self.clock.advance(0.05)


def test_the_same_token_is_one_message_unless_that_has_failed() -> None:
    node, writes = Node(), [Deferred[Any](), Deferred[Any]()]
    node.driver.request.side_effect = writes
    say = partial(node.say, "#lobby", "hello", "say", None)
    for write, end in zip(writes, (Failure(OSError()), "an id"), strict=True):
        told = list[object]()
        for token in ("kept", "new", "new"):
            say(token).addBoth(told.append)
        write.callback(end)
        assert told == ["its id", end, end]


def test_a_session_that_ends_during_a_kick_does_not_undo_it() -> None:
    """Faces see the line first; what they tell then has the room still."""
    node = Node()
    node.login("bob", None).join(LOBBY)
    node.login("bob", None).end()
    node._happened(Kicked("bob", LOBBY))
    assert [one.rooms for one in node.fed[-1].sessions] == [()]


def test_a_page_without_holes_costs_one_look() -> None:
    node = Node()
    assert (node.page(), node.looks, node.fed) == ([[]], 1, [])


@pytest.mark.parametrize("newer", [(), (Gap(FEED, 201, 202), Gap(OTHER, 1, 3))])
def test_a_page_waits_for_what_it_lacks_but_not_for_newer_lines(newer: Any) -> None:
    node, holes = Node(), (Gap(FEED, 1, 200), Gap(FEED, 1, 100))
    page = node.page(holes[0])
    node.then_lacks(holes[1])
    assert (page, node.fed) == ([], [BackfillRequest((hole,)) for hole in holes])
    node.then_lacks(*newer)
    assert page == [[]]


@pytest.mark.parametrize(
    ("pace", "seconds"), [(0, BACKFILL_STALL_TIMEOUT), (1, BACKFILL_TIMEOUT)]
)
def test_nobody_waits_long_for_a_page(pace: int, seconds: float) -> None:
    node = Node()
    page = node.page(Gap(FEED, 1, 200))
    for step in range(round(seconds / 0.05) + 1):
        node.then_lacks(Gap(FEED, 1, 200 - pace * step))
    assert page == [[]] and not node.clock.getDelayedCalls()


def test_the_status_counts_what_is_lacking_a_few_feeds_a_turn() -> None:
    """3,000 feeds at once held the reactor for 20 ms."""
    node, feeds = Node(), [FEED] * (2 * FEEDS_PER_TURN + 1)
    replication = node.peer.replication
    replication.offered_feeds.return_value = feeds
    replication.behind.side_effect = lambda some: {FEED.author: len(some)}
    told = outcome(node.status())
    assert (replication.behind.call_count, told) == (1, [])
    node.clock.pump([0, 0])
    assert told[0].behind == {FEED.author: len(feeds)}


def test_the_status_names_the_dead_and_who_is_passed_on_no_longer() -> None:
    node = Node()
    node.peer.membership.statuses = lambda: {"zoe": Status.DEAD, "amy": Status.DEAD}
    node.peer.replication.blocked_authors = [node.key]
    (status,) = outcome(node.status())
    assert status.members == dict.fromkeys(Status, 0) | {Status.DEAD: 2}
    assert status.unreachable == ("amy", "zoe")
    assert "copies of this node have run at once" in status.warnings[0].text


def test_who_watches_the_status_hears_it_at_once_and_when_it_changes() -> None:
    node, seen, late = Node(), list[NodeStatus](), list[NodeStatus]()
    stop = node.watch_status(seen.append)
    node.clock.pump([0, STATUS_POLL_INTERVAL, STATUS_POLL_INTERVAL])
    node.peer.membership.statuses = lambda: {"bob": Status.DEAD}
    node._happened("something")
    node.clock.advance(STATUS_REFRESH_DELAY)
    assert [one.unreachable for one in seen] == [(), ("bob",)]
    stop_late = node.watch_status(late.append)
    node.clock.advance(0)
    assert (len(seen), len(late)) == (2, 1)
    stop()
    stop_late()
    node._happened("something")
    assert not node.clock.getDelayedCalls(), "nobody looks while nobody watches"


@pytest.mark.parametrize(
    ("steps", "news"),
    [
        ("alive suspect alive", "joined"),
        ("alive suspect dead alive", "joined failed joined"),
        ("alive left alive", "joined left joined"),
        ("alive dead dead left forgotten", "joined failed left"),
        ("dead dead suspect alive", "joined"),
        ("alive tagged tagged alive moved", "joined updated updated updated"),
        ("alive tagged forgotten forgotten alive", "joined updated left joined"),
    ],
)
def test_programs_are_told_news_once_and_no_suspicion(steps: str, news: str) -> None:
    node, bob = Node(), NodeName("bob")
    for step in steps.split():
        status = Status.__members__.get(step.upper(), Status.ALIVE)
        where = Address("192.0.2.1", 2 if step == "moved" else 1)
        tags = {"a": "1"} if step == "tagged" else {}
        changed = MemberChanged(Member(bob, where, status, 1, None, tags), None)
        node._happened(MemberForgotten(bob) if step == "forgotten" else changed)
    assert [c.kind.value for c in node.told if isinstance(c, Change)] == news.split()


def test_a_chosen_nick_stays_until_the_settings_name_another(tmp_path: Path) -> None:
    Node(tmp_path, "anna").rename("ann")
    assert [Node(tmp_path, nick).nick for nick in ("anna", "bert")] == ["ann", "bert"]
    for more, nick in ("", "anna"), (', "nick": "an", "of a later version": 1', "an"):
        (tmp_path / "nick.json").write_text('{"in_place_of": "anna"' + more + "}")
        assert Node(tmp_path, "anna").nick == nick


def test_all_is_closed_though_something_fails() -> None:
    node, closed = Node(), list[str]()
    node._closers += [lambda: closed.append("port"), Path("/nowhere").rmdir]
    with logging_failures(FileNotFoundError):
        Deferred.fromCoroutine(node.close())
    assert closed == ["port"]
