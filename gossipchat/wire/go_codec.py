"""
How memberlist and Serf write a message: as a Go struct, which is a msgpack map.

Go writes the msgpack of before 2013, in which bytes are strings (so msgspec can neither
read nor write it), with fields in the order of their names. We do the same, so that
captures compare byte for byte. Read is all that a real peer takes: bin and raw, any
order, unknown fields (ignored), missing or nil ones (zero), and structs as arrays.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from ipaddress import ip_address
from itertools import count
from typing import Annotated, Any, NoReturn, cast, get_args

import msgpack
from msgspec import Struct
from msgspec.structs import astuple, fields

from gossipchat.errors import DecodeError, UsageError, short_repr
from gossipchat.types import Address, NodeName

MAX_NAME_BYTES = 512
"""A member's name. Host names have at most 255; with 512 bytes of tags beside it a
longer one would not fit into a gossip packet. memberlist itself has no limit."""
MAX_SHORT_BYTES, MAX_ITEMS = 65_536, 1024
"""What is unpacked at once, and the items of one array in it: objects may need fifty
times their bytes, and an array takes its room before its items have come."""
MAX_VALUES = 300_000
"""In what is larger: Serf's state of the most members and events that we take."""

CONVERSION_ERRORS = (ValueError, TypeError, AttributeError)


def _go_name(attribute: str) -> str:
    return attribute.title().replace("_", "").replace("Ltime", "LTime")


class GoStruct(Struct, frozen=True, rename=_go_name):
    """
    A message, with its type byte as tag and its fields in Go's order. ``seq_no`` is
    Go's ``SeqNo``, unless ``field(name=…)`` says otherwise; ``Addr_Port`` is two fields
    that make one. A type is one of ``_PLAIN``, or annotated with a ``GoType``.
    """


class GoType(Struct, frozen=True):
    """From msgpack's value to ours, and back. Both raise a ``MISFIT``."""

    expected: str
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]
    omitempty: bool = False
    """Left out of the struct when it is empty: so Go calls it, and does it."""


def encode(message: GoStruct) -> bytes:
    """Type byte and struct. Raises UsageError for what is unreadable or harmful."""
    tag: Any = message.__struct_config__.tag
    return bytes([tag]) + pack_value(type_of(type(message)).write(message))


@cache
def readers(*kinds: Any) -> dict[int, GoType]:
    """By its type byte, what reads each kind of message."""
    tags = ((kind.__struct_config__.tag, kind) for kind in kinds)
    return {tag: type_of(kind) for tag, kind in tags if tag is not None}


def decode(known: dict[int, GoType], body: bytes, large: bool = False) -> Any:
    """The message in *body*, by one of the *known* ``readers``. Raises DecodeError."""
    if not body or body[0] not in known:
        raise DecodeError("type byte", body[:1], f"one of {sorted(known)}")
    return known[body[0]].read((unpack_large if large else unpack_value)(body[1:]))


@cache
def type_of(hint: Any) -> GoType:
    """How Go has a type of ours."""
    if isinstance(hint, type(GoStruct)):
        named = {each.encode_name: type_of(each.type) for each in fields(hint)}
        return struct(hint, **named)
    return _PLAIN.get(hint) or get_args(hint)[-1]


def struct(kind: Any = None, **types: GoType) -> GoType:
    """
    Fields of these *types* as a message of that *kind*, or as a tuple. One that does
    not fit is named: in a DecodeError when it is read, in a UsageError when written.
    """
    named = [(name.encode().split(b"_"), go) for name, go in types.items()]
    # each with its only key, if it has but one
    rows = [(len(keys) == 1 and keys[0], keys, go, go.read) for keys, go in named]
    order = [key for keys, _ in named for key in keys]
    blank = dict.fromkeys(sorted(order))

    def read(told: Any) -> Any:
        if type(told) is list:
            told = dict(zip(order, told, strict=False))
        elif type(told) is not dict:
            raise DecodeError("body", told, "a map of fields")
        values = []
        for key, keys, go, convert in rows:
            value = told.get(key) if key else [*map(told.get, keys)]
            try:
                values.append(convert(value))
            except CONVERSION_ERRORS:
                raise DecodeError(keys[0].decode(), value, go.expected) from None
        return kind(*values) if kind else tuple(values)

    def write(message: Any) -> dict[bytes, Any]:
        told, values = blank.copy(), astuple(message) if kind else message
        for (key, keys, go, _), value in zip(rows, values, strict=True):
            try:
                if go.omitempty and not value:
                    for each in keys:
                        del told[each]
                elif key:
                    told[key] = go.write(value)
                else:
                    told.update(zip(keys, go.write(value), strict=True))
            except CONVERSION_ERRORS:
                what = f"{keys[0].decode()} = {short_repr(value)}"
                raise UsageError(f"{what}, but it must be {go.expected}") from None
        return told

    return GoType("a struct", read, write)


def reject() -> NoReturn:
    raise ValueError


def plain(wants: str, kind: type, nil: object) -> GoType:
    def check(value: Any) -> Any:
        return value if isinstance(value, kind) else nil if value is None else reject()

    return GoType(wants, check, check)


