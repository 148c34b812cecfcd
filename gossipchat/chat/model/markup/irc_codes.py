"""Parse IRC's formatting codes (https://modern.ircdocs.horse/formatting)."""

import re
from itertools import islice

from msgspec import Struct, field

from gossipchat.chat.model.spans import (
    Bold,
    Code,
    Color,
    Italic,
    Span,
    Spans,
    Strikethrough,
    Text,
    Underline,
)

MAX_CODES = 300
"""Number of codes in a message that take effect. Later ones are only removed."""

_COLOR = "\x03"
_MONOSPACE = "\x11"
_RESET = "\x0f"
_STYLES: dict[str, type[Bold | Italic | Underline | Strikethrough]] = {
    "\x02": Bold,
    "\x1d": Italic,
    "\x1f": Underline,
    "\x1e": Strikethrough,
}
_STANDARD_COLORS = 16

# Hex colors (\x04), reversed colors (\x16) and backgrounds are matched but ignored.
_CODE = re.compile(
    r"\x03(?:(?P<color>[0-9]{1,2})(?:,[0-9]{1,2})?)?"
    r"|\x04(?:[0-9a-fA-F]{6}(?:,[0-9a-fA-F]{6})?)?"
    r"|[\x02\x0f\x11\x16\x1d\x1e\x1f]"
)


def has_irc_codes(text: str) -> bool:
    """Return whether a text contains any formatting codes."""
    return _CODE.search(text) is not None


def parse_irc_codes(text: str) -> Spans:
    """Convert a text with formatting codes to spans that contain no codes."""
    spans: list[Span] = []
    style = _Style()
    position = 0
    for code in islice(_CODE.finditer(text), MAX_CODES):
        spans += style.apply(text[position : code.start()])
        style.update(code)
        position = code.end()
    spans += style.apply(_CODE.sub("", text[position:]))
    return tuple(spans)


class _Style(Struct):
    """The formatting that is in effect at one position in a text."""

    toggled: set[str] = field(default_factory=set)
    color: int | None = None

    def update(self, code: re.Match[str]) -> None:
        character = code[0][0]
        if character == _RESET:
            self.toggled.clear()
            self.color = None
        elif character == _COLOR:
            is_standard = code["color"] and int(code["color"]) < _STANDARD_COLORS
            self.color = int(code["color"]) if is_standard else None
        else:
            self.toggled ^= {character}

    def apply(self, text: str) -> Spans:
        if not text:
            return ()
        span: Span = Code(text) if _MONOSPACE in self.toggled else Text(text)
        for character, style in _STYLES.items():
            if character in self.toggled:
                span = style(children=(span,))
        if self.color is not None:
            span = Color(color=self.color, children=(span,))
        return (span,)
