"""Who is here: joining, leaving, restarts, sleep, and names that two claim."""

import pytest

from gossipchat.effects import Warned
from gossipchat.membership.events import PacketReceived
from gossipchat.wire.memberlist import Dead
from tests.sim.world import Node, World
from tests.simulated.builders import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    called,
    cluster,
    has_name,
    seeds,
    shown,
    talk,
)


@seeds(4)
def test_all_who_join_by_one_seed_know_all(seed: int) -> None:
    """Within a second or two, and nobody is accused afterwards."""
    world = cluster(seed, size=12)
    assert world.heap.now < 3.0
    world.run(20)
    assert not any(called(world, status) for status in (SUSPECT, DEAD, LEFT))


@seeds(4)
def test_all_who_join_in_a_chain_know_all(seed: int) -> None:
    """Each knows its predecessor only; when the middle dies, the ends talk on."""
    world = World(seed)
    for number in range(10):
        world.start(f"n{number}", [f"n{number - 1}"] if number else ())
    assert world.wait(world.all_see_all, 20)
    world.run(1)
    world.crash("n5")
    world.say("n0", "still there?")
    assert world.wait(lambda: "still there?" in shown(world.nodes["n9"]), 0.5)


@seeds(4)
def test_a_leave_shows_as_left_everywhere(seed: int) -> None:
    """Below two seconds, and never as dead on the way."""
    world = cluster(seed)
    world.run(5)
    start = world.heap.now
    world.leave("n5")
    assert world.nodes["n5"].left
    assert world.heap.now - start < 2.0
    assert world.wait(lambda: world.all_hold(LEFT, "n5"), 60)
    world.run(20)
    assert not called(world, DEAD, start)


@seeds(2)
@pytest.mark.parametrize("down", [0.5, 40.0])
def test_who_restarts_under_its_name_is_alive_again(seed: int, down: float) -> None:
    """Before anyone noticed, and long after all did; by another seed than before."""
    world = cluster(seed, size=6)
    world.run(3)
    world.crash("n0")
    world.run(down)
    start = world.heap.now
    world.start("n0", ["n4"])
    assert world.wait(world.all_see_all, 10.0)
    world.run(20)
    assert not called(world, SUSPECT, start + 2.0)
    assert world.all_see_all()


@seeds(2)
def test_a_one_way_cut_between_two_hurts_nobody(seed: int) -> None:
    """Others reach both."""
    world = cluster(seed)
    world.cut_one_way("n1", "n2")
    world.say("n1", "by another way")
    assert world.wait(lambda: bool(shown(world.nodes["n2"])), 20)
    world.run(40)
    assert not called(world, DEAD)
    assert world.all_see_all()


@seeds(2)
@pytest.mark.parametrize("nap", [1, 3, 8, 30])
def test_who_sleeps_wakes_among_friends_and_blames_nobody(seed: int, nap: int) -> None:
    """One second is no death, three may be one, more are; nothing said is lost."""
    world = cluster(seed)
    world.run(3)
    world.pause("n2")
    talk(world, ["n0", "n2"], 1, pause=nap / 2)
    assert not world.agree()
    world.resume("n2")
    assert world.wait(world.all_see_all, 5)
    assert world.wait(lambda: all(len(shown(one)) == 2 for one in world.living), 2)
    world.run(10)
    assert called(world, SUSPECT) | called(world, DEAD) <= {"n2"}
    assert nap == 3 or bool(called(world, DEAD)) == (nap > 3)


@seeds(2)
def test_key_and_label_change_nothing(seed: int) -> None:
    """Encrypted and labelled, within the smaller budget."""
    world = cluster(seed, keys=(bytes(32),), label=b"prod")
    world.crash("n1")
    assert world.wait(lambda: world.all_hold(DEAD, "n1"), 40.0)
    assert not world.told(Warned)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize(("size", "killed"), [(2, 1), (3, 2), (3, 1), (2, 0), (3, 0)])
def test_who_is_left_alone_knows_it(seed: int, size: int, killed: int) -> None:
    """Some of the others are killed, the rest is cut off for eight seconds."""
    world = cluster(seed, size)
    world.run(5)
    _, *others = world.nodes
    world.cut(others[killed:], world.nodes)
    for name in others[:killed]:
        world.crash(name)
    world.run(8)
    assert {world.nodes["n0"].holds(name) for name in others} == {DEAD}
    world.heal()
    assert world.wait(world.all_see_all, 5)


def start_namesake(world: World, name: str) -> Node:
    """A member with another key that calls itself *name*, too, joins by ``n0``."""
    world.add(name, "namesake", secret="another")
    return world.start("namesake", ["n0"])


@seeds(3)
def test_who_was_killed_has_its_name_again_at_another_address(seed: int) -> None:
    """A container that is made anew, without its disk: another key, too."""
    world = cluster(seed, size=5)
    world.crash("n2")
    namesake = start_namesake(world, "n2")
    assert world.wait(lambda: has_name(namesake), 5.0)


@seeds(3)
@pytest.mark.parametrize(("size", "name"), [(5, "n2"), (1, "n0"), (2, "n0"), (5, "n0")])
def test_who_comes_second_waits_for_the_name(seed: int, size: int, name: str) -> None:
    """The second is the one that joins, however young the other one is."""
    world = cluster(seed, size)
    first, others = world.nodes[name], world.living
    namesake = start_namesake(world, name)
    second = f"{name}-{namesake.key.hex()[:4]}"
    assert world.wait(lambda: world.all_hold(ALIVE, second), 5 if name == "n0" else 10)
    assert has_name(first, others if name == "n0" else ())
    for _ in range(2):
        world.run(15)
        assert has_name(first) and first.running.membership.name == name
    assert all((m := one.member(name)) and m.key == first.key for one in others)
    assert "n0" in {who for _, who, _ in world.told(Warned)}
    world.crash(name)
    assert world.wait(lambda: has_name(namesake), 15.0)
    world.run(20)
    assert world.living[0].holds(second) is None


@seeds(3)
def test_a_forged_goodbye_frees_no_name(seed: int) -> None:
    """Anybody with the cluster's key may say that a member has left."""
    world = cluster(seed, size=5)
    first = world.nodes["n2"]
    namesake = start_namesake(world, "n2")
    for _ in range(40):
        for node in world.living:
            higher = 1000 + world.heap.chance.randrange(1000)
            forged = Dead(higher, first.name, first.name)
            node.feed(PacketReceived(namesake.address, (forged,)))
        world.run(0.25)
    world.run(3)
    assert has_name(first)


@seeds(3)
def test_of_two_that_lived_through_a_split_one_keeps_the_name(seed: int) -> None:
    """Whom most hold to be it."""
    world = cluster(seed, size=5)
    first = world.nodes["n2"]
    world.cut(["n2"], ["n0", "n1", "n3", "n4"])
    world.run(10)
    namesake = start_namesake(world, "n2")
    world.cut(["n2"], [namesake.place])
    assert world.wait(lambda: has_name(namesake, [world.nodes["n0"]]), 10)
    world.run(20)
    world.heal()
    world.run(20)
    names = {str(first.running.membership.name), str(namesake.running.membership.name)}
    assert "n2" in names and len(names) == 2
    assert has_name(namesake)
