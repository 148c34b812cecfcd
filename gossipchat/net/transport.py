"""
A node's network in one piece: one port, with packets, streams and links on it.

UDP, for packets, and TCP have the same number. TCP serves both memberlist's ``streams``
and our ``links``; a caller's first byte tells which of the two it wants.
"""

import errno
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any

from twisted.internet import abstract, tcp
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import ServerFactory, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError, PeerError, UnreachableError, UsageError
from gossipchat.membership.events import OpenStream, PacketReceived
from gossipchat.net.addresses import canonical_address, not_local_error, udp_socket
from gossipchat.net.connections import STOPPED, NetContext, TcpConnection
from gossipchat.net.links import LinkManager
from gossipchat.net.streams import MessageStream
from gossipchat.types import Address
from gossipchat.wire.packets import PacketCodec

TLS_HANDSHAKE = 0x16
"""The first byte of every TLS connection; no type of memberlist's."""
BACKLOG = 128
ACCEPTS_A_TURN = 4
"""At 0.2 ms each, and a millisecond for a TLS handshake in the next turn."""
MAX_TRIES = 32
"""A number that is free for TCP may be taken for UDP; so many are tried."""
DATAGRAMS_A_TURN = 64
LONGEST_TURN = 0.004
"""Seconds: at 20 to 100 µs each, 64 may take longer, on a busy machine above all."""
MAX_DRAINED = 16_384
"""More than a 4 MiB buffer can hold; a flood must not make a drain endless."""


class Transport(NetContext, ServerFactory):
    """Everything a node sends and receives over the network."""

    noisy = False

    def __post_init__(self) -> None:
        super().__post_init__()
        self.packets = PacketCodec(self.keyring, self.label)
        self.links = LinkManager(self)
        self._ports = ExitStack()

    def start(self, address: Address) -> Address:
        """
        Bind UDP and TCP to *address* (port 0: any that is free for both).

        Returns the address really bound, from when on all is open. Raises UsageError
        with the remedy when it can't be bound; then nothing is open.
        """
        for _ in range(0 if address.port else MAX_TRIES):
            with suppress(OSError):
                return self._bind(address)
        try:
            return self._bind(address)
        except OSError as problem:
            raise listen_error(address, problem) from None

    async def stop(self) -> None:
        """
        End all links with CLOSE("leaving"), cut the rest, free the port.

        Returns when the port is free and no connection is left, which takes
        ``close_grace`` at most. May be called again.
        """
        self.is_stopped = True
        self._ports.close()
        for link in list(self.links.open):
            self.links.end(link, "leaving")
        for connection in list(self.connections):
            if not connection.is_ended:
                connection.abort(UnreachableError(STOPPED))
        for connection in list(self.connections):
            await connection.closed
        await deferLater(self.reactor, 0)  # in which Twisted closes its port
        for timer in list(self.timers):
            if timer.active():
                timer.cancel()

    def open_stream(self, request: OpenStream) -> None:
        MessageStream(self, request.to, dialled=True).ask(request)

    def send_packet(
        self, to: Address, parts: Sequence[bytes], crc: bool = False
    ) -> None:
        """
        Send *parts* as one datagram. What the system refuses (no way there, its
        buffer full, a firewall) is counted and forgotten: UDP promises nothing.
        """
        if self._udp.socket.family == socket.AF_INET6 and ":" not in to.host:
            to = Address(f"::ffff:{to.host}", to.port)
        try:
            sent = self._udp.socket.sendto(self.packets.pack(parts, crc), to)
        except (OSError, OverflowError):  # OverflowError: a port above 65535
            self.counters["packets.unsent"] += 1
        else:
            self.counters["packets.sent"] += 1
            self.counters["packet_bytes.sent"] += sent

    def drain_udp(self) -> None:
        """Tell of all that has arrived by now, from inside this call."""
        self._udp.read(MAX_DRAINED, float("inf"))

    def _received(self, datagram: bytes, sender: Any) -> None:
        source = canonical_address(*sender[:2])
        self.counters["packets.received"] += 1
        self.counters["packet_bytes.received"] += len(datagram)
        try:
            opened = self.packets.unpack(datagram)
        except DecodeError as problem:
            self.report_dropped("packets.dropped", source, problem)
        except Exception as bug:  # the reactor would drop a reader that raises
            self.report_dropped(
                "packets.dropped", source, f"it broke its reader: {bug!r}"
            )
        else:
            for refused in opened.errors:
                self.report_dropped("packets.dropped", source, refused)
            self.record_member_address(source)
            self.emit(PacketReceived(source, opened.messages))

    def _bind(self, address: Address) -> Address:
        host, number = address
        port: Any = SlowAcceptPort(number, self, BACKLOG, host, self.reactor)
        try:
            port.startListening()
        except CannotListenError as problem:
            raise problem.socketError from None
        with ExitStack() as opened:
            opened.callback(port.stopListening)
            udp = opened.enter_context(_dual_stack(udp_socket(host)))
            udp.bind(bound := Address(host, port.getHost().port))
            _ask_for_buffer(udp, min(self.config.receive_buffer_bytes, 2**31 - 1))
            self._udp = UdpPort(self.reactor, udp, self._received)
            opened.callback(self._udp.close)
            self._ports = opened.pop_all()
        return bound

    def buildProtocol(self, addr: Any) -> Any:
        return FirstByte(self, canonical_address(addr.host, addr.port))

    def logPrefix(self) -> str:
        """What Twisted's log says is "starting on" the port."""
        return "TCP for members"


