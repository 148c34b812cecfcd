"""A private room and its members, as they are summarized and shown."""

from enum import StrEnum

from msgspec import Struct

from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.room_names import RoomName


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
    is_admin: bool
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
    invited_by_removed: tuple[RoomMember, ...] = ()
    """The members whose invitation came from a device that has since been removed from
    the team, and may have been stolen."""
    is_stranded: bool = False
    """Whether the founder has left the room or the team, while the person remains."""
    continued_in: PrivateRoom | None = None
    """The room in which a member has continued this stranded room."""
    continues: PrivateRoom | None = None
    """The stranded room that this room continues."""

    def depends_on(self, person: PersonId) -> bool:
        """Return whether the room would be stranded if a person left it."""
        founders = [member.person for member in self.members if member.is_founder]
        return founders == [person] and len(self.members) > 1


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


class InvitedTopic(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The topic that came with a local person's invitation."""

    order_key: int = 0
    """The order key of the invitation."""
    text: str = ""
    checksum: int = 0
    """The CRC-32 of the text, which shows damage on disk."""


class Continuation(Struct, frozen=True, kw_only=True):
    """A founder's claim that their room continues a stranded room."""

    room: bytes
    """The ID of the stranded room."""
    founder: PersonId
    order_key: int
    """The order key at which the new room was created."""
    is_confirmed: bool = False
    """Whether this node has seen that the founder was a member of the stranded room."""


class PrivateRoomSummary(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The current state of a private room, which does not grow with the room's history.

    If no local person is a member any longer, the lists and the topic are empty. See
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
    """The founder comes first."""
    not_invited: tuple[RoomMember, ...] = ()
    invited_topic: InvitedTopic = InvitedTopic()
    continues: Continuation | None = None
    invited_by_removed: tuple[RoomMember, ...] = ()
    needs_upgrade: bool = False
    """Whether an admin has signed a statement that this release cannot read."""

    @property
    def is_stranded(self) -> bool:
        """Whether a local person is a member, and the founder no longer is."""
        return bool(self.members) and not self.members[0].is_founder
