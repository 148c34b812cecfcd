"""
Encrypt direct messages and the messages of private rooms.

An ``Envelope`` contains a new key, wrapped separately for each of several nodes, and a
*note* that is encrypted with that key. A direct message is the note of an envelope that
is addressed to the devices of the sender and of the recipient.

In a private room, each member encrypts with its own key, like Signal's sender keys and
Matrix's Megolm, so no key state has to be merged after a partition. The member
publishes the key's envelope in a log entry (``RoomKey``), and each message refers to
that entry by its sequence number and by a short hash, the key's *tag*.

There is no forward secrecy. See docs/reference/wire-format.md for the encoding.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric import x25519
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519
from nacl.exceptions import CryptoError

from gossipchat.chat.entries import Bytes32, Unsigned, try_decode
from gossipchat.errors import RefusedError
from gossipchat.log.feed import Author
from gossipchat.types import AuthorKey, EntryId, FeedId

DOMAIN = b"gossipchat room 1\0"
KEY_DOMAIN = b"gossipchat private 1\0"
KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 8
"""Length of ``RoomKey.tag``."""

PADDING = 32
MAX_PADDING_STEP = 4096
"""Direct messages are padded to a power of two up to this size, and to a multiple of
this size above it."""

DIRECT_CONTEXT = b"direct"
"""The context of a direct message's envelope. No room ID has this length."""

ENVELOPE_NONCE = bytes(NONCE_BYTES)
"""The nonce for everything in an envelope. Each key uses it only once."""

RoomId = Bytes32
"""The hash of the room's team, its creator and a nonce. See ``Team.room``."""

_SEQ_BYTES = 6
_NONCE_START = _SEQ_BYTES + TAG_BYTES
_ID = struct.Struct(">32sQQ")
_x25519_of = lru_cache(maxsize=1024)(crypto_sign_ed25519_pk_to_curve25519)


class Envelope(Struct, frozen=True):
    """
    A payload that is encrypted with a new key, and that key wrapped for each reader.
    """

    pen: Bytes32
    """The ephemeral X25519 public key of this envelope."""
    keys: dict[bytes, Annotated[bytes, Meta(max_length=KEY_BYTES + 16)]]
    """The wrapped key for each node that can open the envelope."""
    sum: Bytes32
    """The SHA-256 of the key, which ensures that all readers get the same key."""
    box: bytes
    """The envelope's payload (its *note*), encrypted with the envelope's key."""

    def for_reader(self, reader: AuthorKey, listed: Iterable[bytes]) -> Envelope:
        """
        Return a copy without the wrapped keys that ``reader`` cannot use.

        Args:
            reader: This node's key.
            listed: The other nodes that stay listed as readers, if they are readers.
        """
        keys = {node: b"" for node in sorted(listed) if node in self.keys}
        if reader in self.keys:
            keys[reader] = self.keys[reader]
        return replace(self, keys=keys)


class RoomKey(Struct, frozen=True, omit_defaults=True):
    """The body of a ``room-key`` or ``room-welcome`` entry."""

    room: RoomId
    by: Bytes32
    """The ID of the statement that made the key's creator a member of the room. In a
    room snapshot, it is the ID of the statement that invited the recipient."""
    envelope: Envelope
    hlc: Unsigned = 0
    """The hybrid timestamp at which a key was created."""
    audience: Annotated[bytes, Meta(max_length=32)] = b""
    """For a key, the ``RoomRoster.audience`` for which it was created."""
    copy_of: Bytes32 | None = None
    """If this is a copy of a key whose entry has expired, the device that created the
    key. Anyone can publish a copy, because its tag proves that it is genuine."""

    @property
    def tag(self) -> bytes:
        """The hash with which messages refer to the key."""
        fields = (self.room, self.by, self.envelope.sum, self.hlc)
        return sha256(msgpack.encode(fields)).digest()[:TAG_BYTES]

    def creator(self, publisher: AuthorKey) -> AuthorKey:
        """Return the device that created the key, given the author of its entry."""
        return AuthorKey(self.copy_of or publisher)

    def as_copy(self, publisher: AuthorKey) -> RoomKey:
        """Return what a node needs to use the key, apart from the key itself."""
        return RoomKey(
            room=self.room,
            by=self.by,
            envelope=Envelope(pen=bytes(32), keys={}, sum=self.envelope.sum, box=b""),
            hlc=self.hlc,
            copy_of=self.creator(publisher),
        )


