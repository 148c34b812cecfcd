"""
A seeded fuzz test of how several nodes converge on a forked feed.

An author hands its batches to random nodes, in random order and some of them several
times. Meanwhile the nodes replicate, restart and apply retention. Each node writes
to the real tables of an in-memory database, some time after it has asked to, as the
writer thread does. Each seed replays exactly.
"""

import copy
from collections import deque
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from gossipchat.base.types import EntryId
from gossipchat.chat.storage.messages.pages import read_messages
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.startup import read_state
from gossipchat.chat.storage.writing.batch_writer import rename_feed, write_batches
from gossipchat.chat.storage.writing.tables import LogTables
from gossipchat.cluster.effects import BatchesArrived, BatchesPersisted, Rename
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.replication import events
from gossipchat.cluster.replication.events import Event, Load, Loaded, SendFrames
from gossipchat.cluster.wire.frames import Frame, decode_frame, encode_frame
from testbed.databases import memory_database
from tests.unit.chat.storage.builders import (
    WALL,
    corrupt_batches,
    expire_at,
    make_entry,
    persist_request,
)
from tests.unit.cluster.replication.builders import (
    FEED,
    ReplicationHarness,
    author,
    batches_frame,
    key,
)

SEEDS = range(20)
NODE_COUNT = 3
AUTHOR_LINK = 99


def write_forking_feed(rng: Random) -> list[Batch]:
    """
    Build a feed of small batches, one second apart, that may fork after any batch.
    """
    writers = [author(1)]
    batches = []
    fork_probability = rng.choice((0, 0.05, 0.2))
    for second in range(rng.choice((8, 30, 80))):
        if rng.random() < fork_probability:
            writers.append(copy.copy(rng.choice(writers)))
        entries = [
            make_entry(f"message {second}.{index}", wall_ms=WALL + 1000 * second)
            for index in range(rng.choice((1, 1, 2, 3)))
        ]
        batches.append(rng.choice(writers).compose(entries))
    return batches


class Node:
    """
    Replication and its database. A link has the number of the node at its other end.

    Attributes:
        sent: The frames that are in flight on each link.
        shown: The text of every message that has been written, even if it is deleted.
    """

    def __init__(self, number: int, cache_bytes: int) -> None:
        self.number = number
        self._cache_bytes = cache_bytes
        self.database = memory_database()
        self._tables = LogTables(self.database, next_n=1, local_author=None)
        self._reader = Reader(self.database, Path("memory"))
        self._writes: deque[BatchesArrived | Rename] = deque()
        self._results: deque[Event] = deque()
        self._loads: deque[Load] = deque()
        self.sent: dict[int, deque[Frame]] = {}
        self.shown: set[str] = set()
        self.start()

    def start(self) -> None:
        """Start from the database, losing whatever has not been written to it."""
        for queue in (self._writes, self._results, self._loads):
            queue.clear()
        self.sent = {}
        feeds = read_state(self.database, WALL, last_n=0).feeds
        self.harness = ReplicationHarness(
            feeds=feeds.values(), cache_bytes=self._cache_bytes, page_entries=4
        )

    def open_link(self, link: int) -> None:
        self.handle(events.LinkEnded(link, "replaced"))
        self._loads = deque(load for load in self._loads if load.link != link)
        self._results = deque(
            result for result in self._results if getattr(result, "link", 0) != link
        )
        self.sent[link] = deque()
        self.handle(events.LinkOpened(link, peer=key(link), dialed=True))

    def handle(self, event: Event) -> None:
        self.harness.handle(event)
        self._collect_effects()

    def advance(self, seconds: float) -> None:
        self.harness.advance(seconds)
        self._collect_effects()

    def trim(self, second: int) -> None:
        """Delete the messages that were written before the given second."""
        step = expire_at(self._tables, WALL + 1000 * (second + 1), max_age=1)
        self._tables.row_ids.clear()
        self._results += step.floors
        self._tables.counters.commit()

    def step(self, rng: Random) -> bool:
        """Complete one read, write or callback. Return False if none is waiting."""
        queues = [
            queue for queue in (self._loads, self._writes, self._results) if queue
        ]
        if not queues:
            return False
        job = rng.choice(queues).popleft()
        match job:
            case Load(link, feed, first, last, max_bytes):
                batches = tuple(self._reader.batches(feed, first, last, max_bytes))
                self.handle(Loaded(link, feed, first, last, batches))
            case Rename():
                rename_feed(self._tables, job)
            case BatchesArrived(batches):
                self._write(batches)
            case _:
                self.handle(job)
        return True

    def messages(self) -> dict[str, EntryId]:
        stored = read_messages(self._reader, scope=None, since=0, limit=10**6)
        ids_by_text = {message.text: message.id for message in stored}
        assert len(set(ids_by_text.values())) == len(stored), "an ID is not unique"
        return ids_by_text

    def digest(self) -> bytes:
        return self.harness.core.state.inventory.digest()

    def highest_floor(self) -> int:
        return max(
            (feed.floor for feed in self.harness.core.log.feeds_of(FEED)), default=0
        )

    def check_database(self) -> None:
        """Check that the batches are intact, and that a restart changes nothing."""
        assert not corrupt_batches(self._reader)
        digest = self.digest()
        self.start()
        assert self.digest() == digest

    def _write(self, batches: tuple[Batch, ...]) -> None:
        # Let the batches arrive when they were written, so that ``trim`` finds them.
        written_ms = min(batch.entries()[-1].wall_ms for batch in batches)
        request = replace(persist_request(*batches), arrived_ms=written_ms)
        assert not write_batches(self._tables, request).already_stored
        self._tables.counters.commit()
        for stored in request.batches:
            for message in stored.messages:
                assert message.text not in self.shown, "a message was shown twice"
                self.shown.add(message.text)
        self._results.append(BatchesPersisted(batches))

    def _collect_effects(self) -> None:
        for effect in self.harness.effects:
            match effect:
                case SendFrames(link, frames):
                    self.sent[link].extend(frames)
                    self._results.append(events.Drained(link))
                case Load():
                    self._loads.append(effect)
                case BatchesArrived() | Rename():
                    self._writes.append(effect)
                case events.EndLink(link, reason):
                    pytest.fail(f"link {link} was closed: {reason}")
        self.harness.effects.clear()


