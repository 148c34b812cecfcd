"""Validate the SWIM and memberlist models against papers and real Serf agents."""

from math import e, inf
from statistics import mean, median

import pytest

from testbed.simulator.baselines import (
    MemberlistProtocol,
    SwimProtocol,
    lifeguard_variants,
)
from testbed.simulator.experiments import (
    LAB_NETWORK,
    Harness,
    measure_crash_detection,
    measure_lifeguard_intervals,
    measure_packet_loss,
    measure_partition_recovery,
    measure_pauses,
)
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import DEAD, SUSPECT, seeds

LOSSLESS = NetworkConditions.uniform(latency=0.002, spread=0.001)


@pytest.mark.parametrize("size", [10, 40])
def test_idle_swim_member_sends_two_packets_per_period(size: int) -> None:
    """
    Section 5 of the SWIM paper reports 2.0 packets per period for any cluster size.
    """
    harness = Harness(1, SwimProtocol(), size, LOSSLESS)
    before = harness.traffic()

    harness.run(30)

    packets_per_period = harness.traffic().since(before).packets / size / 30
    assert packets_per_period == pytest.approx(2.0, abs=0.05)


def test_swim_mean_time_to_first_suspicion_matches_the_paper() -> None:
    """
    Section 3.1 of the SWIM paper derives a mean of e / (e - 1) periods, assuming that
    probes are synchronized and their targets are random.
    """
    delays = []
    for seed in range(100):
        harness = Harness(seed, SwimProtocol(round_robin=False), 24, LOSSLESS)
        harness.run(0.5)
        harness.hosts["n3"].kill()
        while not harness.observations_of(SUSPECT):
            harness.run(1)
        # The first full period starts at 1.0, and the loop overshoots by 0.5.
        delays.append(harness.scheduler.now - 1.5)

    assert mean(delays) == pytest.approx(e / (e - 1), abs=0.25)


def test_round_robin_swim_suspects_a_crashed_member_within_a_bounded_time() -> None:
    """
    According to section 4.3 of the SWIM paper, each member probes the crashed member
    within 2n - 1 periods.
    """
    size = 8
    harness = Harness(5, SwimProtocol(suspicion_mult=1000), size)
    harness.run(3)

    harness.hosts["n3"].kill()
    harness.run(2 * size)  # The last probe takes one more period to fail.

    accusers = {
        observation.observer for observation in harness.observations_of(SUSPECT)
    }
    assert accusers == set(harness.running_except("n3"))


def test_memberlist_suspicion_timeouts_match_real_agents() -> None:
    """
    In a cluster of four real Serf agents, one confirmation reduces the suspicion
    timeout from 24 seconds to 11.38 seconds.
    """
    protocol = MemberlistProtocol()
    timeouts = [protocol.suspicion_timeout(4, confirmations=n) for n in range(3)]
    assert timeouts == pytest.approx([24, 11.38, 4], abs=0.005)

    without_lifeguard = MemberlistProtocol(lha_suspicion=False)
    assert without_lifeguard.suspicion_timeout(4, confirmations=0) == 4


def test_memberlist_crash_detection_time_matches_real_agents() -> None:
    """
    In a cluster of 16 real Serf agents, it took 6.8 seconds (range 6.2 to 9.8) for
    every agent to learn of a crash.
    """
    delays = []
    for seed in range(12):
        detection = measure_crash_detection(MemberlistProtocol(), size=16, seed=seed)
        assert detection.last is not None
        delays.append(detection.last)

    assert median(delays) == pytest.approx(6.8, abs=0.8)
    assert min(delays) > 5.0
    assert max(delays) < 11.0


@seeds(2)
def test_memberlist_member_refutes_its_death_after_a_long_pause(seed: int) -> None:
    harness = Harness(seed, MemberlistProtocol(), 12, LAB_NETWORK)
    harness.run(3)
    harness.pause(["n5"], seconds=20)
    assert harness.all_consider(DEAD, "n5")

    harness.run(10)

    assert harness.membership_converged()
    assert harness.count_alarms().verdicts == 0


@seeds(2)
def test_long_partition_heals_only_if_serf_reconnection_is_enabled(seed: int) -> None:
    """On its own, memberlist forgets a dead member after half a minute."""
    memberlist = MemberlistProtocol(reconnect_interval=1e6)
    serf = MemberlistProtocol()

    without_reconnect = measure_partition_recovery(
        memberlist, size=8, seed=seed, shape="half", duration=60, timeout=60
    )
    with_reconnect = measure_partition_recovery(
        serf, size=8, seed=seed, shape="half", duration=60
    )

    assert without_reconnect.contact == inf
    assert with_reconnect.converged < 60


@pytest.mark.full
def test_lifeguard_reduces_false_positives_by_at_least_three_quarters() -> None:
    """
    The faulty members run for only a millisecond between pauses, which makes them
    suspect healthy members.
    """
    variants = {variant.name: variant for variant in lifeguard_variants(alpha=4)}

    def false_positives(name: str) -> int:
        alarms = measure_lifeguard_intervals(
            variants[name],
            size=24,
            seed=1,
            faulty_count=4,
            paused=8.0,
            awake=0.001,
            duration=40,
        )
        return alarms.deaths

    baseline = false_positives("SWIM")
    assert baseline >= 4
    assert false_positives("LHA-Suspicion") <= baseline / 4
    assert false_positives("Lifeguard") <= baseline / 4


def test_memberlist_tolerates_short_pauses_and_suspects_long_ones() -> None:
    short = measure_pauses(MemberlistProtocol(), size=16, seed=1, paused=1.0, times=5)
    assert short.pauses_declared_dead == 0
    assert short.verdicts == 0

    long = measure_pauses(MemberlistProtocol(), size=16, seed=1, paused=5.0, times=5)
    assert long.pauses == 5
    assert long.pauses_suspected == 5


def test_memberlist_has_no_false_positives_at_25_percent_packet_loss() -> None:
    """
    Sixteen real Serf agents also had no false positives in one minute at this loss
    rate.
    """
    alarms = measure_packet_loss(MemberlistProtocol(), size=16, seed=1, loss=0.25)

    assert alarms.verdicts == 0
