"""
The state machine that carries messages to any member, on connections opened on demand.

A *path* is a connection to the member itself, or to a relay that forwards its messages.
``search`` sets one up. Each connection is paced separately (see ``window``), so a relay
protects its own uplink whatever its clients do.

The state machines for files and requests queue their messages by calling methods,
because they must know at once how much room is left. They then emit ``Flush``, and get
their input as ``FileInput`` and ``RequestInput``.
"""

from collections.abc import Hashable
from math import inf
from typing import NamedTuple

from msgspec import Raw

from gossipchat.base.errors import DecodeError
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import Count, DevicesChanged, StartTimer, TimerFired
from gossipchat.cluster.membership.events import MemberSilent, Status
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.transfers import events
from gossipchat.cluster.transfers.blocked import BlockedMembers
from gossipchat.cluster.transfers.events import Delivery, Effect, SendTransferFrame
from gossipchat.cluster.transfers.messages import (
    IN_PROGRESS_TYPES,
    PATH_TYPES,
    REQUESTS_TYPE,
    PathProbe,
    PathProbeAck,
    PathReady,
    RelayedMessage,
    RelayFailure,
    decode_path_message,
    encode_message,
    type_of,
)
from gossipchat.cluster.transfers.path import TransferPath
from gossipchat.cluster.transfers.search import (
    CALL_INTERVAL,
    HOP_TIMEOUT,
    PathSearches,
    Routes,
    WaitingMessage,
)
from gossipchat.cluster.transfers.window import (
    MESSAGE_OVERHEAD,
    MIN_SEGMENT_BYTES,
    PacedConnection,
    PauseEnded,
    SegmentSender,
)
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    SendDatagram,
    TransferCall,
)
from gossipchat.cluster.wire.frames import SegmentAck, TransferSegment

MAX_CONNECTIONS = 256
"""Maximum number of transfer connections. At the limit, the connection that has been
idle longest is closed."""

MAX_CALLED_SEARCHES = 128
"""Number of searches for a path above which ``TransferCall`` datagrams are ignored."""

MAX_RELAYED_PATHS = 1024

MAX_BACKLOG_BYTES = 8 << 20
"""Maximum size of all queued messages. At the limit, the largest queue (see
``PacedConnection``) is discarded."""

MAX_REQUEST_BACKLOG = 256 << 10
"""Bytes of requests and replies that are queued for one path. The rest waits in the
state machine for requests, where it can still be sent elsewhere."""

RELAY_WINDOW = 512 << 10
"""Bytes of requests and replies that may be on their way through a relay. The relay
has to queue them if its connection to the receiver is the slower one."""

TICK_INTERVAL = 0.25
"""Seconds between checks of timeouts while there are connections."""

IDLE_TIMEOUT = 30.0
"""Seconds after which an unused connection is closed."""

RELAY_TIMEOUT = IDLE_TIMEOUT / 2
"""Seconds after a member's last relayed message during which the member is assumed to
be reachable through the same relay."""

ACK_TIMEOUT = 15.0
"""Seconds after which an unacknowledged segment closes its connection."""

KEEPALIVE_INTERVAL = 1.0
"""Seconds of silence after which a path with requests in progress is probed."""

MAX_SILENCE = 2.0
"""Seconds of silence after which a path is probed before it takes another request. It
is replaced if that probe takes as long, or if its member is behind a detour."""

LATE_ACK = 2 * TICK_INTERVAL
"""Seconds without an ack after which a member that requests wait for is reported as
silent. A member may hold an ack back for one tick."""

MAX_SILENCE_WITH_HELPER = 1.0
"""Seconds after which an unanswered probe is enough to replace a path, if pings have
needed a helper too, and after which a relay is replaced if there is another."""

RELAYING_PERIOD = KEEPALIVE_INTERVAL + 2 * TICK_INTERVAL
"""Seconds without a forwarded request, reply or keepalive after which a relay knows
that no request depends on it."""

