"""Validate room names, and convert them to their canonical form."""

import unicodedata
from functools import lru_cache
from typing import NewType

from gossipchat.base.errors import UsageError
from gossipchat.base.invisible import escape_invisible, is_invisible

RoomName = NewType("RoomName", str)
"""The canonical name of a room. It starts with ``#`` for a public room or ``&`` for a
private room. See ``any_room_name``."""

MAX_ROOM_CHARACTERS = 64
MAX_NEW_PRIVATE_ROOM_CHARACTERS = 48


# Cached because every message names its room, and few rooms are active at a time.
@lru_cache(maxsize=1024)
def room_name(text: str) -> RoomName:
    """
    Return the canonical name of a public room.

    The name is casefolded and normalized to NFC, so ``lobby``, ``#Lobby`` and
    ``#lobby`` all become ``#lobby``.

    Raises:
        UsageError: The name starts with ``&``, is empty or too long, or contains a
            comma, a second ``#`` or an invisible character.
    """
    if text.startswith("&"):
        raise UsageError(
            f"{escape_invisible(text)} is a private room; a public room is required"
        )
    name = _normalize(text.removeprefix("#"))
    if not 1 <= len(name) <= MAX_ROOM_CHARACTERS:
        raise UsageError(
            f"invalid room name {text!r}:"
            f" it must have 1 to {MAX_ROOM_CHARACTERS} characters"
        )
    if any(character in ",#" or is_invisible(character) for character in name):
        raise UsageError(
            f"invalid room name '{escape_invisible(text)}':"
            " it cannot contain spaces, commas, # or invisible characters"
        )
    return RoomName("#" + name)


def any_room_name(text: str) -> RoomName:
    """
    Return the canonical name of a room, which is private if it starts with ``&``.

    Raises:
        UsageError: The name is invalid. See ``room_name`` for the rules.
    """
    if text.startswith("&"):
        public_name = room_name("#" + text.removeprefix("&"))
        return RoomName("&" + public_name.removeprefix("#"))
    return room_name(text)


def new_private_room_name(text: str) -> RoomName:
    """
    Return the canonical name for a private room that is about to be created.

    The leading ``&`` is optional. Private rooms with the same name are distinguished by
    a suffix such as ``~abcd``, so a new name has to leave space for one.

    Raises:
        UsageError: The name is invalid, too long, starts with ``#`` or contains ``~``.
    """
    if text.startswith("#"):
        raise UsageError(f"{text} is a public room and cannot be made private")
    name = any_room_name("&" + text.removeprefix("&"))
    if "~" in name or len(name.removeprefix("&")) > MAX_NEW_PRIVATE_ROOM_CHARACTERS:
        raise UsageError(
            f"invalid private room name {name}: it must have 1 to"
            f" {MAX_NEW_PRIVATE_ROOM_CHARACTERS} characters and cannot contain ~"
        )
    return name


def _normalize(name: str) -> str:
    # Casefolding can decompose characters, so normalize again afterward.
    casefolded = unicodedata.normalize("NFC", name).casefold()
    return unicodedata.normalize("NFC", casefolded)
