"""
The parsed form of a message: a small tree of spans that every client renders.

``gossipchat.chat.model.markup`` builds the tree. In JSON, each span is an object whose
``type`` is the tag of its class. Clients never interpret the text in a span, and show
the ``children`` or ``text`` of a type that they do not know.

A message of one paragraph consists of inline spans only. Code blocks, quotes, lists and
the parts of an alert are *blocks*: they start and end a line, so no line break is
needed around them. Text can contain line breaks.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import PersonId

AT_SIGNS = "@＠"
"""The characters that start a mention. Japanese keyboards produce the second."""

_OPENING_BACKTICKS = re.compile(r"``?\Z")
_CLOSING_BACKTICKS = re.compile(r"``?")


class _Span(Struct, frozen=True, omit_defaults=True, tag_field="type"):
    """The options that all spans share."""


class Text(_Span, frozen=True, tag="text"):
    """Literal text."""

    text: str


class Delimiter(Text, frozen=True):
    """A marker of code or italics, for display only. See ``split_delimiters``."""


class Code(_Span, frozen=True, tag="code"):
    """Inline code."""

    text: str


class Mention(_Span, frozen=True, tag="mention"):
    """A mention of a person."""

    person: PersonId
    text: str
    """The text to show, such as ``@anna``. Clients receive the current nick here."""

    @property
    def nick(self) -> str:
        """The text without its ``@``."""
        return self.text[1:]


class Here(_Span, frozen=True, tag="here"):
    """The mention ``@here``, which notifies everyone in the conversation."""

    text: str


class Bold(_Span, frozen=True, tag="bold"):
    """Bold text."""

    children: Spans


class Italic(_Span, frozen=True, tag="italic"):
    """Italic text."""

    children: Spans


class Underline(_Span, frozen=True, tag="underline"):
    """Underlined text, which only IRC's formatting codes can express."""

    children: Spans


class Strikethrough(_Span, frozen=True, tag="strikethrough"):
    """Text that is struck through."""

    children: Spans


class Color(_Span, frozen=True, tag="color"):
    """Text in one of IRC's 16 colors. Clients choose a shade that is legible."""

    color: int
    """The IRC color number, from 0 to 15."""
    children: Spans


class Hyperlink(_Span, frozen=True, tag="link"):
    """A link. If its text is not the URL, clients must make the URL visible too."""

    url: str
    """An ``http``, ``https`` or ``mailto`` URL."""
    children: Spans

    @property
    def hides_url(self) -> bool:
        """Whether the link's text is something other than its URL."""
        text = plain_text(self.children)
        return self.url not in (text, f"https://{text}")


class Match(_Span, frozen=True, tag="match"):
    """Text that matches a search. It occurs only in search results."""

    children: Spans


class CodeBlock(_Span, frozen=True, tag="code_block"):
    """A block of code, without a final line break."""

    text: str
    language: str = ""
    """The word after the opening fence, which clients show as a caption."""


class Quote(_Span, frozen=True, tag="quote"):
    """A block of quoted text."""

    children: Spans


class ListItem(_Span, frozen=True, tag="item"):
    """One item of a ``List``."""

    children: Spans
    marker: str
    """The bullet or number as it was typed, such as ``-`` or ``5.``."""


class List(_Span, frozen=True, tag="list"):
    """A block that is a bulleted or numbered list."""

    children: tuple[ListItem, ...]


class Severity(StrEnum):
    """How serious an alert is, judging by its color. Clients choose the shade."""

    NONE = "none"
    INFO = "info"
    GOOD = "good"
    WARNING = "warning"
    DANGER = "danger"

    @property
    def irc_color(self) -> int | None:
        """The number of the IRC color for this severity, if it has one."""
        return _IRC_COLORS.get(self)


_IRC_COLORS = {
    Severity.INFO: 12,
    Severity.GOOD: 3,
    Severity.WARNING: 7,
    Severity.DANGER: 4,
}

CARD_BAR = "▌"
"""The character that text clients put before each line of a ``Card``."""


class Card(_Span, frozen=True, tag="card"):
    """A block of an alert, with a bar in the color of its severity."""

    severity: Severity
    children: Spans


class Heading(_Span, frozen=True, tag="heading"):
    """A block that is the title of an alert."""

    children: Spans


class Field(_Span, frozen=True, tag="field"):
    """A block with one detail of an alert. Any bold text at its start is its label."""

    children: Spans


