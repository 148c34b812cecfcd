"""
Encode and decode Go structs in the msgpack dialect that memberlist and Serf use.

A message is a type byte followed by a struct, which is encoded as a map from field
names to values. Go's encoder follows the msgpack specification from before 2013, which
has a single *raw* type for both strings and bytes. msgspec does not support that
dialect, so this module uses the ``msgpack`` package and validates the values itself.

Like Go, the encoder sorts fields by name, so its output matches captured traffic byte
for byte. The decoder accepts everything that a real agent accepts: bin or raw values,
fields in any order, unknown fields (ignored), missing or nil fields (read as Go's zero
value) and structs encoded as arrays.

To define a message, subclass ``GoStruct``. Each field type maps to a ``GoType``, which
validates and converts the field's values in both directions.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from ipaddress import ip_address
from itertools import count
from typing import Annotated, Any, NamedTuple, NoReturn, cast, get_args

import msgpack
from msgspec import Struct
from msgspec.structs import astuple, fields

from gossipchat.base.errors import DecodeError, UsageError, short_repr
from gossipchat.base.memory import cache_per_member
from gossipchat.base.types import Address, NodeName

MAX_NAME_BYTES = 512
"""Maximum length of a member's name. memberlist has no limit, but a much longer name
would not fit into a gossip packet together with 512 bytes of tags."""

MAX_SHORT_BYTES = 65_536
"""Maximum size of input that is unpacked in one call, without counting its values. The
resulting Python objects can be fifty times larger than their encoding."""

MAX_ITEMS = 1024
"""Maximum length of an array in input that is unpacked in one call. msgpack allocates
an array before reading its items, so a few bytes could otherwise allocate a lot of
memory."""

MAX_VALUES = 300_000
"""Maximum number of values in input that exceeds ``MAX_SHORT_BYTES``. This is enough
for a Serf state with the maximum number of members and events."""

CONVERSION_ERRORS = (ValueError, TypeError, AttributeError)
"""The exceptions that a ``GoType`` raises for a value of the wrong type or size."""


def _go_field_name(attribute: str) -> str:
    return attribute.title().replace("_", "").replace("Ltime", "LTime")


class GoStruct(Struct, frozen=True, rename=_go_field_name):
    """
    Base class for messages that are encoded as Go structs.

    The msgspec tag of a subclass is the message's type byte. Declare the fields in the
    same order as in Go, which matters when a peer sends the struct as an array.

    Field names are converted to Go's style, so ``seq_no`` becomes ``SeqNo``. Use
    ``field(name=...)`` to override a name. An underscore in such a name combines
    several Go fields into one attribute: ``Addr_Port`` stands for ``Addr`` and
    ``Port``.

    Each field must have a type that ``type_of`` supports.
    """


class GoType(Struct, frozen=True):
    """
    A converter between msgpack values and the Python values of one field type.

    Both functions raise one of ``CONVERSION_ERRORS`` if the value is invalid.
    """

    expected: str
    """A description of the valid values, for error messages."""
    read: Callable[[Any], Any]
    write: Callable[[Any], Any]
    omitempty: bool = False
    """Whether to omit the field if it is empty, like Go's struct tag of that name."""


# --- Messages -------------------------------------------------------------------------


def encode(message: GoStruct) -> bytes:
    """
    Encode a message as its type byte followed by its struct.

    Raises:
        UsageError: A field is invalid.
    """
    tag = cast(int, message.__struct_config__.tag)
    return bytes([tag]) + pack_value(type_of(type(message)).write(message))


def decode(types_by_tag: dict[int, GoType], body: bytes, *, large: bool = False) -> Any:
    """
    Decode a type byte followed by a struct.

    Args:
        types_by_tag: The accepted message types, as returned by ``readers``.
        body: The encoded message.
        large: Whether the message may exceed ``MAX_SHORT_BYTES``.

    Raises:
        DecodeError: The type is not accepted or the struct is invalid.
    """
    if not body or body[0] not in types_by_tag:
        raise DecodeError("type byte", body[:1], f"one of {sorted(types_by_tag)}")
    unpack = unpack_large if large else unpack_value
    return types_by_tag[body[0]].read(unpack(body[1:]))


