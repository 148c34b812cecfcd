"""
Entry kinds, the formats of their bodies, and validation of user input.

A body is a msgpack map (docs/reference/wire-format.md) in which unknown keys are
ignored. An entry with a malformed body is still stored and forwarded, but shows
nothing.
"""

import unicodedata
from functools import lru_cache
from typing import Annotated, TypeVar

from msgspec import DecodeError, Meta, Struct, msgpack

from gossipchat.errors import UsageError
from gossipchat.log.entry import MAX_SEQ
from gossipchat.types import escape_invisible, is_blank, is_invisible

TEXT_KINDS = ("say", "emote", "notice", "topic")
"""The kinds of text message that a user can send to a room."""

REFERRING_KINDS = ("edit", "redact", "react", "hide")
"""The kinds that refer to another entry. With ``hide``, a room operator redacts another
user's message."""

TAGMSG = "tagmsg"
"""The kind of a message that has IRC client-only tags but no text."""

DIRECT_MESSAGE_KINDS = ("emote", "notice", TAGMSG, "edit", "redact", "react")
"""The kinds that a direct message can have, apart from plain text."""

PRIVATE = "private"
"""The kind of an encrypted direct message, and of a plain text one after decryption."""

ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME = "room-change", "room-key", "room-welcome"
ROOM_MESSAGE = "sealed"
PRIVATE_ROOM_KINDS = (ROOM_MESSAGE, ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME)

ROOM_KINDS = (*TEXT_KINDS, *REFERRING_KINDS, TAGMSG, "mode", "invite", "kick")
"""Every kind that a message in a room can have."""

OPTIONAL_TEXT_KINDS = ("topic", "redact", "hide", TAGMSG)

VOID = "void"
"""The kind given to a private room message that its author had no right to send."""

BROADCAST = "x-cast"
"""The kind of a broadcast sent through the library API. It is not shown to users."""

INTRODUCTION = "open"
"""The kind of the first entry in each feed, which describes its author."""

PROFILE = "user"
"""The kind of an entry in a presence register."""

ENTRY_KINDS = frozenset(
    (INTRODUCTION, PROFILE, PRIVATE, BROADCAST, *ROOM_KINDS, *PRIVATE_ROOM_KINDS)
)
"""Every kind of entry that this version writes. A node refuses to sign any other kind,
and the tests in ``tests/e2e/hostile`` require a flood for each of these."""

HISTORY_KINDS = (*TEXT_KINDS, PRIVATE)
"""The kinds that have text of their own and therefore appear in history."""

EDITABLE_KINDS = ("say", "emote", "notice", PRIVATE)
REDACTABLE_KINDS = (*EDITABLE_KINDS, "react", TAGMSG)
"""The kinds that their author can edit or redact. A topic is changed by setting a new
one."""

MAX_EMOJI_CHARACTERS = 32
INVALID_EMOJI_CATEGORIES = ("Cc", "Cs", "Zs", "Zl", "Zp")
MAX_NICK_CHARACTERS = 32
MAX_TOKEN_CHARACTERS = 64
MAX_TAGS_BYTES = 4094

Value = TypeVar("Value")
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]
Unsigned = Annotated[int, Meta(ge=0)]
Seq = Annotated[int, Meta(ge=1, le=MAX_SEQ)]


class MessageBody(Struct, frozen=True, omit_defaults=True):
    """The body of a user's message. Encrypted messages use the same format inside."""

    nick: str = ""
    text: str = ""
    token: Annotated[str, Meta(max_length=MAX_TOKEN_CHARACTERS)] | None = None
    tags: Annotated[str, Meta(max_length=MAX_TAGS_BYTES)] = ""
    target: tuple[Bytes32, Unsigned, Seq] | None = None
    of: Unsigned | None = None
    """The hybrid timestamp of ``target``."""
    room: str = ""
    """Set only in a public room."""
    kind: str = "say"
    """In an encrypted message, the kind that the entry would have in a public room."""
    peer: str = ""
    """In a direct message, the name of the recipient."""


class BroadcastBody(Struct, frozen=True):
    """The body of an ``x-cast`` entry."""

    topic: str = ""
    payload: bytes = b""


class AuthorIntroduction(Struct, frozen=True):
    """
    The body of an ``open`` entry, which starts each epoch and describes its author.
    """

    name: Annotated[str, Meta(max_length=512)]
    last: tuple[int, int, bytes] | None = None
    """The epoch, sequence number and hash of the author's last known previous entry."""
    program: str = ""
    nick: str = ""
    """The nick of the node's owner, who is the default sender on that node."""


