"""
Batches: consecutive log entries under one signature.

A batch is sent and stored as its author encoded it, except that the bodies of deleted
entries are erased. The signature covers the first and last sequence numbers and the
hash of the last entry. Through the hash chain, it therefore covers every entry in the
batch and all earlier entries in the feed. Only the author can truncate or split a
batch.

An author can sign the same entries in several batches with different boundaries, and a
feed can fork in the middle of a batch. A node then needs only part of the batch, which
it stores as an *excerpt*: the whole signed batch, behind a header that selects a range
of its entries. Code that stores or displays batches treats an excerpt like any other.

The format is described in docs/reference/wire-format.md.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from functools import cached_property
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct
from msgspec.structs import force_setattr, replace
from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.entry import GENESIS, MAX_ENTRY_BYTES, MAX_SEQ, Entry, content_hash
from gossipchat.types import AuthorKey, FeedId

VERSION = 2
MAX_BATCH_ENTRIES = 256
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

_EXCERPT_HEADER = struct.Struct(">B32sQQH32s")
"""Marker, author, epoch, first sequence number, entry count and prev. The fields have
the same offsets as in the header of a batch."""
EXCERPT_MARKER = 0x80 | VERSION
"""The first byte of an encoded excerpt."""

_HASH_INPUT = struct.Struct(">19s32sQQ32s32s")
"""Domain, author, epoch, sequence number, previous hash and hash of the content."""
_HASH_DOMAIN = b"gossipchat entry 2\0"

_SIGNATURE_INPUT = struct.Struct(">18s32sQQQ32s")
"""Domain, author, epoch, first and last sequence numbers, and tip."""
_SIGNATURE_DOMAIN = b"gossipchat seal 1\0"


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
    prev: bytes
    """The hash of the entry before ``first``, or ``GENESIS`` if ``first`` is 1."""
    contents: tuple[bytes, ...]
    """The encoded entries."""
    signature: bytes
    encoded: bytes
    """The complete encoding, which is what nodes store and forward."""
    signed: FeedId
    """The feed that the author signed the batch for."""
    excerpt_of: Batch | None = None
    """If this is an excerpt, the batch that the author signed."""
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
    def count(self) -> int:
        """The number of entries."""
        return len(self.contents)

    @property
    def last(self) -> int:
        """The sequence number of the last entry."""
        return self.first + len(self.contents) - 1

    @property
    def footprint(self) -> int:
        """
        An estimate of the bytes that the batch takes in memory once it is decoded.

        Decoding leaves several copies of each text in memory: in ``encoded``, in
        ``contents``, in the decoded entries and in the chat messages.
        """
        return 5 * len(self.encoded) + DECODED_ENTRY_BYTES * (len(self.contents) + 1)

    @property
    def tip(self) -> bytes:
        """The hash of the last entry. The result is cached."""
        tip = self._tip
        if tip is None:
            tip = _compute_hashes(self.signed, self.first, self.prev, self.contents)[-1]
            force_setattr(self, "_tip", tip)
        return tip

    @property
    def whole(self) -> Batch:
        """The batch that the author signed: this one, unless it is an excerpt."""
        return self.excerpt_of or self

    def hash_at(self, seq: int) -> bytes:
        """Return the hash of entry ``seq``, where ``first - 1 <= seq <= last``."""
        if seq == self.first - 1:
            return self.prev
        return self.tip if seq == self.last else self._hashes[seq - self.first]

    @cached_property
    def _hashes(self) -> list[bytes]:
        return _compute_hashes(self.signed, self.first, self.prev, self.contents)

    def excerpt(self, first: int, last: int) -> Batch:
        """Return a range of this batch's entries as a batch, under the same feed ID."""
        if (first, last) == (self.first, self.last):
            return self
        header = _EXCERPT_HEADER.pack(
            EXCERPT_MARKER,
            *self.signed,
            first,
            last - first + 1,
            self.hash_at(first - 1),
        )
        return _parse_excerpt(header + self.whole.encoded).with_feed(self.feed)

    def erase(self, deletion_keys: Mapping[bytes, bytes]) -> Batch:
        """
        Return the batch without the bodies of deleted entries. Its hashes are the same.

        An excerpt also loses the deleted bodies that are outside its range.

        Args:
            deletion_keys: The known deletion keys, by their hash (``Entry.lock``).

        Returns:
            This same object if there is nothing to erase.

        Raises:
            DecodeError: An entry is malformed.
        """
        whole = self.whole
        contents = list(whole.contents)
        for index, entry in enumerate(whole.entries()):
            if entry.lock is not None and entry.lock in deletion_keys:
                contents[index] = entry.erase(deletion_keys[entry.lock]).encode()
        if tuple(contents) == whole.contents:
            return self
        headers_end = len(self.encoded) - len(whole.encoded) + _HEADER.size
        encoded = self.encoded[:headers_end] + _join_contents(contents)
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

        Call ``verify_batch`` before trusting the result.

        Raises:
            DecodeError: The batch is malformed or exceeds a limit.
        """
        if encoded and encoded[0] == EXCERPT_MARKER:
            return _parse_excerpt(encoded)
        return _parse_signed(encoded)


def claimed_author(encoded: bytes) -> AuthorKey:
    """Return the author in the header of a batch or excerpt, without any checks."""
    return AuthorKey(encoded[1:33])


def verify_batch(batch: Batch) -> bytes:
    """
    Check that every entry of a batch is valid and that its author signed it.

    This costs one Ed25519 verification, however many entries are erased, so call it
    only once per batch.

    Returns:
        The hash of the last entry.

    Raises:
        DecodeError: An entry is malformed or the signature is invalid.
    """
    if batch.excerpt_of is not None:
        verify_batch(batch.excerpt_of)
        if batch.prev != batch.excerpt_of.hash_at(batch.first - 1):
            raise DecodeError("excerpt.prev", batch.prev, "the previous entry's hash")
        return batch.tip

    # Otherwise an author could make honest nodes send a batch that is too large.
    growth = sum(entry.growth_when_erased for entry in batch.entries())
    if len(batch.encoded) + growth > MAX_BATCH_BYTES:
        expected = (
            f"at most {MAX_BATCH_BYTES - growth} bytes, to leave room for erasing"
        )
        raise DecodeError("batch", len(batch.encoded), expected)
    message = _signature_input(batch.signed, batch.first, batch.last, batch.tip)
    if not is_valid_signature(batch.signed.author, batch.signature, message):
        raise DecodeError("batch.signature", batch.signature, "the author's signature")
    return batch.tip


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
        prev: The hash of the entry before ``first``.
        contents: The encoded entries.

    Raises:
        UsageError: The batch would be empty, malformed or too large.
    """
    if not contents or len(prev) != 32:
        raise UsageError("a batch needs at least one entry and a 32-byte previous hash")
    count = len(contents)
    try:
        tip = _compute_hashes(feed, first, prev, contents)[-1]
        signature = key.sign(_signature_input(feed, first, first + count - 1, tip))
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


