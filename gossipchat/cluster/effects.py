"""
Events and effects that are shared by membership, replication and chat.

Each of the three is a state machine that performs no I/O. Its ``handle`` method takes
an *event*, which describes something that happened, and returns *effects*, which
describe what the caller should do in response.

This module defines the types that all three use, and the messages that they exchange.
Such a message is an effect of one state machine, and ``gossipchat.cluster.member.peer``
passes it to another as an event. Types that belong to a single state machine are in its
own ``events`` module.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol, TypeVar

from msgspec import Struct

from gossipchat.base.errors import PermanentRefusalError, UsageError
from gossipchat.base.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.base.warnings import WarningKind
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import ValidRanges
from gossipchat.cluster.log.device_limits import DeviceLimits
from gossipchat.cluster.log.feed import Segment
from gossipchat.cluster.wire.frames import (
    InviteFrame,
    KeyValueFrame,
    MembershipFrame,
    TeamFrame,
)

EffectT = TypeVar("EffectT")


class Moment(Struct, frozen=True, gc=False):
    """A point in time on both the monotonic clock and the wall clock."""

    now: float
    """Seconds on the monotonic clock, which has an arbitrary starting point."""
    wall_ms: int
    """Milliseconds since the Unix epoch on the host's clock, which may be wrong."""


# --- Effects for the driver -----------------------------------------------------------


class StartTimer(Struct, frozen=True):
    """
    Ask the driver to deliver ``TimerFired(key)`` after ``delay`` seconds.

    Timers cannot be canceled. Instead, the key identifies what the timer was started
    for, such as a sequence number, so that the handler can ignore a stale timer.
    """

    key: Hashable
    delay: float


class Notify(Struct, frozen=True):
    """Ask the driver to report an event, which must be immutable, to its observers."""

    event: object


class RequestCompleted(Struct, frozen=True):
    """
    Return the result of a request to its caller.

    Each request is either completed or rejected, exactly once.
    """

    request_id: Hashable
    result: Any


class RequestRejected(Struct, frozen=True):
    """Report that a request failed."""

    request_id: Hashable
    reason: str
    """An explanation that can be shown to the user."""
    retry_after: float | None = None
    """Seconds after which a retry would be accepted, if that is known."""
    is_disk_failure: bool = False
    """Whether the request was valid, but could not be written to disk."""
    is_permanent: bool = False
    """Whether repeating the request cannot help."""

    @classmethod
    def caused_by(cls, request_id: Hashable, error: Exception) -> RequestRejected:
        """Reject a request because handling it has raised an error."""
        is_permanent = isinstance(error, UsageError | PermanentRefusalError)
        return cls(request_id=request_id, reason=str(error), is_permanent=is_permanent)


class Count(Struct, frozen=True):
    """Increment a counter, such as ``probes.failed``."""

    name: str
    amount: int = 1


class HandlingFailed(Struct, frozen=True):
    """
    A notification that handling one item of a group raised an exception.

    The item is dropped, and the others are still processed. See ``guarded``.
    """

    item: object
    exc: Exception


class InviteFrameReceived(Struct, frozen=True):
    """A peer has sent a frame with a joining device's invite request or its reply."""

    peer: AuthorKey
    frame: InviteFrame


# --- Events from the driver -----------------------------------------------------------


class Started(Struct, frozen=True):
    """The node has opened its database and bound its ports."""


class TimerFired(Struct, frozen=True):
    """A timer that was requested with ``StartTimer`` has expired."""

    key: Hashable


class Stalled(Struct, frozen=True):
    """
    This process was paused for ``gap`` seconds.

    The driver delivers this event after reading the input that arrived in the meantime.
    """

    gap: float


class LeaveRequest(Struct, frozen=True):
    """A request for this node to leave the cluster gracefully."""


# --- Messages from membership ---------------------------------------------------------


class WarningRaised(Struct, frozen=True):
    """A warning about a member that should be shown to the operator."""

    member: NodeName
    message: str
    kind: WarningKind
    subject: str = ""
    """Tells warnings apart that have the same member and kind."""


