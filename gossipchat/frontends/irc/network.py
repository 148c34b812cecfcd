"""Assemble the state that all IRC clients share, and connect it to the node."""

from collections.abc import Callable
from pathlib import Path
from time import perf_counter
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.api.message_streams import MessageTotals
from gossipchat.api.pacing import Pacer
from gossipchat.chat.core.events import PrivateRoomChanged
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.errors import StoreError
from gossipchat.frontends.admission import LoginQueue
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.delivery import DeliveryPositions
from gossipchat.frontends.irc.directory import UserDirectory
from gossipchat.frontends.irc.event_pump import EventPump
from gossipchat.frontends.irc.moved_nicks import announce_if_moved
from gossipchat.frontends.irc.presence import PartitionNotices, PresenceRelay
from gossipchat.frontends.irc.private_rooms import PrivateRoomRelay
from gossipchat.frontends.irc.relay import MessageRelay
from gossipchat.frontends.irc.send_queue import OutputTotals
from gossipchat.frontends.irc.users import User
from gossipchat.identity.person import PersonChanged
from gossipchat.node.async_utils import Unsubscribe
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.datadir.data_dir import read_json, write_json

log = Logger()


class Network:
    """
    The IRC network that clients see: one server with the users and rooms of all nodes.

    Args:
        node: The local node.
        settings: The settings of the IRC frontend.
        state_path: The file in which delivery positions are persisted, or None to keep
            them only in memory.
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
        self._subscriptions: list[Unsubscribe] = []

        saved = read_json(state_path)
        self.delivery = DeliveryPositions(_saved_table(saved, "positions"))
        self.directory = UserDirectory(node, self.server_name, self.delivery)
        self.private_rooms = PrivateRoomRelay(self.directory, reactor)
        self._presence = PresenceRelay(self.directory, reactor, wall_ms)
        self._partition_notices = PartitionNotices(self.directory, reactor)
        self.relay = MessageRelay(
            self.directory, self._presence, self.private_rooms, reactor
        )
        self._pump = EventPump(
            self.directory, self.relay, self.pacer, self._handle_user, reactor
        )

    def start(self) -> None:
        """Load the node's current state, and subscribe to its events."""
        node = self.node
        reading = node.news(after=None, limit=1)
        reading.addCallback(self._record_last_stored_message)
        # The read fails only if the disk does, and the node reports that itself.
        reading.addErrback(lambda _: None)

        self._pump.start()
        node.member.memory_sources += [
            self.directory.memory.usage,
            self.delivery.positions.usage,
            self.output_totals.usage,
            self.message_totals.usage,
        ]
        self._subscriptions = [
            node.member.watch_members(self._partition_notices.handle_member_changed),
            node.watch(PrivateRoomChanged, self._handle_private_room),
            node.people.watch(PersonChanged, self._handle_person),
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
        """Write the delivery positions to disk."""
        # Include the connected clients, in case the node is killed before they leave.
        for user in self.directory.local_users.values():
            if user.profile.is_guest:
                continue
            for client in user.clients:
                self.delivery.record(client)
        if self._state_path is None:
            return
        state = {"positions": self.delivery.positions.rows()}
        try:
            write_json(self._state_path, state)
        except StoreError as exc:
            log.warn("could not save IRC replay positions: {error}", error=str(exc))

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

    # --- Events from the node ---------------------------------------------------------

    def _record_last_stored_message(self, messages: list[ChatMessage]) -> None:
        delivery = self.delivery
        delivery.news_at_start = max([0, *(each.news_number for each in messages)])
        delivery.advance(delivery.news_at_start)

    def _handle_person(self, change: PersonChanged) -> None:
        local = self.directory.local_users.get(change.person.id)
        if local is not None and change.person.is_removed:
            for client in list(local.clients):
                client.sign_out()
        announce_if_moved(change.person, self.directory.clients)

    def _handle_user(self, user: User) -> None:
        if not self.directory.charge(user):
            user = replace(user, is_online=False, reason="Too many users")
        old = self.directory.users.get(user.id)
        self.private_rooms.handle_user_changed(old, user)
        self._presence.handle_user_changed(old, user)

    def _handle_private_room(self, event: PrivateRoomChanged) -> None:
        self.private_rooms.handle_room_changed(PrivateRoom(event.room))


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
