"""Tests for ``ChatNode`` with a mock peer and store: history, status and lifecycle."""

from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.chat.core.events import SendRequest
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.presence_types import Kicked
from gossipchat.effects import BackfillRequest, Gap, MemberForgotten
from gossipchat.identity.person import PersonId
from gossipchat.membership.events import Member, MemberChanged, Status
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.config.settings import NodeSettings
from gossipchat.node.messaging.conversations import MIN_REFRESH_INTERVAL
from gossipchat.node.messaging.messages import (
    BACKFILL_STALL_TIMEOUT,
    BACKFILL_TIMEOUT,
    POLL_INTERVAL,
)
from gossipchat.node.monitoring.status import STATUS_POLL_INTERVAL, STATUS_REFRESH_DELAY
from gossipchat.node.runtime.changes import Change
from gossipchat.node.runtime.health import Health
from gossipchat.node.runtime.member import RunningMember
from gossipchat.node.storage.chat_storage import FEEDS_PER_TURN, ChatStorage
from gossipchat.replication.allowance import RefusalReason, RefusedAuthor
from gossipchat.status import NodeStatus
from gossipchat.types import Address, AuthorKey, FeedId, NodeName, RoomName
from tests.unit.node.builders import Reactor, logging_failures, outcome
from tests.unit.store.builders import make_author, make_entry, stored_batch

LOBBY = PublicRoom(RoomName("#lobby"))
BOB = PersonId("b" * 32)
FEED = FeedId(AuthorKey(b"a" * 32), 7)
OTHER_FEED = FeedId(AuthorKey(b"b" * 32), 7)


class MockedNode(ChatNode):
    """
    A node whose database has no messages and reports all of ``gaps`` in every page.

    Attributes:
        fed: The events that the node has passed to its driver.
        emitted: The events that the node has passed to its owner.
        read_count: The number of database queries so far.
    """

    peer: Any
    driver: Any

    def __init__(self, data_dir: Path) -> None:
        self.clock = Reactor()
        self.read_count = 0
        self.gaps: list[Gap] = []
        self.fed: list[Any] = []
        self.emitted: list[Any] = []
        settings = NodeSettings(data_dir, nick="amy")
        storage = ChatStorage(settings)
        member = RunningMember(settings, self.clock, storage, on_crash=pytest.fail)
        member.observers.add(self.emitted.append)
        self.peer = MagicMock(team=None)
        self.peer.replication = MagicMock(
            gaps=lambda: self.gaps,
            refusals=list,
            feed_limit_used=0,
            own_allowance_used=0,
        )
        self.peer.membership.state.members.live_count = 1
        self.peer.routing = MagicMock(is_relayed=False, relay_names=tuple)
        self.peer.chat.presence.validate_session = lambda _, session: session
        self.driver = MagicMock(feed=self.fed.append, counts=Counter())
        self.store = MagicMock(
            failure="",
            refusal="",
            corruption="",
            is_nearly_full=False,
            counts={},
            excess_bytes=0,
            read=self._run_query,
        )
        member.key = FEED.author
        member.transport = MagicMock(reactor=self.clock)
        member.peer = self.peer
        member.driver = self.driver
        member.health = Health(member, MagicMock(), storage)
        storage._reactor = self.clock
        storage.store = self.store
        storage.stored = MagicMock(last_n=0)
        storage.transfers = MagicMock()
        super().__init__(member, storage)
        member.memory_sources.clear()
        self.fed.clear()

    def emit(self, event: object) -> None:
        """Simulate an event from the peer."""
        if isinstance(event, ChatMessage):
            self.storage.effects.on_delivered(event)
        else:
            self.driver.on_event(event)

    def request_page(self, *gaps: Gap) -> list[Any]:
        """Request a page of history that has the given gaps."""
        self.gaps = list(gaps)
        return outcome(self.view(BOB).history(LOBBY))

    def poll_with_gaps(self, *gaps: Gap) -> None:
        """
        Set the history gaps that the database reports, and let the node poll them once.
        """
        self.gaps = list(gaps)
        self.clock.advance(POLL_INTERVAL)

    def _run_query(self, query: Any, on_result: Any) -> None:
        self.read_count += 1
        reader = MagicMock(history=lambda *_, **__: [], gaps_in=lambda *_: self.gaps)
        reader.find_by_token = lambda _, token: {"stored": "stored id"}.get(token)
        reader.with_people = lambda inner: (inner(reader), ())
        reader.database.execute().fetchone.return_value = None
        on_result(query(reader))


@pytest.fixture
def node(tmp_path: Path) -> MockedNode:
    return MockedNode(tmp_path)


