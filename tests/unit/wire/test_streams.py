"""Streams, found whole in bytes that come in any pieces; and push/pulls in them."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.errors import DecodeError, UsageError
from gossipchat.types import Address, NodeName
from gossipchat.wire import memberlist
from gossipchat.wire.keyring import OVERHEAD, KeyRing
from gossipchat.wire.memberlist import OUR_VSN, Ack, Message, PushPull, UserMessage
from gossipchat.wire.streams import MAX_STREAM_BYTES, StreamReader, encode_stream
from tests.unit.wire import strategies
from tests.unit.wire.builders import (
    compressed_message,
    decode_error_location,
    lzw_bomb,
    packed,
)

RING = KeyRing([bytes(16)])
HERE, ALIVE = Address("127.0.0.1", 1), memberlist.State.ALIVE
NODE = memberlist.NodeState(NodeName("n"), HERE, b"", 0, ALIVE, OUR_VSN)


def whole(
    stream: bytes, ring: KeyRing | None = None, label: bytes = b""
) -> StreamReader:
    reader = StreamReader(ring, label, is_response=True)
    assert reader.feed(stream)
    return reader


def header(nodes: object, state_bytes: object = 0) -> bytes:
    return packed(6, {"Join": True, "Nodes": nodes, "UserStateLen": state_bytes})


def test_another_cluster_is_told_nothing() -> None:
    """The error says "label", whereupon the stream is closed without a word."""
    assert decode_error_location(StreamReader().feed, b"\xf4\x04blue") == "label"
    for stream in (b"\x00", b"\xf4\x05", b"\xf4\x04te", b"\xf4\x04blue\xf4"):
        assert (
            decode_error_location(StreamReader(None, b"blue").feed, stream) == "label"
        )


def test_encrypted_and_plain_clusters_don_t_hear_each_other() -> None:
    """Each is told what the other expects."""
    with pytest.raises(DecodeError, match="ciphertext"):
        StreamReader(RING).feed(encode_stream(Ack(1)))
    with pytest.raises(DecodeError, match="ciphertext"):
        StreamReader().feed(encode_stream(Ack(1), RING))


@given(strategies.streamed, st.binary(max_size=20), st.randoms(use_true_random=False))
def test_what_goes_out_comes_back_in_any_pieces(
    message: Message, label: bytes, chance: Random
) -> None:
    """Encrypted or not, compressed or not; whole with its last byte, not before."""
    ring = chance.choice([RING, None])
    answer, compress = chance.choices([False, True], k=2)
    stream = encode_stream(message, ring, label, answer)
    if compress and answer and not ring:
        stream = compressed_message(stream)
    reader = StreamReader(ring, label, is_response=answer)
    while stream:
        with pytest.raises(UsageError):
            reader.finish()
        cut = chance.randint(1, len(stream))
        piece, stream = stream[:cut], stream[cut:]
        assert reader.feed(piece) == (not stream)
    assert reader.feed(b"what comes behind is ignored")
    assert reader.finish() == message


def test_an_answer_has_no_label_in_front_but_the_label_counts() -> None:
    answer = encode_stream(Ack(1), RING, b"blue", is_response=True)
    assert whole(answer, RING, b"blue").finish() == Ack(1)
    assert decode_error_location(whole(answer, RING, b"teal").finish)
    assert decode_error_location(whole, b"\xf4\x04blue" + answer, RING, b"blue")


def test_long_streams_are_read_off_the_reactor() -> None:
    short, long = PushPull(True, (NODE,) * 3), PushPull(True, (NODE,) * 300)
    for ring in (None, RING):
        assert not whole(encode_stream(short, ring), ring).is_expensive
        assert whole(encode_stream(long, ring), ring).is_expensive


def test_a_malformed_member_is_left_out_alone() -> None:
    """And counted; an exchange must not fail for what a third one said."""
    good = {"Name": "n", "Addr": HERE.packed, "Port": 1, "Vsn": OUR_VSN}
    bad = {"Vsn": "", "Addr": "", "State": 4, "Name": "", "Meta": 1, "X": bytes(4096)}
    told = [good, 5, *(good | {key: bad[key]} for key in bad), good]
    body = (
        header(9, 5) + b"".join(packed(0, each)[1:] for each in told) + b"state, junk"
    )
    assert whole(compressed_message(body)).finish() == PushPull(
        True, (NODE, NODE), b"state", 7
    )


NONSENSE = [
    *(bytes([kind]) for kind in (1, 3, 4, 7, 10, 11, 12, 0x16, 0xFF)),
    *(b"\x00\xc1", b"\x06\x01", b"\x02" + b"\x91" * 2000, header(1) + b"\xc1"),
    b"\x02\xdb\xff\xff\xff\xff" + bytes(66_000),
    b"\x06\x81\xa1x\xda\xff\xff" + bytes(5_000),
    *(header(nodes) for nodes in (memberlist.MAX_NODES + 1, -1, "1")),
    *(header(1, size) for size in (MAX_STREAM_BYTES + 1, -1)),
    *(packed(8, {"UserMsgLen": length}) for length in (-1, 0, 65_537)),
]
INSIDE = [
    *map(
        compressed_message,
        (b"", b"\x06", compressed_message(b"\x02\x80"), header(2) + b"\x80", *NONSENSE),
    ),
    *map(
        compressed_message,
        (header(0, 2) + b"a", packed(8, {"UserMsgLen": 5}) + b"four"),
    ),
    compressed_message(packed(13, {"Error": "x" * 70_000})),
    *(packed(9, {"Buf": buf}) for buf in (None, [1], b"junk")),
    packed(2, {"SeqNo": -1}),
]


def test_nonsense_is_refused_while_it_comes_or_as_soon_as_it_shows() -> None:
    for stream in NONSENSE:
        assert decode_error_location(StreamReader().feed, stream)
    for length in (0, OVERHEAD, MAX_STREAM_BYTES + 1, 2**32 - 1):
        assert decode_error_location(
            StreamReader(RING).feed, b"\x0a" + length.to_bytes(4)
        )
    for stream in INSIDE:
        assert decode_error_location(whole(stream).finish)


def test_more_members_than_their_bytes_could_hold_are_not_looked_at() -> None:
    """Compressed they are 450 bytes, and would hold up the reactor for 40 ms."""
    crowd = header(65_536) + bytes(65_536)
    assert not StreamReader().feed(crowd)
    assert decode_error_location(whole(compressed_message(crowd)).finish)


def test_a_bomb_is_put_out_at_forty_megabytes() -> None:
    with pytest.raises(DecodeError, match="more than 41943040"):
        whole(packed(9, {"Buf": lzw_bomb(6)})).finish()


@pytest.mark.parametrize("start", [b"\x09\x82\xa3Buf\xc6", header(1) + b"\xdd"])
def test_a_stream_without_an_end_is_refused_at_its_limit(start: bytes) -> None:
    reader = StreamReader()
    reader.feed(start + b"\xff" * 4)
    with pytest.raises(DecodeError, match="more bytes"):
        for _ in range(MAX_STREAM_BYTES // 65_536 + 1):
            assert not reader.feed(b"\x90" * 65_536)


def test_what_a_peer_would_not_read_never_goes_out() -> None:
    for message in (
        *(memberlist.Nack(1), UserMessage(b""), UserMessage(bytes(65_537))),
        PushPull(True, (NODE,) * (memberlist.MAX_NODES + 1)),
        PushPull(True, (), bytes(MAX_STREAM_BYTES)),
        PushPull(True, (replace(NODE, vsn=(0,)),)),
    ):
        with pytest.raises(UsageError):
            encode_stream(message)
