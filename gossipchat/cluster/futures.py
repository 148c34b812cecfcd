"""Wait for a ``concurrent.futures.Future`` in synchronous, asyncio or Twisted code."""

import asyncio
from collections.abc import Callable, Generator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Any, Generic, Protocol, TypeVar

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

INTERRUPT_CHECK_INTERVAL = 0.25
"""Seconds between wakeups of a blocked caller. On Windows, Ctrl-C does not interrupt a
thread that is waiting for a lock."""


class Outcome(Protocol[T_co]):
    """
    The result of a ``Cluster`` operation.

    Inside an asyncio event loop, this is an ``asyncio.Future`` to await. Elsewhere, the
    operation has already succeeded, and ``result`` returns its value.
    """

    def __await__(self) -> Generator[Any, None, T_co]: ...

    def result(self) -> T_co:
        """Return the value of an operation that has finished."""


class Finished(Generic[T]):
    """The ``Outcome`` of an operation that the caller has already waited for."""

    def __init__(self, value: T) -> None:
        self._value = value

    def __await__(self) -> Generator[Any, None, T]:
        yield from ()
        return self._value

    def __repr__(self) -> str:
        return f"Finished({self._value!r})"

    def result(self) -> T:
        """Return the operation's value."""
        return self._value


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the asyncio event loop that is running in this thread, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def outcome_of(future: Future[T]) -> Outcome[T]:
    """Wait for a future, unless that would block an asyncio event loop."""
    loop = running_loop()
    if loop is None:
        return Finished(wait_for_result(future))
    return to_asyncio(future, loop)


def wait_for_result(future: Future[T]) -> T:
    """Block until a future has a result. An interruption cancels the future."""
    try:
        while not future.done():
            with suppress(TimeoutError):
                future.exception(INTERRUPT_CHECK_INTERVAL)
    finally:
        future.cancel()
    return future.result()


def to_asyncio(future: Future[T], loop: asyncio.AbstractEventLoop) -> asyncio.Future[T]:
    """
    Wrap a future like ``asyncio.wrap_future``, but allow it to outlive the loop.

    ``wrap_future`` logs an error if the loop has been closed when the result arrives.
    That is normal here, because a member can keep running until the program exits.
    """
    wrapper: asyncio.Future[T] = loop.create_future()

    def copy_result() -> None:
        if wrapper.done():
            return
        if future.cancelled():
            wrapper.cancel()
        elif (error := future.exception()) is not None:
            wrapper.set_exception(error)
        else:
            wrapper.set_result(future.result())

    def notify_loop(_: object) -> None:
        with suppress(RuntimeError):  # The loop has been closed.
            loop.call_soon_threadsafe(copy_result)

    wrapper.add_done_callback(lambda _: future.cancel())
    future.add_done_callback(notify_loop)
    return wrapper


def settle(setter: Callable[[T], None], value: T) -> None:
    """Call a future's ``set_result`` or ``set_exception``, unless it is canceled."""
    with suppress(InvalidStateError):
        setter(value)
