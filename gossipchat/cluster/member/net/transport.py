"""
The network transport, which serves packets, streams and links on one port number.

Packets use UDP. The TCP port serves memberlist's streams, TLS links and join
connections. It tells them apart by the first byte that the client sends.
"""

import errno
import math
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from threading import Event, get_ident
from typing import Any

from twisted.internet import abstract
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import ServerFactory, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    DecodeError,
    StalledError,
    UnreachableError,
    UsageError,
)
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.addresses import (
    canonical_address,
    not_local_error,
    udp_socket,
)
from gossipchat.cluster.member.net.backlog import BacklogMonitor
from gossipchat.cluster.member.net.connections import (
    NODE_STOPPED,
    NetContext,
    TcpConnection,
)
from gossipchat.cluster.member.net.descriptors import RefusingListener
from gossipchat.cluster.member.net.firewall import FIREWALL
from gossipchat.cluster.member.net.joins import JOIN_MARKER, IncomingJoin, QueryHandler
from gossipchat.cluster.member.net.links.manager import LinkManager
from gossipchat.cluster.member.net.listening import ResetTolerantPort
from gossipchat.cluster.member.net.newcomers import Newcomers
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.streams import MessageStream
from gossipchat.cluster.membership.events import OpenStream, PacketReceived
from gossipchat.cluster.wire.frames import MAX_FIRST_FRAME_BYTES
from gossipchat.cluster.wire.packets import PacketCodec

TLS_HANDSHAKE = 0x16
"""The first byte of every TLS connection. No memberlist message type has this value."""

PING_PREFIX = b"\0"
"""The first byte of an encoded ping, which is its message type."""

BACKLOG = 1024
"""Length of the accept queue. While the process is paused, every connection stays in
this queue, and other members mistake a host with a full queue for one that has
vanished. The operating system may impose a lower limit (``somaxconn``)."""

MAX_ACCEPTS_PER_TURN = 4
"""Maximum number of connections accepted per reactor turn. Each takes about 0.2 ms, and
a TLS handshake takes another millisecond in the next turn."""

SHORTAGE_PAUSE = 0.01
"""Seconds for which the port accepts nothing after it has run out of descriptors. A
connection that cannot even be refused would otherwise keep the reactor spinning."""

MAX_BIND_RETRIES = 32
"""Number of retries when binding to port 0. The port that the kernel chooses for TCP
may already be in use for UDP."""

MAX_DATAGRAMS_PER_TURN = 64

MIN_DATAGRAMS_PER_TURN = 3
"""Number of datagrams that only ``MAX_UNINTERRUPTED_SECONDS`` limits. On a busy host,
a single system call can outlast the time for a turn."""

MAX_READ_SECONDS_PER_TURN = 0.004
"""Time limit for reading datagrams in one reactor turn. A datagram takes 20 to 100 µs,
or more on a busy host, so limiting their number is not enough."""

MAX_DATAGRAMS_PER_DRAIN = 16_384
"""Maximum number of datagrams that ``drain_udp`` reads. This is more than a 4 MiB
receive buffer holds."""

MAX_UNINTERRUPTED_SECONDS = 0.25
"""Time limit for ``drain_udp``, and for replying to a single datagram. The sender
chooses what each datagram costs. This is enough for thousands of ordinary ones."""

MAX_DISCARD_SECONDS = 2.0
"""Time limit for discarding a backlog, which usually takes milliseconds. While other
threads compete for the GIL, each datagram can take 30 ms or more."""

GUARANTEED_REPLIES = 32
"""Number of replies to one datagram that are sent however long that takes, so that a
node that is merely slow loses none."""

MAX_DATAGRAM_BYTES = 65_535

ICMP_ERRORS = (errno.ECONNRESET, errno.ENETRESET)
"""How Windows reports the ICMP messages "port unreachable" and "time exceeded"."""

MAX_SOCKET_OPTION = 2**31 - 1

TURNS_TO_REPORT_RESET = 8
"""Reactor turns within which the state machines learn that a connection was reset."""


