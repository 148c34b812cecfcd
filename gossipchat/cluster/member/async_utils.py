"""
Helpers for callbacks and Deferreds.

``Watchers`` and ``Signal`` deliver values to several subscribers. ``CoalescedCall``
merges repeated requests for the same work.
"""

from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial, wraps
from importlib import import_module
from typing import Any, Generic, ParamSpec, TypeVar, cast

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorFromThreads, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.cluster.member.net.reactor import INodeReactor

log = Logger()

P = ParamSpec("P")
T = TypeVar("T")

POLL_INTERVAL = 0.05

Unsubscribe = Callable[[], None]
"""A function that ends a subscription. Calling it again has no effect."""


class Watchers(Generic[T]):
    """
    A list of callbacks that are called in the order in which they subscribed.

    Args:
        on_empty: Called whenever the last remaining watcher unsubscribes.
    """

    def __init__(self, on_empty: Callable[[], object] = lambda: None) -> None:
        self._on_empty = on_empty
        self._watchers: dict[Unsubscribe, Callable[[T], None]] = {}

    def __len__(self) -> int:
        return len(self._watchers)

    def add(self, watcher: Callable[[T], None]) -> Unsubscribe:
        """Subscribe a watcher, and return the function that unsubscribes it."""

        def unsubscribe() -> None:
            was_subscribed = self._watchers.pop(unsubscribe, None) is not None
            if was_subscribed and not self._watchers:
                self._on_empty()

        self._watchers[unsubscribe] = watcher
        return unsubscribe

    def notify(self, value: T) -> None:
        """
        Call every watcher with a value.

        If a watcher raises, the exception is logged and the watcher stays subscribed.
        """
        # Copying is atomic, and the library subscribes from other threads.
        for unsubscribe, watcher in self._watchers.copy().items():
            if unsubscribe not in self._watchers:
                continue  # An earlier watcher has just unsubscribed this one.
            try:
                watcher(value)
            except Exception:
                name = getattr(watcher, "__qualname__", watcher)
                log.failure("watcher {name} raised an exception", name=name)


class Signal(Generic[T]):
    """A one-time result that any number of callers can await, even after it fires."""

    def __init__(self) -> None:
        self._waiters: list[Deferred[T]] = []
        self._has_fired = False
        self._result: Any = None

    @property
    def has_fired(self) -> bool:
        """Whether ``fire`` has been called."""
        return self._has_fired

    @property
    def has_waiters(self) -> bool:
        """Whether any caller of ``wait`` is still waiting for the signal to fire."""
        return bool(self._waiters)

    def wait(self) -> Deferred[T]:
        """Return a new Deferred that fires with the result."""
        if self._has_fired:
            # Awaiting ``succeed(failure)`` would raise an AssertionError instead.
            is_failure = isinstance(self._result, Failure)
            return fail(self._result) if is_failure else succeed(self._result)
        waiter: Deferred[T] = Deferred(canceller=self._waiters.remove)
        self._waiters.append(waiter)
        return waiter

    def fire(self, outcome: T | Failure) -> None:
        """Deliver a result or failure to all waiters. Later calls have no effect."""
        if not self._has_fired:
            self._has_fired = True
            self._result = outcome
        while self._waiters:
            self._waiters.pop(0).callback(self._result)


class Wakeup:
    """Lets one coroutine sleep until it may have work. No call of ``set`` is lost."""

    def __init__(self) -> None:
        self._event: Deferred[None] = Deferred()

    def set(self) -> None:
        """End the current or the next ``wait``."""
        if not self._event.called:
            self._event.callback(None)

    async def wait(self) -> None:
        """Wait for ``set``, unless it has been called since the previous wait."""
        await self._event
        self._event = Deferred()


class CoalescedCall:
    """A delayed call that runs once, even if it is scheduled again while pending."""

    def __init__(self, reactor: IReactorTime, call: Callable[[], object]) -> None:
        self._reactor = reactor
        self._call = call
        self._timer: IDelayedCall | None = None

    def schedule(self, seconds: float) -> None:
        """Run the call after a delay, unless it is already due sooner."""
        if self._timer is None or not self._timer.active():
            self._timer = self._reactor.callLater(seconds, self._call)
        elif self._timer.getTime() > self._reactor.seconds() + seconds:
            self._timer.reset(seconds)

    def cancel(self) -> bool:
        """Cancel the call, and return whether it was pending."""
        if self._timer is None or not self._timer.active():
            return False
        self._timer.cancel()
        return True


def deferred(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Deferred[T]]:
    """Decorate a coroutine function to start immediately and return a Deferred."""

    @wraps(method)
    def start(*args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        return Deferred.fromCoroutine(method(*args, **kwargs))

    return start


async def poll_until(
    reactor: IReactorTime, condition: Callable[[], bool], seconds: float
) -> bool:
    """Wait for a condition, but at most for ``seconds``. Return whether it holds."""
    deadline = reactor.seconds() + seconds
    while not condition() and reactor.seconds() < deadline:
        await deferLater(reactor, POLL_INTERVAL)
    return condition()


def take_all(queue: deque[T]) -> list[T]:
    """Remove and return a queue's items, while other threads may add or take some."""
    taken = []
    with suppress(IndexError):
        for _ in range(len(queue)):
            taken.append(queue.popleft())
    return taken


def call_if_overdue(
    reactor: IReactorTime,
    awaited: Deferred[T],
    seconds: float,
    call: Callable[[], object],
) -> Deferred[T]:
    """Call a function unless a Deferred fires in time, and return that Deferred."""
    timer = reactor.callLater(seconds, call)

    def cancel_timer(outcome: Any) -> Any:
        if timer.active():
            timer.cancel()
        return outcome

    return awaited.addBoth(cancel_timer)


def call_in_worker(
    reactor: IReactorFromThreads, submit: Callable[..., None], *args: Any
) -> Deferred[Any]:
    """
    Wrap a function that reports its result by calling back from a worker thread.

    Args:
        reactor: The reactor in whose thread the Deferred fires.
        submit: A function such as ``Storage.read``, whose last argument is the
            callback.
        *args: The arguments that precede the callback.

    Returns:
        A Deferred that fires with the result, or fails if the result is an exception.
    """
    finished: Deferred[Any] = Deferred()
    submit(*args, partial(reactor.callFromThread, finished.callback))
    return finished.addCallback(_fail_if_exception)


def _fail_if_exception(result: object) -> object:
    return Failure(result) if isinstance(result, Exception) else result


def global_reactor() -> INodeReactor:
    """Return Twisted's global reactor, installing the default one if there is none."""
    return cast(INodeReactor, import_module("twisted.internet.reactor"))
