"""
Whatever happens: what was acknowledged is everywhere, once, in one order.

A failing seed is replayed with ``GOSSIPCHAT_CHAOS_SEED=17 pytest -k chaos``.
"""

import os
from collections import Counter
from random import SystemRandom

import pytest

from tests.processes.faults.chaos import Chaos
from tests.processes.lab import Node, Row
from tests.processes.lab.programs import wrong_clock
from tests.processes.lab.wires import OPEN, WiredLab

pytestmark = pytest.mark.processes


SEED = "GOSSIPCHAT_CHAOS_SEED"


@pytest.mark.minute
def test_chaos_of_a_minute_loses_nothing(wired: WiredLab) -> None:
    """Say, kill -9, restart, freeze, thaw, cut, heal; two clocks an hour off."""
    survive(wired, 60)


@pytest.mark.soak
def test_chaos_of_half_an_hour_loses_nothing(wired: WiredLab) -> None:
    """The same for so long that every mixture of troubles comes up."""
    survive(wired, 1800)


def survive(lab: WiredLab, seconds: float) -> None:
    """Chaos for *seconds*; then every node tells the same history, and all of it."""
    seed = int(os.environ.get(SEED, SystemRandom().randrange(1 << 32)))
    print(f"{SEED}={seed}")
    for name, wrong_by in (("n3", 3600), ("n7", -3600)):
        lab.before[name] = wrong_clock(lab.home / f"{name}.off", wrong_by)
    names = [f"n{number}" for number in range(10)]
    nodes = lab.cluster(*names, options=(*OPEN, *lab.unhurried()))
    chaos = Chaos(lab, nodes, seed)
    chaos.play(seconds)
    print("\n".join(chaos.diary))
    lab.wait_for_all_alive(nodes)
    said = dict(chaos.said)
    assert len(said) == len(chaos.said), "an id was given twice"

    def is_there(node: Node) -> bool:
        return said.keys() <= {row["id"] for row in shown(node)}

    lab.wait_for_each(nodes, is_there, f"all have all {len(said)} lines", 60)
    lab.wait_for(
        lambda: len({repr(one.common_history()) for one in nodes}) == 1, "all agree", 60
    )
    for node in nodes:
        rows = shown(node)
        assert {row["id"]: row["text"] for row in rows}.items() >= said.items()
        texts = Counter(row["text"] for row in rows)
        assert set(texts) <= {*said.values(), *chaos.doubtful}
        assert set(texts.values()) == {1}, "a line is shown twice"
        assert len({row["id"] for row in rows}) == len(rows)


def shown(node: Node) -> list[Row]:
    """All that this node has shown, in order of arrival."""
    return node.ask("tail", "lobby", "--since", "0")
