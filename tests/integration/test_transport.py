"""Tests for the transport's port, packets and streams, and its limits on clients."""

import errno
import gc
import select
import socket
import sys
import tracemalloc
from typing import Any, cast

import pytest

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.net.connections import MAX_REPORTS_PER_SECOND
from gossipchat.cluster.member.net.newcomers import MAX_WAIT
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.streams import PROGRESS_BYTES
from gossipchat.cluster.member.net.transport import (
    GUARANTEED_REPLIES,
    MAX_DISCARD_SECONDS,
    UdpPort,
)
from gossipchat.cluster.membership.events import (
    FellBehind,
    OpenStream,
    PacketReceived,
    PacketRejected,
    StreamFailed,
    StreamReceived,
    StreamResponseReceived,
)
from gossipchat.cluster.replication.events import LinkEnded
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.memberlist import (
    BUSY,
    Ack,
    Err,
    Message,
    Nack,
    Ping,
    PushPull,
    encode,
)
from gossipchat.cluster.wire.streams import StreamReader, encode_stream
from tests.integration.harness import (
    IPV4,
    IPV6,
    KEY,
    OTHER_KEY,
    RawClient,
    RecordingTransport,
    TransportTestCase,
)
from tests.integration.support import WAIT_TIMEOUT

PING = Ping(seq_no=7, node=NodeName("bob"))
ACK = Ack(seq_no=7)

# The first bytes of a TLS handshake and of a push/pull.
TLS_START = b"\x16"
STREAM_START = b"\x06"


def push_pull(member_count: int) -> PushPull:
    nodes = [
        memberlist.NodeState(
            NodeName(f"m{number}"),
            Address("192.0.2.1", 1),
            bytes(90),
            1,
            memberlist.State.ALIVE,
            memberlist.OUR_VSN,
        )
        for number in range(member_count)
    ]
    return PushPull(join=True, nodes=tuple(nodes))


def open_stream(
    client: RecordingTransport, to: Address, request: Message, timeout: float = 10
) -> None:
    client.open_stream(OpenStream(stream=1, to=to, message=request, timeout=timeout))


def exchange(
    client: RecordingTransport,
    server: RecordingTransport,
    request: Message,
    response: Message | None,
) -> object:
    """Send a request over a stream, and return the response or the error message."""
    if response is not None:
        server.handlers[StreamReceived] = lambda event: event.stream.respond(response)
    results: list[object] = []
    client.handlers[StreamResponseReceived] = lambda event: results.append(
        event.message
    )
    client.handlers[StreamFailed] = lambda event: results.append(event.reason)
    open_stream(client, server.address, request)
    return client.reactor.run_until(lambda: results)[0]


