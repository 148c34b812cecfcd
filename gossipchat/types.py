"""
What things are called: members, addresses, authors, feeds, entries, rooms.
At the end, two helpers that keep collections small.
"""

import ipaddress
import re
import unicodedata
from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator
from functools import lru_cache
from itertools import islice
from typing import NamedTuple, NewType, TypeVar

from gossipchat.errors import UsageError

Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")

NodeName = NewType("NodeName", str)
"""A member's name, unique in the cluster. May hold any bytes (surrogateescape)."""

AuthorKey = NewType("AuthorKey", bytes)
"""A node's identity: its Ed25519 public key, 32 bytes. In text, 64 hex digits."""

RoomName = NewType("RoomName", str)
"""A room's canonical name, with its ``#``, ``&`` or ``@``: see :func:`conversation_name`."""

_UNSEEN = ("Cc", "Cf", "Cs", "Zl", "Zp", "Zs")
"""Categories of spaces, controls and marks of format."""

_BLANK = frozenset(
    chr(point)
    for first, last in (
        *((0x034F, 0x034F), (0x115F, 0x1160), (0x17B4, 0x17B5), (0x180B, 0x180F)),
        *((0x2065, 0x2065), (0x2800, 0x2800), (0x3164, 0x3164), (0xFE00, 0xFE0F)),
        *((0xFFA0, 0xFFA0), (0xFFF0, 0xFFF8), (0x16FE4, 0x16FE4), (0x1D159, 0x1D159)),
    )
    for point in range(first, last + 1)
)
"""Letters, marks and symbols that are drawn as nothing: those of Unicode's
Default_Ignorable_Code_Point that are not ``_UNSEEN`` anyway, and blank symbols."""

MAX_ROOM_CHARACTERS = 64
MAX_NEW_PRIVATE_ROOM_CHARACTERS = 48
MAX_DIRECT_NAME_CHARACTERS = 200
MAX_EPOCH = 2**64 - 1


class Address(NamedTuple):
    """An IP address and a port. *host* is canonical text, never a DNS name."""

    host: str
    port: int

    @property
    @lru_cache(4096)  # noqa: B019
    def packed(self) -> bytes:
        """4 bytes for IPv4, 16 for IPv6; a v4-mapped address stays 16 bytes."""
        return ipaddress.ip_address(self.host).packed

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def split_host_port(text: str) -> tuple[str, int]:
    """
    ``host:port`` or ``[v6]:port`` in two; the host may be a DNS name.

    Raises UsageError with the form that is wanted.
    """
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise UsageError(f"{text!r}: write an IPv6 address as [::1]:7946")
    if not colon or not host or not (port.isascii() and port.isdigit()):
        raise UsageError(f"{text!r} is no HOST:PORT, as in 127.0.0.1:7946")
    if len(port) > 20 or int(port) > 65535:
        raise UsageError(f"{text!r}: a port is at most 65535")
    return host, int(port)


class FeedId(NamedTuple):
    """What one author wrote in one epoch (64 random bits, drawn at each start)."""

    author: AuthorKey
    epoch: int


class EntryId(NamedTuple):
    """One entry for ever: never used twice, by nobody."""

    author: AuthorKey
    epoch: int
    seq: int

    @property
    def feed(self) -> FeedId:
        return FeedId(self.author, self.epoch)

    def __str__(self) -> str:
        return f"{self.author.hex()}/{self.epoch}/{self.seq}"

    @classmethod
    def parse(cls, text: str) -> "EntryId":
        """AUTHOR/EPOCH/SEQ. Raises UsageError with the form that is wanted."""
        found = re.fullmatch("([0-9a-fA-F]{64})/([0-9]{1,20})/([0-9]{1,20})", text)
        if not found or int(found[2]) > MAX_EPOCH or int(found[3]) < 1:
            raise UsageError(
                f"{text!r} is no message id: write AUTHOR/EPOCH/SEQ,"
                " 64 hex digits and two numbers, as `say` printed it"
            )
        return cls(AuthorKey(bytes.fromhex(found[1])), int(found[2]), int(found[3]))


class Reference(NamedTuple):
    """An entry that another one is about."""

    id: EntryId
    """As it was called where the reference was made."""
    hlc: int | None = None
    """Its hybrid time: what tells it from others that bore this id before their
    feed was found to have forked. None: its author did not say."""


def is_invisible(character: str) -> bool:
    """
    Whether nobody sees *character*: two names that differ by it alone look the same,
    and a text of nothing else is empty.
    """
    return (
        character in _BLANK
        or "\U000e0000" <= character <= "\U000e0fff"  # blank, too; half a MB as a set
        or unicodedata.category(character) in _UNSEEN
    )


def is_blank(text: str) -> bool:
    """Whether there is nothing to see in *text*."""
    return all(map(is_invisible, text))


