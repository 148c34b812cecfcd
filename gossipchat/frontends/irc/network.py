"""Assemble the state that all IRC clients share, and connect it to the node."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from time import perf_counter
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from gossipchat.api.pacing import Pacer
from gossipchat.api.streams import MessageTotals
from gossipchat.errors import RateLimitError, StoreError
from gossipchat.frontends.admission import LoginQueue
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.delivery import DeliveryPositions
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.event_pump import EventPump
from gossipchat.frontends.irc.presence import PartitionNotices, PresenceRelay
from gossipchat.frontends.irc.private_rooms import PrivateRoomRelay
from gossipchat.frontends.irc.read_markers import ReadMarkers
from gossipchat.frontends.irc.relay import MessageRelay
from gossipchat.frontends.irc.send_queue import OutputTotals
from gossipchat.node.api import (
    ChatMessage,
    ChatNode,
    Member,
    PrivateRoomChanged,
    Unsubscribe,
    User,
    read_json,
    user_id,
    write_json,
)

log = Logger()

T = TypeVar("T")


class Network:
    """
    The IRC network that clients see: one server with the users and rooms of all nodes.

    Args:
        node: The local node.
        settings: The settings of the IRC frontend.
        state_path: The file in which delivery positions and read markers are persisted,
            or None to keep them only in memory.
        reactor: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        timer: Measures the time that has been spent in a reactor turn.
    """

    def __init__(
        self,
        node: ChatNode,
        settings: IrcSettings,
        state_path: Path | None,
        reactor: Any,
        wall_ms: Callable[[], int],
        timer: Callable[[], float] = perf_counter,
    ) -> None:
        self.node = node
        self.settings = settings
        self.server_name = settings.server_name
        self.reactor = reactor
        self.wall_ms = wall_ms
        self.started_ms = wall_ms()
        self.pacer = Pacer(reactor, timer)
        self.anonymous_pacer = Pacer(reactor, timer)
        """The pacer for clients that have not registered."""
        self.logins = LoginQueue(reactor)
        self.output_totals = OutputTotals()
        self.message_totals = MessageTotals("irc_history")
        self._state_path = state_path
        self._thread_lock = DeferredLock()
        self._subscriptions: list[Unsubscribe] = []

        saved = read_json(state_path)
        self.delivery = DeliveryPositions(_saved_table(saved, "seen"))
        self.directory = UserDirectory(node, self.server_name, self.delivery)
        self.read_markers = ReadMarkers(self.directory, _saved_table(saved, "read"))
        self.private_rooms = PrivateRoomRelay(self.directory, reactor)
        self._presence = PresenceRelay(self.directory, reactor, wall_ms)
        self._partition_notices = PartitionNotices(self.directory, reactor)
        self.relay = MessageRelay(
            self.directory, self._presence, self.private_rooms, reactor
        )
        self._pump = EventPump(
            self.directory, self.relay, self.pacer, self._handle_user
        )

    def start(self) -> None:
        """Load the node's current state, and subscribe to its events."""
        node = self.node
        reading = node.messages(None, since=None, limit=1)
        reading.addCallback(self._record_last_stored_message)
        # The read fails only if the disk does, and the node reports that itself.
        reading.addErrback(lambda _: None)

        for member in node.members():
            self.directory.record_node_name(member)
        self._pump.start()
        node.memory_sources += [
            self.directory.budget.usage,
            self.delivery.positions.budget.usage,
            self.read_markers.times.budget.usage,
            self.output_totals.usage,
            self.message_totals.usage,
        ]
        self._subscriptions = [
            node.watch_members(self._handle_member),
            node.watch(PrivateRoomChanged, self._handle_private_room),
            node.read_marks.watch(self.read_markers.handle_read_mark),
        ]

    def stop(self) -> None:
        """Disconnect every client, and unsubscribe from the node's events."""
        for client in list(self.directory.clients):
            client.disconnect("Server shutting down")
        self._pump.stop()
        for unsubscribe in self._subscriptions:
            unsubscribe()
        self.logins.cancel()
        self.pacer.cancel()
        self.anonymous_pacer.cancel()

    def save(self) -> None:
        """Write the delivery positions and read markers to disk."""
        # Include the connected clients, in case the node is killed before they leave.
        for user in self.directory.local_users.values():
            for client in user.clients:
                self.delivery.record(client)
        if self._state_path is None:
            return
        state = {
            "seen": self.delivery.positions.rows,
            "read": self.read_markers.times.rows,
        }
        try:
            write_json(self._state_path, state)
        except StoreError as exc:
            log.warn("could not save IRC read positions: {error}", error=str(exc))

    # --- Scheduling -------------------------------------------------------------------

    def now(self) -> float:
        """Return the reactor's monotonic time in seconds."""
        return float(self.reactor.seconds())

    def sleep(self, seconds: float) -> Deferred[None]:
        """Return a Deferred that fires after a delay."""
        return deferLater(self.reactor, seconds)

    def next_turn(self) -> Deferred[None]:
        """Return a Deferred that fires in the next turn of the reactor."""
        return self.sleep(0)

    def run_in_thread(self, function: Callable[..., T], *args: str) -> Deferred[T]:
        """
        Run a slow function, such as a password check, in the reactor's thread pool.

        Only one such call runs at a time, so that they cannot use every CPU. A call
        that an anonymous client can cause must go through ``logins`` first.
        """
        pool = self.reactor.getThreadPool()
        return self._thread_lock.run(
            deferToThreadPool, self.reactor, pool, function, *args
        )

    async def retry_if_rate_limited(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run an operation on the node, and retry until the rate limit allows it."""
        while True:
            try:
                return await operation()
            except RateLimitError as exc:
                await self.sleep(exc.retry_after)

    # --- Events from the node ---------------------------------------------------------

    def _record_last_stored_message(self, messages: list[ChatMessage]) -> None:
        delivery = self.delivery
        delivery.arrival_at_start = max((message.n for message in messages), default=0)
        delivery.advance(delivery.arrival_at_start)

    def _handle_member(self, member: Member) -> None:
        self.directory.record_node_name(member)
        self._partition_notices.handle_member_changed(member)

    def _handle_user(self, user: User) -> None:
        self._apply_user(user)
        for evicted in self.directory.charge(user):
            self._apply_user(replace(evicted, here=False, reason="Too many users"))

    def _apply_user(self, user: User) -> None:
        old = self.directory.users.get(user_id(user))
        self.private_rooms.handle_user_changed(old, user)
        self._presence.handle_user_changed(old, user)

    def _handle_private_room(self, event: PrivateRoomChanged) -> None:
        self.private_rooms.handle_room_changed(event.room)


def _saved_table(saved: object, key: str) -> dict[str, dict[str, int]]:
    """Extract a two-level table of integers from JSON, skipping malformed parts."""
    table = saved.get(key) if isinstance(saved, dict) else None
    if not isinstance(table, dict):
        return {}
    return {
        name: {column: value for column, value in row.items() if type(value) is int}
        for name, row in table.items()
        if isinstance(row, dict)
    }
