"""One cluster with Debian's serf: neither side can tell the other from its own."""

import pytest

from tests.processes.lab import Lab
from tests.processes.lab.serf import Agents, fresh_key, wait_until_whole

pytestmark = pytest.mark.processes

ALIVE_S = 60.0
"""Longer than any timer of serf's that could still have an opinion."""


@pytest.fixture(params=[False, True], ids=["plain", "encrypted"])
def key(request: pytest.FixtureRequest) -> str | None:
    return fresh_key() if request.param else None


@pytest.mark.minute
def test_a_node_is_a_member_among_serf_agents(
    lab: Lab, agents: Agents, key: str | None
) -> None:
    """Alive for a minute, left after `gossipchat leave`, no complaint in the log."""
    agent, node = agents.pair(key)
    lab.wait_through(
        lambda: agent.sees("node", "alive") and node.status_of("agent") != "dead",
        "both see each other alive",
        ALIVE_S,
    )
    assert node.command_line("leave").status == 0
    lab.wait_for(lambda: agent.sees("node", "left"), "the agent sees the node leave")
    assert node.ended() == 0
    assert agent.troubles() == []


def test_an_agent_is_seen_dead_alive_again_and_left(
    lab: Lab, agents: Agents, key: str | None
) -> None:
    """Serf's own members keep memberlist's timing."""
    agent, node = agents.pair(key)
    assert agent.troubles() == []
    agent.kill()
    lab.wait_for(lambda: node.status_of("agent") == "dead", "it sees it dead", 60)
    agent.restart()
    agent.join(node.address)
    lab.wait_for(lambda: node.status_of("agent") == "alive", "it sees it again", 60)
    wait_until_whole(agent, node)
    assert agent.ask("leave").status == 0
    lab.wait_for(lambda: node.status_of("agent") == "left", "the agent has left")
