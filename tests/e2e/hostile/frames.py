"""
Generate every type of link frame and datagram, at the limits of what a node accepts.

Most types are generated from their annotations. The others have constraints that an
annotation cannot express, or have no effect unless they refer to something real.
"""

from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Any, get_args

from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import MAX_SEQ, Address, AuthorKey, FeedId, NodeName
from gossipchat.cluster.wire import datagrams, frames, memberlist, serf
from gossipchat.cluster.wire.frames import FeedRanges
from gossipchat.cluster.wire.go_codec import MAX_NAME_BYTES
from tests.e2e.hostile.entries import Attacker, Shape
from tests.e2e.hostile.values import extreme_message

MAX_ATTEMPTS = 100
"""Number of random instances that are tried before a type counts as not covered."""

FRAME_TYPES = [cls for cls in get_args(frames.Frame) if cls is not frames.UnknownFrame]

DATAGRAM_TYPES = [
    cls for cls in get_args(datagrams.Datagram) if cls is not frames.UnknownFrame
]

SERF_PAYLOAD_BYTES = 400

MAX_FINGERPRINTS = 4000
ROWS_PER_FRAME = 32
"""Nearly the most fingerprints per bucket, and largest rows, that fit in a frame."""

_lamport_times = count(1)


def encoded_frame(attacker: Attacker, cls: Any, address: Address) -> bytes:
    """
    Generate and encode a frame that passes the receiver's validation.

    Args:
        attacker: The sender.
        cls: The type of the frame.
        address: The address for fake members, so that no traffic leaves the host.
    """
    return _first_valid(
        cls, lambda: frames.encode_frame(_message(attacker, cls, address))
    )


def encoded_datagram(attacker: Attacker, cls: Any, address: Address) -> bytes:
    """Generate and encode a datagram that passes the receiver's validation."""

    def encode() -> bytes:
        datagram = _message(attacker, cls, address)
        if hasattr(datagram, "feed"):
            datagram = replace(datagram, feed=_invented_feed(attacker))
        message = datagrams.DatagramMessage(sender=attacker.key, datagram=datagram)
        return memberlist.encode(message)

    return _first_valid(cls, encode)


def encoded_serf_messages(attacker: Attacker, address: Address) -> Iterator[bytes]:
    """
    Generate Serf messages: a user event, a query that never expires, and an intent.
    """
    rng = attacker.rng
    ltime = next(_lamport_times)
    event = serf.UserEventMessage(
        ltime=ltime,
        name=rng.randbytes(16).hex(),
        payload=rng.randbytes(SERF_PAYLOAD_BYTES),
        coalesce=rng.random() < 0.5,
    )
    query = serf.Query(
        ltime=ltime,
        id=rng.getrandbits(32),
        source=address,
        source_node=attacker.name,
        filters=(),
        flags=serf.ACK_FLAG,
        relay_factor=255,
        timeout_ns=2**63 - 1,
        name=rng.randbytes(16).hex(),
        payload=rng.randbytes(SERF_PAYLOAD_BYTES),
    )
    intent = serf.JoinIntent(ltime=ltime, node=_invented_name(attacker))
    for message in (event, query, intent):
        yield serf.user_message(serf.encode_serf(message))


def _first_valid(cls: type, encode: Callable[[], bytes]) -> bytes:
    for _ in range(MAX_ATTEMPTS):
        try:
            return encode()
        except UsageError:
            continue
    raise NotImplementedError(f"add a generator for {cls.__name__} to {__name__}")


def _message(attacker: Attacker, cls: Any, address: Address) -> Any:
    rng = attacker.rng
    match cls:
        case frames.Have:
            return frames.Have(feeds=_inventory(attacker), fresh=rng.random() < 0.5)
        case frames.Want:
            return frames.Want(feeds=_inventory(attacker), urgent=rng.random() < 0.5)
        case frames.Lack:
            return frames.Lack(feeds=_inventory(attacker))
        case frames.Batches:
            batches = attacker.flood("say", Shape.NEW_FEEDS, volume=50_000)
            return frames.Batches(tuple(batch.encoded for batch in batches))
        case frames.Digest:
            hashes = rng.randbytes(frames.MAX_BUCKETS * frames.BUCKET_HASH_BYTES)
            return frames.Digest(hashes=hashes, wants_reply=True)
        case frames.Claims:
            return frames.Claims(messages=_invented_members(attacker, address))
        case frames.Routed:
            return _routed_packet(attacker, address)
    if cls in get_args(frames.KeyValueFrame):
        return _key_value_frame(rng, cls)
    return extreme_message(rng, cls)


