"""
Pack memberlist messages into UDP packets, and unpack them.

A packet can have the following layers, from the outside in. Each one is optional, and
the last two can be nested in either order.

1. A plaintext label that identifies the cluster.
2. Encryption, which also authenticates the label.
3. A CRC-32 checksum.
4. Compression. We accept it but never send it, because it is too slow in Python.
5. A compound, which contains several messages.

The format is described in docs/reference/wire-format.md.
"""

import struct
from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from gossipchat.base.errors import ConfigError, DecodeError, UsageError
from gossipchat.cluster.wire import go_codec as go
from gossipchat.cluster.wire.keyring import OVERHEAD, KeyRing
from gossipchat.cluster.wire.lzw import lzw_decompress
from gossipchat.cluster.wire.memberlist import Message, ProbeMessage, decode

MAX_DATAGRAM_BYTES = 65_507
"""The largest UDP payload that IPv4 can carry."""

PACKET_BYTES = 1_400
"""The target size of a packet, which is small enough to avoid IP fragmentation."""

MAX_DECOMPRESSED_BYTES = 65_536
"""Maximum total size of all compressed parts of a packet after decompression."""

MAX_NESTING = 4
"""Maximum depth of compound and compression layers. Real agents use at most two."""

MAX_MESSAGES = 512
"""Maximum number of messages read from a packet. Real packets have about thirty."""

MAX_PARTS = 127
"""Maximum number of parts in a compound that we send. The format allows 255, but with
128 or more, an 8-bit overflow makes memberlist 0.2.3 and earlier misread the packet."""

# The type bytes of the layers.
COMPOUND = 7
COMPRESS = 9
HAS_CRC = 12
LABEL = 0xF4

COMPRESSED = go.struct(Algo=go.uint(0), Buf=go.BYTES)
"""The body of a compression layer. Algorithm 0, LZW, is the only one defined."""


class Unpacked(NamedTuple):
    """The messages in a packet, plus any errors."""

    messages: tuple[Message, ...]
    errors: tuple[DecodeError, ...] = ()
    """One error for each part that could not be decoded."""


class PacketCodec:
    """
    Pack and unpack the packets of one cluster.

    Attributes:
        budget: The number of bytes available for messages in a packet of the target
            size. A compound uses 2 of them, plus 2 for each part.
    """

    def __init__(self, keyring: KeyRing | None = None, label: bytes = b"") -> None:
        """
        Configure encryption and the label.

        Args:
            keyring: The cluster keys, or None for an unencrypted cluster. Later changes
                to the keyring take effect immediately.
            label: The cluster's label, up to 255 bytes. Packets with a different label
                are rejected.
        """
        self._keyring = keyring
        self._label = label
        self._header = label_header(label)
        self.budget = PACKET_BYTES - len(self._header) - (OVERHEAD if keyring else 0)

    def pack(self, parts: Sequence[bytes], crc: bool = False) -> bytes:
        """
        Build a packet.

        Args:
            parts: Between 1 and ``MAX_PARTS`` encoded messages.
            crc: Whether to add a checksum. The receiver must support version 5 of the
                memberlist protocol.

        Raises:
            UsageError: There are no parts or too many, a part is empty, or the packet
                is too large for UDP.
        """
        payload = parts[0] if len(parts) == 1 else join_parts(parts)
        if not payload:
            raise UsageError("cannot send an empty message")
        if crc:
            payload = bytes([HAS_CRC]) + crc32(payload).to_bytes(4) + payload
        if self._keyring:
            payload = self._keyring.encrypt(payload, self._label)
        datagram = self._header + payload
        if len(datagram) > MAX_DATAGRAM_BYTES:
            raise UsageError(
                f"packet is too large: {len(datagram)} bytes,"
                f" and the limit is {MAX_DATAGRAM_BYTES}"
            )
        return datagram

    def unpack(self, datagram: bytes) -> Unpacked:
        """
        Decode the messages in a packet, in order.

        A device that was removed from the team may still know an old key. If the packet
        is encrypted with such a key, only its probe messages are returned, so the
        result can be empty. Nothing in it is decompressed, which is slow, and which
        only Serf agents need. A team has none.

        Raises:
            DecodeError: The label, key or checksum is wrong, or no message is valid.
        """
        check_label(datagram, self._header)
        payload = datagram[len(self._header) :]
        is_retired = False
        if self._keyring:
            payload, is_retired = self._keyring.decrypt_and_classify(
                payload, self._label
            )
        if payload and payload[0] == HAS_CRC:
            payload = _strip_checksum(payload)
        if _is_container(payload):
            unpacked = _unpack_container(payload, may_decompress=not is_retired)
        else:
            unpacked = Unpacked(messages=(decode(payload),))
        if not is_retired:
            return unpacked
        probes = [item for item in unpacked.messages if isinstance(item, ProbeMessage)]
        return Unpacked(messages=tuple(probes))


