"""Entries have one encoding; runs are sealed by their author, whole or not at all."""

from contextlib import suppress
from hashlib import sha256
from struct import pack

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from msgpack import packb
from msgspec.structs import replace

from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.batch import (
    MAX_BATCH_ENTRIES,
    Batch,
    is_valid_signature,
    sign_batch,
    verify_batch,
)
from gossipchat.log.entry import GENESIS, MAX_ENTRY_BYTES, MAX_SEQ, MAX_WALL_MS, Entry
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, EntryId, FeedId

KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
ANN, EPOCH = FEED = Author(KEY, 0xFEDCBA9876543210).feed
ENTRY, FIELDS = Entry(5, 6, (), "say", b"hi"), [1, 5, 6, [], "say", b"hi"]
CONTENT, PREV = packb(FIELDS), b"p" * 32


def test_an_entry_is_encoded_as_the_document_says() -> None:
    """docs/reference/wire-format.md: these very bytes, for ever."""
    after = (EntryId(ANN, 2**64 - 1, MAX_SEQ),)
    said = Entry(0x0102030405060708, 0x0102030405, after, "say", b"hi")
    assert said.encode() == bytes.fromhex(
        f"96 01 cf0102030405060708 cf0000000102030405 91 93 c420{ANN.hex()}"
        " cfffffffffffffffff cf7fffffffffffffff a3736179 c4026869"
    )
    for entry in (said, Entry(2**64 - 1, MAX_WALL_MS, (), "a-9z" * 8, b"")):
        assert Entry.decode(entry.encode()) == entry


@pytest.mark.parametrize(
    ("place", "values"),
    [
        (0, [2, True]),
        (1, [-1, True, 1.0]),
        (2, [-1, MAX_WALL_MS + 1]),
        (3, [None, {}, [[ANN, 0]], [[ANN, -1, 1]]]),
        (3, [[[author, 0, 1]] for author in (ANN[:31], ANN.hex())]),
        (3, [[[ANN, 0, seq]] for seq in (0, 2**63, True)]),
        (3, [[[ANN, 0, n] for n in seqs] for seqs in (range(1, 6), (2, 1), (1, 1))]),
        (4, ["", "Say", "säy", "say\n", "s" * 33, b"say"]),
        (5, ["hi", bytes(MAX_ENTRY_BYTES)]),
        (6, ["a field too many"]),
    ],
)
def test_a_field_out_of_bounds_is_refused(place: int, values: list[object]) -> None:
    assert Entry.decode(CONTENT) == ENTRY
    for value in values:
        with pytest.raises(DecodeError):
            Entry.decode(packb([*FIELDS[:place], value, *FIELDS[place + 1 :]]))


def test_only_the_canonical_encoding_is_accepted() -> None:
    """Two encodings of one entry would be two hashes of it."""
    wordy = b"\xdc\0\6" + CONTENT[1:], b"\x96\1\xcc\5" + CONTENT[3:], CONTENT + b"\0"
    short = b"", b"\x96", packb(FIELDS[:5]), b"\xdd\xff\xff\xff\xff"
    for content in (*wordy, *short, b"\x81" * 5000, b"\x91" * 5000, b"\xd6\xff0000"):
        with pytest.raises(DecodeError):
            Entry.decode(content)


def test_the_longest_content_has_32_kib() -> None:
    longest = replace(ENTRY, body=bytes(MAX_ENTRY_BYTES - 12))
    assert len(longest.encode()) == MAX_ENTRY_BYTES
    assert Entry.decode(longest.encode()) == longest
    with pytest.raises(UsageError, match="too long"):
        replace(ENTRY, body=longest.body + b"x").encode()


def encoded(first: int, prev: bytes, *contents: bytes, seal: bytes = b"") -> bytes:
    header = pack(">B32sQQH32s64s", 1, *FEED, first, len(contents), prev, seal)
    return header + b"".join(pack(">I", len(one)) + one for one in contents)


RUN = sign_batch(KEY, FEED, 3, PREV, [CONTENT] * 2)


