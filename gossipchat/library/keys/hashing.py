"""Assign keys to members by consistent hashing."""

from collections.abc import Iterable
from typing import TypeVar

from gossipchat.base.errors import UsageError, short_repr
from gossipchat.base.rendezvous import score
from gossipchat.library.argument_checks import checked_argument

Name = TypeVar("Name", bound=str)


def owner_of(key: str | bytes, names: Iterable[Name]) -> Name:
    """
    Choose the name that owns a key, by rendezvous hashing (Thaler and Ravishankar).

    Keys are spread evenly. Removing a name moves only the keys that it owned, and
    adding a name moves only the keys that it takes over.

    The owner is the name with the highest ``SHA-256(name + NUL + key)``, where text is
    encoded as UTF-8. This formula will not change, so processes agree even if they run
    different versions of gossipchat or are written in other languages.

    Args:
        key: What to assign, such as the ID of a job.
        names: The candidates, in any order.

    Raises:
        UsageError: There are no names, or an argument has the wrong type.
    """
    encoded_key = encode_key("owner_of", key)
    if isinstance(names, str) or not isinstance(names, Iterable):
        raise UsageError(f"names is {short_repr(names)}, but must be a list of names")
    owner = max(
        names, key=lambda name: score(encode_text(name), encoded_key), default=None
    )
    if owner is None:
        raise UsageError(
            f"cannot choose an owner for {short_repr(key)}: no names given"
        )
    return owner


def encode_key(method: str, key: str | bytes) -> bytes:
    """Return the bytes to hash for a method's key, or raise ``UsageError``."""
    if type(key) is not str and type(key) is not bytes:
        key = checked_argument(method, "key", key, str | bytes, "be str or bytes")
    return encode_text(key) if isinstance(key, str) else key


def encode_text(text: str) -> bytes:
    """Return the bytes to hash for a name or a key, or raise ``UsageError``."""
    if not isinstance(text, str):
        raise UsageError(f"each name must be a str, not {short_repr(text)}")
    # The name of a Serf agent can be any bytes, and is decoded with the same handler.
    try:
        return str.encode(text, errors="surrogateescape")
    except UnicodeEncodeError:
        raise UsageError(f"{short_repr(text)} is not valid Unicode") from None
