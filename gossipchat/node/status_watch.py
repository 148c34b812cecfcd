"""Tells those who follow a node's status when it changes."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from gossipchat.node.api import NodeStatus, Stop
from gossipchat.types import Durations

LOOK_EVERY = 1.0
"""Seconds from one look to the next, while somebody watches."""

LOOK_SOON = 0.1
"""Seconds from something that happens to the next look: much happens at once."""


class StatusWatch:
    """
    Looks at the status only while somebody watches.

    Args:
        look: how the node is doing now.
    """

    def __init__(
        self, reactor: IReactorTime, look: Callable[[], Deferred[NodeStatus]]
    ) -> None:
        self._reactor = reactor
        self._look = look
        self._watching: dict[object, tuple[Callable[[NodeStatus], None], object]] = {}
        """Each with what it was told last."""
        self._next: IDelayedCall | None = None
        self._is_looking = False

    def add(self, watcher: Callable[[NodeStatus], None]) -> Stop:
        """Call *watcher* in a moment, and whenever what people see has changed."""
        ticket = object()
        self._watching[ticket] = watcher, None
        self._plan(0.0)
        return lambda: self._remove(ticket)

    def happened(self) -> None:
        """Something did, and the status may be another."""
        if self._watching:
            self._plan(LOOK_SOON)

    def _remove(self, ticket: object) -> None:
        self._watching.pop(ticket, None)
        if not self._watching and self._next is not None:
            self._next.cancel()
            self._next = None

    def _plan(self, wait: float) -> None:
        """Look in *wait* seconds at the latest."""
        if self._next is None:
            self._next = self._reactor.callLater(wait, self._begin)
        elif self._next.getTime() > self._reactor.seconds() + wait:
            self._next.reset(wait)

    def _begin(self) -> None:
        self._next = None
        if self._is_looking:
            self._plan(LOOK_SOON)
            return
        self._is_looking = True
        self._look().addCallbacks(self._tell, self._failed)

    def _failed(self, why: Failure) -> None:
        """The node is about to end; who asks is told so."""
        self._is_looking = False

    def _tell(self, status: NodeStatus) -> None:
        self._is_looking = False
        shown = _for_people(status)
        for ticket, (watcher, told) in list(self._watching.items()):
            if told != shown and ticket in self._watching:
                self._watching[ticket] = watcher, shown
                watcher(status)
        if self._watching:
            self._plan(LOOK_EVERY)


def _for_people(status: NodeStatus) -> NodeStatus:
    """*status* without what changes all the time."""
    return replace(
        status,
        uptime_s=0.0,
        counts={},
        entries=0,
        store_bytes=0,
        health_score=0,
        traffic={},
        probes=Durations(),
        commits=Durations(),
    )
