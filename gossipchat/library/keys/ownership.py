"""
Tell a program which keys its member gains and loses, and the member when it is done.

The member decides what each item is (see ``gossipchat.cluster.handover``), and gives
the next one only when the program has finished with the last.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextvars import copy_context
from inspect import isawaitable
from itertools import count
from threading import current_thread
from typing import Any, Generic, Protocol, TypeVar

from msgspec import Struct
from twisted.internet.defer import Deferred

from gossipchat.cluster.handover import events
from gossipchat.cluster.member.async_utils import Signal, Unsubscribe, Watchers
from gossipchat.cluster.requests.events import Tags
from gossipchat.library.keys.hashing import encode_key
from gossipchat.library.keys.member_view import Grants, ProgramView
from gossipchat.library.keys.readers import Turn
from gossipchat.library.stages import BaseLifecycle
from gossipchat.library.subscriptions import log_exception_of
from gossipchat.library.threads.futures import LockFreeFuture

Key = TypeVar("Key", bound=str | bytes)


class OwnershipChange(Struct, Generic[Key], frozen=True):
    """
    A change to the keys that this member owns. No key is both gained and lost.

    Attributes:
        gained: The keys that it has begun to own, as the program gave them.
        lost: The keys that it has stopped owning.
        taken: Those of ``lost`` that another member may have gained already, so that it
            is too late to save them.
    """

    gained: frozenset[Key]
    lost: frozenset[Key]
    taken: frozenset[Key] = frozenset()


class KeySource(Protocol):
    """The member's side of the subscriptions."""

    @property
    def news(self) -> Watchers[events.News]:
        """Notified on the reactor with what the program has to know."""

    def send(self, command: events.Command) -> None:
        """Pass on a command. Any thread may call this."""


class OwnershipWatches:
    """
    A program's subscriptions to ownership.

    Args:
        source: The member's side.
        view: Learns which keys ``owns`` must confirm.
        lifecycle: The member's lifecycle.
        call_soon: Calls a function on the reactor.
    """

    def __init__(
        self,
        source: KeySource,
        view: ProgramView,
        lifecycle: BaseLifecycle[Any],
        call_soon: Callable[[Callable[[], None]], None],
    ) -> None:
        self.send = source.send
        self.lifecycle = lifecycle
        self.call_soon = call_soon
        self._view = view
        self.numbers = count()
        self._open: dict[int, OwnershipWatch[Any]] = {}
        source.news.add(self._handle)
        # This precedes the iterators and the callbacks, which end with the same notice.
        lifecycle.stop_notice.watch(self._close_all)

    def open(self, number: int, watch: OwnershipWatch[Any]) -> None:
        """Register a subscription. From now on, the reactor may close it."""
        self._view.grants[number] = watch.grants
        self._open[number] = watch

    def forget(self, number: int) -> None:
        """Release a subscription's keys at once."""
        self._view.grants.pop(number, None)
        if self._open.pop(number, None) is not None:
            self.send(events.Unfollow(number))

    def unable_to_finish(self, *, is_blocking: bool) -> list[OwnershipWatch[Any]]:
        """
        Return the subscriptions that cannot finish with a loss while the caller waits.

        Args:
            is_blocking: Whether the caller's thread will do nothing else meanwhile.
        """
        return [
            watch
            for watch in self._open.copy().values()
            if watch.is_callers_turn()
            or (is_blocking and watch.is_read_on_this_thread())
            or not watch.has_reader()
        ]

    def leave(self, without: Iterable[OwnershipWatch[Any]]) -> Deferred[None]:
        """On the reactor, make the member leave without awaiting some subscriptions."""
        # Before the drain, a released key would count as one that nobody follows, so
        # ``owns`` would be true and its requests would start.
        leaving = self.lifecycle.leave()
        for watch in without:
            watch.close()
        return leaving

    def read_on_this_thread(self) -> list[OwnershipWatch[Any]]:
        """Return the subscriptions whose readers need the caller's thread."""
        watches = self._open.copy().values()
        return [w for w in watches if w.has_reader() and w.is_read_on_this_thread()]

    def _handle(self, news: events.News) -> None:
        if isinstance(news, events.ViewCurrent):
            self._view.current_until = news.until
        elif (watch := self._open.get(news.subscription)) is not None:
            watch.handle(news)

    def _close_all(self) -> None:
        for watch in self._open.copy().values():
            watch.close()


