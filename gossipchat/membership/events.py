"""
What goes into membership and what comes out of it: frozen values.

``Event`` lists all that goes in, ``Effect`` all that comes out; both unions are at the
end. What the other machines know too is in ``gossipchat.effects``.
"""

from collections.abc import Hashable, Mapping
from enum import Enum

from msgspec import Struct, field

from gossipchat import effects
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import MembershipFrame
from gossipchat.wire.memberlist import Alive, Message, Suspect

# --- members --------------------------------------------------------------------------


class Status(Enum):
    """A member's health as people are told it."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class Member(Struct, frozen=True):
    """What this node holds true of one member."""

    name: NodeName
    address: Address
    status: Status
    incarnation: int
    key: AuthorKey | None = None
    """Its identity; None for members that are not gossipchat."""
    tags: dict[str, str] = field(default_factory=dict)
    rtt: float | None = None
    """The last measured round trip in seconds; None when unmeasured."""
    changed_at: float = 0.0
    """When its status changed last, on the clock of those who handed in the events."""
    crash_confirmed: bool = False
    """It is dead, and its process is proven to have ended: others are only silent."""


# --- events ---------------------------------------------------------------------------


class MembershipFrameReceived(Struct, frozen=True):
    """
    *peer* said *frame* over a link. Links are replication's; without them membership
    gets along, slower.
    """

    peer: AuthorKey
    frame: MembershipFrame


class PacketReceived(Struct, frozen=True):
    """One datagram came from *source*, decoded (a compound brings several)."""

    source: Address
    messages: tuple[Message, ...]


class StreamReceived(Struct, frozen=True):
    """
    Somebody opened a stream and said *message* (Ping, PushPull or User).

    Answer with ``RespondOnStream(stream, …)`` in the same call, or not at all: the
    driver closes the stream after this event's effects.
    """

    stream: Hashable
    source: Address
    message: Message


class StreamResponseReceived(Struct, frozen=True):
    """The stream that ``OpenStream(stream, …)`` opened brought its answer."""

    stream: Hashable
    message: Message


class StreamFailed(Struct, frozen=True):
    """It brought none. *refused*: nothing listens there."""

    stream: Hashable
    reason: str
    refused: bool = False


class JoinClusterRequest(Struct, frozen=True):
    """Push/pull with whoever is at *address*, to join."""

    address: Address


class ForgetMemberRequest(Struct, frozen=True):
    """Forget a dead member, everywhere."""

    name: NodeName


class PacketRejected(Struct, frozen=True):
    """A datagram from *source* could not be read; *why* is a sentence for people."""

    source: Address
    reason: str
    unknown_key: bool = False
    """Whether it was sealed with a key that we don't have."""


class AddressChanged(Struct, frozen=True):
    """This machine has another address: we are reached at *address* from now on."""

    address: Address


class IdentityChecked(Struct, frozen=True):
    """A TLS handshake has *found* the owner of *key* at *address*, or has not."""

    key: AuthorKey
    address: Address
    found: bool


# --- requests: what the node's own people and programs ask, as Serf's users do.
#
# Each carries *ask*, and is answered by exactly one ``Answered`` or ``Declined`` with
# the same; a query's replies come before it as ``QueryReplyReceived``.


class UserEventRequest(Struct, frozen=True):
    """
    Tell all members of a user event.

    ``Answered(ask, ltime)``; ``Declined`` when it is too long for one packet.
    """

    request_id: Hashable
    name: str
    payload: bytes
    coalesce: bool = True
    """Whether receivers may drop all but the newest of that name."""


class QueryRequest(Struct, frozen=True):
    """
    Ask all members, or those that pass the filters.

    ``Answered(ask, QueryResult(…))`` comes after *timeout* seconds (None: Serf's
    default for the size of the cluster).
    """

    request_id: Hashable
    name: str
    payload: bytes
    timeout: float | None = None
    names: tuple[NodeName, ...] = ()
    """Only these members answer; empty: all."""
    tags: tuple[tuple[str, str], ...] = ()
    """(tag, regular expression): only members whose tags match all of them."""
    acks: bool = False
    relay_factor: int = 0
    """Each answer also comes through so many other members."""


