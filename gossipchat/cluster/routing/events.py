"""The events that routing handles, and the effects and notifications that it adds."""

from enum import Enum

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import DevicesChanged
from gossipchat.cluster.membership import events as membership
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.replication import events as replication
from gossipchat.cluster.wire.datagrams import DatagramMessage, SendIndirectly
from gossipchat.cluster.wire.frames import RoutingFrame


class Reachable(Enum):
    """The setting for whether other members can connect to this node."""

    AUTO = "auto"
    YES = "yes"
    NO = "no"


class RouteKind(Enum):
    """The ways in which packets can travel to a member."""

    DIRECT = "direct"
    """Over UDP, to the address that the member advertises."""
    LINK = "link"
    """Over a link between this node and the member."""
    LAN = "lan"
    """Directly to a relayed member on this node's own network."""
    RELAY = "relay"
    """Through other members."""
    INDIRECT = "indirect"
    """Not at all, but the member answers the pings that others send on our behalf."""
    NONE = "none"


class Route(Struct, frozen=True):
    """A description of how this node currently reaches a member."""

    kind: RouteKind
    via: tuple[NodeName, ...] = ()
    """The members that forward the packets, if ``kind`` is ``RELAY``."""


# --- Effects --------------------------------------------------------------------------


class SendIfRoom(Struct, frozen=True):
    """
    Write a frame to a link, or drop it if too much data is waiting to be sent.

    Unlike ``SendFrames``, this is not followed by a ``Drained`` event.
    """

    link: replication.Link
    frame: RoutingFrame


class PassUp(Struct, frozen=True):
    """Hand an event to the state machines above routing. ``Peer`` carries this out."""

    event: membership.Event | replication.Event


# --- Notifications, which are wrapped in Notify ---------------------------------------


class ReachabilityChanged(Struct, frozen=True):
    """This node has started or stopped using relays."""

    is_relayed: bool
    address: Address
    """The address of this host."""


class UdpChanged(Struct, frozen=True):
    """Incoming UDP has become blocked while TCP still works, or has been unblocked."""

    is_blocked: bool


# --- Unions ---------------------------------------------------------------------------


class RoutingFrameReceived(Struct, frozen=True):
    """A peer sent a routing frame over a link."""

    peer: AuthorKey
    frame: RoutingFrame


Outgoing = membership.NetworkEffect | replication.Dial | replication.EndLink
"""Effects of the other state machines that pass through routing on their way out."""

LinkEvent = (
    replication.LinkOpened
    | replication.LinkSilent
    | replication.LinkEnded
    | replication.DialFailed
)

Incoming = (
    membership.PacketReceived
    | membership.StreamEvent
    | membership.JoinClusterRequest
    | membership.AddressEvent
    | LinkEvent
)
"""Events for the other state machines that pass through routing on their way in."""

Observed = (
    MembersChanged
    | membership.UserEventReceived
    | shared.LinkMade
    | shared.WarningRaised
    | shared.Started
    | shared.Stalled
    | shared.LeaveRequest
    | DevicesChanged
)
"""Events and notifications of which routing receives a copy."""

Event = (
    Outgoing
    | Incoming
    | Observed
    | RoutingFrameReceived
    | DatagramMessage
    | SendIndirectly
    | shared.TimerFired
)

Effect = (
    Outgoing
    | SendIfRoom
    | PassUp
    | membership.PersistCounter
    | shared.StartTimer
    | shared.Notify
    | shared.Count
)
