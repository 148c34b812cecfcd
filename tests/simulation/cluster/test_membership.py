"""Who is here: joining, leaving, restarts, sleep, and names that two claim."""

import pytest

from gossipchat.effects import WarningRaised
from gossipchat.membership.events import PacketReceived
from gossipchat.wire.memberlist import Dead
from simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    delivered_texts,
    members_reported_as,
    owns_its_name,
    seeds,
    send_messages,
    start_cluster,
)


@seeds(4)
def test_all_who_join_by_one_seed_know_all(seed: int) -> None:
    """Within a second or two, and nobody is accused afterwards."""
    world = start_cluster(seed, size=12)
    assert world.scheduler.now < 3.0
    world.run(20)
    assert not any(
        members_reported_as(world, status) for status in (SUSPECT, DEAD, LEFT)
    )


@seeds(4)
def test_all_who_join_in_a_chain_know_all(seed: int) -> None:
    """Each knows its predecessor only; when the middle dies, the ends talk on."""
    world = SimulatedCluster(seed)
    for number in range(10):
        world.start(f"n{number}", [f"n{number - 1}"] if number else ())
    assert world.run_until(world.membership_converged, 20)
    world.run(1)
    world.crash("n5")
    world.say("n0", "still there?")
    assert world.run_until(
        lambda: "still there?" in delivered_texts(world.nodes["n9"]), 0.5
    )


@seeds(4)
def test_a_leave_shows_as_left_everywhere(seed: int) -> None:
    """Below two seconds, and never as dead on the way."""
    world = start_cluster(seed)
    world.run(5)
    start = world.scheduler.now
    world.leave("n5")
    assert world.nodes["n5"].has_left
    assert world.scheduler.now - start < 2.0
    assert world.run_until(lambda: world.all_consider(LEFT, "n5"), 60)
    world.run(20)
    assert not members_reported_as(world, DEAD, start)


@seeds(2)
@pytest.mark.parametrize("down", [0.5, 40.0])
def test_who_restarts_under_its_name_is_alive_again(seed: int, down: float) -> None:
    """Before anyone noticed, and long after all did; by another seed than before."""
    world = start_cluster(seed, size=6)
    world.run(3)
    world.crash("n0")
    world.run(down)
    start = world.scheduler.now
    world.start("n0", ["n4"])
    assert world.run_until(world.membership_converged, 10.0)
    world.run(20)
    assert not members_reported_as(world, SUSPECT, start + 2.0)
    assert world.membership_converged()


@seeds(2)
def test_a_one_way_cut_between_two_hurts_nobody(seed: int) -> None:
    """Others reach both."""
    world = start_cluster(seed)
    world.partition_one_way("n1", "n2")
    world.say("n1", "by another way")
    assert world.run_until(lambda: bool(delivered_texts(world.nodes["n2"])), 20)
    world.run(40)
    assert not members_reported_as(world, DEAD)
    assert world.membership_converged()


@seeds(2)
@pytest.mark.parametrize("nap", [1, 3, 8, 30])
def test_who_sleeps_wakes_among_friends_and_blames_nobody(seed: int, nap: int) -> None:
    """One second is no death, three may be one, more are; nothing said is lost."""
    world = start_cluster(seed)
    world.run(3)
    world.pause("n2")
    send_messages(world, ["n0", "n2"], 1, interval=nap / 2)
    assert not world.histories_match()
    world.resume("n2")
    assert world.run_until(world.membership_converged, 5)
    assert world.run_until(
        lambda: all(len(delivered_texts(one)) == 2 for one in world.running_nodes), 2
    )
    world.run(10)
    assert members_reported_as(world, SUSPECT) | members_reported_as(world, DEAD) <= {
        "n2"
    }
    assert nap == 3 or bool(members_reported_as(world, DEAD)) == (nap > 3)


