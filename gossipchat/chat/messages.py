"""
The kinds of entries, what their bodies say, and what a user may put into them.

A body is a msgpack map (docs/reference/wire-format.md), of which keys that we do not know are skipped.
An entry whose body makes no sense is kept and passed on; it only shows nothing.
"""

import unicodedata
from functools import lru_cache
from typing import Annotated, TypeVar

from msgspec import DecodeError, Meta, Struct, msgpack

from gossipchat.errors import UsageError
from gossipchat.log.entry import MAX_SEQ
from gossipchat.types import escape_invisible, is_blank, is_invisible

TEXT_KINDS = ("say", "emote", "notice", "topic")
"""The kinds that a user can say in a room."""

REFERRING_KINDS = ("edit", "redact", "react", "hide")
"""The kinds that are about another entry. ``hide``: an operator of the room redacts
what somebody else has said."""

TAGMSG = "tagmsg"
"""The kind of what has no text: client-only tags of IRC are all of it."""

DIRECT_MESSAGE_KINDS = ("emote", "notice", TAGMSG, "edit", "redact", "react")
"""The kinds that a private message can have, beside that of what is plainly said."""

PRIVATE = "private"
"""The kind of an encrypted entry, and of a plain message that was in one."""

ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME = "room-change", "room-key", "room-welcome"
ROOM_MESSAGE = "sealed"
PRIVATE_ROOM_KINDS = (ROOM_MESSAGE, ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME)

ROOM_KINDS = (*TEXT_KINDS, *REFERRING_KINDS, TAGMSG, "mode", "invite", "kick")
"""All kinds that a line of a room can have."""

OPTIONAL_TEXT_KINDS = ("topic", "redact", "hide", TAGMSG)

VOID = "void"
"""The kind of a line in a private room whose author had no right to it."""

BROADCAST = "x-cast"
"""The kind of what a program tells all others through the log; people see nothing."""

HISTORY_KINDS = (*TEXT_KINDS, PRIVATE)
"""The kinds that carry text of their own: what a history shows."""

EDITABLE_KINDS = ("say", "emote", "notice", PRIVATE)
REDACTABLE_KINDS = (*EDITABLE_KINDS, "react", TAGMSG)
"""What its own user may replace, or take back. (A new topic replaces the old.)"""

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
    """The body of what a user says, be it in the open or encrypted."""

    nick: str = ""
    text: str = ""
    token: Annotated[str, Meta(max_length=MAX_TOKEN_CHARACTERS)] | None = None
    tags: Annotated[str, Meta(max_length=MAX_TAGS_BYTES)] = ""
    target: tuple[Bytes32, Unsigned, Seq] | None = None
    of: Unsigned | None = None
    """The hybrid time of *target*."""
    room: str = ""
    """In an open room only."""
    kind: str = "say"
    """Where it is encrypted: the kind that its entry would have in an open room."""
    peer: str = ""
    """In a private message: whom its author wrote to, as that was typed."""


class BroadcastBody(Struct, frozen=True):
    """The body of ``x-cast``."""

    topic: str = ""
    payload: bytes = b""


class AuthorIntroduction(Struct, frozen=True):
    """The body of ``open``: what the first entry of an epoch tells of its author."""

    name: Annotated[str, Meta(max_length=512)]
    last: tuple[int, int, bytes] | None = None
    """(epoch, seq, hash) of the last entry that the author knew of itself."""
    program: str = ""
    nick: str = ""
    """Of the user who speaks there when nobody else is named."""


def try_decode(packed: bytes, kind: type[Value]) -> Value | None:
    """*packed* as a value of *kind*; None: it is none."""
    try:
        return msgpack.decode(packed, type=kind)
    except (DecodeError, ValueError, RecursionError):
        return None


def decode_introduction(body: bytes) -> AuthorIntroduction | None:
    """Name and nick that an ``open`` tells; None: it makes no sense."""
    told = try_decode(body, AuthorIntroduction)
    nick = clean_nick(told.nick) if told and told.nick else ""
    return told and AuthorIntroduction(told.name, nick=nick)


def validate_nick(nick: str) -> str:
    """*nick* as others will see it. Raises UsageError when it can't be one."""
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
    """Raises UsageError for a token, or client tags, that can't be said along."""
    if token is not None and not 1 <= len(token) <= MAX_TOKEN_CHARACTERS:
        raise UsageError(f"a token must be 1 to {MAX_TOKEN_CHARACTERS} characters long")
    if token and token.encode(errors="replace").decode() != token:
        raise UsageError("the token is not valid Unicode")
    if not tags.isprintable():
        raise UsageError("tags cannot contain line breaks or unprintable characters")
    if len(tags.encode()) > MAX_TAGS_BYTES:
        raise UsageError(f"tags are too long (at most {MAX_TAGS_BYTES} bytes)")


def validate_text(text: str, limit: int) -> str:
    """Raises UsageError for a text that is blank, invalid or above *limit* bytes."""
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
        what = "has no visible characters" if text else "is empty"
        raise UsageError(f"the message {what}")
    return text


def validate_emoji(text: str) -> str:
    """Raises UsageError unless *text* is short and without space."""
    unfit = any(
        unicodedata.category(character) in INVALID_EMOJI_CATEGORIES
        for character in text
    )
    if len(text) > MAX_EMOJI_CHARACTERS or unfit or is_blank(text):
        raise UsageError(
            f"invalid reaction {text!r}: must be 1 to {MAX_EMOJI_CHARACTERS} characters"
            " long with no spaces"
        )
    return text


def _is_invalid_in_nick(character: str) -> bool:
    return character in ",!@*?" or is_invisible(character)


def clean_text(text: str) -> str:
    """Somebody else's text; where nothing can be seen, it is empty."""
    return "" if is_blank(text) else text.replace("\0", "")


def clean_nick(nick: str) -> str:
    """Somebody else's nick: what can't be shown in one line is left out."""
    return _clean_nick_cached(nick[: 2 * MAX_NICK_CHARACTERS])


@lru_cache(maxsize=4096)
def _clean_nick_cached(nick: str) -> str:
    """The same few nicks come with every line."""
    kept = [character for character in nick if not _is_invalid_in_nick(character)]
    return "".join(kept)[:MAX_NICK_CHARACTERS] or "?"


@lru_cache(maxsize=4096)
def casefold_name(name: str) -> str:
    """What two names share when people would take them for one, as rooms' names."""
    once = unicodedata.normalize("NFC", name).casefold()
    return unicodedata.normalize("NFC", once)
