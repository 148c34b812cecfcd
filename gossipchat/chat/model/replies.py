"""
Describe the message that a reply answers, which is called its *parent*.

A reply contains only a reference. Storage looks the parent up each time it reads the
reply, so an edit or a deletion of the parent leaves no copy of the old text behind.

The reference does not say which version was answered, and times cannot tell either: an
edit can be older than a reply whose sender had not received it. The quote of an edited
parent therefore always warns that the reply may answer another text.
"""

import re
from collections.abc import Callable, Iterator
from enum import StrEnum

from msgspec import Struct

from gossipchat.base.types import PersonId
from gossipchat.chat.model.spans import (
    Block,
    Container,
    ListItem,
    Mention,
    Spans,
    Text,
    plain_text,
    with_current_nicks,
)

MAX_EXCERPT_CHARACTERS = 80

EDIT_CAVEAT = "edited, may have read differently"

_SEPARATORS = re.compile(r"[\s\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]+")
"""Whitespace, control characters and bidirectional overrides. An excerpt is shown next
to someone else's text, and must not affect it."""


class ParentState(StrEnum):
    """Whether the message being replied to is visible, edited, deleted and so on."""

    PRESENT = "present"
    EDITED = "edited"
    DELETED = "deleted"
    """The parent has been deleted or voided."""
    HIDDEN = "hidden"
    """An admin has hidden the parent."""
    MUTED = "muted"
    """The reader has muted the parent's sender."""
    UNAVAILABLE = "unavailable"
    """The parent has not arrived, has expired, cannot be decrypted or is in another
    conversation. Telling these apart would reveal that an unreadable message exists."""


class ReplyParent(Struct, frozen=True, kw_only=True):
    """The state of a reply's parent at the time when the reply was read."""

    state: ParentState
    sender: PersonId | None = None
    """The parent's sender, or None if the parent is unavailable."""
    excerpt: Spans = ()
    is_emote: bool = False

    def describe(
        self, nick_of: Callable[[PersonId], str], edit_note: str = EDIT_CAVEAT
    ) -> str:
        """
        Return a one-line quote, such as ``anna: lunch at noon?``.

        Args:
            nick_of: Returns a person's current nick.
            edit_note: The note about an edit. It precedes the text, because clients
                cut off the end of a long quote.
        """
        if self.sender is None:
            return "a message that is not available"
        nick = nick_of(self.sender)
        if self.state in (ParentState.DELETED, ParentState.HIDDEN, ParentState.MUTED):
            return f"a {self.state} message from {nick}"
        text = self.excerpt_text(nick_of)
        if self.state is ParentState.EDITED:
            if not text:
                return f"an edited message from {nick}"
            nick = f"{nick} ({edit_note})"
        return f"* {nick} {text}" if self.is_emote else f"{nick}: {text}"

    def excerpt_text(self, nick_of: Callable[[PersonId], str]) -> str:
        """
        Return the start of the replied-to message's text, or "" if it is not visible.
        """
        return plain_text(with_current_nicks(self.excerpt, nick_of)).strip()


class ThreadSummary(Struct, frozen=True, kw_only=True):
    """The replies in a thread, as they are shown below its first message."""

    count: int = 0
    people: tuple[PersonId, ...] = ()
    """The people who have replied, starting with the most recent."""
    last_ms: int | None = None
    """The displayed time of the last reply."""


def excerpt_of(spans: Spans) -> Spans:
    """Return the start of a text on one line, with mentions but no formatting."""
    excerpt: list[Text | Mention] = []
    remaining = MAX_EXCERPT_CHARACTERS
    follows_space = True
    for leaf in _flatten(spans):
        text = _SEPARATORS.sub(" ", leaf.text)
        if follows_space:
            text = text.lstrip()
        if not text:
            continue
        if len(text.rstrip()) > max(remaining, 0):
            excerpt.append(Text(text[: max(remaining, 0)].rstrip() + "…"))
            break
        excerpt.append(leaf if isinstance(leaf, Mention) else Text(text))
        remaining -= len(text)
        follows_space = text.endswith(" ")
    return tuple(excerpt)


def _flatten(spans: Spans) -> Iterator[Text | Mention]:
    for span in spans:
        is_block = isinstance(span, Block)
        if is_block:
            yield Text(" ")
        if isinstance(span, ListItem):
            yield Text(f"{span.marker} ")
        if isinstance(span, Container):
            yield from _flatten(span.children)
        else:
            yield span if isinstance(span, Mention) else Text(span.text)
        if is_block:
            yield Text(" ")
