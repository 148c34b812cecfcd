"""
Serf's messages (intents, user events, queries ...), as values and as bytes.

They travel as memberlist's user messages, and inside the payloads of queries and
their responses: a type byte, then one struct, whose fields stand in one row of
``_LAYOUTS``. A new message needs its class, its row and its place in
``SerfMessage``. Three are written apart, since they have more to them: Serf's state
in a push/pull, a relay, and the answer about a member's name.

Here, too, are a member's tags, which memberlist calls its meta, and the network
coordinate that an ack brings along.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import isfinite
from types import NoneType
from typing import Any, TypeVar

from msgspec import Struct, field

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire.fields import (
    I64,
    MAX_ITEMS,
    NIL,
    U8,
    U32,
    U64,
    Cursor,
    Field,
    Fields,
    Layout,
    address,
    blob,
    flag,
    member,
    name,
    pack_struct,
    pack_value,
    raw,
    raw_name,
    read_name,
    text,
    uint,
    unpack,
    unpack_value,
)
from gossipchat.wire.memberlist import (
    MAX_META_BYTES,
    MAX_NODES,
    MAX_USER_MESSAGE_BYTES,
    MAX_USER_STATE_BYTES,
    USER,
    Vsn,
)

ACK_FLAG = 1
"""Query: acks are wanted. Response: this is an ack."""
NO_BROADCAST_FLAG = 2
"""Query: do not pass it on."""

EVENT_SLOTS = 512
"""The size of Serf's ring of recent events."""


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
    """
    The user state of a push/pull.

    ``events`` holds the used slots only, in the order of the ring; on the wire
    each sits at ``ltime % EVENT_SLOTS`` in a ring whose free slots are nil.
    """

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


SerfMessage = (
    LeaveIntent
    | JoinIntent
    | SerfState
    | UserEventMessage
    | Query
    | QueryResponse
    | ConflictResponse
    | KeyRequest
    | KeyResponse
    | Relay
)


class Coordinate(Struct, frozen=True):
    """A place in Serf's network space (Vivaldi, 8 dimensions); seconds."""

    vec: tuple[float, ...] = (0.0,) * 8
    error: float = 1.5
    adjustment: float = 0.0
    height: float = 1e-5


def encode_serf(message: SerfMessage) -> bytes:
    """
    *message* as its type byte and body.

    Raises UsageError for what a peer could not read or would come to harm by.
    """
    match message:
        case SerfState():
            return bytes([STATE]) + _write_state(message)
        case Relay():
            return bytes([RELAY]) + _write_relay(message)
        case ConflictResponse(member):
            return _encode(member) if member else NOBODY
        case Query(name=name) if name in KEY_QUERIES and not message.payload:
            raise UsageError(f"{name} without a key would stop its receivers")
    return _encode(message)


def decode_serf(body: bytes) -> SerfMessage:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if body[:1] == bytes([STATE]):
        return _read_state(body)
    if not 1 < len(body) <= MAX_USER_MESSAGE_BYTES:
        wanted = f"2 to {MAX_USER_MESSAGE_BYTES} bytes"
        raise DecodeError("Serf message", f"{len(body)} bytes", wanted)
    if body[0] == RELAY:
        return _read_relay(body[1:])
    if body == NOBODY:
        return ConflictResponse(None)
    layout = _LAYOUTS.get(body[0])
    if layout is None:
        raise DecodeError("Serf's type byte", body[0], f"one of {[*_LAYOUTS]}")
    message = layout.unpack(body[1:])
    if type(message) is Query and message.name in KEY_QUERIES and not message.payload:
        raise DecodeError("query", message.name, "a key in its payload")
    read: SerfMessage = (
        ConflictResponse(message) if type(message) is ConflictMember else message
    )
    return read


Kind = TypeVar("Kind")


def decode_as(kind: type[Kind], body: bytes | None) -> Kind | None:
    """The message in *body*; None unless it can be read, and is of that *kind*."""
    try:
        message = decode_serf(body or b"")
    except DecodeError:
        return None
    return message if isinstance(message, kind) else None


def user_message(body: bytes) -> bytes:
    """An encoded message of Serf's as one of memberlist's: a part of a packet."""
    return bytes([USER]) + body


def encode_tags(tags: Mapping[str, str]) -> bytes:
    """*tags* in their order as a member's meta. Raises UsageError above 512 bytes."""
    meta = bytes([TAGS]) + pack_value(_write_tags(tags))
    if len(meta) > MAX_META_BYTES:
        raise UsageError(
            f"the tags need {len(meta)} bytes, but {MAX_META_BYTES} is the most:"
            " use shorter or fewer ones"
        )
    return meta


