"""
What gossipchat's nodes say to each other over links, as values and as bytes.

A link is a TLS connection on the cluster's port. On it a frame is ``length u32be |
msgpack array [type, *fields]``. A new frame needs its class, its row in ``FORMS``
(its type, and how each of its fields is read) and its place in ``Frame``. Replication
handles it, or membership, if it is in ``MembershipFrame``, too.

This is our own protocol, so bytes are msgpack's bin and strings its str. A type that
we do not know is skipped, and fields behind the known ones are ignored, so that newer
nodes can talk to older ones (docs/wire.md). Everything is checked here,
on the way in as on the way out, so that nobody else has to.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from operator import call
from typing import Any

import msgpack
from msgspec import Struct
from msgspec.structs import astuple

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import MAX_EPOCH, AuthorKey, FeedId, NodeName
from gossipchat.wire.fields import MAX_NAME_BYTES

MAX_FRAME_BYTES = 1 << 20
"""A frame above this ends its link: a run has at most 256 KiB, a frame 512 KiB."""

MAX_FIRST_FRAME_BYTES = 4096
"""All that is read of a peer that has not proved to be of this cluster."""

MAX_RUNS_IN_FRAME = 64
MAX_RUNS_BYTES = 8192
"""Of the runs in a frame that has more than one. A frame is checked in one go, each
seal and each entry, and that must take no more than a few milliseconds."""

MAX_HOLDINGS_IN_FRAME = 512
"""And as many authors."""

MAX_BUCKETS = 256
BUCKET_HASH_BYTES = 16

NONCE_BYTES = 8
DIGEST_BYTES = 8

MAX_NAMED = 64
"""Members that one Heal names."""
MAX_BRIEFS = 1024
MAX_TOLD = 128
MAX_TOLD_BYTES = 2048
"""Of one message: a name and tags of 512 bytes each, and what is around them."""

LENGTH_BYTES = 4
MAX_SEQ = 2**63 - 1
MAX_RANGES = 64
"""In one holding. We keep at most 8, newer nodes may keep more."""
MAX_ITEMS = 4_096
"""Of one array, and arrays in one frame: a megabyte of empty ones would need 64."""

Bounds = tuple[tuple[int, int], ...]
"""Sequence numbers as inclusive (low, high) pairs, ascending, not touching."""


class Proof(Struct, frozen=True):
    """The first frame of each side: I hold the cluster key, here and now."""

    version: int
    mac: bytes
    """HMAC-SHA256 over the TLS exporter and both identities, 32 bytes."""
    name: NodeName
    has_log: bool = True
    """Whether this side keeps what people say. If not, membership alone speaks here."""


class Holding(Struct, frozen=True):
    """What a node has of one feed."""

    feed: FeedId
    ranges: Bounds
    floor: int = 0
    """Nothing at or below this is kept (retention); 0: everything is."""
    tip: bytes = b""
    """How the hash of the highest entry begins: 8 bytes, or none."""
    signed: int | None = None
    """Of a branch: the epoch that its runs are sealed for."""


class Have(Struct, frozen=True):
    """I have these. *fresh*: since just now, and others should push them to you."""

    holdings: tuple[Holding, ...]
    fresh: bool = False


class Want(Struct, frozen=True):
    """Please send these. *urgent*: a person waits for them, so before all else."""

    holdings: tuple[Holding, ...]
    urgent: bool = False


class Runs(Struct, frozen=True):
    """Sealed runs as their author made them (``log.run``)."""

    runs: tuple[bytes, ...]


class Graft(Struct, frozen=True):
    """Push me what these authors say from now on."""

    authors: tuple[AuthorKey, ...]


class Prune(Struct, frozen=True):
    """Only announce what these authors say: I get it from others."""

    authors: tuple[AuthorKey, ...]


class Digest(Struct, frozen=True):
    """Hashes over what I hold, bucket by bucket: tell me where you differ."""

    hashes: bytes
    """One behind the other, 16 bytes each."""
    asks: bool = False
    """If you do, send me yours as well."""


class Close(Struct, frozen=True):
    """
    The link ends on purpose: ``replaced``, ``full``, ``spare``, ``stalled``,
    ``leaving``, ``key``; or for what this side did: ``self``, ``bad run``,
    ``error``.
    """

    reason: str


class Clock(Struct, frozen=True):
    """
    What time my machine has; and, unless *answers*, please tell me yours. Asked now
    and then, which also shows that an idle link is still there.
    """

    asked: int
    """Of the question; an answer repeats it. Means something to the asker alone."""
    wall_ms: int
    """Milliseconds since 1970 UTC."""
    answers: bool = False


class Heal(Struct, frozen=True):
    """
    A cut is over: each member named raises its incarnation above the one given.

    *nonce* (8 bytes) and *everyone* are not used.
    """

    nonce: bytes
    named: tuple[tuple[NodeName, int], ...]
    everyone: bool = False


class Brief(Struct, frozen=True):
    """*name* lives, by its own word of *incarnation*."""

    name: NodeName
    incarnation: int
    digest: bytes
    """8 bytes of a hash over its address, tags and versions: who holds the same ones
    needs no more."""


class Claims(Struct, frozen=True):
    """What is new of members, in brief."""

    briefs: tuple[Brief, ...]


class ClaimsWanted(Struct, frozen=True):
    """Tell me of these in full."""

    names: tuple[NodeName, ...]


class Told(Struct, frozen=True):
    """memberlist messages (alive, dead), each as in a datagram."""

    messages: tuple[bytes, ...]


class Verify(Struct, frozen=True):
    """Please test whether the process of *name* is gone."""

    nonce: bytes
    name: NodeName
    incarnation: int


class Verified(Struct, frozen=True):
    """*gone*: its address refuses connections and nobody answers there."""

    nonce: bytes
    gone: bool


class UnknownFrame(Struct, frozen=True):
    """A frame of a newer version: skipped and counted."""

    kind: int


MembershipFrame = Heal | Claims | ClaimsWanted | Told | Verify | Verified

Frame = (
    Proof
    | Have
    | Want
    | Runs
    | Graft
    | Prune
    | Digest
    | Close
    | Clock
    | MembershipFrame
    | UnknownFrame
)


def encode_frame(frame: Frame) -> bytes:
    """
    *frame* as it goes over a link, with its length.

    Raises UsageError when it is outside the bounds that every reader checks, and
    for an UnknownFrame, of which nothing was kept.
    """
    kind = _TYPES.get(type(frame))
    if kind is None:
        raise UsageError(f"{type(frame).__name__} can't be sent")
    body = FORMS[kind].pack(frame, kind)
    if len(body) > MAX_FRAME_BYTES:
        raise UsageError(f"{len(body)} bytes are too many for one frame")
    return len(body).to_bytes(LENGTH_BYTES) + body


def decode_frame(body: bytes) -> Frame:
    """The frame in *body*, its length taken off. Raises DecodeError."""
    array = unpack_array(body)
    kind = read_type(array[0])
    form = FORMS.get(kind)
    frame: Frame = form.read(array[1:]) if form else UnknownFrame(kind)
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


Read = Callable[[Any], Any]
"""Takes a field as it came, and returns what it means. Raises DecodeError."""


class Form:
    """
    A message, or a part of one, as an array: how each field of it is read.

    Fields behind these are ignored: newer nodes may add some. The last ones may be
    missing if *message* has defaults for them: older nodes did not know them.

    Args:
        make: called with what *fields* have read; *message* itself, if not given.
        take: the fields of a message as they go out, where these are not just its
            attributes.
    """

    def __init__(
        self,
        message: type,
        *fields: Read,
        make: Callable[..., Any] | None = None,
        take: Callable[[Any], tuple[Any, ...]] = astuple,
    ) -> None:
        self.message = message
        self._fields = fields
        can_be_missing = () if make else getattr(message, "__struct_defaults__", ())
        self._least = len(fields) - len(can_be_missing)
        self._make = make or message
        self._take = take

    def read(self, array: Any) -> Any:
        """Raises DecodeError."""
        if not isinstance(array, tuple) or len(array) < self._least:
            wanted = f"{self._least} fields"
            raise DecodeError(self.message.__name__, array, wanted)
        return self._make(*map(call, self._fields, array))

    def pack(self, message: Struct, *head: object) -> bytes:
        """
        *head* and the fields of *message* as one array.

        Raises UsageError for what the other side would refuse.
        """
        fields = self._take(message)
        try:
            self.read(fields)
            packer = msgpack.Packer(unicode_errors="surrogateescape")
            packed: bytes = packer.pack((*head, *fields))
        except (DecodeError, UnicodeEncodeError) as problem:
            name = type(message).__name__
            raise UsageError(f"{name} can't be sent: {problem}") from None
        return packed


def unpack_array(body: bytes) -> tuple[Any, ...]:
    """The one array in *body*, never an empty one. Raises DecodeError."""
    left = MAX_ITEMS

    def count(container: Any) -> Any:
        nonlocal left
        left -= 1
        if left < 0:
            raise ValueError
        return container

    try:
        array = msgpack.unpackb(
            body,
            use_list=False,
            list_hook=count,
            object_hook=count,
            ext_hook=lambda code, content: None,
            max_array_len=MAX_ITEMS,
            unicode_errors="surrogateescape",
        )
    except (ValueError, TypeError):
        array = None
    if type(array) is not tuple or not array:
        raise DecodeError("frame", body, "one msgpack array that starts with a type")
    return array


def integer(where: str, low: int, high: int) -> Read:
    """A number in *low* to *high*, both included; no boolean is one."""

    def read(value: object) -> int:
        if type(value) is int and low <= value <= high:
            return value
        raise DecodeError(where, value, f"an integer in {low}..{high}")

    return read


def boolean(where: str) -> Read:
    """True or false, and no number."""

    def read(value: object) -> bool:
        if type(value) is bool:
            return value
        raise DecodeError(where, value, "true or false")

    return read


def fixed(where: str, *lengths: int) -> Read:
    """Bytes of one of *lengths*."""

    def read(value: object) -> bytes:
        if type(value) is bytes and len(value) in lengths:
            return value
        raise DecodeError(where, value, f"{' or '.join(map(str, lengths))} bytes")

    return read


def _some_bytes(where: str, most: int = MAX_FRAME_BYTES) -> Read:
    """Something sealed, which is not parsed here: at least a byte of it."""

    def read(value: object) -> bytes:
        if type(value) is bytes and 0 < len(value) <= most:
            return value
        raise DecodeError(where, value, f"1 to {most} bytes")

    return read


def _many(where: str, read_one: Read, most: int) -> Read:
    """A tuple of at most *most*."""

    def read(value: object) -> tuple[Any, ...]:
        if isinstance(value, tuple) and len(value) <= most:
            return tuple(map(read_one, value))
        raise DecodeError(where, value, f"an array of up to {most}")

    return read


def _text(where: str, most: int) -> Read:
    """Text of at most *most* characters."""

    def read(value: object) -> str:
        if type(value) is str and len(value) <= most:
            return value
        raise DecodeError(where, value, f"text of up to {most} characters")

    return read


def _read_name(value: object) -> NodeName:
    """A member's name of at most MAX_NAME_BYTES."""
    if (
        type(value) is not str
        or len(value.encode("utf-8", "surrogateescape")) > MAX_NAME_BYTES
    ):
        raise DecodeError("name", value, f"text of up to {MAX_NAME_BYTES} bytes")
    return NodeName(value)


