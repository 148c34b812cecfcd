"""Test that what a run of a member announced ends with that run."""

from random import Random

import pytest

from gossipchat import ChangeKind, NodeName
from gossipchat.cluster.membership.events import Status
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.deploys import AGENT, SEED, STYLES, Deploy, Style
from tests.simulation.builders import seeds
from tests.simulation.cluster.fleet import Program, Replayer, SimulatedFleet

pytestmark = pytest.mark.full

SIZE = 4
PODS = Style(has_names=True, has_data=False, has_fixed_ports=False, has_agent=False)


@pytest.mark.promise("restarts")
@seeds(20)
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


def fleet_with_a_drain(seed: int, style: Style = PODS) -> SimulatedFleet:
    """Return a fleet whose worker ``w0`` is draining."""
    fleet = SimulatedFleet(SimulatedCluster(seed), style, SIZE)
    fleet.deploy_all()
    fleet.assert_right("at the start of the drain", fleet.drain([0]))
    return fleet


@seeds(10)
def test_draining_member_gets_no_keys_back_after_a_partition(seed: int) -> None:
    fleet = fleet_with_a_drain(seed)
    cluster = fleet.cluster
    drainer = fleet.workers[0].hostname
    cluster.partition([drainer], sorted(cluster.nodes.keys() - {drainer}))
    cluster.run(30)

    cluster.heal()

    fleet.assert_right("after the heal", ["w0"])
    cluster.run(10)
    changes = fleet.programs[SEED].changes
    kinds = [change.kind for change in changes if change.member.name == "w0"]
    assert kinds == [ChangeKind.JOINED, ChangeKind.LEFT]


@seeds(10)
def test_newcomer_learns_of_a_drain_that_a_serf_agent_lists_as_a_join(
    seed: int,
) -> None:
    fleet = fleet_with_a_drain(seed, PODS._replace(has_agent=True))
    cluster = fleet.cluster
    newcomer = cluster.add_node("new", "new")
    fleet.programs["new"] = Program(newcomer)

    cluster.start("new", seeds=[AGENT])

    membership = newcomer.running_peer.membership
    assert cluster.run_until(lambda: membership.is_leaving(NodeName("w0")), timeout=8)


@seeds(10)
def test_early_successor_gets_the_name_only_after_the_drain(seed: int) -> None:
    """The successor's join intent must not cancel the leave that has the same name."""
    fleet = fleet_with_a_drain(seed)
    drainer = fleet.workers[0]

    fleet.start_worker(0)
    fleet.cluster.run(5)

    assert drainer.running_peer.membership.name == "w0"
    assert all("w0" not in view.live for view in fleet.views())
    fleet.cluster.leave(drainer.hostname)
    successor = fleet.workers[0].running_peer.membership
    assert fleet.wait_until(lambda: successor.name == "w0")
    fleet.assert_right("after the drain")
