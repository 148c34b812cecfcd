"""
LZW decompression, for packets and streams from memberlist.

memberlist uses the GIF variant, with the least significant bit first. Codes 0 to 255
stand for single bytes, 256 clears the table, 257 marks the end, and higher codes stand
for sequences seen earlier. Codes start out 9 bits wide and grow by one bit, up to 12,
whenever the size of the table reaches a power of two.

Source: Welch, "A Technique for High-Performance Data Compression" (1984).
"""

from gossipchat.base.errors import DecodeError

CLEAR = 256
END = 257
MAX_CODE = 4095
INITIAL_WIDTH = 9
MAX_WIDTH = 12

# The last two items are placeholders for CLEAR and END.
_INITIAL_TABLE = (*(bytes([byte]) for byte in range(256)), b"", b"")


def lzw_decompress(compressed: bytes, limit: int) -> bytes:
    """
    Decompress data, ignoring any bytes after the end code.

    At about 0.4 µs per input byte, this is the slowest step in decoding a message. The
    loop therefore avoids calls to helper functions.

    Raises:
        DecodeError: The output would exceed ``limit`` bytes, a code is undefined, or
            the end code is missing.
    """
    # Joining a list would take 90 bytes for each code, which can be a single byte.
    output = bytearray()
    table = list(_INITIAL_TABLE)
    previous = b""
    width = INITIAL_WIDTH
    bits = 0
    bit_count = 0

    for byte in compressed:
        bits |= byte << bit_count
        bit_count += 8
        # Codes are wider than 8 bits, so each byte completes at most one code.
        if bit_count < width:
            continue
        code = bits & ((1 << width) - 1)
        bits >>= width
        bit_count -= width

        if code == CLEAR:
            del table[END + 1 :]
            previous = b""
            width = INITIAL_WIDTH
            continue
        if code == END:
            return bytes(output)
        if code < len(table):
            sequence = table[code]
        elif code == len(table) and previous:
            # The code refers to the table entry that this very step defines.
            sequence = previous + previous[:1]
        else:
            raise DecodeError("LZW code", code, f"a code below {len(table)}")

        output += sequence
        if len(output) > limit:
            raise DecodeError(
                "LZW", f"more than {limit} bytes", "output within that limit"
            )

        if previous and len(table) <= MAX_CODE:
            table.append(previous + sequence[:1])
            if len(table) >= 1 << width and width < MAX_WIDTH:
                width += 1
        previous = sequence
    raise DecodeError("LZW", f"{len(compressed)} bytes", "an end code")