class WarningCleared(Struct, frozen=True):
    """An earlier ``WarningRaised`` that matches these fields no longer applies."""

    member: NodeName
    kind: WarningKind
    subject: str = ""


class RoundTrip(Struct, frozen=True):
    """The round-trip time to a member, as measured by a ping."""

    peer: AuthorKey
    seconds: float


class WantLink(Struct, frozen=True):
    """Open a link to a peer immediately, unless there already is one."""

    peer: AuthorKey
    address: Address


class SendOverLinks(Struct, frozen=True):
    """Send a frame to peers over the links that are already open."""

    frame: MembershipFrame | TeamFrame | KeyValueFrame
    to: tuple[AuthorKey, ...] = ()
    """The recipients. If this is empty, the frame is sent to all linked peers."""


# --- Messages from routing ------------------------------------------------------------


class KeepLinks(Struct, frozen=True):
    """
    Keep the links to these peers open, even if this node has too many links.

    The set of peers replaces the one from the previous ``KeepLinks``.
    """

    peers: frozenset[AuthorKey]


class CloseLink(Struct, frozen=True):
    """Close the link to a peer, if there is one."""

    peer: AuthorKey
    reason: str


class PauseFetching(Struct, frozen=True, kw_only=True):
    """Stop or resume taking log entries from the current link to a peer."""

    peer: AuthorKey
    is_paused: bool


# --- Messages from the team -----------------------------------------------------------


class DeviceRoster(Protocol):
    """What the gossip protocols need to know of a team's roster."""

    @property
    def devices(self) -> Mapping[AuthorKey, str]:
        """The devices that may be members, each with the ID of its person."""

    @property
    def servers(self) -> Mapping[AuthorKey, str]:
        """The part of ``devices`` that are servers."""

    @property
    def hosts(self) -> Mapping[AuthorKey, AuthorKey]:
        """The host of each current or former hosted device."""

    @property
    def former_devices(self) -> Iterable[tuple[str, AuthorKey]]:
        """Each person's ID, paired with each device that they no longer have."""

    def limits_for(self, local_key: AuthorKey) -> DeviceLimits:
        """Return where removals cut off the logs, for the node with the given key."""


class DevicesChanged(Struct, frozen=True, kw_only=True):
    """A team's devices may have changed. It does not occur in a shared-key cluster."""

    roster: DeviceRoster


# --- Messages from replication --------------------------------------------------------


class LinkMade(Struct, frozen=True):
    """A link to a peer has opened, possibly replacing an older one."""

    peer: AuthorKey


class LinkLost(Struct, frozen=True):
    """The link to a peer has closed."""

    peer: AuthorKey
    reason: str | None = None
    """The reason in the ``Close`` frame. None means that the connection ended without
    one, which suggests that the peer has crashed."""
    has_hung_up: bool = False
    """See ``LinkEnded.has_hung_up``."""


class HistoryEnd(Struct, frozen=True):
    """The last entry of a feed that is history on this node, rather than news."""

    feed: FeedId
    """The ID that the feed was signed with."""
    seq: int
    order_key: int


class HistoryFound(Struct, frozen=True):
    """A new database has learned where the history of some feeds ends."""

    ends: tuple[HistoryEnd, ...]


class ExpiredEntries(Struct, frozen=True, kw_only=True):
    """The start of a feed, which retention has deleted."""

    feed: FeedId
    """The ID that the feed was signed with."""
    last: int
    order_key: int
    """No deleted entry has a higher order key."""
    source: AuthorKey | None = None
    """The neighbor that reported the expiry, or None for this node's own retention."""
    earlier_sources: tuple[AuthorKey, ...] = ()
    """In a team, the devices through which ``source`` says that the report came."""
    is_history: bool = False
    """Whether ``source`` says that the entries existed before this node joined."""

    @property
    def sources(self) -> tuple[AuthorKey, ...]:
        """Every member that is known to have made the report, in order."""
        return () if self.source is None else (*self.earlier_sources, self.source)