TRIAL_BYTES = 16_384
"""Padding of the probe that a connection to a blocked member has to carry both ways."""

IDLE = "idle"
"""The reason for closing a connection that is not held. See ``PathLost.was_idle``."""

GREETING = encode_message(PathReady(carries_requests=True, takes_eager_requests=True))

Input = events.Event | TimerFired | DatagramMessage | MembersChanged | DevicesChanged


class _Lane(NamedTuple):
    """A queue for anything but this node's requests, whose lane is their path."""

    origin: AuthorKey
    target: AuthorKey
    is_bulk: bool


class _Tick(NamedTuple):
    pass


class Transfers:
    """
    A node's transfer connections, and the paths to members that use them.

    Args:
        routes: The ways to the members.
        secret: Random bytes that keep peers from acknowledging unreceived data.

    Attributes:
        blocked: The members that answer pings, but not on a connection.
    """

    def __init__(self, routes: Routes, secret: bytes) -> None:
        self.blocked = BlockedMembers()
        self._routes = routes
        self._effects: list[Effect] = []
        self._for_files: list[Delivery] = []
        self._for_requests: list[events.PathEvent] = []
        self._connections: dict[int, PacedConnection] = {}
        self._own_paths: dict[int, TransferPath] = {}
        """The path to the node at the other end of each connection."""
        self._direct: dict[AuthorKey, TransferPath] = {}
        """The one of those paths that new messages to each member take."""
        self._relayed: dict[tuple[AuthorKey, AuthorKey], TransferPath] = {}
        """The paths through relays, by member and relay."""
        self._last_relayed: dict[AuthorKey, TransferPath] = {}
        self._full_paths: dict[TransferPath, None] = {}
        self._searches = PathSearches(
            routes,
            self._direct,
            self.blocked,
            self._effects,
            self._is_fit,
            self._report_no_path,
        )
        self._sender = SegmentSender(self._connections.values(), secret)
        self._relayed_requests_at = -inf
        self._overflows = 0
        self._are_files_waiting = False
        self._is_tick_scheduled = False

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the size of the queued messages."""
        usage = MemoryUsage(
            name="transfer_queues",
            used=self._sender.backlog(),
            limit=MAX_BACKLOG_BYTES,
            overflows=self._overflows,
        )
        return [usage]

    def handle(self, event: Input, now: float) -> list[Effect]:
        """Process one event, and return the effects to carry out in order."""
        if type(event) is events.Flush:
            return self._flush(now, has_progressed=False)
        if type(event) is not events.TransferFramesReceived:
            self._observe(event, now)
        elif connection := self._connections.get(event.connection):
            self._handle_frames(connection, event, now)
        return self._flush(now, has_progressed=True)

    def _observe(self, event: Input, now: float) -> None:
        match event:
            case events.TransferOpened():
                self._handle_opened(event, now)
            case events.TransferEnded(number) if number in self._connections:
                connection = self._connections[number]
                self._forget(connection, now, was_idle=event.reason == IDLE)
            case events.TransferDialFailed(peer):
                was_declined = event.was_declined
                self._searches.handle_failed_dial(peer, now, was_declined=was_declined)
            case TimerFired(_Tick()):
                self._tick(now)
            case TimerFired(PauseEnded()):
                self._effects += self._sender.end_pause(now)
            case DatagramMessage(sender, TransferCall(hop)):
                self._handle_call(sender, hop, now)
            case MembersChanged():
                self._follow_members(event, now)
            case DevicesChanged():
                self._drop_outsiders(now)

    def _flush(self, now: float, *, has_progressed: bool) -> list[Effect]:
        self._effects += self._sender.send(now)
        has_progressed = has_progressed or bool(self._effects)
        for path in list(self._full_paths):
            if self._has_room(path):
                del self._full_paths[path]
                self._for_requests.append(events.PathUsable(path))
        if not self._is_tick_scheduled and not self._is_idle():
            self._is_tick_scheduled = True
            self._effects.append(StartTimer(_Tick(), TICK_INTERVAL))
        effects = self._effects.copy()
        self._effects.clear()
        # These come last, because they cause further segments, which must not overtake.
        if self._for_requests:
            effects.append(events.RequestInput(self._for_requests))
            self._for_requests = []
        if self._for_files or (self._are_files_waiting and has_progressed):
            self._are_files_waiting = False
            effects.append(events.FileInput(self._for_files))
            self._for_files = []
        return effects

    def _is_idle(self) -> bool:
        return not (self._connections or self._searches or self.blocked)

    # --- For files and requests -------------------------------------------------------

    def path_to(self, peer: AuthorKey) -> TransferPath | None:
        """Return the path that new messages to a member take, if there is one."""
        is_blocked = self.blocked.avoids_direct(peer)
        if not is_blocked and peer in self._direct:
            return self._direct[peer]
        path = self._last_relayed.get(peer)
        if path is None or self._has_better_relay(path):
            return None
        if is_blocked or self._routes.needs_relay(peer):
            return path
        # A relay of release 1.0.0 would fail requests that a slow dial can still carry.
        is_stopgap = path.carries_requests and self._routes.likely_helper(peer)
        return path if is_stopgap else None

    def is_on_trial(self, path: TransferPath) -> bool:
        """Return whether a direct path is unused until it has answered a probe."""
        return path.relay is None and self.blocked.avoids_direct(path.peer)

    def is_stranded(self, path: TransferPath) -> bool:
        """Return whether a path has stalled, and another way is being used or tried."""
        if path.relay is None or not path.is_open:
            return self.is_on_trial(path)
        is_late = self._connections[path.connection].is_late
        return is_late and self._has_better_relay(path)

    def relays_requests(self, now: float) -> bool:
        """Return whether other members' requests seem to depend on this node."""
        return now < self._relayed_requests_at + RELAYING_PERIOD

    def room_for(self, peer: AuthorKey) -> int:
        """
        Return how many more bytes of file data should be queued for a member.

        This is the connection's send window minus the file data that is already queued.
        It can be negative, and is 0 if the member is not connected.
        """
        path = self.path_to(peer)
        if path is None:
            return 0
        connection = self._connections[path.connection]
        lane = _Lane(origin=self._routes.local, target=peer, is_bulk=True)
        return int(connection.window.size) - connection.lane_bytes.get(lane, 0)

    def send(
        self, peer: AuthorKey, data: bytes, now: float, *, is_bulk: bool = False
    ) -> None:
        """Queue a message for a member, and connect to the member if necessary."""
        path = self.path_to(peer)
        if path is None:
            self._searches.start(peer, now, WaitingMessage(data, is_bulk))
        elif path.relay is None or type_of(data) not in PATH_TYPES:
            self._send_on(path, data, now, is_bulk=is_bulk)

    def wake_files_after_sending(self) -> None:
        """Emit a ``FileInput``, even an empty one, when ``room_for`` may have grown."""
        self._are_files_waiting = True

    def checked_path_to(self, peer: AuthorKey, now: float) -> TransferPath | None:
        """
        Return the path to a member, if it has been greeted and has just been heard.

        A cut or a router that forgets a connection gives no sign, and a request that is
        written to such a path can no longer go elsewhere.
        """
        path = self.path_to(peer)
        if path is None or path.carries_requests is None:
            return None
        silence = now - path.heard_at
        if silence <= TICK_INTERVAL or not path.carries_requests:
            return path
        may_be_cut = path.relay is None and self._routes.is_detoured(peer)
        return None if may_be_cut or silence > MAX_SILENCE else path

    def connect(self, peer: AuthorKey, now: float) -> None:
        """
        Get a checked path. ``PathUsable``, ``PathLost`` or ``PathNotFound`` follows.
        """
        path = self.path_to(peer)
        if path is None:
            self._searches.start(peer, now)
        elif path.carries_requests:
            if path.doubted_at is None:
                path.doubted_at = now
                self._probe(path, now)
        elif path.relay is not None and now >= path.probed_at + CALL_INTERVAL:
            # A message about files has opened the path. Every release greets if called.
            path.probed_at = now
            self._effects.append(SendDatagram(peer, TransferCall(hop=path.relay)))

    def accepts_requests(self, path: TransferPath) -> bool:
        """Return whether a path has room. If it has none, ``PathUsable`` follows."""
        if not path.is_open:
            return False
        if self._has_room(path):
            return True
        self._full_paths[path] = None
        return False

    def send_requests(self, path: TransferPath, data: bytes, now: float) -> None:
        """Queue a message of requests and replies on a path that accepts them."""
        if path.is_open:
            self._enqueue(path.connection, path, self._addressed(path, data), now)
        if path.relay is not None and path.is_open:
            path.sent_bytes += len(data) + MESSAGE_OVERHEAD
            if path.sent_bytes - path.probed_bytes >= RELAY_WINDOW // 4:
                self._probe(path, now)

    def has_unsent_requests(self, path: TransferPath) -> bool:
        """Return whether a path's requests and replies have yet to be written."""
        return path.is_open and self._connections[path.connection].has_output

    def abandon(self, path: TransferPath, now: float) -> None:
        """Give up a path whose peer misbehaves. ``PathLost`` follows."""
        if path.is_open and path.relay is None:
            self._close(self._connections[path.connection], "error", now)
        else:
            self._lose(path)

    # --- Timers and members -----------------------------------------------------------

    def _tick(self, now: float) -> None:
        """Close idle and stalled paths, and retry or time out the searches."""
        self._is_tick_scheduled = False
        for path in [*self._own_paths.values(), *self._relayed.values()]:
            last_sign = max(path.heard_at, path.probed_at)
            if path.relay is not None and now - path.heard_at > RELAY_TIMEOUT:
                self._lose(path)
            elif path.doubted_at is not None and (
                now - path.doubted_at > self._probe_timeout(path)
            ):
                self._replace_unanswered(path, path.doubted_at, now)
            elif (
                path.is_held and path.is_open and now >= last_sign + KEEPALIVE_INTERVAL
            ):
                self._probe(path, now)
        for connection in list(self._connections.values()):
            self._send_ack(connection)
            self._handle_late_ack(connection, now)
            if self._is_silent(connection, now):
                self._close(connection, "silent", now)
            elif self._is_busy(connection):
                connection.used_at = now
            elif now - connection.used_at > IDLE_TIMEOUT:
                self._close(connection, IDLE, now)
        self._searches.tick(now)

    def _probe_timeout(self, path: TransferPath) -> float:
        may_be_cut = path.relay is None and self._routes.likely_helper(path.peer)
        return MAX_SILENCE_WITH_HELPER if may_be_cut else MAX_SILENCE

    def _handle_late_ack(self, connection: PacedConnection, now: float) -> None:
        path = self._own_paths[connection.number]
        waited = now - connection.waiting_since
        silence = min(waited, now - connection.heard_at)
        connection.is_late = silence > MAX_SILENCE_WITH_HELPER
        is_awaited = path.is_held or path.doubted_at is not None
        if is_awaited and waited > LATE_ACK:
            self._effects.append(MemberSilent(key=path.peer, seconds=waited))
        if waited > HOP_TIMEOUT and not self.is_on_trial(path):
            self._searches.handle_stall(path.peer, connection.waiting_since, now)
            if self.is_on_trial(path):
                self._probe(path, now)

    def _replace_unanswered(
        self, path: TransferPath, probed_at: float, now: float
    ) -> None:
        """Give up a path that has not answered a probe, unless that loses requests."""
        if not path.is_open or path.is_held:
            return
        connection = self._connections[path.connection]
        paths = [self._own_paths[connection.number], *self._relayed.values()]
        is_held = any(
            each.is_held and each.connection == path.connection for each in paths
        )
        if connection.heard_at <= probed_at and not is_held:
            self._close(connection, "silent", now)
        elif path.relay is not None:
            self._lose(path)

    def _is_silent(self, connection: PacedConnection, now: float) -> bool:
        if now - connection.waiting_since > ACK_TIMEOUT:
            return True
        # The cut may affect only UDP, so a connection that still works is kept.
        is_quiet = now - connection.heard_at > MAX_SILENCE
        return is_quiet and self._routes.is_detoured(connection.peer)

    def _is_busy(self, connection: PacedConnection) -> bool:
        is_held = self._own_paths[connection.number].is_held
        return is_held or connection.has_output or connection.in_flight > 0

    def _follow_members(self, report: MembersChanged, now: float) -> None:
        if self._is_idle():
            return
        for node in report.nodes:
            if node.has_appeared or not node.is_live:
                self.blocked.discard(node.key)
            if node.has_appeared:
                self._searches.restart(node.key, now)
            elif node.key in self._direct or node.key in self._last_relayed:
                # After a partition, TCP would take as long again to retransmit. A
                # member that has left closes its connections after its last replies.
                is_dead = node.member is None or node.member.status is Status.DEAD
                if node.was_live and is_dead:
                    self._disconnect({node.key}, "silent", now)

    def _drop_outsiders(self, now: float) -> None:
        """Stop exchanging messages with the devices that were removed from the team."""
        peers = {*self._last_relayed, *(path.peer for path in self._own_paths.values())}
        outsiders = {peer for peer in peers if not self._routes.is_member(peer)}
        self._disconnect(outsiders, "removed", now)

    def _disconnect(self, peers: set[AuthorKey], reason: str, now: float) -> None:
        for connection in list(self._connections.values()):
            if connection.peer in peers:
                self._close(connection, reason, now)
        for path in list(self._relayed.values()):
            if path.peer in peers:
                self._lose(path)

    # --- Opening and closing ----------------------------------------------------------

    def _handle_call(self, caller: AuthorKey, hop: AuthorKey, now: float) -> None:
        """
        Handle a ``TransferCall``, a datagram in which a member asks us to connect.

        This node dials ``hop``, which is either the caller itself or a relay that the
        caller has chosen. The datagram is not authenticated, so it must not disturb an
        existing connection that works.
        """
        if self.path_to(hop) is not None and self.checked_path_to(hop, now) is None:
            self.connect(hop, now)
        if len(self._searches) >= MAX_CALLED_SEARCHES:
            return
        if hop == caller:
            if self._routes.address_of(caller, now) is not None:
                self.send(caller, GREETING, now)
        elif self._may_relay(hop, caller):
            local = self._routes.local
            ready = RelayedMessage(origin=local, target=caller, message=Raw(GREETING))
            self.send(hop, encode_message(ready), now)

    def _handle_opened(self, opened: events.TransferOpened, now: float) -> None:
        peer = opened.peer
        if not self._routes.is_member(peer):
            self._effects.append(events.EndTransfer(opened.connection, "not a member"))
            self._effects.append(Count("transfers.refused"))
            return
        # If both sides dial at once, both connections stay, and one may go unused.
        for other in list(self._connections.values()):
            if other.peer == peer and other.dialed == opened.dialed:
                self._close(other, "replaced", now)
        if len(self._connections) >= MAX_CONNECTIONS:
            idlest = min(
                self._connections.values(),
                key=lambda item: (self._is_busy(item), item.used_at),
            )
            self._close(idlest, "overloaded" if self._is_busy(idlest) else IDLE, now)

        number = opened.connection
        self._connections[number] = PacedConnection(number, peer, opened.dialed, now)
        path = TransferPath(peer=peer, connection=number, heard_at=now, probed_at=now)
        self._own_paths[number] = path
        self._direct[peer] = path
        self._effects.append(events.TrustTransfer(number))
        self._send_on(path, GREETING, now)
        # The greeting must precede our first ack. See ``_handle_frames``.
        self._effects += self._sender.send(now)
        if self.is_on_trial(path):
            self._probe(path, now, bytes(TRIAL_BYTES))
        else:
            self._send_waiting_messages(peer, now)

    def _send_waiting_messages(self, peer: AuthorKey, now: float) -> None:
        for message in self._searches.finish(peer, now):
            self.send(peer, message.data, now, is_bulk=message.is_bulk)

    def _report_no_path(self, peer: AuthorKey, obstacle: events.PathObstacle) -> None:
        self._for_files.append(Delivery(peer, None))
        self._for_requests.append(events.PathNotFound(peer, obstacle))

    def _close(self, connection: PacedConnection, reason: str, now: float) -> None:
        if connection.number in self._connections:
            self._effects.append(events.EndTransfer(connection.number, reason))
            self._forget(connection, now)

    def _forget(
        self, connection: PacedConnection, now: float, *, was_idle: bool = False
    ) -> None:
        del self._connections[connection.number]
        self._sender.forget(connection)
        self._lose(self._own_paths.pop(connection.number), was_idle=was_idle)
        for path in list(self._relayed.values()):
            if path.connection == connection.number:
                self._lose(path)
        for origin in connection.relayed_from:
            self._report_relay_failure(origin, connection.peer, now)

    def _lose(self, path: TransferPath, *, was_idle: bool = False) -> None:
        if not path.is_open:
            return
        peer = path.peer
        was_current = path is (self._direct.get(peer) or self._last_relayed.get(peer))
        path.is_open = False
        self._full_paths.pop(path, None)
        for current in (self._direct, self._last_relayed):
            if current.get(peer) is path:
                del current[peer]
        if path.relay is not None:
            del self._relayed[peer, path.relay]
        if connection := self._connections.get(path.connection):
            connection.drop_lane(path)
            connection.drop_lane(_Lane(self._routes.local, peer, is_bulk=True))
        self._for_requests.append(events.PathLost(path, was_idle=was_idle))
        if was_current:
            self._for_files.append(Delivery(peer, None))

    # --- Queues -----------------------------------------------------------------------

    def _has_room(self, path: TransferPath) -> bool:
        if path.sent_bytes - path.confirmed_bytes >= RELAY_WINDOW:
            return False
        connection = self._connections[path.connection]
        queued = connection.lane_bytes.get(path, 0)
        if queued >= min(connection.window.size, MAX_REQUEST_BACKLOG):
            return False
        # An overflow would lose requests. The paths with a queue yield to the others.
        return self._sender.backlog() < MAX_BACKLOG_BYTES * (0.5 if queued else 0.9)

    def _probe(self, path: TransferPath, now: float, padding: bytes = b"") -> None:
        path.probed_at = now
        path.probed_bytes = path.sent_bytes
        probe = encode_message(PathProbe(path.sent_bytes, padding))
        self._enqueue(path.connection, path, self._addressed(path, probe), now)

    def _send_on(
        self, path: TransferPath, data: bytes, now: float, *, is_bulk: bool = False
    ) -> None:
        if path.is_open:
            lane = _Lane(origin=self._routes.local, target=path.peer, is_bulk=is_bulk)
            self._enqueue(path.connection, lane, self._addressed(path, data), now)

    def _addressed(self, path: TransferPath, data: bytes) -> bytes:
        if path.relay is None:
            return data
        local = self._routes.local
        return encode_message(
            RelayedMessage(origin=local, target=path.peer, message=Raw(data))
        )

    def _enqueue(self, number: int, lane: Hashable, data: bytes, now: float) -> None:
        connection = self._connections[number]
        connection.used_at = now
        self._sender.enqueue(connection, lane, data)
        if self._sender.backlog() > MAX_BACKLOG_BYTES:
            self._drop_longest_lane(now)

    def _drop_longest_lane(self, now: float) -> None:
        """
        Discard the largest queue of outgoing messages, to free memory.

        A member that was downloading from this node is not notified, and times out.
        """
        lanes: list[tuple[int, PacedConnection, Hashable]] = [
            (size, connection, lane)
            for connection in self._connections.values()
            for lane, size in connection.lane_bytes.items()
        ]
        _, connection, lane = max(lanes, key=lambda item: item[0])
        connection.drop_lane(lane)
        self._overflows += 1
        if isinstance(lane, TransferPath):
            self.abandon(lane, now)
        elif isinstance(lane, _Lane) and lane.origin != self._routes.local:
            self._report_relay_failure(lane.origin, lane.target, now)
            self._report_relay_failure(lane.target, lane.origin, now)

    # --- Receiving --------------------------------------------------------------------

    def _handle_frames(
        self,
        connection: PacedConnection,
        event: events.TransferFramesReceived,
        now: float,
    ) -> None:
        connection.heard_at = now
        connection.is_late = False
        path = self._own_paths[connection.number]
        try:
            for frame in event.frames:
                if isinstance(frame, TransferSegment) and path.is_open:
                    self._handle_segment(connection, path, frame, now)
                elif isinstance(frame, SegmentAck) and path.is_open:
                    connection.acknowledge(frame.token, now, event.tcp_round_trip)
                    if path.carries_requests is None:
                        # Release 1.0.0 acknowledges our greeting, but sends none.
                        self._handle_greeting(path, PathReady())
        except DecodeError:
            self._effects.append(Count("dropped.transfer_malformed"))
            self._close(connection, "error", now)
        # An ack for each small request would double the writes and the wakeups. The
        # smallest window leaves the sender room for another segment until the tick.
        if connection.owed_bytes >= MIN_SEGMENT_BYTES and path.is_open:
            self._send_ack(connection)

    def _handle_segment(
        self,
        connection: PacedConnection,
        path: TransferPath,
        segment: TransferSegment,
        now: float,
    ) -> None:
        connection.used_at = now
        connection.owed_token = segment.token
        connection.owed_bytes += sum(map(len, segment.parts)) + MESSAGE_OVERHEAD
        messages = connection.reassemble(segment)
        if not messages or type_of(messages[0]) != REQUESTS_TYPE:
            self._send_ack(connection)
        if path.peer not in self._direct:
            # Both sides dialed at once, and the connection that we were using has
            # closed. Switch to this one.
            self._direct[path.peer] = path
            self._for_requests.append(events.PathUsable(path))
            self._send_waiting_messages(path.peer, now)
        for data in messages:
            self._handle_message(path, data, now)

    def _send_ack(self, connection: PacedConnection) -> None:
        if ack := connection.take_ack():
            self._effects.append(SendTransferFrame(connection.number, ack))

    def _handle_message(self, path: TransferPath, data: bytes, now: float) -> None:
        if not path.is_open:
            return
        path.heard_at = now
        if path.doubted_at is not None:
            path.doubted_at = None
            self._for_requests.append(events.PathUsable(path))
        kind = type_of(data)
        if kind == REQUESTS_TYPE:
            if not path.carries_requests:
                self._handle_greeting(path, PathReady(carries_requests=True))
            self._for_requests.append(events.RequestsReceived(path, data))
        elif kind in PATH_TYPES:
            self._handle_path_message(path, data, now)
        else:
            self._for_files.append(Delivery(path.peer, data))

    def _handle_path_message(self, path: TransferPath, data: bytes, now: float) -> None:
        try:
            message = decode_path_message(data)
        except DecodeError:
            self._effects.append(Count("dropped.transfer_unreadable"))
            return
        match message:
            case PathReady():
                self._handle_greeting(path, message)
            case PathProbe(sent_bytes, padding):
                ack = PathProbeAck(sent_bytes, padding)
                self._send_on(path, encode_message(ack), now)
            case PathProbeAck(sent_bytes) if sent_bytes <= path.sent_bytes:
                path.confirmed_bytes = max(path.confirmed_bytes, sent_bytes)
                if self.is_on_trial(path):
                    self.blocked.discard(path.peer)
                    self._for_requests.append(events.PathUsable(path))
                    self._send_waiting_messages(path.peer, now)
            case RelayedMessage() if path.relay is None:
                self._handle_relayed(path, message, now)
            case RelayFailure(target) if path.relay is None:
                if failed := self._relayed.get((target, path.peer)):
                    self._lose(failed)

    def _handle_greeting(self, path: TransferPath, greeting: PathReady) -> None:
        path.carries_requests = greeting.carries_requests
        path.takes_eager_requests = greeting.takes_eager_requests
        self._for_requests.append(events.PathUsable(path))

    # --- Relays -----------------------------------------------------------------------

    def _handle_relayed(
        self, hop: TransferPath, relayed: RelayedMessage, now: float
    ) -> None:
        origin = relayed.origin
        is_for_us = relayed.target == self._routes.local
        if is_for_us and (path := self._accept_relayed(origin, hop, now)):
            # The last replies through a relay that is leaving must not bring it back.
            if origin not in self._last_relayed or not self._has_better_relay(path):
                self._last_relayed[origin] = path
            self.blocked.set_helper(origin, hop.peer)
            self._handle_message(path, bytes(relayed.message), now)
            if self._searches and self.path_to(origin):
                self._for_requests.append(events.PathUsable(path))
                self._send_waiting_messages(origin, now)
        elif is_for_us or origin != hop.peer:
            self._effects.append(Count("dropped.transfer_forged_origin"))
        elif target := self._direct.get(relayed.target):
            self._connections[target.connection].relayed_from[origin] = None
            lane = _Lane(origin=origin, target=relayed.target, is_bulk=True)
            self._enqueue(target.connection, lane, encode_message(relayed), now)
            self._effects.append(Count("transfers.forwarded"))
            if type_of(bytes(memoryview(relayed.message)[:2])) in IN_PROGRESS_TYPES:
                self._relayed_requests_at = now
        else:
            self._report_relay_failure(origin, relayed.target, now)

    def _accept_relayed(
        self, peer: AuthorKey, hop: TransferPath, now: float
    ) -> TransferPath | None:
        """Return the path of a relayed message, unless the relay may be forging it."""
        path = self._relayed.get((peer, hop.peer))
        if self._may_relay(hop.peer, peer):
            path = path or self._open_relayed_path(peer, hop, now)
            path.approved_at = now
        # The two ends of a detour do not notice its end at the same time.
        if path is None or not (path.is_held or now < path.approved_at + RELAY_TIMEOUT):
            return None
        return path if path.is_open else None

    def _is_fit(self, relay: AuthorKey) -> bool:
        path = self._direct.get(relay)
        is_late = path is not None and self._connections[path.connection].is_late
        return not is_late and self._routes.is_staying(relay)

    def _has_better_relay(self, path: TransferPath) -> bool:
        if path.relay is None or self._is_fit(path.relay):
            return False
        if self.blocked.avoids_direct(path.peer):
            return any(map(self._is_fit, self._routes.possible_helpers(path.peer)))
        return any(map(self._is_fit, self._routes.relays_to(path.peer)))

    def _may_relay(self, relay: AuthorKey, peer: AuthorKey) -> bool:
        return self._routes.may_relay(relay, peer, is_blocked=peer in self.blocked)

    def _open_relayed_path(
        self, peer: AuthorKey, hop: TransferPath, now: float
    ) -> TransferPath:
        if len(self._relayed) >= MAX_RELAYED_PATHS:
            self._lose(min(self._relayed.values(), key=lambda path: path.heard_at))
        path = TransferPath(
            peer=peer,
            connection=hop.connection,
            relay=hop.peer,
            heard_at=now,
            probed_at=now,
        )
        self._relayed[peer, hop.peer] = path
        self._send_on(path, GREETING, now)
        return path

    def _report_relay_failure(
        self, client: AuthorKey, target: AuthorKey, now: float
    ) -> None:
        if path := self._direct.get(client):
            self._send_on(path, encode_message(RelayFailure(target=target)), now)
