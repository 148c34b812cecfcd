"""The tag gc, and a node's second name."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

from hypothesis import given
from hypothesis import strategies as st

from gossipchat.membership.identity import (
    TAG,
    identity_tag,
    key_in_tag,
    second_name,
)
from gossipchat.types import NodeName
from gossipchat.wire.memberlist import MAX_META_BYTES
from gossipchat.wire.serf import encode_tags
from tests.pure.membership.builders import BOB, key_of, secret_of

SECRET = secret_of("bob")
KEY = key_of(SECRET)


def test_the_tag_has_this_form_for_ever() -> None:
    """``1.`` and base64url of key and signature: other versions must read it."""
    value = identity_tag(SECRET, BOB, b"lab")
    raw = urlsafe_b64decode(value[2:])
    assert value.startswith("1.")
    assert raw[:32] == KEY
    said = b"gossipchat identity 1\0" + b"\0\3bob" + b"lab"
    SECRET.public_key().verify(raw[32:], said)


def test_a_proof_is_for_one_name_and_one_cluster() -> None:
    """Nobody else can wear it."""
    value = identity_tag(SECRET, BOB, b"lab")
    assert key_in_tag(value, BOB, b"lab") == KEY
    for name, label in (("bo", b"blab"), ("bob", b""), ("eve", b"lab")):
        assert key_in_tag(value, NodeName(name), label) is None


def test_a_tag_leaves_room_for_others() -> None:
    """512 bytes are all that tags have."""
    meta = encode_tags({TAG: identity_tag(SECRET, BOB, b"")})
    assert len(meta) <= MAX_META_BYTES - 370


@given(st.text(max_size=200))
def test_nonsense_is_refused(value: str) -> None:
    """And nothing is raised."""
    assert key_in_tag(value, BOB, b"") is None


@given(st.binary(min_size=96, max_size=96))
def test_a_made_up_proof_is_refused(proof: bytes) -> None:
    """The right length is not enough."""
    assert key_in_tag("1." + urlsafe_b64encode(proof).decode(), BOB, b"") is None


def test_a_tag_is_checked_once() -> None:
    """Even when it is wrong: 100 µs a check is what a flood would cost us."""
    good = identity_tag(SECRET, BOB, b"")
    bad = identity_tag(SECRET, NodeName("eve"), b"")
    key_in_tag.cache_clear()
    for _ in range(2):
        assert key_in_tag(good, BOB, b"") == KEY
        assert key_in_tag(bad, BOB, b"") is None
    assert key_in_tag.cache_info().misses == 2


def test_the_second_name_tells_the_key() -> None:
    """Other digits where the first has them already; and never too long."""
    digits = KEY.hex()
    assert second_name("web", KEY) == f"web-{digits[:4]}"
    assert second_name(f"web-{digits[:4]}", KEY).endswith(digits[:8])
    assert len(second_name("ü" * 64, KEY).encode()) <= 128
