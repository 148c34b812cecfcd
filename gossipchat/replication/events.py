"""
What goes into replication and what comes out of it.

What it says to membership and chat, and hears of them, is in ``gossipchat.effects``.
"""

from msgspec import Struct

from gossipchat import effects as shared
from gossipchat.log.batch import Batch
from gossipchat.log.feed import Segment
from gossipchat.types import Address, AuthorKey, FeedId
from gossipchat.wire.datagrams import DatagramMessage, SendDatagram
from gossipchat.wire.frames import Frame

Link = int
"""The driver's number of a link; never used twice in a process."""

# --- events: links --------------------------------------------------------------------


class LinkOpened(Struct, frozen=True):
    """Both sides have proven identity and cluster key. *dialled*: by us."""

    link: Link
    peer: AuthorKey
    dialed: bool
    has_log: bool = True
    """Whether the peer keeps what people say."""
    is_older: bool = False
    """Whether *peer* speaks an older version of links."""


class LinkSilent(Struct, frozen=True):
    """
    The network does not take what was sent, though TCP has said it again and again.
    Comes every half second while that is so; the peer is cut off, or gone.
    """

    link: Link


class LinkEnded(Struct, frozen=True):
    """The link is gone. *reason*: of its CLOSE frame; None: it just broke."""

    link: Link
    reason: str | None


class DialFailed(Struct, frozen=True):
    """What ``Dial(peer, …)`` asked for did not come about."""

    peer: AuthorKey
    reason: str


class FrameReceived(Struct, frozen=True):
    """One frame, read from its bytes."""

    link: Link
    frame: Frame


class FramesReceived(Struct, frozen=True):
    """Frames that came together, over any links; those of each link in order."""

    frames: tuple[FrameReceived, ...]


class Drained(Struct, frozen=True):
    """
    The transport has handed on all that the last ``SendFrames`` gave it.

    One comes for each ``SendFrames`` (or fewer, when several were under way),
    never before the effects of the event under way are carried out.
    """

    link: Link


# --- events: the disk -----------------------------------------------------------------


class Loaded(Struct, frozen=True):
    """
    The runs that overlap what ``Load`` asked for, ascending, as many as fit.

    At least one, however large; empty when there are none (any more).
    """

    link: Link
    feed: FeedId
    first: int
    last: int
    batches: tuple[Batch, ...]


class CorruptionFound(Struct, frozen=True):
    """One *run* of *feed* has rotted on disk: it must come again."""

    feed: FeedId
    segment: Segment


class Salvaged(Struct, frozen=True):
    """
    Runs that stood in a database which was damaged, as they could be read: each that
    its seal proves is taken as if a neighbour had brought it.
    """

    batches: tuple[bytes, ...]


class FloorRaised(Struct, frozen=True):
    """Retention has let go of *feed* up to entry *floor*, whose hash is *tip*."""

    feed: FeedId
    floor: int
    tip: bytes


_OfLinks = LinkOpened | LinkSilent | LinkEnded | DialFailed | Drained
_OfOthers = FrameReceived | FramesReceived | DatagramMessage
_OfDisk = Loaded | CorruptionFound | Salvaged | FloorRaised
_OfChat = (
    shared.Publish
    | shared.BatchesPersisted
    | shared.BatchesNotPersisted
    | shared.BackfillRequest
)
_OfMembers = (
    shared.MemberIdentified | shared.RoundTrip | shared.WantLink | shared.SendOverLinks
)
_OfDriver = shared.Started | shared.LeaveRequest | shared.TimerFired | shared.Stalled
Event = _OfLinks | _OfOthers | _OfDisk | _OfChat | _OfMembers | _OfDriver

# --- effects --------------------------------------------------------------------------


class Dial(Struct, frozen=True):
    """Open a link to *peer*; ``LinkOpened`` or ``DialFailed`` follows."""

    peer: AuthorKey
    address: Address


class EndLink(Struct, frozen=True):
    """Send CLOSE(*reason*) and end the link; no ``LinkEnded`` follows."""

    link: Link
    reason: str


class SendFrames(Struct, frozen=True):
    """Write these; ``Drained`` follows when the transport has taken them on."""

    link: Link
    frames: tuple[Frame, ...]


class Load(Struct, frozen=True):
    """Read runs of *feed* overlapping *first* to *last* from disk, for *link*."""

    link: Link
    feed: FeedId
    first: int
    last: int
    max_bytes: int


_ForNetwork = Dial | EndLink | SendFrames | SendDatagram
_ForChat = shared.BatchesArrived | shared.RegisterChanged | shared.Rename
_ForDriver = Load | shared.StartTimer | shared.Notify | shared.Count
Effect = _ForNetwork | _ForChat | _ForDriver

# --- happenings (inside Notify), beside LinkMade and LinkLost -------------------------


class ForkSeen(Struct, frozen=True):
    """An author's feed parts before *seq*: a cloned machine, or a stolen key."""

    feed: FeedId
    seq: int
    is_local: bool = False
    """It is this node's own: somebody else speaks in its name."""
