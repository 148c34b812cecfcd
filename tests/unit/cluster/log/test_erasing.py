"""Tests for erasing the bodies of entries while their batches stay valid."""

from hashlib import sha256
from struct import pack

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgpack import packb
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import EntryId
from gossipchat.cluster.log.batch import MAX_BATCH_BYTES, Batch, verify_batch
from gossipchat.cluster.log.entry import MAX_ENTRY_BYTES, Entry, content_hash, lock_of
from gossipchat.cluster.log.feed import Author, derive_deletion_key

PRIVATE_KEY = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
KEY = b"k" * 16
KEYS = {lock_of(KEY): KEY}
SALT = b"s" * 16
PASSWORD = b"hunter2"

PERMANENT = Entry(order_key=5, wall_ms=6, kind="say", body=b"hello")
ERASABLE = replace(PERMANENT, body=PASSWORD, lock=lock_of(KEY), salt=SALT)
TARGET = EntryId(*Author(PRIVATE_KEY, epoch=1).feed, seq=1)


def compose(*entries: Entry) -> Batch:
    return Author(PRIVATE_KEY, epoch=1).compose(entries)


def test_erasable_and_erased_entries_match_the_documented_format() -> None:
    lock = sha256(b"gossipchat lock 1\0" + KEY).digest()[:16]
    header = packb([5, 6, "say", None, lock, None])
    body_hash = sha256(SALT + PASSWORD).digest()

    intact = ERASABLE.encode()
    erased = ERASABLE.erase(KEY).encode()

    assert intact == pack(">BH", 0, len(header)) + header + SALT + PASSWORD
    assert erased == pack(">BH", 1, len(header)) + header + body_hash + KEY
    assert content_hash(intact) == sha256(header + body_hash).digest()
    assert content_hash(erased) == content_hash(intact)


def test_batch_with_an_erased_message_has_the_same_hashes_but_no_body_or_salt() -> None:
    other = replace(ERASABLE, body=b"stays", lock=bytes(16), salt=bytes(16))
    batch = compose(PERMANENT, ERASABLE, other)

    erased = Batch.parse(batch.erase(KEYS).encoded)

    assert verify_batch(erased) == verify_batch(batch)
    assert [entry.body for entry in erased.entries()] == [b"hello", b"", b"stays"]
    assert [entry.published_key for entry in erased.entries()] == [None, KEY, None]
    assert PASSWORD not in erased.encoded
    assert SALT not in erased.encoded
    assert erased.erase(KEYS) is erased


@pytest.mark.parametrize("entry", [ERASABLE, PERMANENT], ids=["erasable", "permanent"])
@pytest.mark.parametrize("key", [b"", b"x" * 16, lock_of(KEY), KEY + b"\0"])
def test_entry_body_cannot_be_omitted_from_a_batch_without_its_deletion_key(
    entry: Entry, key: bytes
) -> None:
    """
    The forged batch has the right hashes and signature. Only the wrong deletion key
    shows that the author never deleted the body.
    """
    batch = compose(entry)
    (content,) = batch.contents
    rest = entry.salt + entry.body
    withheld = b"\1" + content[1 : -len(rest)] + sha256(rest).digest() + key
    batch_header = batch.encoded[: -len(content) - 4]
    forged = Batch.parse(batch_header + pack(">I", len(withheld)) + withheld)
    assert forged.tip == batch.tip

    with pytest.raises(DecodeError, match="deletion key"):
        verify_batch(forged)


@pytest.mark.full
def test_erased_batch_with_any_flipped_bit_is_rejected() -> None:
    encoded = compose(ERASABLE).erase(KEYS).encoded
    size = len(encoded)

    for bit in range(8 * size):
        forged = (int.from_bytes(encoded) ^ (1 << bit)).to_bytes(size)
        with pytest.raises(DecodeError):
            verify_batch(Batch.parse(forged))


def test_batch_is_rejected_if_erasing_its_bodies_would_exceed_the_size_limit() -> None:
    """Otherwise, neighbors would disconnect any node that sent the erased batch."""
    large = [replace(PERMANENT, body=bytes(MAX_ENTRY_BYTES - 100))] * 5
    spare = MAX_BATCH_BYTES - len(compose(*large, ERASABLE, PERMANENT).encoded)
    spare -= len(ERASABLE.erase(KEY).encode()) - len(ERASABLE.encode())
    filler = replace(PERMANENT, body=PERMANENT.body + bytes(spare))
    largest = compose(*large, ERASABLE, filler)
    assert verify_batch(largest) == verify_batch(largest.erase(KEYS))

    too_large = compose(*large, ERASABLE, replace(filler, body=filler.body + b"x"))
    with pytest.raises(DecodeError, match="room for erasing"):
        verify_batch(too_large)


@pytest.mark.parametrize(
    "entry",
    [
        pytest.param(replace(ERASABLE, salt=b""), id="no-salt"),
        pytest.param(replace(ERASABLE, salt=b"s", body=bytes(99)), id="short-salt"),
        pytest.param(replace(PERMANENT, salt=SALT), id="no-lock"),
        pytest.param(replace(PERMANENT, deletes=KEY), id="deletion-without-target"),
        pytest.param(
            replace(ERASABLE, target=TARGET, deletes=KEY), id="erasable-deletion"
        ),
        pytest.param(ERASABLE.erase(b"x" * 16), id="wrong-key"),
    ],
)
def test_entry_with_inconsistent_fields_cannot_be_encoded(entry: Entry) -> None:
    with pytest.raises(UsageError, match="invalid log entry"):
        entry.encode()


def test_deletion_key_survives_a_restart_and_is_unique_to_one_message() -> None:
    author = Author(PRIVATE_KEY, epoch=1)
    restarted = Author(PRIVATE_KEY, epoch=2)
    stranger = Author(Ed25519PrivateKey.generate(), epoch=1)
    secret = author.deletion_secret()
    key = derive_deletion_key(secret, TARGET, order_key=5)

    assert restarted.deletion_secret() == secret
    assert secret not in (
        stranger.deletion_secret(),
        author.deletion_secret(account="1a2b"),
        author.deletion_secret(generation=1),
    )
    assert key not in (
        derive_deletion_key(stranger.deletion_secret(), TARGET, order_key=5),
        derive_deletion_key(secret, TARGET, order_key=6),
        derive_deletion_key(secret, TARGET._replace(seq=2), order_key=5),
        derive_deletion_key(secret, TARGET._replace(epoch=2), order_key=5),
    )
