"""Complete nicks, rooms, slash commands and emoji in the input box."""

from __future__ import annotations

import re
from collections.abc import Iterable

from gossipchat.api.emoji import emoji_by_name, matching_emoji
from gossipchat.apps.tui.full_screen.session import FullScreenSession
from gossipchat.chat.model.typed_code import is_in_code, open_fence

MAX_SUGGESTIONS = 20
"""Maximum number of completions that are suggested above the status bar."""

CONVERSATION_ARGUMENT = re.compile(r"\[?(&?ROOM|NAME\|NUMBER)")
"""The usage of a command whose argument is completed as the name of a conversation."""

COMPLETE_EMOJI_NAME = re.compile(r"(?<![!-~]):(?P<name>[\w+-]+):\Z", re.ASCII)

CODE_BLOCK_HINT = "Enter adds a line. To send, first close the code with ```."


def completions(
    session: FullScreenSession, text: str, cursor: int
) -> list[tuple[str, int]]:
    """
    Complete the word before the cursor.

    Returns:
        The new input text and cursor position for each candidate.
    """
    start = text.rfind(" ", 0, cursor) + 1
    word = text[start:cursor].casefold()
    if not word or is_in_code(text[:cursor]):
        return []
    if emoji := matching_emoji(text[start:cursor]):
        starts = (f"{text[:start]}{character} " for _, character in emoji)
        return [(before + text[cursor:], len(before)) for before in starts]
    candidates = _completion_candidates(session, text, word, is_first=start == 0)
    prefixes = (word, f"#{word}", f"&{word}", f"@{word}")
    results = []
    for candidate in candidates:
        if candidate.casefold().startswith(prefixes):
            before_cursor = text[:start] + candidate + " "
            results.append((before_cursor + text[cursor:], len(before_cursor)))
    return results


def emoji_before_cursor(before_cursor: str) -> tuple[str, str] | None:
    """Return the word that ends a text and its emoji, for a word such as ``:tada:``."""
    match = COMPLETE_EMOJI_NAME.search(before_cursor)
    if match is None or is_in_code(before_cursor):
        return None
    emoji = emoji_by_name().get(match["name"])
    return None if emoji is None else (match[0], emoji)


def suggest(session: FullScreenSession, cursor: int) -> str:
    """
    Return a hint for the input at the cursor: completions or a command's usage.

    Mentions, room names, slash commands and emoji can be completed.
    """
    text = session.draft.text
    if open_fence(text[:cursor]):
        return CODE_BLOCK_HINT
    if is_in_code(text[:cursor]):
        return ""
    start = text.rfind(" ", 0, cursor) + 1
    if emoji := matching_emoji(text[start:cursor])[:MAX_SUGGESTIONS]:
        return "Tab: " + "  ".join(f"{each} :{name}:" for name, each in emoji)
    markers = ("@", "#", "&", "/") if start == 0 else ("@", "#", "&")
    if text[start:cursor].startswith(markers):
        matches = completions(session, text, cursor)[:MAX_SUGGESTIONS]
        names = [completed[start:end].strip() for completed, end in matches]
        if names and names != [text[start:cursor]]:
            return f"Tab: {'  '.join(names)}"
    command = session.commands.get(text.partition(" ")[0])
    if command is None:
        return ""
    return f"{command.name} {command.usage}".rstrip() + f" · {command.description}"


def _completion_candidates(
    session: FullScreenSession, text: str, word: str, *, is_first: bool
) -> list[str]:
    if is_first and word.startswith("/"):
        return list(session.commands)
    nicks = _other_nicks(session)
    listed = [each.name for each in session.sorted_conversations()]
    mentions = [f"@{nick}" for nick in nicks]
    if word.startswith(("#", "&", "@")) or _expects_conversation(session, text):
        return _unique([*listed, *mentions])
    return nicks if text.startswith("/") else mentions


def _expects_conversation(session: FullScreenSession, text: str) -> bool:
    """Return whether text starts with a command whose argument can be a room."""
    name = text.partition(" ")[0]
    return any(
        name in (command.name, *command.aliases)
        and CONVERSATION_ARGUMENT.match(command.usage)
        for command in session.commands.values()
    )


def _other_nicks(session: FullScreenSession) -> list[str]:
    """List the other people, starting with the most recent senders."""
    messages = reversed(session.timeline.messages)
    senders = [message.nick for message in messages if not message.is_own]
    return _unique([*senders, *(person.nick for person in session.people.others)])


def _unique(names: Iterable[str]) -> list[str]:
    """Remove duplicates, keeping the first occurrence of each name."""
    return list(dict.fromkeys(names))