class Transport(NetContext, ServerFactory):
    """Send and receive all of a node's cluster traffic."""

    noisy = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self.packets = PacketCodec(self.keyring, self.label)
        self.links = LinkManager(self)
        self.newcomers = Newcomers(self)
        self.on_invite_query: QueryHandler | None = None
        """Handles join connections. Without it, they are invalid streams."""
        self.max_invite_query_bytes = MAX_FIRST_FRAME_BYTES
        self._ports = ExitStack()
        self._backlog = BacklogMonitor()
        # These describe the datagram that is being handled, if any.
        self._reply_count = 0
        self._reply_deadline = math.inf

    def start(self, address: Address) -> Address:
        """
        Listen for UDP and TCP. Port 0 selects a port that is free for both.

        Returns:
            The address that was bound.

        Raises:
            UsageError: The address cannot be bound. No socket is left open.
        """
        retries = 0 if address.port else MAX_BIND_RETRIES
        for _ in range(retries):
            with suppress(OSError):
                return self._bind(address)
        try:
            return self._bind(address)
        except OSError as exc:
            raise listen_error(address, exc) from None

    async def stop(self) -> None:
        """
        Close the links gracefully, abort all other connections and release the port.

        This returns when every socket is closed, which takes at most ``close_grace``
        seconds. It is safe to call more than once.
        """
        self.is_stopped = True
        self._ports.close()
        # Twisted closes a listening port in the next reactor turn.
        await deferLater(self.reactor, 0)
        # A member that leaves has ended its links, so any others end as in a crash: for
        # no reason, and with a port that already refuses the peers' checks.
        for link in list(self.links.open):
            self.links.end(link, None)
        for connection in list(self.connections):
            if not connection.is_ended:
                connection.abort(UnreachableError(NODE_STOPPED))
        for connection in list(self.connections):
            await connection.closed
        for timer in list(self.timers):
            if timer.active():
                timer.cancel()

    def open_stream(self, request: OpenStream) -> None:
        """Send a request over TCP, and emit the response or the failure as an event."""
        MessageStream(self, request.to, dialed=True).send_request(request)

    def send_packet(
        self, to: Address, parts: Sequence[bytes], crc: bool = False
    ) -> None:
        """
        Send encoded messages in a single datagram.

        UDP is unreliable anyway, so a failure to send (no route, a full buffer or a
        firewall rule) is only counted.

        Args:
            to: The destination.
            parts: The encoded messages.
            crc: Whether to add memberlist's checksum.
        """
        if not self.trust.is_welcome(to):
            # Whoever has the member's address on this network must get no gossip.
            parts = [part for part in parts if part.startswith(PING_PREFIX)]
        if not (self.trust.allows_port(to) and parts):
            self.counters["packets.send_failed"] += 1
            return
        if self.is_cut_off(to):
            return
        # One datagram can ask for thousands of replies, and each takes 5 ms while
        # another thread competes for the GIL.
        self._reply_count += 1
        is_optional = self._reply_count > GUARANTEED_REPLIES
        if is_optional and self.reactor.seconds() > self._reply_deadline:
            self.counters["packets.send_failed"] += 1
            return

        host = to.host
        if self._udp.socket.family == socket.AF_INET6 and ":" not in to.host:
            to = Address(f"::ffff:{to.host}", to.port)
        try:
            bytes_sent = self._udp.socket.sendto(self.packets.pack(parts, crc), to)
        except OSError as exc:
            self.counters["packets.send_failed"] += 1
            self.record_send_result(host, exc.errno)
        except OverflowError:  # The port is above 65535.
            self.counters["packets.send_failed"] += 1
        else:
            self.record_send_result(host, None)
            self.counters["packets.sent"] += 1
            self.counters["packet_bytes.sent"] += bytes_sent

    def drain_udp(self) -> None:
        """Emit the events of the queued datagrams now, as far as time allows."""
        self._udp.read(MAX_DATAGRAMS_PER_DRAIN, time_limit=MAX_UNINTERRUPTED_SECONDS)

    def buildProtocol(self, addr: Any) -> Any:
        """Return the protocol for an incoming TCP connection, or None to close it."""
        source = canonical_address(addr.host, addr.port)
        if not self.trust.allows(source.host):
            return None
        return ProtocolDetector(self, source)

    def logPrefix(self) -> str:
        """Return the name that Twisted logs when the TCP port starts listening."""
        return "Cluster transport"

    def _bind(self, address: Address) -> Address:
        tcp_port: Any = _ClusterPort(
            address.port,
            self,
            backlog=BACKLOG,
            interface=address.host,
            reactor=self.reactor,
        )
        try:
            tcp_port.startListening()
        except CannotListenError as exc:
            raise exc.socketError from None

        with ExitStack() as cleanup:
            cleanup.callback(tcp_port.stopListening)
            bound = Address(address.host, tcp_port.getHost().port)
            udp = cleanup.enter_context(udp_socket(address.host))
            _enable_dual_stack(udp)
            udp.bind(bound)
            _grow_receive_buffer(udp, self.config.receive_buffer_bytes)
            self._udp = UdpPort(
                self.reactor, udp, self._datagram_received, self._check_backlog
            )
            cleanup.callback(self._udp.close)
            follow = partial(self._follow_firewall, get_ident())
            FIREWALL.register(bound, follow)
            cleanup.callback(FIREWALL.unregister, follow)
            self._ports = cleanup.pop_all()
        self.bound = bound
        return bound

    def _follow_firewall(self, reactor_thread: int) -> None:
        """Apply the firewall to the connections. Another thread waits until then."""
        is_done = Event()

        def follow(turns_left: int) -> None:
            if turns_left and not self.is_stopped:
                self.call_later(0, follow, turns_left - 1)
            else:
                is_done.set()
            for connection in list(self.connections):
                connection.follow_firewall()

        if get_ident() == reactor_thread:
            follow(turns_left=0)
            return
        self.reactor.callFromThread(follow, TURNS_TO_REPORT_RESET)
        # The reactor of a member that stops meanwhile may never run the call.
        while not is_done.wait(0.05) and not self.is_stopped:
            pass

    def _datagram_received(self, datagram: bytes, sockaddr: Any) -> None:
        source = canonical_address(sockaddr[0], sockaddr[1])
        if self.is_cut_off(source):
            return
        self.counters["packets.received"] += 1
        self.counters["packet_bytes.received"] += len(datagram)
        if not self.trust.allows_datagram_from(source):
            self._backlog.count_datagram(is_valid=False)
            return
        try:
            packet = self.packets.unpack(datagram)
        except DecodeError as exc:
            self._backlog.count_datagram(is_valid=False)
            self.report_dropped("packets.dropped", source, exc)
            return
        except Exception as exc:
            # If this propagated, the reactor would stop reading from the socket.
            reason = f"unexpected error while decoding a packet: {exc!r}"
            self.report_dropped("packets.dropped", source, reason)
            return

        self._backlog.count_datagram(is_valid=True)
        for error in packet.errors:
            self.report_dropped("packets.dropped", source, error)
        self.record_member_address(source)
        self._reply_count = 0
        self._reply_deadline = self.reactor.seconds() + MAX_UNINTERRUPTED_SECONDS
        try:
            self.emit(PacketReceived(source=source, messages=packet.messages))
        finally:
            self._reply_deadline = math.inf

    def _check_backlog(self, is_empty: bool) -> None:
        event = self._backlog.end_read(self.reactor.seconds(), is_empty=is_empty)
        if event is None:
            return
        if event.discards:
            self.counters["packets.discarded"] += self._udp.discard()
        self.emit(event)


