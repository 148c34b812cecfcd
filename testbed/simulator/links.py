"""
Simulated links: the long-lived connections that carry frames between two nodes.

A link delivers frames in order and at a limited bandwidth. As in TCP, a lost write is
retransmitted with exponential backoff and holds up everything behind it. A link may
therefore stay silent for some time after a partition ends. It breaks if its data goes
unacknowledged for too long, or if the process at either end exits.
"""

from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from itertools import count
from math import inf
from typing import Protocol

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.replication.events import (
    Drained,
    FrameReceived,
    FramesReceived,
    LinkEnded,
    LinkOpened,
    LinkSilent,
    SeedReached,
)
from gossipchat.cluster.wire.frames import Close, Frame, encode_frame, take_frame
from testbed.simulator.network import Connection, Network

LINK_TIMEOUT = 10.0
"""Seconds after which a stalled link breaks, as in
``gossipchat.cluster.member.net.config``."""

INITIAL_RETRANSMIT_DELAY = 0.2
"""Seconds, in addition to a round trip, until the first retransmission. The delay
doubles with each attempt."""

MAX_RETRANSMIT_DELAY = 3.2

RETRANSMITS_UNTIL_SILENT = 2
"""Number of failed retransmissions after which a link is reported as silent."""

SILENCE_REPORT_INTERVAL = 0.5
"""
Seconds between ``LinkSilent`` events, as in ``gossipchat.cluster.member.net.links``.
"""

BANDWIDTH = 12_500_000.0
"""Default bandwidth of a link in bytes per second (100 Mbit/s)."""

SEND_BUFFER_BYTES = 128 * 1024
"""Number of bytes in flight above which the ``Drained`` event is held back."""

MAX_ROUTED_BACKLOG = 65_536
"""Bytes of routing frames that a full link accepts, as in
``gossipchat.cluster.member.net.links``."""

ABORT_REASONS = ("replaced", "silent")
"""Close reasons for which a stalled link is aborted, as in
``gossipchat.cluster.member.net.links``."""

_TIME_TOLERANCE = 1e-9
"""Allowance for floating-point error when two times are compared."""

Tamper = Callable[[str, str, Frame], Frame | None]
"""A function of the source hostname, target hostname and frame. It returns the frame to
send instead, or None to drop the frame."""


