"""
Encode and decode memberlist's TCP streams, which carry one request and one response.

The client sends the cluster's label followed by a message. The server responds with a
message but no label, although encryption authenticates the label in both directions. A
message may be compressed and then encrypted (docs/reference/wire-format.md).

An unencrypted message has no length prefix, and the client keeps the connection open
while it waits for the response. The only way to find the end of such a message is to
scan it as it arrives. The ``_scan`` functions do this as generators, which yield
whenever they need more input.
"""

from collections import deque
from collections.abc import Iterator
from itertools import pairwise

import msgpack

from gossipchat.base.errors import DecodeError, KeyMismatchError, UsageError
from gossipchat.base.memory import cache_per_member, text_size
from gossipchat.cluster.wire import go_codec as go
from gossipchat.cluster.wire import memberlist, packets
from gossipchat.cluster.wire.keyring import OVERHEAD, KeyRing
from gossipchat.cluster.wire.lzw import lzw_decompress
from gossipchat.cluster.wire.memberlist import (
    MAX_NODES,
    USER,
    Message,
    NodeState,
    PushPull,
    UserMessage,
)
from gossipchat.cluster.wire.packets import COMPRESS

MAX_STREAM_BYTES = 8 * 1024 * 1024
"""Maximum size of a message as it is received. memberlist allows 20 MiB, but
10,000 members with the largest possible tags need only 7 MB."""

MAX_DECOMPRESSED_BYTES = MAX_STREAM_BYTES
"""Maximum size of a message after decompression. memberlist allows 40 MiB."""

MIN_NODE_BYTES = 16
"""A lower bound on the size of a valid member record in a push/pull."""

MAX_NODE_BYTES = 4_096
"""Maximum size of a member record in a push/pull. Larger records are skipped."""

EXPENSIVE_PLAIN_BYTES = 16_384
"""Size above which a plain message is decoded in a thread. This much takes 3 ms."""

EXPENSIVE_PACKED_BYTES = 512
"""Size above which a compressed or encrypted message is decoded in a thread. This much
can decompress to 100 kB, which takes 20 ms to decode."""

# The type bytes of messages in streams. See also USER and COMPRESS.
PING = 0
ACK = 2
PUSH_PULL = 6
ENCRYPTED = 10
ERR = 13

KEY_REQUIRED = "the peer has a cluster key, but this node does not"
"""Part of the error for an encrypted stream that reaches a node without a key."""

_KEY_RETIRED = "the other node uses a cluster key that is being replaced"

_ENCRYPTED_HEADER_BYTES = 5
"""An encrypted message starts with its type byte and a 32-bit length."""

_SCAN_CHUNK_BYTES = 65_536

_FIRST_STRUCT_LIMITS = {
    PING: go.MAX_SHORT_BYTES,
    ACK: go.MAX_SHORT_BYTES,
    ERR: go.MAX_SHORT_BYTES,
    PUSH_PULL: 4096,
    USER: 4096,
    COMPRESS: MAX_STREAM_BYTES,
}
"""For each type that a stream can carry, the maximum size of its first struct."""

_USER_HEADER = go.struct(UserMsgLen=go.uint(go.MAX_SHORT_BYTES, minimum=1))
"""The header of a user message. memberlist allows 20 MiB, but Serf needs only 9 KiB."""

_PUSH_PULL_HEADER = go.struct(
    Nodes=go.uint(MAX_NODES), UserStateLen=go.uint(MAX_STREAM_BYTES), Join=go.BOOL
)
"""The header of a push/pull. The member records follow it, and then Serf's state."""


def encode_stream(
    message: Message,
    keyring: KeyRing | None = None,
    label: bytes = b"",
    is_response: bool = False,
) -> bytes:
    """
    Encode a request or response for sending over a TCP stream.

    Args:
        message: The request or response.
        keyring: The cluster keys, or None for an unencrypted cluster.
        label: The cluster's label.
        is_response: Whether we are the server, which sends no label header.

    Raises:
        UsageError: The message is invalid, too large, or not allowed in a stream.
    """
    body = _encode_message(message)
    encrypted_length = len(body) + OVERHEAD
    if encrypted_length > MAX_STREAM_BYTES:
        raise UsageError(f"message is too large for a stream: {len(body)} bytes")
    if keyring:
        header = bytes([ENCRYPTED]) + encrypted_length.to_bytes(4)
        body = header + keyring.encrypt(body, header + label)
    return body if is_response else packets.label_header(label) + body


