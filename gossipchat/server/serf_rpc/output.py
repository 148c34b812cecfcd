"""Write responses to an RPC client, as fast as it reads them."""

from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer
from twisted.logger import Logger
from zope.interface import implementer

from gossipchat.server.api.turns import Pacer

log = Logger()

MAX_QUEUED_RECORD_BYTES = 262_144
"""Size of the stream records that may wait for a slow client. Like a Serf agent, the
node drops any further ones."""


class _Queued(NamedTuple):
    pieces: Iterable[bytes]
    record_bytes: int
    written: Deferred[None]


@implementer(IPushProducer)
class RpcOutput:
    """
    The queue of responses and streamed events to be written to one RPC client.

    A long response is written in pieces. Streamed events wait until it is complete,
    because the protocol has no way to interleave the two.
    """

    def __init__(self, transport: Any, pacer: Pacer) -> None:
        self._transport = transport
        self._pacer = pacer
        self._queue: deque[_Queued] = deque()
        self._record_bytes = 0
        self._has_dropped = False
        self._is_closed = False
        self._resumed: Deferred[None] | None = None
        transport.registerProducer(self, True)

    def respond(self, pieces: Iterable[bytes]) -> Deferred[None]:
        """
        Queue a response, and return a Deferred that fires once all of it is written.
        """
        return self._enqueue(pieces, record_bytes=0)

    def send_record(self, record: bytes) -> None:
        """Queue a streamed event, or drop it if the client is reading too slowly."""
        if self._record_bytes + len(record) <= MAX_QUEUED_RECORD_BYTES:
            self._record_bytes += len(record)
            self._enqueue([record], record_bytes=len(record))
        elif not self._has_dropped:
            self._has_dropped = True
            log.warn("dropping events for an RPC client that is not reading them")

    def pauseProducing(self) -> None:
        """Stop writing, because the transport's buffer is full."""
        self._resumed = self._resumed or Deferred()

    def resumeProducing(self) -> None:
        """Resume writing, because the transport's buffer has drained."""
        resumed = self._resumed
        self._resumed = None
        if resumed is not None:
            resumed.callback(None)

    def stopProducing(self) -> None:
        """Discard all output, because the connection has closed."""
        self._is_closed = True
        self.resumeProducing()

    def _enqueue(self, pieces: Iterable[bytes], record_bytes: int) -> Deferred[None]:
        item = _Queued(pieces=pieces, record_bytes=record_bytes, written=Deferred())
        self._queue.append(item)
        if len(self._queue) == 1:
            Deferred.fromCoroutine(self._write_queue())
        return item.written

    async def _write_queue(self) -> None:
        while self._queue:
            item = self._queue[0]
            for piece in item.pieces:
                await self._pacer.step()
                if self._resumed is not None:
                    await self._resumed
                if self._is_closed:
                    break
                self._transport.write(piece)
            self._record_bytes -= item.record_bytes
            # The callback may queue more. It must not start a second writer.
            item.written.callback(None)
            self._queue.popleft()
