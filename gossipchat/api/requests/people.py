"""The requests about people, accounts and sessions, and their results."""

from enum import StrEnum

from gossipchat.api.requests.base import (
    Access,
    Done,
    IsoTime,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
    TimeZone,
)
from gossipchat.base.stability import Provisional, provisional
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.do_not_disturb_info import DoNotDisturbInfo
from gossipchat.chat.team.person import PersonKind, Role


class Absence(StrEnum):
    """Why a person is not online, in the words that every client uses."""

    NOT_IN_CHAT = "not in chat"
    """Their computer receives their messages, but they have no client open."""
    UNREACHABLE = "unreachable"
    OFFLINE = "offline"


class DeviceInfo(Result, frozen=True, kw_only=True):
    """A node that a person uses, or a device that another node hosts for them."""

    id: str
    name: str | None
    """A server's name, or the node's last known member name, or the start of its ID."""
    is_primary: bool = False
    """Whether the device signs its person's changes to the team's roster."""
    host: str | None = None
    """For a hosted device, the ID of its host, whose name it has."""
    is_running: bool = False
    """Whether this node can reach the device or its host. Like the fields below, it
    causes no update in a stream."""
    is_cut_off: bool = False
    """Whether a warning says that it is unreachable, although it may be running."""
    last_seen: IsoTime | None = None
    """When this node lost contact with it, unless it is running or was never seen."""
    version: str | None = None
    """In a team, the version of gossipchat that it last announced."""

    def describe(self) -> str:
        """Return the device's name, and say if it is hosted."""
        return (self.name or self.id[:8]) + (" (hosted)" if self.host else "")


class PersonInfo(Result, frozen=True, kw_only=True):
    """A person and their presence."""

    id: Provisional[PersonId]
    """The only field that is permanent."""
    nick: Provisional[str]
    """The name to show and to type. It has a suffix if someone else has the same
    handle."""
    handle: str
    name: Provisional[str] = ""
    """The display name."""
    kind: Provisional[PersonKind] = PersonKind.OWNER
    role: Provisional[Role | None] = None
    """The person's role, or None if they are not on a team's roster."""
    conversation: Provisional[ConversationId]
    """The reader's direct conversation with the person."""
    devices: tuple[DeviceInfo, ...] = ()
    host: str | None = None
    """If the person signs in to someone else's node, the nick of whoever runs it, or
    ``the server NAME``. The host can read, write and delete as the person."""
    is_self: Provisional[bool] = False
    is_muted: bool = False
    do_not_disturb: DoNotDisturbInfo | None = None
    """Only the person themselves gets this."""
    is_removed: Provisional[bool] = False
    has_changed_key: bool = False
    """Whether direct messages are blocked until ``verify`` accepts the new key."""
    is_new_holder: bool = False
    """Whether their nick used to be someone else's, which ``verify`` confirms."""
    admin_sign_ins: int = 0
    """How many sign-in links admins have created for the person, who joined with the
    first. Whoever opens one can read and write as them."""
    online: Provisional[bool] = False
    reachable: bool = False
    """Whether the person is online, and their node can be reached."""
    node: str | None = None
    """The name of the node on which the person is online."""
    rooms: tuple[str, ...] = ()
    """The public rooms that the person is in. Only ``people`` lists them."""
    away: Provisional[str | None] = None
    since: IsoTime | None = None

    @property
    def absence(self) -> Absence | None:
        """Why the person is not online, or None if they are."""
        if self.reachable:
            return None
        running = [
            each for each in self.devices if each.is_running and not each.is_cut_off
        ]
        has_computer = any(each.host is None for each in running)
        if has_computer and self.kind is PersonKind.OWNER:
            return Absence.NOT_IN_CHAT
        if not running and any(each.is_cut_off for each in self.devices):
            return Absence.UNREACHABLE
        return Absence.OFFLINE

    def describe_devices(self) -> str:
        """List the devices by name, and mark the primary one if there are several."""
        has_several = len(self.devices) > 1
        return ", ".join(
            device.describe()
            + (" (primary)" if device.is_primary and has_several else "")
            for device in self.devices
        )


class Verification(Result, frozen=True, kw_only=True):
    """The safety numbers that two people compare to verify each other's keys."""

    person: PersonInfo
    safety_number: str
    own_safety_number: str


class AccountInfo(Result, frozen=True, kw_only=True):
    """
    A person who has no computer of their own, and signs in to someone else's node.
    """

    id: PersonId
    nick: str
    name: str = ""
    server: str | None = None
    """The name of the node that hosts the person, unless it is this one."""


