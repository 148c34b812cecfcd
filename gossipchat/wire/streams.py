"""
One message each way over TCP, and where it ends.

Whoever dials sends its label and a message; whoever answers sends only a message,
though the label counts in both directions for what is encrypted. A message may be
compressed, and then encrypted (docs/wire.md). The peer waits for our answer with its
side open, so the end of a message must be found in its bytes.
"""

from collections.abc import Generator, Iterator

import msgpack

from gossipchat.errors import DecodeError, UsageError
from gossipchat.wire import fields as go
from gossipchat.wire import memberlist, packets
from gossipchat.wire.keyring import OVERHEAD, KeyRing
from gossipchat.wire.memberlist import PUSH_PULL, USER, Message, PushPull, UserMessage
from gossipchat.wire.packets import COMPRESS

MAX_STREAM_BYTES, MAX_EXPANDED_BYTES = 20 << 20, 40 << 20
"""One message as it arrives, and when it is expanded, as in memberlist."""
MAX_STREAM_COMPRESSED = 16_384
"""Longer streams go out uncompressed, which all peers read: LZW in Python needs
0.2 ms a kilobyte, and pings must be answered meanwhile."""
HEAVY_PLAIN_BYTES, HEAVY_PACKED_BYTES = 16_384, 512
"""Longer streams are decoded off the reactor thread: a plain one takes 3 ms, and of a
compressed or encrypted one LZW can make 100 KB, which take 20."""

PING, ACK, ENCRYPTED, ERR = 0, 2, 10, 13
LENGTH_END = 5
"""An encrypted message begins with its type byte and its length."""
_LIMITS = dict.fromkeys((PING, ACK, ERR), go.MAX_SHORT_BYTES)
_LIMITS |= {PUSH_PULL: 4096, USER: 4096, COMPRESS: MAX_STREAM_BYTES}
"""The types that come by stream, with the most bytes of their first struct."""
_USER_HEADER = go.Layout(go.row, UserMsgLen=go.uint(go.MAX_SHORT_BYTES, least=1))
"""Serf makes no message above 9 KiB; memberlist would take 20 MiB."""


def encode_stream(
    message: Message,
    keyring: KeyRing | None = None,
    label: bytes = b"",
    answer: bool = False,
    compress: bool = True,
) -> bytes:
    """
    All that is sent of one stream; *answer*: we were dialled, so no label goes first.

    As real peers do, we *compress* even where that makes it longer. Raises UsageError
    for what is no message for streams, or longer than a peer would read.
    """
    match message:
        case PushPull():
            body = memberlist.encode_push_pull(message)
        case UserMessage(said):
            body = bytes([USER]) + _USER_HEADER.pack((len(said),)) + said
        case memberlist.Ping() | memberlist.Ack() | memberlist.Err():
            body = memberlist.encode(message)
        case _:
            raise UsageError(f"this {type(message).__name__} can't be sent by stream")
    if compress and len(body) <= MAX_STREAM_COMPRESSED:
        body = packets.wrap(body)
    if len(body) + OVERHEAD > MAX_STREAM_BYTES:
        raise UsageError(f"{len(body)} bytes are too many for a stream")
    if keyring:
        head = bytes([ENCRYPTED]) + (len(body) + OVERHEAD).to_bytes(4)
        body = head + keyring.encrypt(body, head + label)
    return body if answer else packets.label_header(label) + body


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
        answering: bool = False,
    ) -> None:
        self._keyring, self._label = keyring, label
        self._buffer, self._body = bytearray(), b""
        header = b"" if answering else packets.label_header(label)
        self._waiting = _wait_for_message(self._buffer, header, keyring is not None)
        self.heavy = False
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
            self.heavy = end > (HEAVY_PACKED_BYTES if packed else HEAVY_PLAIN_BYTES)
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
            body = packets.expand(packed, MAX_EXPANDED_BYTES)
        if not body or body[0] not in _LIMITS:
            raise DecodeError("stream type", body[:1], f"one of {[*_LIMITS]}")
        if body[0] == PUSH_PULL:
            return memberlist.decode_push_pull(body)
        struct, end = next(go.split_values(body))
        if body[0] != USER:
            return memberlist.decode(body[:end])
        (length,) = _USER_HEADER.unpack(struct)
        if len(body) < end + length:
            raise DecodeError("UserMsgLen", length, "as many bytes as follow")
        return UserMessage(body[end : end + length])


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
        end = LENGTH_END + length
    elif buffer[0] == ENCRYPTED:
        wants = "plaintext: they have a cluster key, we have none (--keyring)"
        raise DecodeError("stream", "ciphertext", wants)
    elif buffer[0] not in _LIMITS:
        raise DecodeError("stream type", buffer[0], f"one of {[*_LIMITS]}")
    else:
        end = yield from _wait_for_values(buffer, 1, 1, _LIMITS[buffer[0]])
        if buffer[0] == USER:
            end += _USER_HEADER.unpack(bytes(buffer[1:end]))[0]
        elif buffer[0] == PUSH_PULL:
            nodes, state_bytes, _ = memberlist.HEADER.unpack(bytes(buffer[1:end]))
            end = yield from _wait_for_values(buffer, end, nodes, MAX_STREAM_BYTES)
            end += state_bytes
    while len(buffer) < end:
        yield None
    yield end


def _wait_for_values(
    buffer: bytearray, start: int, count: int, limit: int
) -> Generator[None, None, int]:
    """Where *count* values from *start* on end. They are skipped, and take no room."""
    scan, fed = msgpack.Unpacker(max_buffer_size=limit, read_size=1), start
    while count:
        try:
            scan.skip()
            count -= 1
        except msgpack.OutOfData:
            if fed == start + limit:
                raise DecodeError("stream", "more bytes", f"at most {limit}") from None
            if fed == len(buffer):
                yield
            scan.feed(more := buffer[fed : start + limit])
            fed += len(more)
        except ValueError:
            raise DecodeError("stream", "other bytes", "msgpack") from None
    return start + int(scan.tell())
