"""The requests about rooms and a person's list of conversations, and their results."""

from enum import StrEnum

from gossipchat.api.requests.base import (
    Access,
    ConversationRef,
    Done,
    IsoTime,
    PersonRef,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.api.requests.messages import WriteRequest
from gossipchat.base.stability import Provisional, provisional
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import NotifyLevel
from gossipchat.chat.model.conversation_info import ConversationInfo, ConversationKind


class RoomInfo(Result, frozen=True, kw_only=True):
    """A room in the directory of rooms."""

    room: Provisional[str]
    """The room's name, which is also its conversation ID."""
    kind: Provisional[ConversationKind]
    users: int
    """The number of members."""
    topic: Provisional[str]
    last: IsoTime | None
    """The time of the room's latest message, if it has any."""
    is_archived: Provisional[bool] = False


class Rank(StrEnum):
    """A person's rank in a private room."""

    FOUNDER = "founder"
    ADMIN = "admin"
    MEMBER = "member"


class RoomMemberInfo(Result, frozen=True, kw_only=True):
    """A person who can read a private room."""

    id: PersonId
    nick: str
    rank: Rank
    joined: bool
    """False if the person has not accepted the invitation yet."""
    host: str | None = None
    """If the person signs in to someone else's node, the nick of whoever runs it, or
    ``the server NAME``. The host can read the room too."""


class MembershipState(StrEnum):
    """
    Whether a person is invited to a private room, has joined, has left or was removed.
    """

    INVITED = "invited"
    JOINED = "joined"
    LEFT = "left"
    REMOVED = "removed"


class PrivateRoomInfo(Result, frozen=True, kw_only=True):
    """A private room, as one person sees it."""

    room: str
    state: MembershipState
    is_group: bool = False
    """Whether the room is a group direct message, which nobody has to accept."""
    invited_by: RoomMemberInfo | None = None
    members: tuple[RoomMemberInfo, ...] = ()
    voided_invites: tuple[RoomMemberInfo, ...] = ()
    """The people whose invitations have no effect, because the inviter no longer had
    permission."""
    voided_removals: tuple[RoomMemberInfo, ...] = ()
    """The people whose removals have no effect, because the remover no longer had
    permission."""
    invited_by_removed: tuple[RoomMemberInfo, ...] = ()
    """The members whose invitation came from a device that has since been removed from
    the team, and may have been stolen."""
    is_stranded: bool = False
    """Whether the founder has left, so that any member can *continue* the room: create
    a new room with the same members and history."""
    continued_in: str | None = None
    """The room in which a member has continued this one."""
    continues: str | None = None
    """The stranded room that this one continues."""
    needs_you: bool = False
    """Whether you are the founder, and leaving would strand the other members."""


class RoomDetails(Result, frozen=True, kw_only=True):
    """One room with its complete topic."""

    room: Provisional[str]
    topic: Provisional[str]
    is_archived: Provisional[bool] = False
    is_restricted: bool = False
    """Whether only the team's admins may post."""
    has_left: bool = False
    """Whether the room is public, and you have left it."""
    archive_warning: str = ""
    """If the room has webhooks, what to tell the user before archiving it."""
    private: PrivateRoomInfo | None = None
    """The members, if the room is private."""
    members: tuple[PersonId, ...] = ()
    """The members, if the room is public and the request asks for them."""


class RoomMembership(Result, frozen=True, kw_only=True):
    """Whether a person is in a public room."""

    room: str
    person: PersonId
    nick: str
    is_member: bool


class MuteList(Result, frozen=True, kw_only=True):
    """Everything that a person has muted."""

    muted: tuple[str, ...]
    """Room names, and ``@NICK`` for each person."""


class ConversationsRequest(
    StreamRequest[ConversationInfo], frozen=True, kw_only=True, tag="conversations"
):
    """
    List your conversations, and optionally follow changes to them.

    The node stores the list, so all of your clients agree on it.
    """

    access = Access.SIGNED_IN

    follow: bool = False


@provisional
class JoinRequest(
    SingleRequest[ConversationInfo], frozen=True, kw_only=True, tag="join"
):
    """
    Join a public room, accept an invitation, or add a conversation to your list.

    You stay in a public room, on all of your devices, until you leave it.
    """

    access = Access.SIGNED_IN

    room: Provisional[ConversationRef]
    accept: bool = True
    """If false, a room is only opened for reading, and you do not become a member."""


class PartRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="part"):
    """Leave a public room, or close a conversation. You stay in a private room."""

    access = Access.SIGNED_IN

    room: ConversationRef


