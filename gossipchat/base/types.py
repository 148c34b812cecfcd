"""
Basic types shared by all layers: names, addresses and IDs, with their validation.

The module also has a few small utilities, including ``BoundedDict``.
"""

import ipaddress
import re
import struct
import unicodedata
from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator
from functools import lru_cache
from hashlib import sha256
from itertools import islice
from typing import NamedTuple, NewType, TypeVar

from msgspec import Struct

from gossipchat.base.errors import UsageError
from gossipchat.base.memory import cache_per_member
from gossipchat.base.stability import Stable, stable

Key = TypeVar("Key", bound=Hashable)
Value = TypeVar("Value")

_FILE_EXTENSION = re.compile(r"(?:\.tar)?\.[^.\s]{1,15}\Z")

NodeName = NewType("NodeName", str)
"""A member's name, which is unique in the cluster. Names from the network can contain
arbitrary bytes, so they are decoded with ``surrogateescape``."""

AuthorKey = NewType("AuthorKey", bytes)
"""A node's identity: its 32-byte Ed25519 public key, displayed as 64 hex digits."""

RoomName = NewType("RoomName", str)
"""The canonical name of a room. It starts with ``#`` for a public room or ``&`` for a
private room. See ``any_room_name``."""

ENTRY_ID_PATTERN = "([0-9a-fA-F]{64})/([0-9]{1,20})/([0-9]{1,20})"

MESSAGE_LINK_PREFIX = "gossipchat://message/"
"""What precedes the ID in a link to a message. The link names no host, because each
person opens it on their own node, and no conversation, because that may be private."""

NOTICEABLE_DELAY_MS = 10_000
"""Delay above which a message can be marked. Below it, two messages merely crossed."""

MAX_ROOM_CHARACTERS = 64
MAX_NEW_PRIVATE_ROOM_CHARACTERS = 48
MAX_EPOCH = 2**64 - 1
MAX_PORT = 65535

MAX_SEQ = 2**62
"""The highest sequence number. Queries add arrival numbers to sequence numbers, and
SQLite silently rounds a sum of 2**63 or more."""

RELAYED_PREFIX = "fd67:6f73:"
"""The private IPv6 prefix of the addresses of relayed members."""

RELAYED_PREFIX_BYTES = bytes.fromhex(RELAYED_PREFIX.replace(":", ""))


DEFAULT_PORT = 7946
"""The cluster port of an address that does not specify one, as in Serf."""

IDLE_TIMEOUT_VARIABLE = "GOSSIPCHAT_IDLE_TIMEOUT"
"""Environment variable that makes a node exit after this many seconds without a user.
``gossipchat chat`` sets it for a node that it starts."""

AWAIT_TEAM_VARIABLE = "GOSSIPCHAT_AWAIT_TEAM"
"""Environment variable that keeps a node off the network while it has neither a team
nor a cluster key. Its network options take effect once it creates or joins a team."""

_INVISIBLE_CATEGORIES = ("Cc", "Cf", "Cs", "Zl", "Zp", "Zs")
"""Unicode categories of control, format, surrogate and separator characters."""

_BLANK_RANGES = (
    (0x034F, 0x034F),  # combining grapheme joiner
    (0x115F, 0x1160),  # Hangul fillers
    (0x17B4, 0x17B5),  # Khmer inherent vowels
    (0x180B, 0x180F),  # Mongolian variation selectors
    (0x2065, 0x2065),  # reserved
    (0x2800, 0x2800),  # blank Braille pattern
    (0x3164, 0x3164),  # Hangul filler
    (0xFE00, 0xFE0F),  # variation selectors
    (0xFFA0, 0xFFA0),  # halfwidth Hangul filler
    (0xFFF0, 0xFFF8),  # reserved
    (0x16FE4, 0x16FE4),  # Khitan small script filler
    (0x1D159, 0x1D159),  # null notehead
)
"""Code points that render as nothing but are not in ``_INVISIBLE_CATEGORIES``: the rest
of Unicode's Default_Ignorable_Code_Point property, and a few blank symbols."""

_BLANK_CHARACTERS = frozenset(
    chr(code_point)
    for first, last in _BLANK_RANGES
    for code_point in range(first, last + 1)
)


class Result(Struct, frozen=True, kw_only=True):
    """
    The result of an API request, or one item of a stream.

    Clients receive it as JSON. Only the fields that are marked ``Stable`` are promised.
    """


# --- Addresses ------------------------------------------------------------------------


