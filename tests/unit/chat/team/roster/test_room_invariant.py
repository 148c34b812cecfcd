"""Randomized tests that only a private room's admins can change its membership."""

import inspect
import runpy
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster import evaluation
from gossipchat.chat.team.roster.changes import sign_grant, statements_to_review
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import (
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
    public_key_of,
)
from tests.unit.chat.team.roster.oracle import ADMIN, Oracle

CI_HISTORIES = 120
STEPS = 16

PEOPLE = [PersonId(f"{number:032x}") for number in range(6)]
CREATOR = PEOPLE[0]
KEYS = {
    person: [
        Ed25519PrivateKey.from_private_bytes(bytes([number, device]) * 16)
        for device in range(2)
    ]
    for number, person in enumerate(PEOPLE)
}
SIGNERS = {person: set(map(public_key_of, keys)) for person, keys in KEYS.items()}
ROOM = Team.from_recovery_key(AuthorKey(bytes(32))).room(CREATOR, b"nonce", SIGNERS)

Evaluate = Callable[[Team, Iterable[RosterStatement]], TeamRoster]


class RoomOracle(Oracle):
    """The reference implementation of the roster rules, adapted for private rooms."""

    def roles(self) -> dict[PersonId, int]:
        return {
            person: self.role(person) for person in self.people if self.role(person)
        }

    def _is_closed(self, person: PersonId, rank: int) -> bool:
        return False

    def _signed_by(self, person: PersonId, above: int) -> set[StatementId]:
        holder = self.grant_above(person, above)
        keys = [
            key
            for key, grant in self.grants.items()
            if grant.authority == holder
            and grant.rank == self.role(person, above)
            and self.statements[key].signer in SIGNERS[person]
        ]
        return self._limited(keys)


class RoomHistory:
    """
    A randomly generated series of membership changes in a private room.

    Some changes are signed without knowledge of the latest ones, as in a partition.

    Attributes:
        statements: The honest changes, mixed with forgeries.
        forgeries: Further statements by everyone who is not an admin at the end.
    """

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._rng = Random(seed)
        creation = sign_grant(
            evaluate(ROOM, ()),
            KEYS[CREATOR][0],
            signer=None,
            person=CREATOR,
            role=TeamRank.OWNER,
            keep=(),
        )
        self.statements = [creation]
        for person in PEOPLE[1:3]:
            self._change(self.statements, CREATOR, person, TeamRank.ADMIN)
        for _ in range(STEPS):
            self._step()

        oracle = RoomOracle(ROOM, self.statements)
        self.roles = oracle.roles()
        self.ratified = oracle.ratified(ADMIN)
        self.powerless = [each for each in PEOPLE if self.roles.get(each, 0) < ADMIN]
        self.forgeries = [
            self._forge(person) for person in self.powerless for _ in range(3)
        ]
        everything = self.statements + self.forgeries
        self.partial = [each for each in everything if self._rng.random() < 0.85]
        self.roles_of_partial = RoomOracle(ROOM, self.partial).roles()

    def _step(self) -> None:
        rng = self._rng
        if rng.random() < 0.25:
            self.statements.append(self._forge(rng.choice(PEOPLE[1:])))
            return
        unseen = rng.choice([0, 0, 1, 2, 3])
        seen = self.statements[: max(1, len(self.statements) - unseen)]
        people = evaluate(ROOM, seen).people
        signer = rng.choice([key for key in people if people[key].role >= ADMIN])
        roles = [None, None, TeamRank.MEMBER]
        if signer == CREATOR:
            roles += [TeamRank.ADMIN] * 2
        # The change is refused if the signer does not outrank the person.
        with suppress(RefusedError):
            self._change(seen, signer, rng.choice(PEOPLE[1:]), rng.choice(roles))

    def _change(
        self,
        seen: list[RosterStatement],
        signer: PersonId,
        person: PersonId,
        role: TeamRank | None,
    ) -> None:
        """Sign a valid role change, and check that nobody else's role is affected."""
        before = evaluate(ROOM, seen)
        review = statements_to_review(before, person, before.people[signer].role)
        statement = sign_grant(
            before,
            self._rng.choice(KEYS[signer]),
            signer=signer,
            person=person,
            role=role,
            keep=[each.id for each in review],
        )
        expected = roles_in(before) | {person: role or 0}
        after = roles_in(evaluate(ROOM, [*seen, statement]))
        assert after == {key: rank for key, rank in expected.items() if rank}, self.seed
        self.statements.append(statement)

    def _forge(self, signer: PersonId) -> RosterStatement:
        """
        Forge a random role change. As its authority, the change cites an earlier
        statement, usually one about the signer.
        """
        rng = self._rng
        own = [each for each in self.statements if each.body.person == signer]
        holder = rng.choice(own if own and rng.random() < 0.8 else self.statements)
        person = rng.choice(PEOPLE)
        about = [each.id for each in self.statements if each.body.person == person]
        rank = rng.choice([TeamRank.ADMIN, TeamRank.ADMIN, TeamRank.OWNER])
        grant = RosterGrant(
            authority=holder.id,
            rank=rank,
            person=person,
            role=rng.choice([None, TeamRank(rank - 1)]),
            admission=rng.randrange(3),
            number=rng.randrange(3),
            replaces=tuple(rng.sample(about, min(len(about), 3))),
            ratified=tuple(each.id for each in rng.sample(self.statements, 2)),
        )
        return RosterStatement.sign(ROOM, rng.choice(KEYS[signer]), grant)


