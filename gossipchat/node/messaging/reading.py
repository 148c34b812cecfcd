"""
What one local person has read, and what they still have to read.

A message is read once a client reports that it was on the screen, or once the person
dismisses it. Nothing else counts: not sending a message, and not reading a later one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TypeVar

from msgspec.structs import replace

from gossipchat.chat.model.bodies import Written
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import RefusedError
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.ranges import Ranges, span
from gossipchat.node.async_utils import deferred
from gossipchat.node.messaging.access import Access
from gossipchat.node.messaging.conversations import ConversationList
from gossipchat.node.messaging.messages import MessageService
from gossipchat.node.people.choices import MARKED_UNREAD
from gossipchat.node.people.preferences import (
    Preferences,
    is_usable_time,
    latest_time,
)
from gossipchat.store.handovers import StoredPositions
from gossipchat.store.read_positions import positions_parameter
from gossipchat.store.reader import PartialRoom, Reader, Thread
from gossipchat.store.rows import Level
from gossipchat.store.unread import (
    UnreadQuery,
    all_marked_messages,
    close_gaps,
    first_unread,
    marked_messages,
    marked_references,
    stretches_of,
    unread_among,
)
from gossipchat.types import SortPosition

T = TypeVar("T")

MAX_MARKED_UNREAD = 16
"""Number of messages in a conversation that can be marked as unread. That many fit into
one value for the person's other devices."""

MAX_READ_RANGES = 128
"""Number of separate stretches of a conversation that can be read while those between
them are not. Beyond that, the shortest stretch counts as unread again."""


