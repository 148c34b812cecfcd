"""
Runs: sealed by their author, whole or not at all.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from struct import pack

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import (
    Ed25519PrivateKey,
    Ed25519PublicKey,
)
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.entry import GENESIS, MAX_ENTRY_BYTES, Entry
from gossipchat.log.run import (
    MAX_RUN_ENTRIES,
    Run,
    check,
    hashes,
    is_signed,
    seal_run,
)
from gossipchat.types import FeedId
from tests.pure.log.builders import (
    EPOCH,
    KEY,
    OTHER_KEY,
    author,
    entries,
    entry,
    runs_of,
)

HEADER = 147
FEED = author().feed
CONTENT = entry().encode()


def encoded(
    *,
    version: int = 1,
    first: int = 1,
    count: int | None = None,
    prev: bytes = GENESIS,
    contents: tuple[bytes, ...] = (CONTENT,),
) -> bytes:
    """A run as it is on the wire, its seal left blank."""
    header = pack(">B32sQQ", version, FEED.author, FEED.epoch, first)
    count = len(contents) if count is None else count
    parts = [header, pack(">H", count), prev, bytes(64)]
    parts += [pack(">I", len(content)) + content for content in contents]
    return b"".join(parts)


def test_the_encoding_is_what_the_document_says() -> None:
    """docs/protocol.md, "Formats": version, author, epoch, first, count, prev, seal."""
    run = seal_run(KEY, FEED, 1, GENESIS, [CONTENT])
    assert run.encoded == encoded()[:83] + run.seal + encoded()[147:]
    place = b"gossipchat entry 1\0" + FEED.author + pack(">QQ", EPOCH, 1) + GENESIS
    assert check(run) == sha256(place + sha256(CONTENT).digest()).digest()


def test_the_seal_is_what_the_document_says() -> None:
    """docs/protocol.md, "Formats": signed are domain, author, epoch, both ends, tip."""
    run = runs_of([2, 3])[1]
    signed = b"gossipchat seal 1\0" + FEED.author
    signed += pack(">QQQ", EPOCH, 3, 5) + hashes(run)[-1]
    Ed25519PublicKey.from_public_bytes(FEED.author).verify(run.seal, signed)


@given(st.lists(st.lists(entries, min_size=1, max_size=4), min_size=1, max_size=3))
def test_what_is_sealed_parses_to_itself_and_is_good(said: list[list[Entry]]) -> None:
    by = author()
    for batch in said:
        run = by.compose(batch)
        parsed = Run.parse(run.encoded)
        assert parsed == run
        assert (parsed.feed, parsed.first, parsed.prev) == (
            by.feed,
            run.first,
            run.prev,
        )
        assert [Entry.decode(content) for content in parsed.contents] == batch
        assert check(parsed) == hashes(parsed)[-1] == by.tip


@given(st.binary(max_size=400))
def test_any_bytes_parse_or_are_refused(noise: bytes) -> None:
    for received in (noise, encoded()[:-3] + noise, b"\1" + noise):
        with suppress(DecodeError):
            assert Run.parse(received).encoded == received


@given(st.data())
def test_a_run_with_any_bit_changed_is_refused(data: st.DataObject) -> None:
    """The seal holds everything: header, lengths and contents."""
    genuine = runs_of([1, 2])[1].encoded
    bit = data.draw(st.integers(0, len(genuine) * 8 - 1))
    forged = bytearray(genuine)
    forged[bit // 8] ^= 1 << bit % 8
    with pytest.raises(DecodeError):
        check(Run.parse(bytes(forged)))


@pytest.mark.parametrize(
    "received",
    [
        b"",
        encoded()[: HEADER - 1],
        encoded(version=0),
        encoded(version=2),
        encoded(contents=()),
        encoded(count=2),
        encoded() + b"\0",
        encoded()[:-1],
        encoded(contents=(b"",)),
        encoded(contents=(bytes(MAX_ENTRY_BYTES + 1),)),
        encoded(contents=(b"x",) * (MAX_RUN_ENTRIES + 1)),
        encoded(contents=(bytes(MAX_ENTRY_BYTES),) * 8),
        encoded(first=0),
        encoded(first=2),
        encoded(first=1, prev=b"p" * 32),
        encoded(first=2**63, prev=b"p" * 32),
        encoded(first=2**64 - 1, prev=b"p" * 32),
        encoded(first=2**63 - 1, prev=b"p" * 32, contents=(CONTENT, CONTENT)),
    ],
    ids=range(18),
)
def test_a_run_out_of_bounds_is_refused(received: bytes) -> None:
    with pytest.raises(DecodeError):
        Run.parse(received)


@pytest.mark.parametrize(
    "received",
    [
        encoded(),
        encoded(contents=(b"x",) * MAX_RUN_ENTRIES),
        encoded(contents=(bytes(MAX_ENTRY_BYTES),) * 7),
        encoded(first=2**63 - 1, prev=b"p" * 32),
    ],
    ids=range(4),
)
def test_a_run_at_its_bounds_is_read(received: bytes) -> None:
    assert Run.parse(received).encoded == received


def test_a_run_chains_to_the_one_before() -> None:
    first, second = runs_of([2, 2])
    assert first.prev == GENESIS
    assert second.prev == hashes(first)[-1]


def test_nobody_else_can_seal() -> None:
    """A run under my name needs my key."""
    with pytest.raises(DecodeError, match="seal"):
        check(seal_run(OTHER_KEY, FEED, 1, GENESIS, [CONTENT]))


def test_a_run_cannot_be_moved_to_another_feed() -> None:
    run = runs_of([1])[0]
    moved = run.encoded[:33] + pack(">Q", EPOCH + 1) + run.encoded[41:]
    with pytest.raises(DecodeError, match="seal"):
        check(Run.parse(moved))


def test_nobody_can_cut_a_run_shorter() -> None:
    """
    The seal holds where a run begins: else a neighbour could hand out its second
    half as a run, and nobody who took that could ever take the whole.
    """
    run = runs_of([3])[0]
    cut = encoded(first=2, prev=hashes(run)[0], contents=run.contents[1:])
    with pytest.raises(DecodeError, match="seal"):
        check(Run.parse(cut[:83] + run.seal + cut[147:]))


def test_what_is_no_entry_is_refused_though_sealed() -> None:
    with pytest.raises(DecodeError, match="entry"):
        check(seal_run(KEY, FEED, 1, GENESIS, [CONTENT + b"\0"]))


def test_a_key_that_is_no_point_is_refused() -> None:
    """Any 32 bytes may come as an author."""
    feed = FeedId(type(FEED.author)(b"\xff" * 32), 1)
    with pytest.raises(DecodeError):
        check(seal_run(KEY, feed, 1, GENESIS, [CONTENT]))


@pytest.mark.parametrize(
    ("first", "prev", "contents"),
    [
        (1, GENESIS, []),
        (1, GENESIS, [CONTENT] * (MAX_RUN_ENTRIES + 1)),
        (1, GENESIS, [bytes(MAX_ENTRY_BYTES)] * 8),
        (2, GENESIS, [CONTENT]),
        (1, b"p" * 32, [CONTENT]),
        (2, b"p", [CONTENT]),
        (2**63 - 1, b"p" * 32, [CONTENT] * 2),
    ],
)
def test_what_nobody_would_read_is_not_sealed(
    first: int, prev: bytes, contents: list[bytes]
) -> None:
    with pytest.raises(UsageError):
        seal_run(KEY, FEED, first, prev, contents)


def test_runs_are_equal_when_their_bytes_are() -> None:
    run = runs_of([2])[0]
    assert Run.parse(run.encoded) == run
    assert len({run, Run.parse(run.encoded)}) == 1
    assert run != runs_of([1])[0]


SIGNING_KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
PUBLIC = SIGNING_KEY.public_key().public_bytes_raw()
GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493

NEUTRAL = b"\1" + bytes(31)
"""The curve's neutral element: as a key, anybody's signature is good for it."""


@pytest.mark.parametrize(
    ("key", "message", "signature"),
    [
        (
            "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
            "",
            "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155"
            "5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b",
        ),
        (
            "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
            "72",
            "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
            "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00",
        ),
    ],
    ids=["the first", "the second"],
)
def test_the_vectors_of_rfc_8032_are_good(
    key: str, message: str, signature: str
) -> None:
    """RFC 8032, section 7.1."""
    parts = map(bytes.fromhex, (key, signature, message))
    assert is_signed(*parts)


@given(st.binary(max_size=300))
def test_what_a_key_signs_is_good(message: bytes) -> None:
    """Keys sign with another library than the one that checks."""
    assert is_signed(PUBLIC, SIGNING_KEY.sign(message), message)


@given(st.binary(max_size=40), st.integers(0, 511))
def test_a_bit_changed_is_no_signature(message: bytes, bit: int) -> None:
    """Of the signature; nor is it one of more than was signed."""
    genuine = SIGNING_KEY.sign(message)
    forged = bytearray(genuine)
    forged[bit // 8] ^= 1 << bit % 8
    assert not is_signed(PUBLIC, bytes(forged), message)
    assert not is_signed(PUBLIC, genuine, message + b"\0")


@given(st.binary(max_size=80), st.binary(max_size=80))
def test_any_bytes_are_checked(key: bytes, signature: bytes) -> None:
    """Whatever their length: they come from the network."""
    assert not is_signed(key, signature, b"said")


def test_a_signature_has_one_form() -> None:
    """With the group's order added to it, it would be another one for the same."""
    genuine = SIGNING_KEY.sign(b"said")
    scalar = int.from_bytes(genuine[32:], "little") + GROUP_ORDER
    again = genuine[:32] + scalar.to_bytes(32, "little")
    assert not is_signed(PUBLIC, again, b"said")


def test_a_key_that_anybody_could_sign_for_is_none() -> None:
    """Of small order: one commitment and a zero would do for every message."""
    assert not is_signed(NEUTRAL, NEUTRAL + bytes(32), b"said")
