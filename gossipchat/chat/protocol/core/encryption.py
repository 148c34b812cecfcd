"""
Encrypt direct messages and the messages of private rooms.

An ``Envelope`` contains a new secret, sealed with HPKE for each of several devices, and
a *note* that is encrypted with a key derived from that secret. A direct message is the
note of an envelope that is addressed to the devices of the sender and of the recipient.

In a private room, each member encrypts with its own key, like Signal's sender keys and
Matrix's Megolm, so no key state has to be merged after a partition. The member
publishes the key's envelope in a log entry (``RoomKey``), and each message refers to
that entry by its sequence number and by a short hash, the key's *tag*.

There is no forward secrecy. See docs/reference/wire-format.md for the encoding.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Collection, Iterable
from hashlib import sha256
from typing import Annotated, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.chat.model.entries import Bytes32, Unsigned
from gossipchat.chat.team.encryption_keys import (
    SEAL_OVERHEAD_BYTES,
    Readers,
    Seal,
    unseal,
)
from gossipchat.cluster.wire.frames import FINGERPRINT_BYTES

DOMAIN = b"gossipchat room 1\0"
KEY_DOMAIN = b"gossipchat private 1\0"
KEY_BYTES = 32
SECRET_BYTES = 16
"""Length of the secret that an envelope's key is derived from. Like the file key of the
age format, it matches the 128-bit strength of X25519. A longer one would not let a key
for the largest room fit in one log entry."""

NONCE_BYTES = 12
TAG_BYTES = 8
"""Length of ``RoomKey.tag``."""

SEEN_TAG_BYTES = 4
"""Length of each tag in ``RoomKey.seen``."""

PADDING = 32
MAX_PADDING_STEP = 4096
"""Direct messages are padded to a power of two up to this size, and to a multiple of
this size above it."""

DIRECT_CONTEXT = b"direct"
"""The context of a direct message's envelope. No room ID has this length."""

ENVELOPE_NONCE = bytes(NONCE_BYTES)
"""The nonce for an envelope's note, which is the only use of a constant nonce."""

RoomId = Bytes32
"""The hash of the room's team, its creator and a nonce. See ``Team.room``."""

_SEQ_BYTES = 6
_NONCE_START = _SEQ_BYTES + TAG_BYTES
_ID = struct.Struct(">32sQQ")
_SealedSecret = Annotated[bytes, Meta(max_length=SECRET_BYTES + SEAL_OVERHEAD_BYTES)]


class Envelope(Struct, frozen=True):
    """
    A payload that is encrypted with a new key, which each reader can derive.
    """

    sealed: dict[bytes, _SealedSecret]
    """The key's secret, sealed for each reader, by the fingerprint of their device."""
    sum: Bytes32
    """The SHA-256 of the key, which ensures that all readers get the same key."""
    box: bytes
    """The envelope's payload (its *note*), encrypted with the envelope's key."""

    def is_for(self, device: AuthorKey) -> bool:
        """Return whether a device is listed as a reader."""
        return _fingerprint(device) in self.sealed

    def readers_among(self, devices: Iterable[AuthorKey]) -> frozenset[AuthorKey]:
        """Return those of the given devices that are listed as readers."""
        return frozenset(filter(self.is_for, devices))

    def for_readers(
        self, readers: Iterable[AuthorKey], listed: Iterable[bytes]
    ) -> Envelope:
        """
        Return a copy without the sealed secrets that ``readers`` cannot use.

        Args:
            readers: The keys of this node's devices.
            listed: The keys or fingerprints of the other devices that stay listed as
                readers, if they are readers.
        """
        others = sorted(map(_fingerprint, listed))
        sealed = {other: b"" for other in others if other in self.sealed}
        for reader in filter(self.is_for, readers):
            sealed[_fingerprint(reader)] = self.sealed[_fingerprint(reader)]
        return replace(self, sealed=sealed)


class RoomKey(Struct, frozen=True, omit_defaults=True):
    """The body of a ``room-key`` or ``room-welcome`` entry."""

    room: RoomId
    by: Bytes32
    """The ID of the statement that made the key's creator a member of the room. In a
    room snapshot, it is the ID of the statement that invited the recipient."""
    envelope: Envelope
    order_key: Unsigned = 0
    """The order key at which a key was created."""
    audience: Annotated[bytes, Meta(max_length=32)] = b""
    """For a key, the ``RoomRoster.audience`` for which it was created."""
    copy_of: Bytes32 | None = None
    """If this is a copy of a key whose entry has expired, the device that created the
    key. Anyone can publish a copy, because its tag proves that it is genuine."""
    seen: bytes = b""
    """The concatenated tags of all invitations that a key's creator knew of. See
    ``RoomStatement.invitation_tags``."""

    @property
    def tag(self) -> bytes:
        """The hash with which messages refer to the key."""
        fields = (self.room, self.by, self.envelope.sum, self.order_key)
        return sha256(msgpack.encode(fields)).digest()[:TAG_BYTES]

    def creator(self, publisher: AuthorKey) -> AuthorKey:
        """Return the device that created the key, given the author of its entry."""
        return AuthorKey(self.copy_of or publisher)

    def may_follow(self, tags: Collection[bytes]) -> bool:
        """
        Return whether the key's creator may have known of an invitation with some tags.

        Knowing only of a later change to that membership, such as a removal, counts
        too.
        """
        starts = range(0, len(self.seen), SEEN_TAG_BYTES)
        listed = (self.seen[start : start + SEEN_TAG_BYTES] for start in starts)
        return any(tag in tags for tag in listed)

    def as_copy(self, publisher: AuthorKey) -> RoomKey:
        """Return what a node needs to use the key, apart from the key itself."""
        return RoomKey(
            room=self.room,
            by=self.by,
            envelope=Envelope(sealed={}, sum=self.envelope.sum, box=b""),
            order_key=self.order_key,
            copy_of=self.creator(publisher),
            seen=self.seen,
        )


