"""
Serve HTTP to clients that have not authenticated, on top of ``twisted.web``.

Twisted's defaults suit trusted clients. It stores a body of any size, answers any
number of pipelined requests in one reactor turn, and logs what it cannot parse. The web
UI and the metrics use this module instead.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from io import BytesIO
from math import inf
from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel, Request
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection

from gossipchat.server.preauth_limits import (
    MAX_ANONYMOUS_BYTES,
    ConnectionSlots,
    FrontendFactory,
    SlotLimits,
)

MAX_HEAD_BYTES = MAX_ANONYMOUS_BYTES
"""Maximum size of a request without its body."""

INVALID_HOST = "Invalid Host header. Use localhost, 127.0.0.1 or [::1]."

_LOCAL_HOST = re.compile(r"(localhost|127(\.\d{1,3}){3}|\[::1\])(:\d+)?")
_WEBSOCKET_KEY = re.compile(rb"[A-Za-z0-9+/=]+")
_END_OF_HEAD = b"\r\n\r\n"

# Twisted takes many milliseconds for a long query or for thousands of folded lines, and
# keeps up to 10,000 header names of any length in a global cache.
_REQUEST_LINE = re.compile(rb".{0,2048}")
_HEADER_LINE = re.compile(rb"[^\s:]{1,64}:.*|")
_UNKNOWN_TRANSFER_CODING = re.compile(rb"(?i)transfer-encoding:.{1,99}, ?chunked *")

RequestHandler = Callable[[Any], None]


class SingleRequestChannel(HTTPChannel):
    """
    An HTTP connection that serves one request, as soon as its headers have arrived.

    Twisted never sees the body, so refusing a request costs the same whatever follows.

    Args:
        handle: Called with the request. It must respond or upgrade.

    Attributes:
        consume_body: Receives the raw bytes after the headers. They are discarded
            unless the handler sets this before it returns.
    """

    transport: Any
    requestFactory: Any
    maxHeaders = 100

    def __init__(self, handle: RequestHandler) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.requestFactory = partial(_BodilessRequest, self._handle_request)
        self._handle = handle
        self._is_handled = False
        self.consume_body: Callable[[bytes], None] = lambda _: None
        self._head = bytearray()
        self._unread_post_bytes: float = 0
        self._is_finished = False
        self._is_aborted = False

    @property
    def unhandled_head(self) -> bytes:
        """The start of the request, unless it has been passed to the handler."""
        return b"" if self._is_handled else bytes(self._head)

    def connectionMade(self) -> None:
        """Set up the connection, or abort it if the client has already reset it."""
        try:
            super().connectionMade()  # type: ignore[no-untyped-call]
        except OSError:
            # HTTPChannel first sets TCP_NODELAY, which fails on macOS after a reset.
            self._abort()

    def dataReceived(self, data: bytes) -> None:
        """Pass the request's head to Twisted, and the rest to ``consume_body``."""
        if self._is_aborted or self.transport.disconnecting:
            return
        if not self._head.endswith(_END_OF_HEAD):
            data = self._receive_head(data)
        if not data or self._is_aborted:
            return
        self._unread_post_bytes -= len(data)
        if self._is_finished:
            self.loseConnection()
        else:
            self.consume_body(data)

    def lineReceived(self, line: bytes) -> None:
        """Parse a line of the request's head, unless that would be expensive."""
        pattern = _HEADER_LINE if self.requests else _REQUEST_LINE
        if not pattern.fullmatch(line):
            self._reject(b"400 Bad Request")
        elif _UNKNOWN_TRANSFER_CODING.fullmatch(line):
            self._reject(b"501 Not Implemented")  # RFC 9112, section 6.1
        else:
            super().lineReceived(line)  # type: ignore[no-untyped-call]

    def allHeadersReceived(self) -> None:
        """Make Twisted treat the request as complete, as if it had no body."""
        super().allHeadersReceived()  # type: ignore[no-untyped-call]
        if self._head.startswith(b"POST "):
            self._unread_post_bytes = inf if self.length is None else self.length
        self.length = 0

    def loseConnection(self) -> None:
        """Close the connection, but not while the body of a POST is arriving."""
        # Closing with unread input resets the connection, and a webhook's sender would
        # not learn why it was refused. If the body's length is unknown, the client or
        # the connection's deadline closes it.
        self._is_finished = True
        if self._unread_post_bytes <= 0 and not self.transport.disconnecting:
            super().loseConnection()  # type: ignore[no-untyped-call]

    def checkPersistence(self, request: Request, version: bytes) -> bool:
        """Close the connection after the response, and tell the client so."""
        request.responseHeaders.setRawHeaders(b"connection", [b"close"])
        return False

    def _handle_request(self, request: Any) -> None:
        self._is_handled = True
        self._handle(request)

    def _receive_head(self, data: bytes) -> bytes:
        """Parse the part of the data that precedes the body, and return the rest."""
        # The empty line may have started in the previous read.
        overlap = self._head[-len(_END_OF_HEAD) :]
        before, end, body = (bytes(overlap) + data).partition(_END_OF_HEAD)
        part = (before + end)[len(overlap) :]
        self._head += part[: MAX_HEAD_BYTES + 1]
        if len(self._head) > MAX_HEAD_BYTES:
            self._abort()
            return b""
        if not end:
            return b""  # Twisted would scan all of its buffer again for each fragment.
        try:
            super().dataReceived(bytes(self._head))  # type: ignore[no-untyped-call]
        except ValueError:
            # HTTPChannel raises this for a Content-Length of thousands of digits.
            self._abort()
        return body

    def _reject(self, status: bytes) -> None:
        self.transport.write(b"HTTP/1.1 %b\r\n\r\n" % status)
        self.loseConnection()

    def _abort(self) -> None:
        self._is_aborted = True
        self.transport.abortConnection()


