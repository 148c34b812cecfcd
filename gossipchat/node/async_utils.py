"""
How a node is called, and calls back: checked arguments, answers that Twisted and
asyncio can await, watchers, and calls that are put off.
"""

import math
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from functools import partial, wraps
from inspect import Parameter, iscoroutinefunction, signature
from types import NoneType, UnionType
from typing import Any, Generic, ParamSpec, TypeVar, Union, get_args, get_type_hints

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.errors import UsageError, short_repr

log = Logger()

P = ParamSpec("P")
T = TypeVar("T")

Unsubscribe = Callable[[], None]
"""Ends a subscription; a second call does nothing."""


class Watchers(Generic[T]):
    """Calls all who watch, as they came; and *emptied* when the last one has gone."""

    def __init__(self, on_empty: Callable[[], object] = lambda: None) -> None:
        self._emptied = on_empty
        self._watching: dict[Unsubscribe, Callable[[T], None]] = {}

    def __len__(self) -> int:
        return len(self._watching)

    def add(self, watcher: Callable[[T], None]) -> Unsubscribe:
        def stop() -> None:
            if self._watching.pop(stop, None) and not self._watching:
                self._emptied()

        self._watching[stop] = watcher
        return stop

    def notify(self, value: T) -> None:
        """A watcher that raises is logged, and is told of the next thing as well."""
        for stop, watcher in list(self._watching.items()):
            try:
                if stop in self._watching:  # an earlier one may have ended it
                    watcher(value)
            except Exception:
                who = getattr(watcher, "__qualname__", watcher)
                log.failure("the watcher {who} raised", who=who)


class Signal(Generic[T]):
    """Something that happens once, for all who wait for it, before and after."""

    def __init__(self) -> None:
        self._waiting: list[Deferred[T]] = []
        self._outcome: list[Any] = []

    def wait(self) -> Deferred[T]:
        if self._outcome:
            return succeed(self._outcome[0])
        self._waiting.append(Deferred(self._waiting.remove))
        return self._waiting[-1]

    def fire(self, outcome: T | Failure) -> None:
        """The first *outcome* counts."""
        self._outcome = self._outcome or [outcome]
        while self._waiting:
            self._waiting.pop(0).callback(self._outcome[0])


class CoalescedCall:
    """A *call* that is made once, however often it was asked for meanwhile."""

    def __init__(self, reactor: IReactorTime, call: Callable[[], object]) -> None:
        self._reactor = reactor
        self._call = call
        self._timer: IDelayedCall | None = None

    def schedule(self, seconds: float) -> None:
        """Make it in so many *seconds*, unless it is due sooner."""
        if self._timer is None or not self._timer.active():
            self._timer = self._reactor.callLater(seconds, self._call)
        elif self._timer.getTime() > self._reactor.seconds() + seconds:
            self._timer.reset(seconds)

    def cancel(self) -> bool:
        """Returns whether it was still to be made."""
        if self._timer is None or not self._timer.active():
            return False
        self._timer.cancel()
        return True


def deferred(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Deferred[T]]:
    """A coroutine function that begins when it is called, and returns a Deferred."""
    return wraps(method)(lambda *a, **k: Deferred.fromCoroutine(method(*a, **k)))


def call_in_worker(
    reactor: Any, ask: Callable[..., None], *given: Any
) -> Deferred[Any]:
    """What *ask* calls back with on a thread of its own; fails if that is an error."""
    fires: Deferred[Any] = Deferred()
    ask(*given, partial(reactor.callFromThread, fires.callback))
    return fires.addCallback(lambda it: fail(it) if isinstance(it, Exception) else it)


def public_api(method: Callable[P, T]) -> Callable[P, T]:
    """
    A method for other people's programs.

    It raises UsageError, and does nothing, when an argument is of another type than its
    signature says. What it promises can be awaited under Twisted and asyncio.
    """
    takes = signature(method)
    hints: dict[str, Any] = {}
    name = method.__qualname__.removesuffix(".__init__").rpartition(".")[2]

    @wraps(method)
    def checked(*given: Any, **named: Any) -> Any:
        if not hints:  # at the first call: types may be defined below their use
            hints.update(get_type_hints(method))
        try:
            arguments = takes.bind(*given, **named).arguments
        except TypeError:
            arguments = {}  # the call itself will say it better
        for argument, value in arguments.items():
            parameter = takes.parameters[argument]
            for one in value if parameter.kind is Parameter.VAR_POSITIONAL else [value]:
                if not _fits(one, hints.get(argument, Any)):
                    raise UsageError(f"{name}: {argument} is {_misfit(one, parameter)}")
        answer = method(*given, **named)
        if not isinstance(answer, Deferred):
            return answer
        for_all: Deferred[Any] = PortableDeferred(lambda _: answer.cancel())
        answer.chainDeferred(for_all)
        return for_all

    return checked


def _fits(value: Any, hint: Any) -> bool:
    """Whether *value* is what *hint* says, all through."""
    origin, inner = getattr(hint, "__origin__", hint), get_args(hint)
    if origin is Union or isinstance(hint, UnionType):
        return any(_fits(value, one) for one in inner)
    if origin is float:
        return math.isfinite(value) if isinstance(value, float) else type(value) is int
    if origin is Callable:
        unheard = inner[-1] in (None, NoneType) and iscoroutinefunction(value)
        return callable(value) and not unheard
    if origin is Mapping and isinstance(value, Mapping):
        return all(_fits(k, inner[0]) and _fits(v, inner[1]) for k, v in value.items())
    if origin is Sequence and isinstance(value, Sequence):
        lacks_brackets = isinstance(value, str | bytes)
        return not lacks_brackets and all(_fits(one, inner[0]) for one in value)
    return origin is Any or isinstance(value, origin)


def _misfit(value: object, parameter: Parameter) -> str:
    if iscoroutinefunction(value):
        return "a coroutine function, but must be a plain one: nobody would await it"
    is_secret = "key" in parameter.name
    came = type(value).__name__ if is_secret else short_repr(value)
    return f"{came}, but must be {parameter.annotation}"


class PortableDeferred(Deferred[T]):
    """A Deferred that Twisted's coroutines and asyncio's can await."""

    def __await__(self) -> Generator[Deferred[Any], None, T]:
        if self.called and not self.paused:
            return (yield from super().__await__())
        outcome: list[T | Failure] = []
        wait = _Wait(lambda _: self.cancel())
        self.addBoth(outcome.append).addCallback(wait.callback)
        yield wait
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        return outcome[0]


class _Wait(Deferred[None]):
    """
    What a coroutine yields to whoever runs it.

    Twisted sees a Deferred. A task of asyncio sees something "duck-type compatible"
    with its futures (as asyncio/futures.py calls it): what has the attribute
    ``_asyncio_future_blocking``, and these methods.
    """

    _asyncio_future_blocking = True

    def get_loop(self) -> Any:
        import asyncio  # only its tasks come here; others are spared its 3 MB

        return asyncio.get_running_loop()

    def add_done_callback(self, callback: Any, *, context: Any = None) -> None:
        loop = self.get_loop()
        done = loop.create_future()
        done.set_result(None)
        self.addBoth(lambda _: loop.call_soon(callback, done, context=context))

    def cancel(self, msg: object = None) -> None:
        super().cancel()
