"""
Serf's messages (intents, user events, queries ...), as values and as bytes.

They travel as memberlist's user messages, and inside the payloads of queries and their
responses: a type byte, then one struct. A new message needs its class, its row in
``_LAYOUTS`` and its place in ``SerfMessage``. Here, too, are a member's tags, which
memberlist calls its meta, and the network coordinate that an ack brings along.
"""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Any, TypeVar

from msgspec import Struct, field
from msgspec.structs import astuple

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import fields as go
from gossipchat.wire.fields import BOOL, NAME, PAYLOAD, TEXT, U32, U64, GoType, Layout
from gossipchat.wire.memberlist import MAX_META_BYTES, MAX_NODES, USER, Vsn

ACK_FLAG = 1
"""Query: acks are wanted. Response: this is an ack."""
NO_BROADCAST_FLAG = 2
"""Query: do not pass it on."""

EVENT_SLOTS = 512
"""The size of Serf's ring of recent events."""
MAX_EVENTS = 8_192
"""Slots of another's ring, and events in it: users of Serf's library set its size."""
KEY_QUERIES = ("_serf_install-key", "_serf_use-key", "_serf_remove-key")
"""Serf looks into their payload without asking whether there is one."""

STATE, RELAY, TAGS = b"\x02", b"\x09", b"\xff"
NOBODY = b"\x06\xc0"
"""The conflict response of who knows nobody of that name."""

Kind = TypeVar("Kind")


class LeaveIntent(Struct, frozen=True):
    """*node* is about to leave (or somebody wants it gone: the message doesn't say)."""

    ltime: int
    node: NodeName
    prune: bool = False


class JoinIntent(Struct, frozen=True):
    """*node* has joined."""

    ltime: int
    node: NodeName


class EventsAt(Struct, frozen=True):
    """The user events (name, payload) of one Lamport time."""

    ltime: int
    events: tuple[tuple[str, bytes | None], ...]


class SerfState(Struct, frozen=True):
    """The user state of a push/pull; *events* are the used slots of Serf's ring."""

    ltime: int
    status_ltimes: dict[NodeName, int] = field(default_factory=dict)
    left_members: tuple[NodeName, ...] = ()
    event_ltime: int = 0
    events: tuple[EventsAt, ...] = ()
    query_ltime: int = 0


class UserEventMessage(Struct, frozen=True):
    """Told to all members; *coalesce*: the last of one name will do."""

    ltime: int
    name: str
    payload: bytes | None
    coalesce: bool


class NodeFilter(Struct, frozen=True):
    """Only these members answer."""

    names: tuple[NodeName, ...]


class TagFilter(Struct, frozen=True):
    """Only members whose *tag* matches the regular expression (Go's RE2)."""

    tag: str
    expression: str


class UnknownFilter(Struct, frozen=True):
    """A filter of a kind we do not know: it matches nobody."""

    body: bytes


Filter = NodeFilter | TagFilter | UnknownFilter


class Query(Struct, frozen=True):
    """Members are asked; answers go to *source* until *timeout_ns* is over."""

    ltime: int
    id: int
    source: Address
    source_node: NodeName
    filters: tuple[Filter, ...]
    flags: int
    relay_factor: int
    timeout_ns: int
    name: str
    payload: bytes | None


class QueryResponse(Struct, frozen=True):
    """An ack, or an answer, to the query (*ltime*, *id*)."""

    ltime: int
    id: int
    sender: NodeName
    flags: int
    payload: bytes | None


class ConflictMember(Struct, frozen=True):
    """How a member is listed by whoever answers about its name."""

    name: NodeName
    address: Address
    tags: Mapping[str, str]
    status: int
    vsn: Vsn


class ConflictResponse(Struct, frozen=True):
    """Whom the answering member holds for the name asked about; None: nobody."""

    member: ConflictMember | None


class KeyRequest(Struct, frozen=True):
    """The key that is to be installed, used or removed."""

    key: bytes


class KeyResponse(Struct, frozen=True):
    """What became of a key query at one member; *message*: why not, for people."""

    result: bool
    message: str
    keys: tuple[str, ...] | None
    """base64, as Serf prints them; None when nothing is listed."""
    primary: str


