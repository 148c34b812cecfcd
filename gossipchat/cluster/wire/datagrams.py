"""
gossipchat's own UDP messages, which travel inside memberlist packets.

Each message is wrapped in a memberlist ack with sequence number 0. Real sequence
numbers start at 1, and memberlist silently drops an ack that it is not waiting for. A
new message type or an unknown user message would make a Serf agent log an error.

The payload of the ack is ``b"gc"``, a version byte and the msgpack array
``[type, sender, *fields]``. Newer versions may add types and append fields.

Packet encryption shows that the sender has the cluster key, but the ``sender`` field is
not authenticated. Treat these messages as hints, never as authoritative.

To add a message, define a class with an unused tag, add it to ``Datagram``, and list
it among the types that a ``gossipchat.cluster.member.peer.Part`` receives.
"""

from typing import Annotated

from msgspec import Meta, Struct

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, AuthorKey, FeedId
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.frames import (
    U63,
    ArrayMessage,
    FeedRanges,
    HopMessage,
    Key,
    Seq,
    UnknownFrame,
)

MAGIC = b"gc"
VERSION = b"\x02"

MAX_PAYLOAD_BYTES = 1600
"""Maximum size of a payload, which is enough for a ``Routed`` frame with a whole packet
in it. Every other datagram is smaller."""

MAX_OFFERED_RANGES = 16
"""Maximum number of ranges in a ``DeliveryQuestion``. It then takes about 1,000 bytes,
which passes through tunnels that drop packets of the full size."""

_Count = Annotated[int, Meta(ge=0)]


class DialBack(ArrayMessage, frozen=True, tag=1):
    """Ask ``target`` to dial ``requester``, because dialing ``target`` has failed."""

    requester: Key
    target: Key


class _FeedDatagram(ArrayMessage, frozen=True):
    feed: FeedId

    def is_valid(self) -> bool:
        return len(self.feed.author) == 32 and self.feed.epoch >= 0


class ReceiptDatagram(_FeedDatagram, frozen=True, tag=2):
    """A delivery receipt that reports how much of a feed the sender has on disk."""

    first: Seq
    """The start of a range that the sender has without gaps. Entries that retention has
    deleted count as present."""
    end: Seq
    """The end of that range, or 0 if the sender has nothing to report."""
    tip: Annotated[bytes, Meta(max_length=32)]
    """The hash of the batch that ends at ``end``. It shows which side of a fork the
    sender has, even if neither node knows yet that the feed has forked."""
    is_rest_expired: bool = False
    """Whether the sender cannot get the entries before ``first``, because retention has
    deleted them on the way."""
    is_indirect: bool = False
    """Whether this copy was sent through other members."""


class ReceiptQueryDatagram(_FeedDatagram, frozen=True, tag=3):
    """
    Ask a member for a delivery receipt, to learn whether it has log entry ``seq``.
    """

    seq: Seq
    end: Seq
    """The last entry that the sender has. It cannot check the hash of a later one."""
    is_indirect: bool = False
    """Whether this copy was sent through other members, as its answer must be."""


class ReachabilityReply(ArrayMessage, frozen=True, tag=4):
    """The response to a request for a reachability test. It is sent only over TCP."""

    observed_host: Annotated[str, Meta(max_length=64)]
    """The IP address from which the request came."""
    is_connecting: bool
    """Whether the sender is now connecting to the address in the request. For a
    loopback address, this says that the requester needs no relays."""
    is_relayed: bool
    """Whether the sender itself cannot accept connections."""
    has_relay: bool = False
    """Whether the sender is relayed and is in contact with a relay."""


class TypingDatagram(ArrayMessage, frozen=True, tag=5):
    """An encrypted typing indicator. See ``chat.protocol.delivery``."""

    box: Annotated[bytes, Meta(max_length=512)]
    """The signed hint, sealed for the recipient."""


class TransferCall(ArrayMessage, frozen=True, tag=6):
    """
    Ask a member to open a connection for file transfers.

    A node sends this when it cannot connect to that member itself.
    """

    hop: Key
    """The node to connect to: the sender, or the relay that it has chosen."""


