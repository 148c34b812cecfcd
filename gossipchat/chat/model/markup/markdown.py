"""
Parse the subset of Markdown that suits chat, using markdown-it-py.

People paste logs, paths and code into chat without marking them, so the subset leaves
out whatever would silently alter such text: headings, HTML, entities, indented code,
``+`` lists, ``__bold__`` and most backslash escapes. Line breaks are preserved, and a
Python traceback is a code block even without a fence.

The parser can take half a second on 30 KB of brackets. Each message therefore has an
*allowance* of work, and whatever follows once it is used up is shown as it was typed.
The allowance counts steps rather than time, so that every node gets the same result.
"""

import re
from collections.abc import Iterable, Iterator

from markdown_it import MarkdownIt, rules_block, rules_inline
from markdown_it.rules_block import StateBlock
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token
from msgspec import Struct

from gossipchat.chat.model.markup.links import (
    LINK_START,
    MAX_URL_CHARACTERS,
    is_safe_url,
    possible_url_at,
)
from gossipchat.chat.model.spans import (
    Bold,
    Code,
    CodeBlock,
    Hyperlink,
    Italic,
    List,
    ListItem,
    Quote,
    Span,
    Spans,
    Strikethrough,
    Text,
    plain_text,
)
from gossipchat.types import is_blank

ALLOWANCE = 5000
"""The work that one message may cause. A unit is roughly a microsecond of CPU time."""

LINE_COST = 4
BLOCK_COST = 40
INLINE_COST = 12

MAX_LINES = 4000
"""Number of lines above which a message is not Markdown. The parser indexes every line
before any rule runs."""

MAX_LEVEL = 8
"""Maximum nesting of blocks and of styles. A list and its item are two levels."""

MAX_QUOTE_MARKERS = 600
"""Number of ``>`` characters in a message above which block quotes are not parsed. The
parser's rule for quotes cannot be interrupted while it scans their lines."""

TRACEBACK_HEADING = "Traceback (most recent call last):"

_INLINE_MARKER = r"[*`]|~~|\[(?=[^\[\]\n]{1,300}\]\()|(?<![^\W_])_|_(?![^\W_])"

MARKDOWN_SYNTAX = re.compile(
    rf"{_INLINE_MARKER}|^ *(?:[->] |[0-9]+[.)] )|{re.escape(TRACEBACK_HEADING)}", re.M
)
"""Matches every text for which ``parse_markdown`` could make a difference."""

_NEXT_INLINE = re.compile(
    rf"\\[*`~\[_]|\]\(|{_INLINE_MARKER}|(?P<url>(?ai:{LINK_START.pattern}))"
)
# Compilers underline an error with tildes and carets, as in "~~^~~".
_LITERAL_MARKER_RUN = re.compile(r"~++\^[~^]*|\*{4,}|_{4,}|~{3,}")
_EXCEPTION_LINE = re.compile(r"[\w.]++(?::|$)")
_LINK = re.compile(rf"\[[^\[\]\n]+\]\(\S{{1,{MAX_URL_CHARACTERS}}}+(?!\S)")
_LANGUAGE = re.compile(r"[\w+#.-]{0,32}")
_STYLES: dict[str, type[Bold | Italic | Strikethrough]] = {
    "strong": Bold,
    "em": Italic,
    "s": Strikethrough,
}


def parse_markdown(text: str) -> Spans:
    """Convert Markdown to spans. URLs and mentions remain text."""
    if text.count("\n") + text.count("\r") > MAX_LINES:
        return (Text(text),)
    work = _Work(allows_quotes=text.count(">") <= MAX_QUOTE_MARKERS)
    tokens = _PARSER.parse(text, {"work": work})
    spans = _convert_blocks(iter(tokens))
    # A message such as "-" or "```" is valid Markdown for nothing at all.
    return (Text(text),) if is_blank(plain_text(spans)) else spans


# --- Rules that adapt the parser ------------------------------------------------------


class _Work(Struct):
    """The amount of parsing work that may still be spent on the current message."""

    allows_quotes: bool
    allowance: int = ALLOWANCE

    def spend(self, cost: int) -> bool:
        """
        Deduct a cost from the parser's work limit, and return False if it ran out.
        """
        self.allowance -= cost
        return self.allowance >= 0


