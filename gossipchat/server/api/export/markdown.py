"""
Write a timeline as Markdown, to be pasted into a postmortem.

Messages are rebuilt from their parsed form, because the renderer may allow HTML and
remote images. Each is a quotation, so that it cannot imitate a line of the timeline.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterable
from itertools import groupby
from urllib.parse import quote

from gossipchat.chat.model import spans
from gossipchat.chat.node.services.messaging.outage_history import ContactChange
from gossipchat.server.api.export.timeline import (
    METHOD,
    ExportedTimeline,
    NewDay,
    TimelineMessage,
    without_controls,
)

_MARKERS: dict[type, str] = {
    spans.Bold: "**",
    spans.Heading: "**",
    spans.Italic: "*",
    spans.Strikethrough: "~~",
}

_SPECIAL = re.compile(r"[\\`*_\[\]<>|~${]|&(?=#?\w+;)|!\Z")
"""Inline markup. A final exclamation mark would turn a following link into an image."""

_BLOCK_START = re.compile(r"^(\d*)([-+=#]|[.)](?= ))", re.MULTILINE)

_RISKY_CODE = re.compile(r"[`<\n]|\]\(|\\$|^$")

_URL_CHARACTERS = ":/?#@!$&'*+,;=%"


async def as_markdown(timeline: ExportedTimeline) -> AsyncIterator[str]:
    """Yield the document in pieces."""
    yield f"# {_line(timeline.title)}\n\n"
    for label, value in timeline.facts.items():
        yield f"- **{label}:** {_line(value)}\n"
    for warning in timeline.warnings:
        yield f"\n**{_line(warning)}**\n"
    async for entry in timeline.entries():
        match entry:
            case NewDay():
                yield f"\n## {entry.text}\n"
            case ContactChange():
                yield f"\n### {timeline.clock(entry.time_ms)} {_line(entry.text)}\n"
            case TimelineMessage():
                yield _message_markdown(entry)
    yield f"\n---\n\nExported from gossipchat. {METHOD}\n"


def _message_markdown(entry: TimelineMessage) -> str:
    message = entry.message
    header = f"**{entry.time} {_line(message.nick)}** in {_line(message.room)}"
    if entry.arrival:
        header += f" · **{entry.arrival}**"
    blocks = [
        _note(entry.context),
        _note(entry.placeholder) or _blocks(message.spans),
        _note(entry.file),
        _note(" · ".join(entry.notes)),
    ]
    body = "\n\n".join(filter(None, blocks))
    return f"\n{header}\n{_indent(body, '> ')}\n"


def _blocks(content: Iterable[spans.Span]) -> str:
    blocks: list[str] = []
    for is_block, group in groupby(content, lambda span: isinstance(span, spans.Block)):
        run = list(group)
        blocks += map(_block, run) if is_block else [_paragraph(run)]
    return "\n\n".join(filter(None, blocks))


def _block(span: spans.Span) -> str:
    match span:
        case spans.CodeBlock():
            longest = max(map(len, re.findall("`+", span.text)), default=0)
            fence = "`" * max(longest + 1, 3)
            return f"{fence}{span.language}\n{without_controls(span.text)}\n{fence}"
        case spans.Quote():
            return _indent(_blocks(span.children), "> ")
        case spans.ListItem():
            marker = span.marker if re.fullmatch(r"[0-9]{1,9}\.", span.marker) else "-"
            item = _indent(_blocks(span.children), " " * (len(marker) + 1))
            return marker + item[len(marker) :]
        case spans.List() | spans.Card() | spans.Field() | spans.Footnote():
            return _blocks(span.children)
    return _paragraph([span])


def _paragraph(content: Iterable[spans.Span]) -> str:
    lines = "".join(map(_inline, content)).strip().split("\n")
    return _BLOCK_START.sub(r"\1\\\2", "  \n".join(line.strip() for line in lines))


def _inline(span: spans.Span) -> str:
    # Renderers disagree about where inline code ends, for example next to a URL, so
    # code that would be dangerous outside its backticks is escaped as plain text.
    if isinstance(span, spans.Code) and not _RISKY_CODE.search(span.text):
        return f"`{without_controls(span.text)}`"
    if not isinstance(span, spans.Container):
        return _escape(span.text)
    inner = "".join(map(_inline, span.children))
    if isinstance(span, spans.Hyperlink):
        link = f"[{inner}]({quote(span.url, safe=_URL_CHARACTERS)})"
        return f"{link} ({_escape(span.url)})" if span.hides_url else link
    marker = _MARKERS.get(type(span), "")
    core = inner.strip()
    return inner.replace(core, f"{marker}{core}{marker}", 1) if core else inner


def _indent(text: str, prefix: str) -> str:
    return "\n".join(prefix + line for line in text.split("\n"))


def _note(text: str) -> str:
    return f"*{_line(text)}*" if text else ""


def _line(text: str) -> str:
    return " ".join(_escape(text).split())


def _escape(text: str) -> str:
    return _SPECIAL.sub(r"\\\g<0>", without_controls(text))