class StreamReader:
    """
    An incremental parser for one message from a TCP stream.

    Call ``feed`` with each chunk of data until it returns True, then call ``finish``.

    If either method raises a ``DecodeError`` whose ``where`` is "label", the peer
    belongs to another cluster, and the server should close the connection without a
    response. For any other error, it should respond with an ``Err`` message.

    Attributes:
        is_expensive: Whether ``finish`` may take more than a few milliseconds and
            should run in a thread. This is set when the message is complete.
    """

    def __init__(
        self,
        keyring: KeyRing | None = None,
        label: bytes = b"",
        is_response: bool = False,
    ) -> None:
        """Prepare to read a message. The arguments match those of ``encode_stream``."""
        self._keyring = keyring
        self._label = label
        self._buffer = bytearray()
        self._body = b""
        header = b"" if is_response else packets.label_header(label)
        self._scanner = _scan_stream(
            self._buffer, header, is_encrypted=keyring is not None
        )
        self.is_expensive = False

    def feed(self, data: bytes) -> bool:
        """
        Add received data, and return whether the message is complete.

        Any data after the end of the message is ignored.

        Raises:
            DecodeError: The data so far cannot be the start of a valid message.
        """
        if self._body:
            return True
        self._buffer += data
        if len(self._buffer) > _ENCRYPTED_HEADER_BYTES + MAX_STREAM_BYTES:
            raise DecodeError("stream", "too many bytes", f"at most {MAX_STREAM_BYTES}")
        length = next(self._scanner, None)
        if length is None:
            return False

        self._body = bytes(memoryview(self._buffer)[:length])
        self._buffer.clear()
        if self._body[0] in (ENCRYPTED, COMPRESS):
            self.is_expensive = length > EXPENSIVE_PACKED_BYTES
        else:
            self.is_expensive = length > EXPENSIVE_PLAIN_BYTES
        return True

    def finish(self) -> Message:
        """
        Decrypt, decompress and decode the message. This can be called from any thread.

        Raises:
            DecodeError: The message is invalid.
            UsageError: The message is not complete yet.
        """
        body = self._body
        if not body:
            raise UsageError("the message has not been received completely")
        is_retired = False
        if self._keyring:
            header = body[:_ENCRYPTED_HEADER_BYTES]
            encrypted = body[_ENCRYPTED_HEADER_BYTES:]
            body, is_retired = self._keyring.decrypt_and_classify(
                encrypted, header + self._label
            )
        if is_retired and body and body[0] not in (PING, ACK):
            # A removed device must not make us decode megabytes before we refuse them.
            raise KeyMismatchError("encryption", _KEY_RETIRED)
        if body and body[0] == COMPRESS:
            _algorithm, compressed = packets.COMPRESSED.read(go.unpack_large(body[1:]))
            body = lzw_decompress(compressed, MAX_DECOMPRESSED_BYTES)
        message = _decode_message(body)
        if is_retired and not isinstance(message, memberlist.ProbeMessage):
            raise KeyMismatchError("encryption", _KEY_RETIRED)
        return message


# --- Messages -------------------------------------------------------------------------


def _encode_message(message: Message) -> bytes:
    match message:
        case PushPull(join=join, nodes=nodes, user_state=state):
            header = _PUSH_PULL_HEADER.write((len(nodes), len(state), join))
            prefix = bytes([PUSH_PULL]) + go.pack_value(header)
            return b"".join((prefix, *map(_encode_node, nodes), state))
        case UserMessage(body=body):
            header = _USER_HEADER.write([len(body)])
            return bytes([USER]) + go.pack_value(header) + body
        case memberlist.Ping() | memberlist.Ack() | memberlist.Err():
            return memberlist.encode(message)
    raise UsageError(f"cannot send this {type(message).__name__} in a stream")


def _decode_message(body: bytes) -> Message:
    """Decode a message that is neither encrypted nor compressed."""
    offsets = deque([1])
    for _ in _scan_message(body, offsets):
        # The scanner needs more input, but there is none.
        raise DecodeError("stream", f"{len(body)} bytes", "a complete message")
    if body[0] not in (USER, PUSH_PULL):
        return memberlist.decode(body[: offsets[-1]])

    payload_end = offsets.pop()
    payload = body[offsets[-1] : payload_end]
    if body[0] == USER:
        return UserMessage(payload)

    structs = (
        body[start:end]
        for start, end in pairwise(offsets)
        if end - start <= MAX_NODE_BYTES
    )
    header = go.unpack_value(next(structs))
    node_count, _state_length, join = _PUSH_PULL_HEADER.read(header)
    nodes = tuple(node for node in map(_decode_node, structs) if node is not None)
    return PushPull(
        join=join, nodes=nodes, user_state=payload, rejected=node_count - len(nodes)
    )


