"""
Serve the web UI's static files, and accept its WebSocket at ``/socket``.

Any website that the user visits can send requests to this port, and so can other users
of the same host. The site defends against both:

- The WebSocket authenticates its user (see ``websocket``).
- A request from another device must use HTTPS.
- A plain request from this host must have a local name or the reverse proxy's name in
  ``Host``. An attacker's domain could otherwise point at 127.0.0.1 (DNS rebinding).
- The page is not served under the name ``localhost``, which has two addresses. Another
  user could listen on the second one, and read the session that the browser has stored.
- The WebSocket requires an ``Origin`` that matches the web UI itself.
- The static files contain no secrets, and fetching them has no side effects.
- Uploads, attachments and webhooks have unguessable URLs (see ``attachments``).
"""

from __future__ import annotations

import gzip
import hashlib
import posixpath
import re
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from msgspec import msgpack
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.http import CACHED

from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.server.http import (
    SingleRequestChannel,
    accept_websocket,
    host_headers,
    is_local_host,
    is_websocket_handshake,
    send_response,
    send_text,
)
from gossipchat.server.preauth_limits import Slot, uses_tls
from gossipchat.server.web.attachments import (
    FILE_PREFIX,
    UPLOAD_PREFIX,
    AttachmentRoutes,
)
from gossipchat.server.web.user_agent import describe_browser
from gossipchat.server.web.webhooks import WEBHOOK_PREFIX, WebhookRoutes
from gossipchat.server.web.websocket import ApiSocket, WebSocketContext

STATIC_DIR = Path(__file__).with_name("static")

CONTENT_TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
    ".png": b"image/png",
    ".webmanifest": b"application/manifest+json",
}
"""The content type for each file extension. Other files are not served."""

ROOT_FILES = ("index.html", "app.webmanifest", "service-worker.js")
"""The files whose URLs must stay the same after an upgrade."""

STATIC_MARKER = b"{static}/"
"""The text in those files that is replaced with the path of the other files."""

FILE_LIST_MARKER = b"/* static files */"
"""The text in the service worker that is replaced with the names of the other files."""

PRELOAD_MARKER = b"<!-- modulepreload -->"
"""The text in ``index.html`` that is replaced with a preload hint for each module
that the first screen needs."""

ENTRY_MODULE = "main.js"
"""The module that ``index.html`` loads."""

CONTENT_SECURITY_POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self' blob:",
        "connect-src 'self'",
        "manifest-src 'self'",
        "form-action 'none'",
        "base-uri 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        # The only policy allows nothing but the URL of the service worker.
        "trusted-types service-worker",
    )
)

COMMON_HEADERS = {
    b"content-security-policy": CONTENT_SECURITY_POLICY.encode(),
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"no-referrer",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
    # Browsers revalidate the page with its ETag, so they see an upgrade immediately.
    b"cache-control": b"no-cache",
}
"""The headers that are sent with every response."""

PROXY_HEADERS = (b"forwarded", b"x-forwarded-for", b"x-real-ip")
"""The headers in which a reverse proxy names its client."""

INVALID_HOST = (
    "Invalid Host header. Use localhost, 127.0.0.1 or [::1], or start the node with"
    " --web-url if it is behind a reverse proxy."
)
HTTPS_REQUIRED = "Other devices must use HTTPS."
ALERT_WITH_INVALID_HOST = (
    "the Host header is invalid; use 127.0.0.1 or HTTPS, or start the node with"
    " --web-url if it is behind a reverse proxy"
)
ALERT_WITHOUT_HTTPS = (
    "other hosts must use HTTPS; the secret URL has crossed the network unencrypted, so"
    " consider replacing the webhook"
)
ADDRESS_REQUIRED = "Use this computer's loopback address instead of localhost."
INVALID_ORIGIN = "Cross-origin WebSocket connections are not allowed."
METHOD_NOT_ALLOWED = "Only GET and HEAD requests are supported."
NOT_FOUND = "Not found."
NOT_A_WEBSOCKET = "This endpoint accepts only WebSocket connections."

_HOST = re.compile(r"[\w.:\[\]-]+", re.ASCII)

_CONTAINER_HOST = re.compile(r"[\w.-]+\.internal(:\d+)?", re.ASCII | re.IGNORECASE)
"""A container's name for its host, such as ``host.docker.internal``. No website can
register a name in this domain, and it is accepted only for webhooks."""

# Type imports in comments do not match, because they do not end with a semicolon.
_STATIC_IMPORT = re.compile(rb' from "(\.[^"]+)";')

_COMMENT_LINES = re.compile(rb"(?ms)^ *(?:/\*\*.*?\*/|// [^\n]*)")


