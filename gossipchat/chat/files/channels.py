"""
Send file-transfer messages to any member, over connections opened on demand.

To reach a member, a node tries these *hops* in order:

1. **The member itself**, if it has an address that this node can dial.
2. **This node**, if it accepts connections. A ``TransferCall`` datagram, which routing
   delivers even to a member behind NAT, asks the member to dial us.
3. **A relay**, if both are behind NAT. We dial the relay, and the datagram asks the
   member to do the same. The relay forwards messages between the two connections.

Across a partial partition, the member's helper is the relay, and is tried first.

Each connection is paced separately (see ``transfer_window``), so a relay protects its
own uplink whatever its clients do.
"""

from collections import deque
from collections.abc import Hashable
from math import inf
from typing import NamedTuple

from msgspec import Struct

from gossipchat.base.errors import DecodeError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import AuthorKey, BoundedDict
from gossipchat.chat.files import events
from gossipchat.chat.files.events import Effect, SendTransferFrame
from gossipchat.chat.files.members import MemberView
from gossipchat.chat.files.messages import (
    FileBlock,
    PathReady,
    PeerMessage,
    RelayedMessage,
    RelayFailure,
    TransferMessage,
    decode_message,
    encode_message,
)
from gossipchat.chat.files.transfer_window import PacedConnection, SegmentSender
from gossipchat.gossip.effects import Count
from gossipchat.gossip.wire.datagrams import SendDatagram, TransferCall
from gossipchat.gossip.wire.frames import SegmentAck, TransferSegment

MAX_CONNECTIONS = 64
"""Maximum number of transfer connections. At the limit, the connection that has been
idle longest is closed."""

MAX_BACKLOG_BYTES = 8 << 20
"""Maximum size of all queued messages. At the limit, the largest queue (see
``PacedConnection``) is discarded."""

MAX_WAITING_MESSAGES = 256
"""Maximum number of messages that are queued for one member while this node is still
trying to connect to it."""

IDLE_TIMEOUT = 30.0
"""Seconds after which an unused connection is closed."""

ROUTE_TIMEOUT = IDLE_TIMEOUT / 2
"""Seconds after a member's last relayed message during which the member is assumed to
be reachable through the same relay."""

ACK_TIMEOUT = 15.0
"""Seconds after which an unacknowledged segment closes its connection."""

HOP_TIMEOUT = 4.0
"""Seconds after which an attempt to reach a member is abandoned for the next route:
direct, by callback or through a relay."""

CALL_INTERVAL = 1.0
"""Seconds between ``TransferCall`` datagrams, which can be lost."""


class Delivery(NamedTuple):
    """A file-transfer message from a member, or a notice that its connection failed."""

    peer: AuthorKey
    message: PeerMessage | None
    """The message, or None if messages to or from the member may have been lost."""


class _Lane(NamedTuple):
    origin: AuthorKey
    target: AuthorKey
    is_bulk: bool


class _RelayRoute(NamedTuple):
    relay: AuthorKey
    heard_at: float


class _PathSearch(Struct):
    hops: list[AuthorKey]
    """The nodes through which the member may be reachable. The first is being tried
    now."""
    messages: list[TransferMessage]
    deadline: float = inf
    called_at: float = -inf


