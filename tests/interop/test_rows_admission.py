"""
Who is let in, and as whom: keys, versions, names, IPv6.

The letters are the rows of the live checks that the wire was learnt by.
"""

import contextlib
import re
import socket
from random import SystemRandom

import pytest

from gossipchat.wire.memberlist import PushPull
from tests.interop.stranger import Stranger
from tests.processes.lab import Lab, Node
from tests.processes.lab.serf import (
    EXCHANGES_S,
    Agent,
    fresh_key,
    pair,
    wait_until_whole,
)

pytestmark = pytest.mark.processes


def assert_none_is_let_in(agent: Agent, node: Node, *known: str) -> None:
    """For several gossip ticks and probes each lists itself and the *known* alone."""

    def holds() -> bool:
        return all({*one.members()} == {one.name, *known} for one in (agent, node))

    node.lab.wait_through(holds, "both keep to themselves", 4)


@pytest.mark.parametrize("size", [16, 24, pytest.param(32, marks=pytest.mark.daily)])
def test_all_key_lengths(lab: Lab, size: int) -> None:
    """Row d: AES-128, 192 and 256; joined by either side, left gracefully."""
    key = fresh_key(size)
    lab.give_key(key, "anna", "ben")
    one, two = (Agent(lab, name, f"-encrypt={key}") for name in ("one", "two"))
    anna = lab.start("anna", seeds=[one])
    ben = lab.start("ben")
    two.join(ben)
    two.join(anna)
    wait_until_whole(one, two, anna, ben)
    anna.say("sealed")
    lab.wait_for(lambda: ben.texts() == ["sealed"], "ben hears anna")
    assert anna.member("one")["id"] is None, "an agent has no identity of ours"
    assert len(anna.member("ben")["id"]) == 64
    ben.leave()
    # An agent that swaps with another one between intent and goodbye drops the intent,
    # and shows a failure until the next swap. (Nodes don't list who is leaving.)
    for agent in (one, two):
        agent.wait_to_see("ben", "left", EXCHANGES_S)
    assert one.troubles() == two.troubles() == []


@pytest.mark.parametrize("keyed", ["node and agent", "node", "agent"])
def test_another_key_or_none_keeps_both_out(lab: Lab, keyed: str) -> None:
    """Row l: neither side's join is answered, and nobody is listed."""
    if "node" in keyed:
        lab.give_key(fresh_key(), "node")
    options = [f"-encrypt={fresh_key()}"] if "agent" in keyed else []
    agent = Agent(lab, "agent", *options)
    node = lab.start("node", seeds=[agent])
    assert agent.ask("join", node.address).status != 0
    lab.wait_for(lambda: "trying again" in node.said(), "the node says what is wrong")
    assert_none_is_let_in(agent, node)


def test_who_speaks_delegate_version_0_is_answered_and_not_let_in(lab: Lab) -> None:
    """Row m: a normal answer to its join, and neither lists it, now or later."""
    agent, node = pair(lab)
    with Stranger() as stranger:
        old = stranger.member("old", (1, 5, 2, 0, 0, 0))
        for member in (agent, node):
            answer = stranger.swap(member.address, old)
            assert isinstance(answer, PushPull)
            assert {row.name for row in answer.nodes} == {"agent", "node"}
        assert_none_is_let_in(agent, node, "agent", "node")
    assert agent.troubles_about(node) == []


def test_an_agent_speaks_no_older_delegate_protocol_than_2(lab: Lab) -> None:
    """Row m, the agent's side: 1 it does not even start with; 2 is a member."""
    node = lab.start("node")
    refused = lab.run("serf", "agent", "-protocol=1", "-bind=127.0.0.1:0")
    assert refused.status != 0
    old = Agent(lab, "old", "-protocol=2")
    young = Agent(lab, "young")
    for agent in (old, young):
        agent.join(node)
    wait_until_whole(node, old, young)
    assert young.detailed()["old"]["protocol"]["version"] == 2
    assert old.troubles() == young.troubles() == []


def test_a_second_node_of_one_name_is_taken_by_nobody(lab: Lab) -> None:
    """Row k: the first keeps the name, the second goes on under another."""
    agent = Agent(lab, "agent")
    first = lab.start("twin", seeds=[agent])
    witness = lab.start("witness", seeds=[agent])
    wait_until_whole(agent, first, witness)
    second = lab.start("twin", "--data", str(lab.home / "second"), seeds=[witness])
    told = re.compile(r"this node goes on as (twin-[0-9a-f]{4}),")
    other = lab.wait_for(lambda: told.search(second.said()), "the second says so")[1]
    agent.wait_to_see(other, "alive", EXCHANGES_S)
    lab.wait_for_member([witness], "twin", address=first.address)
    assert agent.detailed()["twin"]["addr"] == first.address
    assert agent.status_of("twin") == "alive"
    lab.wait_for(lambda: "claims this name" in witness.said(), "the witness says so")


def test_an_agent_of_our_nodes_name_is_taken_by_nobody(lab: Lab) -> None:
    """Row k: our nodes answer its poll, and it finds itself in the minority."""
    node, *witnesses = lab.cluster("twin", "anna", "ben")
    second = Agent(lab, "twin")
    second.ask("join", witnesses[0].address)
    lab.wait_for(lambda: second.process.poll() is not None, "it gives up", 60)
    assert second.logged("minority in name conflict resolution")
    lab.wait_for_member(witnesses, "twin", address=node.address)


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_members_by_ipv6_alone_or_beside_ipv4(lab: Lab, host: str) -> None:
    """Row n. Who listens on [::] speaks both, and tells one address of either kind."""
    port, key = free_port(), fresh_key()
    lab.give_key(key, "first", "six", "more")
    first = lab.start("first", "--listen", "[::]:0", "--advertise", f"{host}:0")
    options = f"-encrypt={key}", f"-advertise={host}:{port}"
    agent = Agent(lab, "agent", *options, address=f"[::]:{port}")
    agent.join(first)
    six = "--listen", "[::]:0", "--advertise", "[::1]:0"
    by_v6 = lab.start("six", *six, "--seed", f"{host}:{port}")
    other = lab.start("more", *six, seeds=[by_v6])
    nodes = [first, by_v6, other]
    everyone = wait_until_whole(agent, *nodes)
    first.say("across")
    lab.wait_for_texts(nodes, "across")
    lab.wait_through(lambda: agent.names("alive") == everyone, "all stay alive", 10)
    for node in nodes:
        assert other.member(node.name)["address"] == node.address
    lab.wait_for_each(nodes, lambda node: not node.status()["warnings"], "no warning")
    assert agent.troubles() == []


def free_port() -> int:
    """
    A port that is free for UDP and TCP on all addresses, below those that the kernel
    gives to whoever asks for any: so nobody is likely to take it before an agent does.
    """
    while True:
        port = SystemRandom().randrange(10_000, 32_000)
        with (
            socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as streams,
            socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as datagrams,
            contextlib.suppress(OSError),  # it is taken
        ):
            for kind in (streams, datagrams):
                kind.bind(("::", port))
            return port
