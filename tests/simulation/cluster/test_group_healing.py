"""Test that one heal brings back a large group, however long it was cut off."""

from collections import Counter
from itertools import combinations, product
from math import log2
from statistics import mean
from typing import NamedTuple

import pytest

from gossipchat.cluster.member.peer import Effect
from gossipchat.cluster.membership.events import MemberChanged, OpenStream
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.replication.overlay import REDIALING_MEMBERS, STALL_TIMEOUT
from gossipchat.cluster.wire.frames import Claims
from gossipchat.cluster.wire.memberlist import PushPull
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.experiments import LAB_NETWORK
from testbed.simulator.teams import SimulatedTeam
from testbed.simulator.work import Work
from tests.selection import BEFORE_RELEASE
from tests.simulation.builders import DEAD, seeds

pytestmark = pytest.mark.full

HEALS = "frames that are heals"


def start_sides(
    seed: int, size: int = 18, count: int = 2, *, with_chat: bool = True
) -> tuple[SimulatedCluster, list[list[str]]]:
    """Start a cluster with a key, and divide its members into sides of equal size."""
    cluster = SimulatedCluster(seed, LAB_NETWORK, keys=(bytes(16),))
    names = cluster.start_converged(size, with_chat=with_chat)
    cluster.run(3)
    return cluster, [names[first::count] for first in range(count)]


def split(cluster: SimulatedCluster, sides: list[list[str]], seconds: float) -> None:
    """Partition the sides from each other for a time, and then reconnect them."""
    for side, other in combinations(sides, 2):
        cluster.partition(side, other)
    cluster.run(seconds)
    cluster.heal()


def check_clean_recovery(cluster: SimulatedCluster, sides: list[list[str]]) -> None:
    """Assert that the cluster heals, and that no side declares its own members dead."""
    assert cluster.run_until(cluster.membership_converged, timeout=5)
    cluster.run(8)
    assert cluster.membership_converged()
    assert not [
        (observer, change.member.name)
        for _, observer, change in cluster.notifications_of(MemberChanged)
        if change.member.status is DEAD
        if any({observer, change.member.name} <= set(side) for side in sides)
    ]


def count_traffic(cluster: SimulatedCluster) -> Counter[object]:
    """Start counting the frames and the stream requests that nodes send, by type."""
    counts = Counter[object]()

    def count(node: SimulatedNode, effect: Effect) -> None:
        if isinstance(effect, SendFrames):
            counts.update(map(type, effect.frames))
            counts[HEALS] += sum(
                isinstance(frame, Claims) and frame.is_heal for frame in effect.frames
            )
        elif isinstance(effect, OpenStream):
            counts[type(effect.message)] += 1

    cluster.on_effect = count
    return counts


def count_link_ends(cluster: SimulatedCluster) -> int:
    return sum(
        len(node.running_peer.membership.state.links) for node in cluster.running_nodes
    )


@pytest.mark.parametrize(
    ("seconds", "activity"),
    [
        (12, "no chat"),
        pytest.param(12, "messages", marks=BEFORE_RELEASE),
        (3, "messages"),
        (3, "stall"),
    ],
)
def test_heal_of_a_busy_cluster_takes_one_frame_per_link_and_few_connections(
    seconds: int, activity: str
) -> None:
    """Neither messages nor a stall may make every node redial its silent links."""
    size = 40

    costs = [heal_busy_cluster(seed, size, seconds, activity) for seed in range(1, 5)]

    # Both costs depend on which packets cross, and vary too much to judge one run.
    redials = REDIALING_MEMBERS * log2(size) if activity == "messages" else 0
    assert mean(cost.handshakes for cost in costs) <= size / 4 + redials
    # About ten pings cross in each second, and any that the heal has not overtaken
    # starts a comparison.
    assert mean(cost.comparisons for cost in costs) <= size / 5


class HealCost(NamedTuple):
    handshakes: float
    comparisons: int