class PortTests(TransportTestCase):
    def assert_start_fails_if_port_is_bound(self, socket_type: int) -> None:
        _, address = self.bind_socket(socket_type)
        message = f"port {address.port} on 127.0.0.1 is already in use"
        with self.raises(UsageError, message):
            self.start_transport(address=address)

    def test_start_fails_if_the_tcp_port_is_in_use(self) -> None:
        self.assert_start_fails_if_port_is_bound(socket.SOCK_STREAM)

    def test_start_fails_if_the_udp_port_is_in_use(self) -> None:
        self.assert_start_fails_if_port_is_bound(socket.SOCK_DGRAM)

    def assert_packets_and_streams_work(
        self, *keys: bytes, label: bytes, address: Address
    ) -> None:
        """Send a packet, then small and large streams in both directions."""
        alice = self.start_transport(*keys, label=label, address=address)
        bob = self.start_transport(*keys, label=label, address=address)

        alice.send_packet(bob.address, [encode(PING), encode(ACK)], crc=True)
        self.assertEqual(
            bob.wait_for(PacketReceived),
            [PacketReceived(source=alice.address, messages=(PING, ACK))],
        )

        small = push_pull(3)
        large = push_pull(2_000)
        cases: list[tuple[Message, Message]] = [
            (PING, ACK),
            (small, large),
            (large, small),
        ]
        for request, response in cases:
            self.assertEqual(exchange(alice, bob, request, response), response)
            self.assertEqual(bob.emitted(StreamReceived)[-1].message, request)

    def test_unencrypted_packets_and_streams_share_an_ipv4_port(self) -> None:
        self.assert_packets_and_streams_work(label=b"", address=IPV4)

    def test_encrypted_packets_and_streams_share_an_ipv4_port(self) -> None:
        self.assert_packets_and_streams_work(KEY, OTHER_KEY, label=b"", address=IPV4)

    def test_unencrypted_labeled_packets_and_streams_share_an_ipv6_port(self) -> None:
        self.assert_packets_and_streams_work(label=b"prod", address=IPV6)

    def test_encrypted_labeled_packets_and_streams_share_an_ipv6_port(self) -> None:
        self.assert_packets_and_streams_work(
            KEY, OTHER_KEY, label=b"prod", address=IPV6
        )

    def assert_wildcard_port_talks_to(self, peer_address: Address) -> None:
        alice = self.start_transport(address=peer_address)
        bob = self.start_transport(address=Address("::", 0))
        bob.address = Address(peer_address.host, bob.address.port)

        for sender, receiver in [(alice, bob), (bob, alice)]:
            sender.send_packet(receiver.address, [encode(PING)])
            self.assertEqual(
                receiver.wait_for(PacketReceived)[0].source, sender.address
            )
            self.assertEqual(exchange(sender, receiver, PING, ACK), ACK)

    def test_ipv6_wildcard_port_communicates_with_an_ipv4_peer(self) -> None:
        self.assert_wildcard_port_talks_to(IPV4)

    def test_ipv6_wildcard_port_communicates_with_an_ipv6_peer(self) -> None:
        self.assert_wildcard_port_talks_to(IPV6)

    def test_stop_closes_all_connections_and_emits_no_further_events(self) -> None:
        """Open links are closed gracefully, and all other connections are aborted."""
        alice = self.start_transport()
        bob = self.start_transport()
        silent = self.silent_server()
        _, bobs_link = alice.link_to(bob)
        alice.links.dial(self.start_transport().key, silent)
        open_stream(alice, silent, PING)
        clients = [RawClient(alice, data) for data in (b"", TLS_START, STREAM_START)]
        # This dial is not connected yet, and this request is still being encoded.
        alice.links.dial(bob.key, bob.address)
        open_stream(alice, silent, push_pull(600))
        bob.send_packet(alice.address, [encode(PING)])
        alice.events.clear()

        alice.shut_down()

        # The port is free again, and further calls on the transport are harmless.
        self.start_transport(address=alice.address)
        open_stream(alice, silent, PING)
        alice.drain_udp()
        alice.send_packet(bob.address, [encode(PING)])
        self.reactor.run_until(lambda: all(client.is_closed for client in clients))
        (ended,) = bob.wait_for(LinkEnded)
        self.assertEqual((ended.link, ended.reason), (bobs_link, None))
        self.assertEqual(alice.events, [])
        self.assertEqual(alice.counters["packets.send_failed"], 1)

    def test_stop_refuses_connections_before_a_peer_sees_its_link_end(self) -> None:
        """The peer then checks for a crash, which an accepted connection would hide."""
        alice = self.start_transport()
        bob = self.start_transport()
        alice.link_to(bob)
        end = alice.links.end
        errors = []

        def connect_and_end(number: int, reason: str | None) -> None:
            with socket.socket() as client:
                errors.append(client.connect_ex(tuple(alice.address)))
            end(number, reason)

        self.patch(alice.links, "end", connect_and_end)

        alice.shut_down()

        self.assertEqual(errors, [errno.ECONNREFUSED])

    def test_reactor_shutdown_releases_the_port(self) -> None:
        address = self.start_transport().address

        self.reactor.disconnectAll()

        self.start_transport(address=address)


