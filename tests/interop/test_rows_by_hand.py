"""
What no agent and no node says of itself: a stranger says it to one of each, beside one
another in a cluster, and both make the same of it (rows l and o).
"""

from functools import partial

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.datagrams import DatagramMessage, DialBack, DigestDatagram
from gossipchat.wire.go_codec import pack_value
from gossipchat.wire.keyring import KeyRing, parse_key
from gossipchat.wire.memberlist import OUR_VSN, Alive, UserMessage, encode
from gossipchat.wire.packets import COMPOUND, join_parts
from gossipchat.wire.serf import UserEventMessage, encode_serf
from tests.e2e.harness import Lab
from tests.e2e.harness.serf import (
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)
from tests.interop.fake_member import FakeMember, encoded_ping
from tests.unit.wire.builders import compressed_message

pytestmark = pytest.mark.processes


def test_an_agent_does_not_complain_of_our_datagrams(lab: Lab) -> None:
    """They are acks that it does not wait for; then it answers a ping as ever."""
    agent, key = SerfAgent(lab, "agent"), AuthorKey(b"a" * 32)
    ours = (DigestDatagram(bytes(32)), DialBack(key, key))
    parts = [encode(DatagramMessage(key, datagram)) for datagram in ours]
    with FakeMember() as stranger:
        for part in parts:
            stranger.send_packet(agent.address, part)
        assert stranger.acked_by(
            agent.address, join_parts([*parts, encoded_ping(7)])
        ) == {7}
    assert agent.warnings() == []


def test_encryption_of_version_0_is_read_by_both(lab: Lab) -> None:
    """Row l: padded as in PKCS7, which memberlist wrote before version 1."""
    agent, node = start_agent_and_node(lab, key := random_key())
    plain = encoded_ping(1)
    gap = 16 - len(plain) % 16
    cipher = AESGCM(parse_key(key))
    sealed = cipher.encrypt(bytes(12), plain + bytes([gap]) * gap, b"")
    with FakeMember(KeyRing([parse_key(key)])) as stranger:
        for member in (agent, node):
            datagram = b"\0" + bytes(12) + sealed
            assert stranger.acked_by(member.address, datagram) == {1}
    assert agent.warnings() == []


READ: dict[str, tuple[bytes, set[int]]] = {
    "other-fields": (b"\0" + pack_value({"SeqNo": 1, "Node": "", "Later": 1}), {1}),
    "nested": (
        join_parts(
            [
                encoded_ping(3),
                compressed_message(join_parts([encoded_ping(1), encoded_ping(2)])),
            ]
        ),
        {1, 2, 3},
    ),
    "127-parts": (join_parts([encoded_ping(n) for n in range(127)]), set(range(127))),
    "three-kilobytes": (join_parts([encoded_ping(1), b"\x08" * 3000]), {1}),
    "lower-case": (b"\0" + pack_value({"seqno": 5, "node": "no"}), {0}),
    "text-as-bytes": (b"\0\x82\xa4Node\xc4\x01x\xa5SeqNo\x01", set()),
    "nonsense": (b"\0\xc1", set()),
}
"""A datagram, and which of its pings are answered."""


def test_odd_bytes_are_read_alike_but_for_a_compound_of_255_parts(lab: Lab) -> None:
    """Row o: an agent counts lengths in eight bits; that is why we send 127 at most."""
    agent, node = start_agent_and_node(lab)
    parts = [encoded_ping(number) for number in range(255)]
    lengths = b"".join(len(part).to_bytes(2) for part in parts)
    longest = bytes([COMPOUND, 255]) + lengths + b"".join(parts)
    with FakeMember() as stranger:
        for kind, (datagram, answered) in READ.items():
            assert stranger.acked_by(agent.address, datagram) == answered, kind
            assert stranger.acked_by(node.address, datagram) == answered, kind
        assert stranger.acked_by(node.address, longest) == set(range(255))
        assert stranger.acked_by(agent.address, longest) != set(range(255))
    assert agent.status_of("node") == "alive"


def test_incarnation_0_is_nobody_and_port_0_is_the_hearers_own(lab: Lab) -> None:
    """Row o. Each is told of one of its own, so that no gossip comes sooner."""
    agent, node = both = start_agent_and_node(lab)
    with FakeMember() as stranger:
        host, meta = stranger.address.host, b"\xff\x80"
        unborn = Alive(0, NodeName("unborn"), stranger.address, meta, OUR_VSN)
        for one in both:
            told = Alive(1, NodeName(f"to-{one.name}"), Address(host, 0), meta, OUR_VSN)
            stranger.send_packet(
                one.address, join_parts([encode(unborn), encode(told)])
            )
        lab.wait_for_each(both, lambda one: one.status_of(f"to-{one.name}"))
        assert (
            agent.member_details()["to-agent"]["addr"]
            == f"{host}:{agent.socket_address[1]}"
        )
        assert node.member("to-node")["address"] == f"{host}:{node.socket_address[1]}"
    assert "unborn" not in agent.members() | node.members()


@pytest.mark.parametrize("first", ["agent", "node"])
def test_an_event_too_long_for_a_packet_gets_no_further(lab: Lab, first: str) -> None:
    """
    Row o: whom it is told by stream hears it; what fits is gossiped on to the other.

    A push/pull carries the long one too, so a run in which one fell into that moment
    says nothing of the agent; of the node the agent's log tells how it came.
    """
    agent, node = start_agent_and_node(lab)
    events = node.follow("events")

    def heard_by(one: str, name: str) -> bool:
        if one == "agent":
            return bool(agent.log_lines(f"user-event: {name}"))
        return any(row["name"] == name for row in events.rows)

    def is_followed() -> bool:
        assert agent.run_cli("event", "first").returncode == 0
        return heard_by("node", "first")

    def swaps() -> int:
        return len(agent.log_lines("Stream connection from=|Initiating push/pull"))

    lab.wait_for(is_followed, "events are followed")
    lab.wait_for(lambda: swaps() >= 2, "both have joined, and looked again", 90)
    wait_until_converged(node, agent)  # the log tells of a swap when it begins
    before = swaps() + (2 if first == "agent" else 0)
    other = "node" if first == "agent" else "agent"
    where = agent.address if first == "agent" else node.address
    with FakeMember() as stranger:
        for number, (name, size) in enumerate((("long", 1500), ("short", 15))):
            event = UserEventMessage(200 + number, name, b"x" * size, False)
            stranger.send_stream(where, UserMessage(encode_serf(event)))
            lab.wait_for(partial(heard_by, first, name), f"{first} hears {name}")
    lab.wait_for(lambda: heard_by(other, "short"), f"{other} hears the short one")
    assert not agent.log_lines("messageUserEventType: long") or first == "agent"
    assert not heard_by("node", "long") or first == "node" or swaps() > before
