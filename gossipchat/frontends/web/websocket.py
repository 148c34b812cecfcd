"""
Carry the client API (docs/reference/api.md) over the web UI's WebSocket.

Each text message is one request, response or event.

The kernel is asked which OS user opened the connection. The node's own user and root
need no credentials. Everyone else, including anyone on another host, must first send
``{"key": TOKEN}`` with the token from ``gossipchat web --link``. A cookie would not be
safe, because browsers send a host's cookies to all of its ports.

The token has 128 random bits and a connection gets one try, so guessing is hopeless.
Wrong tokens therefore never delay the right one, as a rate limit would.

``api.requests.WEB_REQUESTS`` lists the requests that the web UI may make.
"""

from __future__ import annotations

import hmac
import json
import os
from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure
from twisted.web.websocket import WebSocketTransport
from wsproto.utilities import ProtocolError

from gossipchat.api.connection import MAX_REQUEST_BYTES, ApiConnection
from gossipchat.api.pacing import PacedInput, Pacer
from gossipchat.api.protocol import JsonObject
from gossipchat.api.requests import OWNER_WEB_REQUESTS, WEB_REQUESTS
from gossipchat.api.streams import MessageTotals
from gossipchat.frontends.admission import Slot
from gossipchat.node.api import ChatNode

MAX_ANONYMOUS_BYTES = 4096
"""Maximum number of bytes that a browser can send before it has signed in."""

MAX_INCOMPLETE_BYTES = 2 * MAX_REQUEST_BYTES
"""Maximum number of bytes that a browser can send without completing a message. Twisted
buffers a message of any size."""

SIGN_IN_REQUIRED = (
    "Sign-in required. Run `gossipchat web --link` on the node's host, and open the"
    " link that it prints."
)
INVALID_LINK = (
    "This link is no longer valid. Links expire when the node restarts. Run"
    " `gossipchat web --link` to get a new one."
)
TOO_MANY_TABS = "Too many open tabs. Close one and reload this page."


class WebSocketContext:
    """
    The state that the WebSockets of all browser tabs share.

    Args:
        node: The local node.
        clock: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
    """

    def __init__(
        self, node: ChatNode, clock: IReactorTime, wall_ms: Callable[[], int]
    ) -> None:
        self.node = node
        self.wall_ms = wall_ms
        self.totals = MessageTotals("web_streams")
        node.memory_sources.append(self.totals.usage)
        self.pacer = Pacer(clock)
        self.anonymous_pacer = Pacer(clock)


