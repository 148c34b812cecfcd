"""
Test that a cluster converges quickly after a partition, without false positives.

The hardest case is a partition that ends while members are being declared dead. The
tests for that case use seeds that once caused a false positive or left a member
suspected for half a minute.
"""

from collections.abc import Iterable
from itertools import combinations

import pytest

from gossipchat.cluster.effects import LeaveRequest
from gossipchat.cluster.membership.events import (
    DeclaredDead,
    MemberChanged,
    TagsRequest,
)
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.experiments import (
    choose_sides,
    measure_partition_recovery,
)
from tests.simulation.builders import (
    ALIVE,
    DEAD,
    LEFT,
    duplicate_ratio,
    members_reported_as,
    no_duplicate_deliveries,
    nodes_notified_of,
    seeds,
    send_messages,
    start_cluster,
)

pytestmark = pytest.mark.full

PARTITIONS = [
    pytest.param(1, [["n0", "n1", "n2"], ["n3", "n4", "n5"]], id="halves"),
    pytest.param(2, [["n0"], ["n1", "n2", "n3", "n4", "n5"]], id="one-isolated"),
    pytest.param(3, [["n0", "n1"], ["n2", "n3"], ["n4", "n5"]], id="thirds"),
]


def run_partitioned(
    cluster: SimulatedCluster, sides: Iterable[list[str]], seconds: float
) -> None:
    """Partition the sides from each other, and run the cluster in that state."""
    for side, other in combinations(sides, 2):
        cluster.partition(side, other)
    cluster.run(seconds)


def heal_and_check_recovery(cluster: SimulatedCluster, grace: float = 0.0) -> None:
    """
    End the partition, and assert that the cluster converges quickly.

    No member may be declared dead after the first ``grace`` seconds.
    """
    cluster.heal()
    grace_ends_at = cluster.scheduler.now + grace
    assert cluster.run_until(cluster.membership_converged, timeout=5)
    assert cluster.run_until(cluster.histories_match, timeout=1)
    cluster.run(10)
    assert not members_reported_as(cluster, DEAD, since=grace_ends_at)
    assert cluster.membership_converged()


@pytest.mark.promise("partitions")
@pytest.mark.parametrize(("seed", "sides"), PARTITIONS)
def test_long_partition_heals_within_seconds_without_false_positives(
    seed: int, sides: list[list[str]]
) -> None:
    """A minute is long enough for each side to declare the others dead."""
    cluster = start_cluster(seed, size=6)
    run_partitioned(cluster, sides, seconds=60)
    assert not cluster.membership_converged()
    declared_dead = set(members_reported_as(cluster, DEAD))

    heal_and_check_recovery(cluster)

    assert nodes_notified_of(cluster, DeclaredDead) == declared_dead


@pytest.mark.promise("partitions")
@pytest.mark.parametrize(("seed", "sides"), PARTITIONS)
def test_partition_heals_even_if_every_node_restarted_during_it(
    seed: int, sides: list[list[str]]
) -> None:
    """
    The nodes restart without seeds, so they must use the member lists on their disks to
    find the other side.
    """
    cluster = start_cluster(seed, size=6)
    run_partitioned(cluster, sides, seconds=20)
    for name in cluster.nodes:
        cluster.crash(name)
    cluster.run(1)
    for name in cluster.nodes:
        cluster.start(name)
    cluster.run(20)
    send_messages(cluster, cluster.nodes, 1, interval=0.2)
    assert not cluster.histories_match()

    heal_and_check_recovery(cluster)

    assert len(cluster.nodes["n0"].history()) == 6


@seeds(2)
def test_partition_heals_after_a_year_of_restarts(seed: int) -> None:
    cluster = start_cluster(seed, size=6)
    run_partitioned(cluster, [["n0", "n1", "n2"], ["n3", "n4", "n5"]], seconds=20)
    for _ in range(2):
        for name, node in cluster.nodes.items():
            cluster.crash(name)
            node.clock_offset_ms += 183 * 24 * 3600 * 1000
        for name in cluster.nodes:
            cluster.start(name)
        cluster.run(20)
    assert cluster.nodes["n0"].alive_members() == {"n0", "n1", "n2"}
    assert cluster.nodes["n0"].status_of("n3") is None

    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=10)


