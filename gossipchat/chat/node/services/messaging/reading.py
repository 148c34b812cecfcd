"""
What one local person has read, and what they still have to read.

A message is read once it has been on a screen that the person was using (see
``attention``), or once they dismiss it. Reading a later message does not count.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection
from functools import partial
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import MAX_SEQ, SortPosition
from gossipchat.chat.model.bodies import Written
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.conversations import ConversationList
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.people.choices import (
    MARKED_UNREAD,
    MAX_MARKED_UNREAD,
)
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.protocol.core.shared_items import Following, ReadRange
from gossipchat.chat.storage.messages.conversations import last_arrival
from gossipchat.chat.storage.messages.reader import Reader, in_display_order
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import PartialRoom, Thread
from gossipchat.chat.storage.messages.threads import thread_key
from gossipchat.chat.storage.reading import read_sets
from gossipchat.chat.storage.reading.read_ranges import ranges_covering
from gossipchat.chat.storage.reading.read_sets import Bookmark
from gossipchat.chat.storage.reading.unread import (
    Survey,
    UnreadQuery,
    all_marked_messages,
    first_unread,
    marked_messages,
    marked_references,
    unread_among,
    unread_with_numbers,
    with_bookmark,
)
from gossipchat.cluster.log.ranges import Ranges, span
from gossipchat.cluster.member.async_utils import deferred

T = TypeVar("T")

RANGES_PER_WRITE = 500
"""
Number of ranges that are stored in one transaction, so that sending need not wait.
"""


class _NewlyRead(Struct, frozen=True, kw_only=True):
    """What has to be stored after a person has read some messages."""

    ranges: list[ReadRange]
    unmarked: set[str]
    """The sort keys of the messages that are no longer marked as unread."""
    bookmark: Bookmark
    has_skipped_more: bool
    """Whether the bookmark's ``skippable`` has grown."""


