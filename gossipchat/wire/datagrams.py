"""
What gossipchat's nodes say to each other by UDP, as values and as bytes.

It travels in memberlist's packets, as an ack of sequence number 0. Numbers begin at
1, so no memberlist waits for that ack, and an ack that nobody waits for is dropped
in silence (an agent would log a message of an unknown type, or a user message that
Serf does not know). Its payload is ``"gc"``, a version byte, and a msgpack array
``[type, sender, *fields]``. Newer nodes may add types, and fields behind the known
ones.

A new datagram needs its class, its row in ``_FORMS``, its place in ``Datagram``, and a
row in ``MACHINE_OF`` of ``peer.py``, which says who handles it.

Datagrams are sent to members that are known to be gossipchat's. They prove the
cluster's key (where there is one), not who sent them: *sender* is its claim. So they
may hint, ask and report, and must never be the last word on anything.
"""

from __future__ import annotations

from msgspec import Struct

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, AuthorKey, FeedId
from gossipchat.wire.frames import (
    MAX_SEQ,
    Form,
    boolean,
    integer,
    read_epoch,
    read_key,
    read_type,
    unpack_array,
)


class DigestTold(Struct, frozen=True):
    """A hash over all that I have, to a member without a link."""

    digest: bytes
    """32 bytes."""
    answer: bool = False
    """Tells mine in return for yours, so it is not answered again."""


class DialBack(Struct, frozen=True):
    """I can't open a link to *target*: let it open one to me, *asker*."""

    asker: AuthorKey
    target: AuthorKey


class HasUpTo(Struct, frozen=True):
    """I have *feed* on disk from its first entry (or my floor) to *end*; 0: nothing."""

    feed: FeedId
    end: int


class HasAsked(Struct, frozen=True):
    """Do you have *feed* up to *seq*? ``HasUpTo`` answers."""

    feed: FeedId
    seq: int


class UnknownDatagram(Struct, frozen=True):
    """Of a newer version: skipped and counted."""

    kind: int


Datagram = DigestTold | DialBack | HasUpTo | HasAsked | UnknownDatagram


class OwnDatagram(Struct, frozen=True):
    """One of these in a packet, beside memberlist's messages."""

    sender: AuthorKey
    """Who says it, or so it claims."""
    datagram: Datagram


class SendDatagram(Struct, frozen=True):
    """Effect: send *datagram* to the member with the key *to*, if it is known."""

    to: AuthorKey
    datagram: Datagram


class DatagramReceived(Struct, frozen=True):
    """Event: a packet from *source* brought *datagram*; *sender* sent it, it claims."""

    sender: AuthorKey
    source: Address
    datagram: Datagram


UNUSED_SEQ_NO = 0
MARK = b"gc"
VERSION = 1
MAX_OWN_BYTES = 1024
"""Of a payload; with label and encryption it stays below one packet."""

NOBODY = AuthorKey(bytes(32))
"""The sender of what can't be read."""


def is_datagram(seq_no: int, payload: bytes | None) -> bool:
    """Whether an ack is none, but one of these."""
    return seq_no == UNUSED_SEQ_NO and payload is not None and payload.startswith(MARK)


def encode_datagram(own: OwnDatagram) -> bytes:
    """The payload. Raises UsageError when it is outside the bounds readers check."""
    kind = _TYPES.get(type(own.datagram))
    if kind is None:
        raise UsageError(f"{type(own.datagram).__name__} can't be sent")
    body = _FORMS[kind].pack(own.datagram, kind, own.sender)
    payload = MARK + bytes([VERSION]) + body
    if len(payload) > MAX_OWN_BYTES:
        raise UsageError(f"{len(payload)} bytes are too many for one datagram")
    return payload


def decode_datagram(payload: bytes) -> OwnDatagram:
    """What :func:`encode_datagram` wrote. Raises DecodeError."""
    if payload[len(MARK) : len(MARK) + 1] != bytes([VERSION]):
        return OwnDatagram(NOBODY, UnknownDatagram(-1))
    if len(payload) > MAX_OWN_BYTES:
        raise DecodeError("datagram", len(payload), f"at most {MAX_OWN_BYTES} bytes")
    array = unpack_array(payload[len(MARK) + 1 :])
    if len(array) < 2:
        raise DecodeError("datagram", payload, "an array with type and sender")
    kind, sender = read_type(array[0]), AuthorKey(read_key(array[1]))
    form = _FORMS.get(kind)
    return OwnDatagram(sender, form.read(array[2:]) if form else UnknownDatagram(kind))


_FORMS = {
    0: Form(DigestTold, read_key, boolean("answer")),
    1: Form(DialBack, read_key, read_key),
    2: Form(
        HasUpTo,
        *(read_key, read_epoch, integer("end", 0, MAX_SEQ)),
        make=lambda author, epoch, end: HasUpTo(FeedId(author, epoch), end),
        take=lambda told: (*told.feed, told.end),
    ),
    3: Form(
        HasAsked,
        *(read_key, read_epoch, integer("seq", 1, MAX_SEQ)),
        make=lambda author, epoch, seq: HasAsked(FeedId(author, epoch), seq),
        take=lambda asked: (*asked.feed, asked.seq),
    ),
}
_TYPES = {form.message: kind for kind, form in _FORMS.items()}
