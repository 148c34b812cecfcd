"""
One program that asks a node: its requests under way, and the answers on their way.

Whatever it sends or leaves unread, what it makes the node remember is bounded.
docs/reference/api.md has the form of the lines; what can be asked is in ``requests.py``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import (
    IHalfCloseableProtocol,
    IPushProducer,
    IReactorTime,
    IWriteDescriptor,
)
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.basic import LineReceiver
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat import __version__
from gossipchat.api.fields import MAX_NUMBER, is_integer
from gossipchat.api.protocol import API_VERSION, ERROR_KINDS, JsonObject
from gossipchat.api.requests import ClientRequests
from gossipchat.api.streams import ItemStream
from gossipchat.errors import RateLimitError
from gossipchat.node.api import ChatNode, RefusedError, UsageError

log = Logger()

MAX_REQUEST_BYTES = 256 * 1024
"""Of one request; a longer one ends the connection."""

MAX_PENDING_REQUESTS = 512
"""Requests without an answer; above it nothing more is read from the connection."""

MAX_STREAMS = 16
"""Streams under way on one connection; the next is refused."""

ITEMS_PER_TURN = 64
"""Of one stream, in one turn of the reactor: a few milliseconds."""


@implementer(IHalfCloseableProtocol)
class ApiConnection(LineReceiver):
    """
    The lines of one program, and what it is sent.

    Args:
        may_ask: names of requests; None: all.
    """

    transport: Any  # none of Twisted's interfaces has all that a socket can
    delimiter = b"\n"
    MAX_LENGTH = MAX_REQUEST_BYTES

    def __init__(
        self,
        node: ChatNode,
        wall_ms: Callable[[], int],
        reactor: IReactorTime,
        allowed_requests: frozenset[str] | None = None,
    ) -> None:
        self._node = node
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._requests = ClientRequests(
            node, wall_ms, self._stop_stream, allowed_requests
        )
        self._asks: set[int] = set()
        self._streams: dict[int, ItemStream] = {}
        self._sending: set[int] = set()
        """Streams whose items are being sent, or go on in the reactor's next turn."""
        self._broken_chain: int | None = None
        self._unread = False
        """The client leaves unread what was sent to it."""
        self._gone = False
        self._last = False
        """No more requests will come."""
        self._sent_ms = 0
        """When something was last written at once, by the machine's clock."""
        self.closed: Deferred[None] = Deferred()
        """Fires when the connection is closed."""

    def connectionMade(self) -> None:
        """Say who is here."""
        self.transport.registerProducer(_ReadByClient(self.set_client_reading), True)
        self._send(
            {
                "gossipchat": __version__,
                "v": API_VERSION,
                "name": self._node.name,
                "id": self._node.key.hex(),
                "nick": self._node.nick,
            }
        )

    def lineReceived(self, line: bytes) -> None:
        """One request."""
        number = None
        try:
            asked = _parsed(line)
            number = _number_of(asked)
            self._begin(number, asked)
        except UsageError:
            self._send_error(Failure(), number)

    def lineLengthExceeded(self, line: bytes) -> None:
        """No request is that long."""
        text = f"a request has {MAX_REQUEST_BYTES} bytes at most"
        self._send_error(Failure(UsageError(text)), None)
        self.close()

    def readConnectionLost(self) -> None:
        """Nothing more is asked: answer what has been, then close."""
        self._last = True
        for number, stream in list(self._streams.items()):
            if stream.follows:
                self._streams.pop(number).stop()
        self._close_if_done()

    def writeConnectionLost(self) -> None:
        """Nobody reads any more."""
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Forget everything that was under way."""
        self._gone = True
        self._drop_streams()
        self._requests.do_logout()
        self.closed.callback(None)

    def close(self) -> None:
        """Close once what was sent has been taken."""
        self._drop_streams()
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def close_with_error(self, reason: str) -> None:
        """Say *why*, and close."""
        self._send_error(Failure(RefusedError(reason)), None)
        self.close()

    def abort(self) -> None:
        """Close at once."""
        if not self._gone:
            self.transport.abortConnection()

    def set_client_reading(self, is_so: bool) -> None:
        """Whether the client reads what is sent to it."""
        self._unread = not is_so
        self._read_if_free()
        for number in list(self._streams):
            self._send_items(number)

    # --- requests -----------------------------------------------------------

    def _begin(self, number: int, asked: JsonObject) -> None:
        if not is_integer(asked.get("v")) or asked["v"] != API_VERSION:
            raise UsageError(f"this node speaks v = {API_VERSION}")
        do, chain = asked.get("do"), asked.get("chain")
        if not isinstance(do, str):
            raise UsageError("do must name what is wanted, as in status")
        if chain is not None and not is_integer(chain):
            raise UsageError("chain must be a whole number of your choice")
        if number in self._asks or number in self._streams:
            raise UsageError(f"request {number} is still under way")
        if chain is not None and chain == self._broken_chain:
            raise RefusedError("an earlier request of this chain was refused")
        self._asks.add(number)
        answered: Deferred[Any] = maybeDeferred(self._requests.dispatch, do, asked)
        answered.addCallback(self._answer, number)
        answered.addErrback(self._refuse, number, chain)
        answered.addBoth(lambda _: self._ask_done(number))
        self._read_if_free()

    def _answer(self, answer: JsonObject | ItemStream, number: int) -> None:
        if not isinstance(answer, ItemStream):
            self._send({"id": number, "ok": answer})
        elif len(self._streams) >= MAX_STREAMS:
            raise RefusedError(
                f"{MAX_STREAMS} streams are under way here: stop one, or connect once"
                " more"
            )
        elif not self._gone:
            self._streams[number] = answer
            answer.start(lambda: self._send_items(number))

    def _refuse(self, failure: Failure, number: int, chain: int | None) -> None:
        if chain is not None:
            self._broken_chain = chain
        self._send_error(failure, number)

    def _ask_done(self, number: int) -> None:
        self._asks.discard(number)
        self._read_if_free()
        self._close_if_done()

    def _read_if_free(self) -> None:
        """Read no more requests than can be answered and are fetched."""
        busy = self._unread or len(self._asks) >= MAX_PENDING_REQUESTS
        if self._gone or busy == self.paused:
            return
        if busy:
            self.pauseProducing()  # type: ignore[no-untyped-call]
        else:
            self.resumeProducing()  # type: ignore[no-untyped-call]

    def _close_if_done(self) -> None:
        if self._last and not self._asks and not self._streams:
            self.close()

    # --- streams ------------------------------------------------------------

    def _send_items(self, number: int) -> None:
        """Send what stream *number* has, for as long as the client reads."""
        stream = self._streams.get(number)
        if stream is None or number in self._sending:
            return
        self._sending.add(number)
        for _ in range(ITEMS_PER_TURN):
            try:
                item = None if self._unread else stream.take()
            except Exception:  # a bug, which is told and logged as the stream's end
                item, stream.finished, stream.failure = None, True, Failure()
            if item is None:
                self._sending.discard(number)
                if stream.finished and not self._unread:
                    self._end_stream(number, stream.failure)
                return
            self._send({"id": number, "item": item})
        self._reactor.callLater(0, self._go_on, number)

    def _go_on(self, number: int) -> None:
        self._sending.discard(number)
        self._send_items(number)

    def _end_stream(self, number: int, failure: Failure | None) -> None:
        self._streams.pop(number).stop()
        if failure is None:
            self._send({"id": number, "end": True})
        else:
            self._send_error(failure, number)
        self._close_if_done()

    def _stop_stream(self, number: int) -> bool:
        """The client wants no more of stream *number*; whether there was one."""
        there = number in self._streams
        if there:
            self._end_stream(number, None)
        return there

    def _drop_streams(self) -> None:
        streams, self._streams = self._streams, {}
        for stream in streams.values():
            stream.stop()

    # --- writing ------------------------------------------------------------

    def _send_error(self, failure: Failure, number: int | None) -> None:
        self._send({"id": number, "error": error_object(failure)})

    def _send(self, message: JsonObject) -> None:
        """Write one line: at once, but for those that follow in the same millisecond;
        these go together in the reactor's next turn."""
        if self._gone:
            return
        self.transport.write(json.dumps(message).encode("ascii") + b"\n")
        now_ms = self._wall_ms()
        if now_ms != self._sent_ms:
            self._sent_ms = now_ms
            self._write_now()

    def _write_now(self) -> None:
        """Hand to the kernel what it takes: a turn of the reactor is half a
        millisecond. An error shows again in that turn, and ends the connection."""
        socket: Any = self.transport
        is_socket: bool = IWriteDescriptor.providedBy(self.transport)
        if is_socket and socket.connected and not socket.disconnecting:
            socket.doWrite()


