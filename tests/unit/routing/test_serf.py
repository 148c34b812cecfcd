"""Tests that Serf agents never hear of relayed members."""

import pytest

from gossipchat.membership.events import (
    Member,
    OpenStream,
    RespondOnStream,
    SendPacket,
    StreamFailed,
    StreamReceived,
)
from gossipchat.routing.events import Reachable
from gossipchat.wire import memberlist, serf
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Alive,
    IndirectPing,
    Message,
    NodeState,
    PushPull,
    State,
    UserMessage,
)
from tests.unit.routing.builders import (
    PART,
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


def test_user_event_that_happens_to_contain_a_relayed_address_is_not_removed() -> None:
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