def try_decode(packed: bytes, kind: type[Value]) -> Value | None:
    """Decode msgpack as the given type, or return None if it is malformed."""
    try:
        return msgpack.decode(packed, type=kind)
    except (DecodeError, ValueError, RecursionError):
        return None


def decode_introduction(body: bytes) -> AuthorIntroduction | None:
    """
    Decode the name and nick in an ``open`` entry, or return None if it is malformed.
    """
    introduction = try_decode(body, AuthorIntroduction)
    nick = clean_nick(introduction.nick) if introduction and introduction.nick else ""
    return introduction and AuthorIntroduction(introduction.name, nick=nick)


def validate_nick(nick: str) -> str:
    """Return a nick in normalized form, or raise UsageError if it is invalid."""
    nick = unicodedata.normalize("NFC", nick)
    if not 1 <= len(nick) <= MAX_NICK_CHARACTERS:
        raise UsageError(
            f"invalid nick {nick!r}: must be 1 to {MAX_NICK_CHARACTERS} characters long"
        )
    if nick[0] in "#:~" or any(_is_invalid_in_nick(character) for character in nick):
        raise UsageError(
            f"invalid nick '{escape_invisible(nick)}': must have no spaces, commas,"
            " invisible characters or any of ! @ * ?, and must not start with #, : or ~"
        )
    return nick


def validate_token_and_tags(token: str | None, tags: str) -> None:
    """Raise UsageError if a message's token or client tags are invalid."""
    if token is not None and not 1 <= len(token) <= MAX_TOKEN_CHARACTERS:
        raise UsageError(f"a token must be 1 to {MAX_TOKEN_CHARACTERS} characters long")
    if token and token.encode(errors="replace").decode() != token:
        raise UsageError("the token is not valid Unicode")
    if not tags.isprintable():
        raise UsageError("tags cannot contain line breaks or unprintable characters")
    if len(tags.encode()) > MAX_TAGS_BYTES:
        raise UsageError(f"tags are too long (at most {MAX_TAGS_BYTES} bytes)")


def validate_text(text: str, limit: int) -> str:
    """
    Return a message's text without trailing line breaks.

    Raises:
        UsageError: The text is blank, invalid or longer than ``limit`` bytes.
    """
    text = text.rstrip("\r\n")
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise UsageError("the message is not valid Unicode") from None
    if size > limit:
        raise UsageError(f"the message is too long: {size} bytes (at most {limit})")
    if "\0" in text:
        raise UsageError("the message contains a NUL character")
    if is_blank(text):
        problem = "has no visible characters" if text else "is empty"
        raise UsageError(f"the message {problem}")
    return text


def validate_emoji(text: str) -> str:
    """Return a reaction, or raise UsageError if it is blank, too long or has spaces."""
    has_invalid = any(
        unicodedata.category(character) in INVALID_EMOJI_CATEGORIES
        for character in text
    )
    if len(text) > MAX_EMOJI_CHARACTERS or has_invalid or is_blank(text):
        raise UsageError(
            f"invalid reaction {text!r}: must be 1 to {MAX_EMOJI_CHARACTERS} characters"
            " long with no spaces"
        )
    return text


def _is_invalid_in_nick(character: str) -> bool:
    return character in ",!@*?" or is_invisible(character)


def clean_text(text: str) -> str:
    """
    Remove NUL characters from remote text. Text with nothing visible becomes empty.
    """
    return "" if is_blank(text) else text.replace("\0", "")


def clean_nick(nick: str) -> str:
    """Remove invalid characters from a remote nick, and truncate it."""
    return _clean_nick_cached(nick[: 2 * MAX_NICK_CHARACTERS])


@lru_cache(maxsize=1024)
def _clean_nick_cached(nick: str) -> str:
    """Clean a nick. The result is cached because the same few nicks keep recurring."""
    valid = [character for character in nick if not _is_invalid_in_nick(character)]
    return "".join(valid)[:MAX_NICK_CHARACTERS] or "?"


@lru_cache(maxsize=256)
def casefold_name(name: str) -> str:
    """
    Normalize a name for case-insensitive comparison, in the same way as room names.
    """
    folded = unicodedata.normalize("NFC", name).casefold()
    return unicodedata.normalize("NFC", folded)
