"""
One message each way over TCP, and where it ends.

Whoever dials sends its label and a message; whoever answers sends only a message,
though the label counts in both directions for what is encrypted. A message may be
compressed, and then encrypted (docs/reference/wire-format.md). The peer waits for our answer with its
side open, so the end of a message must be found in its bytes.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any

import msgpack

from gossipchat.errors import DecodeError, UsageError
from gossipchat.wire import go_codec as go
from gossipchat.wire import memberlist, packets
from gossipchat.wire.keyring import OVERHEAD, KeyRing
from gossipchat.wire.memberlist import MAX_NODES, USER, Message, PushPull, UserMessage
from gossipchat.wire.packets import COMPRESS

MAX_STREAM_BYTES, MAX_EXPANDED_BYTES = 20 << 20, 40 << 20
"""One message as it arrives, and when it is expanded, as in memberlist."""
MIN_NODE_BYTES, MAX_NODE_BYTES = 16, 4_096
"""One member in a push/pull as it arrives: a name and tags have 512 bytes each.
Larger ones are refused alone."""
EXPENSIVE_PLAIN_BYTES, EXPENSIVE_PACKED_BYTES = 16_384, 512
"""Longer streams are decoded off the reactor thread: a plain one takes 3 ms, and of a
compressed or encrypted one LZW can make 100 KB, which take 20."""

PING, ACK, PUSH_PULL, ENCRYPTED, ERR = 0, 2, 6, 10, 13
LENGTH_END = 5
"""An encrypted message begins with its type byte and its length."""
_LIMITS = dict.fromkeys((PING, ACK, ERR), go.MAX_SHORT_BYTES)
_LIMITS |= {PUSH_PULL: MAX_NODE_BYTES, USER: 4096, COMPRESS: MAX_STREAM_BYTES}
"""The types that come by stream, with the most bytes of their first struct."""
_USER_HEADER = go.struct(UserMsgLen=go.uint(go.MAX_SHORT_BYTES, least=1))
"""Serf makes no message above 9 KiB; memberlist would take 20 MiB."""
_HEADER = go.struct(
    Nodes=go.uint(MAX_NODES), UserStateLen=go.uint(MAX_STREAM_BYTES), Join=go.BOOL
)
"""Of a push/pull. A struct for each member follows, then Serf's state."""


def encode_stream(
    message: Message,
    keyring: KeyRing | None = None,
    label: bytes = b"",
    is_response: bool = False,
) -> bytes:
    """
    All that is sent of one stream; *answer*: we were dialled, so no label goes first.

    Raises UsageError for what is no message for streams, or too long for a peer.
    """
    match message:
        case PushPull(join, nodes, state):
            head = go.pack_value(_HEADER.write((len(nodes), len(state), join)))
            body = b"".join((bytes([PUSH_PULL]), head, *map(_pack_node, nodes), state))
        case UserMessage(said):
            body = bytes([USER]) + go.pack_value(_USER_HEADER.write([len(said)])) + said
        case memberlist.Ping() | memberlist.Ack() | memberlist.Err():
            body = memberlist.encode(message)
        case _:
            raise UsageError(f"this {type(message).__name__} can't be sent by stream")
    if len(body) + OVERHEAD > MAX_STREAM_BYTES:
        raise UsageError(f"{len(body)} bytes are too many for a stream")
    if keyring:
        head = bytes([ENCRYPTED]) + (len(body) + OVERHEAD).to_bytes(4)
        body = head + keyring.encrypt(body, head + label)
    return body if is_response else packets.label_header(label) + body


