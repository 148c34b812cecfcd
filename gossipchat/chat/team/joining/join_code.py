"""
The invite code, with which a new device finds and authenticates its inviter.

A code holds no cluster key. Only the inviter's node can check its secret. A *server
code* has the same format, but a new server prints it, and an admin's node uses it.
"""

import ipaddress
from typing import Self

from msgspec import Struct

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.team.joining.typed_text import (
    decode_typed,
    encode_typed,
    has_prefix,
)
from gossipchat.cluster.wire.frames import FINGERPRINT_BYTES

CODE_PREFIX = "gossipchat:"
CODE_VERSION = 3

SECRET_BYTES = 16

MAX_CODE_ADDRESSES = 3
"""Maximum number of member addresses in an invite code. A code has several, because a
member may be offline by the time the code is used."""

MAX_CODE_CHARACTERS = 1000
"""Maximum length of a pasted code. The longest code has 162 characters."""

_DEVICE_FLAG = 0x80
"""Set in the version byte of a code that links a device."""

_SERVER_FLAG = 0x40
"""Set in the version byte of a server code."""

_PORT_BYTES = 2
_IP_SIZES = (4, 16)


class JoinCode(Struct, frozen=True, kw_only=True):
    """The contents of an invite code."""

    inviter: bytes
    """The fingerprint of the inviter's device, or of the server."""
    secret: bytes
    addresses: tuple[Address, ...]
    """Addresses of members that accept connections and forward requests to the
    inviter."""
    is_for_device: bool = False
    """Whether the code links a device to the inviter, instead of adding a person."""
    is_for_server: bool = False

    def __repr__(self) -> str:
        """Describe the code without its secret."""
        return f"JoinCode(inviter={self.inviter.hex()}, addresses={self.addresses})"

    def format(self) -> str:
        """Return the invite code as text for the inviter to share."""
        flags = _DEVICE_FLAG if self.is_for_device else 0
        flags |= _SERVER_FLAG if self.is_for_server else 0
        content = bytes([CODE_VERSION | flags]) + self.inviter + self.secret
        for address in self.addresses:
            content += bytes([len(address.packed)]) + address.packed
            content += address.port.to_bytes(_PORT_BYTES)
        return encode_typed(CODE_PREFIX, content)

    @classmethod
    def parse(cls, text: str) -> Self:
        """
        Parse an invite code that a user has pasted or typed.

        Raises:
            RefusedError: The code is invalid. The message does not quote it.
        """
        code = cls._parse(text, noun="invite code", command="gossipchat invite")
        if code.is_for_server:
            raise RefusedError(
                "this is a server's code, not an invite; an admin of the team can use"
                ' it with "Add a server" in the web UI (or `gossipchat server add`)'
            )
        return code

    @classmethod
    def parse_server_code(cls, text: str) -> Self:
        """Parse a server code, in the same way as ``parse``."""
        code = cls._parse(text, noun="server code", command="gossipchat server run")
        if not code.is_for_server:
            raise RefusedError(
                "this is an invite code, not a server's; paste the code that"
                " `gossipchat server run` printed on the server"
            )
        return code

    @classmethod
    def _parse(cls, text: str, *, noun: str, command: str) -> Self:
        if len(text) > MAX_CODE_CHARACTERS or not has_prefix(CODE_PREFIX, text):
            raise RefusedError(
                f"invalid {noun}; paste the whole code (from `{command}`),"
                f" starting with '{CODE_PREFIX}'"
            )
        try:
            content = decode_typed(CODE_PREFIX, text)
        except ValueError:
            raise RefusedError(
                f"this {noun} is mistyped or incomplete; copy it again and retry"
            ) from None
        # The checksum is right, so the code is exactly as it was written.
        try:
            return cls._unpack(content)
        except ValueError:
            raise RefusedError(
                f"this {noun} was written by a newer release of gossipchat; upgrade"
                " gossipchat on this computer, and use the same code again"
            ) from None

    @classmethod
    def _unpack(cls, content: bytes) -> Self:
        if _version_of(content) != CODE_VERSION:
            raise ValueError("unknown version")
        secret_start = 1 + FINGERPRINT_BYTES
        addresses_start = secret_start + SECRET_BYTES
        return cls(
            inviter=content[1:secret_start],
            secret=content[secret_start:addresses_start],
            addresses=_unpack_addresses(content[addresses_start:]),
            is_for_device=bool(content[0] & _DEVICE_FLAG),
            is_for_server=bool(content[0] & _SERVER_FLAG),
        )


def may_continue(text: str) -> bool:
    """Return whether a text could be the first lines of a code that was wrapped."""
    try:
        decode_typed(CODE_PREFIX, text)
    except ValueError:
        # The first line may be a part of the prefix, or a chat's code fence.
        is_start = has_prefix(CODE_PREFIX, text) or has_prefix(text, CODE_PREFIX)
        return is_start and len(text) < MAX_CODE_CHARACTERS
    return False


def fingerprint_of(key: AuthorKey) -> bytes:
    """Return the prefix of a device's key that identifies it in an invite code."""
    return key[:FINGERPRINT_BYTES]


def _version_of(content: bytes) -> int:
    return content[0] & ~(_DEVICE_FLAG | _SERVER_FLAG) if content else 0


def _unpack_addresses(packed: bytes) -> tuple[Address, ...]:
    addresses = []
    while packed:
        ip_size = packed[0]
        end = 1 + ip_size + _PORT_BYTES
        if ip_size not in _IP_SIZES or len(packed) < end:
            raise ValueError("truncated address")
        host = ipaddress.ip_address(packed[1 : 1 + ip_size])
        port = int.from_bytes(packed[1 + ip_size : end])
        addresses.append(Address(str(host), port))
        packed = packed[end:]
    if not 1 <= len(addresses) <= MAX_CODE_ADDRESSES:
        raise ValueError("wrong number of addresses in the invite code")
    return tuple(addresses)