@pytest.mark.promise("partitions")
@seeds(2)
def test_both_sides_of_a_partition_converge_on_the_same_history(seed: int) -> None:
    """No message is sent after the partition, so the nodes must catch up unprompted."""
    cluster = start_cluster(seed, size=6)
    rng = cluster.scheduler.rng
    cluster.partition(*choose_sides(rng, list(cluster.nodes), "half"))
    send_messages(cluster, cluster.nodes, 4, interval=1)
    cluster.run(rng.uniform(0, 60))

    heal_and_check_recovery(cluster)

    assert len(cluster.nodes["n0"].history()) == 24
    assert no_duplicate_deliveries(cluster)


def heal_until_vouching(seed: int) -> tuple[SimulatedCluster, SimulatedNode]:
    """
    Run a heal up to the moment at which a node vouches for the members on its side.

    Returns:
        The cluster, and one of those members, which has not heard of this yet.
    """
    cluster = SimulatedCluster(seed)
    names = cluster.start_converged(12)
    cluster.run(3)
    run_partitioned(cluster, [names[:6], names[6:]], seconds=15)
    cluster.heal()

    def vouchers() -> list[SimulatedNode]:
        return [node for node in cluster.running_nodes if node.counters["heals"]]

    assert cluster.run_until(lambda: bool(vouchers()), timeout=5)
    voucher = vouchers()[0]
    side = names[:6] if voucher.name in names[:6] else names[6:]
    return cluster, cluster.nodes[next(name for name in side if name != voucher.name)]


@seeds(2)
def test_tags_that_change_during_a_heal_reach_every_member(seed: int) -> None:
    """The member and the node that vouches for it choose the same incarnation."""
    cluster, node = heal_until_vouching(seed)

    node.handle(TagsRequest("tags", put={"role": "web"}))

    def has_new_tags(observer: SimulatedNode) -> bool:
        member = observer.member(node.name)
        return member is not None and member.tags.get("role") == "web"

    assert cluster.run_until(
        lambda: all(map(has_new_tags, cluster.running_nodes)), timeout=5
    )


@seeds(2)
def test_member_that_leaves_during_a_heal_is_listed_as_left(seed: int) -> None:
    cluster, node = heal_until_vouching(seed)

    node.handle(LeaveRequest())
    assert cluster.run_until(lambda: node.has_left, timeout=10)
    cluster.crash(node.name)
    cluster.run(5)

    assert cluster.all_consider(LEFT, node.name)


def test_node_that_slept_through_a_departure_does_not_bring_the_member_back() -> None:
    cluster = start_cluster(1, size=5)
    cluster.sleep("n0")
    cluster.run(1)
    cluster.leave("n4")
    cluster.run(60)
    woke_at = cluster.scheduler.now

    cluster.resume("n0")

    assert cluster.run_until(lambda: cluster.all_consider(LEFT, "n4"), timeout=30)
    assert "n4" not in members_reported_as(cluster, ALIVE, since=woke_at)


def test_firewalled_node_is_not_declared_dead_while_one_member_can_reach_it() -> None:
    cluster = start_cluster(1, size=6)
    cluster.run(3)
    firewalled, _, *blocked = cluster.scheduler.rng.sample(list(cluster.nodes), 6)

    cluster.reject([firewalled], blocked)
    cluster.run(30)

    assert not members_reported_as(cluster, DEAD)


def test_membership_converges_within_half_a_second_after_a_long_partition() -> None:
    """
    A member that has been dead for half a minute is dropped from the gossiped member
    list. A push/pull can bring it back at its old incarnation, and that update must
    still reach every node.
    """
    cluster = SimulatedCluster(2)
    names = cluster.start_converged(24)
    cluster.run(10)
    cluster.partition(names[:12], names[12:])
    cluster.run(100)

    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=0.5)


