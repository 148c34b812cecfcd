"""The syntax of a search, and the marking of its matches in a message."""

import re
import unicodedata
from collections.abc import Sequence
from functools import lru_cache
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import (
    Code,
    CodeBlock,
    Leaf,
    Match,
    Quote,
    Span,
    Spans,
    Text,
    replace_leaves,
)
from gossipchat.errors import UsageError

MAX_TERMS = 32

MAX_MARKS = 50
"""Maximum number of matches that are marked in one span."""

_TERM = re.compile(r'"(?P<phrase>[^"]*)"|(?P<word>\S+)')
_TOKEN = re.compile(r"[^\W_]+")


class Term(Struct, frozen=True, kw_only=True):
    """A word or a phrase that a message must contain."""

    text: str
    is_prefix: bool
    """Whether the last word also matches longer words that start with it."""


class SearchQuery(Struct, frozen=True, kw_only=True):
    """A parsed search. A message matches if it meets all of the conditions."""

    terms: tuple[Term, ...] = ()
    sender: str | None = None
    """The nick after ``from:``."""
    conversation: str | None = None
    """The room or ``@NICK`` after ``in:``."""


def parse_query(text: str) -> SearchQuery:
    """
    Parse a search such as ``deploy "disk full" from:anna in:#ops``.

    A word matches as a prefix, unless it is quoted or is a single character.

    Raises:
        UsageError: The search is empty or too long, or has an invalid filter.
    """
    terms = []
    filters: dict[str, str] = {}
    for match in _TERM.finditer(text.replace("\0", " ")):
        word = match["word"] or ""
        name, colon, value = word.partition(":")
        if colon and name in ("from", "in"):
            if not value or name in filters:
                raise UsageError(
                    f"the '{name}:' filter is empty or repeated; use it once, with no"
                    " space after the colon, as in from:anna in:#ops"
                )
            filters[name] = value
        elif any(map(str.isalnum, match[0])):
            terms.append(Term(text=word or match["phrase"], is_prefix=len(word) > 1))
    if not terms and not filters:
        raise UsageError("nothing to search for: enter at least one word")
    if len(terms) > MAX_TERMS:
        raise UsageError(f"a search can have at most {MAX_TERMS} words")
    sender = filters.get("from")
    return SearchQuery(
        terms=tuple(terms),
        sender=sender and sender.removeprefix("@"),
        conversation=filters.get("in"),
    )


def mark_matches(message: ChatMessage, terms: Sequence[Term]) -> ChatMessage:
    """
    Return a search result with ``Match`` spans around the words that matched.

    A code block that matched is reduced to its matching lines, as ``grep`` would do.
    """
    pattern = _pattern_for(tuple(terms))
    if pattern is None:
        return message
    marked = replace_leaves(message.spans, lambda leaf: _mark_leaf(leaf, pattern))
    return replace(message, formatting=marked)


def _mark_leaf(leaf: Leaf, pattern: re.Pattern[str]) -> Spans:
    if not pattern.search(_fold(leaf.text)):
        return (leaf,)
    if isinstance(leaf, CodeBlock):
        lines = [line for line in leaf.text.split("\n") if pattern.search(_fold(line))]
        excerpt = Code("\n".join(lines[:MAX_MARKS]))
        return (Quote(children=_mark_leaf(excerpt, pattern)),)
    if not isinstance(leaf, Text | Code):
        return (Match(children=(leaf,)),)

    empty = replace(leaf, text="")
    spans: list[Span] = []
    position = 0
    for match in islice(pattern.finditer(_fold(leaf.text)), MAX_MARKS):
        matched = replace(leaf, text=leaf.text[match.start() : match.end()])
        spans.append(replace(leaf, text=leaf.text[position : match.start()]))
        spans.append(Match(children=(matched,)))
        position = match.end()
    spans.append(replace(leaf, text=leaf.text[position:]))
    return tuple(span for span in spans if span != empty)


@lru_cache(maxsize=8)
def _pattern_for(terms: tuple[Term, ...]) -> re.Pattern[str] | None:
    """Build a pattern that finds the terms in folded text as the search index does."""
    alternatives = []
    for term in terms:
        tokens = _TOKEN.findall(_fold(term.text))
        if not tokens:
            continue
        # Only ASCII is checked for word boundaries, because many scripts have none.
        start = "(?<![a-z0-9])" if tokens[0][0].isascii() else ""
        end = ""
        if tokens[-1][-1].isascii():
            end = "[a-z0-9]*" if term.is_prefix else "(?![a-z0-9])"
        alternatives.append(start + r"[\W_]+".join(tokens) + end)
    return re.compile("|".join(alternatives)) if alternatives else None


def _fold(text: str) -> str:
    """Remove case and accents, keeping every character at its position."""
    return text.lower() if text.isascii() else "".join(map(_fold_character, text))


@lru_cache(maxsize=4096)
def _fold_character(character: str) -> str:
    base = unicodedata.normalize("NFD", character.lower())[0]
    return base if base.isascii() else character.lower()[0]
