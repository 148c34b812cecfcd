"""Test the invariant checks by confirming that they detect deliberate bugs."""

import warnings
from collections.abc import Mapping

import pytest

from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.replication.machine import Replication
from testbed.simulator.cluster import Components
from testbed.simulator.delivery_scenarios import BlockedScenario
from testbed.simulator.invariants import (
    DETECTION_DEADLINE,
    ISOLATION_DEADLINE,
    Guarantee,
    InvariantChecker,
)
from testbed.simulator.nat_scenarios import NAT_SCRIPT, NatScenario
from testbed.simulator.scenarios import (
    SCRIPT,
    Action,
    FaultScenario,
    delete,
    edit,
    say,
    say_secret,
)
from testbed.simulator.team_scenarios import TEAM_SCRIPT, TeamScenario
from tests.simulation.builders import start_cluster
from tests.simulation.scenarios.mutants import (
    MUTANTS,
    NO_FAILURE_DETECTION,
    ROUTING_MUTANTS,
    TEAM_MUTANTS,
    AsksAboutUnwrittenEntries,
    AsksOnlyAboutItsOwnEntries,
    Mutant,
)

MAX_SEEDS = 200

WITHOUT_AMENDMENTS = {**SCRIPT, say: 10, say_secret: 0, edit: 0, delete: 0}
"""The script to which the mutants' known seeds refer, unless they name another."""

STALE_MUTANT_ERRORS = ("AttributeError", "TypeError", "NameError")
"""Exceptions that suggest a mutant no longer matches the code that it overrides."""


@pytest.mark.soak
@pytest.mark.parametrize("name", MUTANTS)
def test_node_with_a_planted_bug_violates_a_guarantee_in_some_scenario(
    name: str,
) -> None:
    assert_caught(MUTANTS[name], FaultScenario, default_script=WITHOUT_AMENDMENTS)


@pytest.mark.soak
@pytest.mark.parametrize("name", ROUTING_MUTANTS)
def test_node_with_a_planted_routing_bug_violates_a_guarantee_in_some_scenario(
    name: str,
) -> None:
    assert_caught(ROUTING_MUTANTS[name], NatScenario, default_script=NAT_SCRIPT)


@pytest.mark.soak
@pytest.mark.parametrize("name", TEAM_MUTANTS)
def test_node_with_a_planted_team_bug_violates_a_guarantee_in_some_scenario(
    name: str,
) -> None:
    assert_caught(TEAM_MUTANTS[name], TeamScenario, default_script=TEAM_SCRIPT)


@pytest.mark.full
@pytest.mark.parametrize(
    ("mutant", "complaint"),
    [
        (AsksOnlyAboutItsOwnEntries, "does not warn"),
        (AsksAboutUnwrittenEntries, "although nothing is stuck"),
    ],
)
def test_checker_reports_both_a_missing_and_a_false_warning_about_delivery(
    mutant: type[Replication], complaint: str
) -> None:
    components = Components(replication=mutant)
    assert any(
        complaint in violation.description
        for seed in range(20)
        for violation in BlockedScenario(seed, components=components).run()
    )


def assert_caught(
    mutant: Mutant, create: type[FaultScenario], default_script: Mapping[Action, int]
) -> None:
    for seed in (mutant.known_seed, *range(MAX_SEEDS)):
        scenario = create(
            seed,
            script=mutant.script or default_script,
            components=mutant.components,
            membership_config=mutant.config,
        )
        if violations := scenario.run():
            report = "\n".join(map(str, violations))
            is_stale = any(error in report for error in STALE_MUTANT_ERRORS)
            assert not is_stale, f"the mutant needs to be updated: {report}"
            if seed != mutant.known_seed:
                advice = f"set the mutant's known_seed to {seed} to avoid this search"
                warnings.warn(advice, stacklevel=2)
            return
    pytest.fail(f"the mutant survived {MAX_SEEDS} seeds")


@pytest.mark.parametrize(
    ("pause_limit", "complaint"),
    [(0.0, "into a pause"), (60.0, "has not declared")],
    ids=["too-early", "too-late"],
)
def test_checker_reports_a_paused_member_declared_dead_too_early_or_too_late(
    pause_limit: float, complaint: str
) -> None:
    config = MembershipConfig(pause_limit=pause_limit)
    cluster = start_cluster(1, size=4, membership_config=config)
    checker = InvariantChecker(cluster)
    cluster.observer = checker

    cluster.pause("n2")
    checker.check_member_lists()
    cluster.run(DETECTION_DEADLINE + 1)
    checker.check_member_lists()

    assert len(checker.violations) == 3
    assert all(complaint in violation.description for violation in checker.violations)


@pytest.mark.parametrize("with_dead_clone", [False, True])
@pytest.mark.parametrize(
    ("detects_failures", "expected_violations"), [(True, 0), (False, 8)]
)
def test_checker_reports_unreachable_members_that_are_still_listed_as_alive(
    detects_failures: bool, expected_violations: int, with_dead_clone: bool
) -> None:
    """
    Without failure detection, each of the four nodes still lists the two nodes across
    the partition as alive. The checker must report this even if one of the nodes has a
    dead clone.
    """
    config = None if detects_failures else NO_FAILURE_DETECTION
    cluster = start_cluster(1, size=4, membership_config=config)
    if with_dead_clone:
        cluster.start_clone("n2", hostname="clone")
        cluster.crash("clone")
    checker = InvariantChecker(cluster)

    cluster.partition(["n0", "n1"], ["n2", "n3"])
    for _ in range(int(DETECTION_DEADLINE) + 2):
        checker.check_member_lists()
        cluster.run(1)

    violations = checker.violations
    assert (
        len({violation.description for violation in violations}) == expected_violations
    )
    assert {violation.guarantee for violation in violations} <= {
        Guarantee.HONEST_STATUS
    }


@pytest.mark.parametrize(
    ("max_wait", "deadline"), [(0.0, ISOLATION_DEADLINE), (0.6, DETECTION_DEADLINE)]
)
def test_checker_gives_an_isolated_node_more_time_only_if_it_stalls(
    max_wait: float, deadline: float
) -> None:
    cluster = start_cluster(1, size=3, membership_config=NO_FAILURE_DETECTION)
    cluster.limit_cpu("n0", 0.1, max_wait=max_wait)
    checker = InvariantChecker(cluster)
    cluster.partition(["n0"], ["n1", "n2"])
    checker.check_member_lists()

    cluster.run(deadline + 0.1)
    checker.check_member_lists()

    assert any(each.description.startswith("n0 ") for each in checker.violations)
