"""What takes its time: Serf's half-minute push/pull, staying whole, and a heal."""

import re
from itertools import cycle

import pytest

from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.namespaces import NamespaceLab
from tests.e2e.harness.serf import (
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)

pytestmark = pytest.mark.processes


@pytest.mark.minute
@pytest.mark.parametrize("key", [None, random_key()], ids=["plain", "encrypted"])
def test_a_node_is_a_member_among_serf_agents(lab: Lab, key: str | None) -> None:
    """
    Alive for longer than any timer of Serf's, then left, without a complaint. Row a':
    an agent's first push/pull comes after 30 to 60 s; once in 64 it draws nobody.
    """
    agent, node = start_agent_and_node(lab, key)
    lab.assert_holds(
        lambda: "node" in agent.names("alive") and node.status_of("agent") != "dead",
        "both see each other alive",
        60,
    )
    asks, asked = f"Initiating push/pull .*{node.address}", "Stream connection from="
    lab.wait_for(lambda: agent.log_lines(asks), "the agent asks of itself", 150)
    came = len(agent.log_lines(asked))
    lab.wait_for(lambda: len(agent.log_lines(asked)) > came, "so does the node", 150)
    wait_until_converged(agent, node)
    node.leave()
    agent.wait_for_status("node", "left")
    assert agent.warnings() == []


@pytest.mark.minute
@pytest.mark.parametrize("seconds", [60, pytest.param(600, marks=pytest.mark.soak)])
def test_five_agents_and_five_nodes_stay_whole(lab: Lab, seconds: int) -> None:
    """Encrypted, joined by each other: nobody is buried, no agent complains of us."""
    key = random_key()
    judges = [SerfAgent(lab, f"agent-{n}", f"-encrypt={key}") for n in range(5)]
    nodes = nodes_among(judges, key, *(f"node-{n}" for n in range(5)))
    everyone = wait_until_converged(*judges, *nodes)
    followers = [node.follow_members() for node in nodes]

    def told(status: str) -> int:
        return sum(len(seen.names(status)) for seen in followers)

    def nobody_is_buried() -> bool:
        return not told("dead") and not any(x.log_lines("MemberFailed") for x in judges)

    lab.assert_holds(nobody_is_buried, "all are alive", seconds)
    lab.record_timing("suspicions", told("suspect"))
    # Each node may tell of one that was busy for a second, once a minute.
    assert told("suspect") <= 5 * seconds / 60
    for judge in judges:
        assert judge.members() == dict.fromkeys(everyone, "alive")
        assert judge.warnings_about(*nodes) == []


def nodes_among(judges: list[SerfAgent], key: str, *names: str) -> list[NodeProcess]:
    """Each has joined by an agent, and each agent by another one's node."""
    lab, seeds = judges[0].lab, cycle(judges)
    lab.install_key(key, *names)
    nodes = [lab.launch(name, seeds=[next(seeds)]) for name in names]
    for node in nodes:
        node.wait_until_up()
    for number, judge in enumerate(judges):
        judge.join(nodes[number - 1])
    return nodes


EXPECTED = (
    "Refuting a (suspect|dead) message|other probes failed"
    "|Push/Pull with .* failed: dial .* i/o timeout"
)
"""
What agents write at WARN or ERR of good members: a denial of what was said of them, as
at each heal among agents, too (they take back a death in no other way); that one was
busy for half a second and answered by TCP, as who shares a processor may be; and, ten
seconds after it began, the end of an exchange that the cut has swallowed.
"""


@pytest.mark.daily
def test_agents_and_nodes_that_were_cut_apart_are_one_again(
    wired: NamespaceLab,
) -> None:
    """
    Two of each on either side, until each side has buried the other. After the heal
    nobody is called dead, and no agent complains of us (but denies its own death).
    """
    lab, key = wired, random_key()
    judges = [
        SerfAgent(lab, name, f"-encrypt={key}", address=f"{lab.host_of(name)}:7946")
        for name in ("one", "two")
    ]
    nodes = nodes_among(judges, key, "anna", "ben", "carl", "dora")
    everyone = wait_until_converged(*judges, *nodes)
    left, right = {"one", "anna", "carl"}, {"two", "ben", "dora"}
    lab.partition(left, right)

    def has_buried(one: SerfAgent | NodeProcess) -> bool:
        buried = one.names("failed" if isinstance(one, SerfAgent) else "dead")
        return buried == (right if one.name in left else left)

    lab.wait_for_each(judges, has_buried, "agents have buried the others", 60)
    lab.wait_for_each(nodes, has_buried, "nodes have buried the others", 60)
    seen = [node.follow_members() for node in nodes]
    buried = [one.names("dead") for one in seen]
    logged = [len(judge.log_lines()) for judge in judges]
    lab.heal()
    # Agents look for the dead each half minute; our nodes seek them within a second.
    lab.wait_for_each(nodes, lambda node: node.names("alive") == everyone, "healed", 30)
    wait_until_converged(*judges, *nodes)
    lab.assert_holds(
        lambda: all(set(judge.members().values()) == {"alive"} for judge in judges),
        "it stays so",
        5,
    )
    assert [one.names("dead") for one in seen] == buried
    for judge, before in zip(judges, logged, strict=True):
        since = judge.log_lines()[before:]
        assert not [line for line in since if "MemberFailed" in line]
        for line in {*judge.warnings_about(*nodes)} & {*since}:
            assert re.search(EXPECTED, line)