class OwnershipWatch(Watchers[OwnershipChange[Key]]):
    """
    One subscription, which begins when its only reader is added.

    It is also the ``ReadObserver`` of an iterator.

    Attributes:
        grants: What ``owns`` needs to know.
        turn: The reader's latest turn.
        ended: Fires after the last item.
    """

    def __init__(
        self,
        watches: OwnershipWatches,
        keys: Iterable[Key],
        tags: Tags,
        min_members: int,
    ) -> None:
        super().__init__(on_empty=self._handle_unsubscribed)
        self._keys: dict[bytes, list[Key]] = {}
        """The keys as the program gave them. It can have given one in two ways."""
        for key in keys:
            self._keys.setdefault(encode_key("ownership", key), []).append(key)
        # A key that cannot be hashed or compared must fail here, not on the reactor.
        self._as_given(self._keys)
        self.grants = Grants(tags, self._keys)
        self.turn: Turn | None = None
        self.ended: Signal[None] = Signal()
        self._watches = watches
        self._number = next(watches.numbers)
        self._min_members = min_members
        self._held: set[bytes] | None = None
        """The keys that the program has been given, or None before the first item."""
        self._unread: deque[frozenset[bytes]] = deque()
        """The keys of each item that the reader has yet to take."""
        self._taken_count = 0
        self._is_awaited = True
        """Whether the member still waits for the reader."""

    def add(self, watcher: Callable[[OwnershipChange[Key]], None]) -> Unsubscribe:
        """Set the function that receives the changes. Any thread may call this."""
        unsubscribe = super().add(watcher)
        watches = self._watches
        watches.open(self._number, self)
        keys = tuple(self._keys)
        watches.send(
            events.Follow(self._number, keys, self.grants.tags, self._min_members)
        )
        if watches.lifecycle.stop_notice.is_given:
            self.close()
        return unsubscribe

    def has_reader(self) -> bool:
        """Return whether anything will finish with the next item."""
        return self.turn is not None and not self.turn.is_abandoned

    def is_read_on_this_thread(self) -> bool:
        """Return whether the reader needs the caller's thread."""
        return self.turn is not None and self.turn.thread is current_thread()

    def is_callers_turn(self) -> bool:
        """Return whether the member would wait for the caller itself."""
        turn = self.turn
        return turn is not None and not turn.is_over and turn.is_callers

    def _handle_unsubscribed(self) -> None:
        self._stop_awaiting()
        self._watches.call_soon(self.close)

    def _stop_awaiting(self) -> None:
        self._is_awaited = False
        if self.turn is not None:
            self.turn.is_over = True

    # --- On the reactor ---------------------------------------------------------------

    def handle(
        self, news: events.KeysMoved | events.KeysGranted | events.FollowEnded
    ) -> None:
        """Act on the member's news."""
        if isinstance(news, events.KeysGranted):
            self.grants.granted = news.keys
        elif isinstance(news, events.KeysMoved):
            self._give(news)
        else:
            self.close()

    def finish(self, on_finished: Callable[[], None]) -> None:
        """Call a function after the last item of a draining member."""
        self.ended.wait().addCallback(lambda _: on_finished())

    def close(self) -> None:
        """Stop waiting for the reader, and let it lose whatever it still has."""
        self._stop_awaiting()
        self._watches.forget(self._number)
        if self._held is None:
            self._give(events.KeysMoved(self._number))
        elif self._held:
            keys = frozenset(self._held)
            self._give(events.KeysMoved(self._number, lost=keys, taken=keys))
        self.ended.fire(None)

    def _give(self, item: events.KeysMoved) -> None:
        self._held = ((self._held or set()) - item.lost) | item.gained
        self._unread.append(item.gained | item.lost)
        change = OwnershipChange(
            gained=self._as_given(item.gained),
            lost=self._as_given(item.lost),
            taken=self._as_given(item.taken),
        )
        self.notify(change)

    def _as_given(self, keys: Iterable[bytes]) -> frozenset[Key]:
        return frozenset(given for key in keys for given in self._keys[key])

    # --- On the reader's thread -------------------------------------------------------

    def asked(self) -> None:
        """Note that the reader has finished with its items, and wants the next."""
        turn = self.turn
        if turn is None or turn.keys is not None or turn.is_abandoned:
            self._begin_turn()
            self._request_item()

    def waits(self, waiter: LockFreeFuture[None]) -> None:
        """Note that the reader has begun a wait, which it may cancel."""
        if self.turn is not None:
            self.turn.waiter = waiter

    def took(self) -> None:
        """Note that the reader has taken an item."""
        self._taken_count += 1
        if self.turn is not None:
            self.turn.keys = self._unread.popleft()

    def _begin_turn(self) -> None:
        previous = self.turn
        self.turn = Turn(self._watches.lifecycle, self.grants.tags)
        if previous is not None:
            previous.is_over = True
        if not self._is_awaited:
            self.turn.is_over = True

    def _request_item(self) -> None:
        if self._is_awaited:
            self._watches.send(events.ItemsFinished(self._number, self._taken_count))


