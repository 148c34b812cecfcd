"""
What takes its time: Serf's half-minute push/pull, and a cluster that stays whole.
"""

import pytest

from tests.processes.lab import Lab, Node
from tests.processes.lab.serf import (
    Agent,
    Agents,
    fresh_key,
    wait_until_whole,
)

pytestmark = pytest.mark.processes

SIDE = 5
"""So many agents, and so many nodes."""

MOST_SUSPICIONS = SIDE
"""
A minute: of one member that was busy for a second, as each node may tell it. Of
somebody who does not answer well there is another one every few seconds.
"""


@pytest.mark.minute
def test_an_agents_periodic_push_pull_is_answered(lab: Lab, agents: Agents) -> None:
    """
    Row a': it asks each half minute, compressed; we are its one partner.

    Its first turn comes after 30 to 60 s, and once in 64 it draws nobody.
    """
    node = lab.start("node")
    agent = agents.start("agent")
    agent.join(node.address)
    wait_until_whole(agent, node)
    asked = "Initiating push/pull sync with: .*" + node.address
    joined = len(agent.said(asked))
    lab.wait_for(
        lambda: len(agent.said(asked)) > joined, "the agent asks of itself", 150
    )
    came = len(agent.said("Stream connection from="))
    lab.wait_for(
        lambda: len(agent.said("Stream connection from=")) > came,
        "the node asks of itself",
        150,
    )
    wait_until_whole(agent, node)
    assert agent.troubles() == []


@pytest.mark.minute
def test_five_agents_and_five_nodes_stay_whole_for_a_minute(
    lab: Lab, agents: Agents
) -> None:
    """Encrypted, joined by each other: nobody is buried, no agent complains of us."""
    stay_whole(lab, agents, 60)


@pytest.mark.soak
def test_five_agents_and_five_nodes_stay_whole_for_ten_minutes(
    lab: Lab, agents: Agents
) -> None:
    """The same for long enough that all have probed, swapped and reaped many times."""
    stay_whole(lab, agents, 600)


def stay_whole(lab: Lab, agents: Agents, seconds: float) -> None:
    """Ten members of both kinds see each other alive for *seconds*."""
    judges, nodes = mixed_cluster(lab, agents)
    everyone = wait_until_whole(*judges, *nodes)
    followers = [node.follow_members() for node in nodes]

    def told(status: str) -> int:
        rows = [row for seen in followers for row in seen.rows]
        return sum(row["status"] == status for row in rows)

    def nobody_is_buried() -> bool:
        failed = [line for judge in judges for line in judge.said("MemberFailed")]
        return not failed and not told("dead")

    lab.wait_through(nobody_is_buried, "all are alive", seconds)
    lab.note("suspicions", told("suspect"))
    assert told("suspect") <= MOST_SUSPICIONS * seconds / 60
    for judge in judges:
        assert judge.members() == dict.fromkeys(everyone, "alive")
        assert judge.troubles_about(*nodes) == []


def mixed_cluster(lab: Lab, agents: Agents) -> tuple[list[Agent], list[Node]]:
    """Five agents and five nodes with one key; each has joined by the other kind."""
    key = fresh_key()
    judges = [agents.start(f"agent-{n}", f"-encrypt={key}") for n in range(SIDE)]
    nodes = []
    for number, judge in enumerate(judges):
        lab.give_key(key, f"node-{number}")
        nodes.append(lab.begin(f"node-{number}", "--seed", judge.address))
    for number, node in enumerate(nodes):
        node.wait_until_up()
        judges[(number + 1) % SIDE].join(node.address)
    return judges, nodes
