"""A member's own reactor, which is never installed and leaves signal handlers alone."""

import math
import sys
from typing import Any
from weakref import WeakSet

from gossipchat.cluster.member.driver import use_monotonic_clock
from gossipchat.library.threads.waker import SharedWaker

# Unlike epoll, these two keep no state in the kernel that a fork would share. Twisted
# does not support poll on macOS.
if sys.platform == "darwin" or sys.platform == "win32":
    from twisted.internet.selectreactor import SelectReactor as BaseReactor
else:
    from twisted.internet.pollreactor import PollReactor as BaseReactor


class PrivateReactor(BaseReactor):
    """
    A reactor that its owner runs one turn at a time.

    ``reactor.run`` is unsuitable, because it registers the calling thread as the
    process's one reactor thread, which would confuse a program that also uses Twisted.
    """

    def __init__(self) -> None:
        self._known_sockets: WeakSet[Any] = WeakSet()
        self._shared_waker: SharedWaker | None = None
        super().__init__()  # type: ignore[no-untyped-call, unused-ignore]
        self._shared_waker = SharedWaker(self.waker)
        use_monotonic_clock(self)

    def run_turn(self) -> None:
        """Run the calls that are due, then wait for I/O or the next timer."""
        self.runUntilCurrent()
        timeout = self.timeout()
        if timeout:
            # Twisted rounds the timeout for poll down to milliseconds, and would spin
            # for the remainder.
            timeout = (math.ceil(timeout * 1000) + 0.5) / 1000
        self.doIteration(timeout)  # type: ignore[no-untyped-call, unused-ignore]

    def close(self) -> None:
        """Release the reactor's descriptors and worker threads."""
        self.fireSystemEvent("shutdown")
        self._known_sockets.clear()
        self._shared_waker = None

    def descriptors(self) -> list[int]:
        """Return the descriptors of all open sockets, including the paused ones."""
        descriptors = [selectable.fileno() for selectable in self._known_sockets]
        return [descriptor for descriptor in descriptors if descriptor >= 0]

    def addReader(self, reader: Any) -> None:  # noqa: N802
        """Start reading from a socket, and remember it for ``descriptors``."""
        self._known_sockets.add(reader)
        super().addReader(reader)  # type: ignore[no-untyped-call, unused-ignore]

    def connectTCP(self, *args: Any, **kwargs: Any) -> Any:  # noqa: N802
        """Open a connection, and remember its socket before it has connected."""
        connector: Any = super().connectTCP(*args, **kwargs)
        if connector.transport is not None:
            self._known_sockets.add(connector.transport)
        return connector

    def wakeUp(self) -> None:  # noqa: N802
        """Wake the reactor, unless it is closed. A DNS lookup can outlive it."""
        waker = self._shared_waker
        if waker is not None:
            waker.wake_up()