class ApiSocket:
    """
    The WebSocket of one browser tab.

    The socket is a Twisted ``WebSocketProtocol``. Once the user is authenticated, it is
    also the transport of the ``ApiConnection`` that handles their requests.

    Args:
        context: The state that is shared with the other sockets.
        transport: The underlying TCP or TLS transport.
        slot: The connection's slot, which also enforces the deadline for signing in.
        parse: Twisted's WebSocket parser, which calls back into this object.
    """

    def __init__(
        self,
        context: WebSocketContext,
        transport: Any,
        slot: Slot,
        parse: Callable[[bytes], None],
    ) -> None:
        self._context = context
        self._tcp = transport
        self._slot = slot
        self._parse = parse
        self._input = PacedInput(transport, context.anonymous_pacer, self._parse_frames)
        self._api: ApiConnection | None = None
        self._received_bytes = 0
        self._incomplete_bytes = 0
        self.disconnecting = False
        """Whether the socket is closing, so that nothing more can be sent."""

    def receive_frames(self, data: bytes) -> None:
        """Handle bytes from the browser."""
        self._input.feed(data)

    def _parse_frames(self, data: bytes) -> None:
        """Pass input to Twisted, or abort the connection if it is large or invalid."""
        if self.disconnecting:
            return
        self._received_bytes += len(data)
        self._incomplete_bytes += len(data)
        exceeds_anonymous_limit = (
            self._api is None and self._received_bytes > MAX_ANONYMOUS_BYTES
        )
        if exceeds_anonymous_limit or self._incomplete_bytes > MAX_INCOMPLETE_BYTES:
            self.abortConnection()
            return
        try:
            self._parse(data)
        except ProtocolError:
            self.abortConnection()
        # Twisted answers a Close frame itself, and does not report it until the TCP
        # connection has ended. Sending a message in between would raise an exception.
        if self._tcp.disconnecting:
            self.disconnecting = True
            self._slot.abort_soon()

    # --- Twisted's WebSocketServerFactory and WebSocketProtocol -----------------------

    def buildProtocol(self, request: Any) -> ApiSocket:
        """Return this object, since it serves exactly one WebSocket."""
        return self

    def negotiationStarted(self, transport: WebSocketTransport) -> None:
        """Store the transport for sending messages."""
        self._socket = transport

    def negotiationFinished(self) -> None:
        """Start serving the node's owner, or ask anyone else for the token."""
        if self._slot.source.uid in (0, os.getuid()):
            self._start_api(OWNER_WEB_REQUESTS)
        else:
            self._send_json({"key": "wanted", "text": SIGN_IN_REQUIRED})

    def textMessageReceived(self, message: str) -> None:
        """Handle a token or an API request. Requests are ignored until sign-in."""
        self._incomplete_bytes = 0
        if self.disconnecting:
            return
        token = _parse_token(message)
        if self._api is None:
            if token is not None:
                self._sign_in(token)
        # A tab that was opened with a link sends its token even if it does not need to.
        elif token is None:
            line = message.replace("\n", " ").encode()
            self._api.dataReceived(line + b"\n")  # type: ignore[no-untyped-call]

    def bytesMessageReceived(self, data: bytes | bytearray) -> None:
        """Abort the connection, because the web UI never sends binary messages."""
        self.abortConnection()

    def pongReceived(self, payload: bytes) -> None:
        """Ignore the pong, because the node never sends pings."""

    def connectionLost(self, reason: Failure) -> None:
        """Release the socket's buffered input and its API connection."""
        self.disconnecting = True
        self._input.discard()
        if self._api is not None:
            self._api.connectionLost(reason)

    # --- The transport of the ApiConnection -------------------------------------------

    def write(self, line: bytes) -> None:
        """Send one line of JSON as a text message."""
        if not self.disconnecting:
            self._socket.sendTextMessage(line.decode("ascii").rstrip("\n"))

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        """Register a producer in place of the HTTP channel, for backpressure."""
        self._tcp.unregisterProducer()
        self._tcp.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        """Unregister the current producer."""
        self._tcp.unregisterProducer()

    def pauseProducing(self) -> None:
        """Stop reading from the browser."""
        self._input.pause()

    def resumeProducing(self) -> None:
        """Resume reading from the browser."""
        self._input.resume()

    def loseConnection(self) -> None:
        """Close the connection after flushing the buffered output."""
        if not self.disconnecting:
            self.disconnecting = True
            self._tcp.unregisterProducer()
            self._socket.loseConnection()
            self._slot.abort_soon()

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.disconnecting = True
        self._tcp.abortConnection()

    # --- Authentication ---------------------------------------------------------------

    def _sign_in(self, token: str) -> None:
        expected = self._context.node.web_token.encode()
        if hmac.compare_digest(token.encode(errors="replace"), expected):
            self._start_api(WEB_REQUESTS)
        else:
            self._refuse(INVALID_LINK)

    def _start_api(self, allowed_requests: frozenset[str]) -> None:
        if not self._slot.authenticate():
            self._refuse(TOO_MANY_TABS)
            return
        context = self._context
        self._input.pacer = context.pacer
        self._api = ApiConnection(
            context.node,
            context.wall_ms,
            context.pacer,
            context.totals,
            allowed_requests,
        )
        self._api.makeConnection(self)  # type: ignore[no-untyped-call]

    def _refuse(self, reason: str) -> None:
        self._send_json({"id": None, "error": {"kind": "refused", "text": reason}})
        self.loseConnection()

    def _send_json(self, message: JsonObject) -> None:
        self.write(json.dumps(message).encode("ascii"))


def _parse_token(message: str) -> str | None:
    """
    Extract the token from a ``{"key": ...}`` sign-in message.

    Return an empty string if the message is malformed, or None if it is not a sign-in
    message.
    """
    if not message.startswith('{"key"'):
        return None
    try:
        token = json.loads(message)["key"]
    except (ValueError, KeyError, RecursionError):
        return ""
    return token if isinstance(token, str) else ""
