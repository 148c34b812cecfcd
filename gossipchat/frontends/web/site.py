"""
Serve the web UI's static files, and accept its WebSocket at ``/socket``.

Any website that the user visits can send requests to this port, and so can other users
of the same host. The site defends against both:

- A request from this host must have a local name in ``Host``. An attacker's domain
  could otherwise be pointed at 127.0.0.1 (DNS rebinding).
- The WebSocket requires an ``Origin`` that matches the web UI itself.
- The WebSocket authenticates its user (see ``websocket``).
- The static files contain no secrets, and fetching them has no side effects.
"""

from __future__ import annotations

import gzip
import hashlib
import re
from collections.abc import Callable
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Any

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.http import CACHED, HTTPChannel, HTTPFactory, Request
from twisted.web.server import NOT_DONE_YET
from twisted.web.websocket import WebSocketResource

from gossipchat.frontends.web.websocket import ApiSocket, ApiSocketFactory
from gossipchat.node.api import ChatNode, is_loopback

STATIC_DIR = Path(__file__).with_name("static")

CONTENT_TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}
"""The content type for each file extension. Other files are not served."""

CONTENT_SECURITY_POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "form-action 'none'",
        "base-uri 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
)

COMMON_HEADERS = {
    b"content-security-policy": CONTENT_SECURITY_POLICY.encode(),
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"no-referrer",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
    # Browsers revalidate each file with its ETag, so they see an upgrade immediately.
    b"cache-control": b"no-cache",
}
"""The headers that are sent with every response."""

LOCAL_HOST = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:\d+)?")
"""The local values of ``Host``. Any port is accepted, to allow for SSH tunnels."""

IDLE_TIMEOUT = 15
"""Seconds after which an idle HTTP connection is closed."""

MAX_SOCKETS = 32
"""Maximum number of open WebSockets, which is one per browser tab."""

INVALID_HOST = "Invalid Host header. Use localhost, 127.0.0.1 or [::1]."
INVALID_ORIGIN = "Cross-origin WebSocket connections are not allowed."
METHOD_NOT_ALLOWED = "Only GET and HEAD requests are supported."
NOT_FOUND = "Not found."
NOT_A_WEBSOCKET = "This endpoint accepts only WebSocket connections."
TOO_MANY_SOCKETS = f"Too many open tabs (the limit is {MAX_SOCKETS}). Close one first."


