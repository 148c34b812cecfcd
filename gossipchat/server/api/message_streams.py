"""Streams of chat messages, which fall back on the database when a client is slow."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol

from twisted.internet.defer import Deferred, maybeDeferred, succeed

from gossipchat.api.schema import Result
from gossipchat.base.memory import MemoryUsage
from gossipchat.chat.model.bodies import Edit
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.message import (
    ChatMessage,
    Expiries,
    ExpiryNotice,
    StreamPosition,
)
from gossipchat.chat.protocol.core.events import DeliverNews
from gossipchat.cluster.member.async_utils import Unsubscribe, deferred
from gossipchat.server.api.streams import ItemStream

PAGE_SIZE = 128
"""Number of messages that a ``Tail`` reads from the database at a time."""

MAX_QUEUED_MESSAGES = 512
"""Maximum number of new messages that a ``Tail`` queues for a slow client. Later
messages are read back from the database when the client catches up."""

MAX_QUEUED_BYTES = 256 * 1024
"""Maximum size of the messages that a stream holds for a slow client. Members choose
the size of their messages, so a limit on the count is not enough."""

MAX_TOTAL_QUEUED_BYTES = 2 * 1024 * 1024
"""Maximum size of the messages that all streams of one frontend hold together."""

MIN_QUEUED_BYTES = 4096
"""Bytes that a stream may always queue, even if slow clients have used up
``MAX_TOTAL_QUEUED_BYTES``."""

MESSAGE_OVERHEAD_BYTES = 200
"""Estimated bytes of memory that a queued message uses in addition to its content."""

START_OF_NEWS = StreamPosition(news_number=0, n=0)

RenderMessage = Callable[[ChatMessage], Result | Deferred[Any]]
"""Converts a message to a stream item, or to a Deferred that fires with one."""


class MessageSource(Protocol):
    """The messages that one reader may see. ``PersonStreams`` implements this."""

    def messages(
        self, conversation: Conversation | None, since: int | None, limit: int, /
    ) -> Deferred[list[ChatMessage]]:
        """
        Return up to ``limit`` messages that arrived after arrival number ``since``.

        If ``since`` is None, return the most recent messages.
        """

    def watch_messages(self, watcher: Callable[[ChatMessage], None], /) -> Unsubscribe:
        """Call a watcher with each new message."""

    def news(
        self,
        conversation: Conversation | None,
        after: StreamPosition | None,
        limit: int,
        /,
    ) -> Deferred[list[ChatMessage]]:
        """Like ``messages``, but in the order of streams: history, and then news."""

    def expiries(self, after: StreamPosition, /) -> Deferred[Expiries]:
        """Return where retention may have deleted messages after a position."""

    def watch_news(self, watcher: Callable[[DeliverNews], None], /) -> Unsubscribe:
        """Call a watcher when messages are appended to the live streams."""


@dataclass(eq=False)
class _SharedMessage:
    """A message in memory, and the number of places that it takes in queues."""

    message: ChatMessage
    size: int
    holders: int = 0


@dataclass
class MessageTotals:
    """
    The messages in all the ``MessageQueue``s of one frontend.

    Most clients wait for the same messages, so each is kept and counted only once.
    """

    name: str
    size: int = 0
    _versions: dict[int, list[_SharedMessage]] = field(default_factory=dict)
    """By arrival number. A message may have changed since a client read it."""

    def hold(self, message: ChatMessage, *, may_exceed: bool) -> _SharedMessage | None:
        """
        Keep a message until ``release``, or return None if there is no room for it.

        Args:
            message: The message.
            may_exceed: Whether to keep it even if the total has reached its limit.
        """
        for shared in self._versions.get(message.n, ()):
            if shared.message is message or shared.message == message:
                break
        else:
            if self.size >= MAX_TOTAL_QUEUED_BYTES and not may_exceed:
                return None
            shared = _SharedMessage(message=message, size=_size_of(message))
            self._versions.setdefault(message.n, []).append(shared)
            self.size += shared.size
        shared.holders += 1
        return shared

    def release(self, shared: _SharedMessage) -> None:
        """Undo one call of ``hold``."""
        shared.holders -= 1
        if shared.holders:
            return
        self.size -= shared.size
        versions = self._versions[shared.message.n]
        versions.remove(shared)
        if not versions:
            del self._versions[shared.message.n]

    def usage(self) -> MemoryUsage:
        """Return the memory usage of the queues, for the node's status and metrics."""
        return MemoryUsage(self.name, self.size, MAX_TOTAL_QUEUED_BYTES, is_cache=True)