@pytest.mark.promise("detection")
@pytest.mark.parametrize(
    ("seed", "duration"), [(106, 5.9231), (119, 5.2603), (101, 4.37)]
)
def test_short_three_way_partition_causes_no_false_positives_after_it_ends(
    seed: int, duration: float
) -> None:
    cluster = start_cluster(seed, size=9)
    cluster.run(5)
    sides = choose_sides(cluster.scheduler.rng, list(cluster.nodes), "three")
    run_partitioned(cluster, sides, seconds=duration)

    # No node can know that the partition has ended until one round trip later.
    heal_and_check_recovery(cluster, grace=cluster.network.conditions.slow_round_trip)


@pytest.mark.promise("detection")
@pytest.mark.parametrize(("seed", "duration"), [(204, 4.4), (223, 4.3), (240, 4.0)])
def test_verdicts_that_are_still_spreading_when_a_partition_ends_are_soon_undone(
    seed: int, duration: float
) -> None:
    """Each node may only repeat a verdict that its own side has already reached."""
    cluster = start_cluster(seed, size=9)
    cluster.run(5)
    sides = choose_sides(cluster.scheduler.rng, list(cluster.nodes), "three")
    side_of = {name: number for number, side in enumerate(sides) for name in side}
    run_partitioned(cluster, sides, seconds=duration)
    grace_ends_at = cluster.scheduler.now + cluster.network.conditions.slow_round_trip

    heal_and_check_recovery(cluster, grace=1.0)

    verdicts = [
        (time, (side_of[observer], change.member.name))
        for time, observer, change in cluster.notifications_of(MemberChanged)
        if change.member.status is DEAD
    ]
    timely = {verdict for time, verdict in verdicts if time < grace_ends_at}
    late = {verdict for time, verdict in verdicts if time >= grace_ends_at}
    assert late <= timely


@pytest.mark.promise("partitions")
@pytest.mark.parametrize(("seed", "duration"), [(0, 1.2), (1, 2.0), (2, 4.7), (3, 8.0)])
def test_messages_sent_during_a_short_partition_arrive_soon_after_it_ends(
    seed: int, duration: float
) -> None:
    """
    The links survive the partition with full send buffers. TCP's backoff would keep
    them silent for about the length of the partition, so the nodes must replace them.
    """
    cluster = start_cluster(seed, size=4)
    senders = ["n0", "n2"]
    send_messages(cluster, senders, 4, interval=0.5)  # Build the broadcast trees.
    cluster.partition(["n0", "n1"], ["n2", "n3"])
    heals_at = cluster.scheduler.now + duration
    for number in range(200):
        for name in senders:
            cluster.say(name, str(number).rjust(1000))
        cluster.run(0.001)
    cluster.run(heals_at - cluster.scheduler.now)
    for node in cluster.running_nodes:
        node.counters.clear()

    cluster.heal()

    # Dials are retried once a second, and catching up takes a few more round trips.
    assert cluster.run_until(cluster.histories_match, timeout=1.1)
    cluster.run(5)
    assert duplicate_ratio(cluster.running_nodes) <= 0.05


@pytest.mark.parametrize(
    "shape", ["three", pytest.param("half", marks=pytest.mark.soak)]
)
def test_heal_raises_each_incarnation_only_a_few_times(shape: str) -> None:
    """
    Every new incarnation is flooded over all links. If each node that made contact
    caused one per member, the traffic would be quadratic in the size of the cluster.
    """
    cluster = SimulatedCluster(1)
    names = cluster.start_converged(48)
    cluster.run(10)
    assert cluster.membership_converged()
    run_partitioned(
        cluster, choose_sides(cluster.scheduler.rng, names, shape), seconds=8
    )

    cluster.heal()
    assert cluster.run_until(cluster.membership_converged, timeout=5)
    cluster.run(2)

    members = cluster.nodes[names[0]].running_peer.membership.members()
    assert sum(member.incarnation - 1 for member in members) <= 3 * len(names)


@pytest.mark.parametrize(
    ("size", "shape", "seed", "duration"),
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
def test_partition_heals_without_false_positives_when_there_are_no_links(
    size: int, shape: str, seed: int, duration: float
) -> None:
    """
    Without links, refutations travel only by gossip. A member must not remain suspect
    because a refutation was lost.
    """
    result = measure_partition_recovery(size, seed, shape, duration, with_links=False)

    assert result.contact <= result.converged < 5
    assert result.false_positives == 0
