"""
The keys of private rooms, and the lines that are sealed with them.

Each member has a key of its own for a room, as in Signal's sender keys and Matrix's
Megolm: nothing has to be chosen or merged after a split. An entry of the member's log
(``RoomKey``) has that key in an ``Envelope`` for the nodes of all members; each line
names that entry by its number. docs/wire.md gives the bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, NamedTuple, TypeVar

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import DecodeError, Meta, Struct, msgpack
from msgspec.structs import replace
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519
from nacl.exceptions import CryptoError

from gossipchat.chat.private import KEY_BYTES, ONCE, WRAPPED_BYTES, wrapping
from gossipchat.types import AuthorKey, EntryId

DOMAIN = b"gossipchat room 1\0"
MAX_MEMBERS = 100
PADDING = 32
NONCE_BYTES = 12

Value = TypeVar("Value")
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
RoomId = Annotated[bytes, Meta(min_length=48, max_length=48)]
"""The founder's key and 16 random bytes."""

_SEQ_BYTES = 6
_ID = struct.Struct(">32sQQ")


class Envelope(Struct, frozen=True):
    """A key for several nodes, and a note that is sealed with it."""

    pen: Bytes32
    """An X25519 key made for this envelope."""
    keys: dict[bytes, Annotated[bytes, Meta(max_length=WRAPPED_BYTES)]]
    """The key as it is sealed for each node."""
    sum: Bytes32
    """Its SHA-256. Each reader checks it, so that all have the same key."""
    box: bytes

    def only_for(self, reader: AuthorKey) -> Envelope:
        """Without what is of no use to *reader*."""
        if reader not in self.keys:
            return replace(self, keys={}, box=b"")
        return replace(self, keys={reader: self.keys[reader]})


class RoomKey(Struct, frozen=True):
    """The body of ``room-key``, and of ``room-welcome``."""

    room: RoomId
    by: Bytes32
    """The invitation of who has made the key, or of who is welcomed."""
    envelope: Envelope


class Unsealed(NamedTuple):
    """What was in an envelope."""

    key: bytes
    note: bytes


class RoomCipher:
    """
    Seals and opens envelopes for the node *me*.

    They are sealed to the X25519 form of a node's identity (RFC 7748, 4.1), not to a
    key that somebody tells of: who invites a node can't put in a key of their own.

    Args:
        key: that form of our own private key.
        chance: gives so many unpredictable bytes.
    """

    def __init__(
        self, me: AuthorKey, key: X25519PrivateKey, chance: Callable[[int], bytes]
    ) -> None:
        self._me = me
        self._key = key
        self.chance = chance

    def seal(
        self, room: bytes, readers: Iterable[AuthorKey], note: bytes
    ) -> tuple[bytes, Envelope]:
        """A new key, and its envelope for *readers*."""
        key, bound = self.chance(KEY_BYTES), DOMAIN + room + self._me
        pen = X25519PrivateKey.from_private_bytes(self.chance(KEY_BYTES))
        public = pen.public_key().public_bytes_raw()
        keys: dict[bytes, bytes] = {}
        for reader in sorted(set(readers)):
            # a member may have invited 32 bytes that are nobody's key
            with suppress(CryptoError, ValueError):
                its = _x25519_of(reader)
                keys[reader] = wrapping(pen, its, public, its).encrypt(ONCE, key, bound)
        box = ChaCha20Poly1305(key).encrypt(ONCE, _padded(note), bound)
        return key, Envelope(public, keys, sha256(key).digest(), box)

    def open(self, room: bytes, author: bytes, envelope: Envelope) -> Unsealed | None:
        """What *author* has put into *envelope*; None: it is not for us, or a fraud."""
        if self._me not in envelope.keys:
            return None
        bound, pen = DOMAIN + room + author, envelope.pen
        try:
            wrapped = wrapping(self._key, pen, pen, _x25519_of(self._me))
            key = wrapped.decrypt(ONCE, envelope.keys[self._me], bound)
            note = ChaCha20Poly1305(key).decrypt(ONCE, envelope.box, bound)
        except (InvalidTag, ValueError):
            return None
        is_same = sha256(key).digest() == envelope.sum
        return Unsealed(key, _unpadded(note)) if is_same else None


class LineCipher:
    """Seals and opens lines with *key*, which the entry *id* has *told* of."""

    def __init__(self, key: bytes, id: EntryId, told: RoomKey) -> None:
        self.id = id
        self._cipher = ChaCha20Poly1305(key)
        self._bound = DOMAIN + told.room + _ID.pack(*id) + told.by

    def seal(self, plain: bytes, nonce: bytes) -> bytes:
        """The body of a ``sealed`` entry; *nonce*: 12 random bytes."""
        box = self._cipher.encrypt(nonce, _padded(plain), self._bound)
        return self.id.seq.to_bytes(_SEQ_BYTES) + nonce + box

    def open(self, body: bytes) -> bytes | None:
        """What is in it; None: it was not sealed with this key."""
        end = _SEQ_BYTES + NONCE_BYTES
        try:
            padded = self._cipher.decrypt(body[_SEQ_BYTES:end], body[end:], self._bound)
        except (InvalidTag, ValueError):
            return None
        return _unpadded(padded)


def key_seq(body: bytes) -> int:
    """The number of the entry, in the same feed, that has the key of a sealed line."""
    return int.from_bytes(body[:_SEQ_BYTES])


def decoded(packed: bytes, kind: type[Value]) -> Value | None:
    """*packed* as a value of *kind*; None: it is none."""
    try:
        return msgpack.decode(packed, type=kind)
    except (DecodeError, ValueError, RecursionError):
        return None


@lru_cache(maxsize=1024)
def _x25519_of(node: AuthorKey) -> bytes:
    return crypto_sign_ed25519_pk_to_curve25519(node)


def _padded(plain: bytes) -> bytes:
    """As ISO/IEC 7816-4 has it: 0x80, then zeros."""
    return plain + b"\x80" + bytes(-(len(plain) + 1) % PADDING)


def _unpadded(padded: bytes) -> bytes:
    return padded.rstrip(b"\0")[:-1]
