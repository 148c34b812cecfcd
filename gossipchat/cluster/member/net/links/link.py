"""This node's end of a link: connecting, writing, reading and closing."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from math import inf
from typing import Any, Protocol

from OpenSSL import SSL
from twisted.internet import error
from twisted.internet.interfaces import IConnector
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    DecodeError,
    PeerError,
    StalledError,
    UnreachableError,
)
from gossipchat.base.system.sockets import limit_unsent_bytes
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.member.net import delivery
from gossipchat.cluster.member.net.connections import (
    ClockOffsetMeasured,
    NetContext,
    TcpConnection,
    limit_read_size,
)
from gossipchat.cluster.member.net.delivery import (
    AckMonitor,
    DeliveryMonitor,
    KernelMonitor,
)
from gossipchat.cluster.member.net.links.clocks import ClockComparison
from gossipchat.cluster.member.net.links.encryption import LinkTls
from gossipchat.cluster.member.net.links.handshake import LinkHandshake
from gossipchat.cluster.member.net.proxy import ConnectionRace
from gossipchat.cluster.member.net.trust import TrustRefusal
from gossipchat.cluster.replication import events
from gossipchat.cluster.wire.frames import (
    MAX_EVIDENCE_BYTES,
    Clock,
    Close,
    Frame,
    Hello,
    LinkAck,
    encode_frame,
    take_frame,
)

DIAL_ATTEMPT_TIMEOUTS = (1.0, 1.0)
"""Timeouts in seconds for the first connection attempts of a dial. The attempt after
those lasts until the handshake timeout. Starting over detects the end of a partition
sooner than the kernel's exponential backoff would."""

MAX_UNSENT_BYTES = 16_384
"""Limit on the data that waits in the kernel's send buffer (``TCP_NOTSENT_LOWAT``). It
is kept small because an urgent frame cannot overtake data in that buffer."""

WRITE_INTERVAL = 0.01
"""Seconds to wait after two small writes in quick succession, so that the next frames
can be combined. The overhead of a small write exceeds the cost of its contents. A write
on an idle link is not delayed."""

LARGE_WRITE_BYTES = 16_384
"""Size from which a write counts as large. After a large write, the next one waits only
for the next reactor turn."""

MAX_UNTRUSTED_BYTES = 2 * MAX_EVIDENCE_BYTES
"""Maximum number of bytes accepted from a peer in a team until it has been admitted."""


