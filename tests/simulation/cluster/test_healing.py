"""
After a cut all see all within seconds, nobody is wronged, and all have all.

Hardest are cuts that end while verdicts are being given. Their seeds are those that
once wronged somebody, or left somebody suspect for half a minute.
"""

from collections.abc import Iterable
from itertools import combinations

import pytest

from simulator.cluster import SimulatedCluster
from simulator.experiments import (
    GossipchatProtocol,
    choose_sides,
    measure_partition_recovery,
)
from tests.simulation.builders import (
    DEAD,
    duplicate_ratio,
    members_reported_as,
    no_duplicate_deliveries,
    seeds,
    send_messages,
    start_cluster,
)

CUTS = [(1, "n0 n1 n2|n3 n4 n5"), (2, "n0|n1 n2 n3 n4 n5"), (3, "n0 n1|n2 n3|n4 n5")]


def cut_into(
    world: SimulatedCluster, sides: Iterable[list[str]], seconds: float
) -> None:
    """Let *seconds* pass, from which on the *sides* hear nothing of each other."""
    for one, other in combinations(sides, 2):
        world.partition(one, other)
    world.run(seconds)


def heal(world: SimulatedCluster, grace: float = 0.0) -> None:
    """All see all in 5 s, have all in one more, and after *grace* nobody is dead."""
    world.heal()
    since = world.scheduler.now + grace
    assert world.run_until(world.membership_converged, 5)
    assert world.run_until(world.histories_match, 1)
    world.run(10)
    assert not members_reported_as(world, DEAD, since)
    assert world.membership_converged()


@pytest.mark.parametrize(("seed", "sides"), CUTS)
def test_a_cut_heals_within_seconds_and_buries_nobody(seed: int, sides: str) -> None:
    """Whatever its shape, after a minute in which each side buried the others."""
    world = start_cluster(seed, 6)
    cut_into(world, map(str.split, sides.split("|")), 60)
    assert not world.membership_converged()
    heal(world)


@pytest.mark.parametrize(("seed", "sides"), CUTS)
def test_a_cut_heals_though_all_processes_were_restarted_in_it(
    seed: int, sides: str
) -> None:
    """Promise 5: their disks alone know of the other side, and nobody names a seed."""
    world = start_cluster(seed, 6)
    cut_into(world, map(str.split, sides.split("|")), 20)
    for name in world.nodes:
        world.crash(name)
    world.run(1)
    for name in world.nodes:
        world.start(name)
    world.run(20)
    send_messages(world, world.nodes, 1, interval=0.2)
    assert not world.histories_match()
    heal(world)
    assert len(world.nodes["n0"].history()) == 6


@seeds(2)
def test_both_halves_of_a_cut_end_with_the_same_history(seed: int) -> None:
    """Promises 3 and 5: nobody speaks after the heal, and all have all."""
    world = start_cluster(seed, 6)
    world.partition(*choose_sides(world.scheduler.rng, list(world.nodes), "half"))
    send_messages(world, world.nodes, 4, interval=1)
    world.run(world.scheduler.rng.uniform(0, 60))
    heal(world)
    assert len(world.nodes["n0"].history()) == 24
    assert no_duplicate_deliveries(world)


def test_a_firewall_around_one_kills_nobody_whom_a_third_reaches() -> None:
    """All but one turn each other away with the fenced one, for half a minute."""
    world = start_cluster(1, 6)
    world.run(3)
    fenced, _, *others = world.scheduler.rng.sample(list(world.nodes), 6)
    world.reject([fenced], others)
    world.run(30)
    assert not members_reported_as(world, DEAD)


def test_those_whom_a_long_cut_has_unlisted_are_back_at_once() -> None:
    """Who is dead for half a minute is only remembered; some come back by a push/pull
    at the incarnation they had, and everybody must hear that."""
    world = SimulatedCluster(2)
    names = world.start_converged(24)
    world.run(10)
    world.partition(names[:12], names[12:])
    world.run(100)
    world.heal()
    assert world.run_until(world.membership_converged, 0.5)


@pytest.mark.parametrize(("seed", "cut"), [(106, 5.9231), (119, 5.2603), (101, 4.37)])
def test_a_short_cut_of_whole_peers_wrongs_nobody_after_it(
    seed: int, cut: float
) -> None:
    """Nine in three parts; from a round trip after the heal on."""
    world = start_cluster(seed, 9)
    world.run(5)
    cut_into(world, choose_sides(world.scheduler.rng, list(world.nodes), "three"), cut)
    heal(world, grace=world.network.conditions.slow_round_trip)


@pytest.mark.parametrize(("seed", "cut"), [(0, 1.2), (1, 2.0), (2, 4.7), (3, 8.0)])
def test_what_was_said_in_a_short_cut_crosses_at_once_and_once(
    seed: int, cut: float
) -> None:
    """Though links outlive it with full buffers, and TCP waits for as long again."""
    world = start_cluster(seed, 4)
    names = list(world.nodes)
    send_messages(world, names[::2], 4, interval=0.5)  # so that trees grow
    world.partition(names[:2], names[2:])
    heals = world.scheduler.now + cut
    for number in range(200):
        for name in names[::2]:
            world.say(name, f"{number}".rjust(1000))
        world.run(0.001)
    world.run(heals - world.scheduler.now)
    for node in world.running_nodes:
        node.counters.clear()
    world.heal()
    assert world.run_until(world.histories_match, 1.1), (
        "a dial each second, then round trips"
    )
    world.run(5)
    assert duplicate_ratio(world.running_nodes) <= 0.05


@pytest.mark.parametrize("shape", ["half", "three"])
def test_many_that_meet_at_once_name_each_member_about_once(shape: str) -> None:
    """Each name floods over all links: all named by all would be members squared."""
    world = SimulatedCluster(1)
    names = world.start_converged(48)
    world.run(10)
    assert world.membership_converged()
    cut_into(world, choose_sides(world.scheduler.rng, names, shape), 3)
    world.heal()
    assert world.run_until(world.membership_converged, 5)
    world.run(2)
    heard_by_each = sum(node.counters["heals"] for node in world.running_nodes) / len(
        names
    )
    assert 0 < heard_by_each <= 2 * len(names)


@pytest.mark.parametrize(
    ("size", "shape", "seed", "cut"),
    [
        (16, "three", 2, 4.741),
        (16, "tenth", 9, 4.745),
        (9, "tenth", 118, 2.4224),
        (9, "one", 110, 2.6258),
        (9, "half", 143, 3.946),
        (9, "tenth", 148, 2.083),
        (9, "three", 282, 2.674),
        (9, "three", 196, 8.451),
        (9, "half", 30, 2.782),
        (9, "three", 47, 2.14),
        (9, "half", 16, 6.219),
        (8, "half", 1, 30.0),
    ],
)
def test_a_cut_of_membership_alone_wrongs_nobody_after_it(
    size: int, shape: str, seed: int, cut: float
) -> None:
    """Without links; and nobody stays a suspect whose refutation got lost."""
    healed = measure_partition_recovery(GossipchatProtocol(), size, seed, shape, cut)
    assert healed.contact <= healed.all_see < 5
    assert healed.wrong == 0
