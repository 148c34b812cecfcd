"""The requests about the node, the cluster and the connection, and their results."""

from enum import StrEnum
from typing import Annotated, Any

from msgspec import Meta, field

from gossipchat.api.requests.base import (
    Access,
    Done,
    IsoTime,
    Number,
    Result,
    SingleRequest,
    StreamRequest,
)
from gossipchat.base.outages import OutageInfo, WarningNotice
from gossipchat.base.stability import Provisional, Stable, stable
from gossipchat.base.status import NodeStatus
from gossipchat.base.types import PersonId

MAX_SECONDS = 3600
"""Longest timeout that a request can specify."""

MemberName = Annotated[str, Meta(min_length=1)]
"""A member name. It need not be valid Unicode, because Serf allows arbitrary bytes."""


class Greeting(Result, frozen=True, kw_only=True):
    """The first line that a node sends."""

    gossipchat: Stable[str]
    """The node's version."""
    v: Stable[int]
    """The API version."""
    name: Stable[str]
    """The node's member name."""
    id: Stable[str]
    """The node's ID."""
    person: Stable[PersonId | None] = None
    """The person that the connection acts as, or None if the node has no chat."""
    nick: Stable[str | None] = None
    is_owner: bool = True
    start_command: str | None = None
    """For the owner's browser on the node's own computer, how to start the node."""
    description: str = "This device"
    """What the client calls the node, such as "The server hub" on a phone."""
    first_n: Stable[int] = 0
    """Lower arrival numbers are from a database that has been repaired or replaced."""

    def resume_warning(self, since: int | None) -> str | None:
        """Return a warning if following from an arrival number may skip messages."""
        if not since or since >= self.first_n:
            return None
        # What the new database has fetched is history, which no live stream delivers.
        return (
            "This node's database was repaired or replaced. Messages that you missed"
            " before that are not replayed; read them with `gossipchat history`."
        )


class VersionInfo(Result, frozen=True, kw_only=True):
    """The version numbers of gossipchat and of the client API."""

    gossipchat: Stable[str]
    v: Stable[int]
    time_ms: int
    """The node's clock in Unix milliseconds, to which ``written_ms`` refers."""


class StreamStopped(Result, frozen=True, kw_only=True):
    """The result of a ``stop`` request, which says whether the stream existed."""

    stopped: Stable[bool]
    """False if there was no such stream."""


class MemberInfo(Result, frozen=True, kw_only=True):
    """A member of the cluster."""

    name: Stable[str]
    id: Stable[str | None]
    """The node's ID, or None for a Serf agent."""
    address: Stable[str]
    relayed: Stable[bool]
    """Whether the member cannot accept connections. Its ``address`` then only
    identifies it, and cannot be dialed."""
    route: str
    """How this node's packets reach the member: ``direct`` (UDP), ``link``, ``lan`` (a
    relayed member on the same LAN), ``relay``, ``indirect`` (it answers only through
    others) or ``none``."""
    via: tuple[str, ...]
    """The relays on that route. For this node itself, its own relays."""
    status: Stable[str]
    """``alive``, ``suspect``, ``dead`` or ``left``. A 1.x release never adds values."""
    is_responding: Provisional[bool] = True
    """Whether the member is alive. A suspect, which includes a paused one, is not."""
    incarnation: int
    rtt_ms: Stable[float | None]
    """The round-trip time, or None if it is unmeasured or there is no direct path."""
    tags: Stable[dict[str, str]]
    since: Stable[IsoTime]
    """When the status last changed."""
    cause: str | None
    """For a dead member, ``crashed`` if its host confirmed that the process is gone,
    and otherwise ``unresponsive``."""
    time: IsoTime | None = None
    """When the change was seen, or None in the initial list."""
    is_server: bool = False
    """Whether the member is one of the team's servers."""
    parent: str | None = None
    """The neighbor through which this node gets the member's messages: its parent in
    that member's broadcast tree. None until a message has arrived over a link that is
    still open. A stream does not report changes of the parent."""
    has_seen_go: bool = False
    """Whether this node was running and awake when the member died or left. Otherwise,
    ``since`` may tell only when it noticed."""


class NodeInfo(Result, frozen=True, kw_only=True):
    """The node's configuration and internal state, in the sections of ``serf info``."""

    agent: dict[str, Any]
    event_handlers: tuple[str, ...]
    runtime: dict[str, Any]
    """Includes ``arguments_hash``, with which ``gossipchat chat`` checks whether the
    node was started with the same options."""
    serf: dict[str, Any]
    tags: dict[str, str]


