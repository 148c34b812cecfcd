"""Look up, page through and search the messages that one local person may read."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from functools import partial

from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import (
    MESSAGE_LINK_PREFIX,
    AuthorKey,
    EntryId,
    PageBound,
    SortPosition,
)
from gossipchat.chat.model.bodies import HISTORY_KINDS, MessageKind
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.search_query import ALL_TIME, parse_query
from gossipchat.chat.node.services.messaging.access import Access
from gossipchat.chat.node.services.messaging.checked_source import (
    MAX_PAGE_SIZE,
    CheckedSource,
)
from gossipchat.chat.node.services.messaging.conversation_names import ConversationNames
from gossipchat.chat.node.services.messaging.messages import MessageService
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.node.services.people.preferences import Preferences
from gossipchat.chat.protocol.core.events import Receipt
from gossipchat.chat.storage.messages.amendments import read_message, read_target
from gossipchat.chat.storage.messages.interleaving import Interleaving
from gossipchat.chat.storage.messages.pages import read_history, read_pinned
from gossipchat.chat.storage.messages.reader import Reader, in_display_order
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import Thread
from gossipchat.chat.storage.messages.search import search
from gossipchat.chat.storage.messages.written_since import (
    Found,
    WrittenSince,
    find_page,
)
from gossipchat.chat.storage.reading.unread import recent_mentions
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import deferred


class PersonHistory:
    """The stored messages, in the order of display. See ``PersonView.history``."""

    def __init__(
        self,
        *,
        access: Access,
        source: CheckedSource,
        people: People,
        messages: MessageService,
        rooms: RoomService,
        names: ConversationNames,
        preferences: Preferences,
    ) -> None:
        self._access = access
        self._source = source
        self._people = people
        self._messages = messages
        self._rooms = rooms
        self._names = names
        self._preferences = preferences

    @deferred
    async def message(
        self, target: EntryId, *, text_only: bool = False
    ) -> ChatMessage | None:
        """
        Return a message, or None if it is missing or the person may not read it.

        For ``text_only``, see ``read_target``.
        """
        scope = self._access.readable()
        return await self._source.read_one(
            lambda reader: read_message(reader, target, scope, text_only=text_only)
        )

    async def require_message(
        self, target: EntryId, *, text_only: bool = False
    ) -> ChatMessage:
        """Like ``message``, but raise ``RefusedError`` instead of returning None."""
        message = await self.message(target, text_only=text_only)
        if message is None:
            # A more specific error would reveal that an unreadable message exists.
            raise RefusedError(
                f"message {target} was not found on this node; it may not have arrived"
                " yet"
            )
        return message

    @deferred
    async def target_of(
        self, amendment: ChatMessage, *, text_only: bool = False
    ) -> ChatMessage | None:
        """
        Look up the message that an edit, a reaction or a deletion applies to.

        The result is None if that message is missing or the person may not read it.
        For ``text_only``, see ``read_target``.
        """
        target = await self._messages.read_once(
            (read_target, amendment.n, text_only),
            lambda reader: read_target(reader, amendment, text_only=text_only),
        )
        return self._source.if_readable(target)

    @deferred
    async def page(
        self,
        conversation: Conversation,
        before: PageBound | None = None,
        limit: int = 50,
        all_kinds: bool = False,
        after: PageBound | None = None,
        within: Level | Thread | None = None,
        *,
        extra_kinds: tuple[MessageKind, ...] = (),
    ) -> list[ChatMessage]:
        """
        Return a page of history, waiting briefly for missing messages to be fetched.

        Messages are returned in the order of their ``sort_key``. If neither bound is
        given, the newest page is returned.

        Args:
            conversation: The conversation.
            before: Return the messages just before this one.
            limit: The maximum number of messages.
            all_kinds: Whether to include every kind, not just those with text.
            after: Return the messages just after this one. This overrides ``before``.
            within: The timeline or thread to read. The default is everything.
            extra_kinds: The kinds to include besides those with text.
        """
        kinds = None if all_kinds else HISTORY_KINDS + extra_kinds
        before = None if after else before
        if self._access.earlier_parts(conversation):
            return await self.span(
                conversation,
                after,
                before,
                limit,
                oldest=bool(after),
                kinds=kinds,
                within=within,
            )
        page = await self._messages.history(
            self._access.part_of(conversation),
            after=after,
            before=before,
            limit=min(limit, MAX_PAGE_SIZE),
            kinds=kinds,
            within=within,
        )
        self._access.require(conversation)
        return self._source.still_readable(page)

    @deferred
    async def span(
        self,
        conversation: Conversation,
        after: PageBound | int | None,
        before: PageBound | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[MessageKind] | None,
        within: Level | Thread | None = None,
    ) -> list[ChatMessage]:
        """
        Return the stored messages between two exclusive bounds, oldest first.

        A bound is a message, a displayed time in Unix milliseconds, or None for no
        bound. Unlike ``page``, this never waits for backfill. The messages of a room
        that continues a stranded room begin with those of that room.

        Args:
            conversation: The conversation.
            after: The lower bound.
            before: The upper bound.
            limit: The maximum number of messages.
            oldest: Whether to return the oldest messages in the range or the newest.
            kinds: The kinds of message to include, or None for all.
            within: See ``page``.
        """
        earlier = self._access.earlier_parts(conversation)
        scopes = [self._access.part_of(conversation), *earlier]
        limit = min(limit, MAX_PAGE_SIZE)
        if earlier:
            after = await self._position_of(after)
            before = await self._position_of(before)

        def read_page(reader: Reader) -> list[ChatMessage]:
            page = []
            for scope in scopes:
                page += read_history(
                    reader,
                    scope,
                    after,
                    before,
                    limit,
                    from_oldest=oldest,
                    kinds=kinds,
                    within=within,
                )
            page.sort(key=lambda message: message.position)
            return page[:limit] if oldest else page[-limit:]

        page = self._source.still_readable(await self._source.read(read_page))
        if not earlier:
            return page
        self._access.require(conversation)
        return [replace(message, conversation=conversation) for message in page]

    async def interleaved(
        self,
        conversations: Sequence[Conversation],
        *,
        after: int | None,
        before: int | None,
        page_length: int,
    ) -> AsyncIterator[list[ChatMessage]]:
        """
        Yield pages of what ``span`` has for some conversations, merged, oldest first.

        The bounds are exclusive times in Unix milliseconds, or None for no bound.
        """
        access = self._access
        parts = [
            (conversation, scope)
            for conversation in conversations
            for scope in (
                access.part_of(conversation),
                *access.earlier_parts(conversation),
            )
        ]
        cursor = Interleaving([scope for _, scope in parts], after, before)
        while not cursor.is_finished:
            found = await self._source.read(
                partial(cursor.read_page, limit=page_length)
            )
            page = [(parts[index][0], message) for index, message in found]
            for conversation in {conversation for conversation, _ in page}:
                access.require(conversation)
            readable = self._source.still_readable([message for _, message in page])
            by_arrival = {message.n: message for message in readable}
            yield [
                replace(by_arrival[message.n], conversation=conversation)
                for conversation, message in page
                if message.n in by_arrival
            ]

    @deferred
    async def search(
        self,
        query: str,
        conversation: Conversation | None,
        limit: int,
        period: range = ALL_TIME,
        before: SortPosition | None = None,
    ) -> list[ChatMessage]:
        """
        Return the newest messages that match a query, oldest first.

        Args:
            query: The search, as described for ``parse_query``, or a message's link.
            conversation: The conversation to search if the query has no ``in:``, or
                None for all that the person can read.
            limit: The maximum number of results.
            period: What the query's dates mean to the client: ``SearchQuery.period``.
            before: If given, return only the messages before this position.
        """
        if query.startswith(MESSAGE_LINK_PREFIX):
            # Pasting a link into a search box is how people open one from elsewhere.
            return [await self.require_message(EntryId.parse(query.strip()))]
        parsed = parse_query(query)
        if parsed.conversation is not None:
            conversation = self._names.look_up(parsed.conversation)
        sender = self._people.nicks.resolve(parsed.sender).id if parsed.sender else None
        unwanted = parsed.excluded_sender
        excluded = self._people.nicks.resolve(unwanted).id if unwanted else None
        limit = min(limit, MAX_PAGE_SIZE)
        return await self._source.read_all(
            conversation,
            lambda reader, scope: search(
                reader, parsed.terms, scope, limit, sender, excluded, period, before
            ),
            select=lambda found: in_display_order(found)[-limit:],
        )

    @deferred
    async def pins(self, conversation: Conversation) -> list[ChatMessage]:
        """Return a conversation's pinned messages, oldest first."""
        earlier = [part.room for part in self._access.earlier_parts(conversation)]
        page: list[ChatMessage] = []
        for each in (*reversed(earlier), conversation):
            scope = self._access.part_of(each)
            query = partial(read_pinned, conversation=scope, limit=MAX_PAGE_SIZE)
            page += await self._source.read(query)
        return self._source.still_readable(page)

    @deferred
    async def mentions(
        self, limit: int, before: int | None = None
    ) -> list[ChatMessage]:
        """
        Return recent room messages that mention or reply to the person, oldest first.
        """
        readable = self._access.readable()
        devices = self._access.devices
        muted_people = self._preferences.muted_people
        joined = frozenset(self._rooms.rules.rooms_of(self._access.person))
        page = await self._source.read(
            lambda reader: recent_mentions(
                reader,
                readable,
                devices=devices,
                joined=joined,
                muted=muted_people,
                limit=limit,
                before=before,
            )
        )
        return self._source.still_readable(page)

    async def written_since(self, query: WrittenSince) -> AsyncIterator[list[Found]]:
        """Yield pages of the visible public messages that match, each message once."""
        seen: set[int] = set()
        position: int | None = 0
        while position is not None:
            found, position = await self._source.read(
                partial(find_page, query=query, after=position)
            )
            new = {each.message.n: each for each in found if each.message.n not in seen}
            seen.update(new)
            yield list(new.values())

    @deferred
    async def receipt(self, target: EntryId) -> Receipt:
        """Find out which members have stored a message. This takes up to 2 seconds."""
        return await self._messages.receipt(await self.require_message(target))

    @deferred
    async def readers(self, target: EntryId) -> frozenset[AuthorKey]:
        """
        Return the recipient's devices for which a direct message was encrypted.

        A device that was linked later stores the message too, but can read it only
        once one of these has handed over the key. Other messages have no such devices.
        """
        devices = self._messages.recipients(await self.require_message(target))
        readers: frozenset[AuthorKey] = await self._messages.read(
            lambda reader: reader.readers_among(target, devices)
        )
        return readers

    async def _position_of(
        self, bound: PageBound | int | None
    ) -> PageBound | int | None:
        """Make a bound independent of the room that its message is in."""
        if not isinstance(bound, EntryId):
            return bound
        return (await self.require_message(bound)).position