class Footnote(_Span, frozen=True, tag="footnote"):
    """A block of an alert that is less important than the rest."""

    children: Spans


Leaf = Text | Code | Mention | Here | CodeBlock
Style = Bold | Italic | Underline | Strikethrough | Color | Match
AlertPart = Card | Heading | Field | Footnote
Container = Style | Hyperlink | Quote | List | ListItem | AlertPart
Block = CodeBlock | Quote | List | ListItem | AlertPart
Span = Leaf | Container
Spans = tuple[Span, ...]


def walk(spans: Iterable[Span]) -> Iterator[Span]:
    """Yield every span in the tree, with each parent before its children."""
    for span in spans:
        yield span
        if isinstance(span, Container):
            yield from walk(span.children)


def mentioned_people(spans: Spans) -> set[PersonId]:
    """Return the people who are mentioned by name."""
    return {span.person for span in walk(spans) if isinstance(span, Mention)}


def mentions_here(spans: Spans) -> bool:
    """Return whether the spans contain ``@here``."""
    return any(isinstance(span, Here) for span in walk(spans))


def with_current_nicks(spans: Spans, nick_of: Callable[[PersonId], str]) -> Spans:
    """Return the spans with every mention showing the person's current nick."""

    def rename(span: Leaf) -> Spans:
        if not isinstance(span, Mention):
            return (span,)
        nick = nick_of(span.person)
        if nick.casefold() == span.nick.casefold():
            return (span,)
        return (Mention(person=span.person, text=f"@{nick}"),)

    return replace_leaves(spans, rename)


def replace_leaves(
    spans: Iterable[Span], replacement: Callable[[Leaf], Spans]
) -> Spans:
    """Return a copy of a span tree with each leaf replaced by ``replacement(leaf)``."""
    result: list[Span] = []
    for span in spans:
        if isinstance(span, Container):
            children = replace_leaves(span.children, replacement)
            result.append(replace(span, children=children))
        else:
            result.extend(replacement(span))
    return tuple(result)


def replace_text(spans: Iterable[Span], replacement: Callable[[str], Spans]) -> Spans:
    """Return a copy of the tree in which each ``Text`` outside a link is replaced."""
    result: list[Span] = []
    for span in spans:
        if isinstance(span, Text):
            result.extend(replacement(span.text))
        elif isinstance(span, Container) and not isinstance(span, Hyperlink):
            children = replace_text(span.children, replacement)
            result.append(replace(span, children=children))
        else:
            result.append(span)
    return tuple(result)


def plain_text(spans: Iterable[Span]) -> str:
    """Return the text without formatting, for previews and the search index."""
    parts: list[str] = []
    follows_block = False
    for span in spans:
        is_block = isinstance(span, Block)
        if parts and (is_block or follows_block):
            parts.append("\n")
        follows_block = is_block
        if isinstance(span, ListItem):
            parts.append(f"{span.marker} ")
        if isinstance(span, Container):
            parts.append(plain_text(span.children))
        else:
            parts.append(span.text)
    return "".join(parts)


def split_delimiters(spans: Spans) -> Spans:
    """
    Return a copy of a tree in which each delimiter of code or italics is its own span.

    The parser leaves backticks, underscores and single asterisks in the text, because
    they could be part of a command, as in ``rm *backup*``. A screen whose text gets
    copied dims them. The web UI finds them in ``spans.js``.
    """
    result: list[Span] = []
    for index, span in enumerate(spans):
        if isinstance(span, Text):
            previous = spans[index - 1] if index else None
            following = spans[index + 1] if index + 1 < len(spans) else None
            result += _split_backticks(span.text, previous, following)
        elif isinstance(span, Container):
            children = split_delimiters(span.children)
            if isinstance(span, Italic):
                children = _split_markers(_split_markers(children, "*"), "_")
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


def _split_markers(spans: Spans, marker: str) -> Spans:
    delimiter = Delimiter(marker)
    match spans:
        case [Text(text)] if len(text) > 2 and text[0] == text[-1] == marker:
            return (delimiter, Text(text[1:-1]), delimiter)
        case [Text(first), *middle, Text(last)] if first[:1] == last[-1:] == marker:
            return (delimiter, Text(first[1:]), *middle, Text(last[:-1]), delimiter)
    return spans