class LinkOwner(Protocol):
    """The node at one end of a link."""

    @property
    def key(self) -> AuthorKey:
        """The node's public identity key."""

    @property
    def hostname(self) -> str:
        """The name of the node's host."""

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
        connection: The network's state for the link, which both ends share.
        remote: The other end of the link.
        is_open: Whether the owner still receives events for the link.
        is_aborted: Whether unsent data is discarded and incoming data causes a reset.
        is_powered_off: Whether the host has lost power and has not restarted.
        arrivals: The size and callback of each write in flight, oldest first.
        routed_backlog: The bytes of routing frames sent since the buffer became full.
        bytes_in_flight: The bytes that have been sent but have not arrived yet.
        owes_drained: Whether the owner is waiting for a ``Drained`` event.
        last_arrival: The arrival time of the most recently sent data.
        busy_until: When a bandwidth-limited link will have transmitted its backlog.
        retransmits: The number of consecutive retransmissions that were scheduled
            because there is no path.
        retransmit_at: The time of the next retransmission.
        stalled_at: When the first of those retransmissions was scheduled.
    """

    remote: "LinkEnd"

    def __init__(self, owner: LinkOwner, number: int, connection: Connection) -> None:
        self.owner = owner
        self.number = number
        self.connection = connection
        self.is_open = True
        self.is_aborted = False
        self.is_powered_off = False
        self.arrivals: deque[tuple[int, Callable[[], None]]] = deque()
        self.routed_backlog = 0
        self.bytes_in_flight = 0
        self.owes_drained = False
        self.last_arrival = 0.0
        self.busy_until = 0.0
        self.retransmits = 0
        self.retransmit_at = 0.0
        self.stalled_at = 0.0


class SimulatedLinks:
    """
    All of the links in a simulated cluster.

    Attributes:
        bytes_sent: The bytes that each host has sent over links so far.
        bandwidth_limits: Bytes per second, by hostname, for hosts with slow links.
        tamper: If set, every frame passes through this function before it is sent.
    """

    def __init__(self, network: Network) -> None:
        self.bytes_sent: Counter[str] = Counter()
        self.bandwidth_limits: dict[str, float] = {}
        self.tamper: Tamper | None = None
        self._network = network
        self._scheduler = network.scheduler
        self._numbers = count(1)
        self._ends: dict[int, LinkEnd] = {}
        network.on_partition = self._start_timeouts

    @property
    def total_bytes(self) -> int:
        """The bytes sent over all links so far."""
        return self.bytes_sent.total()

    def connect(
        self, client: LinkOwner, server: LinkOwner, seed: Address | None = None
    ) -> None:
        """
        Establish a link between two running nodes and notify both of them.

        Args:
            client: The node that dialed.
            server: The node that accepted the connection.
            seed: The address that the client dialed, if it was for ``DialSeed``.
        """
        connection = self._network.open_connection(client.hostname, server.hostname)
        client_end = LinkEnd(client, next(self._numbers), connection)
        server_end = LinkEnd(server, next(self._numbers), connection)
        client_end.remote = server_end
        server_end.remote = client_end
        self._ends[client_end.number] = client_end
        self._ends[server_end.number] = server_end
        for end in (client_end, server_end):
            peer = end.remote.owner
            opened = LinkOpened(
                end.number, peer.key, dialed=end is client_end, has_log=peer.has_log
            )
            if seed is not None and end is client_end:
                end.owner.handle(SeedReached(address=seed, opened=opened))
            else:
                end.owner.handle(opened)

    def send(self, number: int, frames: tuple[Frame, ...]) -> None:
        """Send frames over a link, and emit ``Drained`` once there is room for more."""
        end = self._ends.get(number)
        if end is not None:
            end.owes_drained = True
            self._write(end, self._encode(end, frames))

    def send_if_room(self, number: int, frame: Frame) -> None:
        """
        Send a frame, or drop it if too much data is already queued on the link.

        Unlike ``send``, this does not request a ``Drained`` event.
        """
        end = self._ends.get(number)
        if end is None:
            return
        data = self._encode(end, (frame,))
        if end.bytes_in_flight <= SEND_BUFFER_BYTES:
            end.routed_backlog = 0
        elif end.routed_backlog < MAX_ROUTED_BACKLOG:
            end.routed_backlog += len(data)
        else:
            return
        self._write(end, data)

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

        The kernel normally closes the connections. If the host lost power, the remote
        ends only notice when their links time out.
        """
        for end in [end for end in self._ends.values() if end.owner is owner]:
            del self._ends[end.number]
            end.is_open = False
            close_remote = partial(
                self._connection_lost, end.remote, has_hung_up=not powered_off
            )
            if powered_off:
                end.is_aborted = True
                end.is_powered_off = True
                self._scheduler.call_later(LINK_TIMEOUT, close_remote)
            else:
                self._transmit(end, 0.0, close_remote)

    def power_restored(self, owner: LinkOwner) -> None:
        """Mark a host as powered on, so that it resets links from before the outage."""
        for end in self._ends.values():
            if end.remote.owner is owner:
                end.remote.is_powered_off = False

    # --- Sending ----------------------------------------------------------------------

    def _encode(self, end: LinkEnd, frames: tuple[Frame, ...]) -> bytes:
        if self.tamper is not None:
            source = end.owner.hostname
            target = end.remote.owner.hostname
            tampered = [self.tamper(source, target, frame) for frame in frames]
            frames = tuple(frame for frame in tampered if frame is not None)
        return b"".join(map(encode_frame, frames))

    def _write(self, end: LinkEnd, data: bytes) -> None:
        self.bytes_sent[end.owner.hostname] += len(data)
        end.bytes_in_flight += len(data)

        def on_arrival() -> None:
            end.bytes_in_flight -= len(data)
            self._receive(end.remote, data)
            self._notify_if_drained(end)

        duration = self._reserve_bandwidth(end, len(data))
        self._transmit(end, duration, on_arrival, size=len(data))
        if end.owes_drained:
            self._scheduler.call_later(duration, partial(self._notify_if_drained, end))

    def _reserve_bandwidth(self, end: LinkEnd, size: int) -> float:
        """Return the seconds until ``size`` more bytes will have been transmitted."""
        bottleneck = self._network.bottlenecks.get(end.owner.hostname)
        if bottleneck is not None:
            return bottleneck.enqueue(size, self._scheduler.now)
        hostnames = (end.owner.hostname, end.remote.owner.hostname)
        if self.bandwidth_limits.keys().isdisjoint(hostnames):
            return size / BANDWIDTH
        rate = min(self.bandwidth_limits.get(name, BANDWIDTH) for name in hostnames)
        now = self._scheduler.now
        end.busy_until = max(now, end.busy_until) + size / rate
        return end.busy_until - now

    def _transmit(
        self,
        end: LinkEnd,
        duration: float,
        on_arrival: Callable[[], None],
        size: int = 1,
    ) -> None:
        """Schedule the arrival of data, after everything that was sent before it."""
        now = self._scheduler.now
        delay = self._network.sample_delay(
            end.owner.hostname, end.remote.owner.hostname
        )
        sent_at = now + duration + self._sample_loss_delay(end, 2 * delay)
        end.last_arrival = max(end.last_arrival, sent_at + delay)
        end.arrivals.append((size, on_arrival))
        attempt = partial(self._attempt_delivery, end, 2 * delay)
        self._scheduler.call_later(end.last_arrival - now, attempt)

    def _sample_loss_delay(self, end: LinkEnd, round_trip: float) -> float:
        """
        Return the seconds until a write is transmitted without being lost.

        A write counts as one segment. TCP repairs a loss in the middle of a large write
        quickly, but a lost last segment has to wait for the retransmission timer.
        """
        route = (end.owner.hostname, end.remote.owner.hostname)
        waited = 0.0
        retransmits = 0
        report_at = inf
        while waited < LINK_TIMEOUT and self._network.loses(*route):
            if retransmits == RETRANSMITS_UNTIL_SILENT:
                # As in ``gossipchat.cluster.member.net.delivery``, only failed
                # retransmissions count.
                report_at = waited + SILENCE_REPORT_INTERVAL / 2
            waited += _retransmit_delay(round_trip, retransmits)
            retransmits += 1
        while report_at < waited:
            self._scheduler.call_later(report_at, partial(self._notify_silent, end))
            report_at += SILENCE_REPORT_INTERVAL
        return waited

    def _attempt_delivery(self, end: LinkEnd, round_trip: float) -> None:
        """Deliver the oldest write, or arrange another attempt if there is no path."""
        if end.is_aborted:
            return
        now = self._scheduler.now
        connection = end.connection
        size, on_arrival = end.arrivals[0]
        fits = self._network.carries(
            size, end.owner.hostname, end.remote.owner.hostname
        )
        if (
            end.remote.is_powered_off
            or not fits
            or not self._network.has_path(connection)
        ):
            self._retransmit(end, round_trip)
        elif connection.router is not None and connection.has_lost_mapping(now):
            if connection.router.resets_unknown_connections:
                self._abort(end)
            else:
                self._retransmit(end, round_trip)
        elif end.remote.is_aborted:
            self._abort(end)
        else:
            end.retransmits = 0
            connection.used_at = now
            end.arrivals.popleft()
            on_arrival()

    def _retransmit(self, end: LinkEnd, round_trip: float) -> None:
        """Retry a delivery. All data on a link shares one retransmission timer."""
        now = self._scheduler.now
        if end.retransmits == 0:
            end.stalled_at = now
            time_out = partial(self._abort_if_still_stalled, end, now)
            self._scheduler.call_later(LINK_TIMEOUT, time_out)
        if end.retransmits == 0 or end.retransmit_at <= now + _TIME_TOLERANCE:
            if end.retransmits == RETRANSMITS_UNTIL_SILENT:
                # A real node polls its sockets, so it notices a little later.
                report = partial(self._report_silence, end, end.stalled_at)
                self._scheduler.call_later(SILENCE_REPORT_INTERVAL / 2, report)
            end.retransmit_at = now + _retransmit_delay(round_trip, end.retransmits)
            end.last_arrival = max(end.last_arrival, end.retransmit_at)
            end.retransmits += 1
        attempt = partial(self._attempt_delivery, end, round_trip)
        self._scheduler.call_later(end.retransmit_at - now, attempt)

    def _report_silence(self, end: LinkEnd, stalled_at: float) -> None:
        if end.is_open and end.retransmits and end.stalled_at == stalled_at:
            self._notify_silent(end)
            report_again = partial(self._report_silence, end, stalled_at)
            self._scheduler.call_later(SILENCE_REPORT_INTERVAL, report_again)

    def _notify_silent(self, end: LinkEnd) -> None:
        if end.is_open:
            end.owner.handle(LinkSilent(end.number))

    def _abort_if_still_stalled(self, end: LinkEnd, stalled_at: float) -> None:
        if end.retransmits and end.stalled_at == stalled_at:
            self._abort(end)

    def _abort(self, end: LinkEnd) -> None:
        """End a link on one side. The other side finds out when it sends something."""
        end.is_aborted = True
        self._connection_lost(end)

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

    def _connection_lost(
        self, end: LinkEnd, reason: str | None = None, *, has_hung_up: bool = False
    ) -> None:
        if end.is_open:
            end.is_open = False
            self._ends.pop(end.number, None)
            end.owner.handle(LinkEnded(end.number, reason, has_hung_up=has_hung_up))

    # --- Partitions -------------------------------------------------------------------

    def _start_timeouts(self) -> None:
        """
        Start the unacknowledged-data timeout on every link that crosses a partition.
        """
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


def _retransmit_delay(round_trip: float, retransmits: int) -> float:
    delay = (round_trip + INITIAL_RETRANSMIT_DELAY) * 2.0**retransmits
    return min(delay, MAX_RETRANSMIT_DELAY)