class Reading:
    """
    Record and look up which messages one person has read. See ``PersonView.reading``.

    Args:
        access: The person's access rights.
        preferences: The person's choices.
        messages: The source of stored messages.
        conversations: The list to refresh after a change.
    """

    def __init__(
        self,
        access: Access,
        preferences: Preferences,
        messages: MessageService,
        conversations: ConversationList,
    ) -> None:
        self._access = access
        self._preferences = preferences
        self._messages = messages
        self._conversations = conversations

    @deferred
    async def mark_seen(
        self, conversation: Conversation, numbers: Collection[int]
    ) -> None:
        """Mark the messages with the given arrival numbers as read."""
        await self._mark(
            conversation, None, Ranges().union(Ranges((n, n) for n in numbers))
        )

    @deferred
    async def mark_read(self, conversation: Conversation, n: int | None = None) -> None:
        """Dismiss a timeline's messages up to an arrival number, or all of them."""
        await self._mark(conversation, Level.TOP, _up_to(n))

    @deferred
    async def mark_thread_read(self, thread: Thread, n: int | None = None) -> None:
        """Dismiss a thread's replies up to an arrival number, or all of them."""
        await self._mark(thread.conversation, thread, _up_to(n))

    @deferred
    async def mark_all_read(self) -> None:
        """Dismiss the unread messages in all the person's conversations and threads."""
        states = await self._conversations.refresh()
        timelines = [each for each in states if each.is_in_sidebar and each.unread]
        threads = [each for each in states if each.unread_threads]
        for level, unread in ((Level.TOP, timelines), (Level.REPLIES, threads)):
            # The queries share much of their work, but only until the next write.
            found = [
                (room, await self._find_newly_read(room, level, _up_to(state.newest)))
                for state in unread
                for room in self._rooms_of(state.conversation, level)
            ]
            for room, read in found:
                await self._store(room, read)

    @deferred
    async def mark_unread(self, message: ChatMessage) -> None:
        """Count a message as unread on all the person's devices, until it is seen."""
        conversation = message.conversation
        if not isinstance(message.body, Written) or message.redacted:
            raise RefusedError(f"message {message.id} has no text to read")
        marked = await self.query(conversation, all_marked_messages)
        keys = {each.sort_key for each in [*marked, message]}
        if len(keys) > MAX_MARKED_UNREAD:
            raise RefusedError(
                f"at most {MAX_MARKED_UNREAD} messages in a conversation can be marked"
                " as unread; read some of those first"
            )
        self._set_marked(conversation, keys)
        await self._conversations.report_changes([conversation])
        await self._preferences.choices.file.flush()

    @deferred
    async def set_following(self, thread: Thread, *, is_followed: bool) -> None:
        """
        Follow a thread, or dismiss its replies and stop following it.

        The person follows it again if they write or are mentioned in it.
        """
        conversation = thread.conversation
        self._access.require(conversation)
        key = self._preferences.bookmark_key(conversation)
        order_key = self._messages.order_key
        row = thread_key(thread.first)

        def save(database: sqlite3.Connection) -> None:
            previous = read_sets.last_following_key(database, key.person, row)
            following = Following(
                thread=row,
                is_followed=is_followed,
                order_key=max(order_key, previous + 1),
            )
            read_sets.set_following(database, key, following)

        if not is_followed:
            await self.mark_thread_read(thread)
        await self._messages.write(save)
        self._preferences.on_read()
        await self._conversations.report_changes([conversation])

    @deferred
    async def first_unread(
        self,
        conversation: Conversation,
        before: SortPosition | None,
        limit: int,
        within: Level | Thread = Level.TOP,
    ) -> list[ChatMessage]:
        """Return the first unread messages, optionally those before a position."""
        page: list[ChatMessage] = []
        for room in self._rooms_of(conversation, within):
            page += await self.query(
                room,
                lambda reader, query: first_unread(reader, query, before, limit),
                within,
            )
        return list(map(self._access.limit_quote, in_display_order(page)[:limit]))

    @deferred
    async def unread_among(self, messages: Collection[ChatMessage]) -> set[int]:
        """Return the arrival numbers of those of some messages that are unread."""
        numbers = [message.n for message in messages]
        unread: set[int] = set()
        places = {(message.conversation, Level.of(message)) for message in messages}
        for conversation, level in places:
            unread |= await self.query(
                conversation,
                lambda reader, query: unread_among(reader, query, numbers),
                level,
            )
        return unread

    @deferred
    async def unread_with_numbers(
        self, conversation: Conversation, numbers: Collection[int]
    ) -> list[ChatMessage]:
        """Return a conversation's unread messages that have these arrival numbers."""
        if not numbers:
            return []
        find = partial(unread_with_numbers, numbers=numbers)
        unread: list[ChatMessage] = []
        for room in self._rooms_of(conversation, within=None):
            for level in Level:
                unread += await self.query(room, find, level)
        return unread

    async def query(
        self,
        conversation: Conversation,
        run: Callable[[Reader, UnreadQuery], T],
        within: Level | Thread | None = Level.TOP,
    ) -> T:
        """Run a query about the unread messages on the database's reader thread."""
        part = self._access.part_of(conversation)
        key = self._preferences.bookmark_key(conversation)
        query = UnreadQuery(
            person=self._access.person,
            conversation=conversation,
            within=within,
            marked=marked_references(self._marked(conversation)),
            unread_from=self._preferences.unread_from,
            muted_people=self._preferences.muted_people,
            part=part if isinstance(part, PartialRoom) else None,
            is_member=self._access.is_member(conversation),
        )
        result: T = await self._messages.read(
            lambda reader: run(reader, with_bookmark(reader, query, key))
        )
        self._access.require(conversation)
        return result

    def _rooms_of(
        self, conversation: Conversation, within: Level | Thread | None
    ) -> list[Conversation]:
        """Return the conversations that hold the messages of a timeline or thread."""
        if isinstance(within, Thread):
            return [within.conversation]
        return self._access.groups.same_group(conversation)

    async def _mark(
        self,
        conversation: Conversation,
        within: Level | Thread | None,
        arrivals: Ranges,
    ) -> None:
        for room in self._rooms_of(conversation, within):
            await self._store(room, await self._find_newly_read(room, within, arrivals))

    async def _find_newly_read(
        self,
        conversation: Conversation,
        within: Level | Thread | None,
        arrivals: Ranges,
    ) -> _NewlyRead:
        describe = partial(_describe, arrivals=arrivals)
        return await self.query(conversation, describe, within)

    async def _store(self, conversation: Conversation, read: _NewlyRead) -> None:
        key = self._preferences.bookmark_key(conversation)
        if read.has_skipped_more:
            await self._messages.write(
                partial(read_sets.save_skippable, key=key, bookmark=read.bookmark)
            )
        for ranges in batched(read.ranges, RANGES_PER_WRITE):
            await self._messages.write(
                partial(read_sets.add_ranges, key=key, ranges=ranges)
            )
            self._preferences.on_read()
        if read.unmarked:
            marked = set(self._marked(conversation))
            self._set_marked(conversation, marked - read.unmarked)
        if read.ranges or read.unmarked:
            await self._conversations.report_changes([conversation])
        if read.unmarked:
            await self._preferences.choices.file.flush()

    def _marked(self, conversation: Conversation) -> tuple[str, ...]:
        return self._preferences.choices.get(MARKED_UNREAD, conversation)

    def _set_marked(self, conversation: Conversation, keys: set[str]) -> None:
        self._preferences.choices.set(MARKED_UNREAD, conversation, tuple(sorted(keys)))


def _up_to(n: int | None) -> Ranges:
    return span(1, MAX_SEQ if n is None else min(n, MAX_SEQ))


def _describe(reader: Reader, query: UnreadQuery, arrivals: Ranges) -> _NewlyRead:
    """
    Work out what changes if a person reads a query's messages among some arrivals.
    """
    # A message that arrives from here on has been neither seen nor dismissed.
    newest = last_arrival(reader, query.conversation)
    arrivals = arrivals.within(1, newest)
    survey = Survey(reader, query)
    if query.within in (None, Level.TOP):
        survey.unread_timeline()  # This updates the cache in the bookmark.
    parts = [survey.query]
    if query.within is Level.REPLIES:
        parts = [replace(query, within=each) for each in survey.unread_threads(MAX_SEQ)]
    marked = marked_messages(reader, query)
    return _NewlyRead(
        ranges=[
            each for part in parts for each in ranges_covering(reader, part, arrivals)
        ],
        unmarked={each.sort_key for each in marked if arrivals.covers(each.n)},
        bookmark=survey.query.bookmark,
        has_skipped_more=survey.query.bookmark != query.bookmark,
    )