def decode_tags(meta: bytes) -> dict[str, str]:
    """
    The tags in *meta*. Raises DecodeError; the member itself may be kept then.

    Without the leading ``ff`` all of it is the role, as in the first Serfs; so the
    empty ``Meta`` of plain memberlist nodes gives an empty role.
    """
    if not meta.startswith(bytes([TAGS])):
        return {"role": meta.decode("utf-8", "surrogateescape")}
    return _read_tags(unpack_value(meta[1:]))


def encode_coordinate(coordinate: Coordinate, digest: bytes = b"") -> bytes:
    """
    The payload of an ack: a version byte and a struct.

    *digest*, of the members that we know, is a field of our own, which agents skip.
    Raises UsageError for what a peer would not take.
    """
    numbers = (coordinate.adjustment, coordinate.error, coordinate.height)
    if len(coordinate.vec) != DIMENSIONS or not all(
        map(isfinite, (*coordinate.vec, *numbers))
    ):
        raise UsageError(f"{coordinate} is no place among {DIMENSIONS} dimensions")
    fields = {
        "Adjustment": float(coordinate.adjustment),
        "Error": float(coordinate.error),
        "Height": float(coordinate.height),
        "Vec": [float(axis) for axis in coordinate.vec],
    }
    if digest:
        fields[DIGEST] = digest
    return bytes([COORDINATE_VERSION]) + pack_struct(fields)


def decode_coordinate(payload: bytes) -> tuple[Coordinate, bytes]:
    """
    The coordinate in an ack's *payload*, and its sender's digest, if it has one.

    Many acks have no payload (None or empty): those are not for this function.
    Raises DecodeError.
    """
    if payload[:1] != bytes([COORDINATE_VERSION]):
        raise DecodeError("coordinate", payload[:1], f"version {COORDINATE_VERSION}")
    fields = unpack(payload[1:])
    axes = fields.get(b"Vec")
    if type(axes) is not list or len(axes) != DIMENSIONS:
        raise DecodeError("Vec", axes, f"{DIMENSIONS} numbers")
    coordinate = Coordinate(
        vec=tuple([_finite("Vec", axis) for axis in axes]),
        error=_finite("Error", fields.get(b"Error", 0.0)),
        adjustment=_finite("Adjustment", fields.get(b"Adjustment", 0.0)),
        height=_finite("Height", fields.get(b"Height", 0.0)),
    )
    digest = fields.get(DIGEST.encode(), b"")
    if type(digest) is not bytes or len(digest) > MAX_DIGEST_BYTES:
        digest = b""
    return coordinate, digest


TAGS = 0xFF
"""What a meta begins with; a map of strings follows."""

COORDINATE_VERSION = 1
DIMENSIONS = 8
DIGEST = "gc"
MAX_DIGEST_BYTES = 32

STATE = 2
RELAY = 9
NOBODY = b"\x06\xc0"
"""The conflict response of who knows nobody of that name."""

KEY_QUERIES = ("_serf_install-key", "_serf_use-key", "_serf_remove-key")
"""Serf looks into their payload without asking whether there is one."""

MAX_EVENTS = 8_192
"""Slots of a ring, and events in it: Serf's has 512 slots and hardly ever two events
in one, but users of its library may set another size."""
MAX_STATE_FIELDS = 32
NO_EVENTS = pack_value([None] * EVENT_SLOTS)
"""A ring of Serf's size in which nothing is: nearly every one."""


def _encode(message: SerfMessage | ConflictMember) -> bytes:
    kind = _TYPES[type(message)]
    return bytes([kind]) + _LAYOUTS[kind].pack(message)


def _finite(where: str, value: Any) -> float:
    if (type(value) is float or type(value) is int) and isfinite(value):
        return float(value)
    raise DecodeError(where, value, "a finite number")


def _write_tags(tags: Mapping[str, str]) -> dict[bytes, bytes]:
    return {raw(tag): raw(value) for tag, value in tags.items()}


def _read_tags(value: Any) -> dict[str, str]:
    """A map of strings; nil is an empty one."""
    if value is None:
        return {}
    if type(value) is not dict or not all(
        type(string) is bytes for pair in value.items() for string in pair
    ):
        raise DecodeError("tags", value, "a map of strings")
    return {
        tag.decode("utf-8", "surrogateescape"): text.decode("utf-8", "surrogateescape")
        for tag, text in value.items()
    }


def _write_relay(relay: Relay) -> bytes:
    if not relay.inner:
        raise UsageError("a relay needs a message to pass on")
    host, port = _DESTINATION.write(relay.address)
    destination = {"IP": host, "Port": port, "Zone": b""}
    header = {"DestAddr": destination, "DestName": raw_name(relay.node)}
    return pack_struct(header) + relay.inner


