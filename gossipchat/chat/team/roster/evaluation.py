"""
Compute a roster from a set of statements.

Evaluation makes one pass per rank, from the top down. A pass never changes what an
earlier pass decided, so there is no recursion and no fixed point to search for.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from enum import Enum, auto
from hashlib import sha256
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.endorsements import RemovedKeys
from gossipchat.chat.team.roster.statements import (
    MAX_DEVICES,
    DeviceList,
    DeviceProof,
    FormerDevice,
    PersonDevice,
    RosterGrant,
    RosterStatement,
    StatementId,
    Team,
    TeamRank,
)
from gossipchat.cluster.log.device_limits import Cutoff, DeviceLimits

MAX_SMALL_STATEMENTS = 6000
"""Maximum number of statements of up to ``SMALL_STATEMENT_BYTES`` that a person can
sign on the authority of one grant of a role."""

MAX_LARGE_STATEMENTS = 64
"""Maximum number of statements over ``SMALL_STATEMENT_BYTES`` that a person can sign on
the authority of one grant. With a single limit in bytes instead, the result would
depend on arrival order once a node had discarded a statement for lack of space."""

SMALL_STATEMENT_BYTES = 65536

MAX_CUTOFFS = 16
"""Maximum number of different cutoffs for one device, each of which has to be traced.
With more, no entry is valid, which any of their signers could have decided anyway."""

_LABEL_DOMAIN = b"gossipchat roster label 1\0"

_DEVICE_LIST_RANK = 0
"""The precedence of a device list, which is below that of every grant."""

_OWN_REMOVAL = (True, _DEVICE_LIST_RANK)
"""The precedence of a person's removal of their own device."""


class RosterPerson(Struct, frozen=True, kw_only=True):
    """A person's role and devices in a team's roster."""

    role: TeamRank
    grant: StatementId
    handle: str
    """The handle with which the person joined the team. It has not been validated."""
    primary: AuthorKey | None
    """The device that signs for the person. It is None in a room, if the device was
    removed by a concurrent change, and if the person has only hosted devices."""
    devices: tuple[DeviceProof, ...]
    """The person's devices, in the order in which they were listed."""
    is_server: bool = False
    """Whether this is a server instead of a person. Its handle is then its name."""

    @property
    def has_only_hosted_devices(self) -> bool:
        """Whether the person has a hosted device, and no computer."""
        return bool(self.devices) and all(proof.host for proof in self.devices)


class VoidReason(Enum):
    """Why a roster statement did not take effect."""

    NO_AUTHORITY = auto()
    """The signer no longer holds the role with which they signed, and no higher rank
    has approved the statement."""
    OVERRULED = auto()
    """A competing statement about the same person won."""


class VoidStatement(Struct, frozen=True, kw_only=True):
    """A change that did not take effect, and that the user may want to repeat."""

    statement: RosterStatement
    reason: VoidReason


