"""
Give a member monotonic time on a program's reactor, which goes by the wall clock.

If that clock were set back by an hour, the member would stop probing for an hour. If it
were set forward, every timeout would expire at once. The reactor's own clock cannot be
replaced, because the program relies on it for the time of day.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from threading import Event, Thread
from typing import Any

from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IDelayedCall
from zope.interface import implementer

from gossipchat.base.system.platforms import suspend_aware_clock
from gossipchat.cluster.member.net.reactor import INodeReactor

CHECK_INTERVAL = 0.1
"""Seconds between checks of the reactor's clock, and so the most that a step delays a
timer. This is less than the delay that the driver counts as a stall."""

MIN_STEP = 0.05
"""Seconds by which the clock must go back to be told from the jitter of reading it."""


class MonotonicReactor:
    """
    Wrap a reactor, replacing ``seconds`` and ``callLater``.

    Each timer is one of the reactor's own. If the clock is set forward, it fires early,
    and is scheduled again for the time that remains. If the clock is set back, the
    reactor sleeps too long, and no timer could notice that. A thread therefore watches
    the clock, until ``close`` is called.

    Args:
        reactor: The program's reactor.
        clock: The monotonic clock. The default keeps running during suspend.
    """

    def __init__(
        self, reactor: INodeReactor, clock: Callable[[], float] | None = None
    ) -> None:
        self.seconds = clock or suspend_aware_clock()
        self._reactor = reactor
        self._timers: dict[_Timer, IDelayedCall] = {}
        self._highest_offset = -inf
        """How far the reactor's clock was ahead of ours, at most, for any timer."""
        self._closed = Event()
        self._watcher = Thread(
            target=self._watch_clock, name="gossipchat-clock", daemon=True
        )

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def callLater(
        self, delay: float, function: Callable[..., object], *args: Any, **kwargs: Any
    ) -> IDelayedCall:
        """Call a function after a delay in monotonic seconds."""
        timer = _Timer(self, partial(function, *args, **kwargs))
        self._schedule(timer, self.seconds() + delay)
        return timer

    def watch(self) -> None:
        """Start watching the clock once the reactor runs, so after twistd's fork."""
        self._reactor.callWhenRunning(self._start_watcher)

    def close(self) -> None:
        """End the thread."""
        self._closed.set()
        if self._watcher.is_alive():
            self._watcher.join()

    def _start_watcher(self) -> None:
        if not self._closed.is_set():
            self._watcher.start()

    def _watch_clock(self) -> None:
        while not self._closed.wait(CHECK_INTERVAL):
            if self._is_set_back():
                self._reactor.callFromThread(self._reschedule_all)

    def _is_set_back(self) -> bool:
        offset = self._reactor.seconds() - self.seconds()
        return offset < self._highest_offset - MIN_STEP

    def _reschedule_all(self) -> None:
        # A busy reactor gets several requests for one step.
        if self._is_set_back():
            self._highest_offset = -inf
            for timer in sorted(self._timers, key=_Timer.getTime):
                self._unschedule(timer)
                self._schedule(timer, timer.due)

    def _schedule(self, timer: _Timer, due: float) -> None:
        now = self.seconds()
        delay = max(0.0, due - now)
        call = self._reactor.callLater(delay, self._fire, timer)
        timer.due = due
        self._timers[timer] = call
        self._highest_offset = max(self._highest_offset, call.getTime() - delay - now)

    def _unschedule(self, timer: _Timer) -> None:
        if timer not in self._timers:
            raise AlreadyCalled if timer.is_called else AlreadyCancelled
        self._timers.pop(timer).cancel()

    def _fire(self, timer: _Timer) -> None:
        del self._timers[timer]
        if timer.due > self.seconds():
            self._schedule(timer, timer.due)
        else:
            timer.is_called = True
            timer.function()


@implementer(IDelayedCall)
class _Timer:
    def __init__(self, owner: MonotonicReactor, function: Callable[[], object]) -> None:
        self.function = function
        self.due = inf
        self.is_called = False
        self._owner = owner

    def __repr__(self) -> str:
        return f"<timer for {self.function!r}>"

    def getTime(self) -> float:  # noqa: N802
        return self.due

    def active(self) -> bool:
        return self in self._owner._timers

    def cancel(self) -> None:
        self._owner._unschedule(self)

    def reset(self, secondsFromNow: float) -> None:  # noqa: N803
        self.cancel()
        self._owner._schedule(self, self._owner.seconds() + secondsFromNow)

    def delay(self, secondsLater: float) -> None:  # noqa: N803
        self.cancel()
        self._owner._schedule(self, self.due + secondsLater)
