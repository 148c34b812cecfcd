"""Tests that small input cannot make a decoder allocate much memory."""

import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.wire.frames import decode_frame
from gossipchat.cluster.wire.go_codec import unpack_head, unpack_value
from gossipchat.cluster.wire.lzw import CLEAR, END, lzw_decompress
from tests.unit.cluster.wire.builders import pack_lzw_codes

pytestmark = pytest.mark.promise("limits")


@contextmanager
def allocating_less_than(limit: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < limit


@pytest.mark.parametrize("decode", [decode_frame, unpack_value, unpack_head])
@pytest.mark.parametrize("header", ["dc0400", "dd00000400"])
def test_nested_arrays_without_their_items_are_not_allocated(
    decode: Callable[[bytes], object], header: str
) -> None:
    with allocating_less_than(500_000), pytest.raises(DecodeError):
        decode(bytes.fromhex(header) * 800)


def test_decompression_takes_no_memory_for_each_code() -> None:
    compressed = pack_lzw_codes([CLEAR, *range(100)] * 120 + [END])

    with allocating_less_than(500_000):
        assert len(lzw_decompress(compressed, limit=12_000)) == 12_000