def heal_busy_cluster(seed: int, size: int, seconds: int, activity: str) -> HealCost:
    """Partition and heal a cluster, and assert what must hold in every run."""
    cluster, sides = start_sides(seed, size, with_chat=activity != "no chat")
    if activity == "messages":
        for side in sides:
            cluster.say(side[0], f"{side[0]} before the partition")
        cluster.run(0.5)
    elif activity == "stall":
        cluster.run(STALL_TIMEOUT)  # The new links become idle.
        for node in cluster.running_nodes:
            node.report_stall(0.3)
    cluster.partition(*sides)
    if activity == "messages":
        for side in sides:
            cluster.say(side[0], f"{side[0]} during the partition")
    cluster.run(seconds)
    cluster.heal()
    cpus = [cluster.limit_cpu(name, 2 / size) for name in cluster.nodes]
    sent = count_traffic(cluster)

    assert cluster.run_until(cluster.membership_converged, timeout=5)

    # After a short partition, the last accusations are still spreading too.
    frames = sent[HEALS] if seconds == 3 else sent[Claims]
    assert 0 < frames <= count_link_ends(cluster)
    cluster.run(1)
    if activity == "messages":
        assert all(len(node.history()) == 4 for node in cluster.running_nodes)
    handshakes = sum(cpu.work[Work.HANDSHAKE] for cpu in cpus) / 2
    cluster.run(4)
    refutations = sum(node.counters["refuted"] for node in cluster.running_nodes)
    assert refutations <= (size / 4 if seconds == 3 else 0)
    return HealCost(handshakes=handshakes, comparisons=sent[PushPull])


def test_team_heals_with_one_frame_per_link() -> None:
    cluster = SimulatedCluster(1, LAB_NETWORK)
    team = SimulatedTeam(cluster)
    names = team.start_all(12)
    cluster.run(10)
    assert team.has_converged()
    sides = [names[:6], names[6:]]
    split(cluster, sides, seconds=12)
    sent = count_traffic(cluster)

    check_clean_recovery(cluster, sides)

    assert 0 < sent[HEALS] <= count_link_ends(cluster)


@pytest.mark.promise("detection")
@pytest.mark.parametrize("seconds", [3, 5])
def test_short_partition_of_a_busy_cluster_causes_no_false_deaths(seconds: int) -> None:
    """The accusations that waited in the links arrive before the heal does."""
    cluster, sides = start_sides(1, size=32)
    for name in cluster.nodes:
        cluster.limit_cpu(name, 1 / 32)

    split(cluster, sides, seconds)

    check_clean_recovery(cluster, sides)
    refutations = sum(node.counters["refuted"] for node in cluster.running_nodes)
    assert refutations <= len(cluster.nodes) / 4


@seeds(4)
@pytest.mark.parametrize("seconds", [3, 12])
def test_three_way_partition_heals(seed: int, seconds: int) -> None:
    cluster, sides = start_sides(seed, count=3)

    split(cluster, sides, seconds)

    check_clean_recovery(cluster, sides)


@seeds(4)
def test_one_way_partition_heals(seed: int) -> None:
    cluster, sides = start_sides(seed)
    for source, target in product(*sides):
        cluster.partition_one_way(source, target)
    cluster.run(12)
    assert not cluster.membership_converged()

    cluster.heal()

    check_clean_recovery(cluster, sides)


@seeds(4)
def test_flapping_partition_heals(seed: int) -> None:
    cluster, sides = start_sides(seed)
    rng = cluster.scheduler.rng

    for _ in range(5):
        cluster.run(rng.uniform(0.1, 1.5))
        split(cluster, sides, seconds=rng.uniform(2, 6))

    check_clean_recovery(cluster, sides)


@pytest.mark.promise("detection")
@seeds(4)
def test_member_that_dies_during_a_heal_is_detected(seed: int) -> None:
    """The heal vouches for the member, and is large enough to interrupt probing."""
    cluster, sides = start_sides(seed, size=34)
    split(cluster, sides, seconds=8)

    cluster.lose_power("n5")

    assert cluster.run_until(cluster.membership_converged, timeout=10)
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "n5"), timeout=3)


@seeds(4)
def test_nobody_vouches_for_a_group_that_has_really_failed(seed: int) -> None:
    """A member that is only paused answers while the others are being detected."""
    cluster, (survivors, victims) = start_sides(seed)
    for name in victims:
        cluster.lose_power(name)
    cluster.pause(survivors[0])
    cluster.run(2.5)

    cluster.resume(survivors[0])

    assert cluster.run_until(lambda: cluster.all_consider(DEAD, *victims), timeout=10)
    assert not any(node.counters["heals"] for node in cluster.running_nodes)