class PacketTests(TransportTestCase):
    def test_udp_reading_continues_after_a_windows_style_icmp_error(self) -> None:
        errors = [errno.ECONNRESET, errno.ENETRESET]

        class WindowsSocket(socket.socket):
            def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, object]:
                if errors:
                    raise OSError(errors.pop(), "an earlier datagram was rejected")
                return super().recvfrom(size, flags)

        udp = WindowsSocket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.bind(IPV4)
        received: list[bytes] = []
        port = UdpPort(
            cast(INodeReactor, self.reactor),
            udp,
            lambda data, source: received.append(data),
        )
        self.reactor.cleanups.callback(port.close)
        udp.sendto(b"ack", udp.getsockname())
        select.select([udp], [], [], WAIT_TIMEOUT)

        port.doRead()

        self.assertEqual(received, [b"ack"])

    def test_no_route_error_marks_the_lan_as_unroutable_until_a_lan_send_succeeds(
        self,
    ) -> None:
        alice = self.start_transport()

        for host, error_number, expected in [
            ("1.1.1.1", errno.EHOSTUNREACH, False),
            ("192.168.1.2", errno.ECONNREFUSED, False),
            ("192.168.1.2", errno.EHOSTUNREACH, True),
            ("127.0.0.1", None, True),
            ("192.168.1.3", None, False),
        ]:
            alice.record_send_result(host, error_number)
            self.assertEqual(alice.is_lan_unroutable, expected, (host, error_number))

    def test_all_invalid_packets_are_counted_but_reports_are_rate_limited(self) -> None:
        bob = self.start_transport(KEY)
        attacker, _ = self.bind_socket(socket.SOCK_DGRAM)
        datagrams = [b"", bytes(60_000)] + [bytes(40)] * 68

        for datagram in datagrams:
            attacker.sendto(datagram, bob.address)
        self.reactor.run_until(lambda: bob.counters["packets.dropped"] == 70)
        self.assertEqual(len(bob.events), MAX_REPORTS_PER_SECOND)

        self.reactor.advance(1)
        self.start_transport(OTHER_KEY).send_packet(bob.address, [encode(PING)])
        rejections = bob.wait_for(PacketRejected, MAX_REPORTS_PER_SECOND + 1)
        self.assertTrue(rejections[-1].unknown_key)

    def test_unexpected_decoder_exception_does_not_stop_udp_reading(self) -> None:
        alice = self.start_transport()
        bob = self.start_transport()
        del bob.packets  # Decoding now raises AttributeError.

        for count in (1, 2):
            alice.send_packet(bob.address, [encode(PING)])
            rejection = bob.wait_for(PacketRejected, count)[-1]
            self.assertIn("unexpected error", rejection.reason)

    def test_udp_reads_are_time_limited_per_reactor_turn_except_when_draining(
        self,
    ) -> None:
        alice = self.start_transport()
        bob = self.start_transport()

        def take_one_millisecond(event: PacketReceived) -> None:
            self.reactor.now += 0.001

        bob.handlers[PacketReceived] = take_one_millisecond
        for seq_no in range(150):
            alice.send_packet(bob.address, [encode(Ack(seq_no=seq_no))])
        # Loopback preserves order, so once this packet has arrived, all of them have.
        alice.send_packet(alice.address, [encode(PING)])
        select.select([alice._udp], [], [], WAIT_TIMEOUT)

        self.assertLess(len(bob.wait_for(PacketReceived)), 10)
        bob.drain_udp()
        self.assertEqual(len(bob.events), 150)

    def test_costly_datagrams_end_a_drain_and_are_read_later(self) -> None:
        alice = self.start_transport()
        bob = self.start_transport()

        def take_a_second(event: PacketReceived) -> None:
            self.reactor.now += 1

        bob.handlers[PacketReceived] = take_a_second
        for _ in range(5):
            alice.send_packet(bob.address, [encode(PING)])
        select.select([bob._udp], [], [], WAIT_TIMEOUT)

        bob.drain_udp()

        self.assertEqual(len(bob.events), 1)
        bob.wait_for(PacketReceived, 5)

    def test_replies_to_one_datagram_end_if_they_are_both_many_and_slow(self) -> None:
        alice = self.start_transport()
        bob = self.start_transport()

        def reply_slowly(event: PacketReceived) -> None:
            for _ in range(500):
                self.reactor.now += 0.1
                bob.send_packet(alice.address, [encode(ACK)])

        bob.handlers[PacketReceived] = reply_slowly
        alice.send_packet(bob.address, [encode(PING)])
        bob.wait_for(PacketReceived)
        self.assertEqual(bob.counters["packets.sent"], GUARANTEED_REPLIES)

        bob.send_packet(alice.address, [encode(PING)])
        self.assertEqual(bob.counters["packets.sent"], GUARANTEED_REPLIES + 1)


