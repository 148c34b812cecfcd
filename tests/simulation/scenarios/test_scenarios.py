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
from testbed.simulator.nat_scenarios import NAT_SCRIPT, RELAY_SCRIPT, NatScenario
from testbed.simulator.remote_team_scenarios import RemoteTeamScenario
from testbed.simulator.scenarios import (
    FIRST_SCRIPT,
    FOURTH_SCRIPT,
    PAUSE_SCRIPT,
    SECOND_SCRIPT,
    THIRD_SCRIPT,
    Action,
    ClockScenario,
    FaultScenario,
    OverloadScenario,
    RestoreScenario,
)
from testbed.simulator.team_scenarios import TEAM_SCRIPT, TeamScenario
from tests.simulation.builders import seeds

# These seeds once exposed a bug. A seed only reproduces its scenario with the script
# under which it was found.

FIRST_SCRIPT_REGRESSIONS = (
    # A message was delivered before its author's previous one, without a gap marker.
    13,
    # With a wrong clock and a full disk, a node treated all incoming messages as old.
    63,
    # After a disk was briefly full, a reply was delivered before its parent.
    341,
)

SECOND_SCRIPT_REGRESSIONS = (
    # A paused node was late to notice a link that a power failure had broken.
    909000011,
    909000029,
    909000039,
)

THIRD_SCRIPT_REGRESSIONS = (
    # A node stayed suspected for half a minute after its clone was destroyed.
    2,
    6,
    23,
    # A node was declared dead after its clone was destroyed.
    26,
    # A node was declared dead (425) or suspected (457), because the alive messages that
    # it sent while its clone was running had been forgotten.
    425,
    457,
    # A node restarted without its stored state, and only one member considered it dead.
    1798178155722,
    # A node restarted without stored members or a seed, and did not join when pinged.
    1798179097349,
    # A node stayed suspected by the only member that knew it at its clone's address.
    1798179092624,
    1798179094312,
    1798179098550,
    # A node stayed dead to the only member that knew it at its clone's address.
    1798179094150,
    # A node was listed as alive at its destroyed clone's address for 14 seconds.
    1798179092590,
    1798179094243,
    # A restored backup recorded that a node had left, and one member believed it.
    1798180196847,
    # A node with poor local health needed two long probes to notice its isolation.
    1798180190524,
    # A node had only a dead member on disk, and no other node happened to ping it.
    1798194230791,
    # A member failed to reach a node at its new address, and then forgot the address.
    1798201709631,
    # After a restart, a reply depended on only one of two concurrent messages.
    1798202610558,
    # Two messages could not be written, and the second was fetched again first.
    1798202610808,
    # A member considered a node dead for several seconds despite having a link to it.
    1798203638009,
    # Missed messages arrived over two links, and the later part arrived first.
    1798222346796,
    # The simulated disk lost writes that a clean shutdown had synced.
    1798231635141,
)

FOURTH_SCRIPT_REGRESSIONS = (
    # A message's only reference to a missing one was in a deleted message before it, so
    # it was delivered first without a gap marker.
    9001272,
    9002629,
    9006255,
    # A node restarted during a partition, and waited 15 seconds to try its members
    # again, while they pinged the address of its clone.
    9007210,
    # Packet loss hid a pause from the verifier, although its probe had seen the pause.
    9008317,
    # A deleted message depended on a batch that had arrived but was still held back, so
    # the next message was delivered before that batch without a gap marker.
    14005090,
    # The checker expected a clone without links to receive the report of a pause.
    18000640,
    # The final check ran 54 ms after a node had published its name again.
    19002311,
)

NAT_SCRIPT_REGRESSIONS = (
    # The last relay became relayed itself when a relayed laptop moved to its subnet.
    12,
    # A laptop lost its member list in a power failure, and had no seed.
    19,
    27,
    # A laptop restarted while the only relay that it could reach was listed as left.
    1798264915113,
    # A laptop slept through a verdict, and nobody could confirm its own suspicion.
    1798264915249,
    # A laptop that woke up took more than five seconds to learn of a member's death.
    1798271634175,
    82000011,
    # Nobody confirmed a suspicion, because the others had an older verdict.
    1798271634259,
    # A laptop that woke up told restarted relays that a sleeping member was alive.
    5000016,
    # Witnesses that already listed a crashed relay as dead canceled every crash check.
    6000246,
    # A laptop that woke up probed members that had refuted before one that was dead.
    7200082,
    # A laptop's seeds were unreachable, and it then learned of the cluster from a
    # neighbor. It did not test its address, because it had already tried that network.
    7400037,
    # A laptop on a network without UDP waited eight seconds between reachability tests.
    7400059,
    # A laptop lost its relay, but waited out an earlier delay before dialing the other.
    11001433,
    # A laptop moved behind NAT while the only relay was restarting, and never tried it.
    16000111,
    # Laptops pinged their restarted relay once, before it had tested its address.
    17000459,
    # The simulator reported a link as silent once a retransmission had got through, so
    # a paused laptop looked as if it had vanished.
    17000517,
    # A laptop that woke up was slow to probe a member that the others no longer listed.
    1798906907106,
)

