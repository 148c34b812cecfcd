"""
Build the text and the marks of an alert from Slack's *mrkdwn* syntax.

The syntax is described at https://api.slack.com/reference/surfaces/formatting. Every
pattern here stops at the next marker of its kind, so the work is linear in the input.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from urllib.parse import quote

from msgspec.structs import replace

from gossipchat.api.emoji import emoji_by_name, slack_emoji_by_name
from gossipchat.chat.model.alerts import MAX_MARKS, Alert, Mark, MarkStyle
from gossipchat.chat.model.bodies import Notice
from gossipchat.chat.model.markup.links import is_safe_url
from gossipchat.chat.model.markup.mentions import has_at_sign

_ENTITIES = {"&amp;": "&", "&lt;": "<", "&gt;": ">"}
_ENTITY = re.compile("|".join(_ENTITIES))

# Scripts pipe the colored output of other programs into webhooks.
_CONTROL = re.compile(r"\x1b\[[0-9;?]{0,20}[a-zA-Z]|[\x00-\x08\x0b-\x1f]")

_UNESCAPED_IN_URL = re.compile(r"[\s`<>]")

# A group that is repeated for each quoted line would take hundreds of bytes per line.
_BLOCK = re.compile(
    r"```(?P<code>.+?)```"
    r"|^(?:>|&gt;){3}[ ]?(?P<long_quote>.+?)(?=```|\Z)"
    r"|(?P<quote>^(?:>|&gt;).*?(?:\n(?!>|&gt;)|\Z))",
    re.M | re.S,
)
_QUOTE_PREFIX = re.compile(r"^(?:>|&gt;) ?", re.M)

_EMOJI = re.compile(r"(?<![a-zA-Z0-9:])(?P<emoji>(?::[a-z0-9_+-]++:)++)(?![0-9:])")
"""One or more names in colons, as opposed to a part of ``Vault::key::read``."""

_MENTION = r"(?:@|!subteam\^)[^<>|\s]{1,100}+|!(?:here|channel|everyone|group)"

_SCHEME = r"(?i:[a-z][a-z0-9+.-]{0,30}+://|mailto:|tel:)"

_REFERENCE = rf"""
    <(?P<target>(?:{_SCHEME}|!date\^)[^<>|\n]++|\#[\w-]++|{_MENTION})
    [ ]?(?:\|(?P<label>[^<>\n]*+))?>
"""

_EVERYONE = r"(?<![\w/])@(?:channel|everyone)(?![\w/-]|\.\w)"

_ANY_MENTION = re.compile(
    rf"<(?:{_MENTION})(?:\|[^<>\n]{{0,100}}+)?>|(?<![^\s(*_])@[\w.~-]{{0,40}}\w"
)

_ONLY_REFERENCES = re.compile(_REFERENCE, re.VERBOSE)

_LINK = re.compile(r"<https?://[^<>|\s]++\|[^<>]++>")

_UNSTYLED = re.compile(
    rf"""
      {_REFERENCE}
    | (?P<url>https?://[^\s<>`]++)  # What looks like markup in a URL is not.
    | {_EMOJI.pattern}
    | (?P<everyone>{_EVERYONE})
    """,
    re.VERBOSE,
)

_STYLE_START = r"""
    (?: (?<![^\s(\["'*_~>])
      | (?<=[^\w\x00-\x7f])  # an emoji, a dash or a quotation mark
      | (?<=\w:)(?=[*_~]{1,2}\w)  # an emoji's name or a label, but not s3:*:*
    )
"""

# An underscore in a link or a word does not end italics. The bound keeps this linear.
_ITALIC = r"""
    (?![\s_]) (?>(?:[^_<\n]++|<https?://[^<>\n]*+>|<|(?<=[^\W_])_(?=[^\W_])){1,30})
"""

_INLINE = re.compile(
    rf"""
      {_UNSTYLED.pattern}
    | \[(?P<markdown_label>[^\[\]\n]++)\]\((?P<markdown_url>https?://[^\s()]++)\)
    | `(?P<code>[^`\n]++)`
    | {_STYLE_START} (?:
          \*\*(?P<doubled>[^\s*][^*\n]*+)(?<!\s)\*\*  # Markdown, as sent to Mattermost
        | (?<!\*)\*(?P<bold>[^\s*./][^*\n]*+)(?<!\s)\*  # not a glob such as *.log*
        | (?<!_)_(?P<italic>{_ITALIC})(?<!\s)_
        | ~(?P<strike>[^\s~][^~\n]*+)(?<!\s)~
      ) (?![a-zA-Z0-9/])
    """,
    re.VERBOSE,
)

_STYLE_OF_GROUP = {
    "doubled": MarkStyle.BOLD,
    "bold": MarkStyle.BOLD,
    "italic": MarkStyle.ITALIC,
    "strike": MarkStyle.STRIKETHROUGH,
}

_STYLED_LABEL = re.compile(r"\*(?P<bold>[^*]+)\*|_(?P<italic>[^_]+)_|`([^`]+)`")
"""A link's label that has one style throughout, as Sentry's titles do."""

HERE = "@here"

BULLET = "• "
INDENT = "    "
CELL_SEPARATOR = " | "

MAX_MARKDOWN_CHARACTERS = 12_000
"""Slack's limit for all ``markdown`` blocks together. It bounds the parser's work."""

_ELLIPSIS = " …"
_LAST_WORD = re.compile(r"\s\S{0,500}+\Z")

MAX_WRITES = 20_000
"""Bounds the work for a payload whose parts have little or no text."""


class AlertFullError(Exception):
    """No more fits into the alert. ``AlertWriter.leaving_room`` catches this."""


class AlertWriter:
    """
    Collect the text and the marks of one alert.

    Args:
        max_bytes: The room for the text and the URLs of its links.

    Attributes:
        is_shortened: Whether some text did not fit.
        markdown_left: What is left of ``MAX_MARKDOWN_CHARACTERS``.
    """

    def __init__(self, max_bytes: int) -> None:
        self.is_shortened = False
        self.markdown_left = MAX_MARKDOWN_CHARACTERS
        self._max_bytes = max_bytes
        self._bytes_left = max_bytes
        self._writes_left = MAX_WRITES
        self._pieces: list[str] = []
        self._length = 0
        self._pending_break = ""
        """The line break that is due before any further text."""
        self._marks: list[Mark] = []
        self._unstarted: list[int] = []
        """The indexes of the open marks that have no text yet."""

    @property
    def length(self) -> int:
        """The number of characters that have been written."""
        return self._length

    def finish(self) -> Notice:
        """Return the alert."""
        text = "".join(self._pieces)
        return Notice(text=text, alert=Alert(marks=tuple(self._marks)))

    @contextmanager
    def leaving_room(self, fraction: float) -> Iterator[None]:
        """End the block early if it would leave less than a part of the alert free."""
        reserved_bytes = int(fraction * self._max_bytes)
        reserved_writes = int(fraction * MAX_WRITES)
        self._bytes_left -= reserved_bytes
        self._writes_left -= reserved_writes
        try:
            yield
        except AlertFullError:
            self.is_shortened = True
            self._pending_break = self._pending_break[:1]
        self._bytes_left += reserved_bytes
        self._writes_left += reserved_writes

    def write(self, text: str) -> None:
        """Append text as it is. A URL or an ``@nick`` in it still works."""
        self._count_write()
        text = _CONTROL.sub("", text)
        if not self._length:
            text = text.lstrip("\n")
        content = text.rstrip("\n")
        if content:
            self._require(len(self._pending_break) + len(_ELLIPSIS.encode()))
            self._append(self._pending_break)
            self._pending_break = ""
            for index in self._unstarted:
                self._marks[index] = replace(self._marks[index], start=self._length)
            self._unstarted.clear()
            self._append(content)
        if self._length:
            self._pending_break += text[len(content) :]

    def end_line(self) -> None:
        """Make any further text start on a new line."""
        self._count_write()
        if self._length:
            self._pending_break = self._pending_break or "\n"

    @contextmanager
    def mark(self, style: MarkStyle, value: str = "") -> Iterator[None]:
        """Apply a style to what is written in the block, unless there are too many."""
        index = len(self._marks)
        if index == MAX_MARKS:
            yield
            return
        self._require(len(value.encode()))
        self._bytes_left -= len(value.encode())
        self._marks.append(Mark(style=style.value, start=0, end=0, value=value))
        self._unstarted.append(index)
        try:
            yield
        finally:
            if index in self._unstarted:
                self._unstarted.remove(index)
                del self._marks[index]
            else:
                self._marks[index] = replace(self._marks[index], end=self._length)

    @contextmanager
    def block(self, style: MarkStyle, value: str = "") -> Iterator[None]:
        """Do the same as ``mark``, for text that has lines of its own."""
        self.end_line()
        with self.mark(style, value):
            yield
        self.end_line()

    def write_link(self, url: str, label: str) -> None:
        """Append a link. If it cannot be one, its URL is shown after the label."""
        url = url.strip()
        if len(url) > self._max_bytes:  # It cannot fit, and escaping it would be slow.
            self.write(f"{label} ({url})" if label else url)
            return
        escaped = _UNESCAPED_IN_URL.sub(lambda match: quote(match[0]), url)
        if not url:
            self.write(label)
        elif is_safe_url(escaped) and len(self._marks) < MAX_MARKS:
            with self.mark(MarkStyle.LINK, escaped):
                self.write(label or url)
        else:
            self.write(f"{label} ({url})" if label else url)

    def write_literal(self, text: str) -> None:
        """Append text that mentions nobody."""
        with self.mark(MarkStyle.LITERAL) if has_at_sign(text) else nullcontext():
            self.write(text)

    def write_mention(self, nick: str) -> None:
        """Append a mention of a nick, or of ``HERE``."""
        # Grafana puts no spaces between mentions.
        if self._length and not self._pending_break and self._pieces[-1][-1:].isalnum():
            self.write(" ")
        with self.mark(MarkStyle.MENTION):
            self.write("@" + nick.removeprefix("@"))

    def write_raw(self, text: str) -> None:
        """Append text in which only Slack's links and mentions are markup."""
        self._write_matches(_ONLY_REFERENCES, text, decode=str)

    def write_unstyled(self, text: str, *, is_escaped: bool = True) -> None:
        """Append text that may have links, mentions and emoji, such as a title."""
        self._write_matches(_UNSTYLED, text, decode=unescape if is_escaped else str)

    def write_mrkdwn(self, text: str) -> None:
        """Append text that may have quotes, code blocks and inline formatting."""
        text = text.strip("\r\n")
        position = 0
        for match in _BLOCK.finditer(text):
            self.write_inline(text[position : match.start()])
            if match["code"]:
                with self.block(MarkStyle.CODE_BLOCK):
                    self.write(unescape(match["code"].strip("\r\n")))
            else:
                quoted = match["long_quote"] or _QUOTE_PREFIX.sub("", match["quote"])
                with self.block(MarkStyle.QUOTE):
                    self.write_inline(quoted.lstrip("\n"))
            position = match.end() + text.startswith("\n", match.end())
        self.write_inline(text[position:])

    def write_inline(self, text: str) -> None:
        """Append text that may have styles, code, links, mentions and emoji."""
        self._write_matches(_INLINE, text, decode=unescape)

    def _write_matches(
        self, pattern: re.Pattern[str], text: str, decode: Callable[[str], str]
    ) -> None:
        # A search blocks all threads, so it must not cover far more than can be shown.
        searched = text[: 4 * self._max_bytes]
        position = 0
        for match in pattern.finditer(searched):
            self.write(decode(text[position : match.start()]))
            self._write_match(match)
            position = match.end()
        self.write(decode(text[position:]))

    def _write_match(self, found: re.Match[str]) -> None:
        match str(found.lastgroup):
            case "target" | "label":
                label = decode_plain(found["label"] or "").strip()
                self._write_reference(unescape(found["target"]), label)
            case "markdown_url":
                label = decode_plain(found["markdown_label"])
                self.write_link(unescape(found["markdown_url"]), label)
            case "url":
                self.write(unescape(found["url"]))
            case "code" if _LINK.fullmatch(found["code"]):
                self.write_raw(found["code"])  # Code cannot contain a link here.
            case "code":
                with self.mark(MarkStyle.CODE):
                    self.write(unescape(found["code"]))
            case "emoji":
                self.write(_decode_emoji(found))
            case "everyone":
                self.write_mention(HERE)
            case style:
                with self.mark(_STYLE_OF_GROUP[style]):
                    self.write_inline(found[style])

    def _write_reference(self, target: str, label: str) -> None:
        """Append what Slack writes as ``<target|label>``."""
        if target.startswith(("@", "!subteam^")):
            # Slack's IDs mean nothing here, but a label or a nick in their place does.
            self.write_mention(label or target.removeprefix("!subteam^"))
        elif target.startswith("#"):
            self.write("#" + (label or target).removeprefix("#"))
        elif target.startswith("!date^"):
            _, timestamp, _, url, *_ = *target.split("^"), "", ""
            self.write_link(url, label or format_timestamp(timestamp))
        elif target.startswith("!"):
            self.write_mention(HERE)
        elif styled := _STYLED_LABEL.fullmatch(label):
            style = _STYLE_OF_GROUP.get(str(styled.lastgroup))
            with self.mark(style) if style else nullcontext():
                self.write_link(target, label[1:-1])
        else:
            self.write_link(target, label)

    def _append(self, text: str) -> None:
        encoded = text.encode()
        is_too_long = len(encoded) > self._bytes_left
        if is_too_long:
            start = encoded[: self._bytes_left - len(_ELLIPSIS.encode())]
            # Half of a number, a nick or a URL would be a different one.
            text = _LAST_WORD.sub("", start.decode(errors="ignore")) + _ELLIPSIS
        self._pieces.append(text)
        self._length += len(text)
        self._bytes_left -= len(text.encode())
        if is_too_long:
            raise AlertFullError

    def _require(self, size: int) -> None:
        if size > self._bytes_left:
            raise AlertFullError

    def _count_write(self) -> None:
        if self._writes_left <= 0:
            raise AlertFullError
        self._writes_left -= 1


def mentions_in(text: str) -> list[str]:
    """Return the markup of each mention in a text."""
    if "@" not in text and "<" not in text:
        return []
    return [match[0] for match in _ANY_MENTION.finditer(text)]


def format_timestamp(seconds: str) -> str:
    """Return a Unix time in UTC, because all readers see the same alert."""
    with suppress(ValueError, OverflowError, OSError):
        return f"{datetime.fromtimestamp(float(seconds), UTC):%Y-%m-%d %H:%M:%S} UTC"
    return seconds


def decode_plain(text: str) -> str:
    """Decode a text that may have entities and emoji, but no other markup."""
    return _EMOJI.sub(_decode_emoji, unescape(text))


def unescape(text: str) -> str:
    """Replace the three HTML entities that Slack requires senders to use."""
    return _ENTITY.sub(lambda match: _ENTITIES[match[0]], text)


def emoji_named(name: str) -> str:
    """Return the emoji with a name, or ``:name:`` if there is none."""
    return slack_emoji_by_name().get(name) or emoji_by_name().get(name, f":{name}:")


def emoji_sequence(names: Iterable[str]) -> str:
    """Return the emoji with some names, where a skin tone modifies its predecessor."""
    sequence: list[str] = []
    was_tone = False
    for name in names:
        emoji = emoji_named(name)
        is_tone = name.startswith("skin-tone-") and not emoji.isascii()
        if is_tone and sequence and not sequence[-1].isascii() and not was_tone:
            # The tone follows the person, in place of any variation selector.
            base = sequence.pop()
            emoji = base[0] + emoji + base[1:].removeprefix("\ufe0f")
        sequence.append(emoji)
        was_tone = is_tone
    return "".join(sequence)


def _decode_emoji(match: re.Match[str]) -> str:
    return emoji_sequence(match["emoji"].strip(":").split("::"))
