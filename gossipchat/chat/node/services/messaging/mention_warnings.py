"""Tell the sender of a message about the mentions in it that notify nobody."""

from collections.abc import Callable

from gossipchat.base.errors import AmbiguousHandleError, UnknownPersonError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import PersonId
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.markup.mentions import nicks_in, unknown_nicks
from gossipchat.chat.model.spans import Mention, Text, walk
from gossipchat.chat.team.identity.handles import MAX_HANDLE_CHARACTERS
from gossipchat.chat.team.identity.people import People

MAX_LISTED = 3

_GROUP_MENTIONS = ("all", "channel", "everyone", "room")
"""The words that other chat programs use for ``@here``."""


def describe_missed_mentions(
    text: str, people: People, is_reader: Callable[[PersonId], bool]
) -> str:
    """
    Explain which ``@`` mentions in a text notify nobody, or return an empty string.

    Args:
        text: The text as it was typed.
        people: The source of nicks.
        is_reader: Returns whether a person is part of the message's conversation.

    Returns:
        A clause that can follow "Sent, but".
    """
    spans = parse_markup(text, nicks_in(text, people.nicks.ids)) or (Text(text),)
    reasons = {}
    for span in walk(spans):
        if not isinstance(span, Mention):
            continue
        person = people.get(span.person)
        if person.is_removed:
            reasons[person.nick] = "they are no longer here"
        elif not is_reader(person.id):
            reasons[person.nick] = "they are not in this conversation"
    unknown = unknown_nicks(spans)
    count = len(reasons) + len(unknown)
    reasons |= {nick: _why_unknown(nick, people) for nick in unknown[:MAX_LISTED]}

    clauses = [
        f"@{escape_invisible(nick[: 2 * MAX_HANDLE_CHARACTERS])} was not notified"
        f" ({reason})"
        for nick, reason in list(reasons.items())[:MAX_LISTED]
    ]
    if count > MAX_LISTED:
        clauses.append(f"nor were {count - MAX_LISTED} more")
    return "; ".join(clauses)


def _why_unknown(nick: str, people: People) -> str:
    try:
        return f"their nick is @{escape_invisible(people.nicks.resolve(nick).nick)}"
    except AmbiguousHandleError:
        return "several people share that nick, so it needs a suffix"
    except UnknownPersonError:
        if nick.lower() in _GROUP_MENTIONS:
            return "use @here to notify everyone"
        return "nobody has that nick"
