"""
Whatever happens: what was acknowledged is everywhere, once, in one order.

A failing seed is replayed with ``GOSSIPCHAT_CHAOS_SEED=17 pytest -k chaos``. It gives
the same schedule; how the processes' own timing falls into it differs from run to run.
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


SEED = "GOSSIPCHAT_CHAOS_SEED"
TICKS_A_SECOND = 4


@pytest.mark.minute
def test_chaos_of_a_minute_loses_nothing(wired: NamespaceLab) -> None:
    """Say, kill -9, restart, freeze, thaw, cut, heal; two clocks an hour off."""
    survive(wired, 60)


@pytest.mark.soak
def test_chaos_of_half_an_hour_loses_nothing(wired: NamespaceLab) -> None:
    """The same for so long that every mixture of troubles comes up."""
    survive(wired, 1800)


def survive(lab: NamespaceLab, seconds: int) -> None:
    """Chaos for *seconds*; then every node tells the same history, and all of it."""
    seed = int(os.environ.get(SEED, SystemRandom().randrange(1 << 32)))
    print(f"{SEED}={seed}")
    for name, wrong_by in (("n3", 3600), ("n7", -3600)):
        lab.command_prefixes[name] = skewed_clock_prefix(
            lab.home / f"{name}.off", wrong_by
        )
    names = [f"n{number}" for number in range(10)]
    nodes = lab.cluster(*names, options=(*OPEN, *lab.no_rate_limit()))
    said, tried = dict[str, str](), set[str]()
    for number, node in enumerate(speakers_in_chaos(lab, nodes, Random(seed), seconds)):
        tried.add(text := f"{number} by {node.name}")
        with suppress(GossipChatError), node.connect() as client:  # it may be starting
            id = client.request("say", room="lobby", text=text)["id"]
            assert id not in said, "an id was given twice"
            said[id] = text
    for node in nodes:
        node.wait_until_up()
    lab.wait_for_all_alive(nodes)

    def is_there(node: NodeProcess) -> bool:
        return said.keys() <= {row["id"] for row in node.messages_by_arrival("lobby")}

    lab.wait_for_each(nodes, is_there, f"all have all {len(said)} lines", 60)
    lab.wait_for(
        lambda: len({repr(one.comparable_history()) for one in nodes}) == 1,
        "all agree",
        60,
    )
    for node in nodes:
        rows = node.messages_by_arrival("lobby")
        assert {row["id"]: row["text"] for row in rows}.items() >= said.items()
        texts = Counter(row["text"] for row in rows)
        assert set(texts) <= tried
        assert set(texts.values()) == {1}, "a line is shown twice"
        assert len({row["id"] for row in rows}) == len(rows)


def speakers_in_chaos(
    lab: NamespaceLab, nodes: list[NodeProcess], chance: Random, seconds: int
) -> Iterator[NodeProcess]:
    """Play disasters, with three nodes down at most, and mend all at the end."""
    dead, frozen, heals = list[NodeProcess](), list[NodeProcess](), -1

    def strike(how: Callable[[NodeProcess], None], down: list[NodeProcess]) -> None:
        node = chance.choice(nodes)
        if node not in dead + frozen and len(dead + frozen) < 3:
            print(how.__name__, node.name)
            how(node)
            down.append(node)

    def cure(how: Callable[[NodeProcess], None], down: list[NodeProcess]) -> None:
        node = down.pop(chance.randrange(len(down)))
        node.listen = node.address  # to come back there
        print(how.__name__, node.name)
        how(node)

    for tick in range(seconds * TICKS_A_SECOND):
        if tick == heals:
            print("heal")
            lab.heal()
        draw = chance.random()
        if draw < 0.06:
            strike(NodeProcess.kill, dead)
        elif draw < 0.12 and dead:
            cure(NodeProcess.launch, dead)
        elif draw < 0.16:
            strike(NodeProcess.freeze, frozen)
        elif draw < 0.22 and frozen:
            cure(NodeProcess.thaw, frozen)
        elif draw < 0.26 and tick >= heals:
            names = [node.name for node in nodes]
            chance.shuffle(names)
            ends = sorted(chance.sample(range(1, len(names)), chance.choice([1, 1, 2])))
            print("cut", sides := [names[a:b] for a, b in pairwise([0, *ends, None])])
            lab.partition(*sides)
            heals = tick + chance.randint(1, 8 * TICKS_A_SECOND)
        speakers = [chance.choice(nodes) for _ in range(chance.randint(0, 2))]
        yield from (node for node in speakers if node not in dead + frozen)
        pause(1 / TICKS_A_SECOND)
    lab.heal()
    while frozen:
        cure(NodeProcess.thaw, frozen)
    while dead:
        cure(NodeProcess.launch, dead)