class Address(NamedTuple):
    """An IP address and port. ``host`` is in canonical form and is never a DNS name."""

    host: Stable[str]
    port: Stable[int]

    @property
    def packed(self) -> bytes:
        """The IP address as 4 bytes for IPv4, or 16 for IPv6 (even if IPv4-mapped)."""
        return _pack_host(self.host)

    @property
    @stable
    def is_relayed(self) -> bool:
        """Whether the address stands for a member that cannot accept connections."""
        return self.host.startswith(RELAYED_PREFIX)

    @property
    def is_loopback(self) -> bool:
        """Whether the address refers to the local host."""
        return self.host.startswith("127.") or self.host == "::1"

    @property
    def is_private(self) -> bool:
        """Whether the address is in a private range, such as 10.0.0.0/8."""
        return _is_private_host(self.host)

    def __str__(self) -> str:
        """Format the address as ``host:port``, with brackets around an IPv6 host."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


@cache_per_member(len)
def _pack_host(host: str) -> bytes:
    return ipaddress.ip_address(host).packed


_PRIVATE_NETWORKS = tuple(
    ipaddress.ip_network(network)
    for network in (
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"),
        *("100.64.0.0/10", "169.254.0.0/16", "fc00::/7"),
    )
)


@cache_per_member(len)
def _is_private_host(host: str) -> bool:
    address = ipaddress.ip_address(host)
    return any(address in network for network in _PRIVATE_NETWORKS)


@cache_per_member(len)
def relayed_address(key: AuthorKey) -> Address:
    """
    Return the address that a member advertises while it cannot accept connections.

    The address is derived from the member's key, so it is unique and survives a change
    of network. It is only a name: packets for it are delivered by ``routing``.
    """
    packed = RELAYED_PREFIX_BYTES + sha256(key).digest()[:12]
    return Address(str(ipaddress.IPv6Address(packed)), DEFAULT_PORT)


_ADDRESS_PATTERN = re.compile(
    r"(?:\[(?P<bracketed>[^\[\]\s]+)\]|(?P<plain>[^\[\]:/\s]+))(?::(?P<port>[0-9]+))?"
)


def split_host_port(text: str) -> tuple[str, int]:
    """
    Split a cluster address into a host and a port, which defaults to ``DEFAULT_PORT``.

    The forms are ``host``, ``host:port``, ``ipv6``, ``[ipv6]`` and ``[ipv6]:port``. The
    host may be a DNS name. It is not resolved.

    Raises:
        UsageError: The text is not in any of these forms, or the port is out of range.
    """
    # Text such as ::1:7946 is a valid IPv6 address, but is almost surely a mistake.
    without_port = text.removesuffix(f":{DEFAULT_PORT}")
    if without_port != text and _is_ipv6(without_port):
        raise UsageError(
            f"ambiguous address {text!r}: put the IPv6 address in brackets, as in"
            f" [{without_port}]:{DEFAULT_PORT}"
        )
    if _is_ipv6(text):
        return text, DEFAULT_PORT
    match = _ADDRESS_PATTERN.fullmatch(text)
    # The resolver would read a lone port number as an IPv4 address, such as 0.0.31.10.
    if match is None or text.isdigit():
        raise UsageError(
            f"invalid address {text!r}: expected HOST or HOST:PORT, as in 10.0.0.1,"
            " 10.0.0.1:7946 or [::1]:7946"
        )
    port = match["port"] or str(DEFAULT_PORT)
    # Check the length first, because int() raises ValueError for very long numbers.
    if len(port) > 20 or int(port) > MAX_PORT:
        raise UsageError(
            f"invalid address {text!r}: the port must be at most {MAX_PORT}"
        )
    return match["bracketed"] or match["plain"], int(port)


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


# --- IDs ------------------------------------------------------------------------------


class FeedId(NamedTuple):
    """
    The ID of a feed, which is the log that one author writes during one epoch.

    The epoch is a random 64-bit number. A node keeps it across restarts, and chooses a
    new one if it finds that it was restored from a backup or cloned.
    """

    author: AuthorKey
    epoch: int

    def entry(self, seq: int) -> "EntryId":
        """Return the ID of the feed's entry with this sequence number."""
        return EntryId(self.author, self.epoch, seq)


class EntryId(NamedTuple):
    """The globally unique ID of a log entry: its feed and its sequence number."""

    author: AuthorKey
    epoch: int
    seq: int

    @property
    def feed(self) -> FeedId:
        """The ID of the feed that contains the entry."""
        return FeedId(self.author, self.epoch)

    def __str__(self) -> str:
        """Format the ID as ``AUTHOR/EPOCH/SEQ``, with the author in hex."""
        return f"{self.author.hex()}/{self.epoch}/{self.seq}"

    @property
    def link(self) -> str:
        """The link to the message that has this ID."""
        return f"{MESSAGE_LINK_PREFIX}{self}"

    @classmethod
    @stable
    def parse(cls, text: str) -> "EntryId":
        """
        Parse an ID of the form ``AUTHOR/EPOCH/SEQ``, or a link to a message.

        Raises:
            UsageError: The text is not a valid ID.
        """
        match = re.fullmatch(ENTRY_ID_PATTERN, text.removeprefix(MESSAGE_LINK_PREFIX))
        if match:
            author = AuthorKey(bytes.fromhex(match[1]))
            entry_id = cls(author=author, epoch=int(match[2]), seq=int(match[3]))
            if entry_id.epoch <= MAX_EPOCH and entry_id.seq >= 1:
                return entry_id
        raise UsageError(
            f"invalid message ID {text!r}: expected AUTHOR/EPOCH/SEQ"
            " (64 hex digits and two numbers), as printed by `say --json`"
        )


