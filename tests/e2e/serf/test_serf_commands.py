"""Tests for Serf's commands in a cluster of gossipchat nodes and a Serf agent."""

import base64
import json
import re
from functools import partial
from pathlib import Path

import pytest

from testbed.lab import Lab, NodeProcess
from testbed.lab.serf import SerfAgent, random_key, wait_until_converged

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("serf commands")]


MixedCluster = tuple[Lab, SerfAgent, NodeProcess, NodeProcess]


def start_mixed(lab: Lab, *options: str) -> MixedCluster:
    """Start two nodes and an agent with the given options, and wait for convergence."""
    anna, ben = lab.cluster("anna", "ben")
    agent = SerfAgent(lab, "serf", f"-join={anna.address}", *options)
    wait_until_converged(anna, ben, agent)
    return lab, agent, anna, ben


@pytest.fixture(scope="module")
def mixed(shared: Lab) -> MixedCluster:
    """Provide one cluster for all tests that do not disrupt it."""
    return start_mixed(shared)


def tags_of(agent: SerfAgent, name: str) -> dict[str, str]:
    """Return a member's tags as reported by `serf members -detailed`."""
    return dict(agent.member_details()[name]["tags"] or {})


def read_keyring(path: Path) -> list[str]:
    """Return the keys in a keyring file, or none if an agent is still writing it."""
    text = path.read_text(encoding="ascii")
    return list(json.loads(text)) if "]" in text else []


def test_user_events_are_delivered_between_nodes_and_agents(
    mixed: MixedCluster,
) -> None:
    lab, agent, anna, ben = mixed
    monitor = lab.home / "monitor.log"
    with monitor.open("wb") as output:
        rpc = f"-rpc-addr={agent.rpc}"
        lab.spawn("serf", "monitor", "-log-level=debug", rpc, output=output)
    follower = ben.follow("events")
    lab.wait_for(lambda: monitor.stat().st_size > 0, "the monitor has started")

    def send_and_check_events() -> bool:
        # The follower gives no sign that it is ready, so resend until it sees both.
        assert agent.run_cli("event", "from-serf", "hello").returncode == 0
        (sent,) = anna.run_json("event", "from-anna", "grüße")
        assert base64.b64decode(sent["payload"]).decode() == "grüße"
        names = {row["name"] for row in follower.rows}
        text = monitor.read_text(encoding="utf-8")
        return names == {"from-serf", "from-anna"} and "from-anna" in text

    lab.wait_for(send_and_check_events, "events arrive in both directions")
    rows = {row["name"]: row for row in follower.rows}
    assert base64.b64decode(rows["from-serf"]["payload"]) == b"hello"
    assert rows["from-anna"]["ltime"] > 0
    lab.wait_for(lambda: {row["name"] for row in anna.run_json("events")} == set(rows))
    assert agent.warnings() == []


def test_rejected_command_explains_what_is_wrong(lab: Lab) -> None:
    """The error names the limit that was exceeded or says how to fix the problem."""
    anna = lab.start("anna")
    for arguments, pattern in {
        ("event", "long", "x" * 1500): r"\d{3,4}.*most|most.*\d{3,4}",
        ("tags", "set", f"long={'x' * 600}"): "512",
        ("keys", "list"): "keygen --write",
    }.items():
        result = anna.run_cli(*arguments)
        assert (result.returncode, result.stdout) == (1, "")
        assert re.search(pattern, result.last_line), result


def query_acks(asker: NodeProcess | SerfAgent, *filters: str) -> set[str]:
    """Send a query with the given filters and return the members that acked it."""
    if isinstance(asker, SerfAgent):
        options = ("-timeout=1s", "-format=json", *filters)
        result = asker.run_cli("query", *options, "uptime", "x")
        assert result.returncode == 0, result
        return set(json.loads(result.stdout)["Acks"] or ())
    rows = asker.run_json("query", "uptime", "x", "--timeout", "1", *filters)
    return {row["from"] for row in rows if row["ack"]}


def test_query_filters_select_the_same_members_from_nodes_and_agents(
    mixed: MixedCluster,
) -> None:
    """Queries are filtered by name and by tag, with and without relayed responses."""
    lab, agent, anna, ben = mixed
    anna.run_json("tags", "set", "role=web")
    lab.wait_for(lambda: tags_of(agent, "anna").get("role") == "web")

    def expect_acks(
        asker: NodeProcess | SerfAgent, filters: str, *expected: str
    ) -> None:
        lab.wait_for(lambda: query_acks(asker, *filters.split()) == set(expected))

    expect_acks(anna, "", "anna", "ben", "serf")
    expect_acks(agent, "", "anna", "ben", "serf")
    expect_acks(agent, "-relay-factor=2 -node=ben -node=serf", "ben", "serf")
    expect_acks(agent, "-relay-factor=2 -tag=role=^w.b$", "anna")
    expect_acks(agent, "-relay-factor=2 -tag=role=^db$")
    expect_acks(ben, "--node serf --node anna", "serf", "anna")
    expect_acks(ben, r"--tag role=^\pL+$", "anna")
    assert agent.warnings() == []