class UdpPort(abstract.FileDescriptor):
    """
    Hands what the socket *bound* brings to *received*, with its source, until closed.

    Not ``reactor.listenUDP``: Twisted reads 256 KiB in one turn (10,000 small
    datagrams, 0.1 s of work), counts empty datagrams as nothing, and offers no way to
    read until the socket is empty.
    """

    def __init__(
        self, reactor: Any, bound: socket.socket, received: Callable[[bytes, Any], None]
    ) -> None:
        super().__init__(reactor)
        self.socket = bound
        self._reactor, self._received = reactor, received
        bound.setblocking(False)
        reactor.addReader(self)

    def read(self, most: int, seconds: float) -> None:
        until = self._reactor.seconds() + seconds
        for number in range(most):
            if number % 4 == 3 and self._reactor.seconds() >= until:
                return
            try:
                datagram, source = self.socket.recvfrom(65_535)
            except OSError:  # it is empty, or closed
                return
            self._received(datagram, source)

    def close(self, reason: object = None) -> None:
        self._reactor.removeReader(self)
        self.socket.close()

    connectionLost = close

    def fileno(self) -> int:
        return self.socket.fileno()

    def doRead(self) -> None:  # noqa: N802
        self.read(DATAGRAMS_A_TURN, LONGEST_TURN)


class FirstByte(TcpConnection):
    """A caller that has not said anything yet."""

    net: Transport

    def connectionMade(self) -> None:
        self.net.counters["connections.accepted"] += 1
        self.outcome.addErrback(self.refuse, "connections.silent")
        self.net.connection_quota.acquire(self)
        limit = self.net.config.first_byte_timeout
        silent = PeerError(f"a connection that said nothing for {limit:g} s")
        self.set_timer(limit, self.abort, silent)

    def dataReceived(self, data: bytes) -> None:
        self.settle(None)
        self.forget()
        if data[0] == TLS_HANDSHAKE:
            protocol = self.net.links.accept(self.address)
        else:
            protocol = MessageStream(self.net, self.address, dialled=False).accept()
        self.transport.protocol = protocol
        protocol.makeConnection(self.transport)
        protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        self.abort(UnreachableError(f"{self.address} hung up"))


class SlowAcceptPort(tcp.Port):
    """
    Takes in few callers a turn. Twisted's own port takes 100, and 20 more each time
    that was not enough: under a flood of connections that is 0.1 s and more a turn.
    """

    def doRead(self) -> None:  # noqa: N802
        self.numberAccepts = ACCEPTS_A_TURN
        super().doRead()  # type: ignore[no-untyped-call]

    def createInternetSocket(self) -> socket.socket:  # noqa: N802
        return _dual_stack(super().createInternetSocket())  # type: ignore[no-untyped-call]


def listen_error(address: Address, problem: OSError) -> UsageError:
    """What a person reads, with what to do."""
    match problem.errno:
        case errno.EADDRNOTAVAIL:
            return not_local_error(address.host)
        case errno.EADDRINUSE:
            return UsageError(
                f"port {address.port} at {address.host} is taken: choose another with"
                " --listen HOST:PORT, or stop what uses it"
            )
        case errno.EACCES | errno.EPERM:
            why = f"not permitted to listen on {address}: choose a port above 1023"
        case _:
            why = f"can't listen on {address}: {problem.strerror}; choose another"
    return UsageError(f"{why} with --listen HOST:PORT")


def _dual_stack(unbound: socket.socket) -> socket.socket:
    """``[::]`` means IPv4 too, on systems as well that don't think so by themselves."""
    with suppress(OSError):  # it is no socket of IPv6
        unbound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return unbound


def _ask_for_buffer(bound: socket.socket, wanted: int) -> None:
    """Linux grants silently what it allows; others refuse, so ask for less."""
    while wanted > bound.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF):
        with suppress(OSError):
            return bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, wanted)
        wanted //= 2