class MessageQueue:
    """
    Stored messages that are waiting for a client, in a bounded amount of memory.

    Once the queue is full, it holds only a message's arrival number, and reads the
    message from the database again when its turn comes. The owner must call ``close``.

    Args:
        source: Where the messages can be read again.
        totals: Shared with the frontend's other queues.
    """

    def __init__(
        self,
        source: MessageSource,
        totals: MessageTotals,
    ) -> None:
        self._totals = totals
        self._is_closed = False
        self._source = source
        self._items: deque[_SharedMessage | int] = deque()
        self._size = 0

    def __len__(self) -> int:
        """Return the number of messages, whether or not they are in memory."""
        return len(self._items)

    @property
    def is_full(self) -> bool:
        """
        Whether the queue has reached its limit on the messages that it holds in memory.
        """
        is_total_reached = self._totals.size >= MAX_TOTAL_QUEUED_BYTES
        limit = MIN_QUEUED_BYTES if is_total_reached else MAX_QUEUED_BYTES
        return self._size >= limit

    def extend(self, messages: Iterable[ChatMessage]) -> None:
        """Add messages to the end of the queue, unless it has been closed."""
        if self._is_closed:
            return
        for message in messages:
            shared = None
            if self._size < MAX_QUEUED_BYTES and not message.is_elided:
                is_small = self._size < MIN_QUEUED_BYTES
                shared = self._totals.hold(message, may_exceed=is_small)
            if shared is None:
                self._items.append(message.n)
            else:
                self._items.append(shared)
                self._size += shared.size

    def close(self) -> None:
        """Drop the remaining messages. This is idempotent."""
        self._is_closed = True
        for item in self._items:
            if isinstance(item, _SharedMessage):
                self._release(item)
        self._items.clear()

    def pop(self) -> ChatMessage | Deferred[ChatMessage | None]:
        """
        Remove the first message.

        Returns:
            The message, or a Deferred if it has to be read from the database. The
            Deferred fires with None if the message has been deleted in the meantime.
        """
        item = self._items.popleft()
        if isinstance(item, int):
            return Deferred.fromCoroutine(self._read(item))
        self._release(item)
        return item.message

    def _release(self, shared: _SharedMessage) -> None:
        self._size -= shared.size
        self._totals.release(shared)

    async def _read(self, n: int) -> ChatMessage | None:
        messages = await self._source.messages(None, n - 1, 1)
        return messages[0] if messages and messages[0].n == n else None


class _MessageStream(ItemStream):
    """A stream of chat messages that wait in a ``MessageQueue``."""

    def __init__(
        self,
        source: MessageSource,
        totals: MessageTotals,
        render: RenderMessage,
    ) -> None:
        self._render = render
        self._is_rendering = False
        self._rendered: Result | None = None
        self._queue = MessageQueue(source, totals)
        self._is_complete = False
        """True if no more messages will be added to the queue."""
        self._is_reloading = False
        self._reloaded: ChatMessage | None = None

    def take(self) -> Result | None:
        """Return the next message, rendered, or None if none is available right now."""
        if self._rendered is None and not self._is_rendering:
            self._render_next()
        rendered = self._rendered
        self._rendered = None
        return rendered

    def take_message(self) -> ChatMessage | None:
        """Return the next message, or None if none is available right now."""
        while self._reloaded is None and not self._is_reloading:
            self._refill()
            if self._is_held_up:
                return None
            if not self._queue:
                self.finished = self.finished or self._is_complete
                return None
            message = self._queue.pop()
            if isinstance(message, ChatMessage):
                return message
            self._is_reloading = True
            message.addCallback(self._check_reloaded)
            message.addCallback(self._handle_reloaded).addErrback(self._fail)
        reloaded = self._reloaded
        self._reloaded = None
        return reloaded

    def stop(self) -> None:
        """Stop the stream and drop its queued messages. This is idempotent."""
        super().stop()
        self._queue.close()

    @property
    def _is_held_up(self) -> bool:
        """Whether another item has to be sent before the next message."""
        return False

    def _refill(self) -> None:
        """Start reading more messages from the database, if the stream needs them."""

    @deferred
    async def _check_reloaded(self, message: ChatMessage | None) -> ChatMessage | None:
        """Pass on a message that was read again, which is None if it is gone."""
        return message

    def _render_next(self) -> None:
        message = self.take_message()
        if message is None:
            return
        rendered = self._render(message)
        if isinstance(rendered, Result):
            self._rendered = rendered
        else:
            self._is_rendering = True
            rendered.addCallback(self._handle_rendered).addErrback(self._fail)

    def _handle_rendered(self, rendered: Result) -> None:
        self._is_rendering = False
        self._rendered = rendered
        self._wake()

    def _handle_reloaded(self, message: ChatMessage | None) -> None:
        self._is_reloading = False
        self._reloaded = message
        self._wake()


