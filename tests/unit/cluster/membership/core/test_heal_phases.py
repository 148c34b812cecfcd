"""Tests for the phases through which a node passes during a heal."""

from gossipchat.cluster.membership.core.heal_phases import HealPhase, HealProgress
from gossipchat.cluster.membership.core.workload import Pace


def test_heal_passes_through_every_phase_and_ends_by_itself() -> None:
    heal = HealProgress(Pace())
    phases = [heal.phase(0)]

    for event in (heal.contact_made, heal.comparison_started, heal.frame_sent):
        event(10)
        phases.append(heal.phase(10))
    phases.append(heal.phase(11.5))

    assert phases == list(HealPhase)
    assert heal.phase(14.5) is HealPhase.IDLE


def test_comparison_without_a_result_may_be_repeated_after_a_second() -> None:
    heal = HealProgress(Pace())

    heal.comparison_started(10)
    heal.contact_made(10.5)

    assert not heal.may_compare(10.9)
    assert heal.may_compare(11.1)
    assert heal.is_under_way(11.1)


def test_late_signs_of_the_same_heal_do_not_move_a_node_backward() -> None:
    heal = HealProgress(Pace())
    heal.frame_sent(10)

    heal.contact_made(10.1)
    heal.comparison_started(10.2)

    assert heal.phase(10.3) is HealPhase.SPREADING


def test_phases_last_longer_on_a_node_that_runs_late() -> None:
    pace = Pace()
    heal = HealProgress(pace)
    heal.frame_sent(10)

    pace.record_stall(1.0, now=11)

    assert heal.phase(11.5) is HealPhase.SPREADING
