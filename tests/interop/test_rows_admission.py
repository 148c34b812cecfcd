"""
Who is let in, and as whom: keys, names, IPv6.

The letters are the rows of the live checks that the wire was learnt by.
"""

import contextlib
import re
import socket
from random import SystemRandom

import pytest

from tests.processes.lab import Lab
from tests.processes.lab.serf import EXCHANGES_S, Agents, fresh_key, wait_until_whole

pytestmark = pytest.mark.processes

MISLED_S = EXCHANGES_S
"""
An agent that swaps with another one between intent and goodbye takes the intent's time
for a join's, drops the intent, and shows a failure until the next swap, half a minute
later. (Nodes don't list who is leaving, so only agents mislead each other.)
"""

REFUSED_FOR_S = 4.0
"""Several gossip ticks and probes: time enough to let somebody in by mistake."""


@pytest.mark.parametrize("size", [16, 24, pytest.param(32, marks=pytest.mark.daily)])
def test_all_key_lengths(lab: Lab, agents: Agents, size: int) -> None:
    """Row d: AES-128, 192 and 256; joined by either side, left gracefully."""
    key = fresh_key(size)
    lab.give_key(key, "anna", "ben")
    one, two = (agents.start(name, f"-encrypt={key}") for name in ("one", "two"))
    anna = lab.start("anna", "--seed", one.address)
    ben = lab.start("ben")
    two.join(ben.address)
    two.join(anna.address)
    wait_until_whole(one, two, anna, ben)
    anna.say("sealed")
    lab.wait_for(lambda: ben.texts() == ["sealed"], "ben hears anna")
    assert anna.member("one")["id"] is None, "an agent has no identity of ours"
    assert len(anna.member("ben")["id"]) == 64
    assert ben.command_line("leave").status == 0
    lab.wait_for_each(
        (one, two),
        lambda agent: agent.sees("ben", "left"),
        "agents see ben leave",
        MISLED_S,
    )
    assert one.troubles() == two.troubles() == []


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [(True, True), (True, False), (False, True)],
    ids=["other-key", "plain-agent", "plain-node"],
)
def test_another_key_or_none_keeps_both_out(
    lab: Lab, agents: Agents, ours: bool, theirs: bool
) -> None:
    """Row l: neither side's join is answered, and nobody is listed."""
    if ours:
        lab.give_key(fresh_key(), "node")
    options = [f"-encrypt={fresh_key()}"] if theirs else []
    agent = agents.start("agent", *options)
    node = lab.start("node", "--seed", agent.address)
    assert agent.ask("join", node.address).status != 0
    lab.wait_for(lambda: "trying again" in node.said(), "the node says what is wrong")
    lab.wait_through(
        lambda: set(agent.members()) == {"agent"} and node.names("alive") == {"node"},
        "both keep to themselves",
        REFUSED_FOR_S,
    )


def test_a_second_node_of_one_name_is_taken_by_nobody(lab: Lab, agents: Agents) -> None:
    """Row k: the first keeps the name, the second goes on under another."""
    agent = agents.start("agent")
    first = lab.start("twin", "--seed", agent.address)
    witness = lab.start("witness", "--seed", agent.address)
    wait_until_whole(agent, first, witness)
    second = lab.start("twin", "--data", str(lab.home / "second"), seeds=[witness])
    told = re.compile(r"this node goes on as (twin-[0-9a-f]{4}),")
    lab.wait_for(lambda: told.search(second.said()), "the second says so")
    other = told.findall(second.said())[0]
    lab.wait_for(lambda: agent.sees(other, "alive"), "the agent has it", EXCHANGES_S)
    lab.wait_for_member([witness], "twin", address=first.address)
    assert agent.detailed()["twin"]["addr"] == first.address
    assert agent.sees("twin", "alive")
    lab.wait_for(lambda: "claims this name" in witness.said(), "the witness says so")


def test_an_agent_of_our_nodes_name_is_taken_by_nobody(
    lab: Lab, agents: Agents
) -> None:
    """Row k: our nodes answer its poll, and it finds itself in the minority."""
    node = lab.start("twin")
    witnesses = [lab.start(name, seeds=[node]) for name in ("anna", "ben")]
    lab.wait_for_all_alive([node, *witnesses])
    second = agents.start("twin")
    second.ask("join", witnesses[0].address)
    lab.wait_for(lambda: not second.running, "the agent gives the name up", 60)
    assert second.said("minority in name conflict resolution")
    lab.wait_for_member(witnesses, "twin", address=node.address)


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_members_by_ipv6_alone_or_beside_ipv4(
    lab: Lab, agents: Agents, host: str
) -> None:
    """Row n. Who listens on [::] speaks both, and tells one address of either kind."""
    port, key = free_port(), fresh_key()
    lab.give_key(key, "first", "six", "more")
    first = lab.start("first", "--listen", "[::]:0", "--advertise", f"{host}:0")
    options = f"-encrypt={key}", f"-advertise={host}:{port}"
    agent = agents.start("agent", *options, address=f"[::]:{port}")
    agent.join(first.address)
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
    chance = SystemRandom()
    while True:
        port = chance.randrange(10_000, 32_000)
        with (
            socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as streams,
            socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as datagrams,
            contextlib.suppress(OSError),  # it is taken
        ):
            for kind in (streams, datagrams):
                kind.bind(("::", port))
            return port
