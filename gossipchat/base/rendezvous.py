"""The formula by which every member ranks the candidates for a key."""

from hashlib import sha256


def encode_name(name: str) -> bytes:
    """Return the bytes of a member's name. Those of a Serf agent need not be UTF-8."""
    return name.encode(errors="surrogateescape")


def score(name: bytes, key: bytes) -> bytes:
    """Return the strength of a name's claim to a key. The highest score wins."""
    return sha256(name + b"\0" + key).digest()
