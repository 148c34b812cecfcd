"""
Run a node that the demo can partition from other nodes.

Usage: ``python -m gossipchat.apps.demo.node_process PORT [NODE OPTIONS]``

Each line on standard input replaces the filter's rules. It is a JSON object that lists
the ports of the ``blocked`` nodes, and of those among them whose connection is ``cut``.
The process is killed when standard input closes.

Unlike a firewall rule, the filter in this module is portable and needs no privileges.
It is part of the reactor, so the node itself is unaware of it. It imitates a network
that drops packets: datagrams from a blocked node are lost, open connections to it stall
until the partition ends, and new ones are never answered. Only incoming traffic is
filtered, but the demo updates every node, so traffic stops in both directions.

A cut also resets the open connections. On a real network they would time out, but here
the kernel keeps acknowledging their data.

All nodes share 127.0.0.1, the only loopback address on macOS, so the filter recognizes
them by their ports. See ``nodes.PORT_STRIDE``.
"""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from random import SystemRandom
from typing import Any

from twisted.internet import error, tcp
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import IConnector, IDelayedCall, IReadDescriptor
from twisted.internet.main import installReactor
from twisted.internet.selectreactor import SelectReactor
from twisted.python.failure import Failure
from twisted.scripts.twistd import ServerOptions, runApp  # type: ignore[attr-defined]
from zope.interface import implementer

from gossipchat.apps.demo.nodes import HOST, PORT_STRIDE, SOURCE_PORTS
from gossipchat.member.net.transport import UdpPort

STDIN_FD = 0

SYN_INTERVAL = 1.0
"""Seconds between attempts to connect to a blocked node, like TCP's first retry."""

WATCHDOG_SCRIPT = "cat; kill -s KILL 0"
"""Copies stdin to stdout, and kills its process group when stdin closes."""


class FilteringReactor(SelectReactor):
    """
    A reactor that ignores traffic from blocked nodes.

    Args:
        port: The port on which the node listens for other nodes.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._blocked: set[int] = set()
        """The blocked nodes' ports, modulo ``PORT_STRIDE``."""
        self._cut: set[int] = set()
        """Those of them whose connections are reset instead of stalled."""
        self._stalled: set[IReadDescriptor] = set()
        """The connections that the node wants to read, but that are blocked."""
        super().__init__()

    def set_blocked_ports(self, ports: Iterable[int], cut: Iterable[int]) -> None:
        """Replace the list of blocked nodes, given by the ports that they listen on."""
        self._blocked = {port % PORT_STRIDE for port in ports}
        self._cut = {port % PORT_STRIDE for port in cut}
        readers = self.getReaders()  # type: ignore[no-untyped-call]
        for reader in [*self._stalled, *readers]:
            if isinstance(reader, tcp.Connection):
                self.removeReader(reader)
                self.addReader(reader)

    def is_blocked(self, port: int) -> bool:
        """Return whether a listening port or source port belongs to a blocked node."""
        return port % PORT_STRIDE in self._blocked

    def addReader(self, reader: IReadDescriptor) -> None:  # noqa: N802
        """Start reading from a descriptor, unless it is connected to a blocked node."""
        if isinstance(reader, UdpPort):
            reader.on_datagram = partial(self._filter_datagram, reader.on_datagram)
        if self._leads_to_blocked_node(reader):
            self._block(reader)
        else:
            super().addReader(reader)  # type: ignore[no-untyped-call]

    def removeReader(self, reader: IReadDescriptor) -> None:  # noqa: N802
        """Stop reading from a descriptor."""
        self._stalled.discard(reader)
        super().removeReader(reader)  # type: ignore[no-untyped-call]

    def connectTCP(  # noqa: N802
        self,
        host: str,
        port: int,
        factory: Any,
        timeout: float | None = 30.0,
        bindAddress: Any = None,  # noqa: N803
    ) -> Any:
        """Connect from a port that identifies this node, once the peer is unblocked."""
        if self.is_blocked(port):
            return BlockedConnector(self, port, factory, timeout)
        source = (HOST, self._choose_source_port())
        return super().connectTCP(host, port, factory, timeout, source)  # type: ignore[arg-type]

    def _leads_to_blocked_node(self, reader: Any) -> bool:
        # Connections that were accepted on other ports come from browsers.
        is_cluster_connection = isinstance(reader, tcp.Client) or (
            isinstance(reader, tcp.Server) and reader.server.port == self._port
        )
        return is_cluster_connection and self.is_blocked(reader.getPeer().port)

    def _block(self, connection: Any) -> None:
        if connection.getPeer().port % PORT_STRIDE in self._cut:
            connection.abortConnection()
        else:
            self._stalled.add(connection)

    def _filter_datagram(
        self, deliver: Callable[[bytes, Any], None], datagram: bytes, source: Any
    ) -> None:
        if not self.is_blocked(source[1]):
            deliver(datagram, source)

    def _choose_source_port(self) -> int:
        """Return a source port that identifies this node, preferring a free one."""
        ports = SOURCE_PORTS[self._port % PORT_STRIDE :: PORT_STRIDE]
        start = SystemRandom().randrange(len(ports))
        for port in chain(ports[start:], ports[:start]):
            with suppress(OSError), socket.socket() as probe:
                probe.bind((HOST, port))
                return port
        return self._port