def _key_value_frame(rng: Random, cls: Any) -> Any:
    match cls:
        case frames.Summary:
            hashes = rng.randbytes(frames.ROW_BUCKETS * frames.ROW_HASH_BYTES)
            return replace(extreme_message(rng, frames.Summary), hashes=hashes)
        case frames.RowsRequest:
            indexes = rng.sample(
                range(frames.ROW_BUCKETS), frames.MAX_BUCKETS_PER_REQUEST
            )
            size = frames.ROW_HASH_BYTES * rng.choice([0, MAX_FINGERPRINTS])
            buckets = (frames.BucketRequest(i, rng.randbytes(size)) for i in indexes)
            return frames.RowsRequest(tuple(buckets))
        case frames.Rows:
            return frames.Rows(
                serial=rng.getrandbits(63),
                rows=tuple(_invented_row(rng) for _ in range(ROWS_PER_FRAME)),
                kind=rng.choice(list(frames.RowsKind)),
            )
    return extreme_message(rng, cls)


def _invented_row(rng: Random) -> frames.Row:
    """Return a row whose fields are at their limits, and whose times suit its value."""
    row = extreme_message(rng, frames.Row)
    expires_ms = 0 if row.value is None else max(1, row.expires_ms)
    horizon_ms = max(expires_ms, row.horizon_ms)
    writer = row.writer.encode()[:MAX_NAME_BYTES].decode(errors="ignore")
    return replace(row, writer=writer, expires_ms=expires_ms, horizon_ms=horizon_ms)


def _routed_packet(attacker: Attacker, address: Address) -> frames.Routed:
    """Return a routed packet of Serf messages for the target to handle or forward."""
    rng = attacker.rng
    return replace(
        extreme_message(rng, frames.Routed),
        origin=rng.choice([attacker.key, AuthorKey(rng.randbytes(32))]),
        target=rng.choice([attacker.target.key, attacker.key]),
        parts=tuple(encoded_serf_messages(attacker, address)),
    )


def _inventory(attacker: Attacker) -> tuple[FeedRanges, ...]:
    """Build a full inventory of the honest users' feeds and fake feeds with gaps."""
    honest_feeds = sorted({message.id.feed for message in attacker.target.messages})
    listed = [FeedRanges.of(feed, ((1, MAX_SEQ),)) for feed in honest_feeds]
    with_gaps = tuple((10 * low, 10 * low + 2) for low in range(1, frames.MAX_RANGES))
    while len(listed) < frames.MAX_FEEDS_PER_FRAME:
        listed.append(FeedRanges.of(_invented_feed(attacker), with_gaps))
    return tuple(listed)


def _invented_members(attacker: Attacker, address: Address) -> tuple[bytes, ...]:
    """Announce a frame's worth of new members with the largest possible tags."""
    claims = []
    for _ in range(frames.MAX_CLAIMS):
        tags = {attacker.rng.randbytes(2).hex(): "x" for _ in range(60)}
        alive = memberlist.Alive(
            1,
            _invented_name(attacker),
            address,
            serf.encode_tags(tags),
            memberlist.OUR_VSN,
        )
        claims.append(memberlist.encode(alive))
    return tuple(claims)


def _invented_feed(attacker: Attacker) -> FeedId:
    rng = attacker.rng
    author = rng.choice([attacker.key, AuthorKey(rng.randbytes(32))])
    return FeedId(author, rng.getrandbits(60))


def _invented_name(attacker: Attacker) -> NodeName:
    return NodeName(attacker.rng.randbytes(64).hex())