def test_key_rotation_from_a_node_or_an_agent_does_not_interrupt_chat(lab: Lab) -> None:
    first = random_key()
    lab.install_key(first, "anna", "ben", "serf")
    _, agent, anna, ben = start_mixed(lab, "-keyring-file=serf/keyring.json")
    files = [lab.home / name / "keyring.json" for name in ("anna", "ben", "serf")]
    second, third = (lab.run("gossipchat", "keygen").stdout.strip() for _ in range(2))
    sent_ids = [anna.say("before")]

    def run_on_node(step: str, key: str) -> bool:
        rows = anna.run_in_process("keys", step, key, "--json").rows
        return [(row["members"], row["errors"]) for row in rows] == [(3, {})]

    def run_on_agent(step: str, key: str) -> bool:
        return agent.run_cli("keys", f"-{step}", key).returncode == 0

    def is_only_key(key: str) -> bool:
        rows = ben.run_in_process("keys", "list", "--json").rows
        return [(row["keys"], row["primary"]) for row in rows] == [({key: 3}, key)]

    # Each step is idempotent, and is retried in case a busy member responds too late.
    for run_step, old, new in (
        (run_on_node, first, second),
        (run_on_agent, second, third),
    ):
        for step, key in (("install", new), ("use", new), ("remove", old)):
            lab.wait_for(partial(run_step, step, key), f"{step} {run_step.__name__}")
            sent_ids.append(anna.say(step))
        lab.wait_for(partial(is_only_key, new))
    lab.wait_for(lambda: [read_keyring(path) for path in files] == [[third]] * 3)
    assert all(path.stat().st_mode & 0o777 == 0o600 for path in files[:2])
    lab.wait_for(lambda: ben.ids() == sent_ids, "ben has every message")
    assert not anna.names("dead")
    assert agent.warnings() == []

    # A restarted node loads the new key.
    assert ben.stop() == 0
    ben.restart()
    agent.wait_for_status("ben", "alive")


def test_tag_changes_are_visible_to_an_agent_and_reset_on_restart(lab: Lab) -> None:
    agent = SerfAgent(lab, "serf", "-tag=role=agent", "-tag=zone=ö1")
    anna = lab.start("anna", "--seed", agent.address, "--tag", "role=web")
    wait_until_converged(agent, anna)
    assert tags_of(agent, "anna")["role"] == "web"
    assert anna.member("serf")["tags"] == {"role": "agent", "zone": "ö1"}
    assert agent.member_details()["anna"]["addr"] == anna.address
    for member in agent.member_details().values():
        assert member["protocol"] == {"min": 2, "max": 5, "version": 5}

    (updated,) = anna.run_json("tags", "set", "role=db", "rack=b3")
    assert (updated["tags"]["role"], updated["tags"]["rack"]) == ("db", "b3")
    lab.wait_for(lambda: tags_of(agent, "anna")["role"] == "db", "serf sees the change")
    assert tags_of(agent, "anna")["rack"] == "b3"
    anna.run_json("tags", "remove", "rack")
    lab.wait_for(lambda: "rack" not in tags_of(agent, "anna"), "serf sees the removal")

    assert anna.stop() == 0
    anna.restart()
    lab.wait_for(
        lambda: tags_of(agent, "anna")["role"] == "web", "the startup tags are restored"
    )
    assert agent.warnings() == []


def test_reachability_and_rtt_work_from_nodes_and_agents(mixed: MixedCluster) -> None:
    """Network coordinates are learned from probes, so RTT estimates take a moment."""
    lab, agent, anna, ben = mixed
    all_reachable = {
        "acked": ["anna", "ben", "serf"],
        "unresponsive": [],
        "indirect": [],
    }
    lab.wait_for(
        lambda: anna.run_in_process("reachability", "--json").rows == [all_reachable]
    )
    success_message = "Successfully contacted all live nodes"
    lab.wait_for(
        lambda: success_message in agent.run_cli("reachability").stdout,
        "serf reaches every member",
    )

    def knows_rtt_to_agent(node: NodeProcess) -> bool:
        result = node.run_in_process("rtt", "serf", "--json")
        return result.returncode == 0 and 0 < result.rows[0]["ms"] < 1000

    lab.wait_for_each([anna, ben], knows_rtt_to_agent, "rtt to the agent is known")
    lab.wait_for(
        lambda: agent.run_cli("rtt", "anna").returncode == 0, "serf knows rtt to anna"
    )
    (row,) = lab.wait_for(
        lambda: anna.run_in_process("rtt", "ben", "serf", "--json").rows
    )
    assert (row["from"], row["to"]) == ("ben", "serf")
    assert agent.warnings() == []
