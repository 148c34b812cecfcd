"""Tests for a reachable node whose firewall blocks UDP."""

from msgspec.structs import replace

from gossipchat.membership.events import AddressChanged, PacketReceived
from gossipchat.routing.directory import RouteTag, relay_id
from gossipchat.routing.events import Reachable
from gossipchat.wire.memberlist import Ack, Ping, encode
from tests.unit.routing.builders import (
    LAN_ADDRESS,
    Output,
    RoutingHarness,
    key_of,
    reachable,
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


def probe(node: RoutingHarness, count: int) -> Output:
    """Ping Bob once per second, without getting any acks."""
    output = Output()
    for _ in range(count):
        output += node.send(BOB, encode(Ping(1, BOB.name)))
        output += node.advance(1)
    return output


def test_node_uses_relays_at_its_own_address_until_a_udp_packet_arrives() -> None:
    node = node_linked_to_bob()

    assert probe(node, 8).of(AddressChanged) == [AddressChanged(LAN_ADDRESS, VIA_BOB)]
    assert node.hops(node.send(EVE)) == ["bob", EVE.address]

    assert node.handle(ACK).of(AddressChanged) == [AddressChanged(LAN_ADDRESS)]
    assert node.hops(node.send(EVE)) == [EVE.address]


def test_partition_is_not_mistaken_for_blocked_udp() -> None:
    node = node_linked_to_bob()
    node.unresponsive.add("bob")
    output = probe(node, 20)

    # When the partition ends, the link may recover a moment before the next ack.
    node.unresponsive.clear()
    output += probe(node, 2)
    node.handle(ACK)
    output += node.advance(10)

    assert not output.of(AddressChanged)


def test_reachable_member_that_names_relays_is_sent_packets_through_them() -> None:
    node = node_linked_to_bob()

    node.learn(replace(EVE, tags={"gc-route": VIA_BOB}))

    assert node.hops(node.send(EVE)) == ["bob", EVE.address]
