"""Tests for the quota on unauthenticated connections."""

import gc
import weakref
from collections.abc import Iterable
from typing import cast

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.task import Clock

from gossipchat.base.errors import StalledError
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.config import NetConfig
from gossipchat.cluster.member.net.connections import NetContext, TcpConnection
from gossipchat.cluster.member.net.newcomers import Newcomers
from gossipchat.cluster.member.net.reactor import INodeReactor

MEMBER_HOST = "203.0.113.1"
OTHER_HOST = "203.0.113.2"


def make_context() -> NetContext:
    return NetContext(
        reactor=cast(INodeReactor, Clock()),
        config=NetConfig(max_unauthenticated_connections=16),
        on_event=lambda event: None,
        identity=Ed25519PrivateKey.generate(),
        keyring=None,
        label=b"",
    )


def surviving_connections(hosts: Iterable[str]) -> list[int]:
    """
    Connect from each host, with a limit of 16 connections in total.

    Return the indexes of the connections that were not evicted.
    """
    net = make_context()
    net.record_member_address(Address(MEMBER_HOST, 7946))
    for index, host in enumerate(hosts):
        connection = TcpConnection(net, Address(host, port=index))
        connection.outcome.addErrback(lambda failure: None)
        net.connection_quota.acquire(connection)
    return [connection.address.port for connection in net.connections]


@pytest.mark.promise("strangers")
@pytest.mark.parametrize(
    "host_template",
    ["198.51.100.7", "2001:db8:0:7::{:x}"],
    ids=["one IPv4 address", "one IPv6 network"],
)
def test_connection_flood_from_one_address_evicts_only_its_own_connections(
    host_template: str,
) -> None:
    """
    A distant client needs time to authenticate, so it must survive the whole flood.
    """
    flood = [host_template.format(number) for number in range(999)]

    assert surviving_connections([OTHER_HOST, *flood]) == [0, *range(985, 1000)]


@pytest.mark.promise("strangers")
def test_connection_flood_from_many_addresses_evicts_no_members_connections() -> None:
    """The member has two connections, which is more than any of the attacking hosts."""
    flood = [f"198.51.{number // 256}.{number % 256}" for number in range(998)]

    survivors = surviving_connections([MEMBER_HOST, MEMBER_HOST, *flood])

    assert survivors == [0, 1, *range(986, 1000)]


@pytest.mark.promise("strangers")
def test_idle_connections_from_many_addresses_give_way_to_a_newcomer() -> None:
    """The newcomer has two connections, and each stranger has only one."""
    idle = [f"198.51.100.{number}" for number in range(20)]

    survivors = surviving_connections([*idle[:16], OTHER_HOST, OTHER_HOST, *idle[16:]])

    assert survivors == list(range(6, 22))


@pytest.mark.promise("strangers")
def test_connection_flood_from_a_members_address_does_not_evict_a_newcomer() -> None:
    survivors = surviving_connections([OTHER_HOST, *[MEMBER_HOST] * 99])

    assert survivors == [0, *range(85, 100)]


def test_seed_forgets_the_connection_of_a_newcomer_that_it_has_answered() -> None:
    net = make_context()
    newcomers = Newcomers(net)
    connection = TcpConnection(net, Address(OTHER_HOST, 7946))
    connection.outcome.addErrback(lambda failure: None)
    answers: list[None] = []
    newcomers.add(connection, lambda: answers.append(None))
    assert answers

    connection.abort(StalledError("the newcomer has gone"))
    newcomers.remove(connection)

    reference = weakref.ref(connection)
    del connection
    gc.collect()
    assert reference() is None
