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
    """A LAN discovery beacon has arrived. Its sender may be a removed device."""

    address: Address


class SeedReached(Struct, frozen=True, kw_only=True):
    """The link that ``DialSeed`` requested is open. This replaces ``LinkOpened``."""

    address: Address
    opened: replication.LinkOpened


class SeedNotReached(Struct, frozen=True, kw_only=True):
    """The link that ``DialSeed`` requested could not be opened."""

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
    """Pass an event that admission intercepted on to the other state machines."""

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
