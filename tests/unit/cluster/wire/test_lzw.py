"""Tests for LZW decompression."""

from random import Random

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.wire.lzw import CLEAR, END, lzw_decompress
from tests.unit.cluster.wire.builders import lzw_bomb, lzw_compress, pack_lzw_codes

A = ord("a")
B = ord("b")


@pytest.mark.full
@pytest.mark.parametrize("alphabet_size", [1, 2, 256])
def test_compressed_data_round_trips_and_trailing_bytes_are_ignored(
    alphabet_size: int,
) -> None:
    """Random data needs about one code per byte, so 3,838 bytes fill the table."""
    for size in (*range(300), 3836, 3837, 3838, 3839, 40_000):
        plain = bytes(Random(size).choices(range(alphabet_size), k=size))
        assert lzw_decompress(lzw_compress(plain) + b"trailing", limit=size) == plain


def test_lzw_data_decodes_if_the_compressor_clears_its_table_early_or_never() -> None:
    cleared_early = pack_lzw_codes([A, 258, CLEAR, CLEAR, B, END])
    never_cleared = pack_lzw_codes([CLEAR, *[A] * 4200, 4095, END])

    assert lzw_decompress(cleared_early, limit=9) == b"aaab"
    assert lzw_decompress(never_cleared, limit=9999) == b"a" * 4202


@pytest.mark.parametrize(
    "codes", [[], [CLEAR, A], [258, END], [A, 259, END], [A, CLEAR, 258, END]]
)
def test_lzw_data_with_a_missing_end_code_or_an_undefined_code_is_rejected(
    codes: list[int],
) -> None:
    with pytest.raises(DecodeError):
        lzw_decompress(pack_lzw_codes(codes), limit=99)


def test_decompression_bomb_is_stopped_exactly_at_the_limit() -> None:
    size = sum(range(1, 3839))
    assert lzw_decompress(lzw_bomb(1), limit=size) == bytes(size)

    with pytest.raises(DecodeError, match=f"more than {size - 1}"):
        lzw_decompress(lzw_bomb(1), limit=size - 1)
