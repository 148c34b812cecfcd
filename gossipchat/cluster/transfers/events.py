"""The events and effects of the state machine for transfer connections."""

from collections.abc import Sequence
from enum import Enum, auto
from math import inf

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster import effects as shared
from gossipchat.cluster.membership.events import MemberSilent
from gossipchat.cluster.transfers.path import TransferPath
from gossipchat.cluster.wire.datagrams import SendDatagram
from gossipchat.cluster.wire.frames import Frame, SegmentAck

# --- The transport --------------------------------------------------------------------


class DialTransfer(Struct, frozen=True):
    """Connect to a member, and report ``TransferOpened`` or ``TransferDialFailed``."""

    peer: AuthorKey
    address: Address


class TrustTransfer(Struct, frozen=True):
    """
    Exempt a member's transfer connection from the limits on unauthenticated peers.
    """

    connection: int


class SendTransferFrame(Struct, frozen=True):
    """Write a frame to a connection immediately."""

    connection: int
    frame: Frame
    ack: SegmentAck | None = None
    """Precedes the frame in the same write."""


class EndTransfer(Struct, frozen=True):
    """Close a connection. No ``TransferEnded`` follows."""

    connection: int
    reason: str


class TransferOpened(Struct, frozen=True):
    """A transfer connection has completed its handshake and is ready for use."""

    connection: int
    peer: AuthorKey
    dialed: bool


class TransferDialFailed(Struct, frozen=True):
    """An attempt to open a transfer connection to a member has failed."""

    peer: AuthorKey
    was_declined: bool = False
    """Whether something accepted the connection, and closed it during the handshake.
    A node of release 1.0.0 does that if it has no chat."""


class TransferFramesReceived(Struct, frozen=True):
    """Frames have arrived on a transfer connection."""

    connection: int
    frames: Sequence[Frame]
    tcp_round_trip: float = inf
    """With an ack, the round-trip time that the kernel has measured, if it tells."""


class TransferEnded(Struct, frozen=True):
    """A transfer connection has been closed by the peer, or has broken."""

    connection: int
    reason: str | None = None
    """The reason in the peer's ``Close`` frame, if it sent one."""


# --- Files and requests ---------------------------------------------------------------


class Flush(Struct, frozen=True):
    """Act on the calls that another state machine has made while handling an event."""


class Delivery(Struct, frozen=True):
    """A member's message about files, or a notice that its path has failed."""

    peer: AuthorKey
    data: bytes | None
    """The message, or None if messages to or from the member may have been lost."""


class FileInput(Struct, frozen=True):
    """What has happened for the state machine that transfers files, in order."""

    deliveries: Sequence[Delivery]


class RequestsReceived(Struct, frozen=True):
    """A message with requests or replies has arrived on a path."""

    path: TransferPath
    data: bytes


class PathUsable(Struct, frozen=True):
    """A path has been greeted, or has room again."""

    path: TransferPath


class PathLost(Struct, frozen=True):
    """A path has failed or has been closed."""

    path: TransferPath
    was_idle: bool
    """Whether the peer closed the path while it did not hold it. The peer has then
    ignored every request to which it has not replied."""


class PathObstacle(Enum):
    """Why there is no path to a member."""

    UNREACHABLE = auto()
    DECLINED = auto()
    """The member closes transfer connections during the handshake."""


class PathNotFound(Struct, frozen=True):
    """Every way to reach a member has failed."""

    peer: AuthorKey
    obstacle: PathObstacle


PathEvent = RequestsReceived | PathUsable | PathLost | PathNotFound


class RequestInput(Struct, frozen=True):
    """What has happened for the state machine that carries requests, in order."""

    events: Sequence[PathEvent]


# --- Unions ---------------------------------------------------------------------------

ConnectionEvent = (
    TransferOpened | TransferDialFailed | TransferFramesReceived | TransferEnded
)
Event = ConnectionEvent | Flush

ConnectionEffect = DialTransfer | TrustTransfer | SendTransferFrame | EndTransfer
Effect = (
    ConnectionEffect
    | FileInput
    | RequestInput
    | SendDatagram
    | MemberSilent
    | shared.StartTimer
    | shared.Count
)
