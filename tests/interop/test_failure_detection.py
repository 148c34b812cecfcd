"""Failure detection in mixed clusters: pauses, crashes, restarts and forced leaves."""

import math
import re
import time
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from functools import partial

import pytest

from testbed.lab import Lab, MemberProcess
from testbed.lab.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)

pytestmark = pytest.mark.processes

PAUSED_SUSPECT_TIMEOUT = 9.5
"""Seconds from a node's suspicion of a paused member until its verdict, by default."""

MIN_SUSPICION_TIMEOUT = 4.0
MAX_SUSPICION_TIMEOUT = 24.0
EXPECTED_CONFIRMATIONS = 2

MAX_VERDICT_DELAY = 5.0
"""Seconds by which a busy CPU may delay a verdict. This is less than the delay that one
missing confirmation would cause."""

OBSERVATION_SECONDS = 10.0
"""How long a member must stay alive. This is over twice the minimum suspicion time."""

AGENT_LOG_PATTERNS = {
    "suspect": "Suspect {name} has failed, no acks",
    "dead": "MemberFailed: {name} ",
}


def suspicion_timeout(observers: Sequence[MemberProcess], name: str) -> float:
    """
    Compute Lifeguard's suspicion timeout for a member that has been declared dead.

    The timeout depends on the number of confirmations, which is read from the earliest
    verdict in the observers' logs.
    """
    verdict_pattern = rf"'{name}' at .* is dead|Marking {name} as failed"
    # Log lines start with a timestamp, so the smallest line is the earliest.
    first_verdict = min(
        line.strip()
        for observer in observers
        for line in observer.log_lines(verdict_pattern)
    )
    match = re.search(r"confirmed by (\d+)|\((\d+) peer confirmations\)", first_verdict)
    confirmations = int(match[1] or match[2]) if match else 0

    fraction = math.log(confirmations + 1) / math.log(EXPECTED_CONFIRMATIONS + 1)
    reduction = fraction * (MAX_SUSPICION_TIMEOUT - MIN_SUSPICION_TIMEOUT)
    return max(MIN_SUSPICION_TIMEOUT, MAX_SUSPICION_TIMEOUT - reduction)


def agent_log_timestamp(line: str) -> str:
    """Return the timestamp of a line in an agent's log, in ISO 8601 format."""
    timestamp = line.strip()[: len("YYYY/MM/DD hh:mm:ss")]
    return timestamp.replace("/", "-")


@pytest.mark.parametrize(
    "paused_names",
    [
        pytest.param(["one", "two"], id="both-agents"),
        pytest.param(["anna", "ben"], id="both-nodes"),
        pytest.param(["two", "ben"], id="agent-and-node"),
    ],
)
@pytest.mark.parametrize(
    "is_timed",
    [False, pytest.param(True, marks=pytest.mark.soak)],
    ids=["untimed", "timed"],
)
def test_paused_members_are_declared_dead_and_rejoin_when_resumed(
    lab: Lab, paused_names: list[str], is_timed: bool
) -> None:
    """
    The cluster has two agents and two nodes, and two of the four are paused. The other
    two confirm each other's suspicions. Agents declare the paused members dead after
    Lifeguard's suspicion timeout. A node does so only after its ``pause_limit``,
    whatever the agents report.
    """
    agent_one = SerfAgent(lab, "one")
    agent_two = SerfAgent(lab, "two")
    anna = lab.start("anna", seeds=[agent_one])
    ben = lab.start("ben", seeds=[agent_one])
    agent_two.join(anna)
    members: list[MemberProcess] = [agent_one, agent_two, anna, ben]
    wait_until_converged(*members)

    paused = [member for member in members if member.name in paused_names]
    observers: list[MemberProcess] = [anna]
    rounding_error = 0
    if anna in paused:
        observers = [agent_one, agent_two]
        rounding_error = 1  # Serf logs timestamps in whole seconds.

    def agent_log_lines(pattern: str = "") -> Counter[str]:
        return Counter(agent_one.log_lines(pattern) + agent_two.log_lines(pattern))

    follower = anna.follow_members()
    old_update_count = len(follower.rows)
    old_log_lines = agent_log_lines()

    def first_reported_at(name: str, status: str) -> datetime | None:
        """Return when an observer first reported the status after the pause began."""
        if anna in paused:
            pattern = AGENT_LOG_PATTERNS[status].format(name=name)
            new_lines = agent_log_lines(pattern) - old_log_lines
            timestamps = [agent_log_timestamp(line) for line in new_lines]
        else:
            timestamps = [
                update["time"]
                for update in follower.rows[old_update_count:]
                if update["name"] == name
                and update["status"] == status
                and "time" in update
            ]
        return min(map(datetime.fromisoformat, timestamps), default=None)

    for member in paused:
        member.freeze()

    for name in paused_names:
        suspected_at = lab.wait_for(partial(first_reported_at, name, "suspect"))
        declared_dead_at = lab.wait_for(partial(first_reported_at, name, "dead"))
        elapsed = (declared_dead_at - suspected_at).total_seconds()
        timeout = PAUSED_SUSPECT_TIMEOUT
        if anna in paused:
            timeout = suspicion_timeout(observers, name)
        lab.record_timing(
            f"from suspicion to death of {name} (timeout {timeout:.1f})", elapsed
        )

        if is_timed:
            assert elapsed > 0.9 * timeout - rounding_error
            assert elapsed < 1.1 * timeout + rounding_error + MAX_VERDICT_DELAY

    for member in paused:
        member.thaw()
    wait_until_converged(*members)


