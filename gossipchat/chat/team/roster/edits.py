"""
Turn a requested change to a person's role or devices into signed roster statements.

``changes`` builds single statements. This module chooses which statements an edit
needs and who has to sign them, and explains why an edit is not allowed.
"""

from collections import Counter
from collections.abc import Collection

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.roster.changes import (
    approved_roster,
    roster_without,
    sign_device_list,
    sign_grant,
    statements_to_review,
)
from gossipchat.chat.team.roster.evaluation import TeamRoster, evaluate
from gossipchat.chat.team.roster.statements import (
    DeviceList,
    DeviceProof,
    RosterGrant,
    RosterStatement,
    StatementId,
    TeamRank,
    public_key_of,
)
from gossipchat.cluster.log.chains import TipsByDevice


class RosterEdit(Struct, frozen=True, kw_only=True):
    """
    A requested change to one person's role or devices. Unset fields change nothing.

    The edit describes a difference instead of a final state, because the person's
    devices depend on which of their earlier statements the user decides to keep.
    """

    person: PersonId
    is_removal: bool = False
    role: TeamRank | None = None
    primary: AuthorKey | None = None
    unlink: frozenset[AuthorKey] = frozenset()
    keeps_sign_ins: bool = False
    """Whether the sign-ins that the unlinked devices created on hosts stay valid."""
    link: tuple[DeviceProof, ...] = ()
    handle: str = ""
    """The handle of a person who is not on the roster yet."""


class NotPermittedError(RefusedError):
    """
    The local person's rank is too low to make a roster change.

    Attributes:
        needed: The lowest rank that can make it.
    """

    def __init__(self, needed: TeamRank) -> None:
        super().__init__(f"this change needs the rank of {needed.name.lower()}")
        self.needed = needed


class NotPrimaryDeviceError(RefusedError):
    """The person may make this roster change, but only on their primary device."""


