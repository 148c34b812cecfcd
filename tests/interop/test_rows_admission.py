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
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)
from tests.interop.fake_member import FakeMember

pytestmark = pytest.mark.processes


def assert_none_is_let_in(agent: SerfAgent, node: NodeProcess, *known: str) -> None:
    """For several gossip ticks and probes each lists itself and the *known* alone."""

    def holds() -> bool:
        return all({*one.members()} == {one.name, *known} for one in (agent, node))

    node.lab.assert_holds(holds, "both keep to themselves", 4)


@pytest.mark.parametrize("size", [16, 24, pytest.param(32, marks=pytest.mark.daily)])
def test_all_key_lengths(lab: Lab, size: int) -> None:
    """Row d: AES-128, 192 and 256; joined by either side, left gracefully."""
    key = random_key(size)
    lab.install_key(key, "anna", "ben")
    one, two = (SerfAgent(lab, name, f"-encrypt={key}") for name in ("one", "two"))
    anna = lab.start("anna", seeds=[one])
    ben = lab.start("ben")
    two.join(ben)
    two.join(anna)
    wait_until_converged(one, two, anna, ben)
    anna.say("sealed")
    lab.wait_for(lambda: ben.texts() == ["sealed"], "ben hears anna")
    assert anna.member("one")["id"] is None, "an agent has no identity of ours"
    assert len(anna.member("ben")["id"]) == 64
    ben.leave()
    # An agent that swaps with another one between intent and goodbye drops the intent,
    # and shows a failure until the next swap. (Nodes don't list who is leaving.)
    for agent in (one, two):
        agent.wait_for_status("ben", "left", PUSH_PULL_TIMEOUT)
    assert one.warnings() == two.warnings() == []


@pytest.mark.parametrize("keyed", ["node and agent", "node", "agent"])
def test_another_key_or_none_keeps_both_out(lab: Lab, keyed: str) -> None:
    """Row l: neither side's join is answered, and nobody is listed."""
    if "node" in keyed:
        lab.install_key(random_key(), "node")
    options = [f"-encrypt={random_key()}"] if "agent" in keyed else []
    agent = SerfAgent(lab, "agent", *options)
    node = lab.start("node", seeds=[agent])
    assert agent.run_cli("join", node.address).returncode != 0
    lab.wait_for(lambda: "retrying" in node.output(), "the node says what is wrong")
    assert_none_is_let_in(agent, node)


def test_who_speaks_delegate_version_0_is_answered_and_not_let_in(lab: Lab) -> None:
    """Row m: a normal answer to its join, and neither lists it, now or later."""
    agent, node = start_agent_and_node(lab)
    with FakeMember() as stranger:
        old = stranger.node_state("old", (1, 5, 2, 0, 0, 0))
        for member in (agent, node):
            answer = stranger.push_pull(member.address, old)
            assert isinstance(answer, PushPull)
            assert {row.name for row in answer.nodes} == {"agent", "node"}
        assert_none_is_let_in(agent, node, "agent", "node")
    assert agent.warnings_about(node) == []


def test_an_agent_speaks_no_older_delegate_protocol_than_2(lab: Lab) -> None:
    """Row m, the agent's side: 1 it does not even start with; 2 is a member."""
    node = lab.start("node")
    refused = lab.run("serf", "agent", "-protocol=1", "-bind=127.0.0.1:0")
    assert refused.returncode != 0
    old = SerfAgent(lab, "old", "-protocol=2")
    young = SerfAgent(lab, "young")
    for agent in (old, young):
        agent.join(node)
    wait_until_converged(node, old, young)
    assert young.member_details()["old"]["protocol"]["version"] == 2
    assert old.warnings() == young.warnings() == []


def test_a_second_node_of_one_name_is_taken_by_nobody(lab: Lab) -> None:
    """Row k: the first keeps the name, the second goes on under another."""
    agent = SerfAgent(lab, "agent")
    first = lab.start("twin", seeds=[agent])
    witness = lab.start("witness", seeds=[agent])
    wait_until_converged(agent, first, witness)
    second = lab.start("twin", "--data", str(lab.home / "second"), seeds=[witness])
    told = re.compile(r"this node continues as (twin-[0-9a-f]{4}),")
    other = lab.wait_for(lambda: told.search(second.output()), "the second says so")[1]
    agent.wait_for_status(other, "alive", PUSH_PULL_TIMEOUT)
    lab.wait_for_member([witness], "twin", address=first.address)
    assert agent.member_details()["twin"]["addr"] == first.address
    assert agent.status_of("twin") == "alive"
    lab.wait_for(lambda: "claims this name" in witness.output(), "the witness says so")


def test_an_agent_of_our_nodes_name_is_taken_by_nobody(lab: Lab) -> None:
    """Row k: our nodes answer its poll, and it finds itself in the minority."""
    node, *witnesses = lab.cluster("twin", "anna", "ben")
    second = SerfAgent(lab, "twin")
    second.run_cli("join", witnesses[0].address)
    lab.wait_for(lambda: second.process.poll() is not None, "it gives up", 60)
    assert second.log_lines("minority in name conflict resolution")
    lab.wait_for_member(witnesses, "twin", address=node.address)


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_members_by_ipv6_alone_or_beside_ipv4(lab: Lab, host: str) -> None:
    """Row n. Who listens on [::] speaks both, and tells one address of either kind."""
    port, key = free_port(), random_key()
    lab.install_key(key, "first", "six", "more")
    first = lab.start("first", "--listen", "[::]:0", "--advertise", f"{host}:0")
    options = f"-encrypt={key}", f"-advertise={host}:{port}"
    agent = SerfAgent(lab, "agent", *options, address=f"[::]:{port}")
    agent.join(first)
    six = "--listen", "[::]:0", "--advertise", "[::1]:0"
    by_v6 = lab.start("six", *six, "--seed", f"{host}:{port}")
    other = lab.start("more", *six, seeds=[by_v6])
    nodes = [first, by_v6, other]
    everyone = wait_until_converged(agent, *nodes)
    first.say("across")
    lab.wait_for_texts(nodes, "across")
    lab.assert_holds(lambda: agent.names("alive") == everyone, "all stay alive", 10)
    for node in nodes:
        assert other.member(node.name)["address"] == node.address
    lab.wait_for_each(nodes, lambda node: not node.status()["warnings"], "no warning")
    assert agent.warnings() == []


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