class CallbackHost(Protocol):
    """Where a kind of cluster runs its callbacks."""

    def _can_call_back(self) -> bool:
        """Return whether a callback that is due would still run."""

    def _calls_back_here(self) -> bool:
        """Return whether the callbacks need the caller's thread."""

    def _await(
        self,
        awaitable: Awaitable[object],
        on_end: Callable[[BaseException | None], None],
    ) -> None:
        """Await a callback's result, and pass its exception or None to a function."""


class CallbackWatch(OwnershipWatch[Key]):
    """A subscription whose reader is one of the program's functions."""

    def __init__(
        self,
        watches: OwnershipWatches,
        keys: Iterable[Key],
        tags: Tags,
        min_members: int,
        callback: Callable[[OwnershipChange[Key]], object],
        host: CallbackHost,
    ) -> None:
        super().__init__(watches, keys, tags, min_members)
        self._callback = callback
        self._host = host
        self._changes: deque[OwnershipChange[Key]] = deque()
        """The change that the callback is working on, and perhaps the last loss."""

    def add(self, watcher: Callable[[OwnershipChange[Key]], None]) -> Unsubscribe:
        """Set the function that gets the changes to ``call``, and ask for the first."""
        unsubscribe = super().add(watcher)
        self._request_item()
        return unsubscribe

    def has_reader(self) -> bool:
        """Return whether the callback can still be called."""
        return self._host._can_call_back()

    def is_read_on_this_thread(self) -> bool:
        """Return whether the callback needs the caller's thread."""
        return self._host._calls_back_here()

    def call(self, change: OwnershipChange[Key]) -> None:
        """Call the callback, once it has finished with the previous change."""
        self._changes.append(change)
        if len(self._changes) == 1:
            copy_context().run(self._call_next)

    def _call_next(self) -> None:
        self._begin_turn()
        self.took()
        try:
            result = self._callback(self._changes[0])
            if isawaitable(result):
                self._host._await(result, self._end_call)
                return
        except BaseException as exc:
            is_exit = not issubclass(type(exc), Exception)
            self._end_call(None if is_exit else exc)
            if is_exit:
                raise
        else:
            self._end_call(None)

    def _end_call(self, error: BaseException | None) -> None:
        if error is not None:
            log_exception_of(self._callback, error)
        if self.turn is not None:
            self.turn.is_over = True
        self._changes.popleft()
        self._request_item()
        is_subscribed = len(self) > 0
        if self._changes and is_subscribed:
            copy_context().run(self._call_next)
