"""
memberlist's messages (ping, suspect, alive, push/pull ...), as values and as bytes.

On the wire a message is a type byte and one struct. Its fields, in the order and
with the names that memberlist gives them, stand in one row of ``_LAYOUTS``: a new
message needs its class, its row and its place in ``Message``. Push/pulls, which are
longer than one struct, and Serf's messages (``serf.py``), which travel as user
messages, are written apart.

The shapes are those of memberlist's protocol as seen on the wire (docs/wire.md);
the names of attributes are the SWIM paper's. A message is checked once, here: what
has been decoded is within its bounds.
"""

from __future__ import annotations

from contextlib import suppress
from enum import IntEnum
from functools import lru_cache

from msgspec import Struct

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire.datagrams import (
    UNUSED_SEQ_NO,
    OwnDatagram,
    decode_datagram,
    encode_datagram,
    is_datagram,
)
from gossipchat.wire.fields import (
    I64,
    U32,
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
    text,
    uint,
)

Vsn = tuple[int, int, int, int, int, int]
"""Protocol min, max, current, then the delegate's (Serf's) min, max, current."""

OUR_VSN: Vsn = (1, 5, 2, 2, 5, 5)
"""What a Serf 0.9 agent says of itself; anything else is not admitted by it."""

MAX_META_BYTES = 512
"""A member's tags, packed, as in memberlist."""
MAX_NODES = 65_536
"""Members in a push/pull: six times the 10,000 we are made for, and 320 bytes each
in the longest stream. At memberlist's limit, 1,048,576, one stream of nonsense would
cost us some 300 MB as values."""
MAX_NODE_BYTES = 4_096
"""One member in a push/pull as it arrives: a name and tags have 512 bytes each.
Larger ones are refused alone."""
MAX_USER_STATE_BYTES = 20 << 20
"""Serf's part of a push/pull, as in memberlist."""
MAX_USER_MESSAGE_BYTES = 65_536
"""A Serf message, by stream or datagram. Serf makes none above 9 KiB and sends none
by stream; memberlist would take 20 MiB."""

PUSH_PULL = 6
USER = 8

CLAIMS_KEPT = 1024
"""Claims that are kept as they were read and written last: each comes several times,
and is told several times."""
MAX_KEPT_BYTES = 1024
"""Of a claim that is kept: a name and tags may have 512 each, and hardly ever do."""
NODES_KEPT = 4096
"""The same for members in push/pulls, of 100 to 700 bytes each."""

NO_NAME = NodeName("")


class State(IntEnum):
    """A member's state as push/pull spells it."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class Ping(Struct, frozen=True):
    """Are you there? *node*, when not empty, is who is meant; others stay silent."""

    seq_no: int
    node: NodeName
    source: Address | None = None
    """Where the ack goes; None: to where the packet came from."""
    source_node: NodeName = NO_NAME


class IndirectPing(Struct, frozen=True):
    """Please ping *node* at *target* for me, and pass its ack on with my *seq_no*."""

    seq_no: int
    target: Address
    node: NodeName
    nack: bool
    """Whether we understand a nack when the target stays silent."""
    source: Address | None = None
    source_node: NodeName = NO_NAME


class Ack(Struct, frozen=True):
    """I am there. *payload*: Serf's network coordinate, or None (TCP, relayed)."""

    seq_no: int
    payload: bytes | None = None


class Nack(Struct, frozen=True):
    """A helper is there, its target did not answer it in time."""

    seq_no: int


class Suspect(Struct, frozen=True):
    """*by* got no answer from *node*."""

    incarnation: int
    node: NodeName
    by: NodeName


class Alive(Struct, frozen=True):
    """*node* lives at *address*, says itself (only it raises *incarnation*)."""

    incarnation: int
    node: NodeName
    address: Address
    meta: bytes
    vsn: Vsn


class Dead(Struct, frozen=True):
    """*node* is dead, says *by*; when both are one, it has left gracefully."""

    incarnation: int
    node: NodeName
    by: NodeName


class UserMessage(Struct, frozen=True):
    """Serf's business (``wire.serf``): *body* starts with Serf's own type byte."""

    body: bytes


class Err(Struct, frozen=True):
    """A peer could not make sense of our stream (stream only)."""

    error: str