FILE_SCENARIO_REGRESSIONS = (
    # A relay restarted without its member list, and a laptop never introduced itself.
    12000742,
    # A node was told that a member was dead, but waited for its turn to probe it.
    11001330,
    12000860,
    # A laptop's probes were slowed down by a health score from its previous network.
    17000710,
    # The only relay restarted without its member list, and ignored the laptops' links.
    77000095,
)

OVERLOAD_REGRESSIONS = (
    # An isolated node needed three rounds of slow probes to suspect four members.
    53000011,
    # After a stall, a node in poor health waited for a whole stretched probe again.
    54000028,
    # The simulated stream repeated the messages that it had read ahead from disk.
    75100011,
)

TEAM_SCRIPT_REGRESSIONS = (
    # A new device crashed before it had stored the full roster. It hid the messages of
    # the devices that it had forgotten, and the checker did not expect them to return.
    7200071,
    # The checker did not wait for a removal that was being written to a slow disk.
    7400125,
    # An admin lost power just after a removal, and with it the only copy of the entry
    # that the removal named. A node could then never fetch the entries before that one.
    17001671,
)

REMOTE_TEAM_REGRESSIONS = (
    # A new device's only request for a reachability test failed, so it never found out
    # that it was behind NAT.
    59000309,
    59000588,
    # The checker expected two replicas of each file in a team of two devices.
    59000407,
    # The checker counted a removed device as a working relay.
    59000987,
    # The end of a partition made the checker forget that a laptop was still asleep.
    59300093,
    # A test by a relayed member kept a new device from asking relays on that network.
    59302264,
    # The checker expected a file to outlive its uploader and both replicas. All three
    # had been removed before the upload, but did not know it.
    59304202,
    # The checker expected a receipt in a team with only one device left.
    59305815,
    # The checker expected a corrupt file to be repaired from two removed replicas.
    59307526,
    # A node waited for a second accuser, but the other members had all joined later.
    59308231,
)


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
@pytest.mark.parametrize("seed", OVERLOAD_REGRESSIONS)
def test_overload_that_once_exposed_a_bug_violates_no_guarantee(seed: int) -> None:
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
@pytest.mark.parametrize(
    ("script", "seed"),
    [
        *((FIRST_SCRIPT, seed) for seed in FIRST_SCRIPT_REGRESSIONS),
        *((SECOND_SCRIPT, seed) for seed in SECOND_SCRIPT_REGRESSIONS),
        *((THIRD_SCRIPT, seed) for seed in THIRD_SCRIPT_REGRESSIONS),
        *((FOURTH_SCRIPT, seed) for seed in FOURTH_SCRIPT_REGRESSIONS),
    ],
)
def test_scenario_that_once_exposed_a_bug_violates_no_guarantee(
    script: dict[Action, int], seed: int
) -> None:
    assert_no_violations(FaultScenario(seed, script=script))


@pytest.mark.full
@pytest.mark.parametrize("seed", NAT_SCRIPT_REGRESSIONS)
def test_nat_scenario_that_once_exposed_a_bug_violates_no_guarantee(seed: int) -> None:
    assert_no_violations(NatScenario(seed, script=NAT_SCRIPT))


@pytest.mark.full
@pytest.mark.parametrize("seed", FILE_SCENARIO_REGRESSIONS)
def test_file_scenario_that_once_exposed_a_bug_violates_no_guarantee(seed: int) -> None:
    assert_no_violations(FileScenario(seed))


@pytest.mark.full
@pytest.mark.parametrize("seed", TEAM_SCRIPT_REGRESSIONS)
def test_team_scenario_that_once_exposed_a_bug_violates_no_guarantee(seed: int) -> None:
    assert_no_violations(TeamScenario(seed, script=TEAM_SCRIPT))


@pytest.mark.full
@pytest.mark.parametrize("seed", REMOTE_TEAM_REGRESSIONS)
def test_remote_team_scenario_that_once_exposed_a_bug_violates_no_guarantee(
    seed: int,
) -> None:
    assert_no_violations(RemoteTeamScenario(seed))
