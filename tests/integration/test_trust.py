"""Tests that the transport applies its ``Trust`` to every kind of traffic."""

import contextlib
import os
import socket
from collections.abc import Callable
from typing import Any

import pytest

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.net.homes import Homes
from gossipchat.cluster.member.net.local_users import LocalUsers
from gossipchat.cluster.member.net.trust import Trust
from gossipchat.cluster.membership.events import (
    OpenStream,
    PacketReceived,
    StreamFailed,
    StreamReceived,
)
from gossipchat.cluster.replication.events import DialFailed, LinkOpened
from gossipchat.cluster.wire.memberlist import Ping, PushPull, UserMessage, encode
from gossipchat.cluster.wire.streams import encode_stream
from tests.acquaintances import FakeAcquaintances
from tests.integration.harness import RecordingTransport, TransportTestCase
from tests.privileges import CAN_SWITCH_USER

PING = Ping(seq_no=7, node=NodeName("bob"))
EVENT = UserMessage(b"deploy")
OTHER_USER = 4242


class LoopbackIsAnotherHost(Trust):
    """Takes loopback for the address of another host on the private network."""

    def is_own(self, host: str) -> bool:
        return False


class LoopbackIsPublic(Trust):
    """Takes loopback for a stranger's public address."""

    def is_in_range(self, host: str) -> bool:
        return False


class TrustTestCase(TransportTestCase):
    def start_with(self, trust: Callable[..., Trust]) -> RecordingTransport:
        transport = self.start_transport()
        transport.trust = trust(self.reactor.seconds, trusts_everyone=False)
        transport.trust.cluster = self.cluster = FakeAcquaintances()
        return transport

    def request(self, client: RecordingTransport, to: Address, message: Any) -> None:
        client.open_stream(OpenStream(stream=1, to=to, message=message, timeout=10))


@pytest.mark.promise("strangers")
class TrustTests(TrustTestCase):
    def start_away_from_home(self) -> RecordingTransport:
        node = self.start_with(LoopbackIsAnotherHost)
        node.trust.homes = Homes(["10.0.0.2"])
        return node

    def test_nothing_is_taken_from_a_public_address(self) -> None:
        node = self.start_with(LoopbackIsPublic)
        stranger = self.start_transport()

        stranger.send_packet(node.address, [encode(PING)])
        self.request(stranger, node.address, PING)
        stranger.links.dial(node.key, node.address)

        stranger.wait_for(StreamFailed)
        stranger.wait_for(DialFailed)
        self.reactor.run_until(lambda: node.counters["packets.received"])
        for kind in (PacketReceived, StreamReceived, LinkOpened):
            self.assertEqual(node.emitted(kind), [])

    def test_nothing_is_sent_to_a_public_address(self) -> None:
        node = self.start_with(LoopbackIsPublic)
        stranger = self.start_transport()

        node.send_packet(stranger.address, [encode(PING)])
        self.request(node, stranger.address, PING)
        node.links.dial(stranger.key, stranger.address)

        self.assertIn("keygen", node.wait_for(StreamFailed)[0].reason)
        node.wait_for(DialFailed)
        self.assertEqual(node.counters["packets.sent"], 0)
        self.assertEqual(stranger.counters["connections.accepted"], 0)

    def test_visiting_node_answers_only_pings_until_a_known_member_calls(self) -> None:
        node = self.start_away_from_home()
        caller = self.start_transport()
        self.cluster.live[caller.address] = 0.0

        caller.send_packet(node.address, [encode(PING)])
        self.request(caller, node.address, PushPull(join=True, nodes=()))
        caller.links.dial(node.key, node.address)
        self.assertIn("--seed", caller.wait_for(StreamFailed)[0].reason)
        self.assertIn("--seed", caller.wait_for(DialFailed)[0].reason)
        self.request(caller, node.address, PING)

        received = node.wait_for(StreamReceived)
        self.assertEqual([each.message for each in received], [PING])
        self.assertEqual(node.emitted(PacketReceived) + node.emitted(LinkOpened), [])
        self.assertEqual(self.cluster.called_back, [caller.address])

        self.cluster.keys.add(caller.key)
        caller.links.dial(node.key, node.address)
        node.wait_for(LinkOpened)
        caller.send_packet(node.address, [encode(PING)])
        node.wait_for(PacketReceived)

    def test_visiting_node_sends_only_pings_until_it_has_reached_a_member(self) -> None:
        node = self.start_away_from_home()
        other = self.start_transport()

        node.send_packet(other.address, [encode(EVENT)])
        node.send_packet(other.address, [encode(PING), encode(EVENT)])
        self.request(node, other.address, PushPull(join=False, nodes=()))

        self.assertEqual([*other.wait_for(PacketReceived)[0].messages], [PING])
        node.wait_for(StreamFailed)
        self.assertEqual(other.counters["connections.accepted"], 0)

        node.links.dial(other.key, other.address)
        node.wait_for(LinkOpened)
        self.request(node, other.address, PushPull(join=False, nodes=()))
        other.wait_for(StreamReceived)


