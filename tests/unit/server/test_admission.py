"""Tests for the limits on connections and logins before authentication."""

from typing import Any

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock, StringTransport

from gossipchat.cluster.member.net.connections import STRANGER_READ_BYTES
from gossipchat.server.preauth_limits import (
    CLOSE_TIMEOUT,
    CLUSTER_SOCKET_RESERVE,
    FREE_FAILURES,
    GUARANTEED_CONNECTIONS,
    SOURCE_FAILURE_INTERVAL,
    TOTAL_FAILURE_INTERVAL,
    ConnectionSlots,
    LoginQueue,
    Slot,
    SlotLimits,
    source_of,
)

ATTACKER = "203.0.113.1"
COLLEAGUE = "198.51.100.1"


def transport_from(host: str) -> StringTransport:
    address_type = IPv6Address if ":" in host else IPv4Address
    return StringTransport(peerAddress=address_type("TCP", host, 50_000))


class Port:
    """A port with a login queue."""

    def __init__(self, anonymous: int = 1000) -> None:
        self.clock = Clock()
        limits = SlotLimits(anonymous=anonymous, authenticated=2, deadline=60.0)
        self.slots = ConnectionSlots(limits, self.clock)
        self.logins = LoginQueue(self.clock)
        self.answered: list[str] = []
        """The name of each attempt that has had its turn."""

    def connect(self, host: str) -> Slot:
        return self.slots.admit(transport_from(host))

    def log_in(self, slot: Slot, name: str, *, is_correct: bool) -> Deferred[None]:
        turn = self.logins.wait_for_turn(slot, is_correct=is_correct)
        return turn.addCallback(lambda _: self.answered.append(name))

    def keep_guessing(self, host: str, name: str) -> None:
        """
        Guess passwords continuously, opening a new connection after each rejection.
        """
        slot = self.connect(host)

        def guess_again(_: None) -> None:
            slot.release()
            self.keep_guessing(host, name)

        self.log_in(slot, name, is_correct=False).addCallback(guess_again)

    def run(self, seconds: float) -> None:
        self.clock.pump([0.01] * round(seconds * 100))

    def is_served_within(self, seconds: float, slot: Slot, name: str) -> bool:
        login = self.log_in(slot, name, is_correct=True)
        self.run(seconds)
        return login.called


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("2001:db8::1", "2001:db8::ffff:2", True),
        ("2001:db8::1", "2001:db8:0:1::1", False),
        ("::ffff:192.0.2.1", "192.0.2.1", True),
        ("::ffff:192.0.2.1", "::ffff:192.0.2.2", False),
        ("127.0.0.2", "127.9.9.9", True),
    ],
)
def test_addresses_that_may_belong_to_the_same_host_share_one_connection_limit(
    first: str, second: str, is_same: bool
) -> None:
    sources = {source_of(transport_from(host)) for host in (first, second)}

    assert (len(sources) == 1) is is_same


@pytest.mark.promise("clients")
def test_connection_flood_evicts_only_anonymous_connections_from_the_same_address() -> (
    None
):
    port = Port(anonymous=4)
    signed_in = port.connect(ATTACKER)
    assert signed_in.authenticate()
    colleague = port.connect(COLLEAGUE)

    flood = [port.connect(ATTACKER) for _ in range(100)]

    assert not signed_in.is_released
    assert not colleague.is_released
    assert [slot for slot in flood if not slot.is_released] == flood[-3:]


def test_idle_connections_from_many_addresses_do_not_displace_a_browser() -> None:
    port = Port(anonymous=128)
    idle = [port.connect(f"203.0.113.{number}") for number in range(128)]

    browsers = [port.connect(COLLEAGUE) for _ in range(18)]

    assert [slot for slot in idle + browsers if slot.is_released] == idle[:18]


def test_authenticated_connections_have_a_limit_of_their_own() -> None:
    port = Port()
    first, second, third = (port.connect(COLLEAGUE) for _ in range(3))

    assert first.authenticate()
    assert second.authenticate()
    assert not third.authenticate()

    first.release()
    assert third.authenticate()


def test_only_anonymous_connections_are_closed_at_the_deadline() -> None:
    """The connection is aborted even if the frontend's graceful close never ends."""
    port = Port()
    signed_in = port.connect(COLLEAGUE)
    signed_in.authenticate()
    transport = transport_from(ATTACKER)
    port.slots.admit(transport).on_deadline = lambda: None

    port.clock.pump([port.slots.limits.deadline, CLOSE_TIMEOUT])

    assert transport.disconnecting
    assert not signed_in.is_released