class StreamReader:
    """
    One message from a stream's bytes, however these are cut; *answering*: they are the
    answer to what we sent. Feed it until it is whole, then finish it.

    A DecodeError whose ``where`` is "label" comes from another cluster: close without a
    word; after any other an ``Err`` tells the peer what was wrong.
    """

    def __init__(
        self,
        keyring: KeyRing | None = None,
        label: bytes = b"",
        is_response: bool = False,
    ) -> None:
        self._keyring, self._label = keyring, label
        self._buffer, self._body = bytearray(), b""
        header = b"" if is_response else packets.label_header(label)
        self._waiting = _wait_for_message(self._buffer, header, keyring is not None)
        self.is_expensive = False
        """Whether finishing it may take more than some milliseconds."""

    def feed(self, data: bytes) -> bool:
        """Whether the message is whole. Raises DecodeError once it can't become one."""
        if self._body:
            return True  # what comes behind it is ignored
        self._buffer += data
        if len(self._buffer) > LENGTH_END + MAX_STREAM_BYTES:
            raise DecodeError("stream", "more bytes", f"at most {MAX_STREAM_BYTES}")
        if end := next(self._waiting, None):
            self._body = bytes(memoryview(self._buffer)[:end])
            self._buffer.clear()
            packed = self._body[0] in (ENCRYPTED, COMPRESS)
            self.is_expensive = end > (
                EXPENSIVE_PACKED_BYTES if packed else EXPENSIVE_PLAIN_BYTES
            )
        return bool(end)

    def finish(self) -> Message:
        """The message, in any thread. Raises DecodeError; UsageError unless whole."""
        if not (body := self._body):
            raise UsageError("the stream is not whole yet")
        if self._keyring:
            head = body[:LENGTH_END]
            body = self._keyring.decrypt(body[LENGTH_END:], head + self._label)
        if body and body[0] == COMPRESS:
            _, packed = packets.COMPRESSED.read(go.unpack_large(body[1:]))
            body = packets.lzw_decompress(packed, MAX_EXPANDED_BYTES)
        ends = deque([1])
        for _ in _wait_for_parts(body, ends):
            raise DecodeError("stream", f"{len(body)} bytes", "a whole message")
        if body[0] not in (USER, PUSH_PULL):
            return memberlist.decode(body[: ends[-1]])
        end, start = ends.pop(), ends[-1]
        if body[0] == USER:
            return UserMessage(body[start:end])
        parts = (body[a:b] for a, b in pairwise(ends) if b - a <= MAX_NODE_BYTES)
        count, _, join = _HEADER.read(go.unpack_value(next(parts)))
        nodes = tuple(filter(None, map(_unpack_node, parts)))
        return PushPull(join, nodes, body[start:end], rejected=count - len(nodes))


@lru_cache(4096)  # each member is told many times, and comes as often
def _pack_node(node: memberlist.NodeState) -> bytes:
    return go.pack_value(go.type_of(memberlist.NodeState).write(node))


@lru_cache(4096)
def _unpack_node(body: bytes) -> Any:
    with suppress(DecodeError):  # a malformed one is left out alone
        return go.type_of(memberlist.NodeState).read(go.unpack_value(body))


def _wait_for_message(
    buffer: bytearray, header: bytes, keyed: bool
) -> Iterator[int | None]:
    """Takes the label off; yields None while *buffer* must grow, then where it ends."""
    while header.startswith(buffer):
        yield None
    packets.check_label(buffer, header)
    del buffer[: len(header)]
    if keyed:
        if buffer[0] != ENCRYPTED:
            wants = "ciphertext: we have a cluster key, they have none"
            raise DecodeError("stream", "plaintext", wants)
        while len(buffer) < LENGTH_END:
            yield None
        length = int.from_bytes(buffer[1:LENGTH_END])
        if not OVERHEAD < length <= MAX_STREAM_BYTES:
            wants = f"{OVERHEAD + 1} to {MAX_STREAM_BYTES}"
            raise DecodeError("length of the stream", length, wants)
        while len(buffer) < LENGTH_END + length:
            yield None
        yield LENGTH_END + length
    elif buffer[0] == ENCRYPTED:
        wants = "plaintext: they have a cluster key, we have none (--keyring)"
        raise DecodeError("stream", "ciphertext", wants)
    else:
        yield from _wait_for_parts(buffer, last := deque([1], maxlen=1))
        yield last[0]


def _wait_for_parts(body: bytes | bytearray, ends: deque[int]) -> Iterator[None]:
    """Adds to *ends* where each struct ends, and then the bytes behind them."""
    if not body or body[0] not in _LIMITS:
        raise DecodeError("stream type", bytes(body[:1]), f"one of {[*_LIMITS]}")
    yield from _wait_for_values(body, ends, 1, _LIMITS[body[0]])
    length = 0
    if body[0] == USER:
        (length,) = _USER_HEADER.read(go.unpack_value(bytes(body[1 : ends[-1]])))
    elif body[0] == PUSH_PULL:
        nodes, length, _ = _HEADER.read(go.unpack_value(bytes(body[1 : ends[-1]])))
        while len(body) < nodes * MIN_NODE_BYTES:  # or few bytes could make much work
            yield None
        yield from _wait_for_values(body, ends, nodes, MAX_EXPANDED_BYTES)
    ends.append(ends[-1] + length)
    while len(body) < ends[-1]:
        yield None


def _wait_for_values(
    body: bytes | bytearray, ends: deque[int], count: int, limit: int
) -> Iterator[None]:
    """*count* more, in *limit* bytes. They are skipped, and take no room."""
    scan = msgpack.Unpacker(max_buffer_size=limit, read_size=1)
    fed = start = ends[-1]
    while count:
        if fed == start + limit:
            raise DecodeError("stream", "more bytes", f"at most {limit}")
        if fed == len(body):
            yield None
        scan.feed(more := body[fed : min(fed + 65_536, start + limit)])
        fed += len(more)
        try:
            while count:
                scan.skip()
                ends.append(start + scan.tell())
                count -= 1
        except msgpack.OutOfData:
            continue
        except ValueError:
            raise DecodeError("stream", "other bytes", "msgpack") from None
