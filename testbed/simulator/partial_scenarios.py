"""
Random scenarios with partial partitions, and the check that detours mask them.

The ``shapes`` are mixed with the other faults. After the cluster has recovered from
those, one more shape is left in place for long enough to run ``check_detours``::

    violations = PartialScenario(seed=17).run()
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import Any

from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import (
    MemberChanged,
    QueryReplyReceived,
    QueryRequest,
    Status,
    UserEventReceived,
    UserEventRequest,
)
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.invariants import Guarantee, Violation
from testbed.simulator.nat_scenarios import NAT_SCRIPT, NatScenario
from testbed.simulator.scenarios import BASIC_SCRIPT, FaultScenario
from testbed.simulator.shapes import SHAPES, blocked_routes
from testbed.simulator.team_scenarios import TEAM_SCRIPT, TeamScenario

SEARCH_TIME = 30.0
"""Seconds in which the members of a cluster of up to 32 must find their detours."""

EVENT_DEADLINE = 60.0
"""Seconds within which an event must reach a member behind a detour."""

QUERY_TIMEOUT = 6.0

STEPS = 10

Pair = tuple[SimulatedNode, SimulatedNode]


class _Partial(FaultScenario):
    def check_recovery(self) -> list[Violation]:
        if violations := super().check_recovery():
            return violations
        members = self.cluster.running_nodes
        _cut(self, members)
        violations = check_detours(self.cluster, members)
        self.heal()
        # A team's own checks cannot be repeated, because they stop its removed devices.
        return violations or FaultScenario.check_recovery(self)


class PartialScenario(_Partial):
    """A cluster of 3 to 25 members on a flat network."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        size = (5, 9, 3, 13, 6, 17, 8, 25)[seed % 8]
        script = {**BASIC_SCRIPT, cut_partially: 6}
        super().__init__(
            seed, steps=steps, **{"size": size, "script": script, **settings}
        )


class PartialNatScenario(_Partial, NatScenario):
    """A cluster in which most members are behind NAT."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        script = {**NAT_SCRIPT, cut_partially: 6}
        super().__init__(seed, steps=steps, script=script, **settings)


class PartialTeamScenario(_Partial, TeamScenario):
    """A team whose roster changes during partial partitions."""

    def __init__(self, seed: int, steps: int = STEPS, **settings: Any) -> None:
        script = {**TEAM_SCRIPT, cut_partially: 6}
        super().__init__(seed, steps=steps, script=script, **settings)


def cut_partially(scenario: FaultScenario) -> None:
    """Replace any partitions by a partial one of a random shape."""
    scenario.heal()
    _cut(scenario, list(scenario.cluster.nodes.values()))


def _cut(scenario: FaultScenario, nodes: Sequence[SimulatedNode]) -> None:
    if len(nodes) < 3:
        return
    rng = scenario.rng
    hostnames = rng.sample([node.hostname for node in nodes], len(nodes))
    scenario.allow_link_drops(hostnames, until_healed=True)
    scenario.cluster.block(blocked_routes(rng.choice(list(SHAPES)), hostnames, rng))


# --- The checker ----------------------------------------------------------------------


def check_detours(
    cluster: SimulatedCluster, nodes: Sequence[SimulatedNode]
) -> list[Violation]:
    """
    Run a cluster whose network has just been cut, and check that detours mask the cut.

    After ``SEARCH_TIME``, two nodes that have a common neighbor must never list each
    other as dead, must ack each other's queries, and must get each other's events.
    """
    cluster.run(SEARCH_TIME)
    started_at = cluster.scheduler.now
    pairs = [pair for pair in permutations(nodes, 2) if _is_joined(pair, nodes)]
    problems = [
        f"{node.name} lists {other.name} as dead"
        for node, other in pairs
        if node.status_of(other.name) is Status.DEAD
    ]
    problems += _missing_acks(pairs)
    problems += _missing_events(cluster, pairs)

    names = {(node.name, other.name) for node, other in pairs}
    for _, observer, change in cluster.notifications_of(MemberChanged, started_at):
        member = change.member
        if member.status is Status.DEAD and (observer, member.name) in names:
            problems.append(f"{observer} declared {member.name} dead")
    return [
        Violation(
            Guarantee.ACCURATE_MEMBERSHIP,
            f"{problem}, although they have a common neighbor",
            cluster.scheduler.now,
        )
        for problem in problems
    ]


def _is_joined(pair: Pair, nodes: Sequence[SimulatedNode]) -> bool:
    """Return whether two nodes have a neighbor in common, which may be one of them."""
    return any(all(_are_neighbors(node, helper) for node in pair) for helper in nodes)


def _are_neighbors(node: SimulatedNode, other: SimulatedNode) -> bool:
    """Return whether two nodes are the same, or either can open a link to the other."""
    can_connect = node.cluster.network.can_connect
    return (
        node is other
        or can_connect(node.hostname, other.hostname)
        or can_connect(other.hostname, node.hostname)
    )


def _missing_acks(pairs: Sequence[Pair]) -> Iterator[str]:
    """Let each node query everybody, and then one member by name."""
    for node, other in dict(pairs).items():
        joined = {each.name for asker, each in pairs if asker is node}
        missing = _ask(node, joined, names=()) | _ask(node, {other.name}, (other.name,))
        for name in sorted(missing):
            yield f"{node.name} got no ack of its query from {name}"


def _ask(
    node: SimulatedNode, expected: set[NodeName], names: tuple[NodeName, ...]
) -> set[NodeName]:
    """Send a query, and return those of the expected members that do not ack it."""
    request_id = ("query", names, node.cluster.scheduler.now)

    def missing() -> set[NodeName]:
        return expected - {
            each.reply.sender
            for each in node.responses
            if isinstance(each, QueryReplyReceived) and each.request_id == request_id
        }

    node.responses.clear()
    node.handle(
        QueryRequest(request_id, "test", b"", QUERY_TIMEOUT, names=names, acks=True)
    )
    node.cluster.run_until(lambda: not missing(), QUERY_TIMEOUT)
    return missing()


def _missing_events(cluster: SimulatedCluster, pairs: Sequence[Pair]) -> Iterator[str]:
    sent_at = cluster.scheduler.now
    for node in dict(pairs):
        node.handle(
            UserEventRequest(("event", sent_at), node.name, b"", coalesce=False)
        )
    cluster.run(EVENT_DEADLINE)
    received = {
        (event.name, receiver)
        for _, receiver, event in cluster.notifications_of(UserEventReceived, sent_at)
    }
    for node, other in pairs:
        if (node.name, other.name) not in received:
            yield f"{other.name} did not get the event of {node.name}"