@seeds(2)
def test_key_and_label_change_nothing(seed: int) -> None:
    """Encrypted and labelled, within the smaller budget."""
    world = start_cluster(seed, keys=(bytes(32),), label=b"prod")
    world.crash("n1")
    assert world.run_until(lambda: world.all_consider(DEAD, "n1"), 40.0)
    assert not world.notifications_of(WarningRaised)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize(("size", "killed"), [(2, 1), (3, 2), (3, 1), (2, 0), (3, 0)])
def test_who_is_left_alone_knows_it(seed: int, size: int, killed: int) -> None:
    """Some of the others are killed, the rest is cut off for eight seconds."""
    world = start_cluster(seed, size)
    world.run(5)
    _, *others = world.nodes
    world.partition(others[killed:], world.nodes)
    for name in others[:killed]:
        world.crash(name)
    world.run(8)
    assert {world.nodes["n0"].status_of(name) for name in others} == {DEAD}
    world.heal()
    assert world.run_until(world.membership_converged, 5)


def start_namesake(world: SimulatedCluster, name: str) -> SimulatedNode:
    """A member with another key that calls itself *name*, too, joins by ``n0``."""
    world.add_node(name, "namesake", secret="another")
    return world.start("namesake", ["n0"])


@seeds(3)
def test_who_was_killed_has_its_name_again_at_another_address(seed: int) -> None:
    """A container that is made anew, without its disk: another key, too."""
    world = start_cluster(seed, size=5)
    world.crash("n2")
    namesake = start_namesake(world, "n2")
    assert world.run_until(lambda: owns_its_name(namesake), 5.0)


@seeds(3)
@pytest.mark.parametrize(("size", "name"), [(5, "n2"), (1, "n0"), (2, "n0"), (5, "n0")])
def test_who_comes_second_waits_for_the_name(seed: int, size: int, name: str) -> None:
    """The second is the one that joins, however young the other one is."""
    world = start_cluster(seed, size)
    first, others = world.nodes[name], world.running_nodes
    namesake = start_namesake(world, name)
    second = f"{name}-{namesake.key.hex()[:4]}"
    assert world.run_until(
        lambda: world.all_consider(ALIVE, second), 5 if name == "n0" else 10
    )
    assert owns_its_name(first, others if name == "n0" else ())
    for _ in range(2):
        world.run(15)
        assert owns_its_name(first) and first.running_peer.membership.name == name
    assert all((m := one.member(name)) and m.key == first.key for one in others)
    assert "n0" in {who for _, who, _ in world.notifications_of(WarningRaised)}
    world.crash(name)
    assert world.run_until(lambda: owns_its_name(namesake), 15.0)
    world.run(20)
    assert world.running_nodes[0].status_of(second) is None


@seeds(3)
def test_a_forged_goodbye_frees_no_name(seed: int) -> None:
    """Anybody with the cluster's key may say that a member has left."""
    world = start_cluster(seed, size=5)
    first = world.nodes["n2"]
    namesake = start_namesake(world, "n2")
    for _ in range(40):
        for node in world.running_nodes:
            higher = 1000 + world.scheduler.rng.randrange(1000)
            forged = Dead(higher, first.name, first.name)
            node.handle(PacketReceived(namesake.address, (forged,)))
        world.run(0.25)
    world.run(3)
    assert owns_its_name(first)


@seeds(3)
def test_of_two_that_lived_through_a_split_one_keeps_the_name(seed: int) -> None:
    """Whom most hold to be it."""
    world = start_cluster(seed, size=5)
    first = world.nodes["n2"]
    world.partition(["n2"], ["n0", "n1", "n3", "n4"])
    world.run(10)
    namesake = start_namesake(world, "n2")
    world.partition(["n2"], [namesake.hostname])
    assert world.run_until(lambda: owns_its_name(namesake, [world.nodes["n0"]]), 10)
    world.run(20)
    world.heal()
    world.run(20)
    names = {
        str(first.running_peer.membership.name),
        str(namesake.running_peer.membership.name),
    }
    assert "n2" in names and len(names) == 2
    assert owns_its_name(namesake)
