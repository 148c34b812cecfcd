"""
Run random fault scenarios, and check that none of them violates a guarantee.

In each scenario, five nodes exchange messages while processes, hosts, disks, clocks and
the network fail. Set ``GOSSIPCHAT_SEED=17`` to replay one seed, or run ``make chaos``
to try new ones. See docs/explanation/testing.md.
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
from testbed.simulator.partial_scenarios import (
    PartialNatScenario,
    PartialScenario,
    PartialTeamScenario,
)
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
@seeds(12)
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
def test_random_blocked_links_cause_no_missing_or_false_warning(
    create: type[FaultScenario], seed: int
) -> None:
    assert_no_violations(create(seed))


@pytest.mark.full
@pytest.mark.promise("partitions")
@seeds(16)
@pytest.mark.parametrize(
    "create", [PartialScenario, PartialNatScenario, PartialTeamScenario]
)
def test_random_partial_partitions_are_masked_by_detours(
    create: type[FaultScenario], seed: int
) -> None:
    assert_no_violations(create(seed))


@pytest.mark.soak
def test_a_third_of_the_blocked_scenarios_without_retention_demand_a_warning() -> None:
    """The others would also pass with nodes that never warn."""
    demands = []
    for create in (BlockedScenario, BlockedNatScenario, BlockedTeamScenario):
        for seed in range(12):
            scenario = create(seed)
            scenario.run()
            demands.append(scenario.delivery.has_demanded_warning)
    assert sum(demands) >= len(demands) / 3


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
@seeds(8)
def test_random_roster_changes_and_faults_violate_no_guarantee(seed: int) -> None:
    assert_no_violations(TeamScenario(seed))


@pytest.mark.full
@seeds(4)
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
