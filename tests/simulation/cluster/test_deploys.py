"""Test that what a run of a member announced ends with that run."""

from random import Random

import pytest

from gossipchat.gossip.membership.events import Status
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.deploys import STYLES, Deploy, Style
from tests.simulation.builders import seeds
from tests.simulation.cluster.fleet import Replayer, SimulatedFleet

pytestmark = pytest.mark.full

SIZE = 4


@pytest.mark.promise("restarts")
@seeds(20, in_ci=1)
@pytest.mark.parametrize("style", STYLES, ids=str)
def test_members_agree_on_who_is_running_after_each_deploy(
    seed: int, style: Style
) -> None:
    rng = Random(f"{seed}/{style}")
    conditions = NetworkConditions(loss=rng.choice([0, 0.02]))
    fleet = SimulatedFleet(SimulatedCluster(seed, conditions), style, SIZE)
    fleet.deploy_all()

    for _ in range(4):
        fleet.deploy(Deploy.draw(rng, SIZE))


@pytest.mark.promise("restarts")
@pytest.mark.soak
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("style", STYLES, ids=str)
def test_replayed_messages_of_earlier_runs_do_not_stick_to_their_successors(
    seed: int, style: Style
) -> None:
    rng = Random(f"{seed}/{style}")
    cluster = SimulatedCluster(seed)
    fleet = SimulatedFleet(cluster, style, SIZE)
    replayer = Replayer(cluster)
    fleet.deploy_all()

    for _ in range(4):
        fleet.deploy(Deploy.draw(rng, SIZE))
        replayer.replay(rng, count=30)
        assert fleet.wait_until(lambda: not fleet.mistakes()), fleet.mistakes()

    # An earlier leave must not disguise a crash either.
    cluster.run(5)
    victim = fleet.workers[0]
    cluster.crash(victim.hostname)
    assert fleet.wait_until(lambda: cluster.all_consider(Status.DEAD, victim.name))
