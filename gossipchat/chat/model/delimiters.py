"""
Find the backticks and asterisks that the parser has left in the text of a message.

They stay because they could be part of a command, as in ``rm *backup*``. A screen whose
text gets copied dims them. The web UI finds them in ``spans.js``.
"""

import re

from msgspec.structs import replace

from gossipchat.chat.model.spans import (
    Code,
    Container,
    Italic,
    Match,
    Span,
    Spans,
    Text,
)

_OPENING_BACKTICKS = re.compile(r"``?\Z")
_CLOSING_BACKTICKS = re.compile(r"``?")


class Delimiter(Text, frozen=True):
    """Text that delimits code or italics. It is for display, and is never sent."""


def split_delimiters(spans: Spans) -> Spans:
    """Return a copy of a span tree in which each delimiter is a span of its own."""
    result: list[Span] = []
    for index, span in enumerate(spans):
        if isinstance(span, Text):
            previous = spans[index - 1] if index else None
            following = spans[index + 1] if index + 1 < len(spans) else None
            result += _split_backticks(span.text, previous, following)
        elif isinstance(span, Container):
            children = split_delimiters(span.children)
            if isinstance(span, Italic):
                children = _split_asterisks(children)
            result.append(replace(span, children=children))
        else:
            result.append(span)
    return tuple(result)


def _split_backticks(text: str, previous: Span | None, following: Span | None) -> Spans:
    start = 0
    end = len(text)
    if _is_code(previous) and (closing := _CLOSING_BACKTICKS.match(text)):
        start = closing.end()
    if _is_code(following) and (opening := _OPENING_BACKTICKS.search(text, start)):
        end = opening.start()
    parts = (Delimiter(text[:start]), Text(text[start:end]), Delimiter(text[end:]))
    return tuple(part for part in parts if part.text)


def _is_code(span: Span | None) -> bool:
    if isinstance(span, Match):
        return any(map(_is_code, span.children))
    return isinstance(span, Code)


def _split_asterisks(spans: Spans) -> Spans:
    asterisk = Delimiter("*")
    match spans:
        case [Text(text)] if len(text) > 2 and text[0] == text[-1] == "*":
            return (asterisk, Text(text[1:-1]), asterisk)
        case [Text(first), *middle, Text(last)] if first[:1] == last[-1:] == "*":
            return (asterisk, Text(first[1:]), *middle, Text(last[:-1]), asterisk)
    return spans
