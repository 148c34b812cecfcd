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
from typing import Any

from twisted.internet.interfaces import IAddress, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel, Request
from twisted.web.http_headers import Headers
from twisted.web.websocket import WebSocketResource

from gossipchat.frontends.admission import ConnectionSlots, FrontendFactory, SlotLimits

MAX_HTTP_REQUEST_BYTES = 16 * 1024
"""Maximum size of a request, including its headers and body. Browsers send the cookies
of every other program on localhost, which can take several kilobytes."""

MAX_POST_BYTES = 128 * 1024
"""Maximum size of a request to a webhook. JSON can be several times as large as the
longest message."""

INVALID_HOST = "Invalid Host header. Use localhost, 127.0.0.1 or [::1]."

_LOCAL_HOST = re.compile(r"(localhost|127(\.\d{1,3}){3}|\[::1\])(:\d+)?")
_WEBSOCKET_KEY = re.compile(rb"[A-Za-z0-9+/=]+")
_PUT = b"PUT "
_POST = b"POST"

_TOO_LARGE_TEXT = b"The request is too large (at most %d bytes).\n" % MAX_POST_BYTES
_TOO_LARGE = (
    b"HTTP/1.1 413 Content Too Large\r\nContent-Type: text/plain\r\n"
    b"Content-Length: %d\r\nConnection: close\r\n\r\n%b"
) % (len(_TOO_LARGE_TEXT), _TOO_LARGE_TEXT)

RequestHandler = Callable[[Any], None]


class SingleRequestChannel(HTTPChannel):
    """
    An HTTP connection that serves one request of limited size.

    Args:
        handle: Called with the complete request. It must respond or upgrade.
    """

    transport: Any
    requestFactory: Any

    def __init__(self, handle: RequestHandler) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.requestFactory = partial(_InMemoryRequest, handle)
        self._max_bytes = MAX_HTTP_REQUEST_BYTES
        self._received_bytes = 0
        self._was_reset = False

    def connectionMade(self) -> None:
        """Set up the connection, or abort it if the client has already reset it."""
        try:
            super().connectionMade()  # type: ignore[no-untyped-call]
        except OSError:
            # HTTPChannel first sets TCP_NODELAY, which fails on macOS after a reset.
            self._was_reset = True
            self.transport.abortConnection()

    def dataReceived(self, data: bytes) -> None:
        """Parse the data, or abort the connection if the request is too large."""
        # After an upgrade to WebSocket, Twisted no longer calls this method.
        if self._was_reset:
            return
        self._received_bytes += len(data)
        if self._received_bytes > self._max_bytes:
            self.transport.abortConnection()
            return
        try:
            super().dataReceived(data)  # type: ignore[no-untyped-call]
        except ValueError:
            # HTTPChannel raises this for a Content-Length of thousands of digits.
            self.transport.abortConnection()

    def checkPersistence(self, request: Request, version: bytes) -> bool:
        """Close the connection after the response, and tell the client so."""
        request.responseHeaders.setRawHeaders(b"connection", [b"close"])
        return False


class StreamingPutChannel(SingleRequestChannel):
    """
    An HTTP channel that dispatches a PUT request as soon as its headers arrive.

    The handler can then refuse the request without reading its body. A POST request
    may be larger than other requests, and its sender is told if it is too large.

    Attributes:
        consume_body: Receives the body of a PUT request, of any size. If the handler
            does not set this, the body is discarded.
    """

    def __init__(self, handle: RequestHandler) -> None:
        super().__init__(handle)
        self.consume_body: Callable[[bytes], None] = lambda _: None
        self._first_bytes = b""
        self._is_in_body = False
        self._is_dispatched = False

    def dataReceived(self, data: bytes) -> None:
        """
        Parse received HTTP data, and stream the body of a PUT to ``consume_body``.

        That body is exempt from the size limit on requests.
        """
        self._first_bytes = (self._first_bytes + data[: len(_PUT)])[: len(_PUT)]
        if self._first_bytes == _POST:
            self._receive_post(data)
            return
        if self._first_bytes != _PUT:
            super().dataReceived(data)
            return
        while data and not self._is_in_body and not self.transport.disconnecting:
            if self._received_bytes > MAX_HTTP_REQUEST_BYTES:
                return
            line, newline, data = data.partition(b"\n")
            super().dataReceived(line + newline)
        if data and self._is_in_body:
            self.consume_body(data)

    def allHeadersReceived(self) -> None:
        """Make Twisted treat a PUT request as complete, as if it had no body."""
        super().allHeadersReceived()  # type: ignore[no-untyped-call]
        if self._first_bytes == _PUT:
            self._is_in_body = True
            self.length = 0

    def allContentReceived(self) -> None:
        """Pass a complete request to the handler."""
        self._is_dispatched = True
        super().allContentReceived()  # type: ignore[no-untyped-call]

    def _receive_post(self, data: bytes) -> None:
        self._max_bytes = MAX_POST_BYTES
        if self._is_dispatched or self._received_bytes + len(data) <= MAX_POST_BYTES:
            super().dataReceived(data)
            return
        # The rest is discarded until the client or the connection's deadline closes it.
        # Closing with unread input would reset the connection, and lose the response.
        if self._received_bytes <= MAX_POST_BYTES:
            self.transport.write(_TOO_LARGE)
        self._received_bytes += len(data)


class AnonymousHttpFactory(FrontendFactory):
    """
    Serve HTTP on a port whose connections never authenticate.

    Args:
        name: The name for Twisted's log line "... starting on PORT".
        handle: Called with each complete request.
        limits: The number of connections, and the lifetime of each.
        clock: The reactor.
    """

    def __init__(
        self, name: str, handle: RequestHandler, limits: SlotLimits, clock: IReactorTime
    ) -> None:
        self._name = name
        self._handle = handle
        self.slots = ConnectionSlots(limits, clock)

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Create the protocol for one connection."""
        return _AnonymousChannel(self._handle, self.slots)

    def logPrefix(self) -> str:
        """Return the name for Twisted's log line "... starting on PORT"."""
        return self._name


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


def accept_websocket(request: Any, factory: Any) -> None:
    """
    Upgrade a request that has passed ``is_websocket_handshake``.

    Args:
        request: The request.
        factory: A Twisted ``WebSocketServerFactory``.
    """
    # WebSocketResource parses the request again with stricter rules, and logs an error
    # if that fails. Give it only what has been validated, so that anonymous clients
    # cannot fill the log.
    request.path = b"/"
    request.requestHeaders = Headers(
        {
            b"host": [b"localhost"],
            b"connection": [b"Upgrade"],
            b"upgrade": [b"websocket"],
            b"sec-websocket-version": [b"13"],
            b"sec-websocket-key": [request.getHeader(b"sec-websocket-key")],
        }
    )
    WebSocketResource(factory).render_GET(request)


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


class _InMemoryRequest(Request):
    """An HTTP request that is passed to a callback instead of a resource."""

    def __init__(
        self, handle: RequestHandler, channel: HTTPChannel, queued: object
    ) -> None:
        super().__init__(channel, queued, parsePOSTFormSubmission=False)
        self._handle = handle

    def gotLength(self, length: int | None) -> None:
        """Buffer the body in memory, instead of opening a temporary file for it."""
        self.content = BytesIO()

    def process(self) -> None:
        self._handle(self)
