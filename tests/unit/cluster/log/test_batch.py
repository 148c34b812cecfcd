"""Tests for the encoding of entries and batches, and for batch signatures."""

from contextlib import suppress
from hashlib import sha256
from struct import pack

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from msgpack import packb
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import MAX_SEQ, MAX_WALL_MS, AuthorKey, EntryId, FeedId
from gossipchat.cluster.log.batch import (
    MAX_BATCH_ENTRIES,
    Batch,
    is_valid_signature,
    sign_batch,
    verify_batch,
    verify_chained,
)
from gossipchat.cluster.log.entry import GENESIS, MAX_ENTRY_BYTES, Entry
from gossipchat.cluster.log.feed import Author

PRIVATE_KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
FEED = Author(PRIVATE_KEY, epoch=0xFEDCBA9876543210).feed
AUTHOR = FEED.author

ENTRY = Entry(order_key=5, wall_ms=6, kind="say", body=b"hi")
FIELDS: dict[str, object] = {
    "order_key": 5,
    "wall_ms": 6,
    "kind": "say",
    "target": None,
    "lock": None,
    "deletes": None,
}
HEADER = packb(list(FIELDS.values()))


def content_with(header: bytes, body: bytes = b"hi") -> bytes:
    """Encode an entry that is not erased, without any checks."""
    return pack(">BH", 0, len(header)) + header + body


CONTENT = content_with(HEADER)
PREV = b"p" * 32
BATCH = sign_batch(PRIVATE_KEY, FEED, first=3, prev=PREV, contents=[CONTENT] * 2)


def encode_by_hand(
    first: int, prev: bytes, contents: list[bytes], signature: bytes = b""
) -> bytes:
    """Encode a batch as docs/reference/wire-format.md describes, without any checks."""
    count = len(contents)
    header = pack(
        ">B32sQQH32s64s", 3, AUTHOR, FEED.epoch, first, count, prev, signature
    )
    return header + b"".join(pack(">I", len(content)) + content for content in contents)


# --- Entries --------------------------------------------------------------------------


def test_entry_encoding_matches_the_documented_format() -> None:
    entry = Entry(
        order_key=0x0102030405060708,
        wall_ms=0x0102030405,
        kind="say",
        body=b"hi",
        target=EntryId(AUTHOR, epoch=2**64 - 1, seq=MAX_SEQ),
    )
    assert entry.encode() == bytes.fromhex(
        f"00 004e 96 cf0102030405060708 cf0000000102030405 a3736179"
        f" 93 c420{AUTHOR.hex()}"
        " cfffffffffffffffff cf4000000000000000 c0 c0 6869"
    )
    assert Entry.decode(entry.encode()) == entry


def test_entry_with_the_largest_field_values_round_trips() -> None:
    entry = Entry(order_key=2**64 - 1, wall_ms=MAX_WALL_MS, kind="a-9z" * 8, body=b"")

    assert Entry.decode(entry.encode()) == entry


def entry_ids(*seqs: int) -> list[list[object]]:
    return [[AUTHOR, 0, seq] for seq in seqs]


@pytest.mark.parametrize(
    ("field", "invalid_values"),
    [
        ("order_key", [-1, True, 1.0]),
        ("wall_ms", [-1, MAX_WALL_MS + 1]),
        ("kind", ["", "Say", "säy", "say\n", "s" * 33, b"say"]),
        ("target", [[], *entry_ids(0), [AUTHOR[:31], 0, 1]]),
        ("lock", [b"", bytes(15), bytes(17), "x" * 16]),
        ("deletes", [b"", bytes(15), bytes(17)]),
        ("extra", ["one field too many"]),
    ],
)
def test_entry_with_an_invalid_field_is_rejected(
    field: str, invalid_values: list[object]
) -> None:
    assert Entry.decode(CONTENT) == ENTRY
    for value in invalid_values:
        fields = {**FIELDS, field: value}
        with pytest.raises(DecodeError):
            Entry.decode(content_with(packb(list(fields.values())), bytes(32)))