def _read_hashes(value: object) -> bytes:
    """Hashes of buckets, one behind the other."""
    size = BUCKET_HASH_BYTES
    if type(value) is bytes and len(value) in range(size, MAX_BUCKETS * size + 1, size):
        return value
    raise DecodeError("hashes", value, f"1 to {MAX_BUCKETS} of {size} bytes each")


def _runs(runs: tuple[bytes, ...]) -> Runs:
    size = sum(map(len, runs))
    if len(runs) > 1 and size > MAX_RUNS_BYTES:
        raise DecodeError("runs", f"{size} bytes", f"one run, or {MAX_RUNS_BYTES}")
    return Runs(runs)


def _read_holding(value: Any) -> Holding:
    """``[author, epoch, floor, [low, high, low, high, ...]]``, then tip and signed."""
    if not isinstance(value, tuple) or len(value) < 4:
        raise DecodeError("holding", value, "author, epoch, floor, ranges")
    if len(value) < 6:  # the last two may be left out
        value += (b"", None)[len(value) - 4 :]
    author, epoch, floor, ranges, tip, signed = value[:6]
    return Holding(
        FeedId(read_key(author), read_epoch(epoch)),
        _read_bounds(ranges),
        _read_floor(floor),
        _read_tip(tip),
        None if signed is None else read_epoch(signed),
    )


