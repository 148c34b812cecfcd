"""
A seeded fuzz test of how a node inserts batches.

One node receives the batches of a forking feed in random order and with duplicates,
mixed with register values, disk corruption, retention and faulty disk reads. The test
checks the inventory after every event. Each seed replays exactly.
"""

import copy
from collections import Counter, deque
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.effects import (
    BatchesArrived,
    BatchesPersisted,
    Count,
    Notify,
    Publish,
    Started,
)
from gossipchat.log.batch import Batch
from gossipchat.log.entry import Entry
from gossipchat.log.feed import REGISTER_ENTRIES, REGISTERS, Author, Feed, Segment
from gossipchat.replication import events
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Event, ForkSeen, Load, Loaded
from gossipchat.replication.machine import Replication
from gossipchat.types import FeedId
from gossipchat.wire.frames import encode_frame
from tests.unit.replication.builders import LOCAL_KEY, author, batches_frame, key

SEEDS = range(100)
LINKS = (1, 2)


def write_batch(rng: Random, writer: Author, entry_count: int) -> Batch:
    return writer.compose(
        [
            Entry(hlc=hlc, wall_ms=0, after=(), kind="say", body=rng.randbytes(8))
            for hlc in range(entry_count)
        ]
    )


def make_random_batches(rng: Random) -> list[Batch]:
    """Build batches for a feed that may fork, for registers and for a second feed."""
    writers = [author(1)]
    fork_probability = rng.choice((0, 0.05, 0.15, 0.5))
    batches = []
    for _ in range(rng.choice((6, 20, 50))):
        if rng.random() < fork_probability:
            writers.append(copy.copy(rng.choice(writers)))
        batches.append(write_batch(rng, rng.choice(writers), rng.choice((1, 1, 2, 3))))

    for number in (1, 2):
        register = author(number).for_register(REGISTERS[0], first=2)
        for _ in range(2):
            entry_count = rng.choice((1, 2, REGISTER_ENTRIES + 1))
            batches.append(write_batch(rng, register, entry_count))
    return [*batches, write_batch(rng, author(3), 1)]


