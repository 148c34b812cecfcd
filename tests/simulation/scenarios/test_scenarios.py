"""
Run random fault scenarios, and check that none of them violates a guarantee.

In each scenario, five nodes exchange messages while processes, hosts, disks, clocks and
the network fail. Set ``GOSSIPCHAT_SEED=17`` to replay one seed, or run ``make chaos``
to try new ones. See docs/how-to/use-the-simulator.md.
"""

import pytest

from testbed.simulator.delivery_scenarios import (
    BlockedMixedScenario,
    BlockedNatScenario,
    BlockedRetentionScenario,
    BlockedScenario,
    BlockedTeamScenario,
)
from testbed.simulator.file_scenarios import FileScenario
from testbed.simulator.nat_scenarios import RELAY_SCRIPT, NatScenario
from testbed.simulator.remote_team_scenarios import RemoteTeamScenario
from testbed.simulator.scenarios import (
    PAUSE_SCRIPT,
    ClockScenario,
    FaultScenario,
    OverloadScenario,
    RestoreScenario,
)
from testbed.simulator.team_scenarios import TeamScenario
from tests.simulation.builders import seeds

FALSE_ALARMS = (
    # The checker expected two replicas of each file in a team of two devices.
    59000407,
    # The checker counted a removed device as a working relay.
    59000987,
    # The end of a partition made the checker forget that a laptop was still asleep.
    59300093,
    # The checker expected a file to outlive its uploader and both replicas. All three
    # had been removed before the upload, but did not know it.
    59304202,
    # The checker expected a receipt in a team with only one device left.
    59305815,
    # The checker expected a corrupt file to be repaired from two removed replicas.
    59307526,
)
"""Seeds of the remote team that need an exception in the checker, which has no test of
its own. Delete a seed once it passes without that exception."""


def assert_no_violations(scenario: FaultScenario) -> None:
    violations = scenario.run()
    assert not violations, "\n".join(map(str, violations))


@pytest.mark.promise("durability")
@seeds(100, in_ci=10)
def test_random_fault_scenario_violates_no_guarantee(seed: int) -> None:
    assert_no_violations(FaultScenario(seed))


@pytest.mark.full
@seeds(20, in_ci=5)
def test_random_restores_from_snapshots_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(RestoreScenario(seed))


@pytest.mark.full
@pytest.mark.promise("clocks")
@seeds(10, in_ci=4)
def test_random_wrong_clocks_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(ClockScenario(seed))


@pytest.mark.full
@seeds(6)
def test_random_faults_on_overloaded_hosts_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(OverloadScenario(seed))


@pytest.mark.full
@seeds(12, in_ci=2)
@pytest.mark.parametrize(
    "create",
    [
        BlockedScenario,
        BlockedNatScenario,
        BlockedTeamScenario,
        BlockedMixedScenario,
        BlockedRetentionScenario,
    ],
)
def test_random_blocked_links_cause_a_warning_exactly_when_messages_are_stuck(
    create: type[FaultScenario], seed: int
) -> None:
    assert_no_violations(create(seed))


@pytest.mark.full
def test_answers_get_through_although_a_laptops_links_keep_stalling() -> None:
    assert_no_violations(BlockedNatScenario(86010))


@pytest.mark.full
def test_warning_lasts_while_a_newcomer_sends_other_entries() -> None:
    assert_no_violations(BlockedTeamScenario(87002))


@pytest.mark.full
def test_member_behind_a_stalling_link_learns_that_stuck_entries_have_expired() -> None:
    assert_no_violations(BlockedRetentionScenario(8004))


@pytest.mark.full
def test_warning_outlasts_the_link_to_a_relay_that_is_waiting_too() -> None:
    assert_no_violations(BlockedRetentionScenario(5024))


@pytest.mark.full
def test_member_keeps_waiting_while_its_neighbor_is_stuck_on_another_feed() -> None:
    assert_no_violations(BlockedMixedScenario(30062))


