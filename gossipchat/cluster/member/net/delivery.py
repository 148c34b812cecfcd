"""
Find out whether the data that was written to a link is reaching the peer.

TCP hides a partition from the application: writes succeed, and the kernel retransmits
them for minutes. A node needs to know within about a second, so that it can dial a
second link and stop relying on this one. There are two sources of that knowledge:

- ``KernelMonitor`` reads TCP's own state, which Linux exposes. It needs no traffic, and
  it can tell an unreachable host from a paused process, whose kernel still responds.
- ``AckMonitor`` works on any system. It asks the peer to confirm what it receives with
  ``LinkAck`` frames, so a paused peer looks the same as an unreachable one.

Each end of a link chooses for itself, so every node sends acks to the peers that ask
for them in their hello frames.
"""

import socket
import struct
import sys
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple, Protocol

CHECK_INTERVAL = 0.5
"""Seconds between checks of the links that have unacknowledged data."""

MAX_RETRANSMITS = 2
"""Number of failed retransmissions in a row after which a link is reported as silent.
TCP retransmits after a round trip plus at least 0.2 s, and then doubles the delay."""

ACK_DELAY = 0.25
"""Seconds for which a node collects input before it sends one ``LinkAck`` for all of
it."""

MIN_SILENCE = 1.0
"""Seconds without an ack after which a link on a fast path is reported as silent."""

SILENT_ROUND_TRIPS = 3
"""Round trips that are added to ``MIN_SILENCE``, which leaves TCP enough time to
retransmit a lost segment."""

TCP_INFO_LAYOUT = struct.Struct("=2xB21xI16xI20xI")
"""The fields ``tcpi_retransmits``, ``tcpi_unacked``, ``tcpi_last_data_sent`` and
``tcpi_rtt`` of Linux's ``struct tcp_info``."""


class DeliveryState(Enum):
    """Whether the peer is acknowledging the data that was written to a link."""

    COMPLETE = auto()
    PENDING = auto()
    """Some data is unacknowledged, but not for long enough to be a concern."""
    SILENT = auto()
    """The peer has stopped acknowledging data."""
    TIMED_OUT = auto()
    """The peer has been silent for so long that the link must be closed."""


class DeliveryMonitor(Protocol):
    """A source of information about the outgoing data of one link."""

    @property
    def has_unacked_data(self) -> bool:
        """Whether the peer has yet to acknowledge some of the data."""

    @property
    def is_stalled(self) -> bool:
        """Whether an acknowledgment is overdue, however slightly."""

    def check(self) -> DeliveryState:
        """
        Return the delivery state. Poll every ``CHECK_INTERVAL`` until ``COMPLETE``.
        """


class KernelMonitor:
    """
    Track whether a link's data is being delivered, using Linux's ``TCP_INFO``.

    The kernel enforces the timeout by failing the connection, so ``check`` never
    returns ``TIMED_OUT``.

    Args:
        tcp: The link's socket.
        timeout: Seconds for which data can remain unacknowledged.
    """

    def __init__(self, tcp: socket.socket, timeout: float) -> None:
        self._tcp = tcp
        if sys.platform == "linux":
            timeout_ms = min(int(timeout * 1000), 2**31 - 1)
            with suppress(OSError):  # Some sandboxes do not implement the option.
                tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)

    @property
    def has_unacked_data(self) -> bool:
        """Whether any segment is waiting for an acknowledgment."""
        return self._tcp_info().unacked > 0

    @property
    def is_stalled(self) -> bool:
        """Whether TCP is retransmitting."""
        return self._tcp_info().retransmits > 0

    @property
    def round_trip(self) -> float:
        """The smoothed round-trip time between the kernels, or 0 if it is unknown."""
        return self._tcp_info().round_trip

    def check(self) -> DeliveryState:
        """Return ``SILENT`` if ``MAX_RETRANSMITS`` retransmissions have failed."""
        info = self._tcp_info()
        if not info.unacked:
            return DeliveryState.COMPLETE
        # The latest retransmission has not failed until its ack is overdue.
        is_in_flight = info.since_sent < 2 * info.round_trip
        failed = info.retransmits - 1 if is_in_flight else info.retransmits
        if failed >= MAX_RETRANSMITS:
            return DeliveryState.SILENT
        return DeliveryState.PENDING

    def _tcp_info(self) -> "_TcpInfo":
        with suppress(OSError):  # The socket may have been closed.
            if sys.platform == "linux":
                info = self._tcp.getsockopt(
                    socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_LAYOUT.size
                )
                retransmits, unacked, sent_ms, rtt_us = TCP_INFO_LAYOUT.unpack(info)
                return _TcpInfo(
                    retransmits=retransmits,
                    unacked=unacked,
                    since_sent=sent_ms / 1e3,
                    round_trip=rtt_us / 1e6,
                )
        return _TcpInfo(retransmits=0, unacked=0, since_sent=0.0, round_trip=0.0)


