"""Who is dead, and who only seemed so: frozen, killed, muted, forced to leave."""

import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial
from math import log

import pytest

from tests.e2e.conftest import assert_clean, noter
from tests.e2e.harness import Lab, MemberProcess
from tests.e2e.harness.namespaces import (
    ip,
    namespaces_unavailable_reason,
    random_namespace_name,
)
from tests.e2e.harness.serf import (
    PUSH_PULL_TIMEOUT,
    SerfAgent,
    random_key,
    start_agent_and_node,
    wait_until_converged,
)

pytestmark = pytest.mark.processes

QUORUM_S = 1.5
"""From the first suspicion of a node to its death as nodes judge it."""

LATE_S = 5.0
"""A verdict may be that late where tests share two processors; none may be early.
One confirmation less would make it later still."""

WALL = "inet gossipchat wall"
AGENTS_SAY = {"suspect": "Suspect {} has failed, no acks", "dead": "MemberFailed: {} "}

STAYS_S = 10.0
"""Twice the time in which the smallest cluster buries a suspect."""


@pytest.mark.parametrize("frozen", ["one two", "anna ben", "two ben"])
def test_the_frozen_are_buried_in_the_formulas_time_and_taken_back(
    lab: Lab, frozen: str
) -> None:
    """
    Row e: of two agents and two nodes two freeze. The other two, whoever they are,
    suspect both, confirm each other, bury both in time, and take both back. A node
    judges a node in the quorum instead, once the agent's accusation seconds its own:
    at the end of the window at once, or up to the formula's time later.
    """
    one, two = SerfAgent(lab, "one"), SerfAgent(lab, "two")
    anna, ben = (lab.start(name, seeds=[one]) for name in ("anna", "ben"))
    two.join(anna)
    wait_until_converged(one, two, anna, ben)
    seen = anna.follow_members()
    members: tuple[MemberProcess, ...] = one, two, anna, ben
    victims = [member for member in members if member.name in frozen]
    shown, logged = len(seen.rows), Counter(one.log_lines() + two.log_lines())

    def when(name: str, status: str) -> datetime | None:
        """The first time that anna has said so, or an agent if she is frozen."""
        if anna in victims:
            pattern = AGENTS_SAY[status].format(name)
            lines = Counter(one.log_lines(pattern) + two.log_lines(pattern)) - logged
            times = [line.strip()[:19].replace("/", "-") for line in lines]
        else:
            rows = [row for row in seen.rows[shown:] if row["name"] == name]
            times = [x["time"] for x in rows if x["status"] == status and "time" in x]
        return min(map(datetime.fromisoformat, times), default=None)

    for victim in victims:
        victim.freeze()
    # Serf's log has no fractions: a difference of two times is wrong by up to a second.
    judges, slack = (members[:2], 1) if anna in victims else ((anna,), 0)
    for name in frozen.split():
        suspected, buried = (lab.wait_for(partial(when, name, it)) for it in AGENTS_SAY)
        took, due = (buried - suspected).total_seconds(), patience(judges, name)
        least = QUORUM_S if name == "ben" and anna in judges else due
        lab.record_timing(f"from {name}'s suspicion to its death, due {due:.1f}", took)
        assert 0.9 * least - slack < took < 1.1 * due + slack + LATE_S
    for victim in victims:
        victim.thaw()
    wait_until_converged(*members)


def patience(judges: Sequence[MemberProcess], name: str) -> float:
    """
    Seconds from suspicion to death, by the confirmations c that the first verdict logs:
    Lifeguard's max - (max - min) * ln(c + 1) / ln(k + 1), k = 2, min 4 s, max 24 s.
    """
    verdict = rf"'{name}' at .* is dead|Marking {name} as failed"
    first = min(line.strip() for one in judges for line in one.log_lines(verdict))
    found = re.search(r"confirmed by (\d+)|\((\d+) peer confirmations\)", first)
    confirmed = int(found[1] or found[2]) if found else 0
    return max(4.0, 24.0 - 20.0 * log(confirmed + 1) / log(3))