def _block_guard(state: StateBlock, line: int, end: int, silent: bool) -> bool:
    """
    Count each block and line toward the message's limit on parsing work.

    Once the limit is reached, the rest of the text becomes one paragraph. The parser
    calls this with ``silent`` to ask whether a line ends the current block.
    """
    work: _Work = state.env["work"]
    if silent:
        # In CommonMark, an unmarked line continues a quote or a list item. In chat, it
        # is the sender's answer, and must not be attributed to the person quoted.
        is_quote = state.parentType == "blockquote"
        is_unmarked = is_quote or state.sCount[line] < state.blkIndent
        return not work.spend(LINE_COST) or is_unmarked
    if work.spend(BLOCK_COST):
        return False
    state.push("paragraph_open", "p", 1).map = [line, end]
    rest = state.push("inline", "", 0)
    rest.content = state.src[state.bMarks[line] : state.eMarks[end - 1]].strip()
    state.push("paragraph_close", "p", -1)
    state.line = end
    return True


def _line_start(state: StateBlock, line: int) -> str:
    """Return the first two characters of a line, after its indentation."""
    start = state.bMarks[line] + state.tShift[line]
    return state.src[start : start + 2]


def _quote(state: StateBlock, line: int, end: int, silent: bool) -> bool:
    """Parse a quote. The space is required, so that ``>_<`` and ``>>> 1`` are text."""
    is_allowed = state.env["work"].allows_quotes and state.level < MAX_LEVEL
    if not is_allowed or _line_start(state, line) != "> ":
        return False
    return rules_block.blockquote(state, line, end, silent)


def _list(state: StateBlock, line: int, end: int, silent: bool) -> bool:
    """
    Parse a list, unless its marker is ``+``.

    A pasted diff would otherwise lose the ``+`` at the start of its added lines.
    """
    if state.level >= MAX_LEVEL or _line_start(state, line).startswith("+"):
        return False
    return rules_block.list_block(state, line, end, silent)


def _line_text(state: StateBlock, line: int) -> str:
    """Return a line without its indentation."""
    return state.src[state.bMarks[line] + state.tShift[line] : state.eMarks[line]]


def _traceback(state: StateBlock, line: int, end: int, silent: bool) -> bool:
    """Parse a Python traceback, up to the line with the exception, as a code block."""
    if _line_text(state, line).rstrip() != TRACEBACK_HEADING:
        return False
    if silent:
        return True
    indent = state.sCount[line]
    after = line + 1
    while after < end and state.sCount[after] > indent:
        after += 1
    if after < end and _EXCEPTION_LINE.match(_line_text(state, after)):
        after += 1
    state.push("fence", "code", 0).content = state.getLines(line, after, indent, True)
    state.line = after
    return True


def _literal_text(state: StateInline, silent: bool) -> bool:
    """Consume text up to the next Markdown marker, and count it as parsing work."""
    end = state.posMax
    if state.env["work"].spend(INLINE_COST):
        end = min(end, _end_of_literal(state.src, state.pos))
    if end == state.pos:
        return False
    if not silent:
        state.pending += state.src[state.pos : end]
    state.pos = end
    return True


def _end_of_literal(source: str, start: int) -> int:
    # The parser would create a token for each character of a run.
    if run := _LITERAL_MARKER_RUN.match(source, start):
        return run.end()
    marker = _NEXT_INLINE.search(source, start)
    if marker is None:
        return len(source)
    if marker["url"]:  # Underscores and asterisks in a URL are not emphasis.
        # The URL may be the text of a link, which ends at the bracket.
        url, _, _ = possible_url_at(source, marker.start()).partition("](")
        return marker.start() + len(url)
    return marker.start()


def _link(state: StateInline, silent: bool) -> bool:
    """Parse ``[text](url)``, unless that would make the parser scan too much text."""
    candidate = _LINK.match(state.src, state.pos)
    if candidate is None or not state.env["work"].spend(len(candidate[0])):
        return False
    return rules_inline.link(state, silent)


class _ChatMarkdown(MarkdownIt):
    """A parser that accepts only safe URLs, and leaves them as they were typed."""

    def validateLink(self, url: str) -> bool:
        return is_safe_url(url)

    def normalizeLink(self, url: str) -> str:
        return url


