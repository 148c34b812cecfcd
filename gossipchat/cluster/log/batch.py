"""
Batches: consecutive log entries under one signature.

A batch is sent and stored as its author encoded it, except that the bodies of deleted
entries are erased. Only the author can truncate or split a batch.

The hash of a batch is its *tip*. It covers the header, the signature and the entries,
and erasing a body does not change it. Each header contains the tip of the batch before
it, so one signature or one trusted tip vouches for the whole feed up to that point,
including the boundaries of its batches. A feed can fork only between two batches.

The format is described in docs/reference/wire-format.md.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct
from msgspec.structs import force_setattr, replace
from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import MAX_SEQ, AuthorKey, FeedId
from gossipchat.cluster.log.entry import GENESIS, MAX_ENTRY_BYTES, Entry, content_hash

VERSION = 3
MAX_BATCH_ENTRIES = 256
"""Maximum number of entries under one signature."""

MAX_BATCH_BYTES = 262144
"""Maximum size of an encoded batch, including its header."""
DECODED_ENTRY_BYTES = 640
"""Approximate size of the objects for a decoded entry and its message, without text."""

SIGNATURE_BYTES = 64
PREV_OFFSET = 51
"""Byte offset of the ``prev`` hash in an encoded batch."""

_LENGTH_BYTES = 4

_HEADER = struct.Struct(">B32sQQH32s64s")
"""Version, author, epoch, first sequence number, entry count, prev and signature."""

_SIGNATURE_INPUT = struct.Struct(">18s32sQQH32s32s")
"""Domain, author, epoch, first sequence number, entry count, prev and the hash of the
entries."""
_SIGNATURE_DOMAIN = b"gossipchat seal 2\0"
_TIP_DOMAIN = b"gossipchat tip 1\0"


class SignatureError(DecodeError):
    """A batch is well formed, but does not have its author's signature."""


