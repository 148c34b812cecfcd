"""
Receive alerts at ``/hooks/SECRET``.

The secret is the only credential, so the path must never be logged. The status tells a
sender what to do: after 429 and 503 it should retry, and after any other error not.

Most senders only log the status. Every request that has a valid secret and posts
nothing therefore ends in ``WebhookRoutes._report``, whatever went wrong.
"""

from __future__ import annotations

from http import HTTPStatus
from math import ceil
from typing import Any, NamedTuple

import h11
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    GossipChatError,
    RateLimitError,
    RefusedError,
    StorageError,
    TooLargeError,
    UsageError,
)
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.alerts.webhooks import URL_PATH, Webhook
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.cluster.member.async_utils import Wakeup
from gossipchat.server.api.turns import Pacer
from gossipchat.server.http import send_response, send_text
from gossipchat.server.preauth_limits import Slot
from gossipchat.server.web.request_bodies import (
    CONTENT_CODINGS,
    MAX_POST_BYTES,
    TOO_LARGE,
    UNKNOWN_CODING,
    UnsupportedBodyError,
    decompress,
)
from gossipchat.server.web.slack_payloads import parse_request

log = Logger()

WEBHOOK_PREFIX = f"/{URL_PATH}".encode()

SMALL_POST_BYTES = 16 * 1024
"""A larger body can take too long to parse on the reactor. So can one that is
compressed, or has Markdown."""

MAX_TRAILER_BYTES = 1024
"""Size from which a chunked body's trailer may be refused, and the most that h11 gets
at once. Its time for a field that consists of spaces is quadratic: 1.5 s for 15 kB."""

MAX_WAITING = 256
"""Maximum number of requests that wait for the disk. Each of them holds a socket."""

BYTES_PER_WAITING = 128 * 1024
"""A larger request counts as several, because it also holds its body."""

RETRY_DELAY = 5.0
"""Seconds after which a sender should retry if the node cannot store its alert."""

UNKNOWN_WEBHOOK = "there is no such webhook; it may have been removed"

INTERNAL_ERROR = "an internal error occurred, which the node's log describes"

UNFINISHED = "the request was malformed, or the connection ended in the middle of it"

NO_LENGTH = "the request has no body, or neither Content-Length nor chunks"


class _Refusal(NamedTuple):
    status: HTTPStatus
    reason: str
    """A clause for the sender and for the team. It must not quote the request."""
    retry_after: float | None = None


class WebhookRoutes:
    """
    Handle the HTTP requests to a node's webhooks.

    Attributes:
        pacer: Spreads the parsing of simultaneous requests over turns of the reactor.
    """

    def __init__(self, node: ChatNode, clock: IReactorTime) -> None:
        self.pacer = Pacer(clock)
        self._webhooks = node.webhooks
        self._waiting = 0
        self._parsing = DeferredLock()
        self._in_thread = node.member.transport.in_thread
        self._max_text_bytes = node.member.settings.config_for(
            ChatConfig
        ).max_text_bytes

    def receive(self, request: Any, slot: Slot) -> None:
        """Read a request's body, and answer ``ok`` once its alert is on disk."""
        posting = Deferred.fromCoroutine(self._post(request, slot))
        posting.addErrback(_refusal_for)
        posting.addCallback(self._finish, request, slot)

    def refuse(self, request: Any, slot: Slot, reason: str) -> None:
        """Answer a request that came over an unacceptable connection."""
        self._finish(_Refusal(HTTPStatus.FORBIDDEN, reason), request, slot)

    def handle_unreadable(self, head: bytes) -> None:
        """Account for a connection that has ended without a complete, valid head."""
        method, _, rest = head.partition(b" ")
        self._report(method, target=rest.partition(b" ")[0], reason=UNFINISHED)

    def _finish(self, refusal: _Refusal | None, request: Any, slot: Slot) -> None:
        if refusal is not None:
            # Even a request to retry counts, because many senders never do.
            self._report(request.method, target=request.uri, reason=refusal.reason)
        if not slot.is_released:  # Otherwise, the sender has disconnected.
            _respond(request, refusal)

    def _report(self, method: bytes, *, target: bytes, reason: str) -> None:
        path, _, query = target.partition(b"?")
        # People open the URL to try it, and other chat programs to show a preview.
        is_visit = method in (b"GET", b"HEAD", b"OPTIONS") and not query
        webhook = self._find(path)
        if webhook is not None and not is_visit:
            self._webhooks.record_refusal(webhook, reason)

    def _find(self, path: bytes) -> Webhook | None:
        return self._webhooks.find(path.removeprefix(WEBHOOK_PREFIX).rstrip(b"/"))

    async def _post(self, request: Any, slot: Slot) -> _Refusal | None:
        if request.method != b"POST":
            request.setHeader(b"allow", b"POST")
            return _Refusal(HTTPStatus.METHOD_NOT_ALLOWED, "the method must be POST")
        if self._find(request.path) is None:
            return _Refusal(HTTPStatus.NOT_FOUND, UNKNOWN_WEBHOOK)
        if not any(map(request.getHeader, (b"content-length", b"transfer-encoding"))):
            return _Refusal(HTTPStatus.LENGTH_REQUIRED, NO_LENGTH)
        body = await self._read_body(request)
        # The webhook may have been removed while the body was arriving.
        webhook = self._find(request.path)
        if webhook is None:
            return _Refusal(HTTPStatus.NOT_FOUND, UNKNOWN_WEBHOOK)
        await self._parse_and_post(webhook, request, body, slot)
        return None

    async def _read_body(self, request: Any) -> bytes:
        received = _RawBody()
        request.channel.consume_body = received.feed
        request.notifyFinish().addBoth(lambda _: received.close())
        parser = _body_parser(request)
        body = bytearray()
        while True:
            await self.pacer.step()
            try:
                event = parser.next_event()
            except h11.RemoteProtocolError:
                raise UsageError("the body's length or chunks are invalid") from None
            if isinstance(event, h11.EndOfMessage):
                return bytes(body)
            if isinstance(event, h11.Data):
                body += event.data
            elif event is h11.NEED_DATA:
                parser.receive_data(await received.read())

    async def _parse_and_post(
        self, webhook: Webhook, request: Any, body: bytes, slot: Slot
    ) -> None:
        if self._waiting >= MAX_WAITING:
            raise StorageError("too many alerts are waiting to be saved")
        # A sender whose connection is displaced now would post the alert again.
        slot.suspend()
        weight = 1 + len(body) // BYTES_PER_WAITING
        self._waiting += weight
        try:
            await self._webhooks.post(webhook, await self._parse(request, body))
        finally:
            self._waiting -= weight
            slot.abort_soon()

    async def _parse(self, request: Any, body: bytes) -> Notice:
        content_type = (request.getHeader(b"content-type") or b"").decode("latin-1")
        codings = request.requestHeaders.getRawHeaders(b"content-encoding", [])

        def parse() -> Notice:
            content = decompress(b",".join(codings).decode("latin-1"), body)
            return parse_request(content_type, content, self._max_text_bytes)

        if len(body) <= SMALL_POST_BYTES and not codings and b"markdown" not in body:
            return parse()
        async with self._parsing:  # Several threads would starve the reactor.
            alert: Notice = await self._in_thread(parse)
        return alert