class Link(TcpConnection):
    """
    This node's end of a link. ``outcome`` fires when the peer is authenticated.

    Args:
        manager: The node's link manager.
        address: The peer's address.
        expected_peer: The member to dial, or None for an incoming link.
        is_seed: Whether to dial the address without expecting a particular member.
    """

    peer: AuthorKey
    """The peer's identity, which is set when the TLS handshake completes."""
    cluster_key: bytes | None = None
    """The cluster key that the peer authenticated with, or None until it has."""

    def __init__(
        self,
        manager: LinkPool,
        address: Address,
        expected_peer: AuthorKey | None,
        *,
        is_seed: bool = False,
    ) -> None:
        super().__init__(manager.net, address)
        self.dialed = is_seed or expected_peer is not None
        self.handshake = LinkHandshake(
            self.net, address, expected_peer, is_dialer=self.dialed
        )
        self.is_trusted = False
        self._has_hung_up = False
        self._untrusted_bytes = 0
        self._is_seed = is_seed
        self._hello_sent_at = inf
        self.number = next(manager.numbers)
        self.unread = bytearray()
        self.is_paused = False
        self.unsent_bytes = 0
        """The bytes written since the write buffer became full."""
        self._manager = manager
        self._attempt_timeouts = iter(DIAL_ATTEMPT_TIMEOUTS)

        self._last_write_at = -inf
        # The TLS layer sets this once over 64 KiB have had to wait for the kernel.
        self.is_buffer_full = False
        self._is_drained_event_due = False

        self._acks = AckMonitor(self.net.config.dead_peer_timeout)
        self.monitor: DeliveryMonitor = self._acks
        self._does_peer_want_acks = False
        self._received_bytes = 0
        self._is_ack_owed = False
        self._is_ack_scheduled = False

        self._clocks = ClockComparison(self.net)

        self.set_timer(self.net.config.handshake_timeout, self._handshake_timed_out)

    # --- Connecting -------------------------------------------------------------------

    def dial(self) -> None:
        """Start the next connection attempt."""
        self.connect(timeout=next(self._attempt_timeouts, None))

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        """Try again after a timeout, and give up after any other failure."""
        if reason.check(error.TimeoutError):
            self.dial()
        else:
            super().clientConnectionFailed(connector, reason)

    def buildProtocol(self, addr: object = None) -> Any:
        """Return a TLS protocol that wraps this link."""
        self.handshake.fault = events.LinkFault.STALLED
        # Start the timeout again. On a slow path, connecting may have used most of it.
        self.set_timer(self.net.config.handshake_timeout, self._handshake_timed_out)
        return LinkTls(self._manager.tls, self)

    def connectionMade(self) -> None:
        """Set the TCP options."""
        self.tcp = self.transport.transport
        # Whoever answers a dial is a stranger too, until ``trust`` is called.
        limit_read_size(self.tcp, is_stranger=True)
        # TCP keepalive stays off, because one lost probe would close the link. The
        # periodic clock requests serve the same purpose.
        tcp: socket.socket = self.tcp.getHandle()
        with suppress(OSError):  # This fails on macOS if the peer has sent a reset.
            tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        limit_unsent_bytes(tcp, MAX_UNSENT_BYTES)
        if self.net.has_tcp_info:
            self.monitor = KernelMonitor(tcp, self.net.config.dead_peer_timeout)

    # --- Authentication ---------------------------------------------------------------

    def handle_handshake(self, session: SSL.Connection) -> None:
        """Check the peer's identity, then send our hello if we are the dialer."""
        try:
            self.peer = self.handshake.identify(session)
        except PeerError as exc:
            self.abort(exc)
            return
        if self.dialed and self.check_callee():
            self._send_hello()

    def refuse_handshake(self, reason: DecodeError) -> None:
        """Abort the link, because its input is too large or too costly."""
        self.abort(PeerError(f"{self.address} sent an invalid handshake ({reason})"))

    def _send_hello(self) -> None:
        hello = self.handshake.hello(
            is_transfer=self._manager.is_for_transfers, wants_acks=self._wants_acks
        )
        self._hello_sent_at = self.net.reactor.seconds()
        self.write(hello)

    def _read_hello(self) -> None:
        try:
            hello = self.handshake.take_hello(self.unread)
        except PeerError as exc:
            self.abort(exc)
            return
        if hello is None:
            return
        refusal = self._check_peer()
        if refusal is not None:
            self.settle(Failure(UnreachableError(f"{self.address} is not trusted")))
            self._close(refusal.value, final_frames=[Close(refusal.value)])
            return
        self.cluster_key = self.handshake.find_cluster_key(hello)
        if self.cluster_key is not None:
            self._open(hello)
            return
        rejection, reason = self.handshake.reject(hello)
        self.settle(Failure(rejection))
        if not self.is_ended:
            self._close(reason, final_frames=[Close(reason)])

    def _check_peer(self) -> TrustRefusal | None:
        trust = self.net.trust
        if self.dialed:
            # The node dials only its seeds, and members whose keys it expects.
            trust.met_cluster(self.address.host)
            return None
        refusal = trust.check_user(self.address, self.net.bound)
        return refusal or trust.check_host(self.address, key=self.peer)

    def _open(self, hello: Hello) -> None:
        """Put the link into service now that the peer is authenticated."""
        if hello.is_transfer and not self.dialed:
            if self._manager.transfers is None:
                self.abort(PeerError("this node does not transfer files"))
                return
            self._manager = self._manager.transfers
        self._does_peer_want_acks = hello.wants_acks
        if self.net.team_id is None:
            self.trust()
        if not self.dialed:
            self._send_hello()
        self.settle(None)
        self._manager.add(self)
        opened = events.LinkOpened(
            link=self.number,
            peer=self.peer,
            dialed=self.dialed,
            has_log=hello.has_log,
            hello_sent_at=self._hello_sent_at,
        )
        if self._is_seed and self.net.team_id is not None:
            self.net.emit(events.SeedReached(address=self.address, opened=opened))
        else:
            self._manager.emit(opened)
        self._manager.cancel_redundant_dial(self)

        # The event handler may have closed the link.
        if not self.is_ended and not self._manager.is_for_transfers:
            # Offset the two sides by half an interval so that they take turns.
            interval = self.net.config.clock_interval
            self._request_clock(next_in=interval if self.dialed else interval / 2)

    def trust(self) -> None:
        """
        Mark the peer as a member, and lift the limits for unauthenticated connections.
        """
        self.is_trusted = True
        limit_read_size(self.tcp, is_stranger=False)
        self.release_quotas()
        self.net.record_member_address(self.address)
        self._report_clock_offset()

    def _handshake_timed_out(self) -> None:
        step = "respond" if self.transport is None else "complete the handshake"
        timeout = self.net.config.handshake_timeout
        self.abort(StalledError(f"{self.address} did not {step} within {timeout:g} s"))

    # --- Writing ----------------------------------------------------------------------

    def send(self, frames: Iterable[Frame]) -> bool:
        """
        Write frames, and return whether the link is ready for more.

        As long as the caller waits for ``Drained``, a slow peer ties up no more memory
        than one write buffer plus the last write.
        """
        size = self.write(*frames)
        # Membership's frames are sent without waiting, so a peer that does not read can
        # make the write buffer grow.
        if self.is_buffer_full:
            self.unsent_bytes += size
            self._manager.charge_buffers(self)
        is_large = size >= LARGE_WRITE_BYTES
        now = self.net.reactor.seconds()
        is_rapid = now - self._last_write_at < WRITE_INTERVAL
        self._last_write_at = now

        should_wait = is_large or is_rapid or self.is_buffer_full
        if should_wait and not self._is_drained_event_due:
            self._is_drained_event_due = True
            self.net.call_later(0 if is_large else WRITE_INTERVAL, self._emit_drained)
        return not self._is_drained_event_due

    def write(self, *frames: Frame) -> int:
        """Write frames immediately, without pacing, and return their size in bytes."""
        data = b"".join(map(encode_frame, frames))
        self.transport.write(data)
        if self._wants_acks:
            self._await_ack(frames, len(data))
        return len(data)

    def request_drained_event(self) -> None:
        """
        Ask for a ``Drained`` event when the write buffer has room again.

        Call this only while the buffer is full.
        """
        self._is_drained_event_due = True

    def handle_drained_buffer(self) -> None:
        """Record that the write buffer has been drained."""
        self.is_buffer_full = False
        self._manager.routed_backlog.pop(self, None)
        self.unsent_bytes = 0
        self._manager.charge_buffers(self)
        self.net.call_later(0, self._emit_drained)
        self._schedule_ack()

    def _emit_drained(self) -> None:
        if self.is_buffer_full or self.is_ended:
            return
        if self._is_drained_event_due:
            self._is_drained_event_due = False
            self._manager.emit(events.Drained(link=self.number))

    # --- Reading ----------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        """Buffer decrypted data until the scheduler gives this link a turn."""
        if self.net.team_id is not None and not self.is_trusted:
            self._charge_untrusted(len(data))
        if not self.is_ended:
            self.unread += data
        if not self.outcome.called:
            self._read_hello()
        self._received_bytes += len(data)

    def finish_read(self) -> None:
        """Ask for a turn, now that all the records of one read are buffered."""
        self._acks.record_input()
        self._schedule_ack()
        self._manager.request_turn(self)

    def set_paused(self, is_paused: bool) -> None:
        """Stop or resume reading from the socket."""
        if is_paused != self.is_paused and not (self.is_ended or self.closed.called):
            self.is_paused = is_paused
            (self.tcp.pauseProducing if is_paused else self.tcp.resumeProducing)()

    def _charge_untrusted(self, size: int) -> None:
        if self.cluster_key is not None:
            self.transport.screen.discount_record()
        # The bytes stay charged after they have been read, because the statements in
        # them may still be waiting for verification.
        self._untrusted_bytes += size
        if self._untrusted_bytes > MAX_UNTRUSTED_BYTES:
            self.abort(PeerError(f"{self.address} sent too much before its admission"))
        self.net.stream_bytes_quota.acquire(self, size)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the handshake if it is incomplete, or process the remaining frames."""
        self.unregister()
        self._manager.routed_backlog.pop(self, None)
        if not self.outcome.called:
            message = f"{self.address} closed the connection during the handshake"
            self.abort(UnreachableError(message))
        if self.is_ended and not self.is_trusted:
            # A quota may have aborted the link while it was waiting for admission.
            self.unread.clear()
            self.net.call_later(0, self._emit_ended, None)
        # Buffered frames are still valid, and the last one may say why the link closed.
        self._manager.request_turn(self)

    @property
    def has_input(self) -> bool:
        """Whether ``read`` has buffered data or a closed connection to process."""
        is_open = self.cluster_key is not None and not self.is_ended
        return is_open and bool(self.unread or self.closed.called)

    def charge_buffers(self) -> None:
        """Update the size of this link's buffers in the limit that all links share."""
        self._manager.charge_buffers(self)

    def read(self) -> Frame | None:
        """
        Remove and return the next frame, or return None if there is no complete frame.

        The caller can ignore ``Clock``, ``Close`` and ``LinkAck``, which are handled
        here.
        """
        try:
            frame = take_frame(self.unread)
        except DecodeError as exc:
            self.net.report_dropped("frames.dropped", self.address, exc)
            self.end("error")
            return None
        if frame is None:
            if self.closed.called:
                self._close(reason=None)
            return None
        if type(frame) is not LinkAck:
            self._is_ack_owed = True
        match frame:
            case Close(reason=reason):
                # The peer no longer wants any data that is still in flight.
                self._close(reason, abort=self.monitor.has_unacked_data)
            case LinkAck():
                self._acks.record_ack(frame.received_bytes)
            case Clock(is_response=True):
                self._handle_clock_response(frame)
            case Clock():
                if response := self._clocks.respond(frame):
                    self.write(response)
            case _:
                self._manager.cancel_redundant_dial(self)
        return frame

    # --- Closing ----------------------------------------------------------------------

    def end(self, reason: str | None) -> None:
        """
        Close the link, after a ``Close`` frame if there is a reason to give.

        A stalled link is aborted instead if another link is replacing it. The peer will
        request any missing data over the new link, so the old one must not deliver it a
        second time.
        """
        if self.is_ended:
            return
        is_stalled = self.is_buffer_full or self.monitor.is_stalled
        is_replaced = reason in ("replaced", "silent", "overloaded")
        self._close(
            reason,
            final_frames=[] if reason is None else [Close(reason=reason)],
            abort=is_stalled and is_replaced,
        )

    def record_hang_up(self) -> None:
        """Note that a FIN has ended the connection, unless a proxy may have sent it."""
        may_be_proxied = isinstance(self._connector, ConnectionRace)
        self._has_hung_up = not self.is_ended and not may_be_proxied

    def time_out(self) -> None:
        """Abort a link whose peer is unreachable, and emit ``LinkEnded``."""
        self._close(reason=None, abort=True)

    def _close(
        self,
        reason: str | None,
        *,
        final_frames: Iterable[Frame] = (),
        abort: bool = False,
    ) -> None:
        """Abort the connection, or close it gracefully within ``close_grace``."""
        self.is_ended = True
        self.unread.clear()
        self._manager.charge_buffers(self)
        if abort or self.closed.called:
            self.abort()
        else:
            self.write(*final_frames)
            self.set_timer(self.net.config.close_grace, self.abort)
            # Keep reading, and discard the input. Closing a socket that has unread data
            # resets the connection, and the peer might lose the final frames.
            self.tcp.resumeProducing()
            self.transport.loseConnection()
        # The event must follow those for the frames that were read in this turn.
        self.net.call_later(0, self._emit_ended, reason)

    def _emit_ended(self, reason: str | None) -> None:
        if self._manager.open.pop(self.number, None):
            has_hung_up = self._has_hung_up and reason is None
            self._manager.emit(
                events.LinkEnded(self.number, reason, has_hung_up=has_hung_up)
            )

    # --- Acks (see ``gossipchat.cluster.member.net.delivery``) ------------------------

    @property
    def _wants_acks(self) -> bool:
        # A transfer connection has acks and timeouts of its own.
        return self.monitor is self._acks and not self._manager.is_for_transfers

    def _await_ack(self, frames: Iterable[Frame], size: int) -> None:
        # The handshake has its own timeout, and acks for acks would never end.
        expects_ack = not all(isinstance(frame, Hello | LinkAck) for frame in frames)
        self._acks.record_write(size, expects_ack=expects_ack)
        if expects_ack:
            self._manager.watch_delivery(self)

    def _schedule_ack(self) -> None:
        if self._does_peer_want_acks and not self._is_ack_scheduled:
            self._is_ack_scheduled = True
            self.net.call_later(delivery.ACK_DELAY, self._send_ack)

    def _send_ack(self) -> None:
        self._is_ack_scheduled = False
        # Acks must not pile up if the peer does not read. A drained buffer retries.
        if self.is_ended or self.closed.called or self.is_buffer_full:
            return
        # Part of a frame counts too, because a large one takes long on a slow path.
        if self._is_ack_owed or self.unread:
            self._is_ack_owed = False
            self.write(LinkAck(received_bytes=self._received_bytes))

    # --- Comparing clocks -------------------------------------------------------------

    def _request_clock(self, next_in: float) -> None:
        """
        Request the peer's time, and schedule the next request in ``next_in`` seconds.

        On an idle link, the request also serves as a keepalive.
        """
        self.set_timer(next_in, self._request_clock, self.net.config.clock_interval)
        self.write(self._clocks.request())

    def _handle_clock_response(self, response: Clock) -> None:
        round_trip = self._clocks.handle_response(response)
        if round_trip is not None:
            self._acks.round_trip = round_trip
            self._report_clock_offset()

    def _report_clock_offset(self) -> None:
        # In a team, the first measurement can be complete before the peer is admitted.
        if self.is_trusted and self._clocks.offset is not None:
            self.net.emit(ClockOffsetMeasured(self.peer, offset=self._clocks.offset))
            self._clocks.offset = None


class LinkPool(Protocol):
    """The parts of ``LinkManager`` that a link uses."""

    net: NetContext
    tls: SSL.Context
    numbers: Iterator[int]
    open: dict[int, Link]
    routed_backlog: Counter[Link]
    is_for_transfers: bool
    request_turn: Callable[[Link], None]

    @property
    def transfers(self) -> LinkPool | None:
        """The manager that takes over an incoming transfer connection."""

    def emit(self, event: events.Event) -> None:
        """Report an event about a link."""

    def add(self, link: Link) -> None:
        """Start reading from a link whose peer has been authenticated."""

    def charge_buffers(self, link: Link) -> None:
        """Count a link's buffers toward the memory limit, unless it has ended."""

    def cancel_redundant_dial(self, link: Link) -> None:
        """Cancel an unanswered dial to the peer of a link that works."""

    def watch_delivery(self, link: Link) -> None:
        """Check a link regularly until the peer has acknowledged all of its data."""
