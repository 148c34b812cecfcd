"""
The messages of the Serf protocol, and their encoding.

A Serf message is a type byte followed by a Go struct. It travels in a memberlist user
message, or in the payload of a query or response. To add a message, define its class
and add it to ``SerfMessage``.

This module also encodes a member's tags, which memberlist calls *meta*, and the network
coordinate that is attached to acks.
"""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Annotated, Any, TypeVar, cast, get_args

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import go_codec as go
from gossipchat.cluster.wire.go_codec import (
    NAME,
    TEXT,
    U32,
    U64,
    GoStruct,
    GoType,
    Payload,
)
from gossipchat.cluster.wire.memberlist import MAX_META_BYTES, MAX_NODES, USER, Vsn

ACK_FLAG = 1
"""In a query, this flag requests acks. In a response, it marks an ack."""

NO_BROADCAST_FLAG = 2
"""This flag tells the receiver of a query not to gossip it."""

EVENT_SLOTS = 512
"""The size of Serf's ring buffer of recent user events."""

MAX_EVENTS = 8_192
"""Maximum number of slots, and of events, in a peer's ring buffer. Programs that embed
Serf can configure a larger buffer than the default."""

KEY_QUERIES = {action: f"_serf_{action}-key" for action in ("install", "use", "remove")}
"""The names of the queries that change keys. Serf agents crash if such a query has no
payload, so we neither accept nor send one."""

EMPTY_CONFLICT_RESPONSE = b"\x06\xc0"
"""The response to a name conflict query from a node that does not know the name."""

_STATE_TYPE = b"\x02"
_RELAY_TYPE = b"\x09"
_NODE_FILTER_TYPE = b"\x00"
_TAGS_MAGIC = b"\xff"

MessageT = TypeVar("MessageT")

_TAGS = go.mapping(TEXT, TEXT, max_items=256)
_LTIMES_BY_NAME = go.mapping(NAME, go.type_of(U64), max_items=MAX_NODES)
_NAMES = go.array(NAME)
_EVENT = go.struct(Name=TEXT, Payload=go.type_of(Payload))
_FLAG = replace(go.BOOL, omitempty=True)
_UDP_ADDRESS = go.struct(IP_Port=go.ADDRESS, Zone=TEXT)
_RELAY_HEADER = go.struct(DestAddr=_UDP_ADDRESS, DestName=NAME)
_VERSIONS = "ProtocolMin_ProtocolMax_ProtocolCur_DelegateMin_DelegateMax_DelegateCur"


# --- Intents, user events and push/pull state -----------------------------------------


class LeaveIntent(GoStruct, frozen=True, tag=0):
    """
    An announcement that a member is leaving.

    A forced leave uses the same message, so it may come from another member.
    """

    ltime: U64
    node: go.NonEmptyName
    prune: bool = False
    """Whether to remove the member from the member list immediately."""


class JoinIntent(GoStruct, frozen=True, tag=1):
    """An announcement that a member has joined."""

    ltime: U64
    node: go.NonEmptyName


class UserEventMessage(GoStruct, frozen=True, tag=3):
    """A user event, which is gossiped to all members."""

    ltime: U64
    name: str
    payload: Payload
    coalesce: bool = field(name="CC")
    """Whether receivers may deliver only the latest of several events of this name."""


MAX_AGE_MS = 2**53
"""The largest age that an event can be sent with. It marks an event as too old for any
member to deliver."""

_AGE = replace(go.uint(MAX_AGE_MS), omitempty=True)


class EventsAt(GoStruct, frozen=True):
    """The user events that share one Lamport time, as ``(name, payload)`` pairs."""

    ltime: U64
    events: Annotated[tuple[tuple[str, Payload], ...], go.array(_EVENT)]
    age_ms: Annotated[int, _AGE] = 0
    """The time since the first of the events was sent, or 0 if it is unknown. This is
    gossipchat's extension. Serf agents ignore it and never send it."""


_SLOT = go.type_of(EventsAt)


def _read_ring(value: Any) -> tuple[EventsAt, ...]:
    """Extract the occupied slots from Serf's ring buffer of events."""
    ring = value or ()
    if len(ring) > MAX_EVENTS:
        go.reject()
    occupied = [slot for slot in ring if slot is not None]
    if sum(len(slot.get(b"Events") or ()) for slot in occupied) > MAX_EVENTS:
        go.reject()
    return tuple(map(_SLOT.read, occupied))


def _write_ring(occupied: tuple[EventsAt, ...]) -> list[object]:
    """Lay out events as in Serf's ring buffer, with nil in the empty slots."""
    ring: list[object] = [None] * EVENT_SLOTS
    for events in occupied:
        index = events.ltime % EVENT_SLOTS
        if ring[index] is not None:
            go.reject()
        ring[index] = _SLOT.write(events)
    return ring


_RING = GoType(
    expected=f"a ring of up to {MAX_EVENTS} events", read=_read_ring, write=_write_ring
)