class _RawBody:
    """The bytes after a request's headers, up to ``MAX_POST_BYTES``."""

    def __init__(self) -> None:
        self._unread = bytearray()
        self._size = 0
        self._is_closed = False
        self._changed = Wakeup()

    def feed(self, data: bytes) -> None:
        self._size += len(data)
        if self._size <= MAX_POST_BYTES:
            self._unread += data
        self._changed.set()

    def close(self) -> None:
        self._is_closed = True
        self._changed.set()

    async def read(self) -> bytes:
        while self._size <= MAX_POST_BYTES:
            if self._unread:
                data = bytes(self._unread[:MAX_TRAILER_BYTES])
                del self._unread[:MAX_TRAILER_BYTES]
                return data
            if self._is_closed:
                raise UsageError(UNFINISHED)
            await self._changed.wait()
        raise TooLargeError(TOO_LARGE)


def _body_parser(request: Any) -> h11.Connection:
    """Return a parser that expects a request's body. Twisted's own is private."""
    if (request.getHeader(b"transfer-encoding") or b"").lower() == b"chunked":
        framing = b"Transfer-Encoding: chunked"
    else:
        framing = b"Content-Length: " + (request.getHeader(b"content-length") or b"0")
    parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_TRAILER_BYTES)
    parser.receive_data(b"POST / HTTP/1.1\r\nHost: localhost\r\n%b\r\n\r\n" % framing)
    return parser


def _refusal_for(failure: Failure) -> _Refusal:
    error = failure.value
    if not isinstance(error, GossipChatError):
        log.failure("could not post an alert", failure=failure)
        return _Refusal(HTTPStatus.INTERNAL_SERVER_ERROR, INTERNAL_ERROR)
    text = str(error)
    if isinstance(error, RateLimitError):
        return _Refusal(HTTPStatus.TOO_MANY_REQUESTS, text, error.retry_after)
    if isinstance(error, StorageError):
        return _Refusal(HTTPStatus.SERVICE_UNAVAILABLE, text, RETRY_DELAY)
    if isinstance(error, TooLargeError):
        return _Refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, text)
    if isinstance(error, UnsupportedBodyError):
        return _Refusal(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, text)
    if isinstance(error, RefusedError):
        return _Refusal(HTTPStatus.FORBIDDEN, text)
    return _Refusal(HTTPStatus.BAD_REQUEST, text)


def _respond(request: Any, refusal: _Refusal | None) -> None:
    if refusal is None:
        # Senders compare the whole body, so it has no line break.
        send_response(request, b"text/plain", b"ok")
        return
    if refusal.reason == UNKNOWN_CODING:
        request.setHeader(b"accept-encoding", CONTENT_CODINGS.encode())
    if refusal.retry_after is not None:
        request.setHeader(b"retry-after", b"%d" % ceil(refusal.retry_after))
    send_text(request, refusal.status, f"Not posted: {refusal.reason}.")