class LogRecord(Result, frozen=True, kw_only=True):
    """A line of the node's log."""

    time: str
    level: str
    message: str


class SeedsJoined(Result, frozen=True, kw_only=True):
    """The number of seeds that responded."""

    joined: Stable[int]


class NodeLeft(Result, frozen=True, kw_only=True):
    """The node has left the cluster, and is about to exit."""

    has_only_copy: bool = False
    """Whether no other member has confirmed the node's latest messages."""
    has_unconfirmed_writes: bool = False
    """Whether no other member has stored its latest writes to the key-value store."""
    is_removed: bool = False
    """Whether the device has been removed from its team, and so cannot rejoin."""


class EventInfo(Result, frozen=True, kw_only=True):
    """A Serf user event."""

    name: Stable[str]
    payload: Stable[bytes]
    ltime: Stable[int]
    """Serf's Lamport time."""
    time: Stable[IsoTime]


class QueryReplyInfo(Result, frozen=True, kw_only=True):
    """An ack or a response to a Serf query."""

    sender: Stable[str] = field(name="from")
    payload: Stable[bytes | None]
    ack: Stable[bool]


class KeyOperation(StrEnum):
    """An operation on the keyrings of all members."""

    LIST = "list"
    INSTALL = "install"
    USE = "use"
    REMOVE = "remove"


class KeysInfo(Result, frozen=True, kw_only=True):
    """The result of a keyring operation."""

    primary: Stable[str]
    keys: Stable[dict[str, int]]
    """The number of members that have each key."""
    members: Stable[int]
    responded: Stable[int]
    errors: Stable[dict[str, str]]
    absent: Provisional[tuple[str, ...]] = ()
    """The members with a data directory that were not asked, because they are dead or
    have left."""


class TagsInfo(Result, frozen=True, kw_only=True):
    """The node's tags."""

    tags: Stable[dict[str, str]]


class ReachabilityInfo(Result, frozen=True, kw_only=True):
    """The members that did and did not respond to a reachability test."""

    acked: Stable[tuple[str, ...]]
    unresponsive: Stable[tuple[str, ...]]
    indirect: tuple[str, ...] = ()
    """Those of the unresponsive members that the node reaches through others."""


class RoundTripTime(Result, frozen=True, kw_only=True):
    """The estimated round-trip time between two members."""

    source: Stable[str] = field(name="from")
    to: Stable[str]
    ms: Stable[float]


@stable
class VersionRequest(
    SingleRequest[VersionInfo], frozen=True, kw_only=True, tag="version"
):
    """Return the versions of gossipchat and of the API."""

    access = Access.SIGNED_IN


@stable
class StopRequest(SingleRequest[StreamStopped], frozen=True, kw_only=True, tag="stop"):
    """
    Stop the stream with the given request ID.

    The response follows the ``end`` of that stream.
    """

    access = Access.SIGNED_IN

    stream: Stable[Number]


@stable
class ResumeRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="resume"):
    """
    Let a stream that has filled its ``window`` send as much again.

    This does nothing if the stream has ended.
    """

    access = Access.SIGNED_IN

    stream: Stable[Number]
    """The stream's request ID."""


@stable
class StatusRequest(SingleRequest[NodeStatus], frozen=True, kw_only=True, tag="status"):
    """Return the node's status."""

    access = Access.SIGNED_IN


@stable
class WatchStatusRequest(
    StreamRequest[NodeStatus], frozen=True, kw_only=True, tag="watch_status"
):
    """
    Stream the node's status, now and whenever it changes.

    Changes to the uptime, counters and other growing totals do not trigger an update.
    """

    access = Access.SIGNED_IN


class WatchNoticesRequest(
    StreamRequest[WarningNotice], frozen=True, kw_only=True, tag="watch_notices"
):
    """
    Stream a line for each warning that applies now, and for each beginning and end.

    An outage is announced once, however its warning changes, and is followed until
    nobody is missing.
    """

    access = Access.SIGNED_IN


class ClusterOutagesRequest(
    StreamRequest[OutageInfo], frozen=True, kw_only=True, tag="cluster_outages"
):
    """List the last 100 outages, and any older ones that are not over, oldest first."""

    access = Access.LOCAL