class SerfState(GoStruct, frozen=True, tag=2):
    """Serf's part of a push/pull: its Lamport clocks, intents and recent events."""

    ltime: U64
    status_ltimes: Annotated[dict[NodeName, int], _LTIMES_BY_NAME] = field(
        default_factory=dict
    )
    left_members: Annotated[tuple[NodeName, ...], go.array(NAME, MAX_NODES)] = ()
    event_ltime: U64 = 0
    events: Annotated[tuple[EventsAt, ...], _RING] = ()
    """The occupied slots of the ring buffer of recent events."""
    query_ltime: U64 = 0
    is_gossipchat: Annotated[bool, _FLAG] = field(default=False, name="gc")
    """Whether the sender is a gossipchat node. Serf agents ignore this extension."""
    voucher: Annotated[NodeName, replace(NAME, omitempty=True)] = field(
        default=NodeName(""), name="gcv"
    )
    """The sender's name, if it vouches for the members that it lists as alive. This is
    an extension too."""
    leaving_ltimes: Annotated[
        dict[NodeName, int], replace(_LTIMES_BY_NAME, omitempty=True)
    ] = field(default_factory=dict, name="gcl")
    """The time of the leave intent of each member that has not finished leaving. This
    is an extension too."""


# --- Queries --------------------------------------------------------------------------


class NodeFilter(Struct, frozen=True):
    """A filter that restricts a query to the members with the given names."""

    names: tuple[NodeName, ...]


class TagFilter(GoStruct, frozen=True, tag=1):
    """A filter that restricts a query to members whose tag matches an RE2 pattern."""

    tag: str
    expression: str = field(name="Expr")


Filter = NodeFilter | TagFilter | bytes
"""A query filter. One that cannot be decoded is kept as bytes and matches no member."""


def _read_filter(value: Any) -> Any:
    body = go.BYTES.read(value)
    if not body:
        # An empty filter crashes Serf agents, so we must not forward it.
        go.reject()
    with suppress(DecodeError, *go.CONVERSION_ERRORS):
        if not body.startswith(_NODE_FILTER_TYPE):
            return go.decode(go.readers(TagFilter), body)
        names = go.unpack_value(body[1:])
        if names is not None:
            return NodeFilter(_NAMES.read(names))
    return body


def _write_filter(query_filter: Filter) -> bytes:
    if isinstance(query_filter, NodeFilter):
        return _NODE_FILTER_TYPE + go.pack_value(_NAMES.write(query_filter.names))
    if isinstance(query_filter, TagFilter):
        return go.encode(query_filter)
    if not query_filter:
        go.reject()
    return query_filter


_FILTER = GoType(expected="a filter", read=_read_filter, write=_write_filter)


class Query(GoStruct, frozen=True, tag=4):
    """A query. Matching members respond to ``source`` until the timeout expires."""

    ltime: U64
    id: U32 = field(name="ID")
    source: Address = field(name="Addr_Port")
    source_node: NodeName
    filters: Annotated[tuple[Filter, ...], go.or_nil(go.array(_FILTER), nil=())]
    flags: U32
    relay_factor: go.U8
    timeout_ns: Annotated[int, go.uint(2**63 - 1)] = field(name="Timeout")
    name: str
    payload: Payload


class QueryResponse(GoStruct, frozen=True, tag=5):
    """An ack or response to a query, which is identified by ``ltime`` and ``id``."""

    ltime: U64
    id: U32 = field(name="ID")
    sender: NodeName = field(name="From")
    flags: U32
    payload: Payload


class ConflictMember(GoStruct, frozen=True, tag=6):
    """The response to a name conflict query: the responder's record for that name."""

    name: NodeName
    address: Address = field(name="Addr_Port")
    tags: Annotated[Mapping[str, str], _TAGS]
    status: go.U8
    vsn: Annotated[Vsn, go.array(go.BYTE)] = field(name=_VERSIONS)


class KeyRequest(GoStruct, frozen=True, tag=7):
    """The payload of a query that installs, uses or removes a key."""

    key: bytes


_NAMES_IF_ANY = replace(go.array(NAME), omitempty=True)


class KeyResponse(GoStruct, frozen=True, tag=8):
    """One member's response to a key query."""

    result: bool
    message: str
    """A human-readable explanation if the operation failed."""
    keys: Annotated[tuple[str, ...] | None, go.or_nil(go.array(TEXT))]
    """The installed keys in base64, or None if the response does not list them."""
    primary: str = field(name="PrimaryKey")
    absent: Annotated[tuple[NodeName, ...], _NAMES_IF_ANY] = ()
    """With a list of keys, the absent members that a change could lock out. This is
    gossipchat's extension. Serf agents ignore it and never send it."""


class Relay(Struct, frozen=True):
    """Ask the receiver to forward a message to the member ``node`` at ``address``."""

    address: Address
    node: NodeName
    inner: bytes
    """The encoded Serf message, starting with its type byte."""


# --- Network coordinates --------------------------------------------------------------


