"""Tests that follow docs/how-to/migrate-from-serf.md with real Serf agents."""

import json
import re
from base64 import b64decode

import pytest

from testbed.lab import NO_FRONTENDS, Lab, NodeProcess, loopback_host
from testbed.lab.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    wait_until_converged,
)

pytestmark = pytest.mark.processes

HANDLERS = (
    '--event-handler=query:who=read -r it; echo "$it $SERF_SELF_NAME $SERF_TAG_ROLE"',
    '--event-handler=user:deploy=cat >> "$SERF_SELF_NAME.deployed"',
)
ROLES = {"m1": "web", "m2": "web", "m3": "db", "m4": "db", "m5": "cache"}


class Fleet:
    """Five hosts that share a cluster key and each run a Serf agent or a node."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.running: dict[str, SerfAgent | NodeProcess] = {}
        self.addresses = {name: f"{loopback_host()}:7946" for name in ROLES}
        self.deployed: list[str] = []
        keyring = json.dumps([random_key()])
        for name in ROLES:
            (lab.home / f"{name}.keys").write_text(keyring)

    def start_agent(self, name: str) -> None:
        options = f"-keyring-file={name}.keys", f"-tag=role={ROLES[name]}", *HANDLERS
        seeds = [f"-join={member.address}" for member in self.running.values()]
        address = self.addresses[name]
        self.running[name] = SerfAgent(
            self.lab, name, *options, *seeds, address=address
        )

    def start_node(self, name: str, *extra_options: str) -> None:
        options = f"--keyring={name}.keys", f"--tag=role={ROLES[name]}", *HANDLERS
        seed = f"--seed={next(iter(self.running.values())).address}"
        self.running[name] = node = NodeProcess(
            self.lab, name, (*NO_FRONTENDS, *extra_options, *options, seed)
        )
        node.listen = self.addresses[name]
        node.start()

    def leave(self, name: str) -> None:
        member = self.running.pop(name)
        member.run_cli("leave")
        assert member.wait_for_exit() == 0 or isinstance(member, SerfAgent)
        self.assert_all_answer_query()

    def assert_all_answer_query(self) -> None:
        """
        Check that every member answers a query from an agent and from a node.

        Serf queries are best-effort, so each query is retried with longer timeouts.
        """
        wait_until_converged(*self.running.values())
        expected = {name: f"hello {name} {ROLES[name]}" for name in self.running}
        asker_by_type = {type(member): member for member in self.running.values()}
        for asker in asker_by_type.values():
            assert expected in (
                query_responses(asker, seconds) for seconds in (1, 3, 10)
            )

    def deploy(self, version: str) -> None:
        """Send a deploy event and check that each handler has run once per event."""
        self.assert_all_answer_query()
        next(iter(self.running.values())).run_cli("event", "deploy", version)
        self.deployed.append(version)
        self.lab.wait_for_each(
            ROLES,
            lambda name: read_lines(self.lab, f"{name}.deployed") == self.deployed,
            "every handler has run",
            PUSH_PULL_TIMEOUT,
        )


def query_responses(asker: SerfAgent | NodeProcess, seconds: int) -> dict[str, str]:
    if isinstance(asker, SerfAgent):
        result = asker.run_cli(
            "query", f"-timeout={seconds}s", "-format=json", "who", "hello"
        )
        payloads = json.loads(result.stdout)["Responses"]
    else:
        replies = asker.run_json("query", "who", "hello", f"--timeout={seconds}")
        responses = [row for row in replies if not row["ack"]]
        payloads = {
            row["from"]: b64decode(row["payload"]).decode() for row in responses
        }
    return {name: text.strip() for name, text in payloads.items() if name}


def read_lines(lab: Lab, name: str) -> list[str]:
    path = lab.home / name
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.minute
def test_serf_fleet_can_be_migrated_host_by_host_and_rolled_back(
    lab: Lab,
) -> None:
    """Five agents are replaced with nodes in turn, and one host is then reverted."""
    fleet = Fleet(lab)
    for name in ROLES:
        fleet.start_agent(name)
    fleet.deploy("first")

    for name, role in ROLES.items():
        fleet.leave(name)
        options = [] if role == "db" else ["--no-chat"]
        fleet.start_node(name, *options)
        fleet.deploy(f"after {name}")

    fleet.leave("m3")
    fleet.start_agent("m3")
    fleet.deploy("last")


RECORDING_HANDLER = """
record=$( (env | grep ^SERF_ | grep -v -e _SELF_NAME -e _TAG_GC | sort; cat -A) )
echo $record >> "$SERF_SELF_NAME.events"
"""


def test_event_handler_gets_the_same_input_from_a_node_as_from_an_agent(
    lab: Lab,
) -> None:
    (lab.home / "record").write_text(RECORDING_HANDLER)
    options = ("--tag=role=web", "--tag=a-b.ü=x y", "--event-handler=sh record")
    agent = SerfAgent(lab, "agent", *options)
    node = lab.start("node", *options, seeds=[agent])

    def recorded_events(name: str, pattern: str) -> list[str]:
        return [
            line
            for line in read_lines(lab, f"{name}.events")
            if re.search(pattern, line)
        ]

    def wait_for_event(pattern: str) -> set[str]:
        """
        Wait for the agent's and the node's handlers to record a matching event.

        Return their two records as a set, which has one item if they are identical.
        """
        names = ("agent", "node")
        lab.wait_for_each(
            names, lambda name: bool(recorded_events(name, pattern)), pattern, 90
        )
        return {recorded_events(name, pattern)[0] for name in names}

    wait_for_event(r"member-join.* node\^I")
    wait_for_event(r"member-join.* agent\^I")

    node.run_json("event", "deploy", "two\nlines")
    assert len(wait_for_event("EVENT=deploy")) == 1
    agent.run_cli("event", "empty")
    assert len(wait_for_event("EVENT=empty")) == 1
    agent.run_cli("query", "-timeout=1s", "load", "now\n")
    assert len(wait_for_event("NAME=load")) == 1

    seeds = (f"-join={agent.address}", f"-join={node.address}")
    third = SerfAgent(lab, "third", "-tag=role=a\tb", *seeds)
    assert len(wait_for_event("member-join.*third")) == 1
    third.run_cli("tags", "-set", "role=db")
    assert len(wait_for_event("member-update.*third")) == 1
    third.kill()
    assert len(wait_for_event("member-failed.*third")) == 1
    agent.run_cli("force-leave", "third")
    assert len(wait_for_event("member-leave.*third")) == 1
    node.run_json("cluster", "forget", "third")
    assert len(wait_for_event("member-reap.*third")) == 1


def test_agent_learns_the_new_run_of_a_node_that_restarts_at_once(lab: Lab) -> None:
    agent = SerfAgent(lab, "agent")
    node = lab.start("node", "--no-chat", seeds=[agent])
    lab.wait_for(lambda: agent.status_of("node") == "alive")
    old_tags = agent.member_details()["node"]["tags"]

    node.kill()
    node.restart()

    new_tags = node.member("node")["tags"]
    assert new_tags["gc-run"] != old_tags["gc-run"]
    lab.wait_for(lambda: agent.member_details()["node"]["tags"] == new_tags)
    lab.wait_for(lambda: agent.status_of("node") == "alive")