class Reading:
    """
    Record and look up which messages one person has read. See ``PersonView.reading``.

    Args:
        access: The person's access rights.
        preferences: Where the state is stored.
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
        self._access.require(conversation)
        by_level = await self._messages.read(lambda reader: reader.by_level(numbers))
        for level, seen in by_level.items():
            await self._mark(
                conversation, level, Ranges().union(Ranges((n, n) for n in seen))
            )

    @deferred
    async def mark_read(self, conversation: Conversation, n: int | None = None) -> None:
        """Dismiss a timeline's messages up to an arrival number, or all of them."""
        await self._mark(conversation, Level.TOP, span(1, MAX_SEQ if n is None else n))

    @deferred
    async def mark_thread_read(self, thread: Thread, n: int | None = None) -> None:
        """Dismiss a thread's replies up to an arrival number, or all of them."""

        def find(reader: Reader, query: UnreadQuery) -> Ranges:
            return stretches_of(reader, query, thread).within(
                1, MAX_SEQ if n is None else n
            )

        numbers = await self.query(thread.conversation, find, Level.REPLIES)
        await self._mark(thread.conversation, Level.REPLIES, numbers)

    @deferred
    async def mark_read_until(self, conversation: Conversation, wall_ms: int) -> None:
        """
        Dismiss the messages up to a time, as an IRC client's read marker does.

        Such a marker says nothing about a late message that arrived after that time. It
        does cover thread replies, because IRC shows them among the other messages.
        """
        self._access.require(conversation)
        n, _ = await self._messages.read(
            lambda reader: reader.last_arrival(conversation, None, wall_ms)
        )
        await self._mark(conversation, Level.TOP, span(1, n), until_ms=wall_ms)
        await self._mark(conversation, Level.REPLIES, span(1, n))

    @deferred
    async def mark_all_read(self) -> None:
        """Dismiss the unread messages in all the person's conversations and threads."""
        for state in await self._conversations.refresh():
            if state.is_joined and state.unread:
                await self.mark_read(state.conversation, state.newest)
            if state.unread_threads:
                await self._mark(
                    state.conversation, Level.REPLIES, span(1, state.newest)
                )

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
        await self._refresh(conversation)

    @deferred
    async def first_unread(
        self,
        conversation: Conversation,
        before: SortPosition | None,
        limit: int,
        within: Level | Thread = Level.TOP,
    ) -> list[ChatMessage]:
        """Return the first unread messages, optionally those before a position."""
        page = await self.query(
            conversation,
            lambda reader, query: first_unread(reader, query, before, limit),
            within,
        )
        return list(map(self._access.limit_quote, page))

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

    def read_until_ms(self, conversation: Conversation) -> int | None:
        """Return the time up to which the person has read everything, if any."""
        self._access.require(conversation)
        source = self._messages.position_source
        elsewhere = self._preferences.read_elsewhere.positions(source, conversation)
        return self._preferences.read_until_ms(conversation, latest_time(elsewhere))

    async def query(
        self,
        conversation: Conversation,
        run: Callable[[Reader, UnreadQuery], T],
        within: Level | Thread = Level.TOP,
    ) -> T:
        """Run a query about the unread messages on the store's reader thread."""
        part = self._access.part_of(conversation)
        bookmark = self._preferences.bookmark(conversation)
        read_elsewhere = self._preferences.read_elsewhere
        query = UnreadQuery(
            person=self._access.person,
            conversation=conversation,
            within=within,
            read=bookmark.ranges(
                within if isinstance(within, Level) else Level.REPLIES
            ),
            marked=marked_references(self._marked(conversation)),
            muted_people=self._preferences.muted_people,
            part=part if isinstance(part, PartialRoom) else None,
        )

        def run_with_positions(reader: Reader) -> T:
            source = StoredPositions(reader.database)
            elsewhere = read_elsewhere.positions(source, conversation)
            positions = positions_parameter(reader, elsewhere)
            return run(reader, replace(query, read_positions=positions))

        result: T = await self._messages.read(run_with_positions)
        self._access.require(conversation)
        return result

    async def _mark(
        self,
        conversation: Conversation,
        level: Level,
        numbers: Ranges,
        until_ms: int | None = None,
    ) -> None:
        def extend(
            reader: Reader, query: UnreadQuery
        ) -> tuple[Ranges, int | None, set[str]]:
            newest, _ = reader.last_arrival(conversation, None, None)
            read = query.read.union(numbers.within(1, newest))
            prefix_ms = None
            if level is Level.TOP:
                read = close_gaps(reader, replace(query, read=read), newest)
                _, prefix_ms = reader.last_arrival(conversation, read.prefix, None)
            else:
                # The person may yet come to follow the threads of later replies.
                read = close_gaps(reader, replace(query, read=read), read.highest)
            marked = marked_messages(reader, query)
            return read, prefix_ms, {m.sort_key for m in marked if numbers.covers(m.n)}

        read, prefix_ms, unmarked = await self.query(conversation, extend, level)
        # Another request may have changed the preferences during the query.
        bookmark = self._preferences.bookmark(conversation)
        read = _limit_ranges(read.union(bookmark.ranges(level)), keep=numbers)
        times = (prefix_ms if until_ms is None else until_ms, bookmark.read_until_ms)
        latest_ms = max(filter(is_usable_time, times), default=None)
        updated = replace(bookmark.with_ranges(level, read), read_until_ms=latest_ms)
        if updated != bookmark:
            updated = replace(updated, revision=bookmark.revision + 1)
            self._preferences.set_bookmark(conversation, updated)
        if unmarked:
            self._set_marked(conversation, set(self._marked(conversation)) - unmarked)
        if unmarked or updated != bookmark:
            await self._refresh(conversation)

    def _marked(self, conversation: Conversation) -> tuple[str, ...]:
        return self._preferences.choices.get(MARKED_UNREAD, conversation)

    def _set_marked(self, conversation: Conversation, keys: set[str]) -> None:
        self._preferences.choices.set(MARKED_UNREAD, conversation, tuple(sorted(keys)))

    async def _refresh(self, conversation: Conversation) -> None:
        if self._conversations.is_watched:
            await self._conversations.refresh([conversation])


def _limit_ranges(read: Ranges, keep: Ranges) -> Ranges:
    """
    Forget the shortest ranges beyond the limit, but not the first or the new ones.
    """
    excess = len(read) - MAX_READ_RANGES
    if excess <= 0:
        return read
    older = [pair for pair in read[1:] if not keep.within(*pair)]
    older.sort(key=lambda pair: pair[1] - pair[0])
    return read.minus(Ranges(sorted(older[:excess])))
