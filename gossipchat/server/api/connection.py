"""
Serve one client of the API: read its requests and write the responses.

This module handles framing and flow control. The requests themselves are implemented in
``handlers``. A connection uses a bounded amount of memory, however much the client
sends and however slowly it reads.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import (
    IHalfCloseableProtocol,
    IPushProducer,
    IWriteDescriptor,
)
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.basic import LineReceiver
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat import __version__
from gossipchat.api.protocol import (
    API_VERSION,
    BORROWED_ERROR_KINDS,
    ENVELOPE_FIELDS,
    ERROR_KINDS,
    JsonObject,
)
from gossipchat.api.requests.base import MAX_NUMBER, Access, Result
from gossipchat.api.requests.cluster import Greeting
from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import (
    GossipChatError,
    RateLimitError,
    RefusedError,
    RemoteError,
    RequestLostError,
    UsageError,
)
from gossipchat.server.api.cluster_caller import ClusterCaller
from gossipchat.server.api.dispatch import RequestDispatcher
from gossipchat.server.api.streams import ItemStream
from gossipchat.server.api.turns import Pacer

log = Logger()

MAX_REQUEST_BYTES = 256 * 1024
"""Maximum size of a request. A larger one closes the connection."""

MAX_CALL_BYTES = 6 << 20
"""Maximum size of a ``request`` on the local socket, whose payload is in base64."""

MAX_PENDING_CALL_BYTES = 32 << 20
"""Size of the pending requests over ``MAX_REQUEST_BYTES`` at which the node stops
reading from the connection."""

MAX_PENDING_REQUESTS = 512
"""Number of pending requests at which the node stops reading from the connection."""

BURST_GAP_MS = 5
"""Milliseconds between two responses below which they belong to one burst."""

MAX_STREAMS = 16
"""Maximum number of open streams per connection."""


@implementer(IHalfCloseableProtocol)
class ApiConnection(LineReceiver):
    """
    The node's end of a connection to an API client.

    Args:
        caller: The client.
        handlers: The requests that the node serves.
        pacer: Spreads pipelined requests and long streams over turns of the reactor.
    """

    transport: Any  # No single Twisted interface has all the methods that are used.
    delimiter = b"\n"
    MAX_LENGTH = MAX_REQUEST_BYTES

    def __init__(
        self, caller: ClusterCaller, handlers: RequestDispatcher, pacer: Pacer
    ) -> None:
        self.closed: Deferred[None] = Deferred()
        """Fires when the connection has closed."""
        self._caller = caller
        self._handlers = handlers
        self._pacer = pacer
        self._wall_ms = caller.wall_ms
        caller.stop_stream = self._stop_stream
        caller.resume_stream = self._resume_stream
        self._is_waiting_for_disk = False
        self._pending_requests: set[int] = set()
        self._large_requests: dict[int, int] = {}
        """The size of each pending request that exceeds ``MAX_REQUEST_BYTES``."""
        if caller.access >= Access.LOCAL:
            self.MAX_LENGTH = MAX_CALL_BYTES
        self._streams: dict[int, ItemStream] = {}
        self._windows: dict[int, _Window] = {}
        """The windows of the streams that have one."""
        self._sending_streams: set[int] = set()
        """IDs of the streams that are sending now or will continue on the next turn."""
        self._failed_chains: BoundedDict[int, None] = BoundedDict()
        self._output_paused = False
        """True while the write buffer is full because the client is not reading."""
        self._is_waiting_for_turn = False
        """True while requests are paused because this reactor turn is used up."""
        self._input_closed = False
        self._disconnected = False
        self._last_response_ms = 0

    def connectionMade(self) -> None:
        """Send the greeting, which identifies the node and the API version."""
        self.transport.registerProducer(_FlowControl(self.set_client_reading), True)
        person = self._caller.person
        greeting = Greeting(
            gossipchat=__version__,
            v=API_VERSION,
            name=self._caller.member.name,
            id=self._caller.member.key.hex(),
            person=None if person is None else person.id,
            nick=None if person is None else person.nick,
            is_owner=self._caller.access >= Access.OWNER,
            start_command=self._caller.start_command,
            description=self._caller.node_description,
            first_n=self._caller.first_n,
        )
        self._send(msgspec.to_builtins(greeting))

    def lineReceived(self, line: bytes) -> None:
        """Parse a request and start it, or respond with an error if it is invalid."""
        if self._disconnected:
            return  # The session was revoked, and these requests were still buffered.
        request_id = None
        try:
            is_large = len(line) > MAX_REQUEST_BYTES
            if is_large and b'"request"' not in line:
                self.lineLengthExceeded(line)
                return
            request = _parse_request(line)
            request_id = _request_id(request)
            if is_large and request.get("do") != "request":
                self.lineLengthExceeded(line)
                return
            self._start_request(request_id, request)
            if is_large and request_id in self._pending_requests:
                self._large_requests[request_id] = len(line)
                self._apply_backpressure()
        except GossipChatError:
            self._send_error(Failure(), request_id)
        if not self._is_waiting_for_turn and not self._pacer.has_time():
            self._set_waiting_for_turn(is_waiting=True)
            self._pacer.wait().addCallback(
                lambda _: self._set_waiting_for_turn(is_waiting=False)
            )

    def lineLengthExceeded(self, line: bytes) -> None:
        """Reject an oversized request and close the connection."""
        error = UsageError(
            f"the request exceeds the limit of {MAX_REQUEST_BYTES} bytes"
        )
        self._send_error(Failure(error), None)
        self.close()

    def readConnectionLost(self) -> None:
        """Finish the remaining requests after the client's half-close, then close."""
        self._input_closed = True
        for request_id, stream in list(self._streams.items()):
            if stream.follows:
                self._streams.pop(request_id).stop()
        self._close_if_done()
        # The client can no longer resume a stream.
        self._windows.clear()
        for request_id in list(self._streams):
            self._send_items(request_id)

    def writeConnectionLost(self) -> None:
        """Abort the connection, because responses can no longer be delivered."""
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Stop all streams and log out the connection's user. This is idempotent."""
        if self._disconnected:
            return
        self._disconnected = True
        self._stop_all_streams()
        self._caller.close()
        self.closed.callback(None)

    def close(self) -> None:
        """Close the connection once the buffered output has been written."""
        self._stop_all_streams()
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def close_with_error(self, reason: str) -> None:
        """Send the client a ``refused`` error and close the connection."""
        self._send_error(Failure(RefusedError(reason)), None)
        self.close()

    def abort(self) -> None:
        """Close the connection immediately, discarding any buffered output."""
        if not self._disconnected:
            self.transport.abortConnection()

    def set_client_reading(self, is_reading: bool) -> None:
        """Pause requests and streams when the client stops reading, or resume them."""
        self._output_paused = not is_reading
        self._apply_backpressure()
        for request_id in list(self._streams):
            self._send_items(request_id)

    # --- Requests ---------------------------------------------------------------------

    def _start_request(self, request_id: int, request: JsonObject) -> None:
        name, chain = _parse_envelope(request)
        window = _parse_window(request)
        if request_id in self._pending_requests or request_id in self._streams:
            raise UsageError(f"request ID {request_id} is already in use")
        if chain is not None and chain in self._failed_chains:
            raise RefusedError(
                "request skipped, because an earlier request in its chain failed"
            )

        if (written_ms := _parse_written(request)) is not None:
            self._caller.note_written(request["token"], written_ms)

        fields = {key: request[key] for key in request if key not in ENVELOPE_FIELDS}
        self._pending_requests.add(request_id)
        if window is not None:
            self._windows[request_id] = window
        result: Deferred[Any] = maybeDeferred(
            self._handlers.dispatch, self._caller, name, fields
        )
        result.addCallback(self._request_succeeded, request_id)
        result.addErrback(self._request_failed, request_id, chain)
        result.addBoth(lambda _: self._finish_request(request_id))
        self._apply_backpressure()

    def _request_succeeded(self, result: object, request_id: int) -> None:
        if not isinstance(result, ItemStream):
            self._send({"id": request_id, "ok": result})
        elif len(self._streams) >= MAX_STREAMS:
            raise RefusedError(
                f"this connection already has {MAX_STREAMS} open streams; stop one or"
                " open another connection"
            )
        elif not self._disconnected:
            self._streams[request_id] = result
            result.start(lambda: self._send_items(request_id))

    def _request_failed(
        self, failure: Failure, request_id: int, chain: int | None
    ) -> None:
        if chain is not None:
            self._failed_chains.put(chain, None)
        self._send_error(failure, request_id)

    def _finish_request(self, request_id: int) -> None:
        self._pending_requests.discard(request_id)
        self._large_requests.pop(request_id, None)
        if request_id not in self._streams:
            self._windows.pop(request_id, None)
        self._apply_backpressure()
        self._close_if_done()

    def _set_waiting_for_turn(self, *, is_waiting: bool) -> None:
        self._is_waiting_for_turn = is_waiting
        self._apply_backpressure()

    def _apply_backpressure(self) -> None:
        """Stop reading requests while the node or the client cannot keep up."""
        at_limit = len(self._pending_requests) >= MAX_PENDING_REQUESTS
        at_limit |= sum(self._large_requests.values()) >= MAX_PENDING_CALL_BYTES
        is_waiting = self._is_waiting_for_turn or self._is_waiting_for_disk
        should_pause = self._output_paused or at_limit or is_waiting
        if self._disconnected or should_pause == self.paused:
            return
        if should_pause:
            self.pauseProducing()  # type: ignore[no-untyped-call]
        else:
            self.resumeProducing()  # type: ignore[no-untyped-call]

    def _close_if_done(self) -> None:
        if self._input_closed and not self._pending_requests and not self._streams:
            self.close()

    # --- Streams ----------------------------------------------------------------------

    def _send_items(self, request_id: int) -> None:
        """Send a stream's available items for as long as the client keeps reading."""
        stream = self._streams.get(request_id)
        # Taking an item can wake the stream, which calls this method reentrantly.
        if stream is None or request_id in self._sending_streams:
            return
        window = self._windows.get(request_id)
        if window is not None and window.is_full:
            return
        self._sending_streams.add(request_id)
        while self._pacer.has_time():
            item = None if self._output_paused else _take_item(stream)
            if item is None:
                self._sending_streams.discard(request_id)
                if stream.finished and not self._output_paused:
                    self._end_stream(request_id, stream.failure)
                return
            size = self._send_item(request_id, item)
            if window is None:
                continue
            window.used_bytes += size
            if window.is_full:
                self._sending_streams.discard(request_id)
                self._send({"id": request_id, "paused": True})
                return
        self._pacer.wait().addCallback(lambda _: self._continue_stream(request_id))

    def _send_item(self, request_id: int, item: Result) -> int:
        """Write an item of a stream, and return its size in bytes."""
        return self._send({"id": request_id, "item": item})

    def _resume_stream(self, request_id: int) -> None:
        if request_id in self._windows:
            self._windows[request_id].used_bytes = 0
            self._send_items(request_id)

    def _continue_stream(self, request_id: int) -> None:
        self._sending_streams.discard(request_id)
        self._send_items(request_id)

    def _end_stream(self, request_id: int, failure: Failure | None) -> None:
        self._streams.pop(request_id).stop()
        self._windows.pop(request_id, None)
        if failure is None:
            self._send({"id": request_id, "end": True})
        else:
            self._send_error(failure, request_id)
        self._close_if_done()

    def _stop_stream(self, request_id: int) -> bool:
        """End a stream at the client's request. Return False if it does not exist."""
        if request_id not in self._streams:
            return False
        self._end_stream(request_id, None)
        return True

    def _stop_all_streams(self) -> None:
        streams = self._streams
        self._streams = {}
        for stream in streams.values():
            stream.stop()

    # --- Output -----------------------------------------------------------------------

    def _send_error(self, failure: Failure, request_id: int | None) -> None:
        self._send({"id": request_id, "error": error_object(failure)})

    def _send(self, response: JsonObject) -> int:
        """
        Write a response, and return its size in bytes.

        A lone response is sent without delay. The rest of a burst is buffered and
        written together on the next turn of the reactor.
        """
        if self._disconnected:
            return 0
        line = _encode_response(response) + b"\n"
        self.transport.write(line)
        now_ms = self._wall_ms()
        is_in_burst = abs(now_ms - self._last_response_ms) < BURST_GAP_MS
        self._last_response_ms = now_ms
        if not is_in_burst:
            self._flush()
        return len(line)

    def _flush(self) -> None:
        """
        Write buffered output to the socket without waiting for the reactor.

        This saves about half a millisecond. A write error can be ignored here, because
        it recurs on the reactor's next turn, and the reactor then closes the
        connection.
        """
        transport: Any = self.transport
        is_socket: bool = IWriteDescriptor.providedBy(self.transport)
        if is_socket and transport.connected and not transport.disconnecting:
            transport.doWrite()


