"""Decide which conversations a local person may read."""

from __future__ import annotations

from operator import attrgetter

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.replies import ParentState, ReplyParent
from gossipchat.chat.node.services.messaging.groups import Groups
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    PartialRoom,
    Readable,
)
from gossipchat.chat.storage.reading.unread import is_mention
from gossipchat.chat.team.identity.people import People

MAX_FORMER_DEVICES = 256
"""Maximum number of a person's former devices that are checked for replies. A reply to
a message from one of these devices counts as a mention of the person."""


class Access:
    """
    One local person's right to read conversations.

    Anyone may read a public room. A private room may be read by its members, as far
    back as their invitations allow, and a direct conversation by its two people. The
    node's owner has no special rights.
    """

    def __init__(self, person: PersonId, people: People, rooms: RoomService) -> None:
        self.person = person
        self._people = people
        self._rooms = rooms
        self.groups = Groups(person, people, rooms)

    @property
    def devices(self) -> tuple[AuthorKey, ...]:
        """
        The keys of the person's current devices, followed by those of former devices.

        At most ``MAX_FORMER_DEVICES`` former devices are included.
        """
        former = self._people.devices.former_of(self.person)
        return (*self._people.devices.of(self.person), *former[:MAX_FORMER_DEVICES])

    @property
    def is_active(self) -> bool:
        """Whether the person belongs to this node and has not been removed."""
        return self._people.devices.local_account(self.person) is not None

    def can_read(self, conversation: Conversation) -> bool:
        """Return whether the person may read a conversation."""
        if not self.is_active:
            return False
        if isinstance(conversation, PublicRoom):
            return True
        if isinstance(conversation, DirectConversation):
            return self.person in conversation.people
        return self._rooms.access.may_read(conversation, self.person)

    def is_member(self, conversation: Conversation) -> bool:
        """Return whether the person is in a conversation that they may read."""
        if not isinstance(conversation, PublicRoom):
            return True
        return self._rooms.rules.is_member(conversation, self.person)

    def is_mention(self, message: ChatMessage) -> bool:
        """Return whether a message is a direct message, mention or reply for them."""
        # Plain text has no ``@here``, which saves a lookup for most messages.
        is_member = message.formatting is None or self.is_member(message.conversation)
        return is_mention(message, self.person, is_member=is_member)

    def can_see(self, message: ChatMessage) -> bool:
        """Return whether the person may read a message."""
        conversation = message.conversation
        return self.can_read(conversation) and message.order_key >= self.start_of(
            conversation
        )

    def limit_quote(self, message: ChatMessage) -> ChatMessage:
        """
        Omit the message that a reply quotes, if the person may not read that message.
        """
        if message.parent is None or message.reply_to is None:
            return message
        if (message.reply_to.order_key or 0) >= self.start_of(message.conversation):
            return message
        return replace(message, parent=ReplyParent(state=ParentState.UNAVAILABLE))

    def start_of(self, conversation: Conversation) -> int:
        """
        Return the order key from which the person may read a conversation.

        This is 0 unless it is a private room whose earlier history they may not read.
        """
        if not isinstance(conversation, PrivateRoom):
            return 0
        return self._rooms.access.history_start(conversation, self.person)

    def require_active(self) -> None:
        """Raise ``RefusedError`` if the person has been removed."""
        if not self.is_active:
            raise RefusedError("this account has been removed from the node")

    def require(self, conversation: Conversation) -> None:
        """
        Raise ``RefusedError`` unless the person may read a conversation.

        The error is the same whether or not the conversation exists.
        """
        if self.can_read(conversation):
            return
        self.require_active()
        if isinstance(conversation, PrivateRoom):
            raise RefusedError(
                f"you are not a member of a private room named {conversation.name}"
            )
        raise RefusedError("you are not part of that direct conversation")

    def private_rooms(self) -> list[PrivateRoom]:
        """Return the private rooms that the person may read, sorted by name."""
        self.require_active()
        rooms = self._rooms.access.readable_rooms(self.person)
        return sorted(rooms, key=attrgetter("name"))

    def readable(self) -> Readable:
        """Return a query scope that covers all messages that the person may read."""
        self.require_active()
        starts = self._rooms.access.readable_rooms(self.person)
        return Readable(
            person=self.person,
            private_rooms=frozenset(starts),
            partial_rooms=tuple(
                PartialRoom(room=room, first_order_key=start)
                for room, start in starts.items()
                if start
            ),
        )

    def part_of(self, conversation: Conversation) -> ConversationScope:
        """
        Return a query scope for the part of a conversation that the person may read.

        This raises ``RefusedError`` if the person has no access to the conversation.
        """
        self.require(conversation)
        return self._readable_part(conversation)

    def scope(self, conversation: Conversation | None) -> ConversationScope | Readable:
        """
        Return a query scope for the messages that the person may read.

        The scope covers one conversation, or all of them if ``conversation`` is None.
        """
        return self.readable() if conversation is None else self.part_of(conversation)

    def earlier_parts(self, conversation: Conversation) -> list[PartialRoom]:
        """
        Return what the person may read of the rooms that a room's history includes.
        """
        if not isinstance(conversation, PrivateRoom):
            return []
        duplicates = [
            PartialRoom(room=room, first_order_key=self.start_of(room))
            for room in self.groups.with_duplicates(conversation)[1:]
            if isinstance(room, PrivateRoom)
        ]
        return duplicates + [
            PartialRoom(
                room=room,
                first_order_key=self.start_of(room),
                end_order_key=end_order_key,
            )
            for room, end_order_key in self._rooms.access.earlier_rooms(
                conversation, self.person
            )
        ]

    def _readable_part(self, conversation: Conversation) -> ConversationScope:
        start = self.start_of(conversation)
        if start and isinstance(conversation, PrivateRoom):
            return PartialRoom(room=conversation, first_order_key=start)
        return conversation
