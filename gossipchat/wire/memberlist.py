"""
memberlist's messages (ping, suspect, alive, push/pull ...), as values and as bytes.

On the wire a message is a type byte and one struct (docs/wire.md). A new one needs its
class, its row in ``_LAYOUTS`` and its place in ``Message``. What has been decoded is
within its bounds. The names of attributes are the SWIM paper's.
"""

from contextlib import suppress
from enum import IntEnum
from functools import lru_cache
from typing import Any

from msgspec import Struct

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import datagrams
from gossipchat.wire import fields as go
from gossipchat.wire.datagrams import OwnDatagram
from gossipchat.wire.fields import ADDRESS, BOOL, MEMBER, NAME, U32, GoType, Layout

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

PUSH_PULL, USER = 6, 8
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


_Probe = Ping | IndirectPing | Ack | Nack
Message = _Probe | Suspect | Alive | Dead | UserMessage | Err | PushPull | OwnDatagram


def encode(message: Message) -> bytes:
    """
    *message* as its type byte and body. Raises UsageError when a peer could not read it
    or would come to harm, and for a PushPull, which is no single body.
    """
    if type(message) in (Suspect, Alive, Dead):
        return _encode_claim(message)
    if type(message) is UserMessage and message.body:
        return bytes([USER]) + message.body
    if type(message) is OwnDatagram:
        message = Ack(datagrams.UNUSED_SEQ_NO, datagrams.encode_datagram(message))
    return _encode(message)


def decode(body: bytes) -> Message:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if len(body) > 1 and body[0] == USER:
        return UserMessage(body[1:])
    if 0 < len(body) <= 1024 and body[0] in (3, 4, 5):  # nothing long is kept
        return _decode_claim(body)
    message = _decode(body)
    if type(message) is Ack and datagrams.is_datagram(message.seq_no, message.payload):
        return datagrams.decode_datagram(message.payload or b"")
    return message


def encode_push_pull(message: PushPull) -> bytes:
    """Type byte, header, a struct for each member, Serf's state. Raises UsageError."""
    header = HEADER.pack((len(message.nodes), len(message.user_state), message.join))
    nodes = map(_encode_node, message.nodes)
    return b"".join((bytes([PUSH_PULL]), header, *nodes, message.user_state))


def decode_push_pull(body: bytes) -> PushPull:
    """The reverse; a malformed member is left out and counted. Raises DecodeError."""
    values, nodes = go.split_values(body), []
    header, end = next(values)
    count, state_bytes, join = HEADER.unpack(header)
    for _ in range(count):
        node, end = next(values)
        if len(node) <= MAX_NODE_BYTES:
            with suppress(DecodeError):
                nodes.append(_decode_node(node))
    state = body[end : end + state_bytes]
    if len(state) < state_bytes:
        raise DecodeError("user state", f"{len(state)} bytes", str(state_bytes))
    return PushPull(join, tuple(nodes), state, count - len(nodes))


def _encode(message: Message) -> bytes:
    kind = _TYPES.get(type(message))
    if kind is None:
        raise UsageError(f"this {type(message).__name__} can't be sent in a packet")
    return bytes([kind]) + _LAYOUTS[kind].pack(message)


def _decode(body: bytes) -> Message:
    layout = _LAYOUTS.get(body[0]) if body else None
    if layout is None:
        raise DecodeError("type byte", body[:1], "a message of memberlist's")
    return layout.unpack(body[1:])


def _meta(meta: Any) -> Any:
    return meta if type(meta) is bytes and len(meta) <= MAX_META_BYTES else go.misfit()


def _vsn(vsn: Any) -> bytes:
    """A shorter one ends the process of a memberlist up to 0.6.0: never pass it on."""
    return bytes(vsn) if len(vsn) == 6 else go.misfit()


_VSN = GoType("6 bytes", lambda vsn: tuple(_vsn(vsn)), _vsn)
_META = go.or_nil(GoType(f"at most {MAX_META_BYTES} bytes", _meta, _meta), b"")
_STATE = GoType("0..3", lambda number: State(go.U8.read(number)), State)
_SOURCE = GoType(
    ADDRESS.wants,
    lambda pair: ADDRESS.read(pair) if all(pair) else None,
    lambda source: ADDRESS.write(source) if source else (None, None),
    omitempty=True,
)
_SOURCE_NODE = GoType(NAME.wants, NAME.read, NAME.write, omitempty=True)
_ASKER = {"SourceAddr_SourcePort": _SOURCE, "SourceNode": _SOURCE_NODE}
_PLACE = {"Addr_Port": ADDRESS, "Meta": _META}

_LAYOUTS: dict[int, Layout[Message]] = {
    0: Layout(Ping, SeqNo=U32, Node=NAME, **_ASKER),
    1: Layout(
        IndirectPing, SeqNo=U32, Target_Port=ADDRESS, Node=NAME, Nack=BOOL, **_ASKER
    ),
    2: Layout(Ack, SeqNo=U32, Payload=go.PAYLOAD),
    3: Layout(Suspect, Incarnation=U32, Node=MEMBER, From=NAME),
    4: Layout(Alive, Incarnation=U32, Node=MEMBER, **_PLACE, Vsn=_VSN),
    5: Layout(Dead, Incarnation=U32, Node=MEMBER, From=NAME),
    11: Layout(Nack, SeqNo=U32),
    13: Layout(Err, Error=go.TEXT),
}
_TYPES = {layout.message: kind for kind, layout in _LAYOUTS.items()}
HEADER = Layout(
    go.row,
    Nodes=go.uint(MAX_NODES),
    UserStateLen=go.uint(MAX_USER_STATE_BYTES),
    Join=BOOL,
)
_NODE = Layout(
    NodeState, Name=MEMBER, **_PLACE, Incarnation=U32, State=_STATE, Vsn=_VSN
)

# Each claim and each member comes several times, and is told several times.
_encode_claim, _decode_claim = lru_cache(1024)(_encode), lru_cache(1024)(_decode)
_encode_node, _decode_node = lru_cache(4096)(_NODE.pack), lru_cache(4096)(_NODE.unpack)
