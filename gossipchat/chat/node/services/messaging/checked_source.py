"""Read stored messages and watch events, limited to what one person may see."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Protocol, TypeVar

from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import Scope
from gossipchat.cluster.member.async_utils import Unsubscribe

T = TypeVar("T")

MAX_PAGE_SIZE = 10_000
"""Maximum number of messages that one request returns."""


class Watch(Protocol):
    """The type of ``ChatNode.watch``."""

    def __call__(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        """Call a watcher with every chat event of one type."""


class CheckedSource:
    """
    Apply a person's ``Access`` to results at the moment that they are delivered.

    A query runs in another thread, and a watcher can stay for days, so the person can
    lose access after the first check.
    """

    def __init__(
        self, access: Access, messages: MessageService, watch_all: Watch
    ) -> None:
        self._access = access
        self._messages = messages
        self._watch_all = watch_all

    async def read(self, query: Callable[[Reader], T]) -> T:
        """Run a query, and fail if the person has been removed in the meantime."""
        result: T = await self._messages.read(query)
        self._access.require_active()
        return result

    async def read_one(
        self, query: Callable[[Reader], ChatMessage | None]
    ) -> ChatMessage | None:
        """Return the message that a query finds, if the person may read it."""
        return self.if_readable(await self._messages.read(query))

    def if_readable(self, message: ChatMessage | None) -> ChatMessage | None:
        """Return a message that has just been read, if the person may read it."""
        self._access.require_active()
        if message is None or not self._access.can_see(message):
            return None
        return self._access.limit_quote(message)

    async def read_all(
        self,
        conversation: Conversation | None,
        query: Callable[[Reader, Scope], list[ChatMessage]],
        select: Callable[[list[ChatMessage]], list[ChatMessage]],
    ) -> list[ChatMessage]:
        """
        Read a page from a conversation and its duplicates, or from all conversations.

        Args:
            conversation: The conversation, or None for all that the person may read.
            query: Reads the messages in one scope.
            select: Makes one page out of the messages of all scopes.
        """
        scopes = self._scopes(conversation)
        found = await self.read(
            lambda reader: [each for scope in scopes for each in query(reader, scope)]
        )
        return self.still_readable(select(found))

    def still_readable(self, page: list[ChatMessage]) -> list[ChatMessage]:
        """
        Drop the messages that the person lost access to while the page was being read.
        """
        conversations = {message.conversation for message in page}
        starts = {
            each: self._access.start_of(each) if self._access.can_read(each) else inf
            for each in conversations
        }
        if not any(starts.values()):
            return page
        visible = (each for each in page if each.order_key >= starts[each.conversation])
        return list(map(self._access.limit_quote, visible))

    def watch(
        self,
        kind: type[T],
        watcher: Callable[[T], None],
        is_readable: Callable[[T], bool] | None = None,
    ) -> Unsubscribe:
        """
        Call a watcher with each event for which ``is_readable`` returns true.

        By default, every event is readable until the person is removed.
        """

        def notify_if_readable(event: T) -> None:
            is_allowed = is_readable(event) if is_readable else self._access.is_active
            if is_allowed:
                watcher(event)

        self._access.require_active()
        return self._watch_all(kind, notify_if_readable)

    def _scopes(self, conversation: Conversation | None) -> list[Scope]:
        """Return the query scopes for a conversation and its duplicates, or for all."""
        if conversation is None:
            return [self._access.readable()]
        rooms = self._access.groups.with_duplicates(conversation)
        return list(map(self._access.part_of, rooms))
