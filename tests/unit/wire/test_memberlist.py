"""memberlist's messages, one at a time, and our own datagrams among them."""

import pytest
from msgspec.structs import replace

from gossipchat.errors import UsageError
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.datagrams import DatagramMessage, DigestDatagram
from gossipchat.wire.frames import UnknownFrame
from gossipchat.wire.memberlist import OUR_VSN, Ack, Message, Ping, Suspect, encode
from tests.unit.wire.builders import decode_error_location, packed

ALICE, BOB, NOBODY = map(NodeName, ("alice", "bob", ""))
HERE = Address("127.0.0.1", 7946)
ALIVE = memberlist.Alive(1, ALICE, HERE, b"", OUR_VSN)
ANNA, HASH = AuthorKey(b"a" * 32), b"d" * 32
TOLD = DatagramMessage(ANNA, DigestDatagram(HASH))


def own(fields: object, version: int = 2) -> bytes:
    """An ack of number 0, which nobody waits for."""
    return packed(2, {"Payload": b"gc" + packed(version, fields, bin=True), "SeqNo": 0})


def alive(**changed: object) -> bytes:
    fields = {"Addr": HERE.packed, "Incarnation": 1, "Node": "alice", "Port": 7946}
    return packed(4, {**fields, "Vsn": bytes(OUR_VSN), **changed})


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        (packed(2, {"SeqNo": 7}), Ack(7)),
        (packed(2, {"SeqNo": 7, "Payload": b""}), Ack(7, b"")),
        (packed(2, {}), Ack(0)),
        (packed(2, {"SeqNo": None}), Ack(0)),
        (packed(2, {"seqno": 7}), Ack(0)),
        (packed(2, {"SeqNo": 7, "New": [1, {"deep": None}]}), Ack(7)),
        (b"\x02\x81\xa5SeqNo\xd1\x01\x2c", Ack(300)),
        (b"\x02\x81\xa5SeqNo\xd3\x00\x00\x00\x00\x00\x00\x01\x2c", Ack(300)),
        (b"\x02\x81\xd9\x05SeqNo\x07", Ack(7)),
        (packed(2, {b"SeqNo": 7, b"Payload": b"x"}, bin=True), Ack(7, b"x")),
        (packed(0, {"Node": "bob", "SeqNo": 1}, bin=True), Ping(1, BOB)),
        (packed(0, [1, "bob", HERE.packed, 7946, "alice"]), Ping(1, BOB, HERE, ALICE)),
        (packed(0, [1, "bob"]), Ping(1, BOB)),
        (packed(0, {"SourceAddr": b"\x7f\0\0\1"}), Ping(0, NodeName(""))),
        (packed(0, {"SourcePort": 7946}), Ping(0, NodeName(""))),
        (packed(11, {"SeqNo": 2**32 - 1}), memberlist.Nack(2**32 - 1)),
        (packed(3, [4, "bob", "alice"]), Suspect(4, BOB, ALICE)),
        (packed(5, {"Incarnation": 4, "Node": "bob"}), memberlist.Dead(4, BOB, NOBODY)),
        (alive(), ALIVE),
        (alive(Port=0), replace(ALIVE, address=HERE._replace(port=0))),
        (alive(Vsn=list(OUR_VSN)), ALIVE),
        (b"\x08hello", memberlist.UserMessage(b"hello")),
        (packed(2, [0, b"\1"]), Ack(0, b"\1")),
        (packed(2, [1, b"gc\2"]), Ack(1, b"gc\2")),
        (own([0, ANNA, HASH, False, "of a newer node"]), TOLD),
        (own([99, ANNA, "anything"]), DatagramMessage(ANNA, UnknownFrame(99))),
        (own([0, ANNA], 3), DatagramMessage(AuthorKey(bytes(32)), UnknownFrame(-1))),
    ],
)
def test_what_a_real_peer_may_send_is_read(raw: bytes, message: Message) -> None:
    """Missing, nil, unknown, signed, bin, str8, arrays: all that memberlist takes."""
    assert memberlist.decode(raw) == message


REFUSED = {
    "type byte": [b"", b"\x08", packed(6, {}), packed(7, {}), packed(10, {})],
    "body": [
        *(b"\x02", b"\x02\xc0", b"\x02\xa1x", b"\x02\x81\x90\x01", b"\x02\x80\xc0"),
        *(b"\x02" + b"\x91" * 2000, b"\x02\xdf" + b"\xff" * 4, b"\x02\xdb\xff\0\0\0"),
    ],
    "SeqNo": [
        *(packed(2, {"SeqNo": bad}) for bad in (-1, 2**32, True, 1.0, "1")),
        b"\x02\x81\xa5SeqNo\xd4\x01\x00",
        b"\x02\x81\xa5SeqNo" + b"\x91" * 1010 + b"\0",  # too deep for repr()
    ],
    "Payload": [packed(2, {"Payload": 1})],
    "Nack": [packed(1, {"Target": HERE.packed, "Nack": 1})],
    "Node": [packed(3, {}), *(alive(Node=bad) for bad in ("", None, 1, "x" * 513))],
    "Vsn": [alive(Vsn=bad) for bad in (None, bytes(3), bytes(7), [256] * 6, [1], 6)],
    "Addr": [alive(Addr=bytes(5)), alive(Port=65536)],
    "SourceAddr": [packed(0, [1, "", "abc", 1])],
    "Meta": [alive(Meta=bytes(513))],
    "frame": [own({}), own([]), own(["0", ANNA])],
    "datagram": [own([0]), own([0, b"short", HASH]), own([99, ANNA, bytes(2000)])],
    "DigestDatagram": [
        own([0, ANNA]),
        own([0, ANNA, HASH[1:]]),
        own([0, ANNA, HASH, 1]),
    ],
}


@pytest.mark.parametrize("where", REFUSED)
def test_what_could_harm_is_refused_with_its_reason(where: str) -> None:
    """Above all a Vsn of other than six bytes, which stops a memberlist agent."""
    for raw in REFUSED[where]:
        assert decode_error_location(memberlist.decode, raw) == where


@pytest.mark.parametrize(
    "message",
    [
        memberlist.UserMessage(b""),
        memberlist.PushPull(False, ()),
        DatagramMessage(ANNA, DigestDatagram(b"short")),
        DatagramMessage(ANNA, UnknownFrame(7)),
        Ack(-1),
        Ack(2**32),
        Ping(1, NodeName("x" * 513)),
        Ping(1, NodeName("\ud800")),
        Ping(1, BOB, Address("localhost", 1)),
        Ping(1, BOB, Address("127.0.0.1", 65536)),
        memberlist.IndirectPing(1, Address("", 1), BOB, True),
        Suspect(1, NodeName(""), BOB),
        replace(ALIVE, node=NodeName("")),
        replace(ALIVE, incarnation=-1),
        replace(ALIVE, meta=bytes(513)),
        replace(ALIVE, vsn=(1, 5, 2)),
        replace(ALIVE, vsn=(1, 5, 2, 2, 5, 256)),
    ],
)
def test_what_could_harm_a_peer_never_goes_out(message: Message) -> None:
    """UsageError, and nothing has been sent."""
    with pytest.raises(UsageError):
        encode(message)


def test_what_is_empty_is_written_as_go_writes_it() -> None:
    assert b"Meta\xc0" in encode(ALIVE)
    assert encode(Ping(0, NodeName(""))) == packed(0, {"Node": "", "SeqNo": 0})
    assert encode(TOLD) == own([0, ANNA, HASH, False])
