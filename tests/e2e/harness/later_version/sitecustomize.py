"""
Make a node imitate a future version. Python runs this if it is on ``PYTHONPATH``.

The node then uses every extension point in docs/reference/wire-format.md: a higher
protocol version, an extra field in every frame, datagram and body, a new frame type,
and a new entry kind for messages in the room ``polls``.
"""

from collections.abc import Sequence

import msgpack
from msgspec.structs import replace

import gossipchat
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import Author
from gossipchat.wire import datagrams, frames

NEW_FIELD = {"colours": ["red", 1.5, None, b"\xff"]}
NEW_FRAME = [99, NEW_FIELD]

_encode_frame = frames.encode_frame
_encode_datagram = datagrams.encode_datagram
_compose = Author.compose


def encode_frame(frame: frames.Frame) -> bytes:
    fields = [*msgpack.unpackb(_encode_frame(frame)[4:]), NEW_FIELD]
    if isinstance(frame, frames.Hello):
        fields[1] += 1  # its version
        return _framed(fields)
    return _framed(NEW_FRAME) + _framed(fields)


def _framed(fields: Sequence[object]) -> bytes:
    body: bytes = msgpack.packb(fields)
    return len(body).to_bytes(4) + body


def encode_datagram(message: datagrams.DatagramMessage) -> bytes:
    payload = _encode_datagram(message)
    body: bytes = msgpack.packb([*msgpack.unpackb(payload[3:]), NEW_FIELD])
    return payload[:3] + body


def compose(self: Author, entries: Sequence[Entry]) -> Batch:
    return _compose(self, [_extended(entry) for entry in entries])


def _extended(entry: Entry) -> Entry:
    if not entry.body:
        return entry  # An empty presence register has no map to extend.
    body = msgpack.unpackb(entry.body) | NEW_FIELD
    kind = "poll" if body.get("room") in ("polls", "#polls") else entry.kind
    return replace(entry, kind=kind, body=msgpack.packb(body))


gossipchat.__version__ = "99.0"
frames.encode_frame = encode_frame
datagrams.encode_datagram = encode_datagram
Author.compose = compose  # type: ignore[method-assign]
