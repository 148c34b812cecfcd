"""Tests for the HTTP channel that the web UI and the metrics share."""

import errno
from typing import Any

import pytest
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import connectionDone
from twisted.internet.testing import StringTransport
from zope.interface import alsoProvides

from gossipchat.server.http import SingleRequestChannel, send_text


class ResetTransport(StringTransport):
    """A TCP connection that the client has reset, as it behaves on macOS."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")


def test_connection_that_was_reset_before_its_setup_is_dropped_without_an_error() -> (
    None
):
    """The web port sets up its channel only once the first bytes have been read."""
    requests: list[object] = []
    channel: Any = SingleRequestChannel(requests.append)
    transport = ResetTransport()  # type: ignore[no-untyped-call]
    alsoProvides(transport, ITCPTransport)

    channel.makeConnection(transport)
    channel.dataReceived(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    channel.connectionLost(connectionDone)

    assert transport.disconnecting
    assert requests == []


def connect(handle: Any) -> Any:
    channel: Any = SingleRequestChannel(handle)
    channel.makeConnection(StringTransport())
    return channel


@pytest.mark.parametrize("size", [1, 2, 3, 5, 100])
def test_body_reaches_the_handler_unparsed_however_it_is_split(size: int) -> None:
    body = b"\r\n\r\nnot a chunk"
    data = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + body
    received = bytearray()

    def handle(request: Any) -> None:
        request.channel.consume_body = received.extend

    channel = connect(handle)
    for start in range(0, len(data), size):
        channel.dataReceived(data[start : start + size])

    assert received == body
    assert not channel.transport.disconnecting


def test_refused_post_is_answered_at_once_but_closed_only_after_its_body() -> None:
    channel = connect(lambda request: send_text(request, 404, "No."))

    channel.dataReceived(b"POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\na")
    assert channel.transport.value().endswith(b"No.\n")
    assert not channel.transport.disconnecting

    channel.dataReceived(b"b")
    assert channel.transport.disconnecting


@pytest.mark.parametrize(
    "head",
    [
        pytest.param(b"PUT " + b"\n" * 16_000, id="line feeds"),
        pytest.param(b"GET /?" + b"&" * 16_000 + b" HTTP/1.1", id="long query"),
        pytest.param(b"GET / HTTP/1.1\r\na:" + b"\r\n " * 5000, id="folded lines"),
        pytest.param(b"GET / HTTP/1.1" + b"\r\na:" * 400, id="many headers"),
        pytest.param(b"GET / HTTP/1.1\r\n" + b"a" * 16_000 + b":", id="long name"),
    ],
)
def test_request_that_would_be_expensive_to_parse_is_refused(head: bytes) -> None:
    requests: list[object] = []
    channel = connect(requests.append)

    channel.dataReceived(head + b"\r\n\r\n")

    assert channel.transport.value().startswith(b"HTTP/1.1 400")
    assert requests == []
