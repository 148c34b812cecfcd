"""A server has the limits on strangers on every port, and whenever it calls out."""

import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from testbed.costly_tls import Flight, costly_flights
from testbed.greetings import (
    COSTLY_HELLOS,
    ENDLESS_GREETINGS,
    LONG_LISTS,
    OVERSIZED_HELLO,
    PADDING,
    client_hello,
    tls_extension,
)
from testbed.lab.exposed_server import OUTGOING, SETUPS, ExposedServer, exposed_server
from testbed.lab.lab_process import Program
from testbed.lab.namespaces import NamespaceLab
from testbed.network.interfaces import HOST_INTERFACE
from testbed.tls import self_signed_pem

pytestmark = pytest.mark.processes

INTERFACE = HOST_INTERFACE.encode()

LARGE_HONEST_HELLO = client_hello(tls_extension(PADDING, bytes(7000)))
"""This is over three times as large as a browser's, and could still be sent twice."""

OVERSIZED_HELLOS = {
    "hello with many protocols": OVERSIZED_HELLO,
    "padded hello": client_hello(tls_extension(PADDING, bytes(17_000))),
    **{each.name: each.data for each in LONG_LISTS},
}

MAX_REACTOR_SECONDS = 2.0
"""Processor time that the reactor may use while a costly chain is presented. This does
not measure speed: refusing the chain takes a millisecond, and decoding it 10 s."""

CARELESS_LISTENER = """
import sys
from twisted.internet import endpoints, protocol, reactor
factory = protocol.Factory.forProtocol(protocol.Protocol)
endpoints.serverFromString(reactor, sys.argv[1]).listen(factory)
reactor.run()
"""


def missing_limits(server: ExposedServer) -> set[tuple[int, str]]:
    """Return each port that accepts an oversized greeting, with the greeting's name."""
    checks = {}
    # A port that has stopped reading may take seconds to disconnect.
    with ThreadPoolExecutor(max_workers=100) as pool:
        for address in server.ports("tcp"):
            _, port = address
            for name, hello in OVERSIZED_HELLOS.items():
                checks[port, name] = pool.submit(
                    server.answers_with_tls, address, hello
                )
            has_tls = server.answers_with_tls(address, client_hello())
            for each in ENDLESS_GREETINGS:
                if has_tls or not each.is_inside_tls:
                    checks[port, each.name] = pool.submit(
                        server.takes_all_of, address, each
                    )
    return {key for key, is_accepted in checks.items() if is_accepted.result()}


@contextmanager
def sparing_the_reactor(server: ExposedServer) -> Iterator[None]:
    """Check that the reactor does not decode a costly chain in the ``with`` block."""
    before = server.process.processor_time(only_main_thread=True)
    yield
    server.ask()
    used = server.process.processor_time(only_main_thread=True) - before
    assert used < MAX_REACTOR_SECONDS


def present(server: ExposedServer, address: tuple[str, int], flight: Flight) -> None:
    """Send a flight, and wait until the server has read it and disconnected."""
    (connection,) = server.new_sockets(address, 1)
    with connection:
        connection.connect(address)
        records = flight.prepare(connection)
        with suppress(OSError):
            connection.sendall(records)
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(65_536):
                pass


def check_outgoing_connections(server: ExposedServer, kinds: tuple[str, ...]) -> None:
    """Make the server call a stranger, who presents a costly chain."""

    def wait_for(condition: Callable[[], object], what: str) -> None:
        server.lab.wait_for(condition, f"{kind}: {what}")

    def is_refused_or_being_decoded() -> bool:
        used = server.process.processor_time() - started
        return costly.hung_up > hung_up or used > 0.5

    def has_presented() -> bool:
        return costly.presented > presented

    with server.costly_server() as costly:
        for kind in kinds:
            presented = costly.presented
            hung_up = costly.hung_up
            with sparing_the_reactor(server), server.calling(kind):
                wait_for(has_presented, "the server has called")
                started = server.process.processor_time()
                wait_for(is_refused_or_being_decoded, "the chain has arrived")


@pytest.mark.promise("strangers")
@pytest.mark.parametrize(
    ("setup", "tls_ports", "other_ports"),
    [
        ("acme", {443, 6697, 7946}, {80, 7373, 9746}),
        ("ssl", {443, 6697, 7946, 9746}, {7373}),
        ("new", {6697, 7946}, {7373, 9746}),
    ],
    ids=SETUPS,
)
def test_every_port_of_a_server_refuses_oversized_greetings_and_survives_costly_ones(
    wired: NamespaceLab, setup: str, tls_ports: set[int], other_ports: set[int]
) -> None:
    """The ports are found from outside, so a new listener is tested as well."""
    with exposed_server(wired, setup) as server:
        addresses = server.ports("tcp")
        assert {port for _, port in addresses} >= tls_ports | other_ports

        assert missing_limits(server) == set()

        for address in addresses:
            if address[1] in tls_ports:
                assert server.answers_with_tls(address, LARGE_HONEST_HELLO)
                for hello in COSTLY_HELLOS:
                    server.answers_with_tls(address, hello.data)
                with sparing_the_reactor(server):
                    for flight in costly_flights():
                        present(server, address, flight)
        for address in server.ports("udp"):
            (sender,) = server.new_sockets(address, 1, socket.SOCK_DGRAM)
            with sender:
                # Discovery listens to a multicast group, which has no route.
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, INTERFACE)
                sender.sendto(OVERSIZED_HELLO, address)
        server.ask()

        check_outgoing_connections(server, OUTGOING[setup])


def test_listener_without_limits_is_found(wired: NamespaceLab) -> None:
    pem = wired.home / "careless.pem"
    pem.write_bytes(self_signed_pem(wired.host_of("careless")))
    endpoint = f"ssl:8443:privateKey={pem}"
    program = Program(
        wired, "careless", (sys.executable, "-c", CARELESS_LISTENER, endpoint)
    )
    program.launch()
    server = ExposedServer(wired, program)
    wired.wait_for(lambda: server.ports("tcp"), "the port is open")

    expected = {(8443, "padded hello"), (8443, "one line inside TLS")}
    expected.add((8443, "3,800 authorities"))
    assert missing_limits(server) >= expected
