"""Slow tests of mixed clusters: periodic push/pull, stability and partition healing."""

import re
from itertools import cycle

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)

pytestmark = pytest.mark.processes

HARMLESS_WARNINGS = re.compile(
    # An agent can only come back from the dead by refuting. This also happens when a
    # cluster that consists only of agents heals.
    "Refuting a (suspect|dead) message"
    # A member on a busy CPU missed a UDP ping but responded over TCP.
    "|other probes failed"
    # A push/pull that started during the partition times out ten seconds later.
    "|Push/Pull with .* failed: dial .* i/o timeout"
)
"""Warnings that an agent may log about healthy members after a partition."""


def start_nodes(agents: list[SerfAgent], key: str, *names: str) -> list[NodeProcess]:
    """
    Start nodes and connect them and the agents into one cluster.

    The nodes use the agents as seeds in turn. Each agent then joins a node that used a
    different agent as its seed.
    """
    lab = agents[0].lab
    lab.install_key(key, *names)
    seeds = cycle(agents)
    nodes = [lab.launch(name, seeds=[next(seeds)]) for name in names]
    for node in nodes:
        node.wait_until_up()
    for index, agent in enumerate(agents):
        agent.join(nodes[index - 1])
    return nodes


@pytest.mark.minute
@pytest.mark.parametrize(
    "key",
    [pytest.param(None, marks=pytest.mark.soak), random_key()],
    ids=["plain", "encrypted"],
)
def test_long_running_node_causes_no_warnings_in_the_agents_log(
    lab: Lab, key: str | None
) -> None:
    """
    The node stays in the cluster for longer than Serf's failure detection timeouts,
    exchanges state with the agent, and then leaves.

    An agent starts its first push/pull after 30 to 60 seconds. One time in 64 it fails
    to pick a peer, so the timeouts allow for further rounds.
    """
    agent, node = start_agent_and_node(lab, key)
    lab.assert_holds(
        lambda: "node" in agent.names("alive") and node.status_of("agent") != "dead",
        "the agent and the node both stay alive",
        60,
    )

    lab.wait_for(
        lambda: agent.log_lines(f"Initiating push/pull .*{node.address}"),
        "the agent starts a push/pull",
        150,
    )

    def incoming_connections() -> int:
        return len(agent.log_lines("Stream connection from="))

    connections_before = incoming_connections()
    lab.wait_for(
        lambda: incoming_connections() > connections_before,
        "the node starts a push/pull",
        150,
    )
    wait_until_converged(agent, node)

    node.leave()
    agent.wait_for_status("node", "left")
    assert agent.warnings() == []


@pytest.mark.minute
@pytest.mark.parametrize(
    ("seconds", "max_suspicions"),
    [(60, 15), pytest.param(600, 10, marks=pytest.mark.soak)],
    ids=["short", "long"],
)
def test_encrypted_cluster_of_five_agents_and_five_nodes_stays_healthy(
    lab: Lab, seconds: int, max_suspicions: int
) -> None:
    key = random_key()
    agents = [SerfAgent(lab, f"agent-{index}", f"-encrypt={key}") for index in range(5)]
    nodes = start_nodes(agents, key, *(f"node-{index}" for index in range(5)))
    all_names = wait_until_converged(*agents, *nodes)
    followers = [node.follow_members() for node in nodes]

    def count_reports(status: str) -> int:
        return sum(len(follower.names(status)) for follower in followers)

    def no_member_has_died() -> bool:
        if count_reports("dead"):
            return False
        return not any(agent.log_lines("MemberFailed") for agent in agents)

    lab.assert_holds(no_member_has_died, "no member is declared dead", seconds)

    lab.record_timing("suspicions", count_reports("suspect"))
    # Every node reports each suspicion. A busy CPU can cause several at once, so the
    # short run only rules out that probes fail as a matter of course.
    assert count_reports("suspect") <= len(nodes) * max_suspicions
    for agent in agents:
        assert agent.members() == dict.fromkeys(all_names, "alive")
        assert agent.warnings_about(*nodes) == []


def test_mixed_cluster_heals_after_a_partition_without_further_deaths(
    wired: NamespaceLab,
) -> None:
    """
    Each side has one agent and two nodes. The partition lasts until each side has
    declared the other dead.
    """
    lab = wired
    key = random_key()
    agents = [
        SerfAgent(lab, name, f"-encrypt={key}", address=f"{lab.host_of(name)}:7946")
        for name in ("one", "two")
    ]
    nodes = start_nodes(agents, key, "anna", "ben", "carl", "dora")
    all_names = wait_until_converged(*agents, *nodes)
    left = {"one", "anna", "carl"}
    right = {"two", "ben", "dora"}

    def sees_other_side_dead(member: SerfAgent | NodeProcess) -> bool:
        dead_status = "failed" if isinstance(member, SerfAgent) else "dead"
        other_side = right if member.name in left else left
        return member.names(dead_status) == other_side

    lab.partition(left, right)
    lab.wait_for_each(agents, sees_other_side_dead, "agents detect the partition", 60)
    lab.wait_for_each(nodes, sees_other_side_dead, "nodes detect the partition", 60)
    followers = [node.follow_members() for node in nodes]
    deaths_before = [follower.names("dead") for follower in followers]
    log_lengths = [len(agent.log_lines()) for agent in agents]

    lab.heal()
    # Agents try to reconnect to failed members every 30 s, nodes about once per second.
    lab.wait_for_each(
        nodes,
        lambda node: node.names("alive") == all_names,
        "the partition heals",
        PUSH_PULL_TIMEOUT,
    )
    wait_until_converged(*agents, *nodes)
    lab.assert_holds(
        lambda: all(set(agent.members().values()) == {"alive"} for agent in agents),
        "all members stay alive",
        5,
    )

    assert [follower.names("dead") for follower in followers] == deaths_before
    for agent, log_length in zip(agents, log_lengths, strict=True):
        new_lines = agent.log_lines()[log_length:]
        assert not [line for line in new_lines if "MemberFailed" in line]
        new_warnings = set(agent.warnings_about(*nodes)) & set(new_lines)
        for warning in new_warnings:
            assert HARMLESS_WARNINGS.search(warning)