class SetNotificationsRequest(
    SingleRequest[Done], frozen=True, kw_only=True, tag="set_notifications"
):
    """Choose which messages in a conversation trigger a notification for you."""

    access = Access.SIGNED_IN

    room: ConversationRef
    level: NotifyLevel


class MuteRequest(SingleRequest[MuteList], frozen=True, kw_only=True, tag="mute"):
    """
    Mute a room or a person (``@NICK``), and return everything that you have muted.

    A muted person is muted in every conversation.
    """

    access = Access.SIGNED_IN

    room: ConversationRef | None = None


class UnmuteRequest(SingleRequest[MuteList], frozen=True, kw_only=True, tag="unmute"):
    """Unmute a room or a person, and list what remains muted."""

    access = Access.SIGNED_IN

    room: ConversationRef


@provisional
class RoomsRequest(StreamRequest[RoomInfo], frozen=True, kw_only=True, tag="rooms"):
    """List the public rooms and your private rooms."""

    access = Access.SIGNED_IN

    archived: Provisional[bool] = False
    """Whether to include archived rooms."""


class RoomRequest(SingleRequest[RoomDetails], frozen=True, kw_only=True, tag="room"):
    """Describe a room."""

    access = Access.SIGNED_IN

    room: ConversationRef
    members: bool = False
    """Whether to list the members of a public room."""


@provisional
class CreateRoomRequest(
    SingleRequest[RoomDetails], frozen=True, kw_only=True, tag="create_room"
):
    """Create and join a room."""

    access = Access.SIGNED_IN

    room: Provisional[str]
    private: Provisional[bool] = False
    """Whether only the people who are invited can read the room."""
    topic: Provisional[str | None] = None


class ContinueRoomRequest(
    SingleRequest[RoomDetails], frozen=True, kw_only=True, tag="continue_room"
):
    """
    Continue a private room whose founder has left, with the same members and history.

    If another member has already done so, you join their room.
    """

    access = Access.SIGNED_IN

    room: ConversationRef


@provisional
class LeaveRoomRequest(
    SingleRequest[RoomDetails], frozen=True, kw_only=True, tag="leave_room"
):
    """Leave a public or private room, or decline an invitation."""

    access = Access.SIGNED_IN

    room: Provisional[ConversationRef]
    out_of_date: Provisional[bool] = False
    """Whether to leave although this node may lack messages from your other devices,
    which are then discarded. Without it, the error is ``confirmation_needed``."""


class PrivateRoomsRequest(
    StreamRequest[PrivateRoomInfo], frozen=True, kw_only=True, tag="private_rooms"
):
    """List your private rooms, and optionally follow changes to their members."""

    access = Access.SIGNED_IN

    follow: bool = False


class RoomMembersRequest(
    StreamRequest[RoomMembership], frozen=True, kw_only=True, tag="room_members"
):
    """
    List the people in a public room, online or not, and optionally follow changes.

    A change may repeat what you already know. For private rooms, use ``private_rooms``.
    """

    access = Access.SIGNED_IN

    room: ConversationRef | None = None
    """The default is to list the rooms that you are in, and to follow all rooms."""
    follow: bool = False
    starts_with_own: bool = False
    """Whether to list only yourself, and the others only when they join or leave."""


class RestrictRequest(WriteRequest, frozen=True, kw_only=True, tag="restrict"):
    """As a team's admin, let only admins post in a public room, or everyone again."""

    room: ConversationRef
    restricted: bool = True


class SetRoomAdminRequest(
    WriteRequest, frozen=True, kw_only=True, tag="set_room_admin"
):
    """As the founder of a private room, appoint or dismiss one of its admins."""

    room: ConversationRef
    user: PersonRef
    admin: bool = True
    out_of_date: bool = False
    """Whether to dismiss although this node may not have caught up."""


class KickRequest(WriteRequest, frozen=True, kw_only=True, tag="kick"):
    """
    Remove a person from a private room, with ``text`` as the reason.

    Their messages that this node has not received are discarded. If it cannot catch up,
    the request fails with ``confirmation_needed`` unless ``out_of_date`` is set.
    """

    room: ConversationRef
    user: PersonRef
    text: str = ""
    out_of_date: bool = False
    """Whether to remove although this node may not have caught up."""


class InviteToRequest(WriteRequest, frozen=True, kw_only=True, tag="invite_to"):
    """
    Add a person to a public room, or invite them to a private room.

    If they are already in the public room, nothing is sent, and ``id`` is empty.
    """

    room: ConversationRef
    user: PersonRef
    history: bool = False
    """Whether the person can also read a private room's earlier messages."""


class ArchiveRequest(WriteRequest, frozen=True, kw_only=True, tag="archive"):
    """Archive a room, which removes it from everyone's list, or restore it."""

    room: ConversationRef
    archived: bool = True
