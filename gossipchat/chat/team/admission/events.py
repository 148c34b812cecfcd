"""Events that the link admission state machine handles, and effects that it returns."""

from msgspec import Struct

from gossipchat.base.types import Address
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.sync.events import OfferStatementsRequest
from gossipchat.cluster import effects as shared
from gossipchat.cluster.membership.events import JoinClusterRequest
from gossipchat.cluster.replication import events as replication

# --- Events ---------------------------------------------------------------------------


class BeaconReceived(Struct, frozen=True):
    """
    A LAN discovery beacon has arrived, so the node should try to join its sender.

    The sender may be a device that was removed from the team.
    """

    address: Address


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
    | replication.SeedReached
    | replication.SeedNotReached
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
