"""
The items that a caller and its target exchange, in batches on one path.

A small request or reply is one item. The caller only announces a large request, and
sends its parts once the target has reserved the memory for it. One of medium size is
first tried *eagerly*, without that round trip.
"""

from enum import IntEnum
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from gossipchat.cluster.transfers.messages import (
    REQUESTS_TYPE,
    TransferMessage,
    decode_with,
)
from gossipchat.cluster.wire.frames import U63
from gossipchat.cluster.wire.memberlist import MAX_META_BYTES

MAX_PAYLOAD_BYTES = 4 << 20
"""Maximum size of a request's payload, and of a reply."""

MAX_NAME_CHARACTERS = 256

MAX_KEY_BYTES = 16_384

HANDOVER_NAME = "_serf_handover"
"""The name of the requests in which members hand keys over. No release lets a program
answer a name with Serf's prefix."""

MAX_INLINE_BYTES = 32_000
"""Maximum size of a payload that is sent without waiting for ``Proceed``, together with
its key and tags."""

MAX_EAGER_BYTES = 512 << 10
"""Maximum size of a payload whose parts may follow its announcement at once."""

PART_BYTES = 65_536
"""Size of the parts of a larger payload. Each is a batch of its own."""

MAX_BATCH_ITEMS = 256

MAX_REASON_BYTES = 1000
"""Maximum size of the text that explains a refusal or a handler's failure."""

_Size = Annotated[int, Meta(ge=0, le=MAX_PAYLOAD_BYTES)]


class RequestOutcome(IntEnum):
    """What a target has done with a request."""

    OK = 0
    FAILED = 1
    """The handler raised an exception, or its reply cannot be sent."""
    REFUSED = 2
    LEAVING = 3
    """The target refused the request because it is draining."""
    EXPIRED = 4
    """The time was up before the handler could start."""
    INTERRUPTED = 5
    """The handler was stopped from outside, as when its program ends."""
    TURNED_BACK = 6
    """The target does not own the request's key. The data names the member that does.
    Earlier releases send no key, and so never get this."""
    NO_ROOM = 7
    """The target has discarded an eager request, which must be announced instead."""


class _Item(Struct, frozen=True, array_like=True, gc=False):
    id: U63
    """The caller's number for one attempt. It starts at random in each run."""


class Request(_Item, frozen=True, gc=False, tag=0, omit_defaults=True):
    """A request, or the announcement of one whose ``data`` is shorter than ``size``."""

    name: Annotated[str, Meta(max_length=MAX_NAME_CHARACTERS)]
    remaining_ms: U63
    size: _Size
    data: bytes
    key: Annotated[bytes, Meta(max_length=MAX_KEY_BYTES)] | None = None
    tags: Annotated[bytes, Meta(max_length=MAX_META_BYTES)] = b""
    """The tags that the key's owner must have, encoded like those of a member."""
    is_fallback: bool = False
    """Whether the key's owner has failed the caller, so that any member may run it."""
    is_eager: bool = False
    """Whether the parts follow without waiting for ``Proceed``."""


class Proceed(_Item, frozen=True, gc=False, tag=1):
    """The target has room for an announced request."""


class RequestPart(_Item, frozen=True, gc=False, tag=2):
    """A part of a request's payload."""

    offset: _Size
    data: memoryview


class RequestReply(_Item, frozen=True, gc=False, tag=3):
    """A reply or its first part. Unless the outcome is ``OK``, it is a reason."""

    outcome: RequestOutcome
    size: _Size
    data: bytes


class ReplyPart(_Item, frozen=True, gc=False, tag=4):
    """A further part of a reply."""

    offset: _Size
    data: memoryview


class Cancel(_Item, frozen=True, gc=False, tag=5):
    """The caller has stopped waiting. A handler that has begun is not interrupted."""


Item = Request | Proceed | RequestPart | RequestReply | ReplyPart | Cancel


class RequestBatch(TransferMessage, frozen=True, tag=REQUESTS_TYPE):
    """The transfer message that carries the items."""

    items: Annotated[list[Item], Meta(max_length=MAX_BATCH_ITEMS)]


_decoder = msgspec.msgpack.Decoder(RequestBatch)


def decode_batch(data: bytes) -> RequestBatch:
    """Decode a batch, or raise ``DecodeError``."""
    return decode_with(_decoder, data)


def key_bytes(request: Request) -> int:
    """Return the size of a request's key and tags."""
    return len(request.key or b"") + len(request.tags)


def encode_reason(reason: str) -> bytes:
    """Encode the text of a reply whose outcome is not ``OK``."""
    return reason[:MAX_REASON_BYTES].encode(errors="replace")[:MAX_REASON_BYTES]
