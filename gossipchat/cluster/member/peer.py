"""
Combine a node's state machines into one, without I/O.

``Peer`` routes each event to the state machine that handles it. Effects that are meant
for another state machine are delivered immediately, and the rest are returned for the
driver to carry out. This is the path of a chat message from one node to another:

    Event             Handled by    Action                     Effects
    SendRequest       chat          signs a batch              Persist
    Persisted         chat          completes the request      Publish
    Publish           replication   pushes the batch           SendFrames

    (on the receiving node)
    FrameReceived     replication   verifies the batch         BatchesArrived
    BatchesArrived    chat          decodes the message        Persist
    Persisted         chat          displays the message       Deliver, BatchesPersisted
    BatchesPersisted  replication   may request more batches   SendFrames

Routing lies between these three and the network. Their network effects pass through it
on the way to the driver, and it passes network events up to them.

Every other state machine is optional, and is added as a ``Part`` that names the types
that it handles. Higher layers add those of chat and teams, which this module does not
know. The member adds transfer connections, requests, the handover of keys and, outside
a team, the key-value store.

Elsewhere in the code, a lowercase *peer* is the node at the other end of a link.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Any, TypeAlias, cast, get_args

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.memory import MemoryUsage
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster import effects
from gossipchat.cluster.effects import Count, Moment, Notify, guarded
from gossipchat.cluster.handover import events as handover
from gossipchat.cluster.handover.machine import Handover
from gossipchat.cluster.kv import events as key_value
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.events import (
    PacketReceived,
    SendPacket,
)
from gossipchat.cluster.membership.machine import Membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.replication.events import FrameReceived, FramesReceived
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.requests import events as requests
from gossipchat.cluster.requests.machine import Requests
from gossipchat.cluster.routing import events as routing
from gossipchat.cluster.routing.machine import Routing
from gossipchat.cluster.transfers import events as transfers
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.wire import datagrams
from gossipchat.cluster.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.cluster.wire.frames import (
    AdmissionFrame,
    HopMessage,
    InviteFrame,
    KeyValueFrame,
    MembershipFrame,
    RoutingFrame,
    TeamFrame,
    UnknownFrame,
)
from gossipchat.cluster.wire.memberlist import encode

# Higher layers add events and effects, so no union here could list them all. ``Peer``
# and ``Driver`` reject the structs that they do not know.
Event: TypeAlias = Struct
Effect: TypeAlias = Struct
Handler: TypeAlias = Callable[[Any, Moment], Sequence[Effect]]

MEMBERSHIP = "membership"
REPLICATION = "replication"
ROUTING = "routing"
KV = "kv"
TRANSFERS = "transfers"
REQUESTS = "requests"
HANDOVER = "handover"

INTERNAL_EFFECTS = frozenset(
    {
        effects.BatchesArrived,
        effects.HistoryFound,
        effects.ExpiredElsewhere,
        effects.FloorLearned,
        effects.RegisterChanged,
        effects.ValidEntriesChanged,
        datagrams.SendIndirectly,
        transfers.FileInput,
    }
)
"""The effects that are dropped if the node has no state machine that receives them."""

DATAGRAMS = frozenset(get_args(datagrams.Datagram)) - {
    datagrams.ReachabilityReply,
    UnknownFrame,
}
"""The datagrams that are not counted as unknown, even if nothing receives them."""

OUTGOING = frozenset(get_args(routing.Outgoing))
INCOMING = frozenset(get_args(routing.Incoming))

NON_REPLICATION_FRAMES = (
    MembershipFrame
    | RoutingFrame
    | TeamFrame
    | AdmissionFrame
    | InviteFrame
    | KeyValueFrame
)


class Part(Struct, frozen=True, kw_only=True):
    """A state machine, and the routes that connect it to the others in a ``Peer``."""

    name: str
    machine: object
    handle: Handler
    receives: Sequence[type] = ()
    """The driver's events, other machines' effects and datagrams that it consumes. If
    several parts receive a type, the one that was added first gets it."""
    observes: Sequence[type] = ()
    """The notifications and lifecycle events of which it gets a copy. Observers are
    called in the order in which they were added."""
    memory_usage: Callable[[], Sequence[MemoryUsage]] = tuple


def without_wall_time(handle: Callable[[Any, float], Sequence[Effect]]) -> Handler:
    """Adapt the handler of a state machine that needs only the monotonic time."""
    return lambda event, moment: handle(event, moment.now)


def key_value_part(store: KeyValue) -> Part:
    """Return the key-value store's state machine with its routes."""
    return Part(
        name=KV,
        machine=store,
        handle=store.handle,
        receives=(*get_args(key_value.DriverEvent), datagrams.LatestWrite),
        observes=(effects.Started, effects.LinkMade, effects.LinkLost, MembersChanged),
    )