class Fuzzer:
    """
    Simulate the network and the disk for one node, and check its invariants.

    Attributes:
        batches: All batches that the authors have signed.
        counters: The totals of the node's ``Count`` effects.
    """

    def __init__(self, seed: int) -> None:
        rng = Random(seed)
        self._rng = rng
        self.batches = make_random_batches(rng)
        self._batches_by_tip = {batch.tip: batch for batch in self.batches}
        self.counters: Counter[str] = Counter()
        config = ReplicationConfig(
            cache_bytes=rng.choice((1, 1 << 20)),
            max_pending_bytes=rng.choice((16_000, 1 << 20, 1 << 20)),
            max_register_bytes=rng.choice((2000, 1 << 20)),
            max_unknown_authors=rng.choice((1, 100)),
        )
        # Sometimes the forking feed is the node's own.
        local_author = author(1) if rng.random() < 0.3 else None
        self._node = Replication(
            local_key=local_author.feed.author if local_author else LOCAL_KEY,
            config=config,
            rng=Random(1),
            feeds={},
            author=local_author,
        )
        self._now = 0.0
        self._pending: deque[Event | Load] = deque()
        # The batches in the inventory after the last event, under their feed IDs.
        self._stored: list[Batch] = []
        self._corrupt: set[Batch] = set()
        # This is a known limitation: once retention has deleted the start of a branch,
        # fetching those entries again can duplicate the rest of the branch.
        self._retention_has_run = False

    def run(self) -> None:
        rng = self._rng
        self._handle(Started())
        for link in LINKS:
            self._handle(events.LinkOpened(link, peer=key(link), dialed=True))

        mostly_in_order = rng.random() < 0.5
        for step in range(3 * len(self.batches)):
            self._now = step / 10
            while self._pending and rng.random() < 0.8:
                pending = self._pending.popleft()
                if isinstance(pending, Load):
                    pending = self._read(pending)
                self._handle(pending)
            if mostly_in_order and rng.random() < 0.8:
                batch = self.batches[step % len(self.batches)]
            else:
                batch = rng.choice(self.batches)
            self._handle(self._random_event(batch))

    def _random_event(self, batch: Batch) -> Event:
        """
        Return a random event, which usually delivers the batch over a link.

        Less often, the batch is published or salvaged, or a stored batch is corrupted
        or deleted by retention.
        """
        draw = self._rng.random()
        pending = self._node.state.inventory.cache.pending
        on_disk = [stored for stored in self._stored if stored.encoded not in pending]
        if draw < 0.04 and on_disk:
            victim = self._rng.choice(on_disk)
            if draw < 0.01:
                self._retention_has_run = True
                return events.FloorRaised(victim.feed, victim.last, victim.tip)
            if victim not in self._corrupt:
                self._corrupt.add(victim)
                return events.CorruptionFound(victim.feed, Segment.of(victim))
        if draw < 0.10:
            return Publish(batch)
        if draw < 0.15:
            return events.Salvaged((batch.encoded,))
        return events.FrameReceived(self._rng.choice(LINKS), batches_frame(batch))

    def _handle(self, event: Event) -> None:
        effects = self._node.handle(event, self._now)
        stored_before = set(self._stored)
        self._stored = self._check_inventory()
        if not isinstance(event, events.FloorRaised):
            assert stored_before <= set(self._stored), "a batch was lost"

        for effect in effects:
            match effect:
                case events.SendFrames(link, frames):
                    # Encoding raises an error if the neighbor would reject the frame.
                    assert all(encode_frame(frame) for frame in frames)
                    self._pending.append(events.Drained(link))
                case Load():
                    self._pending.append(effect)
                case BatchesArrived(batches):
                    self._write(batches, stored_before)
                case Count(name, amount):
                    self.counters[name] += amount
                case Notify(ForkSeen(feed)):
                    assert self._has_fork(feed), "a fork was reported by mistake"
                    self.counters["forks"] += 1
                case events.EndLink():
                    pytest.fail("a link was closed although every batch is valid")

    # --- The fake disk ----------------------------------------------------------------

    def _write(self, batches: tuple[Batch, ...], stored_before: set[Batch]) -> None:
        for batch in batches:
            assert batch in self._stored, "a batch was persisted but not stored"
            if batch in stored_before and not self._retention_has_run:
                assert batch in self._corrupt, "a batch was accepted twice"
            self._corrupt.discard(batch)
        self._pending.append(BatchesPersisted(batches))

    def _read(self, load: Load) -> Loaded:
        """Complete a read, which sometimes finds nothing or returns a corrupt copy."""
        found = [
            batch
            for batch in self._stored
            if batch.feed == load.feed and batch.first <= load.first <= batch.last
        ]
        draw = self._rng.random()
        if draw < 0.05:
            found = []
        elif draw < 0.15:
            found = [replace(batch, signature=bytes(64)) for batch in found]
        return Loaded(load.link, load.feed, load.first, load.last, tuple(found))

    # --- Invariants -------------------------------------------------------------------

    def _has_fork(self, feed: FeedId) -> bool:
        """Return whether two batches conflict, or another process uses our feed."""
        if feed.author == self._node.local_key:
            return True
        prevs = [batch.prev for batch in self.batches if batch.signed == feed]
        return len(set(prevs)) < len(prevs)

    def _check_inventory(self) -> list[Batch]:
        """Check that the inventory is consistent, and return the batches in it."""
        inventory = self._node.state.inventory
        logs = [
            feed for feed in inventory.feeds.values() if feed.id.epoch not in REGISTERS
        ]
        assert inventory.entries == sum(feed.ranges.size for feed in logs)
        pending_usage, _ = inventory.cache.memory_usage()
        pending = map(Batch.parse, inventory.cache.pending)
        assert pending_usage.used == sum(batch.footprint for batch in pending)

        stored: list[Batch] = []
        for feed in logs:
            for earlier, later in pairwise(feed.segments):
                assert earlier.last + 1 < later.first, "segments touch or overlap"
            for segment in feed.segments:
                assert segment.last > feed.floor, "a segment is below the floor"
                stored += self._chain_of(feed, segment)
        if not self._retention_has_run:
            assert len(stored) == len(set(stored)), "a batch is stored in two feeds"
        return stored

    def _chain_of(self, feed: Feed, segment: Segment) -> list[Batch]:
        """Check that a segment is one unbroken hash chain, and return its batches."""
        by_tip = self._batches_by_tip
        chain = [by_tip[segment.tip]]
        while chain[-1].first > segment.first:
            chain.append(by_tip[chain[-1].prev])
        assert chain[0].last == segment.last
        assert chain[-1].first == segment.first
        assert chain[-1].prev == segment.prev, "a segment mixes two branches"
        assert all(batch.signed == feed.signed for batch in chain)
        return [batch.with_feed(feed.id) for batch in chain]


@pytest.mark.parametrize("seed", SEEDS)
def test_inventory_stays_consistent_under_random_forks_and_disk_faults(
    seed: int,
) -> None:
    Fuzzer(seed).run()


def test_fuzzer_reaches_forks_and_every_reason_for_dropping_a_batch() -> None:
    """Guard against changes that stop the fuzzer from reaching these code paths."""
    expected = {
        "forks",
        "batches.accepted",
        "batches.duplicate",
        "dropped.branches",
        "dropped.busy",
        "dropped.feed_limit",
        "dropped.fork",
        "dropped.not_compared",
        "dropped.register_limit",
        "dropped.scattered",
    }
    for seed in SEEDS:
        fuzzer = Fuzzer(seed)
        fuzzer.run()
        expected -= fuzzer.counters.keys()
        if not expected:
            break
    assert not expected
