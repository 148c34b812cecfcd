"""Tests for the layers and limits of UDP packets."""

from itertools import permutations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.base.errors import ConfigError, DecodeError, UsageError
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import Ack, Message, Nack, UserMessage, encode
from gossipchat.cluster.wire.packets import COMPRESS, PacketCodec, Unpacked, join_parts
from tests.unit.cluster.wire import strategies
from tests.unit.cluster.wire.builders import (
    compressed_message,
    decode_error_location,
    lzw_compress,
    raw_message,
)

KEYRING = KeyRing([bytes(16)])
ACK = encode(Ack(1))
WITH_CHECKSUM = PacketCodec().pack([ACK], crc=True)
FOUR_LAYERS = compressed_message(join_parts([compressed_message(join_parts([ACK]))]))


@given(
    messages=st.lists(strategies.packet_messages, min_size=1, max_size=5),
    label=st.binary(max_size=255),
    is_encrypted=st.booleans(),
    is_compressed=st.booleans(),
    crc=st.booleans(),
)
def test_messages_round_trip_through_any_combination_of_packet_layers(
    messages: list[Message],
    label: bytes,
    is_encrypted: bool,
    is_compressed: bool,
    crc: bool,
) -> None:
    codec = PacketCodec(KEYRING if is_encrypted else None, label)
    parts = [encode(message) for message in messages]
    if is_compressed:
        parts = [compressed_message(part) for part in parts]

    assert codec.unpack(codec.pack(parts, crc=crc)) == Unpacked(tuple(messages))


@pytest.mark.parametrize(
    "parts",
    [
        pytest.param([], id="no-parts"),
        pytest.param([b""], id="empty-message"),
        pytest.param([ACK, b""], id="empty-part"),
        pytest.param([ACK] * 128, id="too-many-parts"),
        pytest.param([bytes(65_508)], id="message-too-large"),
        pytest.param([ACK * 9999] * 2, id="parts-too-large"),
    ],
)
def test_packet_that_a_peer_could_not_read_cannot_be_built(parts: list[bytes]) -> None:
    with pytest.raises(UsageError):
        PacketCodec().pack(parts)


def test_label_longer_than_255_bytes_is_rejected() -> None:
    with pytest.raises(ConfigError):
        PacketCodec(label=bytes(256))


def test_clusters_with_different_labels_or_keys_reject_each_others_packets() -> None:
    clusters = product([None, KEYRING], [b"", b"blue", b"teal", b"blue2"])

    for (our_keys, our_label), (their_keys, their_label) in permutations(clusters, 2):
        packet = PacketCodec(their_keys, their_label).pack([ACK])
        location = decode_error_location(
            PacketCodec(our_keys, our_label).unpack, packet
        )
        assert (location == "label") == (our_label != their_label)


def test_encrypted_packet_with_a_replaced_label_is_rejected() -> None:
    relabeled = PacketCodec(KEYRING, b"blue").pack([ACK]).replace(b"blue", b"teal")

    with pytest.raises(DecodeError):
        PacketCodec(KEYRING, b"teal").unpack(relabeled)


MALFORMED_BY_LOCATION = {
    "type byte": [
        b"",
        b"\7\1\0\0",
        # A checksum is allowed only once, outside any compound.
        join_parts([WITH_CHECKSUM]),
        PacketCodec().pack([WITH_CHECKSUM], crc=True),
    ],
    "compound": [b"\7", b"\7\0", b"\7\2\0\1\0"],
    "crc32": [WITH_CHECKSUM[:-1] + b"\2", b"\x0c\0\0\0"],
    "packet": [compressed_message(FOUR_LAYERS)],
    "Algo": [raw_message(COMPRESS, {"Algo": 1, "Buf": lzw_compress(ACK)})],
    "Buf": [raw_message(COMPRESS, {"Buf": 3})],
}


@pytest.mark.parametrize("location", MALFORMED_BY_LOCATION)
def test_packet_without_any_valid_message_is_rejected(location: str) -> None:
    for packet in MALFORMED_BY_LOCATION[location]:
        assert decode_error_location(PacketCodec().unpack, packet) == location


def test_packet_with_four_nested_layers_is_accepted() -> None:
    assert PacketCodec().unpack(FOUR_LAYERS) == Unpacked((Ack(1),))


def test_truncated_compound_message_still_yields_its_complete_parts() -> None:
    compound = b"\7\xff" + b"\0\3" * 255 + b"\x08hi" * 255
    assert PacketCodec().unpack(compound) == Unpacked((UserMessage(b"hi"),) * 255)

    truncated = PacketCodec().unpack(compound[:-4])
    assert len(truncated.messages) == 253
    assert len(truncated.errors) == 1


def test_packet_budget_is_1400_bytes_minus_the_encryption_and_label_overhead() -> None:
    codec = PacketCodec(KEYRING, b"blue")
    assert PacketCodec().budget == 1400
    assert PacketCodec(KEYRING).budget == 1371
    assert codec.budget == 1365

    half = bytes((codec.budget - 2) // 2 - 2)
    assert len(codec.pack([half, half])) in (1399, 1400)


def test_invalid_parts_are_reported_and_valid_parts_are_still_decoded() -> None:
    compound = join_parts([ACK, b"\x04\x80", encode(Nack(2)), b"\x63"])

    unpacked = PacketCodec().unpack(compound)

    assert unpacked.messages == (Ack(1), Nack(2))
    assert [error.where for error in unpacked.errors] == ["Node", "type byte"]
    assert all(error.__traceback__ is None for error in unpacked.errors)


def test_decompression_limit_applies_to_all_parts_of_a_packet_together() -> None:
    half_of_limit = compressed_message(encode(UserMessage(bytes(32_700))))

    unpacked = PacketCodec().unpack(join_parts([half_of_limit] * 4))

    assert len(unpacked.messages) == 2
    assert [error.where for error in unpacked.errors] == ["LZW", "LZW"]


def test_only_the_first_512_messages_of_a_packet_are_decoded() -> None:
    hundred_acks = join_parts([ACK] * 100)

    unpacked = PacketCodec().unpack(join_parts([hundred_acks] * 10))

    assert len(unpacked.messages) == 512
    assert len(unpacked.errors) < 10
