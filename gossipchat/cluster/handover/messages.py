"""
The report that two members exchange, as an internal request and as its reply.

A report describes the sender's state, so it can be repeated, and a later one replaces
an earlier one. An empty reply means that the receiver could not use the request yet.
"""

from collections.abc import Collection, Container, Iterable
from hashlib import blake2b
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.membership.identity import run_of
from gossipchat.cluster.membership.member_list import ListedMember
from gossipchat.cluster.requests.events import Tags
from gossipchat.cluster.transfers.messages import decode_with
from gossipchat.cluster.wire.frames import U63, Key, Row

MAX_DIGESTS = 100_000
"""Number of keys in one set above which a report says "every key" instead."""

MAX_ROW_BYTES = 1 << 20
"""Size of the versions in one report. With the two sets, it fits in a request."""

ROW_VERSION_BYTES = 32
"""Upper bound on the encoded size of a ``RowVersion``, without its key."""

Digests = Annotated[frozenset[U63], Meta(max_length=MAX_DIGESTS)] | None
"""A set of keys with their tags, as results of ``digest_of``. None is every key."""


class Record(Struct, frozen=True, array_like=True):
    """The state of a member that the receiver's list must have reached."""

    key: Key
    run: U63
    incarnation: U63
    is_leaving: bool


class RowVersion(Struct, frozen=True, array_like=True, gc=False):
    """A write that the receiver's store must have, unless its horizon has passed."""

    key: str
    order_key: U63
    run: U63
    horizon_ms: U63


class Report(Struct, frozen=True, array_like=True, kw_only=True):
    """What one member tells another about its keys."""

    sender: Record
    serial: U63
    """A number that is higher in each report of a run."""
    releasing: Digests
    """The keys that the sender holds, although it no longer owns them."""
    remaining_ms: U63
    """The time after which the sender releases all of those in any case."""
    contested: Digests
    """The keys that the sender has held while it did not list the receiver."""
    contested_serial: U63
    """Identifies that set, so that the receiver applies it only once."""
    rows: Annotated[
        list[RowVersion], Meta(max_length=MAX_ROW_BYTES // ROW_VERSION_BYTES)
    ]
    records: list[Record]
    """In a reply, other members that the receiver has to know."""
    is_stale: bool
    """Whether the sender has been paused, and has not caught up."""
    holds_keys: bool
    wants_rows: bool
    """In a request, whether the sender is waiting for keys."""
    missed_ms: U63 | None
    """In a request, for how long the sender has been out of date, if it asks for all
    that has happened meanwhile."""


_decoder = msgspec.msgpack.Decoder(Report)


def encode_report(report: Report) -> bytes:
    """Encode a report."""
    return msgspec.msgpack.encode(report)


def decode_report(data: bytes) -> Report:
    """Decode a report, or raise ``DecodeError``."""
    return decode_with(_decoder, data)


def digest_of(key: bytes, tags: Tags) -> int:
    """Return the number that stands for a key with certain tags in a report."""
    hashed = blake2b(digest_size=8)
    for name, value in tags:
        hashed.update(f"{name}\0{value}\0".encode(errors="surrogatepass"))
    hashed.update(b"\0" + key)
    return int.from_bytes(hashed.digest()) >> 1


def pack_digests(digests: Collection[int]) -> Digests:
    """Convert a set of keys to what a report can carry."""
    return frozenset(digests) if len(digests) <= MAX_DIGESTS else None


class _EveryKey:
    def __contains__(self, digest: object) -> bool:
        return True


def unpack_digests(digests: Digests) -> Container[int]:
    """Convert a report's set of keys to a container, which is false if it is empty."""
    return _EveryKey() if digests is None else digests


def record_of(key: AuthorKey, member: ListedMember) -> Record:
    """Describe a gossipchat member."""
    run = run_of(member.tags) or 0
    return Record(key, run, member.incarnation, member.is_leaving)


def versions_of(rows: Iterable[Row]) -> list[RowVersion]:
    """Describe rows, or as many of the latest as fit in a report."""
    versions = []
    size = 0
    for row in sorted(rows, key=lambda each: each.order_key, reverse=True):
        size += ROW_VERSION_BYTES + len(row.key.encode())
        if size > MAX_ROW_BYTES:
            break
        versions.append(RowVersion(row.key, row.order_key, row.run, row.horizon_ms))
    return versions
