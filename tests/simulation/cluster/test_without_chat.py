"""Members without chat: they know who lives as fast as the others, and hear no word."""

import pytest

from gossipchat.membership.identity import GUEST_KIND, KIND_TAG, MEMBER_KIND
from gossipchat.replication.events import SendFrames
from gossipchat.wire.frames import MembershipFrame
from simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import DEAD, members_reported_as


def mixed(size: int, seed: int = 1) -> tuple[SimulatedCluster, list[str], list[str]]:
    """A cluster in which every other member has no chat; those with, and those not."""
    world = SimulatedCluster(seed)
    names = [f"n{number}" for number in range(size)]
    for place, name in enumerate(names):
        tags = {KIND_TAG: MEMBER_KIND} if place % 2 else {}
        world.start(name, names[:1] if place else (), tags=tags)
        world.run(0.1)
    assert world.run_until(world.membership_converged, 30)
    world.run(15)
    return world, names[::2], names[1::2]


@pytest.mark.parametrize("size", [4, 32])
def test_what_is_said_goes_to_those_with_chat_alone(size: int) -> None:
    """No log is offered to the others, nor asked of them."""
    world, talking, silent = mixed(size)
    ends: set[str] = set()

    def listen(node: SimulatedNode, effect: object) -> None:
        if isinstance(effect, SendFrames) and not all(
            isinstance(frame, MembershipFrame) for frame in effect.frames
        ):
            ends.update((node.hostname, world.links.remote_hostname(effect.link)))

    world.on_effect = listen
    for name in talking:
        world.say(name, f"hello from {name}")
    world.run(20)
    assert all(len(world.nodes[name].history()) == len(talking) for name in talking)
    assert all(not world.nodes[name].disk.messages for name in silent)
    assert ends == set(talking)


@pytest.mark.parametrize("size", [6, 32, 64])
def test_a_killed_process_of_either_kind_is_known_to_all_in_half_a_second(
    size: int,
) -> None:
    """News of it travels over the links of both."""
    world, talking, silent = mixed(size)
    for victim in (talking[2], silent[2]):
        world.crash(victim)
        assert world.run_until(lambda: world.all_consider(DEAD, victim), 0.5), victim  # noqa: B023
    world.run(3)
    assert members_reported_as(world, DEAD) == {talking[2], silent[2]}


def test_a_cut_heals_among_both_kinds_as_fast_as_ever() -> None:
    """Each side of it has some of both."""
    world, talking, silent = mixed(32)
    side = [*talking[:8], *silent[:8]]
    world.partition(side, [name for name in world.nodes if name not in side])
    world.run(30)
    world.heal()
    assert world.run_until(world.membership_converged, 5)


def test_who_has_neither_name_nor_folder_is_forgotten_soon_after_its_end() -> None:
    """It can't come back; others are listed for a day."""
    world, _, silent = mixed(6)
    world.start("guest", ["n0"], tags={KIND_TAG: GUEST_KIND})
    assert world.run_until(world.membership_converged, 30)
    world.crash("guest")
    world.crash(silent[0])
    world.run(200)
    assert world.all_consider(DEAD, "guest", silent[0])
    world.run(200)
    assert all(node.status_of("guest") is None for node in world.running_nodes)
    assert world.all_consider(DEAD, silent[0])
