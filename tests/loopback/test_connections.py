"""Connections without proof are bounded, and who has most of them makes room."""

import pytest
from twisted.internet.task import Clock

from gossipchat.net.config import NetConfig
from gossipchat.net.connections import NetContext, TcpConnection
from gossipchat.types import Address

MEMBER, FAR = "203.0.113.1", "203.0.113.2"


def survivors(*hosts: str) -> list[int]:
    """Which of the callers from *hosts* are left in 16 places."""
    net = NetContext(Clock(), NetConfig(max_unproven_connections=16), print)
    net.heard_member(Address(MEMBER, 7946))
    for number, host in enumerate(hosts):
        caller = TcpConnection(net, Address(host, number))
        caller.outcome.addErrback(lambda _: None)
        net.callers.take(caller)
    return [caller.address.port for caller in net.connections]


@pytest.mark.parametrize("network", ["198.51.100.7", "2001:db8:0:7::{:x}"])
def test_a_flood_takes_its_own_places_only(network: str) -> None:
    """Who comes from afar has long to wait for its proof; an IPv6 network is one."""
    assert survivors(FAR, *map(network.format, range(999))) == [0, *range(985, 1000)]


def test_a_flood_from_everywhere_leaves_room_for_members() -> None:
    """Though one may have several connections, and each stranger has one."""
    flood = (f"198.51.{number >> 8}.{number & 255}" for number in range(998))
    assert survivors(MEMBER, MEMBER, *flood) == [0, 1, *range(986, 1000)]