@pytest.mark.parametrize(
    "header",
    [
        pytest.param(b"\xdc\0\6" + HEADER[1:], id="overlong-array-header"),
        pytest.param(b"\x96\xcc\5" + HEADER[2:], id="overlong-integer"),
        pytest.param(HEADER + b"\0", id="trailing-byte"),
        pytest.param(b"", id="empty"),
        pytest.param(b"\x96", id="truncated"),
        pytest.param(packb(list(FIELDS.values())[:5]), id="missing-field"),
        pytest.param(b"\xdd\xff\xff\xff\xff", id="huge-array"),
        pytest.param(b"\x81" * 5000, id="nested-maps"),
        pytest.param(b"\x91" * 5000, id="nested-arrays"),
        pytest.param(b"\xd6\xff0000", id="extension-type"),
    ],
)
def test_header_that_is_not_in_the_canonical_encoding_is_rejected(
    header: bytes,
) -> None:
    """An entry with two encodings would have two hashes."""
    with pytest.raises(DecodeError):
        Entry.decode(content_with(header))


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(b"\2" + CONTENT[1:], id="unknown-first-byte"),
        pytest.param(pack(">BH", 0, len(HEADER) + 1) + HEADER, id="header-too-long"),
        pytest.param(content_with(HEADER, bytes(MAX_ENTRY_BYTES)), id="too-large"),
    ],
)
def test_entry_with_invalid_framing_is_rejected(content: bytes) -> None:
    with pytest.raises(DecodeError):
        Entry.decode(content)


def test_encoded_entry_is_limited_to_48_kib() -> None:
    largest = replace(ENTRY, body=bytes(MAX_ENTRY_BYTES - 3 - len(HEADER)))
    assert len(largest.encode()) == MAX_ENTRY_BYTES
    assert Entry.decode(largest.encode()) == largest

    with pytest.raises(UsageError, match="too long"):
        replace(ENTRY, body=largest.body + b"x").encode()


# --- Batches --------------------------------------------------------------------------


def test_batch_encoding_hash_chain_and_signature_match_the_documented_format() -> None:
    assert BATCH.encoded == encode_by_hand(3, PREV, [CONTENT] * 2, BATCH.signature)
    assert (BATCH.feed, BATCH.first, BATCH.last) == (FEED, 3, 4)
    assert BATCH.entries() == (ENTRY, ENTRY)

    content_hash = sha256(HEADER + sha256(b"hi").digest()).digest()
    position = AUTHOR + pack(">QQH", FEED.epoch, 3, 2) + PREV
    message = b"gossipchat seal 2\0" + position + sha256(2 * content_hash).digest()
    PRIVATE_KEY.public_key().verify(BATCH.signature, message)

    tip = sha256(b"gossipchat tip 1\0" + message + BATCH.signature).digest()
    assert BATCH.tip == Batch.parse(BATCH.encoded).tip == tip
    assert verify_batch(Batch.parse(BATCH.encoded)) == tip
    verify_chained(Batch.parse(BATCH.encoded), tip)


@given(st.binary(max_size=400), st.binary(max_size=80))
def test_arbitrary_bytes_are_either_rejected_or_decoded_losslessly(
    noise: bytes, key: bytes
) -> None:
    assert not is_valid_signature(key, noise, b"message")
    with suppress(DecodeError):
        assert Entry.decode(noise).encode() == noise
    for encoded in (noise, BATCH.encoded[:-3] + noise, b"\3" + noise):
        with suppress(DecodeError):
            assert Batch.parse(encoded).encoded == encoded


@pytest.mark.full
def test_batch_with_any_flipped_bit_or_a_changed_length_is_rejected() -> None:
    size = len(BATCH.encoded)
    as_integer = int.from_bytes(BATCH.encoded)
    flipped = [(as_integer ^ (1 << bit)).to_bytes(size) for bit in range(8 * size)]
    truncated = [BATCH.encoded[:end] for end in range(size)]

    for forged in (*flipped, *truncated, BATCH.encoded + b"\0"):
        with pytest.raises(DecodeError):
            verify_batch(Batch.parse(forged))
        with pytest.raises(DecodeError):
            verify_chained(Batch.parse(forged), BATCH.tip)


