"""Test that nodes that were stopped learn which members have left or crashed since."""

import pytest

from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, MEMBER_KIND
from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import DEAD, LEFT, members_reported_as, seeds


def start(cluster: SimulatedCluster, names: str, kind: str = "") -> None:
    """Start one node per letter, each joining through the first running node."""
    for name in names:
        running = [node.hostname for node in cluster.running_nodes]
        cluster.start(name, seeds=running[:1], tags={KIND_TAG: kind} if kind else {})
        cluster.run(3)


def stop(cluster: SimulatedCluster, names: str) -> None:
    for name in names:
        cluster.leave(name)
        cluster.run(1)


@seeds(3)
@pytest.mark.parametrize("kind", ["", MEMBER_KIND])
@pytest.mark.parametrize(
    ("stopped", "started"), [("cba", "ac"), ("cb", "c"), ("edcba", "cdea")]
)
def test_restarted_nodes_learn_that_a_member_left_after_them(
    seed: int, kind: str, stopped: str, started: str
) -> None:
    cluster = SimulatedCluster(seed)
    start(cluster, "".join(sorted({"a", *stopped})), kind)

    stop(cluster, stopped)
    start(cluster, started, kind)

    assert cluster.all_consider(LEFT, "b")
    cluster.run(20)
    assert "b" not in members_reported_as(cluster, DEAD)


@seeds(3)
@pytest.mark.parametrize("restarted", ["", "c"])
@pytest.mark.parametrize("started", ["cb", "bc"])
def test_crash_after_a_rejoin_overrides_an_earlier_leave(
    seed: int, restarted: str, started: str
) -> None:
    """Only ``a`` sees ``b`` leave, and only ``c`` sees it return and crash."""
    cluster = SimulatedCluster(seed)
    start(cluster, "abc")
    stop(cluster, "cba")
    start(cluster, started)
    cluster.crash("b")
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "b"), timeout=40)

    stop(cluster, restarted)
    start(cluster, restarted + "a")
    cluster.run(20)

    assert cluster.all_consider(DEAD, "b")


def test_restarted_node_does_not_claim_that_a_crashed_ephemeral_member_left() -> None:
    cluster = SimulatedCluster(0)
    start(cluster, "ac")
    start(cluster, "b", EPHEMERAL_KIND)
    stop(cluster, "a")
    cluster.crash("b")

    start(cluster, "a")
    cluster.run(20)

    assert cluster.nodes["c"].status_of("b") is DEAD


def test_ephemeral_member_that_goes_while_a_node_is_stopped_is_never_dead() -> None:
    cluster = SimulatedCluster(0)
    start(cluster, "a")
    start(cluster, "b", EPHEMERAL_KIND)
    stop(cluster, "a")
    cluster.crash("b")

    start(cluster, "a")
    assert cluster.nodes["a"].status_of("b") is LEFT
    cluster.run(320)

    assert cluster.nodes["a"].status_of("b") is None