class BacklogTests(TransportTestCase):
    """Linux's default receive buffer holds about 250 datagrams, so these send fewer."""

    def setUp(self) -> None:
        super().setUp()
        self.alice = self.start_transport(KEY)
        self.bob = self.start_transport(KEY)

    def send(self, count: int, sender: RecordingTransport | None = None) -> None:
        for _ in range(count):
            (sender or self.alice).send_packet(self.bob.address, [encode(PING)])

    def spend_on_each_packet(self, seconds: float) -> None:
        def spend(event: PacketReceived) -> None:
            self.reactor.now += seconds

        self.bob.handlers[PacketReceived] = spend

    def test_slow_reader_discards_its_backlog_and_then_reads_new_packets(self) -> None:
        self.spend_on_each_packet(0.05)
        self.send(200)

        (event,) = self.bob.wait_for(FellBehind)

        self.assertTrue(event.discards)
        read = len(self.bob.emitted(PacketReceived))
        self.assertEqual(self.bob.counters["packets.discarded"], 200 - read)
        self.alice.send_packet(self.bob.address, [encode(ACK)])
        latest = self.bob.wait_for(PacketReceived, read + 1)[-1]
        self.assertEqual(latest.messages, (ACK,))

    def test_fast_reader_loses_nothing_in_a_burst_of_several_seconds(self) -> None:
        self.spend_on_each_packet(0.001)
        self.send(100)

        for sent in range(100, 3000, 50):
            self.bob.wait_for(PacketReceived, sent - 50)
            self.send(50)

        self.bob.wait_for(PacketReceived, 3000)
        self.assertTrue(self.bob.emitted(FellBehind))

    def test_pause_in_the_middle_of_a_burst_loses_nothing(self) -> None:
        self.spend_on_each_packet(0.001)
        self.send(200)
        self.bob.wait_for(PacketReceived, 20)

        self.reactor.now += 60

        self.bob.wait_for(PacketReceived, 200)
        self.assertFalse(self.bob.has_emitted(FellBehind))

    def test_slow_reader_that_empties_its_socket_loses_nothing(self) -> None:
        self.spend_on_each_packet(0.05)

        for burst in range(1, 20):
            self.send(10)
            self.bob.wait_for(PacketReceived, 10 * burst)

        self.assertFalse(self.bob.has_emitted(FellBehind))

    def test_strangers_flood_does_not_make_a_slow_reader_discard_packets(self) -> None:
        stranger = self.start_transport(OTHER_KEY)
        self.spend_on_each_packet(0.1)

        for _ in range(50):
            self.send(3, stranger)
            self.send(1)

        self.bob.wait_for(PacketReceived, 50)
        self.assertTrue(self.bob.emitted(FellBehind))

    def test_discarding_ends_in_time_although_the_socket_never_empties(self) -> None:
        reactor = self.reactor

        class EndlessSocket(socket.socket):
            def recvfrom(self, size: int, flags: int = 0) -> tuple[bytes, object]:
                reactor.now += 0.125
                return b"", IPV4

        udp = EndlessSocket(socket.AF_INET, socket.SOCK_DGRAM)
        port = UdpPort(cast(INodeReactor, reactor), udp, lambda data, source: None)
        reactor.cleanups.callback(port.close)

        self.assertEqual(port.discard(), MAX_DISCARD_SECONDS / 0.125)


