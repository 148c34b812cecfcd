"""
The tag ``gc``: a member's key, and its signature that the key goes with the name.

The tag's value is ``1.`` and, in base64url without padding, the Ed25519 public key
(32 bytes) with its signature (64) over the domain, the name and the cluster's label.
"""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from functools import lru_cache

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.errors import DecodeError
from gossipchat.log.batch import is_valid_signature
from gossipchat.types import AuthorKey, NodeName
from gossipchat.wire.serf import decode_tags

IDENTITY_TAG = "gc"
KIND_TAG = "gc-kind"
"""Only members without chat have it: ``MEMBER``, or ``GUEST``."""
MEMBER_KIND = "member"
GUEST_KIND = "guest"
"""It has neither a name nor a folder, so it never comes back."""
RESERVED_TAGS = (IDENTITY_TAG, KIND_TAG)
"""Not for people to change."""

MAX_NAME_BYTES = 128
VERSION = "1."
DOMAIN = b"gossipchat identity 1\0"
KEY_BYTES = 32

FORM = re.compile(re.escape(VERSION) + "[A-Za-z0-9_-]{128}")


def identity_tag(signing_key: Ed25519PrivateKey, name: NodeName, label: bytes) -> str:
    """The value of the tag ``gc`` of the member *name* in the cluster *label*."""
    key = signing_key.public_key().public_bytes_raw()
    signature = signing_key.sign(_statement(name, label))
    return VERSION + urlsafe_b64encode(key + signature).decode()


def fallback_name(name: str, key: AuthorKey) -> NodeName:
    """Under which a node goes on while another member has *name*: ``web-91c0``."""
    digits = key.hex()
    ending = "-" + (digits[:8] if name.endswith(digits[:4]) else digits[:4])
    room = MAX_NAME_BYTES - len(ending)
    return NodeName(name.encode()[:room].decode(errors="ignore") + ending)


@lru_cache(4096)
def read_tags(meta: bytes) -> Mapping[str, str] | None:
    """Serf's tags in a member's *meta*; None when they can't be read."""
    try:
        return decode_tags(meta)
    except DecodeError:
        return None


@lru_cache(16_384)  # a check takes 100 µs, and in a heal all members claim anew
def verified_key(meta: bytes, name: NodeName, label: bytes) -> AuthorKey | None:
    """The key in a member's *meta*; None unless it has signed *name* and *label*."""
    value = (read_tags(meta) or {}).get(IDENTITY_TAG, "")
    if not FORM.fullmatch(value):
        return None
    raw = urlsafe_b64decode(value.removeprefix(VERSION))
    key, signature = AuthorKey(raw[:KEY_BYTES]), raw[KEY_BYTES:]
    return key if is_valid_signature(key, signature, _statement(name, label)) else None


def _statement(name: NodeName, label: bytes) -> bytes:
    raw = name.encode(errors="surrogateescape")
    return DOMAIN + len(raw).to_bytes(2, "big") + raw + label