class SortPosition(NamedTuple):
    """
    A message's position in the order that all nodes agree on.

    Unlike an ID, a position can be located without the message. It therefore still
    bounds a page of history after retention has deleted the message.
    """

    order_key: int
    id: EntryId

    def __str__(self) -> str:
        """Format the position as a *sort key*: a string that sorts the same way."""
        author, epoch, seq = self.id
        return f"{self.order_key:016x}{author.hex()}{epoch:016x}{seq:016x}"

    @classmethod
    def parse(cls, text: str) -> "SortPosition | None":
        """Parse a sort key, or return None if the text is not one."""
        if not re.fullmatch("[0-9a-f]{112}", text):
            return None
        order_key, author, epoch, seq = struct.unpack(">Q32sQQ", bytes.fromhex(text))
        return cls(order_key=order_key, id=EntryId(author=author, epoch=epoch, seq=seq))


PageBound = EntryId | SortPosition
"""The message just before or just after a page of history."""


class Reference(NamedTuple):
    """A reference from one entry to another, such as from an edit to its message."""

    id: EntryId
    """The target's ID on the node that created the reference."""
    order_key: int | None = None
    """The target's order key, or None if the reference omits it. If the target's
    feed has forked, this distinguishes entries that originally had the same ID."""


# --- Invisible characters -------------------------------------------------------------


def is_invisible(character: str) -> bool:
    """
    Return whether a character is whitespace or renders as nothing.

    Such characters can make two different names look the same.
    """
    return (
        character in _BLANK_CHARACTERS
        # Tags and variation selectors. As a set, this range would take 0.5 MB.
        or "\U000e0000" <= character <= "\U000e0fff"
        or unicodedata.category(character) in _INVISIBLE_CATEGORIES
    )


def is_blank(text: str) -> bool:
    """Return whether a string has no visible characters."""
    return all(map(is_invisible, text))


def escape_invisible(name: str) -> str:
    r"""Replace invisible characters, except spaces, with escapes such as ``\ufe0f``."""
    if name.isascii() and name.isprintable():
        return name
    return "".join(map(_escape_if_invisible, name))


def shorten_file_name(name: str, max_bytes: int, suffix: str = "") -> str:
    """
    Fit a file name into a number of bytes, keeping its start and its extension.

    ``suffix`` is inserted before the extension, as in ``logs (1).tar.gz``.
    """
    extension = _FILE_EXTENSION.search(name, 1)
    split = extension.start() if extension else len(name)
    ending = suffix + name[split:]
    stem = name[:split].encode()[: max_bytes - len(ending.encode())]
    return stem.decode(errors="ignore") + ending


def _escape_if_invisible(character: str) -> str:
    if character != " " and is_invisible(character):
        return character.encode("unicode_escape").decode()
    return character


# --- Conversation names ---------------------------------------------------------------


# Cached because every message names its room, and few rooms are active at a time.
@lru_cache(maxsize=1024)
def room_name(text: str) -> RoomName:
    """
    Return the canonical name of a public room.

    The name is casefolded and normalized to NFC, so ``lobby``, ``#Lobby`` and
    ``#lobby`` all become ``#lobby``.

    Raises:
        UsageError: The name starts with ``&``, is empty or too long, or contains a
            comma, a second ``#`` or an invisible character.
    """
    if text.startswith("&"):
        raise UsageError(
            f"{escape_invisible(text)} is a private room; a public room is required"
        )
    name = _normalize(text.removeprefix("#"))
    if not 1 <= len(name) <= MAX_ROOM_CHARACTERS:
        raise UsageError(
            f"invalid room name {text!r}:"
            f" it must have 1 to {MAX_ROOM_CHARACTERS} characters"
        )
    if any(character in ",#" or is_invisible(character) for character in name):
        raise UsageError(
            f"invalid room name '{escape_invisible(text)}':"
            " it cannot contain spaces, commas, # or invisible characters"
        )
    return RoomName("#" + name)


def any_room_name(text: str) -> RoomName:
    """
    Return the canonical name of a room, which is private if it starts with ``&``.

    Raises:
        UsageError: The name is invalid. See ``room_name`` for the rules.
    """
    if text.startswith("&"):
        public_name = room_name("#" + text.removeprefix("&"))
        return RoomName("&" + public_name.removeprefix("#"))
    return room_name(text)