def test_concurrent_sends_with_the_same_token_share_one_write(node: MockedNode) -> None:
    """If the write fails, the token can be used again to retry the send."""
    writes = [Deferred[Any](), Deferred[Any]()]
    node.driver.request.side_effect = writes

    for write, result in zip(writes, (Failure(OSError()), "new id"), strict=True):
        results: list[object] = []
        for token in ("stored", "new", "new"):
            request = SendRequest(object(), BOB, LOBBY, Say(text="hello"), token)
            node.message_service.send_once(request).addBoth(results.append)
        write.callback(result)
        assert results == ["stored id", result, result]


def test_session_that_ends_during_a_kick_does_not_undo_the_kick(
    node: MockedNode,
) -> None:
    """
    Frontends see the kick message before the node gets the ``Kicked`` event. If a
    frontend ends a session in between, the person's published presence still includes
    the room.
    """
    node.people.go_online(BOB).join(LOBBY)
    node.people.go_online(BOB).end()

    node.emit(Kicked(BOB, LOBBY.name))

    assert [session.rooms for session in node.fed[-1].sessions] == [()]


def test_history_page_without_gaps_takes_one_query_and_no_backfill(
    node: MockedNode,
) -> None:
    assert node.request_page() == [[]]
    assert node.read_count == 1
    assert node.fed == []


@pytest.mark.parametrize(
    "newer_gaps",
    [
        pytest.param((), id="no-newer-gaps"),
        pytest.param((Gap(FEED, 201, 202), Gap(OTHER_FEED, 1, 3)), id="newer-gaps"),
    ],
)
def test_history_request_waits_only_for_gaps_that_existed_when_it_was_made(
    node: MockedNode,
    newer_gaps: tuple[Gap, ...],
) -> None:
    initial_gap = Gap(FEED, 1, 200)
    smaller_gap = Gap(FEED, 1, 100)

    page = node.request_page(initial_gap)
    node.poll_with_gaps(smaller_gap)
    assert page == []
    assert node.fed == [
        BackfillRequest((initial_gap,)),
        BackfillRequest((smaller_gap,)),
    ]

    node.poll_with_gaps(*newer_gaps)
    assert page == [[]]


@pytest.mark.parametrize(
    ("entries_per_poll", "timeout"),
    [
        pytest.param(0, BACKFILL_STALL_TIMEOUT, id="stalled"),
        pytest.param(1, BACKFILL_TIMEOUT, id="slow"),
    ],
)
def test_history_returns_an_incomplete_page_when_backfill_times_out(
    node: MockedNode, entries_per_poll: int, timeout: float
) -> None:
    page = node.request_page(Gap(FEED, 1, 200))

    for poll in range(round(timeout / POLL_INTERVAL) + 1):
        node.poll_with_gaps(Gap(FEED, 1, 200 - entries_per_poll * poll))

    assert page == [[]]
    assert not node.clock.getDelayedCalls()


def test_status_counts_missing_entries_over_several_reactor_turns(
    node: MockedNode,
) -> None:
    """Examining 3,000 feeds in a single turn blocks the reactor for 20 ms."""
    feeds = [FEED] * (2 * FEEDS_PER_TURN + 1)
    replication = node.peer.replication
    replication.offered_feeds.return_value = feeds
    replication.behind.side_effect = lambda chunk: {FEED.author: len(chunk)}
    replication.backfill_remaining.side_effect = lambda chunk, _: len(chunk)
    replication.backfill_progress.side_effect = lambda remaining: (7, remaining)

    results = outcome(node.member.status())
    assert replication.behind.call_count == 1
    assert results == []

    node.clock.pump([0, 0])
    assert results[0].behind == {FEED.author.hex(): len(feeds)}
    assert results[0].backfill == (7, len(feeds))


def test_status_reports_dead_members(
    node: MockedNode,
) -> None:
    counts = dict.fromkeys(Status, 0) | {Status.DEAD: 2}
    node.peer.membership.count_by_status = lambda: counts
    node.peer.membership.dead_names = lambda: ["amy", "zoe"]

    (status,) = outcome(node.member.status())

    assert status.members == {"alive": 0, "suspect": 0, "dead": 2, "left": 0}
    assert status.unreachable == ("amy", "zoe")


