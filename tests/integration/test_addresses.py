"""Names to addresses, the one to tell others, and whose a connection is."""

import os
import socket
from threading import Event, current_thread

import pytest

from gossipchat.errors import AddressUnavailableError, UsageError
from gossipchat.net.addresses import (
    NetworkInterface,
    choose_advertise_address,
    connection_uid,
    resolve,
    resolve_local_addresses,
)
from gossipchat.types import Address
from tests.integration.net import V4, V6, ManualReactor

ALL = "0.0.0.0"  # noqa: S104
CARDS = [
    NetworkInterface(1, "docker0", "172.17.0.1"),
    NetworkInterface(2, "eth0", "169.254.3.4"),
]
BY_V4, BY_V6 = {"192.0.2.1": "10.0.0.5"}, {"2001:db8::1": "2001:db8::5"}


@pytest.mark.parametrize(
    ("bound", "wanted", "routes", "told"),
    [
        ("192.0.2.9", None, BY_V4, "192.0.2.9:7"),
        (ALL, Address("198.51.100.1", 0), BY_V4, "198.51.100.1:7"),
        (ALL, Address("198.51.100.1", 5), BY_V4, "198.51.100.1:5"),
        (ALL, None, BY_V4 | BY_V6, "10.0.0.5:7"),
        ("::", None, BY_V4 | BY_V6, "[2001:db8::5]:7"),
        ("::", None, BY_V4, "10.0.0.5:7"),
        (ALL, None, {}, "169.254.3.4:7"),  # two laptops and a cable
    ],
)
def test_others_are_told_what_is_wanted_or_bound_or_leads_outside(
    bound: str, wanted: Address | None, routes: dict[str, str], told: str
) -> None:
    found = choose_advertise_address(
        Address(bound, 7), wanted, routes.get, lambda _: CARDS
    )
    assert str(found) == told


@pytest.mark.parametrize("own", [[], [*CARDS, NetworkInterface(3, "eth1", "10.1.0.5")]])
def test_without_a_way_outside_a_person_must_say(own: list[NetworkInterface]) -> None:
    """A loopback address would be a lie, and one of two a guess."""
    with pytest.raises(AddressUnavailableError, match="--advertise HOST:7"):
        choose_advertise_address(
            Address("::", 7), None, lambda _: "127.0.0.1", lambda _: own
        )


def test_an_address_that_will_not_do_is_told() -> None:
    for listen, advertise, why in (
        ("x" * 70 + ".invalid", None, "cannot resolve"),
        ("fe80::1%eth0", None, "is link-local"),
        ("localhost", ("fe80::1", 1), "is link-local"),
        ("192.0.2.1", None, "is not an address of this host"),
        ("2001:db8::1", None, "is not an address of this host"),
        (ALL, (ALL, 1), "cannot connect to"),
    ):
        with pytest.raises(UsageError, match=why):
            resolve_local_addresses((listen, 1), advertise)


def test_names_that_hang_keep_no_other_from_its_answer(
    net: ManualReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Addresses come in order, once, and in one spelling; a literal at once."""
    enough = Event()

    def look_up(host: str, port: int, type: int) -> list[object]:
        if host == "quick" and current_thread().daemon:
            hosts = "10.0.0.2", "10.0.0.1", "fe80::1%eth0", "::ffff:10.0.0.2"
            return [(type, (one, port)) for one in hosts]
        enough.wait(60)
        raise RuntimeError if port else OSError

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    slow = [resolve(net, "slow", port) for port in range(20)]
    assert resolve(net, "::1", 7).result == (("::1", 7),)
    found = net.outcome(resolve(net, "quick", 7))
    assert found == (("10.0.0.2", 7), ("10.0.0.1", 7))
    enough.set()
    assert all("resolve 'slow'" in str(net.outcome(each)) for each in slow)


@pytest.mark.parametrize("at", [V4, V6], ids=str)
def test_a_connection_is_its_users_until_they_hang_up(
    net: ManualReactor, at: Address
) -> None:
    """Then it is not taken for root's; nor for that of who listens, or is far away."""
    server, here = net.bound(socket.SOCK_STREAM, at)
    server.listen()
    with socket.create_connection(here) as client:
        os.fchown(client.fileno(), user := os.getuid() or 65534, -1)
        client.shutdown(socket.SHUT_WR)  # as a pipe into netcat does
        there = client.getsockname()[:2]
        assert connection_uid(there, here) == user
    for ends in (there, here), (here, (at.host, 1)), (("192.0.2.1", 1), here):
        assert connection_uid(*ends) is None