def _create_parser() -> MarkdownIt:
    parser = _ChatMarkdown("zero")
    parser.enable(["fence", "blockquote", "list"])
    parser.enable(["escape", "backticks", "strikethrough", "emphasis", "link"])
    blocks = parser.block.ruler
    guarded = ["paragraph", "blockquote", "list"]
    blocks.before("fence", "guard", _block_guard, {"alt": guarded})
    blocks.after("fence", "traceback", _traceback, {"alt": ["paragraph"]})
    blocks.at("blockquote", _quote, {"alt": ["paragraph", "list"]})
    blocks.at("list", _list, {"alt": ["paragraph"]})
    parser.inline.ruler.at("text", _literal_text)
    parser.inline.ruler.at("link", _link)
    return parser


_PARSER = _create_parser()


# --- Conversion to spans --------------------------------------------------------------


# The parser returns a flat list with opening and closing tokens. Each function below
# consumes the shared iterator up to the token that closes its part.


def _convert_blocks(tokens: Iterator[Token]) -> Spans:
    spans: list[Span] = []
    follows_paragraph = False
    for token in tokens:
        if token.nesting < 0:
            break
        is_paragraph = token.type == "paragraph_open"
        if is_paragraph:
            if follows_paragraph:
                spans.append(Text("\n\n"))
            spans += _convert_inline(iter(next(tokens).children or ()), level=0)
            next(tokens)
        else:
            spans.append(_convert_block(token, tokens))
        follows_paragraph = is_paragraph
    return _merge_text(spans)


def _convert_block(opening: Token, tokens: Iterator[Token]) -> Span:
    if opening.type == "fence":
        return _convert_code_block(opening)
    if opening.type == "blockquote_open":
        return Quote(children=_convert_blocks(tokens))
    items = []
    while next(tokens).type == "list_item_open":
        items.append(ListItem(children=_convert_blocks(tokens)))
    is_numbered = opening.type == "ordered_list_open"
    start = int(opening.attrs.get("start", 1)) if is_numbered else None
    return List(children=tuple(items), start=start)


def _convert_code_block(fence: Token) -> CodeBlock:
    """
    Convert a fenced Markdown code block to a ``CodeBlock`` span.

    As in Slack, code can be on the same line as the opening or closing fence.
    """
    code = fence.content.removesuffix("\n").removesuffix(fence.markup)
    info = fence.info.strip()
    if _LANGUAGE.fullmatch(info) and code:
        return CodeBlock(text=code, language=info)
    return CodeBlock(text=f"{info}\n{code}".strip("\n"))


def _convert_inline(tokens: Iterator[Token], level: int) -> Spans:
    spans: list[Span] = []
    # The number of styles that are open but are being shown as they were typed.
    literal_depth = 0
    for token in tokens:
        if token.type == "code_inline":
            spans.append(Code(token.content))
        elif token.nesting == 0:
            spans.append(Text(token.content))
        elif token.nesting < 0 and literal_depth == 0:
            break
        elif literal_depth or level >= MAX_LEVEL or _is_literal(token, spans):
            literal_depth += token.nesting
            spans.append(Text(token.markup))
        else:
            spans.append(_wrap(token, _convert_inline(tokens, level + 1)))
    return _merge_text(spans)


def _is_literal(opening: Token, before: list[Span]) -> bool:
    """
    Return whether an emphasis marker is probably meant as literal text.

    Examples are the underscores in ``__init__`` and the asterisks in ``2*3*4``.
    """
    previous = before[-1] if before else None
    last_character = previous.text[-1:] if isinstance(previous, Text) else ""
    is_inside_word = last_character.isascii() and last_character.isalnum()
    is_emphasis = opening.tag in ("em", "strong")
    return opening.markup == "__" or (is_emphasis and is_inside_word)


def _wrap(opening: Token, children: Spans) -> Span:
    if opening.type == "link_open":
        url = str(opening.attrs["href"])
        if not is_safe_url(url):  # The parser accepts an empty URL without asking.
            return Text(f"[{plain_text(children)}]()")
        return Hyperlink(url=url, children=children)
    return _STYLES[opening.tag](children=children)


def _merge_text(spans: Iterable[Span]) -> Spans:
    """Join adjacent text spans, and drop empty ones."""
    merged: list[Span] = []
    for span in spans:
        if isinstance(span, Text) and merged and isinstance(merged[-1], Text):
            merged[-1] = Text(merged[-1].text + span.text)
        elif span != Text(""):
            merged.append(span)
    return tuple(merged)
