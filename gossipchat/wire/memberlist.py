"""
memberlist's messages (ping, suspect, alive, push/pull ...), as values and as bytes.

On the wire a message is a type byte and one struct (docs/reference/wire-format.md). A new one needs its
class and its place in ``Message``. What has been decoded is within its bounds.
"""

from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache, partial
from typing import Annotated, Any, get_args

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.errors import UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import datagrams
from gossipchat.wire import go_codec as go
from gossipchat.wire.datagrams import DatagramMessage
from gossipchat.wire.go_codec import ADDRESS, NAME, U32, GoStruct, GoType, NonEmptyName

MAX_META_BYTES = 512
"""A member's tags, packed, as in memberlist."""
MAX_NODES = 65_536
"""Members in a push/pull: six times the 10,000 we are made for, and 320 bytes each
in the longest stream. At memberlist's limit, 1,048,576, one stream of nonsense would
cost us some 300 MB as values."""

USER = 8
NO_NAME = NodeName("")


class State(IntEnum):
    """A member's state as push/pull spells it."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


def _meta(meta: Any) -> Any:
    return meta if type(meta) is bytes and len(meta) <= MAX_META_BYTES else go.reject()


def _vsn(vsn: Any) -> bytes:
    """A shorter one ends the process of a memberlist up to 0.6.0: never pass it on."""
    return bytes(vsn) if len(vsn) == 6 else go.reject()


_SIX = GoType("6 bytes", lambda vsn: tuple(_vsn(vsn)), _vsn)
Vsn = Annotated[tuple[int, int, int, int, int, int], _SIX]
"""Protocol min, max, current, then the delegate's (Serf's) min, max, current."""
OUR_VSN: Vsn = (1, 5, 2, 2, 5, 5)
"""What a Serf 0.9 agent says of itself; anything else is not admitted by it."""

_META = go.or_nil(GoType(f"at most {MAX_META_BYTES} bytes", _meta, _meta), b"")
_STATE = GoType("0..3", lambda number: State(go.BYTE.read(number)), State)
_SOURCE = replace(ADDRESS, read=lambda pair: ADDRESS.read(pair) if all(pair) else None)
_Source = Annotated[Address | None, replace(_SOURCE, omitempty=True)]
_SourceNode = Annotated[NodeName, replace(NAME, omitempty=True)]


class Ping(GoStruct, frozen=True, tag=0):
    """Are you there? *node*, when not empty, is who is meant; others stay silent."""

    seq_no: U32
    node: NodeName
    source: _Source = field(default=None, name="SourceAddr_SourcePort")
    """Where the ack goes; None: to where the packet came from."""
    source_node: _SourceNode = NO_NAME


class IndirectPing(GoStruct, frozen=True, tag=1):
    """Please ping *node* at *target* for me, and pass its ack on with my *seq_no*."""

    seq_no: U32
    target: Address = field(name="Target_Port")
    node: NodeName
    nack: bool
    """Whether we understand a nack when the target stays silent."""
    source: _Source = field(default=None, name="SourceAddr_SourcePort")
    source_node: _SourceNode = NO_NAME


class Ack(GoStruct, frozen=True, tag=2):
    """I am there. *payload*: Serf's network coordinate, or None (TCP, relayed)."""

    seq_no: U32
    payload: go.Payload = None


class Nack(GoStruct, frozen=True, tag=11):
    """A helper is there, its target did not answer it in time."""

    seq_no: U32


class Suspect(GoStruct, frozen=True, tag=3):
    """*by* got no answer from *node*."""

    incarnation: U32
    node: NonEmptyName
    by: NodeName = field(name="From")


class Alive(GoStruct, frozen=True, tag=4):
    """*node* lives at *address*, says itself (only it raises *incarnation*)."""

    incarnation: U32
    node: NonEmptyName
    address: Address = field(name="Addr_Port")
    meta: Annotated[bytes, _META]
    vsn: Vsn


class Dead(GoStruct, frozen=True, tag=5):
    """*node* is dead, says *by*; when both are one, it has left gracefully."""

    incarnation: U32
    node: NonEmptyName
    by: NodeName = field(name="From")


class UserMessage(Struct, frozen=True):
    """Serf's business (``wire.serf``): *body* starts with Serf's own type byte."""

    body: bytes


class Err(GoStruct, frozen=True, tag=13):
    """A peer could not make sense of our stream (stream only)."""

    error: str


class NodeState(GoStruct, frozen=True):
    """One member in a push/pull."""

    name: NonEmptyName
    address: Address = field(name="Addr_Port")
    meta: Annotated[bytes, _META]
    incarnation: U32
    state: Annotated[State, _STATE]
    vsn: Vsn


class PushPull(Struct, frozen=True):
    """All that a member knows, swapped for all that another knows (stream only)."""

    join: bool
    nodes: tuple[NodeState, ...]
    user_state: bytes = b""
    rejected: int = 0
    """Members left out while decoding because their entry was malformed."""


_Probe = Ping | IndirectPing | Ack | Nack
Message = (
    _Probe | Suspect | Alive | Dead | UserMessage | Err | PushPull | DatagramMessage
)

_decode: Callable[[bytes], Message] = partial(go.decode, go.readers(*get_args(Message)))
# Each claim comes several times, and is told several times.
_encode_claim, _decode_claim = lru_cache(1024)(go.encode), lru_cache(1024)(_decode)


def encode(message: Message) -> bytes:
    """
    *message* as its type byte and body. Raises UsageError when a peer could not read it
    or would come to harm, and for a PushPull, which is no single body.
    """
    if type(message) in (Suspect, Alive, Dead):
        return _encode_claim(message)
    if type(message) is UserMessage and message.body:
        return bytes([USER]) + message.body
    if type(message) is DatagramMessage:
        message = Ack(0, datagrams.encode_datagram(message))
    if not isinstance(message, GoStruct):
        raise UsageError(f"this {type(message).__name__} can't be sent in a packet")
    return go.encode(message)


def decode(body: bytes) -> Message:
    """The message in *body*, its type byte first. Raises DecodeError."""
    if len(body) > 1 and body[0] == USER:
        return UserMessage(body[1:])
    if 0 < len(body) <= 1024 and body[0] in (3, 4, 5):  # nothing long is kept
        return _decode_claim(body)
    message = _decode(body)
    if type(message) is Ack and message.seq_no == 0 and message.payload:
        return datagrams.decode_datagram(message.payload) or message
    return message
