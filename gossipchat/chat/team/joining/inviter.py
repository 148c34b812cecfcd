"""
Decide whether an invite lets a device in. See ``join_messages`` for the protocol.

Only the node that created an invite knows its secret. That one node enforces its expiry
and single use, so neither depends on other members' clocks or on a partition.
"""

from collections.abc import Collection

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.team.identity.handles import skeletons, validate_handle
from gossipchat.chat.team.joining.join_messages import (
    DenialReason,
    JoinApplication,
    JoinerMessage,
    application_claim,
    inquiry_claim,
    invite_id,
)
from gossipchat.chat.team.person import OWNER, CheckedPersonId, person_id
from gossipchat.chat.team.roster.changes import sign_device_list, sign_grant
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.statements import (
    MAX_DEVICES,
    MAX_ENDORSEMENTS,
    DeviceProof,
    RosterStatement,
    TeamRank,
    endorse_device,
    is_valid_proof,
    public_key_of,
)
from gossipchat.cluster.log.batch import is_valid_signature


class IssuedInvite(Struct, frozen=True, kw_only=True):
    """An invite that this device has created. Times are in Unix milliseconds."""

    secret: bytes
    is_for_device: bool
    created_ms: int
    expires_ms: int
    creator: str | None = None
    """The ID of the session that created the invite, which ends with that session."""
    is_revoked: bool = False
    person: CheckedPersonId | None = None
    """The hosted person who wants to link a computer with this invite, if any."""
    applicant: DeviceProof | None = None
    """The computer that has used such an invite, and needs an admin's approval."""
    used_by: AuthorKey | None = None
    statement: bytes = b""
    """The roster statement that admits the device ``used_by``. It is stored before it
    is published, so that after a crash the invite is still used up and the device can
    still finish joining."""

    def __repr__(self) -> str:
        """Describe the invite without its secret."""
        return f"IssuedInvite({self.id.hex()})"

    @property
    def id(self) -> bytes:
        """The invite's public ID."""
        return invite_id(self.secret)

    def is_open(self, now_ms: int) -> bool:
        """Return whether a new device could still use the invite."""
        is_unused = self.used_by is None and not self.is_revoked
        return is_unused and not self.is_expired(now_ms)

    def is_expired(self, now_ms: int) -> bool:
        """Return whether the invite's lifetime has passed, in either direction."""
        # An invite from a clock that was far ahead must not stay open for decades.
        return abs(now_ms - self.created_ms) >= self.expires_ms - self.created_ms