class AnonymousHttpFactory(FrontendFactory):
    """
    Serve HTTP on a port whose connections never authenticate.

    Args:
        name: The name for Twisted's log line "... starting on PORT".
        handle: Called with each request.
        limits: The number of connections, and the lifetime of each.
        clock: The reactor.
    """

    def __init__(
        self, name: str, handle: RequestHandler, limits: SlotLimits, clock: IReactorTime
    ) -> None:
        super().__init__(name, lambda: _AnonymousChannel(handle, self.slots))
        self.slots = ConnectionSlots(limits, clock)


def is_local_host(host: str) -> bool:
    """
    Return whether a ``Host`` header names this machine without relying on DNS.

    A website can point its own domain at 127.0.0.1 (DNS rebinding), but its requests
    then still carry that domain. Any port is accepted, to allow for SSH tunnels.
    """
    return _LOCAL_HOST.fullmatch(host) is not None


def host_headers(request: Any) -> list[str]:
    """Return the values of a request's ``Host`` header, which need not be UTF-8."""
    values = request.requestHeaders.getRawHeaders(b"host", [])
    return [value.decode("latin-1") for value in values]


def is_websocket_handshake(request: Any) -> bool:
    """Return whether a request asks for a WebSocket (RFC 6455, section 4.2.1)."""
    upgrade = request.getHeader(b"upgrade") or b""
    key = request.getHeader(b"sec-websocket-key") or b""
    return (
        request.method == b"GET"
        and b"websocket" in upgrade.lower()
        and request.getHeader(b"sec-websocket-version") == b"13"
        and _WEBSOCKET_KEY.fullmatch(key) is not None
    )


def accept_websocket(request: Any) -> WSConnection:
    """
    Accept a request that has passed ``is_websocket_handshake``.

    The caller must pass all further input to the returned codec, instead of to the HTTP
    channel. Twisted's own WebSockets copy a whole message for each of its fragments.
    """
    codec = WSConnection(ConnectionType.SERVER)
    # wsproto parses the request again with stricter rules, so it gets only what has
    # been validated.
    headers = [
        (b"host", b"localhost"),
        (b"connection", b"Upgrade"),
        (b"upgrade", b"websocket"),
        (b"sec-websocket-version", b"13"),
        (b"sec-websocket-key", request.getHeader(b"sec-websocket-key")),
    ]
    codec.handshake.initiate_upgrade_connection(headers, "/")
    list(codec.events())  # This is the request itself.
    request.channel.transport.write(codec.send(AcceptConnection()))
    return codec


def send_response(request: Any, content_type: bytes, body: bytes) -> None:
    """Send a complete response, with the status and headers that have been set."""
    request.setHeader(b"content-type", content_type)
    request.setHeader(b"content-length", b"%d" % len(body))
    request.write(body)
    request.finish()


def send_text(request: Any, status: int, message: str) -> None:
    """Send a response that consists of one line of plain text."""
    request.setResponseCode(status)
    send_response(request, b"text/plain; charset=utf-8", f"{message}\n".encode())


class _AnonymousChannel(SingleRequestChannel):
    def __init__(self, handle: RequestHandler, slots: ConnectionSlots) -> None:
        super().__init__(handle)
        self._slots = slots

    def connectionMade(self) -> None:
        super().connectionMade()
        self._slot = self._slots.admit(self.transport)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._slot.release()
        super().connectionLost(reason)  # type: ignore[no-untyped-call]


class _BodilessRequest(Request):
    """An HTTP request that is passed to a callback instead of a resource."""

    def __init__(
        self, handle: RequestHandler, channel: HTTPChannel, queued: object
    ) -> None:
        super().__init__(channel, queued, parsePOSTFormSubmission=False)
        self._handle = handle

    def gotLength(self, length: int | None) -> None:
        """Keep Twisted from opening a temporary file for the body."""
        self.content = BytesIO()

    def parseCookies(self) -> None:
        """Ignore the cookies, which are slow to parse and belong to other programs."""

    def process(self) -> None:
        self._handle(self)
