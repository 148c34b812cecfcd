"""
Tests that acknowledged messages survive a random schedule of faults.

Every message must reach every node exactly once and in the same order. To replay a
failure, run `GOSSIPCHAT_CHAOS_SEED=17 pytest -k chaos`. The seed fixes the fault
schedule, but process timing still varies between runs.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from random import Random, SystemRandom

import pytest

from gossipchat.errors import GossipChatError
from tests.e2e.harness import NodeProcess, pause
from tests.e2e.harness.namespaces import OPEN, NamespaceLab
from tests.e2e.harness.processes import skewed_clock_prefix

pytestmark = pytest.mark.processes


SEED_VARIABLE = "GOSSIPCHAT_CHAOS_SEED"
TICKS_PER_SECOND = 4


@pytest.mark.minute
def test_one_minute_of_chaos_loses_no_messages(wired: NamespaceLab) -> None:
    """Nodes are killed, paused and partitioned, and two clocks are an hour off."""
    run_chaos(wired, 60)


@pytest.mark.soak
def test_thirty_minutes_of_chaos_lose_no_messages(wired: NamespaceLab) -> None:
    """The longer run covers rarer combinations of faults."""
    run_chaos(wired, 1800)


def run_chaos(lab: NamespaceLab, seconds: int) -> None:
    """Send messages while injecting faults, then check that all histories match."""
    seed = int(os.environ.get(SEED_VARIABLE, SystemRandom().randrange(1 << 32)))
    print(f"{SEED_VARIABLE}={seed}")
    for name, offset in (("n3", 3600), ("n7", -3600)):
        lab.command_prefixes[name] = skewed_clock_prefix(
            lab.home / f"{name}.off", offset
        )
    names = [f"n{number}" for number in range(10)]
    nodes = lab.cluster(*names, options=(*OPEN, *lab.no_rate_limit()))

    acked: dict[str, str] = {}
    attempted: set[str] = set()
    faults = FaultInjector(lab, nodes, Random(seed))
    for number, node in enumerate(faults.run(seconds)):
        text = f"{number} by {node.name}"
        attempted.add(text)
        # The request fails if the node is still starting.
        with suppress(GossipChatError), node.connect() as client:
            message_id = client.request("say", room="lobby", text=text)["id"]
            assert message_id not in acked, "a message ID was reused"
            acked[message_id] = text

    for node in nodes:
        node.wait_until_up()
    lab.wait_for_all_alive(nodes)

    def has_every_message(node: NodeProcess) -> bool:
        return acked.keys() <= {row["id"] for row in node.messages_by_arrival("lobby")}

    lab.wait_for_each(
        nodes, has_every_message, f"all nodes have {len(acked)} messages", 60
    )
    lab.wait_for(
        lambda: len({repr(node.comparable_history()) for node in nodes}) == 1,
        "the histories match",
        60,
    )
    for node in nodes:
        rows = node.messages_by_arrival("lobby")
        assert {row["id"]: row["text"] for row in rows}.items() >= acked.items()
        texts = Counter(row["text"] for row in rows)
        assert set(texts) <= attempted
        assert set(texts.values()) == {1}, "a message was delivered twice"
        assert len({row["id"] for row in rows}) == len(rows)


class FaultInjector:
    """Injects random faults, with at most three nodes down at a time."""

    def __init__(
        self, lab: NamespaceLab, nodes: list[NodeProcess], rng: Random
    ) -> None:
        self._lab = lab
        self._nodes = nodes
        self._rng = rng
        self._killed: list[NodeProcess] = []
        self._paused: list[NodeProcess] = []
        self._heal_tick = -1

    def run(self, seconds: int) -> Iterator[NodeProcess]:
        """Inject faults while yielding nodes to send from, then undo the faults."""
        for tick in range(seconds * TICKS_PER_SECOND):
            self._step(tick)
            count = self._rng.randint(0, 2)
            senders = [self._rng.choice(self._nodes) for _ in range(count)]
            yield from (node for node in senders if node not in self._down_nodes())
            pause(1 / TICKS_PER_SECOND)

        self._lab.heal()
        while self._paused:
            self._bring_up(NodeProcess.thaw, self._paused)
        while self._killed:
            self._bring_up(NodeProcess.launch, self._killed)

    def _step(self, tick: int) -> None:
        if tick == self._heal_tick:
            print("heal")
            self._lab.heal()
        draw = self._rng.random()
        if draw < 0.06:
            self._take_down(NodeProcess.kill, self._killed)
        elif draw < 0.12 and self._killed:
            self._bring_up(NodeProcess.launch, self._killed)
        elif draw < 0.16:
            self._take_down(NodeProcess.freeze, self._paused)
        elif draw < 0.22 and self._paused:
            self._bring_up(NodeProcess.thaw, self._paused)
        elif draw < 0.26 and tick >= self._heal_tick:
            self._partition()
            self._heal_tick = tick + self._rng.randint(1, 8 * TICKS_PER_SECOND)

    def _down_nodes(self) -> list[NodeProcess]:
        return self._killed + self._paused

    def _take_down(
        self, action: Callable[[NodeProcess], None], affected: list[NodeProcess]
    ) -> None:
        node = self._rng.choice(self._nodes)
        down = self._down_nodes()
        if node not in down and len(down) < 3:
            print(action.__name__, node.name)
            action(node)
            affected.append(node)

    def _bring_up(
        self, action: Callable[[NodeProcess], None], affected: list[NodeProcess]
    ) -> None:
        node = affected.pop(self._rng.randrange(len(affected)))
        node.listen = node.address  # Restart on the same port.
        print(action.__name__, node.name)
        action(node)

    def _partition(self) -> None:
        """Split the cluster into two or three random groups."""
        names = [node.name for node in self._nodes]
        self._rng.shuffle(names)
        boundary_count = self._rng.choice([1, 1, 2])
        boundaries = sorted(self._rng.sample(range(1, len(names)), boundary_count))
        groups = [names[start:end] for start, end in pairwise([0, *boundaries, None])]
        print("partition", groups)
        self._lab.partition(*groups)
