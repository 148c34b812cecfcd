"""
Lines of IRC: bytes <-> values (RFC 1459, 2812; tags: IRCv3 message-tags).

    @tag=value;+tag :source COMMAND parameter :last parameter

What a client of ours sends is parsed once, here; only ``DecodeError`` escapes. What we
send is a ``Reply``, of which each client gets the tags that it has asked for.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from gossipchat.errors import DecodeError

MAX_TAGS = 4096
"""Bytes that a client's tags may have, with the @ and the space around them."""
MAX_LINE = 512
"""Bytes of a line without its tags, with CR LF."""
MAX_PARAMETERS = 32

_ESCAPES = {":": ";", "s": " ", "\\": "\\", "r": "\r", "n": "\n"}
_ESCAPED = str.maketrans(
    {";": "\\:", " ": "\\s", "\\": "\\\\", "\r": "\\r", "\n": "\\n"}
)

WITH_COLON = frozenset(
    ("NICK", "TOPIC", "KICK", "PART", "QUIT", "PRIVMSG", "NOTICE", "ERROR", "SETNAME")
)
"""Their last parameter always has its colon: ii shows nick changes only so."""


class IrcRequest(NamedTuple):
    """What a client wants."""

    command: str
    """In capitals."""
    params: tuple[str, ...] = ()
    tags: Mapping[str, str] = {}

    @property
    def label(self) -> str | None:
        """What the answer is to be called by (labeled-response)."""
        return self.tags.get("label")

    @property
    def client_tags(self) -> dict[str, str]:
        """Those that are for other clients."""
        return {name: value for name, value in self.tags.items() if name[0] == "+"}


def parse(line: bytes) -> IrcRequest | None:
    """
    One line without its end; None: it is empty. Raises DecodeError, whose *where* is
    ``tags``, ``length`` or ``text`` (no UTF-8).
    """
    tagged, _, _ = line.partition(b" ") if line.startswith(b"@") else (b"", b"", b"")
    if len(tagged) + 1 > MAX_TAGS:
        raise DecodeError("tags", len(tagged), f"{MAX_TAGS} bytes at most")
    if len(line) - (len(tagged) + 1 if tagged else 0) > MAX_LINE - 2:
        raise DecodeError("length", len(line), f"{MAX_LINE} bytes at most")
    try:
        text = line.decode()
    except UnicodeDecodeError:
        raise DecodeError("text", line, "UTF-8") from None
    tags: dict[str, str] = {}
    if tagged:
        first, _, text = text.partition(" ")
        tags = read_tags(first[1:])
    text = text.lstrip(" ")
    if text.startswith(":"):
        text = text.partition(" ")[2].lstrip(" ")  # who a client says it is
    if not text:
        return None
    head, colon, last = (" " + text).partition(" :")
    words = head.split(" ")
    params = [word for word in words if word]
    if colon:
        params.append(last)
    command = params[0].upper()
    return IrcRequest(command, tuple(params[1 : MAX_PARAMETERS + 1]), tags)


def read_tags(text: str) -> dict[str, str]:
    """
    ``a=b;+c`` as names and values; a later one of the same name counts. Other nodes may
    say anything: with a space in a name they would write lines of others to clients.
    """
    tags = {}
    for one in text.split(";"):
        name, _, value = one.partition("=")
        if name.strip("+") and " " not in name:
            tags[name] = _unescaped(value)
    return tags


def _unescaped(value: str) -> str:
    if "\\" not in value:
        return value
    letters = iter(value)
    return "".join(
        _ESCAPES.get(after := next(letters, ""), after) if letter == "\\" else letter
        for letter in letters
    )


def tags_text(tags: Mapping[str, str]) -> str:
    """What ``read_tags`` reads."""
    return ";".join(
        f"{name}={value.translate(_ESCAPED)}" if value else name
        for name, value in tags.items()
    )


NEEDS = {
    "time": "server-time",
    "account": "account-tag",
    "batch": "batch",
    "label": "labeled-response",
    "msgid": "message-tags",
    "bot": "message-tags",
    "draft/multiline-concat": "draft/multiline",
    "draft/chathistory-end": "draft/chathistory",
}
"""The capability with which a client gets a tag; client-only tags: message-tags."""

TAG_CAPABILITIES = frozenset((*NEEDS.values(), "message-tags"))


class Reply:
    """
    A line to one or many clients; it is encoded once for each set of capabilities.

    Args:
        source: who says it; empty: nobody is named.
    """

    __slots__ = ("_encoded", "command", "params", "source", "tags")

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
        self._encoded: dict[frozenset[str], bytes] = {}

    def tagged(self, **tags: str) -> Reply:
        """The same with more tags."""
        return Reply(self.source, self.command, self.params, {**self.tags, **tags})

    def encoded(self, capabilities: frozenset[str]) -> bytes:
        """The line for a client that has asked for *capabilities*, with its CR LF."""
        wanted = capabilities & TAG_CAPABILITIES
        line = self._encoded.get(wanted)
        if line is None:
            line = self._encoded[wanted] = self._encode(wanted)
        return line

    def _encode(self, capabilities: frozenset[str]) -> bytes:
        tags = {
            name: value
            for name, value in self.tags.items()
            if NEEDS.get(name, "message-tags") in capabilities
        }
        source = f":{self.source} " if self.source else ""
        *first, last = (self.command, *self.params)
        if first and (
            not last or last[0] == ":" or " " in last or self.command in WITH_COLON
        ):
            last = f":{last}"
        text = " ".join([*first, last]).translate(_ONE_LINE)
        body = cut(f"{source}{text}", MAX_LINE - 2)
        return (f"@{tags_text(tags)} " if tags else "").encode() + body + b"\r\n"


_ONE_LINE = str.maketrans({"\r": " ", "\n": " ", "\0": " "})


def cut(text: str, size: int) -> bytes:
    """*text* in at most *size* bytes, no character cut in two."""
    encoded = text.encode(errors="replace")
    return (
        encoded
        if len(encoded) <= size
        else encoded[:size].decode(errors="ignore").encode()
    )


def split(text: str, size: int) -> list[str]:
    """
    *text* in pieces of at most *size* bytes, between words where that is possible;
    together they are the text.
    """
    pieces = []
    while len(text.encode()) > size:
        head = cut(text, size).decode()
        space = head.rfind(" ") + 1
        if space > size // 2:
            head = head[:space]
        if not head:
            break
        pieces.append(head)
        text = text[len(head) :]
    return [*pieces, text]