def new_private_room_name(text: str) -> RoomName:
    """
    Return the canonical name for a private room that is about to be created.

    The leading ``&`` is optional. Private rooms with the same name are distinguished by
    a suffix such as ``~abcd``, so a new name has to leave space for one.

    Raises:
        UsageError: The name is invalid, too long, starts with ``#`` or contains ``~``.
    """
    if text.startswith("#"):
        raise UsageError(f"{text} is a public room and cannot be made private")
    name = any_room_name("&" + text.removeprefix("&"))
    if "~" in name or len(name.removeprefix("&")) > MAX_NEW_PRIVATE_ROOM_CHARACTERS:
        raise UsageError(
            f"invalid private room name {name}: it must have 1 to"
            f" {MAX_NEW_PRIVATE_ROOM_CHARACTERS} characters and cannot contain ~"
        )
    return name


def _normalize(name: str) -> str:
    # Casefolding can decompose characters, so normalize again afterward.
    casefolded = unicodedata.normalize("NFC", name).casefold()
    return unicodedata.normalize("NFC", casefolded)


# --- Logging and metrics --------------------------------------------------------------

LOG_LEVELS = {"debug": 7, "info": 6, "warn": 4, "error": 3, "critical": 2}
"""Twisted's log levels and their syslog priorities. Lower numbers are more severe."""

_LOG_LEVEL_ALIASES = {"trace": "debug", "warning": "warn", "err": "error"}


def log_level(text: str) -> str:
    """
    Convert a log level name, including one of Serf's, to a key of ``LOG_LEVELS``.

    Raises:
        UsageError: The level is unknown.
    """
    level = text.lower()
    level = _LOG_LEVEL_ALIASES.get(level, level)
    if level not in LOG_LEVELS:
        choices = ", ".join(LOG_LEVELS)
        raise UsageError(f"unknown log level {text!r}; choose one of {choices}")
    return level


FILES_NEARLY_FULL = 0.75
"""The part of the quota for attachments above which the status has a warning."""

DURATION_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0)
"""Upper bounds of the buckets of a ``DurationHistogram``, in seconds."""


class FileUsage(NamedTuple):
    """How much of the quota for attachments is in use."""

    files: int = 0
    used_bytes: int = 0
    max_bytes: int = 0
    evictions: int = 0
    """The number of files that have been evicted since startup."""
    persistent_bytes: int = 0
    """The part of ``used_bytes`` that is this node's uploads and replicas, including
    the replicas that are still arriving."""

    @property
    def is_nearly_full(self) -> bool:
        """
        Whether uploads and replicas take up so much of the quota that they may expire.

        The status then shows a warning. Until then, only downloads are evicted.
        """
        return self.persistent_bytes > self.max_bytes * FILES_NEARLY_FULL


class DurationHistogram(NamedTuple):
    """An immutable histogram of durations."""

    counts: tuple[int, ...] = (0,) * (len(DURATION_BOUNDS) + 1)
    """Number of samples in each bucket. The last bucket has no upper bound."""
    seconds: float = 0.0
    """The sum of all samples."""

    def with_sample(self, seconds: float) -> "DurationHistogram":
        """Return a copy of the histogram with one more sample."""
        counts = list(self.counts)
        counts[bisect_left(DURATION_BOUNDS, seconds)] += 1
        return DurationHistogram(counts=tuple(counts), seconds=self.seconds + seconds)


# --- Collections ----------------------------------------------------------------------


def batched(items: Iterable[Value], size: int) -> Iterator[tuple[Value, ...]]:
    """Yield tuples of up to ``size`` items, like Python 3.12's itertools.batched."""
    iterator = iter(items)
    while chunk := tuple(islice(iterator, size)):
        yield chunk


class BoundedDict(dict[Key, Value]):
    """
    A dict that evicts its oldest items to stay within a size limit.

    Add items with ``put``. Ordinary item assignment does not enforce the limit, so use
    it only to update an existing item without making it the newest.
    """

    def __init__(self, max_size: int = 1024) -> None:
        """Create an empty dict that holds at most ``max_size`` items."""
        super().__init__()
        self.max_size = max_size

    def put(self, key: Key, value: Value) -> None:
        """Store a value as the newest item, evicting the oldest if the dict is full."""
        self.pop(key, None)
        while len(self) >= self.max_size:
            self.pop_oldest()
        self[key] = value

    def pop_oldest(self) -> tuple[Key, Value]:
        """Remove the oldest item of a non-empty dict, and return its key and value."""
        key = next(iter(self))
        return key, self.pop(key)


def hash_arguments(arguments: Iterable[str]) -> str:
    """Return a short hash for comparing command lines, which may contain secrets."""
    joined = "\0".join(arguments).encode(errors="backslashreplace")
    return sha256(joined).hexdigest()[:8]
