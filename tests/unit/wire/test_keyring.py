"""Keys, sealing, and the file that Serf keeps keys in."""

import json

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import RefusedError, UsageError
from gossipchat.wire import keyring
from gossipchat.wire.keyring import KeyRing, format_key, parse_key
from tests.unit.wire.builders import decode_error_location

OLD, NEW, OTHER = bytes(range(16)), bytes(range(32)), bytes(24)


def sealed_v0(key: bytes, padded: bytes) -> bytes:
    return b"\0" + bytes(12) + AESGCM(key).encrypt(bytes(12), padded, b"")


@given(st.binary(max_size=40), st.data())
def test_whatever_is_changed_shuts_it(plain: bytes, data: st.DataObject) -> None:
    """Any bit of it but the version's, and what it was encrypted together with."""
    ring = KeyRing([NEW])
    encrypted = bytearray(ring.encrypt(plain, b"label"))
    place = data.draw(st.integers(1, len(encrypted) - 1))
    encrypted[place] ^= data.draw(st.integers(1, 255))
    for changed in (bytes(encrypted), ring.encrypt(plain)):
        assert decode_error_location(ring.decrypt, changed, b"label")


def test_what_is_not_sealed_with_a_key_of_ours_is_refused_with_its_reason() -> None:
    decrypt = KeyRing([OLD, OTHER]).decrypt
    assert (
        decode_error_location(decrypt, KeyRing([NEW]).encrypt(b"secret"))
        == "encryption"
    )
    assert (
        decode_error_location(decrypt, b"")
        == decode_error_location(decrypt, b"\1" * 28)
        == "encrypted"
    )
    assert decode_error_location(decrypt, b"\2" + bytes(40)) == "encryption version"
    for padded in (b"", b"x\0", b"x\3\3", b"\x11" * 17, b"\2"):
        assert decode_error_location(decrypt, sealed_v0(OLD, padded)) == "padding"


@pytest.mark.parametrize("text", [b"", b"x" * 15, b"x" * 16, b"x" * 31])
def test_version_0_with_its_padding_is_read(text: bytes) -> None:
    """One to 16 bytes, always at least one."""
    count = 16 - len(text) % 16
    assert KeyRing([NEW]).decrypt(sealed_v0(NEW, text + bytes([count]) * count)) == text


def test_keys_come_into_use_and_go() -> None:
    """Install on all nodes, use on all, remove on all: nothing is ever shut out."""
    ring = KeyRing([OLD])
    before = ring.encrypt(b"before")
    ring.install(NEW)
    ring.install(NEW)
    assert (ring.primary, ring.keys) == (OLD, (OLD, NEW))
    ring.use(NEW)
    assert (ring.primary, ring.keys) == (NEW, (NEW, OLD))
    assert ring.decrypt(before) == b"before"
    assert KeyRing([NEW]).decrypt(ring.encrypt(b"after")) == b"after"
    ring.remove(OLD)
    ring.remove(OLD)
    assert ring.keys == (NEW,)
    assert decode_error_location(ring.decrypt, before)


def test_a_ring_always_has_a_key_to_use_and_never_too_many() -> None:
    """Each key costs a try for each packet that none opens."""
    ring, full = KeyRing([OLD]), [bytes([n]) * 16 for n in range(keyring.MAX_KEYS)]
    for change, key, kind, why in (
        (ring.remove, OLD, RefusedError, "primary"),
        (ring.use, NEW, RefusedError, "install it first"),
        (ring.install, b"short", UsageError, "16, 24 or 32"),
        (KeyRing(full).install, NEW, RefusedError, "remove one first"),
    ):
        with pytest.raises(kind, match=why):
            change(key)
    assert ring.keys == (OLD,)
    for keys in ([], [b"short"]):
        with pytest.raises(UsageError):
            KeyRing(keys)


def test_a_keyring_file_is_written_as_serf_does() -> None:
    """Serf's format: a JSON list of base64, the primary first."""
    text = keyring.format_keyring_file([NEW, OLD])
    assert json.loads(text) == [format_key(NEW), format_key(OLD)]


def test_a_key_is_read_as_serf_prints_it() -> None:
    """With the end of line that a shell leaves."""
    assert parse_key(format_key(NEW) + "\n") == NEW
    with pytest.raises(UsageError, match="base64"):
        parse_key("hunter2")


def test_any_key_of_the_ring_decrypts_and_nonces_never_repeat() -> None:
    sealed = [KeyRing([key]).encrypt(b"x", b"aad") for key in (OLD, NEW, OTHER) * 99]
    assert len({each[1:13] for each in sealed}) == len(sealed)
    ring = KeyRing([OLD, NEW, OTHER])
    assert {ring.decrypt(each, b"aad") for each in sealed} == {b"x"}
