"""
Carry the client API (docs/reference/api.md) over the web UI's WebSocket.

Each text message is one request, response or event.

The kernel is asked which OS user opened the connection. The node's own user and root
need no credentials. Everyone else, including anyone on another host, must first send
``{"key": TOKEN}`` with the token from ``gossipchat web --link``. A cookie would not be
safe, because browsers send a host's cookies to all of its ports.

``api.requests.WEB_REQUESTS`` lists the requests that the web UI may make.
"""

from __future__ import annotations

import hmac
import json
import os
from collections import deque
from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure
from twisted.web.websocket import WebSocketTransport
from wsproto.utilities import ProtocolError

from gossipchat.api.connection import MAX_REQUEST_BYTES, ApiConnection
from gossipchat.api.protocol import JsonObject
from gossipchat.api.requests import OWNER_WEB_REQUESTS, WEB_REQUESTS
from gossipchat.node.api import ChatNode, connection_uid

TOKEN_TIMEOUT = 15
"""Seconds within which a browser that needs a token must send it."""

MAX_INCOMPLETE_BYTES = 2 * MAX_REQUEST_BYTES
"""Maximum number of bytes that a browser can send without completing a message. Twisted
buffers a message of any size."""

MAX_WRONG_TOKENS = 20
"""Number of different wrong tokens within ``WRONG_TOKEN_WINDOW`` at which every token,
even the correct one, is rejected."""

WRONG_TOKEN_WINDOW = 60.0
"""Seconds for which a wrong token counts toward the limit."""

MAX_REMEMBERED_CHARACTERS = 64
"""Length to which a wrong token is truncated before it is remembered."""

SIGN_IN_REQUIRED = (
    "Sign-in required. Run `gossipchat web --link` on the node's host, and open the"
    " link that it prints."
)
INVALID_LINK = (
    "This link is no longer valid. Links expire when the node restarts. Run"
    " `gossipchat web --link` to get a new one."
)
TOO_MANY_ATTEMPTS = "Too many failed sign-in attempts. Wait a minute and try again."


class TokenChecker:
    """Check sign-in tokens, and rate-limit failed attempts."""

    def __init__(self, token: str, clock: IReactorTime) -> None:
        self._token = token.encode()
        self._clock = clock
        self._wrong: deque[tuple[str, float]] = deque(maxlen=MAX_WRONG_TOKENS)
        """The most recent wrong tokens, with their times. Each token counts only once,
        because a forgotten tab with an expired link keeps retrying the same one."""

    def check(self, token: str) -> str | None:
        """Return None if the token is accepted, and otherwise an error message."""
        now = self._clock.seconds()
        recent = [
            wrong
            for wrong, tried_at in self._wrong
            if now - tried_at < WRONG_TOKEN_WINDOW
        ]
        if len(recent) == MAX_WRONG_TOKENS:
            return TOO_MANY_ATTEMPTS
        if hmac.compare_digest(token.encode(errors="replace"), self._token):
            return None
        truncated = token[:MAX_REMEMBERED_CHARACTERS]
        if truncated not in recent:
            self._wrong.append((truncated, now))
        return INVALID_LINK


class ApiSocketFactory:
    """
    Create an ``ApiSocket`` for each WebSocket, and hold the state that they share.

    Args:
        node: The local node.
        clock: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
    """

    def __init__(
        self, node: ChatNode, clock: IReactorTime, wall_ms: Callable[[], int]
    ) -> None:
        self.node = node
        self.clock = clock
        self.wall_ms = wall_ms
        self.tokens = TokenChecker(node.web_token, clock)
        self.by_transport: dict[object, ApiSocket] = {}
        """The open sockets, by their underlying TCP or TLS transport."""

    def buildProtocol(self, request: Any) -> ApiSocket:
        """Create the socket for an accepted upgrade request."""
        return ApiSocket(self, request.transport)


