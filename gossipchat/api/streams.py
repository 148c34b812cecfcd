"""
Answers of many items, made as fast as the client reads them and no faster.

A ``ItemStream`` says when it has something (*wake*); the connection takes it when the
client has read what came before.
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

Item = TypeVar("Item")

PAGE_SIZE = 128

MAX_QUEUED_MESSAGES = 512
"""Lines held for a follower that does not read; what comes then is read from the store
when it does."""

MAX_QUEUED_CHANGES = 16_384


class ItemStream(ABC):
    """Items that a client takes one by one."""

    finished = False
    """Whether nothing will come but what can be taken now."""
    failure: Failure | None = None
    """Why it is over, if something went wrong."""
    follows = False
    """Whether it goes on until it is stopped."""

    def start(self, wake: Callable[[], None]) -> None:
        """Begin; *wake* is called whenever there may be something to take."""
        self._wake = wake
        self._unwatch: Unsubscribe = lambda: None
        self._start()

    @abstractmethod
    def _start(self) -> None: ...

    @abstractmethod
    def take(self) -> JsonObject | None:
        """The next item; None: there is none now."""

    def stop(self) -> None:
        """Let go of the node. A second call does nothing."""
        self.finished = True
        self._unwatch()

    def _failed(self, failure: Failure) -> None:
        self.failure = failure
        self.finished = True
        self._wake()


class Listing(ItemStream, Generic[Item]):
    """
    What *fetch* brings, each as *show* puts it when its turn has come: all at once
    would hold up the node. Then, if there is something to *watch*, what changes.

    A client that does not read gets the latest of each *key* when it does, and no more
    than the last *most* of them.

    Args:
        tell: puts what has changed, when it has.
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
        self._show = render
        self._watch = watch
        self._tell = render_change or render
        self._key = key
        self._most = max_queued
        self._listed: Iterator[Item] = iter(())
        self._changes: dict[Hashable, JsonObject] = {}

    def _start(self) -> None:
        if self._watch is not None:
            self._unwatch = self._watch(self.queue_change)
        fetched: Deferred[Any] = maybeDeferred(self._fetch)
        fetched.addCallback(self._fetched).addErrback(self._failed)

    def _fetched(self, items: Iterable[Item]) -> None:
        self._listed = iter(items)
        self.finished = not self.follows
        self._wake()

    def queue_change(self, item: Item) -> None:
        """*item* is new, or has become another."""
        if self.finished:
            return
        key = self._key(item)
        self._changes.pop(key, None)  # the latest goes last
        self._changes[key] = self._tell(item)
        if len(self._changes) > self._most:
            del self._changes[next(iter(self._changes))]
        self._wake()

    def take(self) -> JsonObject | None:
        for item in self._listed:
            return self._show(item)
        if self._changes:
            return self._changes.pop(next(iter(self._changes)))
        return None


class Tail(ItemStream):
    """
    Lines in order of arrival, each once: from the store, then as they come.

    It subscribes first and reads then, so nothing falls between. What comes while it is
    *behind* (pages are still to be read, or the client does not read) is read from the
    store in its turn.

    Args:
        since: lines with a greater number; None: see *last*.
        last: without *since*, so many of the newest lines first.
        may_read: whether the client may see the lines of a room.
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
        self._may_read = may_read
        self.follows = follow
        self._node = node
        self._room = room
        self._last = last if since is None else 0
        self._newest = since or 0
        """The greatest number that was sent or waits for it."""
        self._behind = since is not None or last > 0
        self._reading = False
        self._missed = False
        """Whether something came since the last page was asked for."""
        self._waiting: deque[ChatMessage] = deque()

    @property
    def queued_count(self) -> int:
        """Lines in memory that the client has not been sent."""
        return len(self._waiting)

    def _start(self) -> None:
        if self.follows:
            self._unwatch = self._node.watch(ChatMessage, self._came)
        self.finished = not (self.follows or self._behind)
        self._wake()

    def _came(self, line: ChatMessage) -> None:
        if line.n <= self._newest or not self._may_read(line.room):
            return
        if self._room is not None and not self._node.belongs(line, self._room):
            return
        # what is late, or an edit, may have been taken back already: the store knows
        unsure = line.late or line.kind == "edit"
        if self._behind or unsure or len(self._waiting) >= MAX_QUEUED_MESSAGES:
            self._behind = self._missed = True
        else:
            self._newest = line.n
            self._waiting.append(line)
        self._wake()

    def take(self) -> JsonObject | None:
        if self._behind and not (self._waiting or self._reading):
            self._read()
        return (
            tail_object(self._node, self._waiting.popleft()) if self._waiting else None
        )

    def _read(self) -> None:
        self._reading, self._missed = True, False
        last, self._last = self._last, 0
        since, limit = (None, last) if last else (self._newest, PAGE_SIZE)
        page = maybeDeferred(self._node.messages, self._room, since, limit)
        page.addCallback(self._have_read, whole=bool(last)).addErrback(self._failed)

    def _have_read(self, lines: list[ChatMessage], whole: bool) -> None:
        self._reading = False
        if lines:
            self._newest = lines[-1].n
        self._waiting.extend(line for line in lines if self._may_read(line.room))
        self._behind = self._missed or not (whole or len(lines) < PAGE_SIZE)
        self.finished = not (self.follows or self._behind)
        self._wake()
