"""
Log entries and their canonical encoding.

An entry has a permanent *header* and a *body*. The hash chain covers the header and the
hash of the body, so a body can be erased and the log still verifies.

Only the author can allow that. The header of an erasable entry contains a *lock*, which
is the hash of a *deletion key* that only the author can derive. To delete a message,
the author publishes that key. An erased entry carries the key in place of its body, so
any node can check it without further state. An entry that has neither its body nor the
key is invalid, which keeps a relay from passing off a withheld message as deleted.

The encoded form of an entry is called its *content*, and is described in
docs/reference/wire-format.md. Other encodings of the same values are rejected, so that
every entry has exactly one hash.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import MAX_SEQ, MAX_WALL_MS, AuthorKey, EntryId

MAX_ENTRY_BYTES = 48 * 1024
"""Maximum size of an encoded entry. The longest text fits together with its tags,
mentions, padding and encryption."""

MAX_ORDER_KEY = 2**64 - 1

BROADCAST_KIND = "broadcast"
"""The kind of entry that carries the library's broadcasts."""

GENESIS = bytes(32)
"""The placeholder for the previous hash in the first batch of a feed."""

SALT_BYTES = 16
DELETION_KEY_BYTES = 16

_HASH_BYTES = 32
_LOCK_BYTES = 16
_LOCK_DOMAIN = b"gossipchat lock 1\0"

# The content starts with one of these bytes, followed by the length of the header.
_INTACT = b"\x00"
_ERASED = b"\x01"
_HEADER_OFFSET = 3

_Unsigned = Annotated[int, Meta(ge=0)]
_Key = Annotated[AuthorKey, Meta(min_length=32, max_length=32)]
_Id = tuple[_Key, _Unsigned, Annotated[int, Meta(ge=1, le=MAX_SEQ)]]
_WallTime = Annotated[int, Meta(ge=0, le=MAX_WALL_MS)]
_Kind = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
_Lock = Annotated[bytes, Meta(min_length=_LOCK_BYTES, max_length=_LOCK_BYTES)]
_DeletionKey = Annotated[
    bytes, Meta(min_length=DELETION_KEY_BYTES, max_length=DELETION_KEY_BYTES)
]
_HEADER_DECODER = msgspec.msgpack.Decoder(
    tuple[
        _Unsigned,
        _WallTime,
        _Kind,
        _Id | None,
        _Lock | None,
        _DeletionKey | None,
    ]
)


def lock_of(deletion_key: bytes) -> bytes:
    """
    Return the hash of a deletion key, which an entry stores in its ``lock`` field.
    """
    return sha256(_LOCK_DOMAIN + deletion_key).digest()[:_LOCK_BYTES]


class Erasure(NamedTuple):
    """
    The body's hash and the deletion key, which replace the body of a deleted entry.
    """

    body_hash: bytes
    deletion_key: bytes


