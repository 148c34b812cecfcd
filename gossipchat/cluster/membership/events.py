"""
The inputs and outputs of the membership state machine, as frozen structs.

The ``Event`` union at the end of the module lists the inputs, and ``Effect`` lists the
outputs. Types that are shared with replication and chat are in
``gossipchat.cluster.effects``.
"""

from collections.abc import Hashable, Mapping
from enum import Enum, auto

from msgspec import Struct, field

from gossipchat.base.stability import Provisional, Stable, stable_enum
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster import effects
from gossipchat.cluster.effects import DevicesChanged
from gossipchat.cluster.wire.frames import MembershipFrame, ShortClaim
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    OUR_VSN,
    Alive,
    Dead,
    Message,
    Suspect,
    UserMessage,
)

# --- Members --------------------------------------------------------------------------


@stable_enum(may_grow=False)
class Status(Enum):
    """A member's status, as shown to users."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


class Member(Struct, frozen=True):
    """A snapshot of what this node knows about one member."""

    name: Stable[NodeName]
    address: Stable[Address]
    status: Stable[Status]
    incarnation: Stable[int]
    key: Stable[AuthorKey | None] = None
    """The member's identity key, or None if it is not a gossipchat node."""
    tags: Stable[dict[str, str]] = field(default_factory=dict)
    rtt: Stable[float | None] = None
    """The most recent round-trip time in seconds, or None if none was measured."""
    changed_at: float = 0.0
    """When the status last changed, on the clock that drives the state machine."""
    crash_confirmed: bool = False
    """Whether the member's process is known to have exited. If this is false, a dead
    member may only be unreachable."""
    versions: tuple[int, ...] = OUR_VSN
    """The lowest, highest and current version of memberlist's protocol that the member
    supports, followed by the same for Serf's."""
    is_indirect: bool = False
    """Whether the member answers this node's pings only through other members."""

    @property
    def is_live(self) -> bool:
        """Whether the member is alive or suspect."""
        return self.status is Status.ALIVE or self.status is Status.SUSPECT

    @property
    def is_responding(self) -> bool:
        """Whether the member is alive. A suspect, paused or not, does not respond."""
        return self.status is Status.ALIVE


# --- Events ---------------------------------------------------------------------------


class MembershipFrameReceived(Struct, frozen=True):
    """A peer sent a membership frame over a link."""

    peer: AuthorKey
    frame: MembershipFrame


class Detour(Struct, frozen=True, kw_only=True):
    """The two members from which a forwarded packet came."""

    origin: AuthorKey
    helper: AuthorKey


class PacketReceived(Struct, frozen=True):
    """A UDP packet was received and decoded. A compound packet has several messages."""

    source: Address
    messages: tuple[Message, ...]
    detour: Detour | None = None
    """The packet's path, if a helper forwarded it."""


class StreamReceived(Struct, frozen=True):
    """
    Another node opened a TCP stream and sent a ping, a push/pull or a user message.

    To respond, the handler must return ``RespondOnStream`` immediately, because the
    driver closes the stream once it has carried out this event's effects.
    """

    stream: Hashable
    source: Address
    message: Message


class StreamResponseReceived(Struct, frozen=True):
    """A response arrived on a stream that this node opened with ``OpenStream``."""

    stream: Hashable
    message: Message


class StreamFailed(Struct, frozen=True):
    """A stream that this node opened with ``OpenStream`` ended without a response."""

    stream: Hashable
    reason: str
    refused: bool = False
    """Whether the connection was refused, which suggests that nothing is listening."""
    silent: bool = False
    """Whether the host accepted the connection, and then neither sent anything nor
    closed it before the timeout. This suggests that the process is paused."""


class JoinClusterRequest(Struct, frozen=True):
    """Join a cluster by starting a push/pull with the node at the given address."""

    address: Address
    expected: NodeName = NO_NAME
    """The member that had the address, unless the address is a seed's."""


class ForgetMemberRequest(Struct, frozen=True):
    """Remove a dead or departed member from every node's member list."""

    name: NodeName


class AnnounceLeaveRequest(Struct, frozen=True):
    """Send a leave intent, but remain a full member until a ``LeaveRequest``."""


class ForceLeaveRequest(Struct, frozen=True):
    """Announce that a member has left, as ``serf force-leave`` does."""

    name: NodeName
    prune: bool
    """Whether to remove the member from the member lists as well."""


