"""
Put batches from other nodes in causal order.

A batch that arrives before an entry it depends on waits in the ``CausalBuffer``, for
two seconds by default.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from math import inf
from typing import TypeVar

from msgspec import Struct, field

from gossipchat.chat.config import ChatConfig
from gossipchat.chat.events import RoomRecord
from gossipchat.log.batch import Batch
from gossipchat.memory import MIB
from gossipchat.types import BoundedDict, EntryId, FeedId

MAX_HELD_BYTES = 3 * MIB
"""Memory for the held batches. They also count toward replication's limit on data that
is not yet persisted, so this is well below that limit."""

MAX_RELEASED_ENTRIES = 256
"""Number of entries after which further held batches are left for the next reactor
turn. One late batch can release a long chain of others."""

MAX_FAILED_BATCHES_PER_FEED = 16
"""Maximum number of failed writes remembered per feed. The earliest are kept."""

Key = TypeVar("Key")
EntryPredicate = Callable[[EntryId], bool]


class IncomingBatch(Struct, eq=False):
    """A batch from another node that is waiting to be persisted."""

    batch: Batch
    is_live: bool
    """Whether the batch was pushed to this node, rather than backfilled."""
    is_recent: bool
    """Whether any missing dependencies are probably in transit, and worth a wait."""
    records: tuple[RoomRecord, ...]
    missing: set[EntryId] = field(default_factory=set)
    """The entries that the batch depends on and that have not arrived. Once the batch
    has been released, these are the entries that did not arrive in time."""


def dependencies_of(batch: Batch, seq: int) -> tuple[EntryId, ...]:
    """
    Return the IDs of the entries that should arrive before entry ``seq`` of a batch.

    These are the entries in its ``after`` field. The first entry of a batch also
    depends on the entry before it in the feed.
    """
    after = batch.entries()[seq - batch.first].after
    if seq == batch.first and seq > 1:
        return (batch.feed.entry(seq - 1), *after)
    return after


class CausalBuffer:
    """
    Hold back batches until the entries that they depend on have arrived.

    Batches wait before they are persisted, so that arrival numbers follow the causal
    order too. Forwarding is not delayed, because replication has already done it.

    Args:
        config: Limits how long batches wait and how many can wait.
        holds: Returns whether an entry is on disk or waiting to be written.
    """

    def __init__(self, config: ChatConfig, holds: EntryPredicate) -> None:
        self._wait = config.causal_wait
        self._max_held = config.max_held_batches
        self._holds = holds
        self._held: OrderedDict[IncomingBatch, float] = OrderedDict()
        """The deadline of each held batch."""
        self._held_bytes = 0
        self._entries_left = 0
        """How many more entries the current call of ``admit`` may release."""
        self._feeds: dict[FeedId, list[IncomingBatch]] = {}
        """By feed, the held batches and those that ``admit`` has yet to examine."""
        self._waiters: dict[EntryId, list[IncomingBatch]] = {}
        self._failed_writes = BoundedDict[FeedId, list[EntryId]](self._max_held)
        """For each feed, the last entry of every batch that could not be written. Those
        batches will arrive again in any order, so the batches that follow them are held
        back regardless of age."""

    @property
    def deadline(self) -> float:
        """When the next held batch stops waiting, or infinity if no batch is held."""
        return next(iter(self._held.values()), inf)

    def waiting(self, feed: FeedId) -> list[Batch]:
        """Return the held batches of a feed."""
        return [incoming.batch for incoming in self._feeds.get(feed, ())]

    def admit(
        self, arrivals: Sequence[IncomingBatch], now: float
    ) -> Iterator[IncomingBatch]:
        """
        Add new batches, and yield the batches that are now ready, in causal order.

        The number of entries that one call releases is limited. If ready batches are
        left over, ``deadline`` is in the past, and the next call continues with them.
        """
        if self._is_plain_history(arrivals):
            for incoming in arrivals:
                incoming.missing = self._missing_from_other_feeds(incoming.batch)
                yield incoming
            return

        self._entries_left = MAX_RELEASED_ENTRIES
        # Register them all first, so that a batch can wait for a later one in the list.
        for incoming in arrivals:
            self._feeds.setdefault(incoming.batch.feed, []).append(incoming)
        for incoming in arrivals:
            if self._follows_failed_write(incoming.batch):
                incoming.is_recent = True
            self._add_dependencies(incoming, partial(self._is_missing, incoming))
            if self._should_wait(incoming):
                self._hold(incoming, now)
            else:
                yield from self._release(incoming)

        while self._must_release_oldest(now):
            oldest = next(iter(self._held))
            self._entries_left -= oldest.batch.count
            yield from self._release(oldest)

    def handle_write_failed(self, batches: tuple[Batch, ...]) -> None:
        """
        Record that released batches could not be written to disk.

        Any held batch that depends on one of them goes back to waiting for it.
        """
        for batch in batches:
            unwritten = set(self._failed_writes.get(batch.feed, ()))
            unwritten.add(batch.feed.entry(batch.last))
            earliest = sorted(unwritten)[:MAX_FAILED_BATCHES_PER_FEED]
            self._failed_writes.put(batch.feed, earliest)
        for incoming in self._held:
            self._add_dependencies(incoming, partial(_batches_contain, batches))

    def _is_plain_history(self, arrivals: Sequence[IncomingBatch]) -> bool:
        """
        Return whether batches are old, already in order, and unrelated to held ones.

        This is the usual case in backfill. No batch then waits or releases another.
        """
        if self._held or self._failed_writes:
            return False
        batches = [incoming.batch for incoming in arrivals]
        return not any(incoming.is_recent for incoming in arrivals) and all(
            batch.feed == following.feed and batch.last < following.first
            for batch, following in pairwise(batches)
        )

    def _missing_from_other_feeds(self, batch: Batch) -> set[EntryId]:
        return {
            id
            for entry in batch.entries()
            for id in entry.after
            if not self._holds(id) and id.feed != batch.feed
        }

    def _follows_failed_write(self, batch: Batch) -> bool:
        """
        Return whether a failed write has left a gap before this batch in its feed.
        """
        failed = self._failed_writes.pop(batch.feed, ())
        unwritten = [id for id in failed if not self._holds(id)]
        if not unwritten:
            return False
        self._failed_writes[batch.feed] = unwritten
        return unwritten[0].seq < batch.first

    def _should_wait(self, incoming: IncomingBatch) -> bool:
        if not incoming.missing or self._wait <= 0:
            return False
        return incoming.is_recent or any(map(self._is_held_back, incoming.missing))

    def _hold(self, incoming: IncomingBatch, now: float) -> None:
        self._held[incoming] = now + self._wait
        self._held_bytes += incoming.batch.footprint

    def _must_release_oldest(self, now: float) -> bool:
        # A full buffer loses nothing. Its oldest batch is shown without more waiting.
        if len(self._held) > self._max_held or self._held_bytes > MAX_HELD_BYTES:
            return True
        return self.deadline <= now and self._entries_left > 0

    def _add_dependencies(
        self, incoming: IncomingBatch, is_missing: EntryPredicate
    ) -> None:
        batch = incoming.batch
        dependencies = {id for entry in batch.entries() for id in entry.after}
        dependencies.update(dependencies_of(batch, batch.first))
        for id in dependencies - incoming.missing:
            if is_missing(id):
                incoming.missing.add(id)
                self._waiters.setdefault(id, []).append(incoming)

    def _is_missing(self, incoming: IncomingBatch, id: EntryId) -> bool:
        if id.feed != incoming.batch.feed:
            return self._is_held_back(id) or not self._holds(id)
        # History is backfilled newest first, so a gap before an old batch is normal.
        is_gap = self._is_held_back(id) or (incoming.is_recent and not self._holds(id))
        is_predecessor = id.seq == incoming.batch.first - 1
        return is_gap and is_predecessor

    def _is_held_back(self, id: EntryId) -> bool:
        batches = self._feeds.get(id.feed, ())
        return any(
            incoming.batch.first <= id.seq <= incoming.batch.last
            for incoming in batches
        )

    def _release(self, first: IncomingBatch) -> list[IncomingBatch]:
        """Release a batch, followed by the batches that were waiting only for it."""
        released = [first]
        for incoming in released:  # The list grows during the loop.
            self._forget(incoming)
            for ready in self._unblocked_by(incoming.batch):
                if self._entries_left > 0:
                    self._entries_left -= ready.batch.count
                    released.append(ready)
                else:
                    self._make_due_first(ready)
        return released

    def _forget(self, incoming: IncomingBatch) -> None:
        feed = incoming.batch.feed
        if self._held.pop(incoming, None) is not None:
            self._held_bytes -= incoming.batch.footprint
        _remove_from(self._feeds, feed, incoming)
        for id in incoming.missing:
            _remove_from(self._waiters, id, incoming)

    def _unblocked_by(self, batch: Batch) -> Iterator[IncomingBatch]:
        """Mark a batch's entries as arrived, and yield the batches now ready."""
        if not self._waiters:
            return
        for seq in range(batch.first, batch.last + 1):
            id = batch.feed.entry(seq)
            for waiting in self._waiters.pop(id, ()):
                waiting.missing.remove(id)
                if not waiting.missing:
                    yield waiting

    def _make_due_first(self, incoming: IncomingBatch) -> None:
        self._held[incoming] = -inf
        self._held.move_to_end(incoming, last=False)


def _batches_contain(batches: Iterable[Batch], id: EntryId) -> bool:
    return any(
        batch.first <= id.seq <= batch.last and batch.feed == id.feed
        for batch in batches
    )


def _remove_from(
    lists: dict[Key, list[IncomingBatch]], key: Key, incoming: IncomingBatch
) -> None:
    lists[key].remove(incoming)
    if not lists[key]:
        del lists[key]