def error_object(failure: Failure) -> JsonObject:
    """Convert a failure to the API's error format, and log it if it is unexpected."""
    exc = failure.value
    for kind, error_class in ERROR_KINDS.items():
        if isinstance(exc, error_class):
            error: JsonObject = {
                "kind": BORROWED_ERROR_KINDS.get(type(exc), kind),
                "text": str(exc),
            }
            if isinstance(exc, RateLimitError):
                error["retry_after"] = round(exc.retry_after, 3)
            if isinstance(exc, RemoteError | RequestLostError):
                error["member"] = exc.member
            return error
    log.failure("Unhandled error in an API request", failure=failure)
    return {
        "kind": "internal",
        "text": "internal error; see the node's log for details",
    }


@dataclass
class _Window:
    """
    How much a stream may send before the client has to resume it.

    A client that waits for one response must read whatever precedes it, so it cannot
    slow a single stream down by not reading.
    """

    limit_bytes: int
    used_bytes: int = 0

    @property
    def is_full(self) -> bool:
        return self.used_bytes >= self.limit_bytes


@implementer(IPushProducer)
class _FlowControl:
    """
    A producer that is told when the transport's write buffer fills or drains.

    The connection cannot be registered as the producer itself, because ``LineReceiver``
    already uses the same method names to pause its input.
    """

    def __init__(self, set_client_reading: Callable[[bool], None]) -> None:
        self._set_client_reading = set_client_reading

    def pauseProducing(self) -> None:
        self._set_client_reading(False)

    def resumeProducing(self) -> None:
        self._set_client_reading(True)

    def stopProducing(self) -> None:
        self._set_client_reading(False)


