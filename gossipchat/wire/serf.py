"""
Serf's messages (intents, user events, queries ...), as values and as bytes.

They travel as memberlist's user messages, and inside the payloads of queries and their
responses: a type byte, then one struct. A new message needs its class and its place in
``SerfMessage``. Here, too, are a member's tags, which memberlist calls its meta, and
the network coordinate that an ack brings along.
"""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Annotated, Any, TypeVar, cast, get_args

from msgspec import Struct, field

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import go_codec as go
from gossipchat.wire.go_codec import NAME, TEXT, U32, U64, GoStruct, GoType, Payload
from gossipchat.wire.memberlist import MAX_META_BYTES, MAX_NODES, USER, Vsn

ACK_FLAG = 1
"""Query: acks are wanted. Response: this is an ack."""
NO_BROADCAST_FLAG = 2
"""Query: do not pass it on."""

EVENT_SLOTS = 512
"""The size of Serf's ring of recent events."""
MAX_EVENTS = 8_192
"""Slots of another's ring, and events in it: users of Serf's library set its size."""
KEY_QUERIES = {what: f"_serf_{what}-key" for what in ("install", "use", "remove")}
"""Serf looks into their payload without asking whether there is one."""

STATE, RELAY, TAGS = b"\x02", b"\x09", b"\xff"
EMPTY_CONFLICT_RESPONSE = b"\x06\xc0"
"""The conflict response of who knows nobody of that name."""

Kind = TypeVar("Kind")

_TAGS, _TIMES = (
    go.mapping(TEXT, TEXT, 256),
    go.mapping(NAME, go.type_of(U64), MAX_NODES),
)
_NAMES, _EVENT = go.array(NAME), go.struct(Name=TEXT, Payload=go.type_of(Payload))
_RELAY = go.struct(DestAddr=go.struct(IP_Port=go.ADDRESS, Zone=TEXT), DestName=NAME)
_VERSIONS = "ProtocolMin_ProtocolMax_ProtocolCur_DelegateMin_DelegateMax_DelegateCur"


class LeaveIntent(GoStruct, frozen=True, tag=0):
    """*node* is about to leave (or somebody wants it gone: the message doesn't say)."""

    ltime: U64
    node: go.NonEmptyName
    prune: bool = False


class JoinIntent(GoStruct, frozen=True, tag=1):
    """*node* has joined."""

    ltime: U64
    node: go.NonEmptyName


class EventsAt(GoStruct, frozen=True):
    """The user events (name, payload) of one Lamport time."""

    ltime: U64
    events: Annotated[tuple[tuple[str, Payload], ...], go.array(_EVENT)]


def _read_ring(ring: Any) -> Any:
    if len(ring := ring or ()) > MAX_EVENTS:
        go.reject()
    used = [slot for slot in ring if slot is not None]
    events = sum(len(slot.get(b"Events") or ()) for slot in used)
    return tuple(map(_SLOT.read, used)) if events <= MAX_EVENTS else go.reject()


def _write_ring(used: tuple[EventsAt, ...]) -> list[object]:
    """As it stands in Serf, with nil for free slots."""
    ring: list[object] = [None] * EVENT_SLOTS
    for at in used:
        slot = at.ltime % EVENT_SLOTS
        ring[slot] = _SLOT.write(at) if ring[slot] is None else go.reject()
    return ring


_SLOT = go.type_of(EventsAt)
_RING = GoType(f"a ring of up to {MAX_EVENTS} events", _read_ring, _write_ring)


class SerfState(GoStruct, frozen=True, tag=2):
    """The user state of a push/pull; *events* are the used slots of Serf's ring."""

    ltime: U64
    status_ltimes: Annotated[dict[NodeName, int], _TIMES] = field(default_factory=dict)
    left_members: Annotated[tuple[NodeName, ...], go.array(NAME, MAX_NODES)] = ()
    event_ltime: U64 = 0
    events: Annotated[tuple[EventsAt, ...], _RING] = ()
    query_ltime: U64 = 0


class UserEventMessage(GoStruct, frozen=True, tag=3):
    """Told to all members; *coalesce*: the last of one name will do."""

    ltime: U64
    name: str
    payload: Payload
    coalesce: bool = field(name="CC")


class NodeFilter(Struct, frozen=True):
    """Only these members answer."""

    names: tuple[NodeName, ...]


class TagFilter(GoStruct, frozen=True, tag=1):
    """Only members whose *tag* matches the regular expression (Go's RE2)."""

    tag: str
    expression: str = field(name="Expr")


Filter = NodeFilter | TagFilter | bytes
"""One that can't be read stays as it came, and matches nobody."""


def _read_filter(body: Any) -> Any:
    kind = (go.BYTES.read(body) or go.reject())[0]  # an empty one stops Serf's agents
    with suppress(DecodeError, *go.CONVERSION_ERRORS):
        if kind == 0 and (names := go.unpack_value(body[1:])) is not None:
            return NodeFilter(_NAMES.read(names))
        return go.decode(go.readers(TagFilter), body)
    return body


def _write_filter(wanted: Filter) -> bytes:
    if isinstance(wanted, NodeFilter):
        return b"\0" + go.pack_value(_NAMES.write(wanted.names))
    return go.encode(wanted) if isinstance(wanted, TagFilter) else wanted or go.reject()


_FILTERS = go.array(GoType("a filter", _read_filter, _write_filter))