def test_tip_depends_on_the_boundaries_of_earlier_batches() -> None:
    first_half = sign_batch(PRIVATE_KEY, FEED, 3, PREV, [CONTENT])
    second_half = sign_batch(PRIVATE_KEY, FEED, 4, first_half.tip, [CONTENT])

    assert second_half.tip != BATCH.tip


@pytest.mark.parametrize(
    ("first", "prev", "entry_sizes"),
    [
        pytest.param(1, GENESIS, [], id="no-entries"),
        pytest.param(1, GENESIS, [0], id="empty-entry"),
        pytest.param(1, GENESIS, [MAX_ENTRY_BYTES + 1], id="entry-too-large"),
        pytest.param(1, GENESIS, [1] * (MAX_BATCH_ENTRIES + 1), id="too-many-entries"),
        pytest.param(1, GENESIS, [MAX_ENTRY_BYTES] * 6, id="batch-too-large"),
        pytest.param(2, GENESIS, [1], id="genesis-hash-after-the-start"),
        pytest.param(1, PREV, [1, 1], id="no-genesis-hash-at-the-start"),
        pytest.param(0, PREV, [1, 1], id="first-is-zero"),
        pytest.param(MAX_SEQ, PREV, [1, 1], id="last-is-too-large"),
        pytest.param(MAX_SEQ + 1, PREV, [1, 1], id="first-is-too-large"),
        pytest.param(2**64 - 1, PREV, [1, 1], id="last-overflows-64-bits"),
    ],
)
def test_batch_that_violates_a_limit_can_be_neither_parsed_nor_signed(
    first: int, prev: bytes, entry_sizes: list[int]
) -> None:
    contents = [bytes(size) for size in entry_sizes]

    with pytest.raises(DecodeError):
        Batch.parse(encode_by_hand(first, prev, contents))
    with pytest.raises(UsageError):
        sign_batch(PRIVATE_KEY, FEED, first, prev, contents)


@pytest.mark.parametrize(
    "entry_sizes", [[1] * MAX_BATCH_ENTRIES, [MAX_ENTRY_BYTES] * 5]
)
def test_maximum_size_batch_with_invalid_entries_parses_but_fails_verification(
    entry_sizes: list[int],
) -> None:
    contents = [bytes(size) for size in entry_sizes]
    batch = sign_batch(PRIVATE_KEY, FEED, MAX_SEQ + 1 - len(contents), PREV, contents)

    with pytest.raises(DecodeError, match="entry"):
        verify_batch(batch)
    with pytest.raises(DecodeError, match="entry"):
        verify_chained(batch, batch.tip)


# --- Signatures -----------------------------------------------------------------------


@pytest.mark.promise("key-holders")
def test_only_the_author_can_sign_or_split_a_batch() -> None:
    """A node that accepted half of a batch could never accept the complete batch."""
    other_key = Ed25519PrivateKey.generate()
    other_feed = FeedId(AuthorKey(b"\xff" * 32), epoch=1)
    first_half = sign_batch(PRIVATE_KEY, FEED, 3, PREV, [CONTENT])
    second_half = encode_by_hand(4, first_half.tip, [CONTENT], BATCH.signature)

    for forged in (
        sign_batch(other_key, FEED, 1, GENESIS, [CONTENT]),
        sign_batch(PRIVATE_KEY, other_feed, 1, GENESIS, [CONTENT]),
        Batch.parse(second_half),
    ):
        with pytest.raises(DecodeError, match="signature"):
            verify_batch(forged)


def test_signature_with_the_group_order_added_to_its_scalar_is_rejected() -> None:
    """Otherwise anyone could derive a second valid signature from the first."""
    group_order = 2**252 + 27742317777372353535851937790883648493
    genuine = PRIVATE_KEY.sign(b"message")
    scalar = int.from_bytes(genuine[32:], "little") + group_order
    malleated = genuine[:32] + scalar.to_bytes(32, "little")

    assert not is_valid_signature(AUTHOR, malleated, b"message")


def test_signature_by_a_key_of_small_order_is_rejected() -> None:
    """With such a key, the same trivial signature would be valid for every message."""
    identity_point = b"\1" + bytes(31)

    assert not is_valid_signature(
        identity_point, identity_point + bytes(32), b"message"
    )
