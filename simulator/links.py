"""
Simulated links: the long-lived connections that carry frames between two nodes.

A link delivers frames in order, at a limited bandwidth, and is not affected by packet
loss. During a partition it retransmits with exponential backoff, as TCP does, so it may
stay silent for some time after the partition ends. A link breaks if the partition lasts
too long or if the process at either end exits.
"""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Protocol

from gossipchat.peer import Event
from gossipchat.replication.events import (
    Drained,
    FrameReceived,
    FramesReceived,
    LinkEnded,
    LinkOpened,
    LinkSilent,
)
from gossipchat.types import AuthorKey
from gossipchat.wire.frames import Close, Frame, encode_frame, take_frame
from simulator.network import Network

LINK_TIMEOUT = 10.0
"""Seconds after which a partition breaks a link, as in ``gossipchat.net.config``."""

INITIAL_RETRANSMIT_DELAY = 0.2
"""Seconds until the first retransmission. The delay doubles with each attempt."""

MAX_RETRANSMIT_DELAY = 3.2

RETRANSMITS_UNTIL_SILENT = 2
"""Number of consecutive retransmissions after which a link is reported as silent."""

SILENCE_REPORT_INTERVAL = 0.5
"""Seconds between ``LinkSilent`` events, as in ``gossipchat.net.links``."""

BANDWIDTH = 12_500_000.0
"""Default bandwidth of a link in bytes per second (100 Mbit/s)."""

SEND_BUFFER_BYTES = 128 * 1024
"""Number of bytes in flight above which the ``Drained`` event is held back."""

ABORT_REASONS = ("replaced", "silent")
"""Close reasons for which a stalled link is aborted, as in ``gossipchat.net.links``."""

_TIME_TOLERANCE = 1e-9
"""Allowance for floating-point error when two times are compared."""

Tamper = Callable[[str, str, Frame], Frame | None]
"""A function of the source hostname, target hostname and frame. It returns the frame to
send instead, or None to drop the frame."""


class LinkOwner(Protocol):
    """The node at one end of a link."""

    key: AuthorKey
    hostname: str

    @property
    def has_log(self) -> bool:
        """Whether the node replicates the log."""

    def handle(self, event: Event) -> object:
        """Handle an event from one of the node's links."""


class LinkEnd:
    """
    One end of a link, with the state of its outgoing direction.

    Attributes:
        number: The ID by which the owner refers to the link.
        remote: The other end of the link.
        is_open: Whether the owner still receives events for the link.
        is_aborted: Whether unsent data is discarded and incoming data causes a reset.
        bytes_in_flight: The bytes that have been sent but have not arrived yet.
        owes_drained: Whether the owner is waiting for a ``Drained`` event.
        last_arrival: The arrival time of the most recently sent data.
        busy_until: When a bandwidth-limited link will have transmitted its backlog.
        retransmits: The number of consecutive retransmissions.
        retransmit_at: The time of the next retransmission.
    """

    remote: "LinkEnd"

    def __init__(self, owner: LinkOwner, number: int) -> None:
        self.owner = owner
        self.number = number
        self.is_open = True
        self.is_aborted = False
        self.bytes_in_flight = 0
        self.owes_drained = False
        self.last_arrival = 0.0
        self.busy_until = 0.0
        self.retransmits = 0
        self.retransmit_at = 0.0


