"""A member that runs in this process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred, succeed

from gossipchat.cluster.kv.events import Write
from gossipchat.cluster.member.async_utils import Watchers
from gossipchat.cluster.member.changes import UserEvent
from gossipchat.cluster.member.key_value import OnWritten
from gossipchat.cluster.member.kv_watch import StoreReader
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.requests.events import Call, CancelCall
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.broadcasts.message import BroadcastMessage
from gossipchat.library.keys.local_keys import LocalKeys
from gossipchat.library.keys.member_view import FollowingView
from gossipchat.library.lifecycle import Lifecycle
from gossipchat.library.local_tasks import LocalTasks
from gossipchat.library.operations import Operations, load_store, require_log
from gossipchat.library.options import MemberOptions
from gossipchat.library.requests import send_call
from gossipchat.library.subscriptions import PagedSource

if TYPE_CHECKING:
    from gossipchat.library.broadcasts.log import BroadcastLog


class LocalMember:
    """
    The ``MemberAccess`` that has the member itself. That class documents the methods.

    Args:
        options: The program's arguments.
        call_soon: Calls a function on the reactor, without waiting for it.
    """

    def __init__(
        self, options: MemberOptions, call_soon: Callable[[Callable[[], None]], object]
    ) -> None:
        settings, keys = options.parse()
        self._call_soon = call_soon
        self.seeds = options.seeds
        self.log: BroadcastLog | None = None
        if options.broadcasts:
            from gossipchat.library.broadcasts import log

            self.log = log.BroadcastLog(settings)
        self.lifecycle = Lifecycle(settings, keys, self.log)
        self.view = FollowingView(self.lifecycle)
        self.tasks = LocalTasks(self.lifecycle)
        self.keys = LocalKeys(self.lifecycle, call_soon)
        self.events: Watchers[UserEvent] = Watchers()
        self.operations = Operations(self.lifecycle, self.seeds, self.log)
        self.lifecycle.opened.add(self._observe)

    def catch_up(self) -> Deferred[None]:
        """Do nothing, because the reads never lag behind the reactor."""
        return succeed(None)

    def load_store(
        self, seconds: float | None, require: Sequence[str], *, stale: bool
    ) -> Deferred[StoreReader]:
        """Wait until the key-value store is loaded."""
        return load_store(self.lifecycle, seconds, require, stale=stale)

    def queue_write(self, write: Write, on_written: OnWritten) -> None:
        """Have a write to the store made, and a function called with its result."""
        store = self.lifecycle.running().kv
        if store.queue_write(write, on_written):
            self._call_soon(store.take_writes)

    def send_call(self, call: Call) -> Deferred[bytes]:
        """Send a request once the member has joined, and return the reply."""
        return send_call(self.lifecycle, call)

    def submit_call(self, item: Call | CancelCall, *, may_block: bool = False) -> None:
        """Send or cancel a request of a joined member."""
        self._requests.submit_from_thread(item, may_block=may_block)

    def queue_broadcasts(self, call: BroadcastCall, *, may_block: bool = False) -> None:
        """Have a call's broadcasts written, and its future finished."""
        queue = require_log(self.log).queue
        self.lifecycle.running()
        if queue.add(call):
            self._call_soon(queue.advance)

    def cursor(
        self, since: int | None, *, allow_gap: bool
    ) -> PagedSource[BroadcastMessage]:
        """Return a source of broadcasts."""
        return require_log(self.log).cursor(since, allow_gap=allow_gap)

    def report_ended_subscription(self, error: Exception) -> None:
        """Make the member unhealthy until a new subscription replaces a failed one."""
        require_log(self.log).report_ended_subscription(error)

    def _observe(self, member: RunningMember) -> None:
        self._requests = member.requests
        member.observers.add(self._handle_event)

    def _handle_event(self, event: object) -> None:
        if isinstance(event, UserEvent) and self.lifecycle.member is not None:
            self.events.notify(event)