class LocalQueryResponse(Struct, frozen=True):
    """A local program answers the query that ``QueryReceived`` told of; once at most."""

    query: tuple[int, int]
    payload: bytes


class KeysRequest(Struct, frozen=True):
    """
    Change or list the keys of all members: ``Answered(ask, KeysResult(…))``.

    *operation*: ``list``, ``install``, ``use`` or ``remove``; *key*: None to list.
    """

    request_id: Hashable
    operation: str
    key: bytes | None = None


class KeyTaskDone(Struct, frozen=True):
    """The driver has carried out ``KeyTask(task, …)``, or could not: *message*."""

    task: Hashable
    ok: bool
    message: str = ""
    keys: tuple[str, ...] = ()
    """All keys in the ring, base64, the primary first."""
    primary: str = ""


class TagsRequest(Struct, frozen=True):
    """
    Change our tags: ``Answered(ask, tags)`` with all of them, ``gc`` included.

    ``Declined`` above 512 bytes, and for the tag ``gc``, which is not for people.
    """

    request_id: Hashable
    put: Mapping[str, str]
    drop: tuple[str, ...] = ()


class ReachabilityRequest(Struct, frozen=True):
    """Whom does a query reach? ``Answered(ask, Reachability(…))``."""

    request_id: Hashable
    timeout: float | None = None


_Asked = (
    UserEventRequest | QueryRequest | KeysRequest | TagsRequest | ReachabilityRequest
)
SerfRequest = _Asked | LocalQueryResponse | KeyTaskDone


# --- effects --------------------------------------------------------------------------


class SendPacket(Struct, frozen=True):
    """
    Send *parts* (encoded messages, most important first) to *to* as one datagram.

    They are kept within the budget that label and encryption leave of 1400 bytes.
    *crc*: put a checksum in front (memberlist does so on gossip only).
    """

    to: Address
    parts: tuple[bytes, ...]
    crc: bool = False


class OpenStream(Struct, frozen=True):
    """
    Dial *to*, send *message* (Ping or PushPull), wait for one answer.

    Exactly one ``StreamResponseReceived`` or ``StreamFailed`` with the same *stream*
    follows, within *timeout* seconds.
    """

    stream: Hashable
    to: Address
    message: Message
    timeout: float


class RespondOnStream(Struct, frozen=True):
    """Send *message* (Ack or PushPull) on the stream, then close it."""

    stream: Hashable
    message: Message


class PersistMember(Struct, frozen=True):
    """Keep on disk where *name* lives and (when tagged) which key it has."""

    name: NodeName
    address: Address
    key: AuthorKey | None = None
    wall_ms: int = 0
    """When it was last alive; the driver fills it in."""
    left: bool = False
    """It said goodbye: there is nobody to look for at *address*."""


class ForgetMember(Struct, frozen=True):
    """Remove what ``PersistMember`` kept of *name*."""

    name: NodeName


class PersistCounter(Struct, frozen=True):
    """
    Keep *value* under *what* on disk, and raise it above that at the next start.

    *what* is ``incarnation``, ``clock``, ``event-clock``, ``event-heard`` or
    ``query-heard``.
    """

    what: str
    value: int


class CheckIdentity(Struct, frozen=True):
    """Dial *address* to see whether *key* is there; one ``IdentityChecked`` follows."""

    key: AuthorKey
    address: Address


class QueryReply(Struct, frozen=True):
    """One member's answer; an *ack* says that the query came, and has no payload."""

    sender: NodeName
    payload: bytes | None
    ack: bool


class QueryReplyReceived(Struct, frozen=True):
    """The query *ask* was answered once more."""

    request_id: Hashable
    reply: QueryReply


class KeyTask(Struct, frozen=True):
    """
    Change the key ring as *operation* says (see ``KeysRequest``), in memory and on
    disk, and answer with ``KeyTaskDone(task, …)``.
    """

    task: Hashable
    operation: str
    key: bytes | None


SerfEffect = (
    effects.RequestCompleted | effects.RequestRejected | QueryReplyReceived | KeyTask
)


# --- outcomes (inside Answered) -------------------------------------------------------