def escape_invisible(name: str) -> str:
    """*name* with all that nobody sees, but for single spaces, as ``\\ufe0f``."""
    if name.isascii() and name.isprintable():
        return name
    return "".join(
        character.encode("unicode_escape").decode()
        if character != " " and is_invisible(character)
        else character
        for character in name
    )


@lru_cache(4096)  # the same few come with every line
def room_name(text: str) -> RoomName:
    """
    The canonical room: ``lobby``, ``#Lobby`` and ``#lobby`` are one, ``#lobby``.

    NFC, case-folded, 1 to 64 characters without comma or anything invisible. Raises
    UsageError otherwise.
    """
    if text.startswith("&"):
        raise UsageError(f"{escape_invisible(text)} is a private room, not an open one")
    bare = unicodedata.normalize("NFC", text.removeprefix("#"))
    bare = unicodedata.normalize("NFC", bare.casefold())
    if not 1 <= len(bare) <= MAX_ROOM_CHARACTERS:
        raise UsageError(f"room {text!r}: a room's name has 1 to 64 characters")
    if any(character in ",#" or is_invisible(character) for character in bare):
        raise UsageError(
            f"room '{escape_invisible(text)}': no space, comma, # or invisible character"
            " inside a name"
        )
    return RoomName("#" + bare)


def any_room_name(text: str) -> RoomName:
    """The same of an open room, or with ``&`` in front of a private one."""
    if text.startswith("&"):
        return RoomName("&" + room_name("#" + text[1:])[1:])
    return room_name(text)


def new_private_room_name(text: str) -> RoomName:
    """
    ``&family``, for ``family`` too. Raises UsageError unless ``~abcd`` can be put
    behind it, by which two of one name are told apart.
    """
    if text.startswith("#"):
        raise UsageError(f"{text} is an open room, and can't become private")
    name = any_room_name("&" + text.removeprefix("&"))
    if "~" in name or len(name[1:]) > MAX_NEW_PRIVATE_ROOM_CHARACTERS:
        most = MAX_NEW_PRIVATE_ROOM_CHARACTERS
        raise UsageError(
            f"{name}: a private room's name has 1 to {most} characters, no ~"
        )
    return name


def direct_conversation_name(text: str) -> RoomName:
    """
    The canonical name of a private conversation: ``@bob``, or ``@bob@node``.

    NFC and case-folded, as rooms are. A node's name may hold spaces. Raises UsageError
    otherwise.
    """
    bare = unicodedata.normalize("NFC", text.removeprefix("@"))
    bare = unicodedata.normalize("NFC", bare.casefold())
    if not 1 <= len(bare) <= MAX_DIRECT_NAME_CHARACTERS:
        raise UsageError(f"{text!r} is nobody: write @NICK, @NODE or @NICK@NODE")
    if escape_invisible(bare) != bare:
        raise UsageError(
            f"'{escape_invisible(text)}': no invisible character in a name"
        )
    return RoomName("@" + bare)


def conversation_name(text: str) -> RoomName:
    """A room's canonical name, or with ``@`` in front a private conversation's."""
    return (
        direct_conversation_name(text) if text.startswith("@") else any_room_name(text)
    )


LOG_LEVELS = {"debug": 7, "info": 6, "warn": 4, "error": 3, "critical": 2}
"""Twisted's levels, each with syslog's priority: the smaller, the graver."""


def log_level(text: str) -> str:
    """The level that *text* means; Serf's words do, too. Raises UsageError."""
    level = text.lower()
    level = {"trace": "debug", "warning": "warn", "err": "error"}.get(level, level)
    if level not in LOG_LEVELS:
        raise UsageError(f"{text!r} is no log level; there are {', '.join(LOG_LEVELS)}")
    return level


DURATION_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)


class DurationHistogram(NamedTuple):
    """A histogram of how long something took."""

    counts: tuple[int, ...] = (0,) * (len(DURATION_BOUNDS) + 1)
    """How many fell into the span up to each of ``DURATION_BOUNDS``, and beyond."""
    seconds: float = 0.0
    """The sum of all."""

    def with_sample(self, seconds: float) -> "DurationHistogram":
        """With one more."""
        counts = list(self.counts)
        counts[bisect_left(DURATION_BOUNDS, seconds)] += 1
        return DurationHistogram(tuple(counts), self.seconds + seconds)


def batched(items: Iterable[Value], size: int) -> Iterator[tuple[Value, ...]]:
    """*many* in tuples of *size* at most, as ``itertools.batched`` of Python 3.12."""
    left = iter(items)
    while batch := tuple(islice(left, size)):
        yield batch


class BoundedDict(dict[Key, Value]):
    """A dict of at most *most* things; for a new one the oldest gives way."""

    def __init__(self, max_size: int = 1024) -> None:
        self._most = max_size

    def put(self, key: Key, value: Value) -> None:
        """Keep *value* under *key*, as the newest."""
        self.pop(key, None)
        while len(self) >= self._most:
            del self[next(iter(self))]
        self[key] = value
