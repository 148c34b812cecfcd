"""Joining a mixed cluster: encryption keys, protocol versions, names and IPv6."""

import re
import socket
from random import SystemRandom

import pytest

from gossipchat.cluster.wire.memberlist import PushPull
from testbed.lab import Lab, NodeProcess
from testbed.lab.fake_member import FakeMember
from testbed.lab.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)

pytestmark = pytest.mark.processes


def assert_no_new_members(agent: SerfAgent, node: NodeProcess, *known: str) -> None:
    """
    Assert that the agent and the node each list only themselves and the known members.

    The check lasts for several rounds of gossip and probes.
    """

    def has_no_new_members() -> bool:
        return all(
            set(member.members()) == {member.name, *known} for member in (agent, node)
        )

    node.lab.assert_holds(has_no_new_members, "no new member is admitted", 4)


def find_free_port() -> int:
    """
    Find a port that is free for both UDP and TCP on all addresses.

    The port is below the kernel's ephemeral range, so another process is unlikely to
    take it before the caller does.
    """
    while True:
        port = SystemRandom().randrange(10_000, 32_000)
        with (
            socket.socket(socket.AF_INET6, socket.SOCK_STREAM) as tcp_socket,
            socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as udp_socket,
        ):
            try:
                tcp_socket.bind(("::", port))
                udp_socket.bind(("::", port))
            except OSError:
                continue
            return port


@pytest.mark.parametrize(
    "key_size", [16, 24, pytest.param(32, marks=pytest.mark.daily)]
)
def test_nodes_join_and_leave_a_serf_cluster_with_every_aes_key_size(
    lab: Lab, key_size: int
) -> None:
    """Joins go in both directions: a node joins an agent, and an agent joins nodes."""
    key = random_key(key_size)
    lab.install_key(key, "anna", "ben")
    agent_one = SerfAgent(lab, "one", f"-encrypt={key}")
    agent_two = SerfAgent(lab, "two", f"-encrypt={key}")
    anna = lab.start("anna", seeds=[agent_one])
    ben = lab.start("ben")
    agent_two.join(ben)
    agent_two.join(anna)
    wait_until_converged(agent_one, agent_two, anna, ben)

    anna.say("secret")
    lab.wait_for(lambda: ben.texts() == ["secret"], "ben receives anna's message")
    assert anna.member("one")["id"] is None, "a Serf agent has no identity key"
    assert len(anna.member("ben")["id"]) == 64

    ben.leave()
    # If two agents do a push/pull between Ben's leave intent and his final message, one
    # of them drops the intent and shows Ben as failed until the next push/pull. Nodes
    # do not cause this, because their push/pulls omit members that are leaving.
    for agent in (agent_one, agent_two):
        agent.wait_for_status("ben", "left", PUSH_PULL_TIMEOUT)
    assert agent_one.warnings() == agent_two.warnings() == []


@pytest.mark.parametrize(
    ("node_has_key", "agent_has_key"),
    [
        pytest.param(True, True, id="different-keys"),
        pytest.param(True, False, id="only-node-has-key"),
        pytest.param(False, True, id="only-agent-has-key"),
    ],
)
def test_join_fails_in_both_directions_if_keys_do_not_match(
    lab: Lab, node_has_key: bool, agent_has_key: bool
) -> None:
    if node_has_key:
        lab.install_key(random_key(), "node")
    agent_options = [f"-encrypt={random_key()}"] if agent_has_key else []
    agent = SerfAgent(lab, "agent", *agent_options)
    node = lab.start("node", seeds=[agent])

    assert agent.run_cli("join", node.address).returncode != 0
    lab.wait_for(lambda: "retrying" in node.output(), "the node logs the failed join")
    assert_no_new_members(agent, node)


def test_member_with_delegate_version_0_is_not_admitted(
    lab: Lab,
) -> None:
    """
    The member's join request still gets a response. The delegate version is
    memberlist's name for the Serf protocol version.
    """
    agent, node = start_agent_and_node(lab)

    with FakeMember() as fake:
        outdated_member = fake.node_state("old", vsn=(1, 5, 2, 0, 0, 0))
        for member in (agent, node):
            response = fake.push_pull(member.address, outdated_member)
            assert isinstance(response, PushPull)
            assert {record.name for record in response.nodes} == {"agent", "node"}
        assert_no_new_members(agent, node, "agent", "node")

    assert agent.warnings_about(node) == []


