"""The threads that one local person can read, and the ones that they follow."""

from __future__ import annotations

from msgspec import Struct

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.replies import ThreadSummary
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.storage.messages.amendments import read_message, summarize_thread
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import Thread
from gossipchat.chat.storage.messages.threads import (
    find_thread,
    is_followed,
    recent_threads,
    thread_of,
)
from gossipchat.cluster.member.async_utils import deferred


class ListedThread(Struct, frozen=True, kw_only=True):
    """An item in a person's list of threads."""

    thread: Thread
    first: ChatMessage | None
    """The first message, or None if it is not available."""
    replies: ThreadSummary
    unread: int
    is_followed: bool


class PersonThreads:
    """
    Look up threads for one person. See ``PersonView.threads``.

    Args:
        access: The person's access rights.
        messages: The source of stored messages.
        conversations: The source of unread counts.
    """

    def __init__(
        self, access: Access, messages: MessageService, conversations: ConversationList
    ) -> None:
        self._access = access
        self._messages = messages
        self._conversations = conversations

    @deferred
    async def find(
        self, id: EntryId, conversation: Conversation | None = None
    ) -> Thread:
        """
        Return the thread that a message starts or is in, even if that message is gone.

        Raises:
            RefusedError: The person can read no such thread in the conversation, or in
                any conversation if none is given.
        """
        scopes = [self._access.scope(conversation)]
        if conversation is not None:
            scopes += self._access.earlier_parts(conversation)

        def find(reader: Reader) -> Thread | None:
            found = (find_thread(reader, id, scope) for scope in scopes)
            return next(filter(None, found), None)

        thread: Thread | None = await self._messages.read(find)
        if thread is None or not self._access.can_read(thread.conversation):
            # A more specific error would reveal that an unreadable message exists.
            raise RefusedError(
                f"message {id} was not found on this node; it may not have arrived yet"
            )
        return thread

    @deferred
    async def summary_for(self, reply: ChatMessage) -> ThreadSummary:
        """Summarize the thread that a message is in."""
        if not self._access.can_read(reply.conversation):
            return ThreadSummary()
        scope = self._access.part_of(reply.conversation)
        summary: ThreadSummary = await self._messages.read_once(
            (summarize_thread, reply.n, scope),
            lambda reader: summarize_thread(
                reader, thread_of(reader, reply, scope).row, scope
            ),
        )
        return summary

    @deferred
    async def describe(self, thread: Thread) -> ListedThread:
        """Return a thread as the person's list would have it."""
        shown = self._access.groups.shown_as(thread.conversation)
        states = await self._conversations.refresh([shown])
        id = str(thread.first.id)
        unread = sum(state.unread_in(id) for state in states)
        listed: ListedThread = await self._messages.read(
            lambda reader: self._listed(reader, thread, unread)
        )
        self._access.require(thread.conversation)
        return listed

    @deferred
    async def recent(self, count: int, skip: int = 0) -> list[ListedThread]:
        """List the person's threads: the unread ones, then the most recently active."""
        limit = skip + count
        states = await self._conversations.refresh()
        unread = {
            (room, EntryId.parse(id)): count
            for state in states
            if state.unread_threads
            for room in self._access.groups.with_duplicates(state.conversation)
            for id, count in state.unread_threads.items()
        }
        readable = self._access.readable()
        wanted = [
            (id, self._access.part_of(conversation))
            for conversation, id in list(unread)[:limit]
            if self._access.can_read(conversation)
        ]

        def read(reader: Reader) -> list[ListedThread]:
            found = [find_thread(reader, id, scope) for id, scope in wanted]
            found += recent_threads(reader, readable, limit)
            return [
                self._listed(
                    reader,
                    thread,
                    unread.get((thread.conversation, thread.first.id), 0),
                )
                for thread in dict.fromkeys(filter(None, found))
            ]

        listed: list[ListedThread] = await self._messages.read(read)
        listed = [
            each
            for each in listed
            if each.replies.count and self._access.can_read(each.thread.conversation)
        ]
        listed.sort(key=lambda each: (not each.unread, -(each.replies.last_ms or 0)))
        return listed[skip:limit]

    def _listed(self, reader: Reader, thread: Thread, unread: int) -> ListedThread:
        return ListedThread(
            thread=thread,
            first=_first_message(reader, thread),
            replies=summarize_thread(reader, thread.row, thread.scope),
            unread=unread,
            is_followed=is_followed(reader, thread, self._access.person),
        )


def _first_message(reader: Reader, thread: Thread) -> ChatMessage | None:
    if thread.first_n is None:
        return None
    return read_message(reader, thread.first.id, thread.scope)