class KeyId(NamedTuple):
    """The identity of a room key."""

    entry: EntryId
    """The ID that the key was signed with, even if it is now in a branch."""
    tag: bytes
    """Tells apart the keys that the branches of a forked feed have under one ID."""


class NodeCipher:
    """
    Create and open envelopes with this node's identity key.

    Keys are wrapped for the X25519 form of a node's identity (RFC 7748, section 4.1),
    never for a key that a third party supplies, so an inviter cannot substitute a key
    of their own. Each envelope is bound to its author and to a *context*, which is a
    room ID or ``DIRECT_CONTEXT``.

    Args:
        author: The local author.
        random_bytes: Returns the given number of cryptographically random bytes.
    """

    def __init__(self, author: Author, random_bytes: Callable[[int], bytes]) -> None:
        self.local_key = author.feed.author
        self.random_bytes = random_bytes
        self._key = author.exchange_key()

    def make_envelope(
        self, context: bytes, to: Iterable[AuthorKey], note: bytes, pad: int = PADDING
    ) -> tuple[bytes, Envelope]:
        """
        Create a key, and return it with an envelope that the nodes in ``to`` can open.

        The envelope also contains ``note``, which is padded to a multiple of ``pad``
        bytes and encrypted with the new key.
        """
        key = self.random_bytes(KEY_BYTES)
        associated_data = DOMAIN + context + self.local_key
        ephemeral_secret = self.random_bytes(KEY_BYTES)
        ephemeral = x25519.X25519PrivateKey.from_private_bytes(ephemeral_secret)
        public = ephemeral.public_key().public_bytes_raw()

        keys: dict[bytes, bytes] = {}
        for reader in sorted(set(to)):
            # A member can invite 32 bytes that are not a valid public key.
            with suppress(CryptoError, ValueError):
                reader_key = _x25519_of(reader)
                salt = public + reader_key
                wrapper = _key_wrapping_cipher(ephemeral, reader_key, salt)
                keys[reader] = wrapper.encrypt(ENVELOPE_NONCE, key, associated_data)

        padded = _padded(note, pad)
        box = ChaCha20Poly1305(key).encrypt(ENVELOPE_NONCE, padded, associated_data)
        return key, Envelope(pen=public, keys=keys, sum=sha256(key).digest(), box=box)

    def can_open(self, envelope: Envelope) -> bool:
        """Return whether an envelope is addressed to this node."""
        return self.local_key in envelope.keys

    def open_envelope(
        self, context: bytes, by: bytes, envelope: Envelope
    ) -> tuple[bytes, bytes]:
        """
        Decrypt an envelope, and return its key and its payload.

        Both are empty if this node cannot decrypt the envelope.
        """
        key = self._unwrap(context, by, envelope)
        note = _open_box(context, by, envelope, key) if key else None
        return (b"", b"") if note is None else (key, note)

    def unwrap_room_key(self, by: AuthorKey, room_key: RoomKey) -> bytes:
        """Return a published key, or empty bytes if it is not for this node."""
        key, _ = self.open_envelope(room_key.room, by, room_key.envelope)
        return key

    def _unwrap(self, context: bytes, by: bytes, envelope: Envelope) -> bytes:
        wrapped = envelope.keys.get(self.local_key)
        if not wrapped:
            return b""
        try:
            salt = envelope.pen + _x25519_of(self.local_key)
            wrapper = _key_wrapping_cipher(self._key, envelope.pen, salt)
            return wrapper.decrypt(ENVELOPE_NONCE, wrapped, DOMAIN + context + by)
        except (InvalidTag, ValueError):
            return b""

    def encrypt(self, plaintext: bytes, readers: Collection[AuthorKey]) -> bytes:
        """
        Build the body of a direct message that this node and ``readers`` can decrypt.

        Raises:
            RefusedError: One of the readers is not a valid public key.
        """
        power_of_two = max(2 * PADDING, 1 << len(plaintext).bit_length())
        _, envelope = self.make_envelope(
            DIRECT_CONTEXT,
            to=(self.local_key, *readers),
            note=plaintext,
            pad=min(power_of_two, MAX_PADDING_STEP),
        )
        if any(reader not in envelope.keys for reader in readers):
            raise RefusedError(
                "cannot encrypt the message: the recipient's key is invalid"
            )
        return msgpack.encode(envelope)

    def decrypt(self, by: AuthorKey, body: bytes) -> bytes:
        """
        Decrypt the body of a direct message that the node ``by`` signed.

        Returns:
            The plaintext, which is empty if the body is invalid or not for this node.
        """
        envelope = try_decode(body, Envelope)
        if envelope is None:
            return b""
        _, plaintext = self.open_envelope(DIRECT_CONTEXT, by, envelope)
        return plaintext