# Most member records are unchanged from one push/pull to the next, so both conversions
# are cached.
@cache_per_member(lambda node: text_size(node.name) + len(node.meta))
def _encode_node(node: NodeState) -> bytes:
    return go.pack_value(go.type_of(NodeState).write(node))


@cache_per_member(len)
def _decode_node(encoded: bytes) -> NodeState | None:
    """Decode a member record, or return None so that a malformed one can be skipped."""
    try:
        node: NodeState = go.type_of(NodeState).read(go.unpack_value(encoded))
    except DecodeError:
        return None
    return node


# --- Finding the end of a message -----------------------------------------------------


def _scan_stream(
    buffer: bytearray, header: bytes, *, is_encrypted: bool
) -> Iterator[int | None]:
    """
    Remove the label header from a growing buffer, then find the end of the message.

    Yields:
        None while more input is needed, and finally the length of the message.
    """
    # Wait for the header and at least one more byte, unless there is a mismatch sooner.
    while header.startswith(buffer):
        yield None
    packets.check_label(buffer, header)
    del buffer[: len(header)]

    if is_encrypted:
        yield from _scan_encrypted(buffer)
    elif buffer[0] == ENCRYPTED:
        raise KeyMismatchError("stream", f"{KEY_REQUIRED}; give it the same keyring")
    else:
        last_offset = deque([1], maxlen=1)
        yield from _scan_message(buffer, last_offset)
        yield last_offset[0]


def _scan_encrypted(buffer: bytearray) -> Iterator[int | None]:
    if buffer[0] != ENCRYPTED:
        message = "this node has a cluster key, but the peer does not"
        raise KeyMismatchError("stream", message)
    while len(buffer) < _ENCRYPTED_HEADER_BYTES:
        yield None
    length = int.from_bytes(buffer[1:_ENCRYPTED_HEADER_BYTES])
    if not OVERHEAD < length <= MAX_STREAM_BYTES:
        expected = f"{OVERHEAD + 1} to {MAX_STREAM_BYTES}"
        raise DecodeError("stream length", length, expected)
    while len(buffer) < _ENCRYPTED_HEADER_BYTES + length:
        yield None
    yield _ENCRYPTED_HEADER_BYTES + length


def _scan_message(body: bytes | bytearray, offsets: deque[int]) -> Iterator[None]:
    """
    Find the parts of an unencrypted message, yielding whenever more input is needed.

    Args:
        body: The message, which may still be growing.
        offsets: Initially contains 1, the offset after the type byte. The end of each
            struct is appended, and finally the end of the raw payload that follows.
    """
    if not body or body[0] not in _FIRST_STRUCT_LIMITS:
        expected = f"one of {list(_FIRST_STRUCT_LIMITS)}"
        raise DecodeError("stream type", bytes(body[:1]), expected)
    yield from _scan_values(body, offsets, count=1, limit=_FIRST_STRUCT_LIMITS[body[0]])

    payload_length = 0
    if body[0] == USER:
        header = go.unpack_value(bytes(body[1 : offsets[-1]]))
        (payload_length,) = _USER_HEADER.read(header)
    elif body[0] == PUSH_PULL:
        header = go.unpack_value(bytes(body[1 : offsets[-1]]))
        node_count, payload_length, _join = _PUSH_PULL_HEADER.read(header)
        # Wait until the input is long enough for that many real records. Otherwise a
        # short message could make us process thousands of one-byte records.
        while len(body) < node_count * MIN_NODE_BYTES:
            yield None
        yield from _scan_values(
            body, offsets, count=node_count, limit=MAX_DECOMPRESSED_BYTES
        )

    offsets.append(offsets[-1] + payload_length)
    while len(body) < offsets[-1]:
        yield None


def _scan_values(
    body: bytes | bytearray, offsets: deque[int], *, count: int, limit: int
) -> Iterator[None]:
    """
    Skip ``count`` msgpack values without decoding them, and append their end offsets.

    The values start at the last offset and may take at most ``limit`` bytes in total.
    """
    unpacker = msgpack.Unpacker(max_buffer_size=limit, read_size=1)
    start = offsets[-1]
    position = start
    while count:
        if position == start + limit:
            raise DecodeError("stream", "too many bytes", f"at most {limit}")
        if position == len(body):
            yield None
        chunk = body[position : min(position + _SCAN_CHUNK_BYTES, start + limit)]
        unpacker.feed(chunk)
        position += len(chunk)
        try:
            while count:
                unpacker.skip()
                offsets.append(start + unpacker.tell())
                count -= 1
        except msgpack.OutOfData:
            continue
        except ValueError:
            raise DecodeError("stream", "invalid data", "msgpack") from None
