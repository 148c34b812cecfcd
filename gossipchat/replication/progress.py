"""
Estimate how far backfill has progressed, for display to users.

A ``Have`` frame is only a claim, so a progress bar that added up the neighbors' claims
could be held at 0% forever by one liar. Two rules tie the estimate to signed entries:

- A neighbor's offers count only while it keeps delivering new, verified entries.
- A verified entry proves that its author has signed that sequence number. The newest
  entries of each feed are fetched first, so the true length is known early. Beyond the
  highest verified entry, a claim counts for only that first request.

A malicious member can still inflate the estimate, by inventing feeds or by skipping
sequence numbers in its own, but only for as long as it keeps sending history. No
protocol decision depends on the estimate.
"""

from collections.abc import Iterable
from typing import NamedTuple

from gossipchat.log.ranges import NO_RANGES
from gossipchat.replication.inventory import EncodedBatch
from gossipchat.replication.pull import WANT_TIMEOUT
from gossipchat.replication.state import Neighbor, ReplicationState
from gossipchat.types import FeedId

STALL_TIMEOUT = 2 * WANT_TIMEOUT
"""Seconds without a backfilled entry after which a neighbor's advertised entries are
left out of the progress estimate. This allows for one request that times out and is
repeated."""


class BackfillProgress(NamedTuple):
    """The progress of a backfill, in log entries."""

    received: int
    remaining: int
    """An estimate, which can grow as the node learns the length of more feeds."""


def record_backfill(
    state: ReplicationState,
    sender: Neighbor,
    batches: Iterable[EncodedBatch],
    now: float,
) -> None:
    """Count new, verified batches that a neighbor has sent as backfill."""
    if now - state.last_backfill_at > STALL_TIMEOUT:
        state.backfilled_entries = 0  # The previous backfill is over.
    state.backfilled_entries += sum(batch.span.size for batch in batches)
    state.last_backfill_at = now
    sender.last_backfill_at = now


def count_remaining(
    state: ReplicationState, feeds: Iterable[FeedId], now: float
) -> int:
    """Estimate how many entries of the given feeds backfill has yet to deliver."""
    sources = [
        neighbor
        for neighbor in state.neighbors
        if now - neighbor.last_backfill_at <= STALL_TIMEOUT
    ]
    if not sources:
        return 0
    remaining = 0
    for feed in feeds:
        offered = NO_RANGES
        for source in sources:
            offered = offered.union(source.offered_ranges(feed))
        missing = state.inventory.missing(feed, offered)
        proven = missing.within(1, state.inventory[feed].ranges.highest).size
        remaining += proven + min(missing.size - proven, state.config.newest_first)
    return remaining