class TransferChannels:
    """
    A node's file-transfer connections, and the routes to members that use them.

    A *path* to a member is either a direct connection to the member, or a connection to
    a relay that forwards messages to it. Paths are set up on demand.

    Args:
        members: The member list.
        effects: The list to which effects are appended.
        secret: Random bytes that keep peers from acknowledging unreceived data.

    Attributes:
        inbox: The received messages and failure notices. The caller empties it.
        sender: Sends the queued messages. The caller runs it after each event.
    """

    def __init__(
        self, members: MemberView, effects: list[Effect], secret: bytes
    ) -> None:
        self.inbox: deque[Delivery] = deque()
        self._members = members
        self._effects = effects
        self._connections: dict[int, PacedConnection] = {}
        self._direct: dict[AuthorKey, PacedConnection] = {}
        self._routes = BoundedDict[AuthorKey, _RelayRoute]()
        self._searches: dict[AuthorKey, _PathSearch] = {}
        self._overflows = 0
        self.sender = SegmentSender(self._connections.values(), secret)

    @property
    def is_active(self) -> bool:
        """
        Whether ``tick`` needs to be called: a connection is open or is being set up.
        """
        return bool(self._connections or self._searches)

    def memory_usage(self) -> MemoryUsage:
        """Return the size of the queued messages."""
        return MemoryUsage(
            name="transfer_queues",
            used=self._backlog(),
            limit=MAX_BACKLOG_BYTES,
            overflows=self._overflows,
            largest=None,
        )

    def has_path(self, peer: AuthorKey) -> bool:
        """Return whether a member is already connected, directly or through a relay."""
        return self._connection_toward(peer) is not None

    def is_direct(self, peer: AuthorKey) -> bool:
        """Return whether a member is connected directly, and not through a relay."""
        return peer in self._direct

    def room_for(self, peer: AuthorKey) -> int:
        """
        Return how many more bytes of file data should be queued for a member.

        This is the connection's send window minus the file data that is already queued.
        It can be negative, and is 0 if the member is not connected.
        """
        connection = self._connection_toward(peer)
        if connection is None:
            return 0
        lane = _Lane(origin=self._members.local, target=peer, is_bulk=True)
        return int(connection.window.size) - connection.lane_bytes.get(lane, 0)

    def send(self, peer: AuthorKey, message: TransferMessage, now: float) -> None:
        """Queue a message for a member, and connect to the member if necessary."""
        local = self._members.local
        connection = self._connection_toward(peer)
        if connection is None:
            self._wait_for_path(peer, message, now)
            return
        lane = _Lane(origin=local, target=peer, is_bulk=type(message) is FileBlock)
        if connection.peer != peer:
            if not isinstance(message, PeerMessage):
                return
            message = RelayedMessage(origin=local, target=peer, message=message)
        self._enqueue(connection, lane, message, now)

    def handle(self, event: events.ConnectionEvent, now: float) -> None:
        """Process an event from the transport."""
        match event:
            case events.TransferFrameReceived(number) if number in self._connections:
                self._handle_frame(self._connections[number], event.frame, now)
            case events.TransferOpened():
                self._handle_opened(event, now)
            case events.TransferEnded(number) if number in self._connections:
                self._forget(self._connections[number])
            case events.TransferDialFailed(peer):
                search = self._searches.get(peer)
                if search is not None and search.hops[0] == peer:
                    self._abandon_hop(peer, now)

    def handle_call(self, caller: AuthorKey, hop: AuthorKey, now: float) -> None:
        """
        Handle a ``TransferCall``, a datagram in which a member asks us to connect.

        This node dials ``hop``, which is either the caller itself or a relay that the
        caller has chosen. The datagram is not authenticated, so it must not disturb an
        existing connection.
        """
        if len(self._searches) >= MAX_CONNECTIONS // 2:
            return
        if hop == caller:
            if self._members.address_of(caller, now) is not None:
                self.send(caller, PathReady(), now)
        elif hop in self._members.relays_to(caller):
            local = self._members.local
            ready = RelayedMessage(origin=local, target=caller, message=PathReady())
            self.send(hop, ready, now)

    def tick(self, now: float) -> None:
        """
        Close idle and stalled connections, and retry or time out connection attempts.
        """
        for connection in list(self._connections.values()):
            if now - connection.waiting_since > ACK_TIMEOUT:
                self._close(connection, "silent")
            elif connection.has_output or connection.in_flight:
                connection.used_at = now
            elif now - connection.used_at > IDLE_TIMEOUT:
                self._close(connection, "idle")
        for peer, route in list(self._routes.items()):
            if now - route.heard_at > ROUTE_TIMEOUT:
                self._lose_route(peer)
        for peer, search in list(self._searches.items()):
            if now >= search.deadline:
                self._abandon_hop(peer, now)
            else:
                self._call(peer, search, now)

    def drop_outsiders(self) -> None:
        """Stop exchanging messages with the devices that were removed from the team."""
        for connection in list(self._connections.values()):
            if not self._members.is_member(connection.peer):
                self._close(connection, "removed")
        for peer in list(self._routes):
            if not self._members.is_member(peer):
                self._lose_route(peer)

    # --- Connections ------------------------------------------------------------------

    def _handle_opened(self, opened: events.TransferOpened, now: float) -> None:
        peer = opened.peer
        if not self._members.is_member(peer):
            self._effects.append(events.EndTransfer(opened.connection, "not a member"))
            self._effects.append(Count("transfers.refused"))
            return
        # If both sides dial at once, both connections stay, and one may go unused.
        for other in list(self._connections.values()):
            if other.peer == peer and other.dialed == opened.dialed:
                self._close(other, "replaced")
        if len(self._connections) >= MAX_CONNECTIONS:
            idlest = min(self._connections.values(), key=lambda item: item.used_at)
            self._close(idlest, "overloaded")

        connection = PacedConnection(opened.connection, peer, opened.dialed, now)
        self._connections[connection.number] = connection
        self._direct[peer] = connection
        self._effects.append(events.TrustTransfer(connection.number))
        self._path_found(peer, now)
        for target, search in self._searches.items():
            self._call(target, search, now)

    def _close(self, connection: PacedConnection, reason: str) -> None:
        self._effects.append(events.EndTransfer(connection.number, reason))
        self._forget(connection)

    def _forget(self, connection: PacedConnection) -> None:
        peer = connection.peer
        del self._connections[connection.number]
        if self._direct.get(peer) is not connection:
            return
        del self._direct[peer]
        self.inbox.append(Delivery(peer, None))
        for target, route in list(self._routes.items()):
            if route.relay == peer:
                self._lose_route(target)

    def _lose_route(self, peer: AuthorKey) -> None:
        route = self._routes.pop(peer)
        if route.relay in self._direct:
            lane = _Lane(origin=self._members.local, target=peer, is_bulk=True)
            self._direct[route.relay].drop_lane(lane)
        if peer not in self._direct:
            self.inbox.append(Delivery(peer, None))

    def _connection_toward(self, peer: AuthorKey) -> PacedConnection | None:
        route = self._routes.get(peer)
        if peer in self._direct or route is None:
            return self._direct.get(peer)
        return self._direct.get(route.relay)

    # --- Queues -----------------------------------------------------------------------

    def _enqueue(
        self,
        connection: PacedConnection,
        lane: _Lane,
        message: TransferMessage,
        now: float,
    ) -> None:
        connection.used_at = now
        connection.enqueue(lane, encode_message(message))
        if self._backlog() > MAX_BACKLOG_BYTES:
            self._drop_longest_lane()

    def _backlog(self) -> int:
        return sum(connection.backlog for connection in self._connections.values())

    def _drop_longest_lane(self) -> None:
        """
        Discard the largest queue of outgoing messages, to free memory.

        The recipient is not notified, and its requests will time out.
        """
        lanes: list[tuple[int, PacedConnection, Hashable]] = [
            (size, connection, lane)
            for connection in self._connections.values()
            for lane, size in connection.lane_bytes.items()
        ]
        _, connection, lane = max(lanes, key=lambda item: item[0])
        connection.drop_lane(lane)
        self._overflows += 1

    # --- Finding a path ---------------------------------------------------------------

    def _wait_for_path(
        self, peer: AuthorKey, message: TransferMessage, now: float
    ) -> None:
        search = self._searches.get(peer)
        if search is None:
            self._searches[peer] = _PathSearch(self._hops_to(peer, now), [message])
            self._try_hop(peer, now)
        elif len(search.messages) < MAX_WAITING_MESSAGES:
            search.messages.append(message)

    def _hops_to(self, peer: AuthorKey, now: float) -> list[AuthorKey]:
        members = self._members
        if not members.is_member(peer):
            return []
        hops = [peer] if members.address_of(peer, now) is not None else []
        if members.is_relayed:
            return hops + members.relays_to(peer)
        # Here a relay is the helper of a detour, so the other hops would time out.
        return [*members.relays_to(peer), *hops, members.local]

    def _try_hop(self, peer: AuthorKey, now: float) -> None:
        search = self._searches[peer]
        if not search.hops:
            del self._searches[peer]
            self.inbox.append(Delivery(peer, None))
            return
        search.deadline = now + HOP_TIMEOUT
        search.called_at = -inf
        hop = search.hops[0]
        address = self._members.address_of(peer, now)
        if hop == peer and address is not None:
            self._effects.append(events.DialTransfer(peer, address))
        elif hop not in (peer, self._members.local):
            self.send(hop, PathReady(), now)
        self._call(peer, search, now)

    def _abandon_hop(self, peer: AuthorKey, now: float) -> None:
        del self._searches[peer].hops[0]
        self._try_hop(peer, now)

    def _call(self, peer: AuthorKey, search: _PathSearch, now: float) -> None:
        """
        Ask a member to open a file-transfer connection to this node or to a relay.

        If the connection goes through a relay, the request is not sent until this node
        has connected to the relay too.
        """
        hop = search.hops[0]
        is_ready = hop == self._members.local or hop in self._direct
        if is_ready and now >= search.called_at + CALL_INTERVAL:
            search.called_at = now
            self._effects.append(SendDatagram(peer, TransferCall(hop=hop)))

    def _path_found(self, peer: AuthorKey, now: float) -> None:
        search = self._searches.pop(peer, None)
        for message in search.messages if search else ():
            self.send(peer, message, now)

    # --- Receiving and forwarding -----------------------------------------------------

    def _handle_frame(
        self, connection: PacedConnection, frame: object, now: float
    ) -> None:
        try:
            if isinstance(frame, SegmentAck):
                connection.acknowledge(frame.token, now)
            elif isinstance(frame, TransferSegment):
                self._handle_segment(connection, frame, now)
        except DecodeError:
            self._effects.append(Count("dropped.transfer_malformed"))
            self._close(connection, "error")

    def _handle_segment(
        self, connection: PacedConnection, segment: TransferSegment, now: float
    ) -> None:
        hop = connection.peer
        connection.used_at = now
        ack = SegmentAck(token=segment.token)
        self._effects.append(SendTransferFrame(connection.number, ack))
        if hop not in self._direct:
            # Both sides dialed at once, and the connection that we were using has
            # closed. Switch to this one.
            self._direct[hop] = connection
            self._path_found(hop, now)

        for data in connection.reassemble(segment):
            try:
                decoded = decode_message(data)
            except DecodeError:
                # This may be a later version's message. Closing the connection would
                # also interrupt the transfers that this version understands.
                self._effects.append(Count("dropped.transfer_unreadable"))
                continue
            match decoded:
                case RelayedMessage() as relayed:
                    self._handle_relayed(hop, relayed, now)
                case RelayFailure(target):
                    if target in self._routes and self._routes[target].relay == hop:
                        self._lose_route(target)
                case message:
                    self.inbox.append(Delivery(hop, message))

    def _handle_relayed(
        self, hop: AuthorKey, relayed: RelayedMessage, now: float
    ) -> None:
        origin = relayed.origin
        is_for_us = relayed.target == self._members.local
        if is_for_us and hop in self._members.relays_to(origin):
            self._routes.put(origin, _RelayRoute(relay=hop, heard_at=now))
            self._path_found(origin, now)
            self.inbox.append(Delivery(origin, relayed.message))
        elif is_for_us or origin != hop:
            self._effects.append(Count("dropped.transfer_forged_origin"))
        elif relayed.target in self._direct:
            lane = _Lane(origin=origin, target=relayed.target, is_bulk=True)
            self._enqueue(self._direct[relayed.target], lane, relayed, now)
            self._effects.append(Count("transfers.forwarded"))
        else:
            self.send(hop, RelayFailure(target=relayed.target), now)