def _flat(message: Struct) -> tuple[Any, ...]:
    """The fields of a frame that has holdings or briefs, these as arrays."""
    return tuple(
        [
            tuple(map(_write_part, field)) if type(field) is tuple else field
            for field in astuple(message)
        ]
    )


def _write_part(part: object) -> object:
    if type(part) is not Holding:
        return astuple(part) if type(part) is Brief else part
    ranges = tuple(chain.from_iterable(part.ranges))
    fields = (*part.feed, part.floor, ranges)
    if part.signed is not None:
        return (*fields, part.tip, part.signed)
    return (*fields, part.tip) if part.tip else fields


def _read_bounds(value: Any) -> Bounds:
    """Ascending and not touching, so that one set has one encoding."""
    if type(value) is not tuple or len(value) % 2 or len(value) > 2 * MAX_RANGES:
        raise DecodeError("ranges", value, f"up to {MAX_RANGES} pairs of numbers")
    bounds = []
    lowest = 1
    for low, high in zip(value[::2], value[1::2], strict=True):
        if not (type(low) is type(high) is int and lowest <= low <= high <= MAX_SEQ):
            raise DecodeError("range", (low, high), f"{lowest} to {MAX_SEQ}, ascending")
        bounds.append((low, high))
        lowest = high + 2
    return tuple(bounds)


