"""
Pace transfer connections so that they do not delay chat messages and pings.

TCP fills the queue of the slowest hop, which on a home router can hold seconds of data.
Chat messages and pings would wait in the same queue. A sender therefore limits its
unacknowledged bytes to a *window*, and adjusts that window so that the round trip stays
``TARGET_DELAY`` above its minimum, as in LEDBAT (RFC 6817).

A node's connections together add only ``TARGET_DELAY``, because they measure the same
queue and steer it toward the same length. This requires each of them to know the round
trip with an *empty* queue. A connection that starts late would mistake the existing
queueing delay for the path's own latency, and add more delay on top. The sender
therefore pauses all connections briefly, so that the new one can measure an empty
queue.

A connection sends *segments*, whose size follows the window, rather than whole blocks.
On a slow uplink, sending a single block would take longer than ``TARGET_DELAY``.
"""

from collections import deque
from collections.abc import Collection, Hashable
from hashlib import blake2s
from math import inf
from operator import attrgetter
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import StartTimer
from gossipchat.cluster.transfers.events import Effect, SendTransferFrame
from gossipchat.cluster.transfers.messages import MAX_MESSAGE_BYTES
from gossipchat.cluster.wire.frames import (
    MAX_SEGMENT_BYTES,
    MAX_SEGMENT_PARTS,
    NONCE_BYTES,
    SegmentAck,
    TransferSegment,
)

TARGET_DELAY = 0.05
"""Seconds of queueing that all of a node's transfers may cause together."""

MIN_WINDOW = 4096
INITIAL_WINDOW = 8192
MAX_WINDOW = 2 << 20

EFFICIENT_WINDOW = 128 << 10
"""Window below which a delay in the two processes does not count on a short path. The
segments of a smaller one cost almost as much time each, so shrinking would not end that
delay, and many busy connections would all fall to ``MIN_WINDOW``."""

MAX_TOTAL_WINDOW = 4 << 20
"""Limit in bytes on the sum of all send windows. It is divided evenly among the
connections that are sending."""

WINDOW_INCREMENT = 2048
"""Bytes added to a window per round trip. This makes competing windows converge."""

MIN_SEGMENT_BYTES = 2048
"""Blocks are sent in segments as small as this, because a whole block would occupy a
slow uplink for longer than ``TARGET_DELAY``."""

EARLY_ACK_BYTES = MIN_SEGMENT_BYTES * 3 // 4
"""Received bytes from which their ack goes along with a segment. It would soon need a
write of its own, and wake the peer."""

MAX_UNACKED_SEGMENTS = 256

CALIBRATION_PAUSE = 3 * TARGET_DELAY
"""Seconds for which sending stops so that the queue drains."""

SHORT_ROUND_TRIP = TARGET_DELAY / 5
"""A minimum round trip below this needs no pause, as it can hide hardly any queue."""

MIN_PAUSE_INTERVAL = 2.0
"""Minimum seconds between pauses, which any receiver can cause by reconnecting."""

CALIBRATION_INTERVAL = 60.0
"""Seconds after which the minimum round trip is measured again, as routes change."""

MESSAGE_OVERHEAD = 64
"""Bytes of memory that a queued message uses in addition to its contents."""

_backlog_of = attrgetter("backlog")


class PauseEnded(NamedTuple):
    """
    The key of the timer that resumes sending after a brief pause.

    The pause lets network queues drain, so that the minimum round-trip time can be
    measured.
    """


class _SentSegment(Struct, gc=False):
    token: bytes
    size: int
    sent_at: float
    was_window_used: bool