def test_a_run_is_encoded_chained_and_sealed_as_the_document_says() -> None:
    assert RUN.encoded == encoded(3, PREV, CONTENT, CONTENT, seal=RUN.signature)
    assert (RUN.feed, RUN.first, RUN.last, RUN.entries()) == (FEED, 3, 4, (ENTRY,) * 2)
    tip = PREV
    for seq in (3, 4):
        place = b"gossipchat entry 1\0" + ANN + pack(">QQ", EPOCH, seq) + tip
        tip = sha256(place + sha256(CONTENT).digest()).digest()
    assert verify_batch(RUN) == tip
    signed = b"gossipchat seal 1\0" + ANN + pack(">QQQ", EPOCH, 3, 4) + tip
    KEY.public_key().verify(RUN.signature, signed)


@given(st.binary(max_size=400), st.binary(max_size=80))
def test_any_bytes_are_read_as_they_are_or_refused(noise: bytes, key: bytes) -> None:
    assert not is_valid_signature(key, noise, b"said")
    with suppress(DecodeError):
        assert Entry.decode(noise).encode() == noise
    for received in (noise, RUN.encoded[:-3] + noise, b"\1" + noise):
        with suppress(DecodeError):
            assert Batch.parse(received).encoded == received


def test_a_run_with_any_bit_changed_or_of_another_length_is_refused() -> None:
    whole, size = int.from_bytes(RUN.encoded), len(RUN.encoded)
    flipped = [(whole ^ 1 << bit).to_bytes(size) for bit in range(8 * size)]
    cut = [RUN.encoded[:end] for end in range(size)]
    for forged in (*flipped, *cut, RUN.encoded + b"\0"):
        with pytest.raises(DecodeError):
            verify_batch(Batch.parse(forged))


@pytest.mark.parametrize(
    ("first", "prev", "sizes"),
    [
        *[(1, GENESIS, sizes) for sizes in ([], [0], [MAX_ENTRY_BYTES + 1])],
        (1, GENESIS, [1] * (MAX_BATCH_ENTRIES + 1)),
        (1, GENESIS, [MAX_ENTRY_BYTES] * 8),
        (2, GENESIS, [1]),
        *[(first, PREV, [1, 1]) for first in (0, 1, MAX_SEQ, 2**63, 2**64 - 1)],
    ],
)
def test_a_run_out_of_bounds_is_neither_read_nor_sealed(
    first: int, prev: bytes, sizes: list[int]
) -> None:
    with pytest.raises(DecodeError):
        Batch.parse(encoded(first, prev, *map(bytes, sizes)))
    with pytest.raises(UsageError):
        sign_batch(KEY, FEED, first, prev, [*map(bytes, sizes)])


@pytest.mark.parametrize("sizes", [[1] * MAX_BATCH_ENTRIES, [MAX_ENTRY_BYTES] * 7])
def test_a_run_at_its_bounds_is_read_but_must_hold_entries(sizes: list[int]) -> None:
    run = sign_batch(KEY, FEED, 2**63 - len(sizes), PREV, [*map(bytes, sizes)])
    with pytest.raises(DecodeError, match="entry"):
        verify_batch(run)


def test_nobody_else_can_seal() -> None:
    """Nor hand out half of a run: who took that could never take the whole."""
    middle = sign_batch(KEY, FEED, 3, PREV, [CONTENT]).tip
    for forged in (
        sign_batch(Ed25519PrivateKey.generate(), FEED, 1, GENESIS, [CONTENT]),
        sign_batch(KEY, FeedId(AuthorKey(b"\xff" * 32), 1), 1, GENESIS, [CONTENT]),
        Batch.parse(encoded(4, middle, CONTENT, seal=RUN.signature)),
    ):
        with pytest.raises(DecodeError, match="signature"):
            verify_batch(forged)


def test_a_signature_has_one_form() -> None:
    """With the group's order added to it, it would be another one for the same."""
    genuine, order = KEY.sign(b"said"), 2**252 + 27742317777372353535851937790883648493
    scalar = int.from_bytes(genuine[32:], "little") + order
    assert not is_valid_signature(
        ANN, genuine[:32] + scalar.to_bytes(32, "little"), b"said"
    )


def test_a_key_that_anybody_could_sign_for_is_none() -> None:
    """Of small order: one commitment and a zero would do for every message."""
    neutral = b"\1" + bytes(31)
    assert not is_valid_signature(neutral, neutral + bytes(32), b"said")
