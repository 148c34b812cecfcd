"""Record which conversations one local person has open, and when they notify."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TypeVar

from gossipchat.base.errors import StorageError
from gossipchat.chat.model.conversation import Conversation, NotifyLevel, PublicRoom
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.checked_source import CheckedSource
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.people.choices import NOTIFY, OPEN, Choice, OpenState
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.storage.messages.closing import newest_order_key
from gossipchat.chat.storage.messages.conversations import last_arrival
from gossipchat.chat.storage.reading.read_sets import save_closing
from gossipchat.cluster.member.async_utils import deferred

T = TypeVar("T")


class PersonSidebar:
    """Open and close one person's conversations. See ``PersonView.sidebar``."""

    def __init__(
        self,
        *,
        access: Access,
        source: CheckedSource,
        messages: MessageService,
        rooms: RoomService,
        preferences: Preferences,
        conversations: ConversationList,
    ) -> None:
        self._access = access
        self._source = source
        self._messages = messages
        self._rooms = rooms
        self._preferences = preferences
        self._conversations = conversations

    @deferred
    async def open(self, conversation: Conversation) -> None:
        """Join a public room, or add another conversation to the person's list."""
        self._access.require(conversation)
        if isinstance(conversation, PublicRoom):
            await self._set_membership(conversation, is_member=True)
        else:
            await self._choose(OPEN, conversation, OpenState(is_open=True))
            # A full disk must not keep anyone from reading a conversation.
            await self._preferences.choices.file.try_to_flush()

    @deferred
    async def close(self, conversation: Conversation) -> None:
        """
        Leave a public room, or close another conversation.

        A closed conversation returns with the next mention or direct message in it.
        """
        self._access.require(conversation)
        if isinstance(conversation, PublicRoom):
            await self._set_membership(conversation, is_member=False)
            return
        newest = await self._source.read(
            lambda reader: last_arrival(reader, conversation)
        )
        order_key = await self._source.read(
            lambda reader: newest_order_key(reader, conversation)
        )
        key = self._preferences.bookmark_key(conversation)
        # Without this, the position is found by its order key, as on other devices.
        with suppress(StorageError):
            await self._messages.write(
                partial(save_closing, key=key, n=newest, order_key=order_key)
            )
        await self._choose(OPEN, conversation, OpenState(closed_order_key=order_key))
        await self._preferences.choices.file.flush()

    @deferred
    async def set_notifications(
        self, conversation: Conversation, level: NotifyLevel
    ) -> None:
        """
        Set which messages in a conversation trigger a notification for this person.
        """
        self._access.require(conversation)
        await self._choose(NOTIFY, conversation, level)
        await self._preferences.choices.file.flush()

    async def _set_membership(self, room: PublicRoom, *, is_member: bool) -> None:
        await self._rooms.set_membership(self._access.person, room, is_member=is_member)
        await self._conversations.report_changes([room])

    async def _choose(
        self, choice: Choice[T], conversation: Conversation, value: T
    ) -> None:
        self._preferences.choices.set(choice, conversation, value)
        await self._conversations.report_changes([conversation])