def _read_relay(body: bytes) -> Relay:
    header = Cursor(body).piece("relay")
    fields = unpack(header)
    destination = fields.get(b"DestAddr")
    if type(destination) is not dict or len(header) == len(body):
        raise DecodeError("relay", body, "an address, then a message")
    to, node = _DESTINATION.read(destination), name("DestName").read(fields)
    return Relay(to, node, body[len(header) :])


def _write_state(state: SerfState) -> bytes:
    statuses = {
        raw_name(member): _STATUS_LTIME.write(ltime)
        for member, ltime in state.status_ltimes.items()
    }
    body = pack_struct(
        {
            "LTime": _LTIME.write(state.ltime),
            "StatusLTimes": statuses,
            "LeftMembers": [raw_name(member) for member in state.left_members],
            "EventLTime": _EVENT_LTIME.write(state.event_ltime),
            "Events": _write_ring(state.events),
            "QueryLTime": _QUERY_LTIME.write(state.query_ltime),
        }
    )
    if len(body) >= MAX_USER_STATE_BYTES:
        raise UsageError(f"{len(body)} bytes are too many for a user state")
    return body


def _write_ring(events: tuple[EventsAt, ...]) -> list[object]:
    """Serf's ring as it stands, nil for free slots: a fresh one has 512 of them."""
    ring: list[object] = [None] * EVENT_SLOTS
    for at in events:
        ltime = _LTIME.write(at.ltime)
        slot = at.ltime % EVENT_SLOTS
        if ring[slot] is not None:
            raise UsageError(f"two lots of events for slot {slot} of the ring")
        told = [{"Name": raw(name), "Payload": payload} for name, payload in at.events]
        ring[slot] = {"Events": told, "LTime": ltime}
    return ring


def _read_state(body: bytes) -> SerfState:
    """Walks through it: a state may have 20 MiB."""
    if len(body) > MAX_USER_STATE_BYTES:
        raise DecodeError("user state", f"{len(body)} bytes", "20 MiB at most")
    clocks: Fields = {}
    statuses: dict[NodeName, int] = {}
    left: tuple[NodeName, ...] = ()
    events: tuple[EventsAt, ...] = ()
    cursor = Cursor(body, start=1)
    for _ in range(cursor.map("user state", MAX_STATE_FIELDS)):
        match cursor.leaf("user state"):
            case b"LTime" | b"EventLTime" | b"QueryLTime" as key:
                clocks[key] = cursor.leaf(key.decode())
            case b"StatusLTimes":
                statuses = _read_statuses(cursor)
            case b"LeftMembers":
                left = tuple(
                    read_name("LeftMembers", cursor.leaf("LeftMembers"))
                    for _ in range(cursor.array("LeftMembers", MAX_NODES))
                )
            case b"Events":
                events = _read_ring(cursor)
            case _:
                cursor.piece("user state")
    return SerfState(
        ltime=_LTIME.read(clocks),
        status_ltimes=statuses,
        left_members=left,
        event_ltime=_EVENT_LTIME.read(clocks),
        events=events,
        query_ltime=_QUERY_LTIME.read(clocks),
    )


def _read_statuses(cursor: Cursor) -> dict[NodeName, int]:
    statuses = {}
    for node, ltime in cursor.pairs("StatusLTimes", MAX_NODES):
        if type(ltime) is not int or not 0 <= ltime <= U64:
            ltime = _STATUS_LTIME.read({b"StatusLTimes": ltime})
        statuses[read_name("StatusLTimes", node)] = ltime
    return statuses


def _read_ring(cursor: Cursor) -> tuple[EventsAt, ...]:
    if cursor.passes(NO_EVENTS):
        return ()
    ring = []
    left = MAX_EVENTS
    for _ in range(cursor.array("Events", MAX_EVENTS)):
        if cursor.passes(NIL):
            continue
        slot = _read_events(cursor.piece("Events"))
        left -= len(slot.events)
        if left < 0:
            raise DecodeError("Events", "more", f"at most {MAX_EVENTS}")
        ring.append(slot)
    return tuple(ring)


def _read_events(slot: bytes) -> EventsAt:
    """Events are short, but several may have one time."""
    if len(slot) > MAX_USER_MESSAGE_BYTES:
        raise DecodeError("Events", f"{len(slot)} bytes at one time", "64 KiB at most")
    fields = unpack_value(slot)
    if type(fields) is not dict or type(fields.get(b"Events")) not in (list, NoneType):
        raise DecodeError("Events", slot, "LTime and Events")
    events = fields.get(b"Events") or []
    if not all(type(event) is dict for event in events):
        raise DecodeError("Events", slot, "events with Name and Payload")
    told = tuple((_NAME.read(event), _PAYLOAD.read(event)) for event in events)
    return EventsAt(_LTIME.read(fields), told)


