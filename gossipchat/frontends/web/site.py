"""
What browsers are answered: the files of the page, and one WebSocket over which it
speaks the lines of docs/reference/api.md.

Whoever opens a web page lets it talk to all ports of their machine, and other users of
the machine may do so, too. So:

- A name in ``Host`` that is not this machine's is refused: a stranger's name may lead
  to 127.0.0.1 (DNS rebinding).
- The WebSocket needs an ``Origin``, and it is that of the page itself.
- The kernel is asked whose the connection is. The node's own user needs nothing else.
  Anybody else, and who comes from another machine, needs the key of `gossipchat web
  --link`, as the first message. There is no cookie: browsers send those to every port.
- The files hold no secret, and getting them changes nothing. What a page may ask is in
  ``lines.requests.WEB_REQUESTS``.
"""

from __future__ import annotations

import gzip
import hashlib
import hmac
import json
import os
import re
from collections import deque
from collections.abc import Callable
from io import BytesIO
from pathlib import Path
from typing import Any, NamedTuple

from twisted.internet.interfaces import IAddress, IDelayedCall, IReactorTime
from twisted.python.failure import Failure
from twisted.web.http import CACHED, HTTPChannel, HTTPFactory, Request
from twisted.web.server import NOT_DONE_YET
from twisted.web.websocket import WebSocketResource, WebSocketTransport
from wsproto.utilities import ProtocolError

from gossipchat.api.connection import MAX_REQUEST_BYTES, ApiConnection
from gossipchat.api.protocol import JsonObject
from gossipchat.api.requests import OWNER_WEB_REQUESTS, WEB_REQUESTS
from gossipchat.node.api import ChatNode, connection_uid, is_loopback

STATIC = Path(__file__).with_name("static")

TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}
"""Of the files that are served; there are no others."""

POLICY = "; ".join(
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
HEADERS = {
    b"content-security-policy": POLICY.encode(),
    b"x-content-type-options": b"nosniff",
    b"referrer-policy": b"no-referrer",
    b"cross-origin-opener-policy": b"same-origin",
    b"cross-origin-resource-policy": b"same-origin",
    b"cache-control": b"no-cache",  # asked for each time, sent when it has changed
}
"""Of every answer."""

OWN_HOST = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:\d+)?")
"""Any port: ``ssh -L`` may have led here."""

IDLE_SECONDS = 15
"""A connection without a request is closed, and one that waits for its key."""

MAX_SOCKETS = 32
MAX_UNREAD_BYTES = 2 * MAX_REQUEST_BYTES
"""That may come in without a whole message: whoever announces more is cut off."""

MAX_KEY_CHARACTERS = 64
"""Of a wrong one that is remembered."""

MAX_WRONG_KEYS = 20
WRONG_KEYS_WITHIN = 60.0
"""So many wrong keys in so many seconds; then none is looked at."""

FOREIGN = "this node answers to localhost, 127.0.0.1 and [::1] only"
OTHER_SITE = "another site's page can't speak with this node"
ONLY_READ = "there is nothing to change here: only GET and HEAD are answered"
NOT_THERE = "there is no such page"
FULL = f"{MAX_SOCKETS} pages are open, which is all that this node takes: close one"
NO_SOCKET = "this is where the page connects by WebSocket"
KEY_WANTED = (
    "This node belongs to another user, or it can't tell who you are. Open the page by"
    " the link that `gossipchat web --link` prints there."
)
WRONG_KEY = (
    "This link is no longer valid: a link holds until its node ends. Ask for a new one"
    " with `gossipchat web --link`."
)

TOO_MANY_KEYS = "Too many wrong keys were sent: wait for a minute, then try again."


class PageChannel(HTTPChannel):
    """A browser's connection."""

    transport: Any

    def timeoutConnection(self) -> None:  # noqa: N802
        """Browsers keep some for later: that one was not needed is no news."""
        self.transport.abortConnection()


