"""The requests about the team, its invites and its roster, and their results."""

from enum import StrEnum

from gossipchat.api.schema.base import (
    Done,
    IsoTime,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.identity.person import PersonId, Role

DeviceRef = str
"""A device's name, or a prefix of its ID."""


class AdmissionMode(StrEnum):
    """How devices get into this node's cluster."""

    ALONE = "alone"
    """The node has no team, key, seeds or peers. It can create or join a team."""
    TEAM = "team"
    SHARED_KEY = "shared-key"
    """Anyone with the cluster key can join, or anyone at all if there is no key."""


class RosterChangeInfo(Result, frozen=True, kw_only=True):
    """A signed change to the roster."""

    id: str
    text: str
    """The change as a sentence, including its signer and the devices that it affects."""
    person: PersonId
    """The person whom the change is about."""
    signing_key: str
    """The ID of the device that signed the change."""


class TeamInfo(Result, frozen=True, kw_only=True):
    """This node's team. Outside a team, only ``mode`` is meaningful."""

    mode: AdmissionMode
    id: str = ""
    name: str = ""
    role: Role | None = None
    """The reader's role, or None if they are not on the roster."""
    is_primary_device: bool = False
    """Whether this device can sign changes for the reader."""
    is_removed: bool = False
    """Whether this device has been removed from the team."""
    recovery_key_path: str | None = None
    """The recovery key's file, for as long as it has not been moved off this device."""
    void_changes: tuple[RosterChangeInfo, ...] = ()
    """Changes that were undone because their signer was removed at the same time."""
    leaving: tuple[PersonId, ...] = ()
    """The people who have asked to be removed, and are still on the roster."""


class RosterReview(Result, frozen=True, kw_only=True):
    """The outcome of a request to change the roster."""

    is_done: bool
    """False if nothing was signed, because the user has to review ``changes`` first."""
    changes: tuple[RosterChangeInfo, ...] = ()
    """The earlier changes that depend on the affected person's authority."""


class InviteInfo(Result, frozen=True, kw_only=True):
    """An invite that has not been used, been revoked or expired."""

    id: str
    is_for_device: bool
    created: IsoTime
    expires: IsoTime


class TeamRequest(StreamRequest[TeamInfo], frozen=True, kw_only=True, tag="team"):
    """Describe the team, and optionally follow changes."""

    follow: bool = False


class InvitesRequest(
    StreamRequest[InviteInfo], frozen=True, kw_only=True, tag="invites"
):
    """List this device's open invites."""


class RevokeInviteRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="revoke_invite"
):
    """Revoke one of this device's open invites."""

    invite: str


class RemoveRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="remove"
):
    """
    Remove a person, or one of their devices, from the team.

    If earlier changes depend on the person's authority, the first attempt only lists
    them. Repeat the request with the IDs of those to ``keep``.
    """

    user: PersonRef
    device: DeviceRef | None = None
    keep: tuple[str, ...] | None = None


class RoleRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="role"):
    """Make a person an admin or a member. See ``RemoveRequest`` for ``keep``."""

    user: PersonRef
    role: Role
    keep: tuple[str, ...] | None = None


class PrimaryDeviceRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="primary_device"
):
    """Choose a person's primary device. See ``RemoveRequest`` for ``keep``."""

    device: DeviceRef
    user: PersonRef | None = None
    """The person. The default is yourself."""
    recovery_key: str | None = None
    """The contents of the recovery key's file, which a change to the owner needs."""
    keep: tuple[str, ...] | None = None


class OwnerRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="owner"):
    """Hand over or recover the ownership. See ``RemoveRequest`` for ``keep``."""

    user: PersonRef
    recovery_key: str
    """The contents of the recovery key's file."""
    keep: tuple[str, ...] | None = None


class RepeatChangeRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="repeat_change"
):
    """Sign one of ``TeamInfo.void_changes`` again, on your own authority."""

    change: str
    keep: tuple[str, ...] | None = None


class DismissChangeRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="dismiss_change"
):
    """Stop reporting one of ``TeamInfo.void_changes`` on this device."""

    change: str
