"""
The three types of conversation, and their IDs.

Code distinguishes conversations by type. Their text form is parsed only where it enters
the program: in a request, in an IRC command and in a database row.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum
from hashlib import sha256
from typing import NewType

from msgspec import Struct

from gossipchat.base.errors import UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.room_names import RoomName, any_room_name

ConversationId = NewType("ConversationId", str)
"""The text form of a conversation. It never changes, and clients treat it as opaque."""

MEMBERSHIP_NOTICE = (
    "Everyone in the team can see who is in this room, but not its messages."
)
"""What clients tell a person who creates a private room."""

FOUNDER_WARNING = (
    "You founded this room. If you leave, you cannot return, and nobody can appoint"
    " admins until a member continues it in a new room."
)
"""What clients tell a private room's founder before they leave it to others."""

_DIRECT_ID = re.compile(r"@([0-9a-f]{32}):([0-9a-f]{32})")

_GROUP_NAME = re.compile(r"&group-[0-9a-f]{16}(~[0-9a-f]+)?")


class NotifyLevel(StrEnum):
    """Which messages in a conversation trigger a notification for a person."""

    ALL = "all"
    MENTIONS = "mentions"
    """Mentions, replies to the person's messages, and direct messages."""
    NONE = "none"


class PublicRoom(Struct, frozen=True, tag="public"):
    """A room that everyone in the cluster can read."""

    name: RoomName
    """The canonical name, such as ``#lobby``."""

    @property
    def id(self) -> ConversationId:
        """The room's ID, which is its name."""
        return ConversationId(self.name)


LOBBY = PublicRoom(name=RoomName("#lobby"))
"""The room that everyone is in until they leave it."""


class PrivateRoom(Struct, frozen=True, tag="private"):
    """An encrypted room that only its members can read."""

    name: RoomName
    """The permanent name that this node has given the room, such as ``&family``."""

    @property
    def id(self) -> ConversationId:
        """The room's ID, which is its name on this node."""
        return ConversationId(self.name)


class DirectConversation(Struct, frozen=True, tag="direct"):
    """The direct messages between two people. Create it with ``between``."""

    people: tuple[PersonId, PersonId]
    """The two people, sorted. They are the same person in notes to oneself."""

    @classmethod
    def between(cls, first: PersonId, second: PersonId) -> DirectConversation:
        """Return the conversation between two people, given in either order."""
        return cls(people=(min(first, second), max(first, second)))

    @property
    def id(self) -> ConversationId:
        """The conversation's ID, which is the same for both people on every node."""
        return ConversationId("@" + ":".join(self.people))

    def other(self, person: PersonId) -> PersonId:
        """Return the person whom ``person`` talks to in this conversation."""
        first, second = self.people
        return second if person == first else first


Room = PublicRoom | PrivateRoom
Conversation = PublicRoom | PrivateRoom | DirectConversation


def group_room_name(people: Iterable[PersonId]) -> RoomName:
    """Return the name, without any suffix, of the room for a group of people."""
    digest = sha256(",".join(sorted(people)).encode()).hexdigest()
    return RoomName(f"&group-{digest[:16]}")


def is_group(conversation: Conversation) -> bool:
    """
    Return whether a conversation is a group direct message.

    A group is a private room with a name from ``group_room_name``. Anyone can give a
    room such a name, so the name says how to show the room, and not who can read it.
    """
    if not isinstance(conversation, PrivateRoom):
        return False
    return _GROUP_NAME.fullmatch(conversation.name) is not None


def is_direct(conversation: Conversation) -> bool:
    """Return whether every message in a conversation is addressed to all its people."""
    return isinstance(conversation, DirectConversation) or is_group(conversation)


def parse_room(text: str) -> Room:
    """
    Parse ``&name`` as a private room, and ``#name`` or ``name`` as a public room.

    Raises:
        UsageError: The text is not a valid room name.
    """
    if text.startswith("@"):
        raise UsageError(f"{text!r} is a person, but a room is required")
    name = any_room_name(text)
    return PrivateRoom(name) if name.startswith("&") else PublicRoom(name)


def parse_conversation(text: str) -> Conversation | str:
    """
    Parse a conversation's ID, a room's name or ``@NICK``.

    Returns:
        The conversation, or for ``@NICK`` the nick, which the caller has to look up.

    Raises:
        UsageError: The text is not a valid room name.
    """
    if match := _DIRECT_ID.fullmatch(text):
        return DirectConversation.between(PersonId(match[1]), PersonId(match[2]))
    if text.startswith("@"):
        return text.removeprefix("@")
    return parse_room(text)
