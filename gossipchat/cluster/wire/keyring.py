"""
The cluster keys, which encrypt memberlist packets and streams with AES-GCM.

An encrypted message is a version byte, a 12-byte nonce, the ciphertext and a 16-byte
tag. We send version 1. We also accept version 0, in which old memberlist nodes pad the
plaintext to a multiple of 16 bytes (PKCS #7).

Keys can be rotated while the cluster is running. All components of a node therefore
share one ``KeyRing``, which is updated in place.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from gossipchat.base.errors import (
    ConfigError,
    DecodeError,
    KeyMismatchError,
    RefusedError,
    UsageError,
)

KEY_BYTES = (16, 24, 32)
"""The valid key lengths, for AES-128, AES-192 and AES-256."""

MAX_KEYS = 64
"""Maximum number of installed keys. A packet that cannot be decrypted is tried with
every key, at about 2 µs each."""

NONCE_BYTES = 12
TAG_BYTES = 16
OVERHEAD = 1 + NONCE_BYTES + TAG_BYTES
"""Number of bytes that encryption adds to a message."""

_OTHER_KEY = "the other node uses another cluster key"


def random_nonce() -> bytes:
    """
    Generate a nonce from the operating system's random number generator.

    A counter would be unsafe. A clone of this process, such as a copied VM, would
    repeat its values, and reusing a nonce with the same key breaks AES-GCM.
    """
    return AESGCM.generate_key(128)[:NONCE_BYTES]


class KeyRing:
    """
    A set of cluster keys. The *primary* key encrypts, and any key can decrypt.

    It is safe to decrypt in another thread while the keys are being changed.

    Attributes:
        retired: The installed keys that a device removed from the team may still know.
            In a packet encrypted with one of these keys, only probe messages are
            accepted. Replace the set instead of modifying it.
    """

    def __init__(
        self, keys: Sequence[bytes], nonces: Callable[[], bytes] = random_nonce
    ) -> None:
        """
        Install the initial keys.

        Args:
            keys: The keys, starting with the primary key.
            nonces: Returns a unique 12-byte nonce. Override this only in tests.

        Raises:
            UsageError: There are no keys or too many, or a key has an invalid length.
        """
        if not keys:
            raise ConfigError("keys", [], "must contain at least one key")
        self._nonces = nonces
        self.retired: frozenset[bytes] = frozenset()
        # Other threads iterate over this dict, so replace it instead of modifying it.
        self._ciphers: dict[bytes, AESGCM] = {}
        for key in keys:
            self.install(key)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """All installed keys, starting with the primary key."""
        return tuple(self._ciphers)

    @property
    def primary(self) -> bytes:
        """The key that is used for encryption."""
        return self.keys[0]

    def install(self, key: bytes) -> None:
        """
        Add a key for decryption. Installing a key again has no effect.

        Raises:
            UsageError: The key has an invalid length.
            RefusedError: The keyring already has ``MAX_KEYS`` keys.
        """
        if len(key) not in KEY_BYTES:
            raise UsageError(f"a key must be 16, 24 or 32 bytes long, not {len(key)}")
        if key not in self._ciphers and len(self._ciphers) >= MAX_KEYS:
            raise RefusedError(
                f"the keyring already has {MAX_KEYS} keys; remove one first"
            )
        self._ciphers = {**self._ciphers, bytes(key): AESGCM(key)}

    def use(self, key: bytes) -> None:
        """
        Make an installed key the primary key.

        Raises:
            RefusedError: The key is not installed.
        """
        if key not in self._ciphers:
            raise RefusedError("that key is not in the keyring; install it first")
        self._ciphers = {key: self._ciphers[key], **self._ciphers}

    def remove(self, key: bytes) -> None:
        """
        Remove a key if it is installed.

        Raises:
            RefusedError: The key is the primary key.
        """
        if key == self.primary:
            raise RefusedError(
                "cannot remove the primary key; switch to another key first"
            )
        remaining = dict(self._ciphers)
        remaining.pop(key, None)
        self._ciphers = remaining

    def replace(self, keys: Sequence[bytes]) -> None:
        """Replace all keys at once. The first one becomes the primary key."""
        self._ciphers = KeyRing(keys)._ciphers

    def encrypt(self, plain: bytes, aad: bytes = b"") -> bytes:
        """Encrypt with the primary key, and authenticate the associated data too."""
        nonce = self._nonces()
        primary_cipher = next(iter(self._ciphers.values()))
        return b"\x01" + nonce + primary_cipher.encrypt(nonce, plain, aad)

    def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
        """
        Decrypt a message, trying each key in turn.

        Raises:
            DecodeError: The message is malformed, or no key authenticates it.
        """
        plain, _is_retired = self.decrypt_and_classify(encrypted, aad)
        return plain

    def decrypt_and_classify(self, encrypted: bytes, aad: bytes) -> tuple[bytes, bool]:
        """
        Decrypt a message, and report whether the key that decrypted it is ``retired``.

        A retired key is one that a device may still know after its removal from the
        team.
        """
        if len(encrypted) < OVERHEAD:
            raise DecodeError("encrypted", encrypted, f"at least {OVERHEAD} bytes")
        version = encrypted[0]
        if version > 1:
            raise DecodeError("encryption version", version, "0 or 1")
        nonce = encrypted[1 : 1 + NONCE_BYTES]
        ciphertext = encrypted[1 + NONCE_BYTES :]
        for key, cipher in self._ciphers.items():
            try:
                plain = cipher.decrypt(nonce, ciphertext, aad)
            except InvalidTag:
                continue
            if version == 0:
                plain = _remove_padding(plain)
            return plain, key in self.retired
        raise KeyMismatchError(
            "encryption",
            f"{_OTHER_KEY}: one of the two hosts either has an outdated or wrong"
            " keyring.json, or needs an invite to the other's team",
        )


def parse_key(text: str) -> bytes:
    """
    Decode a base64 key, as printed by ``gossipchat keygen`` or ``serf keygen``.

    Raises:
        UsageError: The text is not base64, or the key has an invalid length.
    """
    with suppress(ValueError):
        # The text may be wrapped, or come from a file with a byte order mark.
        key = b64decode("".join(text.removeprefix("\ufeff").split()), validate=True)
        if len(key) in KEY_BYTES:
            return key
    raise UsageError(
        "invalid key: expected 16, 24 or 32 bytes in base64, as printed by `keygen`"
    )


def format_key(key: bytes) -> str:
    """Encode a key in base64."""
    return b64encode(key).decode()


def format_keyring_file(keys: Sequence[bytes]) -> str:
    """Return the contents of a keyring file in Serf's format, a JSON list of keys."""
    return json.dumps([format_key(key) for key in keys], indent=2) + "\n"


def _remove_padding(padded: bytes) -> bytes:
    """Remove PKCS #7 padding: 1 to 16 bytes, each equal to the padding's length."""
    length = padded[-1] if padded else 0
    if not 1 <= length <= 16 or not padded.endswith(bytes([length]) * length):
        raise DecodeError("padding", padded[-16:], "1 to 16 equal bytes")
    return padded[:-length]
