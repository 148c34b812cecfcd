"""A roster together with the indexes that a node needs to exchange its statements."""

from collections import defaultdict
from collections.abc import Iterable, Set
from hashlib import sha256
from itertools import chain

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.evaluation import TeamRoster, VoidReason
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    DeviceProof,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
    statement_id,
    statement_signer,
)
from gossipchat.chat.team.sync.budgets import StatementLimits, is_nearly_full, size_of
from gossipchat.cluster.wire.frames import (
    MAX_EVIDENCE_BYTES,
    ROSTER_BUCKET_BYTES,
    ROSTER_BUCKETS,
)

MAX_EVIDENCE_STATEMENTS = 64
"""Maximum number of roster statements sent as proof of a device's membership or
removal."""

MAX_DEPARTURES = 8
"""Maximum number of statements that remove a device, or that added it and were
invalidated, to include in the proof of its status."""

_DIGEST_DOMAIN = b"gossipchat roster digest 1\0"


class RosterSnapshot:
    """
    An immutable copy of a node's roster, indexed for exchanging statements with peers.

    Building one takes time in proportion to the roster, so it is done outside the
    reactor thread. Its methods are fast.

    Attributes:
        ids: The IDs of the stored statements, in ascending order.
        encoded: The stored statements.
        digest: A hash of ``ids``.
        buckets: A short hash of the IDs in each bucket, concatenated.
        is_nearly_full: Whether the statements are approaching a limit.
        size: The estimated memory that the statements take.
    """

    def __init__(self, roster: TeamRoster, limits: StatementLimits) -> None:
        self.roster = roster
        self.ids = sorted(roster.retained)
        self.encoded = tuple(roster.retained[key].encoded for key in self.ids)
        self.digest = sha256(_DIGEST_DOMAIN + b"".join(self.ids)).digest()
        self.buckets = _hash_buckets(self.ids)
        self.is_nearly_full = is_nearly_full(roster, limits)
        self.size = sum(map(size_of, roster.retained.values()))

        # For each key that can sign, the people whom it signs or used to sign for.
        self._signers: dict[AuthorKey, dict[PersonId, None]] = {
            key: {} for key in roster.team.root_keys
        }
        for statement in roster.counting.values():
            body = statement.body
            if isinstance(body, RosterGrant) and body.devices:
                self._signers.setdefault(body.devices[0].device, {})[body.person] = None

        self._owner_grants = _owner_grants(roster)
        self._ratifiers = _find_ratifiers(roster)
        self._unauthorized = {
            void.statement.id
            for void in roster.void
            if void.reason is VoidReason.NO_AUTHORITY
        }
        self._departures = _find_departures(roster, self._unauthorized)

    def wants(self, encoded: bytes) -> bool:
        """
        Return whether an unverified statement is new and could be stored.

        This checks no signature, so it is cheap enough for untrusted input.
        """
        key = statement_id(self.roster.team, encoded)
        if key in self.roster.retained:
            return False
        return statement_signer(encoded) in self._signers or key in self.roster.missing

    def evidence_for(
        self, device: AuthorKey, disputed: Iterable[AuthorKey] = ()
    ) -> tuple[bytes, ...]:
        """
        Return the roster statements that prove a device's membership or its removal.

        They convince a node that knows only the team's ID, and also one whose roster is
        out of date. The result is empty for a device that the team has never had.

        Args:
            device: The device.
            disputed: The signers of the statements that, according to the device,
                removed it. This node may have had no room to store those statements.
        """
        roster = self.roster
        pending: list[RosterStatement] = []
        if device in roster.devices:
            pending += roster.in_force[roster.devices[device]]
        for signer in disputed:
            for person in self._signers.get(signer, ()):
                pending += self._grants_in_force(person)
        # An invalidated removal is included so that the statements that revoke its
        # signer's authority are included too. Without them, the other node may consider
        # the removal valid.
        pending += self._departures.get(device, [])[:MAX_DEPARTURES]
        if pending:
            pending += self._owner_grants
        return self._with_support(pending, MAX_EVIDENCE_BYTES)

    def with_refutation(self, key: StatementId, max_bytes: int) -> tuple[bytes, ...]:
        """
        Return a stored statement and, if its signer has lost authority, proof of that.

        A peer that is catching up would otherwise act on the statement for a moment,
        which is enough to close its links and to end sessions.
        """
        statement = self.roster.retained[key]
        if key not in self._unauthorized:
            return (statement.encoded,)
        return self._with_support([statement, *self._owner_grants], max_bytes)

    def _with_support(
        self, pending: list[RosterStatement], max_bytes: int
    ) -> tuple[bytes, ...]:
        found: dict[StatementId, bytes] = {}
        size = 0
        while pending and len(found) < MAX_EVIDENCE_STATEMENTS:
            # Depth first, so that the device's own chain is complete before any limit.
            statement = pending.pop(0)
            fits = size + len(statement.encoded) <= max_bytes
            if statement.id not in found and fits:
                found[statement.id] = statement.encoded
                size += len(statement.encoded)
                pending[:0] = self._support_for(statement)
        return tuple(found.values())

    def _support_for(self, statement: RosterStatement) -> list[RosterStatement]:
        """Return the other statements that are needed to judge whether one is valid."""
        support = []
        if statement.id in self._ratifiers:
            support.append(self._ratifiers[statement.id])
        authority = statement.body.authority
        grant = None if authority is None else self.roster.retained.get(authority)
        if grant is not None:
            support += self._grants_in_force(grant.body.person)
            if isinstance(statement.body, DeviceList):
                support.append(grant)  # The list can outlast this grant.
        return support

    def _grants_in_force(self, person: PersonId) -> list[RosterStatement]:
        winners = self.roster.in_force.get(person, ())
        return [item for item in winners if isinstance(item.body, RosterGrant)]


