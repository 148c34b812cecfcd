"""The UDP half of the port: memberlist's packets."""

import socket
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.interfaces import IReadDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError
from gossipchat.membership.events import PacketReceived
from gossipchat.net.addresses import source_of
from gossipchat.net.connections import NetContext
from gossipchat.types import Address
from gossipchat.wire.packets import Packets

DATAGRAMS_A_TURN = 64
LONGEST_TURN = 0.004
"""Seconds: at 20 to 100 µs each, 64 may take longer, on a busy machine above all."""
MAX_DRAINED = 16_384
"""More than a 4 MiB buffer can hold; a flood must not make a drain endless."""


@implementer(IReadDescriptor)
class UdpPort:
    """
    Hands what the socket *bound* brings to *received*, with its source, until closed.

    Not ``reactor.listenUDP``: Twisted reads 256 KiB in one turn (10,000 small
    datagrams, 0.1 s of work), counts empty datagrams as nothing, and offers no way to
    read until the socket is empty.
    """

    def __init__(
        self, reactor: Any, bound: socket.socket, received: Callable[[bytes, Any], None]
    ) -> None:
        self.socket = bound
        self._reactor = reactor
        self._received = received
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

    def close(self) -> None:
        self._reactor.removeReader(self)
        self.socket.close()

    def fileno(self) -> int:
        return self.socket.fileno()

    def doRead(self) -> None:  # noqa: N802
        self.read(DATAGRAMS_A_TURN, LONGEST_TURN)

    def connectionLost(self, reason: Failure) -> None:
        self.close()

    def logPrefix(self) -> str:  # noqa: N802
        return "gossipchat UDP"


class Datagrams:
    """Sends packets, and tells as ``PacketReceived`` those that can be read."""

    def __init__(self, net: NetContext, packets: Packets) -> None:
        self.port: UdpPort | None = None
        self._net = net
        self._packets = packets

    def send(self, to: Address, parts: Sequence[bytes], crc: bool = False) -> None:
        """
        Send *parts* as one datagram. What the system refuses (no way there, its
        buffer full, a firewall) is counted and forgotten: UDP promises nothing.
        """
        if self.port is None:
            return
        if self.port.socket.family == socket.AF_INET6 and ":" not in to.host:
            to = Address(f"::ffff:{to.host}", to.port)
        try:
            sent = self.port.socket.sendto(self._packets.pack(parts, crc), to)
        except (OSError, OverflowError):  # OverflowError: a port above 65535
            self._net.counters["packets.unsent"] += 1
        else:
            self._net.counters["packets.sent"] += 1
            self._net.counters["packet_bytes.sent"] += sent

    def drain(self) -> None:
        """Tell of all that has arrived by now, from inside this call."""
        if self.port is not None:
            self.port.read(MAX_DRAINED, float("inf"))

    def received(self, datagram: bytes, sender: Any) -> None:
        net, source = self._net, source_of(*sender[:2])
        net.counters["packets.received"] += 1
        net.counters["packet_bytes.received"] += len(datagram)
        try:
            opened = self._packets.unpack(datagram)
        except DecodeError as problem:
            net.refuse("packets.dropped", source, problem)
        except Exception as bug:  # the reactor would drop a reader that raises
            net.refuse("packets.dropped", source, f"a packet broke its reader: {bug!r}")
        else:
            for refused in opened.refused:
                net.refuse("packets.dropped", source, refused)
            if opened.messages:
                net.heard_member(source)
                net.tell(PacketReceived(source, opened.messages))