@implementer(IPushProducer)
class _ReadByClient:
    """Told by the transport when the client doesn't read, and when it does again."""

    def __init__(self, tell: Callable[[bool], None]) -> None:
        self._tell = tell

    def pauseProducing(self) -> None:
        self._tell(False)

    def resumeProducing(self) -> None:
        self._tell(True)

    def stopProducing(self) -> None:
        self._tell(False)


def _parsed(line: bytes) -> JsonObject:
    """The JSON object in *line*. Raises UsageError with the form that is wanted."""
    try:
        asked = json.loads(line)
    except (ValueError, RecursionError):
        asked = None
    if not isinstance(asked, dict):
        form = '{"v":1,"id":1,"do":"status"}'
        raise UsageError(f"a request is a JSON object: {form}")
    return asked


def _number_of(asked: JsonObject) -> int:
    """The number that a request is asked under. Raises UsageError."""
    number: Any = asked.get("id")
    if not is_integer(number) or not 0 <= number <= MAX_NUMBER:
        raise UsageError("id must be a whole number of your choice")
    return int(number)


def error_object(failure: Failure) -> JsonObject:
    """What went wrong, in the words of docs/reference/api.md; surprises are logged."""
    problem = failure.value
    for kind, error in ERROR_KINDS.items():
        if isinstance(problem, error):
            told: JsonObject = {"kind": kind, "text": str(problem)}
            if isinstance(problem, RateLimitError):
                told["retry_after"] = round(problem.retry_after, 3)
            return told
    log.failure("a program's request failed", failure=failure)
    text = "something broke in the node; its log says what"
    return {"kind": "internal", "text": text}
