"""Tests for event handlers that cannot keep up with their events."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.base.types import NodeName
from gossipchat.daemon.event_handlers import (
    MAX_QUEUED_EVENTS,
    SLOW_HANDLER_THRESHOLD,
    EventHandlers,
)
from gossipchat.gossip.membership.events import QueryReceived
from gossipchat.member.config.settings import EventHandler


def test_event_queue_of_a_slow_handler_is_bounded() -> None:
    """Each kind of problem with the handler is logged only once."""
    clock = Clock()
    reactor = Mock(callLater=clock.callLater, seconds=clock.seconds)
    node = Mock(tags={})
    node.name = "amy"
    node.settings.event_handlers = [EventHandler.parse("uptime")]
    handlers = EventHandlers(reactor, node)

    with capturedLogs() as logged:
        for ltime in range(2 * MAX_QUEUED_EVENTS):
            query = QueryReceived(
                query=(ltime, 1),
                name="up",
                payload=b"",
                source=NodeName("bob"),
                deadline=1.0,
            )
            handlers.handle_event(query)
        clock.pump([0, SLOW_HANDLER_THRESHOLD])
        # Finishing one process spawns the next, until the queue is empty.
        while not (process := reactor.spawnProcess.call_args.args[0]).ended.called:
            process.childDataReceived(1, b"3 days")
            process.ended.callback("")

    assert reactor.spawnProcess.call_count == MAX_QUEUED_EVENTS
    log_text = "\n".join(formatEvent(event) for event in logged)
    for warning in ("are being dropped", "is slow", "responded too late"):
        assert log_text.count(warning) == 1, warning
