"""
Debian's serf agents beside our nodes: other people's program as the judge.
"""

import json
import os
import re
import shutil
from base64 import b64encode

import pytest

from tests.e2e.harness import (
    CommandResult,
    Lab,
    MemberProcess,
    NodeProcess,
    Row,
    loopback_host,
)

WARNING_PATTERN = re.compile(r"\[(WARN|ERR)\] ")

UNRELATED_WARNINGS = re.compile(r"agent\.ipc: |serf: reply for non-running query ")
"""
Complaints of an agent that say nothing of others. Of its console: as a query ends it
goes on writing to `serf query`, which has left, and then reads that the connection was
reset (seen with a lone agent among nobody of ours). That an answer came after its
query's end, as one by a detour may.
"""

TIMEOUT_WARNINGS = re.compile(
    r"memberlist: Refuting a suspect message"
    r"|memberlist: Was able to connect to .* but other probes failed"
    r"|memberlist: Failed fallback ping: .*timeout"
)
"""
Complaints of somebody who did not answer within a second: who shares a processor with
others may be so late at times. Who never answers is named at each probe.
"""

MAX_TIMEOUT_WARNINGS = 5

PUSH_PULL_TIMEOUT = 120.0
"""Gossip may pass a member over. It then learns by an exchange with anyone, of which
an agent begins its first after 30 to 60 s, and then one every 30 s."""


class SerfAgent(MemberProcess):
    """One ``serf agent`` that is up; the test is skipped where there is no serf."""

    def __init__(self, lab: Lab, name: str, *options: str, address: str = "") -> None:
        if shutil.which("serf") is None:
            pytest.skip("serf isn't installed: apt-get install serf")
        super().__init__(lab, name, f"serf-{name}.log")
        host = loopback_host()
        self.address, self.rpc = address or f"{host}:7946", f"{host}:7373"
        self._options = options
        self.start()

    def command(self) -> tuple[str, ...]:
        own = f"-node={self.name}", f"-bind={self.address}", f"-rpc-addr={self.rpc}"
        return ("serf", "agent", *own, "-log-level=debug", *self._options)

    def is_up(self) -> bool:
        return self.status_of(self.name) == "alive"

    def run_cli(self, *words: str) -> CommandResult:
        """``serf WORDS`` about this agent."""
        there = self.lab.command_prefix(self.name)
        command = ("serf", words[0], f"-rpc-addr={self.rpc}", *words[1:])
        return self.lab.run(*there, *command)

    def member_details(self) -> dict[str, Row]:
        """What it says of each member; empty while the agent doesn't answer."""
        ran = self.run_cli("members", "-detailed", "-format=json")
        if ran.returncode != 0:
            return {}
        return {row["name"]: row for row in json.loads(ran.stdout)["members"]}

    def members(self) -> dict[str, str]:
        """Each member's status; empty while the agent doesn't answer."""
        return {name: row["status"] for name, row in self.member_details().items()}

    def join(self, other: MemberProcess) -> None:
        ran = self.run_cli("join", other.address)
        assert ran.returncode == 0, f"serf join: {ran}"

    def warnings(self) -> list[str]:
        """
        The lines of its log at WARN or ERR that complain of others; of somebody late
        only if that is not now and then.
        """
        complaints = self.log_lines(WARNING_PATTERN.pattern)
        lines = [line for line in complaints if not UNRELATED_WARNINGS.search(line)]
        late = [line for line in lines if TIMEOUT_WARNINGS.search(line)]
        if len(late) > MAX_TIMEOUT_WARNINGS:
            return lines
        return [line for line in lines if line not in late]

    def warnings_about(self, *nodes: NodeProcess) -> list[str]:
        """Those that name one of *nodes*, or its address."""
        words = [word for node in nodes for word in (node.name, node.address)]
        either = "|".join(map(re.escape, words))
        return [line for line in self.warnings() if re.search(either, line)]


def start_agent_and_node(
    lab: Lab, key: str | None = None
) -> tuple[SerfAgent, NodeProcess]:
    """An agent and a node, called so, that see each other alive."""
    if key:
        lab.install_key(key, "node")
    agent = SerfAgent(lab, "agent", *([f"-encrypt={key}"] if key else []))
    node = lab.start("node", seeds=[agent])
    wait_until_converged(agent, node)
    return agent, node


def wait_until_converged(*members: MemberProcess) -> set[str]:
    """Until each lists all of them as alive, and nobody else; their names."""
    names = {one.name for one in members}
    members[0].lab.wait_for_each(
        members,
        lambda one: one.names("alive") == names,
        "all see all",
        PUSH_PULL_TIMEOUT,
    )
    return names


def random_key(size: int = 32) -> str:
    """*size* random bytes in base64."""
    return b64encode(os.urandom(size)).decode("ascii")
