"""
Recognize text that was probably meant as a slash command.

A command that is posted by mistake publishes its arguments, and the arguments of
``/msg`` are private. The command line uses this module too, so it must not import
Twisted.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Container
from difflib import get_close_matches
from itertools import dropwhile

from gossipchat.base.invisible import is_invisible

VI_QUIT_COMMANDS = (":q", ":quit")
"""What users of vi type out of habit. It is taken for ``/quit``, and never sent."""

DIRECT_MESSAGE_COMMANDS = frozenset(
    ("/msg", "/mgs", "/smg", "/query", "/privmsg", "/whisper", "/m", "/q", "/dm", "/w")
)
"""The commands that send a direct message in common chat programs, and their typos."""

COMMAND_HINT = re.compile(r"[/\\\uff0f]|msg", re.IGNORECASE)
"""A pattern that quickly rules out lines that cannot be commands. Every line that
resembles a command contains a match."""

_COMMAND = re.compile(r"/\w[\w-]*(?=\s|$)")
"""A slash and a word. This does not match a path such as ``/usr/bin``."""

_PATH = re.compile(r"(/[\w.-]+)/")

_MISTYPED_COMMAND = re.compile(
    r"(?:[^/]?[/\\\uff0f]|[/\\\uff0f]\s+)(\w[\w-]{2,})(?=\s|$)"
)
"""A word after a stray character and a slash, a slash and a space, a backslash or a
full-width slash. This does not match ordinary text such as ``y/n`` or ``w/ help``."""

_EMBEDDED_DIRECT_MESSAGE = re.compile(
    r"(?<=[^/])/(?:msg(?=\s+\S+\s+\S)|query(?=\s+@?(?P<nick>\S+)\s+\S))", re.IGNORECASE
)


def strip_invisible(text: str) -> str:
    """Remove leading whitespace and invisible characters, such as a pasted BOM."""
    return "".join(dropwhile(is_invisible, text))


def looks_like_command(line: str, commands: Container[str]) -> bool:
    """
    Return whether a line of text was probably meant as a slash command.

    That is so if it starts with a slash and any word, or with a known command whose
    slash is mistyped.

    Args:
        line: One line of text.
        commands: The names of the known commands, including their slashes.
    """
    is_command = _COMMAND.match(strip_invisible(line)) is not None
    return is_command or starts_with_command(line, commands)


def starts_with_path(text: str, commands: Container[str]) -> bool:
    """Return whether text starts with a path like ``/var/log``, not ``/msg/bert``."""
    path = _PATH.match(text.lower())
    if path is None:
        return False
    return path[1] not in commands and path[1] not in DIRECT_MESSAGE_COMMANDS


def starts_with_command(line: str, commands: Container[str]) -> bool:
    """Return whether a line starts with one of the commands, even a mistyped one."""
    text = strip_invisible(line).lower()
    exact = _COMMAND.match(text)
    if exact is not None:
        return exact[0] in commands
    mistyped = _MISTYPED_COMMAND.match(text)
    return mistyped is not None and f"/{mistyped[1]}" in commands


def resembles_command(word: str, commands: Collection[str]) -> bool:
    """Return whether a word is a command, give or take a letter or their order."""
    word = word.lower()
    return (
        word.startswith("/msg")  # The space after it may be missing.
        or sorted(word) in map(sorted, commands)
        or bool(get_close_matches(word, commands, cutoff=0.85))
    )


def has_embedded_direct_message(line: str, is_person: Callable[[str], bool]) -> bool:
    """
    Return whether ``/msg NICK TEXT`` follows other text.

    This happens when the user does not notice that the input box already has a draft.
    Many URLs and paths end in ``/query``, so that command counts only if ``is_person``
    recognizes the next word.
    """
    matches = _EMBEDDED_DIRECT_MESSAGE.finditer(strip_invisible(line))
    return any(match["nick"] is None or is_person(match["nick"]) for match in matches)
