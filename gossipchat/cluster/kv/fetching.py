"""
Find and fetch the rows that a neighbor has, and this member lacks.

Links lose nothing, so comparing once per link is enough, and an idle store is silent.
A member sends another summary only if it has rows that it did not push.

1. Each end of a new link sends a ``Summary``, with the hash of each bucket.
2. For the buckets that differ, a member sends a ``RowsRequest`` with the fingerprints
   of the rows that it has.
3. The neighbor answers with its other rows in those buckets.

A member fetches from one neighbor at a time. A newcomer then needs nothing more from
the second, and so receives the store only once.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from gossipchat.cluster.kv.neighbor import KvNeighbor
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.wire.frames import (
    MAX_BUCKETS_PER_REQUEST,
    MAX_FINGERPRINTS_PER_BUCKET,
    ROW_BUCKETS,
    ROW_HASH_BYTES,
    BucketRequest,
    RowsRequest,
    StoreCopy,
    Summary,
)

REQUEST_BYTES = 8192
"""Bytes of fingerprints after which no further bucket is added to a request."""


class LoadReport(NamedTuple):
    """The fields of a ``Summary`` that say how far its sender has loaded."""

    is_fetching: bool = False
    is_loaded: bool = False
    copies: tuple[StoreCopy, ...] = ()
    is_backed: bool | None = True


def summarize(table: Table, report: LoadReport, *, wall_ms: int) -> Summary:
    """Return the summary of a table."""
    return Summary(
        hashes=_pack(table.hashes) if len(table) else b"",
        is_fetching=report.is_fetching,
        wall_ms=wall_ms,
        is_loaded=report.is_loaded,
        copies=report.copies,
        is_backed=report.is_backed,
    )


def note_summary(neighbor: KvNeighbor, summary: Summary, now: float) -> None:
    """Plan to request the buckets in which a neighbor has rows."""
    previous = neighbor.summary
    neighbor.summary_received(summary, now)
    known: dict[int, int] = {}
    if previous is not None and not previous.is_loaded:
        # Wrong clocks keep buckets different. If we fetched those again, two members
        # that start together would keep each other fetching forever.
        known = dict(enumerate(unpack_hashes(previous.hashes)))
    # A bucket that is already waiting keeps its place, so every one gets its turn.
    for bucket, bucket_hash in enumerate(unpack_hashes(summary.hashes)):
        if bucket_hash and bucket_hash != known.get(bucket):
            neighbor.unfetched[bucket] = bucket_hash


def fetch_again(neighbors: Iterable[KvNeighbor]) -> None:
    """Plan to request every bucket, because this member may lack any row."""
    for neighbor in neighbors:
        neighbor.unfetched |= dict.fromkeys(range(ROW_BUCKETS))


def next_request(
    neighbors: Collection[KvNeighbor], table: Table, now: float
) -> tuple[KvNeighbor, RowsRequest] | None:
    """Return the request to send now, and its recipient, if one is due."""
    if any(each.is_answering and not each.is_stalled(now) for each in neighbors):
        return None
    for neighbor in neighbors:
        if neighbor.is_answering or not neighbor.unfetched:
            continue
        buckets = _take_differing_buckets(neighbor, table)
        if buckets:
            neighbor.request_sent(now)
            return neighbor, RowsRequest(buckets)
    return None


def keys_to_send(table: Table, request: RowsRequest) -> Iterator[str]:
    """Yield the keys of the rows that the sender of a request lacks."""
    for bucket in request.buckets:
        theirs = set(unpack_hashes(bucket.fingerprints))
        for key, fingerprint in table.fingerprints(bucket.index).items():
            if fingerprint not in theirs:
                yield key


def unpack_hashes(packed: bytes) -> Iterator[int]:
    """Yield the hashes or fingerprints that a frame has concatenated."""
    for start in range(0, len(packed), ROW_HASH_BYTES):
        yield int.from_bytes(packed[start : start + ROW_HASH_BYTES])


def _take_differing_buckets(
    neighbor: KvNeighbor, table: Table
) -> tuple[BucketRequest, ...]:
    buckets: list[BucketRequest] = []
    size = 0
    for index in list(neighbor.unfetched):
        if size >= REQUEST_BYTES or len(buckets) == MAX_BUCKETS_PER_REQUEST:
            break
        if neighbor.unfetched.pop(index) == table.hashes[index]:
            continue
        # A fingerprint that is left out only makes the neighbor send that row again.
        ours = islice(table.fingerprints(index).values(), MAX_FINGERPRINTS_PER_BUCKET)
        buckets.append(BucketRequest(index=index, fingerprints=_pack(ours)))
        size += len(buckets[-1].fingerprints)
    return tuple(buckets)


def _pack(hashes: Iterable[int]) -> bytes:
    return b"".join(each.to_bytes(ROW_HASH_BYTES) for each in hashes)