class TeamRoster(Struct, frozen=True, kw_only=True):
    """
    The people, roles and devices of a team, as computed by ``evaluate``.

    A removed device still has its key, so it can keep signing roster changes
    (*statements*). These can appear in ``void`` and ``retained``, but affect no other
    field unless someone of higher rank has explicitly approved them. The limits on how
    many statements the device could sign before its removal still apply.
    """

    team: Team
    name: str
    """The team's name, as signed with the recovery key. It has not been validated."""
    people: Mapping[PersonId, RosterPerson]
    devices: Mapping[AuthorKey, PersonId]
    servers: Mapping[AuthorKey, PersonId]
    """The part of ``devices`` that are servers."""
    hosts: Mapping[AuthorKey, AuthorKey]
    """The host of each current or former hosted device."""
    former_devices: Mapping[tuple[PersonId, AuthorKey], FormerDevice]
    """For each person and former device, the last log entries that stay valid. A stolen
    key can be linked to a second person. An entry is therefore valid only for the
    person whom it names, and only if that person and device are paired here or in
    ``devices``."""
    cutoffs: Mapping[PersonDevice, frozenset[Cutoff]]
    """The tips in ``former_devices``, grouped by the removal that lists them. An entry
    stays valid only if every one of these cutoffs covers it."""
    label: bytes
    """A hash of the valid statements that remove or replace something. When it changes,
    the team switches to a new cluster key."""
    counting: Mapping[StatementId, RosterStatement]
    """The statements that have authority: either the signer still holds the role with
    which they signed, or a higher rank has approved the statement."""
    in_force: Mapping[PersonId, tuple[RosterStatement, ...]]
    """For each current or removed person, the statements that determine their role and
    devices: the winning statement of each rank, from the top down, and then the winning
    device list."""
    missing: frozenset[StatementId]
    """The IDs of statements that a grant approves but that this node does not have. The
    node should fetch them, but must not wait for them."""
    void: tuple[VoidStatement, ...]
    retained: Mapping[StatementId, RosterStatement]
    """The statements to store and to offer to peers. Evaluating only these statements
    gives the same roster."""

    @property
    def nodes(self) -> list[AuthorKey]:
        """The devices that run a node, which are all but the hosted ones."""
        return [device for device in self.devices if device not in self.hosts]

    @property
    def proofs(self) -> list[DeviceProof]:
        """The proofs of all current and former devices."""
        current = [proof for entry in self.people.values() for proof in entry.devices]
        return current + [former.proof for former in self.former_devices.values()]

    def is_barred(self, person: PersonId, device: AuthorKey) -> bool:
        """Return whether a person's device has been removed, and cannot come back."""
        former = self.former_devices.get((person, device))
        return former is not None and former.is_removed

    def limits_for(self, local_key: AuthorKey) -> DeviceLimits:
        """Return where removals cut off the logs, for the node with the given key."""
        claims: dict[AuthorKey, list[PersonDevice]] = defaultdict(list)
        overruled = _overruled_claims(self)
        for person, device in self.former_devices:
            if (person, device) not in overruled:
                claims[device].append((person, device))
        cutoffs = {device: self._cutoffs_of(pairs) for device, pairs in claims.items()}
        return DeviceLimits(cutoffs, self.devices.keys(), local_key)

    def _cutoffs_of(self, claims: Sequence[PersonDevice]) -> frozenset[Cutoff]:
        if len(claims) == 1:
            return self.cutoffs[claims[0]]
        # Only a stolen key belongs to two people. A thief who links the key must not be
        # able to unhide entries by removing it again with later tips.
        first, *others = (cutoff for pair in claims for cutoff in self.cutoffs[pair])
        return frozenset([first.intersection(*others)])


def evaluate(team: Team, statements: Iterable[RosterStatement]) -> TeamRoster:
    """
    Compute the roster. The order of the statements and any duplicates do not matter.

    This verifies no signatures, and takes O(n log n) time in the size of the input.
    """
    steps = evaluate_in_steps(team, statements)
    return next(roster for roster in steps if roster is not None)


def evaluate_in_steps(
    team: Team, statements: Iterable[RosterStatement]
) -> Iterator[TeamRoster | None]:
    """
    Compute a roster incrementally, so that the caller can do other work in between.

    The iterator yields None after each step, and finally the roster.
    """
    return _Evaluation(team, statements).run()


def select_within_limits(
    statements: Iterable[RosterStatement],
) -> list[RosterStatement]:
    """
    Select the roster statements that fit within one signer's quota.

    The quota applies to the statements that were signed under a single grant.

    Small and large statements have separate limits. In each group, the statements with
    the lowest hashes are returned.
    """
    small = []
    large = []
    for statement in sorted(statements, key=lambda statement: statement.id):
        if len(statement.encoded) <= SMALL_STATEMENT_BYTES:
            small.append(statement)
        else:
            large.append(statement)
    return small[:MAX_SMALL_STATEMENTS] + large[:MAX_LARGE_STATEMENTS]


class _Grant(NamedTuple):
    """A roster statement that is known to assign a role or to remove a person."""

    id: StatementId
    body: RosterGrant


