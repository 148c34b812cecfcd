"""
A node's network in one piece: one port, with packets, streams and links on it.

UDP (``udp``) and TCP have the same number. TCP serves both memberlist's ``streams`` and
our ``links``; a caller's first byte tells which of the two it wants.
"""

import errno
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet import tcp
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import ServerFactory, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from gossipchat.errors import PeerError, Unreachable, UsageError
from gossipchat.net.addresses import foreign, source_of, udp_socket
from gossipchat.net.config import NetConfig
from gossipchat.net.connections import (
    STOPPED,
    NetContext,
    TcpConnection,
    TransportEvent,
)
from gossipchat.net.link_tls import LinkCredentials
from gossipchat.net.links import Links
from gossipchat.net.streams import Streams
from gossipchat.net.udp import Datagrams, UdpPort
from gossipchat.types import Address, NodeName
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.packets import Packets

TLS_HANDSHAKE = 0x16
"""The first byte of every TLS connection; no type of memberlist's."""
BACKLOG = 128
ACCEPTS_A_TURN = 4
"""At 0.2 ms each, and a millisecond for a TLS handshake in the next turn."""
MAX_TRIES = 32
"""A number that is free for TCP may be taken for UDP; so many are tried."""


def wall_ms() -> int:
    """The machine's clock, in milliseconds since 1970 UTC."""
    return time.time_ns() // 1_000_000


class Transport(ServerFactory):
    """
    Everything a node sends and receives over the network.

    Args:
        key: this node's identity; its TLS certificate is made of it.
        keyring: the cluster's keys, shared with whoever changes them (who then calls
            ``keys_changed``); None: the cluster is open.
        told: takes each event; none from inside a call to the transport (but for
            ``drain_udp``), and none after :meth:`stop`.
        has_log: whether this node keeps what people say; links tell it.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        key: Ed25519PrivateKey,
        keyring: KeyRing | None,
        label: bytes,
        told: Callable[[TransportEvent], None],
        config: NetConfig,
        wall_ms: Callable[[], int] = wall_ms,
        has_log: bool = True,
    ) -> None:
        packets = Packets(keyring, label, compress=False)
        own = LinkCredentials(key, keyring, lambda: self.name, has_log)
        self._net = net = NetContext(reactor, config, told)
        self._udp = udp = Datagrams(net, packets)
        self._streams = streams = Streams(net, keyring, label)
        self._links = links = Links(net, own, wall_ms)
        self._ports = ExitStack()

        self.name = NodeName("")
        """What this node calls itself in its proofs."""
        self.counters = net.counters
        """What came and went, by kind; only ever grows."""
        self.packet_budget = packets.budget
        """Bytes for the parts of one packet."""
        self.send_packet, self.drain_udp = udp.send, udp.drain
        self.open_stream, self.answer_stream = streams.ask, streams.answer
        self.dial, self.prove = links.dial, links.prove
        self.send_frames, self.end_link = links.send, links.end
        self.keys_changed = links.keys_changed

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
            raise cannot_listen(address, problem) from None

    def stop(self) -> Deferred[None]:
        """
        End all links with CLOSE("leaving"), cut the rest, free the port.

        Fires when the port is free and no connection is left, which takes
        ``close_grace`` at most. Streams that we opened fail. May be called again.
        """
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        net = self._net
        net.is_stopped = True
        self._ports.close()
        for link in list(self._links.open):
            self.end_link(link, "leaving")
        for connection in list(net.connections):
            if not connection.is_ended:
                connection.abort(Unreachable(STOPPED))
        for connection in list(net.connections):
            await connection.closed
        await deferLater(net.reactor, 0)  # in which Twisted closes its port
        for timer in list(net.timers):
            if timer.active():
                timer.cancel()

    def _bind(self, address: Address) -> Address:
        net, (host, number) = self._net, address
        port: Any = SlowAcceptPort(number, self, BACKLOG, host, net.reactor)
        try:
            port.startListening()
        except CannotListenError as problem:
            raise problem.socketError from None
        with ExitStack() as opened:
            opened.callback(port.stopListening)
            udp = opened.enter_context(_dual_stack(udp_socket(host)))
            udp.bind(bound := Address(host, port.getHost().port))
            _ask_for_buffer(udp, net.config.receive_buffer_bytes)
            self._udp.port = UdpPort(net.reactor, udp, self._udp.received)
            opened.callback(self._udp.port.close)
            self._ports = opened.pop_all()
        return bound

    def buildProtocol(self, addr: Any) -> Any:
        net, source = self._net, source_of(addr.host, addr.port)

        def hand_over(data: bytes) -> None:
            caller.forget()
            kind = self._links if data[0] == TLS_HANDSHAKE else self._streams
            protocol = caller.transport.protocol = kind.accept(source)
            protocol.makeConnection(caller.transport)
            protocol.dataReceived(data)

        def refuse(why: Failure) -> None:
            if not why.check(Unreachable):
                net.refuse("connections.silent", source, why.value)

        caller = FirstByte(net, source)
        caller.outcome.addCallbacks(hand_over, refuse)
        return caller

    def logPrefix(self) -> str:  # noqa: N802
        """What Twisted's log says is "starting on" the port."""
        return "TCP for members"


class FirstByte(TcpConnection):
    """A caller that has not said anything yet. Its outcome is its first bytes."""

    def connectionMade(self) -> None:
        self.net.counters["connections.accepted"] += 1
        self.net.callers.take(self)
        limit = self.net.config.first_byte_timeout
        silent = PeerError(f"a connection that said nothing for {limit:g} s")
        self.set_timer(limit, self.abort, silent)

    def dataReceived(self, data: bytes) -> None:
        self.settle(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.forget()
        self.abort(Unreachable(f"{self.address} hung up"))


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


def cannot_listen(address: Address, problem: OSError) -> UsageError:
    """What a person reads, with what to do."""
    match problem.errno:
        case errno.EADDRNOTAVAIL:
            return foreign(address.host)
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