def _take_item(stream: ItemStream) -> Result | None:
    """Return a stream's next item. If the stream raises, mark it as failed instead."""
    try:
        return stream.take()
    except Exception:  # The failure is reported to the client when the stream ends.
        stream.finished = True
        stream.failure = Failure()
        return None


def _encode_response(response: JsonObject) -> bytes:
    """Encode a response as JSON in ASCII, which is safe to print on any terminal."""
    # msgspec is much faster, but cannot escape other characters. It also rejects the
    # surrogates that stand for invalid bytes in a member's name.
    with suppress(UnicodeEncodeError):
        encoded = msgspec.json.encode(response)
        if encoded.isascii():
            return encoded
    return json.dumps(msgspec.to_builtins(response)).encode("ascii")


def _parse_request(line: bytes) -> JsonObject:
    try:
        request = json.loads(line)
    except (ValueError, RecursionError):
        request = None
    if not isinstance(request, dict):
        example = '{"v":1,"id":1,"do":"status"}'
        raise UsageError(f"a request must be a JSON object, such as {example}")
    return request


def _request_id(request: JsonObject) -> int:
    request_id: Any = request.get("id")
    if not _is_integer(request_id) or not 0 <= request_id <= MAX_NUMBER:
        raise UsageError(f"id must be an integer from 0 to {MAX_NUMBER}")
    return int(request_id)


