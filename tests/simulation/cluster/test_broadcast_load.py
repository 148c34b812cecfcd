"""Test faults and slow links while one member broadcasts as fast as it can."""

from itertools import pairwise
from random import Random

import pytest

from gossipchat.chat.model.entries import MAX_BROADCASTS_PER_ENTRY
from gossipchat.chat.protocol.core.decoding import decode_broadcasts
from gossipchat.chat.protocol.core.events import BroadcastRequest
from gossipchat.cluster.effects import RequestCompleted
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.replication.config import ReplicationConfig
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import seeds, start_cluster

pytestmark = pytest.mark.full

STEP = 0.005
ONE_MBIT = 125_000

NOTICE = -1
"""Stands for the error that tells a subscriber of expired broadcasts."""


class Load:
    """Keeps one full request in progress on n0, as the library does."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.acknowledged: list[int] = []
        self.refused: list[int] = []
        self._cluster = cluster
        self._node = cluster.nodes["n0"]
        self._numbers = range(0)
        self._is_waiting = False

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            if self._node.is_running and not self._is_waiting:
                self._send()
            self._cluster.run(STEP)
            if self._is_waiting:
                self._check()

    def _send(self) -> None:
        first = self._numbers.stop
        self._numbers = range(first, first + MAX_BROADCASTS_PER_ENTRY)
        messages = tuple(("", b"%200d" % number) for number in self._numbers)
        self._node.responses.clear()
        self._node.handle(BroadcastRequest(request_id=first, messages=messages))
        self._is_waiting = True

    def _check(self) -> None:
        if any(isinstance(each, RequestCompleted) for each in self._node.responses):
            self.acknowledged += self._numbers
        elif self._numbers.start in self._node.refusals:
            self.refused += self._numbers
        elif self._node.is_running:
            return
        self._is_waiting = False


def stream_of(node: SimulatedNode) -> list[int]:
    """Return what a subscriber gets, except for any numbers that are marked as late."""
    entries = {
        (batch.signed, seq): entry
        for batch in node.disk.batches()
        for seq, entry in enumerate(batch.entries(), batch.first)
    }
    numbers = []
    for index, (item, is_late) in enumerate(node.disk.news.broadcasts):
        if index in node.disk.news.notices:
            numbers.append(NOTICE)
        messages = decode_broadcasts(entries[item.feed, item.seq])
        assert item.length == len(messages)
        if not is_late:
            numbers += [int(payload) for _, payload in messages]
    return numbers


@seeds(2)
def test_faults_under_full_load_lose_repeat_and_reorder_nothing(seed: int) -> None:
    rng = Random(seed)
    cluster = start_cluster(seed, size=3)
    cluster.run(5)
    load = Load(cluster)
    load.run(0.05)
    backup = cluster.nodes["n2"].disk.snapshot()
    faults = [(name, kind) for name in ("n0", "n1") for kind in ("kill", "cut", "fill")]
    faults.append(("n2", "restore"))
    rng.shuffle(faults)

    for name, kind in faults:
        node = cluster.nodes[name]
        if kind == "fill":
            node.disk.is_full = True
        elif kind == "cut":
            cluster.lose_power(name)
        else:
            cluster.crash(name)
        if kind == "restore":
            node.disk = backup
        load.run(rng.uniform(0.1, 0.2))
        node.disk.is_full = False
        if not node.is_running:
            cluster.start(name)
        load.run(rng.uniform(0.05, 0.2))
    cluster.run(90)

    sent, *received = map(stream_of, cluster.nodes.values())
    assert received == [sent, sent]
    assert NOTICE not in sent
    assert sent == sorted(set(sent))
    assert len(load.acknowledged) > 20_000
    assert set(load.acknowledged) <= set(sent)
    assert load.refused
    assert set(load.refused).isdisjoint(sent)


def keep_latest_batches(node: SimulatedNode, count: int) -> None:
    """Apply retention to the broadcasts on a node's disk."""
    author = node.cluster.nodes["n0"].key
    batches = [each for each in node.disk.batches() if each.feed.author == author]
    batches.sort(key=lambda batch: batch.first)
    if len(batches) > count:
        node.handle(node.disk.trim(batches[-count - 1]))


@seeds(2)
@pytest.mark.parametrize("fault", ["kill", "partition", "fill", "slow"])
def test_retention_under_full_load_skips_nothing_without_a_notice(
    seed: int, fault: str
) -> None:
    """Twice, n2 falls behind by more than the other two members keep."""
    rng = Random(seed)
    cluster = start_cluster(seed, size=3)
    cluster.run(5)
    reader = cluster.nodes["n2"]
    load = Load(cluster)

    def send_and_trim(seconds: float) -> None:
        for _ in range(round(seconds / 0.05)):
            load.run(0.05)
            keep_latest_batches(cluster.nodes["n0"], 40)
            keep_latest_batches(cluster.nodes["n1"], 60)

    for _ in range(2):
        send_and_trim(0.2)
        if fault == "kill":
            cluster.crash("n2")
        elif fault == "partition":
            cluster.partition(["n0", "n1"], ["n2"])
        elif fault == "fill":
            reader.disk.is_full = True
        else:
            cluster.links.bandwidth_limits["n2"] = ONE_MBIT
        send_and_trim(rng.uniform(1.0, 1.5))
        cluster.heal()
        reader.disk.is_full = False
        cluster.links.bandwidth_limits.clear()
        if not reader.is_running:
            cluster.start("n2")
        send_and_trim(0.2)
        cluster.run(rng.uniform(0, 20))
    load.run(STEP)
    cluster.run(400)

    stream = stream_of(reader)
    numbers = [each for each in stream if each != NOTICE]
    assert numbers == sorted(set(numbers))
    assert numbers[0] == 0
    assert numbers[-1] >= load.acknowledged[-1]
    assert len(numbers) < len(load.acknowledged)
    for number, following in pairwise(stream):
        assert NOTICE in (number, following) or following == number + 1


@pytest.mark.parametrize("shares_link", [False, True])
def test_member_behind_one_megabit_stays_alive_and_gets_chat_messages(
    shares_link: bool,
) -> None:
    cluster = start_cluster(seed=1, size=3)
    if shares_link:
        cluster.partition(["n0"], ["n2"])
    cluster.run(15)
    cluster.links.bandwidth_limits["n2"] = ONE_MBIT
    seconds_per_flush = ReplicationConfig().flush_bytes / ONE_MBIT
    load = Load(cluster)

    for text in "abc":
        load.run(0.3)
        cluster.say("n1", text)
        for _ in range(10):
            load.run(3 * seconds_per_flush / 10)
            assert cluster.all_consider(Status.ALIVE, "n2")

        assert cluster.nodes["n2"].disk.holds(cluster.nodes["n1"].sent_ids[text])
