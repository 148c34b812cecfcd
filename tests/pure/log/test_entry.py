"""
Entries: one encoding each, and nothing else is let in.
"""

from contextlib import suppress
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.entry import MAX_ENTRY_BYTES, Entry
from gossipchat.types import AuthorKey, EntryId
from tests.pure.log.builders import entry

AUTHOR = AuthorKey(bytes(range(32)))
ID = EntryId(AUTHOR, 2**64 - 1, 2**63 - 1)


def test_the_encoding_is_what_the_document_says() -> None:
    """docs/protocol.md, "Formats": these very bytes, for ever."""
    said = Entry(0x0102030405060708, 0x0102030405, (ID,), "say", b"hi")
    assert said.encode().hex() == (
        "96"  # an array of six
        "01"  # version 1
        "cf0102030405060708"  # hlc
        "cf0000000102030405"  # wall_ms, as short as msgpack can
        "91" "93"  # after: one id of three
        "c420" + AUTHOR.hex() + "cfffffffffffffffff" "cf7fffffffffffffff"
        "a3736179"  # "say"
        "c4026869"
    )  # fmt: skip


@given(st.binary(max_size=400))
def test_any_bytes_decode_or_are_refused(content: bytes) -> None:
    """And what decodes is encoded as those very bytes."""
    with suppress(DecodeError):
        assert Entry.decode(content).encode() == content


GOOD: list[Any] = [1, 5, 6, [], "say", b"hi"]


@pytest.mark.parametrize(
    ("position", "value"),
    [
        (0, 2),
        (0, True),
        (1, -1),
        (1, True),
        (1, 1.0),
        (2, -1),
        (2, 253_402_300_800_000),
        (3, None),
        (3, {}),
        (3, [[AUTHOR, 0, 0]]),
        (3, [[AUTHOR, 0, 2**63]]),
        (3, [[AUTHOR, -1, 1]]),
        (3, [[AUTHOR[:31], 0, 1]]),
        (3, [[AUTHOR, 0, True]]),
        (3, [[AUTHOR, 0]]),
        (3, [[AUTHOR.hex(), 0, 1]]),
        (3, [[AUTHOR, 0, seq] for seq in range(1, 6)]),
        (3, [[AUTHOR, 0, 2], [AUTHOR, 0, 1]]),
        (3, [[AUTHOR, 0, 1], [AUTHOR, 0, 1]]),
        (4, ""),
        (4, "Say"),
        (4, "säy"),
        (4, "say\n"),
        (4, "s" * 33),
        (4, b"say"),
        (5, "hi"),
        (5, bytes(MAX_ENTRY_BYTES)),
    ],
)
def test_a_field_out_of_bounds_is_refused(position: int, value: object) -> None:
    fields = list(GOOD)
    fields[position] = value
    with pytest.raises(DecodeError):
        Entry.decode(msgpack.packb(fields))


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\x96",
        msgpack.packb(GOOD) + b"\0",
        msgpack.packb(GOOD[:5]),
        msgpack.packb([*GOOD, 7]),
        msgpack.packb(GOOD, use_bin_type=False),
        b"\xdc\x00\x06" + msgpack.packb(GOOD)[1:],  # array16 where a fixarray would do
        b"\x96\x01\xcc\x05" + msgpack.packb(GOOD)[3:],  # uint8 where a fixint would do
        b"\x81" * 5000,
        b"\x91" * 5000,
        b"\xdd\xff\xff\xff\xff",
        b"\xd6\xff\x00\x00\x00\x00",
    ],
    ids=range(12),
)
def test_only_the_canonical_encoding_is_accepted(content: bytes) -> None:
    """Two encodings of one entry would be two hashes of it."""
    with pytest.raises(DecodeError):
        Entry.decode(content)


def test_the_good_one_is_good() -> None:
    """Or the tables above would prove nothing."""
    assert Entry.decode(msgpack.packb(GOOD)) == Entry(5, 6, (), "say", b"hi")


@pytest.mark.parametrize(
    "change",
    [
        {"hlc": -1},
        {"hlc": 2**64},
        {"wall_ms": -1},
        {"kind": "Say"},
        {"after": (ID, ID)},
        {"after": (ID._replace(seq=0),)},
    ],
    ids=str,
)
def test_our_own_mistakes_are_ours(change: dict[str, Any]) -> None:
    """UsageError: nobody else can have sent it."""
    with pytest.raises(UsageError):
        replace(entry(), **change).encode()


def test_the_longest_content_has_32_kib() -> None:
    """A body fills what the other fields leave."""
    spare = MAX_ENTRY_BYTES - len(replace(entry(), body=bytes(30000)).encode())
    longest = replace(entry(), body=bytes(30000 + spare))
    assert len(longest.encode()) == MAX_ENTRY_BYTES
    assert Entry.decode(longest.encode()) == longest
    with pytest.raises(UsageError, match="too long"):
        replace(entry(), body=bytes(30001 + spare)).encode()
