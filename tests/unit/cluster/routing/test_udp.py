"""Tests for a reachable node whose firewall blocks UDP."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.membership.events import (
    AddressChanged,
    Member,
    PacketReceived,
    StreamReceived,
)
from gossipchat.cluster.routing.directory import RouteTag, relay_id
from gossipchat.cluster.routing.events import Reachable
from gossipchat.cluster.wire.memberlist import Ack, Ping
from tests.unit.cluster.routing.builders import (
    LAN_ADDRESS,
    Output,
    RoutingHarness,
    key_of,
    reachable,
    relayed,
)

BOB = reachable("bob")
EVE = reachable("eve")
ACK = PacketReceived(BOB.address, (Ack(1),))
VIA_BOB = RouteTag(relays=(relay_id(key_of("bob")),)).encode()


def node_linked_to_bob() -> RoutingHarness:
    node = RoutingHarness(Reachable.YES)
    node.learn(BOB, EVE)
    node.link("bob")
    node.advance(1)
    return node


def receive_tcp_pings(node: RoutingHarness, count: int, sender: Member = BOB) -> Output:
    """Receive one TCP ping per second."""
    ping = Ping(1, NodeName("me"), source=sender.address, source_node=sender.name)
    output = Output()
    for _ in range(count):
        output += node.handle(StreamReceived(1, BOB.address, ping))
        output += node.advance(1)
    return output


@pytest.mark.promise("detection")
def test_node_with_blocked_udp_keeps_its_address_and_uses_relays_until_udp_works() -> (
    None
):
    node = node_linked_to_bob()

    output = receive_tcp_pings(node, 8)

    assert output.of(AddressChanged) == [AddressChanged(LAN_ADDRESS, VIA_BOB)]
    assert node.hops(node.send(EVE)) == ["bob", EVE.address]

    assert node.handle(ACK).of(AddressChanged) == [AddressChanged(LAN_ADDRESS)]
    assert node.hops(node.send(EVE)) == [EVE.address]


def test_end_of_a_partition_is_not_mistaken_for_blocked_udp() -> None:
    """When a partition ends, pending TCP pings arrive before the next UDP packet."""
    node = node_linked_to_bob()

    output = receive_tcp_pings(node, 3)
    node.handle(ACK)
    output += node.advance(60)

    assert not output.of(AddressChanged)


def test_relay_whose_peers_are_all_relayed_does_not_expect_udp() -> None:
    node = node_linked_to_bob()

    assert not receive_tcp_pings(node, 20, relayed("anna", "me")).of(Notify)


def test_packets_for_a_reachable_member_that_advertises_relays_go_through_them() -> (
    None
):
    node = node_linked_to_bob()

    node.learn(replace(EVE, tags={"gc-route": VIA_BOB}))

    assert node.hops(node.send(EVE)) == ["bob", EVE.address]