@pytest.mark.parametrize("key", [None, random_key()], ids=["plain", "encrypted"])
def test_an_agent_is_seen_dead_alive_again_and_left(lab: Lab, key: str | None) -> None:
    """Serf's own members keep memberlist's timing."""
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


def test_an_agent_that_restarts_at_once_is_not_missed(lab: Lab) -> None:
    """Row f: it begins at incarnation 1 again and refutes what is held of it."""
    node = lab.start("node")
    agent = SerfAgent(lab, "agent", "-tag", "try=1")
    agent.join(node)
    node.wait_for_status("agent", "alive")
    seen = node.follow_members()
    gone = time.monotonic()
    agent.kill()
    agent.start()
    agent.join(node)
    at_once = time.monotonic() - gone < 4  # no agent is buried sooner
    node.wait_for_status("agent", "alive")
    lab.assert_holds(
        lambda: (
            agent.status_of("node") == "alive" and node.status_of("agent") != "dead"
        ),
        "it stays",
        STAYS_S,
    )
    node.wait_for_status("agent", "alive")
    # who needs longer on a busy machine may be buried meanwhile
    assert "agent" not in seen.names("dead") or not at_once
    assert agent.warnings_about(node) == []


def test_a_name_needs_no_folder_to_come_back(lab: Lab) -> None:
    """
    Row i: a failed node's address and name with a fresh folder is a member for
    Serf, which knows no keys, and for us; and so it is again with the old folder.
    """
    agent = SerfAgent(lab, "agent")
    anna = lab.start("anna", seeds=[agent])
    ben = lab.start("ben", seeds=[agent])
    wait_until_converged(agent, anna, ben)
    for folder in (ben.data_dir, lab.home / "fresh", ben.data_dir):
        ben.kill()
        agent.wait_for_status("ben", "failed", 60)
        anna.wait_for_status("ben", "dead")
        ben.data_dir = folder
        ben.restart()
        wait_until_converged(agent, anna, ben)
        lab.wait_for_member([anna], "ben", id=ben.status()["id"])


def test_who_is_forced_to_leave_and_lives_stays(lab: Lab) -> None:
    """Row j: `serf force-leave` of a node that is alive is refuted by a join."""
    one, two = SerfAgent(lab, "one"), SerfAgent(lab, "two")
    node = lab.start("node", seeds=[one])
    two.join(node)
    # Serf tells nobody of a force-leave while it knows of no other living member.
    wait_until_converged(one, two, node)
    assert one.run_cli("force-leave", "node").returncode == 0
    one.wait_for_status("node", "alive", PUSH_PULL_TIMEOUT)
    # The other one may hear of the leave only now, and of the refutation later.
    lab.assert_holds(lambda: one.status_of("node") == "alive", "it stays", STAYS_S)
    wait_until_converged(one, two, node)
    assert one.warnings() == two.warnings() == []


class WalledLab(Lab):
    """
    All live on the loopback of a network namespace that has a firewall. Packets are
    dropped where they arrive: a drop at the sender would tell it so.
    """

    network: str

    def command_prefix(self, name: str) -> tuple[str, ...]:
        return ("ip", "netns", "exec", self.network)

    def nft(self, script: str) -> None:
        ip("netns", "exec", self.network, "nft", script)

    def mute(self, member: MemberProcess, protocol: str, how: str = "drop") -> None:
        """What comes from its port or goes there by *protocol* does not arrive."""
        for end in "sd":
            self.nft(f"add rule {WALL} {match(end, protocol, member)} {how}")

    def part(self, one: MemberProcess, other: MemberProcess, tcp: str = "drop") -> None:
        """Neither takes TCP from anybody: on loopback nobody can tell who dials."""
        for source, target in ((one, other), (other, one)):
            between = f"{match('s', 'udp', source)} {match('d', 'udp', target)}"
            self.nft(f"add rule {WALL} {between} drop")
        for member in (one, other):
            self.mute(member, "tcp", tcp)


def match(end: str, protocol: str, member: MemberProcess) -> str:
    """For nft: packets whose source ("s") or destination ("d") is *member*."""
    return f"ip {end}addr {member.socket_address[0]} {protocol} {end}port {member.socket_address[1]}"


