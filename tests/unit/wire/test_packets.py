"""Datagrams: all wrappers together, what may be in them at most, and each by itself."""

from itertools import permutations, product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipchat.errors import ConfigError, DecodeError, UsageError
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.lzw import CLEAR, END, lzw_decompress
from gossipchat.wire.memberlist import Ack, Message, Nack, UserMessage, encode
from gossipchat.wire.packets import PacketCodec, join_parts
from tests.unit.wire import strategies
from tests.unit.wire.builders import (
    compress,
    compressed_message,
    decode_error_location,
    lzw_bomb,
    lzw_codes,
    packed,
)

KEY = bytes(16)
ACK = encode(Ack(1))


@given(
    st.lists(strategies.bare, min_size=1, max_size=5),
    st.binary(max_size=255),
    st.tuples(*[st.booleans()] * 3),
)
def test_what_goes_out_comes_back(
    messages: list[Message], label: bytes, layers: tuple[bool, ...]
) -> None:
    keyed, compressed, crc = layers
    ring = KeyRing([KEY]) if keyed else None
    parts = [
        compressed_message(encode(one)) if compressed else encode(one)
        for one in messages
    ]
    datagram = PacketCodec(ring, label).pack(parts, crc)
    assert PacketCodec(ring, label).unpack(datagram) == (tuple(messages), ())


def test_what_peers_could_not_read_is_not_made() -> None:
    too_much = [ACK] * 128, [bytes(65_508)], [ACK * 9999] * 2
    for parts in ([], [b""], [ACK, b""], *too_much):
        with pytest.raises(UsageError):
            PacketCodec().pack(parts)
    with pytest.raises(ConfigError):
        PacketCodec(label=bytes(256))


def test_clusters_of_other_labels_or_keys_don_t_hear_each_other() -> None:
    ring = KeyRing([KEY])
    clusters = product([None, ring], [b"", b"blue", b"teal", b"blue2"])
    for one, other in permutations(clusters, 2):
        where = decode_error_location(
            PacketCodec(*other).unpack, PacketCodec(*one).pack([ACK])
        )
        assert (where == "label") == (one[1] != other[1])
    moved = PacketCodec(ring, b"blue").pack([ACK]).replace(b"blue", b"teal")
    assert decode_error_location(PacketCodec(ring, b"teal").unpack, moved)


SUMMED = PacketCodec().pack([ACK], crc=True)
SUMMED_TWICE = PacketCodec().pack([SUMMED], crc=True)
DEEPEST = compressed_message(join_parts([compressed_message(join_parts([ACK]))]))
REFUSED = {
    "type byte": [b"", b"\7\1\0\0", join_parts([SUMMED]), SUMMED_TWICE],
    "compound": [b"\7", b"\7\0", b"\7\2\0\1\0"],
    "crc32": [SUMMED[:-1] + b"\2", b"\x0c\0\0\0"],
    "packet": [compressed_message(DEEPEST)],
    "Algo": [packed(9, {"Algo": 1, "Buf": compress(ACK)})],
    "Buf": [packed(9, {"Buf": 3})],
}


@pytest.mark.parametrize("where", REFUSED)
def test_a_packet_with_nothing_to_read_is_refused_whole(where: str) -> None:
    for raw in REFUSED[where]:
        assert decode_error_location(PacketCodec().unpack, raw) == where


def test_four_wrappers_255_parts_and_the_parts_before_a_cut_are_read() -> None:
    assert PacketCodec().unpack(DEEPEST) == ((Ack(1),), ())
    most = b"\7\xff" + b"\0\3" * 255 + b"\x08hi" * 255
    assert PacketCodec().unpack(most) == ((UserMessage(b"hi"),) * 255, ())
    assert [*map(len, PacketCodec().unpack(most[:-4]))] == [253, 1]


def test_the_budget_is_what_layers_leave_of_1400() -> None:
    """29 bytes for encryption, two and its length for a label."""
    assert PacketCodec().budget == 1400
    assert PacketCodec(KeyRing([KEY])).budget == 1371
    assert PacketCodec(KeyRing([KEY]), b"blue").budget == 1365
    packets = PacketCodec(KeyRing([KEY]), b"blue")
    part = bytes((packets.budget - 2) // 2 - 2)
    assert len(packets.pack([part, part])) in (1399, 1400)


def test_a_bad_part_doesn_t_hide_the_good_ones() -> None:
    """Each is refused with its own reason."""
    opened = PacketCodec().unpack(
        join_parts([ACK, b"\x04\x80", encode(Nack(2)), b"\x63"])
    )
    assert opened.messages == (Ack(1), Nack(2))
    assert [problem.where for problem in opened.errors] == ["Node", "type byte"]
    assert all(problem.__traceback__ is None for problem in opened.errors)


def test_a_datagram_expands_to_a_bounded_size_in_all() -> None:
    """However many compressed parts it has."""
    half = compressed_message(encode(UserMessage(bytes(32_700))))
    opened = PacketCodec().unpack(join_parts([half, half, half, half]))
    assert len(opened.messages) == 2
    assert [problem.where for problem in opened.errors] == ["LZW", "LZW"]


def test_a_datagram_has_a_bounded_number_of_messages() -> None:
    """However they are packed; those before the bound are read."""
    many = join_parts([ACK] * 100)
    opened = PacketCodec().unpack(join_parts([many] * 10))
    assert len(opened.messages) == 512
    assert len(opened.errors) < 10


@pytest.mark.parametrize("letters", [1, 2, 256])
def test_what_is_compressed_expands_to_itself(letters: int) -> None:
    """Random bytes make a code each, so that 3,838 of them fill the table."""
    for size in (*range(300), 3836, 3837, 3838, 3839, 40_000):
        plain = bytes(Random(size).choices(range(letters), k=size))
        assert lzw_decompress(compress(plain) + b"junk behind the end", size) == plain


def test_other_writers_may_clear_their_table_when_they_like_or_never() -> None:
    assert lzw_decompress(lzw_codes([97, 258, CLEAR, CLEAR, 98, END]), 9) == b"aaab"
    assert (
        lzw_decompress(lzw_codes([CLEAR, *[97] * 4200, 4095, END]), 9999) == b"a" * 4202
    )


def test_without_an_end_or_with_a_code_for_nothing_it_is_not_expanded() -> None:
    for codes in ([], [CLEAR, 97], [258, END], [97, 259, END], [97, CLEAR, 258, END]):
        assert decode_error_location(lzw_decompress, lzw_codes(codes), 99)


def test_a_bomb_is_put_out_at_the_limit() -> None:
    """5 KB would become 7 MB; not a byte above the limit is made."""
    size = 3838 * 3837 // 2 + 3838
    assert lzw_decompress(lzw_bomb(1), size) == bytes(size)
    with pytest.raises(DecodeError, match=f"more than {size - 1}"):
        lzw_decompress(lzw_bomb(1), size - 1)
