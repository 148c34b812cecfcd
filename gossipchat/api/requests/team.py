"""The requests about the team, its servers and its roster, and their results."""

from gossipchat.api.requests.base import (
    Access,
    Done,
    IsoTime,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.api.requests.invites import InviteCode
from gossipchat.api.requests.webhooks import WebhookInfo
from gossipchat.base.types import PersonId
from gossipchat.chat.team.admission_mode import AdmissionMode
from gossipchat.chat.team.person import Role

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
    version: str | None = None
    """The version of gossipchat that it last announced."""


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
    sign_ins: str = ""
    """In the preview of a device's removal, what each value of ``keep_sign_ins`` means.
    It is empty if the choice makes no difference."""
    webhooks: tuple[WebhookInfo, ...] = ()
    """In the preview of a device's removal, the webhooks that it added to servers. They
    keep working, so offer ``remove_webhook`` for each."""
    out_of_date: str = ""
    """In the preview of a removal, what could be lost because this node has not caught
    up. Ask about this separately, and set ``out_of_date`` in the request if the user
    agrees."""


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

    A removal keeps only the messages that this node has, so the node first waits up to
    five seconds to catch up. If it cannot, the request fails with
    ``confirmation_needed`` unless ``out_of_date`` is set.
    """

    access = Access.OWNER

    user: PersonRef
    device: DeviceRef | None = None
    """The name of the only device to remove, or a prefix of its ID."""
    recovery_key: str | None = None
    """The contents of the recovery key's file, to remove the owner's primary device."""
    keep: tuple[str, ...] | None = None
    preview: bool = False
    """Whether to describe the removal in full instead of making it."""
    server: bool = False
    """Whether ``user`` is the name or ID of a server."""
    keep_sign_ins: bool = False
    """Whether the phones and browsers that ``device`` signed in stay signed in."""
    out_of_date: bool = False
    """Whether to remove although this node may not have caught up."""


class RoleRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="role"):
    """Make a person an admin or a member."""

    access = Access.OWNER

    user: PersonRef
    role: Role
    keep: tuple[str, ...] | None = None
    out_of_date: bool = False
    """Whether to go ahead although this node may not have caught up."""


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
    out_of_date: bool = False
    """Whether to go ahead although this node may not have caught up."""


class OwnerRequest(SingleRequest[RosterReview], frozen=True, kw_only=True, tag="owner"):
    """Make a person the team's owner, using the team's recovery key."""

    access = Access.OWNER

    user: PersonRef
    recovery_key: str
    """The contents of the recovery key's file."""
    keep: tuple[str, ...] | None = None
    out_of_date: bool = False
    """Whether to go ahead although this node may not have caught up."""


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
    out_of_date: bool = False
    """Whether to go ahead although this node may not have caught up."""


class DismissChangeRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="dismiss_change"
):
    """
    Dismiss this device's warning about a roster change that was overruled.

    ``change`` identifies one of the team's ``void_changes``.
    """

    access = Access.OWNER

    change: str


class RecoveryKeyFile(Result, frozen=True, kw_only=True):
    """The contents of ``recovery-key.txt``."""

    text: str


class RecoveryKeyRequest(
    SingleRequest[RecoveryKeyFile], frozen=True, kw_only=True, tag="recovery_key"
):
    """Return the team's recovery key. This works only from the node's own computer."""

    access = Access.OWNER

    delete: bool = False
    """Whether to delete the node's copy."""
