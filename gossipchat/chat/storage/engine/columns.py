"""Convert values to and from the form in which the database's columns hold them."""

from collections.abc import Iterable
from struct import Struct

from gossipchat.base.types import AuthorKey, Reference

_ENTRY_ID_LAYOUT = Struct(">32sQQ")
_DEVICE_BYTES = 32


def to_signed(unsigned: int) -> int:
    """Map an unsigned 64-bit integer into SQLite's signed range, preserving order."""
    return unsigned - 2**63


def to_unsigned(signed: int) -> int:
    """Convert a column value that was stored with ``to_signed`` back to unsigned."""
    return signed + 2**63


def pack_reference(target: Reference) -> bytes:
    """
    Encode a reference as a 48-byte entry ID, plus an 8-byte order key if it has one.
    """
    order_key = b"" if target.order_key is None else target.order_key.to_bytes(8)
    return _ENTRY_ID_LAYOUT.pack(*target.id) + order_key


def order_key_of(reference: bytes) -> int:
    """Return the ``order_key`` column of the entry that a packed reference names."""
    return to_signed(int.from_bytes(reference[_ENTRY_ID_LAYOUT.size :]))


def pack_devices(devices: Iterable[AuthorKey]) -> bytes:
    """Encode a set of devices for a ``holders`` column."""
    return b"".join(sorted(devices))


def unpack_devices(packed: bytes) -> frozenset[AuthorKey]:
    """Decode the result of ``pack_devices``."""
    starts = range(0, len(packed), _DEVICE_BYTES)
    return frozenset(AuthorKey(packed[at : at + _DEVICE_BYTES]) for at in starts)