class Batch(Struct, frozen=True, eq=False, dict=True):
    """
    Consecutive entries of a feed, with their author's signature.

    Create instances with ``Batch.parse`` or ``sign_batch``. Two batches are equal if
    their encodings are equal, even if they are assigned to different feeds.
    """

    feed: FeedId
    """The feed that the batch is stored under: ``signed`` or one of its branches."""
    first: int
    """The sequence number of the first entry."""
    last: int
    """The sequence number of the last entry."""
    count: int
    """The number of entries."""
    prev: bytes
    """The tip of the previous batch, or ``GENESIS`` if ``first`` is 1."""
    contents: tuple[bytes, ...]
    """The encoded entries."""
    signature: bytes
    encoded: bytes
    """The complete encoding, which is what nodes store and forward."""
    signed: FeedId
    """The feed that the author signed the batch for."""
    _entries: tuple[Entry, ...] | None = None
    _tip: bytes | None = None

    def __eq__(self, other: object) -> bool:
        """Compare batches by their encodings."""
        return isinstance(other, Batch) and self.encoded == other.encoded

    def __ne__(self, other: object) -> bool:
        """
        Return the opposite of ``__eq__``.

        This override is needed because the inherited method compares object identity.
        """
        return not self == other

    def __hash__(self) -> int:
        """Hash the encoding."""
        return hash(self.encoded)

    def __repr__(self) -> str:
        """Show the feed and the sequence numbers, but not the entries."""
        return f"Batch({self.feed}, {self.first}..{self.last})"

    def with_feed(self, feed: FeedId) -> Batch:
        """Return a copy of the batch with another feed ID, such as a branch's ID."""
        return self if feed == self.feed else replace(self, feed=feed)

    @property
    def footprint(self) -> int:
        """An estimate of the bytes of memory that the decoded batch takes."""
        return footprint_of(len(self.encoded), len(self.contents))

    @property
    def tip(self) -> bytes:
        """The hash of the batch, which covers all earlier ones. It is cached."""
        tip = self._tip
        if tip is None:
            message = _signature_input(
                self.signed, self.first, self.prev, self.contents
            )
            tip = _tip_of(message, self.signature)
            force_setattr(self, "_tip", tip)
        return tip

    def erase(self, deletion_keys: Mapping[bytes, bytes]) -> Batch:
        """
        Return the batch without the bodies of deleted entries. Its tip is the same.

        Args:
            deletion_keys: The known deletion keys, by their hash (``Entry.lock``).

        Returns:
            This same object if there is nothing to erase.

        Raises:
            DecodeError: An entry is malformed.
        """
        contents = list(self.contents)
        for index, entry in enumerate(self.entries()):
            if entry.lock is not None and entry.lock in deletion_keys:
                contents[index] = entry.erase(deletion_keys[entry.lock]).encode()
        if tuple(contents) == self.contents:
            return self
        encoded = self.encoded[: _HEADER.size] + _join_contents(contents)
        return Batch.parse(encoded).with_feed(self.feed)

    def entries(self) -> tuple[Entry, ...]:
        """
        Decode the entries. The result is cached.

        Raises:
            DecodeError: An entry is malformed.
        """
        entries = self._entries
        if entries is None:
            entries = tuple(map(Entry.decode, self.contents))
            # The cache is a field so that the copies made by with_feed() inherit it.
            force_setattr(self, "_entries", entries)
        return entries

    @classmethod
    def parse(cls, encoded: bytes) -> Batch:
        """
        Parse the structure of a batch without checking its entries or signature.

        Call ``verify_batch`` or ``verify_chained`` before trusting the result.

        Raises:
            DecodeError: The batch is malformed or exceeds a limit.
        """
        if not _HEADER.size <= len(encoded) <= MAX_BATCH_BYTES:
            expected = f"{_HEADER.size} to {MAX_BATCH_BYTES} bytes"
            raise DecodeError("batch", len(encoded), expected)

        header = _HEADER.unpack_from(encoded)
        version, author, epoch, first, count, prev, signature = header
        if version != VERSION:
            raise DecodeError("batch.version", version, f"{VERSION}")
        if not 1 <= count <= MAX_BATCH_ENTRIES:
            raise DecodeError("batch.count", count, f"1 to {MAX_BATCH_ENTRIES}")
        if not 1 <= first <= MAX_SEQ - count + 1:
            raise DecodeError("batch.first", first, f"1 to {MAX_SEQ - count + 1}")
        if (first == 1) != (prev == GENESIS):
            raise DecodeError("batch.prev", prev, "zeros if and only if first is 1")

        feed = FeedId(AuthorKey(author), epoch)
        return cls(
            feed=feed,
            first=first,
            last=first + count - 1,
            count=count,
            prev=prev,
            contents=_split_contents(encoded, count),
            signature=signature,
            encoded=encoded,
            signed=feed,
        )


def footprint_of(encoded_bytes: int, entries: int) -> int:
    """
    Estimate the memory for a decoded batch with the given size and number of entries.

    Decoding leaves several copies of each text in memory: in ``encoded``, in
    ``contents``, in the decoded entries and in the chat messages.
    """
    return 5 * encoded_bytes + DECODED_ENTRY_BYTES * (entries + 1)


def claimed_author(encoded: bytes) -> AuthorKey:
    """Return the author in the header of a batch, without any checks."""
    return AuthorKey(encoded[1:33])


def verify_batch(batch: Batch) -> bytes:
    """
    Check that every entry of a batch is valid and that its author signed it.

    This costs one Ed25519 verification, however many entries are erased, so call it
    only once per batch.

    Returns:
        The batch's tip.

    Raises:
        DecodeError: An entry is malformed.
        SignatureError: The signature is invalid.
    """
    _check_entries(batch)
    message = _signature_input(batch.signed, batch.first, batch.prev, batch.contents)
    if not is_valid_signature(batch.signed.author, batch.signature, message):
        expected = "the author's signature"
        raise SignatureError("batch.signature", batch.signature, expected)
    force_setattr(batch, "_tip", _tip_of(message, batch.signature))
    return batch.tip