class _Evaluation:
    """The working state of one call to ``evaluate``."""

    def __init__(self, team: Team, statements: Iterable[RosterStatement]) -> None:
        self.team = team
        self.statements = {
            item.id: item for item in statements if item.team_id == team.id
        }
        self.by_authority: dict[StatementId | None, list[RosterStatement]] = {}
        for statement in self.statements.values():
            self.by_authority.setdefault(statement.body.authority, []).append(statement)

        self.counting: dict[StatementId, RosterStatement] = {}
        self.in_force: dict[PersonId, list[RosterStatement]] = defaultdict(list)
        self.grants: dict[PersonId, _Grant] = {}
        self.counted_grants: dict[PersonId, list[_Grant]] = defaultdict(list)
        self.owner_grant: StatementId | None = None
        self.name = ""
        self.ratified: set[StatementId] = set()
        self.removed_at: dict[AuthorKey, int] = {}
        self.removed_by_grants = RemovedKeys()
        self.removed_by_lists = RemovedKeys()

    def run(self) -> Iterator[TeamRoster | None]:
        self._apply_root_grants()
        for rank in (TeamRank.OWNER, TeamRank.ADMIN):
            yield None
            self._apply_grants(rank)
        yield None

        people = {}
        devices: dict[AuthorKey, PersonId] = {}
        # A device can consent to belong to two people. It goes to the person with the
        # higher role, and then to the one with the lower ID.
        for person in sorted(self.grants, key=lambda key: (-self._role_of(key), key)):
            people[person] = self._apply_device_lists(person, taken=devices)
            devices.update((proof.device, person) for proof in people[person].devices)

        yield None
        records = self._deciding_records(devices)
        if _drop_devices_without_host(people, devices, records):
            records = self._deciding_records(devices)
        yield None
        former_devices = {pair: _merge(each) for pair, each in records.items()}
        cutoffs = {pair: _cutoffs_in(each) for pair, each in records.items()}
        yield None
        retained = self._retained()
        yield None
        yield TeamRoster(
            team=self.team,
            name=self.name,
            people=people,
            devices=devices,
            servers={key: id for key, id in devices.items() if people[id].is_server},
            hosts=_hosts_of(people, former_devices),
            former_devices=former_devices,
            cutoffs=cutoffs,
            label=self._label(),
            counting=self.counting,
            in_force={key: tuple(winners) for key, winners in self.in_force.items()},
            missing=frozenset(self.ratified - self.statements.keys()),
            void=self._void(retained),
            retained=retained,
        )

    def _apply_root_grants(self) -> None:
        signed = select_within_limits(
            statement
            for statement in self.by_authority.get(None, ())
            if statement.signer in self.team.root_keys
        )
        grants = _grants_among(signed)
        if not grants:
            return
        self._count(grants)
        # A former owner's last grant acts as their removal. Otherwise, whatever grant
        # they had before they became the owner would take effect again.
        for grant in sorted(grants, key=_precedence, reverse=True):
            self.in_force[grant.body.person] = [self.statements[grant.id]]
        winner = min(grants, key=_precedence)
        self.owner_grant = winner.id
        self.name = winner.body.team_name
        self.grants[winner.body.person] = winner
        self.ratified.update(winner.body.ratified)

    def _apply_grants(self, rank: TeamRank) -> None:
        signed = [
            self.statements[key] for key in self.ratified & self.statements.keys()
        ]
        for holder in self.grants.values():
            if holder.body.role is rank and self._can_sign(holder):
                signed += self._signed_under(holder)
        signed.sort(key=lambda statement: statement.id)
        # Ratifying adds no power: the grant is applied at the rank that signed it.
        grants = [grant for grant in _grants_among(signed) if grant.body.rank is rank]
        self._count(grants)

        candidates = defaultdict(list)
        for grant in grants:
            if self._is_applicable(grant.body):
                candidates[grant.body.person].append(grant)
        for person, competitors in candidates.items():
            winner = min(competitors, key=_precedence)
            self.in_force[person].append(self.statements[winner.id])
            # Only the current owner's ratifications apply here. An admin has nothing to
            # ratify, because members sign no grants. A former owner's grant could name
            # statements that a thief withheld during the review, in order to reveal
            # them after the removal.
            if rank is TeamRank.OWNER and winner.body.authority == self.owner_grant:
                self.ratified.update(winner.body.ratified)
            if winner.body.role is None:
                self.grants.pop(person, None)
            else:
                self.grants[person] = winner

    def _is_applicable(self, grant: RosterGrant) -> bool:
        """
        Return whether a grant's signer has authority over the affected person.

        The signer must outrank the person. If a higher-ranking signer's statement about
        the person is in force, the grant must also list that statement in ``replaces``.
        """
        if not self._outranks(grant.rank, grant.person):
            return False
        higher = self.in_force.get(grant.person)
        return not higher or higher[-1].id in grant.replaces

    def _outranks(self, rank: TeamRank, person: PersonId) -> bool:
        """
        Return whether a signer of this rank may change a person's role and devices.
        """
        if person in self.grants or self.team.signers is not None:
            return rank > self._role_of(person)
        # Admins cannot readmit someone whom the owner or the root removed. Otherwise,
        # an admin who has a removed device's key could act as a former owner.
        return rank > TeamRank.ADMIN or not self._was_removed_above_admins(person)

    def _was_removed_above_admins(self, person: PersonId) -> bool:
        """
        Return whether a person was removed by a signer who outranks admins.

        Call this only for a person who currently has no role.
        """
        decisions = _grants_among(self.in_force.get(person, ()))
        return bool(decisions) and decisions[-1].body.rank > TeamRank.ADMIN

    def _count(self, grants: Sequence[_Grant]) -> None:
        for grant in grants:
            self.counting[grant.id] = self.statements[grant.id]
            self.counted_grants[grant.body.person].append(grant)
            # Even a grant that loses removes its devices, so that two admins can remove
            # different devices of one person at the same time.
            for former in grant.body.former:
                if former.is_removed:
                    # The ranks are counted from the top, so the first is the highest.
                    self.removed_at.setdefault(former.proof.device, grant.body.rank)
            for former in self._records_in(grant.body):
                if self._has_authority(grant.body, former.proof.person):
                    self.removed_by_grants.add(former)
        # A lower rank may remove an old laptop without having heard of the new one.
        for grant in grants:
            self.removed_by_grants.accept(grant.body)

    def _records_in(self, body: RosterGrant | DeviceList) -> list[FormerDevice]:
        """Return the former devices, without those whose host's removal failed."""
        # A concurrent promotion can put a host beyond the reach of its remover.
        spared = {
            former.proof.device
            for former in body.former
            if not self._has_authority(body, former.proof.person)
        }
        return [
            former
            for former in body.former
            if former.is_removed or former.proof.host not in spared
        ]

    def _apply_device_lists(
        self, person: PersonId, taken: Mapping[AuthorKey, PersonId]
    ) -> RosterPerson:
        grant = self.grants[person]
        lists = self._device_lists(grant) if self._can_sign(grant) else []
        listed = grant.body.devices
        if lists:
            winner = min(lists, key=lambda item: (-item.body.number, item.id))
            self.counting.update((item.id, item) for item in lists)
            self.in_force[person].append(winner)
            listed = winner.body.devices
            if winner.body.authority != grant.id:
                # Neither signer knew of the devices that the other one linked.
                both = {each.device: each for each in (*listed, *grant.body.devices)}
                listed = tuple(both.values())

        primary = grant.body.devices[0].device if grant.body.devices else None
        self._apply_own_removals(grant)
        devices = tuple(
            proof
            for proof in listed
            if proof.device not in taken
            and not self._is_removed(proof.device, person)
            and not self.removed_by_grants.rejects(proof)
            and not self.removed_by_lists.rejects(proof)
        )
        return RosterPerson(
            role=TeamRank(self._role_of(person)),
            grant=grant.id,
            handle=grant.body.handle,
            primary=primary if self._can_sign(grant) else None,
            devices=devices[:MAX_DEVICES],
            is_server=any(proof.is_server for proof in grant.body.devices),
        )

    def _apply_own_removals(self, grant: _Grant) -> None:
        """
        Count every removal that a primary device has signed.

        No grant supersedes these while the device stays primary. An admin who has a
        removed key could otherwise bring it back, or extend its log.
        """
        if not grant.body.devices or not self._can_sign(grant):
            return
        primary = grant.body.devices[0]
        for other in self.counted_grants[grant.body.person]:
            for item in self._signed_under(other):
                is_own = item.signer == primary.device
                if is_own and isinstance(item.body, DeviceList) and item.body.former:
                    self.counting[item.id] = item
                    self.removed_by_lists.add_list(item.body)

    def _device_lists(self, grant: _Grant) -> list[RosterStatement]:
        """
        Return the device lists that count while a grant is in force.

        These include the lists that its primary device signed under another grant, if
        the signer of this one had not seen them. A change of role would otherwise bring
        back a device that was removed on the other side of a partition.
        """
        return [
            item
            for other in self.counted_grants[grant.body.person]
            if other.body.devices[:1] == grant.body.devices[:1]
            for item in self._signed_under(other)
            if isinstance(item.body, DeviceList)
            and (other.id == grant.id or item.body.number > grant.body.seen_list)
        ]

    def _role_of(self, person: PersonId) -> int:
        """Return a person's role at this stage of the evaluation, or 0 for no role."""
        grant = self.grants.get(person)
        if grant is None or grant.body.role is None:
            return 0
        return grant.body.role

    def _is_removed(self, device: AuthorKey, person: PersonId) -> bool:
        return self.removed_at.get(device, 0) > self._role_of(person)

    def _can_sign(self, grant: _Grant) -> bool:
        if self.team.signers is not None:
            return True
        first = grant.body.devices[0]
        is_removed = self._is_removed(first.device, grant.body.person)
        is_rejected = self.removed_by_grants.rejects(first)
        return first.host is None and not is_removed and not is_rejected

    def _signed_under(self, grant: _Grant) -> list[RosterStatement]:
        """Return the roster statements signed under the role that ``grant`` assigns."""
        if grant.id not in self.by_authority:
            return []
        # Filter by signer first. Otherwise, anyone could use up the holder's limits by
        # naming the grant as their authority.
        return select_within_limits(
            statement
            for statement in self.by_authority.get(grant.id, ())
            if self._is_by_holder(statement, grant.body)
        )

    def _is_by_holder(self, statement: RosterStatement, grant: RosterGrant) -> bool:
        body = statement.body
        if isinstance(body, DeviceList):
            # A device list can change neither the person nor the primary device.
            is_allowed = body.devices[:1] == grant.devices[:1]
        else:
            is_allowed = body.rank is grant.role
        if not is_allowed:
            return False
        if self.team.signers is not None:
            return statement.signer in self.team.signers.get(grant.person, ())
        # Whoever runs a host has the keys of its devices, and must not gain their rank.
        first = grant.devices[0]
        return first.host is None and statement.signer == first.device

    def _deciding_records(
        self, current: Mapping[AuthorKey, PersonId]
    ) -> dict[PersonDevice, list[FormerDevice]]:
        """Return the records that say where each former device's log ends."""
        records: dict[PersonDevice, dict[tuple[bool, int], list[FormerDevice]]]
        records = defaultdict(dict)
        own: dict[PersonDevice, list[FormerDevice]] = defaultdict(list)
        owners = self._owners_of_former_devices()
        hosted = self._linked_hosted_devices()
        for statement in self.counting.values():
            body = statement.body
            for former in self._records_in(body):
                person = former.proof.person
                device = former.proof.device
                is_current = current.get(device) == person
                if is_current or not self._may_record(body, former, owners, hosted):
                    continue
                level = self._record_precedence(body, former)
                records[person, device].setdefault(level, []).append(former)
                if level == _OWN_REMOVAL:
                    own[person, device].append(former)
        # A lower rank has no say, except for the device's own person.
        return {key: ranks[max(ranks)] + own[key] for key, ranks in records.items()}

    def _record_precedence(
        self, body: RosterGrant | DeviceList, former: FormerDevice
    ) -> tuple[bool, int]:
        """
        Return a sort key that is highest for the records that decide a device's cutoff.

        A device whose admission was invalidated can be invited again and write more
        entries, so any removal overrides such a record.
        """
        if not former.is_final:
            return False, _DEVICE_LIST_RANK - 1
        rank = body.rank if isinstance(body, RosterGrant) else _DEVICE_LIST_RANK
        return self._has_authority(body, former.proof.person), rank

    def _owners_of_former_devices(self) -> dict[AuthorKey, list[PersonId]]:
        owners = defaultdict(list)
        for statement in self.counting.values():
            for former in statement.body.former:
                owners[former.proof.device].append(former.proof.person)
        return owners

    def _linked_hosted_devices(self) -> set[DeviceProof]:
        """Return the hosted devices that their person or a higher rank has listed."""
        return {
            proof
            for statement in self.counting.values()
            for proof in statement.body.devices
            if proof.host is not None
            and self._has_authority(statement.body, statement.body.person)
        }

    def _has_authority(self, body: RosterGrant | DeviceList, person: PersonId) -> bool:
        """Return whether a statement's signer may change a person's devices."""
        if isinstance(body, DeviceList):
            return person == body.person
        return self._outranks(body.rank, person)

    def _may_record(
        self,
        body: RosterGrant | DeviceList,
        former: FormerDevice,
        owners: Mapping[AuthorKey, Sequence[PersonId]],
        hosted: Set[DeviceProof],
    ) -> bool:
        """
        Return whether a statement's signer may say where a former device's log ends.

        Whoever may remove a host may also do this for the devices that leave with it,
        even if they belong to someone of higher rank. Anyone who has a host's key can
        claim it as their own, so the signer needs authority over every such claim.
        """
        removals = (self.removed_by_grants, self.removed_by_lists)
        if any(each.has_late_endorsement(former.proof) for each in removals):
            return False
        if self._has_authority(body, former.proof.person):
            return True
        host = former.proof.host
        if host is None or host not in owners or not former.has_lost_host:
            return False
        # A valid proof is not enough. Any key that a person ever had can endorse a new
        # device for them, whose consent can name any host.
        if former.proof not in hosted:
            return False
        return all(self._has_authority(body, owner) for owner in owners[host])

    def _label(self) -> bytes:
        grants = _grants_among(self.counting.values())
        grant_counts = Counter(grant.body.person for grant in grants)
        # If a person was invited twice concurrently, one grant replaces the other
        # without listing it in ``replaces``.
        changes = {
            grant.id
            for grant in grants
            if grant.body.role is None
            or grant.body.replaces
            or grant_counts[grant.body.person] > 1
        }
        changes.update(key for key, item in self.counting.items() if item.body.former)
        return sha256(_LABEL_DOMAIN + self.team.id + b"".join(sorted(changes))).digest()

    def _retained(self) -> dict[StatementId, RosterStatement]:
        # Store the statements that a removed person signed, because they apply again if
        # the removal is invalidated. Do not store those whose authority is an invalid
        # grant, or a removed admin could make up grants to get more space.
        retained = dict(self.counting)
        for grant in _grants_among(self.counting.values()):
            retained.update((item.id, item) for item in self._signed_under(grant))
        retained.update(
            (key, self.statements[key])
            for key in sorted(self.ratified & self.statements.keys())
        )
        return retained

    def _void(
        self, retained: Mapping[StatementId, RosterStatement]
    ) -> tuple[VoidStatement, ...]:
        """
        List the statements that have no effect, except those that were superseded.

        A statement is superseded if a valid statement names it in ``replaces``,
        directly or through other statements. One that is in force is listed too if a
        removal keeps one of its devices out by not naming its endorsement.
        """
        is_late = self.removed_by_grants.has_late_endorsement
        settled = {
            item.id
            for winners in self.in_force.values()
            for item in winners
            if not any(map(is_late, item.body.devices))
        }
        pending = list(self.counting.values())
        while pending:
            for key in pending.pop().body.replaces:
                if key not in settled and key in retained:
                    settled.add(key)
                    pending.append(retained[key])

        void = []
        for key in sorted(retained.keys() - settled):
            counts = key in self.counting
            reason = VoidReason.OVERRULED if counts else VoidReason.NO_AUTHORITY
            void.append(VoidStatement(statement=retained[key], reason=reason))
        return tuple(void)