class SimulatedLinks:
    """
    All of the links in a simulated cluster.

    Attributes:
        total_bytes: The bytes sent over all links so far.
        bandwidth_limits: Bytes per second, by hostname, for hosts with slow links.
        tamper: If set, every frame passes through this function before it is sent.
    """

    def __init__(self, network: Network) -> None:
        self.total_bytes = 0
        self.bandwidth_limits: dict[str, float] = {}
        self.tamper: Tamper | None = None
        self._network = network
        self._scheduler = network.scheduler
        self._numbers = count(1)
        self._ends: dict[int, LinkEnd] = {}
        network.on_partition = self._start_timeouts

    def connect(self, client: LinkOwner, server: LinkOwner) -> None:
        """Establish a link between two running nodes and notify both of them."""
        client_end = LinkEnd(client, next(self._numbers))
        server_end = LinkEnd(server, next(self._numbers))
        client_end.remote = server_end
        server_end.remote = client_end
        self._ends[client_end.number] = client_end
        self._ends[server_end.number] = server_end
        for end in (client_end, server_end):
            peer = end.remote.owner
            opened = LinkOpened(
                end.number, peer.key, dialed=end is client_end, has_log=peer.has_log
            )
            end.owner.handle(opened)

    def send(self, number: int, frames: tuple[Frame, ...]) -> None:
        """Send frames over a link, and emit ``Drained`` once there is room for more."""
        end = self._ends.get(number)
        if end is None:
            return
        if self.tamper is not None:
            source = end.owner.hostname
            target = end.remote.owner.hostname
            tampered = [self.tamper(source, target, frame) for frame in frames]
            frames = tuple(frame for frame in tampered if frame is not None)

        data = b"".join(map(encode_frame, frames))
        self.total_bytes += len(data)
        end.bytes_in_flight += len(data)
        end.owes_drained = True

        def on_arrival() -> None:
            end.bytes_in_flight -= len(data)
            self._receive(end.remote, data)
            self._notify_if_drained(end)

        duration = self._reserve_bandwidth(end, len(data))
        self._transmit(end, duration, on_arrival)
        self._scheduler.call_later(duration, partial(self._notify_if_drained, end))

    def remote_hostname(self, number: int) -> str:
        """Return the hostname at the other end of a link, or "" if it has closed."""
        end = self._ends.get(number)
        return "" if end is None else end.remote.owner.hostname

    def close(self, number: int, reason: str) -> None:
        """Close a link deliberately, sending the reason in a ``Close`` frame."""
        end = self._ends.pop(number, None)
        if end is None:
            return
        end.is_open = False
        end.is_aborted = reason in ABORT_REASONS and end.retransmits > 0
        data = encode_frame(Close(reason))
        self._transmit(end, 0.0, partial(self._receive, end.remote, data))

    def drop_links_of(self, owner: LinkOwner, *, powered_off: bool) -> None:
        """
        Break the links of a node whose process has exited.

        The kernel normally resets the connections. If the host lost power, the remote
        ends only notice when their links time out.
        """
        for end in [end for end in self._ends.values() if end.owner is owner]:
            del self._ends[end.number]
            end.is_open = False
            reset_remote = partial(self._connection_lost, end.remote)
            if powered_off:
                self._scheduler.call_later(LINK_TIMEOUT, reset_remote)
            else:
                self._transmit(end, 0.0, reset_remote)

    # --- Sending ----------------------------------------------------------------------

    def _reserve_bandwidth(self, end: LinkEnd, size: int) -> float:
        """Return the seconds until ``size`` more bytes will have been transmitted."""
        hostnames = (end.owner.hostname, end.remote.owner.hostname)
        if self.bandwidth_limits.keys().isdisjoint(hostnames):
            return size / BANDWIDTH
        rate = min(self.bandwidth_limits.get(name, BANDWIDTH) for name in hostnames)
        now = self._scheduler.now
        end.busy_until = max(now, end.busy_until) + size / rate
        return end.busy_until - now

    def _transmit(
        self, end: LinkEnd, duration: float, on_arrival: Callable[[], None]
    ) -> None:
        """Schedule the arrival of data, after everything that was sent before it."""
        now = self._scheduler.now
        delay = self._network.sample_delay(
            end.owner.hostname, end.remote.owner.hostname
        )
        earliest_arrival = now + duration + delay
        end.last_arrival = max(end.last_arrival, earliest_arrival)
        attempt = partial(self._attempt_delivery, end, on_arrival)
        self._scheduler.call_later(end.last_arrival - now, attempt)

    def _attempt_delivery(self, end: LinkEnd, on_arrival: Callable[[], None]) -> None:
        if end.is_aborted:
            return
        if self._is_partitioned(end):
            if end.remote.is_open or end.remote.is_aborted:
                self._retransmit(end, on_arrival)
        elif end.remote.is_aborted:
            self._connection_lost(end)
        else:
            end.retransmits = 0
            on_arrival()

    def _retransmit(self, end: LinkEnd, on_arrival: Callable[[], None]) -> None:
        """Retry a delivery. All data on a link shares one retransmission timer."""
        now = self._scheduler.now
        if end.retransmits == 0 or end.retransmit_at <= now:
            backoff = INITIAL_RETRANSMIT_DELAY * 2**end.retransmits
            end.retransmit_at = now + min(backoff, MAX_RETRANSMIT_DELAY)
            end.last_arrival = end.retransmit_at
            end.retransmits += 1
            if end.retransmits == RETRANSMITS_UNTIL_SILENT:
                self._report_silence(end)
        attempt = partial(self._attempt_delivery, end, on_arrival)
        self._scheduler.call_later(end.retransmit_at - now, attempt)

    def _report_silence(self, end: LinkEnd) -> None:
        if end.is_open and end.retransmits >= RETRANSMITS_UNTIL_SILENT:
            end.owner.handle(LinkSilent(end.number))
            report_again = partial(self._report_silence, end)
            self._scheduler.call_later(SILENCE_REPORT_INTERVAL, report_again)

    def _notify_if_drained(self, end: LinkEnd) -> None:
        is_idle = end.busy_until <= self._scheduler.now + _TIME_TOLERANCE
        if end.owes_drained and is_idle and end.bytes_in_flight <= SEND_BUFFER_BYTES:
            end.owes_drained = False
            if end.is_open:
                end.owner.handle(Drained(end.number))

    # --- Receiving --------------------------------------------------------------------

    def _receive(self, end: LinkEnd, data: bytes) -> None:
        """Decode incoming data and pass the frames to the owner in a single event."""
        received: list[FrameReceived] = []
        close_reason: str | None = None
        buffer = bytearray(data)
        while frame := take_frame(buffer):
            if isinstance(frame, Close):
                close_reason = frame.reason
                break
            received.append(FrameReceived(end.number, frame))

        if received and end.is_open:
            if len(received) == 1:
                end.owner.handle(received[0])
            else:
                end.owner.handle(FramesReceived(tuple(received)))
        if close_reason is not None:
            self._connection_lost(end, close_reason)

    def _connection_lost(self, end: LinkEnd, reason: str | None = None) -> None:
        if end.is_open:
            end.is_open = False
            self._ends.pop(end.number, None)
            end.owner.handle(LinkEnded(end.number, reason))

    # --- Partitions -------------------------------------------------------------------

    def _start_timeouts(self) -> None:
        """Start a timeout on every link that crosses a partition."""
        for end in self._ends.values():
            if self._is_partitioned(end):
                time_out = partial(self._break_if_still_partitioned, end)
                self._scheduler.call_later(LINK_TIMEOUT, time_out)

    def _break_if_still_partitioned(self, end: LinkEnd) -> None:
        if self._is_partitioned(end):
            self._connection_lost(end)
            self._connection_lost(end.remote)

    def _is_partitioned(self, end: LinkEnd) -> bool:
        return not self._network.is_reachable_both_ways(
            end.owner.hostname, end.remote.owner.hostname
        )