class StreamTests(TransportTestCase):
    def test_costly_requests_that_arrive_together_are_spread_over_turns(self) -> None:
        bob = self.start_transport()

        def take_a_while(event: StreamReceived) -> None:
            self.reactor.now += 0.3

        bob.handlers[StreamReceived] = take_a_while
        clients = [RawClient(bob) for _ in range(8)]
        self.reactor.run_until(lambda: all(client.transport for client in clients))
        for client in clients:
            client.transport.getHandle().sendall(encode_stream(PING))

        self.assertLess(len(bob.wait_for(StreamReceived)), len(clients))
        bob.wait_for(StreamReceived, len(clients))

    def test_refused_connection_is_distinguished_from_a_timeout(self) -> None:
        """Only a refused connection is evidence that the peer's process has exited."""
        alice = self.start_transport()
        _, closed_port = self.bind_socket(socket.SOCK_STREAM)

        open_stream(alice, self.silent_server(), PING, timeout=3)
        open_stream(alice, closed_port, PING, timeout=3)
        alice.wait_for(StreamFailed)
        self.reactor.advance(3)

        refusal, timeout = alice.wait_for(StreamFailed, 2)
        self.assertTrue(refusal.refused)
        self.assertEqual(
            refusal.reason,
            f"{closed_port} refused the connection: nothing is listening",
        )
        self.assertFalse(timeout.refused)
        self.assertRegex(timeout.reason, "within 3 s$")

    def test_failed_stream_is_reported_as_silent_only_if_it_connected_and_stayed_open(
        self,
    ) -> None:
        """A proxy whose backend has crashed accepts the connection and closes it."""
        alice = self.start_transport()
        listener, address = self.bind_socket(socket.SOCK_STREAM)
        listener.listen()
        listener.setblocking(False)

        def receive_request() -> socket.socket:
            open_stream(alice, address, PING, timeout=3)
            self.reactor.run_until(lambda: select.select([listener], [], [], 0)[0])
            server, _ = listener.accept()
            self.addCleanup(server.close)
            self.reactor.run_until(lambda: select.select([server], [], [], 0)[0])
            return server

        receive_request().close()
        alice.wait_for(StreamFailed)
        receive_request()
        self.reactor.advance(3)
        # The clock advances before the reactor can notice that this one has connected.
        open_stream(alice, address, PING, timeout=3)
        self.reactor.advance(3)

        failures = alice.wait_for(StreamFailed, 3)
        self.assertEqual([failure.silent for failure in failures], [False, True, False])

    def test_failed_stream_reports_the_reason(self) -> None:
        alice = self.start_transport()
        bob = self.start_transport()
        encrypted = self.start_transport(KEY)
        labeled = self.start_transport(label=b"prod")

        cases: list[tuple[RecordingTransport, Message, Message | None, str]] = [
            (bob, PING, None, "without responding"),
            (bob, PING, Err("too many"), "rejected the request: too many"),
            (bob, Nack(1), None, "Nack"),
            (encrypted, PING, ACK, "the peer has a cluster key"),
            (labeled, PING, ACK, "uses the same label"),
        ]
        for server, request, response, reason in cases:
            self.assertIn(reason, str(exchange(alice, server, request, response)))

        for server in (encrypted, labeled):
            self.assertEqual(len(server.wait_for(PacketRejected)), 1)
            self.assertEqual(server.counters["streams.dropped"], 1)

    def assert_error_response_to(self, data: bytes) -> None:
        client = RawClient(self.start_transport(), data)
        client.wait_until_closed()

        reader = StreamReader(is_response=True)
        self.assertTrue(reader.feed(client.received))
        self.assertIsInstance(reader.finish(), Err)

    def test_malformed_push_pull_gets_an_error_response(self) -> None:
        self.assert_error_response_to(STREAM_START + b"\xc1")

    def test_http_request_gets_an_error_response(self) -> None:
        self.assert_error_response_to(b"GET / HTTP/1.1\r\n\r\n")


