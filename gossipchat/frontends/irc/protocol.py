"""
Parse and encode IRC lines (RFC 1459, RFC 2812 and IRCv3 message-tags).

A line has this form::

    @tag=value;+tag :source COMMAND parameter :trailing parameter

A line from a client is parsed into an ``IrcRequest``. A line to clients is a ``Reply``,
which is encoded with only the tags that each client has negotiated.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from gossipchat.errors import DecodeError

MAX_TAG_BYTES = 4096
"""Maximum size of a client's tags, including the leading ``@`` and trailing space."""

MAX_LINE_BYTES = 512
"""Maximum size of a line, excluding its tags but including the final CRLF."""

MAX_PARAMETERS = 32
"""Number of parameters after which the rest of a client's line is ignored."""

_TAG_UNESCAPES = {":": ";", "s": " ", "\\": "\\", "r": "\r", "n": "\n"}
_TAG_ESCAPES = str.maketrans(
    {character: f"\\{code}" for code, character in _TAG_UNESCAPES.items()}
)
_TAG_ESCAPE_SEQUENCE = re.compile(r"\\(.?)", re.DOTALL)
_FORBIDDEN_TO_SPACES = str.maketrans({"\r": " ", "\n": " ", "\0": " "})

_ALWAYS_TRAILING = frozenset(
    ("NICK", "TOPIC", "KICK", "PART", "QUIT", "PRIVMSG", "NOTICE", "ERROR", "SETNAME")
)
"""Commands whose last parameter is prefixed with a colon even when the syntax does not
require one. The ii client, for example, does not show a nick change without it."""

_CAPABILITY_FOR_TAG = {
    "time": "server-time",
    "account": "account-tag",
    "batch": "batch",
    "label": "labeled-response",
    "draft/multiline-concat": "draft/multiline",
    "draft/chathistory-end": "draft/chathistory",
}
"""The capability that enables each tag. All other tags require ``message-tags``."""

_TAG_CAPABILITIES = frozenset((*_CAPABILITY_FOR_TAG.values(), "message-tags"))


class IrcRequest(NamedTuple):
    """A parsed line from a client. The command is in upper case."""

    command: str
    params: tuple[str, ...] = ()
    tags: Mapping[str, str] = {}


class Reply:
    """
    A line to send to one or more clients.

    The encoding is cached for each set of capabilities, so a line that goes to hundreds
    of clients is encoded only a few times.

    Args:
        source: The server name or ``nick!user@host``, or empty to omit the source.
        command: The command or numeric.
        params: The parameters. Only the last one may contain spaces.
        tags: The tags, regardless of which ones the recipients have negotiated.
    """

    __slots__ = ("_encodings", "command", "params", "source", "tags")

    def __init__(
        self,
        source: str,
        command: str,
        params: Sequence[str],
        tags: Mapping[str, str] | None = None,
    ) -> None:
        self.source = source
        self.command = command
        self.params = tuple(params)
        self.tags = dict(tags or {})
        self._encodings: dict[frozenset[str], bytes] = {}

    def with_tags(self, **tags: str) -> Reply:
        """Return a copy of this reply with additional tags."""
        return Reply(self.source, self.command, self.params, {**self.tags, **tags})

    def encode(self, capabilities: frozenset[str]) -> bytes:
        """Encode the line, with its CRLF, for a client with the given capabilities."""
        relevant = capabilities & _TAG_CAPABILITIES
        line = self._encodings.get(relevant)
        if line is None:
            line = self._encode_tags(relevant) + self._encode_body() + b"\r\n"
            self._encodings[relevant] = line
        return line

    def _encode_tags(self, capabilities: frozenset[str]) -> bytes:
        tags = {
            name: value
            for name, value in self.tags.items()
            if _CAPABILITY_FOR_TAG.get(name, "message-tags") in capabilities
        }
        return f"@{format_tags(tags)} ".encode() if tags else b""

    def _encode_body(self) -> bytes:
        words = [self.command, *self.params]
        if self.params:
            last = words[-1]
            needs_colon = not last or last.startswith(":") or " " in last
            if needs_colon or self.command in _ALWAYS_TRAILING:
                words[-1] = f":{last}"
        source = f":{self.source} " if self.source else ""
        text = " ".join(words).translate(_FORBIDDEN_TO_SPACES)
        return truncate(source + text, MAX_LINE_BYTES - 2).encode()