class PacketRejected(Struct, frozen=True):
    """An incoming packet could not be decrypted or decoded."""

    source: Address
    reason: str
    """A human-readable description of the problem."""
    unknown_key: bool = False
    """Whether the packet was encrypted with a key that is not in our keyring."""
    is_stalled: bool = False
    """Whether the input was only incomplete, as on a path with a wrong MTU."""


class AddressChanged(Struct, frozen=True):
    """The host's address has changed, so this node must advertise the new one."""

    address: Address
    route: str = ""
    """The value of the ``gc-route`` tag, or "" if the address is not a relayed one."""


class SyncRequest(Struct, frozen=True):
    """Start a push/pull with a member that cannot start one with this node."""

    address: Address


class ShareRecords(Struct, frozen=True):
    """Tell a member about others at once, because the flood may be at its limit."""

    to: NodeName
    about: tuple[NodeName, ...]


class RelayCongested(Struct, frozen=True):
    """A relay is running, but is behind with the packets that it has to forward."""

    seconds: float
    """How long this node has waited for a relay since the previous report."""
    has_detour: bool
    """Whether another relay keeps up. If not, a late ack proves nothing."""


class MemberSilent(Struct, frozen=True, kw_only=True):
    """Another state machine's packets to a member have gone unanswered."""

    key: AuthorKey
    seconds: float
    """How long the oldest of them has waited."""


class FellBehind(Struct, frozen=True, kw_only=True):
    """This node has been reading datagrams for a while without emptying its socket."""

    seconds: float
    """How long that has lasted since the previous report."""
    discards: bool
    """Whether the node discards the backlog, and with it any acks that it awaits."""


class IdentityChecked(Struct, frozen=True):
    """The TLS handshake that was requested with ``CheckIdentity`` has finished."""

    key: AuthorKey
    address: Address
    found: bool
    """Whether the node at the address proved that it holds the private key."""


# --- Requests from local clients ------------------------------------------------------
#
# Every request that has a ``request_id`` gets exactly one ``RequestCompleted`` or
# ``RequestRejected`` with the same ID. The replies to a query arrive before that, as
# ``QueryReplyReceived`` effects.


class UserEventRequest(Struct, frozen=True):
    """
    Broadcast a Serf user event to all members.

    The result is the event's Lamport time. The request waits while events are sent
    faster than the cluster can spread them. It is rejected if the event does not fit in
    one packet, or too many are waiting.
    """

    request_id: Hashable
    name: str
    payload: bytes
    coalesce: bool = True
    """Whether receivers may drop all but the newest event with this name."""


class QueryRequest(Struct, frozen=True):
    """
    Send a Serf query to all members, or to those that match the filters.

    The result is a ``QueryResult``, which is returned when every member in ``names``
    has responded, or else when the query times out.
    """

    request_id: Hashable
    name: str
    payload: bytes
    timeout: float | None = None
    """Seconds to wait for replies, or None to use Serf's default for this cluster
    size."""
    names: tuple[NodeName, ...] = ()
    """The members that should respond. If this is empty, names are not filtered."""
    tags: tuple[tuple[str, str], ...] = ()
    """Pairs of a tag name and a regular expression. A member responds only if it
    matches all of them."""
    acks: bool = False
    """Whether members should acknowledge the query as soon as they receive it."""
    relay_factor: int = 0
    """Number of other members through which each reply is also relayed."""


class LocalQueryResponse(Struct, frozen=True):
    """A local handler's response to a query. Only the first response is sent."""

    query: tuple[int, int]
    payload: bytes


class KeysRequest(Struct, frozen=True):
    """List or change the encryption keys of all members, producing a ``KeysResult``."""

    request_id: Hashable
    operation: str
    """One of ``list``, ``install``, ``use`` and ``remove``."""
    key: bytes | None = None
    """The key to install, use or remove, or None for ``list``."""
    is_check: bool = False
    """Whether to change nothing, and produce the ``Lockouts`` of the change instead."""


class KeyTaskDone(Struct, frozen=True):
    """The driver has finished a ``KeyTask``, successfully or not."""

    task: Hashable
    ok: bool
    message: str = ""
    """The error message, if the task failed."""
    keys: tuple[str, ...] = ()
    """Every key in the keyring, base64-encoded, starting with the primary key."""
    primary: str = ""


