"""Tests for the HTTP channels that the web UI, the metrics and IRC share."""

import errno
from typing import Any

import pytest
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import connectionDone
from twisted.internet.testing import StringTransport
from zope.interface import alsoProvides

from gossipchat.frontends.http import SingleRequestChannel, StreamingPutChannel


class ResetTransport(StringTransport):
    """A TCP connection that the client has reset, as it behaves on macOS."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")


@pytest.mark.parametrize(
    ("channel_class", "method"),
    [(SingleRequestChannel, b"GET"), (StreamingPutChannel, b"PUT")],
)
def test_connection_that_was_reset_before_its_setup_is_dropped_without_an_error(
    channel_class: Any, method: bytes
) -> None:
    """The web port sets up its channel only once the first bytes have been read."""
    requests: list[object] = []
    channel = channel_class(requests.append)
    transport = ResetTransport()  # type: ignore[no-untyped-call]
    alsoProvides(transport, ITCPTransport)

    channel.makeConnection(transport)
    channel.dataReceived(method + b" / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    channel.connectionLost(connectionDone)

    assert transport.disconnecting
    assert requests == []
