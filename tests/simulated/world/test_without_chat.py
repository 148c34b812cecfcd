"""Members without chat: they know who lives as fast as the others, and hear no word."""

import pytest

from gossipchat.membership.identity import GUEST, KIND_TAG, MEMBER
from gossipchat.replication.events import SendFrames
from gossipchat.wire.frames import MembershipFrame
from tests.sim.world import Node, World
from tests.simulated.builders import DEAD, called


def mixed(size: int, seed: int = 1) -> tuple[World, list[str], list[str]]:
    """A cluster in which every other member has no chat; those with, and those not."""
    world = World(seed)
    names = [f"n{number}" for number in range(size)]
    for place, name in enumerate(names):
        tags = {KIND_TAG: MEMBER} if place % 2 else {}
        world.start(name, names[:1] if place else (), tags=tags)
        world.run(0.1)
    assert world.wait(world.all_see_all, 30)
    world.run(15)
    return world, names[::2], names[1::2]


@pytest.mark.parametrize("size", [4, 32])
def test_what_is_said_goes_to_those_with_chat_alone(size: int) -> None:
    """No log is offered to the others, nor asked of them."""
    world, talking, silent = mixed(size)
    ends: set[str] = set()

    def listen(node: Node, effect: object) -> None:
        if isinstance(effect, SendFrames) and not all(
            isinstance(frame, MembershipFrame) for frame in effect.frames
        ):
            ends.update((node.place, world.cables.far_end(effect.link)))

    world.listen = listen
    for name in talking:
        world.say(name, f"hello from {name}")
    world.run(20)
    assert all(len(world.nodes[name].history()) == len(talking) for name in talking)
    assert all(not world.nodes[name].disk.lines for name in silent)
    assert ends == set(talking)


@pytest.mark.parametrize("size", [6, 32, 64])
def test_a_killed_process_of_either_kind_is_known_to_all_in_half_a_second(
    size: int,
) -> None:
    """News of it travels over the links of both."""
    world, talking, silent = mixed(size)
    for victim in (talking[2], silent[2]):
        world.crash(victim)
        assert world.wait(lambda: world.all_hold(DEAD, victim), 0.5), victim  # noqa: B023
    world.run(3)
    assert called(world, DEAD) == {talking[2], silent[2]}


def test_a_cut_heals_among_both_kinds_as_fast_as_ever() -> None:
    """Each side of it has some of both."""
    world, talking, silent = mixed(32)
    side = [*talking[:8], *silent[:8]]
    world.cut(side, [name for name in world.nodes if name not in side])
    world.run(30)
    world.heal()
    assert world.wait(world.all_see_all, 5)


def test_who_has_neither_name_nor_folder_is_forgotten_soon_after_its_end() -> None:
    """It can't come back; others are listed for a day."""
    world, _, silent = mixed(6)
    world.start("guest", ["n0"], tags={KIND_TAG: GUEST})
    assert world.wait(world.all_see_all, 30)
    world.crash("guest")
    world.crash(silent[0])
    world.run(200)
    assert world.all_hold(DEAD, "guest", silent[0])
    world.run(200)
    assert all(node.holds("guest") is None for node in world.living)
    assert world.all_hold(DEAD, silent[0])