class TagsRequest(Struct, frozen=True):
    """
    Set or delete some of this node's tags.

    The result is the complete set of tags, including ``gc``. The request is rejected if
    the encoded tags would exceed 512 bytes.
    """

    request_id: Hashable
    put: Mapping[str, str]
    drop: tuple[str, ...] = ()
    withheld: frozenset[str] | None = None
    """The names of all the tags that are not to be advertised, or None to leave that as
    it is. Such a tag keeps its value and its room, but is not in the result."""


class ReachabilityRequest(Struct, frozen=True):
    """Test which live members acknowledge a query. The result is a ``Reachability``."""

    request_id: Hashable
    timeout: float | None = None


ClientRequest = (
    UserEventRequest | QueryRequest | KeysRequest | TagsRequest | ReachabilityRequest
)
SerfRequest = ClientRequest | LocalQueryResponse | KeyTaskDone


# --- Effects --------------------------------------------------------------------------


class Path(Enum):
    """The paths that a packet may take to a member that is behind a detour."""

    ANY = auto()
    """One copy is sent directly, and one through the member's helper."""
    DIRECT = auto()
    """The packet tests the direct path, or is part of an indirect ping."""
    DETOUR = auto()
    """The packet acks a ping that a helper forwarded, and must not pass for direct."""


class SendPacket(Struct, frozen=True):
    """Send one or more messages as a single UDP packet."""

    to: Address
    parts: tuple[bytes, ...]
    """The encoded messages, most important first. They fit in a 1400-byte packet
    together with the label and the encryption overhead."""
    crc: bool = False
    """Whether to prepend a checksum."""
    path: Path = Path.ANY
    helper: AuthorKey | None = None
    """A helper to try if none is known for the recipient."""


class OpenStream(Struct, frozen=True):
    """
    Open a TCP stream, send a ping or a push/pull, and wait for one response.

    Within ``timeout`` seconds, the driver must report exactly one
    ``StreamResponseReceived`` or ``StreamFailed`` with the same ``stream``.
    """

    stream: Hashable
    to: Address
    message: Message
    timeout: float
    expected: NodeName = NO_NAME
    """The member that had the address, if a stranger may have the address by now.
    Routing then checks who answers there first."""


class RespondOnStream(Struct, frozen=True):
    """Send an ack or a push/pull on an incoming stream, then close the stream."""

    stream: Hashable
    message: Message


class PersistMember(Struct, frozen=True):
    """Write a member's address and identity key to disk, for use after a restart."""

    name: NodeName
    address: Address
    key: AuthorKey | None = None
    wall_ms: int = 0
    """When the member was last seen, in Unix milliseconds. The driver fills this in."""
    left: bool = False
    """Whether the member left gracefully, in which case we do not try to reconnect."""
    route: str = ""
    """The member's ``gc-route`` tag, which includes its address on its own LAN."""
    status_ltime: int = 0
    """The Lamport time of the member's latest join or leave, or 0 if it is unknown."""
    is_ephemeral: bool = False
    """Whether the member has no data directory."""
    is_team_device: bool = False
    """Whether the member is on a team's roster, and so is remembered until removed."""

    @property
    def is_expected(self) -> bool:
        """Whether a restarted node lists the member as dead, rather than as left."""
        # An ephemeral member that went while this node was stopped has probably left.
        return not self.left and not self.is_ephemeral


class ForgetMember(Struct, frozen=True):
    """Delete the record that ``PersistMember`` wrote for a member."""

    name: NodeName


class PersistCounter(Struct, frozen=True):
    """Write a counter to disk so that it does not go backward after a restart."""

    what: str
    """The counter's name: ``incarnation``, ``clock``, ``event-clock``, ``event-heard``
    or ``query-heard``."""
    value: int


class CheckIdentity(Struct, frozen=True):
    """
    Use a TLS handshake to test whether the node at an address holds an identity key.

    The driver must report exactly one ``IdentityChecked``.
    """

    key: AuthorKey
    address: Address


class QueryReply(Struct, frozen=True):
    """One member's reply to a query: either a response or an ack with no payload."""

    sender: Stable[NodeName]
    payload: Stable[bytes | None]
    ack: Stable[bool]


