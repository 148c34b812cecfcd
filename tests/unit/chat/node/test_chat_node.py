"""Tests for ``ChatNode`` itself: sending, history, watchers and closing."""

import gc
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import StorageError
from gossipchat.base.status import NodeStatus
from gossipchat.base.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.node.services.messaging.conversations import MIN_REFRESH_INTERVAL
from gossipchat.chat.node.services.messaging.messages import (
    BACKFILL_STALL_TIMEOUT,
    BACKFILL_TIMEOUT,
    POLL_INTERVAL,
)
from gossipchat.chat.node.services.messaging.partition_notices import SETTLE_DELAY
from gossipchat.chat.protocol.core.events import MessagesDiscarded, SendRequest
from gossipchat.chat.room_names import RoomName
from gossipchat.cluster.effects import BackfillRequest, Gap
from gossipchat.cluster.member.changes import Change
from gossipchat.cluster.member.monitoring.status_watch import (
    STATUS_POLL_INTERVAL,
    STATUS_REFRESH_DELAY,
    StatusWatch,
)
from gossipchat.cluster.membership.events import (
    Member,
    MemberForgotten,
    Status,
)
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import logging_failures, outcome

LOBBY = PublicRoom(RoomName("#lobby"))
FEED = FeedId(AuthorKey(b"a" * 32), 7)
OTHER_FEED = FeedId(AuthorKey(b"b" * 32), 7)


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def count_reads(node: FakeNode) -> MagicMock:
    """Return a spy that records the node's database queries."""
    database: Any = node.database
    spy = MagicMock(wraps=database.read)
    database.read = spy
    return spy


class GappyLog:
    """
    Make a node's log report gaps, which nothing fills.

    Attributes:
        requests: The events with which the node has asked for the missing entries.
    """

    def __init__(self, node: FakeNode) -> None:
        self.requests: list[object] = []
        self._node = node
        self._gaps: list[Gap] = []
        member: Any = node.member
        member.peer.replication.log.gaps = lambda: self._gaps
        member.driver.feed = self.requests.append

    def request_page(self, *gaps: Gap) -> list[Any]:
        """Request a page of history while the log has the given gaps."""
        self._gaps = list(gaps)
        return outcome(self._node.owner.history.page(LOBBY))

    def poll_with_gaps(self, *gaps: Gap) -> None:
        """Change the gaps, and let the node check them once."""
        self._gaps = list(gaps)
        self._node.clock.advance(POLL_INTERVAL)


def test_concurrent_sends_with_the_same_token_share_one_write(node: FakeNode) -> None:
    """If the write fails, the token can be used again to retry the send."""

    def send(token: str) -> Deferred[Any]:
        request = SendRequest(object(), node.people.owner, LOBBY, Say(text="hi"), token)
        return node.message_service.send_once(request)

    (stored_id,) = outcome(send("stored"))

    for result in (Failure(OSError()), "new id"):
        node.driver.stalled = []
        results: list[object] = []
        for token in ("stored", "new", "new"):
            send(token).addBoth(results.append)
        (write,) = node.driver.stalled
        write.callback(result)
        assert results == [stored_id, result, result]


def test_history_page_without_gaps_takes_one_query_and_no_backfill(
    node: FakeNode,
) -> None:
    log = GappyLog(node)
    reads = count_reads(node)

    assert log.request_page() == [[]]
    assert reads.call_count == 1
    assert log.requests == []


@pytest.mark.parametrize(
    "newer_gaps",
    [
        pytest.param((), id="no-newer-gaps"),
        pytest.param((Gap(FEED, 201, 202), Gap(OTHER_FEED, 1, 3)), id="newer-gaps"),
    ],
)
def test_history_request_waits_only_for_gaps_that_existed_when_it_was_made(
    node: FakeNode,
    newer_gaps: tuple[Gap, ...],
) -> None:
    initial_gap = Gap(FEED, 1, 200)
    smaller_gap = Gap(FEED, 1, 100)
    log = GappyLog(node)

    page = log.request_page(initial_gap)
    log.poll_with_gaps(smaller_gap)
    assert page == []
    assert log.requests == [
        BackfillRequest((initial_gap,)),
        BackfillRequest((smaller_gap,)),
    ]

    log.poll_with_gaps(*newer_gaps)
    assert page == [[]]


@pytest.mark.parametrize(
    ("entries_per_poll", "timeout"),
    [
        pytest.param(0, BACKFILL_STALL_TIMEOUT, id="stalled"),
        pytest.param(1, BACKFILL_TIMEOUT, id="slow"),
    ],
)
def test_history_returns_an_incomplete_page_when_backfill_times_out(
    node: FakeNode, entries_per_poll: int, timeout: float
) -> None:
    timers = node.clock.getDelayedCalls()[:]
    log = GappyLog(node)
    page = log.request_page(Gap(FEED, 1, 200))

    for poll in range(round(timeout / POLL_INTERVAL) + 1):
        log.poll_with_gaps(Gap(FEED, 1, 200 - entries_per_poll * poll))

    assert page == [[]]
    assert set(node.clock.getDelayedCalls()) <= set(timers)


