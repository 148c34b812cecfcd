"""
User IDs, and their text form in ``mode``, ``invite`` and ``kick`` entries.

A user is identified by their node's key and their account on that node, so they keep
their ID when they change their nick.
"""

from __future__ import annotations

from typing import NamedTuple

from gossipchat.types import AuthorKey


class UserId(NamedTuple):
    """The identity of a user, which does not depend on their nick."""

    author: AuthorKey
    account: str

    def __str__(self) -> str:
        return f"{self.author.hex()}/{self.account}"

    def to_token(self, nick: str) -> str:
        """Return the single word that names this user in an ``invite`` or ``kick``."""
        return escape_spaces(format_user(nick, self))


def format_user(nick: str, id: UserId) -> str:
    """Format a user as ``nick=KEY/ACCOUNT``. The nick is only for display."""
    return f"{nick}={id}"


def escape_spaces(value: str) -> str:
    """Percent-encode spaces, so that a value is a single word in an entry's text."""
    return value.replace("%", "%25").replace(" ", "%20")


def unescape_spaces(word: str) -> str:
    """Reverse ``escape_spaces``."""
    return word.replace("%20", " ").replace("%25", "%")