class KeyId(NamedTuple):
    """The identity of a room key."""

    entry: EntryId
    """The ID that the key was signed with, even if it is now in a branch."""
    tag: bytes
    """Tells apart the keys that the branches of a forked feed have under one ID."""


class NodeCipher:
    """
    Create envelopes, and open them with this device's encryption key.

    Each envelope is bound to its author and to a *context*, such as a room ID or
    ``DIRECT_CONTEXT``.

    Args:
        local_key: The key that identifies this device.
        encryption_key: This device's private encryption key.
        random_bytes: Returns the given number of cryptographically random bytes.
        seal: Encrypts to a public key.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        encryption_key: X25519PrivateKey,
        random_bytes: Callable[[int], bytes],
        seal: Seal,
    ) -> None:
        self.local_key = local_key
        self.random_bytes = random_bytes
        self.seal = seal
        self._key = encryption_key
        self.as_reader: Readers = {
            local_key: encryption_key.public_key().public_bytes_raw()
        }
        """This device as the only reader of an envelope."""

    def unseal(self, info: bytes, sealed: bytes) -> bytes | None:
        """Decrypt what was sealed for this device, or return None if it is invalid."""
        return unseal(self._key, info, sealed)

    def make_envelope(
        self, context: bytes, to: Readers, note: bytes, pad: int = PADDING
    ) -> tuple[bytes, Envelope]:
        """
        Create a key, and return it with an envelope that the devices ``to`` can open.

        The envelope also contains ``note``, which is padded to a multiple of ``pad``
        bytes and encrypted with the new key.
        """
        secret = self.random_bytes(SECRET_BYTES)
        associated_data = DOMAIN + context + self.local_key
        sealed: dict[bytes, bytes] = {}
        for reader, public_key in sorted(to.items()):
            # A reader who has published an invalid key must not block the others.
            ciphertext = self.seal(public_key, associated_data + reader, secret)
            if ciphertext is not None:
                sealed[_fingerprint(reader)] = ciphertext

        key = _derive_key(secret, associated_data)
        padded = _padded(note, pad)
        box = ChaCha20Poly1305(key).encrypt(ENVELOPE_NONCE, padded, associated_data)
        return key, Envelope(sealed=sealed, sum=sha256(key).digest(), box=box)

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
        sealed = envelope.sealed.get(_fingerprint(self.local_key))
        if not sealed:
            return b""
        associated_data = DOMAIN + context + by
        secret = self.unseal(associated_data + self.local_key, sealed)
        return b"" if secret is None else _derive_key(secret, associated_data)

    def encrypt(self, plaintext: bytes, readers: Readers) -> bytes:
        """
        Build the body of a direct message that this node and ``readers`` can decrypt.

        Raises:
            RefusedError: One of the readers has an invalid encryption key.
        """
        power_of_two = max(2 * PADDING, 1 << len(plaintext).bit_length())
        _, envelope = self.make_envelope(
            DIRECT_CONTEXT,
            to={**readers, **self.as_reader},
            note=plaintext,
            pad=min(power_of_two, MAX_PADDING_STEP),
        )
        if not all(map(envelope.is_for, readers)):
            raise RefusedError(
                "cannot encrypt the message: the recipient's key is invalid"
            )
        return msgpack.encode(envelope)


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


def _derive_key(secret: bytes, associated_data: bytes) -> bytes:
    info = KEY_DOMAIN + associated_data
    return HKDF(SHA256(), length=KEY_BYTES, salt=None, info=info).derive(secret)


def _fingerprint(device: bytes) -> bytes:
    return device[:FINGERPRINT_BYTES]


def _padded(plaintext: bytes, pad: int = PADDING) -> bytes:
    """Pad with 0x80 followed by zeros, as in ISO/IEC 7816-4."""
    return plaintext + b"\x80" + bytes(-(len(plaintext) + 1) % pad)


def _unpadded(padded: bytes) -> bytes:
    return padded.rstrip(b"\0")[:-1]
