"""The failure detector in the arena: how fast, how sure, and whom it never buries."""

from math import inf

import pytest

from simulator.experiments import GossipchatProtocol, Harness, measure_firewall
from simulator.network import NetworkConditions
from tests.simulation.builders import ALIVE, DEAD, seeds

LAST_KNOWS = 5.0
"""Seconds after which the last of 16 members knows of a machine that is gone: two
periods of even probing, half a second to accuse, 1.5 s of the quorum, and the news."""


def arena(seed: int, size: int = 16) -> Harness:
    """A cluster that has settled."""
    made = Harness(seed, GossipchatProtocol(), size)
    made.run(4.0)
    return made


@seeds(2)
@pytest.mark.parametrize("fate", ["vanished", "frozen"])
def test_who_is_gone_is_known_dead_by_all_within_five_seconds(
    seed: int, fate: str
) -> None:
    """The machine off, or its process frozen; nobody else is accused of death."""
    world = arena(seed)
    assert (world.measure_detection("n3", fate).last or inf) <= LAST_KNOWS
    world.run(LAST_KNOWS)
    assert {word.subject for word in world.observations_of(DEAD)} == {"n3"}


@seeds(2)
def test_three_that_vanish_at_once_are_all_found(seed: int) -> None:
    """A dead judge is replaced by the next one."""
    world = arena(seed)
    for name in ("n3", "n7", "n11"):
        world.hosts[name].power_off()
    world.run(2 * LAST_KNOWS)
    assert {word.subject for word in world.observations_of(DEAD)} == {"n3", "n7", "n11"}
    for name in ("n3", "n7", "n11"):
        assert world.all_consider(DEAD, name)


@seeds(2)
def test_who_pauses_for_two_seconds_is_not_buried(seed: int) -> None:
    """``suspect_after`` and ``verification_window`` together are no less."""
    world = arena(seed)
    for name in ("n1", "n6", "n9"):
        world.pause([name], 1.98)
        world.run(2.0)
    assert not world.observations_of(DEAD)
    assert world.membership_converged()


@seeds(1)
@pytest.mark.parametrize("loss", [0.25, 0.4])
def test_loss_buries_nobody(seed: int, loss: float) -> None:
    """Of all packets, for 20 seconds; what TCP carries is late instead."""
    world = arena(seed)
    world.network.conditions = NetworkConditions(loss=loss)
    world.run(20.0)
    assert not world.observations_of(DEAD)


@seeds(2)
def test_who_is_cut_off_is_back_at_once(seed: int) -> None:
    """
    It holds all others dead, and all are alive to all within two periods of the
    cut's end; but one in sixty times gossip misses somebody, who then has to find
    out by tries of its own, one in four or five periods.
    """
    world = arena(seed, size=8)
    lone = "n5"
    world.network.partition([lone], world.running_except(lone))
    world.run(20.0)
    assert world.all_consider(DEAD, lone)
    view = world.participants[lone].status_of
    assert all(view(name) is DEAD for name in world.running_except(lone))
    world.network.heal()
    healed = world.scheduler.now
    world.run(2.0)
    views = [player.status_of for player in world.participants.values()]
    held = [view(name) for view in views for name in world.participants]
    assert len(held) - held.count(ALIVE) <= 1
    world.run(18.0)
    assert world.membership_converged()
    assert not world.observations_of(DEAD, healed)


@seeds(2)
def test_who_stutters_accuses_nobody(seed: int) -> None:
    """Blocked most of the time, three of sixteen: the healthy stay alive to all."""
    world = arena(seed)
    world.faulty = ["n2", "n8", "n13"]
    for _ in range(8):
        world.pause(world.faulty, 1.5)
        world.run(0.05)
    assert world.count_alarms().verdicts == 0


@pytest.mark.parametrize("seed", [1, 2])
def test_a_firewall_between_two_kills_nobody(seed: int) -> None:
    assert measure_firewall(GossipchatProtocol(), 8, seed).first is None