def _parse_envelope(request: JsonObject) -> tuple[str, int | None]:
    """Check a request's API version, and return its ``do`` and ``chain`` fields."""
    if not _is_integer(request.get("v")) or request["v"] != API_VERSION:
        raise UsageError(f"unsupported API version; this node needs v = {API_VERSION}")
    name = request.get("do")
    if not isinstance(name, str):
        raise UsageError('the field "do" must name a request, such as "status"')
    chain = request.get("chain")
    if chain is not None and not _is_integer(chain):
        raise UsageError('the request field "chain" must be an integer')
    return name, chain


def _parse_window(request: JsonObject) -> _Window | None:
    limit_bytes: int | None = request.get("window")
    if limit_bytes is None:
        return None
    if not _is_integer(limit_bytes) or limit_bytes < 1:
        raise UsageError('the request field "window" must be a positive integer')
    return _Window(limit_bytes=limit_bytes)


def _parse_written(request: JsonObject) -> int | None:
    """Return a request's ``written_ms`` field, if it has one."""
    written_ms: int | None = request.get("written_ms")
    has_token = isinstance(request.get("token"), str)
    if written_ms is not None and not (_is_integer(written_ms) and has_token):
        raise UsageError(
            'the request field "written_ms" must be an integer, and needs a "token"'
        )
    return written_ms


def _is_integer(value: object) -> bool:
    """Return whether a decoded JSON value is an integer. Booleans do not count."""
    return isinstance(value, int) and not isinstance(value, bool)
