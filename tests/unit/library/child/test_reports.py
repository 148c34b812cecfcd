"""Test what a member's process keeps for a program that reads nothing."""

import sys
from itertools import islice
from typing import Any

import pytest
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from gossipchat import Cluster, SlowConsumerError, UserEvent
from gossipchat.library.child.reports import Reporter
from gossipchat.library.child.sockets import PrivateStream
from gossipchat.library.subscriptions import MAX_UNREAD_BYTES

MEGABYTE = 2**20


@pytest.mark.full
@pytest.mark.skipif(sys.platform == "win32", reason="process=True needs Unix")
def test_news_for_a_hung_program_is_bounded_and_its_loss_is_reported() -> None:
    """Neither member is started, so the test itself carries the stream."""
    program: Any = Cluster(process=True)
    child: Any = Cluster()
    clock = Clock()
    writer = PrivateStream(print, print)
    writer.transport = StringTransport()
    reporter = Reporter(clock, writer, child._member)
    reader = PrivateStream(program._lifecycle.link._receive, print)
    events = program.events()

    reporter.pauseProducing()
    for number in range(2 * MAX_UNREAD_BYTES // MEGABYTE):
        event = UserEvent(ltime=number, name="", payload=bytes(MEGABYTE), received_ms=0)
        child._member.events.notify(event)
        clock.advance(0)
    reporter.resumeProducing()
    clock.advance(0)

    written = writer.transport.value()
    assert len(written) < MAX_UNREAD_BYTES + 2 * MEGABYTE
    # The program keeps up from now on, so its own buffer never overflows.
    reader.dataReceived(written[: 20 * MEGABYTE])
    assert [each.ltime for each in islice(events, 19)] == list(range(19))
    reader.dataReceived(written[20 * MEGABYTE :])
    with pytest.raises(SlowConsumerError):
        list(events)
