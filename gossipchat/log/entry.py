"""
Entries: what an author says, in the one encoding that everybody hashes.

The canonical encoding (the *content*) is a msgpack array
``[1, hlc, wall_ms, after, kind, body]``; docs/reference/wire-format.md gives it byte by byte.
Only these very bytes are ever hashed, stored and sent: what decodes but would
encode otherwise is refused, so one entry has one hash.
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
"""The last millisecond of the year 9999: whatever shows a date can show these."""

GENESIS = bytes(32)
"""What stands for "the hash before" in the first entry of a feed."""

_Number = Annotated[int, Meta(ge=0)]
_Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
_Id = tuple[_Key, _Number, Annotated[int, Meta(ge=1, le=MAX_SEQ)]]
_Wall = Annotated[int, Meta(ge=0, le=MAX_WALL_MS)]
_After = Annotated[list[_Id], Meta(max_length=MAX_AFTER)]
_Kind = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
_CONTENT = msgspec.msgpack.Decoder(
    tuple[Literal[1], _Number, _Wall, _After, _Kind, bytes]
)


class Entry(Struct, frozen=True):
    """One thing said. Where it stands (author, epoch, seq) is the run's to say."""

    hlc: int
    """Hybrid logical time, 0 to 2**64 - 1; see ``clock``."""
    wall_ms: int
    """Its author's clock, milliseconds since 1970 UTC, 0 to the year 9999."""
    after: tuple[EntryId, ...]
    """Heads of the room that its author had seen: at most 4, ascending."""
    kind: str
    """1 to 32 of a-z, 0-9 and ``-``; unknown kinds are kept and passed on."""
    body: bytes
    """Whatever the kind wants; as much as leaves the content in 32 KiB."""

    def encode(self) -> bytes:
        """The content. Raises UsageError when a field is outside its bounds."""
        try:
            content = msgspec.msgpack.encode((1, *msgspec.structs.astuple(self)))
            _read(content)
        except (DecodeError, OverflowError) as problem:
            raise UsageError(f"an entry is out of bounds: {problem}") from None
        if len(content) > MAX_ENTRY_BYTES:
            raise UsageError(
                f"too long: {len(content)} bytes, an entry has at most"
                f" {MAX_ENTRY_BYTES}; say it in parts"
            )
        return content

    @classmethod
    def decode(cls, content: bytes) -> "Entry":
        """Raises DecodeError unless *content* is the canonical encoding."""
        if len(content) > MAX_ENTRY_BYTES:
            raise DecodeError("entry", len(content), f"{MAX_ENTRY_BYTES} bytes at most")
        return _read(content)


def _read(content: bytes) -> Entry:
    try:
        _, hlc, wall_ms, after, kind, body = fields = _CONTENT.decode(content)
    except (msgspec.DecodeError, UnicodeError) as problem:
        raise DecodeError("entry", content, f"its fields ({problem})") from None
    if after != sorted(set(after)) or msgspec.msgpack.encode(fields) != content:
        raise DecodeError("entry", content, "the canonical encoding")
    return Entry(hlc, wall_ms, tuple(map(EntryId._make, after)), kind, body)
