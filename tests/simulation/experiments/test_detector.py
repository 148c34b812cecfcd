"""Test the speed and accuracy of gossipchat's failure detector, without links."""

import pytest

from testbed.simulator.experiments import Harness, measure_firewall
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import ALIVE, DEAD, seeds

DETECTION_DEADLINE = 5.0
"""Seconds within which all of 16 members must know of a failure. This allows two probe
periods, half a second for the probe to fail, 1.5 seconds to verify, and gossip."""


def start_harness(seed: int, size: int = 16) -> Harness:
    harness = Harness(seed, size, with_links=False)
    harness.run(4.0)
    return harness


def members_declared_dead(harness: Harness) -> set[str]:
    return {observation.subject for observation in harness.observations_of(DEAD)}


@pytest.mark.promise("detection")
@seeds(2)
@pytest.mark.parametrize("failure_mode", ["vanished", "killed"])
def test_unresponsive_member_is_declared_dead_within_five_seconds(
    seed: int, failure_mode: str
) -> None:
    harness = start_harness(seed)

    detection = harness.measure_detection("n3", failure_mode)

    assert detection.last is not None
    assert detection.last <= DETECTION_DEADLINE
    harness.run(DETECTION_DEADLINE)
    assert members_declared_dead(harness) == {"n3"}


@pytest.mark.full
@seeds(2)
def test_three_simultaneous_host_failures_are_all_detected(seed: int) -> None:
    """
    Detection must still work if one failed member is asked to verify the failure of
    another.
    """
    harness = start_harness(seed)
    victims = ["n3", "n7", "n11"]

    for name in victims:
        harness.hosts[name].power_off()
    harness.run(2 * DETECTION_DEADLINE)

    assert members_declared_dead(harness) == set(victims)
    for name in victims:
        assert harness.all_consider(DEAD, name)


@pytest.mark.full
@seeds(2)
def test_member_unreachable_for_just_under_two_seconds_is_not_declared_dead(
    seed: int,
) -> None:
    """The shortest probe and the ``verification_window`` add up to 2 s."""
    harness = start_harness(seed)

    for name in ("n1", "n6", "n9"):
        # Without room in its accept queue, a paused host does not respond at all.
        harness.hosts[name].backlog = 0
        harness.pause([name], seconds=1.98)
        harness.run(2.0)

    assert not members_declared_dead(harness)
    assert harness.membership_converged()


@pytest.mark.full
@seeds(1)
@pytest.mark.parametrize("loss", [0.25, 0.4])
def test_heavy_packet_loss_causes_no_false_positives(seed: int, loss: float) -> None:
    harness = start_harness(seed)

    harness.network.conditions = NetworkConditions(loss=loss)
    harness.run(20.0)

    assert not members_declared_dead(harness)


@pytest.mark.full
@seeds(2)
def test_isolated_member_rejoins_within_two_periods_after_the_partition_ends(
    seed: int,
) -> None:
    """
    One member list may still have a stale entry after two periods. About one time in
    sixty, gossip misses a member, which must then find out by pinging the isolated
    member. Dead members are only pinged every four or five periods.
    """
    harness = start_harness(seed, size=8)
    isolated = "n5"
    others = harness.running_except(isolated)
    harness.network.partition([isolated], others)
    harness.run(20.0)
    assert harness.all_consider(DEAD, isolated)
    assert all(
        harness.participants[isolated].status_of(name) is DEAD for name in others
    )

    harness.network.heal()
    healed_at = harness.scheduler.now
    harness.run(2.0)

    stale_records = sum(
        observer.status_of(name) is not ALIVE
        for observer in harness.participants.values()
        for name in harness.names
    )
    assert stale_records <= 1
    harness.run(18.0)
    assert harness.membership_converged()
    assert not harness.observations_of(DEAD, since=healed_at)


@pytest.mark.full
@seeds(2)
def test_members_that_stall_repeatedly_cause_no_false_positives(
    seed: int,
) -> None:
    harness = start_harness(seed)
    harness.faulty = ["n2", "n8", "n13"]

    for _ in range(8):
        harness.pause(harness.faulty, seconds=1.5)
        harness.run(0.05)

    assert harness.count_alarms().verdicts == 0


@pytest.mark.full
@pytest.mark.parametrize("seed", [1, 2])
def test_firewall_between_two_members_causes_no_false_positives(seed: int) -> None:
    detection = measure_firewall(size=8, seed=seed)

    assert detection.first is None
