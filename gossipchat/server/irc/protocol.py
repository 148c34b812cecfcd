"""
Parse and encode IRC lines (RFC 1459, RFC 2812 and IRCv3 message-tags).

A line has this form::

    @tag=value;+tag :source COMMAND parameter :trailing parameter

A line from a client is parsed into an ``IrcRequest``. A line to a client is a
``Reply``, which is encoded with only the tags that the client has negotiated.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

from gossipchat.base.errors import DecodeError

SERVER_NAME = "irc.gossipchat"

CTCP_DELIMITER = "\x01"
ACTION_PREFIX = f"{CTCP_DELIMITER}ACTION "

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
_LINE_BREAKS = re.compile(r"[\r\n\u2028\u2029]")

_CONTROLS = re.compile(
    r"[\x00\x01\x05-\x08\x0b\x0c\x0e\x10\x12-\x15\x17-\x1c\x7f-\x9f"
    r"\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]"
)
"""The C0, C1 and bidirectional controls, except for tabs and IRC's formatting codes.
They could control the reader's terminal, disguise text, or form a CTCP request, which
clients answer without asking their users."""

_ALWAYS_TRAILING = frozenset(
    ("NICK", "TOPIC", "PART", "PRIVMSG", "NOTICE", "ERROR", "PING")
)
"""Commands whose last parameter is prefixed with a colon even when the syntax does not
require one. The ii client, for example, does not show a nick change without it."""


class Capability(StrEnum):
    """The IRCv3 capabilities that the gateway offers."""

    AWAY_NOTIFY = "away-notify"
    BATCH = "batch"
    CHATHISTORY = "draft/chathistory"
    ECHO_MESSAGE = "echo-message"
    MESSAGE_TAGS = "message-tags"
    SASL = "sasl"
    SERVER_TIME = "server-time"


_CAPABILITY_FOR_TAG = {"time": Capability.SERVER_TIME, "batch": Capability.BATCH}
"""The capability that enables each tag. All other tags require ``message-tags``."""


class Numeric(StrEnum):
    """Numeric replies, named as at https://modern.ircdocs.horse/#numerics."""

    RPL_WELCOME = "001"
    RPL_YOURHOST = "002"
    RPL_CREATED = "003"
    RPL_MYINFO = "004"
    RPL_ISUPPORT = "005"
    RPL_UMODEIS = "221"
    RPL_AWAY = "301"
    RPL_ISON = "303"
    RPL_UNAWAY = "305"
    RPL_NOWAWAY = "306"
    RPL_WHOISUSER = "311"
    RPL_ENDOFWHO = "315"
    RPL_ENDOFWHOIS = "318"
    RPL_LIST = "322"
    RPL_LISTEND = "323"
    RPL_CHANNELMODEIS = "324"
    RPL_NOTOPIC = "331"
    RPL_TOPIC = "332"
    RPL_WHOISBOT = "335"
    RPL_INVITING = "341"
    RPL_WHOREPLY = "352"
    RPL_NAMREPLY = "353"
    RPL_ENDOFNAMES = "366"
    RPL_ENDOFBANLIST = "368"
    RPL_MOTD = "372"
    RPL_MOTDSTART = "375"
    RPL_ENDOFMOTD = "376"
    ERR_UNKNOWNERROR = "400"
    ERR_NOSUCHNICK = "401"
    ERR_NOSUCHCHANNEL = "403"
    ERR_CANNOTSENDTOCHAN = "404"
    ERR_INVALIDCAPCMD = "410"
    ERR_INPUTTOOLONG = "417"
    ERR_UNKNOWNCOMMAND = "421"
    ERR_ERRONEUSNICKNAME = "432"
    ERR_NICKNAMEINUSE = "433"
    ERR_NOTONCHANNEL = "442"
    ERR_NOTREGISTERED = "451"
    ERR_NEEDMOREPARAMS = "461"
    ERR_ALREADYREGISTERED = "462"
    ERR_PASSWDMISMATCH = "464"
    ERR_LINKCHANNEL = "470"
    ERR_UNKNOWNMODE = "472"
    ERR_CHANOPRIVSNEEDED = "482"
    RPL_LOGGEDIN = "900"
    RPL_SASLSUCCESS = "903"
    ERR_SASLFAIL = "904"
    ERR_SASLABORTED = "906"
    ERR_SASLALREADY = "907"
    RPL_SASLMECHS = "908"


class IrcRequest(NamedTuple):
    """A parsed line from a client. The command is in upper case."""

    command: str
    params: tuple[str, ...] = ()
    tags: Mapping[str, str] = {}


class Reply(NamedTuple):
    """A line to a client. Any of its parts may contain other people's text."""

    command: str
    params: Sequence[str]
    source: str = SERVER_NAME
    """The server name or ``nick!user@host``, or empty to omit the source."""
    tags: Mapping[str, str] = {}
    """The tags, regardless of which ones the client has negotiated."""
    is_action: bool = False
    """Whether the last parameter is sent as a CTCP ``ACTION``."""

    def encode(self, capabilities: Container[Capability]) -> bytes:
        """Encode the line, with its CRLF, for a client with the given capabilities."""
        tags = {
            name: value
            for name, value in self.tags.items()
            if _CAPABILITY_FOR_TAG.get(name, Capability.MESSAGE_TAGS) in capabilities
        }
        prefix = f"@{format_tags(tags)} " if tags else ""
        source = f":{_without_controls(self.source)} " if self.source else ""
        body = source + " ".join([self.command, *self._format_params()])
        return f"{prefix}{truncate(body, MAX_LINE_BYTES - 2)}\r\n".encode()

    def _format_params(self) -> list[str]:
        if not self.params:
            return []
        *middle, last = map(_without_controls, self.params)
        if self.is_action:
            last = ACTION_PREFIX + last + CTCP_DELIMITER
        if self.command in _ALWAYS_TRAILING or not _is_word(last):
            last = f":{last}"
        return [*(param if _is_word(param) else "*" for param in middle), last]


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
    """Parse tags such as ``a=b;+c``. If a name is repeated, the last value wins."""
    tags = {}
    for tag in text.split(";"):
        name, _, value = tag.partition("=")
        if name:
            tags[name] = _TAG_ESCAPE_SEQUENCE.sub(_unescape, value)
    return tags


def format_tags(tags: Mapping[str, str]) -> str:
    """Format tags as ``a=b;+c``, escaping their values."""
    return ";".join(
        f"{name}={value.translate(_TAG_ESCAPES)}" if value else name
        for name, value in tags.items()
    )


def is_channel(target: str) -> bool:
    """Return whether the target of a command is a channel name rather than a nick."""
    return target.startswith(("#", "&"))


def conversation_of(target: str) -> str:
    """Return the API's name for a channel, or for the conversation with a nick."""
    return target if is_channel(target) else f"@{target}"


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
    while len(text.encode(errors="replace")) > max_bytes:
        piece = truncate(text, max_bytes)
        last_word_start = piece.rfind(" ") + 1
        if last_word_start > max_bytes // 2:
            piece = piece[:last_word_start]
        if not piece:
            break
        pieces.append(piece)
        text = text[len(piece) :]
    return [*pieces, text]


def _without_controls(text: str) -> str:
    return _CONTROLS.sub("", _LINE_BREAKS.sub(" ", text))


def _is_word(param: str) -> bool:
    """Return whether a parameter can be sent without a leading colon."""
    return bool(param) and " " not in param and not param.startswith(":")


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