def write_filter(wanted: Filter) -> bytes:
    """
    A type byte and a value.

    Raises UsageError for an empty one, into which peers look without asking.
    """
    match wanted:
        case NodeFilter(names):
            if len(names) > MAX_ITEMS:
                raise UsageError(f"a filter has at most {MAX_ITEMS} names")
            return b"\0" + pack_value([raw_name(member) for member in names])
        case TagFilter():
            return b"\1" + _TAG_FILTER.pack(wanted)
        case UnknownFilter(body):
            if not body:
                raise UsageError("an empty filter can't be sent")
            return body


def read_filter(body: Any) -> Filter:
    """
    The filter in *body*; one that can't be read matches nobody, as in Serf.

    Raises DecodeError for an empty one.
    """
    if type(body) is not bytes or not body:
        raise DecodeError("filter", body, "a type byte and a value")
    try:
        if body[0] == 0:
            names = _list("filter", unpack_value(body[1:]))
            return NodeFilter(tuple(read_name("filter", member) for member in names))
        if body[0] == 1:
            tag: TagFilter = _TAG_FILTER.unpack(body[1:])
            return tag
    except DecodeError:
        pass
    return UnknownFilter(body)


def _list(where: str, value: Any) -> list[Any]:
    if type(value) is list:
        return value
    raise DecodeError(where, value, "an array")


def _read_keys(struct: Fields) -> tuple[str, ...] | None:
    if struct.get(b"Keys") is None:
        return None
    keys = _list("Keys", struct[b"Keys"])
    if not all(type(key) is bytes for key in keys):
        raise DecodeError("Keys", keys, "strings")
    return tuple(key.decode("utf-8", "surrogateescape") for key in keys)


def _write_versions(vsn: Vsn) -> list[int]:
    if len(vsn) != len(_VERSIONS):
        raise UsageError("a member has six version numbers")
    return [field.write(number) for field, number in zip(_VERSIONS, vsn, strict=True)]


_LTIME = uint("LTime", U64)
_EVENT_LTIME = uint("EventLTime", U64)
_QUERY_LTIME = uint("QueryLTime", U64)
_STATUS_LTIME = uint("StatusLTimes", U64)
_ID = uint("ID", U32)
_FLAGS = uint("Flags", U32)
_NAME = text("Name")
_PAYLOAD = blob("Payload")
_DESTINATION = address("IP", "Port")
_FILTERS = Field(
    ("Filters",),
    lambda struct: tuple(
        map(read_filter, _list("Filters", struct.get(b"Filters") or []))
    ),
    lambda filters: [*map(write_filter, filters)] or None,
)
_KEYS = Field(
    ("Keys",),
    _read_keys,
    lambda keys: None if keys is None else [*map(raw, keys)],
)
_MEMBER_TAGS = Field(
    ("Tags",),
    lambda struct: _read_tags(struct.get(b"Tags")),
    _write_tags,
)
_VERSIONS = [
    uint(which + end, U8)
    for which in ("Protocol", "Delegate")
    for end in ("Min", "Max", "Cur")
]
_MEMBER_VSN = Field(
    tuple(key for field in _VERSIONS for key in field.keys),
    lambda struct: tuple(field.read(struct) for field in _VERSIONS),
    _write_versions,
)
_TAG_FILTER = Layout(TagFilter, text("Tag"), text("Expr"))

_LAYOUTS = {
    0: Layout(LeaveIntent, _LTIME, member("Node"), flag("Prune")),
    1: Layout(JoinIntent, _LTIME, member("Node")),
    3: Layout(UserEventMessage, _LTIME, _NAME, _PAYLOAD, flag("CC")),
    4: Layout(
        Query,
        *(_LTIME, _ID, address("Addr", "Port"), name("SourceNode"), _FILTERS, _FLAGS),
        *(uint("RelayFactor", U8), uint("Timeout", I64), _NAME, _PAYLOAD),
    ),
    5: Layout(QueryResponse, _LTIME, _ID, name("From"), _FLAGS, _PAYLOAD),
    6: Layout(
        ConflictMember,
        *(name("Name"), address("Addr", "Port"), _MEMBER_TAGS, uint("Status", U8)),
        _MEMBER_VSN,
    ),
    7: Layout(KeyRequest, blob("Key", b"")),
    8: Layout(KeyResponse, flag("Result"), text("Message"), _KEYS, text("PrimaryKey")),
}
"""By type byte; the fields in the order in which Serf declares them."""
_TYPES = {layout.message: kind for kind, layout in _LAYOUTS.items()}