def _drop_devices_without_host(
    people: dict[PersonId, RosterPerson],
    devices: dict[AuthorKey, PersonId],
    former_devices: Iterable[PersonDevice],
) -> bool:
    """
    Take the hosted devices whose host has left off a roster, and return if any were.

    A person who has no other device leaves with them, which frees their handle.
    """
    proofs = [proof for person in people.values() for proof in person.devices]
    nodes = {proof.device for proof in proofs if proof.host is None}
    # A thief could otherwise bring the devices back by linking a stolen host again.
    nodes.difference_update(device for _, device in former_devices)
    dropped = [each for each in proofs if each.host and each.host not in nodes]
    for proof in dropped:
        del devices[proof.device]
        person = people[proof.person]
        remaining = tuple(each for each in person.devices if each is not proof)
        if remaining or person.role is TeamRank.OWNER:
            people[proof.person] = replace(person, devices=remaining)
        else:
            del people[proof.person]
    return bool(dropped)


def _hosts_of(
    people: Mapping[PersonId, RosterPerson],
    former_devices: Mapping[PersonDevice, FormerDevice],
) -> dict[AuthorKey, AuthorKey]:
    # Only a stolen key has several proofs. Its current one comes last, and applies.
    proofs = [former.proof for _, former in sorted(former_devices.items())]
    proofs += [proof for person in people.values() for proof in person.devices]
    hosts = {proof.device: proof.host for proof in proofs}
    return {device: host for device, host in hosts.items() if host is not None}