def uint(most: int, least: int = 0) -> GoType:
    def check(value: Any) -> int:
        number = 0 if value is None else value
        return number if type(number) is int and least <= number <= most else reject()

    return GoType(f"an integer in {least}..{most}", check, check)


def string(least: int, most: int) -> GoType:
    """Text of so many bytes, which may be any (surrogateescape)."""

    def read(value: Any) -> Any:
        raw = b"" if value is None else value
        fits = least <= len(raw) <= most
        return raw.decode("utf-8", "surrogateescape") if fits else reject()

    def write(text: str) -> bytes:
        raw = text.encode("utf-8", "surrogateescape")
        return raw if least <= len(raw) <= most else reject()

    return GoType(f"text of {least} to {most} bytes", read, write)


def array(item: GoType, most: int = MAX_ITEMS, least: int = 0) -> GoType:
    def items(value: Any) -> Any:
        value = () if value is None else value
        fits = type(value) in (list, tuple) and least <= len(value) <= most
        return value if fits else reject()

    return GoType(
        f"{least} to {most} items, each {item.expected}",
        lambda value: tuple(map(item.read, items(value))),
        lambda value: list(map(item.write, items(value))),
    )


def mapping(key: GoType, item: GoType, most: int) -> GoType:
    def pairs(value: Any) -> Any:
        value = {} if value is None else value
        return value.items() if len(value) <= most else reject()

    return GoType(
        f"a map of up to {most}, from {key.expected} to {item.expected}",
        lambda value: {key.read(k): item.read(v) for k, v in pairs(value)},
        lambda value: {key.write(k): item.write(v) for k, v in pairs(value)},
    )


def or_nil(go: GoType, nil: object = None) -> GoType:
    """Go has nil for what is *nil* here."""
    return GoType(
        go.expected,
        lambda value: nil if value is None else go.read(value),
        lambda value: None if value == nil else go.write(value),
    )


BYTE, PORT = uint(255), uint(65_535)
BOOL, BYTES = plain("true or false", bool, False), plain("bytes", bytes, b"")
TEXT, NAME = string(0, MAX_SHORT_BYTES), string(0, MAX_NAME_BYTES)
_host = lru_cache(4096)(lambda packed: str(ip_address(packed)))  # it is slow
ADDRESS = GoType(
    "an IP address and a port",
    lambda pair: Address(_host(BYTES.read(pair[0])), PORT.read(pair[1])),
    lambda address: (address.packed, PORT.write(address.port)),
)
"""Port 0 stays 0: the receiver's own is meant."""

_PLAIN = {bool: BOOL, bytes: BYTES, str: TEXT, NodeName: NAME, Address: ADDRESS}
Payload = Annotated[bytes | None, plain("bytes", bytes, None)]
U8 = Annotated[int, BYTE]
U32 = Annotated[int, uint(2**32 - 1)]
U64 = Annotated[int, uint(2**64 - 1)]
NonEmptyName = Annotated[NodeName, string(1, MAX_NAME_BYTES)]


def pack_value(value: object) -> bytes:
    return cast(bytes, msgpack.Packer(use_bin_type=False).pack(value))


def unpack_value(body: bytes) -> Any:
    """The one msgpack value in a short *body*, strings as bytes. Raises DecodeError."""
    if len(body) > MAX_SHORT_BYTES:
        raise DecodeError("body", f"{len(body)} bytes", f"at most {MAX_SHORT_BYTES}")
    try:
        return msgpack.unpackb(body, raw=True, max_array_len=MAX_ITEMS)
    except CONVERSION_ERRORS:
        raise DecodeError("body", body, "one msgpack value") from None


def unpack_large(body: bytes) -> Any:
    """The same of any length, counting: 20 MB of lists would become a gigabyte."""
    with suppress(DecodeError):
        return unpack_value(body)
    unpacker = msgpack.Unpacker(raw=True, max_ext_len=0, max_buffer_size=len(body) or 1)
    unpacker.feed(body)
    try:
        return _walk(body, unpacker, count())
    except (ValueError, IndexError, RecursionError, msgpack.OutOfData):
        raise DecodeError("body", body, f"up to {MAX_VALUES} msgpack values") from None


def _walk(body: bytes, unpacker: Any, made: Iterator[int]) -> Any:
    first = body[unpacker.tell()] if next(made) < MAX_VALUES else reject()
    if 0x90 <= first <= 0x9F or first in (0xDC, 0xDD):
        items = range(unpacker.read_array_header())
        return [_walk(body, unpacker, made) for _ in items]
    if 0x80 <= first <= 0x8F or first in (0xDE, 0xDF):
        return {
            BYTES.read(_walk(body, unpacker, made)): _walk(body, unpacker, made)
            for _ in range(unpacker.read_map_header())
        }
    return unpacker.unpack()


def unpack_head(body: bytes) -> tuple[Any, bytes]:
    """A value, and the bytes that must follow it in *body*. Raises DecodeError."""
    with suppress(*CONVERSION_ERRORS):
        try:
            msgpack.unpackb(body, raw=True, max_array_len=MAX_ITEMS)
        except msgpack.ExtraData as both:
            return both.unpacked, both.extra
    raise DecodeError("body", body, "a msgpack value, and more behind it")