def label_header(label: bytes) -> bytes:
    """
    Return the prefix for packets and streams, which is empty if there is no label.

    Raises:
        ConfigError: The label is longer than 255 bytes.
    """
    if len(label) > 255:
        raise ConfigError("label", label, "must be at most 255 bytes long")
    if not label:
        return b""
    return bytes([LABEL, len(label)]) + label


def check_label(data: bytes | bytearray, header: bytes) -> None:
    """
    Check that data starts with our label header, or with none if we have no label.

    Raises:
        DecodeError: The data comes from a cluster with a different label.
    """
    if not data.startswith(header) or data.startswith(bytes([LABEL]), len(header)):
        expected = repr(header[2:]) if header else "no label"
        raise DecodeError("label", bytes(data[:40]), expected)


def join_parts(parts: Sequence[bytes]) -> bytes:
    """
    Combine encoded messages into a compound.

    Raises:
        UsageError: There are no parts or too many, or a part is too long or empty. Old
            agents read the first byte of a part without checking that it exists.
    """
    lengths = [len(part) for part in parts]
    if not 1 <= len(parts) <= MAX_PARTS or min(lengths) == 0 or max(lengths) > 65_535:
        raise UsageError(
            f"a compound must have 1 to {MAX_PARTS} parts of 1 to 65,535 bytes each"
        )
    header = struct.pack(f">BB{len(parts)}H", COMPOUND, len(parts), *lengths)
    return b"".join((header, *parts))


def _strip_checksum(payload: bytes) -> bytes:
    checksum = payload[1:5]
    body = payload[5:]
    if checksum != crc32(body).to_bytes(4):
        raise DecodeError("crc32", checksum.hex(), f"{crc32(body):08x}")
    return body


def _is_container(payload: bytes) -> bool:
    return bool(payload) and payload[0] in (COMPOUND, COMPRESS)


def _unpack_container(payload: bytes, *, may_decompress: bool) -> Unpacked:
    """Decode nested compound and compression layers, skipping invalid parts."""
    messages: list[Message] = []
    errors: list[DecodeError] = []
    decompression_budget = MAX_DECOMPRESSED_BYTES
    stack = [(payload, 0)]

    while stack and len(messages) + len(errors) < MAX_MESSAGES:
        part, depth = stack.pop()
        try:
            if not _is_container(part):
                messages.append(decode(part))
            elif depth == MAX_NESTING:
                raise DecodeError(
                    "packet", "deep nesting", f"at most {MAX_NESTING} levels"
                )
            elif part[0] == COMPOUND:
                stack += [(inner, depth + 1) for inner in reversed(_split_parts(part))]
            elif not may_decompress:
                raise DecodeError("packet", "a compressed part", "a plain one")
            else:
                _algorithm, compressed = COMPRESSED.read(go.unpack_value(part[1:]))
                limit = decompression_budget
                # If decompression fails, it may have used the entire budget.
                decompression_budget = 0
                inner = lzw_decompress(compressed, limit)
                decompression_budget = limit - len(inner)
                stack.append((inner, depth + 1))
        except DecodeError as exc:
            # The traceback and context would keep all of these buffers in memory.
            exc.__traceback__ = None
            exc.__context__ = None
            errors.append(exc)

    if stack:
        errors.append(DecodeError("packet", "more messages", f"up to {MAX_MESSAGES}"))
    if not messages:
        raise errors[0]
    return Unpacked(messages=tuple(messages), errors=tuple(errors))


def _split_parts(compound: bytes) -> list[bytes]:
    count = compound[1] if len(compound) > 1 else 0
    offset = 2 + 2 * count
    if count == 0 or len(compound) < offset:
        raise DecodeError("compound", compound, "a part count followed by the lengths")

    parts: list[bytes] = []
    for length in struct.unpack_from(f">{count}H", compound, 2):
        end = offset + length
        if end > len(compound):
            # The compound is truncated. Keep the complete parts, and add an empty one
            # so that the caller records an error.
            return [*parts, b""]
        parts.append(compound[offset:end])
        offset = end
    return parts