@pytest.fixture
def walled(request: pytest.FixtureRequest) -> Iterator[WalledLab]:
    if why := namespaces_unavailable_reason():
        pytest.skip(why)
    made = WalledLab(noter(request))
    made.network = random_namespace_name()
    ip("netns", "add", made.network)
    ip("-n", made.network, "link", "set", "lo", "up")
    hook = "{ type filter hook input priority 0; }"
    made.nft(f"add table inet gossipchat; add chain {WALL} {hook}")
    yield made
    ip("netns", "delete", made.network)
    assert_clean(made)


@pytest.mark.parametrize("kind", ["agent", "node"])
def test_who_is_reached_through_others_only_is_kept(
    walled: WalledLab, kind: str
) -> None:
    """
    Row g: an agent and a node between whom nothing passes find each other alive by
    indirect pings, whether a node or an agent carries them.
    """
    agent, node = start_agent_and_node(walled)
    if kind == "agent":
        between: MemberProcess = SerfAgent(walled, "between", f"-join={node.address}")
    else:
        between = walled.start("between", seeds=[agent])
    everyone = dict.fromkeys(wait_until_converged(agent, node, between), "alive")
    seen = node.follow_members()
    walled.part(node, agent)
    walled.assert_holds(
        lambda: agent.members() == everyone and "agent" not in seen.names("dead"),
        "helpers keep both alive",
        2 * STAYS_S,
    )
    assert agent.log_lines("Failed ping: node"), "nothing passes directly"
    # A helper may be busy now and then; without any there is a doubt at each probe.
    assert len(seen.names("suspect")) <= 2, "no helper answers in time"


def test_who_is_muted_is_kept_by_tcp_and_then_suspected_and_refutes(
    walled: WalledLab,
) -> None:
    """Row h: without UDP a TCP ping keeps a member; without both it is suspected."""
    one, two = SerfAgent(walled, "one"), SerfAgent(walled, "two")
    node = walled.start("node", seeds=[one])
    # The walls must fall between the suspicion and the verdict.
    patient = walled.config_option("[membership]\nverification_window = 10\n")
    witness = walled.start("witness", "--seed", two.address, *patient)
    two.join(node)
    everyone = dict.fromkeys(wait_until_converged(one, two, node, witness), "alive")
    seen = witness.follow_members()
    walled.mute(node, "udp")
    blocked = "responds over TCP but not over UDP"
    walled.wait_for(lambda: blocked in witness.output(), "the witness says why", 90)
    walled.assert_holds(
        lambda: all(agent.members() == everyone for agent in (one, two)),
        "TCP keeps all alive",
        STAYS_S,
    )
    assert "node" not in seen.names("dead")
    assert "node" in [row["member"] for row in witness.status()["warnings"]]
    walled.mute(node, "tcp")
    walled.wait_for(lambda: "node" in seen.names("suspect"))
    walled.nft(f"flush chain {WALL}")
    walled.wait_for(lambda: witness.names("alive") == set(everyone), "it has refuted")
    walled.assert_holds(
        lambda: all(agent.status_of("node") == "alive" for agent in (one, two)),
        "the agents keep it",
        STAYS_S,
    )
    assert "node" not in seen.names("dead")
    walled.wait_for(lambda: not witness.status()["warnings"], "the warning is over")


def test_a_firewall_that_rejects_between_two_kills_neither(walled: WalledLab) -> None:
    """
    Their links are reset, their connections refused, their pings lost; but others
    reach both, and say so when they are asked.
    """
    nodes = walled.cluster("anna", "ben", "carl", "dora")
    walled.wait_for_each(nodes, lambda node: node.links() == 3, "all linked")
    seen = [node.follow_members() for node in nodes]
    walled.nft(f"add rule {WALL} tcp flags & rst == rst accept")  # let resets arrive
    walled.part(nodes[0], nodes[1], "reject with tcp reset")
    nodes[0].say("hello")
    walled.assert_holds(
        lambda: not any(one.names("dead") for one in seen), "nobody is called dead", 5
    )
    walled.wait_for_each(
        nodes[:2], lambda node: node.counter("crash_checks.started") > 0
    )
    assert [node.counter("crash_checks.confirmed") for node in nodes] == [0] * len(
        nodes
    )
