"""
Responses that consist of many items, produced only as fast as the client reads them.

A stream calls its ``wake`` callback when it may have an item. The connection calls
``take`` once the client has read enough of the earlier output.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from gossipchat.api.objects import tail_object
from gossipchat.api.protocol import JsonObject
from gossipchat.node.api import ChatMessage, ChatNode, Unsubscribe
from gossipchat.types import BoundedDict

Item = TypeVar("Item")

PAGE_SIZE = 128
"""Number of messages that a ``Tail`` reads from the store at a time."""

MAX_QUEUED_MESSAGES = 512
"""Maximum number of new messages that a ``Tail`` queues for a slow client. Later
messages are read back from the store when the client catches up."""

MAX_QUEUED_CHANGES = 16_384
"""Default limit on the changes that a ``Listing`` queues for a slow client."""


class ItemStream(ABC):
    """A sequence of JSON objects that a connection takes one at a time."""

    finished = False
    """True if no more items will arrive. Queued items can still be taken."""
    failure: Failure | None = None
    """The error that ended the stream, if any."""
    follows = False
    """True if the stream continues until it is stopped."""

    def start(self, wake: Callable[[], None]) -> None:
        """Start the stream, which calls ``wake`` whenever an item may be available."""
        self._wake = wake
        self._unsubscribe: Unsubscribe = lambda: None
        self._start()

    @abstractmethod
    def take(self) -> JsonObject | None:
        """Return the next item, or None if no item is available right now."""

    def stop(self) -> None:
        """Stop the stream and unsubscribe from the node. This is idempotent."""
        self.finished = True
        self._unsubscribe()

    @abstractmethod
    def _start(self) -> None: ...

    def _fail(self, failure: Failure) -> None:
        self.failure = failure
        self.finished = True
        self._wake()


class Listing(ItemStream, Generic[Item]):
    """
    Stream a list of items, optionally followed by changes to them.

    Listed items are rendered as they are taken, because rendering a long list in one go
    would block the reactor. Changes are rendered as they happen, and are queued until
    the client reads them.

    Args:
        fetch: Returns the initial items.
        render: Converts an item to JSON.
        watch: Subscribes a callback to changes. Without it, the stream ends after the
            initial items.
        render_change: Converts a changed item to JSON. The default is ``render``.
        key: Identifies an item. Only the latest change for each key stays in the
            queue. By default, every change is distinct.
        max_queued: The size of the queue. The oldest change is dropped when it is full.
    """

    def __init__(
        self,
        fetch: Callable[[], Iterable[Item] | Deferred[list[Item]]],
        render: Callable[[Item], JsonObject],
        *,
        watch: Callable[[Callable[[Item], None]], Unsubscribe] | None = None,
        render_change: Callable[[Item], JsonObject] | None = None,
        key: Callable[[Item], Hashable] = lambda _: object(),
        max_queued: int = MAX_QUEUED_CHANGES,
    ) -> None:
        self.follows = watch is not None
        self._fetch = fetch
        self._render = render
        self._watch = watch
        self._render_change = render_change or render
        self._key = key
        self._initial_items: Iterator[Item] = iter(())
        self._changes: BoundedDict[Hashable, JsonObject] = BoundedDict(max_queued)

    def queue_change(self, item: Item) -> None:
        """Queue an item that is new or has changed."""
        if self.finished:
            return
        self._changes.put(self._key(item), self._render_change(item))
        self._wake()

    def take(self) -> JsonObject | None:
        """Return the next initial item, or else the oldest queued change."""
        for item in self._initial_items:
            return self._render(item)
        if self._changes:
            oldest_key = next(iter(self._changes))
            return self._changes.pop(oldest_key)
        return None

    def _start(self) -> None:
        if self._watch is not None:
            self._unsubscribe = self._watch(self.queue_change)
        fetched: Deferred[Any] = maybeDeferred(self._fetch)
        fetched.addCallback(self._handle_fetched).addErrback(self._fail)

    def _handle_fetched(self, items: Iterable[Item]) -> None:
        self._initial_items = iter(items)
        self.finished = not self.follows
        self._wake()


class Tail(ItemStream):
    """
    Stream chat messages in arrival order, without gaps or duplicates.

    The stream subscribes to new messages before it reads from the store, so that no
    message is missed in between. It is *behind* while the store has messages that it
    has not queued yet. In that state it does not queue new messages either, but reads
    them from the store when it gets to them.

    Args:
        node: The node to read from.
        room: The conversation to read, or None for all of them.
        since: Start after the message with this arrival number.
        last: If ``since`` is None, start with this many of the latest messages.
        follow: Continue with new messages until the stream is stopped.
        may_read: Returns whether the client is allowed to read a room.
    """

    def __init__(
        self,
        node: ChatNode,
        room: str | None,
        since: int | None,
        last: int,
        follow: bool,
        may_read: Callable[[str | None], bool] = lambda room: True,
    ) -> None:
        self.follows = follow
        self._node = node
        self._room = room
        self._may_read = may_read
        self._initial_count = last if since is None else 0
        self._cursor = since or 0
        """The arrival number up to which messages have been queued or skipped."""
        self._is_behind = since is not None or last > 0
        self._is_reading = False
        self._missed_message = False
        """True if a message has arrived since the latest read was started."""
        self._queue: deque[ChatMessage] = deque()

    @property
    def queued_count(self) -> int:
        """The number of messages in memory that have not been sent to the client."""
        return len(self._queue)

    def take(self) -> JsonObject | None:
        """Return the next message, reading a page from the store if necessary."""
        if self._is_behind and not self._queue and not self._is_reading:
            self._read_page()
        if not self._queue:
            return None
        return tail_object(self._node, self._queue.popleft())

    def _start(self) -> None:
        if self.follows:
            self._unsubscribe = self._node.watch(ChatMessage, self._handle_message)
        self.finished = not (self.follows or self._is_behind)
        self._wake()

    def _handle_message(self, message: ChatMessage) -> None:
        if message.n <= self._cursor or not self._may_read(message.room):
            return
        if self._room is not None and not self._node.belongs(message, self._room):
            return
        # A late message or an edit may already have been redacted. Only the store
        # knows, so these are always read back from there.
        may_be_redacted = message.late or message.kind == "edit"
        queue_is_full = len(self._queue) >= MAX_QUEUED_MESSAGES
        if self._is_behind or may_be_redacted or queue_is_full:
            self._is_behind = True
            self._missed_message = True
        else:
            self._cursor = message.n
            self._queue.append(message)
        self._wake()

    def _read_page(self) -> None:
        self._is_reading = True
        self._missed_message = False
        reads_latest = self._initial_count > 0
        since = None if reads_latest else self._cursor
        limit = self._initial_count if reads_latest else PAGE_SIZE
        self._initial_count = 0
        page = maybeDeferred(self._node.messages, self._room, since, limit)
        page.addCallback(self._handle_page, is_latest=reads_latest)
        page.addErrback(self._fail)

    def _handle_page(self, messages: list[ChatMessage], *, is_latest: bool) -> None:
        self._is_reading = False
        if messages:
            self._cursor = messages[-1].n
        self._queue.extend(
            message for message in messages if self._may_read(message.room)
        )
        reached_end = is_latest or len(messages) < PAGE_SIZE
        self._is_behind = self._missed_message or not reached_end
        self.finished = not (self.follows or self._is_behind)
        self._wake()