class Relay(Struct, frozen=True):
    """Please pass *inner* (type byte and body) on to *address*."""

    address: Address
    node: NodeName
    inner: bytes


Intent = LeaveIntent | JoinIntent
_Gossip = Intent | UserEventMessage | Query
_Payload = ConflictResponse | KeyRequest | KeyResponse
SerfMessage = _Gossip | _Payload | SerfState | QueryResponse | Relay


class Coordinate(Struct, frozen=True):
    """A place in Serf's network space (Vivaldi, 8 dimensions); seconds."""

    vec: tuple[float, ...] = (0.0,) * 8
    error: float = 1.5
    adjustment: float = 0.0
    height: float = 1e-5


def encode_serf(message: SerfMessage | ConflictMember) -> bytes:
    """Type byte and body. Raises UsageError for what would be unreadable or harmful."""
    match message:
        case ConflictResponse(member):
            return encode_serf(member) if member else NOBODY
        case Relay(inner=b""):
            raise UsageError("a relay needs a message to pass on")
        case Relay(address, node, inner):
            return RELAY + _RELAY.pack(((address, ""), node)) + inner
        case Query(name=name, payload=None | b"") if name in KEY_QUERIES:
            raise UsageError(f"{name} without a key would stop its receivers")
    kind = _TYPES[type(message)]
    return bytes([kind]) + _LAYOUTS[kind].pack(message)


def decode_serf(body: bytes) -> SerfMessage:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if body == NOBODY:
        return ConflictResponse(None)
    if body[:1] == RELAY:
        header, end = next(go.split_values(body))
        (address, _), node = _RELAY.unpack(header)
        if end == len(body):
            raise DecodeError("relay", body, "an address, then a message")
        return Relay(address, node, body[end:])
    if not body or body[0] not in _LAYOUTS:
        raise DecodeError("Serf's type byte", body[:1], f"one of {[*_LAYOUTS]}")
    unpack = go.unpack_large if body[:1] == STATE else go.unpack_value
    message = _LAYOUTS[body[0]].read(unpack(body[1:]))
    if type(message) is Query and message.name in KEY_QUERIES and not message.payload:
        raise DecodeError("query", message.name, "a key in its payload")
    return ConflictResponse(message) if isinstance(message, ConflictMember) else message


def decode_as(kind: type[Kind], body: bytes | None) -> Kind | None:
    """The message in *body*; None unless it can be read, and is of that *kind*."""
    with suppress(DecodeError):
        if isinstance(message := decode_serf(body or b""), kind):
            return message
    return None


def user_message(body: bytes) -> bytes:
    """An encoded message of Serf's as one of memberlist's: a part of a packet."""
    return bytes([USER]) + body


def encode_tags(tags: Mapping[str, str]) -> bytes:
    """*tags* in their order as a member's meta. Raises UsageError above 512 bytes."""
    try:
        meta = TAGS + go.pack_value(_TAGS.write(tags))
    except go.MISFIT:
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
    except go.MISFIT:
        raise DecodeError("tags", meta, "a map of strings") from None


def encode_coordinate(coordinate: Coordinate, digest: bytes = b"") -> bytes:
    """
    The payload of an ack. *digest*, of the members that we know, is a field of our own,
    which agents skip. Raises UsageError for what a peer would not take.
    """
    return b"\1" + _COORDINATE.pack((*astuple(coordinate), digest))


def decode_coordinate(payload: bytes) -> tuple[Coordinate, bytes]:
    """The reverse; a digest out of shape counts as none. Raises DecodeError."""
    if payload[:1] != b"\1":
        raise DecodeError("coordinate", payload[:1], "version 1")
    *place, digest = _COORDINATE.unpack(payload[1:])
    return Coordinate(*place), digest


def _finite(value: Any) -> float:
    if type(value) in (float, int) and isfinite(value):
        return float(value)
    return 0.0 if value is None else go.misfit()


def _digest(value: Any) -> bytes:
    return value if type(value) is bytes and len(value) <= 32 else b""


def _read_filter(body: Any) -> Filter:
    """One that can't be read matches nobody; an empty one would stop Serf's agents."""
    kind = (go.BYTES.read(body) or go.misfit())[0]
    with suppress(DecodeError, *go.MISFIT):
        if kind == 0 and (names := go.unpack_value(body[1:])) is not None:
            return NodeFilter(go.array(NAME).read(names))
        if kind == 1:
            return _TAG_FILTER.unpack(body[1:])
    return UnknownFilter(body)


