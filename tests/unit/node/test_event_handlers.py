"""Handlers that are slow: others decide how often they are to run."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent

from gossipchat.membership.events import QueryReceived
from gossipchat.node.event_handlers import (
    MAX_QUEUED_EVENTS,
    SLOW_HANDLER_THRESHOLD,
    EventHandlers,
)
from gossipchat.node.settings import EventHandler
from gossipchat.types import NodeName


def test_a_slow_handler_is_named_once_and_little_waits_for_it() -> None:
    clock, node = Clock(), Mock(tags={})
    node.name, node.settings.event_handlers = "amy", [EventHandler.parse("uptime")]
    reactor = Mock(callLater=clock.callLater, seconds=clock.seconds)
    handlers = EventHandlers(reactor, node)
    with capturedLogs() as logged:
        for number in range(2 * MAX_QUEUED_EVENTS):
            handlers.handle_event(
                QueryReceived((number, 1), "up", b"", NodeName("bob"), 1.0)
            )
        clock.pump([0, SLOW_HANDLER_THRESHOLD])
        while not (process := reactor.spawnProcess.call_args.args[0]).ended.called:
            process.childDataReceived(1, b"3 days")
            process.ended.callback("")
    assert reactor.spawnProcess.call_count == MAX_QUEUED_EVENTS
    text = "\n".join(map(formatEvent, logged))
    assert [*map(text.count, ["are dropped", "takes long", "too late"])] == [1, 1, 1]
