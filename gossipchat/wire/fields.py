"""
How memberlist and Serf write a message: as a Go struct, which is a msgpack map.

A :class:`Layout` gives each attribute of a message its name and its type in Go:

    Layout(Suspect, Incarnation=U32, Node=MEMBER, From=NAME)

Go writes the msgpack of before 2013, in which bytes are strings (so msgspec can neither
read nor write it), with fields in the order of their names. We do the same, so that
captures compare byte for byte. Read is all that a real peer takes: bin and raw, any
order, unknown fields (ignored), missing or nil ones (zero), and structs as arrays.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import count
from typing import Any, Generic, NoReturn, TypeVar

import msgpack
from msgspec import Struct
from msgspec.structs import astuple

from gossipchat.errors import DecodeError, UsageError, shortened
from gossipchat.types import Address

MAX_NAME_BYTES = 512
"""A member's name. Host names have at most 255; with 512 bytes of tags beside it a
longer one would not fit into a gossip packet. memberlist itself has no limit."""
MAX_SHORT_BYTES, MAX_ITEMS = 65_536, 1024
"""What is unpacked at once, and the items of one array in it: objects may need fifty
times their bytes, and an array takes its room before its items have come."""
MAX_VALUES = 300_000
"""In what is larger: Serf's state of the most members and events that we take."""

MISFIT = (ValueError, TypeError, AttributeError)
Value = TypeVar("Value")


class GoType(Struct, frozen=True):
    """From msgpack's value to ours, and back. Both raise a ``MISFIT``."""

    wants: str
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]
    omitempty: bool = False
    """Left out of the struct when it is empty: so Go calls it, and does it."""


class Layout(Generic[Value]):
    """
    A message as a struct: a field for each attribute, in Go's order and ours.
    ``Addr_Port`` is two fields that make one attribute.

    Reading raises DecodeError; writing raises UsageError, for what a peer could not
    read or would come to harm by.
    """

    def __init__(self, message: Callable[..., Value], **fields: GoType) -> None:
        self.message = message
        self.type = GoType("a struct", self.read, self.write)
        named = [(name.encode().split(b"_"), go) for name, go in fields.items()]
        # each with its only key, if it has but one
        self._fields = [(len(keys) == 1 and keys[0], keys, go) for keys, go in named]
        self._keys = [key for keys, _ in named for key in keys]
        self._sorted = dict.fromkeys(sorted(self._keys))
        self._omitempty = [key for keys, go in named if go.omitempty for key in keys]

    def pack(self, message: Value) -> bytes:
        return pack_value(self.write(message))

    def unpack(self, body: bytes) -> Value:
        return self.read(unpack_value(body))

    def read(self, struct: Any) -> Value:
        if type(struct) is list:
            struct = dict(zip(self._keys, struct, strict=False))
        elif type(struct) is not dict:
            raise DecodeError("body", struct, "a map of fields")
        values = []
        for key, keys, go in self._fields:
            value = struct.get(key) if key else [*map(struct.get, keys)]
            try:
                values.append(go.read(value))
            except MISFIT:
                raise DecodeError(keys[0].decode(), value, go.wants) from None
        return self.message(*values)

    def write(self, message: Any) -> dict[bytes, Any]:
        struct = self._sorted.copy()
        values = message if self.message is row else astuple(message)
        for (key, keys, go), value in zip(self._fields, values, strict=True):
            try:
                if key:
                    struct[key] = go.write(value)
                else:
                    struct.update(zip(keys, go.write(value), strict=True))
            except MISFIT:
                what = f"{keys[0].decode()} = {shortened(value)}"
                raise UsageError(f"{what}, but it must be {go.wants}") from None
        for key in self._omitempty:
            if not struct[key]:
                del struct[key]
        return struct


def row(*values: Any) -> tuple[Any, ...]:
    """The message of a struct that needs no class."""
    return values


def misfit() -> NoReturn:
    raise ValueError


def plain(wants: str, kind: type, nil: object) -> GoType:
    def check(value: Any) -> Any:
        return value if isinstance(value, kind) else nil if value is None else misfit()

    return GoType(wants, check, check)


def uint(most: int, least: int = 0) -> GoType:
    def check(value: Any) -> int:
        number = 0 if value is None else value
        return number if type(number) is int and least <= number <= most else misfit()

    return GoType(f"an integer in {least}..{most}", check, check)