class ApiSocket:
    """
    The WebSocket of one browser tab.

    The socket is a Twisted ``WebSocketProtocol``. Once the user is authenticated, it is
    also the transport of the ``ApiConnection`` that handles their requests.

    Args:
        factory: The factory that created the socket.
        transport: The underlying TCP or TLS transport.
    """

    def __init__(self, factory: ApiSocketFactory, transport: Any) -> None:
        self._factory = factory
        self._tcp = transport
        self._api: ApiConnection | None = None
        self._token_timeout: IDelayedCall | None = None
        self._incomplete_bytes = 0
        self.disconnecting = False
        """Whether the socket is closing, so that nothing more can be sent."""

    def receive_frames(self, data: bytes, parse: Callable[[bytes], None]) -> None:
        """
        Pass input to Twisted, and abort the connection if it is too large or invalid.

        Args:
            data: Bytes from the browser.
            parse: Twisted's WebSocket parser, which calls back into this object.
        """
        self._incomplete_bytes += len(data)
        if self._incomplete_bytes > MAX_INCOMPLETE_BYTES:
            self.abortConnection()
            return
        try:
            parse(data)
        except ProtocolError:
            self.abortConnection()
        # Twisted answers a Close frame itself, and does not report it until the TCP
        # connection has ended. Sending a message in between would raise an exception.
        if self._tcp.disconnecting:
            self.disconnecting = True

    # --- Twisted's WebSocketProtocol --------------------------------------------------

    def negotiationStarted(self, transport: WebSocketTransport) -> None:
        """Store the transport for sending messages."""
        self._socket = transport

    def negotiationFinished(self) -> None:
        """Start serving the node's owner, or ask anyone else for the token."""
        self._factory.by_transport[self._tcp] = self
        if self._is_owner():
            self._start_api(OWNER_WEB_REQUESTS)
            return
        self._send_json({"key": "wanted", "text": SIGN_IN_REQUIRED})
        clock = self._factory.clock
        self._token_timeout = clock.callLater(TOKEN_TIMEOUT, self.loseConnection)

    def textMessageReceived(self, message: str) -> None:
        """Handle a token or an API request. Requests are ignored until sign-in."""
        self._incomplete_bytes = 0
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
        """Release the socket's timer and its API connection."""
        self.disconnecting = True
        self._factory.by_transport.pop(self._tcp, None)
        self._cancel_token_timeout()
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
        self._tcp.pauseProducing()

    def resumeProducing(self) -> None:
        """Resume reading from the browser."""
        self._tcp.resumeProducing()

    def loseConnection(self) -> None:
        """Close the connection after flushing the buffered output."""
        if not self.disconnecting:
            self.disconnecting = True
            self._tcp.unregisterProducer()
            self._socket.loseConnection()

    def abortConnection(self) -> None:
        """Close the connection immediately."""
        self.disconnecting = True
        self._tcp.abortConnection()

    # --- Authentication ---------------------------------------------------------------

    def _is_owner(self) -> bool:
        peer = self._tcp.getPeer()
        host = self._tcp.getHost()
        uid = connection_uid((peer.host, peer.port), (host.host, host.port))
        return uid in (0, os.getuid())

    def _sign_in(self, token: str) -> None:
        error = self._factory.tokens.check(token)
        if error is None:
            self._start_api(WEB_REQUESTS)
        else:
            self._send_json({"id": None, "error": {"kind": "refused", "text": error}})
            self.loseConnection()

    def _start_api(self, allowed_requests: frozenset[str]) -> None:
        self._cancel_token_timeout()
        factory = self._factory
        self._api = ApiConnection(
            factory.node, factory.wall_ms, factory.clock, allowed_requests
        )
        self._api.makeConnection(self)  # type: ignore[no-untyped-call]

    def _cancel_token_timeout(self) -> None:
        if self._token_timeout is not None and self._token_timeout.active():
            self._token_timeout.cancel()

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