class AckMonitor:
    """
    Track whether a link's data is being delivered, using ``LinkAck`` frames.

    Time is measured by counting checks instead of reading a clock. A node that was
    paused or asleep therefore does not blame the peer for acks that it has yet to read.

    Args:
        timeout: Seconds for which the peer can remain silent.

    Attributes:
        round_trip: The path's round-trip time in seconds. It is a cautious guess until
            the link replaces it with a measurement.
    """

    def __init__(self, timeout: float) -> None:
        self.round_trip = 1.0
        self._timeout = timeout
        self._written_bytes = 0
        self._awaited_bytes = 0
        self._acked_bytes = 0
        self._seconds_without_ack = 0.0
        self._seconds_without_input = 0.0

    @property
    def has_unacked_data(self) -> bool:
        """Whether the peer has yet to acknowledge some of the data."""
        return self._acked_bytes < self._awaited_bytes

    @property
    def is_stalled(self) -> bool:
        """Whether acks have stopped, even if other frames still arrive."""
        return self._seconds_without_ack > CHECK_INTERVAL + self.round_trip

    def record_write(self, size: int, *, expects_ack: bool) -> None:
        """Count bytes that were written to the link."""
        self._written_bytes += size
        if expects_ack:
            self._awaited_bytes = self._written_bytes

    def record_input(self) -> None:
        """
        Reset the silence timer on any input, since an ack may be queued behind it.
        """
        self._seconds_without_input = 0.0

    def record_ack(self, received_bytes: int) -> None:
        """Handle the peer's report of how many bytes it has received in total."""
        if self._acked_bytes < received_bytes <= self._written_bytes:
            self._acked_bytes = received_bytes
            self._seconds_without_ack = 0.0

    def check(self) -> DeliveryState:
        """
        Return the delivery state, based on how long the peer has sent nothing.

        While data is unacknowledged, silence leads to ``SILENT`` and then
        ``TIMED_OUT``.
        """
        if not self.has_unacked_data:
            return DeliveryState.COMPLETE
        self._seconds_without_ack += CHECK_INTERVAL
        self._seconds_without_input += CHECK_INTERVAL
        silence = min(self._seconds_without_ack, self._seconds_without_input)
        if silence > self._timeout:
            return DeliveryState.TIMED_OUT
        if silence > MIN_SILENCE + SILENT_ROUND_TRIPS * self.round_trip:
            return DeliveryState.SILENT
        return DeliveryState.PENDING


class _TcpInfo(NamedTuple):
    """The fields of Linux's ``struct tcp_info`` that reveal a stalled connection."""

    retransmits: int
    """The number of consecutive retransmissions that have not been acknowledged."""
    unacked: int
    """The number of segments that are waiting for an acknowledgment."""
    since_sent: float
    """The seconds since data was last sent or retransmitted."""
    round_trip: float
    """The smoothed round-trip time in seconds."""
