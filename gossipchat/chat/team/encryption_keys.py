"""
Encrypt to a device's public key, with HPKE (RFC 9180) in base mode.

Every device has an X25519 *encryption key*, which is independent of the Ed25519 key
that identifies it. The device signs the public half, so nobody can substitute another.
In a team, it is published in the roster. In a shared-key cluster, it is published with
the names of the device's people, and copied into their invitations to private rooms.

Base mode does not authenticate the sender. Everything that is sealed is also signed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Annotated

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import (
    X25519PrivateKey,
    X25519PublicKey,
)
from msgspec import Meta, Struct

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.log.batch import is_valid_signature

SEAL_OVERHEAD_BYTES = 48
"""The bytes that ``seal`` adds: the encapsulated key and the authentication tag."""

Readers = Mapping[AuthorKey, bytes]
"""The devices to encrypt for, each with its public encryption key."""

Seal = Callable[[bytes, bytes, bytes], bytes | None]
"""The type of ``seal``. The library draws its own randomness, so a simulation that must
be repeatable passes in an implementation with a seed."""

_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.CHACHA20_POLY1305)
_DOMAIN = b"gossipchat encryption key 1\0"


class SignedEncryptionKey(Struct, frozen=True, array_like=True):
    """A device's public encryption key, and the device's signature on it."""

    key: Annotated[bytes, Meta(min_length=32, max_length=32)]
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]

    @classmethod
    def sign(
        cls,
        identity: Ed25519PrivateKey,
        encryption_key: X25519PrivateKey,
        context: bytes = _DOMAIN,
    ) -> SignedEncryptionKey:
        """Sign ``context``, followed by the public half of an encryption key."""
        key = encryption_key.public_key().public_bytes_raw()
        return cls(key=key, signature=identity.sign(context + key))

    def is_signed_by(self, device: AuthorKey, context: bytes = _DOMAIN) -> bool:
        """Return whether a device has signed this key in the given context."""
        return _is_valid_signature(device, self.signature, context + self.key)


def seal(public_key: bytes, info: bytes, plaintext: bytes) -> bytes | None:
    """
    Encrypt a message to a public key, bound to the context ``info``.

    Returns:
        The encapsulated key followed by the ciphertext, or None if the public key is
        invalid.
    """
    try:
        recipient = X25519PublicKey.from_public_bytes(public_key)
        return _SUITE.encrypt(plaintext, recipient, info)
    except ValueError:
        return None


def unseal(private_key: X25519PrivateKey, info: bytes, sealed: bytes) -> bytes | None:
    """Decrypt the result of ``seal``, or return None if the key or context is wrong."""
    try:
        return _SUITE.decrypt(sealed, private_key, info)
    except (InvalidTag, ValueError):
        return None


# Cached because every message to a device needs its key, and a room has hundreds.
_is_valid_signature = lru_cache(maxsize=1024)(is_valid_signature)
