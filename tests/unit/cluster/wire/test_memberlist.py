"""Tests for encoding and decoding memberlist messages and gossipchat's datagrams."""

import pytest
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.datagrams import DatagramMessage, DeliveryQuestion
from gossipchat.cluster.wire.frames import UnknownFrame
from gossipchat.cluster.wire.memberlist import (
    NO_NAME,
    OUR_VSN,
    Ack,
    Message,
    Ping,
    Suspect,
    encode,
)
from tests.unit.cluster.wire.builders import decode_error_location, raw_message

PING, INDIRECT_PING, ACK, SUSPECT, ALIVE, DEAD = range(6)
NACK = 11

ALICE = NodeName("alice")
BOB = NodeName("bob")
ADDRESS = Address("127.0.0.1", 7946)
ALICE_ALIVE = memberlist.Alive(1, ALICE, ADDRESS, meta=b"", vsn=OUR_VSN)
SENDER = AuthorKey(b"a" * 32)
HASH = b"d" * 32
DIGEST = DatagramMessage(SENDER, DeliveryQuestion(1, 2, HASH))


def raw_datagram(array: object, version: int = 2) -> bytes:
    """Wrap a datagram in an ack with sequence number 0, without validation."""
    payload = b"gc" + raw_message(version, array, use_bin_type=True)
    return raw_message(ACK, {"Payload": payload, "SeqNo": 0})


def raw_alive(**overrides: object) -> bytes:
    fields = {
        "Addr": ADDRESS.packed,
        "Incarnation": 1,
        "Node": "alice",
        "Port": 7946,
        "Vsn": bytes(OUR_VSN),
    }
    return raw_message(ALIVE, fields | overrides)


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        # Ordinary messages.
        (raw_message(ACK, {"SeqNo": 7, "Payload": b""}), Ack(7, b"")),
        (raw_message(NACK, {"SeqNo": 2**32 - 1}), memberlist.Nack(2**32 - 1)),
        (raw_alive(), ALICE_ALIVE),
        (raw_alive(Port=0), replace(ALICE_ALIVE, address=ADDRESS._replace(port=0))),
        (b"\x08hello", memberlist.UserMessage(b"hello")),
        # Missing, nil and unknown fields.
        (raw_message(ACK, {"SeqNo": 7}), Ack(7)),
        (raw_message(ACK, {}), Ack(0)),
        (raw_message(ACK, {"SeqNo": None}), Ack(0)),
        (raw_message(ACK, {"seqno": 7}), Ack(0)),
        (raw_message(ACK, {"SeqNo": 7, "New": [1, {"deep": None}]}), Ack(7)),
        (raw_message(PING, {"SourceAddr": b"\x7f\0\0\1"}), Ping(0, NO_NAME)),
        (raw_message(PING, {"SourcePort": 7946}), Ping(0, NO_NAME)),
        (
            raw_message(DEAD, {"Incarnation": 4, "Node": "bob"}),
            memberlist.Dead(4, BOB, by=NO_NAME),
        ),
        # Other msgpack types: signed integers, str 8, bin, and an array of bytes.
        (b"\x02\x81\xa5SeqNo\xd1\x01\x2c", Ack(300)),
        (b"\x02\x81\xa5SeqNo\xd3\x00\x00\x00\x00\x00\x00\x01\x2c", Ack(300)),
        (b"\x02\x81\xd9\x05SeqNo\x07", Ack(7)),
        (
            raw_message(ACK, {b"SeqNo": 7, b"Payload": b"x"}, use_bin_type=True),
            Ack(7, b"x"),
        ),
        (
            raw_message(PING, {"Node": "bob", "SeqNo": 1}, use_bin_type=True),
            Ping(1, BOB),
        ),
        (raw_alive(Vsn=list(OUR_VSN)), ALICE_ALIVE),
        # Structs encoded as arrays.
        (
            raw_message(PING, [1, "bob", ADDRESS.packed, 7946, "alice"]),
            Ping(1, BOB, source=ADDRESS, source_node=ALICE),
        ),
        (raw_message(PING, [1, "bob"]), Ping(1, BOB)),
        (raw_message(SUSPECT, [4, "bob", "alice"]), Suspect(4, BOB, by=ALICE)),
        # Acks that only resemble gossipchat datagrams.
        (raw_message(ACK, [0, b"\1"]), Ack(0, b"\1")),
        (raw_message(ACK, [1, b"gc\2"]), Ack(1, b"gc\2")),
        # Datagrams from newer versions of gossipchat.
        (
            raw_datagram([7, SENDER, 1, 2, HASH, [], 0, False, 0, False, "new field"]),
            DIGEST,
        ),
        (raw_datagram([99, SENDER, "any"]), DatagramMessage(SENDER, UnknownFrame(99))),
        (
            raw_datagram([0, SENDER], version=3),
            DatagramMessage(AuthorKey(bytes(32)), UnknownFrame(-1)),
        ),
    ],
)
def test_every_encoding_that_a_real_peer_may_send_is_accepted(
    raw: bytes, message: Message
) -> None:
    assert memberlist.decode(raw) == message


