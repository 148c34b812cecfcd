"""The requests about the team, its invites and its roster, and their results."""

from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from gossipchat.api.requests.base import (
    Access,
    Done,
    IsoTime,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.identity.person import PersonId, Role
from gossipchat.team.admission_mode import AdmissionMode

DEFAULT_INVITE_SECONDS = 24 * 60 * 60
MAX_INVITE_SECONDS = 30 * 24 * 60 * 60

DeviceRef = str
"""A device's name, or a prefix of its ID."""


class RosterChangeInfo(Result, frozen=True, kw_only=True):
    """A signed change to the roster."""

    id: str
    text: str
    """The change as a plain sentence."""
    person: PersonId
    """The person whom the change is about."""
    signing_key: str
    """The ID of the device that signed the change."""
    details: str = ""
    """In a review, the names and IDs of the signing device and the listed devices."""
    arrived: IsoTime | None = None
    """In a review, when the change reached this node, if that is known."""
    is_kept: bool = True
    """In a review, False if the change is to be discarded."""


class DiscardedInfo(Result, frozen=True, kw_only=True):
    """The log entries of one kind that a removal discards."""

    text: str
    """Their number and kind, such as ``3 edits``."""
    first: IsoTime
    last: IsoTime


class ServerInfo(Result, frozen=True, kw_only=True):
    """One of the team's servers."""

    id: str
    name: str
    device: str
    """The server's ID in the member list."""
    online: bool
    address: str
    """The ``HOST:PORT`` for cluster traffic, or an empty string until it is known."""
    web_url: str | None
    """The public address of its web UI, if it has one."""
    warnings: tuple[str, ...]
    """The problems that it reports. Only admins see them."""
    is_local: bool = False
    """Whether it advertises a private address, which other networks cannot reach."""


class TeamInfo(Result, frozen=True, kw_only=True):
    """This node's team. Outside a team, only ``mode`` is meaningful."""

    mode: AdmissionMode
    id: str = ""
    """The start of the team's ID."""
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
    """Up to 20 roster changes that have no effect, because a conflicting change
    overruled them."""
    leaving: tuple[PersonId, ...] = ()
    """The people who have asked to be removed, and are still on the roster."""
    servers: tuple[ServerInfo, ...] = ()
    is_server: bool = False
    """Whether this node is a server, or is waiting to be added as one."""


class RosterReview(Result, frozen=True, kw_only=True):
    """
    The outcome of a request to change the roster.

    If it is not done, show ``warning`` and ``changes`` to the user, and repeat the
    request with ``keep`` set to the IDs of the changes that should stay in effect. All
    other changes by that person are undone, including any that arrive in the meantime.
    """

    is_done: bool
    """False if nothing was signed, because the user has to review ``changes`` first."""
    changes: tuple[RosterChangeInfo, ...] = ()
    """The earlier roster changes that lose their effect with this change, unless the
    user approves them. An example is an invitation by an admin who is being removed."""
    warning: str = ""
    """A consequence that the user should confirm before the request is repeated."""
    consequences: tuple[str, ...] = ()
    """In the preview of a removal, sentences about who and what else is affected."""
    discarded: tuple[DiscardedInfo, ...] = ()
    """In the preview of a removal, what ``since`` discards."""


class InviteInfo(Result, frozen=True, kw_only=True):
    """An invite that can still be used: it is unused, unexpired and not revoked."""

    id: str
    is_for_device: bool
    created: IsoTime
    expires: IsoTime


class InviteCode(Result, frozen=True, kw_only=True):
    """A new invite. Its code is secret, and cannot be requested again."""

    id: str
    code: str
    expires: IsoTime
    qr: tuple[str, ...]
    """The code as a QR code without a margin: one string per row, with ``1`` for a dark
    module and ``0`` for a light one."""
    addresses: tuple[str, ...]
    """The addresses in the code. The joiner must be able to connect to one of them."""
    is_local: bool
    """Whether all of those addresses are private, so that the code works only on this
    network."""
    ends_at_restart: bool = False
    """Whether restarting the node cancels the invite, as it does with ``--no-chat``."""


class TeamCreated(Result, frozen=True, kw_only=True):
    """The result of ``create_team``. The node restarts right afterward."""

    name: str
    recovery_key_path: str
    """The file with the team's recovery key. The owner should move it to a safe place
    once the node has restarted."""


class JoinStage(StrEnum):
    """The stage that an attempt to join a team has reached."""

    CONNECTING = "connecting"
    WAITING = "waiting"
    """No member responds, or the inviter is offline. The node keeps trying."""
    PREVIEW = "preview"
    """This is the last item of a preview. Its text says what the code would do."""
    JOINED = "joined"
    """This is the last item. The node restarts right afterward."""


class JoinProgress(Result, frozen=True, kw_only=True):
    """A progress report on an attempt to join a team with an invite code."""

    stage: JoinStage
    text: str
    is_for_device: bool = False
    """In a preview, whether the code links this device to an existing person."""


class TeamLeft(Result, frozen=True, kw_only=True):
    """The result of ``leave_team``. The node restarts right afterward."""

    needs_removal: bool
    """Whether the user has to ask an admin to remove this device, because no other node
    has received its request to leave."""
    former_data: str
    """The directory to which the team's data is moved."""


class CreateTeamRequest(
    SingleRequest[TeamCreated], frozen=True, kw_only=True, tag="create_team"
):
    """Create a team owned by the person who runs this node, and restart the node."""

    access = Access.OWNER

    name: str = ""
    """The team's name. The default is derived from the owner's nick."""


class InviteRequest(SingleRequest[InviteCode], frozen=True, kw_only=True, tag="invite"):
    """
    Create a single-use invite. This fails with ``no_team`` if there is no team yet.
    """

    access = Access.OWNER

    expires: Annotated[int, Meta(ge=1, le=MAX_INVITE_SECONDS)] = DEFAULT_INVITE_SECONDS
    """Seconds for which the invite is valid."""
    device: bool = False
    """Whether the invite links another device of yours instead of adding a person. A
    browser can set this only on the node's computer."""


class AcceptRequest(
    StreamRequest[JoinProgress], frozen=True, kw_only=True, tag="accept"
):
    """
    Join a team with an invite code, and restart the node. Stop the stream to cancel.

    A node that is the only member of its team, or has been removed from it, responds
    with ``confirmation_needed`` unless ``leave_team`` is set.

    The client has to reconnect after the restart. The owner's name and sessions survive
    it, but the owner has a new ID and the history is empty.
    """

    access = Access.OWNER

    code: str
    nick: str | None = None
    """The nick to have in the team. The default is your current one."""
    leave_team: bool = False
    preview: bool = False
    """Only say what the code would do, without using it."""
    expect: str | None = None
    """The text of the preview. The node refuses a code that would do anything else."""


class LeaveTeamRequest(
    SingleRequest[TeamLeft], frozen=True, kw_only=True, tag="leave_team"
):
    """
    Leave the team, and restart the node without one.

    The node asks the team to remove it, and moves the team's data to a backup
    directory.
    """

    access = Access.OWNER


class TeamRequest(StreamRequest[TeamInfo], frozen=True, kw_only=True, tag="team"):
    """Describe the team, and optionally follow changes."""

    access = Access.SIGNED_IN

    follow: bool = False


class LinkComputerRequest(
    SingleRequest[InviteCode], frozen=True, kw_only=True, tag="link_computer"
):
    """
    As a hosted person without a computer, create a code with which one asks to join.

    The computer then waits for ``approve_computer``. The code replaces any earlier one.
    """

    access = Access.SIGNED_IN


class InvitesRequest(
    StreamRequest[InviteInfo], frozen=True, kw_only=True, tag="invites"
):
    """List the invites that this device has created and that can still be used."""

    access = Access.OWNER


class RevokeInviteRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="revoke_invite"
):
    """Revoke an unused invite that this device has created."""

    access = Access.OWNER

    invite: str