def _grants_among(statements: Iterable[RosterStatement]) -> list[_Grant]:
    return [
        _Grant(id=statement.id, body=statement.body)
        for statement in statements
        if isinstance(statement.body, RosterGrant)
    ]


def _precedence(grant: _Grant) -> tuple[int, bool, int, bytes]:
    """
    Return a sort key that puts the winner among competing grants first.

    A removal wins, unless the person has since been invited back to a room.
    """
    body = grant.body
    return (-body.admission, body.role is not None, -body.number, grant.id)


def _cutoffs_in(records: Sequence[FormerDevice]) -> frozenset[Cutoff]:
    """
    Return the cutoffs in a former device's deciding records.

    Nothing shows which of two removals came first, so each has to cover an entry.
    Otherwise, an admin who has the device's key could remove it again with forged tips.
    """
    if not records[0].is_final:
        return frozenset([frozenset(tip for each in records for tip in each.tips)])
    cutoffs = frozenset(frozenset(record.tips) for record in records)
    return cutoffs if len(cutoffs) <= MAX_CUTOFFS else frozenset([frozenset()])


def _merge(records: Sequence[FormerDevice]) -> FormerDevice:
    """Combine a former device's deciding records."""
    endorsed = [set(each.endorsed) for each in records if each.endorsed is not None]
    return FormerDevice(
        proof=records[0].proof,
        is_removed=any(record.is_removed for record in records),
        tips=tuple(sorted({tip for record in records for tip in record.tips})),
        keeps_sign_ins=all(record.keeps_sign_ins for record in records),
        is_host_removed=any(record.is_host_removed for record in records),
        endorsed=tuple(sorted(set.intersection(*endorsed))) if endorsed else None,
    )


def _overruled_claims(roster: TeamRoster) -> set[tuple[PersonId, AuthorKey]]:
    """
    Return the removal records to ignore when several people list the same device.

    Each result is a pair of a person and a device. Suppose that a key was one person's
    first device and another person's linked device. Only an admin can admit a first
    device, so that record is trusted, and the record of the linked device is ignored.

    The records of current and former admins are never ignored. Otherwise, an admin
    could admit their stolen linked device as a new person and unhide its entries.
    """
    records = roster.former_devices
    first = {key for (_, key), former in records.items() if former.proof.first == key}
    claims = {
        (person, key)
        for (person, key), former in records.items()
        if key in first and former.proof.first != key
    }
    if not claims:
        return claims
    admins = {
        statement.body.person
        for statement in roster.counting.values()
        if isinstance(statement.body, RosterGrant)
        and statement.body.role in (TeamRank.ADMIN, TeamRank.OWNER)
    }
    return {(person, key) for person, key in claims if person not in admins}
