"""
Queue the output for one client, and write it as the client reads.

Output is of two kinds. *Essential* lines respond to the client's commands or change its
own state. They are never dropped, and they stay bounded because commands pause while
the queue is full. *Relayed* lines report what other users do, at a rate that those
users choose. If a client falls far behind, new lines are dropped, starting with those
from the nodes that already have the most in its queue. A flood therefore neither
disconnects the client nor hides other people's messages.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred

from gossipchat.api.pacing import Pacer
from gossipchat.memory import MemoryUsage

BACKLOG_BYTES = 1024 * 1024
"""Size of a client's queue above which it skips the lines of heavy senders. At twice
this size, it skips all relayed lines."""

TOTAL_BACKLOG_BYTES = 4 * 1024 * 1024
"""Like ``BACKLOG_BYTES``, for the queues of all clients together."""

FAIR_SHARE_BYTES = 16 * 1024
"""Bytes that one sender can have in a client's queue without being treated as a heavy
sender, whose lines are skipped first. A client whose whole queue is smaller than this
is not affected by ``TOTAL_BACKLOG_BYTES``."""

WINDOW_BYTES = 16 * 1024
"""Size of the queued essential lines above which a client's commands wait."""

MAX_ESSENTIAL_BYTES = 1024 * 1024
"""Size of the queued essential lines at which a client is disconnected. The limit is an
eighth of this while the queues of all clients together are full."""

CHUNK_OVERHEAD_BYTES = 100
"""The approximate memory that a chunk takes in addition to its data."""


class LineWriter(Protocol):
    """The sending half of a client's connection."""

    is_send_buffer_full: bool
    """Whether the client has to read before more should be written."""

    def send_lines(self, data: bytes) -> None:
        """Send one or more lines, each of which must end in CRLF."""


@dataclass
class OutputTotals:
    """Counters for the queued and dropped output of all IRC clients together."""

    queued_bytes: int = 0
    skipped: int = 0
    """The number of times that a client has skipped a message or another event."""

    def usage(self) -> MemoryUsage:
        """Return the send queues' memory usage, for the node's status and metrics."""
        return MemoryUsage(
            name="irc_output",
            used=self.queued_bytes,
            limit=2 * TOTAL_BACKLOG_BYTES,
            overflows=self.skipped,
        )


class _Chunk(NamedTuple):
    data: bytes
    sender: Hashable
    """The sender who caused these lines, or None if they must never be skipped."""

    @property
    def size(self) -> int:
        return len(self.data) + CHUNK_OVERHEAD_BYTES


class SendQueue:
    """
    The lines that are waiting for one client.

    Args:
        writer: The client's connection. It must call ``resume`` when it has drained.
        pacer: Spreads a long queue over turns of the reactor.
        totals: Shared by all send queues.
        skip_notice: Returns the line that tells the client that it has missed lines.
    """

    def __init__(
        self,
        writer: LineWriter,
        pacer: Pacer,
        totals: OutputTotals,
        skip_notice: Callable[[], bytes],
    ) -> None:
        self._writer = writer
        self._pacer = pacer
        self._totals = totals
        self._skip_notice = skip_notice
        self._chunks: deque[_Chunk] = deque()
        self._bytes_by_sender: Counter[Hashable] = Counter()
        self._queued_notice: _Chunk | None = None
        self._room_waiters: list[Deferred[None]] = []
        self._is_draining = False
        self.queued_bytes = 0
        self.is_closed = False

    @property
    def has_room(self) -> bool:
        """Whether the queue can accept more replies to the client's commands."""
        return self._bytes_by_sender[None] < WINDOW_BYTES

    @property
    def has_relayed_lines(self) -> bool:
        """Whether any lines from other users are waiting."""
        return self.queued_bytes > self._bytes_by_sender[None]

    @property
    def is_overflowing(self) -> bool:
        """
        Whether the client must be disconnected for leaving too many replies unread.
        """
        limit = MAX_ESSENTIAL_BYTES
        if self._totals.queued_bytes > 2 * TOTAL_BACKLOG_BYTES:
            limit //= 8
        return self._bytes_by_sender[None] > limit

    async def wait_for_room(self) -> None:
        """Wait until ``has_room`` is true, or the queue is closed."""
        while not self.has_room:
            waiter: Deferred[None] = Deferred()
            self._room_waiters.append(waiter)
            await waiter

    def admit(self, sender: Hashable) -> bool:
        """
        Return whether the queue has room for more relayed lines from ``sender``.

        If not, a notice that lines were skipped is queued, unless one is already
        waiting.
        """
        if self.queued_bytes < FAIR_SHARE_BYTES:
            return True
        fullness = max(
            self.queued_bytes / BACKLOG_BYTES,
            self._totals.queued_bytes / TOTAL_BACKLOG_BYTES,
        )
        is_light = self._bytes_by_sender[sender] < FAIR_SHARE_BYTES
        if fullness < (2 if is_light else 1):
            return True
        self._totals.skipped += 1
        if self._queued_notice is None:
            self._queued_notice = _Chunk(self._skip_notice(), sender=None)
            self._enqueue(self._queued_notice)
        return False

    def put(self, data: bytes, sender: Hashable = None) -> None:
        """
        Write lines to the client, or queue them if it is behind.

        Args:
            data: One or more lines, each ending in CRLF.
            sender: A sender that ``admit`` has accepted, or None for essential lines.
        """
        if self.is_closed:
            return
        if self._chunks or self._writer.is_send_buffer_full:
            self._enqueue(_Chunk(data, sender))
        else:
            self._writer.send_lines(data)

    def resume(self) -> None:
        """Continue writing, because the client has read the earlier output."""
        if self._chunks and not self._is_draining:
            self._is_draining = True
            Deferred.fromCoroutine(self._drain())

    def close(self, *, flush: bool) -> None:
        """Stop sending. With ``flush``, the queued essential lines are written."""
        self.is_closed = True
        while self._chunks:
            chunk = self._dequeue()
            if flush and chunk.sender is None:
                self._writer.send_lines(chunk.data)
        # The waiting commands must not run in the middle of closing the client.
        if self._room_waiters:
            self._pacer.wait().addCallback(lambda _: self._wake_waiters())

    async def _drain(self) -> None:
        while self._chunks and not self._writer.is_send_buffer_full:
            if self._pacer.has_time():
                self._writer.send_lines(self._dequeue().data)
                if self._room_waiters and self.has_room:
                    self._wake_waiters()
            else:
                await self._pacer.wait()
        self._is_draining = False

    def _wake_waiters(self) -> None:
        waiters = self._room_waiters
        self._room_waiters = []
        for waiter in waiters:
            waiter.callback(None)

    def _enqueue(self, chunk: _Chunk) -> None:
        self._chunks.append(chunk)
        self._charge(chunk.sender, chunk.size)

    def _dequeue(self) -> _Chunk:
        chunk = self._chunks.popleft()
        self._charge(chunk.sender, -chunk.size)
        if chunk is self._queued_notice:
            self._queued_notice = None
        return chunk

    def _charge(self, sender: Hashable, size: int) -> None:
        self.queued_bytes += size
        self._totals.queued_bytes += size
        self._bytes_by_sender[sender] += size
        if not self._bytes_by_sender[sender]:
            del self._bytes_by_sender[sender]