class ServersRequest(
    StreamRequest[ServerInfo], frozen=True, kw_only=True, tag="servers"
):
    """List the team's servers."""

    access = Access.SIGNED_IN


class AddServerRequest(
    SingleRequest[ServerInfo], frozen=True, kw_only=True, tag="add_server"
):
    """
    Add a server to the team, and wait up to 30 seconds for it to come online.

    Only an admin can do this, on their primary device, and not from a phone.
    """

    access = Access.OWNER

    code: str
    """The code that ``gossipchat server run`` printed."""


class RemoveRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="remove"
):
    """
    Remove a person, one of their devices, or a server from the team.

    A removal can undo earlier roster changes that depend on that person's authority,
    such as their invitations. In that case, the first request removes nobody, and only
    lists those changes.
    """

    access = Access.OWNER

    user: PersonRef
    device: DeviceRef | None = None
    """The name of the only device to remove, or a prefix of its ID."""
    recovery_key: str | None = None
    """The contents of the recovery key's file, to remove the owner's primary device."""
    keep: tuple[str, ...] | None = None
    since: IsoTime | None = None
    """Also discard what reached this node from the person or device after this time.
    They may have been removed before."""
    preview: bool = False
    """Whether to describe the removal in full instead of making it."""
    server: bool = False
    """Whether ``user`` is the name or ID of a server."""


class RoleRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="role"):
    """Make a person an admin or a member."""

    access = Access.OWNER

    user: PersonRef
    role: Role
    keep: tuple[str, ...] | None = None


class PrimaryDeviceRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="primary_device"
):
    """Choose which of a person's devices signs their changes to the team's roster."""

    access = Access.OWNER

    device: DeviceRef
    user: PersonRef | None = None
    """The person. The default is yourself."""
    recovery_key: str | None = None
    """The contents of the recovery key's file. Changes to the owner require it."""
    keep: tuple[str, ...] | None = None


class OwnerRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="owner"):
    """Make a person the team's owner, using the team's recovery key."""

    access = Access.OWNER

    user: PersonRef
    recovery_key: str
    """The contents of the recovery key's file."""
    keep: tuple[str, ...] | None = None


class RepeatChangeRequest(
    SingleRequest[RosterReview], frozen=True, kw_only=True, tag="repeat_change"
):
    """
    Reapply a roster change that was overruled, by signing it yourself.

    ``change`` identifies one of the team's ``void_changes``.
    """

    access = Access.OWNER

    change: str
    keep: tuple[str, ...] | None = None


class DismissChangeRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="dismiss_change"
):
    """
    Dismiss this device's warning about a roster change that was overruled.

    ``change`` identifies one of the team's ``void_changes``.
    """

    access = Access.OWNER

    change: str