class QueryResult(Struct, frozen=True):
    """Nobody's answer counts any more."""

    acks: int
    responses: int


class KeysResult(Struct, frozen=True):
    """What became of the keys."""

    primary: str
    """The key that most members seal with, base64; empty when nobody says."""
    keys: dict[str, int]
    """How many members have each key, base64."""
    members: int
    """Members that were asked."""
    answered: int
    problems: dict[NodeName, str]
    """Those that could not, and why; those that said nothing are not among them."""


class Reachability(Struct, frozen=True):
    """Who has acked, and which living member has not."""

    acked: tuple[NodeName, ...]
    unresponsive: tuple[NodeName, ...]


# --- happenings (inside Notify) -------------------------------------------------------


class MemberChanged(Struct, frozen=True):
    """A member's status, address, key or tags changed; *was* None: it is new."""

    member: Member
    previous_status: Status | None
    reason: str = ""
    """For people, where the status does not say it all: ``declared by bob``."""


class Joined(Struct, frozen=True):
    """The push/pull with *address* worked; *members* came with it."""

    address: Address
    members: int


class JoinFailed(Struct, frozen=True):
    """It did not; *why* is a sentence for people."""

    address: Address
    reason: str


class NameChanged(Struct, frozen=True):
    """This node is called *name* from now on, no longer *before*."""

    name: NodeName
    previous_name: NodeName
    preferred_name: NodeName | None
    """Its own name, while another member has that; None: it is *name*."""


class LeaveDone(Struct, frozen=True):
    """Our leaving has been passed on as often as it needs."""


class UserEventReceived(Struct, frozen=True):
    """A user event, somebody's or our own, each once."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool


class QueryReceived(Struct, frozen=True):
    """
    A query that local programs may answer (``LocalQueryResponse``) before *deadline*, a
    moment on the clock of ``handle``.
    """

    query: tuple[int, int]
    """Its Lamport time and number."""
    name: str
    payload: bytes
    source: NodeName
    deadline: float


# --- What one rule tells the others: ``Membership.handle`` hands it on before it
# returns, so none of this ever leaves the machine.


class BroadcastQueued(Struct, frozen=True):
    """Something new waits to be gossiped; *about* a member, if it is a claim."""

    about: NodeName | None = None
    urgent: bool = False
    """Whether it should not wait for the next gossip tick."""


class Suspected(Struct, frozen=True):
    """*suspicion* of a member was believed, or confirms an earlier one."""

    suspicion: Suspect
    moves_deadline: bool = True
    """Whether the suspect's time begins with it, or gets shorter."""


class MemberReturned(Struct, frozen=True):
    """*name*, which was shown dead, is alive again."""

    name: NodeName


class NameClaimed(Struct, frozen=True):
    """*claim* gives a known name, perhaps ours, another address or key."""

    claim: Alive


class NameVoteLost(Struct, frozen=True):
    """Most members hold *rival* to be the one of our name."""

    rival: Alive


FollowUp = BroadcastQueued | Suspected | MemberReturned | NameClaimed | NameVoteLost

SharedEvent = (
    effects.Started | effects.TimerFired | effects.Stalled | effects.LeaveRequest
)
NetworkEvent = (
    PacketReceived
    | PacketRejected
    | StreamReceived
    | StreamResponseReceived
    | StreamFailed
)
LinkEvent = effects.LinkMade | effects.LinkLost | MembershipFrameReceived
AddressEvent = AddressChanged | IdentityChecked
Event = (
    SharedEvent
    | NetworkEvent
    | LinkEvent
    | AddressEvent
    | JoinClusterRequest
    | ForgetMemberRequest
    | SerfRequest
)

NetworkEffect = SendPacket | OpenStream | RespondOnStream | CheckIdentity
LinkEffect = effects.SendOverLinks | effects.RoundTrip | effects.WantLink
DiskEffect = PersistMember | ForgetMember | PersistCounter
ReportEffect = effects.Notify | effects.Count | SerfEffect
Effect = (
    NetworkEffect
    | LinkEffect
    | DiskEffect
    | ReportEffect
    | effects.StartTimer
    | FollowUp
)