class DelayWindow:
    """
    A connection's congestion window, which shrinks as the round-trip time rises.

    The window is the number of bytes that may be sent but not yet acknowledged.

    Attributes:
        size: The current window in bytes.
        is_calibrated: Whether a recent round trip was measured with an empty queue.
    """

    def __init__(self) -> None:
        self.size = float(INITIAL_WINDOW)
        self.is_calibrated = False
        self._minimum = inf
        self._previous_minimum = inf

    @property
    def needs_calibration(self) -> bool:
        """Whether the minimum round trip may include the delay of a queue."""
        base = min(self._minimum, self._previous_minimum)
        return not self.is_calibrated and base > SHORT_ROUND_TRIP

    def update(
        self, acked: int, round_trip: float, tcp_round_trip: float, *, may_grow: bool
    ) -> None:
        """Adjust the window after ``acked`` bytes were acknowledged."""
        self._minimum = min(self._minimum, round_trip)
        base = min(self._minimum, self._previous_minimum)
        # On a longer path, the kernel may be measuring only the way to a proxy.
        if base <= SHORT_ROUND_TRIP and self.size < EFFICIENT_WINDOW:
            round_trip = min(round_trip, tcp_round_trip)
        # At a given bandwidth, the round trip is proportional to the window. Scaling by
        # this ratio once per round trip therefore approaches the target without
        # overshooting it, as in FAST TCP.
        ratio = (base + TARGET_DELAY) / max(round_trip, 1e-6)
        gain = min(ratio, 2.0) - 1 + WINDOW_INCREMENT / self.size
        if gain < 0 or may_grow:
            self.size = min(max(self.size + acked * gain, MIN_WINDOW), MAX_WINDOW)

    def age(self) -> None:
        """
        Start a new period for measuring the minimum round-trip time.

        The minimum of the period that has just ended is retained, and older ones are
        discarded.
        """
        if self._minimum < inf:
            self._previous_minimum = self._minimum
            self._minimum = inf
        self.is_calibrated = False