@implementer(IConnector)
class BlockedConnector:
    """An attempt to connect that hangs until it times out or the partition ends."""

    def __init__(
        self, reactor: FilteringReactor, port: int, factory: Any, timeout: float | None
    ) -> None:
        self._reactor = reactor
        self._port = port
        self._factory = factory
        self._remaining = timeout
        self._connector: IConnector | None = None
        self._timer: IDelayedCall
        self.connect()

    def connect(self) -> None:
        """Schedule the next connection attempt."""
        self._timer = self._reactor.callLater(SYN_INTERVAL, self._retry)

    def disconnect(self) -> None:
        """Cancel the connection attempt, or close the connection if it is open."""
        if self._connector is not None:
            self._connector.disconnect()
        elif self._timer.active():
            self._timer.cancel()
            self._factory.clientConnectionFailed(self, Failure(error.UserError()))

    def stopConnecting(self) -> None:  # noqa: N802
        """Cancel the connection attempt."""
        self.disconnect()

    def getDestination(self) -> Any:  # noqa: N802
        """Return the address that is being connected to."""
        return IPv4Address("TCP", HOST, self._port)

    def _retry(self) -> None:
        if self._remaining is not None:
            self._remaining -= SYN_INTERVAL
            if self._remaining <= 0:
                failure = Failure(error.TimeoutError())
                self._factory.clientConnectionFailed(self, failure)
                return
        if self._reactor.is_blocked(self._port):
            self.connect()
        else:
            self._connector = self._reactor.connectTCP(
                HOST, self._port, self._factory, self._remaining
            )


@implementer(IReadDescriptor)
class BlocklistReader:
    """Read lists of blocked nodes from standard input and apply them to a reactor."""

    def __init__(self, reactor: FilteringReactor) -> None:
        self._reactor = reactor

    def fileno(self) -> int:
        """Return the file descriptor of standard input."""
        return STDIN_FD

    def logPrefix(self) -> str:
        """Return the name that Twisted uses for this reader in the log."""
        return "blocklist"

    def doRead(self) -> None:  # noqa: N802
        """Apply the latest list of blocked ports, or stop reading at end-of-file."""
        *lines, _ = os.read(STDIN_FD, 65536).decode("ascii").split("\n")
        if lines:
            rules = json.loads(lines[-1])
            self._reactor.set_blocked_ports(rules["blocked"], rules["cut"])
        else:
            self._reactor.removeReader(self)

    def connectionLost(self, reason: Failure) -> None:
        """Do nothing, so that the filter stays in place while the node shuts down."""


def start_watchdog() -> subprocess.Popen[bytes]:
    """
    Arrange for this process to be killed when the demo exits for any reason.

    A frozen node cannot notice that standard input has closed, so the input is routed
    through a child process that does.
    """
    watchdog = subprocess.Popen(  # noqa: S603
        ["/bin/sh", "-c", WATCHDOG_SCRIPT], stdout=subprocess.PIPE
    )
    if watchdog.stdout is not None:
        os.dup2(watchdog.stdout.fileno(), STDIN_FD)
    return watchdog


def main() -> None:
    """Install the filtering reactor, and run the node on it with twistd."""
    port, *node_options = sys.argv[1:]
    _watchdog = start_watchdog()

    reactor = FilteringReactor(int(port))
    installReactor(reactor)
    reader = BlocklistReader(reactor)
    reactor.addReader(reader)
    # A node that is restarted during a partition must apply the first list before it
    # contacts its seeds.
    reactor.callWhenRunning(reader.doRead)

    options = ServerOptions()
    options.parseOptions(["--nodaemon", "--pidfile=", "gossipchat", *node_options])
    runApp(options)


if __name__ == "__main__":
    main()
