"""Tests for deciding which hosts a node without a key trusts."""

import pytest
from twisted.internet.task import Clock

from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.member.net.homes import MAX_FORMER_HOMES, Homes
from gossipchat.cluster.member.net.trust import (
    OWN_HOSTS_TTL,
    WARNING_TTL,
    Trust,
    TrustRefusal,
)
from gossipchat.cluster.wire.memberlist import OUR_VSN, NodeState, State
from tests.acquaintances import FakeAcquaintances

OWN = "198.51.100.1"

PRIVATE = """
    127.0.0.1 127.0.1.1 10.0.0.1 172.17.0.2 172.31.255.255 192.168.1.1 100.64.0.1
    100.127.255.255 169.254.1.1 192.0.2.2 192.0.0.2 198.19.0.1 240.0.0.1 ::1 fd00::1
    fd7a:115c:a1e0::1 fe80::1 fe80::1%eth0 fec0::1 3fff::1 ::ffff:10.0.0.1
"""

PUBLIC = """
    198.51.100.2 203.0.113.1 2001:db8::1 ::ffff:203.0.113.1 64:ff9b::cb00:7101
    2002:cb00:7101::1 2001::1 2600::1 11.0.0.0 172.32.0.0 100.63.255.255 100.128.0.0
    192.0.3.0 224.0.0.1 ff0e::1 example.com
"""


def make_trust(clock: Clock, *, trusts_everyone: bool = False) -> Trust:
    return Trust(
        clock.seconds,
        trusts_everyone=trusts_everyone,
        list_own_hosts=lambda: frozenset([OWN]),
    )


def details(trust: Trust) -> list[str]:
    return [problem.detail for problem in trust.problems()]


@pytest.mark.parametrize("host", [OWN, *PRIVATE.split()])
def test_own_and_private_addresses_are_allowed_without_a_warning(host: str) -> None:
    trust = make_trust(Clock())

    assert trust.allows(host)
    assert details(trust) == []


@pytest.mark.promise("strangers")
@pytest.mark.parametrize("host", PUBLIC.split())
def test_public_address_is_refused_and_named_for_a_while(host: str) -> None:
    clock = Clock()
    trust = make_trust(clock)

    assert not trust.allows(host)
    (detail,) = details(trust)
    assert detail.startswith(f"ignoring {host}, ")
    clock.advance(WARNING_TTL)
    assert details(trust) == []
    assert make_trust(clock, trusts_everyone=True).allows(host)


def test_address_that_the_host_has_lost_is_no_longer_trusted() -> None:
    clock = Clock()
    addresses = {OWN}
    trust = Trust(
        clock.seconds,
        trusts_everyone=False,
        list_own_hosts=lambda: frozenset(addresses),
    )
    assert trust.allows(OWN)

    addresses.clear()
    clock.advance(OWN_HOSTS_TTL)

    assert not trust.allows(OWN)


OFFICE = Address("10.0.0.1", 7946)
GUEST = Address("192.168.1.9", 7946)
NEIGHBOR = Address("192.168.1.10", 7946)
ROUTES = {
    OFFICE.host: "10.0.0.2",
    **dict.fromkeys([GUEST.host, NEIGHBOR.host, OWN], "192.168.1.2"),
}


def make_visitor(cluster: FakeAcquaintances) -> Trust:
    """Return the trust of a node that belongs only on the office's network."""
    trust = make_trust(Clock())
    trust.cluster = cluster
    trust.homes = Homes(["10.0.0.2"], ROUTES.get, frozenset)
    return trust


@pytest.mark.promise("strangers")
def test_caller_is_judged_by_the_local_address_that_routes_to_it() -> None:
    trust = make_visitor(FakeAcquaintances())

    assert trust.check_host(OFFICE) is None
    assert trust.check_host(Address("127.0.0.1", 1)) is None
    assert trust.check_host(GUEST) is TrustRefusal.NEWCOMER
    assert GUEST.host in details(trust)[0]

    trust.met_cluster(GUEST.host)
    assert details(trust) == []
    assert trust.check_host(GUEST) is None


@pytest.mark.promise("strangers")
def test_seed_is_admitted_anywhere_but_another_node_on_its_host_is_not() -> None:
    trust = make_visitor(FakeAcquaintances(seed_addresses=[GUEST]))
    caller = Address(GUEST.host, 40_000)

    def listing(address: Address) -> list[NodeState]:
        node = NodeState(
            name=NodeName("caller"),
            address=address,
            meta=b"",
            incarnation=1,
            state=State.ALIVE,
            vsn=OUR_VSN,
        )
        return [node]

    assert trust.allows_datagram_from(GUEST)
    assert trust.check_host(caller, nodes=listing(Address(GUEST.host, 7947)))
    assert trust.check_host(NEIGHBOR, nodes=listing(GUEST))
    assert trust.check_host(caller, nodes=listing(GUEST)) is None


@pytest.mark.promise("strangers")
def test_member_on_this_host_says_nothing_about_the_network() -> None:
    trust = make_visitor(FakeAcquaintances())

    trust.met_cluster(OWN)

    assert trust.check_host(NEIGHBOR) is TrustRefusal.NEWCOMER


def test_live_member_is_heard_while_routes_cannot_be_looked_up() -> None:
    member = Address("10.9.9.9", 7946)
    trust = make_visitor(FakeAcquaintances(live={member: 0.0}))

    assert trust.allows_datagram_from(member)
    assert not trust.allows_datagram_from(Address("10.9.9.8", 7946))


def test_only_the_latest_homes_are_kept_besides_the_current_addresses() -> None:
    current = frozenset(f"10.0.{number}.1" for number in range(3 * MAX_FORMER_HOMES))
    homes = Homes([], route=lambda host: host, list_own_hosts=lambda: current)
    visited = [f"10.1.{number}.1" for number in range(3 * MAX_FORMER_HOMES)]

    homes.add_current()
    for address in visited:
        homes.add_route_to(address)

    assert homes.addresses == [*sorted(current), *visited[-MAX_FORMER_HOMES - 1 :]]
