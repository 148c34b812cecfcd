"""Test that packet loss causes few suspicions, and hides no fault."""

from dataclasses import replace

import pytest

from gossipchat.cluster.membership.events import Status
from testbed.simulator.experiments import LAB_NETWORK, Harness
from testbed.simulator.shapes import blocked_routes

pytestmark = pytest.mark.full


def lossy_cluster(size: int, loss: float, seconds: float, seed: int = 1) -> Harness:
    """Start a cluster, and let it lose packets for some time."""
    harness = Harness(seed, size, LAB_NETWORK, with_chat=False)
    harness.run(3)
    harness.network.conditions = replace(LAB_NETWORK, loss=loss)
    harness.run(seconds)
    return harness


def test_heavy_loss_causes_few_suspicions_and_marks_no_path_as_cut() -> None:
    harness = lossy_cluster(16, loss=0.4, seconds=60)

    reports = harness.observations_of(Status.SUSPECT)
    assert len({(each.subject, each.incarnation) for each in reports}) < 20
    for node in harness.cluster.running_nodes:
        assert node.peer is not None
        assert not any(each.is_indirect for each in node.peer.membership.members())


def test_extreme_loss_causes_no_storm_of_datagrams() -> None:
    harness = lossy_cluster(16, loss=0.7, seconds=30)

    assert harness.traffic().packets / 16 / 30 < 70


def test_vanished_host_is_detected_promptly_despite_heavy_loss() -> None:
    harness = lossy_cluster(16, loss=0.4, seconds=15)

    seconds = harness.measure_detection("n5", "vanished").last

    assert seconds is not None
    assert seconds < 4


def test_detours_of_a_bridge_hold_under_heavy_loss() -> None:
    harness = lossy_cluster(13, loss=0.4, seconds=15)
    harness.cluster.block(blocked_routes("bridge", harness.names, harness.rng))
    harness.run(5)
    found_at = harness.scheduler.now

    harness.run(30)

    assert not harness.observations_of(Status.DEAD, found_at)


@pytest.mark.parametrize("seed", [0, 4])
def test_bridge_that_forms_under_heavy_loss_causes_no_death(seed: int) -> None:
    # With these seeds, a verifier underestimates the loss and knows no helper yet.
    harness = lossy_cluster(25, loss=0.4, seconds=15, seed=seed)

    harness.cluster.block(blocked_routes("bridge", harness.names, harness.rng))
    harness.run(6)

    assert harness.observations_of(Status.SUSPECT)
    assert not harness.observations_of(Status.DEAD)