def _check_finite(value: Any) -> float:
    if value is None:
        return 0.0
    if type(value) not in (float, int) or not isfinite(value):
        go.reject()
    return float(value)


def _digest_or_empty(value: Any) -> bytes:
    return value if type(value) is bytes and len(value) <= 32 else b""


_FLOAT = GoType(expected="a finite number", read=_check_finite, write=_check_finite)
_VECTOR = go.array(_FLOAT, max_items=8, min_items=8)
_DIGEST = GoType(
    expected="a digest", read=_digest_or_empty, write=_digest_or_empty, omitempty=True
)


class Coordinate(GoStruct, frozen=True, tag=1):
    """A Vivaldi network coordinate, in seconds, sent as the payload of an ack."""

    vec: Annotated[tuple[float, ...], _VECTOR] = (0.0,) * 8
    error: Annotated[float, _FLOAT] = 1.5
    adjustment: Annotated[float, _FLOAT] = 0.0
    height: Annotated[float, _FLOAT] = 1e-5
    digest: Annotated[bytes, _DIGEST] = field(default=b"", name="gc")
    """A hash of the sender's member list. Serf agents ignore this extension."""


# --- Encoding and decoding ------------------------------------------------------------

Intent = LeaveIntent | JoinIntent
_Gossip = Intent | UserEventMessage | Query
_QueryPayload = ConflictMember | KeyRequest | KeyResponse
SerfMessage = _Gossip | _QueryPayload | SerfState | QueryResponse | Relay
_READERS = go.readers(*get_args(SerfMessage))


def encode_serf(message: SerfMessage | Coordinate) -> bytes:
    """
    Encode a Serf message as its type byte followed by its body.

    Raises:
        UsageError: The message is invalid or would crash a Serf agent.
    """
    if isinstance(message, Relay):
        return _encode_relay(message)
    if isinstance(message, Query) and _is_key_query_without_key(message):
        raise UsageError(
            f"cannot send the query {message.name} without a key:"
            " it would crash Serf agents"
        )
    return go.encode(message)


def decode_serf(body: bytes) -> SerfMessage:
    """
    Decode a Serf message that starts with its type byte.

    Raises:
        DecodeError: The message is invalid or would crash a Serf agent if forwarded.
    """
    if body.startswith(_RELAY_TYPE):
        return _decode_relay(body)
    message: SerfMessage = go.decode(_READERS, body, large=body.startswith(_STATE_TYPE))
    if isinstance(message, Query) and _is_key_query_without_key(message):
        raise DecodeError("query", message.name, "a key in its payload")
    return message


def decode_as(cls: type[MessageT], body: bytes | None) -> MessageT | None:
    """Decode a message of the given class, or return None for any other input."""
    readers = go.readers(cast(Any, cls))
    try:
        return cast(MessageT, go.decode(readers, body or b"", large=cls is SerfState))
    except DecodeError:
        return None


def user_message(body: bytes) -> bytes:
    """Wrap an encoded Serf message in a memberlist user message."""
    return bytes([USER]) + body


def encode_tags(tags: Mapping[str, str]) -> bytes:
    """
    Encode a member's tags as its meta field, preserving their order.

    Raises:
        UsageError: The tags are not valid text or exceed ``MAX_META_BYTES``.
    """
    try:
        meta = _TAGS_MAGIC + go.pack_value(_TAGS.write(tags))
    except go.CONVERSION_ERRORS:
        raise UsageError(
            f"tags must be valid UTF-8 and take at most {MAX_META_BYTES} bytes in total"
        ) from None
    if len(meta) > MAX_META_BYTES:
        raise UsageError(
            f"the tags take {len(meta)} bytes, but the limit is {MAX_META_BYTES};"
            " use fewer or shorter tags"
        )
    return meta


def decode_tags(meta: bytes) -> dict[str, str]:
    """
    Decode a member's meta field as tags.

    Raises:
        DecodeError: The tags are malformed. The caller can still accept the member.
    """
    if not meta.startswith(_TAGS_MAGIC):
        # Early versions of Serf sent only a role, and Serf still reads meta this way.
        return {"role": TEXT.read(meta)}
    try:
        return dict(_TAGS.read(go.unpack_value(meta[1:])))
    except go.CONVERSION_ERRORS:
        raise DecodeError("tags", meta, "a map of strings") from None


def _is_key_query_without_key(query: Query) -> bool:
    return not query.payload and query.name in KEY_QUERIES.values()


def _encode_relay(relay: Relay) -> bytes:
    if not relay.inner:
        raise UsageError("cannot relay an empty message")
    zone = ""
    header = _RELAY_HEADER.write(((relay.address, zone), relay.node))
    return _RELAY_TYPE + go.pack_value(header) + relay.inner


def _decode_relay(body: bytes) -> Relay:
    header, inner = go.unpack_head(body[1:])
    (address, _zone), node = _RELAY_HEADER.read(header)
    return Relay(address=address, node=node, inner=inner)
