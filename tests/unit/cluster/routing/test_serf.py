"""Tests that Serf agents never hear of relayed members, but share their events."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.membership.events import (
    Member,
    OpenStream,
    RespondOnStream,
    SendPacket,
    Status,
    StreamFailed,
    StreamReceived,
    UserEventReceived,
)
from gossipchat.cluster.routing.events import Reachable, SendIfRoom
from gossipchat.cluster.routing.serf import MAX_BRIDGED_BYTES
from gossipchat.cluster.wire import memberlist, serf
from gossipchat.cluster.wire.frames import Routed
from gossipchat.cluster.wire.memberlist import (
    OUR_VSN,
    Alive,
    IndirectPing,
    Message,
    NodeState,
    PushPull,
    State,
    UserMessage,
)
from gossipchat.cluster.wire.packets import PACKET_BYTES
from tests.unit.cluster.routing.builders import (
    PART,
    Output,
    RoutingHarness,
    reachable,
    relayed,
    serf_agent,
)

AGENT = serf_agent("agent")
SERVER = reachable("server")
BOB = relayed("bob", "server")


def member_list(*members: Member, user_state: bytes = b"") -> PushPull:
    nodes = tuple(
        NodeState(member.name, member.address, b"", 1, State.ALIVE, OUR_VSN)
        for member in members
    )
    return PushPull(join=False, nodes=nodes, user_state=user_state)


def mixed_cluster_node() -> RoutingHarness:
    node = RoutingHarness(Reachable.YES)
    node.learn(AGENT, SERVER, BOB)
    return node


QUERY_FROM_BOB = serf.Query(
    ltime=1,
    id=2,
    source=BOB.address,
    source_node=BOB.name,
    filters=(),
    flags=0,
    relay_factor=0,
    timeout_ns=10**9,
    name="load",
    payload=None,
)


@pytest.mark.parametrize(
    "message",
    [
        Alive(1, BOB.name, BOB.address, b"", OUR_VSN),
        IndirectPing(1, BOB.address, BOB.name, nack=False),
        UserMessage(serf.encode_serf(QUERY_FROM_BOB)),
        UserMessage(serf.encode_serf(serf.Relay(BOB.address, BOB.name, b"\5x"))),
    ],
    ids=["alive", "indirect-ping", "query", "relayed-response"],
)
def test_message_with_a_relayed_address_is_sent_only_to_gossipchat_nodes(
    message: Message,
) -> None:
    node = mixed_cluster_node()
    part = memberlist.encode(message)

    assert node.send(AGENT, PART, part) == [SendPacket(AGENT.address, (PART,))]
    assert node.send(AGENT, part) == []
    assert node.send(SERVER, part) == [SendPacket(SERVER.address, (part,))]


def test_user_event_is_sent_to_an_agent_even_if_it_contains_a_relayed_address() -> None:
    event = serf.UserEventMessage(1, "deploy", BOB.address.packed, coalesce=False)
    part = memberlist.encode(UserMessage(serf.encode_serf(event)))

    assert mixed_cluster_node().send(AGENT, part) == [
        SendPacket(AGENT.address, (part,))
    ]


@pytest.mark.parametrize("partner", [AGENT, SERVER])
def test_push_pull_lists_relayed_members_only_to_gossipchat_nodes(
    partner: Member,
) -> None:
    node = mixed_cluster_node()
    everyone = member_list(AGENT, SERVER, BOB)
    expected = everyone if partner is SERVER else member_list(AGENT, SERVER)
    state = serf.encode_serf(serf.SerfState(ltime=1, is_gossipchat=partner is SERVER))

    output = node.handle(OpenStream("sync", partner.address, everyone, timeout=10))
    request = member_list(AGENT, SERVER, user_state=state)
    node.handle(StreamReceived("incoming", partner.address, request))
    output += node.handle(RespondOnStream("incoming", everyone))

    assert output.of(OpenStream)[0].message == expected
    assert output.of(RespondOnStream)[0].message == expected


def test_relayed_node_sends_nothing_to_an_agent() -> None:
    node = RoutingHarness.behind_nat("server")
    node.learn(AGENT)

    output = node.handle(
        OpenStream("sync", AGENT.address, member_list(BOB), timeout=10)
    )

    assert output.of(StreamFailed)
    assert not output.of(OpenStream)
    assert node.hops(node.send(AGENT)) == []


def relay_of_bob() -> RoutingHarness:
    node = mixed_cluster_node()
    node.link("bob", dialed=False)
    return node


def bridge(node: RoutingHarness, *payloads: bytes) -> Output:
    """Report a new event for each payload, and return what the node then sends."""
    for payload in payloads:
        message = encoded_event(payload)
        node.handle(UserEventReceived(5, "deploy", payload, True, forwardable=message))
    return node.advance(1)


def encoded_event(payload: bytes) -> bytes:
    event = serf.UserEventMessage(5, "deploy", payload, coalesce=True)
    return serf.user_message(serf.encode_serf(event))


def test_relay_sends_new_events_to_agents_and_relayed_members_in_one_packet() -> None:
    node = relay_of_bob()
    parts = (encoded_event(b"v1"), encoded_event(b"v2"))

    output = bridge(node, b"v1", b"v2")

    assert SendPacket(AGENT.address, parts) in output
    (sent,) = output.of(SendIfRoom)
    assert sent.link == node.link_to("bob")
    assert isinstance(sent.frame, Routed)
    assert sent.frame.parts == parts


def test_event_that_is_not_forwardable_is_not_bridged() -> None:
    node = relay_of_bob()

    node.handle(UserEventReceived(5, "reboot", b"", coalesce=True))

    assert node.advance(1) == []


def test_node_without_a_link_to_a_relayed_member_bridges_no_serf_events() -> None:
    assert bridge(mixed_cluster_node(), b"v1") == []


def test_relay_stops_bridging_events_once_the_last_serf_agent_is_dead() -> None:
    node = relay_of_bob()
    node.learn(replace(AGENT, status=Status.DEAD))

    assert bridge(node, b"v1") == []


def test_flood_of_events_is_bridged_in_a_limited_number_of_ordinary_packets() -> None:
    node = relay_of_bob()

    output = bridge(node, *[bytes(500)] * 100)

    packets = [sent for sent in output.of(SendPacket) if sent.to == AGENT.address]
    sizes = [sum(map(len, packet.parts)) for packet in packets]
    assert max(sizes) < PACKET_BYTES
    assert MAX_BRIDGED_BYTES / 2 < sum(sizes) <= MAX_BRIDGED_BYTES
    assert SendPacket(AGENT.address, (encoded_event(b"v2"),)) in bridge(node, b"v2")


def test_malformed_message_that_resembles_a_relayed_address_is_sent_unchanged() -> None:
    part = b"\x00" + BOB.address.packed

    assert mixed_cluster_node().send(AGENT, part) == [
        SendPacket(AGENT.address, (part,))
    ]