cached_history = cache(RoomHistory)


def roles_in(roster: TeamRoster) -> dict[PersonId, int]:
    return {key: person.role for key, person in roster.people.items()}


def check_history(history: RoomHistory, evaluate: Evaluate) -> None:
    roster = evaluate(ROOM, history.statements)
    assert roles_in(roster) == history.roles, history.seed
    assert roles_in(evaluate(ROOM, history.partial)) == history.roles_of_partial

    # Members and removed people change nothing, by adding or withholding statements.
    everything = history.statements + history.forgeries
    attacked = evaluate(ROOM, everything)
    powerless = {key for person in history.powerless for key in SIGNERS[person]}
    essential = [
        each
        for each in history.statements
        if each.signer not in powerless or each.id in history.ratified
    ]
    assert attacked.people == roster.people, history.seed
    assert evaluate(ROOM, essential).people == roster.people, history.seed

    rng = Random(history.seed)
    delivery = everything + rng.choices(everything, k=5)
    rng.shuffle(delivery)
    assert evaluate(ROOM, delivery) == attacked, history.seed

    # After retention, a new member is sent only the statements that count.
    assert evaluate(ROOM, attacked.counting.values()).people == roster.people


@pytest.mark.full
@pytest.mark.promise("private-rooms")
def test_only_admins_affect_membership_in_random_room_histories() -> None:
    for seed in range(CI_HISTORIES):
        check_history(cached_history(seed), evaluate)


@pytest.mark.soak
@pytest.mark.parametrize("first_seed", range(0, 10_000, 1000))
def test_only_admins_affect_membership_in_ten_thousand_room_histories(
    first_seed: int,
) -> None:
    for seed in range(first_seed, first_seed + 1000):
        check_history(RoomHistory(seed), evaluate)


PLANTED_BUGS = {
    "anyone can use a grant": (
        "statement.signer in self.team.signers.get(grant.person, ())",
        "True",
    ),
    "nobody can be invited back": ("(-body.admission, ", "(0, "),
    "admins cannot invite back": (" or self.team.signers is not None:", ":"),
    "backdating works": ("not higher or higher[-1].id in grant.replaces", "True"),
    "owner keeps nothing": ("if rank is TeamRank.OWNER and", "if False and"),
}


@pytest.mark.parametrize("bug", PLANTED_BUGS)
def test_random_room_histories_detect_a_planted_bug(bug: str, tmp_path: Path) -> None:
    """
    Check that the randomized tests are sensitive enough: they must fail when a known
    bug is inserted into a temporary copy of the ``evaluation`` module.
    """
    correct, wrong = PLANTED_BUGS[bug]
    source = inspect.getsource(evaluation)
    assert source.count(correct) == 1
    path = tmp_path / "mutant.py"
    path.write_text(source.replace(correct, wrong))
    namespace = runpy.run_path(str(path))

    def check_all() -> None:
        for seed in range(CI_HISTORIES):
            check_history(cached_history(seed), namespace["evaluate"])

    with pytest.raises(AssertionError):
        check_all()
