"""A private room and its members, as frontends show them."""

from enum import StrEnum

from msgspec import Struct

from gossipchat.chat.conversation import PrivateRoom
from gossipchat.identity.person import PersonId


class RoomState(StrEnum):
    """
    Whether a local person is invited to, is in, has left or was removed from a room.
    """

    INVITED = "invited"
    JOINED = "joined"
    LEFT = "left"
    REMOVED = "removed"


class RoomMember(Struct, frozen=True, kw_only=True):
    """A person who can read a private room."""

    person: PersonId
    is_founder: bool
    is_operator: bool
    has_joined: bool
    """Whether the person has accepted the invitation. Their node can read the room
    either way."""


class PrivateRoomView(Struct, frozen=True, kw_only=True):
    """A private room, as one local person sees it."""

    room: PrivateRoom
    id: bytes
    """The ID that the room has on every node."""
    state: RoomState
    invited_by: RoomMember
    members: tuple[RoomMember, ...] = ()
    """Empty if the person is no longer a member."""
    not_invited: tuple[RoomMember, ...] = ()
    """The people whose invitation has no effect, because the inviter had lost the right
    to invite. They can be invited again."""
    not_removed: tuple[RoomMember, ...] = ()
    """The people whose removal has no effect, because the remover had lost the right to
    remove them."""
