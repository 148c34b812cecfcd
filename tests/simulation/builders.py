"""
Helpers for building simulated clusters and inspecting what happened in them.

Most tests run with only a few seeds, because ``scenarios/test_scenarios.py`` already
covers many. Set ``GOSSIPCHAT_SEED=17`` to run a single seed, or
``GOSSIPCHAT_SEEDS=200`` to run seeds 0 to 199.
"""

import os
from collections import Counter
from collections.abc import Iterable
from itertools import product
from typing import Any

import pytest

from gossipchat.cluster.membership.events import MemberChanged, Status
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.selection import BEFORE_RELEASE

ALIVE = Status.ALIVE
SUSPECT = Status.SUSPECT
DEAD = Status.DEAD
LEFT = Status.LEFT


def seeds(count: int, *, in_ci: int = 1) -> pytest.MarkDecorator:
    """
    Parametrize a test with the first few random seeds.

    ``make test`` runs the first seed, and ``make test-full`` the next ones. The
    environment can select different seeds.

    Args:
        count: The number of seeds.
        in_ci: How many of them CI runs. ``make release-check`` runs the next one, and
            ``make soak`` all the rest.
    """
    single_seed = os.environ.get("GOSSIPCHAT_SEED")
    if single_seed:
        return pytest.mark.parametrize("seed", [int(single_seed)])
    other_count = os.environ.get("GOSSIPCHAT_SEEDS")
    if other_count:
        return pytest.mark.parametrize("seed", range(int(other_count)))
    in_ci = min(in_ci, count)
    full = [pytest.param(seed, marks=pytest.mark.full) for seed in range(1, in_ci)]
    later = range(in_ci, count)
    release = [pytest.param(seed, marks=BEFORE_RELEASE) for seed in later[:1]]
    soak = [pytest.param(seed, marks=pytest.mark.soak) for seed in later[1:]]
    return pytest.mark.parametrize("seed", [0, *full, *release, *soak])


def start_cluster(
    seed: int, size: int = 8, timeout: float = 10, **settings: Any
) -> SimulatedCluster:
    """Start nodes ``n0``, ``n1`` and so on, and wait for membership to converge."""
    cluster = SimulatedCluster(seed, **settings)
    cluster.start_all(size)
    assert cluster.run_until(cluster.membership_converged, timeout)
    return cluster


def send_messages(
    cluster: SimulatedCluster,
    names: Iterable[str],
    count: int,
    interval: float = 0.02,
    length: int = 0,
) -> None:
    """Make the nodes take turns sending ``count`` padded messages each."""
    for number, name in product(range(count), names):
        text = f"{number} of {name}".ljust(length, ".")
        cluster.say(name, text, request_id=object())
        cluster.run(interval)


def members_reported_as(
    cluster: SimulatedCluster, status: Status, since: float = 0.0
) -> set[str]:
    """Return the members that any node has marked with a status since a given time."""
    return {
        change.member.name
        for _, _, change in cluster.notifications_of(MemberChanged, since)
        if change.member.status is status
    }


def count_suspicions(cluster: SimulatedCluster, since: float = 0.0) -> int:
    """Count each suspicion once, however many nodes learned of it."""
    changes = cluster.notifications_of(MemberChanged, since)
    suspects = [change.member for _, _, change in changes]
    return len(
        {
            (member.name, member.incarnation)
            for member in suspects
            if member.status is SUSPECT
        }
    )


def nodes_notified_of(cluster: SimulatedCluster, kind: type) -> set[str]:
    """Return the names of the nodes that have emitted a given notification type."""
    return {name for _, name, event in cluster.notifications if isinstance(event, kind)}


def owns_its_name(node: SimulatedNode, among: Iterable[SimulatedNode] = ()) -> bool:
    """
    Return whether a node's name is listed as alive at that node's address.

    This checks the member lists of the given nodes, or by default of all running nodes.
    """
    for observer in among or node.cluster.running_nodes:
        member = observer.member(node.name)
        if (
            member is None
            or member.address != node.address
            or member.status is not ALIVE
        ):
            return False
    return True


def delivered_texts(node: SimulatedNode) -> list[str]:
    """Return the texts that a node has delivered to its users, in order."""
    return [message.text for message in node.delivered]


def stored_texts(node: SimulatedNode) -> list[str]:
    """Return the texts on a node's disk, sorted alphabetically."""
    return sorted(text for _, text in node.history())


def all_delivered(cluster: SimulatedCluster, count: int) -> bool:
    """Return whether every running node has delivered exactly ``count`` messages."""
    return all(len(delivered_texts(node)) == count for node in cluster.running_nodes)


def no_duplicate_deliveries(cluster: SimulatedCluster) -> bool:
    """Return whether no node has delivered a message twice, even across restarts."""
    return all(
        len({message.id for message in node.delivered}) == len(node.delivered)
        for node in cluster.nodes.values()
    )


def duplicate_ratio(nodes: Iterable[SimulatedNode]) -> float:
    """Return the number of duplicate batches received per new batch."""
    totals = sum((node.counters for node in nodes), Counter[str]())
    return totals["batches.duplicate"] / totals["batches.accepted"]