class WebSite:
    """
    Handle the HTTP requests of the web UI.

    Args:
        node: The local node.
        reactor: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        static_dir: The directory with the files to serve. They are read only once.
    """

    def __init__(
        self,
        node: ChatNode,
        reactor: Any,
        wall_ms: Callable[[], int],
        static_dir: Path = STATIC_DIR,
    ) -> None:
        # This factory is never started, so it never opens an access log.
        self._http = _ChannelFactory(timeout=IDLE_TIMEOUT, reactor=reactor)
        self._sockets = ApiSocketFactory(node, reactor, wall_ms)
        self._files = {
            f"/{path.name}".encode(): _StaticFile(path)
            for path in sorted(static_dir.glob("*"))
            if path.suffix in CONTENT_TYPES
        }
        if b"/index.html" in self._files:
            self._files[b"/"] = self._files[b"/index.html"]

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Create the protocol for one connection from a browser."""
        channel: Any = self._http.buildProtocol(addr)
        connection = _HttpConnection(channel)
        channel.requestFactory = partial(_WebRequest, partial(self._handle, connection))
        return connection

    def _handle(self, connection: _HttpConnection, request: Any) -> None:
        for name, value in COMMON_HEADERS.items():
            request.setHeader(name, value)
        if not _has_valid_host(request):
            _send_error(request, 403, INVALID_HOST)
        elif request.method not in (b"GET", b"HEAD"):
            request.setHeader(b"allow", b"GET, HEAD")
            _send_error(request, 405, METHOD_NOT_ALLOWED)
        elif request.path == b"/socket":
            self._upgrade(connection, request)
        elif request.path in self._files:
            self._files[request.path].serve(request)
        else:
            _send_error(request, 404, NOT_FOUND)

    def _upgrade(self, connection: _HttpConnection, request: Any) -> None:
        headers = request.requestHeaders
        scheme = "https" if request.isSecure() else "http"
        own_origin = f"{scheme}://{request.getHeader('host')}"
        if headers.getRawHeaders("upgrade", [""])[0].lower() != "websocket":
            _send_error(request, 400, NOT_A_WEBSOCKET)
        elif headers.getRawHeaders("origin") != [own_origin]:
            _send_error(request, 403, INVALID_ORIGIN)
        elif len(self._sockets.by_transport) >= MAX_SOCKETS:
            _send_error(request, 503, TOO_MANY_SOCKETS)
        elif WebSocketResource(self._sockets).render_GET(request) == NOT_DONE_YET:
            connection.socket = self._sockets.by_transport[request.transport]
        else:
            _send_error(request, 400, NOT_A_WEBSOCKET)


class _StaticFile:
    """A file that is held in memory, both plain and compressed."""

    def __init__(self, path: Path) -> None:
        self._content_type = CONTENT_TYPES[path.suffix]
        self._body = path.read_bytes()
        self._gzipped = gzip.compress(self._body, mtime=0)
        self._etag = f'"{hashlib.sha256(self._body).hexdigest()[:16]}"'.encode()

    def serve(self, request: Any) -> None:
        if request.setETag(self._etag) is CACHED:
            request.finish()
        elif b"gzip" in (request.getHeader(b"accept-encoding") or b""):
            request.setHeader(b"content-encoding", b"gzip")
            _send(request, self._content_type, self._gzipped)
        else:
            _send(request, self._content_type, self._body)


class _HttpConnection(Protocol):
    """
    Wrap an HTTP channel, so that its input can still be limited after an upgrade.

    Twisted replaces the channel's ``dataReceived`` when it upgrades to a WebSocket, so
    a subclass of the channel would not see that input.
    """

    def __init__(self, channel: Any) -> None:
        self._channel = channel
        self.socket: ApiSocket | None = None

    def connectionMade(self) -> None:
        self._channel.makeConnection(self.transport)

    def dataReceived(self, data: bytes) -> None:
        if self.socket is None:
            self._channel.dataReceived(data)
        else:
            self.socket.receive_frames(data, parse=self._channel.dataReceived)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._channel.connectionLost(reason)


class _QuietChannel(HTTPChannel):
    transport: Any

    def timeoutConnection(self) -> None:
        """Close without logging, because browsers routinely leave connections idle."""
        self.transport.abortConnection()


class _ChannelFactory(HTTPFactory):
    protocol: Any = _QuietChannel


class _WebRequest(Request):
    """An HTTP request that is passed to a callback, and whose body is discarded."""

    def __init__(
        self, handle: Callable[[Request], None], channel: HTTPChannel, queued: object
    ) -> None:
        super().__init__(channel, queued)
        self._handle = handle

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()

    def handleContentChunk(self, data: bytes) -> None:
        pass

    def process(self) -> None:
        self._handle(self)


def _has_valid_host(request: Any) -> bool:
    """
    Return whether the ``Host`` header is acceptable, to prevent DNS rebinding.

    A request from loopback must use a local host name. A request from another machine
    may use any name, because remote clients always need the sign-in token.
    """
    hosts = request.requestHeaders.getRawHeaders("host") or []
    if len(hosts) != 1:
        return False
    is_local = is_loopback(request.transport.getPeer().host)
    return not is_local or LOCAL_HOST.fullmatch(hosts[0]) is not None


def _send_error(request: Any, status: int, message: str) -> None:
    request.setResponseCode(status)
    _send(request, b"text/plain; charset=utf-8", f"{message}\n".encode())


def _send(request: Any, content_type: bytes, body: bytes) -> None:
    request.setHeader(b"content-type", content_type)
    request.setHeader(b"content-length", b"%d" % len(body))
    request.write(body)
    request.finish()
