"""
A second reading of docs/reference/roster-rules.md, to compare ``evaluate`` with.

It shares only the statement types with the implementation. Instead of making passes
over mutable state, it defines each term of the specification by a recursive query. It
therefore finds mistakes in the code, but shares any mistake in the rules.
"""

from collections.abc import Iterable
from functools import cache
from itertools import pairwise
from typing import NamedTuple

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    DeviceProof,
    FormerDevice,
    PersonDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
)
from gossipchat.cluster.log.device_limits import Cutoff

MEMBER, ADMIN, OWNER, ROOT = range(1, 5)


class Outcome(NamedTuple):
    """The parts of a roster that a removed device must not be able to change."""

    roles: dict[PersonId, int]
    primaries: dict[PersonId, AuthorKey | None]
    devices: dict[AuthorKey, PersonId]
    cutoffs: dict[PersonDevice, frozenset[Cutoff]]
    counting: set[StatementId]


class Oracle:
    """
    A simple reference implementation of the roster rules, to compare the real one with.
    """

    def __init__(self, team: Team, statements: Iterable[RosterStatement]) -> None:
        """Index the statements."""
        self.team = team
        self.statements = {statement.id: statement for statement in statements}
        self.grants = {
            key: statement.body
            for key, statement in self.statements.items()
            if isinstance(statement.body, RosterGrant)
        }
        self.people = {grant.person for grant in self.grants.values()}
        self.counting = cache(self._counting)
        self.unlinked = cache(self._unlinked)
        self.winner = cache(self._winner)
        self.grant_above = cache(self._grant_above)

    def outcome(self) -> Outcome:
        """Return the roster that the specification requires."""
        roles = {key: self.role(key) for key in self.people if self.role(key)}
        devices = {}
        for person in sorted(roles, key=lambda key: (-roles[key], key), reverse=True):
            devices.update(dict.fromkeys(self._devices(person), person))
        counting = {key for rank in (ROOT, OWNER, ADMIN) for key in self.counting(rank)}
        counting.update(key for person in roles for key in self._lists(person))
        counting.update(key for person in roles for key in self._unlinkings(person))
        return Outcome(
            roles=roles,
            primaries={person: self._primary(person, 0) for person in roles},
            devices=devices,
            cutoffs=self._cutoffs(counting, devices),
            counting=counting,
        )

    def role(self, person: PersonId, above: int = 0) -> int:
        """
        Return a person's role (0 if none), counting only signers above rank ``above``.
        """
        grant = self.grant_above(person, above)
        if grant is None:
            return 0
        if self.grants[grant].rank == ROOT and grant != self._best(self.counting(ROOT)):
            return 0
        return self.grants[grant].role or 0

    def ratified(self, rank: int) -> set[StatementId]:
        """
        Return the grants signed at ``rank`` that a higher-ranked signer has approved.
        """
        ratifiers = [self._best(self.counting(ROOT))]
        if rank == ADMIN:
            winners = [self.winner(person, OWNER) for person in self.people]
            ratifiers += [
                key for key in winners if key and key not in self.ratified(OWNER)
            ]
        named = {
            key
            for ratifier in ratifiers
            if ratifier
            for key in self.grants[ratifier].ratified
        }
        return {
            key for key in named & set(self.grants) if self.grants[key].rank == rank
        }

    def _best(self, keys: Iterable[StatementId]) -> StatementId | None:
        def strength(key: StatementId) -> tuple[int, ...]:
            grant = self.grants[key]
            is_removal = grant.role is None
            return (grant.admission, is_removal, grant.number, -int.from_bytes(key))

        return max(keys, key=strength, default=None)

    def _limited(self, keys: list[StatementId]) -> set[StatementId]:
        large = {key for key in keys if len(self.statements[key].encoded) > 65536}
        return {*sorted(large)[:64], *sorted(set(keys) - large)[:6000]}

    def _counting(self, rank: int) -> set[StatementId]:
        if rank == ROOT:
            keys = [
                key
                for key, grant in self.grants.items()
                if grant.rank == ROOT
                and self.statements[key].signer in self.team.root_keys
            ]
            return self._limited(keys)
        signed = {
            key
            for person in self.people
            if self.role(person, rank) == rank
            for key in self._signed_by(person, rank)
        }
        return self.ratified(rank) | (signed & set(self.grants))

    def _winner(self, person: PersonId, rank: int) -> StatementId | None:
        if self.role(person, rank) >= rank or self._is_closed(person, rank):
            return None
        base = self.grant_above(person, rank)
        return self._best(
            key
            for key in self.counting(rank)
            if self.grants[key].person == person
            and base in (None, *self.grants[key].replaces)
        )

    def _is_closed(self, person: PersonId, rank: int) -> bool:
        is_known = rank == ADMIN and self.grant_above(person, ADMIN) is not None
        return is_known and not self.role(person, ADMIN)

    def _grant_above(self, person: PersonId, above: int) -> StatementId | None:
        ranks = [rank for rank in (ADMIN, OWNER, ROOT) if rank > above]
        return next(filter(None, (self.winner(person, rank) for rank in ranks)), None)

    def _is_barred(self, device: AuthorKey, role: int) -> bool:
        return any(
            former.is_removed and former.proof.device == device
            for rank in range(role + 1, ROOT + 1)
            for key in self.counting(rank)
            for former in self.grants[key].former
        )

    def _is_endorsed(self, proof: DeviceProof, above: int) -> bool:
        """Return whether each removal, or a higher rank, keeps the endorsements."""
        person = proof.person
        return all(
            device in former.endorsed or (person, endorser, device) in self._known(rank)
            for endorser, device in pairwise(proof.chain)
            for rank in range(self.role(person, above) + 1, ROOT + 1)
            if rank > MEMBER and not self._is_closed(person, rank)
            for key in self.counting(rank)
            for former in self.grants[key].former
            if former.is_removed and former.endorsed is not None
            if (former.proof.person, former.proof.device) == (person, endorser)
        )

    def _known(self, above: int) -> Iterable[tuple[PersonId, AuthorKey, AuthorKey]]:
        """Yield the endorsements in the grants of the ranks above ``above``."""
        for rank in range(above + 1, ROOT + 1):
            for grant in (self.grants[key] for key in self.counting(rank)):
                for proof in (*grant.devices, *(each.proof for each in grant.former)):
                    yield from ((proof.person, *pair) for pair in pairwise(proof.chain))
                for former in grant.former:
                    for device in former.endorsed or ():
                        yield former.proof.person, former.proof.device, device

    def _is_genuine(self, proof: DeviceProof) -> bool:
        grant = self.grant_above(proof.person, 0)
        return self._is_endorsed(proof, 0) and all(
            device in former.endorsed
            or (endorser, device) in pairwise(self.grants[grant].devices[0].chain)
            for endorser, device in pairwise(proof.chain)
            for former in self.unlinked(proof.person)
            if grant and former.proof.device == endorser and former.endorsed is not None
        )

    def _unlinkings(self, person: PersonId) -> set[StatementId]:
        primary = self._primary(person, 0) if self.role(person) else None
        return {
            key
            for rank in (ROOT, OWNER, ADMIN)
            for other in self.counting(rank)
            for first in self.grants[other].devices[:1]
            if (first.person, first.device) == (person, primary)
            for key in self._signed_under(other, primary)
            if key not in self.grants and self.statements[key].body.former
        }

    def _unlinked(self, person: PersonId) -> list[FormerDevice]:
        return [
            former
            for key in self._unlinkings(person)
            for former in self.statements[key].body.former
            if former.is_removed and former.proof.device != self.statements[key].signer
        ]

    def _primary(self, person: PersonId, above: int) -> AuthorKey | None:
        grant = self.grant_above(person, above)
        assert grant is not None
        if not self._is_endorsed(self.grants[grant].devices[0], above):
            return None
        device = self.grants[grant].devices[0].device
        return None if self._is_barred(device, self.role(person, above)) else device

    def _signed_by(self, person: PersonId, above: int) -> set[StatementId]:
        grant = self.grant_above(person, above)
        assert grant is not None
        return self._signed_under(grant, self._primary(person, above))

    def _signed_under(
        self, grant: StatementId, primary: AuthorKey | None
    ) -> set[StatementId]:
        keys = []
        for key, statement in self.statements.items():
            body = statement.body
            if body.authority != grant or statement.signer != primary:
                continue
            if isinstance(body, RosterGrant):
                if body.rank == self.grants[grant].role:
                    keys.append(key)
            elif body.devices[0] == self.grants[grant].devices[0]:
                keys.append(key)
        return self._limited(keys)

    def _lists(self, person: PersonId) -> list[StatementId]:
        grant = self.grant_above(person, 0)
        assert grant is not None
        unseen = {
            key
            for rank in (ROOT, OWNER, ADMIN)
            for other in self.counting(rank)
            if self.grants[other].devices[:1] == self.grants[grant].devices[:1]
            for key in self._signed_under(other, self._primary(person, 0))
            if self.statements[key].body.number > self.grants[grant].seen_list
        }
        return sorted((self._signed_by(person, 0) | unseen) - set(self.grants))

    def _devices(self, person: PersonId) -> set[AuthorKey]:
        grant = self.grant_above(person, 0)
        assert grant is not None
        lists = [self.statements[key].body for key in self._lists(person)]
        source = max(lists, key=lambda body: body.number, default=self.grants[grant])
        proofs = source.devices
        if source.authority != grant:
            proofs += self.grants[grant].devices
        remaining = {proof.device for proof in proofs if self._is_genuine(proof)}
        remaining -= {former.proof.device for former in self.unlinked(person)}
        return {key for key in remaining if not self._is_barred(key, self.role(person))}

    def _cutoffs(
        self, counting: set[StatementId], devices: dict[AuthorKey, PersonId]
    ) -> dict[PersonDevice, frozenset[Cutoff]]:
        records = []
        for key in counting:
            body = self.statements[key].body
            rank = MEMBER if isinstance(body, DeviceList) else body.rank
            records += [
                (former.proof, rank * former.is_removed, former.tips)
                for former in body.former
                if rank == MEMBER or rank > self.role(former.proof.person)
                if not self._is_closed(former.proof.person, rank)
                if self._is_genuine(former.proof)
            ]
        cutoffs: dict[PersonDevice, frozenset[Cutoff]] = {}
        for proof, weight, tips in records:
            pair = (proof.person, proof.device)
            is_outranked = weight != MEMBER and any(
                (other.person, other.device) == pair and other_weight > weight
                for other, other_weight, _tips in records
            )
            if devices.get(proof.device) != proof.person and not is_outranked:
                others = cutoffs.get(pair, frozenset())
                if weight:
                    cutoffs[pair] = others | {frozenset(tips)}
                else:
                    cutoffs[pair] = frozenset([frozenset(tips).union(*others)])
        return cutoffs
