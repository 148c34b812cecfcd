"""Events that the link admission state machine handles, and effects that it returns."""

from msgspec import Struct

from gossipchat import effects as shared
from gossipchat.identity.roster.events import RosterChanged
from gossipchat.membership.events import JoinClusterRequest
from gossipchat.replication import events as replication
from gossipchat.team.events import OfferStatementsRequest
from gossipchat.types import Address

# --- Events ---------------------------------------------------------------------------


class BeaconReceived(Struct, frozen=True):
    """
    A LAN discovery beacon has arrived, so the node should try to join its sender.

    The sender may be a device that was removed from the team.
    """

    address: Address


class SeedReached(Struct, frozen=True, kw_only=True):
    """
    A link has opened to a seed, the address through which the node wants to join.

    The driver responds to ``DialSeed`` with this event instead of ``LinkOpened``.
    """

    address: Address
    opened: replication.LinkOpened


class SeedNotReached(Struct, frozen=True, kw_only=True):
    """
    The node could not open a link to a seed, the address that it wants to join.

    This is the driver's response to a ``DialSeed`` effect that failed.
    """

    address: Address
    reason: str
    is_local: bool = False
    """Whether the address turned out to be this node's own."""


# --- Effects --------------------------------------------------------------------------


class DialSeed(Struct, frozen=True):
    """Open a link to whichever node is at an address."""

    address: Address


class TrustLink(Struct, frozen=True):
    """Stop applying the limits for unauthenticated peers to a link."""

    link: replication.Link


class Release(Struct, frozen=True):
    """
    Pass an event on to the other state machines, once admission has checked it.

    In a team, link events and join requests go to the admission state machine first.
    The other state machines therefore never see a link to a device that is not on the
    roster.
    """

    event: (
        replication.LinkOpened
        | replication.LinkEnded
        | replication.DialFailed
        | JoinClusterRequest
    )


# --- Unions ---------------------------------------------------------------------------

Intercepted = (
    replication.LinkOpened
    | replication.LinkEnded
    | JoinClusterRequest
    | BeaconReceived
    | SeedReached
    | SeedNotReached
)
"""The events that go to admission before any other state machine."""

Event = (
    Intercepted
    | replication.FrameReceived
    | RosterChanged
    | shared.RequestCompleted
    | shared.RequestRejected
    | shared.TimerFired
)

Effect = (
    DialSeed
    | TrustLink
    | Release
    | OfferStatementsRequest
    | replication.SendFrames
    | replication.EndLink
    | shared.StartTimer
    | shared.Notify
    | shared.Count
)
