"""
How private messages, and the lines of private rooms, are encrypted.

An ``Envelope`` has a new key for several nodes, and a note that is sealed with it. A
private message is such a note, for the addressee's node and the author's own. In a
private room each member has a key of its own, as in Signal's sender keys and Matrix's
Megolm, so that nothing has to be merged after a split: an entry of the member's log
(``RoomKey``) has its envelope, and each line names that entry by its number.

There is no forward secrecy. docs/reference/wire-format.md gives the bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Annotated

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric import x25519
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519
from nacl.exceptions import CryptoError

from gossipchat.chat.messages import Bytes32, try_decode
from gossipchat.errors import RefusedError, UsageError
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, EntryId

DOMAIN = b"gossipchat room 1\0"
KEY_DOMAIN = b"gossipchat private 1\0"
KEY_BYTES = 32
NONCE_BYTES = 12
PADDING = 32
MAX_DIRECT_MESSAGE_BYTES = 16384
ENVELOPE_NONCE = bytes(NONCE_BYTES)
"""The nonce of what is in an envelope."""

RoomId = Annotated[bytes, Meta(min_length=48, max_length=48)]
"""The founder's key and 16 random bytes."""

_SEQ_BYTES = 6
_ID = struct.Struct(">32sQQ")
_x25519_of = lru_cache(maxsize=1024)(crypto_sign_ed25519_pk_to_curve25519)


class Envelope(Struct, frozen=True):
    """A key for several nodes, and a note that is sealed with it."""

    pen: Bytes32
    """An X25519 key made for this envelope."""
    keys: dict[bytes, Annotated[bytes, Meta(max_length=KEY_BYTES + 16)]]
    """The key as it is sealed for each node."""
    sum: Bytes32
    """Its SHA-256. Each reader checks it, so that all have the same key."""
    box: bytes

    def for_reader(self, reader: AuthorKey) -> Envelope:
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


class DirectMessageBody(Struct, frozen=True):
    """The body of ``private``."""

    to: Bytes32
    envelope: Envelope


class NodeCipher:
    """
    Seals and opens envelopes for *author*; *chance* gives so many unpredictable bytes.

    They are sealed to the X25519 form of a node's identity (RFC 7748, 4.1), not to a
    key that somebody tells of: who invites a node can't put in a key of their own. Each
    is bound to its author and its *place*: a room's id, or the addressee.
    """

    def __init__(self, author: Author, random_bytes: Callable[[int], bytes]) -> None:
        self.local_key = author.feed.author
        self.random_bytes = random_bytes
        self._key = author.exchange_key()

    def make_envelope(
        self, place: bytes, to: Iterable[AuthorKey], note: bytes, pad: int = PADDING
    ) -> tuple[bytes, Envelope]:
        """A new key and its envelope, with *note* padded to a multiple of *pad*."""
        key, bound = self.random_bytes(KEY_BYTES), DOMAIN + place + self.local_key
        pen = x25519.X25519PrivateKey.from_private_bytes(self.random_bytes(KEY_BYTES))
        public = pen.public_key().public_bytes_raw()
        keys: dict[bytes, bytes] = {}
        for reader in sorted(set(to)):
            # a member may have invited 32 bytes that are nobody's key
            with suppress(CryptoError, ValueError):
                its = _x25519_of(reader)
                keys[reader] = _key_wrapping_cipher(pen, its, public + its).encrypt(
                    ENVELOPE_NONCE, key, bound
                )
        box = ChaCha20Poly1305(key).encrypt(ENVELOPE_NONCE, _padded(note, pad), bound)
        return key, Envelope(public, keys, sha256(key).digest(), box)

    def open_envelope(
        self, place: bytes, by: bytes, envelope: Envelope
    ) -> tuple[bytes, bytes]:
        """Its key and its note; both are empty if it is not for us, or a fraud."""
        bound, pen = DOMAIN + place + by, envelope.pen
        if wrapped := envelope.keys.get(self.local_key):
            with suppress(InvalidTag, ValueError):
                agreed = _key_wrapping_cipher(
                    self._key, pen, pen + _x25519_of(self.local_key)
                )
                key = agreed.decrypt(ENVELOPE_NONCE, wrapped, bound)
                note = ChaCha20Poly1305(key).decrypt(
                    ENVELOPE_NONCE, envelope.box, bound
                )
                if sha256(key).digest() == envelope.sum:
                    return key, _unpadded(note)
        return b"", b""

    def encrypt(self, to: AuthorKey, plain: bytes) -> bytes:
        """
        The body of a private message, whose length shows to the next power of two.

        Raises UsageError when *plain* is too long, Refused when *to* is no key.
        """
        if len(plain) >= MAX_DIRECT_MESSAGE_BYTES:
            most = MAX_DIRECT_MESSAGE_BYTES - 200
            raise UsageError(f"direct message is too long (at most about {most} bytes)")
        size = max(2 * PADDING, 1 << len(plain).bit_length())
        _, envelope = self.make_envelope(to, (to, self.local_key), plain, size)
        if to not in envelope.keys:
            raise RefusedError(
                "cannot encrypt the message: the recipient's key is invalid"
            )
        return msgpack.encode(DirectMessageBody(to, envelope))

    def decrypt(self, by: AuthorKey, body: bytes) -> tuple[AuthorKey, bytes]:
        """The node at the other end, and the message: empty unless for us or by us."""
        told = try_decode(body, DirectMessageBody)
        if told is None or self.local_key not in (by, told.to):
            return by, b""
        _, plain = self.open_envelope(told.to, by, told.envelope)
        return AuthorKey(told.to) if by == self.local_key else by, plain


class MessageCipher:
    """Seals and opens lines with *key*, which the entry *id* has *told* of."""

    def __init__(self, key: bytes, id: EntryId, told: RoomKey) -> None:
        self.id = id
        self._cipher = ChaCha20Poly1305(key)
        self._associated_data = DOMAIN + told.room + _ID.pack(*id) + told.by

    def encrypt(self, plain: bytes, nonce: bytes) -> bytes:
        """The body of a ``sealed`` entry; *nonce*: 12 random bytes."""
        box = self._cipher.encrypt(nonce, _padded(plain), self._associated_data)
        return self.id.seq.to_bytes(_SEQ_BYTES) + nonce + box

    def decrypt(self, body: bytes) -> bytes:
        """What is in it; empty: it was not sealed with this key."""
        end = _SEQ_BYTES + NONCE_BYTES
        with suppress(InvalidTag, ValueError):
            padded = self._cipher.decrypt(
                body[_SEQ_BYTES:end], body[end:], self._associated_data
            )
            return _unpadded(padded)
        return b""


def key_seq(body: bytes) -> int:
    """The number of the entry, in the same feed, that has the key of a sealed line."""
    return int.from_bytes(body[:_SEQ_BYTES])


def _key_wrapping_cipher(
    own: x25519.X25519PrivateKey, other: bytes, salt: bytes
) -> ChaCha20Poly1305:
    """What encrypts a key for one reader. Raises ValueError if *other* is no key."""
    shared = own.exchange(x25519.X25519PublicKey.from_public_bytes(other))
    return ChaCha20Poly1305(HKDF(SHA256(), KEY_BYTES, salt, KEY_DOMAIN).derive(shared))


def _padded(plain: bytes, pad: int = PADDING) -> bytes:
    """As ISO/IEC 7816-4 has it: 0x80, then zeros."""
    return plain + b"\x80" + bytes(-(len(plain) + 1) % pad)


def _unpadded(padded: bytes) -> bytes:
    return padded.rstrip(b"\0")[:-1]
