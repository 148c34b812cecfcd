"""Test that a node that resumes revives nobody, and holds up no running member."""

from collections.abc import Iterable

import pytest

from gossipchat.cluster.membership.events import MemberChanged, SyncRequest, TagsRequest
from testbed.simulator.cluster import SimulatedCluster
from tests.simulation.builders import ALIVE, SUSPECT, seeds

pytestmark = pytest.mark.full

PAUSED = "n0"
VICTIM = "n1"
OTHERS = ["n2", "n3"]


def start_cluster(seed: int, size: int = 4) -> SimulatedCluster:
    cluster = SimulatedCluster(seed)
    cluster.start_converged(size, with_chat=False)
    cluster.run(8)
    return cluster


def change_tags_behind_a_cut(cluster: SimulatedCluster) -> None:
    """Raise the victim's incarnation, so that only the paused node can hear of it."""
    cluster.partition([VICTIM], OTHERS)
    cluster.nodes[VICTIM].handle(TagsRequest(request_id=1, put={"a": "b"}, drop=()))


def has_new_tags(cluster: SimulatedCluster, observer: str) -> bool:
    victim = cluster.nodes[observer].member(VICTIM)
    return victim is not None and "a" in victim.tags


def revivals_after_resuming(
    cluster: SimulatedCluster, victims: Iterable[str] = (VICTIM,)
) -> list[tuple[str, str]]:
    """Resume the node, and return each observer that then sees a victim join."""
    resumed_at = cluster.scheduler.now
    cluster.resume(PAUSED)
    assert cluster.run_until(cluster.membership_converged, timeout=15)
    cluster.run(5)
    return [
        (observer, change.member.name)
        for _, observer, change in cluster.notifications_of(MemberChanged, resumed_at)
        if change.member.name in victims and change.member.status is ALIVE
        if change.previous_status not in (ALIVE, SUSPECT)
    ]


@seeds(1)
@pytest.mark.parametrize("seconds", [5, 14])
@pytest.mark.parametrize("end", ["crash", "lose_power", "leave"])
def test_news_that_waits_in_the_sockets_revives_nobody(
    seed: int, end: str, seconds: float
) -> None:
    cluster = start_cluster(seed)
    cluster.pause(PAUSED)
    change_tags_behind_a_cut(cluster)
    cluster.run(0.3)
    getattr(cluster, end)(VICTIM)
    cluster.run(seconds)

    assert revivals_after_resuming(cluster) == []


@seeds(1)
@pytest.mark.parametrize("seconds", [5, 60])
@pytest.mark.parametrize("stop", ["pause", "sleep"])
def test_news_from_just_before_the_pause_revives_nobody(
    seed: int, stop: str, seconds: float
) -> None:
    """It is in the queues and in the list, for which a request is waiting as well."""
    cluster = start_cluster(seed)
    change_tags_behind_a_cut(cluster)
    assert cluster.run_until(lambda: has_new_tags(cluster, PAUSED), timeout=1)
    getattr(cluster, stop)(PAUSED)
    cluster.lose_power(VICTIM)
    cluster.run(seconds - 1)
    cluster.nodes[OTHERS[0]].handle(SyncRequest(cluster.nodes[PAUSED].address))
    cluster.run(1)

    assert revivals_after_resuming(cluster) == []


@seeds(1)
def test_member_that_came_and_went_during_the_pause_is_never_reported(
    seed: int,
) -> None:
    cluster = start_cluster(seed)
    cluster.pause(PAUSED)
    cluster.start("visitor", seeds=[PAUSED, VICTIM])
    cluster.run(1)
    cluster.crash("visitor")
    cluster.run(4)

    assert revivals_after_resuming(cluster, ["visitor"]) == []


@seeds(1)
@pytest.mark.parametrize("is_reachable", [True, False])
def test_member_that_has_joined_during_the_pause_is_listed_at_once(
    seed: int, is_reachable: bool
) -> None:
    cluster = start_cluster(seed)
    cluster.pause(PAUSED)
    cluster.start("new", seeds=[VICTIM])
    cluster.run(4)
    if not is_reachable:
        cluster.partition([PAUSED], ["new"])

    cluster.resume(PAUSED)

    assert cluster.run_until(cluster.membership_converged, 0.1 if is_reachable else 0.5)


@seeds(1)
def test_news_of_a_running_member_is_passed_on_after_the_pause(seed: int) -> None:
    cluster = start_cluster(seed)
    change_tags_behind_a_cut(cluster)
    assert cluster.run_until(lambda: has_new_tags(cluster, PAUSED), timeout=1)
    cluster.pause(PAUSED)
    cluster.run(2)

    cluster.resume(PAUSED)

    assert cluster.run_until(lambda: has_new_tags(cluster, OTHERS[0]), timeout=0.1)


def split_in_halves(seed: int) -> tuple[SimulatedCluster, list[str]]:
    cluster = start_cluster(seed, size=12)
    names = list(cluster.nodes)
    cluster.partition(names[:6], names[6:])
    cluster.run(15)
    return cluster, names


@seeds(1)
def test_heal_through_the_resumed_node_revives_nobody(seed: int) -> None:
    cluster, names = split_in_halves(seed)
    cluster.sleep(PAUSED)
    cluster.crash(VICTIM)
    cluster.run(6)
    cluster.heal()
    sync = SyncRequest(cluster.nodes[names[-1]].address)
    cluster.nodes[PAUSED].handle(sync)

    assert revivals_after_resuming(cluster) == []


@seeds(1)
def test_partition_heals_in_one_step_right_after_a_pause_of_everybody(
    seed: int,
) -> None:
    cluster, names = split_in_halves(seed)
    for name in names:
        cluster.pause(name)
    cluster.run(3)
    for name in names:
        cluster.resume(name)
    cluster.run(0.1)

    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=3)
    assert any(node.counters["heals"] for node in cluster.running_nodes)


@seeds(1)
def test_many_members_that_died_during_a_long_sleep_stay_dead(seed: int) -> None:
    """Probing them one after another would take longer than the next push/pull."""
    cluster = start_cluster(seed, size=40)
    victims = list(cluster.nodes)[1:26]
    cluster.sleep(PAUSED)
    for name in victims:
        cluster.lose_power(name)
    cluster.run(120)

    assert revivals_after_resuming(cluster, victims) == []
