"""
Runs: entries that follow each other, closed by one signature, the seal.

A run travels and is stored as its author made it, byte for byte. The seal covers
where the run begins and ends and, through the chain of hashes, all it holds and
all that came before; nobody but the author can cut a run shorter, or in two.
docs/reference/wire-format.md gives the format byte by byte.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import cached_property
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct
from msgspec.structs import force_setattr, replace
from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from gossipchat.errors import DecodeError, UsageError
from gossipchat.log.entry import GENESIS, MAX_ENTRY_BYTES, MAX_SEQ, Entry
from gossipchat.types import AuthorKey, FeedId

VERSION = 1
MAX_BATCH_ENTRIES = 256
MAX_BATCH_BYTES = 262144
"""Of the whole encoding."""
SIGNATURE_BYTES = 64
PREV_OFFSET = 51
"""Where the hash before stands in the encoding."""

_HEADER = struct.Struct(">B32sQQH32s64s")
_HASHED = struct.Struct(">19s32sQQ32s32s")
_HASH_DOMAIN = b"gossipchat entry 1\0"
_SEALED = struct.Struct(">18s32sQQQ32s")
_SEAL_DOMAIN = b"gossipchat seal 1\0"


class Batch(Struct, frozen=True, eq=False, dict=True):
    """
    Entries *first*, *first* + 1, … of *feed*; made by ``parse`` or ``sign_batch`` only.

    Two runs are equal when their encodings are.
    """

    feed: FeedId
    """What it is kept under: ``signed``, or a branch of that (``feed``)."""
    first: int
    prev: bytes
    """The hash of the entry before *first*, 32 bytes; ``GENESIS`` when that is 1."""
    contents: tuple[bytes, ...]
    signature: bytes
    encoded: bytes
    """As it was received: relayed and stored unchanged."""
    signed: FeedId
    """What its author sealed it for."""
    _entries: tuple[Entry, ...] | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Batch) and self.encoded == other.encoded

    __ne__ = object.__ne__  # the opposite; that of Struct compares identities

    def __hash__(self) -> int:
        return hash(self.encoded)

    def __repr__(self) -> str:
        return f"Run({self.feed}, {self.first}..{self.last})"

    def with_feed(self, feed: FeedId) -> Batch:
        """This run as one of *feed*, a branch of what it was sealed for."""
        return self if feed == self.feed else replace(self, feed=feed)

    @property
    def count(self) -> int:
        return len(self.contents)

    @property
    def last(self) -> int:
        return self.first + len(self.contents) - 1

    @cached_property
    def tip(self) -> bytes:
        """The hash of its last entry."""
        return _tip(self.signed, self.first, self.prev, self.contents)

    def entries(self) -> tuple[Entry, ...]:
        """The contents, decoded once for all who ask. Raises DecodeError."""
        entries = self._entries or tuple(map(Entry.decode, self.contents))
        force_setattr(self, "_entries", entries)
        return entries

    @classmethod
    def parse(cls, encoded: bytes) -> Batch:
        """Read the structure alone (see ``check``). Raises DecodeError."""
        if not _HEADER.size <= len(encoded) <= MAX_BATCH_BYTES:
            wants = f"{_HEADER.size} to {MAX_BATCH_BYTES} bytes"
            raise DecodeError("run", len(encoded), wants)
        version, author, epoch, first, count, prev, seal = _HEADER.unpack_from(encoded)
        if version != VERSION:
            raise DecodeError("run.version", version, f"{VERSION}")
        if not 1 <= count <= MAX_BATCH_ENTRIES:
            raise DecodeError("run.count", count, f"1 to {MAX_BATCH_ENTRIES}")
        if not 1 <= first <= MAX_SEQ - count + 1:
            raise DecodeError("run.first", first, "1 to 2**63 - 1, the last one too")
        if (first == 1) != (prev == GENESIS):
            raise DecodeError("run.prev", prev, "zeros before the first entry only")
        contents, end = [], _HEADER.size
        for _ in range(count):
            length = int.from_bytes(encoded[end : end + 4])
            if not 1 <= length <= MAX_ENTRY_BYTES:
                raise DecodeError("run.length", length, f"1 to {MAX_ENTRY_BYTES}")
            end += 4 + length
            contents.append(encoded[end - length : end])
        if end != len(encoded):
            raise DecodeError("run", len(encoded), f"{end} bytes, as its lengths say")
        feed = FeedId(AuthorKey(author), epoch)
        return cls(feed, first, prev, tuple(contents), seal, encoded, feed)


def verify_batch(run: Batch) -> bytes:
    """
    The hash of the last entry, when every entry is one and the author sealed them.

    Raises DecodeError otherwise. Costs one Ed25519 verification; do it once a run.
    """
    run.entries()
    sealed = _SEALED.pack(_SEAL_DOMAIN, *run.signed, run.first, run.last, run.tip)
    if not is_valid_signature(run.signed.author, run.signature, sealed):
        raise DecodeError("run.seal", run.signature, "its author's signature")
    return run.tip


def sign_batch(
    key: Ed25519PrivateKey,
    feed: FeedId,
    first: int,
    prev: bytes,
    contents: Sequence[bytes],
) -> Batch:
    """
    Close *contents* with the seal of *key*, which must be that of ``feed.author``.

    Raises UsageError when they are too many, too long or out of bounds.
    """
    if not contents or len(prev) != 32:
        raise UsageError("a run has entries, and a hash of 32 bytes before them")
    try:
        last, tip = first + len(contents) - 1, _tip(feed, first, prev, contents)
        seal = key.sign(_SEALED.pack(_SEAL_DOMAIN, *feed, first, last, tip))
        header = _HEADER.pack(VERSION, *feed, first, len(contents), prev, seal)
        entries = [len(content).to_bytes(4) + content for content in contents]
        return Batch.parse(header + b"".join(entries))
    except (DecodeError, struct.error) as problem:
        raise UsageError(f"nobody could read that run: {problem}") from None


def is_valid_signature(key: bytes, signature: bytes, message: bytes) -> bool:
    """
    Whether *signature* (64 bytes) of *message* is by the Ed25519 *key* (32 bytes).

    The one place where signatures are checked, by libsodium, which takes less than
    half of OpenSSL's time for it: some 75 µs, the dearest single step of a delivery.
    Any other bytes, of whatever length, are simply no signature.

    All nodes must find the same, or some would keep what others drop. Where RFC 8032
    leaves verifiers a choice it is libsodium's: keys and commitments of small order,
    for which anybody could sign, are none. To signers, which use ``cryptography``, it
    leaves no choice.
    """
    if len(signature) != SIGNATURE_BYTES or len(key) != 32:
        return False
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError:
        return False
    return True


def _tip(feed: FeedId, first: int, prev: bytes, contents: Sequence[bytes]) -> bytes:
    """
    An entry's hash covers the SHA-256 of its content, not the content itself: so a
    later version can drop what was said in one room, and still prove the rest.
    """
    for seq, content in enumerate(contents, first):
        hashed = _HASHED.pack(_HASH_DOMAIN, *feed, seq, prev, sha256(content).digest())
        prev = sha256(hashed).digest()
    return prev
