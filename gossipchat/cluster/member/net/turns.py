"""Do urgent work at once, but never for long without letting the reactor poll."""

from collections.abc import Callable

from gossipchat.cluster.member.net.connections import NetContext

MAX_BUSY_SECONDS = 0.005
"""Seconds of work after which the rest waits for the reactor's next turn."""


class Turns:
    """
    Call a function for as long as it has work, with pauses for probes and timers.

    Waiting for a timer of zero delay each time would cost more than a small request.

    Args:
        net: The transport.
        work: Does one piece of the work, if there is any, and returns whether more is
            waiting.
    """

    def __init__(self, net: NetContext, work: Callable[[], bool]) -> None:
        self._net = net
        self._seconds = net.reactor.seconds
        self._work = work
        self._busy_seconds = 0.0
        self._is_under_way = False

    def start(self) -> None:
        """Begin the work, unless it is being done or is waiting for its turn."""
        if self._is_under_way:
            return
        self._is_under_way = has_more = True
        try:
            while has_more and self._busy_seconds < MAX_BUSY_SECONDS:
                started_at = self._seconds()
                has_more = self._work()
                self._busy_seconds += self._seconds() - started_at
        finally:
            self._is_under_way = has_more
            if has_more:
                self._net.call_later(0, self._resume)

    def _resume(self) -> None:
        self._busy_seconds = 0.0
        self._is_under_way = False
        self.start()
