"""
What gossipchat's nodes say to each other over links, as values and as bytes.

A link is a TLS connection on the cluster's port. On it a frame is ``length u32be |
msgpack array [type, *fields]``. A new frame needs its class, its row in ``_FORMS``
(its type, and how each of its fields is read) and its place in ``Frame``. Replication
handles it, or membership, if it is in ``MembershipFrame``, too.

This is our own protocol, so bytes are msgpack's bin and strings its str. A type that
we do not know is skipped, and fields behind the known ones are ignored, so that newer
nodes can talk to older ones (docs/wire.md). Everything is checked here,
on the way in as on the way out, so that nobody else has to.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, pairwise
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
"""Each costs a signature check; more end the link."""

MAX_HOLDINGS_IN_FRAME = 512
"""Of a vector's part, a want, a note or a graft; more end the link."""

SUMMARY_HASH_BYTES = 16
MAX_STRETCHES_IN_FRAME = 64
"""Of a summary; more end the link."""

MAX_DOCUMENTS_IN_FRAME = 256
"""Each new one costs a signature check; a frame of ours has 16 KiB of them."""

DOCUMENT_HASH_BYTES = 16
MAX_DOCUMENTS = 16_384
"""That anyone may say to hold."""

NONCE_BYTES = 8
DIGEST_BYTES = 8

MAX_NAMED = 64
"""Members that one Heal names; more are meant by *everyone*."""
MAX_BRIEFS = 1024
MAX_TOLD = 128
MAX_TOLD_BYTES = 2048
"""Of one message: a name and tags of 512 bytes each, and what is around them."""

LENGTH_BYTES = 4
MAX_SEQ = 2**63
MAX_RANGES = 64
"""In one holding. We keep at most 8, newer nodes may keep more."""
MAX_HOLDINGS = 4_096
"""In one frame; as many authors, and as many runs. As many authors as a node relays;
more holdings come in several frames."""
MAX_CONTAINERS = 2 * MAX_HOLDINGS + 64
"""Arrays in one frame: a holding has two. Or a megabyte of empty ones would need 64."""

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


class Vector(Struct, frozen=True):
    """What I have; a long one comes in parts, *last* marks the end."""

    holdings: tuple[Holding, ...]
    last: bool = True


class Want(Struct, frozen=True):
    """Please send these. *urgent*: a person waits for them, so before all else."""

    holdings: tuple[Holding, ...]
    urgent: bool = False


class Runs(Struct, frozen=True):
    """Sealed runs as their author made them (``log.run``)."""

    runs: tuple[bytes, ...]


class Note(Struct, frozen=True):
    """I have these, you may ask (lazy push)."""

    holdings: tuple[Holding, ...]


class Graft(Struct, frozen=True):
    """Send me these authors' new runs at once from now on, and these now."""

    authors: tuple[AuthorKey, ...]
    holdings: tuple[Holding, ...] = ()


class Prune(Struct, frozen=True):
    """Of these authors send me notes only."""

    authors: tuple[AuthorKey, ...]


class Digest(Struct, frozen=True):
    """A hash over all that I have, 32 bytes: equal ones need no vector."""

    digest: bytes


class Summary(Struct, frozen=True):
    """
    What I have in stretches of all feeds, ordered by author and epoch: from each of
    *bounds* on and below the next, how many feeds and a hash over them, 16 bytes.
    An empty hash asks for all that the other side has there.
    """

    bounds: tuple[FeedId, ...]
    digests: tuple[bytes, ...]
    counts: tuple[int, ...]


