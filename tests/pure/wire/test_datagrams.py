"""
Our own datagrams, as acks that nobody waits for.
"""

import msgpack
import pytest

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import AuthorKey
from gossipchat.wire.datagrams import DigestTold, OwnDatagram
from gossipchat.wire.frames import UnknownFrame
from gossipchat.wire.memberlist import Ack, decode, encode

ANNA = AuthorKey(b"a" * 32)
TOLD = OwnDatagram(ANNA, DigestTold(b"d" * 32))


def ack(payload: bytes, seq_no: int = 0) -> bytes:
    return encode(Ack(seq_no, payload))


def own(fields: object, version: int = 2) -> bytes:
    packed: bytes = msgpack.packb(fields)
    return ack(b"gc" + bytes([version]) + packed)


def test_memberlist_reads_an_ack_of_a_number_that_is_never_used() -> None:
    """SeqNo 0: a struct as any other, and numbers begin at 1."""
    body = encode(TOLD)
    fields = msgpack.unpackb(body[1:], raw=True)
    assert body[0] == 2
    assert fields[b"SeqNo"] == 0
    assert fields[b"Payload"].startswith(b"gc\2")


@pytest.mark.parametrize("seq_no", [0, 1])
def test_other_acks_stay_acks(seq_no: int) -> None:
    """Of number 0 without the mark, and with it of another number."""
    payload = b"\1" if seq_no == 0 else b"gc\2"
    assert decode(ack(payload, seq_no)) == Ack(seq_no, payload)


def test_what_newer_nodes_say_is_skipped() -> None:
    """Unknown kinds and versions are named; further fields are ignored."""
    assert decode(own([99, ANNA, "anything"])) == OwnDatagram(ANNA, UnknownFrame(99))
    newer = decode(own([0, ANNA], version=3))
    assert isinstance(newer, OwnDatagram)
    assert isinstance(newer.datagram, UnknownFrame)
    assert decode(own([0, ANNA, b"d" * 32, False, "more"])) == TOLD


@pytest.mark.parametrize(
    "fields",
    [
        {},
        [],
        [0],
        ["0", ANNA],
        [0, b"short", b"d" * 32, False],
        [0, ANNA, b"d" * 31, False],
        [0, ANNA],
        [0, ANNA, b"d" * 32, 1],
        [0, ANNA, b"d" * 32, False, bytes(2000)],
    ],
)
def test_what_is_out_of_shape_is_refused(fields: object) -> None:
    """DecodeError, and nothing else."""
    with pytest.raises(DecodeError):
        decode(own(fields))


def test_what_nobody_could_read_is_not_sent() -> None:
    """The writer keeps to the reader's bounds."""
    with pytest.raises(UsageError):
        encode(OwnDatagram(ANNA, DigestTold(b"short")))
    with pytest.raises(UsageError):
        encode(OwnDatagram(ANNA, UnknownFrame(7)))