def string(least: int, most: int) -> GoType:
    """Text of so many bytes, which may be any (surrogateescape)."""

    def read(value: Any) -> Any:
        raw = b"" if value is None else value
        fits = least <= len(raw) <= most
        return raw.decode("utf-8", "surrogateescape") if fits else misfit()

    def write(text: str) -> bytes:
        raw = text.encode("utf-8", "surrogateescape")
        return raw if least <= len(raw) <= most else misfit()

    return GoType(f"text of {least} to {most} bytes", read, write)


def array(item: GoType, most: int = MAX_ITEMS, least: int = 0) -> GoType:
    def items(value: Any) -> Any:
        value = () if value is None else value
        fits = type(value) in (list, tuple) and least <= len(value) <= most
        return value if fits else misfit()

    return GoType(
        f"{least} to {most} items, each {item.wants}",
        lambda value: tuple(map(item.read, items(value))),
        lambda value: list(map(item.write, items(value))),
    )


def mapping(key: GoType, item: GoType, most: int) -> GoType:
    def pairs(value: Any) -> Any:
        value = {} if value is None else value
        return value.items() if len(value) <= most else misfit()

    return GoType(
        f"a map of up to {most}, from {key.wants} to {item.wants}",
        lambda value: {key.read(k): item.read(v) for k, v in pairs(value)},
        lambda value: {key.write(k): item.write(v) for k, v in pairs(value)},
    )


def or_nil(go: GoType, nil: object = None) -> GoType:
    """Go has nil for what is *nil* here."""
    return GoType(
        go.wants,
        lambda value: nil if value is None else go.read(value),
        lambda value: None if value == nil else go.write(value),
    )


U8, U16, U32, I64, U64 = (uint(2**bits - 1) for bits in (8, 16, 32, 63, 64))
BOOL = plain("true or false", bool, False)
BYTES, PAYLOAD = plain("bytes", bytes, b""), plain("bytes", bytes, None)
TEXT = string(0, MAX_SHORT_BYTES)
NAME, MEMBER = string(0, MAX_NAME_BYTES), string(1, MAX_NAME_BYTES)
_address = lru_cache(4096)(Address.from_packed)  # ten times what the rest costs
ADDRESS = GoType(
    "an IP address and a port",
    lambda pair: _address(BYTES.read(pair[0]), U16.read(pair[1])),
    lambda address: (address.packed, U16.write(address.port)),
)
"""Port 0 stays 0: the receiver's own is meant."""


def pack_value(value: object) -> bytes:
    packed: bytes = msgpack.Packer(use_bin_type=False).pack(value)
    return packed


def unpack_value(body: bytes) -> Any:
    """The one msgpack value in a short *body*, strings as bytes. Raises DecodeError."""
    if len(body) > MAX_SHORT_BYTES:
        raise DecodeError("body", f"{len(body)} bytes", f"at most {MAX_SHORT_BYTES}")
    try:
        return msgpack.unpackb(body, raw=True, max_array_len=MAX_ITEMS)
    except MISFIT:
        raise DecodeError("body", body, "one msgpack value") from None


def unpack_large(body: bytes) -> Any:
    """The same of any length, counting: 20 MB of lists would become a gigabyte."""
    with suppress(DecodeError):
        return unpack_value(body)
    try:
        return _walk(body, _unpacker(body), count())
    except (ValueError, IndexError, RecursionError, msgpack.OutOfData):
        raise DecodeError("body", body, f"up to {MAX_VALUES} msgpack values") from None


def _walk(body: bytes, unpacker: Any, made: Iterator[int]) -> Any:
    first = body[unpacker.tell()] if next(made) < MAX_VALUES else misfit()
    if 0x90 <= first <= 0x9F or first in (0xDC, 0xDD):
        items = range(unpacker.read_array_header())
        return [_walk(body, unpacker, made) for _ in items]
    if 0x80 <= first <= 0x8F or first in (0xDE, 0xDF):
        return {
            BYTES.read(_walk(body, unpacker, made)): _walk(body, unpacker, made)
            for _ in range(unpacker.read_map_header())
        }
    return unpacker.unpack()


def split_values(body: bytes) -> Iterator[tuple[bytes, int]]:
    """
    The values behind the type byte of *body*, each still packed, and where it ends.
    Raises DecodeError when one more is asked for than there is.
    """
    unpacker, end = _unpacker(body), 1
    unpacker.read_bytes(1)
    with suppress(ValueError, msgpack.OutOfData):
        while True:
            unpacker.skip()
            start, end = end, unpacker.tell()
            yield body[start:end], end
    raise DecodeError("body", body[end : end + 32], "one more msgpack value")


def _unpacker(body: bytes) -> Any:
    unpacker = msgpack.Unpacker(raw=True, max_ext_len=0, max_buffer_size=len(body) or 1)
    unpacker.feed(body)
    return unpacker
