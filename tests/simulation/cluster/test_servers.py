"""Test which of a team's servers become relays, and which need one."""

import pytest

from gossipchat.cluster.membership.events import JoinClusterRequest
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.teams import OWNER_HOST, SimulatedTeam
from tests.simulation.builders import DEAD, members_reported_as
from tests.simulation.cluster.relays import INTERNET, delivers_within

pytestmark = pytest.mark.full


def start_office_and_hub() -> SimulatedTeam:
    """Start a team whose owner and ``monitor`` are behind NAT, and ``hub`` is not."""
    cluster = SimulatedCluster(0, INTERNET)
    team = SimulatedTeam(cluster)
    team.start_all(1)
    office = cluster.add_site("office")
    cluster.move(OWNER_HOST, office)
    cluster.run(3)
    team.add_server("monitor", site=office)
    cluster.run(3)
    team.add_server("hub")
    cluster.nodes[OWNER_HOST].handle(JoinClusterRequest(cluster.nodes["hub"].address))
    cluster.run(20)
    assert cluster.membership_converged()
    return team


def relayed(cluster: SimulatedCluster) -> set[str]:
    nodes = cluster.running_nodes
    return {node.name for node in nodes if node.running_peer.routing.is_relayed}


def test_server_behind_nat_stays_alive_after_the_last_laptop_has_closed() -> None:
    cluster = start_office_and_hub().cluster
    assert relayed(cluster) == {OWNER_HOST, "monitor"}
    since = cluster.scheduler.now
    cluster.sleep(OWNER_HOST)
    cluster.run(60)
    assert members_reported_as(cluster, DEAD, since) == {OWNER_HOST}


def test_server_behind_nat_relays_for_its_lan_once_the_public_one_is_removed() -> None:
    team = start_office_and_hub()
    cluster = team.cluster
    cluster.lose_power("hub")
    cluster.run(30)
    assert relayed(cluster) == {OWNER_HOST, "monitor"}
    team.remove("hub")
    cluster.run(30)
    assert "monitor" not in relayed(cluster)
    routing = cluster.nodes[OWNER_HOST].running_peer.routing
    assert not routing.is_relayed or routing.relay_names() == ("monitor",)
    assert delivers_within(cluster, 1, OWNER_HOST, "monitor")