MAX_LEARNED_FLOORS = 4096
"""Number of feeds for which a node remembers an expiry elsewhere. It keeps the newest,
because a reader that has missed an older one has almost certainly missed those too."""


class FloorLearned(Struct, frozen=True):
    """Entries that this node lacks have expired elsewhere. Chat saves this fact."""

    floor: ExpiredEntries
    """If its ``last`` is 0, the feed's floor has been withdrawn."""


class ExpiryNoticed(Struct, frozen=True):
    """A notification that live streams were told of news that expired elsewhere."""

    missed: tuple[ExpiredEntries, ...]


class ExpiredElsewhere(Struct, frozen=True):
    """Another member's retention has deleted news that this node lacks."""

    feed: FeedId
    """The ID that the feed was signed with."""


class BatchesArrived(Struct, frozen=True):
    """
    New batches from other nodes have been verified and assigned to their feeds.

    Chat persists them, then responds with ``BatchesPersisted`` or
    ``BatchesNotPersisted``.
    """

    batches: tuple[Batch, ...]
    live: frozenset[bytes] = frozenset()
    """The tips of the batches that were broadcast, rather than backfilled."""


class RegisterChanged(Struct, frozen=True):
    """
    A register has a new value, or has been evicted.

    This is also sent when a neighbor returns an outdated value of one of our own
    registers. See ``gossipchat.cluster.log.feed`` for what a register is.
    """

    feed: FeedId
    batch: Batch | None
    """The value, or None if the register was evicted to free up space."""


class Rename(Struct, frozen=True):
    """
    Move stored entries to another feed ID because a fork was discovered.

    Some of the entries may not have been written yet, and retention may have deleted
    others. The range consists of whole batches.

    The move is skipped if a different entry is stored at the start of the range. That
    happens when this node has just written an entry that conflicts with a clone's.
    """

    old: FeedId
    new: FeedId
    part: Segment
    """The entries to move."""
    first_hash: bytes | None = None
    """The tip of the first batch in the range, if it is known."""


class ValidEntriesChanged(Struct, frozen=True):
    """
    The set of valid entries in a team device's log may have changed.

    This follows every change to the stored feeds of a restricted device, including a
    ``Rename``. It does not occur in a shared-key cluster.
    """

    device: AuthorKey
    valid: ValidRanges | None
    """The device's entries that remain valid, or None if all of them do."""


# --- Messages from chat ---------------------------------------------------------------


class Publish(Struct, frozen=True):
    """Replicate a local batch, which must already be on disk or be a register value."""

    batch: Batch
    preceding: tuple[Batch, ...] = ()
    """The batches just before it in its feed, if they are to share its push."""


class Gap(NamedTuple):
    """An inclusive range of entries that this node lacks but a neighbor has."""

    feed: FeedId
    first: int
    last: int
    max_order_key: int | None = None
    """The timestamp of the feed's last entry, if a neighbor has reported it."""


class BackfillRequest(Struct, frozen=True):
    """A request to fetch the newest entries of each gap first, for a waiting user."""

    gaps: tuple[Gap, ...]


class ExpiryQuery(Struct, frozen=True):
    """A request to ask the neighbors whether an entry that none offers has expired."""

    feed: FeedId
    seq: int


class BatchesPersisted(Struct, frozen=True):
    """Batches from an earlier ``BatchesArrived`` have been written to disk."""

    batches: tuple[Batch, ...]


class BatchesNotPersisted(Struct, frozen=True):
    """Batches could not be written to disk, so replication must fetch them again."""

    batches: tuple[Batch, ...]


def guarded(
    item: object, handler: Callable[[], list[EffectT]]
) -> list[EffectT | Notify]:
    """
    Call the handler for one item of a group, isolating any exception it raises.

    Returns:
        The handler's effects, or a ``HandlingFailed`` notification if it raises.
    """
    try:
        return [*handler()]
    except Exception as exc:
        return [Notify(HandlingFailed(item=item, exc=exc))]