class UdpPort(abstract.FileDescriptor):
    """
    Read datagrams from a UDP socket, a limited number per reactor turn.

    ``reactor.listenUDP`` is unsuitable for three reasons. It reads up to 256 KiB per
    turn, which can be 10,000 small datagrams or 0.1 s of work. Empty datagrams do not
    count toward that limit. And it offers no way to drain the socket on demand.

    Args:
        reactor: The reactor to register with.
        bound: A bound socket, which this object takes over.
        on_datagram: Called with each datagram and its source address.
        after_read: Called after each series of reads, with whether that has emptied
            the socket.
    """

    def __init__(
        self,
        reactor: INodeReactor,
        bound: socket.socket,
        on_datagram: Callable[[bytes, Any], None],
        after_read: Callable[[bool], None] = lambda is_empty: None,
    ) -> None:
        super().__init__(reactor)
        self.socket = bound
        self._reactor = reactor
        self.on_datagram = on_datagram
        self._after_read = after_read
        bound.setblocking(False)
        reactor.addReader(self)

    def read(self, max_datagrams: int, time_limit: float) -> None:
        """Read until the socket is empty or the datagram or time limit is reached."""
        is_empty = self._read(max_datagrams, time_limit, self.on_datagram)
        self._after_read(is_empty)

    def discard(self) -> int:
        """Discard the queued datagrams as far as time allows, and count them."""
        sources: list[Any] = []
        self._read(
            MAX_DATAGRAMS_PER_DRAIN,
            MAX_DISCARD_SECONDS,
            lambda datagram, source: sources.append(source),
        )
        return len(sources)

    def _read(
        self,
        max_datagrams: int,
        time_limit: float,
        on_datagram: Callable[[bytes, Any], None],
    ) -> bool:
        """Pass datagrams to a function, and return whether the socket is empty."""
        started_at = self._reactor.seconds()
        first_limit = max(time_limit, MAX_UNINTERRUPTED_SECONDS)
        for index in range(max_datagrams):
            has_read_enough = index >= MIN_DATAGRAMS_PER_TURN
            limit = time_limit if has_read_enough else first_limit
            if index and self._reactor.seconds() - started_at >= limit:
                return False
            try:
                datagram, source = self.socket.recvfrom(MAX_DATAGRAM_BYTES)
            except OSError as exc:
                # Windows reports here that an earlier datagram got an ICMP error, as
                # every ping to a crashed member does. More datagrams may be waiting.
                if exc.errno in ICMP_ERRORS:
                    continue
                return True  # The socket is empty or closed.
            on_datagram(datagram, source)
        return False

    def close(self) -> None:
        """Stop reading and close the socket."""
        self._reactor.removeReader(self)
        self.socket.close()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the socket when the reactor shuts down."""
        self.close()

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self.socket.fileno()

    def doRead(self) -> None:  # noqa: N802
        """Read as many datagrams as one reactor turn allows."""
        self.read(MAX_DATAGRAMS_PER_TURN, time_limit=MAX_READ_SECONDS_PER_TURN)


class ProtocolDetector(TcpConnection):
    """Choose the link, join or stream protocol based on a client's first byte."""

    net: Transport

    def connectionMade(self) -> None:
        """Charge the connection to the quota and start the first-byte timeout."""
        self.net.counters["connections.accepted"] += 1
        self.outcome.addErrback(self.report_failure, "connections.silent")
        self.net.connection_quota.acquire(self)
        timeout = self.net.config.first_byte_timeout
        timed_out = StalledError(f"no data received within {timeout:g} s of connecting")
        self.set_timer(timeout, self.abort, timed_out)

    def dataReceived(self, data: bytes) -> None:
        """Switch to the protocol that the first byte indicates."""
        self.settle(None)
        self.unregister()
        if data[0] == TLS_HANDSHAKE:
            protocol = self.net.links.accept(self.address)
        elif data.startswith(JOIN_MARKER) and self.net.on_invite_query is not None:
            protocol = IncomingJoin(
                self.net,
                self.address,
                self.net.on_invite_query,
                self.net.max_invite_query_bytes,
            )
            data = data.removeprefix(JOIN_MARKER)
        else:
            stream = MessageStream(self.net, self.address, dialed=False)
            protocol = stream.accept(self.net.newcomers)
        self.transport.protocol = protocol
        protocol.makeConnection(self.transport)
        protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Clean up after a client that disconnected without sending anything."""
        self.unregister()
        self.abort(UnreachableError(f"{self.address} closed the connection"))


class ThrottledTcpPort(ResetTolerantPort):
    """
    A TCP port that accepts only a few connections per reactor turn.

    Twisted accepts up to 100 per turn, and raises that limit by 20 whenever it is
    reached. During a connection flood, a turn would then take 0.1 s or more.
    """

    def doRead(self) -> None:  # noqa: N802
        """Accept pending connections, overriding Twisted's adaptive limit."""
        self.numberAccepts = MAX_ACCEPTS_PER_TURN
        super().doRead()  # type: ignore[no-untyped-call]

    def createInternetSocket(self) -> socket.socket:  # noqa: N802
        """Create the listening socket. An IPv6 socket accepts IPv4 connections too."""
        listener = super().createInternetSocket()
        _enable_dual_stack(listener)
        return listener


