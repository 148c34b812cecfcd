"""Bytes as others might write them."""

from collections.abc import Callable

import msgpack
import pytest

from gossipchat.errors import DecodeError
from gossipchat.wire.lzw import CLEAR, END


def lzw_codes(codes: list[int]) -> bytes:
    """*codes* as LZW writes them, each as wide as its turn asks."""
    bits = held = 0
    width, count = 9, 257
    for code in codes:
        bits |= code << held
        held += width
        count = 257 if code == CLEAR else count + 1
        width = 9 if code == CLEAR else max(width, min(12, count.bit_length()))
    return bits.to_bytes((held + 7) // 8, "little")


def lzw_bomb(rounds: int) -> bytes:
    """
    Zeros, as many as can be: each code stands for one more than the code before.

    A round of 5 KB makes 7 MB.
    """
    one_round = [CLEAR, 0, *range(258, 4095)]
    return lzw_codes(one_round * rounds + [END])


def compress(plain: bytes) -> bytes:
    """LZW from the textbook: as Go's until the table is full, which Go would clear."""
    table, codes, read = {bytes([n]): n for n in range(256)}, [CLEAR], b""
    for byte in plain:
        if (read := read + bytes([byte])) not in table:
            if len(table) < 4094:
                table[read] = len(table) + 2
            codes.append(table[read[:-1]])
            read = read[-1:]
    return lzw_codes([*codes, table.get(read, CLEAR), END])


def compressed_message(plain: bytes) -> bytes:
    return packed(9, {"Algo": 0, "Buf": compress(plain)})


def packed(kind: int, fields: object, *, bin: bool = False) -> bytes:
    return bytes([kind]) + bytes(msgpack.packb(fields, use_bin_type=bin))


def decode_error_location(read: Callable[..., object], *arguments: object) -> str:
    """Where the DecodeError is that *read* must raise."""
    with pytest.raises(DecodeError) as refusal:
        read(*arguments)
    return refusal.value.where
