"""
Limit how often this node pushes its own batches.

Each push makes every member wake up, verify a signature and sync its disk. A sender
does not have to wait for that, because its batch is acknowledged once it is on the
local disk. The batches that are written between two pushes travel together, and a
receiver verifies only the last of them (see ``intake``).

The entries that wait for a push are limited too. When that limit is reached, chat stops
signing until the next push, which slows the senders down to a rate that the other
members can store.
"""

from collections.abc import Sequence

from gossipchat.base.token_bucket import TokenBucket
from gossipchat.base.types import FeedId
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import BROADCAST_KIND
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span

MAX_HELD_WORK = 256 * 1024
"""Work for a receiver, in bytes, at which a push is full. That is one full batch, or
about 60 batches of a short message each."""

WORK_PER_BATCH = 3072
WORK_PER_ENTRY = 1024
"""The number of bytes that take a receiver as long as a batch, or an entry, does."""

BROADCAST_DISCOUNT = 4
"""How many times less work a batch of broadcasts is, whose bodies a receiver neither
parses, indexes nor shows. A push of them is full at 1 MiB, which still fits into the
cache of recent batches and into a receiver's queue for the disk."""


def work_for(batch: Batch) -> int:
    """Return the work that a batch is for a receiver, in bytes."""
    work = len(batch.encoded) + WORK_PER_BATCH + WORK_PER_ENTRY * batch.count
    if all(entry.kind == BROADCAST_KIND for entry in batch.entries()):
        return work // BROADCAST_DISCOUNT
    return work


class PushPacer:
    """
    The local entries that are on disk and wait for the next push.

    Args:
        burst: The number of pushes that need not wait after an idle period.
        interval: The seconds between further pushes, while no other node is sending.

    Attributes:
        held: The waiting entries of each feed.
    """

    def __init__(self, burst: int, interval: float) -> None:
        self.held: dict[FeedId, Ranges] = {}
        self._limiter = TokenBucket(burst=burst, interval=interval)
        self._held_work = 0
        self._due_at = 0.0

    @property
    def room(self) -> int:
        """The work that the next push can take. At 0, no batch should be signed."""
        return max(0, MAX_HELD_WORK - self._held_work)

    def time_until_push(self, now: float) -> float:
        """Return the seconds for which a new batch would be held."""
        if self.held:
            return max(0.0, self._due_at - now)
        return self._limiter.time_until_token(now)

    def hold(self, run: Sequence[Batch], now: float) -> None:
        """Add consecutive batches to the next push."""
        if not self.held:
            self._due_at = now + self._limiter.time_until_token(now)
        feed = run[0].feed
        earlier = self.held.get(feed, NO_RANGES)
        self.held[feed] = earlier.union(span(run[0].first, run[-1].last))
        self._held_work += sum(map(work_for, run))

    def release(self, now: float) -> dict[FeedId, Ranges]:
        """Return the held entries, which the caller must now push."""
        released = self.held
        self.held = {}
        self._held_work = 0
        if released:
            self._limiter.spend(now)
        return released

    def record_remote_push(self, now: float) -> None:
        """Record that another node has pushed, which makes this one push less often."""
        self._limiter.record_remote_spending(1, now)
