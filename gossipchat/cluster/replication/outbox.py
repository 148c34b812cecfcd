"""The schedule of entries that are waiting to be sent over one link."""

from collections.abc import Iterator
from itertools import islice

from gossipchat.base.types import FeedId
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication.config import MAX_RANGES_PER_FEED
from gossipchat.cluster.replication.inventory import BatchCache, EncodedBatch

TURNS_PER_FLUSH = 4
"""Number of equal shares in a flush. A feed's turn ends when it has filled a share."""

MAX_FEEDS_PER_ROUND = 64
"""Number of feeds at the front of a queue that are considered in each round. This is as
many as a well-behaved neighbor requests at a time."""

MAX_DETAILED_FEEDS = 256
"""Length of a queue above which each further feed gets only one range, so that the
number of feeds determines the queue's size in memory."""

_Queue = dict[FeedId, Ranges]
"""The queued entries of each feed. Feeds take turns in the order of the dict."""


class Outbox:
    """
    The entries that are queued for one neighbor.

    The outbox stores only ranges of sequence numbers. The batches are taken from the
    cache, or loaded from disk, when the link is ready for more data.

    Urgent entries are sent first. Feeds take turns, so a busy feed cannot starve the
    others. Each feed is sent in ascending order, so that a batch chains to what the
    neighbor already has.

    Attributes:
        urgent: The high-priority queue, for live entries and urgent requests.
        normal: The queue for everything else.
    """

    def __init__(self, cache: BatchCache, flush_bytes: int) -> None:
        """Create an empty outbox that returns about ``flush_bytes`` at a time."""
        self._cache = cache
        self._flush_bytes = flush_bytes
        self.urgent: _Queue = {}
        self.normal: _Queue = {}
        self._load_in_progress: tuple[FeedId, int, int] | None = None
        self._loaded: list[EncodedBatch] = []

    def __bool__(self) -> bool:
        """Return whether any entries are queued."""
        return bool(self.urgent or self.normal)

    def queued(self, feed: FeedId) -> Ranges:
        """Return a feed's queued entries, from both the urgent and normal queues."""
        return self.urgent.get(feed, NO_RANGES).union(self.normal.get(feed, NO_RANGES))

    def add(self, feed: FeedId, ranges: Ranges, *, urgent: bool = False) -> None:
        """
        Queue entries of a feed, merging its ranges into one if there are too many.
        """
        queue = self.urgent if urgent else self.normal
        queued = queue.get(feed, NO_RANGES).union(ranges)
        is_long_queue = len(queue) > MAX_DETAILED_FEEDS
        if len(queued) > (1 if is_long_queue else MAX_RANGES_PER_FEED):
            queued = span(queued.lowest, queued.highest)
        if queued:
            queue[feed] = queued

    def push(self, feed: FeedId, ranges: Ranges) -> None:
        """
        Queue new entries. They are urgent unless the feed already has entries queued.
        """
        has_backlog = feed in self.urgent or feed in self.normal
        self.add(feed, ranges, urgent=not has_backlog)

    def remove(self, feed: FeedId, ranges: Ranges) -> None:
        """Dequeue entries that no longer need to be sent, whether urgent or not."""
        for queue in (self.urgent, self.normal):
            if feed in queue:
                queue[feed] = queue[feed].minus(ranges)
                if not queue[feed]:
                    del queue[feed]

    def take_batches(self) -> list[EncodedBatch]:
        """
        Dequeue the batches loaded from disk, plus about ``flush_bytes`` of cached ones.
        """
        if not self._loaded:
            return self._take_one_flush()
        loaded = [
            batch
            for batch in self._loaded
            if batch.span.intersection(self.queued(batch.feed))
        ]
        self._loaded = []
        for batch in loaded:
            self.remove(batch.feed, batch.span)

        # The other feeds' recent entries go ahead of a backlog from the disk.
        cached = self._take_one_flush()
        behind = {batch.feed for batch in loaded}
        return [
            *(batch for batch in cached if batch.feed not in behind),
            *loaded,
            *(batch for batch in cached if batch.feed in behind),
        ]

    def _take_one_flush(self) -> list[EncodedBatch]:
        batches = []
        remaining_bytes = self._flush_bytes
        for queue in (self.urgent, self.normal):
            for batch in self._take_cached(queue):
                batches.append(batch)
                remaining_bytes -= len(batch.encoded)
                if remaining_bytes <= 0:
                    return batches
        return batches

    def start_load(self) -> tuple[FeedId, int, int] | None:
        """
        Choose the next queued range that has to be read from disk.

        Returns:
            The feed with the first and last sequence number. None if no read is needed,
            or if the batches from the previous read have not been sent yet.
        """
        if self._load_in_progress or self._loaded:
            return None
        for queue in (self.urgent, self.normal):
            for feed, queued in islice(queue.items(), MAX_FEEDS_PER_ROUND):
                first, last = queued[0]
                if self._cache.find(feed, first) is None:
                    _move_to_back(queue, feed)
                    last = self._cache.gap_end(feed, first, last)
                    self._load_in_progress = (feed, first, last)
                    return self._load_in_progress
        return None

    def finish_load(
        self, feed: FeedId, first: int, last: int, batches: list[EncodedBatch]
    ) -> None:
        """Accept the result of the disk read that ``start_load`` chose."""
        if self._load_in_progress != (feed, first, last):
            return
        self._load_in_progress = None
        self._loaded = batches
        if self._cache.find(feed, first) is None:
            # Entries that the read skipped are no longer on disk and cannot be sent.
            last_skipped = batches[0].first - 1 if batches else last
            last_skipped = self._cache.gap_end(feed, first, last_skipped)
            self.remove(feed, span(first, last_skipped))

    def _take_cached(self, queue: _Queue) -> Iterator[EncodedBatch]:
        """Dequeue cached batches from each feed in turn until none are available."""
        found_any = True
        while found_any:
            found_any = False
            for feed in list(islice(queue, MAX_FEEDS_PER_ROUND)):
                allowance = self._flush_bytes / TURNS_PER_FLUSH
                while allowance > 0 and feed in queue:
                    batch = self._cache.find(feed, queue[feed].lowest)
                    if batch is None:
                        break
                    found_any = True
                    allowance -= len(batch.encoded)
                    _move_to_back(queue, feed)
                    self.remove(feed, batch.span)
                    yield batch


def _move_to_back(queue: _Queue, feed: FeedId) -> None:
    queue[feed] = queue.pop(feed)