class MessagePage(_MessageStream):
    """
    Stream a page of stored messages.

    Args:
        source: The messages that the client may read.
        totals: Shared with the frontend's other streams.
        fetch: Reads the page.
        render: Converts a message to a result.
        restore: Reapplies the changes that ``fetch`` made to a message, if the message
            was dropped from memory and read from the database again.
    """

    def __init__(
        self,
        source: MessageSource,
        totals: MessageTotals,
        fetch: Callable[[], Deferred[list[ChatMessage]]],
        render: RenderMessage,
        restore: Callable[[ChatMessage], ChatMessage] = lambda message: message,
    ) -> None:
        super().__init__(source, totals, render)
        self._fetch = fetch
        self._restore = restore

    def _handle_reloaded(self, message: ChatMessage | None) -> None:
        super()._handle_reloaded(None if message is None else self._restore(message))

    def _start(self) -> None:
        fetched: Deferred[Any] = maybeDeferred(self._fetch)
        fetched.addCallback(self._handle_fetched).addErrback(self._fail)

    def _handle_fetched(self, messages: list[ChatMessage]) -> None:
        self._queue.extend(messages)
        self._is_complete = True
        self._wake()


class Tail(_MessageStream):
    """
    Stream chat messages in each sender's order, without gaps or duplicates.

    The stream subscribes to new messages before it reads from the database, so that no
    message is missed in between. It is *behind* while the database has messages that it
    has not queued yet. In that state it does not queue new messages either, but reads
    them from the database when it gets to them.

    Where retention may have deleted messages that it has not sent, it sends a notice.

    Args:
        source: The messages that the client may read.
        totals: Shared with the frontend's other streams.
        conversation: The conversation to read, or None for all of them.
        find_start: Returns the position after which to start.
        last: If ``find_start`` is None, start with this many of the latest messages.
        follow: Continue with new messages until the stream is stopped.
        render: Converts a message to a result.
        render_notice: Converts a notice to a result.
        shown_as: See ``Groups.shown_as``.
        starts_at_oldest: Whether ``find_start`` stands for "whatever is stored", so
            that what was deleted earlier needs no notice.
    """

    def __init__(
        self,
        source: MessageSource,
        totals: MessageTotals,
        conversation: Conversation | None,
        find_start: Callable[[], Awaitable[StreamPosition]] | None,
        last: int,
        follow: bool,
        render: RenderMessage,
        render_notice: Callable[[ExpiryNotice], Result],
        shown_as: Callable[[Conversation], Conversation] = lambda each: each,
        *,
        starts_at_oldest: bool = False,
    ) -> None:
        super().__init__(source, totals, render)
        self.follows = follow
        self._source = source
        self._conversation = conversation
        self._shown_as = shown_as
        self._find_start = find_start
        self._initial_count = last if find_start is None else 0
        self._cursor = START_OF_NEWS
        """The position up to which messages have been queued or skipped."""
        self._is_behind = find_start is not None or last > 0
        self._is_reading = False
        self._missed_message = False
        """True if a message has arrived since the latest read was started."""
        self._render_notice = render_notice
        self._notice: ExpiryNotice | None = None
        """A notice to send before the queued messages."""
        self._last_sent = START_OF_NEWS
        is_fresh_start = starts_at_oldest or self._initial_count > 0
        self._known_deleted = None if is_fresh_start else START_OF_NEWS
        """The last deleted message that needs no notice. None stands for all so far."""
        self._known_notices: tuple[ExpiryNotice, ...] = ()
        """The notices that the previous read found."""

    def take(self) -> Result | None:
        """Return the next notice or message, or None if none is available right now."""
        item = super().take()
        if item is not None or self._notice is None or self._is_rendering:
            return item
        notice = self._notice
        self._notice = None
        return self._render_notice(notice)

    def take_message(self) -> ChatMessage | None:
        """Return the next message, unless a notice has to be sent first."""
        message = super().take_message()
        if message is not None:
            self._last_sent = self._position_of(message)
        return message

    @property
    def _is_held_up(self) -> bool:
        return self._notice is not None

    @property
    def queued_count(self) -> int:
        """The number of queued messages that have not been sent to the client."""
        return len(self._queue)

    def _refill(self) -> None:
        while self._is_behind and not (self._is_reading or self._queue or self._notice):
            if self.finished:
                return
            Deferred.fromCoroutine(self._read_page()).addErrback(self._fail)

    @deferred
    async def _check_reloaded(self, message: ChatMessage | None) -> ChatMessage | None:
        if message is None:
            expiries = await self._read_expiries(self._last_sent)
            self._note_deletions(expiries, after=self._last_sent)
        return message

    def _start(self) -> None:
        if self.follows:
            self._unsubscribe = self._subscribe()
        self._is_complete = not (self.follows or self._is_behind)
        self._wake()

    def _subscribe(self) -> Unsubscribe:
        return self._source.watch_news(self._handle_news)

    def _position_of(self, message: ChatMessage) -> StreamPosition:
        return message.stream_position

    def _read(
        self, after: StreamPosition | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        if after is not None and self.follows:
            after = max(after, START_OF_NEWS)  # History may still be arriving.
        return self._source.news(self._conversation, after, limit)

    def _read_expiries(self, after: StreamPosition) -> Deferred[Expiries]:
        return self._source.expiries(after)

    def _handle_news(self, news: DeliverNews) -> None:
        if news.messages is None:
            self._fall_behind(StreamPosition(news.first_number, 0))
        for message in news.messages or ():
            self._handle_message(message)

    def _handle_message(self, message: ChatMessage) -> None:
        position = self._position_of(message)
        if position <= self._cursor:
            return
        room = message.conversation
        if self._conversation not in (None, room, self._shown_as(room)):
            return
        # A late message or an edit may already have been redacted. Only the database
        # knows that, or a reply's parent, so these are always read back from there.
        may_be_redacted = message.late or isinstance(message.body, Edit)
        needs_storage = may_be_redacted or message.reply_to or message.thread
        queue_is_full = len(self._queue) >= MAX_QUEUED_MESSAGES or self._queue.is_full
        if self._is_behind or needs_storage or queue_is_full:
            self._fall_behind(position._replace(n=message.n - 1))
        else:
            self._cursor = position
            self._queue.extend([message])
            self._wake()

    def _fall_behind(self, after: StreamPosition) -> None:
        """Note that the database has new messages after a position."""
        if not self._is_behind:
            # The cursor has not been set if these are the stream's first messages.
            self._cursor = max(self._cursor, after)
        self._is_behind = True
        self._missed_message = True
        self._wake()

    async def _read_page(self) -> None:
        self._is_reading = True
        if self._find_start is not None:
            self._cursor = await self._find_start()
            self._find_start = None
        self._missed_message = False
        if self._initial_count:
            messages = await self._read(None, self._initial_count)
            self._initial_count = 0
            reached_end = True
            if messages:
                first = self._position_of(messages[0])
                self._cursor = first._replace(n=first.n - 1)
        else:
            messages = await self._read(self._cursor, PAGE_SIZE)
            reached_end = len(messages) < PAGE_SIZE
        # This comes second, so that it covers whatever the page lacks.
        expiries = await self._read_expiries(self._cursor)
        self._is_reading = False
        self._note_deletions(expiries, after=self._cursor)
        if expiries.notices:
            messages = self._stop_at_notice(messages, expiries.notices)
            reached_end = False
        if messages:
            self._cursor = self._position_of(messages[-1])
        self._queue.extend(messages)
        self._is_behind = self._missed_message or not reached_end
        self._is_complete = not (self.follows or self._is_behind)
        self._wake()

    def _note_deletions(self, expiries: Expiries, *, after: StreamPosition) -> None:
        """Prepare a notice if retention has newly deleted messages after a position."""
        known = self._known_deleted
        self._known_deleted = expiries.last_deleted
        if known is not None and expiries.last_deleted > max(known, after):
            self._notice = ExpiryNotice(stream_position=expiries.last_deleted)

    def _stop_at_notice(
        self, messages: list[ChatMessage], notices: tuple[ExpiryNotice, ...]
    ) -> list[ChatMessage]:
        """Return the messages before the first notice, or else move on to it."""
        # A notice that is new to us may be newer than the page, and so may be messages
        # that precede it.
        known = [each for each in notices if each in self._known_notices]
        self._known_notices = notices
        first = notices[0].stream_position
        earlier = [each for each in messages if each.stream_position < first]
        if not earlier:
            # Consecutive notices count as one.
            for notice in known:
                if not messages or notice.stream_position < messages[0].stream_position:
                    self._notice = notice
                    self._cursor = notice.stream_position
        return earlier


class ArrivalTail(Tail):
    """
    A ``Tail`` in order of arrival, with history, for clients that sort messages.

    Those show whatever is stored, so it sends no notices.
    """

    def _read_expiries(self, after: StreamPosition) -> Deferred[Expiries]:
        return succeed(Expiries(last_deleted=START_OF_NEWS))

    def _subscribe(self) -> Unsubscribe:
        return self._source.watch_messages(self._handle_message)

    def _position_of(self, message: ChatMessage) -> StreamPosition:
        return StreamPosition(news_number=0, n=message.n)

    def _read(
        self, after: StreamPosition | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        since = None if after is None else after.n
        return self._source.messages(self._conversation, since, limit)


def _size_of(message: ChatMessage) -> int:
    return message.content_size + MESSAGE_OVERHEAD_BYTES