class QueryReplyReceived(Struct, frozen=True):
    """Deliver one reply to the client that made a ``QueryRequest``."""

    request_id: Hashable
    reply: QueryReply


class KeyTask(Struct, frozen=True):
    """
    Apply an operation from a ``KeysRequest`` to the local keyring, and persist it.

    The driver must report a ``KeyTaskDone`` with the same ``task``.
    """

    task: Hashable
    operation: str
    key: bytes | None


SerfEffect = (
    effects.RequestCompleted | effects.RequestRejected | QueryReplyReceived | KeyTask
)


# --- Results, wrapped in RequestCompleted ---------------------------------------------


class QueryResult(Struct, frozen=True):
    """The number of acks and responses that a query received before it timed out."""

    acks: int
    responses: int


class KeysResult(Struct, frozen=True):
    """A summary of the members' responses to a ``KeysRequest``."""

    primary: Stable[str]
    """The primary key of most members, base64-encoded, or empty if none reported
    one."""
    keys: Stable[dict[str, int]]
    """The number of members that have each key. The keys are base64-encoded."""
    members: Stable[int]
    """The number of live members when the query was sent."""
    answered: Stable[int]
    """The number of members that responded."""
    problems: Stable[dict[NodeName, str]]
    """Errors and warnings, by member, including the members that did not respond."""
    absent: Provisional[tuple[NodeName, ...]] = ()
    """The members with a data directory that were not asked, because they are dead or
    have left."""


class Lockouts(Struct, frozen=True, kw_only=True):
    """The members that a ``use`` or a ``remove`` could lock out."""

    absent: dict[NodeName, NodeName]
    """Those that would miss the change, each with a member that remembers it."""
    behind: tuple[NodeName, ...]
    """The live members that have missed the previous step of the rotation."""


class Reachability(Struct, frozen=True):
    """The members that acknowledged a test query directly, and those that did not."""

    acked: Stable[tuple[NodeName, ...]]
    unresponsive: Stable[tuple[NodeName, ...]]
    indirect: tuple[NodeName, ...] = ()
    """Those of the unresponsive members that this node reaches through others."""


# --- Changes to the member list, reported together in MembersChanged ------------------


class MemberChanged(Struct, frozen=True):
    """A member was added, or its status, address, path, key or tags changed."""

    member: Member
    previous: Member | None
    """The member that had the name before the change, or None if the name is new."""
    reason: str = ""
    """An optional human-readable explanation, such as ``declared by bob``."""
    was_paused: bool = False
    """Whether a member that has just died was known to be paused (see ``pause``)."""
    was_refused: bool = False
    """Whether its host refused a connection, even if no witness has confirmed that."""

    @property
    def previous_status(self) -> Status | None:
        """The status before the change, or None if the member is new."""
        return None if self.previous is None else self.previous.status

    @property
    def is_new_status(self) -> bool:
        """Whether the member is new, or had another status before."""
        return self.previous is None or self.previous.status is not self.member.status


class MemberForgotten(Struct, frozen=True):
    """A member has been removed from the member list."""

    name: NodeName
    previous: Member | None = None
    """The member that was removed, or None if the name was not listed."""


class LeaveIntentChanged(Struct, frozen=True):
    """A live member has announced that it is leaving, or that it is staying."""

    name: NodeName


class NameChanged(Struct, frozen=True):
    """This node took its fallback name after a name conflict, or got its name back."""

    name: NodeName
    previous_name: NodeName
    preferred_name: NodeName | None
    """The name that this node is waiting to reclaim, or None if it just did so."""


class DeclaredDead(Struct, frozen=True):
    """This node learned that others had declared it dead, and has refuted that."""

    by: NodeName | None = None
    """The accuser, unless the report came in a member list, which does not name one."""


ListChange = (
    MemberChanged | MemberForgotten | LeaveIntentChanged | NameChanged | DeclaredDead
)


# --- Notifications, wrapped in Notify -------------------------------------------------


class Joined(Struct, frozen=True):
    """This node joined a cluster through the seed at the given address."""

    address: Address
    members: int
    """The number of members that the seed listed."""
    is_name_reused: bool = False
    """Whether the seed knew another node by our name. It then lists this node only
    after a check, which can take a second."""


class JoinFailed(Struct, frozen=True):
    """An attempt to join through the seed at the given address failed."""

    address: Address
    reason: str
    """A human-readable description of the problem."""


