"""Write a timeline as one HTML page that loads nothing and runs no scripts."""

from __future__ import annotations

import html
from base64 import b64encode
from collections.abc import AsyncIterator, Iterable
from importlib.resources import files

from gossipchat.base.invisible import escape_invisible
from gossipchat.chat.model import spans
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.node.services.messaging.outage_history import ContactChange
from gossipchat.server.api.export.timeline import (
    METHOD,
    ExportedTimeline,
    NewDay,
    SectionEnd,
    SplitChange,
    TimelineMessage,
    without_controls,
)

_ELEMENTS: dict[type, str] = {
    spans.Bold: "strong",
    spans.Italic: "em",
    spans.Underline: "u",
    spans.Strikethrough: "s",
    spans.Quote: "blockquote",
    spans.List: "ul",
    spans.ListItem: "li",
    spans.Code: "code",
    spans.Mention: "mark",
    spans.Here: "mark",
    spans.Heading: "h3",
    spans.Field: "div",
    spans.Footnote: "small",
}

# The policy is a second line of defense, since other people wrote the messages.
_PAGE_START = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy"
      content="default-src 'none'; style-src 'unsafe-inline'; img-src data:">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<style>
{style}</style>
<header>
<h1>{title}</h1>
<dl>{facts}</dl>
{warnings}
</header>
<main>
"""

_SPLIT_START = """\
<section class="split">
<div class="columns"><p>Received at the time</p> <p>Received afterward</p></div>
"""


async def as_html(timeline: ExportedTimeline) -> AsyncIterator[str]:
    """Yield the page in pieces."""
    yield _PAGE_START.format(
        title=_escape(timeline.title),
        style=files(__package__).joinpath("timeline.css").read_text("utf-8"),
        facts="".join(
            f"<div><dt>{label}</dt><dd>{_escape(value)}</dd></div>"
            for label, value in timeline.facts.items()
        ),
        warnings="".join(_element("p", "caution", each) for each in timeline.warnings),
    )
    async for entry in timeline.entries():
        match entry:
            case NewDay():
                yield f"<h2>{entry.text}</h2>\n"
            case SplitChange.START:
                yield _SPLIT_START
            case SplitChange.END:
                yield "</section>\n"
            case SectionEnd():
                kind = "restored" if entry.is_complete else "lost"
                text = timeline.describe_end(entry)
                yield _moment_html(kind, timeline.clock(entry.time_ms), text)
            case ContactChange():
                kind = "restored" if entry.is_restored else "lost"
                yield _moment_html(kind, timeline.clock(entry.time_ms), entry.text)
            case TimelineMessage():
                yield _message_html(entry, await timeline.read_image(entry.message))
    if not timeline.message_count:
        yield "<p>There are no messages in this period.</p>\n"
    yield f"</main>\n<footer>Exported from gossipchat. {METHOD}</footer>\n"


def _moment_html(kind: str, time: str, text: str) -> str:
    label = _element("span", "label", text)
    return f'<p class="moment {kind}"><time>{time}</time> {label}</p>\n'


def _message_html(entry: TimelineMessage, image: tuple[str, bytes] | None) -> str:
    message = entry.message
    # A display name is free text, so only the nick shows who wrote the message.
    header = [
        _element("b", "nick", escape_invisible(message.nick)),
        _element("span", "note", "" if message.name == message.nick else message.name),
        _element("span", "room", message.room),
        _element("span", "arrival", entry.arrival),
    ]
    parts = [f"<header>{' '.join(filter(None, header))}</header>"]
    if entry.context:
        parent = _escape(message.target or message.reply_to or message.thread or "")
        parts.append(f'<a class="reply" href="#{parent}">{_escape(entry.context)}</a>')
    if entry.placeholder:
        parts.append(_element("div", "event", entry.placeholder))
    else:
        text = _spans_html(spans.split_delimiters(message.spans))
        if message.kind is MessageKind.EMOTE:
            text = f"<em>{text}</em>"
        parts.append(f'<div class="text" dir="auto">{text}</div>')
    if image is not None:
        media_type, content = image
        source = f"data:{media_type};base64,{b64encode(content).decode()}"
        parts.append(f'<img alt="{_escape(entry.file)}" src="{source}">')
    file = f"{entry.file}, not included" if entry.file and not image else entry.file
    parts.append(_element("div", "note", file))
    parts.append(_element("div", "note", " · ".join(entry.notes)))
    side = ' class="afterward"' if entry.came_afterward else ""
    return (
        f'<article id="{_escape(message.id)}"{side}>'
        f'<time datetime="{message.time}">{entry.time}</time> '
        f'<div class="message">{"".join(parts)}</div></article>\n'
    )


def _spans_html(content: Iterable[spans.Span]) -> str:
    return "".join(map(_span_html, content))


def _span_html(span: spans.Span) -> str:
    if isinstance(span, spans.Container):
        inner = _spans_html(span.children)
    else:
        inner = _escape(span.text)
    if isinstance(span, spans.Hyperlink):
        url = _escape(span.url)
        link = f'<a href="{url}" rel="noreferrer">{inner}</a>'
        return f'{link} <bdi class="note">({url})</bdi>' if span.hides_url else link
    if isinstance(span, spans.Delimiter):
        return _element("span", "delimiter", span.text)
    if isinstance(span, spans.CodeBlock):
        return f"{_element('div', 'note', span.language)}<pre>{inner}</pre>"
    if isinstance(span, spans.Card):
        return f'<div class="card {span.severity}">{inner}</div>'
    if isinstance(span, spans.ListItem):
        inner = f"{_escape(span.marker)} {inner}"
    element = _ELEMENTS.get(type(span))
    return f"<{element}>{inner}</{element}>" if element else inner


def _element(name: str, css_class: str, text: str) -> str:
    """Wrap plain text in an element, unless the text is empty."""
    return f'<{name} class="{css_class}">{_escape(text)}</{name}>' if text else ""


def _escape(text: str) -> str:
    return html.escape(without_controls(text))
