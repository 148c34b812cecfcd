"""
Render a message's spans as text with IRC formatting codes.

Bold, italics and strikethrough become codes. IRC has no equivalent of code blocks,
quotes and lists, so they keep their Markdown syntax, which is legible as it is. The
lines of an alert start with a colored bar. The codes are described at
https://modern.ircdocs.horse/formatting.
"""

import re

from gossipchat.api import schema
from gossipchat.chat.model import spans as tree
from gossipchat.chat.model.markup.control_codes import has_codes
from gossipchat.chat.model.spans import Span, Spans

BOLD = "\x02"
COLOR = "\x03"
ESCAPE = "\x1b"
RESET = "\x0f"
ITALIC = "\x1d"
STRIKETHROUGH = "\x1e"
UNDERLINE = "\x1f"

MAX_PREFIX_CHARACTERS = 16
"""Maximum length of the quote marks and indentation at the start of a line. They are
repeated on every line, so deep nesting would multiply the size of a message."""

_TOGGLES: dict[type[Span], str] = {
    tree.Bold: BOLD,
    tree.Heading: BOLD,
    tree.Italic: ITALIC,
    tree.Strikethrough: STRIKETHROUGH,
    tree.Underline: UNDERLINE,
}


def format_text(message: schema.Message) -> str:
    """
    Return the text of a message as IRC clients should receive it.

    Text that needs no translation is returned as it was typed. That preserves what the
    spans cannot express, such as background colors and exact spacing.
    """
    text = message.text
    spans = message.spans
    if (
        message.is_alert
        or ESCAPE in text  # IRC clients would not understand a terminal's colors.
        or _has_renamed_mention(text, spans)
        or _has_markdown(text, spans)
    ):
        text = render_spans(spans)
    match spans:
        case [tree.Mention() as mention, *_] if text.startswith(f"{mention.text}:"):
            # IRC clients and bots expect to be addressed as "nick:".
            return text.removeprefix("@")
    return text


def has_code_block(message: schema.Message) -> bool:
    """Return whether a message contains a code block, at any depth."""
    return any(isinstance(span, tree.CodeBlock) for span in tree.walk(message.spans))


def render_spans(spans: Spans) -> str:
    """Render spans as lines of text. No formatting carries over to the next line."""
    writer = _Writer()
    writer.write_all(spans)
    return "\n".join(writer.lines)


def _has_renamed_mention(text: str, spans: Spans) -> bool:
    """Return whether the spans, which have current nicks, differ from the text."""
    nicks = {span.text for span in tree.walk(spans) if isinstance(span, tree.Mention)}
    return not all(re.search(rf"{re.escape(nick)}(?![\w~])", text) for nick in nicks)


def _has_markdown(text: str, spans: Spans) -> bool:
    """Return whether a text has Markdown styles or links to translate for IRC."""
    # The styles of a text with IRC codes need no translation.
    return not has_codes(text) and any(
        type(span) in _TOGGLES or _has_label(span) for span in tree.walk(spans)
    )


def _has_label(span: Span) -> bool:
    """Return whether a span is a link whose text does not show where it leads."""
    if not isinstance(span, tree.Hyperlink):
        return False
    text = tree.plain_text(span.children)
    schemes = ("", "http://", "https://", "mailto:")
    return all(span.url != scheme + text for scheme in schemes)


def _bar_of(severity: tree.Severity) -> str:
    if severity.irc_color is None:
        return f"{tree.CARD_BAR} "
    return f"{COLOR}{severity.irc_color:02}{tree.CARD_BAR}{RESET} "


class _Writer:
    """Build lines of text from spans, tracking the enclosing styles and blocks."""

    def __init__(self) -> None:
        self.lines = [""]
        self._toggles = ""
        """The codes that turn on the enclosing styles."""
        self._color = ""
        self._prefix = ""
        """The quote marks and indentation for each new line."""
        self._has_text = False
        """Whether the last line contains more than its prefix."""
        self._follows_block = False

    def write_all(self, spans: Spans) -> None:
        for span in spans:
            if isinstance(span, tree.Block):
                self._end_line()
                self._write_block(span)
                self._follows_block = True
            else:
                self._write_inline(span)

    def _write_inline(self, span: Span) -> None:
        if isinstance(span, tree.Container):
            self._write_styled(span)
            if isinstance(span, tree.Hyperlink) and _has_label(span):
                self._write(f" <{span.url}>")
        else:
            self._write(span.text)

    def _write_styled(self, span: tree.Container) -> None:
        outer_toggles = self._toggles
        outer_color = self._color
        toggle = _TOGGLES.get(type(span), "")
        if toggle not in self._toggles:
            self._toggles += toggle
        if isinstance(span, tree.Color):
            self._color = f"{COLOR}{span.color:02}"
        self.write_all(span.children)
        self._toggles = outer_toggles
        self._color = outer_color

    def _write_block(self, block: tree.Block) -> None:
        if isinstance(block, tree.CodeBlock):
            self._write(f"```{block.language}\n{block.text}\n```")
        elif isinstance(block, tree.List):
            for item in block.children:
                self._end_line()
                marker = f"{item.marker} "
                self._write_nested(item.children, marker, indent=" " * len(marker))
        elif isinstance(block, tree.Card):
            bar = _bar_of(block.severity)
            self._write_nested(block.children, marker=bar, indent=bar)
        elif isinstance(block, tree.AlertPart):
            self._write_styled(block)
        else:
            self._write_nested(block.children, marker="> ", indent="> ")

    def _write_nested(self, spans: Spans, marker: str, indent: str) -> None:
        outer_prefix = self._prefix
        self._prefix = (outer_prefix + indent)[:MAX_PREFIX_CHARACTERS]
        self.lines[-1] += marker
        self.write_all(spans)
        self._prefix = outer_prefix
        self._has_text = True

    def _write(self, text: str) -> None:
        if self._follows_block:
            self._end_line()
        for index, line in enumerate(text.split("\n")):
            if index > 0:
                self._start_line()
            if line:
                self.lines[-1] += self._styled(line)
                self._has_text = True

    def _styled(self, text: str) -> str:
        codes = self._color + self._toggles
        if not codes:
            return text
        if not self._toggles and text.startswith(","):
            # Without a separator, ",5" would be read as a background color.
            codes += BOLD + BOLD
        return codes + text + RESET

    def _end_line(self) -> None:
        self._follows_block = False
        if self._has_text:
            self._start_line()

    def _start_line(self) -> None:
        self.lines.append(self._prefix)
        self._has_text = False
