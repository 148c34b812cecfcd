"""
What gossipchat's nodes say to each other over links, as values and as bytes.

A link is a TLS connection on the cluster's port. On it a frame is ``length u32be |
msgpack array [type, *fields]``. A new frame needs its class, whose tag is its type,
and its place in ``Frame``. Replication handles it, or membership, if it is in
``MembershipFrame``, too.

This is our own protocol, so bytes are msgpack's bin and strings its str. A type that
we do not know is skipped, and fields behind the known ones are ignored, so that newer
nodes can talk to older ones (docs/reference/wire-format.md). Everything is checked here,
on the way in as on the way out, so that nobody else has to.
"""

from itertools import chain, count, pairwise
from typing import Annotated, Any, Self, get_args

import msgpack
import msgspec
from msgspec import Meta, Struct

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import AuthorKey, FeedId, NodeName
from gossipchat.wire.go_codec import MAX_NAME_BYTES

MAX_FRAME_BYTES = 1 << 20
"""A frame above this ends its link: a run has at most 256 KiB, a frame 512 KiB."""

MAX_FIRST_FRAME_BYTES = 4096
"""All that is read of a peer that has not proved to be of this cluster."""

MAX_BATCHES_PER_FRAME = 64
MAX_MULTI_BATCH_BYTES = 8192
"""Of the runs in a frame that has more than one. A frame is checked in one go, each
seal and each entry, and that must take no more than a few milliseconds."""

MAX_FEEDS_PER_FRAME = 512
"""And as many authors."""

MAX_BUCKETS = 256
BUCKET_HASH_BYTES = 16

NONCE_BYTES = 8

MAX_HEAL_MEMBERS = 64
"""Members that one Heal names."""
MAX_CLAIMS = 128

LENGTH_BYTES = 4
MAX_RANGES = 64
"""In one holding. We keep at most 8, newer nodes may keep more."""
MAX_ITEMS = 4_096
"""Of one array, and arrays in one frame: a megabyte of empty ones would need 64."""

Bounds = tuple[tuple[int, int], ...]
Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
Hash = Annotated[bytes, Meta(min_length=32, max_length=32)]
Seq = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_U32 = Annotated[int, Meta(ge=0, lt=2**32)]
_Epoch = Annotated[int, Meta(ge=0)]
_Name = Annotated[NodeName, Meta(max_length=MAX_NAME_BYTES)]
_Eight = Annotated[bytes, Meta(min_length=8, max_length=8)]
_Message = Annotated[bytes, Meta(min_length=1, max_length=2048)]
_MANY = Meta(max_length=MAX_FEEDS_PER_FRAME)


class ArrayMessage(Struct, frozen=True, array_like=True):
    """A message of ours. Fields with a default may be missing on the wire."""

    def is_valid(self) -> bool:
        """Whether it keeps the bounds that the types of its fields can't express."""
        return True


class Hello(ArrayMessage, frozen=True, tag=0):
    """The first frame of each side: I hold the cluster key, here and now."""

    version: _U32
    mac: Hash
    """HMAC-SHA256 over the TLS exporter and both identities, 32 bytes."""
    name: _Name
    has_log: bool = True
    """Whether this side keeps what people say. If not, membership alone speaks here."""


class FeedRanges(ArrayMessage, frozen=True):
    """What a node has of one feed."""

    author: Key
    epoch: _Epoch
    floor: Seq
    """Nothing at or below this is kept (retention); 0: everything is."""
    bounds: Annotated[tuple[Seq, ...], Meta(max_length=2 * MAX_RANGES)]
    """The lowest and the highest number of each range: ascending, not touching."""
    tip: Annotated[bytes, Meta(max_length=8)] = b""
    """How the hash of the highest entry begins: 8 bytes, or none."""
    signed: _Epoch | None = None
    """Of a branch: the epoch that its runs are sealed for."""

    @classmethod
    def of(cls, feed: FeedId, ranges: Bounds, floor: int = 0, *rest: Any) -> Self:
        return cls(*feed, floor, tuple(chain(*ranges)), *rest)

    @property
    def feed(self) -> FeedId:
        return FeedId(self.author, self.epoch)

    @property
    def ranges(self) -> Bounds:
        return tuple(zip(self.bounds[::2], self.bounds[1::2], strict=True))

    def is_valid(self) -> bool:
        return len(self.bounds) % 2 == 0 and all(
            end + 1 < low <= high
            for (_, end), (low, high) in pairwise([(0, -1), *self.ranges])
        )


class _FeedList(ArrayMessage, frozen=True):
    feeds: Annotated[tuple[FeedRanges, ...], _MANY]

    def is_valid(self) -> bool:
        return all(map(FeedRanges.is_valid, self.feeds))


class Have(_FeedList, frozen=True, tag=1):
    """I have these. *fresh*: since just now, and others should push them to you."""

    fresh: bool = False


class Want(_FeedList, frozen=True, tag=2):
    """Please send these. *urgent*: a person waits for them, so before all else."""

    urgent: bool = False


class Batches(ArrayMessage, frozen=True, tag=3):
    """Sealed runs as their author made them (``log.run``)."""

    batches: Annotated[tuple[bytes, ...], Meta(max_length=MAX_BATCHES_PER_FRAME)]

    def is_valid(self) -> bool:
        sizes = [*map(len, self.batches)]
        return all(sizes) and (len(sizes) == 1 or sum(sizes) <= MAX_MULTI_BATCH_BYTES)


class Graft(ArrayMessage, frozen=True, tag=5):
    """Push me what these authors say from now on."""

    authors: Annotated[tuple[Key, ...], _MANY]


class Prune(ArrayMessage, frozen=True, tag=6):
    """Only announce what these authors say: I get it from others."""

    authors: Annotated[tuple[Key, ...], _MANY]


