"""Test restarts, each of which changes a member's record through its tag ``gc-run``."""

import pytest

from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.membership.identity import RUN_TAG
from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import ALIVE, DEAD, LEFT, members_reported_as, seeds

pytestmark = pytest.mark.full


def start_cluster(seed: int, names: str = "abcdef") -> SimulatedCluster:
    cluster = SimulatedCluster(seed)
    for name in names:
        cluster.start(name, seeds=[] if name == "a" else ["a"])
    cluster.run(5)
    return cluster


def restart(cluster: SimulatedCluster, name: str) -> None:
    cluster.crash(name)
    cluster.start(name, seeds=["a"])


def wait_for_current_run(cluster: SimulatedCluster, name: str) -> None:
    def is_known() -> bool:
        members = [node.member(name) for node in cluster.running_nodes]
        runs = {member and member.tags.get(RUN_TAG) for member in members}
        return len(runs) == 1 and cluster.all_consider(ALIVE, name)

    assert cluster.run_until(is_known, timeout=5)


@seeds(10)
def test_quick_restarts_reach_every_member_without_a_death(seed: int) -> None:
    cluster = start_cluster(seed)

    for _ in range(3):
        restart(cluster, "b")
        wait_for_current_run(cluster, "b")

    assert not members_reported_as(cluster, DEAD)


@seeds(10)
@pytest.mark.parametrize("seconds_before_heal", [0, 10])
def test_run_that_started_during_a_partition_is_known_after_the_heal(
    seed: int, seconds_before_heal: float
) -> None:
    cluster = start_cluster(seed)
    cluster.partition(list("abc"), list("def"))
    cluster.run(30)

    restart(cluster, "b")
    cluster.run(seconds_before_heal)
    cluster.heal()

    wait_for_current_run(cluster, "b")


def test_record_of_an_earlier_run_does_not_revive_a_member_that_left() -> None:
    """A node that slept through the restart and the leave still has that record."""
    cluster = start_cluster(0, "abc")
    earlier = cluster.nodes["b"].running_peer.membership.state.local.as_alive()
    restart(cluster, "b")
    cluster.run(2)
    cluster.leave("b")
    cluster.run(90)

    cluster.nodes["a"].handle(PacketReceived(cluster.nodes["c"].address, (earlier,)))

    assert cluster.all_consider(LEFT, "b")


@seeds(5)
def test_member_that_left_returns_from_a_backup_with_a_lower_incarnation(
    seed: int,
) -> None:
    cluster = start_cluster(seed, "abc")
    disk = cluster.nodes["b"].disk
    backup = dict(disk.counters)
    for _ in range(3):
        restart(cluster, "b")
        cluster.run(2)
    cluster.leave("b")
    cluster.run(90)

    disk.counters.update(backup)
    cluster.start("b", seeds=["a"])

    wait_for_current_run(cluster, "b")
