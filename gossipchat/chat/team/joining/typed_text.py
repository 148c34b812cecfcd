"""
Encode secrets as checksummed text that survives being pasted, wrapped or retyped.

The alphabet is Crockford's base32. It has no punctuation for a chat program to treat as
markup, ignores case, and reads the letters I, L and O as the digits that they resemble.
"""

from base64 import b32decode, b32encode
from hashlib import sha256

CHECKSUM_BYTES = 4

_RFC_4648 = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_CROCKFORD = "0123456789abcdefghjkmnpqrstvwxyz"
_TO_CROCKFORD = str.maketrans(_RFC_4648, _CROCKFORD, "=")
_FROM_CROCKFORD = str.maketrans(_CROCKFORD, _RFC_4648)
_LOOK_ALIKES = str.maketrans("ilo", "110")


def encode_typed(prefix: str, content: bytes) -> str:
    """
    Encode bytes as text that a user can retype: a prefix, then checksummed base32.
    """
    return prefix + _to_base32(content + _checksum(prefix, content))


def decode_typed(prefix: str, text: str) -> bytes:
    """
    Decode checksummed text, such as an invite code, that a user has pasted or typed.

    Case is ignored, and so is anything other than letters and digits.

    Raises:
        ValueError: The prefix is missing, or the text is incomplete or mistyped.
    """
    characters = _normalize(text)
    if not has_prefix(prefix, text):
        raise ValueError("missing prefix")
    digits = characters.removeprefix(_normalize(prefix))
    padding = "=" * (-len(digits) % 8)
    decoded = b32decode(digits.translate(_FROM_CROCKFORD) + padding)
    content = decoded[:-CHECKSUM_BYTES]
    # Encoding again also catches a change to the unused bits of the last character.
    if _to_base32(content + _checksum(prefix, content)) != digits:
        raise ValueError("wrong checksum")
    return content


def has_prefix(prefix: str, text: str) -> bool:
    """Return whether typed text starts with a prefix, ignoring case and punctuation."""
    return _normalize(text).startswith(_normalize(prefix))


def _normalize(text: str) -> str:
    return "".join(filter(str.isalnum, text)).lower().translate(_LOOK_ALIKES)


def _to_base32(data: bytes) -> str:
    return b32encode(data).decode().translate(_TO_CROCKFORD)


def _checksum(prefix: str, content: bytes) -> bytes:
    return sha256(prefix.encode() + content).digest()[:CHECKSUM_BYTES]