class Digest(ArrayMessage, frozen=True, tag=7):
    """Hashes over what I hold, bucket by bucket: tell me where you differ."""

    hashes: bytes
    """One behind the other, 16 bytes each."""
    wants_reply: bool = False
    """If you do, send me yours as well."""

    def is_valid(self) -> bool:
        buckets, rest = divmod(len(self.hashes), BUCKET_HASH_BYTES)
        return 1 <= buckets <= MAX_BUCKETS and not rest


class Close(ArrayMessage, frozen=True, tag=8):
    """The link ends on purpose; docs/protocol.md ("Links") says what follows."""

    reason: Annotated[str, Meta(max_length=64)]


class Clock(ArrayMessage, frozen=True, tag=24):
    """
    What time my machine has; and, unless *answers*, please tell me yours. Asked now
    and then, which also shows that an idle link is still there.
    """

    request_id: Seq
    """Of the question; an answer repeats it. Means something to the asker alone."""
    wall_ms: Annotated[int, Meta(ge=0, le=2**53)]
    """Milliseconds since 1970 UTC."""
    is_response: bool = False


class Heal(ArrayMessage, frozen=True, tag=32):
    """A cut is over: each member named raises its incarnation above the one given."""

    members: Annotated[
        tuple[tuple[_Name, _U32], ...], Meta(max_length=MAX_HEAL_MEMBERS)
    ]


class Claims(ArrayMessage, frozen=True, tag=35):
    """memberlist messages (alive, dead), each as in a datagram."""

    messages: Annotated[tuple[_Message, ...], Meta(max_length=MAX_CLAIMS)]


class Verify(ArrayMessage, frozen=True, tag=36):
    """Please test whether the process of *name* is gone."""

    nonce: _Eight
    name: _Name
    incarnation: _U32


class Verified(ArrayMessage, frozen=True, tag=37):
    """*gone*: its address refuses connections and nobody answers there."""

    nonce: _Eight
    gone: bool


class UnknownFrame(Struct, frozen=True):
    """A frame of a newer version: skipped and counted."""

    kind: int


MembershipFrame = Heal | Claims | Verify | Verified
_LogFrame = Have | Want | Batches | Graft | Prune | Digest
Frame = Hello | Close | Clock | _LogFrame | MembershipFrame | UnknownFrame
_TYPES = {kind.__struct_config__.tag: kind for kind in get_args(Frame)}


def encode_frame(frame: Frame) -> bytes:
    """*frame* with its length. Raises UsageError for what readers would refuse."""
    body = pack_array(frame)
    if len(body) > MAX_FRAME_BYTES:
        raise UsageError(f"{len(body)} bytes are too many for one frame")
    return len(body).to_bytes(LENGTH_BYTES) + body


def decode_frame(body: bytes) -> Frame:
    """The frame in *body*, its length taken off. Raises DecodeError."""
    array = unpack_array(body)
    kind = _TYPES.get(array[0])
    frame: Frame = read_array(array, kind) if kind else UnknownFrame(array[0])
    return frame


def take_frame(buffer: bytearray, limit: int = MAX_FRAME_BYTES) -> Frame | None:
    """
    Take the first frame out of *buffer*, the bytes of a link; None: it is not whole.

    Raises DecodeError, also as soon as it says to have more than *limit* bytes. Then
    the link is beyond repair and must be closed.
    """
    if len(buffer) < LENGTH_BYTES:
        return None
    length = int.from_bytes(buffer[:LENGTH_BYTES])
    if length > limit:
        raise DecodeError("frame", f"{length} bytes", f"at most {limit}")
    end = LENGTH_BYTES + length
    if len(buffer) < end:
        return None
    body = bytes(buffer[LENGTH_BYTES:end])
    del buffer[:end]
    return decode_frame(body)


def pack_array(message: Struct, *head: object) -> bytes:
    """``[type, *head, *fields]``. Raises UsageError for what readers would refuse."""
    name = type(message).__name__
    if not isinstance(message, ArrayMessage):
        raise UsageError(f"{name} can't be sent")
    kind, *fields = array = msgspec.to_builtins(message, builtin_types=(bytes,))
    try:
        read_array(array, type(message))
        array = [kind, *head, *fields]
        return bytes(msgpack.packb(array, unicode_errors="surrogateescape"))
    except (DecodeError, UnicodeError, OverflowError) as problem:
        raise UsageError(f"{name} can't be sent: {problem}") from None


def read_array(array: object, kind: type[ArrayMessage]) -> Any:
    """``[type, *fields]`` as a *kind*. Raises DecodeError."""
    try:
        message = msgspec.convert(array, kind, builtin_types=(bytes,))
    except (msgspec.ValidationError, UnicodeError) as problem:
        raise DecodeError(kind.__name__, str(problem), "fields in bounds") from None
    if not message.is_valid():
        raise DecodeError(kind.__name__, array, "fields in bounds")
    return message


def unpack_array(body: bytes) -> tuple[Any, ...]:
    """
    The one array in *body*, which begins with a type. Raises DecodeError.

    msgspec can't do this step: names of members need not be UTF-8.
    """
    made = count()

    def counted(container: object) -> object:
        if next(made) >= MAX_ITEMS:
            raise ValueError
        return container

    try:
        array = msgpack.unpackb(
            body,
            use_list=False,
            list_hook=counted,
            object_hook=counted,
            ext_hook=lambda code, content: None,
            max_array_len=MAX_ITEMS,
            unicode_errors="surrogateescape",
        )
    except (ValueError, TypeError):
        array = None
    if type(array) is tuple and array and type(array[0]) is int and array[0] >= 0:
        return array
    raise DecodeError("frame", body, "one msgpack array that starts with a type")
