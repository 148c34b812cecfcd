"""
Parse the text of a message into spans. See docs/reference/formatting.md for the syntax.

A text is read either as Markdown or, if it has formatting codes and no code block, by
those codes. An alert has marks instead. Links and mentions are then found in the parts
that are not code. Every step limits its work, because any member can send 30 KB of the
slowest input that it can find.
"""

import re
from collections.abc import Mapping
from functools import lru_cache

from gossipchat.base.errors import UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.alerts import Alert
from gossipchat.chat.model.bodies import MAX_MENTIONS
from gossipchat.chat.model.markup.control_codes import (
    has_codes,
    parse_codes,
    remove_codes,
)
from gossipchat.chat.model.markup.links import LINK_START, add_links
from gossipchat.chat.model.markup.markdown import (
    MARKDOWN_SYNTAX,
    TRACEBACK_HEADING,
    parse_markdown,
)
from gossipchat.chat.model.markup.marks import apply_marks
from gossipchat.chat.model.markup.mentions import add_mentions, has_at_sign, nicks_in
from gossipchat.chat.model.spans import Mention, Spans, Text, walk
from gossipchat.chat.model.typed_code import fenced_blocks
from gossipchat.chat.team.identity.handles import casefold_handle

__all__ = ["find_mentions", "may_have_markup", "parse_markup"]

# Most messages match neither of these, and skip the slower patterns. They are separate
# because a search for one class of characters is several times faster. The class
# includes line breaks, so a list needs to be looked for only on the first line.
_MARKUP_CHARACTER = re.compile(r"[*_~`\[>@＠\x02-\x1f]")
_LIST_MARKER = re.compile(r"(?:-|[0-9]+[.)]) ")


# Cached because the decoder parses a text, and then estimates how long that took.
@lru_cache(maxsize=1)
def may_have_markup(text: str) -> bool:
    """Return whether a text may have markup. If it cannot, it needs no parsing."""
    if _MARKUP_CHARACTER.search(text) or _LIST_MARKER.match(text):
        return True
    lowercase = text.lower()
    has_link = "://" in text or "www." in lowercase or "mailto:" in lowercase
    return has_link or TRACEBACK_HEADING in text


def parse_markup(
    text: str, mentions: Mapping[str, PersonId], alert: Alert | None = None
) -> Spans | None:
    """
    Parse the text of a message into formatted spans.

    Every node gets the same result, and no input raises an exception.

    Args:
        text: The text as it was typed.
        mentions: The result of ``find_mentions`` on the sender's node.
        alert: The layout of the text, if the message is an alert.

    Returns:
        The spans, or None if the text has no formatting, links or mentions.
    """
    if alert is None and not may_have_markup(text):
        return None
    plain = (Text(text),)
    spans: Spans = plain
    if alert is not None:
        spans = apply_marks(text, alert.marks, mentions)
        return None if spans == plain else spans
    if has_codes(text):
        has_block = any(fenced_blocks(text))
        spans = parse_markdown(remove_codes(text)) if has_block else parse_codes(text)
    elif MARKDOWN_SYNTAX.search(text):
        spans = parse_markdown(text)
    if LINK_START.search(remove_codes(text)):
        spans = add_links(spans)
    if has_at_sign(text):
        spans = add_mentions(spans, mentions)
    return None if spans == plain else spans


def find_mentions(
    text: str, people: Mapping[str, PersonId], alert: Alert | None = None
) -> dict[str, PersonId]:
    """
    Return the people whom a new message mentions, by casefolded nick.

    Args:
        text: The text as it was typed.
        people: Everyone's ID, by casefolded nick.
        alert: The layout of the text, if the message is an alert.

    Raises:
        UsageError: The text mentions more than ``MAX_MENTIONS`` people.
    """
    if not has_at_sign(text):
        return {}
    candidates = nicks_in(text, people)
    spans = parse_markup(text, candidates, alert) if candidates else None
    mentions = [span for span in walk(spans or ()) if isinstance(span, Mention)]
    found = {casefold_handle(mention.nick): mention.person for mention in mentions}
    if alert is not None:
        # Nobody is there to correct an alert, so it must not be refused.
        return dict(list(found.items())[:MAX_MENTIONS])
    if len(found) > MAX_MENTIONS:
        raise UsageError(
            f"a message can mention at most {MAX_MENTIONS} people, but this one names"
            f" {len(found)}; split it, or use @here"
        )
    return found