def parse_line(line: bytes) -> IrcRequest | None:
    """
    Parse a line from a client, without its line ending.

    Returns:
        The request, or None if the line has no command.

    Raises:
        DecodeError: The line is invalid. The error's ``where`` is ``tags`` or
            ``length`` if the line is too long, and ``text`` if it is not UTF-8.
    """
    _check_length(line)
    try:
        text = line.decode()
    except UnicodeDecodeError:
        raise DecodeError("text", line, "UTF-8") from None

    tags: dict[str, str] = {}
    if text.startswith("@"):
        tag_text, _, text = text[1:].partition(" ")
        tags = parse_tags(tag_text)
    text = text.lstrip(" ")
    if text.startswith(":"):
        # The server knows who the client is, so the source that it claims is ignored.
        text = text.partition(" ")[2].lstrip(" ")
    if not text:
        return None

    middle, colon, trailing = f" {text}".partition(" :")
    words = [word for word in middle.split(" ") if word]
    if colon:
        words.append(trailing)
    params = tuple(words[1 : MAX_PARAMETERS + 1])
    return IrcRequest(command=words[0].upper(), params=params, tags=tags)


def parse_tags(text: str) -> dict[str, str]:
    """
    Parse tags such as ``a=b;+c``. If a name is repeated, the last value wins.

    Names with a space or a line break are dropped. Tags also arrive from other nodes,
    and a malicious node could use such a name to forge a line.
    """
    tags = {}
    for tag in text.split(";"):
        name, _, value = tag.partition("=")
        if name.strip("+") and " " not in name and name.isprintable():
            tags[name] = _TAG_ESCAPE_SEQUENCE.sub(_unescape, value)
    return tags


def format_tags(tags: Mapping[str, str]) -> str:
    """Format tags as ``a=b;+c``, escaping their values."""
    return ";".join(
        f"{name}={value.translate(_TAG_ESCAPES)}" if value else name
        for name, value in tags.items()
    )


def client_only_tags(tags: Mapping[str, str]) -> dict[str, str]:
    """Return the tags that start with ``+``, which clients address to each other."""
    return {name: value for name, value in tags.items() if name.startswith("+")}


def is_channel(target: str) -> bool:
    """Return whether the target of a command is a channel name rather than a nick."""
    return target.startswith(("#", "&"))


def is_number(text: str) -> bool:
    """Return whether the text consists of ASCII digits, so that ``int`` accepts it."""
    return text.isascii() and text.isdigit()


def truncate(text: str, max_bytes: int) -> str:
    """Truncate text to a maximum size in UTF-8, without splitting a character."""
    return text.encode(errors="replace")[:max_bytes].decode(errors="ignore")


def split_text(text: str, max_bytes: int) -> list[str]:
    """
    Split text into pieces of a maximum size in UTF-8, between words where possible.

    No whitespace is removed, so joining the pieces restores the text.
    """
    pieces = []
    while len(text.encode()) > max_bytes:
        piece = truncate(text, max_bytes)
        last_word_start = piece.rfind(" ") + 1
        if last_word_start > max_bytes // 2:
            piece = piece[:last_word_start]
        if not piece:
            break
        pieces.append(piece)
        text = text[len(piece) :]
    return [*pieces, text]


def _check_length(line: bytes) -> None:
    tag_bytes = 0
    if line.startswith(b"@"):
        tag_bytes = len(line.partition(b" ")[0]) + 1
    if tag_bytes > MAX_TAG_BYTES:
        raise DecodeError("tags", tag_bytes, f"at most {MAX_TAG_BYTES} bytes")
    if len(line) - tag_bytes > MAX_LINE_BYTES - 2:
        raise DecodeError("length", len(line), f"at most {MAX_LINE_BYTES} bytes")


def _unescape(sequence: re.Match[str]) -> str:
    code = sequence[1]
    return _TAG_UNESCAPES.get(code, code)