@stable
class MembersRequest(
    StreamRequest[MemberInfo], frozen=True, kw_only=True, tag="members"
):
    """List the members of the cluster, and optionally follow changes."""

    access = Access.SIGNED_IN

    follow: Stable[bool] = False
    names: tuple[str, ...] | None = None
    """Limit the initial list to these members."""
    query_tags: dict[str, str] = field(default_factory=dict)
    """Limit the initial list to the members that a ``query`` with these tags asks."""


class InfoRequest(SingleRequest[NodeInfo], frozen=True, kw_only=True, tag="info"):
    """Return the node's configuration and internal state."""

    access = Access.LOCAL


class StartOptions(Result, frozen=True, kw_only=True):
    """A node's command-line options other than ``--data``, with absolute paths."""

    options: tuple[str, ...]


class NodeOptionsRequest(
    SingleRequest[StartOptions], frozen=True, kw_only=True, tag="node_options"
):
    """Return the options that the node was started with. They may contain secrets."""

    access = Access.LOCAL


class MonitorRequest(
    StreamRequest[LogRecord], frozen=True, kw_only=True, tag="monitor"
):
    """List the node's recent log records, and optionally follow the log."""

    access = Access.LOCAL

    level: str = "info"
    follow: bool = False


class LeaveRequest(SingleRequest[NodeLeft], frozen=True, kw_only=True, tag="leave"):
    """
    Leave the cluster gracefully and stop the node.

    The response is sent once the other members have been notified.
    """

    access = Access.LOCAL


class JoinClusterRequest(
    SingleRequest[SeedsJoined], frozen=True, kw_only=True, tag="join_cluster"
):
    """Make one attempt to join the cluster through each of the given seeds."""

    access = Access.OWNER

    seeds: tuple[str, ...]


class ForgetRequest(SingleRequest[Done], frozen=True, kw_only=True, tag="forget"):
    """Remove a dead member from the member list of every node."""

    access = Access.LOCAL
    member_name_fields = ("name",)

    name: MemberName


@stable
class EventRequest(SingleRequest[EventInfo], frozen=True, kw_only=True, tag="event"):
    """Broadcast a Serf user event."""

    access = Access.LOCAL

    name: Stable[str]
    payload: Stable[bytes] = b""


@stable
class EventsRequest(StreamRequest[EventInfo], frozen=True, kw_only=True, tag="events"):
    """
    List recent Serf user events. If ``follow`` is set, stream new ones instead.

    Events are not stored, so the stream ends with an error if its reader falls too far
    behind.
    """

    access = Access.LOCAL

    follow: Stable[bool] = False


@stable
class QueryRequest(
    StreamRequest[QueryReplyInfo], frozen=True, kw_only=True, tag="query"
):
    """Send a Serf query, and stream the acks and responses as they arrive."""

    access = Access.LOCAL
    member_name_fields = ("nodes",)

    name: Stable[str]
    payload: Stable[bytes] = b""
    timeout: Stable[Annotated[float, Meta(gt=0, le=MAX_SECONDS)] | None] = None
    """Seconds to wait for responses. The default depends on the cluster's size."""
    nodes: Stable[tuple[MemberName, ...]] = ()
    """If not empty, only these members are asked."""
    tags: Stable[dict[str, str]] = field(default_factory=dict)
    """Regular expressions by tag name. Only the members that match all are asked."""


class KeysRequest(SingleRequest[KeysInfo], frozen=True, kw_only=True, tag="keys"):
    """List the cluster keys, or install, use or remove a key on all members."""

    access = Access.LOCAL

    operation: KeyOperation
    key: str | None = None
    """The key in base64."""
    force: bool = False
    """Whether to use or remove the key even if that could lock a member out. Otherwise
    the request fails with ``confirmation_needed``."""


@stable
class TagsRequest(SingleRequest[TagsInfo], frozen=True, kw_only=True, tag="tags"):
    """Set or remove tags on this node."""

    access = Access.LOCAL

    set: Stable[dict[str, str]] = field(default_factory=dict)
    remove: Stable[tuple[str, ...]] = ()


class ReachabilityRequest(
    SingleRequest[ReachabilityInfo], frozen=True, kw_only=True, tag="reachability"
):
    """Request an ack from every live member."""

    access = Access.LOCAL


class RttRequest(SingleRequest[RoundTripTime], frozen=True, kw_only=True, tag="rtt"):
    """Estimate the round-trip time between two members. ``b`` defaults to this node."""

    access = Access.LOCAL
    member_name_fields = ("a", "b")

    a: MemberName
    b: MemberName | None = None