@cache
def readers(*classes: Any) -> dict[int, GoType]:
    """
    Map each message class's type byte to its converter, skipping untagged classes.
    """
    return {
        cls.__struct_config__.tag: type_of(cls)
        for cls in classes
        if cls.__struct_config__.tag is not None
    }


@cache
def type_of(annotation: Any) -> GoType:
    """
    Return the converter for a type annotation.

    The annotation can be a ``GoStruct`` subclass, ``Annotated[..., go_type]``, or one
    of ``bool``, ``bytes``, ``str``, ``NodeName`` and ``Address``.
    """
    if isinstance(annotation, type(GoStruct)):
        field_types = {
            field.encode_name: type_of(field.type) for field in fields(annotation)
        }
        return struct(annotation, **field_types)
    return _BUILTIN_TYPES.get(annotation) or get_args(annotation)[-1]


# --- Structs --------------------------------------------------------------------------


def struct(cls: Any = None, **field_types: GoType) -> GoType:
    """
    Build the converter for a Go struct.

    The converter reports an invalid field by name. It raises ``DecodeError`` when
    reading and ``UsageError`` when writing.

    Args:
        cls: The class that represents the struct. The default is a plain tuple.
        **field_types: The converter for each field, by Go name, in Go's order.
    """
    codec = _StructCodec(cls, field_types)
    return GoType(expected="a struct", read=codec.read, write=codec.write)


class _Field(NamedTuple):
    keys: list[bytes]
    """The names of the Go fields that make up this attribute. Most have only one."""
    is_single: bool
    go_type: GoType


class _StructCodec:
    def __init__(self, cls: Any, field_types: dict[str, GoType]) -> None:
        self._cls = cls
        self._fields: list[_Field] = []
        for name, go_type in field_types.items():
            keys = name.encode().split(b"_")
            field = _Field(keys=keys, is_single=len(keys) == 1, go_type=go_type)
            self._fields.append(field)
        self._keys = [key for field in self._fields for key in field.keys]
        # Filling in a copy of this dict yields the fields in sorted order.
        self._template: dict[bytes, Any] = dict.fromkeys(sorted(self._keys))

    def read(self, raw: Any) -> Any:
        if type(raw) is list:
            raw = dict(zip(self._keys, raw, strict=False))
        elif type(raw) is not dict:
            raise DecodeError("body", raw, "a map of fields")

        values = []
        for keys, is_single, go_type in self._fields:
            value = raw.get(keys[0]) if is_single else [raw.get(key) for key in keys]
            try:
                values.append(go_type.read(value))
            except CONVERSION_ERRORS:
                raise DecodeError(keys[0].decode(), value, go_type.expected) from None
        return self._cls(*values) if self._cls else tuple(values)

    def write(self, message: Any) -> dict[bytes, Any]:
        raw = self._template.copy()
        values = astuple(message) if self._cls else message
        for (keys, is_single, go_type), value in zip(self._fields, values, strict=True):
            try:
                if go_type.omitempty and not value:
                    for key in keys:
                        del raw[key]
                elif is_single:
                    raw[keys[0]] = go_type.write(value)
                else:
                    raw.update(zip(keys, go_type.write(value), strict=True))
            except CONVERSION_ERRORS:
                raise UsageError(
                    f"{keys[0].decode()} = {short_repr(value)},"
                    f" but it must be {go_type.expected}"
                ) from None
        return raw


# --- Field types ----------------------------------------------------------------------


def reject() -> NoReturn:
    """
    Raise an error for an invalid value inside a converter.

    The converter of the enclosing struct adds the field name to the error.
    """
    raise ValueError


def instance_of(cls: type, *, expected: str, default: object) -> GoType:
    """Build a converter that accepts instances of a class and maps nil to a default."""

    def check(value: Any) -> Any:
        if isinstance(value, cls):
            return value
        if value is None:
            return default
        reject()

    return GoType(expected=expected, read=check, write=check)