class PageSite(HTTPFactory):
    """
    Answers requests.

    Args:
        wall_ms: the machine's clock, in milliseconds since 1970.
        static: where the files are; they are read once.
    """

    protocol: Any = PageChannel

    def __init__(
        self,
        node: ChatNode,
        reactor: Any,
        wall_ms: Callable[[], int],
        static: Path = STATIC,
    ) -> None:
        super().__init__(timeout=IDLE_SECONDS, reactor=reactor)
        self.node = node
        self.wall_ms = wall_ms
        self.sockets: set[PageSocket] = set()
        self.keys = KeyCheck(node.web_token, reactor)
        self.files = {
            f"/{path.name}".encode(): PageFile(path)
            for path in sorted(static.glob("*"))
            if path.suffix in TYPES
        }
        if b"/index.html" in self.files:
            self.files[b"/"] = self.files[b"/index.html"]

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """What speaks HTTP with one browser."""
        channel: Any = super().buildProtocol(addr)
        channel.requestFactory = lambda *given: PageRequest(self, *given)
        return channel

    def answer(self, request: Any) -> None:
        """Answer *request*."""
        for name, value in HEADERS.items():
            request.setHeader(name, value)
        file = self.files.get(request.path)
        if not _is_for_us(request):
            _refuse(request, 403, FOREIGN)
        elif request.method not in (b"GET", b"HEAD"):
            request.setHeader(b"allow", b"GET, HEAD")
            _refuse(request, 405, ONLY_READ)
        elif request.path == b"/socket":
            self._connect(request)
        elif file is None:
            _refuse(request, 404, NOT_THERE)
        elif request.setETag(file.tag) is CACHED:
            request.finish()
        elif b"gzip" in (request.getHeader(b"accept-encoding") or b""):
            request.setHeader(b"content-encoding", b"gzip")
            _send(request, file.type, file.packed)
        else:
            _send(request, file.type, file.body)

    def _connect(self, request: Any) -> None:
        headers = request.requestHeaders
        (host,) = headers.getRawHeaders("host") or [""]
        scheme = "https" if request.isSecure() else "http"
        upgrade = headers.getRawHeaders("upgrade") or [""]
        if upgrade[0].lower() != "websocket":
            _refuse(request, 400, NO_SOCKET)
        elif headers.getRawHeaders("origin") != [f"{scheme}://{host}"]:
            _refuse(request, 403, OTHER_SITE)
        elif len(self.sockets) >= MAX_SOCKETS:
            _refuse(request, 503, FULL)
        elif WebSocketResource(PageSockets(self)).render_GET(request) != NOT_DONE_YET:
            _refuse(request, 400, NO_SOCKET)


class PageFile:
    """A file, as it is sent."""

    def __init__(self, path: Path) -> None:
        self.type = TYPES[path.suffix]
        self.body = path.read_bytes()
        self.packed = gzip.compress(self.body, mtime=0)
        self.tag = f'"{hashlib.sha256(self.body).hexdigest()[:16]}"'.encode()


class Discarded(BytesIO):
    """The body of a request: nobody reads it, and nothing of it is kept."""

    def write(self, data: Any) -> int:
        return len(data)


class PageRequest(Request):
    """One request."""

    def __init__(self, site: PageSite, *given: Any) -> None:
        super().__init__(*given)
        self._site = site

    def gotLength(self, length: int | None) -> None:  # noqa: N802
        """There may be a body."""
        self.content = Discarded()

    def process(self) -> None:
        """It is complete."""
        self._site.answer(self)


def _is_for_us(request: Any) -> bool:
    """
    Whether the name by which the browser has come is this machine's. From another
    machine it may be any: nothing is said there without a key.
    """
    hosts = request.requestHeaders.getRawHeaders("host") or []
    if len(hosts) != 1:
        return False
    from_here = is_loopback(request.channel.transport.getPeer().host)
    return not from_here or OWN_HOST.fullmatch(hosts[0]) is not None


def _refuse(request: Any, code: int, why: str) -> None:
    request.setResponseCode(code)
    _send(request, b"text/plain; charset=utf-8", f"{why}\n".encode())


def _send(request: Any, kind: bytes, body: bytes) -> None:
    request.setHeader(b"content-type", kind)
    request.setHeader(b"content-length", b"%d" % len(body))
    request.write(body)
    request.finish()


class PageSockets(NamedTuple):
    """Makes the end of each WebSocket."""

    site: PageSite

    def buildProtocol(self, request: Any) -> PageSocket:
        """For who asked by *request*."""
        return PageSocket(self.site, request)


