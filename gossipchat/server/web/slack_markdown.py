"""
Write Slack's ``markdown`` block, which holds standard Markdown and not *mrkdwn*.

As in Slack, all headings look alike, an image becomes a link, and a line break stays
one. Mentions and emoji are written as they are in the other blocks.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import cache
from itertools import count, groupby, repeat

from markdown_it import MarkdownIt
from markdown_it.token import Token

from gossipchat.chat.model.alerts import MarkStyle
from gossipchat.server.web.slack_text import (
    BULLET,
    CELL_SEPARATOR,
    INDENT,
    AlertWriter,
    decode_plain,
)

_BLOCK_STYLES = {
    "heading_open": MarkStyle.HEADING,
    "blockquote_open": MarkStyle.QUOTE,
}

_INLINE_STYLES = {
    "strong_open": MarkStyle.BOLD,
    "em_open": MarkStyle.ITALIC,
    "s_open": MarkStyle.STRIKETHROUGH,
}

_CHECKBOXES = {"[ ] ": "☐ ", "[x] ": "☑ ", "[X] ": "☑ "}


def write_markdown(writer: AlertWriter, text: str) -> None:
    """Append a Markdown document to an alert."""
    tokens = _parser().parse(text)
    # The parser silently drops what is nested more deeply than its limit.
    if any(token.level >= _parser().options["maxNesting"] - 1 for token in tokens):
        writer.write_mrkdwn(text)
        return
    with ExitStack() as unfinished:
        document = _Document(writer, unfinished)
        for token in tokens:
            document.write_block(token)


class _Parser(MarkdownIt):
    def normalizeLinkText(self, link: str) -> str:  # noqa: N802
        return link  # A bare URL must keep its escapes, because it is also the link.


@cache
def _parser() -> MarkdownIt:
    # Only linkify keeps the underscores in a bare URL from being read as emphasis. What
    # is in angle brackets is left to the writer, which knows Slack's ``<URL|label>``.
    parser = _Parser("commonmark", {"html": False, "linkify": True})
    return parser.enable(["linkify", "strikethrough", "table"]).disable("autolink")


class _Document:
    """
    Write a flat list of tokens. Emphasis can nest too deeply for recursion.

    Args:
        writer: The alert.
        unfinished: Ends the marks that are still open if the alert is full.
    """

    def __init__(self, writer: AlertWriter, unfinished: ExitStack) -> None:
        self._writer = writer
        self._unfinished = unfinished
        self._open: list[ExitStack] = []
        """The mark, if any, of each element that has not been closed."""
        self._lists: list[Iterator[str]] = []
        """The markers for the remaining items of each open list."""
        self._previous = ""

    def write_block(self, token: Token) -> None:
        writer = self._writer
        if token.type in ("th_open", "td_open") and self._previous != "tr_open":
            writer.write(CELL_SEPARATOR)
        self._nest(token)
        match token.type:
            case "inline":
                self._write_inline(token.children or [])
            case "fence" | "code_block":
                with writer.block(MarkStyle.CODE_BLOCK):
                    writer.write(token.content.rstrip("\n"))
            case "bullet_list_open":
                self._lists.append(repeat(BULLET))
            case "ordered_list_open":
                numbers = count(int(token.attrs.get("start", 1)))
                self._lists.append(f"{number}. " for number in numbers)
            case "bullet_list_close" | "ordered_list_close":
                self._lists.pop()
            case "list_item_open":
                writer.end_line()
                writer.write(INDENT * (len(self._lists) - 1) + next(self._lists[-1]))
            case "paragraph_open" if self._previous == "paragraph_close":
                writer.write("\n")
            case "paragraph_close" | "tr_close":
                writer.end_line()
        self._previous = token.type

    def _nest(self, token: Token) -> None:
        """Start or end the mark of an element."""
        if token.nesting < 0:
            self._open.pop().close()
        elif token.nesting > 0:
            marks = self._unfinished.enter_context(ExitStack())
            self._open.append(marks)
            if token.type in _BLOCK_STYLES:
                marks.enter_context(self._writer.block(_BLOCK_STYLES[token.type]))
            elif token.type in _INLINE_STYLES or token.type == "th_open":
                style = _INLINE_STYLES.get(token.type, MarkStyle.BOLD)
                marks.enter_context(self._writer.mark(style))

    def _write_inline(self, children: Sequence[Token]) -> None:
        writer = self._writer
        tokens = iter(_join_text(children, in_list=bool(self._lists)))
        for token in tokens:
            if token.type == "link_open":
                label = _text_until_link_close(tokens)
                writer.write_link(str(token.attrs["href"]), decode_plain(label))
            elif token.type == "image":
                writer.write_link(str(token.attrs["src"]), token.content or "Image")
            elif token.type == "code_inline":
                with writer.mark(MarkStyle.CODE):
                    writer.write(token.content)
            elif token.type == "text":
                writer.write_unstyled(token.content, is_escaped=False)
            else:
                self._nest(token)


def _join_text(tokens: Sequence[Token], *, in_list: bool) -> list[Token]:
    """Make one token of each run of text, bare URLs and line breaks."""
    joined: list[Token] = []
    for is_text, run in groupby(tokens, key=_is_text):
        if not is_text:
            joined += run
            continue
        text = "".join("\n" if "break" in each.type else each.content for each in run)
        if in_list and not joined and text[:4] in _CHECKBOXES:
            text = _CHECKBOXES[text[:4]] + text[4:]
        joined.append(Token("text", "", 0, content=text))
    return joined


def _is_text(token: Token) -> bool:
    return token.type in ("text", "softbreak", "hardbreak") or token.markup == "linkify"


def _text_until_link_close(tokens: Iterator[Token]) -> str:
    label = ""
    for token in tokens:
        if token.type == "link_close":
            break
        label += token.content
    return label