def uint(maximum: int, minimum: int = 0) -> GoType:
    """Build a converter for integers in an inclusive range. Nil is read as 0."""

    def check(value: Any) -> int:
        number = 0 if value is None else value
        if type(number) is not int or not minimum <= number <= maximum:
            reject()
        return number

    expected = f"an integer in {minimum}..{maximum}"
    return GoType(expected=expected, read=check, write=check)


def string(min_bytes: int, max_bytes: int) -> GoType:
    """Build a converter for Go strings, preserving bytes that are not valid UTF-8."""

    def read(value: Any) -> Any:
        raw = b"" if value is None else value
        if not min_bytes <= len(raw) <= max_bytes:
            reject()
        return raw.decode("utf-8", "surrogateescape")

    def write(text: str) -> bytes:
        raw = text.encode("utf-8", "surrogateescape")
        if not min_bytes <= len(raw) <= max_bytes:
            reject()
        return raw

    expected = f"a string of {min_bytes} to {max_bytes} bytes"
    return GoType(expected=expected, read=read, write=write)


def array(item_type: GoType, max_items: int = MAX_ITEMS, min_items: int = 0) -> GoType:
    """Build a converter between Go slices and tuples. Nil is read as an empty tuple."""

    def checked_items(value: Any) -> Any:
        items = () if value is None else value
        if type(items) not in (list, tuple) or not min_items <= len(items) <= max_items:
            reject()
        return items

    return GoType(
        expected=f"{min_items} to {max_items} items, each {item_type.expected}",
        read=lambda value: tuple(map(item_type.read, checked_items(value))),
        write=lambda value: list(map(item_type.write, checked_items(value))),
    )


def mapping(key_type: GoType, value_type: GoType, max_items: int) -> GoType:
    """Build a converter between Go maps and dicts. Nil is read as an empty dict."""

    def checked_items(source: Any) -> Any:
        if source is None:
            return ()
        if len(source) > max_items:
            reject()
        return source.items()

    def read(source: Any) -> dict[Any, Any]:
        items = checked_items(source)
        return {key_type.read(key): value_type.read(value) for key, value in items}

    def write(source: Any) -> dict[Any, Any]:
        items = checked_items(source)
        return {key_type.write(key): value_type.write(value) for key, value in items}

    expected = (
        f"a map of up to {max_items} items,"
        f" from {key_type.expected} to {value_type.expected}"
    )
    return GoType(expected=expected, read=read, write=write)


def or_nil(go_type: GoType, nil: object = None) -> GoType:
    """Wrap a converter so that Go's nil maps to the value passed as ``nil``."""
    return GoType(
        expected=go_type.expected,
        read=lambda value: nil if value is None else go_type.read(value),
        write=lambda value: None if value == nil else go_type.write(value),
    )


BYTE = uint(255)
PORT = uint(65_535)
BOOL = instance_of(bool, expected="true or false", default=False)
BYTES = instance_of(bytes, expected="bytes", default=b"")
TEXT = string(0, MAX_SHORT_BYTES)
NAME = string(0, MAX_NAME_BYTES)


def _format_host(packed: bytes) -> str:
    if len(packed) == 4:
        return "{}.{}.{}.{}".format(*packed)
    return _format_ipv6_host(packed)


# Cached because the ipaddress module is slow.
@cache_per_member(len)
def _format_ipv6_host(packed: bytes) -> str:
    return str(ip_address(packed))


def _read_address(pair: list[Any]) -> Address:
    packed, port = pair
    return Address(_format_host(BYTES.read(packed)), PORT.read(port))


def _write_address(address: Address) -> tuple[bytes, int]:
    return address.packed, PORT.write(address.port)


ADDRESS = GoType(
    expected="an IP address and a port", read=_read_address, write=_write_address
)
"""An IP address field combined with a port field. Port 0 is passed through unchanged;
in memberlist it stands for the receiver's own port."""

_BUILTIN_TYPES = {bool: BOOL, bytes: BYTES, str: TEXT, NodeName: NAME, Address: ADDRESS}

