"""Tests for encryption, key rotation and Serf's key formats."""

import json

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import DecodeError, RefusedError, UsageError
from gossipchat.cluster.wire.keyring import (
    MAX_KEYS,
    KeyRing,
    format_key,
    format_keyring_file,
    parse_key,
)
from tests.unit.cluster.wire.builders import decode_error_location

OLD_KEY = bytes(range(16))
NEW_KEY = bytes(range(32))
OTHER_KEY = bytes(24)


def encrypt_version_0(key: bytes, padded: bytes) -> bytes:
    nonce = bytes(12)
    return b"\0" + nonce + AESGCM(key).encrypt(nonce, padded, b"")


@given(st.binary(max_size=40), st.data())
def test_decryption_fails_if_the_ciphertext_or_the_associated_data_differs(
    plain: bytes, data: st.DataObject
) -> None:
    keyring = KeyRing([NEW_KEY])
    tampered = bytearray(keyring.encrypt(plain, aad=b"label"))
    # Byte 0 is the version, which is not authenticated.
    index = data.draw(st.integers(1, len(tampered) - 1))
    tampered[index] ^= data.draw(st.integers(1, 255))
    without_label = keyring.encrypt(plain)

    for encrypted in (bytes(tampered), without_label):
        with pytest.raises(DecodeError):
            keyring.decrypt(encrypted, aad=b"label")


def test_undecryptable_message_is_rejected_with_the_location_of_the_error() -> None:
    decrypt = KeyRing([OLD_KEY, OTHER_KEY]).decrypt
    with_unknown_key = KeyRing([NEW_KEY]).encrypt(b"secret")

    assert decode_error_location(decrypt, with_unknown_key) == "encryption"
    assert decode_error_location(decrypt, b"") == "encrypted"
    assert decode_error_location(decrypt, b"\1" * 28) == "encrypted"
    assert decode_error_location(decrypt, b"\2" + bytes(40)) == "encryption version"
    for badly_padded in (b"", b"x\0", b"x\3\3", b"\x11" * 17, b"\2"):
        encrypted = encrypt_version_0(OLD_KEY, badly_padded)
        assert decode_error_location(decrypt, encrypted) == "padding"


@pytest.mark.parametrize("plain", [b"", b"x" * 15, b"x" * 16, b"x" * 31])
def test_padding_is_removed_from_version_0_messages(plain: bytes) -> None:
    length = 16 - len(plain) % 16
    encrypted = encrypt_version_0(NEW_KEY, plain + bytes([length]) * length)

    assert KeyRing([NEW_KEY]).decrypt(encrypted) == plain


def test_old_key_keeps_decrypting_during_a_rotation_until_it_is_removed() -> None:
    keyring = KeyRing([OLD_KEY])
    old_message = keyring.encrypt(b"before")

    keyring.install(NEW_KEY)
    keyring.install(NEW_KEY)
    assert keyring.primary == OLD_KEY
    assert keyring.keys == (OLD_KEY, NEW_KEY)

    keyring.use(NEW_KEY)
    assert keyring.primary == NEW_KEY
    assert keyring.keys == (NEW_KEY, OLD_KEY)
    assert keyring.decrypt(old_message) == b"before"
    assert KeyRing([NEW_KEY]).decrypt(keyring.encrypt(b"after")) == b"after"

    keyring.remove(OLD_KEY)
    keyring.remove(OLD_KEY)
    assert list(keyring.keys) == [NEW_KEY]
    with pytest.raises(DecodeError):
        keyring.decrypt(old_message)


def test_invalid_key_operations_raise_and_leave_the_keyring_unchanged() -> None:
    keyring = KeyRing([OLD_KEY])

    with pytest.raises(RefusedError, match="primary"):
        keyring.remove(OLD_KEY)
    with pytest.raises(RefusedError, match="install it first"):
        keyring.use(NEW_KEY)
    with pytest.raises(UsageError, match="16, 24 or 32"):
        keyring.install(b"short")

    assert keyring.keys == (OLD_KEY,)


def test_full_keyring_refuses_another_key() -> None:
    keyring = KeyRing([bytes([number]) * 16 for number in range(MAX_KEYS)])

    with pytest.raises(RefusedError, match="remove one first"):
        keyring.install(NEW_KEY)


@pytest.mark.parametrize("keys", [[], [b"short"]])
def test_keyring_cannot_be_created_without_a_valid_key(keys: list[bytes]) -> None:
    with pytest.raises(UsageError):
        KeyRing(keys)


def test_keyring_file_is_a_json_list_of_base64_keys_as_in_serf() -> None:
    text = format_keyring_file([NEW_KEY, OLD_KEY])

    assert json.loads(text) == [format_key(NEW_KEY), format_key(OLD_KEY)]


def test_key_is_parsed_from_base64_with_a_trailing_newline() -> None:
    text = format_key(NEW_KEY)
    assert parse_key(text + "\n") == NEW_KEY
    assert parse_key(f"\ufeff{text[:10]}\r\n{text[10:]}\r\n") == NEW_KEY
    with pytest.raises(UsageError, match="base64"):
        parse_key("hunter2")


def test_every_installed_key_can_decrypt_and_nonces_are_unique() -> None:
    keys = [OLD_KEY, NEW_KEY, OTHER_KEY]
    messages = [KeyRing([key]).encrypt(b"x", b"aad") for key in keys * 99]

    nonces = {message[1:13] for message in messages}
    assert len(nonces) == len(messages)
    keyring = KeyRing(keys)
    assert {keyring.decrypt(message, b"aad") for message in messages} == {b"x"}
