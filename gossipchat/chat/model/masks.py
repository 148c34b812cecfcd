"""IRC masks: the ``nick!user@host`` of a person, and patterns that match it."""

import re
from functools import lru_cache

from gossipchat.identity.person import Person, PersonKind
from gossipchat.types import AuthorKey, NodeName

_STARS = re.compile(r"\*{2,}")


def mask_of(
    person: Person, node: NodeName, device: AuthorKey, username: str = ""
) -> str:
    """Return the ``nick!user@host`` of a person on one of their devices."""
    return f"{person.nick}!{login_of(person, username)}@{host_of(node, device)}"


def login_of(person: Person, username: str = "") -> str:
    """
    Return the user part of a person's mask, which does not change with their handle.

    For a guest, this is the ``username`` that their client sent, prefixed with the
    ``~`` that marks an unverified user on IRC. ``*!~*@*`` therefore matches all guests.
    """
    if person.kind is not PersonKind.GUEST:
        return person.id[:8]
    return "~" + (re.sub(r"[^\w.-]", "", username)[:20] or person.id[:8])


def host_of(node: NodeName, author: AuthorKey) -> str:
    """Return a node's host for masks: its name and eight hex digits of its key."""
    name = re.sub("[^a-z0-9]", "-", node.lower())
    return f"{name.strip('-')[:40] or 'node'}.{author.hex()[:8]}"


def full_mask(mask: str) -> str:
    """Expand a mask to ``nick!user@host``, using ``*`` for the missing parts."""
    nick, bang, rest = mask.partition("!")
    if not bang and "@" in nick:
        rest = nick
        nick = "*"
    user, _, host = rest.partition("@")
    return f"{nick or '*'}!{user or '*'}@{host or '*'}"


def matches(mask: str, text: str) -> bool:
    """Match text against a mask with ``*`` and ``?`` wildcards, ignoring case."""
    text = text.casefold()
    positions = _positions_by_character(text)
    all_lengths = (2 << len(text)) - 1
    # Bit n is set if the mask so far matches the first n characters (Baeza-Yates and
    # Gonnet's shift-and). Backtracking would let a crafted mask take quadratic time.
    lengths = 1
    for character in _STARS.sub("*", mask.casefold()):
        if character == "*":
            # A star extends the shortest match, the lowest set bit, to any length.
            shortest = lengths & -lengths
            lengths = all_lengths & -shortest
        elif character == "?":
            lengths = (lengths << 1) & all_lengths
        else:
            lengths = (lengths & positions.get(character, 0)) << 1
        if not lengths:
            return False
    return bool(lengths >> len(text))


@lru_cache(maxsize=4)
def _positions_by_character(text: str) -> dict[str, int]:
    """
    Map each character to a bitmask of the positions at which it occurs in ``text``.
    """
    positions: dict[str, int] = {}
    for index, character in enumerate(text):
        positions[character] = positions.get(character, 0) | 1 << index
    return positions
