"""Failure detection when a firewall blocks some of the traffic between live members."""

from collections.abc import Iterator
from typing import Literal

import pytest

from testbed.lab import Lab, MemberProcess
from testbed.lab.serf import SerfAgent, start_agent_and_node, wait_until_converged
from testbed.network.cleanup import new_network_name, remove_namespace
from testbed.network.namespaces import create_namespace, namespaces_unavailable_reason
from testbed.network.packet_filter import nft
from tests.e2e.conftest import assert_clean, new_lab

pytestmark = pytest.mark.processes

TABLE = "inet gossipchat"
CHAIN = f"{TABLE} firewall"

OBSERVATION_SECONDS = 10.0
"""How long a member must stay alive. This is over twice the minimum suspicion time."""


class FirewallLab(Lab):
    """
    A lab that runs all members in one network namespace with an nftables firewall.

    The firewall filters incoming packets. Dropping an outgoing packet would report an
    error to the sender, which real packet loss does not do.
    """

    namespace: str

    def namespace_of(self, name: str) -> str:
        return self.namespace

    def nft(self, script: str) -> None:
        nft(self.namespace, script)

    def add_rule(self, rule: str) -> None:
        self.nft(f"add rule {CHAIN} {rule}")

    def clear_rules(self) -> None:
        self.nft(f"flush chain {CHAIN}")

    def block(self, member: MemberProcess, protocol: str, action: str = "drop") -> None:
        """Block all TCP or UDP packets to and from a member's port."""
        self.add_rule(f"{match_source(member, protocol)} {action}")
        self.add_rule(f"{match_destination(member, protocol)} {action}")

    def block_between(
        self, first: MemberProcess, second: MemberProcess, tcp_action: str = "drop"
    ) -> None:
        """
        Block UDP between two members, and block all TCP connections to either of them.

        On loopback, the firewall cannot tell which member opened a TCP connection, so
        connections from other members are blocked as well.
        """
        for sender, receiver in ((first, second), (second, first)):
            source = match_source(sender, "udp")
            destination = match_destination(receiver, "udp")
            self.add_rule(f"{source} {destination} drop")
        for member in (first, second):
            self.block(member, "tcp", tcp_action)


def match_source(member: MemberProcess, protocol: str) -> str:
    """Return an nftables expression that matches packets from a member's port."""
    host, port = member.socket_address
    return f"ip saddr {host} {protocol} sport {port}"


def match_destination(member: MemberProcess, protocol: str) -> str:
    """Return an nftables expression that matches packets to a member's port."""
    host, port = member.socket_address
    return f"ip daddr {host} {protocol} dport {port}"


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Iterator[FirewallLab]:
    """Override the usual lab with one that has a firewall, initially without rules."""
    if reason := namespaces_unavailable_reason():
        pytest.skip(reason)
    lab = new_lab(FirewallLab, request)
    lab.namespace = new_network_name()
    create_namespace(lab.namespace)
    input_hook = "{ type filter hook input priority 0; }"
    lab.nft(f"add table {TABLE}; add chain {CHAIN} {input_hook}")
    yield lab
    try:
        assert_clean(lab)
    finally:
        remove_namespace(lab.namespace)


@pytest.mark.parametrize("relay_kind", ["agent", "node"])
def test_indirect_pings_keep_members_alive_when_direct_traffic_is_blocked(
    lab: FirewallLab, relay_kind: Literal["agent", "node"]
) -> None:
    """An agent and a node cannot reach each other, so a third member relays pings."""
    agent, node = start_agent_and_node(lab)
    relay: MemberProcess
    if relay_kind == "agent":
        relay = SerfAgent(lab, "relay", f"-join={node.address}")
    else:
        relay = lab.start("relay", seeds=[agent])
    all_alive = dict.fromkeys(wait_until_converged(agent, node, relay), "alive")
    follower = node.follow_members()

    lab.block_between(node, agent)

    lab.assert_holds(
        lambda: agent.members() == all_alive and "agent" not in follower.names("dead"),
        "the agent and the node both stay alive",
        2 * OBSERVATION_SECONDS,
    )
    assert agent.log_lines("Failed ping: node"), "direct pings should have failed"
    # A busy relay may occasionally be late. If relaying did not work at all, every
    # probe would raise a suspicion.
    suspicions = follower.names("suspect").count("agent")
    assert suspicions <= 2, "the relay did not respond in time"


def test_node_survives_blocked_udp_and_recovers_from_a_full_outage(
    lab: FirewallLab,
) -> None:
    """
    While only UDP is blocked, the TCP fallback ping keeps the node alive. Once TCP is
    blocked too, the node is suspected. It refutes the suspicion when the firewall is
    cleared.
    """
    agent_one = SerfAgent(lab, "one")
    agent_two = SerfAgent(lab, "two")
    agents = (agent_one, agent_two)
    node = lab.start("node", seeds=[agent_one])
    # A long window leaves time to clear the firewall between suspicion and verdict.
    long_window = lab.config_option("[membership]\nverification_window = 10\n")
    witness = lab.start("witness", "--seed", agent_two.address, *long_window)
    agent_two.join(node)
    all_names = wait_until_converged(*agents, node, witness)
    all_alive = dict.fromkeys(all_names, "alive")
    follower = witness.follow_members()

    lab.block(node, "udp")
    lab.wait_for(
        lambda: "no UDP packets are reaching this node" in node.output(),
        "the node warns that UDP is blocked",
        90,
    )
    lab.assert_holds(
        lambda: all(agent.members() == all_alive for agent in agents),
        "TCP pings keep all members alive",
        OBSERVATION_SECONDS,
    )
    assert "node" not in follower.names("dead")
    assert "no UDP packets" in str(node.status()["warnings"])

    # The node could otherwise dial the witness, and stay alive by using it as a relay.
    lab.block(witness, "tcp")
    lab.block(node, "tcp")
    lab.wait_for(lambda: "node" in follower.names("suspect"))

    lab.clear_rules()
    lab.wait_for(
        lambda: witness.names("alive") == all_names, "the node refutes the suspicion"
    )
    lab.assert_holds(
        lambda: all(agent.status_of("node") == "alive" for agent in agents),
        "the agents consider the node alive",
        OBSERVATION_SECONDS,
    )
    assert "node" not in follower.names("dead")
    lab.wait_for_each(
        [node, witness],
        lambda member: not member.status()["warnings"],
        "the warnings are cleared",
    )


@pytest.mark.promise("detection")
def test_firewall_that_rejects_connections_is_not_mistaken_for_a_crash(
    lab: FirewallLab,
) -> None:
    """
    Anna and Ben see every sign that the other has crashed: a reset link, refused
    connections and lost pings. Both start a crash check, but neither check is
    confirmed, because the other nodes can still reach them.
    """
    nodes = lab.cluster("anna", "ben", "carl", "dora")
    anna, ben = nodes[:2]
    lab.wait_for_each(nodes, lambda node: node.links() == 3, "all nodes are linked")
    followers = [node.follow_members() for node in nodes]

    # Without this rule, the firewall would also block the resets that it generates.
    lab.add_rule("tcp flags & rst == rst accept")
    lab.block_between(anna, ben, tcp_action="reject with tcp reset")
    anna.say("hello")

    lab.assert_holds(
        lambda: not any(follower.names("dead") for follower in followers),
        "no member is declared dead",
        5,
    )
    lab.wait_for_each(
        (anna, ben), lambda node: node.counter("crash_checks.started") > 0
    )
    for node in nodes:
        assert node.counter("crash_checks.confirmed") == 0, node.name
