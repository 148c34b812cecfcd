"""Test that a node at a member's former address is not mistaken for that member."""

import pytest

from gossipchat.cluster.membership.events import Status, TagsRequest
from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import (
    ALIVE,
    DEAD,
    members_reported_as,
    seeds,
    start_cluster,
)


def start_strangers(cluster: SimulatedCluster, at_address_of: str) -> None:
    """Start a second cluster, in which one node has a stopped node's address."""
    cluster.start("stage1")
    heir = cluster.add_node("stage2", hostname="stage2")
    heir.address = cluster.nodes[at_address_of].address
    cluster.start("stage2", seeds=["stage1"])


def check_that_clusters_stay_apart(cluster: SimulatedCluster) -> None:
    """Give every node something to gossip about, and wait for several reconnects."""
    for number in range(5):
        for node in cluster.running_nodes:
            node.handle(TagsRequest("tags", put={"round": str(number)}))
        cluster.run(0.5)
    cluster.run(100)
    assert set(cluster.nodes["stage1"].statuses()) == {"stage1", "stage2"}
    assert set(cluster.nodes["n0"].statuses()) == {"n0", "n1", "n2"}


@pytest.mark.full
@seeds(2)
@pytest.mark.parametrize("restarts", [False, True])
def test_cluster_does_not_merge_with_a_stranger_at_a_lost_members_address(
    seed: int, restarts: bool
) -> None:
    cluster = start_cluster(seed, size=3)
    cluster.crash("n2")
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "n2"), timeout=10)

    start_strangers(cluster, at_address_of="n2")
    if restarts:
        cluster.crash("n0")
        cluster.start("n0")

    check_that_clusters_stay_apart(cluster)


@pytest.mark.full
@seeds(24, in_ci=6)
def test_node_that_slept_while_an_address_was_reused_does_not_merge_the_clusters(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=3)
    cluster.run(5)
    cluster.sleep("n0")
    cluster.crash("n2")
    cluster.run(30)
    start_strangers(cluster, at_address_of="n2")
    cluster.run(5)
    woke_at = cluster.scheduler.now

    cluster.resume("n0")

    check_that_clusters_stay_apart(cluster)
    assert "n2" not in members_reported_as(cluster, ALIVE, since=woke_at)


@pytest.mark.parametrize(
    ("name", "secret"),
    [
        pytest.param("n1", "new", id="reinstalled"),
        pytest.param("new", "n1", id="renamed"),
    ],
)
def test_restarted_node_rejoins_through_a_member_that_kept_its_name_or_its_key(
    name: str, secret: str
) -> None:
    cluster = start_cluster(1, size=2)
    cluster.leave("n1")
    cluster.crash("n0")
    heir = cluster.add_node(name, hostname="heir", secret=secret)
    heir.address = cluster.nodes["n1"].address
    cluster.start("heir")

    cluster.start("n0")

    assert cluster.run_until(lambda: cluster.all_consider(ALIVE, "n0", name), timeout=5)


@pytest.mark.parametrize(
    ("downtime", "has_same_address"), [(0, True), (10, True), (10, False)]
)
def test_node_that_crashes_and_restarts_under_another_name_is_not_listed_as_dead(
    downtime: float, has_same_address: bool
) -> None:
    cluster = start_cluster(1, size=3)
    cluster.lose_power("n2")
    cluster.run(downtime)
    heir = cluster.add_node("new", hostname="heir", secret="n2")
    if has_same_address:
        heir.address = cluster.nodes["n2"].address

    cluster.start("heir", ["n0"])
    cluster.run(15)

    assert cluster.all_consider(ALIVE, "new")
    for node in cluster.running_nodes:
        assert node.status_of("n2") in (Status.LEFT, None)


def test_death_of_a_node_is_reported_although_its_clone_is_running() -> None:
    cluster = start_cluster(1, size=3)
    cluster.add_node("clone", hostname="clone", secret="n2")
    cluster.start("clone", ["n0"])
    cluster.run(3)

    cluster.crash("n2")
    cluster.run(10)

    assert cluster.nodes["n0"].status_of("n2") is DEAD