class _ClusterPort(ThrottledTcpPort):
    factory: Transport

    def createInternetSocket(self) -> socket.socket:  # noqa: N802
        listener = super().createInternetSocket()
        # Windows has no limit on descriptors, and needs another class of listener.
        return listener if IS_WINDOWS else RefusingListener(listener, self._pause)

    def _pause(self, error_number: int) -> None:
        self.factory.shortage.record(error_number)
        self.factory.reactor.removeReader(self)
        self.factory.call_later(SHORTAGE_PAUSE, self._resume)

    def _resume(self) -> None:
        if not self.factory.is_stopped:
            self.factory.reactor.addReader(self)


def listen_error(address: Address, exc: OSError) -> UsageError:
    """Convert a failure to bind into an error that tells the user what to do."""
    match exc.errno:
        case errno.EADDRNOTAVAIL:
            return not_local_error(address.host)
        case errno.EADDRINUSE:
            return UsageError(
                f"port {address.port} on {address.host} is already in use: choose"
                " another listen address, or stop the program that is using it",
                option="listen",
            )
        case errno.EACCES | errno.EPERM:
            return UsageError(
                f"not permitted to listen on {address}: choose a port above 1023",
                option="listen",
            )
        case _:
            return UsageError(
                f"cannot listen on {address}: {exc.strerror}; choose another address",
                option="listen",
            )


def _enable_dual_stack(unbound: socket.socket) -> None:
    """Make an IPv6 socket accept IPv4 as well, regardless of the system default."""
    with suppress(OSError):  # The option does not apply to an IPv4 socket.
        unbound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)


def _grow_receive_buffer(udp: socket.socket, size: int) -> None:
    """Make the receive buffer as close to the given size as the system allows."""
    size = min(size, MAX_SOCKET_OPTION)
    while size > udp.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF):
        try:
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, size)
        except OSError:
            # Linux silently caps the size, but other systems reject it.
            size //= 2
        else:
            return
