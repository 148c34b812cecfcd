"""The driver: what a mistake of ours takes with it, and who is answered."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from gossipchat.chat.events import Persisted, Reveal, SayRequest
from gossipchat.effects import (
    Count,
    HandlingFailed,
    Notify,
    RequestCompleted,
    RequestRejected,
)
from gossipchat.membership import events
from gossipchat.membership.events import QueryReply, QueryReplyReceived
from gossipchat.node.driver import SETTLE_TIMEOUT, STOPPING, Driver
from gossipchat.replication import events as links
from gossipchat.types import Address, NodeName
from tests.unit.node.builders import logging_failures, outcome

GOOD: Any = "a frame"
BAD: Any = "a frame at which the peer and the transport raise"


class Shell(Clock):
    """A driver's reactor, peer and transport. A list is handled as its effects."""

    def __init__(self) -> None:
        super().__init__()
        self.handled, self.ended, self.woken = list[Any](), list[Any](), list[Any]()
        self.callFromThread = self.woken.append
        me: Any = self
        self.reactor = self.links = me
        self.driver = Driver(me, me, me, me, print, lambda: self.end("all"))

    def do(self, *effects: object) -> None:
        self.driver.feed(list(effects))  # type: ignore[arg-type]

    def ask(self, ask: int, on_reply: Any = None) -> list[Any]:
        return outcome(self.driver.request(events.ReachabilityRequest(ask), on_reply))

    def handle(self, event: object, moment: object) -> list[object]:
        if isinstance(event, list):
            return event
        if BAD in repr(event):
            raise ValueError
        self.handled.append(event)
        return []

    def end(self, link: object, reason: str = "") -> None:
        self.ended.append(link)

    def send(self, link: int, frames: tuple[object, ...]) -> bool:
        frames.index(GOOD)
        return link == 2


def test_of_frames_that_came_together_the_bad_one_goes_alone() -> None:
    shell = Shell()
    frames = tuple(map(links.FrameReceived, (1, 3, 4), (GOOD, BAD, GOOD)))
    with logging_failures(ValueError, ValueError):
        shell.driver.feed(links.FramesReceived(frames))
    assert shell.ended == [3]
    assert shell.handled == [frames[0], frames[2], links.LinkEnded(3, "error")]


def test_a_frame_that_fails_either_way_ends_its_link_and_nothing_else() -> None:
    shell, failed = Shell(), HandlingFailed(links.FrameReceived(3, BAD), ValueError())
    with logging_failures(ValueError, ValueError):
        shell.do(Notify(failed), links.SendFrames(7, (BAD,)), Count("then"))
    assert shell.ended == [3, 7]
    assert shell.driver.counts == {"messages.failed": 1, "effects.failed": 1, "then": 1}


def test_what_nobody_relies_on_is_logged_once_and_the_rest_ends_the_node() -> None:
    shell, sent = Shell(), events.SendPacket(Address("127.0.0.1", 1), ())
    with logging_failures(AttributeError):
        shell.do(sent, sent, sent)
    assert (shell.ended, shell.driver.counts["effects.failed"]) == ([], 3)
    with logging_failures(AttributeError):
        shell.do(Reveal(1, 1))
    assert shell.ended == ["all"]


def test_a_link_with_room_is_drained_at_once() -> None:
    shell = Shell()
    shell.do(links.SendFrames(1, (GOOD,)), links.SendFrames(2, (GOOD,)))
    assert shell.handled == [links.Drained(2)]


def test_answers_that_come_together_wake_the_reactor_once() -> None:
    shell, answers = Shell(), [Persisted(number, 1) for number in range(3)]
    for together in answers[:2], answers[2:]:
        for answer in together:
            shell.driver.feed_from_thread(answer)
        shell.woken.pop()()
    assert (shell.handled, shell.woken) == (answers, [])


def test_each_who_asks_is_answered_once_be_it_by_a_stop() -> None:
    shell = Shell()
    one, two, three = shell.ask(1), shell.ask(2), shell.ask(3)
    shell.do(
        RequestCompleted(2, "yes"),
        RequestRejected(1, "no"),
        RequestCompleted(2, ""),
        RequestRejected(9, ""),
    )
    shell.driver.stop()
    told = [str(each) for each in one + two + three + shell.ask(4)]
    assert told == ["no", "yes", STOPPING, STOPPING]


def test_replies_come_until_the_end_though_who_asked_raises() -> None:
    shell, heard = (
        Shell(),
        QueryReplyReceived(1, QueryReply(NodeName("bob"), b"", ack=False)),
    )
    told = shell.ask(1, list[object]().remove)
    with logging_failures(ValueError, ValueError):
        shell.do(heard, heard, RequestCompleted(1, "end"), heard)
    assert told == ["end"]


def test_an_end_waits_a_while_for_what_is_said_but_not_for_questions() -> None:
    shell = Shell()
    shell.ask(1)
    assert Deferred.fromCoroutine(shell.driver.settled()).called
    shell.driver.request(SayRequest(2, "say", "#lobby", "amy", "hello"))
    settled = outcome(Deferred.fromCoroutine(shell.driver.settled()))
    assert settled == []
    shell.advance(SETTLE_TIMEOUT)
    assert settled == [None]
