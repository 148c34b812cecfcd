"""Translate between conversations and the names that one local person uses for them."""

from __future__ import annotations

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    Room,
    is_group,
    parse_conversation,
)
from gossipchat.chat.model.room_view import RoomState
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import deferred

NAME_PREFIXES = ("#", "&", "@")
"""The first characters of a public room's, a private room's and a person's name."""


class ConversationNames:
    """Resolve the names that one person types. See ``PersonView.names``."""

    def __init__(self, access: Access, people: People, rooms: RoomService) -> None:
        self._access = access
        self._people = people
        self._rooms = rooms

    def resolve(self, text: str) -> Conversation:
        """
        Resolve an ID, a room's name, ``@NICK`` or ``@NICK,@NICK``, and check access.

        Raises:
            UsageError: The name is invalid or ambiguous, or access is refused.
        """
        conversation = self.look_up(text)
        self.refuse_ambiguous(text)
        return conversation

    @deferred
    async def resolve_or_start(self, text: str) -> Conversation:
        """Do the same as ``resolve``, but start a group if it does not exist."""
        self._access.require_active()
        if text.startswith("@") and "," in text:
            people = self._access.groups.people_in(text)
            if len(people) > 2:
                return await self._access.groups.start(people)
        return self.resolve(text)

    def resolve_room(self, text: str) -> Room:
        """Do the same as ``resolve``, but raise ``UsageError`` for ``@NICK``."""
        conversation = self.resolve(text)
        if isinstance(conversation, DirectConversation):
            raise UsageError(f"{self.name_of(conversation)} is a person, not a room")
        return conversation

    def look_up(self, text: str) -> Conversation:
        """Do the same as ``resolve``, but take any bare name for a public room."""
        self._access.require_active()
        parsed = parse_conversation(text)
        if not isinstance(parsed, str):
            self._access.require(parsed)
            return parsed
        if "," not in parsed:
            return self.direct(self._people.nicks.resolve(parsed).id)
        people = self._access.groups.people_in(parsed)
        if len(people) <= 2:
            return DirectConversation.between(min(people), max(people))
        group = self._access.groups.find(people)
        if group is None:
            raise RefusedError(f"you have no group with {text}; a message starts one")
        return group

    def refuse_ambiguous(self, text: str, *, counts_invitations: bool = False) -> None:
        """
        Refuse a room name without ``#`` or ``&`` if it could mean a private room.

        ``family`` normally means the public room ``#family``. A member of the private
        room ``&family`` could therefore post a private message in public by accident.

        Invitations do not count by default. Otherwise anyone could break a person's
        scripts by inviting them to a room called ``&lobby``.
        """
        if text.startswith(NAME_PREFIXES):
            return
        private_rooms = self._access.private_rooms()
        if not private_rooms:
            return
        bare_name = self.look_up(text).id.removeprefix("#")
        for room in reversed(private_rooms):
            name = room.name.removeprefix("&")
            if bare_name not in (name, name.partition("~")[0]):
                continue
            details = self._rooms.access.view(room, self._access.person)
            if counts_invitations or (details and details.state is RoomState.JOINED):
                raise UsageError(
                    f"ambiguous room name; use '{self.name_of(room)}' for your private"
                    f" room or '#{bare_name}' for the public room"
                )

    def direct(self, other: PersonId) -> DirectConversation:
        """Return the direct conversation with another person."""
        self._access.require_active()
        return DirectConversation.between(self._access.person, other)

    def private_room_listed_as(self, name: str) -> PrivateRoom | None:
        """Return the private room with a name in the person's list of conversations."""
        for room in self._access.private_rooms():
            if self._rooms.access.listed_name(room, self._access.person) == name:
                return room
        return None

    def name_of(self, conversation: Conversation) -> str:
        """Return a conversation's name, such as ``#lobby`` or ``@bert``."""
        if isinstance(conversation, DirectConversation):
            return "@" + self._people.get(conversation.other(self._access.person)).nick
        if isinstance(conversation, PrivateRoom) and is_group(conversation):
            return self._access.groups.name_of(conversation)
        return conversation.name
