"""
Twisted inside of asyncio: a reactor on the loop of a program.

A program of asyncio needs to know nothing of Twisted: it awaits what ``Cluster`` gives
it, and the reactor that the member needs runs on the program's own event loop.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from functools import partial
from threading import Thread
from typing import Any

from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.posixbase import PosixReactorBase
from twisted.python.threadpool import ThreadPool

from gossipchat.node.process import steady_clock, use_clock


class LoopReactor(AsyncioSelectorReactor):
    """A reactor on the asyncio loop that runs now, which it neither starts nor ends."""

    def __init__(self) -> None:
        super().__init__(asyncio.get_running_loop())
        use_clock(self, steady_clock())
        self.startRunning(installSignalHandlers=False)

    def getThreadPool(self) -> ThreadPool:  # noqa: N802
        """Its threads keep no program alive that ends without ``leave``."""
        pool = super().getThreadPool()
        pool.threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]
        return pool

    def callFromThread(  # type: ignore[override]  # noqa: N802
        self, call: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> None:
        """A loop that has ended is told nothing more."""
        if not self._asyncioEventloop.is_closed():
            super().callFromThread(call, *args, **kwargs)  # type: ignore[no-untyped-call]

    def crash(self) -> None:
        """End what is the reactor's own; asyncio's would end the loop, too."""
        PosixReactorBase.crash(self)

    def end(self) -> None:
        """Close all that it has open, its threads included."""
        self.fireSystemEvent("shutdown")
        self.removeReader(self.waker)  # type: ignore[no-untyped-call]
        self.waker.connectionLost(None)


def current_reactor() -> Any:
    """
    The reactor for a member that starts now: if a task of asyncio starts it a
    ``LoopReactor``, unless Twisted's own runs on the same loop.
    """
    if is_in_task():
        installed: Any = sys.modules.get("twisted.internet.reactor")
        loop = getattr(installed, "_asyncioEventloop", None)
        if loop is not asyncio.get_running_loop() or not installed.running:
            return LoopReactor()
    from twisted.internet import reactor

    return reactor


def is_in_task() -> bool:
    """Whether a task of asyncio is running this."""
    try:
        return asyncio.current_task() is not None
    except RuntimeError:
        return False
