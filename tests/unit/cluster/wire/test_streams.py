"""Tests for encoding and incrementally parsing memberlist's TCP streams."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.keyring import OVERHEAD, KeyRing
from gossipchat.cluster.wire.memberlist import (
    MAX_NODES,
    OUR_VSN,
    USER,
    Ack,
    Message,
    PushPull,
    UserMessage,
)
from gossipchat.cluster.wire.packets import COMPRESS
from gossipchat.cluster.wire.streams import (
    ACK,
    ENCRYPTED,
    ERR,
    MAX_STREAM_BYTES,
    PUSH_PULL,
    StreamReader,
    encode_stream,
)
from tests.unit.cluster.wire import strategies
from tests.unit.cluster.wire.builders import (
    compressed_message,
    decode_error_location,
    lzw_bomb,
    raw_message,
)

KEYRING = KeyRing([bytes(16)])
ADDRESS = Address("127.0.0.1", 1)
NODE = memberlist.NodeState(
    name=NodeName("n"),
    address=ADDRESS,
    meta=b"",
    incarnation=0,
    state=memberlist.State.ALIVE,
    vsn=OUR_VSN,
)


def read_response(
    stream: bytes, keyring: KeyRing | None = None, label: bytes = b""
) -> StreamReader:
    """Feed a complete response to a new reader, and return the reader."""
    reader = StreamReader(keyring, label, is_response=True)
    assert reader.feed(stream)
    return reader


def push_pull_header(nodes: object, state_bytes: object = 0) -> bytes:
    header = {"Join": True, "Nodes": nodes, "UserStateLen": state_bytes}
    return raw_message(PUSH_PULL, header)


@pytest.mark.parametrize(
    ("our_label", "stream"),
    [
        pytest.param(b"", b"\xf4\x04blue", id="unexpected-label"),
        pytest.param(b"blue", b"\x00", id="missing-label"),
        pytest.param(b"blue", b"\xf4\x05", id="different-length"),
        pytest.param(b"blue", b"\xf4\x04te", id="different-text"),
        pytest.param(b"blue", b"\xf4\x04blue\xf4", id="second-label"),
    ],
)
def test_stream_from_another_cluster_is_rejected_with_a_label_error(
    our_label: bytes, stream: bytes
) -> None:
    """The server recognizes this error and closes the connection without a response."""
    assert decode_error_location(StreamReader(label=our_label).feed, stream) == "label"


def test_encrypted_and_unencrypted_clusters_reject_each_others_streams() -> None:
    with pytest.raises(DecodeError, match="but the peer does not"):
        StreamReader(KEYRING).feed(encode_stream(Ack(1)))
    with pytest.raises(DecodeError, match="but this node does not"):
        StreamReader().feed(encode_stream(Ack(1), KEYRING))


@given(
    strategies.stream_messages,
    st.binary(max_size=20),
    st.randoms(use_true_random=False),
)
def test_message_split_into_random_chunks_is_decoded_after_the_last_chunk(
    message: Message, label: bytes, rng: Random
) -> None:
    keyring = rng.choice([KEYRING, None])
    is_response, compress = rng.choices([False, True], k=2)
    stream = encode_stream(message, keyring, label, is_response=is_response)
    if compress and is_response and not keyring:
        stream = compressed_message(stream)
    reader = StreamReader(keyring, label, is_response=is_response)

    while stream:
        with pytest.raises(UsageError):
            reader.finish()
        size = rng.randint(1, len(stream))
        assert reader.feed(stream[:size]) == (size == len(stream))
        stream = stream[size:]

    assert reader.feed(b"trailing data is ignored")
    assert reader.finish() == message


def test_encrypted_response_has_no_label_header_but_authenticates_the_label() -> None:
    response = encode_stream(Ack(1), KEYRING, b"blue", is_response=True)
    with_header = b"\xf4\x04blue" + response

    assert read_response(response, KEYRING, b"blue").finish() == Ack(1)
    with pytest.raises(DecodeError):
        read_response(response, KEYRING, b"teal").finish()
    with pytest.raises(DecodeError):
        read_response(with_header, KEYRING, b"blue")


@pytest.mark.parametrize("keyring", [None, KEYRING], ids=["plain", "encrypted"])
def test_only_large_stream_messages_are_marked_as_expensive_to_decode(
    keyring: KeyRing | None,
) -> None:
    small = encode_stream(PushPull(join=True, nodes=(NODE,) * 3), keyring)
    large = encode_stream(PushPull(join=True, nodes=(NODE,) * 300), keyring)

    assert not read_response(small, keyring).is_expensive
    assert read_response(large, keyring).is_expensive


def test_malformed_members_in_a_push_pull_are_skipped_and_counted() -> None:
    """One bad record, which may come from a third node, must not fail the exchange."""
    valid = {"Name": "n", "Addr": ADDRESS.packed, "Port": 1, "Vsn": OUR_VSN}
    flaws = {"Vsn": "", "Addr": "", "State": 4, "Name": "", "Meta": 1, "X": bytes(4096)}
    malformed = [5, *({**valid, field: value} for field, value in flaws.items())]
    records = [valid, *malformed, valid]
    stream = (
        push_pull_header(len(records), state_bytes=5)
        + b"".join(raw_message(0, record)[1:] for record in records)
        + b"state and trailing data"
    )

    message = read_response(compressed_message(stream)).finish()

    assert message == PushPull(
        join=True, nodes=(NODE, NODE), user_state=b"state", rejected=7
    )


REJECTED_WHILE_READING = [
    # Types that cannot appear in an unencrypted stream.
    *(bytes([type_byte]) for type_byte in (1, 3, 4, 7, 10, 11, 12, 0x16, 0xFF)),
    # Invalid msgpack, or a value that is not a struct.
    b"\x00\xc1",
    b"\x06\x01",
    b"\x02" + b"\x91" * 2000,
    push_pull_header(1) + b"\xc1",
    # Structs that exceed their size limit.
    b"\x02\xdb\xff\xff\xff\xff" + bytes(66_000),
    b"\x06\x81\xa1x\xda\xff\xff" + bytes(5_000),
    # Invalid counts and lengths.
    *(push_pull_header(nodes) for nodes in (MAX_NODES + 1, -1, "1")),
    *(push_pull_header(1, size) for size in (MAX_STREAM_BYTES + 1, -1)),
    *(raw_message(USER, {"UserMsgLen": length}) for length in (-1, 0, 65_537)),
]
REJECTED_AFTER_DECOMPRESSION = [
    *REJECTED_WHILE_READING,
    compressed_message(b"\x02\x80"),
    raw_message(ERR, {"Error": "x" * 70_000}),
    # Truncated messages.
    b"",
    b"\x06",
    push_pull_header(2) + b"\x80",
    push_pull_header(0, state_bytes=2) + b"a",
    raw_message(USER, {"UserMsgLen": 5}) + b"four",
]


def test_malformed_stream_is_rejected_while_it_is_being_read() -> None:
    for stream in REJECTED_WHILE_READING:
        with pytest.raises(DecodeError):
            StreamReader().feed(stream)
    for length in (0, OVERHEAD, MAX_STREAM_BYTES + 1, 2**32 - 1):
        with pytest.raises(DecodeError):
            StreamReader(KEYRING).feed(bytes([ENCRYPTED]) + length.to_bytes(4))


def test_complete_stream_with_invalid_contents_is_rejected_when_decoded() -> None:
    streams = [
        *map(compressed_message, REJECTED_AFTER_DECOMPRESSION),
        *(raw_message(COMPRESS, {"Buf": data}) for data in (None, [1], b"junk")),
        raw_message(ACK, {"SeqNo": -1}),
    ]
    for stream in streams:
        reader = read_response(stream)
        with pytest.raises(DecodeError):
            reader.finish()


def test_push_pull_too_short_for_its_member_count_is_not_scanned() -> None:
    """The stream compresses to 450 bytes, and scanning it would block for 40 ms."""
    stream = push_pull_header(MAX_NODES) + bytes(65_536)

    assert not StreamReader().feed(stream)
    reader = read_response(compressed_message(stream))
    with pytest.raises(DecodeError):
        reader.finish()


def test_decompression_bomb_is_stopped_at_8_mib() -> None:
    reader = read_response(raw_message(COMPRESS, {"Buf": lzw_bomb(6)}))

    with pytest.raises(DecodeError, match="more than 8388608"):
        reader.finish()


@pytest.mark.parametrize(
    "start",
    [
        pytest.param(b"\x09\x82\xa3Buf\xc6", id="endless-compressed-data"),
        pytest.param(push_pull_header(1) + b"\xdd", id="endless-member-record"),
    ],
)
def test_endless_stream_is_rejected_at_the_size_limit(start: bytes) -> None:
    reader = StreamReader()
    reader.feed(start + b"\xff" * 4)

    with pytest.raises(DecodeError, match="too many bytes"):
        for _ in range(MAX_STREAM_BYTES // 65_536 + 1):
            assert not reader.feed(b"\x90" * 65_536)


def test_message_that_a_peer_would_reject_cannot_be_encoded() -> None:
    for message in (
        memberlist.Nack(1),
        UserMessage(b""),
        UserMessage(bytes(65_537)),
        PushPull(join=True, nodes=(NODE,) * (MAX_NODES + 1)),
        PushPull(join=True, nodes=(), user_state=bytes(MAX_STREAM_BYTES)),
        PushPull(join=True, nodes=(replace(NODE, vsn=(0,)),)),
    ):
        with pytest.raises(UsageError):
            encode_stream(message)