class Query(GoStruct, frozen=True, tag=4):
    """Members are asked; answers go to *source* until *timeout_ns* is over."""

    ltime: U64
    id: U32 = field(name="ID")
    source: Address = field(name="Addr_Port")
    source_node: NodeName
    filters: Annotated[tuple[Filter, ...], go.or_nil(_FILTERS, ())]
    flags: U32
    relay_factor: go.U8
    timeout_ns: Annotated[int, go.uint(2**63 - 1)] = field(name="Timeout")
    name: str
    payload: Payload


class QueryResponse(GoStruct, frozen=True, tag=5):
    """An ack, or an answer, to the query (*ltime*, *id*)."""

    ltime: U64
    id: U32 = field(name="ID")
    sender: NodeName = field(name="From")
    flags: U32
    payload: Payload


class ConflictMember(GoStruct, frozen=True, tag=6):
    """How a member is listed by whoever answers about its name."""

    name: NodeName
    address: Address = field(name="Addr_Port")
    tags: Annotated[Mapping[str, str], _TAGS]
    status: go.U8
    vsn: Annotated[Vsn, go.array(go.BYTE)] = field(name=_VERSIONS)


class KeyRequest(GoStruct, frozen=True, tag=7):
    """The key that is to be installed, used or removed."""

    key: bytes


class KeyResponse(GoStruct, frozen=True, tag=8):
    """What became of a key query at one member; *message*: why not, for people."""

    result: bool
    message: str
    keys: Annotated[tuple[str, ...] | None, go.or_nil(go.array(TEXT))]
    """base64, as Serf prints them; None when nothing is listed."""
    primary: str = field(name="PrimaryKey")


class Relay(Struct, frozen=True):
    """Please pass *inner* (type byte and body) on to *address*."""

    address: Address
    node: NodeName
    inner: bytes


def _finite(value: Any) -> float:
    if type(value) in (float, int) and isfinite(value):
        return float(value)
    return 0.0 if value is None else go.reject()


def _digest(value: Any) -> bytes:
    return value if type(value) is bytes and len(value) <= 32 else b""


_FLOAT = GoType("a finite number", _finite, _finite)
_DIGEST = GoType("a digest", _digest, _digest, omitempty=True)


class Coordinate(GoStruct, frozen=True, tag=1):
    """An ack's payload: a place in Serf's network space (Vivaldi), in seconds."""

    vec: Annotated[tuple[float, ...], go.array(_FLOAT, 8, least=8)] = (0.0,) * 8
    error: Annotated[float, _FLOAT] = 1.5
    adjustment: Annotated[float, _FLOAT] = 0.0
    height: Annotated[float, _FLOAT] = 1e-5
    digest: Annotated[bytes, _DIGEST] = field(default=b"", name="gc")
    """Of the members that its sender knows: a field of our own, which agents skip."""


Intent = LeaveIntent | JoinIntent
_Gossip = Intent | UserEventMessage | Query
_Inner = ConflictMember | KeyRequest | KeyResponse
SerfMessage = _Gossip | _Inner | SerfState | QueryResponse | Relay
_MESSAGES = go.readers(*get_args(SerfMessage))


def encode_serf(message: SerfMessage | Coordinate) -> bytes:
    """Type byte and body. Raises UsageError for what would be unreadable or harmful."""
    match message:
        case Relay(inner=b""):
            raise UsageError("a relay needs a message to pass on")
        case Relay(address, node, inner):
            return RELAY + go.pack_value(_RELAY.write(((address, ""), node))) + inner
        case Query(name=name, payload=None | b"") if name in KEY_QUERIES.values():
            raise UsageError(f"{name} without a key would stop its receivers")
    return go.encode(message)


def decode_serf(body: bytes) -> SerfMessage:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if (kind := body[:1]) == RELAY:
        header, inner = go.unpack_head(body[1:])
        (address, _), node = _RELAY.read(header)
        return Relay(address, node, inner)
    message = go.decode(_MESSAGES, body, large=kind == STATE)
    is_empty = type(message) is Query and not message.payload
    if is_empty and message.name in KEY_QUERIES.values():
        raise DecodeError("query", message.name, "a key in its payload")
    return cast(SerfMessage, message)


def decode_as(kind: type[Kind], body: bytes | None) -> Kind | None:
    """The message in *body*; None unless it can be read, and is of that *kind*."""
    known = go.readers(cast(Any, kind))
    try:
        return cast(Kind, go.decode(known, body or b"", large=kind is SerfState))
    except DecodeError:
        return None


def user_message(body: bytes) -> bytes:
    """An encoded message of Serf's as one of memberlist's: a part of a packet."""
    return bytes([USER]) + body


def encode_tags(tags: Mapping[str, str]) -> bytes:
    """*tags* in their order as a member's meta. Raises UsageError above 512 bytes."""
    try:
        meta = TAGS + go.pack_value(_TAGS.write(tags))
    except go.CONVERSION_ERRORS:
        raise UsageError(f"tags are UTF-8, {MAX_META_BYTES} bytes in all") from None
    if len(meta) > MAX_META_BYTES:
        raise UsageError(
            f"the tags need {len(meta)} bytes, but {MAX_META_BYTES} is the most:"
            " use shorter or fewer ones"
        )
    return meta


def decode_tags(meta: bytes) -> dict[str, str]:
    """The tags in *meta*. Raises DecodeError; the member itself may be kept then."""
    if meta[:1] != TAGS:  # as in the first Serfs, and of plain memberlist nodes
        return {"role": TEXT.read(meta)}
    try:
        return dict(_TAGS.read(go.unpack_value(meta[1:])))
    except go.CONVERSION_ERRORS:
        raise DecodeError("tags", meta, "a map of strings") from None