class RosterEditor(Struct, frozen=True, kw_only=True):
    """
    Sign roster changes with one device's key. The methods are pure and thread-safe.
    """

    roster: TeamRoster
    person: PersonId
    """The person whom the device belongs to."""
    key: Ed25519PrivateKey
    tips: TipsByDevice
    """For any device that the edit removes, the last log entries that stay valid."""
    recovery_key: Ed25519PrivateKey | None = None
    may_truncate: bool = False
    """Whether the user has agreed to discard entries whose cutoff tips do not fit."""

    def review(self, edit: RosterEdit) -> list[RosterStatement]:
        """
        Return the earlier roster changes that an edit needs the user to confirm.

        For example, before removing an admin, the user approves or rejects each
        invitation that the admin signed.

        Raises:
            NotPermittedError: The person's rank is too low.
            NotPrimaryDeviceError: This is not the person's primary device.
        """
        rank = self._signing_rank(edit)
        if rank is None:
            return []
        # A device list matters if the device that signed it may have been stolen.
        shows_lists = self._changes_primary(edit) and not edit.is_removal
        statements = statements_to_review(self.roster, edit.person, rank)
        # It also matters if it claims someone else's device, which can hide messages.
        # A removal that kept the claim would make it permanent.
        disputed = _disputed_devices(self.roster) if edit.is_removal else set()
        return [
            statement
            for statement in [*statements, *_restorable(self.roster, statements)]
            if shows_lists
            or isinstance(statement.body, RosterGrant)
            or any(each.proof.device in disputed for each in statement.body.former)
            if not self._is_stepping_down(statement)
        ]

    def sign(
        self, edit: RosterEdit, keep: Collection[StatementId]
    ) -> list[RosterStatement]:
        """
        Sign and return the roster statements that carry out an edit.

        Args:
            edit: The edit.
            keep: The statements from ``review`` that the user approved.

        Raises:
            RefusedError: The edit is not allowed, or would not take effect.
        """
        rank = self._signing_rank(edit)
        if rank is None:
            return [self._sign_device_list(edit)]
        discard = {statement.id for statement in self.review(edit)}.difference(keep)
        # Discarding a thief's grant can restore other statements. It is safe to ratify
        # them: they were either in the review too, or signed by the new owner.
        remaining = statements_to_review(self.roster, edit.person, rank, discard)
        ratified = {item.id for item in remaining if not self._is_stepping_down(item)}
        if self._is_handover(edit) and self._is_owner:
            return self._hand_over(edit, ratified)
        return [self._sign_grant(edit, rank, ratified)]

    def devices_after(
        self, edit: RosterEdit, discard: Collection[StatementId]
    ) -> dict[AuthorKey, PersonId]:
        """
        Return the devices that a removal leaves on the roster, without signing it.

        ``discard`` holds the statements from ``review`` that the user has rejected.
        """
        roster = roster_without(self.roster, discard) if discard else self.roster
        devices = {
            device: person
            for device, person in roster.devices.items()
            if person != edit.person
        }
        devices.update(
            (proof.device, edit.person) for proof in _devices_after(edit, roster)
        )
        return {
            device: person
            for device, person in devices.items()
            if roster.hosts.get(device, device) in devices
        }

    def superseded_devices(self, edit: RosterEdit) -> set[AuthorKey]:
        """
        Return the computers whose roster changes an edit undoes unless it lists them.

        Raises:
            RefusedError: The edit is not allowed.
        """
        rank = self._signing_rank(edit)
        if rank is None:
            return set()
        people = {edit.person}
        if rank is TeamRank.ROOT:
            people.update(filter(self._has_owner_role, self.roster.people))
        return {
            device
            for device, person in self.roster.devices.items()
            if person in people and device not in self.roster.hosts
        }

    def deposed_owner(self, edit: RosterEdit) -> PersonId | None:
        """
        Return the current owner if an edit would replace and remove them, or else None.

        A previous owner stays in the team only if they have signed a lower role for
        themselves. Nobody else can sign it for them.
        """
        if not self._is_handover(edit) or self._is_owner:
            return None
        return next(filter(self._has_owner_role, self.roster.people), None)

    # --- Choosing the signer ----------------------------------------------------------

    @property
    def _device(self) -> AuthorKey:
        return public_key_of(self.key)

    @property
    def _is_owner(self) -> bool:
        is_on_roster = self.roster.devices.get(self._device) == self.person
        return is_on_roster and self._has_owner_role(self.person)

    def _has_owner_role(self, person: PersonId) -> bool:
        return self._role_of(person) is TeamRank.OWNER

    def _role_of(self, person: PersonId) -> TeamRank | None:
        entry = self.roster.people.get(person)
        return None if entry is None else entry.role

    def _primary_of(self, person: PersonId) -> AuthorKey | None:
        entry = self.roster.people.get(person)
        return None if entry is None else entry.primary

    def _is_handover(self, edit: RosterEdit) -> bool:
        return edit.role is TeamRank.OWNER and not self._has_owner_role(edit.person)

    def _is_stepping_down(self, statement: RosterStatement) -> bool:
        """
        Return whether a statement is the current owner's demotion of themselves.

        A genuine demotion is published together with the transfer of ownership. A
        demotion without a transfer was signed by a thief and must be discarded, or the
        stolen device would stay in the team after the recovery key names a new owner.
        """
        body = statement.body
        is_by_owner = isinstance(body, RosterGrant) and body.rank is TeamRank.OWNER
        person = self.roster.people.get(body.person)
        return is_by_owner and person is not None and body.authority == person.grant

    def _changes_primary(self, edit: RosterEdit) -> bool:
        current = self._primary_of(edit.person)
        return current in edit.unlink or edit.primary not in (None, current)

    def _signing_rank(self, edit: RosterEdit) -> TeamRank | None:
        """
        Return the rank with which this device signs an edit.

        The result is None if a person is only linking or unlinking their other devices
        from their primary device, which needs no rank.
        """
        is_own_device_list = (
            edit.person == self.person
            and edit.role is None
            and not edit.is_removal
            and not self._changes_primary(edit)
        )
        if is_own_device_list and self._device == self._primary_of(self.person):
            return None

        roles = (self._role_of(edit.person), edit.role)
        needed = TeamRank(max(role or TeamRank.MEMBER for role in roles) + 1)
        if needed is TeamRank.ROOT and self.recovery_key is not None:
            return needed
        rank = self._role_of(self.person)
        if not is_own_device_list and (rank is None or rank < needed):
            raise NotPermittedError(needed)
        if rank is None or self._device != self._primary_of(self.person):
            raise NotPrimaryDeviceError("only a primary device can change the roster")
        return rank

    # --- Signing ----------------------------------------------------------------------

    def _sign_device_list(self, edit: RosterEdit) -> RosterStatement:
        return sign_device_list(
            self.roster,
            self.key,
            person=edit.person,
            devices=_devices_after(edit, self.roster),
            tips=self.tips,
            may_truncate=self.may_truncate,
            keep_sign_ins=edit.unlink if edit.keeps_sign_ins else (),
        )

    def _sign_grant(
        self, edit: RosterEdit, rank: TeamRank, keep: Collection[StatementId]
    ) -> RosterStatement:
        approved = approved_roster(self.roster, edit.person, rank, keep)
        # Discarding a former owner's statements can discard the person's invitation.
        basis = approved if edit.person in approved.people else self.roster
        devices = _devices_after(edit, basis)
        role = edit.role or self._role_of(edit.person) or TeamRank.MEMBER
        has_node = any(proof.host is None for proof in devices)
        if edit.role not in (None, TeamRank.MEMBER) and devices and not has_node:
            raise RefusedError(
                "a role needs a computer, so this person has to link a computer first"
            )
        if not has_node and role is TeamRank.OWNER:
            raise RefusedError(
                "cannot remove the owner's last device; hand over the ownership instead"
            )
        root_key = self.recovery_key if rank is TeamRank.ROOT else None
        return sign_grant(
            self.roster,
            root_key or self.key,
            signer=None if root_key else self.person,
            person=edit.person,
            role=role if devices else None,
            keep=keep,
            devices=devices,
            tips=self.tips,
            handle=edit.handle,
            may_truncate=self.may_truncate,
            keep_sign_ins=edit.unlink if edit.keeps_sign_ins else (),
        )

    def _hand_over(
        self, edit: RosterEdit, keep: Collection[StatementId]
    ) -> list[RosterStatement]:
        """Make someone else the owner, and stay in the team as an admin."""
        signed = []
        editor = self
        if self._device != self._primary_of(self.person):
            # Only a primary device can sign the grant with which the owner steps down.
            take_over = RosterEdit(person=self.person, primary=self._device)
            signed.append(self._sign_grant(take_over, TeamRank.ROOT, keep))
            editor = editor._including(signed[-1])
        step_down = sign_grant(
            editor.roster,
            self.key,
            signer=self.person,
            person=self.person,
            role=TeamRank.ADMIN,
            keep=(),
            devices=editor.roster.people[self.person].devices,
        )
        editor = editor._including(step_down)
        handover = editor._sign_grant(edit, TeamRank.ROOT, {*keep, step_down.id})
        return [*signed, step_down, handover]

    def _including(self, statement: RosterStatement) -> "RosterEditor":
        statements = [*self.roster.retained.values(), statement]
        return replace(self, roster=evaluate(self.roster.team, statements))


