"""
A seeded fuzz test of how a node inserts batches.

One node receives the batches of a forking feed in random order and with duplicates.
They are mixed with register values, disk corruption, retention and faulty disk reads.
The test checks the inventory after every event. Each seed replays exactly.
"""

import copy
from collections import Counter, deque
from itertools import pairwise
from random import Random

import pytest

from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesPersisted,
    Count,
    Notify,
    Publish,
    Rename,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import (
    REGISTER_ENTRIES,
    REGISTERS,
    Author,
    Feed,
    Segment,
)
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.config import ReplicationConfig
from gossipchat.cluster.replication.events import Effect, Event, ForkSeen, Load, Loaded
from gossipchat.cluster.replication.machine import Replication
from gossipchat.cluster.replication.state import TimerKey
from gossipchat.cluster.wire.frames import encode_frame
from testbed.member_list import ManualMemberList
from tests.unit.cluster.replication.builders import (
    FEED,
    LOCAL_KEY,
    author,
    batches_frame,
    key,
)

SEEDS = range(100)
LINKS = (1, 2)


def write_batch(rng: Random, writer: Author, entry_count: int) -> Batch:
    return writer.compose(
        [
            Entry(order_key=order_key, wall_ms=0, kind="say", body=rng.randbytes(8))
            for order_key in range(entry_count)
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
        self._by_tip = {
            batch.tip: batch for batch in self.batches if batch.signed == FEED
        }
        self.counters: Counter[str] = Counter()
        config = ReplicationConfig(
            cache_bytes=rng.choice((1, 1 << 20)),
            max_pending_bytes=rng.choice((8000, 1 << 20, 1 << 20)),
            max_register_bytes=rng.choice((4000, 1 << 20)),
            max_feeds=rng.choice((4, 100)),
        )
        # Sometimes the forking feed is the node's own.
        local_author = author(1) if rng.random() < 0.3 else None
        self._node = Replication(
            local_key=local_author.feed.author if local_author else LOCAL_KEY,
            config=config,
            rng=Random(1),
            feeds={},
            author=local_author,
            members=ManualMemberList(
                local_author.feed.author if local_author else LOCAL_KEY
            ).view,
        )
        self._now = 0.0
        self._pending: deque[Event | Load] = deque()
        # The fake disk, which applies writes and moves without delay.
        self._stored: list[Batch] = []
        self._corrupt: set[bytes] = set()
        self._ever_accepted: set[bytes] = set()
        self._published: list[Batch] = []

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
                return self._delete_through(victim)
            if victim.tip not in self._corrupt:
                self._corrupt.add(victim.tip)
                return events.CorruptionFound(victim.feed, Segment.of(victim))
        if draw < 0.10 and batch.tip not in self._corrupt:
            self._published.append(batch)
            return Publish(batch)
        if draw < 0.15:
            return events.Salvaged((batch.encoded,))
        return events.FrameReceived(self._rng.choice(LINKS), batches_frame(batch))

    def _handle(self, event: Event) -> None:
        effects = self._node.handle(event, self._now)
        for effect in effects:
            self._carry_out(effect)
        self._check_inventory()

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case events.SendFrames(link, frames):
                # Encoding raises an error if the neighbor would reject the frame.
                assert all(encode_frame(frame) for frame in frames)
                self._pending.append(events.Drained(link))
            case Load():
                self._pending.append(effect)
            case StartTimer(TimerKey.COMPARE):
                self._pending.append(TimerFired(TimerKey.COMPARE))
            case Rename(old, new, part):
                self._rename(old, new, part)
            case BatchesArrived(batches):
                self._write(batches)
            case Count(name, amount):
                self.counters[name] += amount
            case Notify(ForkSeen(feed)):
                assert self._has_fork(feed), "a fork was reported by mistake"
                self.counters["forks"] += 1
            case events.EndLink():
                pytest.fail("a link was closed although every batch is valid")

    # --- The fake disk ----------------------------------------------------------------

    def _write(self, batches: tuple[Batch, ...]) -> None:
        for batch in batches:
            if batch.tip in self._corrupt:
                self._corrupt.remove(batch.tip)
                self.counters["repairs"] += 1
                continue
            assert batch.tip not in self._ever_accepted, "a batch was accepted twice"
            self._ever_accepted.add(batch.tip)
            self._stored.append(batch)
        self._pending.append(BatchesPersisted(batches))

    def _delete_through(self, last: Batch) -> events.FloorRaised:
        """Delete a batch and the earlier ones in its feed, as retention does."""
        deleted = [
            batch
            for batch in self._stored
            if batch.feed == last.feed and batch.last <= last.last
        ]
        self._stored = [batch for batch in self._stored if batch not in deleted]
        highest_order_key = max(batch.entries()[-1].order_key for batch in deleted)
        return events.FloorRaised(last.feed, last.last, last.tip, highest_order_key)

    def _rename(self, old: FeedId, new: FeedId, part: Segment) -> None:
        moved = self._tips_in(part)
        self._stored = [
            batch.with_feed(new) if batch.feed == old and batch.tip in moved else batch
            for batch in self._stored
        ]

    def _read(self, load: Load) -> Loaded:
        """Complete a read, which sometimes finds nothing, as for a corrupt copy."""
        found = [
            batch
            for batch in self._stored
            if batch.feed == load.feed and batch.first <= load.first <= batch.last
        ]
        if self._rng.random() < 0.15:
            found = []
        return Loaded(load.link, load.feed, load.first, load.last, tuple(found))

    # --- Invariants -------------------------------------------------------------------

    def _has_fork(self, feed: FeedId) -> bool:
        """Return whether two batches conflict, or another process uses our feed."""
        if feed.author == self._node.local_key:
            return True
        predecessors = {batch.prev for batch in self._by_tip.values()}
        return feed == FEED and len(predecessors) < len(self._by_tip)

    def _check_inventory(self) -> None:
        """Check that the inventory is consistent, and that it matches the disk."""
        inventory = self._node.state.inventory
        logs = [
            feed for feed in inventory.feeds.values() if feed.id.epoch not in REGISTERS
        ]
        assert inventory.entries == sum(feed.ranges.size for feed in logs)
        pending_usage, _ = inventory.cache.memory_usage()
        pending = [Batch.parse(encoded) for encoded in inventory.cache.pending]
        assert pending_usage.used == sum(item.footprint for item in pending)

        held = [
            (tip, feed.id)
            for feed in logs
            if feed.signed == FEED
            for tip in self._hashes_in(feed)
        ]
        assert len(held) == len(dict(held)), "an entry is stored in two feeds"
        self._store_published(dict(held))
        on_disk = [
            (batch.tip, batch.feed) for batch in self._stored if batch.signed == FEED
        ]
        assert sorted(held) == sorted(on_disk), "the inventory and the disk differ"

    def _store_published(self, held: dict[bytes, FeedId]) -> None:
        """Put local entries on the fake disk once the node has accepted them."""
        for batch in self._published:
            if batch.tip in held and batch.tip not in self._ever_accepted:
                self._ever_accepted.add(batch.tip)
                self._stored.append(batch.with_feed(held[batch.tip]))

    def _hashes_in(self, feed: Feed) -> list[bytes]:
        """Check that each segment is one unbroken hash chain, and list its tips."""
        for earlier, later in pairwise(feed.segments):
            assert earlier.last + 1 < later.first, "segments touch or overlap"
        hashes = []
        for segment in feed.segments:
            assert segment.first > feed.floor, "a segment is below the floor"
            hashes += self._tips_in(segment)
        return hashes

    def _tips_in(self, segment: Segment) -> list[bytes]:
        batch = self._by_tip[segment.tip]
        assert batch.last == segment.last
        tips = [batch.tip]
        while batch.first > segment.first:
            batch = self._by_tip[batch.prev]
            tips.append(batch.tip)
        assert Segment.of(batch).root == segment.root, "a segment mixes branches"
        return tips


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_inventory_stays_consistent_under_random_forks_and_disk_faults(
    seed: int,
) -> None:
    Fuzzer(seed).run()


def test_fuzzer_reaches_forks_repairs_and_dropped_batches() -> None:
    """Guard against changes that stop the fuzzer from reaching these code paths."""
    expected = {
        "forks",
        "repairs",
        "batches.accepted",
        "batches.duplicate",
        "dropped.busy",
        "dropped.refused",
        "dropped.not_compared",
        "dropped.register_limit",
    }
    for seed in SEEDS:
        fuzzer = Fuzzer(seed)
        fuzzer.run()
        expected -= fuzzer.counters.keys()
        if not expected:
            break
    assert not expected