class MessageCipher:
    """Encrypt and decrypt room messages with the key published in the entry ``id``."""

    def __init__(self, key: bytes, id: EntryId, room_key: RoomKey) -> None:
        self.id = KeyId(entry=id, tag=room_key.tag)
        self.room = room_key.room
        self.grant = room_key.by
        self.audience = room_key.audience
        self._cipher = ChaCha20Poly1305(key)
        packed_id = _ID.pack(id.author, id.epoch, id.seq)
        self._associated_data = DOMAIN + room_key.room + packed_id + room_key.by

    def encrypt(self, plaintext: bytes, nonce: bytes) -> bytes:
        """Build the body of a room message. The nonce must be 12 random bytes."""
        box = self._cipher.encrypt(nonce, _padded(plaintext), self._associated_data)
        return self.id.entry.seq.to_bytes(_SEQ_BYTES) + self.id.tag + nonce + box

    def decrypt(self, body: bytes) -> bytes:
        """Return the plaintext, or empty bytes if this key cannot decrypt the body."""
        box_start = _NONCE_START + NONCE_BYTES
        nonce = body[_NONCE_START:box_start]
        box = body[box_start:]
        try:
            padded = self._cipher.decrypt(nonce, box, self._associated_data)
        except (InvalidTag, ValueError):
            return b""
        return _unpadded(padded)


def key_id_in(body: bytes, signed: FeedId) -> KeyId:
    """Return the ID of a room message's key, which is in the message's own feed."""
    seq = int.from_bytes(body[:_SEQ_BYTES])
    return KeyId(entry=signed.entry(seq), tag=body[_SEQ_BYTES:_NONCE_START])


def open_with_key(context: bytes, by: bytes, envelope: Envelope, key: bytes) -> bytes:
    """Decrypt an envelope's payload, or return empty bytes if ``key`` is wrong."""
    return _open_box(context, by, envelope, key) or b""


def _open_box(
    context: bytes, by: bytes, envelope: Envelope, key: bytes
) -> bytes | None:
    if sha256(key).digest() != envelope.sum:
        return None
    try:
        cipher = ChaCha20Poly1305(key)
        note = cipher.decrypt(ENVELOPE_NONCE, envelope.box, DOMAIN + context + by)
    except (InvalidTag, ValueError):
        return None
    return _unpadded(note)


def _key_wrapping_cipher(
    private_key: x25519.X25519PrivateKey, other: bytes, salt: bytes
) -> ChaCha20Poly1305:
    """
    Derive the cipher that wraps an envelope's key for one recipient.

    Raises ValueError if the public key ``other`` is invalid.
    """
    shared = private_key.exchange(x25519.X25519PublicKey.from_public_bytes(other))
    return ChaCha20Poly1305(HKDF(SHA256(), KEY_BYTES, salt, KEY_DOMAIN).derive(shared))


def _padded(plaintext: bytes, pad: int = PADDING) -> bytes:
    """Pad with 0x80 followed by zeros, as in ISO/IEC 7816-4."""
    return plaintext + b"\x80" + bytes(-(len(plaintext) + 1) % pad)


def _unpadded(padded: bytes) -> bytes:
    return padded.rstrip(b"\0")[:-1]