def _write_filter(wanted: Filter) -> bytes:
    if isinstance(wanted, NodeFilter):
        return b"\0" + go.pack_value(go.array(NAME).write(wanted.names))
    if isinstance(wanted, TagFilter):
        return b"\1" + _TAG_FILTER.pack(wanted)
    return wanted.body or go.misfit()


def _read_ring(ring: Any) -> Any:
    if len(ring := ring or ()) > MAX_EVENTS:
        go.misfit()
    used = [slot for slot in ring if slot is not None]
    events = sum(len(slot.get(b"Events") or ()) for slot in used)
    return tuple(map(_SLOT.read, used)) if events <= MAX_EVENTS else go.misfit()


def _write_ring(used: tuple[EventsAt, ...]) -> list[object]:
    """As it stands in Serf, with nil for free slots."""
    ring: list[object] = [None] * EVENT_SLOTS
    for at in used:
        slot = at.ltime % EVENT_SLOTS
        ring[slot] = _SLOT.write(at) if ring[slot] is None else go.misfit()
    return ring


_FLOAT = GoType("a finite number", _finite, _finite)
_COORDINATE = Layout(
    go.row,
    Vec=go.array(_FLOAT, 8, least=8),
    Error=_FLOAT,
    Adjustment=_FLOAT,
    Height=_FLOAT,
    gc=GoType("a digest", _digest, _digest, omitempty=True),
)
_TAGS = go.mapping(TEXT, TEXT, 256)
_KEYS = go.or_nil(go.array(TEXT))
_FILTER = GoType("a filter by names or by a tag", _read_filter, _write_filter)
_TAG_FILTER = Layout(TagFilter, Tag=TEXT, Expr=TEXT)
_EVENT = Layout(go.row, Name=TEXT, Payload=PAYLOAD)
_SLOT = Layout(EventsAt, LTime=U64, Events=go.array(_EVENT.type))
_DESTINATION = Layout(go.row, IP_Port=go.ADDRESS, Zone=TEXT)
_RELAY = Layout(go.row, DestAddr=_DESTINATION.type, DestName=NAME)
_VERSIONS = "ProtocolMin_ProtocolMax_ProtocolCur_DelegateMin_DelegateMax_DelegateCur"

_LAYOUTS: dict[int, Layout[SerfMessage | ConflictMember]] = {
    0: Layout(LeaveIntent, LTime=U64, Node=go.MEMBER, Prune=BOOL),
    1: Layout(JoinIntent, LTime=U64, Node=go.MEMBER),
    2: Layout(
        SerfState,
        LTime=U64,
        StatusLTimes=go.mapping(NAME, U64, MAX_NODES),
        LeftMembers=go.array(NAME, MAX_NODES),
        EventLTime=U64,
        Events=GoType(f"a ring of up to {MAX_EVENTS} events", _read_ring, _write_ring),
        QueryLTime=U64,
    ),
    3: Layout(UserEventMessage, LTime=U64, Name=TEXT, Payload=PAYLOAD, CC=BOOL),
    4: Layout(
        Query,
        LTime=U64,
        ID=U32,
        Addr_Port=go.ADDRESS,
        SourceNode=NAME,
        Filters=go.or_nil(go.array(_FILTER), ()),
        Flags=U32,
        RelayFactor=go.U8,
        Timeout=go.I64,
        Name=TEXT,
        Payload=PAYLOAD,
    ),
    5: Layout(QueryResponse, LTime=U64, ID=U32, From=NAME, Flags=U32, Payload=PAYLOAD),
    6: Layout(
        ConflictMember,
        Name=NAME,
        Addr_Port=go.ADDRESS,
        Tags=_TAGS,
        Status=go.U8,
        **{_VERSIONS: go.array(go.U8)},
    ),
    7: Layout(KeyRequest, Key=go.BYTES),
    8: Layout(KeyResponse, Result=BOOL, Message=TEXT, Keys=_KEYS, PrimaryKey=TEXT),
}
_TYPES = {layout.message: kind for kind, layout in _LAYOUTS.items()}
