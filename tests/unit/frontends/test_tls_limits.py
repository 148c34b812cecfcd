"""Test the limits on the size and the cost of a frontend's TLS handshakes."""

from itertools import count

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from gossipchat.api.turns import TURN_BUDGET, Pacer
from gossipchat.frontends.preauth_limits import FrontendTLSFactory
from gossipchat.frontends.tls import generate_self_signed_pem, parse_tls_options
from gossipchat.node.net.tls import MAX_HANDSHAKE_BYTES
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


def test_oversized_hello_is_not_processed_even_if_it_arrives_in_one_read() -> None:
    hello = client_hello(tls_extension(PADDING, bytes(MAX_HANDSHAKE_BYTES)))

    (transport,) = greet(hello, 1, Clock())

    assert transport.disconnecting
    assert not transport.value().startswith(b"\x16")
