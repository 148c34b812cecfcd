"""A roster together with the indexes that a node needs to exchange its statements."""

from collections import defaultdict
from hashlib import sha256

from gossipchat.identity.person import PersonId
from gossipchat.identity.roster.evaluation import TeamRoster
from gossipchat.identity.roster.statements import (
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
    statement_id,
    statement_signer,
)
from gossipchat.team.budgets import size_of
from gossipchat.types import AuthorKey
from gossipchat.wire.frames import MAX_EVIDENCE_BYTES

MAX_EVIDENCE_STATEMENTS = 64
"""Maximum number of statements that ``evidence_for`` returns."""

_DIGEST_DOMAIN = b"gossipchat roster digest 1\0"


class RosterSnapshot:
    """
    An immutable view of a node's statements.

    Building one takes time in proportion to the roster, so it is done outside the
    reactor thread. Its methods are fast.

    Attributes:
        ids: The IDs of the stored statements, in ascending order.
        encoded: The stored statements.
        digest: A hash of ``ids``.
        size: The estimated memory that the statements take.
    """

    def __init__(self, roster: TeamRoster) -> None:
        self.roster = roster
        self.ids = sorted(roster.retained)
        self.encoded = tuple(roster.retained[key].encoded for key in self.ids)
        self.digest = sha256(_DIGEST_DOMAIN + b"".join(self.ids)).digest()
        self.size = sum(map(size_of, roster.retained.values()))

        self._signers = set(roster.team.root_keys)
        for statement in roster.counting.values():
            if isinstance(statement.body, RosterGrant) and statement.body.devices:
                self._signers.add(statement.body.devices[0].device)

        self._keepers: dict[StatementId, RosterStatement] = {}
        for winners in roster.in_force.values():
            for winner in winners:
                body = winner.body
                if isinstance(body, RosterGrant) and body.rank >= TeamRank.OWNER:
                    kept = roster.counting.keys() & body.kept
                    self._keepers.update(dict.fromkeys(kept, winner))

        self._removals: dict[AuthorKey, list[RosterStatement]] = defaultdict(list)
        for key in self.ids:
            statement = roster.retained[key]
            for former in statement.body.former:
                self._removals[former.proof.device].append(statement)

    def wants(self, encoded: bytes) -> bool:
        """
        Return whether an unverified statement is new and could be stored.

        This checks no signature, so it is safe to call with anything.
        """
        key = statement_id(self.roster.team, encoded)
        if key in self.roster.retained:
            return False
        return statement_signer(encoded) in self._signers or key in self.roster.missing

    def evidence_for(self, device: AuthorKey) -> tuple[bytes, ...]:
        """
        Return the statements that show whether a device is on the roster.

        They convince a node that knows only the team's ID, and also one whose roster is
        out of date. The result is empty for a device that the team has never had.
        """
        roster = self.roster
        pending: list[RosterStatement] = []
        if device in roster.devices:
            pending += roster.in_force[roster.devices[device]]
        # A void removal is included for the sake of the statements that end its
        # signer's grant. Without those, the other node may think that it counts.
        pending += self._removals.get(device, [])[:MAX_EVIDENCE_STATEMENTS]
        if pending:
            pending += self._owner_grants()

        found: dict[StatementId, bytes] = {}
        size = 0
        while pending and len(found) < MAX_EVIDENCE_STATEMENTS:
            # Depth first, so that the device's own chain is complete before any limit.
            statement = pending.pop(0)
            fits = size + len(statement.encoded) <= MAX_EVIDENCE_BYTES
            if statement.id not in found and fits:
                found[statement.id] = statement.encoded
                size += len(statement.encoded)
                pending[:0] = self._support_for(statement)
        return tuple(found.values())

    def _owner_grants(self) -> tuple[RosterStatement, ...]:
        # The people are ordered by role.
        owner: PersonId | None = next(iter(self.roster.people), None)
        return () if owner is None else self.roster.in_force[owner]

    def _support_for(self, statement: RosterStatement) -> list[RosterStatement]:
        """Return the statements that decide whether a statement counts."""
        support = []
        if statement.id in self._keepers:
            support.append(self._keepers[statement.id])
        authority = statement.body.authority
        grant = None if authority is None else self.roster.retained.get(authority)
        if grant is not None:
            winners = self.roster.in_force.get(grant.body.person, ())
            support += [item for item in winners if isinstance(item.body, RosterGrant)]
        return support
