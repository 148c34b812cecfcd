"""Test that a whole cluster tells a paused process from a dead one."""

import pytest

from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import DEAD, SUSPECT, members_reported_as, seeds

pytestmark = pytest.mark.full

VICTIM = "n1"


def pause_one_of(size: int, seed: int, backlog: int | None = None) -> SimulatedCluster:
    cluster = SimulatedCluster(seed)
    cluster.start_converged(size)
    cluster.run(3 + cluster.scheduler.rng.random())
    if backlog is not None:
        cluster.nodes[VICTIM].host.backlog = backlog
    cluster.pause(VICTIM)
    return cluster


def opinions_of_victim(cluster: SimulatedCluster) -> set[object]:
    others = [node for node in cluster.running_nodes if node.name != VICTIM]
    return {node.status_of(VICTIM) for node in others}


@pytest.mark.promise("detection")
@seeds(2)
@pytest.mark.parametrize("size", [2, 3, 16])
def test_paused_member_is_suspected_but_not_declared_dead(seed: int, size: int) -> None:
    cluster = pause_one_of(size, seed)

    cluster.run(9.5)
    assert opinions_of_victim(cluster) == {SUSPECT}
    cluster.resume(VICTIM)

    assert cluster.run_until(cluster.membership_converged, timeout=2)
    cluster.run(10)
    assert not members_reported_as(cluster, DEAD)


@pytest.mark.promise("detection")
@seeds(2)
@pytest.mark.parametrize("size", [2, 3, 16])
def test_member_that_stays_paused_is_declared_dead_within_13_seconds(
    seed: int, size: int
) -> None:
    cluster = pause_one_of(size, seed)

    cluster.run(13)

    assert opinions_of_victim(cluster) == {DEAD}
    assert members_reported_as(cluster, DEAD) == {VICTIM}


@seeds(1)
def test_members_that_pause_together_repeatedly_are_not_declared_dead(
    seed: int,
) -> None:
    """
    Each paused member learns of the others' pauses late, and is soon paused again.
    """
    cluster = SimulatedCluster(seed)
    victims = cluster.start_converged(16)[:4]
    cluster.run(3)

    for _ in range(4):
        for name in victims:
            cluster.pause(name)
        cluster.run(8)
        for name in victims:
            cluster.resume(name)
        cluster.run(1)

    assert not members_reported_as(cluster, DEAD)


@seeds(2)
def test_crash_of_a_paused_member_is_detected_before_the_pause_limit(seed: int) -> None:
    cluster = pause_one_of(16, seed)
    cluster.run(5)

    cluster.crash(VICTIM)
    cluster.run(0.5)

    assert opinions_of_victim(cluster) == {DEAD}


@seeds(1)
def test_pause_causes_no_false_positive_in_a_cluster_larger_than_the_accept_queue(
    seed: int,
) -> None:
    """The pause outlasts memberlist's suspicion timeout, which is 6.7 seconds."""
    cluster = pause_one_of(48, seed, backlog=32)

    cluster.run(13)

    assert cluster.nodes[VICTIM].host.queued_connections < 32
    assert not members_reported_as(cluster, DEAD)


@pytest.mark.promise("detection")
@seeds(1)
def test_paused_member_with_a_full_accept_queue_is_declared_dead(seed: int) -> None:
    cluster = pause_one_of(8, seed, backlog=0)

    cluster.run(5)

    assert opinions_of_victim(cluster) == {DEAD}
