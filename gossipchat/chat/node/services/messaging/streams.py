"""Follow the messages, receipts and typing hints that one local person may see."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import TypeVar

from msgspec.structs import replace

from gossipchat.chat.model.conversation import Conversation, PrivateRoom
from gossipchat.chat.model.message import ChatMessage, Expiries, StreamPosition
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.checked_source import (
    MAX_PAGE_SIZE,
    CheckedSource,
)
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.protocol.core.events import (
    DeliverNews,
    PersonTyping,
    ReceiptChanged,
)
from gossipchat.chat.storage.messages.pages import (
    find_resume_position,
    find_stream_position,
    read_expiries,
    read_messages,
    read_news,
)
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import Scope
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred

Position = TypeVar("Position", int, StreamPosition)


class PersonStreams:
    """
    Watch for new messages, and read back missed ones. See ``PersonView.streams``.

    Clients that sort messages follow the order of arrival, with ``messages`` and
    ``watch_messages``. Clients that can only append use ``news`` and ``watch_news``.
    """

    def __init__(
        self,
        access: Access,
        source: CheckedSource,
        rooms: RoomService,
        preferences: Preferences,
    ) -> None:
        self._access = access
        self._source = source
        self._rooms = rooms
        self._preferences = preferences

    @deferred
    async def messages(
        self, conversation: Conversation | None, since: int | None, limit: int
    ) -> list[ChatMessage]:
        """
        Return messages of every kind in the order in which they arrived at this node.

        Args:
            conversation: The conversation, or None for all of them.
            since: Return the first messages after this arrival number. With None,
                return the most recent messages.
            limit: The maximum number of messages.
        """
        position_of = attrgetter("n")
        return await self._page(conversation, read_messages, position_of, since, limit)

    @deferred
    async def news(
        self,
        conversation: Conversation | None,
        after: StreamPosition | None,
        limit: int,
    ) -> list[ChatMessage]:
        """Like ``messages``, but in the order of streams: history, and then news."""
        position_of = attrgetter("stream_position")
        return await self._page(conversation, read_news, position_of, after, limit)

    @deferred
    async def expiries(self, after: StreamPosition) -> Expiries:
        """Return where retention may have deleted messages after a position."""
        return await self._source.read(lambda reader: read_expiries(reader, after))

    @deferred
    async def stream_position(self, n: int) -> StreamPosition:
        """Return where a stream resumes after the message with an arrival number."""
        return await self._source.read(lambda reader: find_stream_position(reader, n))

    @deferred
    async def resume_position(self, token: str) -> StreamPosition:
        """Return where a stream resumes after a saved ``ChatMessage.resume_token``."""
        self._access.require_active()
        return await self._source.read(
            lambda reader: find_resume_position(reader, token)
        )

    def watch_messages(self, watcher: Callable[[ChatMessage], None]) -> Unsubscribe:
        """Call a watcher with each new message of any kind, in order of arrival."""
        return self._source.watch(ChatMessage, watcher, self._access.can_see)

    def watch_news(self, watcher: Callable[[DeliverNews], None]) -> Unsubscribe:
        """Call a watcher when messages are appended to the live streams."""

        def notify(news: DeliverNews) -> None:
            readable = news.messages and tuple(
                filter(self._access.can_see, news.messages)
            )
            watcher(replace(news, messages=readable))

        return self._source.watch(DeliverNews, notify)

    def watch_receipts(self, watcher: Callable[[ReceiptChanged], None]) -> Unsubscribe:
        """Call a watcher when more members have stored this node's latest messages."""
        return self._source.watch(ReceiptChanged, watcher, self._can_see_receipt)

    def watch_typing(self, watcher: Callable[[PersonTyping], None]) -> Unsubscribe:
        """Call a watcher every few seconds for each other person who is typing."""
        return self._source.watch(PersonTyping, watcher, self._can_see_typing)

    async def _page(
        self,
        conversation: Conversation | None,
        query: Callable[[Reader, Scope, Position | None, int], list[ChatMessage]],
        position_of: Callable[[ChatMessage], Position],
        after: Position | None,
        limit: int,
    ) -> list[ChatMessage]:
        limit = min(limit, MAX_PAGE_SIZE)

        def select(found: list[ChatMessage]) -> list[ChatMessage]:
            found.sort(key=position_of)
            return found[-limit:] if after is None else found[:limit]

        return await self._source.read_all(
            conversation,
            lambda reader, scope: query(reader, scope, after, limit),
            select,
        )

    def _can_see_typing(self, typing: PersonTyping) -> bool:
        conversation = typing.conversation
        if typing.person == self._access.person or self._preferences.is_muted(
            typing.person
        ):
            return False
        if not self._access.can_read(conversation):
            return False
        if not isinstance(conversation, PrivateRoom):
            return True
        # Former members can still read a room's history, but see no members.
        room = self._rooms.access.view(conversation, self._access.person)
        members = room.members if room else ()
        return any(member.person == typing.person for member in members)

    def _can_see_receipt(self, change: ReceiptChanged) -> bool:
        name = change.receipt.room
        if name is None:
            return self._access.is_active
        return self._access.can_read(PrivateRoom(name))
