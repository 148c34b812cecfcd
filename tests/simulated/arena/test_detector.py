"""The failure detector in the arena: how fast, how sure, and whom it never buries."""

from math import inf

import pytest

from tests.sim.arena import Arena, OurTeam, firewall
from tests.sim.network import Weather
from tests.simulated.builders import ALIVE, DEAD, seeds

LAST_KNOWS = 5.0
"""Seconds after which the last of 16 members knows of a machine that is gone: two
periods of even probing, half a second to accuse, 1.5 s of the quorum, and the news."""


def arena(seed: int, size: int = 16) -> Arena:
    """A cluster that has settled."""
    made = Arena(seed, OurTeam(), size)
    made.run(4.0)
    return made


@seeds(2)
@pytest.mark.parametrize("fate", ["vanished", "frozen"])
def test_who_is_gone_is_known_dead_by_all_within_five_seconds(
    seed: int, fate: str
) -> None:
    """The machine off, or its process frozen; nobody else is accused of death."""
    world = arena(seed)
    assert (world.detect("n3", fate).last or inf) <= LAST_KNOWS
    world.run(LAST_KNOWS)
    assert {word.of for word in world.said(DEAD)} == {"n3"}


@seeds(2)
def test_three_that_vanish_at_once_are_all_found(seed: int) -> None:
    """A dead judge is replaced by the next one."""
    world = arena(seed)
    for name in ("n3", "n7", "n11"):
        world.hosts[name].vanish()
    world.run(2 * LAST_KNOWS)
    assert {word.of for word in world.said(DEAD)} == {"n3", "n7", "n11"}
    for name in ("n3", "n7", "n11"):
        assert world.all_hold(DEAD, name)


@seeds(2)
def test_who_pauses_for_two_seconds_is_not_buried(seed: int) -> None:
    """``suspect_after`` and ``quorum_window`` together are no less."""
    world = arena(seed)
    for name in ("n1", "n6", "n9"):
        world.pause([name], 1.98)
        world.run(2.0)
    assert not world.said(DEAD)
    assert world.whole()


@seeds(1)
@pytest.mark.parametrize("loss", [0.25, 0.4])
def test_loss_buries_nobody(seed: int, loss: float) -> None:
    """Of all packets, for 20 seconds; what TCP carries is late instead."""
    world = arena(seed)
    world.network.weather = Weather(loss=loss)
    world.run(20.0)
    assert not world.said(DEAD)


@seeds(2)
def test_who_is_cut_off_is_back_at_once(seed: int) -> None:
    """
    It holds all others dead, and all are alive to all within two periods of the
    cut's end; but one in sixty times gossip misses somebody, who then has to find
    out by tries of its own, one in four or five periods.
    """
    world = arena(seed, size=8)
    lone = "n5"
    world.network.cut([lone], world.others(lone))
    world.run(20.0)
    assert world.all_hold(DEAD, lone)
    view = world.players[lone].holds
    assert all(view(name) is DEAD for name in world.others(lone))
    world.network.heal()
    healed = world.heap.now
    world.run(2.0)
    views = [player.holds for player in world.players.values()]
    held = [view(name) for view in views for name in world.players]
    assert len(held) - held.count(ALIVE) <= 1
    world.run(18.0)
    assert world.whole()
    assert not world.said(DEAD, healed)


@seeds(2)
def test_who_stutters_accuses_nobody(seed: int) -> None:
    """Blocked most of the time, three of sixteen: the healthy stay alive to all."""
    world = arena(seed)
    world.sick = ["n2", "n8", "n13"]
    for _ in range(8):
        world.pause(world.sick, 1.5)
        world.run(0.05)
    assert world.alarms().verdicts == 0


@pytest.mark.parametrize("seed", [1, 2])
def test_a_firewall_between_two_kills_nobody(seed: int) -> None:
    assert firewall(OurTeam(), 8, seed).first is None
