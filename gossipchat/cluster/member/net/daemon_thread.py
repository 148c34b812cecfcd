"""Run a blocking call that may wait for the network, without delaying anything else."""

from collections.abc import Callable
from threading import Thread
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, execute
from twisted.internet.interfaces import IReactorFromThreads

T = TypeVar("T")


def call_in_daemon_thread(
    reactor: IReactorFromThreads, function: Callable[..., T], *args: Any
) -> Deferred[T]:
    """
    Call a function in a new daemon thread, and return a Deferred with its result.

    A call that waits for an unresponsive host cannot be interrupted. In the reactor's
    thread pool, it would starve other work and delay shutdown. Canceling the Deferred
    abandons the thread.

    Raises:
        RuntimeError: The system cannot start another thread.
    """
    result: Deferred[T] = Deferred()

    def run() -> None:
        outcome = execute(function, *args)
        reactor.callFromThread(outcome.chainDeferred, result)

    Thread(target=run, name=function.__name__, daemon=True).start()
    return result
