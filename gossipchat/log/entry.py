"""
Log entries and their canonical encoding.

The encoded form of an entry is called its *content*. It is the msgpack array
``[1, hlc, wall_ms, after, kind, body]``, described in docs/reference/wire-format.md.
Nodes hash, store and send exactly these bytes. Other encodings of the same values are
rejected, so that every entry has exactly one hash.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta, Struct

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import AuthorKey, EntryId

MAX_ENTRY_BYTES = 32768
MAX_AFTER = 4
MAX_SEQ = 2**63 - 1
MAX_HLC = 2**64 - 1
MAX_WALL_MS = 253_402_300_799_999
"""The last millisecond of the year 9999, which is the latest that datetime supports."""

GENESIS = bytes(32)
"""The placeholder for the previous hash in the first entry of a feed."""

_FORMAT_VERSION = 1

_Unsigned = Annotated[int, Meta(ge=0)]
_Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
_Id = tuple[_Key, _Unsigned, Annotated[int, Meta(ge=1, le=MAX_SEQ)]]
_WallTime = Annotated[int, Meta(ge=0, le=MAX_WALL_MS)]
_After = Annotated[list[_Id], Meta(max_length=MAX_AFTER)]
_Kind = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
_DECODER = msgspec.msgpack.Decoder(
    tuple[Literal[1], _Unsigned, _WallTime, _After, _Kind, bytes]
)


def clamp_wall_ms(wall_ms: int) -> int:
    """Return the nearest wall time that an entry can have."""
    return min(max(wall_ms, 0), MAX_WALL_MS)


class Entry(Struct, frozen=True):
    """
    One record in a log, such as a chat message or a reaction.

    An entry does not contain its own ID. The ID is derived from the entry's position in
    its batch.
    """

    hlc: int
    """The hybrid timestamp, an unsigned 64-bit number. See ``gossipchat.log.clock``."""
    wall_ms: int
    """The author's wall time, in milliseconds since the Unix epoch."""
    after: tuple[EntryId, ...]
    """Up to four of the room's latest entries that the author had seen, sorted."""
    kind: str
    """The type of the body: 1 to 32 lowercase letters, digits or hyphens. Entries of an
    unknown kind are still stored and forwarded."""
    body: bytes
    """The payload, whose format depends on ``kind``."""

    def encode(self) -> bytes:
        """
        Return the canonical encoding of the entry.

        Raises:
            UsageError: A field is invalid, or the entry exceeds ``MAX_ENTRY_BYTES``.
        """
        fields = (self.hlc, self.wall_ms, self.after, self.kind, self.body)
        try:
            content = msgspec.msgpack.encode((_FORMAT_VERSION, *fields))
            # Decode the result, so that we never sign an entry that peers would reject.
            _decode(content)
        except (DecodeError, OverflowError) as exc:
            raise UsageError(f"invalid log entry: {exc}") from None
        if len(content) > MAX_ENTRY_BYTES:
            raise UsageError(
                f"message is too long: {len(content)} bytes when encoded, and the limit"
                f" is {MAX_ENTRY_BYTES}; split it into several messages"
            )
        return content

    @classmethod
    def decode(cls, content: bytes) -> "Entry":
        """
        Decode an entry.

        Raises:
            DecodeError: The bytes are not the canonical encoding of a valid entry.
        """
        if len(content) > MAX_ENTRY_BYTES:
            raise DecodeError("entry", len(content), f"at most {MAX_ENTRY_BYTES} bytes")
        return _decode(content)


def _decode(content: bytes) -> Entry:
    try:
        fields = _DECODER.decode(content)
    except (msgspec.DecodeError, UnicodeError) as exc:
        raise DecodeError("entry", content, f"valid fields ({exc})") from None
    _version, hlc, wall_ms, after, kind, body = fields
    if after != sorted(set(after)) or msgspec.msgpack.encode(fields) != content:
        raise DecodeError("entry", content, "the canonical encoding")
    after_ids = tuple(map(EntryId._make, after))
    return Entry(hlc=hlc, wall_ms=wall_ms, after=after_ids, kind=kind, body=body)
