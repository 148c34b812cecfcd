"""
What the body of an entry says, by kind: bytes <-> values.

A body is a msgpack map; keys that we do not know stay untouched, for the body
is what its author signed. Bodies of others are read leniently: an entry whose
body makes no sense is kept and passed on like any other, it only shows nothing.

    say, emote, notice   {room, nick, text, token?, tags?}
    topic                {room, nick, text, token?}
    edit, redact, react, hide
                         {room, nick, text, target: [author, epoch, seq], of?, token?}
    x-cast               {topic, payload}: from program to program, in no room
    open                 {name, nick, x25519, last: [epoch, seq, hash] | nil, program}
    private              see ``private``; in it
                         {kind, nick, peer, text, target?, of?, token?, tags?}
    sealed               see ``room_keys``; in it
                         {kind?, nick, text, target?, of?, token?, tags?}

*of* is the hybrid time of *target*.
"""

import unicodedata
from base64 import b64encode
from functools import lru_cache
from typing import Any, NamedTuple

import msgpack
from msgspec import Struct

from gossipchat.errors import UsageError
from gossipchat.log.entry import MAX_HLC
from gossipchat.types import (
    MAX_EPOCH,
    AuthorKey,
    EntryId,
    Reference,
    RoomName,
    is_blank,
    is_invisible,
    room_name,
    written_out,
)

SPOKEN = ("say", "emote", "notice", "topic")
"""The kinds that a user can say in a room."""

REFERRING = ("edit", "redact", "react", "hide")
"""The kinds that are about another entry. ``hide``: an operator of the room redacts
what somebody else has said."""

TAGS_ALONE = "tagmsg"
"""The kind of what has no text: client-only tags of IRC are all of it."""

SEALED = ("emote", "notice", TAGS_ALONE, *REFERRING)
"""The kinds that a private message can have, beside that of what is plainly said."""

PRIVATE = "private"
"""The kind of an encrypted entry, and of a plain message that was in one."""

ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME = "room-change", "room-key", "room-welcome"
ROOM_LINE = "sealed"
OF_PRIVATE_ROOMS = (ROOM_LINE, ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME)

IN_PRIVATE_ROOMS = (*SPOKEN, *REFERRING, TAGS_ALONE, "mode", "invite", "kick")
"""The kinds that a line of a private room can have once it is opened."""

VOID = "void"
"""Its kind instead when it does not count, since its author was removed before."""

CAST = "x-cast"
"""The kind of what a program tells all others through the log; people see nothing."""

SHOWN = (*SPOKEN, PRIVATE)
"""The kinds that carry text of their own: what a history shows."""

EDITABLE = ("say", "emote", "notice", PRIVATE)
REDACTABLE = (*EDITABLE, "react", TAGS_ALONE)
"""What its own user may replace, or take back. (A new topic replaces the old.)"""

MAX_EMOJI_CHARACTERS = 32
UNFIT_IN_EMOJI = ("Cc", "Cs", "Zs", "Zl", "Zp")
MAX_NICK_CHARACTERS = 32
MAX_TOKEN_CHARACTERS = 64
MAX_TAGS_BYTES = 4094


class Meaning(NamedTuple):
    """What an entry means to a reader; empty where it says nothing."""

    room: RoomName | None
    nick: str
    """Who says it; in a ``x-cast`` its topic."""
    text: str
    """In a ``x-cast`` its payload, base64."""
    token: str | None
    target: Reference | None = None
    kind: str = ""
    """In a private message: what it would be in a room."""
    peer: str = ""
    """In a private message: whom its author wrote to, as that was typed."""
    tags: str = ""


class AuthorIntroduction(Struct, frozen=True):
    """What the first entry of an epoch tells of its author."""

    name: str
    x25519: bytes
    """The key that private messages to this node are encrypted with, 32 bytes."""
    last: tuple[int, int, bytes] | None
    """(epoch, seq, hash) of the last entry that the author knew of itself."""
    program: str
    nick: str = ""
    """Of the user who speaks there when nobody else is named."""


def spoken_body(
    room: RoomName,
    nick: str,
    text: str,
    token: str | None,
    target: Reference | None = None,
    tags: str = "",
) -> bytes:
    """The body of what a user says, or does to *target*."""
    extras = _extras(token, target, tags)
    return _packed({"nick": nick, "room": room, "text": text, **extras})


