"""A stateful property test: arbitrary frames and event orders break no invariant."""

from collections.abc import Callable
from functools import partial
from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from gossipchat.base.types import MAX_SEQ
from gossipchat.cluster.effects import (
    BatchesArrived,
    BatchesNotPersisted,
    BatchesPersisted,
    Publish,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.config import FEEDS_PER_FRAME
from gossipchat.cluster.replication.events import Event, Load, SendFrames
from gossipchat.cluster.wire.frames import (
    Batches,
    Digest,
    FeedRanges,
    Frame,
    Graft,
    Have,
    Lack,
    Prune,
    Want,
    encode_frame,
)
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    author,
    feed_of,
    key,
    make_batches,
    next_batch,
)

BATCHES = [
    batch
    for number in (1, 2, 3)
    for batch in make_batches(number, 12, entries=1 + number, size=50)
]
CONFLICTING = [next_batch(author(number), entries=3, size=9) for number in (1, 2, 3)]
ALL_BATCHES = BATCHES + CONFLICTING
FEEDS = [*(batch.feed for batch in CONFLICTING), feed_of(9), feed_of(9, 2**64 - 1)]
PEER_COUNT = 4

SMALL_LIMITS: dict[str, Any] = {
    "cache_bytes": 2500,
    "flush_bytes": 600,
    "max_wanted_feeds": 2,
    "max_pending_bytes": 40_000,
    "max_feeds": 4,
}
MAX_FLUSH_BYTES = SMALL_LIMITS["flush_bytes"] + 500 + FEEDS_PER_FRAME * 60


def union_of(pairs: list[tuple[int, int]]) -> Ranges:
    ranges = NO_RANGES
    for first, last in pairs:
        ranges = ranges.union(span(first, last))
    return ranges


peers = st.integers(1, PEER_COUNT)
pairs = st.tuples(st.integers(1, 50), st.integers(1, 60) | st.just(MAX_SEQ))
feed_ranges = st.builds(
    FeedRanges.of,
    feed=st.sampled_from(FEEDS),
    ranges=st.lists(pairs, max_size=12).map(union_of),
    floor=st.integers(0, 9),
)
feed_lists = st.lists(feed_ranges, max_size=5).map(tuple)
author_lists = st.sampled_from([(feed.author,) for feed in FEEDS])
valid_batches = st.integers(0, len(ALL_BATCHES) - 1).map(
    lambda index: ALL_BATCHES[index].encoded
)
tampered_batches = valid_batches.map(lambda encoded: encoded[:-1] + b"?")
any_batches = valid_batches | tampered_batches | st.binary(max_size=200)
any_frames = st.one_of(
    st.builds(Have, feed_lists, st.booleans()),
    st.builds(Want, feed_lists, st.booleans()),
    st.builds(Lack, feed_lists),
    st.builds(Graft, author_lists) | st.builds(Prune, author_lists),
    st.builds(Digest, st.binary(min_size=32, max_size=32), st.booleans()),
    st.builds(Batches, st.lists(valid_batches, max_size=20).map(tuple)),
    st.builds(Batches, st.tuples(valid_batches), st.integers(0, 2**64 - 1)),
    st.builds(Batches, st.lists(any_batches, max_size=5).map(tuple)),
)


