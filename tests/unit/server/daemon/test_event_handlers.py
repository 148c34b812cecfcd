"""Tests for event handlers that cannot keep up with their events."""

from pathlib import Path
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.requests.events import Task
from gossipchat.cluster.requests.messages import RequestOutcome
from gossipchat.cluster.requests.serving import STUCK_AFTER
from gossipchat.server.config.event_filters import EventHandler
from gossipchat.server.config.settings import NodeSettings
from gossipchat.server.daemon.event_handlers import (
    MAX_QUEUED_EVENTS,
    OUTPUT_GRACE,
    SLOW_HANDLER_THRESHOLD,
    EventHandlers,
    RequestProcess,
)


def test_event_queue_of_a_slow_handler_is_bounded(tmp_path: Path) -> None:
    """
    Each kind of problem with the handler is logged only once.

    Nine queries expire behind the first, and are never started.
    """
    clock = Clock()
    reactor = Mock(callLater=clock.callLater, seconds=clock.seconds)
    node = Mock(members=Mock(local_tags={}))
    node.name = "amy"
    node.settings = NodeSettings(
        tmp_path, event_handlers=(EventHandler.parse("uptime"),)
    )
    handlers = EventHandlers(reactor, node)

    with capturedLogs() as logged:
        for ltime in range(2 * MAX_QUEUED_EVENTS):
            query = QueryReceived(
                query=(ltime, 1),
                name="up",
                payload=b"",
                source=NodeName("bob"),
                deadline=1.0 if ltime < 10 else 1000.0,
            )
            handlers.handle_event(query)
        clock.pump([0, SLOW_HANDLER_THRESHOLD])
        # Finishing one process spawns the next, until the queue is empty.
        while not (process := reactor.spawnProcess.call_args.args[0]).ended.called:
            process.childDataReceived(1, b"3 days")
            process.ended.callback("")

    assert reactor.spawnProcess.call_count == MAX_QUEUED_EVENTS - 9
    log_text = "\n".join(formatEvent(event) for event in logged)
    for warning in ("are being dropped", "is slow", "responded too late"):
        assert log_text.count(warning) == 1, warning


def test_handler_that_hangs_in_a_query_is_reported_and_refuses_requests(
    tmp_path: Path,
) -> None:
    clock = Clock()
    reactor = Mock(callLater=clock.callLater, seconds=clock.seconds)
    node = Mock(members=Mock(local_tags={}))
    node.name = "amy"
    handler = EventHandler.parse("query:job=work")
    node.settings = NodeSettings(tmp_path, event_handlers=(handler,))
    handlers = EventHandlers(reactor, node)
    handlers.serve_requests()
    _, run_task = node.requests.serve.call_args.args
    (problems,) = node.warnings.add_source.call_args.args
    bob = NodeName("bob")

    handlers.handle_event(
        QueryReceived(query=(1, 1), name="job", payload=b"", source=bob, deadline=3.0)
    )
    clock.pump([0, 3 + STUCK_AFTER])
    assert not list(problems())
    clock.advance(1)
    run_task(Task("job", b"", bob, deadline=100.0))

    assert [each.kind.code for each in problems()] == ["handler_stuck"]
    assert node.requests.submit.call_args.args[0].outcome is RequestOutcome.REFUSED
    reactor.spawnProcess.call_args.args[0].ended.callback("")
    assert not list(problems())


def test_stall_after_a_handlers_exit_does_not_cut_its_reply_short() -> None:
    clock = Clock()
    process = RequestProcess(clock, b"")
    sizes: list[int] = []
    process.ended.addCallback(lambda _: sizes.append(len(process.reply)))

    process.processExited(Mock(value=Mock(exitCode=0)))
    for _ in range(8):
        clock.advance(10 * OUTPUT_GRACE)
        process.childDataReceived(1, bytes(8192))
    clock.pump([OUTPUT_GRACE / 20] * 20)

    assert sizes == [65536]