class DeliveryQuestion(ArrayMessage, frozen=True, tag=7):
    """Ask whether a member has the sender's entries. See ``replication.health``."""

    session: _Count
    """A random number that changes when the sender restarts."""
    serial: _Count
    digest: Annotated[bytes, Meta(max_length=32)]
    """A hash of the sender's inventory, or empty to ask about ``offers``."""
    offers: Annotated[tuple[FeedRanges, ...], Meta(max_length=MAX_OFFERED_RANGES)] = ()
    fault: _Count = 0
    """The ``LinkFault`` of the sender's links to the member."""
    is_indirect: bool = False
    """Whether the direct path has failed, so that the answer must not rely on it."""

    def is_valid(self) -> bool:
        """Check the ranges."""
        return all(map(FeedRanges.is_valid, self.offers))


class DeliveryAnswer(ArrayMessage, frozen=True, tag=8):
    """The response to a ``DeliveryQuestion``."""

    session: _Count
    """A random number that changes when the sender restarts."""
    serial: _Count
    """The serial number of the question."""
    has_all: bool
    """Whether the digests match, or the sender needs none of the offered entries."""
    seconds: Annotated[int, Meta(ge=0, lt=2**32)] = 0
    """How long the sender has waited for the entries without progress. With
    ``has_all``, it is 0 unless the wait should continue with any later entries."""
    can_store: bool = True
    fault: _Count = 0
    """The ``LinkFault`` that probably keeps the entries from the sender."""


class LatestWrite(ArrayMessage, frozen=True, tag=9):
    """Name a row of the key-value store that the recipient should have by now."""

    key: frames.RowKey
    order_key: frames.OrderKey
    run: U63

    def is_valid(self) -> bool:
        """Check the key's length in UTF-8."""
        return frames.is_valid_key(self.key)


Datagram = (
    DialBack
    | ReceiptDatagram
    | ReceiptQueryDatagram
    | ReachabilityReply
    | TypingDatagram
    | TransferCall
    | DeliveryQuestion
    | DeliveryAnswer
    | LatestWrite
    | HopMessage
    | UnknownFrame
)
_CLASSES_BY_TAG = frames.classes_by_tag(Datagram)


class DatagramMessage(Struct, frozen=True):
    """
    A datagram together with its sender.

    This is one of the messages that a packet can contain. It is also the event that a
    state machine handles when the datagram arrives.
    """

    sender: AuthorKey
    """The key that the sender claims to have."""
    datagram: Datagram
    source: Address | None = None
    """The address that a message for routing came from. It is never encoded."""


class SendDatagram(Struct, frozen=True):
    """An effect that sends a datagram to a member, if the member's key is known."""

    to: AuthorKey
    datagram: Datagram


class SendIndirectly(Struct, frozen=True, kw_only=True):
    """An effect that sends a datagram over a link to a member, and via its helper."""

    to: AuthorKey
    datagram: Datagram


def encode_datagram(message: DatagramMessage) -> bytes:
    """
    Encode a datagram as the payload of an ack.

    Raises:
        UsageError: The receiver would reject the datagram.
    """
    return MAGIC + VERSION + frames.pack_array(message.datagram, message.sender)


def decode_datagram(payload: bytes) -> DatagramMessage | None:
    """
    Decode the payload of an ack.

    Returns:
        The message, or None if the payload is not a gossipchat datagram. A datagram of
        an unknown type or version is decoded as an ``UnknownFrame``.

    Raises:
        DecodeError: The datagram is malformed or too large.
    """
    if not payload.startswith(MAGIC):
        return None
    prefix = MAGIC + VERSION
    if not payload.startswith(prefix):
        # In another version's format, we cannot even locate the sender.
        return DatagramMessage(sender=AuthorKey(bytes(32)), datagram=UnknownFrame(-1))
    if len(payload) > MAX_PAYLOAD_BYTES:
        expected = f"at most {MAX_PAYLOAD_BYTES} bytes"
        raise DecodeError("datagram", len(payload), expected)

    match frames.unpack_array(payload.removeprefix(prefix)):
        case (tag, bytes(sender), *fields) if len(sender) == 32:
            datagram: Datagram
            if tag in _CLASSES_BY_TAG:
                datagram = frames.read_array([tag, *fields], _CLASSES_BY_TAG[tag])
            else:
                datagram = UnknownFrame(tag)
            return DatagramMessage(sender=AuthorKey(sender), datagram=datagram)
    raise DecodeError("datagram", payload, "an array with a type and a sender")
