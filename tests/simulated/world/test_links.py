"""
Links where the network is against them: one-way firewalls, and links that lose.
"""

from collections.abc import Hashable

import pytest

from gossipchat.replication.config import ReplicationConfig
from gossipchat.wire.frames import Frame, Have, Runs
from tests.sim.world import Node, World
from tests.simulated.builders import cluster
from tests.simulated.seeds import seeds

SIZE = 12


@pytest.mark.parametrize("seed", seeds(3))
def test_a_firewall_that_lets_one_direction_through_keeps_nobody_apart(
    seed: int,
) -> None:
    """The successor that can't be dialled is asked, through a third, to dial back."""
    world = World(seed)
    names = [f"n{number}" for number in range(SIZE)]
    for name in names:  # keys follow from the seed, so the ring is known beforehand
        world.start(name, names[:1] if name != names[0] else ())
        if name == names[0]:
            world.run(0.1)
    ring = sorted(world.nodes.values(), key=lambda node: node.key)
    walled = list(zip(ring, [*ring[1:], ring[0]], strict=True))[::2]
    for source, target in walled:
        world.network.wall(source.place, target.place)
    assert world.wait(world.all_see_all, 30)
    assert world.wait(lambda: all(linked(*pair) for pair in walled), 30)


def linked(one: Node, other: Node) -> bool:
    return one.peer is not None and other.key in one.peer.replication.links()


@pytest.mark.parametrize("seed", seeds(2))
def test_what_links_have_lost_is_found_out_by_digests(seed: int) -> None:
    """Few links, and those between two parts carry nothing that is said meanwhile."""
    sparse = ReplicationConfig(mesh_members=1, min_links=1)
    world = cluster(seed, replication_config=sparse)
    world.run(5)
    here = {"n0", "n1", "n2", "n3"}

    def part(source: Hashable, target: Hashable, frame: Frame) -> Frame | None:
        across = (source in here) != (target in here)
        return None if across and isinstance(frame, Runs | Have) else frame

    world.cables.tamper = part
    world.say("n1", "heard by half")
    world.run(1)
    assert not world.agree()
    world.cables.tamper = None
    assert world.wait(world.agree, 90)
