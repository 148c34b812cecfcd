"""
What gossipchat's nodes say to each other by UDP, as values and as bytes.

It travels in memberlist's packets, as an ack of sequence number 0. Numbers begin at
1, so no memberlist waits for that ack, and an ack that nobody waits for is dropped
in silence (an agent would log a message of an unknown type, or a user message that
Serf does not know). Its payload is ``"gc"``, a version byte, and a msgpack array
``[type, sender, *fields]``. Newer nodes may add types, and fields behind the known
ones.

A new datagram needs its class, with its type as tag, its place in ``Datagram``, and a
row in ``ROUTES`` of ``peer.py``, which says who handles it.

Datagrams are sent to members that are known to be gossipchat's. They prove the
cluster's key (where there is one), not who sent them: *sender* is its claim. So they
may hint, ask and report, and must never be the last word on anything.
"""

from typing import get_args

from msgspec import Struct

from gossipchat.errors import DecodeError
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire import frames
from gossipchat.wire.frames import ArrayMessage, Hash, Key, Seq, UnknownFrame


class DigestDatagram(ArrayMessage, frozen=True, tag=0):
    """A hash over all that I have, to a member without a link."""

    digest: Hash
    is_response: bool = False
    """Tells mine in return for yours, so it is not answered again."""


class DialBack(ArrayMessage, frozen=True, tag=1):
    """I can't open a link to *target*: let it open one to me, *asker*."""

    requester: Key
    target: Key


class _OfFeed(ArrayMessage, frozen=True):
    feed: FeedId

    def is_valid(self) -> bool:
        return len(self.feed.author) == 32 and self.feed.epoch >= 0


class ReceiptDatagram(_OfFeed, frozen=True, tag=2):
    """I have *feed* on disk from its first entry (or my floor) to *end*; 0: nothing."""

    end: Seq


class ReceiptQueryDatagram(_OfFeed, frozen=True, tag=3):
    """Do you have *feed* up to *seq*? ``ReceiptDatagram`` answers."""

    seq: Seq


Datagram = (
    DigestDatagram | DialBack | ReceiptDatagram | ReceiptQueryDatagram | UnknownFrame
)
_TYPES = {kind.__struct_config__.tag: kind for kind in get_args(Datagram)}


class DatagramMessage(Struct, frozen=True):
    """One of these in a packet, beside memberlist's messages; and the event of it."""

    sender: AuthorKey
    """Who says it, or so it claims."""
    datagram: Datagram


class SendDatagram(Struct, frozen=True):
    """Effect: send *datagram* to the member with the key *to*, if it is known."""

    to: AuthorKey
    datagram: Datagram


MAGIC, VERSION = b"gc", b"\2"
MAX_PAYLOAD_BYTES = 1024
"""Of a payload; with label and encryption it stays below one packet."""


def encode_datagram(own: DatagramMessage) -> bytes:
    """The payload. Raises UsageError when it is outside the bounds readers check."""
    return MAGIC + VERSION + frames.pack_array(own.datagram, own.sender)


def decode_datagram(payload: bytes) -> DatagramMessage | None:
    """The reverse; None: it is not marked as one of ours. Raises DecodeError."""
    if not payload.startswith(MAGIC + VERSION):
        of_another_version = DatagramMessage(AuthorKey(bytes(32)), UnknownFrame(-1))
        return of_another_version if payload.startswith(MAGIC) else None
    if len(payload) > MAX_PAYLOAD_BYTES:
        raise DecodeError(
            "datagram", len(payload), f"at most {MAX_PAYLOAD_BYTES} bytes"
        )
    match frames.unpack_array(payload[len(MAGIC) + 1 :]):
        case (tag, bytes(sender), *fields) if len(sender) == 32:
            if tag not in _TYPES:
                return DatagramMessage(AuthorKey(sender), UnknownFrame(tag))
            datagram = frames.read_array([tag, *fields], _TYPES[tag])
            return DatagramMessage(AuthorKey(sender), datagram)
    raise DecodeError("datagram", payload, "an array with type and sender")