def private_text(
    kind: str,
    nick: str,
    peer: str,
    text: str,
    token: str | None = None,
    target: Reference | None = None,
    tags: str = "",
) -> bytes:
    """What is encrypted in a private message from *nick* to *peer*."""
    fields: dict[str, object] = {"kind": kind, "nick": nick, "peer": peer, "text": text}
    return _packed({**fields, **_extras(token, target, tags)})


def sealed_text(
    kind: str,
    nick: str,
    text: str,
    token: str | None,
    target: Reference | None,
    tags: str,
) -> bytes:
    """What is encrypted in a line of a private room."""
    fields = {"nick": nick, "text": text, **_extras(token, target, tags)}
    return _packed(fields if kind == "say" else {**fields, "kind": kind})


def _extras(
    token: str | None, target: Reference | None, tags: str
) -> dict[str, object]:
    fields: dict[str, object] = {} if token is None else {"token": token}
    if tags:
        fields["tags"] = tags
    if target is not None:
        fields["target"] = list(target.id)
        if target.hlc is not None:
            fields["of"] = target.hlc
    return fields


def cast_body(topic: str, payload: bytes) -> bytes:
    """The body of ``x-cast``."""
    return _packed({"payload": payload, "topic": topic})


def opening_body(opening: AuthorIntroduction) -> bytes:
    """The body of ``open``."""
    last = None if opening.last is None else list(opening.last)
    return _packed(
        {
            "last": last,
            "name": opening.name,
            "nick": opening.nick,
            "program": opening.program,
            "x25519": opening.x25519,
        }
    )


def meaning(kind: str, body: bytes) -> Meaning:
    """What *body* says to everybody, as far as it can be read. Never raises."""
    if kind in (PRIVATE, VOID) or kind in OF_PRIVATE_ROOMS:
        return NOTHING
    fields = _fields(body)
    if fields is None:
        return NOTHING
    if kind == "open":
        return Meaning(None, clean_nick(fields.get("name")), "", None)
    if kind == CAST:
        topic, payload = fields.get("topic"), fields.get("payload")
        if not isinstance(topic, str) or not isinstance(payload, bytes):
            return NOTHING
        return Meaning(None, topic, b64encode(payload).decode(), None)
    return Meaning(
        _room_or_none(fields.get("room")),
        clean_nick(fields.get("nick")),
        _text(fields.get("text")),
        _token_or_none(fields.get("token")),
        _target_or_none(fields),
        tags=_tags(fields.get("tags")),
    )


def private_meaning(plain: bytes) -> Meaning:
    """What an opened private message says; it stands in no room. Never raises."""
    fields = _fields(plain)
    if fields is None:
        return NOTHING
    kind, peer = fields.get("kind"), fields.get("peer")
    return Meaning(
        None,
        clean_nick(fields.get("nick")),
        _text(fields.get("text")),
        _token_or_none(fields.get("token")),
        _target_or_none(fields),
        kind if kind in SEALED else PRIVATE,
        clean_nick(peer),
        _tags(fields.get("tags")),
    )


def sealed_meaning(plain: bytes) -> Meaning | None:
    """What an opened line of a private room says; None: nothing that we know."""
    fields = _fields(plain)
    if fields is None or fields.get("kind", "say") not in IN_PRIVATE_ROOMS:
        return None
    return Meaning(
        None,
        clean_nick(fields.get("nick")),
        _text(fields.get("text")),
        _token_or_none(fields.get("token")),
        _target_or_none(fields),
        fields.get("kind", "say"),
        tags=_tags(fields.get("tags")),
    )


def read_opening(body: bytes) -> AuthorIntroduction | None:
    """What an ``open`` tells of its author, but for its last entry; None: nothing."""
    fields = _fields(body)
    key = None if fields is None else fields.get("x25519")
    if fields is None or not isinstance(key, bytes) or len(key) != 32:
        return None
    name, nick = fields.get("name"), fields.get("nick")
    if not isinstance(name, str):
        return None
    return AuthorIntroduction(name, key, None, "", clean_nick(nick) if nick else "")


def _fields(body: bytes) -> dict[str, Any] | None:
    try:
        fields = msgpack.unpackb(body, max_map_len=64, strict_map_key=True)
    except (ValueError, msgpack.UnpackException, RecursionError):
        return None
    return fields if isinstance(fields, dict) else None