def transfers_part(machine: Transfers) -> Part:
    """Return the state machine for transfer connections with its routes."""
    return Part(
        name=TRANSFERS,
        machine=machine,
        handle=without_wall_time(machine.handle),
        receives=(*get_args(transfers.Event), datagrams.TransferCall),
        observes=(MembersChanged,),
        memory_usage=machine.memory_usage,
    )


def requests_part(machine: Requests) -> Part:
    """Return the state machine for requests with its routes."""
    return Part(
        name=REQUESTS,
        machine=machine,
        handle=without_wall_time(machine.handle),
        receives=get_args(requests.Event),
        observes=(MembersChanged, effects.LeaveRequest),
        memory_usage=machine.memory_usage,
    )


def handover_part(machine: Handover) -> Part:
    """Return the state machine that hands keys over. It must follow the requests'."""
    return Part(
        name=HANDOVER,
        machine=machine,
        handle=machine.handle,
        receives=get_args(handover.Event),
        observes=(effects.Started, MembersChanged),
    )


class Peer:
    """
    The complete protocol logic of one node.

    Args:
        membership: The membership state machine.
        replication: The replication state machine.
        routing: The routing state machine, or None to use the network directly.
        parts: Further state machines to ``add``.

    Attributes:
        machines: Every state machine by name, for querying its state.
    """

    def __init__(
        self,
        membership: Membership,
        replication: Replication,
        routing: Routing | None = None,
        parts: Sequence[Part] = (),
    ) -> None:
        self.membership = membership
        self.replication = replication
        self.machines: dict[str, Any] = {}
        self._routing = routing
        self._parts: dict[str, Part] = {}
        self._receivers: dict[type, str] = {}
        self._observers: dict[type, tuple[str, ...]] = {}
        self._dispatchers: dict[type, Callable[[Any, Moment], list[Effect]]] = {
            PacketReceived: self._receive_packet,
            FrameReceived: self._receive_frame,
            FramesReceived: self._receive_frames,
            effects.TimerFired: self._fire_timer,
            effects.Started: self._start,
            effects.Stalled: self._report_stall,
            effects.LeaveRequest: self._leave,
        }
        if routing is not None:
            # Routing goes first, because the others may use a new link, or send to a
            # new member, immediately.
            routing.follow(membership.view)
            self.add(_routing_part(routing))
        self.add(_membership_part(membership))
        self.add(_replication_part(replication))
        for part in parts:
            self.add(part)

    def add(self, part: Part) -> None:
        """Add a state machine. This must be called before ``Started`` is handled."""
        self.machines[part.name] = part.machine
        self._parts[part.name] = part
        for kind in part.receives:
            if kind not in part.observes:
                self._receivers.setdefault(kind, part.name)
        for kind in part.observes:
            self._observers[kind] = (*self._observers.get(kind, ()), part.name)

    @property
    def routing(self) -> Routing:
        """The routing state machine. Accessing it raises an error if there is none."""
        if self._routing is None:
            raise RuntimeError("routing is not enabled on this node")
        return self._routing

    def name_of(self, key: AuthorKey) -> NodeName | None:
        """Return the name of the local or remote member with this key, or None."""
        if key == self.replication.local_key:
            return self.membership.name
        member = self.membership.view.with_key(key)
        return member.name if member is not None else None

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory usage of every table of the state machines."""
        return [usage for part in self._parts.values() for usage in part.memory_usage()]

    def handle(self, event: Event, moment: Moment) -> list[Effect]:
        """
        Handle an event, and return the resulting effects in execution order.

        Raises:
            TypeError: None of this node's state machines receives such an event.
        """
        if self._routing is not None and type(event) in INCOMING:
            return self._deliver(event, moment, ROUTING)
        return self._dispatch(event, moment)

    def notify(self, event: object, moment: Moment) -> list[Effect]:
        """Pass a copy of an event to each state machine that observes its type."""
        return self._deliver(event, moment, *self._observers.get(type(event), ()))

    def _dispatch(self, event: Event, moment: Moment) -> list[Effect]:
        dispatch = self._dispatchers.get(type(event))
        if dispatch is not None:
            return dispatch(event, moment)
        receiver = self._receivers.get(type(event))
        if receiver is None:
            raise TypeError(f"no state machine receives a {type(event).__name__}")
        return self._deliver(event, moment, receiver)

    def _fire_timer(self, fired: effects.TimerFired, moment: Moment) -> list[Effect]:
        machine, key = cast("tuple[str, Hashable]", fired.key)
        return self._deliver(effects.TimerFired(key), moment, machine)

    def _start(self, started: effects.Started, moment: Moment) -> list[Effect]:
        return self.notify(started, moment) + self._start_routing(moment)

    def _report_stall(self, stalled: effects.Stalled, moment: Moment) -> list[Effect]:
        return self._deliver(stalled, moment, MEMBERSHIP, REPLICATION, ROUTING)

    def _leave(self, request: effects.LeaveRequest, moment: Moment) -> list[Effect]:
        # The observers may still have something to say. Replication gets the request
        # later, in _route_notification.
        return self.notify(request, moment) + self._deliver(request, moment, MEMBERSHIP)

    # --- Routing between the state machines -------------------------------------------

    def _deliver(self, event: Any, moment: Moment, *machines: str) -> list[Effect]:
        """Pass an event to those of the machines that exist, and route the effects."""
        result: list[Effect] = []
        for machine in machines:
            if machine in self._parts:
                for effect in self._parts[machine].handle(event, moment):
                    result += self._route(machine, effect, moment)
        return result

    def _route(self, source: str, effect: Any, moment: Moment) -> list[Effect]:
        """Route an effect to other state machines, and return the driver's effects."""
        if source == MEMBERSHIP and self._is_withheld(effect):
            return []
        kind = type(effect)
        destination = self._receivers.get(kind)
        if destination is not None:
            return self._deliver(effect, moment, destination)
        if kind in OUTGOING and source != ROUTING and self._routing:
            return self._deliver(effect, moment, ROUTING)
        if kind is Notify:
            return self._route_notification(effect, moment)
        if kind is effects.StartTimer:
            # Tag the timer, so that it returns to the state machine that set it.
            return [effects.StartTimer((source, effect.key), effect.delay)]
        if kind is routing.PassUp:
            return self._dispatch(effect.event, moment)
        if kind is SendDatagram:
            return self._route(source, self._address_datagram(effect), moment)
        if kind is effects.Rename:
            return [effect, *self.notify(effect, moment)]
        return [] if kind in INTERNAL_EFFECTS else [effect]

    def _is_withheld(self, effect: object) -> bool:
        """Return whether a frame could announce an address that is still untested."""
        if self._routing is None or type(effect) is not effects.SendOverLinks:
            return False
        return self._routing.is_quiet

    def _route_notification(self, notify: Notify, moment: Moment) -> list[Effect]:
        event = notify.event
        match event:
            case routing.ReachabilityChanged():
                return [notify, *self._report_relaying(moment)]
            case membership.LeaveDone():
                # Close the links last, so that the final messages are still replicated.
                leave = effects.LeaveRequest()
                closing = self._deliver(leave, moment, ROUTING, REPLICATION)
                return [*closing, notify]
        return [notify, *self.notify(event, moment)]

    # --- Frames and datagrams ---------------------------------------------------------

    def _receive_frame(self, event: FrameReceived, moment: Moment) -> list[Effect]:
        if not isinstance(event.frame, NON_REPLICATION_FRAMES):
            return self._deliver(event, moment, REPLICATION)
        peer = self.replication.peer_on(event.link)
        if peer is None:
            # The link closed after the frame was read, or has not been admitted.
            return []
        if isinstance(event.frame, RoutingFrame):
            routed = routing.RoutingFrameReceived(peer=peer, frame=event.frame)
            return self._deliver(routed, moment, ROUTING)
        if isinstance(event.frame, MembershipFrame):
            return self._receive_membership_frame(peer, event.frame, moment)
        if isinstance(event.frame, KeyValueFrame):
            received = key_value.KeyValueFrameReceived(peer=peer, frame=event.frame)
            return self._deliver(received, moment, KV)
        return []  # The other frames concern only a team.

    def _receive_membership_frame(
        self, peer: AuthorKey, frame: MembershipFrame, moment: Moment
    ) -> list[Effect]:
        if self._routing is not None and self._routing.is_quiet:
            # The join that follows the reachability test brings the same information.
            return []
        received = membership.MembershipFrameReceived(peer, frame)
        return self._deliver(received, moment, MEMBERSHIP)

    def _receive_frames(self, event: FramesReceived, moment: Moment) -> list[Effect]:
        """
        Dispatch received frames to the state machines that handle them.

        Replication's frames are delivered as a single event, and the others one at a
        time. If one frame causes an exception, the effects of the others are preserved.
        """
        result: list[Effect] = []
        for_replication: list[FrameReceived] = []
        for received in event.frames:
            if isinstance(received.frame, NON_REPLICATION_FRAMES):
                handler = partial(self._receive_frame, received, moment)
                result += guarded(received, handler)
            else:
                for_replication.append(received)

        remaining = FramesReceived(tuple(for_replication))
        for effect in self.replication.handle(remaining, moment.now):
            result += guarded(effect, partial(self._route, REPLICATION, effect, moment))
        return result

    def _receive_packet(self, packet: PacketReceived, moment: Moment) -> list[Effect]:
        if DatagramMessage not in map(type, packet.messages):
            return self._deliver(packet, moment, MEMBERSHIP)

        # Membership goes first, because its messages may introduce a datagram's sender.
        memberlist_messages = tuple(
            message
            for message in packet.messages
            if not isinstance(message, DatagramMessage)
        )
        for_membership = replace(packet, messages=memberlist_messages)
        result = self._deliver(for_membership, moment, MEMBERSHIP)
        for message in packet.messages:
            if isinstance(message, DatagramMessage):
                result += self._receive_datagram(message, packet.source, moment)
        return result

    def _receive_datagram(
        self, message: DatagramMessage, source: Address, moment: Moment
    ) -> list[Effect]:
        if isinstance(message.datagram, HopMessage):
            return self._deliver(replace(message, source=source), moment, ROUTING)
        kind = type(message.datagram)
        if kind not in DATAGRAMS:
            return [Count("dropped.datagram_unknown_type")]
        if self.membership.view.with_key(message.sender) is None:
            return [Count("dropped.datagram_unknown_sender")]
        if kind not in self._receivers:
            return []
        return self._deliver(message, moment, self._receivers[kind])

    def _address_datagram(self, send: SendDatagram) -> Effect:
        """Turn a datagram for an identity key into a packet for a network address."""
        member = self.membership.view.with_key(send.to)
        if member is None:
            return Count("datagrams.unaddressed")
        local_key = self.replication.local_key
        message = DatagramMessage(sender=local_key, datagram=send.datagram)
        return SendPacket(member.address, (encode(message),))

    # --- Relaying ---------------------------------------------------------------------

    def _start_routing(self, moment: Moment) -> list[Effect]:
        if self._routing is None:
            return []
        result = self._report_relaying(moment)
        return result + self._deliver(effects.Started(), moment, ROUTING)

    def _report_relaying(self, moment: Moment) -> list[Effect]:
        change = replication.RelayingChanged(is_relayed=self.routing.is_relayed)
        return self._deliver(change, moment, REPLICATION)


def _routing_part(machine: Routing) -> Part:
    return Part(
        name=ROUTING,
        machine=machine,
        handle=without_wall_time(machine.handle),
        receives=(datagrams.SendIndirectly,),
        observes=(
            effects.LinkMade,
            effects.WarningRaised,
            membership.UserEventReceived,
            MembersChanged,
        ),
    )


def _membership_part(machine: Membership) -> Part:
    return Part(
        name=MEMBERSHIP,
        machine=machine,
        handle=without_wall_time(machine.handle),
        receives=get_args(membership.Event),
        observes=(effects.Started, effects.LinkMade, effects.LinkLost),
        memory_usage=machine.memory_usage,
    )


def _replication_part(machine: Replication) -> Part:
    def handle(event: replication.Event, moment: Moment) -> Sequence[Effect]:
        machine.wall_ms = moment.wall_ms
        return machine.handle(event, moment.now)

    return Part(
        name=REPLICATION,
        machine=machine,
        handle=handle,
        receives=(
            *get_args(replication.Event),
            datagrams.DeliveryQuestion,
            datagrams.DeliveryAnswer,
            datagrams.DialBack,
        ),
        observes=(effects.Started, MembersChanged),
        memory_usage=machine.memory_usage,
    )