class Close(Struct, frozen=True):
    """
    The link ends on purpose: ``replaced``, ``full``, ``spare``, ``stalled``,
    ``leaving``, ``key``; or for what this side did: ``self``, ``bad frame``,
    ``bad run``, ``error``.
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


class Documents(Struct, frozen=True):
    """Sealed documents as their authors made them (``log.document``)."""

    documents: tuple[bytes, ...]


class DocumentDigest(Struct, frozen=True):
    """A hash over all documents that I hold, 32 bytes: equal ones need no list."""

    digest: bytes


class DocumentsHeld(Struct, frozen=True):
    """How the hashes of all my documents begin, 16 bytes each: send me others."""

    hashes: bytes


class Heal(Struct, frozen=True):
    """
    A cut is over: each member named raises its incarnation above the one given.

    *everyone*: more differ than can be named, so all raise theirs, once.
    """

    nonce: bytes
    """8 bytes: the same Heal is passed on once."""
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
    | Vector
    | Want
    | Runs
    | Note
    | Graft
    | Prune
    | Digest
    | Close
    | Summary
    | Clock
    | Documents
    | DocumentDigest
    | DocumentsHeld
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


class FrameReader:
    """
    Frames from a link's bytes, however these are cut.

    Of a peer that has not proved to be of this cluster one frame is read, a short
    one. Whoever has checked it calls :meth:`trust`.
    """

    def __init__(self) -> None:
        self.limit = MAX_FIRST_FRAME_BYTES
        """What a frame may have, its length not counted."""
        self._is_trusted = False
        self._has_begun = False
        self._buffer = bytearray()

    def feed(self, data: bytes) -> list[Frame]:
        """
        The frames that are whole now; before :meth:`trust`, at most the first.

        Raises DecodeError: the link is beyond repair and must be closed.
        """
        if self._has_begun and not self._is_trusted and len(self._buffer) > self.limit:
            raise DecodeError("frame", "more bytes", "to be trusted first")
        self._buffer += data
        frames: list[Frame] = []
        while self._is_trusted or not self._has_begun:
            body = self._next_body()
            if body is None:
                break
            self._has_begun = True
            frames.append(decode_frame(body))
        return frames

    def trust(self) -> list[Frame]:
        """
        The peer has proved itself: read on, with larger frames.

        Returns those that came right behind its first one. Raises DecodeError.
        """
        self._is_trusted = True
        self.limit = MAX_FRAME_BYTES
        return self.feed(b"")

    def _next_body(self) -> bytes | None:
        if len(self._buffer) < LENGTH_BYTES:
            return None
        length = int.from_bytes(self._buffer[:LENGTH_BYTES])
        if length > self.limit:
            raise DecodeError("frame", f"{length} bytes", f"at most {self.limit}")
        end = LENGTH_BYTES + length
        if len(self._buffer) < end:
            return None
        body = bytes(self._buffer[LENGTH_BYTES:end])
        del self._buffer[:end]
        return body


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
    left = MAX_CONTAINERS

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
            max_array_len=MAX_HOLDINGS,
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
    """Hashes of documents, one after the other."""
    most = MAX_DOCUMENTS * DOCUMENT_HASH_BYTES
    if type(value) is bytes and len(value) <= most and not len(value) % 16:
        return value
    raise DecodeError("hashes", value, f"{DOCUMENT_HASH_BYTES} bytes each")


def _read_holding(value: Any) -> Holding:
    """``[author, epoch, floor, [low, high, low, high, ...]]``, then tip and signed."""
    if not isinstance(value, tuple) or len(value) < 4:
        raise DecodeError("holding", value, "author, epoch, floor, ranges")
    if len(value) < 6:  # older nodes leave out the last two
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


def _summary(
    bounds: tuple[FeedId, ...], digests: tuple[bytes, ...], counts: tuple[int, ...]
) -> Summary:
    """Stretches that ascend, one bound more than there are of them."""
    if len(bounds) < 2 or any(low >= high for low, high in pairwise(bounds)):
        raise DecodeError("bounds", len(bounds), "two or more that ascend")
    if not len(digests) == len(counts) == len(bounds) - 1:
        raise DecodeError("summary", len(digests), "as many hashes as stretches")
    return Summary(bounds, digests, counts)


read_type = integer("type", 0, 2**32)
read_key = fixed("key", 32)
"""An author's key, a hash, a mac."""
read_epoch = integer("epoch", 0, MAX_EPOCH)
_read_floor = integer("floor", 0, MAX_SEQ)
_read_tip = fixed("tip", 0, 8)
_read_nonce = fixed("nonce", NONCE_BYTES)
_read_incarnation = integer("incarnation", 0, 2**32 - 1)
_read_holdings = _many("holdings", _read_holding, MAX_HOLDINGS)
_read_authors = _many("authors", read_key, MAX_HOLDINGS)
_read_stretch = fixed("digest", 0, SUMMARY_HASH_BYTES)

_NAMED = Form(tuple, _read_name, _read_incarnation, make=lambda *pair: pair)
_BRIEF = Form(Brief, _read_name, _read_incarnation, fixed("digest", DIGEST_BYTES))
_BOUND = Form(FeedId, read_key, read_epoch)

FORMS = {
    0: Form(
        Proof, integer("version", 0, 2**32), read_key, _read_name, boolean("has_log")
    ),
    1: Form(Vector, _read_holdings, boolean("last"), take=_flat),
    2: Form(Want, _read_holdings, boolean("urgent"), take=_flat),
    3: Form(Runs, _many("runs", _some_bytes("run"), MAX_HOLDINGS)),
    4: Form(Note, _read_holdings, take=_flat),
    5: Form(Graft, _read_authors, _read_holdings, take=_flat),
    6: Form(Prune, _read_authors),
    7: Form(Digest, read_key),
    8: Form(Close, _text("reason", 64)),
    16: Form(
        Summary,
        _many("bounds", _BOUND.read, MAX_STRETCHES_IN_FRAME + 1),
        _many("digests", _read_stretch, MAX_STRETCHES_IN_FRAME),
        _many("counts", integer("count", 0, 2**32), MAX_STRETCHES_IN_FRAME),
        make=_summary,
    ),
    24: Form(
        Clock, integer("asked", 0, 2**63), integer("wall", 0, 2**53), boolean("answers")
    ),
    26: Form(
        Documents, _many("documents", _some_bytes("document"), MAX_DOCUMENTS_IN_FRAME)
    ),
    27: Form(DocumentDigest, read_key),
    28: Form(DocumentsHeld, _read_hashes),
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
