"""
Carry IRC over WebSocket, with one line per message (IRCv3 WebSocket extension).

``twisted.web`` parses the HTTP request, and ``twisted.web.websocket`` performs the
handshake and handles the frames. This module adds what they lack: an origin check, size
limits and the choice of a subprotocol.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from twisted.internet.interfaces import IAddress
from twisted.python.failure import Failure
from twisted.web.http import FORBIDDEN, Request
from twisted.web.http_headers import Headers
from twisted.web.websocket import WebSocketTransport
from wsproto.utilities import ProtocolError

from gossipchat.frontends.http import (
    SingleRequestChannel,
    accept_websocket,
    is_websocket_handshake,
    send_text,
)

MAX_REQUEST_BYTES = 8192
"""Maximum size of the HTTP request that opens a WebSocket."""

MAX_MESSAGE_BYTES = 8192

MAX_INCOMPLETE_BYTES = 2 * MAX_MESSAGE_BYTES
"""Maximum number of bytes, including frame headers and control frames, that a client
can send without completing a message. Twisted buffers a message of any size."""

TEXT_SUBPROTOCOL = b"text.ircv3.net"
BINARY_SUBPROTOCOL = b"binary.ircv3.net"


class HostConnection(Protocol):
    """The TCP or TLS connection that a WebSocket runs on."""

    transport: Any

    def line_received(self, line: bytes) -> None:
        """Handle an IRC line from the client, without its line ending."""

    def write(self, data: bytes) -> None:
        """Send bytes to the client, counting them toward its limit on unsent output."""

    def close(self) -> None:
        """Close the connection after flushing the buffered output."""


class IrcWebSocket:
    """
    The WebSocket layer of one IRC connection, starting with the HTTP request.

    Args:
        connection: The underlying connection.
        allowed_origins: The websites that may connect. Clients that send no ``Origin``
            header are not browsers, and may always connect.
    """

    def __init__(
        self, connection: HostConnection, allowed_origins: Sequence[str]
    ) -> None:
        self._connection = connection
        self._allowed_origins = [origin.encode() for origin in allowed_origins]
        self._socket: WebSocketTransport | None = None
        """The WebSocket, once the request has been accepted."""
        self._incomplete_bytes = 0
        """The bytes received since the start of the request or the last message."""

        self._transport = _ChannelTransport(connection)
        channel: Any = SingleRequestChannel(self._handle_request)
        channel.makeConnection(self._transport)
        self._channel = channel

    def data_received(self, data: bytes) -> None:
        """Handle bytes from the client, and drop the connection if they are invalid."""
        try:
            frames = self._feed_request(data)
            if frames and not self._transport.disconnecting:
                self._feed_frames(frames)
        except ProtocolError:
            self._transport.abortConnection()

    def send_line(self, line: bytes) -> None:
        """Send a line without its CRLF as a message, if the WebSocket is open."""
        if self._socket is None or self._transport.disconnecting:
            return
        if self._transport.subprotocol == BINARY_SUBPROTOCOL:
            self._socket.sendBytesMessage(line)
        else:
            self._socket.sendTextMessage(line.decode())

    def _feed_request(self, data: bytes) -> bytes:
        """
        Pass the HTTP request to the channel, and return the bytes that follow it.

        The request is passed line by line, because the channel discards any frames that
        it receives in the same call as the end of the request.
        """
        while data and self._socket is None and not self._transport.disconnecting:
            line, newline, data = data.partition(b"\n")
            self._incomplete_bytes += len(line) + len(newline)
            if self._incomplete_bytes > MAX_REQUEST_BYTES:
                self._transport.loseConnection()
            else:
                self._channel.dataReceived(line + newline)
        return data

    def _feed_frames(self, data: bytes) -> None:
        self._incomplete_bytes += len(data)
        self._channel.dataReceived(data)
        if self._incomplete_bytes > MAX_INCOMPLETE_BYTES:
            self._transport.abortConnection()

    def _handle_request(self, request: Any) -> None:
        headers = request.requestHeaders
        if not is_websocket_handshake(request):
            send_text(
                request, FORBIDDEN, "This port accepts only IRC and IRC over WebSocket."
            )
            return
        origins = headers.getRawHeaders(b"origin", [])
        if any(origin not in self._allowed_origins for origin in origins):
            send_text(
                request, FORBIDDEN, "This origin is not listed in the [irc] settings."
            )
            return

        self._transport.subprotocol = _choose_subprotocol(headers)
        accept_websocket(request, self)

    # --- Twisted's WebSocketServerFactory and WebSocketProtocol -----------------------

    def buildProtocol(self, request: Request) -> IrcWebSocket:
        """Return this object, since it serves exactly one WebSocket."""
        return self

    def negotiationStarted(self, transport: WebSocketTransport) -> None:
        """Store the transport for sending messages."""
        self._socket = transport

    def negotiationFinished(self) -> None:
        """Reset the byte count that enforces the message size limit."""
        self._incomplete_bytes = 0

    def textMessageReceived(self, message: str) -> None:
        """Handle a text message as one IRC line."""
        self.bytesMessageReceived(message.encode())

    def bytesMessageReceived(self, data: bytes | bytearray) -> None:
        """Handle a binary message as one IRC line."""
        self._incomplete_bytes = 0
        if len(data) > MAX_MESSAGE_BYTES:
            self._transport.abortConnection()
        elif not self._transport.disconnecting:
            self._connection.line_received(bytes(data).rstrip(b"\r\n"))

    def pongReceived(self, payload: bytes) -> None:
        """Ignore the pong. Liveness is checked with IRC's own PING."""

    def connectionLost(self, reason: Failure) -> None:
        """Stop sending, because the connection is gone."""
        self._transport.disconnecting = True


class _ChannelTransport:
    """
    The transport that Twisted's HTTP and WebSocket code writes to.

    It routes all output through the connection, so that even the pongs that Twisted
    sends automatically count toward the client's limit on unsent output.
    """

    def __init__(self, connection: HostConnection) -> None:
        self._connection = connection
        self.disconnecting = False
        self.subprotocol: bytes | None = None

    def write(self, data: bytes) -> None:
        if self.subprotocol is not None and data.startswith(b"HTTP/1.1 101 "):
            # WebSocketResource has no way to select a subprotocol, but browsers close
            # the connection if they offered one and the response does not name it.
            header = b"\r\nSec-WebSocket-Protocol: " + self.subprotocol
            data = data.replace(b"\r\n\r\n", header + b"\r\n\r\n", 1)
        self._connection.write(data)

    def writeSequence(self, data: Iterable[bytes]) -> None:
        self.write(b"".join(data))

    def loseConnection(self) -> None:
        self.disconnecting = True
        self._connection.close()

    def abortConnection(self) -> None:
        self.disconnecting = True
        self._connection.transport.abortConnection()

    def getPeer(self) -> IAddress:
        address: IAddress = self._connection.transport.getPeer()
        return address

    def getHost(self) -> IAddress:
        address: IAddress = self._connection.transport.getHost()
        return address


def _choose_subprotocol(headers: Headers) -> bytes | None:
    """Return the first IRC subprotocol that the client offers, if any."""
    for value in headers.getRawHeaders(b"sec-websocket-protocol", []):
        for offered in value.split(b","):
            if offered.strip() in (TEXT_SUBPROTOCOL, BINARY_SUBPROTOCOL):
                return offered.strip()
    return None