def test_agent_with_oldest_supported_serf_protocol_can_join_a_node(lab: Lab) -> None:
    """The oldest version is 2, because an agent refuses to start with version 1."""
    node = lab.start("node")
    result = lab.run("serf", "agent", "-protocol=1", "-bind=127.0.0.1:0")
    assert result.returncode != 0

    old_agent = SerfAgent(lab, "old", "-protocol=2")
    new_agent = SerfAgent(lab, "new")
    old_agent.join(node)
    new_agent.join(node)

    wait_until_converged(node, old_agent, new_agent)
    assert new_agent.member_details()["old"]["protocol"]["version"] == 2
    assert old_agent.warnings() == new_agent.warnings() == []


def test_node_that_joins_with_a_name_in_use_renames_itself(lab: Lab) -> None:
    """Both the agent and the other node continue to map the name to its first owner."""
    agent = SerfAgent(lab, "agent")
    original = lab.start("twin", seeds=[agent])
    witness = lab.start("witness", seeds=[agent])
    wait_until_converged(agent, original, witness)

    duplicate = lab.start("twin", "--data", str(lab.home / "second"), seeds=[witness])

    rename_pattern = re.compile(r"this node continues as (twin-[0-9a-f]{4}),")
    rename_match = lab.wait_for(
        lambda: rename_pattern.search(duplicate.output()),
        "the second node logs its new name",
    )
    new_name = rename_match[1]
    agent.wait_for_status(new_name, "alive", PUSH_PULL_TIMEOUT)

    lab.wait_for_member([witness], "twin", address=original.address)
    assert agent.member_details()["twin"]["addr"] == original.address
    assert agent.status_of("twin") == "alive"
    lab.wait_for(
        lambda: "claims this name" in witness.output(), "the witness logs the conflict"
    )


def test_agent_that_joins_with_the_name_of_a_node_shuts_down(lab: Lab) -> None:
    """The nodes respond to the agent's name conflict query, and it loses the vote."""
    node, *witnesses = lab.cluster("twin", "anna", "ben")
    agent = SerfAgent(lab, "twin")

    agent.run_cli("join", witnesses[0].address)

    lab.wait_for(lambda: agent.process.poll() is not None, "the agent exits", 60)
    assert agent.log_lines("minority in name conflict resolution")
    lab.wait_for_member(witnesses, "twin", address=node.address)


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"], ids=["mixed", "ipv6-only"])
def test_cluster_works_with_ipv6_and_mixed_addresses(lab: Lab, host: str) -> None:
    """
    Every member listens on [::], which accepts both IPv4 and IPv6. The agent and Anna
    advertise the given host, while Ben and Carl always advertise an IPv6 address.
    """
    key = random_key()
    lab.install_key(key, "anna", "ben", "carl")
    agent_port = find_free_port()
    agent_address = f"{host}:{agent_port}"

    anna = lab.start("anna", "--listen", "[::]:0", "--advertise", f"{host}:0")
    agent_options = (f"-encrypt={key}", f"-advertise={agent_address}")
    agent = SerfAgent(lab, "agent", *agent_options, address=f"[::]:{agent_port}")
    agent.join(anna)
    ipv6_options = ("--listen", "[::]:0", "--advertise", "[::1]:0")
    ben = lab.start("ben", *ipv6_options, "--seed", agent_address)
    carl = lab.start("carl", *ipv6_options, seeds=[ben])
    nodes = [anna, ben, carl]
    all_names = wait_until_converged(agent, *nodes)

    anna.say("hello")
    lab.wait_for_texts(nodes, "hello")

    lab.assert_holds(
        lambda: agent.names("alive") == all_names, "all members stay alive", 10
    )
    for node in nodes:
        assert carl.member(node.name)["address"] == node.address
    lab.wait_for_each(
        nodes, lambda node: not node.status()["warnings"], "no node has warnings"
    )
    assert agent.warnings() == []
