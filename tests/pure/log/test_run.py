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
    signed += pack(">QQQ", EPOCH, 3, 5) + run.tip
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
        assert check(parsed) == parsed.tip == by.tip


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


def test_nobody_else_can_seal() -> None:
    """A run under my name needs my key."""
    with pytest.raises(DecodeError, match="seal"):
        check(seal_run(OTHER_KEY, FEED, 1, GENESIS, [CONTENT]))


def test_nobody_can_cut_a_run_shorter() -> None:
    """
    The seal holds where a run begins: else a neighbour could hand out its second
    half as a run, and nobody who took that could ever take the whole.
    """
    run = runs_of([3])[0]
    cut = encoded(first=2, prev=runs_of([1])[0].tip, contents=run.contents[1:])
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


SIGNING_KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
PUBLIC = SIGNING_KEY.public_key().public_bytes_raw()
GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493

NEUTRAL = b"\1" + bytes(31)
"""The curve's neutral element: as a key, anybody's signature is good for it."""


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