class HostileNetwork(RuleBasedStateMachine):
    """Deliver events to one node in any order that a real driver could produce."""

    def __init__(self) -> None:
        super().__init__()
        self.node = ReplicationHarness(**SMALL_LIMITS)
        self.last_link = 10
        self.links_by_peer: dict[int, int] = {}
        self.busy_links: set[int] = set()
        self.timers: list[StartTimer] = []
        self.accepted: set[Batch] = set()
        # Each function completes a read or write, successfully or not.
        self.disk_operations: list[Callable[[bool], Event]] = []

    def handle(self, event: Event) -> None:
        for effect in self.node.handle(event):
            match effect:
                case SendFrames():
                    self.check_flush(effect)
                case BatchesArrived(batches):
                    for batch in batches:
                        assert batch not in self.accepted, "batch accepted twice"
                        self.accepted.add(batch)
                    self.disk_operations.append(partial(self.finish_write, batches))
                case Load():
                    self.disk_operations.append(partial(finish_read, effect))
                case StartTimer():
                    self.timers.append(effect)
        self.node.effects.clear()

    def check_flush(self, flush: SendFrames) -> None:
        assert flush.link not in self.busy_links, "flush sent before the link drained"
        self.busy_links.add(flush.link)
        # Encoding raises an error if a frame exceeds any limit of the wire format.
        assert all(encode_frame(frame) for frame in flush.frames)
        batches = self.node.batches_sent(flush.link)
        assert sum(len(batch.encoded) for batch in batches) <= MAX_FLUSH_BYTES

    def finish_write(self, batches: tuple[Batch, ...], succeeds: bool) -> Event:
        if succeeds:
            return BatchesPersisted(batches)
        for batch in batches:
            self.accepted.remove(batch)
        return BatchesNotPersisted(batches)

    def link_to(self, peer: int) -> int:
        """Return the peer's latest link, open or closed, or 0 if it never had one."""
        return self.links_by_peer.get(peer, 0)

    @rule(peer=peers, dialed=st.booleans())
    def open_link(self, peer: int, dialed: bool) -> None:
        self.last_link += 1
        self.links_by_peer[peer] = self.last_link
        self.handle(events.LinkOpened(self.last_link, key(peer), dialed))

    @rule(peer=peers, reason=st.sampled_from([None, "full", "leaving", "unknown"]))
    def close_link(self, peer: int, reason: str | None) -> None:
        self.handle(events.LinkEnded(self.link_to(peer), reason))

    @rule(peer=peers, frame=any_frames)
    def receive_frame(self, peer: int, frame: Frame) -> None:
        self.handle(events.FrameReceived(self.link_to(peer), frame))

    @rule(peer=peers)
    def drain_link(self, peer: int) -> None:
        self.busy_links.discard(self.link_to(peer))
        self.handle(events.Drained(self.link_to(peer)))

    @rule(succeeds=st.booleans())
    def finish_disk_operation(self, succeeds: bool) -> None:
        if self.disk_operations:
            finish = self.disk_operations.pop(0)
            self.handle(finish(succeeds))

    @rule(seconds=st.sampled_from([0.1, 1.0, 6.0, 40.0]))
    def fire_timers(self, seconds: float) -> None:
        self.node.now += seconds
        timers = self.timers
        self.timers = []
        for timer in timers:
            self.handle(TimerFired(timer.key))

    @rule(peer=peers, is_live=st.booleans())
    def update_member(self, peer: int, is_live: bool) -> None:
        self.node.update_members(peer, is_live=is_live)

    @rule(index=st.integers(0, 11))
    def publish(self, index: int) -> None:
        batch = BATCHES[index]
        if batch not in self.accepted:
            self.accepted.add(batch)
            self.handle(Publish(batch))

    @invariant()
    def queries_return_plausible_values(self) -> None:
        core = self.node.core
        assert all(count > 0 for count in core.log.behind().values())
        assert len(core.links()) <= PEER_COUNT
        assert 0 <= core.inventory.entries <= sum(batch.count for batch in ALL_BATCHES)


def finish_read(load: Load, succeeds: bool) -> Event:
    overlapping = [
        batch
        for batch in BATCHES
        if batch.feed == load.feed
        and batch.last >= load.first
        and batch.first <= load.last
    ]
    found = tuple(overlapping[:2]) if succeeds else ()
    return events.Loaded(load.link, load.feed, load.first, load.last, batches=found)


TestHostileNetwork = HostileNetwork.TestCase
TestHostileNetwork.settings = settings(max_examples=60, stateful_step_count=60)