MALFORMED_BY_LOCATION = {
    "type byte": [b"", b"\x08", *(raw_message(kind, {}) for kind in (6, 7, 10))],
    "body": [
        b"\x02",
        b"\x02\xc0",
        b"\x02\xa1x",
        b"\x02\x81\x90\x01",
        b"\x02\x80\xc0",
        b"\x02" + b"\x91" * 2000,
        b"\x02\xdf" + b"\xff" * 4,
        b"\x02\xdb\xff\0\0\0",
    ],
    "SeqNo": [
        *(raw_message(ACK, {"SeqNo": value}) for value in (-1, 2**32, True, 1.0, "1")),
        b"\x02\x81\xa5SeqNo\xd4\x01\x00",
        # This value is nested too deeply to pass to repr() for the error message.
        b"\x02\x81\xa5SeqNo" + b"\x91" * 1010 + b"\0",
    ],
    "Payload": [raw_message(ACK, {"Payload": 1})],
    "Nack": [raw_message(INDIRECT_PING, {"Target": ADDRESS.packed, "Nack": 1})],
    "Node": [
        raw_message(SUSPECT, {}),
        *(raw_alive(Node=value) for value in ("", None, 1, "x" * 513)),
    ],
    # A Vsn that is too short would crash a memberlist agent if we forwarded it.
    "Vsn": [
        raw_alive(Vsn=value) for value in (None, bytes(3), bytes(7), [256] * 6, [1], 6)
    ],
    "Addr": [raw_alive(Addr=bytes(5)), raw_alive(Port=65536)],
    "SourceAddr": [raw_message(PING, [1, "", "abc", 1])],
    "Meta": [raw_alive(Meta=bytes(513))],
    "frame": [raw_datagram({}), raw_datagram([]), raw_datagram(["0", SENDER])],
    "datagram": [
        raw_datagram([0]),
        raw_datagram([0, b"short", HASH]),
        raw_datagram([99, SENDER, bytes(2000)]),
    ],
    "DeliveryQuestion": [
        raw_datagram([7, SENDER]),
        raw_datagram([7, SENDER, 1, 2, bytes(33)]),
        raw_datagram([7, SENDER, 1, 2, b"", [[SENDER, 1, 0, [5, 4]]]]),
    ],
}


@pytest.mark.parametrize("location", MALFORMED_BY_LOCATION)
def test_malformed_message_is_rejected_with_the_location_of_the_error(
    location: str,
) -> None:
    for raw in MALFORMED_BY_LOCATION[location]:
        assert decode_error_location(memberlist.decode, raw) == location


@pytest.mark.parametrize(
    "message",
    [
        memberlist.UserMessage(b""),
        memberlist.PushPull(join=False, nodes=()),
        DatagramMessage(SENDER, DeliveryQuestion(1, 2, bytes(33))),
        DatagramMessage(SENDER, UnknownFrame(99)),
        Ack(-1),
        Ack(2**32),
        Ping(1, NodeName("x" * 513)),
        Ping(1, NodeName("\ud800")),
        Ping(1, BOB, source=Address("localhost", 1)),
        Ping(1, BOB, source=Address("127.0.0.1", 65536)),
        memberlist.IndirectPing(1, target=Address("", 1), node=BOB, nack=True),
        Suspect(1, NO_NAME, by=BOB),
        replace(ALICE_ALIVE, node=NO_NAME),
        replace(ALICE_ALIVE, incarnation=-1),
        replace(ALICE_ALIVE, meta=bytes(513)),
        replace(ALICE_ALIVE, vsn=(1, 5, 2)),
        replace(ALICE_ALIVE, vsn=(1, 5, 2, 2, 5, 256)),
    ],
)
def test_invalid_message_cannot_be_encoded(message: Message) -> None:
    with pytest.raises(UsageError):
        encode(message)


def test_empty_fields_are_encoded_as_nil_or_omitted_as_in_go() -> None:
    assert b"Meta\xc0" in encode(ALICE_ALIVE)
    assert encode(Ping(0, NO_NAME)) == raw_message(PING, {"Node": "", "SeqNo": 0})


def test_datagram_is_encoded_as_an_ack_with_sequence_number_zero() -> None:
    assert encode(DIGEST) == raw_datagram([7, SENDER, 1, 2, HASH, [], 0, False])