class SignInLink(Result, frozen=True, kw_only=True):
    """A link that signs one browser in to the web UI."""

    url: str
    qr: tuple[str, ...] = ()
    """The URL as the rows of a QR code, in which ``1`` is a dark module."""
    fingerprint: str = ""
    """The SHA-256 hash of the certificate, if the node itself serves HTTPS."""


class PhoneLink(Result, frozen=True, kw_only=True):
    """A link that signs a browser in to your hosted device."""

    link: SignInLink
    host: str
    has_history: bool
    """Whether the host has the keys of your earlier messages. If not, this computer has
    to stay online for a while."""


class HostingEnded(Result, frozen=True, kw_only=True):
    """The result of removing your hosted devices."""

    hosts: tuple[str, ...]
    unconfirmed: tuple[str, ...] = ()
    """The hosts that have not confirmed that they have erased the keys. A host does so
    when it learns of the removal."""


class WaitingComputer(Result, frozen=True, kw_only=True):
    """A computer that a person who has none wants to link."""

    nick: str
    device: str
    check: str
    """The start of ``device``, as the computer shows it while it waits."""


class SessionInfo(Result, frozen=True, kw_only=True):
    """A browser or an IRC client that is signed in."""

    id: str
    person: PersonId
    nick: str
    kind: str
    label: str
    """A description of the client, such as the browser's name."""
    created: IsoTime
    last_used: IsoTime
    is_connected: bool = False
    is_expired: bool = False
    """Whether the session no longer works, because it was not used for 90 days."""
    is_current: bool = False
    """Whether this is the session of the connection that asked."""


class WebAccessInfo(Result, frozen=True, kw_only=True):
    """Whether other devices, such as phones, can reach the web UI."""

    is_open: bool
    is_fixed: bool
    """Whether the node's options open the web UI to other devices. If so, a request
    cannot turn that access off."""
    url: str
    """The address that sign-in links use."""


class IrcSettingsInfo(Result, frozen=True, kw_only=True):
    """What to enter in an IRC client."""

    host: str = ""
    port: int | None = None
    """None while the port is closed. The first password opens it."""
    tls: bool = False
    fingerprint: str = ""
    """The SHA-256 hash of the TLS certificate."""
    nick: str
    username: str
    """The user name for SASL PLAIN."""
    password: str = ""
    """A newly generated password, if one was requested. It cannot be shown again."""
    server_password: str = ""
    """The password for a client that supports only ``PASS``."""
    is_local_only: bool = False
    """Whether only clients on the node's host can connect."""
    text: str = ""
    """The settings as lines of text, with the commands for WeeChat and Irssi."""


@provisional
class PeopleRequest(StreamRequest[PersonInfo], frozen=True, kw_only=True, tag="people"):
    """List the people, and optionally follow changes."""

    access = Access.SIGNED_IN

    online: Provisional[bool] = False
    """Whether to list only the people who are online."""
    rooms: bool = True
    """Whether to list each person's public rooms."""
    removed: bool = False
    """Whether to also list the people who have been removed from the team."""
    follow: Provisional[bool] = False


@provisional
class LoginRequest(SingleRequest[PersonInfo], frozen=True, kw_only=True, tag="login"):
    """
    Appear online until the connection closes.

    A person with several connections is away only if all of them are away.
    """

    access = Access.SIGNED_IN

    nick: Provisional[str | None] = None
    """The handle of a bot to act as from now on. Only the local socket accepts this."""
    time_zone: TimeZone | None = None
    """The client's IANA time zone, for dates in searches and for new quiet hours."""


class NickRequest(SingleRequest[PersonInfo], frozen=True, kw_only=True, tag="nick"):
    """Change your handle, your display name or both."""

    access = Access.SIGNED_IN

    nick: str | None = None
    name: str | None = None


class AwayRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="away"):
    """
    Set your away message, or clear it if there is no text.

    The connection must have sent a ``login`` request first. The tabs of a browser share
    one away message.
    """

    access = Access.SIGNED_IN

    text: str | None = None


class VerifyRequest(
    SingleRequest[Verification], frozen=True, kw_only=True, tag="verify"
):
    """
    Return a person's safety number, which you compare with them to verify their key.
    """

    access = Access.SIGNED_IN

    user: PersonRef
    accept: bool = False
    """Whether to accept a changed key. The owner's choice counts for the whole node."""


class AccountsRequest(
    StreamRequest[AccountInfo], frozen=True, kw_only=True, tag="accounts"
):
    """List the team's people who have no computer."""

    access = Access.OWNER


class AddAccountRequest(
    SingleRequest[AccountInfo], frozen=True, kw_only=True, tag="add_account"
):
    """
    As a team's admin, add a person whose only device is hosted.

    They sign in with a one-time link.
    """

    access = Access.OWNER

    account: str
    """The handle."""
    name: str = ""
    server: str | None = None
    """The server that is to host the person, instead of this node."""


class RemoveAccountRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="remove_account"
):
    """Remove one of this node's bots, or a team's person who has no computer."""

    access = Access.OWNER

    account: PersonRef


class SessionsRequest(
    StreamRequest[SessionInfo], frozen=True, kw_only=True, tag="sessions"
):
    """
    List your sign-in sessions. The node's owner can list those of anyone who uses it.
    """

    access = Access.SIGNED_IN

    account: PersonRef | None = None


class RevokeSessionRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="revoke_session"
):
    """
    Sign out one of your sessions. The node's owner can sign out anyone's session.

    This also revokes the invites, links, passwords and sessions that it created.
    """

    access = Access.SIGNED_IN

    session: str


class LinkRequest(SingleRequest[SignInLink], frozen=True, kw_only=True, tag="link"):
    """
    Create a one-time link that signs you in to the web UI.

    In a team, the node's owner and the admins can also create one for a person who has
    never had a computer. From that person's second link on, the team is warned that
    someone else may have their nick.
    """

    access = Access.SIGNED_IN

    account: PersonRef | None = None


class PhoneRequest(SingleRequest[PhoneLink], frozen=True, kw_only=True, tag="phone"):
    """
    Create a one-time link that signs you in at a server, which hosts a device for you.

    If you have no device there yet, the request needs ``agree``. Without it, the error
    ``confirmation_needed`` says what you would agree to. A session on another device
    cannot send this request.
    """

    access = Access.OWNER

    server: str | None = None
    """The default is your current host, or else a server that phones can reach."""
    agree: bool = False
    out_of_date: bool = False
    """Whether to link a device although this node has not caught up, which can lock out
    devices. Otherwise, the request then fails with ``confirmation_needed``."""


class EndHostingRequest(
    SingleRequest[HostingEnded], frozen=True, kw_only=True, tag="end_hosting"
):
    """Remove your hosted devices, whose hosts then erase their keys."""

    access = Access.OWNER

    server: str | None = None
    """The default is every host."""


class SignOutHostedRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="sign_out_hosted"
):
    """Sign out all sessions of your hosted devices. An admin can do this for anyone."""

    access = Access.OWNER

    account: PersonRef | None = None


class ApproveComputerRequest(
    SingleRequest[WaitingComputer], frozen=True, kw_only=True, tag="approve_computer"
):
    """
    As an admin, make a waiting computer the primary device of a person who has none.

    Without ``device``, this only returns the computer.
    """

    access = Access.OWNER

    account: PersonRef
    device: str | None = None


class WebAccessRequest(
    SingleRequest[WebAccessInfo], frozen=True, kw_only=True, tag="web_access"
):
    """
    Report whether other devices can reach the web UI.

    If ``open`` is set, the node first turns that access on or off.
    """

    access = Access.OWNER

    open: bool | None = None


class AutostartInfo(Result, frozen=True, kw_only=True):
    """Whether the node starts when its user logs in."""

    is_available: bool
    """Whether the user has a service manager."""
    is_on: bool


class AutostartRequest(
    SingleRequest[AutostartInfo], frozen=True, kw_only=True, tag="autostart"
):
    """
    Report whether the node starts at login, after applying ``on`` if it is set.

    This works only from the node's own computer.
    """

    access = Access.OWNER

    on: bool | None = None


class IrcSettingsRequest(
    SingleRequest[IrcSettingsInfo], frozen=True, kw_only=True, tag="irc_settings"
):
    """Return the settings for your IRC client."""

    access = Access.SIGNED_IN

    new_password: bool = False
    """Whether to generate a password, which is listed and revoked like a session."""
    label: str = "IRC client"
    nick: str | None = None
    """The handle of a bot to sign in as. Only the local socket accepts this."""


class DoNotDisturbRequest(
    SingleRequest[DoNotDisturbInfo], frozen=True, kw_only=True, tag="do_not_disturb"
):
    """
    Return your do not disturb settings, after applying any changes.

    They apply to all of your devices. To follow them, follow ``people``.
    """

    access = Access.SIGNED_IN

    state: str | None = None
    """``on``, ``off``, or how long to turn it on for, such as ``30m``, ``2h`` or
    ``3d``. During quiet hours, ``off`` lasts until they end."""
    quiet_hours: str | None = None
    """A daily period such as ``22:00-07:00``, or ``off``."""
    time_zone: str | None = None
    """The IANA time zone of ``quiet_hours``. The default is the one that they have,
    or else the one given to ``login``, or else the node's."""