def bucket_of(statement_id: bytes) -> int:
    """Return which of ``ROSTER_BUCKETS`` equal ranges a statement's ID is in."""
    return statement_id[0] * ROSTER_BUCKETS // 256


def _hash_buckets(ids: Iterable[StatementId]) -> bytes:
    hashes = [sha256(_DIGEST_DOMAIN) for _ in range(ROSTER_BUCKETS)]
    for key in ids:
        hashes[bucket_of(key)].update(key)
    return b"".join(each.digest()[:ROSTER_BUCKET_BYTES] for each in hashes)


def _owner_grants(roster: TeamRoster) -> list[RosterStatement]:
    """Return the statement that appointed the owner, as a list that may be empty."""
    return [
        roster.retained[person.grant]
        for person in roster.people.values()
        if person.role is TeamRank.OWNER
    ]


def _find_ratifiers(roster: TeamRoster) -> dict[StatementId, RosterStatement]:
    """
    Map each ratified roster statement to the grant that ratifies it.

    A statement is *ratified* when a higher-ranking signer approves it. It then stays
    valid after its own signer loses their role.
    """
    owner_grants = {statement.id for statement in _owner_grants(roster)}
    ratifiers: dict[StatementId, RosterStatement] = {}
    for winner in chain.from_iterable(roster.in_force.values()):
        body = winner.body
        can_keep = winner.id in owner_grants or body.authority in owner_grants
        if can_keep and isinstance(body, RosterGrant):
            ratifiers.update(dict.fromkeys(body.ratified, winner))
    return ratifiers


def _find_departures(
    roster: TeamRoster, unauthorized: Set[StatementId]
) -> dict[AuthorKey, list[RosterStatement]]:
    """
    Map each device to the statements that explain why it may be off the roster.

    These are its removals, and any invalidated statements that had added it. A
    statement can also drop a device without naming it, by leaving it out or by removing
    its endorser.
    """
    departures: dict[AuthorKey, list[RosterStatement]] = defaultdict(list)
    dropped = _dropped_without_record(roster)
    for device, proof in dropped.items():
        departures[device] += roster.in_force.get(proof.person, ())
    # Valid statements come first, so that a removed device cannot crowd them out.
    for key in sorted(
        roster.retained, key=lambda key: (key not in roster.counting, key)
    ):
        statement = roster.retained[key]
        body = statement.body
        listed = {proof.device for proof in body.devices}
        affected = {former.proof.device for former in body.former}
        if key not in roster.counting:
            affected.update(each for each in listed if each not in roster.devices)
        if key in unauthorized and body.person in roster.people:
            current = {proof.device for proof in roster.people[body.person].devices}
            affected |= current - listed
        for device in sorted(affected):
            departures[device].append(statement)
    for device, proof in dropped.items():
        for endorser in reversed(proof.chain[:-1]):
            departures[device] += departures[endorser][:MAX_DEPARTURES]
        del departures[device][MAX_DEPARTURES:]
    return departures


def _dropped_without_record(roster: TeamRoster) -> dict[AuthorKey, DeviceProof]:
    return {
        proof.device: proof
        for statement in roster.counting.values()
        for proof in statement.body.devices
        if proof.device not in roster.devices
        and (statement.body.person, proof.device) not in roster.former_devices
    }
