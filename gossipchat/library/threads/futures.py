"""Hand results from the member's thread to synchronous or asyncio code."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from copy import copy
from inspect import iscoroutine
from threading import Lock
from typing import Any, Generic, TypeVar

from gossipchat.base.errors import GossipChatError

T = TypeVar("T")

INTERRUPT_CHECK_INTERVAL = 0.25
"""Seconds between wakeups of a blocked caller. On Windows, Ctrl-C does not interrupt a
thread that is waiting for a lock."""


class LockFreeFuture(Generic[T]):
    """
    A result that one thread hands to another, like ``concurrent.futures.Future``.

    The standard future has a lock, which the member's thread would wait for forever in
    two cases: a signal handler calls ``leave`` while the interrupted code holds the
    lock, or a ``KeyboardInterrupt`` arrives just after the lock has been acquired. This
    class uses only atomic operations on a list and a deque.

    The first call of ``set_result``, ``set_exception`` or ``cancel`` decides the
    result. Later calls have no effect.
    """

    def __init__(self) -> None:
        self._results: list[tuple[T] | BaseException] = []
        self._callbacks: deque[Callable[[], object]] = deque()

    def done(self) -> bool:
        """Return whether the future has a value or an error, or is canceled."""
        return bool(self._results)

    def cancelled(self) -> bool:
        """Return whether the future is canceled."""
        return self.done() and isinstance(self._results[0], CancelledError)

    def exception(self) -> BaseException | None:
        """Return the error of a future that is done, or None if it has a value."""
        first = self._results[0]
        return first if isinstance(first, BaseException) else None

    def result(self) -> T:
        """Return the value of a future that is done, or raise its error."""
        first = self._results[0]
        if isinstance(first, BaseException):
            raise _detached(first)
        return first[0]

    def set_result(self, value: T) -> None:
        """Finish the future with a value."""
        self._results.append((value,))
        self._run_callbacks()

    def set_exception(self, error: BaseException) -> None:
        """Finish the future with an error."""
        self._results.append(error)
        self._run_callbacks()

    def cancel(self) -> None:
        """Cancel the future, unless it is done."""
        if not self.done():
            self.set_exception(CancelledError())

    def when_done(self, callback: Callable[[], object]) -> None:
        """
        Call a function once the future is done.

        The function may run on any thread that uses this future.
        """
        self._callbacks.append(callback)
        self._run_callbacks()

    def _run_callbacks(self) -> None:
        while self._results:
            try:
                callback = self._callbacks.popleft()
            except IndexError:
                return
            callback()


class LoopInbox:
    """Make calls on an event loop from another thread, with one wakeup per burst."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: deque[tuple[Callable[[Any], object], object]] = deque()
        self._is_due = False

    def put(self, function: Callable[[T], object], argument: T) -> bool:
        """Schedule a call, or return False if the loop is closed."""
        if self.loop.is_closed():
            return False
        self._calls.append((function, argument))
        if not self._is_due:
            self._is_due = True
            try:
                self.loop.call_soon_threadsafe(self._run)
            except RuntimeError:
                return False
        return True

    def _run(self) -> None:
        # Clear the flag first, or a call that arrives after the loop would be missed.
        self._is_due = False
        try:
            for _ in range(len(self._calls)):
                function, argument = self._calls.popleft()
                function(argument)
        except BaseException:
            self.loop.call_soon(self._run)
            raise


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the asyncio event loop that is running in this thread, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def start_task(awaitable: Awaitable[T]) -> asyncio.Task[T]:
    """
    Await something in a new task of the running loop.

    ``ensure_future`` would return a future as it is, although it may belong to another
    loop, or be shared by several calls.
    """

    async def wait() -> T:
        return await awaitable

    return asyncio.create_task(awaitable if iscoroutine(awaitable) else wait())


def wait_for_result(future: LockFreeFuture[T]) -> T:
    """Block until a future has a result. An interruption cancels the future."""
    # Unlike setting an ``Event``, releasing a lock never waits for this thread.
    wakeup = Lock()
    wakeup.acquire()
    try:
        future.when_done(wakeup.release)
        while not future.done():
            wakeup.acquire(timeout=INTERRUPT_CHECK_INTERVAL)
    finally:
        future.cancel()
    return future.result()


def to_asyncio(
    future: LockFreeFuture[T], loop: asyncio.AbstractEventLoop
) -> asyncio.Future[T]:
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
            wrapper.set_exception(_detached(error))
        else:
            wrapper.set_result(future.result())

    def notify_loop() -> None:
        with suppress(RuntimeError):  # The loop has been closed.
            loop.call_soon_threadsafe(copy_result)

    wrapper.add_done_callback(lambda _: future.cancel())
    future.when_done(notify_loop)
    return wrapper


def _detached(error: BaseException) -> BaseException:
    """
    Copy a future's error for its caller, if it is an expected one.

    The caller's frames refer to the future. Raising the future's own error would close
    a cycle, which keeps the call's payload until the next garbage collection.
    """
    if not isinstance(error, GossipChatError):
        return error
    duplicate = copy(error)
    duplicate.__cause__ = error.__cause__
    return duplicate
