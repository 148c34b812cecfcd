"""Turn the marks of an alert into spans. See ``gossipchat.chat.model.alerts``."""

from collections import deque
from collections.abc import Callable, Iterable

from gossipchat.chat.model import spans as tree
from gossipchat.chat.model.alerts import Mark, MarkStyle
from gossipchat.chat.model.markup.inline import merge_text
from gossipchat.chat.model.markup.links import is_safe_url
from gossipchat.chat.model.markup.markdown import join_blocks
from gossipchat.chat.model.spans import Severity, Span, Spans, Text

MAX_DEPTH = 8
"""Maximum nesting of marks. Deeper ones are ignored."""

_CONTAINERS: dict[str, Callable[[Spans], Span]] = {
    MarkStyle.BOLD: tree.Bold,
    MarkStyle.ITALIC: tree.Italic,
    MarkStyle.STRIKETHROUGH: tree.Strikethrough,
    MarkStyle.QUOTE: tree.Quote,
    MarkStyle.HEADING: tree.Heading,
    MarkStyle.FIELD: tree.Field,
    MarkStyle.FOOTNOTE: tree.Footnote,
}

_SEVERITIES = {severity.value: severity for severity in Severity}


def apply_marks(text: str, marks: Iterable[Mark]) -> Spans:
    """
    Convert an alert's text to spans. URLs without a mark and mentions remain text.

    A mark is ignored if it is out of order, or does not fit into the one around it.
    """
    return _spans_between(text, deque(marks), start=0, end=len(text), depth=0)


def _spans_between(
    text: str, marks: deque[Mark], *, start: int, end: int, depth: int
) -> Spans:
    """Convert a range of the text, and consume the marks that start in it."""
    spans: list[Span] = []
    position = start
    while marks and marks[0].start < end:
        mark = marks.popleft()
        if depth == MAX_DEPTH or not position <= mark.start < mark.end <= end:
            continue
        children = _spans_between(
            text, marks, start=mark.start, end=mark.end, depth=depth + 1
        )
        spans += (Text(text[position : mark.start]), *_wrap(mark, children))
        position = mark.end
    spans.append(Text(text[position:end]))
    return join_blocks(merge_text(spans))


def _wrap(mark: Mark, children: Spans) -> Spans:
    match mark.style:
        case MarkStyle.CODE:
            return (tree.Code(tree.plain_text(children)),)
        case MarkStyle.CODE_BLOCK:
            return (tree.CodeBlock(tree.plain_text(children)),)
        case MarkStyle.LINK if is_safe_url(mark.value):
            return (tree.Hyperlink(url=mark.value, children=children),)
        case MarkStyle.CARD:
            severity = _SEVERITIES.get(mark.value, Severity.NONE)
            return (tree.Card(severity=severity, children=children),)
        case style if style in _CONTAINERS:
            return (_CONTAINERS[style](children),)
        case _:
            return children
