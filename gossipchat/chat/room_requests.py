"""
The requests of local people to create, enter and leave private rooms.

Each request completes with the ID of the last entry that it wrote, once that entry is
on disk. ``room_actions`` carries them out.
"""

from collections.abc import Hashable

from msgspec import Struct

from gossipchat.chat.bodies import Invitation
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.identity.person import PersonId


class CreateRoomRequest(Struct, frozen=True, kw_only=True):
    """Create a private room, with the sender as its founder."""

    request_id: Hashable
    sender: PersonId
    name: str
    """The name as it was typed. The room gets a suffix if the name is taken."""


class JoinRoomRequest(Struct, frozen=True, kw_only=True):
    """Accept an invitation to a private room."""

    request_id: Hashable
    sender: PersonId
    room: PrivateRoom


class LeaveRoomRequest(Struct, frozen=True, kw_only=True):
    """Leave a private room, or decline an invitation to it."""

    request_id: Hashable
    sender: PersonId
    room: PrivateRoom


class InviteRequest(Struct, frozen=True, kw_only=True):
    """Invite a person to a private room, and tell them its topic."""

    request_id: Hashable
    sender: PersonId
    room: PrivateRoom
    invitation: Invitation
    topic: str = ""
    """The current topic. The invitee may be unable to read the message that set it."""
    token: str | None = None
    """The idempotency token of the message that announces the invitation."""


RoomRequest = CreateRoomRequest | JoinRoomRequest | LeaveRoomRequest | InviteRequest