class WebSite:
    """
    Handle the HTTP requests of the web UI.

    Args:
        node: The local node.
        reactor: The reactor.
        static_dir: The directory with the files to serve. They are read only once.
        public_url: The address of a reverse proxy in front of the web UI, if any.
    """

    def __init__(
        self,
        node: ChatNode,
        reactor: IReactorTime,
        static_dir: Path = STATIC_DIR,
        public_url: str | None = None,
    ) -> None:
        self._public_host = urlsplit(public_url).netloc if public_url else None
        self._context = WebSocketContext(node, reactor)
        self._files = load_static_files(static_dir)
        self._attachments = AttachmentRoutes(node, self._context.uploads, reactor)
        self._webhooks = WebhookRoutes(node, reactor)

    def create_protocol(self, slot: Slot) -> Protocol:
        """Create the protocol for one connection from a browser."""
        return _HttpConnection(self._handle, self._webhooks.handle_unreadable, slot)

    def stop(self) -> None:
        """Cancel the queued work of connections that have closed."""
        self._context.pacer.cancel()
        self._context.anonymous_pacer.cancel()
        self._webhooks.pacer.cancel()

    def _handle(self, connection: _HttpConnection, request: Any) -> None:
        for name, value in COMMON_HEADERS.items():
            request.setHeader(name, value)
        is_encrypted = uses_tls(connection.transport)
        is_local = is_loopback(connection.transport.getPeer().host)
        host = _host_of(request)
        is_alert = request.path.startswith(WEBHOOK_PREFIX)
        checks_host = is_local and not is_encrypted
        if host is None or (checks_host and not self._is_ours(host, is_alert=is_alert)):
            if is_alert:
                self._webhooks.refuse(request, connection.slot, ALERT_WITH_INVALID_HOST)
            else:
                send_text(request, 403, INVALID_HOST)
        elif is_local or is_encrypted:
            self._route(connection, request, host)
        elif is_alert:
            # Many programs take a redirect for success, and the alert would be lost.
            self._webhooks.refuse(request, connection.slot, ALERT_WITHOUT_HTTPS)
        else:
            request.setHeader(b"location", f"https://{host}/".encode())
            send_text(request, 307, HTTPS_REQUIRED)

    def _route(self, connection: _HttpConnection, request: Any, host: str) -> None:
        if request.path.startswith(WEBHOOK_PREFIX):
            self._webhooks.receive(request, connection.slot)
        elif request.method == b"PUT" and request.path.startswith(UPLOAD_PREFIX):
            self._attachments.receive(request, connection.slot)
        elif request.method not in (b"GET", b"HEAD"):
            request.setHeader(b"allow", b"GET, HEAD")
            send_text(request, 405, METHOD_NOT_ALLOWED)
        elif request.path == b"/socket":
            self._upgrade(connection, request)
        elif request.path.startswith(FILE_PREFIX):
            self._attachments.serve(request, connection.slot)
        elif request.path in self._files:
            self._serve_static(connection, request, host)
        else:
            send_text(request, 404, NOT_FOUND)

    def _serve_static(
        self, connection: _HttpConnection, request: Any, host: str
    ) -> None:
        name, colon, port = host.partition(":")
        if name == "localhost" and not uses_tls(connection.transport):
            is_ipv6 = connection.transport.getHost().host == "::1"
            address = "[::1]" if is_ipv6 else "127.0.0.1"
            request.setHeader(b"location", f"http://{address}{colon}{port}/".encode())
            send_text(request, 307, ADDRESS_REQUIRED)
        else:
            self._files[request.path].serve(request)

    def _is_ours(self, host: str, *, is_alert: bool) -> bool:
        if is_alert and _CONTAINER_HOST.fullmatch(host):
            return True
        return is_local_host(host) or host == self._public_host

    def _upgrade(self, connection: _HttpConnection, request: Any) -> None:
        scheme = b"https" if uses_tls(connection.transport) else b"http"
        own_origins = [b"%b://%b" % (scheme, request.getHeader(b"host"))]
        if self._public_host is not None:
            own_origins.append(f"https://{self._public_host}".encode())
        origins = request.requestHeaders.getRawHeaders(b"origin", [])
        if not is_websocket_handshake(request):
            send_text(request, 400, NOT_A_WEBSOCKET)
        elif len(origins) != 1 or origins[0] not in own_origins:
            send_text(request, 403, INVALID_ORIGIN)
        else:
            is_local = _is_from_this_computer(connection, request, origins[0])
            connection.upgrade(request, self._context, is_local=is_local)


class _StaticFile:
    """A file that is held in memory, both plain and compressed."""

    def __init__(self, name: str, body: bytes, *, is_immutable: bool) -> None:
        self._content_type = CONTENT_TYPES[Path(name).suffix]
        self._body = body
        self._etag = f'"{hashlib.sha256(self._body).hexdigest()[:16]}"'.encode()
        self._is_immutable = is_immutable

    @cached_property
    def _gzipped(self) -> bytes:
        # Compressing every file at startup would take tens of milliseconds.
        return gzip.compress(self._body, compresslevel=4, mtime=0)

    def serve(self, request: Any) -> None:
        if self._is_immutable:
            request.setHeader(b"cache-control", b"max-age=31536000, immutable")
            request.setHeader(b"vary", b"accept-encoding")
        if request.setETag(self._etag) is CACHED:
            request.finish()
        elif b"gzip" in (request.getHeader(b"accept-encoding") or b""):
            request.setHeader(b"content-encoding", b"gzip")
            send_response(request, self._content_type, self._gzipped)
        else:
            send_response(request, self._content_type, self._body)


