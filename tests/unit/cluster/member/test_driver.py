"""Tests for the driver: containing bugs, completing requests, and the reactor clock."""

from typing import Any, cast

import pytest
from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.chat.files import events as files
from gossipchat.chat.files.reference import FileRef
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.node.services.durable_log.chat_effects import ChatEffects
from gossipchat.chat.protocol.core.events import Persisted, Reveal, SendRequest
from gossipchat.cluster.effects import (
    Count,
    HandlingFailed,
    Notify,
    RequestCompleted,
    RequestRejected,
    Stalled,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.member.driver import (
    SETTLE_TIMEOUT,
    STOPPING,
    Driver,
    use_monotonic_clock,
)
from gossipchat.cluster.member.transfers import perform_transfer_effects
from gossipchat.cluster.membership.events import (
    QueryReply,
    QueryReplyReceived,
    ReachabilityRequest,
    SendPacket,
)
from gossipchat.cluster.replication.events import (
    Drained,
    FrameReceived,
    FramesReceived,
    LinkEnded,
    SendFrames,
)
from gossipchat.cluster.transfers import events as transfers
from tests.unit.chat.node.builders import logging_failures, outcome
from tests.unit.chat.storage.builders import ANN_ID, LOBBY

GOOD_FRAME: Any = "good frame"
BAD_FRAME: Any = "bad frame"
"""Both the fake peer and the fake links raise ``ValueError`` on this frame."""

LINK_WITH_ROOM = 2


class UnknownEffect(Struct):
    """An effect that nothing carries out."""


class Harness(Clock):
    """
    A driver, and a single fake that serves as its reactor, peer, transport and storage.

    The fake has no methods for sending packets or using the disk, so those effects fail
    with ``AttributeError``.
    """

    def __init__(self) -> None:
        super().__init__()
        self.handled: list[Any] = []
        self.ended_links: list[Any] = []
        self.wakeups: list[Any] = []
        self.crash_count = 0
        fake: Any = self
        self.reactor = fake
        self.links = fake
        self.driver = Driver(
            peer=fake,
            transport=fake,
            remember=print,
            keys=fake,
            on_event=print,
            on_crash=self._record_crash,
        )
        ChatEffects(self.driver, reactor=fake, storage=fake)
        perform_transfer_effects(self.driver, manager=fake)

    def perform(self, *effects: object) -> None:
        """Make the peer return these effects to the driver."""
        self.driver.feed(cast(Any, list(effects)))

    def request(self, request_id: int, on_reply: Any = None) -> list[Any]:
        return outcome(self.driver.request(ReachabilityRequest(request_id), on_reply))

    def callFromThread(self, call: Any) -> None:
        self.wakeups.append(call)

    def handle(self, event: object, moment: object) -> list[object]:
        if isinstance(event, list):
            return event
        if BAD_FRAME in repr(event):
            raise ValueError
        self.handled.append(event)
        return []

    def rename(self, effect: object) -> None:
        raise NotImplementedError

    def end(self, link: object, reason: str) -> None:
        self.ended_links.append(link)

    def send(self, link: int, frames: tuple[object, ...]) -> bool:
        if BAD_FRAME in frames:
            raise ValueError
        return link == LINK_WITH_ROOM

    def _record_crash(self) -> None:
        self.crash_count += 1


def test_only_the_bad_frame_is_dropped_when_frames_arrive_together() -> None:
    harness = Harness()
    first = FrameReceived(link=1, frame=GOOD_FRAME)
    bad = FrameReceived(link=3, frame=BAD_FRAME)
    last = FrameReceived(link=4, frame=GOOD_FRAME)

    with logging_failures(ValueError, ValueError):
        harness.driver.feed(FramesReceived((first, bad, last)))

    assert harness.handled == [first, last, LinkEnded(3, "error")]
    assert harness.ended_links == [3]
    assert harness.crash_count == 0


def test_failure_to_handle_or_send_a_frame_closes_only_its_link() -> None:
    harness = Harness()
    failed = HandlingFailed(FrameReceived(link=3, frame=BAD_FRAME), ValueError())

    with logging_failures(ValueError, ValueError):
        harness.perform(Notify(failed), SendFrames(7, (BAD_FRAME,)), Count("later"))

    assert harness.ended_links == [3, 7]
    assert harness.crash_count == 0
    assert harness.driver.counts == {
        "messages.failed": 1,
        "effects.failed": 1,
        "later": 1,
    }


def test_failed_effect_crashes_the_node_only_if_the_effect_is_essential() -> None:
    """Repeated failures of a best-effort effect are counted, but logged only once."""
    harness = Harness()
    packet = SendPacket(to=Address("127.0.0.1", 1), parts=())

    with logging_failures(AttributeError):
        harness.perform(packet, packet, packet)
    assert harness.crash_count == 0
    assert harness.driver.counts["effects.failed"] == 3

    with logging_failures(AttributeError):
        harness.perform(Reveal(wall_ms=1))
    assert harness.crash_count == 1
    assert harness.ended_links == []


def test_effect_without_a_handler_is_logged_and_does_not_stop_the_node() -> None:
    """Input from the network can lead to any effect, by way of a timer or the disk."""
    harness = Harness()

    with logging_failures(TypeError):
        harness.perform(UnknownEffect(), UnknownEffect(), Count("later"))

    assert harness.crash_count == 0
    assert harness.driver.counts == {"effects.failed": 2, "later": 1}


def test_link_with_buffer_space_is_reported_as_drained_immediately() -> None:
    harness = Harness()

    harness.perform(
        SendFrames(1, (GOOD_FRAME,)), SendFrames(LINK_WITH_ROOM, (GOOD_FRAME,))
    )

    assert harness.handled == [Drained(LINK_WITH_ROOM)]


def test_burst_of_events_from_a_thread_wakes_the_reactor_once() -> None:
    harness = Harness()
    events = [Persisted(number=number, first_n=1) for number in range(3)]

    for burst in (events[:2], events[2:]):
        for event in burst:
            harness.driver.feed_from_thread(event)
        wakeup = harness.wakeups.pop()
        wakeup()

    assert harness.handled == events
    assert harness.wakeups == []


def test_each_request_finishes_exactly_once() -> None:
    """Duplicate results are ignored, and stopping the driver fails pending requests."""
    harness = Harness()
    rejected = harness.request(1)
    completed = harness.request(2)
    pending = harness.request(3)

    harness.perform(
        RequestCompleted(2, "yes"),
        RequestRejected(1, "no"),
        RequestCompleted(2, "duplicate"),
        RequestRejected(9, "unknown request"),
    )
    harness.driver.stop()
    after_stop = harness.request(4)

    results = [str(result) for result in rejected + completed + pending + after_stop]
    assert results == ["no", "yes", STOPPING, STOPPING]


def test_query_replies_are_still_delivered_after_the_callback_raises() -> None:
    def broken_callback(reply: QueryReply) -> None:
        raise ValueError

    harness = Harness()
    reply = QueryReplyReceived(1, QueryReply(NodeName("bob"), b"", ack=False))
    results = harness.request(1, on_reply=broken_callback)

    with logging_failures(ValueError, ValueError):
        harness.perform(reply, reply, RequestCompleted(1, "done"), reply)

    assert results == ["done"]


def test_shutdown_waits_briefly_for_pending_messages_but_not_other_requests() -> None:
    harness = Harness()
    harness.request(1)
    assert Deferred.fromCoroutine(harness.driver.settled(SendRequest)).called

    harness.driver.request(SendRequest(2, ANN_ID, LOBBY, Say(text="hello")))
    settled = outcome(Deferred.fromCoroutine(harness.driver.settled(SendRequest)))
    assert settled == []

    harness.advance(SETTLE_TIMEOUT)
    assert settled == [None]


class WallClockReactor(SelectReactor):
    """A real reactor that is stepped by hand, and whose wall clock can be set."""

    wall_time = 1.8e9

    def seconds(self) -> float:
        return self.wall_time

    def installWaker(self) -> None:
        """Open no sockets, since no other thread needs to wake this reactor."""


@pytest.mark.promise("clocks")
def test_setting_the_wall_clock_does_not_affect_delayed_calls() -> None:
    """Calls scheduled before the switch to a monotonic clock are unaffected too."""
    reactor = WallClockReactor()
    monotonic = Clock()
    fired: list[str] = []
    reactor.callLater(5, fired.append, "before")
    postponed = reactor.callLater(1, fired.append, "postponed")

    use_monotonic_clock(reactor, monotonic.seconds)
    reactor.callLater(6, fired.append, "after")
    postponed.reset(8)

    def advance(seconds: float, wall_clock_jump: float = 0) -> list[str]:
        monotonic.advance(seconds)
        reactor.wall_time += wall_clock_jump
        reactor.runUntilCurrent()
        return fired

    assert advance(4, wall_clock_jump=1e9) == []
    assert advance(1, wall_clock_jump=-2e9) == ["before"]
    assert advance(1) == ["before", "after"]
    assert advance(2) == ["before", "after", "postponed"]


def test_failure_to_handle_or_send_a_transfer_frame_closes_only_its_connection() -> (
    None
):
    harness = Harness()
    failed = HandlingFailed(
        transfers.TransferFramesReceived(3, [BAD_FRAME]), ValueError()
    )

    with logging_failures(ValueError, AttributeError):
        harness.perform(
            Notify(failed),
            transfers.SendTransferFrame(7, GOOD_FRAME),
            transfers.EndTransfer(9, "idle"),
        )

    assert harness.ended_links == [3, 7, 9]
    assert harness.handled == [transfers.TransferEnded(3), transfers.TransferEnded(7)]
    assert harness.crash_count == 0


def test_member_without_a_file_service_refuses_to_store_a_replica() -> None:
    harness = Harness()
    file = FileRef(AuthorKey(bytes(32)), size=1, digest=bytes(32))

    with logging_failures():
        harness.perform(
            files.OpenDownload(file, is_replica=True), files.CloseDownload(file)
        )

    assert harness.handled == [files.DownloadFailed(file, "this node stores no files")]


def test_timers_that_are_delayed_by_reading_after_a_stall_do_not_read_again() -> None:
    class Flooded(Harness):
        def call_later(self, delay: float, function: Any, *args: Any) -> None:
            self.callLater(delay, function, *args)

        def drain_udp(self) -> None:
            self.rightNow += 1

    harness = Flooded()
    harness.perform(StartTimer("first", 1), StartTimer("second", 2.5))

    harness.advance(2)

    assert harness.handled == [Stalled(2), TimerFired("first"), TimerFired("second")]
