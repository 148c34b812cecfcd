"""
The events that replication handles and the effects that it returns.

The messages that it exchanges with membership and chat are in
``gossipchat.cluster.effects``.
"""

from enum import IntEnum
from math import inf

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey, FeedId
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import DevicesChanged
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.membership.events import MemberSilent
from gossipchat.cluster.membership.member_list import MembersChanged
from gossipchat.cluster.wire.datagrams import (
    DatagramMessage,
    SendDatagram,
    SendIndirectly,
)
from gossipchat.cluster.wire.frames import Frame

Link = int
"""The number that the driver assigns to a link. A process never reuses a number."""

# --- Events from the network ----------------------------------------------------------


class LinkOpened(Struct, frozen=True):
    """
    A link has completed its handshake and is ready for use.

    Both sides have proven their identity and their knowledge of the cluster key.
    """

    link: Link
    peer: AuthorKey
    dialed: bool
    """Whether this node opened the connection."""
    has_log: bool = True
    """Whether the peer stores logs, in a format that this node can read."""
    hello_sent_at: float = inf
    """When this node sent its hello, without which the peer cannot open its end."""


class LinkSilent(Struct, frozen=True):
    """
    The data on a link is not being acknowledged (see ``member.net.delivery``).

    The peer is unreachable or has crashed. The event repeats every half second for as
    long as the condition lasts.
    """

    link: Link


class SeedReached(Struct, frozen=True, kw_only=True):
    """
    A link has opened to a seed, the address through which the node wants to join.

    The driver responds to ``DialSeed`` with this event instead of ``LinkOpened``.
    """

    address: Address
    opened: LinkOpened


class SeedNotReached(Struct, frozen=True, kw_only=True):
    """
    The node could not open a link to a seed, the address that it wants to join.

    This is the driver's response to a ``DialSeed`` effect that failed.
    """

    address: Address
    reason: str
    is_local: bool = False
    """Whether the address turned out to be this node's own."""


class LinkEnded(Struct, frozen=True):
    """A link has closed."""

    link: Link
    reason: str | None
    """The reason in the ``Close`` frame, or None if the connection broke."""
    has_hung_up: bool = False
    """Whether the peer's host ended the connection with a FIN in the middle of the TLS
    session, as a kernel does for a process that has exited. Firewalls only reset."""


class LinkFault(IntEnum):
    """
    The way in which a link, or an attempt to open one, has failed.

    A higher value explains the lower ones. The values are part of the wire protocol.
    """

    UNKNOWN = 0
    STALLED = 1
    """The connection was made, but its data did not arrive."""
    NO_CONNECTION = 2
    """No TCP connection could be made."""
    REJECTED = 3
    """One side did not accept the other."""

    @classmethod
    def from_wire(cls, value: int) -> "LinkFault":
        """Convert a member's report, which may name a fault of a newer version."""
        return cls(value) if value <= max(cls) else cls.UNKNOWN


class DialFailed(Struct, frozen=True):
    """The link that a ``Dial`` effect requested could not be opened."""

    peer: AuthorKey
    reason: str
    fault: LinkFault = LinkFault.NO_CONNECTION


class FrameReceived(Struct, frozen=True):
    """A frame has arrived on a link and has been decoded."""

    link: Link
    frame: Frame


class FramesReceived(Struct, frozen=True):
    """
    A group of frames that were read together from one or more links.

    The frames from each link are in the order in which they were received.
    """

    frames: tuple[FrameReceived, ...]


class Drained(Struct, frozen=True):
    """
    A link's transport has written all pending frames and can accept more.

    One event can cover several ``SendFrames`` effects. The driver never delivers it
    while it is still carrying out the effects of another event.
    """

    link: Link


# --- Events from storage --------------------------------------------------------------


class Loaded(Struct, frozen=True):
    """The result of a ``Load`` effect. The first four fields repeat the request."""

    link: Link
    feed: FeedId
    first: int
    last: int
    batches: tuple[Batch, ...]
    """The stored batches that overlap the range, in order, up to the size limit. The
    first batch is included regardless of its size."""


class CorruptionFound(Struct, frozen=True):
    """A stored batch is corrupt and must be fetched again."""

    feed: FeedId
    segment: Segment


