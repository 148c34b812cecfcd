"""Repeatable encryption keys and HPKE ciphertexts, so that a seed replays."""

from collections.abc import Callable
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import (
    X25519PrivateKey,
    X25519PublicKey,
)
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF, HKDFExpand

_KEM_SUITE = b"KEM\x00\x20"
_HPKE_SUITE = b"HPKE\x00\x20\x00\x01\x00\x03"
_BASE_MODE = b"\x00"


def encryption_key_for(identity: Ed25519PrivateKey) -> X25519PrivateKey:
    """Return a simulated device's encryption key. A real device's is random."""
    seed = sha256(b"simulated encryption key" + identity.private_bytes_raw()).digest()
    return X25519PrivateKey.from_private_bytes(seed)


def seal_with(
    random_bytes: Callable[[int], bytes],
    public_key: bytes,
    info: bytes,
    plaintext: bytes,
) -> bytes | None:
    """
    Encrypt like ``encryption_keys.seal``, with the given source of randomness.

    Ciphertexts end up in hashes that break ties, so the library's own randomness would
    change the course of a run. This follows RFC 9180, sections 4.1 and 5.1. Simulated
    nodes still decrypt with the library.
    """
    ephemeral = X25519PrivateKey.from_private_bytes(random_bytes(32))
    encapsulated = ephemeral.public_key().public_bytes_raw()
    try:
        exchanged = ephemeral.exchange(X25519PublicKey.from_public_bytes(public_key))
    except ValueError:
        return None
    extracted = _extract(_KEM_SUITE, b"", b"eae_prk", exchanged)
    kem_context = encapsulated + public_key
    shared_secret = _expand(_KEM_SUITE, extracted, b"shared_secret", kem_context, 32)

    context = (
        _BASE_MODE
        + _extract(_HPKE_SUITE, b"", b"psk_id_hash", b"")
        + _extract(_HPKE_SUITE, b"", b"info_hash", info)
    )
    secret = _extract(_HPKE_SUITE, shared_secret, b"secret", b"")
    key = _expand(_HPKE_SUITE, secret, b"key", context, 32)
    nonce = _expand(_HPKE_SUITE, secret, b"base_nonce", context, 12)
    return encapsulated + ChaCha20Poly1305(key).encrypt(nonce, plaintext, None)


def _extract(suite: bytes, salt: bytes, label: bytes, material: bytes) -> bytes:
    return HKDF.extract(SHA256(), salt, b"HPKE-v1" + suite + label + material)


def _expand(suite: bytes, key: bytes, label: bytes, info: bytes, length: int) -> bytes:
    labeled = length.to_bytes(2) + b"HPKE-v1" + suite + label + info
    return HKDFExpand(SHA256(), length, labeled).derive(key)
