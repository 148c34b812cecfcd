"""Subscriptions to a node's status."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from gossipchat.base.status import NodeStatus
from gossipchat.cluster.member.async_utils import (
    CoalescedCall,
    Unsubscribe,
    Watchers,
    deferred,
)

STATUS_POLL_INTERVAL = 1.0
"""Seconds between status checks while the status is being watched."""

STATUS_REFRESH_DELAY = 0.1
"""Seconds from an event until a watched status is checked."""


class StatusWatch:
    """
    Notify watchers of changes to a node's status.

    Computing the status queries the database, so it is polled only while there are
    watchers.
    """

    def __init__(
        self, reactor: IReactorTime, get_status: Callable[[], Deferred[NodeStatus]]
    ) -> None:
        self._get_status = get_status
        self._next_poll = CoalescedCall(reactor, lambda: self._poll(self._watchers))
        self._watchers: Watchers[NodeStatus] = Watchers(on_empty=self._next_poll.cancel)
        self._first_poll = CoalescedCall(reactor, lambda: self._poll(self._newcomers))
        self._newcomers = Watchers[NodeStatus](on_empty=self._first_poll.cancel)
        """The watchers that have no status yet. Serving them spares all the others."""
        self._is_polling = False

    def add(
        self,
        watcher: Callable[[NodeStatus], None],
        as_seen: Callable[[NodeStatus], NodeStatus] = lambda status: status,
    ) -> Unsubscribe:
        """
        Call a watcher with the current status, and again whenever it changes.

        Changes that affect only counters are not reported.

        Args:
            watcher: Receives the status.
            as_seen: Adapts the status to the watcher before changes are looked for,
                because people can have warnings that the node's operator lacks.
        """
        last_reported = None

        def notify_if_changed(status: NodeStatus) -> None:
            nonlocal last_reported
            stop_waiting()
            status = as_seen(status)
            current = _significant_fields(status)
            if current != last_reported:
                last_reported = current
                watcher(status)

        def unsubscribe() -> None:
            stop_waiting()
            stop_watching()

        stop_watching = self._watchers.add(notify_if_changed)
        stop_waiting = self._newcomers.add(notify_if_changed)
        self._first_poll.schedule(0)
        return unsubscribe

    def refresh(self, within: float = STATUS_REFRESH_DELAY) -> None:
        """Schedule a status check within the given time, if there are any watchers."""
        if self._watchers:
            self._next_poll.schedule(within)

    @deferred
    async def _poll(self, watchers: Watchers[NodeStatus]) -> None:
        if self._is_polling:
            self.refresh()
            return
        self._is_polling = True
        try:
            watchers.notify(await self._get_status())
        finally:
            self._is_polling = False
        self.refresh(STATUS_POLL_INTERVAL)


def _significant_fields(status: NodeStatus) -> tuple[object, ...]:
    """Return a status without its counters and sizes, which change constantly."""
    return (
        status.members,
        status.unreachable,
        status.linked,
        status.warnings,
        status.behind,
        status.backfill,
        status.storage.ok,
        status.refused_name,
        status.is_leaving,
        status.relayed,
        status.relays,
    )
