"""
A datagram: memberlist's messages in their wrappers, each only where it is needed.

Outermost first (docs/reference/wire-format.md has their bytes): the label, which says in clear which
cluster is meant; encryption, which authenticates the label, too; a checksum;
compression; a compound of several messages. The last two may hold each other.
We read compression, but never write it: it costs Python more than it saves.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from gossipchat.errors import ConfigError, DecodeError, UsageError
from gossipchat.wire import go_codec as go
from gossipchat.wire.keyring import OVERHEAD, KeyRing
from gossipchat.wire.memberlist import Message, decode

MAX_DATAGRAM_BYTES = 65_507
"""The most that UDP over IPv4 carries: nothing longer is ever made."""
PACKET_BYTES = 1_400
"""What a packet is built for, so that it crosses any path in one piece."""
MAX_DATAGRAM_EXPANDED = 65_536
"""What all compressed parts of one datagram may expand to together."""
MAX_NESTING = 4
"""Compounds and compressions around a message. Real packets have two."""
MAX_MESSAGES = 512
"""Messages in one datagram: two full compounds. Real ones hold some thirty."""
MAX_PARTS = 127
"""In a compound that we send. The format has room for 255, but memberlist up to 0.2.3
counts the bytes of the lengths in eight bits and reads nonsense from 128 parts on."""

COMPOUND, COMPRESS, HAS_CRC, LABEL = 7, 9, 12, 0xF4
COMPRESSED = go.struct(Algo=go.uint(0), Buf=go.BYTES)
"""Algorithm 0 is LZW, and there has never been another."""


class Unpacked(NamedTuple):
    """What was in a datagram; never without a message."""

    messages: tuple[Message, ...]
    errors: tuple[DecodeError, ...] = ()
    """Parts that could not be read, each with its reason."""


class PacketCodec:
    """
    Messages into datagrams and back, for one cluster.

    Args:
        keyring: shared with whoever changes it; None: nothing is encrypted, and
            nothing encrypted can be read.
        label: of the cluster, up to 255 bytes; datagrams without it are refused.
    """

    def __init__(self, keyring: KeyRing | None = None, label: bytes = b"") -> None:
        self._keyring, self._label = keyring, label
        self._header = label_header(label)
        self.budget = PACKET_BYTES - len(self._header) - (OVERHEAD if keyring else 0)
        """Bytes for the parts of a packet; a compound takes 2 of them, and 2 a part."""

    def pack(self, parts: Sequence[bytes], crc: bool = False) -> bytes:
        """
        *parts*, each an encoded message, as one datagram.

        *crc* adds a checksum, which the receiver must be known to read (its Vsn's
        second number is 5 or more). Raises UsageError for no part, an empty one,
        more than 127, and for what is too long for a datagram.
        """
        packet = parts[0] if len(parts) == 1 else join_parts(parts)
        if not packet:
            raise UsageError("an empty message can't be sent")
        if crc:
            packet = bytes([HAS_CRC]) + crc32(packet).to_bytes(4) + packet
        if self._keyring:
            packet = self._keyring.encrypt(packet, self._label)
        datagram = self._header + packet
        if len(datagram) > MAX_DATAGRAM_BYTES:
            raise UsageError(f"{len(datagram)} bytes are too many for one datagram")
        return datagram

    def unpack(self, datagram: bytes) -> Unpacked:
        """
        The messages in *datagram*, in their order.

        Raises DecodeError when there is none that can be read: not our label, not
        our key, a wrong checksum, or nothing but nonsense inside.
        """
        check_label(datagram, self._header)
        packet = datagram[len(self._header) :]
        if self._keyring:
            packet = self._keyring.decrypt(packet, self._label)
        if packet and packet[0] == HAS_CRC:
            claimed, packet = packet[1:5], packet[5:]
            if claimed != crc32(packet).to_bytes(4):
                raise DecodeError("crc32", claimed.hex(), f"{crc32(packet):08x}")
        if packet and packet[0] in (COMPOUND, COMPRESS):
            return _unfold(packet)
        return Unpacked((decode(packet),))


def _unfold(packet: bytes) -> Unpacked:
    messages: list[Message] = []
    refused: list[DecodeError] = []
    stack, may_expand = [(packet, MAX_NESTING)], MAX_DATAGRAM_EXPANDED
    while stack and len(messages) + len(refused) < MAX_MESSAGES:
        packet, depth = stack.pop()
        try:
            if not packet or packet[0] not in (COMPOUND, COMPRESS):
                messages.append(decode(packet))
            elif not depth:
                raise DecodeError("packet", "more wrappers", f"at most {MAX_NESTING}")
            elif packet[0] == COMPOUND:
                stack += [(part, depth - 1) for part in reversed(_split_parts(packet))]
            else:
                _, packed = COMPRESSED.read(go.unpack_value(packet[1:]))
                limit, may_expand = may_expand, 0  # what fails has used it all up
                plain = lzw_decompress(packed, limit)
                may_expand = limit - len(plain)
                stack.append((plain, depth - 1))
        except DecodeError as problem:
            problem.__traceback__ = problem.__context__ = None  # they hold all this
            refused.append(problem)
    if stack:
        refused.append(DecodeError("packet", "more messages", f"up to {MAX_MESSAGES}"))
    if not messages:
        raise refused[0]
    return Unpacked(tuple(messages), tuple(refused))


def label_header(label: bytes) -> bytes:
    """What goes before packets and streams. Raises ConfigError above 255 bytes."""
    if len(label) > 255:
        raise ConfigError("label", label, "has at most 255 bytes")
    return bytes([LABEL, len(label)]) + label if label else b""


def check_label(data: bytes | bytearray, header: bytes) -> None:
    """Raises DecodeError unless *data* begins with *header*, and no other label."""
    if not data.startswith(header) or data.startswith(b"\xf4", len(header)):
        wants = repr(header[2:]) if header else "none"
        raise DecodeError("label", bytes(data[:40]), wants)


def join_parts(parts: Sequence[bytes]) -> bytes:
    """A compound. Raises UsageError; old peers look into empty parts without asking."""
    lengths = [len(part) for part in parts]
    if not 1 <= len(parts) <= MAX_PARTS or not min(lengths) or max(lengths) > 65_535:
        raise UsageError(f"a compound has 1 to {MAX_PARTS} parts of 1 to 65,535 bytes")
    head = struct.pack(f">BB{len(parts)}H", COMPOUND, len(parts), *lengths)
    return b"".join((head, *parts))


def _split_parts(packet: bytes) -> list[bytes]:
    count = packet[1] if len(packet) > 1 else 0
    end, parts = 2 + 2 * count, list[bytes]()
    if not count or len(packet) < end:
        raise DecodeError("compound", packet, "a count of parts and their lengths")
    for length in struct.unpack_from(f">{count}H", packet, 2):
        if (end := end + length) > len(packet):
            return [*parts, b""]  # cut off: this one is refused, those before it stand
        parts.append(packet[end - length : end])
    return parts


# LZW as memberlist uses it is GIF's kind, low bits first, bytes as literals. Codes
# 0-255 are the bytes, 256 clears the table, 257 ends, from 258 on they stand for
# sequences. They start 9 bits wide and grow to 12. Both sides count codes since the
# last clear; each time the count reaches a power of two, codes get a bit wider.
# The loop is written out: this is the slowest code on the wire.
# Source: Welch, A Technique for High-Performance Data Compression (1984).

CLEAR, END, LAST_CODE = 256, 257, 4095
FIRST_WIDTH, MAX_WIDTH = 9, 12
_LITERALS = (*(bytes([byte]) for byte in range(256)), b"", b"")
"""The table after a clear; CLEAR and END themselves stand for nothing."""


def lzw_decompress(packed: bytes, limit: int) -> bytes:
    """
    What was packed, at most *limit* bytes. Bytes behind the end are ignored.

    Raises DecodeError for more, for a code that stands for nothing, and when the
    end is missing. Costs some 0.4 µs a byte of *packed*.
    """
    plain: list[bytes] = []
    sequences = list(_LITERALS)
    before = b""
    size = bits = held = 0
    width = FIRST_WIDTH
    for byte in packed:
        bits |= byte << held
        held += 8
        if held < width:  # codes have more than 8 bits: a byte ends at most one
            continue
        code = bits & (1 << width) - 1
        bits >>= width
        held -= width
        if code < len(sequences):
            if code == CLEAR:
                del sequences[END + 1 :]
                before = b""
                width = FIRST_WIDTH
                continue
            if code == END:
                return b"".join(plain)
            sequence = sequences[code]
        elif code == len(sequences) and before:
            sequence = before + before[:1]  # of this very moment: goes on as it began
        else:
            raise DecodeError("LZW code", code, f"below {len(sequences)}")
        size += len(sequence)
        if size > limit:
            raise DecodeError("LZW", f"more than {limit} bytes", "less")
        plain.append(sequence)
        if before and len(sequences) <= LAST_CODE:
            sequences.append(before + sequence[:1])
            if len(sequences) >> width and width < MAX_WIDTH:
                width += 1
        before = sequence
    raise DecodeError("LZW", f"{len(packed)} bytes", "an end")
