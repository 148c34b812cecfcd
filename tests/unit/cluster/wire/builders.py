"""Helpers that build raw wire data without using the encoders under test."""

from collections.abc import Callable

import msgpack
import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.cluster.wire.lzw import CLEAR, END
from gossipchat.cluster.wire.packets import COMPRESS


def raw_message(type_byte: int, body: object, *, use_bin_type: bool = False) -> bytes:
    """Encode a type byte followed by any msgpack value, without validation."""
    return bytes([type_byte]) + bytes(msgpack.packb(body, use_bin_type=use_bin_type))


def compressed_message(plain: bytes) -> bytes:
    """Wrap an encoded message in memberlist's compression layer."""
    return raw_message(COMPRESS, {"Algo": 0, "Buf": lzw_compress(plain)})


def decode_error_location(decode: Callable[..., object], *args: object) -> str:
    """Assert that a call raises a DecodeError, and return the error's ``where``."""
    with pytest.raises(DecodeError) as exc_info:
        decode(*args)
    return exc_info.value.where


def lzw_compress(plain: bytes) -> bytes:
    """
    Compress data with textbook LZW.

    The output matches Go's until the table is full, at which point Go would clear it.
    """
    table = {bytes([byte]): byte for byte in range(256)}
    codes = [CLEAR]
    sequence = b""
    for byte in plain:
        sequence += bytes([byte])
        if sequence not in table:
            if len(table) < 4094:
                # Skip the two codes that are reserved for CLEAR and END.
                table[sequence] = len(table) + 2
            codes.append(table[sequence[:-1]])
            sequence = sequence[-1:]
    return pack_lzw_codes([*codes, table.get(sequence, CLEAR), END])


def lzw_bomb(rounds: int) -> bytes:
    """Build a decompression bomb in which every 5 kB expands to 7 MB of zeros."""
    # Each code stands for one more zero than the code before it.
    one_round = [CLEAR, 0, *range(258, 4095)]
    return pack_lzw_codes(one_round * rounds + [END])


def pack_lzw_codes(codes: list[int]) -> bytes:
    """Pack LZW codes into bytes, widening them as the decoder's table would grow."""
    bits = 0
    bit_count = 0
    width = 9
    highest_code = END
    for code in codes:
        bits |= code << bit_count
        bit_count += width
        if code == CLEAR:
            highest_code = END
            width = 9
        else:
            highest_code += 1
            width = min(12, highest_code.bit_length())
    return bits.to_bytes((bit_count + 7) // 8, "little")