@pytest.mark.promise("clients")
def test_password_guess_rate_of_an_address_does_not_grow_with_its_connections() -> None:
    port = Port()
    for _ in range(50):
        port.keep_guessing(ATTACKER, "carl")

    port.run(10)

    assert 10 <= len(port.answered) <= FREE_FAILURES + 10 / SOURCE_FAILURE_INTERVAL


def test_total_password_guess_rate_does_not_grow_with_the_number_of_addresses() -> None:
    port = Port()
    for number in range(100):
        port.keep_guessing(f"203.0.113.{number}", "carl")

    port.run(3)

    assert 10 <= len(port.answered) <= 1 + 3 / TOTAL_FAILURE_INTERVAL


@pytest.mark.promise("clients")
def test_continuous_guessing_barely_delays_an_honest_login() -> None:
    port = Port()
    for _ in range(200):
        port.keep_guessing(ATTACKER, "carl")

    for _ in range(5):
        port.run(0.73)
        assert port.is_served_within(0.2, port.connect(COLLEAGUE), "carl")


@pytest.mark.full
def test_queued_password_guesses_barely_delay_a_login_from_the_same_address() -> None:
    """The honest login and the guesses are for the same account."""
    port = Port()
    for _ in range(500):
        port.log_in(port.connect(ATTACKER), "carl", is_correct=False)
    port.run(2)

    assert port.is_served_within(1.2, port.connect(ATTACKER), "carl")


def test_login_from_a_known_address_has_priority_over_a_flood_from_new_addresses() -> (
    None
):
    port = Port()
    assert port.is_served_within(10, port.connect(COLLEAGUE), "carl")
    port.log_in(port.connect(ATTACKER), "carl", is_correct=False)

    honest = port.log_in(port.connect(COLLEAGUE), "carl", is_correct=True)
    for number in range(200):
        port.log_in(port.connect(f"192.0.2.{number}"), f"u{number}", is_correct=False)
    port.run(0.3)

    assert honest.called


def test_login_of_a_closed_connection_gets_no_turn() -> None:
    port = Port()
    port.log_in(port.connect(COLLEAGUE), "first", is_correct=False)
    slot = port.connect(ATTACKER)
    port.log_in(slot, "second", is_correct=False)

    slot.release()
    port.run(1)

    assert port.answered == ["first"]


def test_anonymous_connection_is_evicted_when_the_reactor_nears_its_socket_limit() -> (
    None
):
    reactor = MemoryReactorClock()
    limits = SlotLimits(anonymous=100, deadline=60.0)
    slots = ConnectionSlots(limits, reactor, max_sockets=CLUSTER_SOCKET_RESERVE + 50)
    transports = [transport_from(host) for host in [COLLEAGUE] + [ATTACKER] * 50]

    for transport in transports:
        reactor.addReader(transport)
        slots.admit(transport)

    assert [each for each in transports if each.disconnecting] == [transports[1]]


def test_connection_flood_that_reaches_the_socket_limit_leaves_other_ports_usable() -> (
    None
):
    reactor = MemoryReactorClock()
    for _ in range(CLUSTER_SOCKET_RESERVE):
        reactor.addReader(transport_from(ATTACKER))
    limits = SlotLimits(anonymous=100, authenticated=100, deadline=60.0)
    slots = ConnectionSlots(limits, reactor, max_sockets=2 * CLUSTER_SOCKET_RESERVE)

    def sign_in() -> bool:
        transport = transport_from(COLLEAGUE)
        reactor.addReader(transport)
        return slots.admit(transport).authenticate()

    assert all(sign_in() for _ in range(GUARANTEED_CONNECTIONS))
    assert not sign_in()


def test_connection_is_read_in_small_pieces_until_it_authenticates() -> None:
    transport: Any = transport_from(COLLEAGUE)
    slot = Port().slots.admit(transport)
    assert transport.bufferSize == STRANGER_READ_BYTES

    slot.suspend()
    assert transport.bufferSize > STRANGER_READ_BYTES
    slot.resume()
    assert transport.bufferSize == STRANGER_READ_BYTES
    slot.authenticate()
    assert transport.bufferSize > STRANGER_READ_BYTES