class NodeState(Struct, frozen=True):
    """One member in a push/pull."""

    name: NodeName
    address: Address
    meta: bytes
    incarnation: int
    state: State
    vsn: Vsn


class PushPull(Struct, frozen=True):
    """All that a member knows, swapped for all that another knows (stream only)."""

    join: bool
    nodes: tuple[NodeState, ...]
    user_state: bytes = b""
    refused: int = 0
    """Members left out while decoding because their entry was malformed."""


Message = (
    Ping
    | IndirectPing
    | Ack
    | Nack
    | Suspect
    | Alive
    | Dead
    | UserMessage
    | Err
    | PushPull
    | OwnDatagram
)


def encode(message: Message) -> bytes:
    """
    *message* as its type byte and body.

    Raises UsageError when a peer could not read it or would come to harm, and
    for a PushPull, which is no single body.
    """
    if type(message) is UserMessage:
        if not message.body:
            raise UsageError("a user message needs a body")
        return bytes([USER]) + message.body
    if type(message) in CLAIMS:
        return _encode_claim(message)
    if type(message) is OwnDatagram:
        return _encode(Ack(UNUSED_SEQ_NO, encode_datagram(message)))
    return _encode(message)


def decode(body: bytes) -> Message:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if not body:
        raise DecodeError("message", body, "a type byte")
    if body[0] == USER:
        if len(body) == 1:
            raise DecodeError("user message", body, "a body")
        return UserMessage(body[1:])
    if body[0] in CLAIM_TYPES and len(body) <= MAX_KEPT_BYTES:
        return _decode_claim(body)
    message = _decode(body)
    if type(message) is Ack and is_datagram(message.seq_no, message.payload):
        return decode_datagram(message.payload or b"")
    return message


def encode_push_pull(message: PushPull) -> bytes:
    """
    The message with its type byte. Raises UsageError above the limits.

    Behind its header come the members, a struct each, and Serf's state as it is.
    """
    if len(message.nodes) > MAX_NODES:
        raise UsageError(f"{len(message.nodes)} members, {MAX_NODES} at most")
    if len(message.user_state) > MAX_USER_STATE_BYTES:
        raise UsageError(f"a user state of {len(message.user_state)} bytes is too long")
    header = {
        "Nodes": len(message.nodes),
        "UserStateLen": len(message.user_state),
        "Join": message.join,
    }
    nodes = map(_encode_node, message.nodes)
    start = bytes([PUSH_PULL]) + pack_struct(header)
    return b"".join((start, *nodes, message.user_state))


def decode_push_pull(body: bytes) -> PushPull:
    """
    The message in *body*, its type byte first; what comes behind it is ignored.

    A malformed member is left out and counted. Raises DecodeError when the whole
    can't be read.
    """
    cursor = Cursor(body, start=1)
    count, state_bytes, join = read_header(cursor.struct("push/pull header"))
    nodes = []
    for _ in range(count):
        entry = cursor.piece("member")
        with suppress(DecodeError):
            if len(entry) > MAX_NODE_BYTES:
                raise DecodeError("member", len(entry), f"at most {MAX_NODE_BYTES}")
            nodes.append(_decode_node(entry))
    end = cursor.offset + state_bytes
    if len(body) < end:
        missing = end - len(body)
        raise DecodeError("user state", "the end of the body", f"{missing} bytes more")
    state = body[cursor.offset : end]
    return PushPull(join, tuple(nodes), state, count - len(nodes))


def read_header(header: Fields) -> tuple[int, int, bool]:
    """How many members and bytes of state follow, and whether this is a join."""
    nodes, state_bytes, join = (field.read(header) for field in _HEADER)
    if nodes > MAX_NODES:
        raise DecodeError("Nodes", nodes, f"at most {MAX_NODES}")
    if state_bytes > MAX_USER_STATE_BYTES:
        raise DecodeError("UserStateLen", state_bytes, "20 MiB at most")
    return nodes, state_bytes, join


def _encode(message: Message) -> bytes:
    kind = _TYPES.get(type(message))
    if kind is None:
        raise UsageError(f"{type(message).__name__} is not sent by itself")
    return kind + _LAYOUTS[kind[0]].pack(message)