def test_status_watcher_gets_the_current_status_and_then_only_changes(
    node: FakeNode,
) -> None:
    first: list[NodeStatus] = []
    second: list[NodeStatus] = []
    timers = node.clock.getDelayedCalls()[:]
    # The fake member's own watch reports at once, without polling.
    node.member.status_watch = StatusWatch(node.clock, node.member.health.status)
    watch_status = node.member.status_watch.add

    unsubscribe_first = watch_status(first.append)
    node.clock.pump([0, STATUS_POLL_INTERVAL, STATUS_POLL_INTERVAL])
    node.member.members.by_name["bob"] = node.make_member("bob", Status.DEAD)
    node.driver.on_event("any event")
    node.clock.advance(STATUS_REFRESH_DELAY)
    assert [status.unreachable for status in first] == [(), ("bob",)]

    unsubscribe_second = watch_status(second.append)
    node.clock.advance(0)
    assert len(first) == 2
    assert len(second) == 1

    unsubscribe_first()
    unsubscribe_second()
    node.driver.on_event("any event")
    assert set(node.clock.getDelayedCalls()) <= set(timers), "the polling continues"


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
    node: FakeNode, updates: str, expected_changes: str
) -> None:
    name = NodeName("bob")
    emitted: list[object] = []
    node.member.observers.add(emitted.append)

    for update in updates.split():
        member = Member(
            name=name,
            address=Address("192.0.2.1", 2 if update == "moved" else 1),
            status=Status.__members__.get(update.upper(), Status.ALIVE),
            incarnation=1,
            key=None,
            tags={"role": "web"} if update == "tagged" else {},
        )
        change = MemberForgotten(name) if update == "forgotten" else member
        node.driver.on_event(node.member_list.apply(change))

    changes = [event.kind.value for event in emitted if isinstance(event, Change)]
    assert changes == expected_changes.split()


def test_burst_of_messages_causes_one_unread_recount_or_none_if_no_client_watches(
    node: FakeNode,
) -> None:
    message = node.receive_message("#lobby", "bob", "hello")
    deliver = node.storage.effects.on_delivered
    view = node.owner
    reads = count_reads(node)
    deliver(message)
    node.clock.advance(MIN_REFRESH_INTERVAL)
    assert reads.call_count == 0

    view.conversations.watch(lambda state: None)
    for _ in range(1000):
        deliver(message)
    node.clock.pump([MIN_REFRESH_INTERVAL] * 3)

    assert reads.call_count == 1


def test_watched_unread_count_stays_exact_if_messages_are_read_or_discarded(
    node: FakeNode,
) -> None:
    counts: list[int] = []
    node.owner.conversations.watch(lambda state: counts.append(state.unread))

    def count_after_next_message() -> int:
        node.receive_message("#lobby", "bob", "another")
        node.clock.pump([MIN_REFRESH_INTERVAL] * 3)
        return counts[-1]

    first, second = (node.receive_message("#lobby", "bob", text) for text in "ab")
    assert count_after_next_message() == 3
    assert count_after_next_message() == 4

    node.owner.reading.mark_read(LOBBY, first.n)
    assert count_after_next_message() == 4

    delete = "DELETE FROM entries WHERE n = ?"
    node.storage.write(lambda database: database.execute(delete, (second.n,)))
    node.member.driver.on_event(MessagesDiscarded((second,)))
    assert count_after_next_message() == 4


def test_close_continues_after_failing_to_release_a_resource(node: FakeNode) -> None:
    closed: list[str] = []
    node.member.resources.on_close(
        lambda: closed.append("port"), Path("/nowhere").rmdir
    )

    with logging_failures(FileNotFoundError):
        Deferred.fromCoroutine(node.member.close())

    assert closed == ["port"]


def test_failed_refresh_of_one_persons_list_does_not_affect_the_next_list(
    node: FakeNode,
) -> None:
    refreshed: list[str] = []
    node.owner.conversations.watch(lambda state: refreshed.append("owner"))
    bot = node.view(node.people.create_bot("bot").id)
    bot.conversations.watch(lambda state: refreshed.append("bot"))
    node.receive_message("#lobby", "bob", "one")
    reads = count_reads(node)

    def fail_once(query: object, done: Callable[[object], None]) -> None:
        reads.side_effect = None
        done(StorageError("the disk is failing"))

    reads.side_effect = fail_once
    node.clock.advance(MIN_REFRESH_INTERVAL)

    assert set(refreshed) == {"bot"}


def test_failed_refresh_of_the_partition_notices_is_not_logged_as_a_bug(
    node: FakeNode,
) -> None:
    node.owner.partitions.watch(lambda notice: None)
    node.delays.watchers.notify(None)
    node.database.close()

    with logging_failures():
        node.clock.advance(SETTLE_DELAY)
        gc.collect(1)  # An unhandled failure is logged when it is collected.