class Entry(Struct, frozen=True):
    """
    One record in a log, such as a chat message or a reaction.

    An entry does not contain its own ID. The ID is derived from the entry's position in
    its batch. All fields except ``body``, ``salt`` and ``erasure`` form the header.
    """

    order_key: int
    """
    The order key, an unsigned 64-bit number. See ``gossipchat.cluster.log.clock``.
    """
    wall_ms: int
    """The author's wall time, in milliseconds since the Unix epoch."""
    kind: str
    """The type of the body: 1 to 32 lowercase letters, digits or hyphens. Entries of an
    unknown kind are still stored and forwarded."""
    body: bytes
    """The payload, whose format depends on ``kind``. It is empty once erased."""
    target: EntryId | None = None
    """The message that this entry edits or deletes, under the ID that it was signed
    with. Nodes that cannot decrypt the body need this field to find the message to
    erase."""
    lock: bytes | None = None
    """The hash of the secret key that authorizes deleting this entry, or None if the
    entry is permanent. An edit has the same value as the message that it edits."""
    deletes: bytes | None = None
    """The key that authorizes deleting ``target``, if this entry deletes that
    message."""
    salt: bytes = b""
    """Random bytes that are hashed with an erasable body and erased with it. Without
    them, a short text such as a password could be guessed from its hash."""
    erasure: Erasure | None = None

    @property
    def is_erasable(self) -> bool:
        """Whether the author can delete this entry, or already has."""
        return self.lock is not None

    @property
    def is_erased(self) -> bool:
        """Whether the author has deleted this entry, and its body is gone."""
        return self.erasure is not None

    @property
    def published_key(self) -> bytes | None:
        """
        The deletion key that this entry reveals, or None.

        A deletion reveals the key of the message that it deletes. An erased entry
        reveals the key that authorized its own erasure.
        """
        return self.deletes if self.erasure is None else self.erasure.deletion_key

    @property
    def growth_when_erased(self) -> int:
        """
        The number of bytes by which the encoded entry would grow if it were erased.

        This is 0 unless the body is shorter than the hash that would replace it.
        """
        if self.lock is None or self.erasure is not None:
            return 0
        return max(0, _HASH_BYTES - len(self.body))

    def erase(self, deletion_key: bytes) -> Entry:
        """
        Return a copy of the entry without its body.

        The hash of ``deletion_key`` must equal the entry's ``lock`` field.
        """
        if self.is_erased:
            return self
        body_hash = sha256(self.salt + self.body).digest()
        erasure = Erasure(body_hash=body_hash, deletion_key=deletion_key)
        return replace(self, body=b"", salt=b"", erasure=erasure)

    def encode(self) -> bytes:
        """
        Return the canonical encoding of the entry.

        Raises:
            UsageError: A field is invalid, or the entry exceeds ``MAX_ENTRY_BYTES``.
        """
        try:
            content = self._encode_unchecked()
            # Decode the result, so that we never sign an entry that peers would reject.
            decoded = _decode(content)
        except (DecodeError, OverflowError) as exc:
            raise UsageError(f"invalid log entry: {exc}") from None
        if decoded.salt != self.salt:
            raise UsageError(
                f"invalid log entry: an erasable entry needs a {SALT_BYTES}-byte salt,"
                " and other entries must have none"
            )
        if len(content) > MAX_ENTRY_BYTES:
            raise UsageError(
                f"message is too long: {len(content)} bytes when encoded, and the limit"
                f" is {MAX_ENTRY_BYTES}; split it into several messages"
            )
        return content

    @classmethod
    def decode(cls, content: bytes) -> Entry:
        """
        Decode an entry.

        Raises:
            DecodeError: The bytes are not the canonical encoding of a valid entry, or
                the body is absent without the key that deletes it.
        """
        if len(content) > MAX_ENTRY_BYTES:
            raise DecodeError("entry", len(content), f"at most {MAX_ENTRY_BYTES} bytes")
        return _decode(content)

    def _encode_unchecked(self) -> bytes:
        fields = (
            self.order_key,
            self.wall_ms,
            self.kind,
            self.target,
            self.lock,
            self.deletes,
        )
        header = msgspec.msgpack.encode(fields)
        prefixed_header = len(header).to_bytes(2) + header
        if self.erasure is not None:
            return _ERASED + prefixed_header + b"".join(self.erasure)
        return _INTACT + prefixed_header + self.salt + self.body


def content_hash(content: bytes) -> bytes:
    """Return the hash of an encoded entry, which erasing its body does not change."""
    form, header, rest = _split(content)
    body_hash = rest[:_HASH_BYTES] if form == _ERASED else sha256(rest).digest()
    return sha256(header + body_hash).digest()


def _split(content: bytes) -> tuple[bytes, bytes, bytes]:
    """Split an encoded entry into its first byte, its header and the rest."""
    header_end = _HEADER_OFFSET + int.from_bytes(content[1:_HEADER_OFFSET])
    return content[:1], content[_HEADER_OFFSET:header_end], content[header_end:]


def _decode(content: bytes) -> Entry:
    # Errors are logged, so they quote only the header and never the body.
    form, header, rest = _split(content)
    try:
        fields = _HEADER_DECODER.decode(header)
    except (msgspec.DecodeError, UnicodeError) as exc:
        raise DecodeError("entry", header, f"valid fields ({exc})") from None
    order_key, wall_ms, kind, target, lock, deletes = fields
    is_canonical = (
        form in (_INTACT, _ERASED)
        and content[1:_HEADER_OFFSET] == len(header).to_bytes(2)
        and msgspec.msgpack.encode(fields) == header
    )
    if not is_canonical:
        raise DecodeError("entry", header, "the canonical encoding")
    # If a deletion could be erased, nodes would disagree on whether it had happened.
    if deletes is not None and (target is None or lock is not None):
        raise DecodeError(
            "entry", header, "a deletion that has a target and is not erasable"
        )

    salt, body, erasure = _decode_body(rest, lock, is_erased=form == _ERASED)
    return Entry(
        order_key=order_key,
        wall_ms=wall_ms,
        kind=kind,
        body=body,
        target=None if target is None else EntryId._make(target),
        lock=lock,
        deletes=deletes,
        salt=salt,
        erasure=erasure,
    )


def _decode_body(
    rest: bytes, lock: bytes | None, *, is_erased: bool
) -> tuple[bytes, bytes, Erasure | None]:
    """Decode the bytes after an entry's header into its salt, body and ``Erasure``."""
    if is_erased:
        key = rest[_HASH_BYTES:]
        if len(key) != DELETION_KEY_BYTES or lock_of(key) != lock:
            raise DecodeError("entry.body", "absent", "a body, or its deletion key")
        return b"", b"", Erasure(body_hash=rest[:_HASH_BYTES], deletion_key=key)
    if lock is None:
        return b"", rest, None
    if len(rest) < SALT_BYTES:
        raise DecodeError("entry.salt", len(rest), f"{SALT_BYTES} bytes")
    return rest[:SALT_BYTES], rest[SALT_BYTES:], None