@pytest.mark.full
def test_one_short_entry_that_arrives_in_order_does_not_end_a_warning() -> None:
    assert_no_violations(BlockedMixedScenario(30068))


@pytest.mark.full
def test_time_of_an_outdated_offer_is_not_carried_over_to_new_entries() -> None:
    assert_no_violations(BlockedMixedScenario(30098))


@pytest.mark.full
def test_relays_old_report_of_a_stall_does_not_keep_expired_entries_stuck() -> None:
    assert_no_violations(BlockedRetentionScenario(30010))


@pytest.mark.full
def test_stream_does_not_wait_for_an_entry_that_has_expired_two_hops_away() -> None:
    assert_no_violations(BlockedRetentionScenario(40030))


@pytest.mark.full
@pytest.mark.parametrize("seed", [40111, 40170])
def test_warning_does_not_continue_with_an_entry_that_was_just_written(
    seed: int,
) -> None:
    assert_no_violations(BlockedMixedScenario(seed))


@pytest.mark.full
@pytest.mark.parametrize("seed", [40093, 70004])
def test_warning_ends_promptly_although_questions_cross_a_stalling_link(
    seed: int,
) -> None:
    assert_no_violations(BlockedRetentionScenario(seed))


@pytest.mark.full
def test_warning_of_the_sender_outlasts_the_first_arrival_after_a_heal() -> None:
    assert_no_violations(BlockedRetentionScenario(40160))


@pytest.mark.full
def test_retention_behind_a_silent_link_does_not_end_a_warning() -> None:
    assert_no_violations(BlockedRetentionScenario(50105))


@pytest.mark.full
def test_relay_does_not_report_an_entry_as_expired_while_it_is_fetching_it() -> None:
    assert_no_violations(BlockedRetentionScenario(60049))


@pytest.mark.full
def test_warning_survives_an_expiry_although_few_questions_get_through() -> None:
    assert_no_violations(BlockedRetentionScenario(1798906907107))


@pytest.mark.full
def test_expired_offer_is_withdrawn_from_a_member_that_is_taken_for_dead() -> None:
    assert_no_violations(BlockedRetentionScenario(80083))


@pytest.mark.full
@pytest.mark.parametrize("seed", [24, 83])
def test_questions_from_a_member_and_its_clone_do_not_restart_a_wait(seed: int) -> None:
    assert_no_violations(FaultScenario(seed))


@pytest.mark.full
def test_true_warning_about_a_member_is_not_checked_against_its_clone() -> None:
    assert_no_violations(RestoreScenario(1798890459102))


@pytest.mark.full
def test_placeholder_of_a_deleted_reply_need_not_wait_for_its_parent() -> None:
    assert_no_violations(RestoreScenario(52000000))


@pytest.mark.full
@seeds(10, in_ci=4)
def test_random_fault_scenario_with_nat_violates_no_guarantee(seed: int) -> None:
    assert_no_violations(NatScenario(seed))


@pytest.mark.full
@seeds(2)
def test_random_faults_during_file_transfers_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(FileScenario(seed))


@pytest.mark.full
@seeds(8, in_ci=2)
def test_random_roster_changes_and_faults_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(TeamScenario(seed))


@pytest.mark.full
@seeds(4, in_ci=2)
def test_random_faults_in_a_team_with_nat_and_files_violate_no_guarantee(
    seed: int,
) -> None:
    assert_no_violations(RemoteTeamScenario(seed))


@pytest.mark.full
@seeds(3)
def test_random_failures_of_one_relay_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(NatScenario(seed, script=RELAY_SCRIPT))


@pytest.mark.full
@seeds(4)
def test_random_pauses_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(FaultScenario(seed, size=8, script=PAUSE_SCRIPT))


@pytest.mark.full
@pytest.mark.parametrize("seed", FALSE_ALARMS)
def test_checker_does_not_repeat_a_false_alarm(seed: int) -> None:
    assert_no_violations(RemoteTeamScenario(seed))
