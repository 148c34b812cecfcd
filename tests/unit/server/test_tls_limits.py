"""Test the limits on the size and the cost of a frontend's TLS handshakes."""

from itertools import count
from typing import Any

import pytest
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import AccumulatingProtocol, StringTransport

from gossipchat.cluster.member.net.connections import limit_read_size
from gossipchat.cluster.member.net.tls_screen import MAX_HANDSHAKE_BYTES
from gossipchat.server.api.turns import TURN_BUDGET, Pacer
from gossipchat.server.preauth_limits import FrontendTLSFactory
from gossipchat.server.tls import generate_self_signed_pem, parse_tls_options
from testbed.costly_tls import ForgingPeer
from testbed.greetings import PADDING, client_hello, tls_extension


def greet(hello: bytes, connections: int, clock: Clock) -> list[StringTransport]:
    """Send a hello on several connections, each of which takes a whole turn's time."""
    ticks = count()
    factory = FrontendTLSFactory(
        parse_tls_options(generate_self_signed_pem()),
        Factory.forProtocol(Protocol),
        Pacer(clock, timer=lambda: next(ticks) * TURN_BUDGET),
        clock,
    )
    transports = [StringTransport() for _ in range(connections)]
    for transport in transports:
        protocol = factory.buildProtocol(None)
        assert protocol is not None
        protocol.makeConnection(transport)
        protocol.dataReceived(hello)
    return transports


def test_simultaneous_handshakes_are_spread_over_turns_and_none_is_refused() -> None:
    clock = Clock()

    transports = greet(client_hello(), 3, clock)

    assert [bool(each.value()) for each in transports] == [True, False, False]
    assert transports[-1].producerState == "paused"
    clock.advance(0)
    assert all(each.value() for each in transports)
    assert all(each.producerState == "producing" for each in transports)


class Client:
    """A client that has completed its handshake, which has used up the turn's time."""

    def __init__(self, *, is_stranger: bool) -> None:
        self.clock = Clock()
        self.frontend = AccumulatingProtocol()
        self.transport = StringTransport()
        ticks = count()
        wrapped: Any = Factory.forProtocol(lambda: self.frontend)
        wrapped.protocolConnectionMade = None
        factory = FrontendTLSFactory(
            parse_tls_options(generate_self_signed_pem()),
            wrapped,
            Pacer(self.clock, timer=lambda: next(ticks) * TURN_BUDGET),
            self.clock,
        )
        self.server: Any = factory.buildProtocol(None)
        self.server.makeConnection(self.transport)
        limit_read_size(self.transport, is_stranger=is_stranger)
        self._peer = ForgingPeer(is_server=False)
        self.server.dataReceived(self._peer.respond())
        self.clock.advance(0)
        self.server.dataReceived(self._peer.respond(self.transport.value()))

    def send(self, data: bytes) -> None:
        self._peer.tls.sendall(data)
        self.server.dataReceived(self._peer.respond())


@pytest.mark.parametrize("is_stranger", [False, True])
def test_input_after_the_handshake_waits_for_a_turn_until_the_client_signs_in(
    is_stranger: bool,
) -> None:
    client = Client(is_stranger=is_stranger)

    client.send(b"hello")

    assert client.frontend.data == (b"" if is_stranger else b"hello")
    client.clock.advance(0)
    assert client.frontend.data == b"hello"


def test_frontend_and_pacer_do_not_undo_each_others_pause() -> None:
    client = Client(is_stranger=True)
    client.send(b"hello")

    client.server.resumeProducing()
    assert client.transport.producerState == "paused"
    client.server.pauseProducing()
    client.clock.advance(0)
    assert client.transport.producerState == "paused"
    client.server.resumeProducing()
    assert client.transport.producerState == "producing"


def test_oversized_hello_is_not_processed_even_if_it_arrives_in_one_read() -> None:
    hello = client_hello(tls_extension(PADDING, bytes(MAX_HANDSHAKE_BYTES)))

    (transport,) = greet(hello, 1, Clock())

    assert transport.disconnecting
    assert not transport.value().startswith(b"\x16")