def _decode(body: bytes) -> Message:
    layout = _LAYOUTS.get(body[0])
    if layout is None:
        raise DecodeError("type byte", body[0], f"one of {[*_LAYOUTS, USER]}")
    message: Message = layout.unpack(body[1:])
    return message


CLAIMS = (Suspect, Alive, Dead)
CLAIM_TYPES = b"\x03\x04\x05"
_encode_claim = lru_cache(CLAIMS_KEPT)(_encode)
_decode_claim = lru_cache(CLAIMS_KEPT)(_decode)


def _read_meta(struct: Fields) -> bytes:
    meta: bytes = _TAGS.read(struct)
    if len(meta) > MAX_META_BYTES:
        raise DecodeError("Meta", meta, f"at most {MAX_META_BYTES} bytes")
    return meta


def _write_meta(meta: bytes) -> bytes | None:
    """Go has nil for a member without tags, and so have we."""
    if len(meta) > MAX_META_BYTES:
        raise UsageError(f"Meta has {len(meta)} bytes, {MAX_META_BYTES} at most")
    return meta or None


def _read_vsn(struct: Fields) -> Vsn:
    """
    The six version bytes. Raises DecodeError for any other number of them.

    A shorter Vsn ends the process of a memberlist up to 0.6.0, so it must neither
    be believed nor passed on.
    """
    value = struct.get(b"Vsn")
    if type(value) is list and all(type(n) is int and 0 <= n < 256 for n in value):
        value = bytes(value)
    if type(value) is bytes and len(value) == 6:
        a, b, c, d, e, f = value
        return a, b, c, d, e, f
    raise DecodeError("Vsn", value, "6 bytes")


def _write_vsn(vsn: Vsn) -> bytes:
    if len(vsn) != 6 or not all(0 <= version < 256 for version in vsn):
        raise UsageError(f"Vsn = {vsn}, but it has six numbers in 0..255")
    return bytes(vsn)


def _read_source(struct: Fields) -> Address | None:
    if not struct.get(b"SourceAddr") or not struct.get(b"SourcePort"):
        return None
    source: Address = _SOURCE.read(struct)
    return source


def _write_source(source: Address | None) -> tuple[bytes | None, int | None]:
    return _SOURCE.write(source) if source else (None, None)


_TAGS = blob("Meta", b"")
_META = Field(("Meta",), _read_meta, _write_meta)
_VSN = Field(("Vsn",), _read_vsn, _write_vsn)
_NUMBER = uint("State", max(State))
_STATE = Field(("State",), lambda struct: State(_NUMBER.read(struct)), _NUMBER.write)
_SEQ_NO = uint("SeqNo", U32)
_INCARNATION = uint("Incarnation", U32)
_ADDRESS = address("Addr", "Port")
_SOURCE = address("SourceAddr", "SourcePort")
_ASKER = (
    Field(_SOURCE.keys, _read_source, _write_source, omitempty=True),
    name("SourceNode")._replace(omitempty=True),
)
_CLAIM = (_INCARNATION, member("Node"), name("From"))
_HEADER = (uint("Nodes", I64), uint("UserStateLen", I64), flag("Join"))

_LAYOUTS = {
    0: Layout(Ping, _SEQ_NO, name("Node"), *_ASKER),
    1: Layout(
        IndirectPing,
        *(_SEQ_NO, address("Target", "Port"), name("Node"), flag("Nack"), *_ASKER),
    ),
    2: Layout(Ack, _SEQ_NO, blob("Payload")),
    3: Layout(Suspect, *_CLAIM),
    4: Layout(Alive, _INCARNATION, member("Node"), _ADDRESS, _META, _VSN),
    5: Layout(Dead, *_CLAIM),
    11: Layout(Nack, _SEQ_NO),
    13: Layout(Err, text("Error")),
}
"""By type byte; the fields in the order in which memberlist declares them."""
_TYPES = {layout.message: bytes([kind]) for kind, layout in _LAYOUTS.items()}
_NODE = Layout(NodeState, member("Name"), _ADDRESS, _META, _INCARNATION, _STATE, _VSN)
_encode_node = lru_cache(NODES_KEPT)(_NODE.pack)
_decode_node = lru_cache(NODES_KEPT)(_NODE.unpack)