class Inviter(Struct, frozen=True, kw_only=True):
    """
    The inviting device's side of a join: check invites and add devices to the roster.

    An instance is immutable, so any thread can use it.
    """

    roster: TeamRoster
    key: Ed25519PrivateKey
    person: PersonId

    def require_authority(self, *, is_for_device: bool) -> None:
        """
        Raise ``RefusedError`` unless this device may invite a person or link a device.
        """
        device = public_key_of(self.key)
        if self.roster.devices.get(device) != self.person:
            raise RefusedError(
                "this device has been removed from the team, so it cannot invite anyone"
            )
        person = self.roster.people[self.person]
        if person.is_server:
            raise RefusedError(
                "a server cannot invite anyone; an admin can, on their own computer"
            )
        if not is_for_device and person.role < TeamRank.ADMIN:
            raise RefusedError(
                "only the team's owner and admins can invite people; you can link a"
                " device of your own (`gossipchat invite --device`)"
            )
        if device in self.roster.hosts:
            if person.primary is not None:
                raise RefusedError(
                    "you already have a computer; link the new one from there"
                    " (`gossipchat invite --device`)"
                )
        elif person.primary != device:
            raise RefusedError(
                "only your primary device can create invites; the list of people shows"
                " which one that is"
            )
        if is_for_device and len(person.devices) >= MAX_DEVICES:
            raise RefusedError(
                f"you already have {MAX_DEVICES} devices, which is the limit; remove"
                " one first"
            )
        if is_for_device and len(person.devices[0].endorsements) >= MAX_ENDORSEMENTS:
            raise RefusedError(
                f"your primary device has been replaced {MAX_ENDORSEMENTS} times, which"
                " is the limit; ask an admin to invite you as a new person"
            )

    def check(
        self, invite: IssuedInvite, device: AuthorKey, now_ms: int
    ) -> DenialReason | None:
        """
        Return why a device cannot use an invite, or None if it can.

        A device that has used the invite can repeat its join, unless it was removed.
        """
        if invite.used_by is not None:
            is_repeat = invite.used_by == device and not self._has_left(device)
            return None if is_repeat else DenialReason.USED
        if invite.applicant is not None and invite.applicant.device != device:
            return DenialReason.USED
        if invite.applicant is not None and device in self.roster.devices:
            return None
        if invite.is_revoked:
            return DenialReason.REVOKED
        if invite.is_expired(now_ms):
            return DenialReason.EXPIRED
        try:
            self.require_authority(is_for_device=invite.is_for_device)
        except RefusedError:
            return DenialReason.NO_AUTHORITY
        return None

    def is_authentic(self, message: JoinerMessage, header: bytes) -> bool:
        """Return whether a request is signed by the device that wants to join."""
        if isinstance(message, JoinApplication):
            claim = application_claim(self.roster.team, header, message.handle)
        else:
            claim = inquiry_claim(header)
        return is_valid_signature(message.device, message.signature, claim)

    def admit(
        self,
        invite: IssuedInvite,
        application: JoinApplication,
        handles_in_use: Collection[str],
    ) -> RosterStatement | DenialReason:
        """
        Sign the roster statement that adds a joining device, or return a denial.

        The request must already have passed ``check`` and ``is_authentic``.

        Args:
            invite: The invite, which must not have been used.
            application: The joiner's request.
            handles_in_use: The handles that people have chosen since their admission.
        """
        if self._is_known(application.device):
            # A grant for a known device would replace the grant of the person who has
            # that device.
            return DenialReason.INVALID
        try:
            if invite.is_for_device:
                return self._link(application)
            handle = validate_handle(application.handle)
            if is_handle_taken(self.roster, handle, handles_in_use):
                return DenialReason.HANDLE_TAKEN
            return self._grant(application, handle)
        except (RefusedError, UsageError):
            return DenialReason.INVALID

    def propose(self, application: JoinApplication) -> DeviceProof | DenialReason:
        """As a hosted device, endorse a computer, which only an admin can then link."""
        proof = self._endorse(application)
        if self._is_known(application.device) or not is_valid_proof(
            self.roster.team.id, proof
        ):
            return DenialReason.INVALID
        return proof

    def admit_server(self, application: JoinApplication) -> RosterStatement:
        """
        Sign the roster statement that adds a server. Its name need not be unique.

        Raises:
            UsageError: The application is invalid, or the device cannot be added.
        """
        if self._is_known(application.device):
            raise RefusedError("this server's key is or was on the team's roster")
        return self._grant(
            application, validate_handle(application.handle), is_server=True
        )

    def _is_known(self, device: AuthorKey) -> bool:
        roster = self.roster
        return (
            device in roster.devices
            or person_id(device, OWNER) in roster.in_force
            or self._has_left(device)
        )

    def _has_left(self, device: AuthorKey) -> bool:
        is_former = any(device == former for _, former in self.roster.former_devices)
        return is_former and device not in self.roster.devices

    def _grant(
        self, application: JoinApplication, handle: str, *, is_server: bool = False
    ) -> RosterStatement:
        proof = DeviceProof(
            first=application.device,
            endorsements=(),
            consent=application.consent,
            is_server=is_server,
        )
        return sign_grant(
            self.roster,
            self.key,
            signer=self.person,
            person=proof.person,
            role=TeamRank.MEMBER,
            keep=(),
            devices=[proof],
            handle=handle,
        )

    def _link(self, application: JoinApplication) -> RosterStatement:
        devices = [*self.roster.people[self.person].devices, self._endorse(application)]
        return sign_device_list(
            self.roster, self.key, person=self.person, devices=devices
        )

    def _endorse(self, application: JoinApplication) -> DeviceProof:
        devices = self.roster.people[self.person].devices
        own_key = public_key_of(self.key)
        own_proof = next(proof for proof in devices if proof.device == own_key)
        return endorse_device(
            self.roster.team,
            self.key,
            own_proof,
            application.device,
            application.consent,
        )


def describe_computer(device: AuthorKey) -> str:
    """Return the digits by which a person tells an admin which computer is theirs."""
    return device[:6].hex("-", 2)


def is_handle_taken(
    roster: TeamRoster, handle: str, handles_in_use: Collection[str]
) -> bool:
    """Return whether a handle looks like one that is in use, or was admitted."""
    people = roster.people.values()
    admitted = [person.handle for person in people if not person.is_server]
    wanted = set(skeletons(handle))
    return any(
        not wanted.isdisjoint(skeletons(other))
        for other in {*admitted, *handles_in_use}
    )