class Fuzzer:
    """Run one random scenario on a line or a triangle of nodes."""

    def __init__(self, seed: int, *, has_retention: bool) -> None:
        self._rng = Random(seed)
        self._has_retention = has_retention
        self.batches = write_forking_feed(self._rng)
        self.nodes = {
            number: Node(number, cache_bytes=self._rng.choice((1, 1 << 20)))
            for number in range(1, NODE_COUNT + 1)
        }
        self.links = [(1, 2), (2, 3), (1, 3)][: self._rng.choice((2, 3))]
        self._frame_count = 0

    def run(self) -> None:
        """Run the scenario, and then let the nodes settle."""
        rng = self._rng
        if rng.random() < 0.5:
            self._connect(self.links)
        for _ in range(len(self.batches)):
            node = rng.choice(list(self.nodes.values()))
            start = rng.randrange(len(self.batches))
            self._hand_over(node, *self.batches[start : start + rng.choice((1, 2, 6))])
            for _ in range(rng.choice((0, 3, 30))):
                self._step()
            draw = rng.random()
            if draw < 0.05:
                node.start()
                self._connect([link for link in self.links if node.number in link])
            elif draw < 0.15 and self._has_retention:
                node.trim(rng.randrange(len(self.batches) // 2))

        self._connect(self.links)
        self._settle(seconds=30)
        # The author makes sure that each of its entries has reached some node.
        for batch in self.batches:
            self._hand_over(rng.choice(list(self.nodes.values())), batch)
            self._settle(seconds=0)
        self._settle(seconds=200)

        frame_count = self._frame_count
        self._settle(seconds=100)
        assert self._frame_count == frame_count, "the nodes never stop repairing"

    def _hand_over(self, node: Node, *batches: Batch) -> None:
        node.open_link(AUTHOR_LINK)
        node.handle(events.FrameReceived(AUTHOR_LINK, batches_frame(*batches)))
        node.handle(events.LinkEnded(AUTHOR_LINK, "leaving"))

    def _connect(self, links: list[tuple[int, int]]) -> None:
        for left, right in links:
            self.nodes[left].open_link(right)
            self.nodes[right].open_link(left)

    def _step(self) -> bool:
        """Let each node make some progress. Return False if all of them are idle."""
        is_active = False
        for node in self.nodes.values():
            is_active |= node.step(self._rng)
            for link, frames in node.sent.items():
                if link != AUTHOR_LINK and frames:
                    is_active = True
                    self._frame_count += 1
                    frame = decode_frame(encode_frame(frames.popleft())[4:])
                    self.nodes[link].handle(events.FrameReceived(node.number, frame))
        return is_active

    def _settle(self, seconds: int) -> None:
        for delay in (0.1, 0.1, *[1] * seconds):
            steps = 0
            while self._step():
                steps += 1
                assert steps < 10_000, "the nodes never became idle"
            for node in self.nodes.values():
                node.advance(delay)
        while self._step():
            pass


@pytest.mark.full
@pytest.mark.promise("durability")
@pytest.mark.parametrize("seed", SEEDS)
def test_all_nodes_store_each_entry_once_and_agree_on_its_id(seed: int) -> None:
    fuzzer = Fuzzer(seed, has_retention=False)

    fuzzer.run()

    first, *others = fuzzer.nodes.values()
    assert len(first.messages()) == sum(batch.count for batch in fuzzer.batches)
    for node in others:
        assert node.messages() == first.messages()
        assert node.digest() == first.digest()
    for node in fuzzer.nodes.values():
        node.check_database()


@pytest.mark.full
@pytest.mark.promise("restores")
@pytest.mark.parametrize("seed", SEEDS)
def test_nodes_with_retention_replicate_all_unexpired_entries_without_duplicates(
    seed: int,
) -> None:
    fuzzer = Fuzzer(seed, has_retention=True)

    fuzzer.run()

    for pair in fuzzer.links:
        for receiver, sender in (pair, pair[::-1]):
            node = fuzzer.nodes[receiver]
            floor = node.highest_floor()
            offered = fuzzer.nodes[sender].messages()
            expected = {text for text in offered if offered[text].seq > floor}
            assert expected <= node.messages().keys()
    for node in fuzzer.nodes.values():
        node.check_database()