@pytest.mark.parametrize("key", [None, random_key()], ids=["plain", "encrypted"])
def test_node_detects_that_an_agent_crashes_rejoins_and_leaves(
    lab: Lab, key: str | None
) -> None:
    """The timeouts are long because a node uses memberlist's timing for Serf agents."""
    agent, node = start_agent_and_node(lab, key)
    assert agent.warnings() == []

    agent.kill()
    node.wait_for_status("agent", "dead", 60)

    agent.start()
    agent.join(node)
    node.wait_for_status("agent", "alive", 60)
    wait_until_converged(agent, node)

    assert agent.run_cli("leave").returncode == 0
    node.wait_for_status("agent", "left")


def test_agent_that_restarts_quickly_is_not_declared_dead(lab: Lab) -> None:
    """
    The agent restarts at incarnation 1, and refutes the node's outdated record of it.
    """
    node = lab.start("node")
    agent = SerfAgent(lab, "agent", "-tag", "try=1")
    agent.join(node)
    node.wait_for_status("agent", "alive")
    follower = node.follow_members()

    killed_at = time.monotonic()
    agent.kill()
    agent.start()
    agent.join(node)
    downtime = time.monotonic() - killed_at

    node.wait_for_status("agent", "alive")
    lab.assert_holds(
        lambda: (
            agent.status_of("node") == "alive" and node.status_of("agent") != "dead"
        ),
        "the agent and the node both stay alive",
        OBSERVATION_SECONDS,
    )
    node.wait_for_status("agent", "alive")
    # On a busy host, the restart can take so long that a verdict is justified.
    if downtime < MIN_SUSPICION_TIMEOUT:
        assert "agent" not in follower.names("dead")
    assert agent.warnings_about(node) == []


def test_dead_node_can_rejoin_with_a_different_data_directory(
    lab: Lab,
) -> None:
    """
    Ben rejoins with a new data directory, and later with his original one. He keeps his
    name and address, but each directory has its own identity key. The agent knows
    nothing about these keys, but Anna must switch to Ben's current key.
    """
    agent = SerfAgent(lab, "agent")
    anna = lab.start("anna", seeds=[agent])
    ben = lab.start("ben", seeds=[agent])
    wait_until_converged(agent, anna, ben)

    for data_dir in (ben.data_dir, lab.home / "fresh", ben.data_dir):
        ben.kill()
        agent.wait_for_status("ben", "failed", 60)
        anna.wait_for_status("ben", "dead")

        ben.data_dir = data_dir
        ben.restart()
        wait_until_converged(agent, anna, ben)
        lab.wait_for_member([anna], "ben", id=ben.status()["id"])


def test_live_node_refutes_serf_force_leave(lab: Lab) -> None:
    agent_one = SerfAgent(lab, "one")
    agent_two = SerfAgent(lab, "two")
    node = lab.start("node", seeds=[agent_one])
    agent_two.join(node)
    # Serf broadcasts a force-leave only if it knows of another live member.
    wait_until_converged(agent_one, agent_two, node)

    assert agent_one.run_cli("force-leave", "node").returncode == 0

    agent_one.wait_for_status("node", "alive", PUSH_PULL_TIMEOUT)
    # The second agent may receive the leave intent late, and the refutation even later.
    lab.assert_holds(
        lambda: agent_one.status_of("node") == "alive",
        "the node stays alive",
        OBSERVATION_SECONDS,
    )
    wait_until_converged(agent_one, agent_two, node)
    assert agent_one.warnings() == agent_two.warnings() == []