def verify_chained(batch: Batch, trusted_tip: bytes) -> None:
    """
    Check that every entry of a batch is valid and that the batch has a trusted tip.

    This does no Ed25519 verification. It proves that the batch, including its
    signature, is the one that the author chained to. If the author runs modified
    software, that signature can still be invalid.

    Args:
        batch: The batch to check.
        trusted_tip: For example, the ``prev`` of a verified batch of the same author.

    Raises:
        DecodeError: An entry is malformed or the batch has a different tip.
    """
    if batch.tip != trusted_tip:
        raise DecodeError(
            "batch.tip", batch.tip, "the hash that the next batch in the feed names"
        )
    _check_entries(batch)


def sign_batch(
    key: Ed25519PrivateKey,
    feed: FeedId,
    first: int,
    prev: bytes,
    contents: Sequence[bytes],
) -> Batch:
    """
    Build and sign a batch.

    Args:
        key: The private key of ``feed.author``.
        feed: The feed that the entries belong to.
        first: The sequence number of the first entry.
        prev: The tip of the previous batch.
        contents: The encoded entries.

    Raises:
        UsageError: The batch would be empty, malformed or too large.
    """
    if not contents or len(prev) != 32:
        raise UsageError("a batch needs at least one entry and a 32-byte previous hash")
    count = len(contents)
    try:
        message = _signature_input(feed, first, prev, contents)
        signature = key.sign(message)
        tip = _tip_of(message, signature)
        header = _HEADER.pack(
            VERSION, feed.author, feed.epoch, first, count, prev, signature
        )
        return replace(Batch.parse(header + _join_contents(contents)), _tip=tip)
    except (DecodeError, struct.error) as exc:
        raise UsageError(f"cannot sign an invalid batch: {exc}") from None


def is_valid_signature(key: bytes, signature: bytes, message: bytes) -> bool:
    """
    Verify an Ed25519 signature. A key or signature of the wrong length is invalid.

    All signatures must be verified through this function. RFC 8032 lets verifiers
    differ on edge cases, and if nodes disagreed, some would store batches that others
    drop. We follow libsodium, which rejects keys and commitments of small order because
    anyone can forge signatures with them. Signing has no such ambiguity, so signers can
    use ``cryptography``.

    libsodium is also more than twice as fast as OpenSSL here. At about 75 µs,
    verification is still the most expensive step in delivering a message.
    """
    if len(signature) != SIGNATURE_BYTES or len(key) != 32:
        return False
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError:
        return False
    return True


def _check_entries(batch: Batch) -> None:
    # Without room to grow, erasing could make honest nodes send an oversized batch.
    growth = sum(entry.growth_when_erased for entry in batch.entries())
    if len(batch.encoded) + growth > MAX_BATCH_BYTES:
        expected = (
            f"at most {MAX_BATCH_BYTES - growth} bytes, to leave room for erasing"
        )
        raise DecodeError("batch", len(batch.encoded), expected)


def _join_contents(contents: Sequence[bytes]) -> bytes:
    return b"".join(
        len(content).to_bytes(_LENGTH_BYTES) + content for content in contents
    )


def _split_contents(encoded: bytes, count: int) -> tuple[bytes, ...]:
    """Extract the length-prefixed entries that follow the header of a batch."""
    contents = []
    offset = _HEADER.size
    for _ in range(count):
        start = offset + _LENGTH_BYTES
        length = int.from_bytes(encoded[offset:start])
        if not 1 <= length <= MAX_ENTRY_BYTES:
            raise DecodeError("batch.length", length, f"1 to {MAX_ENTRY_BYTES}")
        offset = start + length
        contents.append(encoded[start:offset])
    if offset != len(encoded):
        raise DecodeError("batch", len(encoded), f"{offset} bytes")
    return tuple(contents)


def _signature_input(
    feed: FeedId, first: int, prev: bytes, contents: Sequence[bytes]
) -> bytes:
    entries_hash = sha256(b"".join(map(content_hash, contents))).digest()
    return _SIGNATURE_INPUT.pack(
        _SIGNATURE_DOMAIN,
        feed.author,
        feed.epoch,
        first,
        len(contents),
        prev,
        entries_hash,
    )


def _tip_of(signature_input: bytes, signature: bytes) -> bytes:
    return sha256(_TIP_DOMAIN + signature_input + signature).digest()
