"""The checks have teeth: a node with one rule broken does not get past them."""

import pytest

from simulator.invariants import DETECTION_DEADLINE, InvariantChecker
from simulator.scenarios import FaultScenario
from tests.simulation.builders import start_cluster
from tests.simulation.scenarios.mutants import ASLEEP, MUTANTS

WITHIN = 200
"""Seeds within which each must be caught."""


@pytest.mark.parametrize("name", MUTANTS)
def test_a_broken_rule_is_noticed(name: str) -> None:
    """Some seed of 200 breaks a promise: usually the one that did so before."""
    mutant = MUTANTS[name]
    for seed in (mutant.caught, *range(WITHIN)):
        play = FaultScenario(
            seed, components=mutant.species, membership_config=mutant.config
        )
        if broken := play.run():
            stale = ("AttributeError", "TypeError", "NameError")
            assert not any(one in str(broken) for one in stale), "the mutant is stale"
            return
    raise AssertionError(f"{WITHIN} seeds, and nobody noticed")


@pytest.mark.parametrize("copied", [False, True])
@pytest.mark.parametrize("asleep", [False, True])
def test_who_shows_the_cut_off_as_alive_is_noticed(asleep: bool, copied: bool) -> None:
    """Promise 6: four in halves; a copy of one that has ended hides nothing."""
    world = start_cluster(1, 4, membership_config=ASLEEP if asleep else None)
    if copied:
        world.start_clone("n2", "twin")
        world.crash("twin")
    witness = InvariantChecker(world)
    world.partition(["n0", "n1"], ["n2", "n3"])
    for _ in range(int(DETECTION_DEADLINE) + 2):
        witness.check_member_lists()
        world.run(1)
    assert len({broken.description for broken in witness.violations}) == (
        8 if asleep else 0
    )
    assert {broken.guarantee for broken in witness.violations} <= {6}
