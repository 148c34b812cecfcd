"""Run one program, written as coroutines, under each of the three kinds of cluster."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from inspect import isawaitable
from threading import Event, Thread
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from gossipchat import AsyncCluster, Cluster, TwistedCluster
from tests.integration.support import WAIT_TIMEOUT, wait_until

T = TypeVar("T")

Routine = Coroutine[Any, Any, T]


class Worker:
    """
    A ``TwistedCluster``, and the place where its program runs.

    A routine passes the result of each call of the cluster to ``resolve``, and waits
    only in the methods of its worker. It then works with the subclasses too.
    """

    cluster_type: Any = TwistedCluster

    def __init__(self, **options: Any) -> None:
        self.cluster = self.cluster_type(**options)
        self.is_closed = False

    def run(self, routine: Routine[T]) -> Deferred[T]:
        """Start a routine as a task or thread of the program."""
        return Deferred.fromCoroutine(routine)

    def call(self, method: Callable[..., Any], *args: Any) -> Deferred[Any]:
        """Make one call in a task or thread of the program."""

        async def routine() -> object:
            return await resolve(method(*args))

        return self.run(routine())

    def callback(self, function: Callable[[Any], Routine[T]]) -> Callable[[Any], Any]:
        """Turn a coroutine function into a callback or handler."""
        return function

    async def next(self, iterator: Any) -> Any:
        """In a routine, return an iterator's next item, or None at its end."""
        return await anext(iterator, None)

    async def wait(self, event: Event) -> None:
        """In a routine, wait until an event is set or the test is over."""
        await wait_until(lambda: event.is_set() or self.is_closed)

    async def close(self) -> None:
        """Stop the member and the program."""
        self.is_closed = True
        await self.call(self.cluster.abort)


class BlockingWorker(Worker):
    """A ``Cluster``, whose routines block where the others suspend."""

    cluster_type = Cluster

    def run(self, routine: Routine[T]) -> Deferred[T]:
        future: Future[T] = Future()

        def work() -> None:
            try:
                future.set_result(_run_to_end(routine))
            except Exception as error:
                future.set_exception(error)

        Thread(target=work, daemon=True).start()
        return Deferred.fromCoroutine(_result_of(future))

    def callback(self, function: Callable[[Any], Routine[T]]) -> Callable[[Any], Any]:
        return lambda argument: _run_to_end(function(argument))

    async def next(self, iterator: Any) -> Any:
        return next(iterator, None)

    async def wait(self, event: Event) -> None:
        while not (event.wait(0.01) or self.is_closed):
            pass


class AsyncWorker(Worker):
    """An ``AsyncCluster``, whose event loop has its own thread."""

    cluster_type = AsyncCluster

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._thread = Thread(target=self._serve, daemon=True)
        self._thread.start()

    def run(self, routine: Routine[T]) -> Deferred[T]:
        future = asyncio.run_coroutine_threadsafe(routine, self._loop)
        return Deferred.fromCoroutine(_result_of(future))

    async def wait(self, event: Event) -> None:
        while not (event.is_set() or self.is_closed):  # noqa: ASYNC110
            await asyncio.sleep(0.005)

    async def close(self) -> None:
        await super().close()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(WAIT_TIMEOUT)

    def _serve(self) -> None:
        with self._runner:
            self._loop.run_forever()


async def resolve(result: Any) -> Any:
    """Return the value of a call of any kind of cluster."""
    return await result if isawaitable(result) else result


async def _result_of(future: Future[T]) -> T:
    await wait_until(future.done)
    return future.result()


def _run_to_end(routine: Routine[T]) -> T:
    try:
        routine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a routine of a Cluster must not suspend")
