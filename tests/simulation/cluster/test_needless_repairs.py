"""Test that faults other than partitions revive nobody, and overwhelm nobody."""

import pytest

from gossipchat.cluster.membership.events import MemberChanged, SyncRequest, TagsRequest
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.experiments import LAB_NETWORK
from tests.simulation.builders import ALIVE, DEAD

pytestmark = pytest.mark.full

SIZE = 64


def start_quiet_cluster() -> tuple[SimulatedCluster, list[str]]:
    cluster = SimulatedCluster(1, LAB_NETWORK)
    names = cluster.start_converged(SIZE, with_chat=False)
    cluster.run(4)
    return cluster, names


@pytest.mark.promise("detection")
@pytest.mark.parametrize("change", ["nothing", "tags", "restart", "pause"])
def test_lists_that_have_different_deaths_bring_no_killed_member_back(
    change: str,
) -> None:
    """One survivor keeps exchanging lists with the others while the news spreads."""
    cluster, (subject, *others) = start_quiet_cluster()
    victims = others[:16]
    survivors = others[16:]
    node = cluster.nodes[subject]
    if change == "restart":
        cluster.crash(subject)
    elif change == "pause":
        cluster.pause(subject)
    cluster.run(5)
    for name in victims:
        cluster.crash(name)
    cluster.run(0.16)

    if change == "restart":
        cluster.start(subject, seeds=survivors[:1])
    elif change == "pause":
        cluster.resume(subject)
    elif change == "tags":
        node.handle(TagsRequest(request_id=1, put={"role": "web"}, drop=()))
    for name in survivors[:20]:
        cluster.run(0.02)
        node.handle(SyncRequest(cluster.nodes[name].address))

    assert cluster.run_until(cluster.membership_converged, timeout=15)
    assert not [
        (observer, report.member.name)
        for _, observer, report in cluster.notifications_of(MemberChanged)
        if observer in survivors and report.member.name in victims
        if report.previous_status is DEAD and report.member.status is ALIVE
    ]


def test_seed_that_can_send_but_not_receive_draws_few_member_lists() -> None:
    cluster, names = start_quiet_cluster()
    seed = cluster.nodes[names[0]]
    for node in cluster.running_nodes:
        node.joins.assume_joined(seed.address)
    cluster.drop_inbound(seed.hostname)
    cluster.run(15)
    assert cluster.nodes[names[1]].status_of(seed.name) is DEAD

    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=5)
    cluster.run(8)
    assert seed.lists_received <= 20


def test_members_that_an_isolated_node_suspects_need_not_refute_one_by_one() -> None:
    """The first contact is a push/pull. Otherwise the suspicions may arrive first."""
    cluster, (isolated, *others) = start_quiet_cluster()
    cluster.partition([isolated], others)
    cluster.run(8)

    cluster.heal()
    cluster.nodes[isolated].handle(SyncRequest(cluster.nodes[others[0]].address))

    assert cluster.run_until(cluster.membership_converged, timeout=5)
    assert any(node.counters["heals"] for node in cluster.running_nodes)
    assert sum(node.counters["refuted"] for node in cluster.running_nodes) <= SIZE / 2
