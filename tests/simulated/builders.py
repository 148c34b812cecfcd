"""
Clusters of whole peers that know each other, and what was thought and shown in them.

``GOSSIPCHAT_SEED=17 pytest …`` replays one seed, ``GOSSIPCHAT_SEEDS=200 pytest …``
plays so many: few gate a change, for ``test_disasters`` plays a hundred.
"""

import os
from collections import Counter
from collections.abc import Iterable
from itertools import product
from typing import Any

import pytest

from gossipchat.membership.events import MemberChanged, Status
from tests.sim.world import Node, World

ALIVE, SUSPECT, DEAD, LEFT = Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.LEFT


def seeds(most: int) -> pytest.MarkDecorator:
    """A test gets ``seed`` 0 to *most* - 1, unless the environment asks for others."""
    one = os.environ.get("GOSSIPCHAT_SEED")
    many = int(os.environ.get("GOSSIPCHAT_SEEDS", most))
    return pytest.mark.parametrize("seed", [int(one)] if one else range(many))


def cluster(seed: int, size: int = 8, within: float = 10, **settings: Any) -> World:
    """``n0``, ``n1`` …, who have joined by the first of them *within* some seconds."""
    world = World(seed, **settings)
    world.start_all(size)
    assert world.wait(world.all_see_all, within)
    return world


def called(world: World, status: Status, since: float = 0.0) -> set[str]:
    """Whom anybody has held to be *status* after *since*."""
    members = [told.member for _, _, told in world.told(MemberChanged, since)]
    return {member.name for member in members if member.status is status}


def has_name(node: Node, among: Iterable[Node] = ()) -> bool:
    """Whether its name means *node*, alive, to those or else to all who live."""
    held = [one.member(node.name) for one in among or node.world.living]
    return all(m and (m.address, m.status) == (node.address, ALIVE) for m in held)


def shown(node: Node) -> list[str]:
    """What *node* has shown, in order of arrival."""
    return [line.text for line in node.shown if line.room is not None]


def kept(node: Node) -> list[str]:
    """The texts on its disk, sorted."""
    return sorted(text for _, text in node.history())


def shown_once(world: World) -> bool:
    """No node has shown an entry twice, in all its lives (promise 4)."""
    nodes = world.nodes.values()
    return all(len({x.id for x in node.shown}) == len(node.shown) for node in nodes)


def talk(
    world: World, names: Iterable[str], lines: int, pause: float = 0.02, length: int = 0
) -> None:
    """Each of *names* says so many lines, in turns, of *length* characters at least."""
    for number, name in product(range(lines), names):
        world.say(name, f"{number} of {name}".ljust(length, "."), ask=object())
        world.run(pause)


def duplicates(nodes: Iterable[Node]) -> float:
    """Runs that came and were known, for each one that was not."""
    counts = sum((node.counts for node in nodes), Counter[str]())
    return counts["runs.duplicate"] / counts["runs.taken"]
