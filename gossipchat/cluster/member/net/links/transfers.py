"""
Transfer connections: the TLS connections that carry requests and files.

A transfer connection has the same port, handshake and limits for unauthenticated peers
as a link, and differs by a flag in its hello frame. It has its own manager, so that
it cannot use up the buffers or the reading budget of the links that carry chat.

``gossipchat.cluster.transfers.window`` limits what is written.
"""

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
    """

    is_for_transfers = True
    max_unread_bytes = MAX_SEGMENT_BYTES + 4096

    def __init__(self, net: NetContext, links: LinkManager) -> None:
        super().__init__(net, parent=links)
        links.transfers = self
        self.buffers = MemoryCap("transfer_buffers", MAX_UNREAD_TOTAL)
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

    def write(self, number: int, frame: Frame) -> None:
        """Write a frame to a connection, unless the connection has ended."""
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
        if withheld is None:
            link.write(frame)
        else:
            link.write(withheld, frame)

    def end(self, number: int, reason: str | None) -> None:
        """Close a connection, without emitting ``TransferEnded``."""
        self._withheld_acks.pop(number, None)
        super().end(number, reason)

    def emit(self, event: events.Event) -> None:
        """Translate an event about a link into one about a transfer connection."""
        match event:
            case events.FrameReceived(number, frame):
                frames = self._with_later_frames(number, frame)
                has_ack = SegmentAck in map(type, frames)
                round_trip = self._tcp_round_trip(number) if has_ack else inf
                self.net.emit(
                    transfers.TransferFramesReceived(number, frames, round_trip)
                )
            case events.FramesReceived():
                for received in event.frames:
                    self.emit(received)
            case events.Drained(number) if number in self._withheld_acks:
                self.write(number, self._withheld_acks.pop(number))
            case events.LinkOpened():
                opened = transfers.TransferOpened(event.link, event.peer, event.dialed)
                self.net.emit(opened)
            case events.LinkEnded(number):
                self._withheld_acks.pop(number, None)
                self.net.emit(transfers.TransferEnded(number, event.reason))

    def _with_later_frames(self, number: int, first: Frame) -> list[Frame]:
        """Add the frames that have already arrived, which may cancel a request."""
        frames = [first]
        link = self.open.get(number)
        while link and link.has_input and len(frames) < MAX_UNACKED_SEGMENTS:
            frame = link.read()
            if frame is None:
                break
            frames.append(frame)
        return frames

    def _tcp_round_trip(self, number: int) -> float:
        link = self.open.get(number)
        if link is None or not isinstance(link.monitor, KernelMonitor):
            return inf
        return link.monitor.round_trip or inf

    def _dial_finished(self, failure: Failure | None, peer: AuthorKey) -> None:
        link = self._dials.pop(peer)
        if failure is not None:
            has_connected = link.handshake.fault is events.LinkFault.STALLED
            was_declined = has_connected and failure.check(UnreachableError) is not None
            self.net.emit(transfers.TransferDialFailed(peer, was_declined))


def _tune_for_throughput(link: Link) -> None:
    if link.closed.called:
        return
    tcp = link.transport.transport
    tcp.bufferSize = READ_BYTES
    # Unlike a link, this connection has no urgent frames that could be delayed, so the
    # kernel may buffer a whole window.
    limit_unsent_bytes(tcp.getHandle(), 0)
