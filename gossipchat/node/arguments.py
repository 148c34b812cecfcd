"""
The library's door: what its callers give is checked before anything happens, and
what they get can be awaited under Twisted and asyncio.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Mapping, Sequence
from contextvars import Context
from functools import wraps
from inspect import Parameter, iscoroutinefunction, signature
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Any,
    NewType,
    Self,
    TypeVar,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.errors import UsageError, shortened

if TYPE_CHECKING:
    import asyncio

Result = TypeVar("Result")
Method = TypeVar("Method", bound=Callable[..., Any])


def public(method: Method) -> Method:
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
            several = value if parameter.kind is Parameter.VAR_POSITIONAL else (value,)
            for one in several:
                if argument in hints and not fits(one, hints[argument]):
                    if iscoroutinefunction(one):
                        raise UsageError(
                            f"{name}: {argument} is a coroutine function, but must be a"
                            " plain one: nobody would await it"
                        )
                    # keys stay out of logs
                    came = type(one).__name__ if "key" in argument else shortened(one)
                    raise UsageError(
                        f"{name}: {argument} is {came}, but must be"
                        f" {parameter.annotation}"
                    )
        answer = method(*given, **named)
        return AwaitableByAll.of(answer) if isinstance(answer, Deferred) else answer

    return cast(Method, checked)


def fits(value: object, hint: Any) -> bool:
    """Whether *value* is what *hint* says, all through."""
    if isinstance(hint, NewType):
        hint = hint.__supertype__
    origin, inner = get_origin(hint) or hint, get_args(hint)
    if origin in (Any, object):
        return True
    if origin in (Union, UnionType):
        return any(fits(value, one) for one in inner)
    if origin is float:
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        return is_number and math.isfinite(cast(float, value))
    if origin is Callable:
        unheard = inner[-1] in (None, NoneType) and iscoroutinefunction(value)
        return callable(value) and not unheard
    if not isinstance(value, origin):
        return False
    if isinstance(value, Mapping):
        return all(fits(k, inner[0]) and fits(v, inner[1]) for k, v in value.items())
    if isinstance(value, Sequence) and inner:
        # text is a sequence, too, but whoever gives it forgot the brackets
        return not isinstance(value, str | bytes) and all(
            fits(one, inner[0]) for one in value
        )
    return True


class AwaitableByAll(Deferred[Result]):
    """A Deferred that Twisted's coroutines and asyncio's can await."""

    @classmethod
    def of(cls, deferred: Deferred[Result]) -> Self:
        """Fires with *deferred*, and cancels it when it is cancelled."""
        made = cls(lambda _: deferred.cancel())
        deferred.chainDeferred(made)
        return made

    def __await__(self) -> Generator[Deferred[Any], None, Result]:
        if self.called and not self.paused:
            return (yield from super().__await__())
        outcome: list[Result | Failure] = []
        wait = _Wait(lambda _: self.cancel())

        def over(result: Result | Failure) -> None:
            outcome.append(result)
            wait.callback(None)

        self.addBoth(over)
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

    @property
    def _asyncio_future_blocking(self) -> bool:
        return True

    @_asyncio_future_blocking.setter
    def _asyncio_future_blocking(self, value: bool) -> None:
        pass

    def get_loop(self) -> asyncio.AbstractEventLoop:
        import asyncio  # only its tasks come here; others are spared its 3 MB

        return asyncio.get_running_loop()

    def add_done_callback(
        self,
        callback: Callable[[asyncio.Future[None]], object],
        *,
        context: Context | None = None,
    ) -> None:
        loop = self.get_loop()
        done = loop.create_future()
        done.set_result(None)

        def over(_: object) -> None:
            loop.call_soon(callback, done, context=context)

        self.addBoth(over)

    def cancel(self, msg: object = None) -> None:
        super().cancel()
