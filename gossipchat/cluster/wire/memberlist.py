"""
The messages of the memberlist protocol, and their encoding.

On the wire, a message is a type byte followed by a Go struct (see ``go_codec``). Every
field is validated during decoding, so other code can rely on the limits declared here.
To add a message, define its class and add it to ``Message``.
"""

from enum import IntEnum
from functools import lru_cache
from typing import Annotated, Any, get_args

from msgspec import Struct, field
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import datagrams
from gossipchat.cluster.wire import go_codec as go
from gossipchat.cluster.wire.datagrams import DatagramMessage
from gossipchat.cluster.wire.go_codec import (
    ADDRESS,
    NAME,
    U32,
    GoStruct,
    GoType,
    NonEmptyName,
)

MAX_META_BYTES = 512
"""Maximum size of a member's encoded tags. memberlist has the same limit."""

MAX_NODES = 32_768
"""Maximum number of members in a push/pull, over three times the 10,000 that gossipchat
is designed for. At memberlist's limit of 1,048,576, one malicious stream could make us
allocate 300 MB."""

LARGE_PUSH_PULL_MEMBERS = 512
"""Number of members from which building or encoding a list can take 5 ms or more."""

BUSY = "busy with other member lists"
"""The error with which a seed asks a newcomer to try again."""

USER = 8
"""The type byte of a user message."""

NO_NAME = NodeName("")


class State(IntEnum):
    """A member's state, with the numeric values that a push/pull message uses."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


def _check_meta(meta: Any) -> bytes:
    if type(meta) is not bytes or len(meta) > MAX_META_BYTES:
        go.reject()
    return meta


def _check_vsn(vsn: Any) -> bytes:
    # A shorter value crashes memberlist 0.6.0 and earlier, so we must never forward it.
    if len(vsn) != 6:
        go.reject()
    return bytes(vsn)


def _read_optional_address(pair: list[Any]) -> Any:
    return ADDRESS.read(pair) if all(pair) else None


_VSN = GoType(
    expected="6 bytes", read=lambda vsn: tuple(_check_vsn(vsn)), write=_check_vsn
)
Vsn = Annotated[tuple[int, int, int, int, int, int], _VSN]
"""The minimum, maximum and current version of the memberlist protocol, followed by the
same three numbers for the Serf protocol."""

OUR_VSN: Vsn = (1, 5, 2, 2, 5, 5)
"""The versions that we advertise. They match Serf 0.9, so that its agents accept us."""

_META = GoType(
    expected=f"at most {MAX_META_BYTES} bytes", read=_check_meta, write=_check_meta
)
_STATE = GoType(
    expected="0..3", read=lambda number: State(go.BYTE.read(number)), write=State
)
_SOURCE = replace(ADDRESS, read=_read_optional_address, omitempty=True)
_Meta = Annotated[bytes, go.or_nil(_META, nil=b"")]
_Source = Annotated[Address | None, _SOURCE]
_SourceNode = Annotated[NodeName, replace(NAME, omitempty=True)]


class Ping(GoStruct, frozen=True, tag=0):
    """A direct probe. The receiver responds with an ``Ack``."""

    seq_no: U32
    node: NodeName
    """The intended receiver. If this is set, any other node ignores the ping."""
    source: _Source = field(default=None, name="SourceAddr_SourcePort")
    """Where to send the ack. The default is the source address of the packet."""
    source_node: _SourceNode = NO_NAME


class IndirectPing(GoStruct, frozen=True, tag=1):
    """Ask the receiver to ping ``node`` at ``target`` and relay the ack."""

    seq_no: U32
    """The sequence number that the relayed ack must have."""
    target: Address = field(name="Target_Port")
    node: NodeName
    nack: bool
    """Whether the sender wants a ``Nack`` if the target does not respond."""
    source: _Source = field(default=None, name="SourceAddr_SourcePort")
    source_node: _SourceNode = NO_NAME


class Ack(GoStruct, frozen=True, tag=2):
    """The response to a ping."""

    seq_no: U32
    payload: go.Payload = None
    """Serf's network coordinate, in a direct ack over UDP."""


