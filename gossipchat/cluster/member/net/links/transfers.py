"""
Transfer connections: the TLS connections that carry requests and files.

A transfer connection has the same port, handshake and limits for unauthenticated peers
as a link, and differs by a flag in its hello frame. It has its own manager, so that
it cannot use up the buffers or the reading budget of the links that carry chat.

``gossipchat.cluster.transfers.window`` limits what is written.
"""

from collections.abc import Callable
from math import inf

from twisted.python.failure import Failure

from gossipchat.base.errors import UnreachableError
from gossipchat.base.memory import MemoryCap
from gossipchat.base.system.sockets import limit_unsent_bytes
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.member.net.delivery import KernelMonitor
from gossipchat.cluster.member.net.links.link import Link
from gossipchat.cluster.member.net.links.manager import LinkManager
from gossipchat.cluster.member.net.turns import Turns
from gossipchat.cluster.replication import events
from gossipchat.cluster.transfers import events as transfers
from gossipchat.cluster.transfers.machine import MAX_CONNECTIONS
from gossipchat.cluster.transfers.window import MAX_UNACKED_SEGMENTS
from gossipchat.cluster.wire.frames import MAX_SEGMENT_BYTES, Frame, SegmentAck

MAX_UNREAD_TOTAL = MAX_CONNECTIONS * MAX_SEGMENT_BYTES
"""Maximum bytes of unprocessed input on all transfer connections together. Every member
that has been asked for a large reply may send a segment at the same time."""

READ_BYTES = MAX_SEGMENT_BYTES
"""Bytes that are read from a socket in one reactor turn. Twisted's default of 64 KiB
would take several turns for each segment."""


class TransferManager(LinkManager):
    """
    Manage the transfer connections, and report their events.

    Args:
        net: The transport.
        links: The manager of the links, which accepts all TLS connections.

    Attributes:
        on_frames: Gets the frames that arrive. It may be replaced.
    """

    is_for_transfers = True

    def __init__(self, net: NetContext, links: LinkManager) -> None:
        super().__init__(net, parent=links)
        links.transfers = self
        self.buffers = MemoryCap("transfer_buffers", MAX_UNREAD_TOTAL)
        self.request_turn = self._request_turn
        self.on_frames: Callable[[transfers.TransferFramesReceived], None] = net.emit
        self._unread: dict[Link, None] = {}
        self._turns = Turns(net, self._read_next)
        self._withheld_acks: dict[int, SegmentAck] = {}

    def add(self, link: Link) -> None:
        """Start reading from a connection."""
        super().add(link)
        # In a team, a removed device gets this far, and must keep its small reads.
        if link.is_trusted:
            _tune_for_throughput(link)

    def trust(self, number: int) -> None:
        """Lift the limits on a verified team member's connection."""
        super().trust(number)
        link = self.open.get(number)
        if link is not None:
            _tune_for_throughput(link)

    def write(self, number: int, frame: Frame, ack: SegmentAck | None = None) -> None:
        """Write an optional ack and a frame, unless the connection has ended."""
        link = self.open.get(number)
        if link is None or link.is_ended:
            return
        if isinstance(frame, SegmentAck) and link.is_buffer_full:
            # A peer that sends without reading must not make acks pile up. They are
            # cumulative, so only the latest one is needed.
            self._withheld_acks[number] = frame
            link.request_drained_event()
            return
        withheld = self._withheld_acks.pop(number, None)
        if ack := ack or withheld:
            link.write(ack, frame)
        else:
            link.write(frame)

    def end(self, number: int, reason: str | None) -> None:
        """Close a connection, without emitting ``TransferEnded``."""
        self._withheld_acks.pop(number, None)
        super().end(number, reason)

    def emit(self, event: events.Event) -> None:
        """Translate an event about a link into one about a transfer connection."""
        match event:
            case events.Drained(number) if number in self._withheld_acks:
                self.write(number, self._withheld_acks.pop(number))
            case events.LinkOpened():
                opened = transfers.TransferOpened(event.link, event.peer, event.dialed)
                self.net.emit(opened)
            case events.LinkEnded(number):
                self._withheld_acks.pop(number, None)
                self.net.emit(transfers.TransferEnded(number, event.reason))

    def _request_turn(self, link: Link) -> None:
        self._unread[link] = None
        self._turns.start()
        if link in self._unread:
            link.set_paused(len(link.unread) > MAX_SEGMENT_BYTES)

    def _read_next(self) -> bool:
        """Pass on the next connection's frames, and return whether more are waiting."""
        link = next(iter(self._unread), None)
        if link is None:
            return False
        del self._unread[link]
        # They go together, because a later one may cancel a request in an earlier one.
        frames: list[Frame] = []
        round_trip = inf
        while link.has_input and (frame := link.read()) is not None:
            frames.append(frame)
            if type(frame) is SegmentAck and isinstance(link.monitor, KernelMonitor):
                round_trip = link.monitor.round_trip or inf
            if len(frames) == MAX_UNACKED_SEGMENTS:
                self._unread[link] = None
                break
        else:
            link.set_paused(False)
        self.charge_buffers(link)
        if frames:
            self.on_frames(
                transfers.TransferFramesReceived(link.number, frames, round_trip)
            )
        return bool(self._unread)

    def _dial_finished(self, failure: Failure | None, peer: AuthorKey) -> None:
        link = self._dials.pop(peer)
        if failure is not None:
            has_connected = link.handshake.fault is events.LinkFault.STALLED
            was_declined = has_connected and failure.check(UnreachableError) is not None
            self.net.emit(transfers.TransferDialFailed(peer, was_declined))


def _tune_for_throughput(link: Link) -> None:
    if link.closed.called:
        return
    tcp = link.tcp
    tcp.bufferSize = READ_BYTES
    # Unlike a link, this connection has no urgent frames that could be delayed, so the
    # kernel may buffer a whole window.
    limit_unsent_bytes(tcp.getHandle(), 0)