class NewcomerTests(TransportTestCase):
    """The seed has room for two responses, and its encoder starts out busy."""

    def start_seed(self, connections: int = 128) -> RecordingTransport:
        seed = self.start_transport(
            max_stream_buffer_bytes=1_000_000,
            max_unauthenticated_connections=connections,
        )
        self.requests: list[StreamReceived] = []
        response = push_pull(600)
        self.encoded = encode_stream(response)

        def respond(event: Any) -> None:
            self.requests.append(event)
            event.stream.respond(response)

        seed.handlers[StreamReceived] = respond
        seed.large_message_lock.acquire()
        return seed

    def ask(self, seed: RecordingTransport) -> RawClient:
        """Send a request to join, and wait until the seed has read it."""
        known = set(seed.stream_bytes_quota.usage)
        client = RawClient(seed, encode_stream(push_pull(1)))
        self.reactor.run_until(
            lambda: client.is_closed or seed.stream_bytes_quota.usage.keys() - known
        )
        return client

    def test_newcomers_whose_lists_exceed_the_quota_are_served_in_turn(self) -> None:
        seed = self.start_seed()
        clients = [self.ask(seed) for _ in range(20)]
        self.assertEqual(len(self.requests), 2)

        seed.large_message_lock.release()
        self.reactor.run_until(lambda: all(each.is_closed for each in clients))

        self.assertEqual({each.received for each in clients}, {self.encoded})

    def test_excess_is_refused_without_work_and_the_rest_is_served(self) -> None:
        seed = self.start_seed(connections=8)
        clients = [self.ask(seed) for _ in range(20)]

        seed.large_message_lock.release()
        self.reactor.run_until(lambda: all(each.is_closed for each in clients))

        expected = [self.encoded] * 8 + [encode_stream(Err(BUSY))] * 12
        self.assertEqual([each.received for each in clients], expected)
        self.assertEqual(len(self.requests), 8)

    def test_newcomer_whose_turn_does_not_come_is_told_to_retry(self) -> None:
        seed = self.start_seed()
        *_, last = (self.ask(seed) for _ in range(3))

        self.reactor.now += MAX_WAIT + 1
        last.wait_until_closed()

        self.assertEqual(last.received, encode_stream(Err(BUSY)))

    def test_list_may_take_longer_than_the_timeout_while_it_advances(self) -> None:
        newcomer = self.start_transport()
        listener, _ = self.bind_socket(socket.SOCK_STREAM)
        listener.listen()
        open_stream(newcomer, Address(*listener.getsockname()), push_pull(1))
        self.reactor.run_until(lambda: select.select([listener], [], [], 0)[0])
        seed, _ = listener.accept()
        self.addCleanup(seed.close)
        encoded = encode_stream(push_pull(2000))
        step = PROGRESS_BYTES // 4
        sent = 0

        while sent + step < len(encoded):
            seed.sendall(encoded[sent : sent + step])
            sent += step
            self.reactor.run_until(
                lambda: newcomer.stream_bytes_quota.usage.total() == sent  # noqa: B023
            )
            self.reactor.now += 2
        seed.sendall(encoded[sent:])

        (response,) = newcomer.wait_for(StreamResponseReceived)
        self.assertEqual(response.message, push_pull(2000))