class PacedConnection:
    """
    The state of one transfer connection in both directions.

    Outgoing messages wait in *lanes*, which take turns. A query therefore does not wait
    for megabytes of blocks, and one client of a relay cannot crowd out another.

    Attributes:
        used_at: When a message was last queued or received.
        heard_at: When a frame last arrived.
        is_late: Whether an ack is so overdue that the peer should not be a relay.
        owed_token: The token of the last segment received, until it is acknowledged.
        owed_bytes: The size of the segments that have not been acknowledged.
        relayed_from: The members whose messages were forwarded on this connection.
        lane_bytes: The memory that each lane uses.
        backlog: The memory that all lanes use together.
        in_flight: The bytes that were sent and have not been acknowledged.
    """

    def __init__(self, number: int, peer: AuthorKey, dialed: bool, now: float) -> None:
        self.number = number
        self.peer = peer
        self.dialed = dialed
        self.used_at = now
        self.heard_at = now
        self.is_late = False
        self.owed_token: bytes | None = None
        self.owed_bytes = 0
        self.relayed_from: dict[AuthorKey, None] = {}
        self.window = DelayWindow()
        self.lane_bytes: dict[Hashable, int] = {}
        self.backlog = 0
        self.in_flight = 0
        self._lanes: dict[Hashable, deque[bytes]] = {}
        self._unsent = memoryview(b"")
        self._unacked: deque[_SentSegment] = deque()
        self._incomplete = bytearray()

    @property
    def has_output(self) -> bool:
        """Whether anything is waiting to be sent."""
        return bool(self._lanes or self._unsent)

    @property
    def is_quiet(self) -> bool:
        """Whether hardly anything is waiting to be sent or to be acknowledged."""
        return self.backlog + len(self._unsent) + self.in_flight < MIN_WINDOW

    @property
    def waiting_since(self) -> float:
        """When the oldest unacknowledged segment was sent, or infinity."""
        return self._unacked[0].sent_at if self._unacked else inf

    def enqueue(self, lane: Hashable, message: bytes) -> None:
        """Add an encoded message to one of the connection's outgoing queues (lanes)."""
        size = len(message) + MESSAGE_OVERHEAD
        self._lanes.setdefault(lane, deque()).append(message)
        self.lane_bytes[lane] = self.lane_bytes.get(lane, 0) + size
        self.backlog += size

    def drop_lane(self, lane: Hashable) -> None:
        """Discard all messages in one of the connection's outgoing queues (lanes)."""
        self._lanes.pop(lane, None)
        self.backlog -= self.lane_bytes.pop(lane, 0)

    def next_segment_size(self, max_window: int) -> int:
        """
        Return how many bytes the next segment may carry, or 0 if none can be sent now.
        """
        if not self.has_output or len(self._unacked) >= MAX_UNACKED_SEGMENTS:
            return 0
        window = min(int(self.window.size), max_window)
        size = min(max(window // 4, MIN_SEGMENT_BYTES), MAX_SEGMENT_BYTES)
        return size if self.in_flight + size <= window else 0

    def take_segment(self, max_size: int, token: bytes, now: float) -> TransferSegment:
        """
        Build the next segment from up to ``max_size`` bytes of queued messages.

        The segment counts as in flight until the peer acknowledges its ``token``.
        """
        parts: list[bytes] = []
        size = 0
        while self.has_output and size < max_size and len(parts) < MAX_SEGMENT_PARTS:
            part = self._take_part(max_size - size)
            parts.append(part)
            size += len(part)
        self.in_flight += size
        # A window that is not being used says nothing about the network.
        was_window_used = 2 * self.in_flight >= self.window.size or self.has_output
        self._unacked.append(_SentSegment(token, size, now, was_window_used))
        return TransferSegment(
            token=token, parts=tuple(parts), is_partial=bool(self._unsent)
        )

    def acknowledge(
        self, token: bytes, now: float, tcp_round_trip: float = inf
    ) -> None:
        """
        Process a cumulative ack for the segment with this token and all earlier ones.

        Raises:
            DecodeError: No unacknowledged segment has this token.
        """
        acked = 0
        while self._unacked:
            segment = self._unacked.popleft()
            acked += segment.size
            if segment.token == token:
                self.in_flight -= acked
                round_trip = now - segment.sent_at
                self.window.update(
                    acked, round_trip, tcp_round_trip, may_grow=segment.was_window_used
                )
                return
        raise DecodeError("ack", token, "the token of an unacknowledged segment")

    def take_ack(self) -> SegmentAck | None:
        """Return the ack for all the segments received, unless it has been sent."""
        token = self.owed_token
        self.owed_token = None
        self.owed_bytes = 0
        return None if token is None else SegmentAck(token=token)

    def reassemble(self, segment: TransferSegment) -> list[bytes]:
        """
        Return the encoded messages that a received segment completes.

        Raises:
            DecodeError: A message is too large.
        """
        messages = []
        for position, part in enumerate(segment.parts, start=1):
            size = len(self._incomplete) + len(part)
            if size > MAX_MESSAGE_BYTES:
                raise DecodeError("transfer", size, f"at most {MAX_MESSAGE_BYTES}")
            if segment.is_partial and position == len(segment.parts):
                self._incomplete += part
            elif self._incomplete:
                messages.append(b"".join((self._incomplete, part)))
                self._incomplete.clear()
            else:
                messages.append(part)
        return messages

    def _take_part(self, max_size: int) -> bytes:
        if not self._unsent:
            message = self._next_message()
            if len(message) <= max_size:
                return message  # This saves a copy.
            self._unsent = memoryview(message)
        part = bytes(self._unsent[:max_size])
        self._unsent = self._unsent[max_size:]
        return part

    def _next_message(self) -> bytes:
        lane = next(iter(self._lanes))
        messages = self._lanes.pop(lane)
        message = messages.popleft()
        size = len(message) + MESSAGE_OVERHEAD
        self.backlog -= size
        self.lane_bytes[lane] -= size
        if messages:
            self._lanes[lane] = messages  # Go to the back of the queue.
        else:
            del self.lane_bytes[lane]
        return message


class SegmentSender:
    """
    Decide when each of a node's transfer connections may send.

    Args:
        connections: A live view of the open connections.
        secret: Random bytes that no other node knows. They make the tokens of segments
            unpredictable, so that a receiver cannot enlarge its window by acknowledging
            segments that are still in the queue.
    """

    def __init__(self, connections: Collection[PacedConnection], secret: bytes) -> None:
        self._connections = connections
        self._ready: dict[PacedConnection, None] = {}
        """The connections that may have output."""
        self._secret = secret
        self._segment_count = 0
        self._is_paused = False
        self._paused_at = -inf
        self._aged_at = -inf

    def enqueue(self, connection: PacedConnection, lane: Hashable, data: bytes) -> None:
        """Queue a message for ``send``."""
        connection.enqueue(lane, data)
        self._ready[connection] = None

    def forget(self, connection: PacedConnection) -> None:
        """Send nothing more on a connection that has closed."""
        self._ready.pop(connection, None)

    def backlog(self) -> int:
        """Return the memory that all queued messages use."""
        return sum(map(_backlog_of, self._ready))

    def send(self, now: float) -> list[Effect]:
        """Send as much queued data as each connection's congestion window allows."""
        effects: list[Effect] = []
        if self._ready and now >= self._aged_at + CALIBRATION_INTERVAL:
            self._aged_at = now
            for connection in self._connections:
                connection.window.age()
        busy = []
        for connection in list(self._ready):
            if connection.is_quiet:
                # A greeting or a small request fills no queue, and must not wait.
                effects += self._send_segments(connection, MAX_WINDOW, now)
            else:
                busy.append(connection)
        if busy and not self._is_paused and self._needs_pause(busy, now):
            self._is_paused = True
            self._paused_at = now
            effects.append(StartTimer(PauseEnded(), CALIBRATION_PAUSE))
        if busy and not self._is_paused:
            sending = sum(item.in_flight >= MIN_WINDOW for item in self._connections)
            max_window = MAX_TOTAL_WINDOW // max(1, sending)
            for connection in busy:
                effects += self._send_segments(connection, max_window, now)
        return effects

    def end_pause(self, now: float) -> list[Effect]:
        """
        Resume sending after the pause that lets network queues drain.

        Each busy connection sends one small segment, which measures its round-trip time
        without any queueing delay.
        """
        self._is_paused = False
        effects: list[Effect] = []
        for connection in self._ready:
            if connection.has_output:
                connection.window.is_calibrated = True
            if connection.next_segment_size(MAX_WINDOW):
                effects.append(self._send_segment(connection, MIN_SEGMENT_BYTES, now))
        return effects

    def _needs_pause(self, ready: list[PacedConnection], now: float) -> bool:
        uncalibrated = [
            connection
            for connection in ready
            if connection.window.needs_calibration and connection.backlog > MIN_WINDOW
        ]
        if not uncalibrated:
            return False
        if sum(connection.in_flight for connection in self._connections) < MIN_WINDOW:
            # The network queue is already empty, so no pause is needed. That holds only
            # for the first connection to send, so only that one counts as calibrated.
            uncalibrated[0].window.is_calibrated = True
            return False
        return now >= self._paused_at + MIN_PAUSE_INTERVAL

    def _send_segments(
        self, connection: PacedConnection, max_window: int, now: float
    ) -> list[Effect]:
        effects: list[Effect] = []
        while connection.has_output:
            size = connection.next_segment_size(max_window)
            if not size:
                return effects
            effects.append(self._send_segment(connection, size, now))
        del self._ready[connection]
        return effects

    def _send_segment(
        self, connection: PacedConnection, size: int, now: float
    ) -> SendTransferFrame:
        self._segment_count += 1
        counter = self._segment_count.to_bytes(8)
        token = blake2s(counter, key=self._secret, digest_size=NONCE_BYTES).digest()
        segment = connection.take_segment(size, token, now)
        is_ack_due = connection.owed_bytes >= EARLY_ACK_BYTES
        ack = connection.take_ack() if is_ack_due else None
        return SendTransferFrame(connection.number, segment, ack)