Payload = Annotated[bytes | None, instance_of(bytes, expected="bytes", default=None)]
"""A byte slice for which nil and empty are distinct values."""
U8 = Annotated[int, BYTE]
U32 = Annotated[int, uint(2**32 - 1)]
U64 = Annotated[int, uint(2**64 - 1)]
NonEmptyName = Annotated[NodeName, string(1, MAX_NAME_BYTES)]


# --- msgpack --------------------------------------------------------------------------


def pack_value(value: object) -> bytes:
    """Encode a value in Go's msgpack dialect."""
    return cast(bytes, msgpack.Packer(use_bin_type=False).pack(value))


def check_array_lengths(body: bytes) -> None:
    """
    Check that the arrays in a msgpack value have the items that they announce.

    msgpack allocates an array before reading its items. A limit on each array is not
    enough, because they nest: 4 kB of headers would take 32 MB and 30 ms.

    Raises:
        ValueError: The value is incomplete or invalid.
    """
    # Without these two markers, no array has more than 15 items.
    if 0xDC not in body and 0xDD not in body:
        return
    unpacker = msgpack.Unpacker(max_buffer_size=len(body))
    unpacker.feed(body)
    try:
        unpacker.skip()
    except msgpack.OutOfData:
        raise ValueError("incomplete value") from None


def unpack_value(body: bytes) -> Any:
    """
    Decode one msgpack value of at most ``MAX_SHORT_BYTES``. Strings become bytes.

    Raises:
        DecodeError: The input is too large or is not exactly one value.
    """
    if len(body) > MAX_SHORT_BYTES:
        raise DecodeError("body", f"{len(body)} bytes", f"at most {MAX_SHORT_BYTES}")
    try:
        check_array_lengths(body)
        return msgpack.unpackb(body, raw=True, max_array_len=MAX_ITEMS)
    except CONVERSION_ERRORS:
        raise DecodeError("body", body, "one msgpack value") from None


def unpack_head(body: bytes) -> tuple[Any, bytes]:
    """
    Decode the first msgpack value, and return it with the bytes that follow it.

    Raises:
        DecodeError: The value is invalid or nothing follows it.
    """
    try:
        check_array_lengths(body)
        msgpack.unpackb(body, raw=True, max_array_len=MAX_ITEMS)
    except msgpack.ExtraData as exc:
        return exc.unpacked, exc.extra
    except CONVERSION_ERRORS:
        pass
    raise DecodeError("body", body, "a msgpack value followed by more data")


def unpack_large(body: bytes) -> Any:
    """
    Decode a msgpack value of any size, limiting the number of values nested in it.

    Without that limit, 20 MB of empty lists would take a gigabyte of memory.

    Raises:
        DecodeError: The input is invalid or has more than ``MAX_VALUES`` values.
    """
    # Most input is small enough for the fast path.
    with suppress(DecodeError):
        return unpack_value(body)
    unpacker = msgpack.Unpacker(raw=True, max_ext_len=0, max_buffer_size=len(body) or 1)
    unpacker.feed(body)
    try:
        return _unpack_counting(body, unpacker, count())
    except (ValueError, IndexError, RecursionError, msgpack.OutOfData):
        raise DecodeError("body", body, f"up to {MAX_VALUES} msgpack values") from None


# The first bytes of fixarray, array 16 and array 32, and the equivalents for maps.
_ARRAY_MARKERS = frozenset([*range(0x90, 0xA0), 0xDC, 0xDD])
_MAP_MARKERS = frozenset([*range(0x80, 0x90), 0xDE, 0xDF])


def _unpack_counting(body: bytes, unpacker: Any, counter: Iterator[int]) -> Any:
    """Decode the next value, counting every nested item against the limit."""
    if next(counter) >= MAX_VALUES:
        reject()
    marker = body[unpacker.tell()]
    if marker in _ARRAY_MARKERS:
        length = unpacker.read_array_header()
        return [_unpack_counting(body, unpacker, counter) for _ in range(length)]
    if marker in _MAP_MARKERS:
        result = {}
        for _ in range(unpacker.read_map_header()):
            key = BYTES.read(_unpack_counting(body, unpacker, counter))
            result[key] = _unpack_counting(body, unpacker, counter)
        return result
    return unpacker.unpack()
