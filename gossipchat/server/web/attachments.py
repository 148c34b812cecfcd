"""
Receive uploads at ``/uploads/ID``, and serve attachments at ``/files/TOKEN/NAME``.

Both URLs are unguessable, and the node accepts no other credentials, so another website
cannot forge a request. An upload's ID comes from a signed-in WebSocket, which has
already checked its size and conversation. See ``node.services.attachments.file_links``
for the tokens.

Attachments come from other people, but are served from the web UI's origin, where one
script could read the session's token. Three things prevent that independently. Only the
four image types are served inline, judged by their content. ``nosniff`` stops a browser
from running any attachment as a script or style. The sandbox gives whatever is rendered
anyway a unique origin without scripts.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IPushProducer, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from gossipchat.base.errors import (
    GossipChatError,
    RefusedError,
    StorageError,
    UsageError,
)
from gossipchat.base.types import PersonId
from gossipchat.chat.model.attachments import image_type_of
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.attachments.file_links import FileLink
from gossipchat.chat.node.services.messaging.person_files import FileReader
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.server.api.uploads import UploadRegistry
from gossipchat.server.http import send_text
from gossipchat.server.preauth_limits import Slot

log = Logger()

UPLOAD_PREFIX = b"/uploads/"
FILE_PREFIX = b"/files/"

FILE_HEADERS = {
    b"content-security-policy": (
        b"sandbox; default-src 'none'; style-src 'unsafe-inline';"
        b" frame-ancestors 'none'"
    ),
    # A copy in the browser's cache would outlive the deletion of the message.
    b"cache-control": b"no-store",
}
"""The headers of an attachment that differ from the site's. The inline styles are those
with which browsers center an image that is opened in its own tab."""

READ_BYTES = 256 * 1024
MAGIC_BYTES = 64

MAX_TRANSFERS_PER_PERSON = 16
MAX_TRANSFERS_OF_ALL_ACCOUNTS = 48
"""Maximum number of concurrent transfers by all users together, except the node's
owner. The owner is exempt, so that other users cannot lock them out."""

STALL_TIMEOUT = 60.0
"""Seconds after which a client that neither sends nor reads is disconnected."""

INVALID_LINK = "This file has been deleted, or the link is no longer valid."
INVALID_UPLOAD = "There is no such upload. Start it again."
TOO_MANY_TRANSFERS = "Too many files are being transferred. Try again in a moment."

_SINGLE_RANGE = re.compile(rb"bytes=(\d{1,18})?-(\d{1,18})?")


class _HttpError(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class AttachmentRoutes:
    """
    Handle the HTTP requests that carry the content of files.

    Args:
        node: The local node.
        uploads: The uploads that browsers have started on their WebSockets.
        clock: The reactor.
    """

    def __init__(
        self, node: ChatNode, uploads: UploadRegistry, clock: IReactorTime
    ) -> None:
        self._node = node
        self._uploads = uploads
        self._clock = clock
        self._transfers: Counter[PersonId] = Counter()

    def receive(self, request: Any, slot: Slot) -> None:
        """Handle a PUT request whose body has not been read yet."""
        _Exchange(request, slot, self._clock).run(self._receive)

    def serve(self, request: Any, slot: Slot) -> None:
        """Handle a GET or HEAD request for an attachment."""
        for name, value in FILE_HEADERS.items():
            request.setHeader(name, value)
        _Exchange(request, slot, self._clock).run(self._serve)

    async def _receive(self, exchange: _Exchange) -> None:
        request = exchange.request
        upload_id = request.path.removeprefix(UPLOAD_PREFIX).decode("latin-1")
        incoming = self._uploads.get(upload_id)
        if incoming is None:
            raise _HttpError(404, INVALID_UPLOAD)
        size = incoming.remaining_bytes
        if request.getHeader(b"content-length") != b"%d" % size:
            raise _HttpError(400, f"The Content-Length must be {size}.")

        def feed(data: bytes) -> None:
            exchange.expect_progress()
            incoming.feed(data)

        with self._transfer(exchange, incoming.person):
            try:
                written = incoming.start(exchange.set_paused)
            except (RefusedError, UsageError) as exc:
                raise _HttpError(409, _sentence(exc)) from None
            exchange.expect_progress()
            request.channel.consume_body = feed
            try:
                await written
            except CancelledError:
                incoming.abort("the upload was interrupted; try again")
                raise
        request.setResponseCode(204)
        request.finish()

    async def _serve(self, exchange: _Exchange) -> None:
        request = exchange.request
        token, _, _ = request.path.removeprefix(FILE_PREFIX).partition(b"/")
        link = self._node.file_links.check(token)
        if link is None:
            raise _HttpError(404, INVALID_LINK)
        view = self._view_for(link)
        with self._transfer(exchange, link.person):
            message = await view.history.message(link.message)
            if message is None or message.attachment is None:
                raise _HttpError(404, INVALID_LINK)
            is_thumbnail = b"thumbnail" in request.args
            reader = await view.files.open(link.message, thumbnail=is_thumbnail)
            await self._send_file(exchange, link, reader)
        request.finish()

    async def _send_file(
        self, exchange: _Exchange, link: FileLink, reader: FileReader
    ) -> None:
        request = exchange.request
        image_type = image_type_of(await reader.read(0, MAGIC_BYTES))
        wanted = _select_range(request, reader.size)
        if b"download" in request.args:
            image_type = None
        _set_content_headers(request, reader.attachment.name, image_type, len(wanted))
        if request.method == b"HEAD":
            return
        for offset in wanted[::READ_BYTES]:
            piece = await reader.read(offset, min(READ_BYTES, wanted.stop - offset))
            self._view_for(link)  # Signing out also ends a download in progress.
            await exchange.write(piece)

    def _view_for(self, link: FileLink) -> PersonView:
        """
        Return the ``PersonView`` of the person to whom a download link was issued.

        Raises an HTTP 404 error if that person or the link's session no longer exists.
        """
        if not self._node.accounts.is_valid(link.session):
            raise _HttpError(404, INVALID_LINK)
        try:
            return self._node.view(link.person)
        except (RefusedError, UsageError):
            raise _HttpError(404, INVALID_LINK) from None

    @contextmanager
    def _transfer(self, exchange: _Exchange, person: PersonId) -> Iterator[None]:
        """
        Count an upload or download toward a person's limit on concurrent transfers.

        During the transfer, the connection is exempt from the limits on unauthenticated
        connections.
        """
        owner = self._node.people.owner
        of_accounts = self._transfers.total() - self._transfers[owner]
        if self._transfers[person] >= MAX_TRANSFERS_PER_PERSON or (
            person != owner and of_accounts >= MAX_TRANSFERS_OF_ALL_ACCOUNTS
        ):
            raise _HttpError(429, TOO_MANY_TRANSFERS)
        exchange.slot.suspend()
        self._transfers[person] += 1
        try:
            yield
        finally:
            self._transfers -= Counter([person])
            exchange.slot.resume()


@implementer(IPushProducer)
class _Exchange:
    """
    One HTTP upload or download, with flow control and a timeout for stalled clients.
    """

    def __init__(self, request: Any, slot: Slot, clock: IReactorTime) -> None:
        self.request = request
        self.slot = slot
        self._transport = request.channel.transport
        self._clock = clock
        self._timeout: IDelayedCall | None = None
        self._drained: Deferred[None] | None = None
        self._is_disconnected = False

    def run(self, handle: Callable[[_Exchange], Coroutine[Any, Any, None]]) -> None:
        """Run a handler, and cancel it if the client disconnects."""

        def cancel(_: object) -> None:
            self._is_disconnected = True
            running.cancel()

        self.request.notifyFinish().addErrback(cancel)
        running = Deferred.fromCoroutine(self._run(handle))

    async def write(self, data: bytes) -> None:
        """Send part of the response, and wait until the client has read most of it."""
        self.request.registerProducer(self, True)
        try:
            self.request.write(data)
            if self._drained is not None:
                self.expect_progress()
                await self._drained
        finally:
            self._cancel_timeout()
            if not self._is_disconnected:
                self.request.unregisterProducer()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or resume reading the request's body."""
        if is_paused:
            self._transport.pauseProducing()
        else:
            self._transport.resumeProducing()

    def expect_progress(self) -> None:
        """Restart the timer that aborts the connection if the transfer stalls."""
        if self._timeout is not None and self._timeout.active():
            self._timeout.reset(STALL_TIMEOUT)
        else:
            abort = self._transport.abortConnection
            self._timeout = self._clock.callLater(STALL_TIMEOUT, abort)

    def pauseProducing(self) -> None:
        self._drained = self._drained or Deferred()

    def resumeProducing(self) -> None:
        drained = self._drained
        self._drained = None
        if drained is not None and not drained.called:
            drained.callback(None)

    def stopProducing(self) -> None:
        """Do nothing. The handler is canceled when the connection has closed."""

    async def _run(
        self, handle: Callable[[_Exchange], Coroutine[Any, Any, None]]
    ) -> None:
        try:
            await handle(self)
        except CancelledError:
            self._transport.abortConnection()
        except _HttpError as exc:
            self._fail(exc.status, str(exc))
        except GossipChatError as exc:
            self._fail(507 if isinstance(exc, StorageError) else 503, _sentence(exc))
        except Exception:
            log.failure("Unhandled error in a request for a file")
            self._fail(500, "Internal error. See the node's log for details.")
        finally:
            self._cancel_timeout()

    def _fail(self, status: int, text: str) -> None:
        if self._is_disconnected:
            return
        if self.request.startedWriting:
            # The client notices that the response is shorter than its Content-Length.
            self._transport.abortConnection()
            return
        self.request.responseHeaders.removeHeader(b"content-disposition")
        send_text(self.request, status, text)

    def _cancel_timeout(self) -> None:
        if self._timeout is not None and self._timeout.active():
            self._timeout.cancel()


