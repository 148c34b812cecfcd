"""The names, addresses and IDs that all layers share, with their validation."""

import ipaddress
import re
import struct
from hashlib import sha256
from typing import NamedTuple, NewType

from msgspec import Struct

from gossipchat.base.errors import UsageError
from gossipchat.base.memory import cache_per_member
from gossipchat.base.stability import Stable, stable

NodeName = NewType("NodeName", str)
"""A member's name, which is unique in the cluster. Names from the network can contain
arbitrary bytes, so they are decoded with ``surrogateescape``."""

AuthorKey = NewType("AuthorKey", bytes)
"""A node's identity: its 32-byte Ed25519 public key, displayed as 64 hex digits."""

PersonId = NewType("PersonId", str)
"""A person's permanent ID, as 32 lowercase hex digits."""

ENTRY_ID_PATTERN = "([0-9a-fA-F]{64})/([0-9]{1,20})/([0-9]{1,20})"

MESSAGE_LINK_PREFIX = "gossipchat://message/"
"""What precedes the ID in a link to a message. The link names no host, because each
person opens it on their own node, and no conversation, because that may be private."""

NOTICEABLE_DELAY_MS = 10_000
"""Delay above which a message can be marked. Below it, two messages merely crossed."""
MAX_EPOCH = 2**64 - 1
MAX_PORT = 65535

MAX_SEQ = 2**62
"""The highest sequence number. Queries add arrival numbers to sequence numbers, and
SQLite silently rounds a sum of 2**63 or more."""

MAX_WALL_MS = 253_402_300_799_999
"""The last millisecond of the year 9999, which is the latest that datetime supports."""

RELAYED_PREFIX = "fd67:6f73:"
"""The private IPv6 prefix of the addresses of relayed members."""

RELAYED_PREFIX_BYTES = bytes.fromhex(RELAYED_PREFIX.replace(":", ""))


DEFAULT_PORT = 7946
"""The cluster port of an address that does not specify one, as in Serf."""


class Result(Struct, frozen=True, kw_only=True):
    """
    The result of an API request, or one item of a stream.

    Clients receive it as JSON. Only the fields that are marked ``Stable`` are promised.
    """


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
    def is_on_network(self) -> bool:
        """Whether other hosts can connect to the address."""
        return not (self.is_loopback or self.is_relayed)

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
    if match is None or text.isdigit() or not text.isprintable():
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


def clamp_wall_ms(wall_ms: int) -> int:
    """Clamp a wall time to the range that a log entry's timestamp allows."""
    return min(max(wall_ms, 0), MAX_WALL_MS)