def _parse_signed(encoded: bytes) -> Batch:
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
    return Batch(
        feed=feed,
        first=first,
        prev=prev,
        contents=_split_contents(encoded, count),
        signature=signature,
        encoded=encoded,
        signed=feed,
    )


def _parse_excerpt(encoded: bytes) -> Batch:
    whole = _parse_signed(encoded[_EXCERPT_HEADER.size :])
    _marker, author, epoch, first, count, prev = _EXCERPT_HEADER.unpack_from(encoded)
    start = first - whole.first
    is_inside = count >= 1 and 0 <= start <= whole.count - count
    if (author, epoch) != whole.signed or not is_inside:
        raise DecodeError("excerpt", (first, count), f"a range within {whole}")
    return replace(
        whole,
        first=first,
        prev=prev,
        contents=whole.contents[start : start + count],
        encoded=encoded,
        excerpt_of=whole,
    )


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


def _signature_input(feed: FeedId, first: int, last: int, tip: bytes) -> bytes:
    return _SIGNATURE_INPUT.pack(
        _SIGNATURE_DOMAIN, feed.author, feed.epoch, first, last, tip
    )


def _compute_hashes(
    feed: FeedId, first: int, prev: bytes, contents: Sequence[bytes]
) -> list[bytes]:
    """Extend the hash chain from ``prev``, and return the hash of each entry."""
    author, epoch = feed
    hashes = []
    tip = prev
    for seq, content in enumerate(contents, start=first):
        digest = content_hash(content)
        data = _HASH_INPUT.pack(_HASH_DOMAIN, author, epoch, seq, tip, digest)
        tip = sha256(data).digest()
        hashes.append(tip)
    return hashes