def _select_range(request: Any, size: int) -> range:
    """
    Return the range of a file's bytes that an HTTP request asks for.

    For a partial response, this also sets status 206 and ``Content-Range`` (RFC 9110,
    14.2).

    A server may ignore a ``Range`` header, and this one does if there are several
    ranges.
    """
    etag = b'"%d"' % size  # The content behind a URL never changes.
    request.setHeader(b"etag", etag)
    request.setHeader(b"accept-ranges", b"bytes")
    match = _SINGLE_RANGE.fullmatch(request.getHeader(b"range") or b"")
    is_current = request.getHeader(b"if-range") in (None, etag)
    if match is None or not any(match.groups()) or not is_current:
        return range(size)
    first, last = match.groups()
    if first is None:
        wanted = range(max(0, size - int(last)), size)
    else:
        wanted = range(int(first), size if last is None else min(size, int(last) + 1))
    if not wanted:
        request.setHeader(b"content-range", b"bytes */%d" % size)
        raise _HttpError(416, "The requested range is outside the file.")
    request.setResponseCode(206)
    content_range = b"bytes %d-%d/%d" % (wanted.start, wanted.stop - 1, size)
    request.setHeader(b"content-range", content_range)
    return wanted


def _set_content_headers(
    request: Any, name: str, image_type: str | None, length: int
) -> None:
    disposition = "attachment" if image_type is None else "inline"
    encoded_name = quote(name, safe="")  # RFC 8187
    request.setHeader(
        "content-disposition", f"{disposition}; filename*=UTF-8''{encoded_name}"
    )
    request.setHeader("content-type", image_type or "application/octet-stream")
    request.setHeader("content-length", str(length))


def _sentence(exc: Exception) -> str:
    text = str(exc)
    return f"{text[:1].upper()}{text[1:]}."