class PageSocket:
    """
    The WebSocket of one page: each text message is one of docs/reference/api.md's lines, and
    it is the transport of the ``Connection`` that answers them.
    """

    def __init__(self, site: PageSite, request: Any) -> None:
        self._site = site
        self._channel: Any = request.channel
        self._tcp: Any = request.channel.transport
        self._connection: ApiConnection | None = None
        self._unread = 0
        """Bytes that came since the last whole message."""
        self.disconnecting = False
        """Nothing can be sent any more."""
        self._late: IDelayedCall | None = None

    # --- what Twisted tells -------------------------------------------------

    def negotiationStarted(self, transport: WebSocketTransport) -> None:  # noqa: N802
        self._socket = transport

    def negotiationFinished(self) -> None:  # noqa: N802
        """Speak, or ask for the key."""
        self._site.sockets.add(self)
        self._read = self._channel.dataReceived
        self._channel.dataReceived = self._received
        if self._is_own_user():
            self._begin(OWNER_WEB_REQUESTS)
            return
        self._send({"key": "wanted", "text": KEY_WANTED})
        self._late = self._site.reactor.callLater(IDLE_SECONDS, self.loseConnection)

    def textMessageReceived(self, message: str) -> None:  # noqa: N802
        """One line, or the key."""
        self._unread = 0
        key = _key_in(message)
        if key is not None:
            self._check(key)
        elif self._connection is not None:
            line = message.replace("\n", " ").encode()
            self._connection.dataReceived(line + b"\n")  # type: ignore[no-untyped-call]

    def bytesMessageReceived(self, data: bytes | bytearray) -> None:  # noqa: N802
        """The page sends none."""
        self.abortConnection()

    def pongReceived(self, payload: bytes) -> None:  # noqa: N802
        """Nobody has asked for it."""

    def connectionLost(self, reason: Failure) -> None:
        self.disconnecting = True
        self._site.sockets.discard(self)
        if self._late is not None and self._late.active():
            self._late.cancel()
        if self._connection is not None:
            self._connection.connectionLost(reason)

    def _received(self, data: bytes) -> None:
        self._unread += len(data)
        if self._unread > MAX_UNREAD_BYTES:
            self.abortConnection()
            return
        try:
            self._read(data)
        except ProtocolError:
            self.abortConnection()
        # Twisted answers a Close frame itself, and tells us only when TCP has ended.
        self.disconnecting |= bool(self._tcp.disconnecting)

    # --- who is there -------------------------------------------------------

    def _is_own_user(self) -> bool:
        peer, here = self._tcp.getPeer(), self._tcp.getHost()
        user = connection_uid((peer.host, peer.port), (here.host, here.port))
        return user in (0, os.getuid())

    def _check(self, key: str) -> None:
        """A page that was opened by a link sends its key, wanted or not."""
        if self._connection is not None:
            return
        problem = self._site.keys.problem(key)
        if problem is None:
            self._begin(WEB_REQUESTS)
        else:
            self._send({"id": None, "error": {"kind": "refused", "text": problem}})
            self.loseConnection()

    def _begin(self, may_ask: frozenset[str]) -> None:
        if self._late is not None:
            self._late.cancel()
        site = self._site
        self._connection = ApiConnection(site.node, site.wall_ms, site.reactor, may_ask)
        self._connection.makeConnection(self)  # type: ignore[no-untyped-call]

    # --- what a Connection wants of its transport -----------------------------

    def write(self, line: bytes) -> None:
        """Send one line."""
        if not self.disconnecting:
            self._socket.sendTextMessage(line.decode("ascii").rstrip("\n"))

    def _send(self, message: JsonObject) -> None:
        self.write(json.dumps(message).encode("ascii"))

    def registerProducer(self, producer: Any, streaming: bool) -> None:  # noqa: N802
        """*producer* is told when the page doesn't read."""
        self._tcp.unregisterProducer()  # the one of HTTP
        self._tcp.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:  # noqa: N802
        self._tcp.unregisterProducer()

    def pauseProducing(self) -> None:
        self._tcp.pauseProducing()

    def resumeProducing(self) -> None:
        self._tcp.resumeProducing()

    def loseConnection(self) -> None:  # noqa: N802
        """Close once what was sent has been taken."""
        if not self.disconnecting:
            self.disconnecting = True
            self._tcp.unregisterProducer()
            self._socket.loseConnection()

    def abortConnection(self) -> None:  # noqa: N802
        """Close at once."""
        self.disconnecting = True
        self._tcp.abortConnection()


def _key_in(message: str) -> str | None:
    """The key in ``{"key": "…"}``, which a page sends that was opened by a link."""
    if not message.startswith('{"key"'):
        return None
    try:
        found = json.loads(message)["key"]
    except (ValueError, KeyError, RecursionError):
        return ""
    return found if isinstance(found, str) else ""


class KeyCheck:
    """Compares keys with the one of the link, some a minute."""

    def __init__(self, key: str, clock: IReactorTime) -> None:
        self._key = key.encode()
        self._clock = clock
        self._wrong: deque[tuple[str, float]] = deque(maxlen=MAX_WRONG_KEYS)
        """The last wrong ones, each once, and when it came: a forgotten tab with the
        link of yesterday tries the same for ever."""

    def problem(self, key: str) -> str | None:
        """Why *key* opens nothing; None: it is the right one."""
        now = self._clock.seconds()
        lately = [one for one, at in self._wrong if now - at < WRONG_KEYS_WITHIN]
        if len(lately) == MAX_WRONG_KEYS:
            return TOO_MANY_KEYS
        if hmac.compare_digest(key.encode(errors="replace"), self._key):
            return None
        if key[:MAX_KEY_CHARACTERS] not in lately:
            self._wrong.append((key[:MAX_KEY_CHARACTERS], now))
        return WRONG_KEY
