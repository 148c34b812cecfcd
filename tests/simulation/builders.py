"""
Clusters of whole peers that know each other, and what was thought and shown in them.

``GOSSIPCHAT_SEED=17 pytest …`` replays one seed, ``GOSSIPCHAT_SEEDS=200 pytest …``
plays so many: few gate a change, for ``test_disasters`` plays a hundred.
"""

import os
from collections import Counter
from collections.abc import Iterable
from itertools import product
from typing import Any

import pytest

from gossipchat.membership.events import MemberChanged, Status
from simulator.cluster import SimulatedCluster, SimulatedNode

ALIVE, SUSPECT, DEAD, LEFT = Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.LEFT


def seeds(most: int) -> pytest.MarkDecorator:
    """A test gets ``seed`` 0 to *most* - 1, unless the environment asks for others."""
    one = os.environ.get("GOSSIPCHAT_SEED")
    many = int(os.environ.get("GOSSIPCHAT_SEEDS", most))
    return pytest.mark.parametrize("seed", [int(one)] if one else range(many))


def start_cluster(
    seed: int, size: int = 8, timeout: float = 10, **settings: Any
) -> SimulatedCluster:
    """``n0``, ``n1`` …, who have joined by the first of them *within* some seconds."""
    world = SimulatedCluster(seed, **settings)
    world.start_all(size)
    assert world.run_until(world.membership_converged, timeout)
    return world


def members_reported_as(
    world: SimulatedCluster, status: Status, since: float = 0.0
) -> set[str]:
    """Whom anybody has held to be *status* after *since*."""
    members = [
        told.member for _, _, told in world.notifications_of(MemberChanged, since)
    ]
    return {member.name for member in members if member.status is status}


def owns_its_name(node: SimulatedNode, among: Iterable[SimulatedNode] = ()) -> bool:
    """Whether its name means *node*, alive, to those or else to all who live."""
    held = [one.member(node.name) for one in among or node.cluster.running_nodes]
    return all(m and (m.address, m.status) == (node.address, ALIVE) for m in held)


def delivered_texts(node: SimulatedNode) -> list[str]:
    """What *node* has shown, in order of arrival."""
    return [line.text for line in node.delivered if line.room is not None]


def stored_texts(node: SimulatedNode) -> list[str]:
    """The texts on its disk, sorted."""
    return sorted(text for _, text in node.history())


def no_duplicate_deliveries(world: SimulatedCluster) -> bool:
    """No node has shown an entry twice, in all its lives (promise 4)."""
    nodes = world.nodes.values()
    return all(
        len({x.id for x in node.delivered}) == len(node.delivered) for node in nodes
    )


def send_messages(
    world: SimulatedCluster,
    names: Iterable[str],
    count: int,
    interval: float = 0.02,
    length: int = 0,
) -> None:
    """Each of *names* says so many lines, in turns, of *length* characters at least."""
    for number, name in product(range(count), names):
        world.say(name, f"{number} of {name}".ljust(length, "."), request_id=object())
        world.run(interval)


def duplicate_ratio(nodes: Iterable[SimulatedNode]) -> float:
    """Runs that came and were known, for each one that was not."""
    counts = sum((node.counters for node in nodes), Counter[str]())
    return counts["batches.duplicate"] / counts["batches.accepted"]
