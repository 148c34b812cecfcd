"""
The messages of Serf's RPC protocol.

A connection is a sequence of msgpack maps. A request is a header, followed by a body if
its command has one. A response is a header with the request's sequence number, also
followed by a body for some commands. Streams send further responses with that number.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Any, NamedTuple

import msgpack
import msgspec
from msgspec import Meta, Struct

from gossipchat.cluster.membership.events import Member, Status

RPC_VERSION = 1

MAX_MESSAGE_BYTES = 65_536
"""Maximum size of a request's header or body. Legitimate requests are much smaller,
because their payloads must fit in a gossip packet."""

MAX_ITEMS = 256
"""Maximum length of an array or a map. msgpack allocates them before reading items."""

STATUS_NAMES = {
    Status.ALIVE: "alive",
    Status.SUSPECT: "alive",
    Status.DEAD: "failed",
    Status.LEFT: "left",
}

_VERSION_FIELDS = (
    *("ProtocolMin", "ProtocolMax", "ProtocolCur"),
    *("DelegateMin", "DelegateMax", "DelegateCur"),
)

_Unsigned = Annotated[int, Meta(ge=0)]


class MalformedRpcError(Exception):
    """An RPC client sent invalid or oversized data, so its input cannot be parsed."""


class RpcBody(Struct, frozen=True, kw_only=True, rename="pascal"):
    """The body of a request. As in Go, a missing or nil field has its zero value."""


class _Header(RpcBody, frozen=True, kw_only=True):
    command: str
    seq: _Unsigned = 0


class HandshakeBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``handshake`` command, which states the RPC version."""

    version: int = 0


class AuthBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``auth`` command, which presents the RPC token."""

    auth_key: str = ""


class EventBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``event`` command, which broadcasts a user event."""

    name: str = ""
    payload: str = ""
    coalesce: bool = False


class NodeBody(RpcBody, frozen=True, kw_only=True):
    """
    The arguments of ``force-leave`` and ``get-coordinate``, which name one member.
    """

    node: str = ""
    prune: bool = False


class JoinBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``join`` command, which contacts existing members."""

    existing: tuple[str, ...] = ()
    replay: bool = False


class MemberFilterBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of ``members-filtered``. Every value is a regular expression."""

    tags: dict[str, str] = {}
    status: str = ""
    name: str = ""


class KeyBody(RpcBody, frozen=True, kw_only=True):
    """
    The arguments of Serf's ``install-key``, ``use-key`` and ``remove-key`` commands.
    """

    key: str = ""


class TagsBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``tags`` command, which changes the local node's tags."""

    tags: dict[str, str] = {}
    delete_tags: tuple[str, ...] = ()


class QueryBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``query`` command, which sends a query to the cluster."""

    filter_nodes: tuple[str, ...] = ()
    filter_tags: dict[str, str] = {}
    request_ack: bool = False
    relay_factor: _Unsigned = 0
    timeout: _Unsigned = 0
    """Nanoseconds, or 0 for the default."""
    name: str = ""
    payload: str = ""


class RespondBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``respond`` command, which answers a received query."""

    id: _Unsigned = msgspec.field(default=0, name="ID")
    payload: str = ""


class StreamBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``stream`` command, which subscribes to events."""

    type: str = ""


class MonitorBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``monitor`` command, which subscribes to the log."""

    log_level: str = ""


class StopBody(RpcBody, frozen=True, kw_only=True):
    """The arguments of Serf's ``stop`` command, which ends a subscription."""

    stop: _Unsigned = 0


class RpcRequest(NamedTuple):
    """A decoded Serf RPC request: its command, sequence number and arguments."""

    command: str
    seq: int
    body: Any
    """An ``RpcBody``, or None if the command has no body or is unknown."""


class RpcDecoder:
    """
    Split a client's input into requests.

    Older clients encode text and bytes alike, so every string is decoded as text, with
    surrogate escapes. ``to_bytes`` recovers a payload.

    Args:
        body_types: The type of the body of each command that has one.
    """

    def __init__(self, body_types: Mapping[str, type[RpcBody]]) -> None:
        self._body_types = body_types
        self._unpacker = msgpack.Unpacker(
            unicode_errors="surrogateescape",
            object_hook=_normalize_map,
            list_hook=lambda items: list(map(_to_text, items)),
            max_buffer_size=2 * MAX_MESSAGE_BYTES,
            max_array_len=MAX_ITEMS,
            max_map_len=MAX_ITEMS,
        )
        self._received_bytes = 0
        self._decoded_bytes = 0
        self._header: _Header | None = None

    def feed(self, data: bytes) -> Iterator[RpcRequest]:
        """
        Add a small chunk of received bytes, and yield each request that they complete.

        Raises:
            MalformedRpcError: The input is invalid or too large.
        """
        self._received_bytes += len(data)
        try:
            self._unpacker.feed(data)
            for value in self._unpacker:
                self._decoded_bytes = self._unpacker.tell()
                request = self._take(value)
                if request is not None:
                    yield request
        except (msgpack.UnpackException, ValueError, TypeError) as exc:
            # Omit the decoder's error message, which could quote a token or a key.
            raise MalformedRpcError(type(exc).__name__) from None
        if self._received_bytes - self._decoded_bytes > MAX_MESSAGE_BYTES:
            raise MalformedRpcError("the request is too large")

    def _take(self, value: object) -> RpcRequest | None:
        header = self._header
        if header is not None:
            self._header = None
            body = msgspec.convert(value, self._body_types[header.command])
            return RpcRequest(command=header.command, seq=header.seq, body=body)
        header = msgspec.convert(value, _Header)
        if header.command not in self._body_types:
            return RpcRequest(command=header.command, seq=header.seq, body=None)
        self._header = header
        return None


def to_bytes(text: str) -> bytes:
    """Return the bytes that a string in a request was decoded from."""
    return text.encode("utf-8", "surrogateescape")


def encode_response(seq: int, body: object = None, error: str = "") -> bytes:
    """Encode a response's header, followed by its body unless that is None."""
    header = _pack({"Seq": seq, "Error": error})
    return header if body is None else header + _pack(body)


def encode_member_list(seq: int, members: Sequence[Member]) -> Iterator[bytes]:
    """Encode a response to ``members`` piece by piece, because it can be megabytes."""
    packer = msgpack.Packer()
    yield (
        encode_response(seq)
        + packer.pack_map_header(1)
        + packer.pack("Members")
        + packer.pack_array_header(len(members))
    )
    for member in members:
        yield _pack(member_record(member))


def member_record(member: Member) -> dict[str, object]:
    """Describe a member as Serf does."""
    return {
        "Name": member.name,
        "Addr": member.address.packed,
        "Port": member.address.port,
        "Tags": member.tags,
        "Status": STATUS_NAMES[member.status],
        **dict(zip(_VERSION_FIELDS, member.versions, strict=True)),
    }


def _pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value, unicode_errors="surrogateescape")
    return packed


def _to_text(value: object) -> object:
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    return value


def _normalize_map(fields: dict[object, object]) -> dict[object, object]:
    return {
        _to_text(key): _to_text(value)
        for key, value in fields.items()
        if value is not None
    }
