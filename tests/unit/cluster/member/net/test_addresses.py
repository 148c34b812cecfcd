"""Tests for choosing and validating addresses."""

import pytest

from gossipchat.base.errors import AddressUnavailableError, UsageError
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.addresses import (
    NetworkInterface,
    choose_advertise_address,
    resolve_local_addresses,
)

WILDCARD = "0.0.0.0"  # noqa: S104

INTERFACES = [
    NetworkInterface(index=1, name="docker0", host="172.17.0.1"),
    NetworkInterface(index=2, name="eth0", host="169.254.3.4"),
]
SECOND_EXTERNAL_INTERFACE = NetworkInterface(index=3, name="eth1", host="10.1.0.5")

# These map a destination to the source address from which it is reached.
IPV4_ROUTE = {"192.0.2.1": "10.0.0.5"}
IPV6_ROUTE = {"2001:db8::1": "2001:db8::5"}


@pytest.mark.parametrize(
    ("bound", "requested", "routes", "expected"),
    [
        ("192.0.2.9", None, IPV4_ROUTE, "192.0.2.9:7"),
        (WILDCARD, Address("198.51.100.1", 0), IPV4_ROUTE, "198.51.100.1:7"),
        (WILDCARD, Address("198.51.100.1", 5), IPV4_ROUTE, "198.51.100.1:5"),
        (WILDCARD, None, IPV4_ROUTE | IPV6_ROUTE, "10.0.0.5:7"),
        ("::", None, IPV4_ROUTE | IPV6_ROUTE, "[2001:db8::5]:7"),
        ("::", None, IPV4_ROUTE, "10.0.0.5:7"),
        # Two laptops that are connected by a cable have no default route.
        (WILDCARD, None, {}, "169.254.3.4:7"),
    ],
)
def test_advertise_address_is_chosen_in_order_of_preference(
    bound: str, requested: Address | None, routes: dict[str, str], expected: str
) -> None:
    """The order is the requested address, the bound address, then the default route."""
    address = choose_advertise_address(
        Address(bound, 7), requested, route=routes.get, interfaces=lambda _: INTERFACES
    )

    assert str(address) == expected


@pytest.mark.parametrize(
    "interfaces", [[], [*INTERFACES, SECOND_EXTERNAL_INTERFACE]], ids=["none", "two"]
)
def test_advertise_option_is_required_if_no_address_can_be_inferred(
    interfaces: list[NetworkInterface],
) -> None:
    """
    There is no default route, and the host has no external interface or has several.

    Advertising a loopback address would be wrong, and picking one of two interfaces
    would be a guess.
    """
    with pytest.raises(AddressUnavailableError, match=r"advertise.* HOST:7"):
        choose_advertise_address(
            Address("::", 7),
            route=lambda _: "127.0.0.1",
            interfaces=lambda _: interfaces,
        )


@pytest.mark.parametrize(
    ("listen_host", "advertise", "message"),
    [
        ("x" * 70 + ".invalid", None, "cannot resolve"),
        ("fe80::1%eth0", None, "is link-local"),
        ("localhost", ("fe80::1", 1), "is link-local"),
        ("192.0.2.1", None, "is not an address of this host"),
        ("2001:db8::1", None, "is not an address of this host"),
        (WILDCARD, (WILDCARD, 1), "cannot connect to"),
    ],
)
def test_unusable_address_is_rejected_with_an_explanation(
    listen_host: str, advertise: tuple[str, int] | None, message: str
) -> None:
    with pytest.raises(UsageError, match=message):
        resolve_local_addresses((listen_host, 1), advertise)
