"""A private room and its members, as they are summarized and shown."""

from enum import StrEnum

from msgspec import Struct

from gossipchat.chat.bodies import ModeChange
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.identity.person import PersonId
from gossipchat.types import AuthorKey, RoomName


class RoomState(StrEnum):
    """
    Whether a local person is invited to, is in, has left or was removed from a room.
    """

    INVITED = "invited"
    JOINED = "joined"
    LEFT = "left"
    REMOVED = "removed"


class RoomMember(Struct, frozen=True, kw_only=True, array_like=True):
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


class RoomReader(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a room's summary that differs between local people."""

    state: RoomState
    invited_by: RoomMember
    history_start: int = 0
    """See ``RoomRoster.history_start``."""
    not_removed: tuple[RoomMember, ...] = ()

    @property
    def is_member(self) -> bool:
        """Whether the person's membership has not ended."""
        return self.state in (RoomState.INVITED, RoomState.JOINED)


class InvitedRules(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The topic and rules that came with a local person's invitation."""

    hlc: int = 0
    """The order key of the invitation."""
    topic: str = ""
    rules: tuple[ModeChange, ...] = ()


class PrivateRoomSummary(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The current state of a private room, which does not grow with the room's history.

    If no local person is a member any longer, only the required fields are set. See
    ``PrivateRoomView`` for the meaning of the lists.
    """

    id: bytes
    name: RoomName
    inviter: AuthorKey
    """The device that invited a local person, or that created the room."""
    is_joined: bool
    """Whether the owner's devices have published a record in the room."""
    readers: dict[PersonId, RoomReader]
    """The local people who may read the room."""
    members: tuple[RoomMember, ...] = ()
    not_invited: tuple[RoomMember, ...] = ()
    invited_rules: InvitedRules = InvitedRules()
