"""
Edge cases of the wire protocol, tested with messages that a fake member crafts.

Most of these tests send the same message to a Serf agent and to a node, and check that
both handle it in the same way.
"""

from functools import partial

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    DeliveryQuestion,
    DialBack,
)
from gossipchat.cluster.wire.go_codec import pack_value
from gossipchat.cluster.wire.keyring import KeyRing, parse_key
from gossipchat.cluster.wire.memberlist import OUR_VSN, Alive, UserMessage, encode
from gossipchat.cluster.wire.packets import COMPOUND, join_parts
from gossipchat.cluster.wire.serf import UserEventMessage, encode_serf
from testbed.lab import Lab, MemberProcess
from testbed.lab.fake_member import EMPTY_TAGS, FakeMember, encoded_ping
from testbed.lab.serf import (
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)
from tests.unit.cluster.wire.builders import compressed_message

pytestmark = pytest.mark.processes

PING_TYPE = b"\0"
AES_BLOCK_BYTES = 16


def compound_of_pings(*seq_nos: int) -> bytes:
    return join_parts([encoded_ping(seq_no) for seq_no in seq_nos])


def encoded_alive(name: str, address: Address, incarnation: int) -> bytes:
    message = Alive(
        incarnation=incarnation,
        node=NodeName(name),
        address=address,
        meta=EMPTY_TAGS,
        vsn=OUR_VSN,
    )
    return encode(message)


def test_agent_silently_ignores_gossipchat_datagrams(lab: Lab) -> None:
    """
    To the agent, the datagrams look like acks that it is not waiting for. It still
    responds to a ping that follows them in the same packet.
    """
    agent = SerfAgent(lab, "agent")
    key = AuthorKey(b"a" * 32)
    datagrams = (
        DeliveryQuestion(session=1, serial=1, digest=bytes(32)),
        DialBack(requester=key, target=key),
    )
    parts = [encode(DatagramMessage(key, datagram)) for datagram in datagrams]

    with FakeMember() as fake:
        for part in parts:
            fake.send_packet(agent.address, part)
        compound = join_parts([*parts, encoded_ping(7)])
        assert fake.acked_by(agent.address, compound) == {7}

    assert agent.warnings() == []


def test_agent_and_node_both_accept_encryption_version_0(lab: Lab) -> None:
    """Unlike version 1, memberlist's original format adds PKCS #7 padding."""
    key = random_key()
    agent, node = start_agent_and_node(lab, key)

    ping = encoded_ping(1)
    padding_length = AES_BLOCK_BYTES - len(ping) % AES_BLOCK_BYTES
    padded_ping = ping + bytes([padding_length]) * padding_length
    version = b"\0"
    nonce = bytes(12)
    packet = version + nonce + AESGCM(parse_key(key)).encrypt(nonce, padded_ping, b"")

    with FakeMember(KeyRing([parse_key(key)])) as fake:
        for member in (agent, node):
            assert fake.acked_by(member.address, packet) == {1}

    assert agent.warnings() == []


UNUSUAL_PACKETS: dict[str, tuple[bytes, set[int]]] = {
    "unknown-field": (
        PING_TYPE + pack_value({"SeqNo": 1, "Node": "", "Later": 1}),
        {1},
    ),
    "nested-compounds": (
        join_parts([encoded_ping(3), compressed_message(compound_of_pings(1, 2))]),
        {1, 2, 3},
    ),
    "127-parts": (compound_of_pings(*range(127)), set(range(127))),
    "three-kilobytes": (join_parts([encoded_ping(1), b"\x08" * 3000]), {1}),
    # Field names are case-sensitive, so both fields get their zero values.
    "lowercase-field-names": (PING_TYPE + pack_value({"seqno": 5, "node": "no"}), {0}),
    "name-as-msgpack-bin": (PING_TYPE + b"\x82\xa4Node\xc4\x01x\xa5SeqNo\x01", set()),
    "invalid-msgpack": (PING_TYPE + b"\xc1", set()),
}
"""Each case is a packet and the sequence numbers that the receiver should ack."""