class UnauthenticatedClientTests(TransportTestCase):
    def test_client_that_sends_nothing_is_disconnected(self) -> None:
        bob = self.start_transport(first_byte_timeout=5)

        RawClient(bob).wait_until_closed(step=1)

        rejection = bob.wait_for(PacketRejected)[0]
        self.assertIn("no data received within 5 s", rejection.reason)

    def test_client_that_stalls_in_the_middle_of_a_stream_is_disconnected(self) -> None:
        bob = self.start_transport(first_byte_timeout=1e9)

        RawClient(bob, STREAM_START + b"\x83").wait_until_closed(step=1)

        rejection = bob.wait_for(PacketRejected)[0]
        self.assertIn("incomplete after", rejection.reason)
        self.assertTrue(rejection.is_stalled)

    def assert_flood_does_not_lock_out_members(
        self, bob: RecordingTransport, data: bytes, counter: str
    ) -> None:
        """
        Check that members can still reach Bob during a flood of 12 stalled connections.

        Bob must be configured with a quota that allows only 4 of them.
        """
        alice = self.start_transport()
        alice.link_to(bob)

        clients = [RawClient(bob, data) for _ in range(12)]
        self.reactor.run_until(lambda: sum(client.is_closed for client in clients) == 8)

        self.assertEqual(bob.counters[counter], 8)
        self.assertEqual(exchange(alice, bob, PING, ACK), ACK)
        self.start_transport().link_to(bob)
        self.assertFalse(alice.has_emitted(LinkEnded))

    def test_flood_of_silent_connections_does_not_lock_out_members(self) -> None:
        bob = self.start_transport(max_unauthenticated_connections=4)
        self.assert_flood_does_not_lock_out_members(bob, b"", "connections.evicted")

    def test_flood_of_stalled_streams_does_not_lock_out_members(self) -> None:
        bob = self.start_transport(max_unauthenticated_connections=4)
        self.assert_flood_does_not_lock_out_members(
            bob, STREAM_START, "connections.evicted"
        )

    def test_flood_of_stalled_tls_handshakes_does_not_lock_out_members(self) -> None:
        bob = self.start_transport(max_unauthenticated_links=4)
        self.assert_flood_does_not_lock_out_members(bob, TLS_START, "links.evicted")

    def test_largest_stream_is_evicted_when_the_buffer_limit_is_reached(self) -> None:
        bob = self.start_transport(max_stream_buffer_bytes=100_000)
        # This header announces a user message of 64 KiB.
        header = b"\x08\x81\xaaUserMsgLen\xce\x00\x01\x00\x00"

        small = RawClient(bob, header + bytes(10_000))
        large = [RawClient(bob, header + bytes(40_000)) for _ in range(3)]
        self.reactor.run_until(lambda: any(client.is_closed for client in large))

        self.assertEqual(exchange(self.start_transport(), bob, PING, ACK), ACK)
        self.assertFalse(small.is_closed)
        self.assertEqual(bob.counters["streams.evicted"], 1)

    def test_response_that_is_never_read_counts_toward_the_buffer_limit(self) -> None:
        bob = self.start_transport(max_stream_buffer_bytes=12_000_000)
        response = PushPull(join=False, nodes=(), user_state=bytes(8_000_000))
        bob.handlers[StreamReceived] = lambda event: event.stream.respond(response)

        for _ in range(2):
            client, _ = self.bind_socket(socket.SOCK_STREAM)
            client.connect(bob.address)
            client.sendall(encode_stream(PING))

        self.reactor.run_until(lambda: bob.counters["streams.evicted"] == 1)

    @pytest.mark.promise("strangers")
    def test_undecryptable_stream_is_freed_without_garbage_collection(self) -> None:
        """The garbage collector counts objects, not bytes, so it would run too late."""
        bob = self.start_transport(KEY)
        size = 1_000_000
        encrypted_stream = b"\x0a" + size.to_bytes(4) + b"\1" * size
        self.addCleanup(gc.enable)
        self.addCleanup(tracemalloc.stop)
        gc.disable()
        tracemalloc.start()

        for _ in range(20):
            RawClient(bob, encrypted_stream).wait_until_closed()

        self.assertEqual(bob.counters["streams.dropped"], 20)
        allocated, _ = tracemalloc.get_traced_memory()
        self.assertLess(allocated, 10 * size)

    def test_queued_response_is_released_when_the_client_disconnects(self) -> None:
        """A request of a few bytes can cause a response that lists every member."""
        bob = self.start_transport()
        response = push_pull(600)
        bob.handlers[StreamReceived] = lambda event: event.stream.respond(response)
        # Holding the lock keeps the response in the queue for encoding.
        bob.large_message_lock.acquire()
        references_before = sys.getrefcount(response)

        client = RawClient(bob, encode_stream(push_pull(1)))
        self.reactor.run_until(lambda: sys.getrefcount(response) > references_before)
        client.disconnect()
        self.reactor.run_until(lambda: not bob.connections)

        references_after = sys.getrefcount(response)
        self.assertEqual(references_after, references_before)