@pytest.mark.promise("strangers")
class LocalUserTests(TrustTestCase):
    skip = None if CAN_SWITCH_USER else "giving a socket away needs the real root user"

    def setUp(self) -> None:
        super().setUp()
        self.node = self.start_with(Trust)
        users = LocalUsers.open(self.node.address, list)
        if users is None:
            self.skipTest("this system does not tell whose a socket is")
        self.node.trust.users = users
        self.owners = users.owners
        self.reactor.cleanups.callback(users.owners.close)

    def bind_as(self, user: int, socket_type: int) -> tuple[socket.socket, Address]:
        plain, address = self.bind_socket(socket_type)
        os.fchown(plain.fileno(), user, -1)
        return plain, address

    def send_event(self, udp: socket.socket) -> None:
        udp.sendto(encode(EVENT), self.node.address)

    def sources_of_datagrams(self, count: int) -> list[Address]:
        self.reactor.run_until(lambda: self.node.counters["packets.received"] == count)
        return [each.source for each in self.node.emitted(PacketReceived)]

    def test_datagram_is_taken_only_from_an_open_socket_of_a_trusted_user(self) -> None:
        foreign, _ = self.bind_as(OTHER_USER, socket.SOCK_DGRAM)
        closed, _ = self.bind_as(OTHER_USER, socket.SOCK_DGRAM)
        own, address = self.bind_socket(socket.SOCK_DGRAM)

        for udp in (foreign, closed, own):
            self.send_event(udp)
        closed.close()

        self.assertEqual(self.sources_of_datagrams(3), [address])

    def test_members_last_datagram_is_taken_but_not_its_ports_next_owners(self) -> None:
        member, address = self.bind_socket(socket.SOCK_DGRAM)
        self.cluster.live[address] = 0.0
        self.send_event(member)
        self.sources_of_datagrams(1)
        self.send_event(member)
        member.close()
        self.assertEqual(self.sources_of_datagrams(2), [address, address])

        self.cluster.live[address] = 1.0
        with socket.socket(type=socket.SOCK_DGRAM) as successor:
            os.fchown(successor.fileno(), OTHER_USER, -1)
            successor.bind(address)
            self.send_event(successor)

            self.assertEqual(len(self.sources_of_datagrams(3)), 2)

    def test_connection_that_another_user_has_closed_is_not_taken_for_roots(
        self,
    ) -> None:
        tcp, address = self.bind_as(OTHER_USER, socket.SOCK_STREAM)
        tcp.connect(self.node.address)
        tcp.sendall(encode_stream(EVENT, None, b""))
        self.assertEqual(
            self.owners.of_connection(address, self.node.address), OTHER_USER
        )
        tcp.close()
        self.assertIsNone(self.owners.of_connection(address, self.node.address))

        self.request(self.start_transport(), self.node.address, PING)

        received = self.node.wait_for(StreamReceived)
        self.assertEqual([each.message for each in received], [PING])

    def test_socket_that_is_bound_to_the_loopback_interface_has_an_owner(self) -> None:
        udp, address = self.bind_as(OTHER_USER, socket.SOCK_DGRAM)
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")

        self.assertEqual(self.owners.of_udp(address, self.node.address), OTHER_USER)

    def test_nothing_is_sent_to_another_users_ports(self) -> None:
        _, udp_address = self.bind_as(OTHER_USER, socket.SOCK_DGRAM)
        listener, tcp_address = self.bind_as(OTHER_USER, socket.SOCK_STREAM)
        listener.listen()

        self.node.send_packet(udp_address, [encode(EVENT)])
        self.request(self.node, tcp_address, EVENT)

        self.assertIn("another user", self.node.wait_for(StreamFailed)[0].reason)
        self.assertEqual(self.node.counters["packets.sent"], 0)
        self.reactor.run_until(lambda: not self.node.connections)
        with (
            listener.accept()[0] as accepted,
            contextlib.suppress(ConnectionResetError),
        ):
            self.assertEqual(accepted.recv(1), b"")

    def test_link_is_refused_in_both_directions(self) -> None:
        os.seteuid(OTHER_USER)
        try:
            other = self.start_transport()
            other.links.dial(self.node.key, self.node.address)
        finally:
            os.seteuid(0)
        self.node.links.dial(other.key, other.address)

        for side in (other, self.node):
            self.assertIn("another user", side.wait_for(DialFailed)[0].reason)
            self.assertEqual(side.emitted(LinkOpened), [])