def void_in_fair_order(roster: TeamRoster) -> list[RosterStatement]:
    """
    List the roster changes that did not take effect, interleaved by signer.

    Changes to people and roles come first. Changes to a person's own devices, which any
    member can sign, come last. Within each group, the signers take turns.
    """
    counts: Counter[AuthorKey] = Counter()
    positions = {}
    for void in roster.void:
        statement = void.statement
        counts[statement.signer] += 1
        is_list = isinstance(statement.body, DeviceList)
        positions[statement.id] = (is_list, counts[statement.signer])
    return [
        roster.retained[key] for key in sorted(positions, key=positions.__getitem__)
    ]


def unmet_intent(roster: TeamRoster, statement: RosterStatement) -> RosterEdit | None:
    """
    Return an edit that retries a roster change that did not take effect.

    Returns:
        The edit, or None if there is nothing to repeat. For example, two admins may
        have removed the same person.
    """
    body = statement.body
    current = roster.people.get(body.person)
    if isinstance(body, RosterGrant) and body.role is TeamRank.OWNER:
        return None  # The holder of the recovery key has superseded it.
    if current is None:
        was_admitted = body.person in roster.in_force
        if isinstance(body, DeviceList) or body.role is None or was_admitted:
            return None
        return RosterEdit(
            person=body.person, role=body.role, link=body.devices, handle=body.handle
        )
    if isinstance(body, RosterGrant) and body.role is None:
        return RosterEdit(person=body.person, is_removal=True)
    return _unmet_changes(roster, body, current.role)


