"""Test failure detection and messaging on satellite links."""

from collections.abc import Callable

import pytest

from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    DEAD,
    all_delivered,
    count_suspicions,
    members_reported_as,
    seeds,
)

pytestmark = pytest.mark.full

SIZE = 12
SLOW_MEMBER = "n5"
DELAY = 0.32
LOSS = 0.05


def slow_down_every_path(cluster: SimulatedCluster) -> None:
    cluster.network.conditions = NetworkConditions.uniform(DELAY, 0.02, LOSS)


def slow_down_one_member(cluster: SimulatedCluster) -> None:
    cluster.network.set_delay(SLOW_MEMBER, DELAY)
    cluster.network.set_packet_loss(SLOW_MEMBER, inbound=LOSS, outbound=LOSS)


SlowDown = Callable[[SimulatedCluster], None]

every_path_or_one_member = pytest.mark.parametrize(
    "slow_down", [slow_down_every_path, slow_down_one_member]
)


def start_slow_cluster(seed: int, slow_down: SlowDown) -> SimulatedCluster:
    cluster = SimulatedCluster(seed)
    slow_down(cluster)
    cluster.start_all(SIZE)
    cluster.run(15)
    return cluster


def is_declared_dead(cluster: SimulatedCluster, victim: str) -> bool:
    """Return whether every node but the slow member lists the victim as dead."""
    observers = [node for node in cluster.running_nodes if node.name != SLOW_MEMBER]
    return all(node.status_of(victim) is DEAD for node in observers)


@pytest.mark.promise("detection")
@seeds(1)
@every_path_or_one_member
def test_satellite_links_cause_almost_no_suspicions(
    seed: int, slow_down: SlowDown
) -> None:
    cluster = start_slow_cluster(seed, slow_down)

    cluster.say(SLOW_MEMBER, "hello from the ship")
    cluster.run(45)

    assert count_suspicions(cluster) <= 2
    assert not members_reported_as(cluster, DEAD)
    assert all_delivered(cluster, 1)


@seeds(1)
@every_path_or_one_member
def test_suspicions_stop_soon_after_paths_become_slow(
    seed: int, slow_down: SlowDown
) -> None:
    cluster = SimulatedCluster(seed)
    cluster.start_all(SIZE)
    cluster.run(5)

    slow_down(cluster)
    cluster.run(40)

    assert count_suspicions(cluster, since=cluster.scheduler.now - 28) <= 2
    assert not members_reported_as(cluster, DEAD)


@pytest.mark.promise("detection")
@seeds(2)
def test_slow_member_does_not_delay_the_detection_of_other_failures(seed: int) -> None:
    cluster = start_slow_cluster(seed, slow_down_one_member)

    cluster.crash("n2")
    cluster.run(0.2)
    assert is_declared_dead(cluster, "n2")

    cluster.lose_power("n8")
    cluster.run(4.5)
    assert is_declared_dead(cluster, "n8")


@seeds(1)
def test_pauses_and_failures_are_told_apart_on_satellite_links(seed: int) -> None:
    cluster = start_slow_cluster(seed, slow_down_every_path)

    cluster.pause("n2")
    cluster.lose_power("n8")
    cluster.run(9.5)
    cluster.resume("n2")
    cluster.run(5)

    assert is_declared_dead(cluster, "n8")
    assert members_reported_as(cluster, DEAD) == {"n8"}
