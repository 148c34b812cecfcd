"""
Tests that a cluster of real nodes recovers from a network partition.

Firewall rules would require root. Instead, each node advertises the address of a relay,
so that all of its incoming traffic passes through a point that the test can block.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorUDP
from twisted.internet.protocol import DatagramProtocol, ServerFactory
from twisted.protocols.policies import WrappingFactory
from twisted.protocols.portforward import ProxyFactory

from gossipchat.base.types import Address
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.cluster.member.net.listening import bound_address
from gossipchat.cluster.membership.events import Status
from tests.integration.nodes import (
    NodeTestCase,
    names_with_status,
    say,
    wait_for_history,
    wait_until_all_alive,
)
from tests.integration.support import wait_until
from tests.reactors import reactor

LOOPBACK = "127.0.0.1"

MAX_DATAGRAM_BYTES = 8192


class DatagramCallback(DatagramProtocol):
    """Pass each incoming datagram and its sender to a function."""

    def __init__(self, callback: Callable[[bytes, Any], None]) -> None:
        self._callback = callback

    def datagramReceived(self, datagram: bytes, sender: Any) -> None:
        self._callback(datagram, sender)


class Relay(WrappingFactory):
    """Forward TCP and UDP from a free port to a node, except while blocked."""

    def __init__(self) -> None:
        self._proxy = ProxyFactory(LOOPBACK, 0)
        super().__init__(self._proxy)
        self._is_blocked = False
        # As in a NAT, each sender gets a socket of its own for replies from the node.
        self._upstream_ports: dict[Any, Any] = {}
        self._tcp_port, self._udp_port = self._listen()
        self.address = Address(LOOPBACK, bound_address(self._tcp_port).port)

    def forward_to(self, port: int) -> None:
        self._proxy.port = port

    def block(self) -> None:
        """Close all connections, and drop all traffic until ``unblock`` is called."""
        self._is_blocked = True
        for connection in list(self.protocols):
            connection.transport.abortConnection()

    def unblock(self) -> None:
        self._is_blocked = False

    def close(self) -> Deferred[Any]:
        self.block()
        ports = [self._tcp_port, self._udp_port, *self._upstream_ports.values()]
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])

    def buildProtocol(self, addr: Any) -> Any:
        return None if self._is_blocked else super().buildProtocol(addr)

    def _listen(self) -> tuple[Any, Any]:
        """Find a port number that is free for both TCP and UDP."""
        while True:
            tcp_port = reactor.listenTCP(
                0, cast(ServerFactory, self), interface=LOOPBACK
            )
            protocol = DatagramCallback(self._forward_to_node)
            try:
                port = bound_address(tcp_port).port
                return tcp_port, IReactorUDP(reactor).listenUDP(
                    port, protocol, LOOPBACK, MAX_DATAGRAM_BYTES
                )
            except CannotListenError:
                tcp_port.stopListening()

    def _forward_to_node(self, datagram: bytes, sender: Any) -> None:
        if self._is_blocked:
            return
        if sender not in self._upstream_ports:
            protocol = DatagramCallback(partial(self._forward_reply, sender))
            upstream = IReactorUDP(reactor).listenUDP(
                0, protocol, LOOPBACK, MAX_DATAGRAM_BYTES
            )
            self._upstream_ports[sender] = upstream
        self._upstream_ports[sender].write(datagram, (LOOPBACK, self._proxy.port))

    def _forward_reply(self, recipient: Any, datagram: bytes, node: Any) -> None:
        if not self._is_blocked:
            self._udp_port.write(datagram, recipient)


class PartitionTests(NodeTestCase):
    def setUp(self) -> None:
        self.relays: list[Relay] = []

    async def start_behind_relay(self, name: str, *args: str) -> ChatNode:
        relay = Relay()
        self.addCleanup(relay.close)
        self.relays.append(relay)
        service = await self.start_service(name, f"--advertise={relay.address}", *args)
        relay.forward_to(service.node.member.bound.port)
        return service.node

    async def test_partition_heals_and_messages_from_every_side_are_merged(
        self,
    ) -> None:
        """Each node is cut off from the other two and declares them dead."""
        anna = await self.start_behind_relay("anna")
        ben = await self.start_behind_relay("ben", f"--seed={anna.member.address}")
        cleo = await self.start_behind_relay("cleo", f"--seed={anna.member.address}")
        nodes = [anna, ben, cleo]
        await wait_until_all_alive(*nodes)

        for relay in self.relays:
            relay.block()
        await wait_until(
            lambda: all(
                len(names_with_status(node, Status.DEAD)) == 2 for node in nodes
            )
        )
        for node in nodes:
            await say(node, f"from {node.member.name}")
        for node in nodes:
            self.assertEqual(
                await wait_for_history(node, 1), [f"from {node.member.name}"]
            )
            self.assertFalse((await node.member.health.status()).healthy)

        for relay in self.relays:
            relay.unblock()
        await wait_until_all_alive(*nodes)

        first, *others = [await wait_for_history(node, 3) for node in nodes]
        self.assertEqual(sorted(first), ["from anna", "from ben", "from cleo"])
        self.assertEqual(others, [first, first])