def _unmet_changes(
    roster: TeamRoster, body: RosterGrant | DeviceList, current_role: TeamRank
) -> RosterEdit | None:
    """
    Return a ``RosterEdit`` that retries a statement's unapplied changes.

    Only changes to the person's devices and role are considered. The result is None if
    all of those changes have taken effect.
    """
    returned = frozenset(
        former.proof.device
        for former in body.former
        if former.is_removed and roster.devices.get(former.proof.device) == body.person
    )
    missing = tuple(
        proof
        for proof in body.devices
        if proof.device not in roster.devices
        and not roster.is_barred(body.person, proof.device)
        and (proof.host is None or proof.host in roster.devices)
    )
    role = None
    # An admin cannot change a role, so their grant only repeats the one that they saw.
    if isinstance(body, RosterGrant) and body.replaces and body.rank > TeamRank.ADMIN:
        role = body.role
    kept = {former.proof.device for former in body.former if former.keeps_sign_ins}
    edit = RosterEdit(
        person=body.person,
        role=None if role is current_role else role,
        primary=_unmet_primary(roster, body),
        unlink=returned,
        keeps_sign_ins=bool(returned) and returned <= kept,
        link=missing,
    )
    return None if edit == RosterEdit(person=body.person) else edit


def _unmet_primary(
    roster: TeamRoster, body: RosterGrant | DeviceList
) -> AuthorKey | None:
    """Return the device that a statement tried in vain to make primary, if any."""
    chosen = body.devices[0]
    person = roster.people[body.person]
    replaced = roster.retained.get(body.replaces[-1]) if body.replaces else None
    is_change = replaced is not None and replaced.body.devices[:1] != (chosen,)
    is_eligible = chosen in person.devices and chosen.host is None
    if is_change and is_eligible and chosen.device != person.primary:
        return chosen.device
    return None


def _disputed_devices(roster: TeamRoster) -> set[AuthorKey]:
    """Return the current and former devices that several people claim as theirs."""
    claims = Counter(device for _, device in roster.former_devices)
    claims.update(roster.devices.keys())
    return {device for device, count in claims.items() if count > 1}


def _restorable(
    roster: TeamRoster, reviewed: Collection[RosterStatement]
) -> list[RosterStatement]:
    """
    Return the inactive roster statements that a user's review could reactivate.

    ``reviewed`` holds the statements that the user is asked to approve or reject. For
    example, a thief can approve a statement in one grant, and then overrule that grant
    with a second one. Rejecting the second grant would activate the statement.
    """
    ratified = {
        key
        for statement in reviewed
        if isinstance(statement.body, RosterGrant)
        and statement.body.rank is TeamRank.OWNER
        for key in statement.body.ratified
    }
    dormant = roster.retained.keys() - roster.counting.keys()
    return [roster.retained[key] for key in sorted(ratified & dormant)]


def _devices_after(edit: RosterEdit, roster: TeamRoster) -> list[DeviceProof]:
    """Return a person's devices after an edit, starting with the primary device."""
    if edit.is_removal:
        return []
    current = roster.people.get(edit.person)
    proofs = (*(current.devices if current else ()), *edit.link)
    devices = {
        proof.device: proof for proof in proofs if proof.device not in edit.unlink
    }
    if edit.primary is not None and edit.primary not in devices:
        raise RefusedError(
            "the new primary device is not linked to this person; if a thief removed"
            " it, discard that change during the review"
        )
    if edit.primary is not None and devices[edit.primary].host is not None:
        raise RefusedError("only a computer can be a primary device")
    return sorted(
        devices.values(),
        key=lambda proof: (proof.device != edit.primary, proof.host is not None),
    )