class Nack(GoStruct, frozen=True, tag=11):
    """The response to an indirect ping whose target did not respond in time."""

    seq_no: U32


class Suspect(GoStruct, frozen=True, tag=3):
    """A report that the member ``by`` suspects ``node`` of having failed."""

    incarnation: U32
    node: NonEmptyName
    by: NodeName = field(name="From")


class Alive(GoStruct, frozen=True, tag=4):
    """A member's announcement that it is alive, with its address and tags."""

    incarnation: U32
    node: NonEmptyName
    address: Address = field(name="Addr_Port")
    meta: _Meta
    vsn: Vsn


class Dead(GoStruct, frozen=True, tag=5):
    """A report that ``node`` is dead or, if ``by`` is the node itself, has left."""

    incarnation: U32
    node: NonEmptyName
    by: NodeName = field(name="From")


class UserMessage(Struct, frozen=True):
    """A Serf message, which memberlist treats as opaque. See ``wire.serf``."""

    body: bytes
    """The encoded message, starting with Serf's type byte."""


class Err(GoStruct, frozen=True, tag=13):
    """An error response to an invalid stream. It is sent only over TCP."""

    error: str


class NodeState(GoStruct, frozen=True):
    """The record of one member in a push/pull."""

    name: NonEmptyName
    address: Address = field(name="Addr_Port")
    meta: _Meta
    incarnation: U32
    state: Annotated[State, _STATE]
    vsn: Vsn


class PushPull(Struct, frozen=True):
    """A node's member list and Serf state. Two nodes exchange these over TCP."""

    join: bool
    nodes: tuple[NodeState, ...]
    user_state: bytes = b""
    rejected: int = 0
    """Number of malformed member records that were skipped during decoding."""


_Probe = Ping | IndirectPing | Ack | Nack
_Claim = Suspect | Alive | Dead
ProbeMessage = Ping | IndirectPing | Ack | Nack
"""The messages that only test whether a member responds, and change no member list."""

Message = _Probe | _Claim | UserMessage | Err | PushPull | DatagramMessage

_READERS = go.readers(*get_args(Message))
_CLAIM_CLASSES = get_args(_Claim)
_CLAIM_TAGS = frozenset(cls.__struct_config__.tag for cls in _CLAIM_CLASSES)
_MAX_CACHED_BYTES = 1024


def encode(message: Message) -> bytes:
    """
    Encode a message for a packet, as its type byte followed by its body.

    Raises:
        UsageError: The message is invalid, or is a ``PushPull``, which needs a stream.
    """
    if type(message) in _CLAIM_CLASSES:
        return _encode_claim(message)
    if type(message) is UserMessage and message.body:
        return bytes([USER]) + message.body
    if type(message) is DatagramMessage:
        message = Ack(seq_no=0, payload=datagrams.encode_datagram(message))
    if not isinstance(message, GoStruct):
        raise UsageError(f"cannot send this {type(message).__name__} in a packet")
    return go.encode(message)


def decode(body: bytes) -> Message:
    """
    Decode a message that starts with its type byte.

    Raises:
        DecodeError: The type is unknown or the message is invalid.
    """
    if len(body) > 1 and body[0] == USER:
        return UserMessage(body[1:])
    if 0 < len(body) <= _MAX_CACHED_BYTES and body[0] in _CLAIM_TAGS:
        return _decode_claim(body)
    message: Message = go.decode(_READERS, body)
    if type(message) is Ack and message.seq_no == 0 and message.payload:
        return datagrams.decode_datagram(message.payload) or message
    return message


# Gossip sends and receives each suspect, alive and dead message several times, so both
# conversions are cached.
_encode_claim = lru_cache(maxsize=256)(go.encode)


@lru_cache(maxsize=256)
def _decode_claim(body: bytes) -> Message:
    message: Message = go.decode(_READERS, body)
    return message