def test_agent_and_node_parse_unusual_packets_the_same_way(
    lab: Lab,
) -> None:
    """
    The one exception is a compound message with 255 parts. An 8-bit overflow makes the
    agent misread a compound message with 128 or more parts, which is why a node never
    sends more than 127.
    """
    agent, node = start_agent_and_node(lab)
    parts = [encoded_ping(seq_no) for seq_no in range(255)]
    lengths = b"".join(len(part).to_bytes(2) for part in parts)
    largest_compound = bytes([COMPOUND, 255]) + lengths + b"".join(parts)

    with FakeMember() as fake:
        for case, (packet, expected_acks) in UNUSUAL_PACKETS.items():
            assert fake.acked_by(agent.address, packet) == expected_acks, case
            assert fake.acked_by(node.address, packet) == expected_acks, case

        assert fake.acked_by(node.address, largest_compound) == set(range(255))
        assert fake.acked_by(agent.address, largest_compound) != set(range(255))

    assert agent.status_of("node") == "alive"


def test_incarnation_0_is_ignored_and_port_0_defaults_to_the_receivers_port(
    lab: Lab,
) -> None:
    """
    The agent and the node are each told about a different member with port 0.
    Otherwise, one of them could learn the address from the other's gossip before it
    handles our packet.
    """
    agent, node = start_agent_and_node(lab)

    with FakeMember() as fake:
        host = fake.address.host
        zero_incarnation = encoded_alive("ignored", fake.address, incarnation=0)
        for member in (agent, node):
            name = f"to-{member.name}"
            zero_port = encoded_alive(name, Address(host, 0), incarnation=1)
            fake.send_packet(member.address, join_parts([zero_incarnation, zero_port]))
        lab.wait_for_each(
            (agent, node), lambda member: member.status_of(f"to-{member.name}")
        )

        _, agent_port = agent.socket_address
        _, node_port = node.socket_address
        assert agent.member_details()["to-agent"]["addr"] == f"{host}:{agent_port}"
        assert node.member("to-node")["address"] == f"{host}:{node_port}"

    assert "ignored" not in agent.members() | node.members()


@pytest.mark.parametrize("recipient_name", ["agent", "node"])
def test_user_event_too_large_for_a_packet_is_delivered_but_not_gossiped(
    lab: Lab, recipient_name: str
) -> None:
    """
    One member receives a long and a short event over TCP. It delivers both, but gossips
    only the short one to the other member.

    A push/pull also carries the long event. If the node is the recipient, the agent's
    log shows whether the event arrived by gossip. If the agent is the recipient, the
    result is inconclusive when push/pulls happen during the test.
    """
    agent, node = start_agent_and_node(lab)
    recipient, other = (agent, node) if recipient_name == "agent" else (node, agent)
    node_events = node.follow("events")

    def has_received(member: MemberProcess, event_name: str) -> bool:
        if member is agent:
            return bool(agent.log_lines(f"user-event: {event_name}"))
        return any(event["name"] == event_name for event in node_events.rows)

    def is_follower_ready() -> bool:
        assert agent.run_cli("event", "first").returncode == 0
        return has_received(node, "first")

    def push_pull_count() -> int:
        return len(agent.log_lines("Stream connection from=|Initiating push/pull"))

    lab.wait_for(is_follower_ready, "the node reports user events")
    lab.wait_for(lambda: push_pull_count() >= 2, "a push/pull follows the join", 90)
    # The agent logs a push/pull when it starts, so the last one may still be running.
    wait_until_converged(node, agent)
    expected_count = push_pull_count()
    if recipient is agent:
        expected_count += 2  # The two TCP connections below also match the pattern.

    events = [
        UserEventMessage(ltime=200, name="long", payload=b"x" * 1500, coalesce=False),
        UserEventMessage(ltime=201, name="short", payload=b"x" * 15, coalesce=False),
    ]
    with FakeMember() as fake:
        for event in events:
            fake.send_stream(recipient.address, UserMessage(encode_serf(event)))
            lab.wait_for(
                partial(has_received, recipient, event.name),
                f"the {recipient.name} receives the {event.name} event",
            )

    lab.wait_for(
        lambda: has_received(other, "short"),
        f"the {other.name} receives the short event",
    )
    if recipient is node:
        assert not agent.log_lines("messageUserEventType: long")
    else:
        assert not has_received(node, "long") or push_pull_count() > expected_count