read_type = integer("type", 0, 2**32)
read_key = fixed("key", 32)
"""An author's key, a hash, a mac."""
read_epoch = integer("epoch", 0, MAX_EPOCH)
_read_floor = integer("floor", 0, MAX_SEQ)
_read_tip = fixed("tip", 0, 8)
_read_nonce = fixed("nonce", NONCE_BYTES)
_read_incarnation = integer("incarnation", 0, 2**32 - 1)
_read_holdings = _many("holdings", _read_holding, MAX_HOLDINGS_IN_FRAME)
_read_authors = _many("authors", read_key, MAX_HOLDINGS_IN_FRAME)

_NAMED = Form(tuple, _read_name, _read_incarnation, make=lambda *pair: pair)
_BRIEF = Form(Brief, _read_name, _read_incarnation, fixed("digest", DIGEST_BYTES))

FORMS = {
    0: Form(
        Proof, integer("version", 0, 2**32), read_key, _read_name, boolean("has_log")
    ),
    1: Form(Have, _read_holdings, boolean("fresh"), take=_flat),
    2: Form(Want, _read_holdings, boolean("urgent"), take=_flat),
    3: Form(Runs, _many("runs", _some_bytes("run"), MAX_RUNS_IN_FRAME), make=_runs),
    5: Form(Graft, _read_authors),
    6: Form(Prune, _read_authors),
    7: Form(Digest, _read_hashes, boolean("asks")),
    8: Form(Close, _text("reason", 64)),
    24: Form(
        Clock, integer("asked", 0, 2**63), integer("wall", 0, 2**53), boolean("answers")
    ),
    32: Form(
        Heal,
        _read_nonce,
        _many("named", _NAMED.read, MAX_NAMED),
        boolean("everyone"),
    ),
    33: Form(Claims, _many("briefs", _BRIEF.read, MAX_BRIEFS), take=_flat),
    34: Form(ClaimsWanted, _many("names", _read_name, MAX_BRIEFS)),
    35: Form(Told, _many("messages", _some_bytes("message", MAX_TOLD_BYTES), MAX_TOLD)),
    36: Form(Verify, _read_nonce, _read_name, _read_incarnation),
    37: Form(Verified, _read_nonce, boolean("gone")),
}
"""By type on the wire."""
_TYPES = {form.message: kind for kind, form in FORMS.items()}
