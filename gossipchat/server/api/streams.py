"""
Responses that consist of many items, produced only as fast as the client reads them.

A stream calls its ``wake`` callback when it may have an item. The connection calls
``take`` once the client has read enough of the earlier output.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Hashable,
    Iterable,
    Iterator,
)
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from gossipchat.api.requests.base import Result
from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import RefusedError
from gossipchat.cluster.member.async_utils import Unsubscribe

Item = TypeVar("Item")

MAX_QUEUED_CHANGES = 16_384
"""Default limit on the changes that a ``Listing`` queues for a slow client."""


class ItemStream(ABC):
    """A sequence of results that a connection takes one at a time."""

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
    def take(self) -> Result | None:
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

    Items are rendered as they are taken. Rendering a long list in one go would block
    the reactor, and the items themselves are shared with the node and other streams.

    Args:
        fetch: Returns the initial items.
        render: Converts an item to a result.
        watch: Subscribes a callback to changes. Without it, the stream ends after the
            initial items.
        render_change: Converts a changed item, given the time of the change. The
            default is ``render``.
        wall_ms: The clock for the times of changes.
        key: Identifies an item. Only the latest change for each key stays in the
            queue. By default, every change is distinct.
        max_queued: The size of the queue. If it overflows, the stream drops the oldest
            key or, if there is no ``key``, ends with an error after the queued changes.
        fetch_supersedes_changes: Whether the initial items already reflect the changes
            that are reported while they are being fetched.
    """

    def __init__(
        self,
        fetch: Callable[[], Iterable[Item] | Awaitable[Iterable[Item]]],
        render: Callable[[Item], Result],
        *,
        watch: Callable[[Callable[[Item], None]], Unsubscribe] | None = None,
        render_change: Callable[[Item, int], Result] | None = None,
        wall_ms: Callable[[], int] = lambda: 0,
        key: Callable[[Item], Hashable] | None = None,
        max_queued: int = MAX_QUEUED_CHANGES,
        fetch_supersedes_changes: bool = False,
    ) -> None:
        self.follows = watch is not None
        self._fetch = fetch
        self._render = render
        self._watch = watch
        self._render_change = render_change
        self._ignores_changes = fetch_supersedes_changes
        self._wall_ms = wall_ms
        self._key = key
        self._max_queued = max_queued
        self._initial_items: Iterator[Item] = iter(())
        self._changes = BoundedDict[Hashable, tuple[Item, int]](max_queued)

    def queue_change(self, item: Item) -> None:
        """Queue an item that is new or has changed."""
        if self.finished or self._ignores_changes:
            return
        if self._key is None and len(self._changes) >= self._max_queued:
            error = RefusedError(
                f"the stream was read too slowly, and fell over {self._max_queued}"
                " items behind; the later items are lost"
            )
            self._fail(Failure(error))
            return
        key = object() if self._key is None else self._key(item)
        self._changes.put(key, (item, self._wall_ms()))
        self._wake()

    def take(self) -> Result | None:
        """Return the next initial item, or else the oldest queued change."""
        for item in self._initial_items:
            return self._render(item)
        if not self._changes:
            return None
        _, (item, changed_ms) = self._changes.pop_oldest()
        if self._render_change is None:
            return self._render(item)
        return self._render_change(item, changed_ms)

    def _start(self) -> None:
        if self._watch is not None:
            self._unsubscribe = self._watch(self.queue_change)
        fetched: Deferred[Any] = maybeDeferred(self._fetch)
        fetched.addCallback(self._handle_fetched).addErrback(self._fail)

    def _handle_fetched(self, items: Iterable[Item]) -> None:
        self._initial_items = iter(items)
        self._ignores_changes = False
        self.finished = self.finished or not self.follows
        self._wake()


class GeneratedStream(ItemStream):
    """The results of an asynchronous generator, produced one ahead of the client."""

    def __init__(self, items: AsyncIterator[Result], *, follows: bool = False) -> None:
        self.follows = follows
        self._items = items
        self._next: Result | None = None

    def take(self) -> Result | None:
        """Return the item that is ready, if any, and start to produce the next one."""
        item = self._next
        if item is not None:
            self._next = None
            self._start()
        return item

    def _start(self) -> None:
        producing = Deferred.fromCoroutine(self._produce())
        self._unsubscribe = producing.cancel
        producing.addBoth(self._handle_outcome)

    async def _produce(self) -> Result | None:
        return await anext(self._items, None)

    def _handle_outcome(self, outcome: Result | Failure | None) -> None:
        if self.finished:
            return  # The request ID of a stopped stream may have been reused.
        if isinstance(outcome, Failure):
            self._fail(outcome)
            return
        self._next = outcome
        self.finished = outcome is None
        self._wake()


def no_items() -> list[Any]:
    """Return no initial items, for a ``Listing`` that streams only changes."""
    return []


def call_all(*subscriptions: Unsubscribe) -> Unsubscribe:
    """Return a function that ends all of the given subscriptions."""

    def unsubscribe_all() -> None:
        for unsubscribe in subscriptions:
            unsubscribe()

    return unsubscribe_all