def load_static_files(directory: Path) -> dict[bytes, _StaticFile]:
    """
    Read the files in a directory tree, and return them by the path in their URL.

    The web UI has dozens of modules, and revalidating them would take most of the time
    of a page load. All files except ``ROOT_FILES`` are therefore served under a hash of
    their contents, where browsers can cache them until an upgrade changes the hash.
    """
    bodies = {
        path.relative_to(directory).as_posix(): read_static_file(path)
        for path in sorted(directory.rglob("*"))
        if path.suffix in CONTENT_TYPES
    }
    prefix = f"static/{hashlib.sha256(msgpack.encode(bodies)).hexdigest()[:16]}/"
    root_files = {name: bodies.pop(name) for name in ROOT_FILES if name in bodies}
    files = {
        f"/{prefix}{name}".encode(): _StaticFile(name, body, is_immutable=True)
        for name, body in bodies.items()
    }
    replacements = {
        STATIC_MARKER: prefix,
        # Without these hints, a browser needs a round trip for each level of imports.
        PRELOAD_MARKER: "\n".join(
            f'<link rel="modulepreload" href="{prefix}{name}">'
            for name in startup_modules(bodies)
        ),
        FILE_LIST_MARKER: ", ".join(f'"{name}"' for name in bodies),
    }
    for name, template in root_files.items():
        body = template
        for marker, text in replacements.items():
            body = body.replace(marker, text.encode())
        files[f"/{name}".encode()] = _StaticFile(name, body, is_immutable=False)
    if b"/index.html" in files:
        files[b"/"] = files[b"/index.html"]
    return files


def read_static_file(path: Path) -> bytes:
    """Return a file as it is served, which for a script is without comment lines."""
    body = path.read_bytes()
    if path.suffix != ".js" or path.parent.name == "vendor":
        return body
    # The comments are a fifth of the download. The line numbers stay the same.
    return _COMMENT_LINES.sub(lambda comment: b"\n" * comment[0].count(b"\n"), body)


def startup_modules(bodies: Mapping[str, bytes]) -> list[str]:
    """
    Return the entry module and all modules that it imports statically.

    Args:
        bodies: The contents of the static files, by their relative POSIX paths.
    """
    modules = [ENTRY_MODULE] if ENTRY_MODULE in bodies else []
    for module in modules:  # The list grows until every import has been followed.
        for specifier in _STATIC_IMPORT.findall(bodies[module]):
            path = posixpath.join(posixpath.dirname(module), specifier.decode())
            imported = posixpath.normpath(path)
            if imported not in modules:
                modules.append(imported)
    return modules


class _HttpConnection(Protocol):
    """Pass input to an HTTP channel or, after an upgrade, to a WebSocket."""

    transport: Any

    def __init__(
        self,
        handle: Callable[[_HttpConnection, Any], None],
        handle_unreadable: Callable[[bytes], None],
        slot: Slot,
    ) -> None:
        self._handle_unreadable = handle_unreadable
        self._channel: Any = SingleRequestChannel(partial(handle, self))
        self.slot = slot
        self._socket: ApiSocket | None = None

    def upgrade(
        self, request: Any, context: WebSocketContext, *, is_local: bool
    ) -> None:
        self._socket = ApiSocket(
            context,
            self.transport,
            self.slot,
            label=describe_browser(request.getHeader(b"user-agent") or b""),
            is_local=is_local,
            codec=accept_websocket(request),
        )

    def connectionMade(self) -> None:
        self._channel.makeConnection(self.transport)

    def dataReceived(self, data: bytes) -> None:
        if self._socket is None:
            self._channel.dataReceived(data)
        else:
            self._socket.receive_frames(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.slot.release()  # This tells the request's handler not to respond.
        self._channel.connectionLost(reason)
        if self._socket is not None:
            self._socket.connection_lost()
        if head := self._channel.unhandled_head:
            self._handle_unreadable(head)


def _is_from_this_computer(
    connection: _HttpConnection, request: Any, origin: bytes
) -> bool:
    # A reverse proxy connects from loopback too, but for a public origin. A client that
    # is not a browser can forge the origin, but cannot remove the proxy's own headers.
    return (
        is_loopback(connection.transport.getPeer().host)
        and is_local_host(origin.partition(b"://")[2].decode())
        and not any(map(request.requestHeaders.hasHeader, PROXY_HEADERS))
    )


def _host_of(request: Any) -> str | None:
    """Return a request's ``Host``, or None if it is missing, repeated or malformed."""
    hosts = host_headers(request)
    if len(hosts) != 1 or _HOST.fullmatch(hosts[0]) is None:
        return None
    return hosts[0]