@pytest.mark.parametrize("reason", RefusalReason)
def test_node_is_unhealthy_and_names_the_person_for_as_long_as_it_refuses_messages(
    node: MockedNode, reason: RefusalReason
) -> None:
    peer: Any = node.peer
    peer.membership.dead_names = list
    peer.replication.behind = lambda _: {}
    peer.chat.people.__contains__.return_value = True
    peer.chat.people.get.return_value.nick = "mallory"
    peer.chat.people.is_admitted.return_value = True
    refusals = [RefusedAuthor(FEED.author, reason)]
    peer.replication.refusals = lambda: refusals

    (during,) = outcome(node.member.status())
    peer.chat.people.is_admitted.return_value = False
    (removed,) = outcome(node.member.status())
    refusals.clear()
    (after,) = outcome(node.member.status())

    assert not during.healthy
    assert "from mallory are" in during.refusals[0]
    assert during.warnings[0].text == during.refusals[0]
    assert removed.healthy
    assert "removed devices of mallory are not fetched" in removed.warnings[0].text
    assert after.healthy
    assert not after.refusals


def test_node_is_unhealthy_with_a_corrupt_database_that_can_still_be_written(
    node: MockedNode,
) -> None:
    node.store.corruption = "the database is corrupt; restart the node"

    (status,) = outcome(node.member.status())

    assert node.store.corruption in [warning.text for warning in status.warnings]
    assert status.refusals == (node.store.corruption,)
    assert not status.healthy


def test_status_warns_before_the_limit_on_feeds_or_the_own_allowance_is_reached(
    node: MockedNode,
) -> None:
    replication: Any = node.peer.replication
    replication.feed_limit_used = 0.9
    replication.own_allowance_used = 0.9

    (status,) = outcome(node.member.status())

    feeds, allowance, *_ = (warning.text for warning in status.warnings)
    assert "close to replication.max_feeds" in feeds
    assert "most of your allowance" in allowance
    assert not status.refusals


def test_status_reports_deletions_by_retention_and_any_excess_over_max_bytes(
    node: MockedNode,
) -> None:
    store: Any = node.store
    store.counts = {"deleted.age": 3, "deleted.size": 7}
    store.is_nearly_full = True
    store.excess_bytes = 5 << 20

    (status,) = outcome(node.member.status())

    assert status.counts["store.deleted.size"] == 7
    deleted, excess, *_ = (warning.text for warning in status.warnings)
    assert "close to max_bytes" in deleted
    assert "exceed max_bytes by 5 MiB" in excess


def test_status_watcher_gets_the_current_status_and_then_only_changes(
    node: MockedNode,
) -> None:
    first: list[NodeStatus] = []
    second: list[NodeStatus] = []

    unsubscribe_first = node.member.watch_status(first.append)
    node.clock.pump([0, STATUS_POLL_INTERVAL, STATUS_POLL_INTERVAL])
    node.peer.membership.dead_names = lambda: ["bob"]
    node.emit("any event")
    node.clock.advance(STATUS_REFRESH_DELAY)
    assert [status.unreachable for status in first] == [(), ("bob",)]

    unsubscribe_second = node.member.watch_status(second.append)
    node.clock.advance(0)
    assert len(first) == 2
    assert len(second) == 1

    unsubscribe_first()
    unsubscribe_second()
    node.emit("any event")
    assert not node.clock.getDelayedCalls(), "the status is polled without watchers"


@pytest.mark.parametrize(
    ("updates", "expected_changes"),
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
def test_each_member_change_is_reported_once_and_suspicions_are_not_reported(
    node: MockedNode, updates: str, expected_changes: str
) -> None:
    name = NodeName("bob")

    for update in updates.split():
        member = Member(
            name=name,
            address=Address("192.0.2.1", 2 if update == "moved" else 1),
            status=Status.__members__.get(update.upper(), Status.ALIVE),
            incarnation=1,
            key=None,
            tags={"role": "web"} if update == "tagged" else {},
        )
        if update == "forgotten":
            node.emit(MemberForgotten(name))
        else:
            node.emit(MemberChanged(member, previous_status=None))

    changes = [event.kind.value for event in node.emitted if isinstance(event, Change)]
    assert changes == expected_changes.split()


def test_burst_of_messages_causes_one_unread_recount_or_none_if_no_client_watches(
    node: MockedNode,
) -> None:
    (message,) = stored_batch(make_author().compose([make_entry()])).messages
    view = node.view(BOB)
    node.emit(message)
    node.clock.advance(MIN_REFRESH_INTERVAL)
    assert node.read_count == 0

    view.watch_conversations(lambda state: None)
    for _ in range(1000):
        node.emit(message)
    node.clock.pump([MIN_REFRESH_INTERVAL] * 3)

    assert node.read_count == 1


def test_close_continues_after_failing_to_release_a_resource(node: MockedNode) -> None:
    closed: list[str] = []
    node.member.resources.on_close(
        lambda: closed.append("port"), Path("/nowhere").rmdir
    )

    with logging_failures(FileNotFoundError):
        Deferred.fromCoroutine(node.member.close())

    assert closed == ["port"]
