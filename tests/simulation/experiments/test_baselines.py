"""The baselines behave as their papers and labs say: the yardstick is straight."""

from math import e, inf
from statistics import mean, median

import pytest

from simulator.baselines import MemberlistProtocol, SwimProtocol, lifeguard_variants
from simulator.experiments import (
    LAB_NETWORK,
    Harness,
    measure_crash_detection,
    measure_lifeguard_intervals,
    measure_packet_loss,
    measure_partition_recovery,
    measure_pauses,
)
from simulator.network import NetworkConditions
from tests.simulation.builders import DEAD, SUSPECT, seeds


def test_an_idle_swim_sends_two_messages_a_member_a_period() -> None:
    """SWIM (2002), section 5: 2.0, whatever the size of the group."""
    for size in (10, 40):
        arena = Harness(
            1, SwimProtocol(), size, NetworkConditions.uniform(0.002, 0.001)
        )
        before = arena.traffic()
        arena.run(30)
        rate = arena.traffic().since(before).packets / size / 30
        assert rate == pytest.approx(2.0, abs=0.05)


def test_swim_suspects_first_after_e_over_e_minus_one_periods() -> None:
    """SWIM (2002), section 3.1: expected 1.58 periods, with random probes in step."""
    waits = []
    for seed in range(100):
        arena = Harness(
            seed,
            SwimProtocol(round_robin=False),
            24,
            NetworkConditions.uniform(0.002, 0.001),
        )
        arena.run(0.5)
        arena.hosts["n3"].kill()
        while not arena.observations_of(SUSPECT):
            arena.run(1)
        waits.append(arena.scheduler.now - 1.5)
    assert mean(waits) == pytest.approx(e / (e - 1), abs=0.25)


def test_in_laps_a_death_is_probed_within_two_laps() -> None:
    """SWIM (2002), section 4.3: 2n - 1 periods at most for each member."""
    arena = Harness(5, SwimProtocol(suspicion_mult=1000), 8)
    arena.run(3)
    arena.hosts["n3"].kill()
    arena.run(2 * 8 - 1 + 1)
    accusers = {word.observer for word in arena.observations_of(SUSPECT)}
    assert accusers == set(arena.running_except("n3"))


def test_patience_is_memberlists() -> None:
    """Measured with agents: of 4, one confirmation brings 24 s down to 11.38 s."""
    times = [MemberlistProtocol().suspicion_timeout(4, heard) for heard in range(3)]
    assert times == pytest.approx([24, 11.38, 4], abs=0.005)
    assert MemberlistProtocol(lha_suspicion=False).suspicion_timeout(4, 0) == 4


def test_memberlist_finds_a_death_when_serfs_agents_do() -> None:
    """16 agents in a lab: all know after 6.8 s [6.2 - 9.8]."""
    waits = [
        measure_crash_detection(MemberlistProtocol(), 16, seed).last
        for seed in range(12)
    ]
    known = [wait for wait in waits if wait is not None]
    assert len(known) == len(waits)
    assert median(known) == pytest.approx(6.8, abs=0.8)
    assert 5.0 < min(known) <= max(known) < 11.0


@seeds(2)
def test_who_was_called_dead_by_mistake_refutes(seed: int) -> None:
    """A member that stood still for 20 s is called dead, wakes and is alive for all."""
    arena = Harness(seed, MemberlistProtocol(), 12, LAB_NETWORK)
    arena.run(3)
    arena.pause(["n5"], 20)
    assert arena.all_consider(DEAD, "n5")
    arena.run(10)
    assert arena.membership_converged()
    assert arena.count_alarms().verdicts == 0


@seeds(2)
def test_serf_finds_the_other_half_of_a_cut_again(seed: int) -> None:
    """memberlist forgets after half a minute; Serf's reconnect heals."""
    alone = MemberlistProtocol(reconnect_interval=1e6)
    assert (
        measure_partition_recovery(
            alone, 8, seed, "half", duration=60, timeout=60
        ).contact
        == inf
    )
    assert (
        measure_partition_recovery(
            MemberlistProtocol(), 8, seed, "half", duration=60
        ).all_see
        < 60
    )


def test_lifeguard_spares_the_healthy() -> None:
    """Members that wake for a millisecond only blame others; less with Lifeguard."""
    membership, lifeguard, suspicion = (
        measure_lifeguard_intervals(team, 24, 1, 4, 8.0, 0.001, duration=40).deaths
        for team in map(lifeguard_variants(4).__getitem__, (0, 4, 2))
    )
    assert membership >= 4
    assert max(suspicion, lifeguard) <= membership / 4


def test_a_short_pause_is_survived_and_a_long_one_told() -> None:
    """One second is over before the suspicion is; five are noticed."""
    short = measure_pauses(MemberlistProtocol(), 16, 1, paused=1.0, times=5)
    long = measure_pauses(MemberlistProtocol(), 16, 1, paused=5.0, times=5)
    assert (short.called_dead, short.verdicts) == (0, 0)
    assert (long.pauses, long.told) == (5, 5)


def test_a_quarter_lost_buries_nobody() -> None:
    """As 16 agents in a lab with 25 % loss for a minute: none."""
    assert measure_packet_loss(MemberlistProtocol(), 16, 1, loss=0.25).verdicts == 0
