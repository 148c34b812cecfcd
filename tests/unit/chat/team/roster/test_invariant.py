"""The roster's invariant in random histories, and planted bugs that violate it."""

import inspect
import runpy
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from gossipchat.chat.team.roster import evaluation
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import RosterStatement, Team
from tests.unit.chat.team.roster.histories import History
from tests.unit.chat.team.roster.oracle import ADMIN, OWNER, Oracle, Outcome

# Each worker would otherwise build its own cache of histories.
shares_histories = pytest.mark.xdist_group("roster histories")

CI_HISTORIES = 250

Evaluate = Callable[[Team, Iterable[RosterStatement]], TeamRoster]


class Trial(NamedTuple):
    """
    A random roster history, an attack on it, and the reference implementation's result.
    """

    seed: int
    team: Team
    statements: list[RosterStatement]
    expected: Outcome
    essential: list[RosterStatement]
    """The statements, without those that powerless devices signed and nobody
    ratified."""
    forgeries: list[RosterStatement]
    """Further statements by the powerless devices, which include all removed ones."""
    partial: list[RosterStatement]
    """What a node has if some of the statements and forgeries are withheld."""
    expected_of_partial: Outcome


def build_trial(seed: int) -> Trial:
    history = History(seed)
    statements = history.statements
    oracle = Oracle(history.team, statements)
    expected = oracle.outcome()
    ratified = oracle.ratified(OWNER) | oracle.ratified(ADMIN)
    signers = {*expected.primaries.values(), *history.team.root_keys}
    history.new_device()
    powerless = [key for key in history.keys if key not in signers]
    roster = history.roster()
    forgeries = [history.attack(powerless, roster) for _ in range(6)]
    partial = [item for item in statements + forgeries if history.rng.random() < 0.85]
    return Trial(
        seed=seed,
        team=history.team,
        statements=statements,
        expected=expected,
        essential=[
            item for item in statements if item.signer in signers or item.id in ratified
        ],
        forgeries=forgeries,
        partial=partial,
        expected_of_partial=Oracle(history.team, partial).outcome(),
    )


cached_trial = cache(build_trial)


def outcome_of(roster: TeamRoster) -> Outcome:
    return Outcome(
        roles={key: person.role for key, person in roster.people.items()},
        primaries={key: person.primary for key, person in roster.people.items()},
        devices=dict(roster.devices),
        cutoffs=dict(roster.cutoffs),
        counting=set(roster.counting),
    )


def check_trial(trial: Trial, evaluate: Evaluate) -> None:
    team = trial.team
    roster = evaluate(team, trial.statements)
    assert outcome_of(roster) == trial.expected
    assert outcome_of(evaluate(team, trial.partial)) == trial.expected_of_partial

    # Removed devices change nothing, whether they withhold statements or add some.
    everything = trial.statements + trial.forgeries
    attacked = evaluate(team, everything)
    for other in (attacked, evaluate(team, trial.essential)):
        assert outcome_of(other) == trial.expected
        assert other.label == roster.label
        assert other.people == roster.people
        assert other.former_devices == roster.former_devices

    rng = Random(trial.seed)
    delivery = everything + rng.choices(everything, k=5)
    rng.shuffle(delivery)
    assert evaluate(team, delivery) == attacked

    # A node that stores only what it retains catches up from a peer that does the same.
    stored: list[RosterStatement] = []
    for received in (delivery[::3], delivery[1::3], delivery[2::3]):
        stored = list(evaluate(team, stored + received).retained.values())
    assert evaluate(team, [*stored, *attacked.retained.values()]) == attacked


def check_seeds(seeds: Iterable[int], build: Callable[[int], Trial]) -> None:
    for seed in seeds:
        try:
            check_trial(build(seed), evaluate)
        except AssertionError as exc:
            exc.add_note(f"seed {seed}")
            raise


@pytest.mark.promise("admins")
@pytest.mark.full
@shares_histories
def test_roster_matches_the_reference_implementation_in_random_histories() -> None:
    check_seeds(range(CI_HISTORIES), cached_trial)


def test_roster_matches_the_reference_implementation_in_rare_histories() -> None:
    """New owners discard their own invitations, and an overruled removal returns."""
    check_seeds([1604, 1959, 5488], build_trial)


@pytest.mark.soak
@pytest.mark.parametrize("first_seed", range(0, 10_000, 100))
def test_roster_matches_the_reference_implementation_in_10000_random_histories(
    first_seed: int,
) -> None:
    check_seeds(range(first_seed, first_seed + 100), build_trial)


PLANTED_BUGS = {
    "anyone is the root": ("if statement.signer in self.team.root_keys", ""),
    "anyone can use a grant": ("statement.signer == first.device", "True"),
    "keeping adds power": ("if grant.body.rank is rank]", "]"),
    "equal ranks remove": (
        "rank > self._role_of(person)",
        "rank >= self._role_of(person)",
    ),
    "admin undoes the owner's removal": (
        "not self._was_removed_above_admins(person)",
        "True",
    ),
    "backdating works": ("not higher or higher[-1].id in grant.replaces", "True"),
    "replacement beats removal": ("body.role is not None, -body", "False, -body"),
    "limits depend on arrival order": (
        "sorted(statements, key=lambda statement: statement.id)",
        "statements",
    ),
    "higher hash wins": ("-body.number, grant.id)", "-body.number, grant.id[::-1])"),
    "root keeps nothing": (
        "= winner\n        self.ratified.update(winner.body.ratified)",
        "= winner",
    ),
    "owner keeps nothing": ("if rank is TeamRank.OWNER and", "if False and"),
    "ratified grants keep": (" and winner.body.authority == self.owner_grant", ""),
    "losing grants keep": (
        "self.counting[grant.id] = ",
        "self.ratified.update(grant.body.ratified); self.counting[grant.id] = ",
    ),
    "former owner's old grant returns": (
        "in sorted(grants, key=_precedence, reverse=True)",
        "in [min(grants, key=_precedence)]",
    ),
    "removed primary signs": ("if self._can_sign(grant) else []", ""),
    "admin removes admin's device": ("(device, 0) > self", "(device, 0) >= self"),
    "list names any person": ("body.devices[:1] == grant.devices[:1]", "True"),
    "unlinked device returns": ("not self.removed_by_lists.rejects(proof)", "True"),
    "lower rank uncovers entries": ("ranks[max(ranks)]", "ranks[min(ranks)]"),
    "equal rank uncovers entries": ("if not records[0].is_final", "if True"),
    "void statements change the label": (
        "in self.counting.items() if item.body.former",
        "in self.statements.items() if item.body.former",
    ),
    "floods are unlimited": ("large[:MAX_LARGE_STATEMENTS]", "large"),
}


@pytest.mark.soak
@shares_histories
@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_random_roster_histories_catch_a_planted_bug(bug: str, tmp_path: Path) -> None:
    """The bug is planted in a private copy of the module."""
    correct, wrong = PLANTED_BUGS[bug]
    source = inspect.getsource(evaluation)
    assert source.count(correct) == 1
    path = tmp_path / "mutant.py"
    path.write_text(source.replace(correct, wrong))
    namespace = runpy.run_path(str(path))

    def check_all() -> None:
        for seed in range(CI_HISTORIES):
            check_trial(cached_trial(seed), namespace["evaluate"])

    with pytest.raises(AssertionError):
        check_all()