class Salvaged(Struct, frozen=True):
    """
    Encoded batches have been recovered from a corrupt database.

    Each one is verified and then accepted as if a neighbor had sent it.
    """

    batches: tuple[bytes, ...]


class FloorRaised(Struct, frozen=True):
    """
    The retention policy has deleted a feed's entries up to entry ``floor``.

    ``tip`` is the hash of the last deleted batch, and ``order_key`` is the highest
    timestamp that has been deleted.
    """

    feed: FeedId
    floor: int
    tip: bytes
    order_key: int


class BatchesErased(Struct, frozen=True):
    """
    Storage has erased the bodies of deleted messages from some batches.

    ``originals`` holds the batches' previous encodings, which are now out of date.
    """

    originals: tuple[bytes, ...]


class UptimeCounted(Struct, frozen=True):
    """The node has run for this many seconds since its database was created."""

    seconds: int


class JoinReported(Struct, frozen=True):
    """The node has told its program that it has joined, perhaps while still alone."""


class RelayingChanged(Struct, frozen=True, kw_only=True):
    """This node has started or stopped being a relayed member."""

    is_relayed: bool


class AlertHostsChanged(Struct, frozen=True):
    """These are now the nodes that have webhooks, which may include this one."""

    hosts: frozenset[AuthorKey]


class CompareLogs(Struct, frozen=True):
    """Ask the neighbors what this node lacks, unless they were asked since a time."""

    since: float


LinkEvent = LinkOpened | LinkSilent | LinkEnded | DialFailed | Drained
NetworkInput = FrameReceived | FramesReceived | DatagramMessage
StorageEvent = Loaded | CorruptionFound | Salvaged | FloorRaised | BatchesErased
LimitEvent = UptimeCounted | shared.PauseFetching
ChatEvent = (
    shared.Publish
    | shared.BatchesPersisted
    | shared.BatchesNotPersisted
    | shared.BackfillRequest
    | shared.ExpiryQuery
)
MembershipEvent = (
    MembersChanged
    | shared.RoundTrip
    | shared.WantLink
    | shared.SendOverLinks
    | JoinReported
)
RoutingEvent = shared.KeepLinks | shared.CloseLink
DriverEvent = (
    shared.Started
    | shared.LeaveRequest
    | shared.TimerFired
    | shared.Stalled
    | CompareLogs
)
Event = (
    LinkEvent
    | NetworkInput
    | StorageEvent
    | LimitEvent
    | ChatEvent
    | MembershipEvent
    | RoutingEvent
    | DriverEvent
    | DevicesChanged
    | AlertHostsChanged
    | RelayingChanged
)

# --- Effects --------------------------------------------------------------------------


class Dial(Struct, frozen=True):
    """Open a link. The driver responds with ``LinkOpened`` or ``DialFailed``."""

    peer: AuthorKey
    address: Address


class EndLink(Struct, frozen=True):
    """Send a ``Close`` frame and close the link. No ``LinkEnded`` event follows."""

    link: Link
    reason: str


class SendFrames(Struct, frozen=True):
    """Write frames to a link. The driver responds with ``Drained``."""

    link: Link
    frames: tuple[Frame, ...]


class Load(Struct, frozen=True):
    """
    Read the batches that overlap a range. The driver responds with ``Loaded``.

    The read must reflect every earlier ``Rename``.
    """

    link: Link
    """The link that the batches are for."""
    feed: FeedId
    first: int
    last: int
    max_bytes: int


_ForNetwork = Dial | EndLink | SendFrames | SendDatagram | SendIndirectly | MemberSilent
_ForChat = (
    shared.BatchesArrived
    | shared.ExpiredElsewhere
    | shared.FloorLearned
    | shared.HistoryFound
    | shared.RegisterChanged
    | shared.Rename
    | shared.ValidEntriesChanged
)
_ForDriver = Load | shared.StartTimer | shared.Notify | shared.Count
Effect = _ForNetwork | _ForChat | _ForDriver

# --- Notifications, which are wrapped in Notify ---------------------------------------


class ForkSeen(Struct, frozen=True):
    """
    A notification that a feed has forked at or before entry ``seq``.

    A fork means that a host was restored from a snapshot or cloned, or that an identity
    key was stolen.
    """

    feed: FeedId
    seq: int
    is_local: bool = False
    """Whether the feed is ours, which means that another process is using our key."""
