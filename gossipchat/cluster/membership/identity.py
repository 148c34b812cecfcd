"""
The identity tag, which binds a member's name to its Ed25519 key.

Every gossipchat node has a Serf tag named ``gc``. Its value is ``1.`` followed by the
public key (32 bytes) and a signature (64 bytes), in base64url without padding. The
signature covers a domain separator, the member's name and the cluster's label.
"""

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from functools import lru_cache

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.memory import cache_per_member, text_size
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.log.batch import is_valid_signature
from gossipchat.cluster.wire.serf import decode_tags, encode_tags

IDENTITY_TAG = "gc"

KIND_TAG = "gc-kind"
"""The tag of a node without chat. It is ``MEMBER_KIND`` or ``EPHEMERAL_KIND``."""

MEMBER_KIND = "member"

EPHEMERAL_KIND = "ephemeral"
"""The kind of a node without a data directory. It has a new identity each time it
starts, so nobody waits for it to return, even if it has a configured name."""

ROUTE_TAG = "gc-route"
"""The tag in which a relayed member says how to reach it. See ``routing.directory``."""

RUN_TAG = "gc-run"
"""The tag with a random number that a member chooses each time it starts."""

RUN_BITS = 63
RUN_PATTERN = re.compile("[0-9a-f]{16}")

STORAGE_TAG = "gc-store"
"""The tag that a member has, with the value ``failing``, while it stores nothing."""

OPEN_TAG = "gc-open"
"""The tag of a member without a key that admits every user of its host, if its address
does not show that. The value is empty."""

FOLLOWER_TAG = "gc-keys"
"""The tag of a member that follows keys. The value is its ``grace`` in seconds."""

IPV6_TAG = "gc-ipv6"
"""The tag in which a server that advertises IPv4 gives its IPv6 address and port."""

MAX_NAME_BYTES = 128
VERSION_PREFIX = "1."
DOMAIN = b"gossipchat identity 1\0"
KEY_BYTES = 32

TAG_PATTERN = re.compile(re.escape(VERSION_PREFIX) + "[A-Za-z0-9_-]{128}")


def is_reserved_tag(name: str) -> bool:
    """Return whether only gossipchat may set a tag, in this release or a later one."""
    return name == IDENTITY_TAG or name.startswith(f"{IDENTITY_TAG}-")


def identity_tag(signing_key: Ed25519PrivateKey, name: NodeName, label: bytes) -> str:
    """Return the value of the ``gc`` tag for a member name and a cluster label."""
    key = signing_key.public_key().public_bytes_raw()
    signature = signing_key.sign(_signed_data(name, label))
    return VERSION_PREFIX + urlsafe_b64encode(key + signature).decode()


def run_tag(run: int) -> str:
    """Return the value of the ``gc-run`` tag for a run's number."""
    return f"{run:016x}"


def run_of(tags: Mapping[str, str]) -> int | None:
    """Return the number in a ``gc-run`` tag, or None if it is missing or malformed."""
    value = tags.get(RUN_TAG, "")
    return int(value, 16) if RUN_PATTERN.fullmatch(value) else None


def fallback_name(name: str, key: AuthorKey) -> NodeName:
    """
    Return the name that a node uses while another member has its preferred name.

    The result is the name plus the first hex digits of the key, as in ``web-91c0``.
    """
    digits = key.hex()
    digit_count = 8 if name.endswith(digits[:4]) else 4
    suffix = "-" + digits[:digit_count]
    prefix = name.encode()[: MAX_NAME_BYTES - len(suffix)]
    return NodeName(prefix.decode(errors="ignore") + suffix)


def with_route(tags: Mapping[str, str], route: str) -> dict[str, str]:
    """
    Return a copy of the tags in which ``gc-route`` is set, or removed if it is empty.

    The tag is omitted if it would make the encoded tags exceed their size limit.
    Members then learn the route from the packets that they receive.
    """
    others = {name: value for name, value in tags.items() if name != ROUTE_TAG}
    return with_tag_if_room(others, ROUTE_TAG, route) if route else others


def with_tag_if_room(tags: dict[str, str], name: str, value: str) -> dict[str, str]:
    """Return the tags with one more, unless that would exceed their size limit."""
    combined = {**tags, name: value}
    try:
        encode_tags(combined)
    except UsageError:
        return tags
    return combined


# The cache is small because 512 bytes of short tags take 15 kB once they are decoded.
@lru_cache(maxsize=128)
def read_tags(meta: bytes) -> Mapping[str, str] | None:
    """Decode the Serf tags in a member's metadata, or return None if malformed."""
    try:
        return decode_tags(meta)
    except DecodeError:
        return None


def verified_key(meta: bytes, name: NodeName, label: bytes) -> AuthorKey | None:
    """
    Extract the identity key from a member's metadata.

    Returns:
        The key, or None if the ``gc`` tag is missing, is malformed, or was not signed
        for this name and cluster label.
    """
    tags = read_tags(meta) or {}
    value = tags.get(IDENTITY_TAG, "")
    return _verify_tag(value, name, label) if TAG_PATTERN.fullmatch(value) else None


# Verifying a signature takes about 100 µs, and during a heal every member sends a new
# alive message.
@cache_per_member(lambda value, name, label: text_size(name))
def _verify_tag(value: str, name: NodeName, label: bytes) -> AuthorKey | None:
    decoded = urlsafe_b64decode(value.removeprefix(VERSION_PREFIX))
    key = AuthorKey(decoded[:KEY_BYTES])
    signature = decoded[KEY_BYTES:]
    if not is_valid_signature(key, signature, _signed_data(name, label)):
        return None
    return key


def _signed_data(name: NodeName, label: bytes) -> bytes:
    encoded_name = name.encode(errors="surrogateescape")
    return DOMAIN + len(encoded_name).to_bytes(2, "big") + encoded_name + label