def checked_nick(nick: str) -> str:
    """*nick* as others will see it. Raises UsageError when it can't be one."""
    nick = unicodedata.normalize("NFC", nick)
    if not 1 <= len(nick) <= MAX_NICK_CHARACTERS:
        raise UsageError(
            f"nick {nick!r}: a nick has 1 to {MAX_NICK_CHARACTERS} characters"
        )
    if nick[0] in "#:~" or any(_unfit_in_nick(character) for character in nick):
        raise UsageError(
            f"nick '{written_out(nick)}': no space, comma, ! @ * ? or invisible"
            " character in a nick, and no # : ~ in front"
        )
    return nick


def checked_token(token: str | None) -> str | None:
    """Raises UsageError for a token that is empty or too long."""
    if token is not None and not 1 <= len(token) <= MAX_TOKEN_CHARACTERS:
        raise UsageError(f"a token has 1 to {MAX_TOKEN_CHARACTERS} characters")
    return token


def checked_tags(tags: str) -> str:
    """Raises UsageError for client tags that are too long or not in one line."""
    if len(tags.encode()) > MAX_TAGS_BYTES:
        raise UsageError(f"tags: at most {MAX_TAGS_BYTES} bytes can be said along")
    if not tags.isprintable():
        raise UsageError("tags: they stand in one line")
    return tags


def checked_text(text: str, limit: int) -> str:
    """
    Raises UsageError for a text that is unwritable, above *limit* bytes, or in which
    nothing can be seen.
    """
    text = text.rstrip("\r\n")
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise UsageError("the text is not valid Unicode") from None
    if size > limit:
        raise UsageError(
            f"the text has {size} bytes; at most {limit} can be said at once"
        )
    if "\0" in text:
        raise UsageError("the text holds a NUL character")
    if is_blank(text):
        what = "nothing in the text can be seen" if text else "the text is empty"
        raise UsageError(f"there is nothing to say: {what}")
    return text


def checked_emoji(text: str) -> str:
    """Raises UsageError unless *text* is short and without space."""
    unfit = any(unicodedata.category(character) in UNFIT_IN_EMOJI for character in text)
    if len(text) > MAX_EMOJI_CHARACTERS or unfit or is_blank(text):
        raise UsageError(
            f"{text!r} is no emoji: 1 to {MAX_EMOJI_CHARACTERS} characters, no space"
        )
    return text


def _unfit_in_nick(character: str) -> bool:
    return character in ",!@*?" or is_invisible(character)


def clean_nick(nick: object) -> str:
    """Somebody else's nick: what can't be shown in one line is left out."""
    if not isinstance(nick, str):
        return "?"
    return _cleaned(nick[: 2 * MAX_NICK_CHARACTERS])


@lru_cache(maxsize=4096)
def folded(name: str) -> str:
    """What two names share when people would take them for one, as rooms' names."""
    once = unicodedata.normalize("NFC", name).casefold()
    return unicodedata.normalize("NFC", once)


@lru_cache(maxsize=4096)
def _cleaned(nick: str) -> str:
    """The same few nicks come with every line."""
    kept = [character for character in nick if not _unfit_in_nick(character)]
    return "".join(kept)[:MAX_NICK_CHARACTERS] or "?"


def _room_or_none(room: object) -> RoomName | None:
    if not isinstance(room, str):
        return None
    try:
        return room_name(room)
    except UsageError:
        return None


def _tags(tags: object) -> str:
    if not isinstance(tags, str) or len(tags) > MAX_TAGS_BYTES:
        return ""
    return tags if tags.isprintable() else ""


def _token_or_none(token: object) -> str | None:
    fits = isinstance(token, str) and len(token) <= MAX_TOKEN_CHARACTERS
    return token if isinstance(token, str) and fits else None


def _target_or_none(fields: dict[str, Any]) -> Reference | None:
    target, hlc = fields.get("target"), fields.get("of")
    if not isinstance(target, list) or len(target) != 3:
        return None
    author, epoch, seq = target
    if not isinstance(author, bytes) or len(author) != 32:
        return None
    if type(epoch) is not int or type(seq) is not int:
        return None
    if not 0 <= epoch <= MAX_EPOCH or not 1 <= seq < 2**63:
        return None
    told = type(hlc) is int and 0 <= hlc <= MAX_HLC
    return Reference(EntryId(AuthorKey(author), epoch, seq), hlc if told else None)


def _text(text: object) -> str:
    """Somebody else's text; where nothing can be seen, it is empty."""
    if not isinstance(text, str) or is_blank(text):
        return ""
    return text.replace("\0", "")


def _packed(fields: dict[str, object]) -> bytes:
    packed: bytes = msgpack.packb(dict(sorted(fields.items())))
    return packed


NOTHING = Meaning(None, "?", "", None)