class LeaveDone(Struct, frozen=True):
    """This node has finished announcing its departure and can shut down."""


class UserEventReceived(Struct, frozen=True):
    """A new user event was received. This includes events that this node sent."""

    ltime: int
    name: str
    payload: bytes
    coalesce: bool
    forwardable: bytes | None = None
    """The event as a memberlist message, if it fits in a packet and is recent. A packet
    states no age, so an older event would be delivered by nodes that started later."""


class QueryReceived(Struct, frozen=True):
    """A query arrived. A local handler may answer it with ``LocalQueryResponse``."""

    query: tuple[int, int]
    """The query's Lamport time and ID."""
    name: str
    payload: bytes
    source: NodeName
    deadline: float
    """The latest time to respond, on the clock that drives the state machine."""


# --- Internal follow-ups --------------------------------------------------------------
#
# A handler returns one of these to trigger a handler in another module without
# importing it. ``Membership.handle`` processes them before it returns, so callers never
# see them.


class QueryFilterFailed(Struct, frozen=True, kw_only=True):
    """A query got no response, because this node could not evaluate its filter."""

    name: str
    reason: str


class BroadcastQueued(Struct, frozen=True):
    """A message was added to the gossip queues."""


class GossipSent(Struct, frozen=True):
    """A round of gossip has ended, so messages may have left the queues."""


class Spread(Struct, frozen=True):
    """A claim or an intent is new, so the other members must learn of it."""

    message: Alive | Suspect | Dead | UserMessage
    is_new_record: bool = False
    """Whether this alive message adds a member or changes its address or tags."""
    is_gossiped: bool = False
    """Whether the message is already in a gossip queue, because it is our own."""
    is_flooded: bool = False
    """Whether the claim has already been sent over the links, in a heal."""


class ClaimsRead(Struct, frozen=True):
    """A peer has sent us claims, and therefore does not need them from us."""

    peer: AuthorKey
    items: tuple[Alive | UserMessage | ShortClaim, ...]


class Suspected(Struct, frozen=True):
    """A member became suspect, or another accuser confirmed an existing suspicion."""

    suspicion: Suspect
    moves_deadline: bool = True
    """Whether the suspicion starts or changes the suspect's timeout."""


class SuspicionExpired(Struct, frozen=True):
    """The timer has expired for a suspect that must be checked before a verdict."""

    name: NodeName
    was_paused: bool


class SuspicionVerified(Struct, frozen=True):
    """This node's verification has found enough evidence that a suspect is dead."""

    name: NodeName


class MemberReturned(Struct, frozen=True):
    """A member that was considered dead is alive again."""

    name: NodeName


class MemberResponding(Struct, frozen=True):
    """A member has joined, moved or refuted a suspicion."""

    name: NodeName
    refuted: bool


class ClaimsUnconfirmed(Struct, frozen=True):
    """Members have not acked the pings that this node sent them after a pause."""


class NameClaimed(Struct, frozen=True):
    """An alive message has a new address or key for a known name, possibly our own."""

    claim: Alive


class NameVoteLost(Struct, frozen=True):
    """The cluster voted that this node's name belongs to another node."""

    rival: Alive


FollowUp = (
    BroadcastQueued
    | Spread
    | ClaimsRead
    | ClaimsUnconfirmed
    | GossipSent
    | Suspected
    | SuspicionExpired
    | SuspicionVerified
    | MemberResponding
    | MemberReturned
    | NameClaimed
    | NameVoteLost
)

StreamEvent = StreamReceived | StreamResponseReceived | StreamFailed
LinkEvent = effects.LinkMade | effects.LinkLost | MembershipFrameReceived
AddressEvent = AddressChanged | IdentityChecked
DepartureRequest = (
    AnnounceLeaveRequest
    | effects.LeaveRequest
    | ForgetMemberRequest
    | ForceLeaveRequest
)
NodeEvent = (
    effects.Started
    | effects.Stalled
    | RelayCongested
    | FellBehind
    | JoinClusterRequest
    | SyncRequest
    | ShareRecords
    | DevicesChanged
    | PacketRejected
)
Event = (
    PacketReceived
    | effects.TimerFired
    | StreamEvent
    | LinkEvent
    | AddressEvent
    | MemberSilent
    | SerfRequest
    | DepartureRequest
    | NodeEvent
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
    | ListChange
)
