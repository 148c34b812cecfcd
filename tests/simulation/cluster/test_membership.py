"""Test joining, leaving, restarts, pauses and name conflicts in a whole cluster."""

import pytest
from msgspec.structs import replace

from gossipchat.cluster.effects import WarningRaised
from gossipchat.cluster.membership.events import PacketReceived, StreamResponseReceived
from gossipchat.cluster.membership.extensions.push_pull import Purpose, PushPullStream
from gossipchat.cluster.wire.memberlist import Dead, PushPull, State
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.experiments import LAB_NETWORK
from tests.simulation.builders import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    all_delivered,
    delivered_texts,
    members_reported_as,
    nodes_notified_of,
    owns_its_name,
    seeds,
    send_messages,
    start_cluster,
)


@pytest.mark.full
@seeds(4)
def test_nodes_that_join_through_one_seed_converge_within_three_seconds(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=12)
    assert cluster.scheduler.now < 3.0

    cluster.run(20)

    for status in (SUSPECT, DEAD, LEFT):
        assert not members_reported_as(cluster, status)


@seeds(4)
def test_nodes_that_join_in_a_chain_stay_connected_when_the_middle_one_dies(
    seed: int,
) -> None:
    cluster = SimulatedCluster(seed)
    cluster.start("n0")
    for number in range(1, 10):
        cluster.start(f"n{number}", seeds=[f"n{number - 1}"])
    assert cluster.run_until(cluster.membership_converged, timeout=20)
    cluster.run(1)

    cluster.crash("n5")
    cluster.say("n0", "still there?")

    last = cluster.nodes["n9"]
    assert cluster.run_until(
        lambda: "still there?" in delivered_texts(last), timeout=0.5
    )


@seeds(4)
def test_node_that_leaves_is_marked_as_left_and_never_as_dead(seed: int) -> None:
    cluster = start_cluster(seed)
    cluster.run(5)
    started_at = cluster.scheduler.now

    cluster.leave("n5")

    assert cluster.nodes["n5"].has_left
    assert cluster.scheduler.now - started_at < 2.0
    assert cluster.run_until(lambda: cluster.all_consider(LEFT, "n5"), timeout=60)
    cluster.run(20)
    assert not members_reported_as(cluster, DEAD, since=started_at)


@pytest.mark.full
@seeds(2)
@pytest.mark.parametrize("downtime", [0.5, 40.0])
def test_restarted_node_rejoins_under_the_same_name(seed: int, downtime: float) -> None:
    """The node returns through a new seed, either immediately or long after it died."""
    cluster = start_cluster(seed, size=6)
    cluster.run(3)
    cluster.crash("n0")
    cluster.run(downtime)
    restarted_at = cluster.scheduler.now

    cluster.start("n0", seeds=["n4"])

    assert cluster.run_until(cluster.membership_converged, timeout=10)
    cluster.run(20)
    assert not members_reported_as(cluster, SUSPECT, since=restarted_at + 2.0)
    assert cluster.membership_converged()


@pytest.mark.full
@seeds(3)
def test_restart_of_one_node_does_not_make_the_other_members_refute(seed: int) -> None:
    """Every member must handle every refutation, which overloads a large cluster."""
    cluster = SimulatedCluster(seed, LAB_NETWORK)
    restarted, *others = cluster.start_converged(40)
    cluster.run(5)
    cluster.crash(restarted)
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, restarted), timeout=10)

    cluster.start(restarted)

    assert cluster.run_until(cluster.membership_converged, timeout=10)
    cluster.run(5)
    states = [cluster.nodes[name].running_peer.membership.state for name in others]
    refuted = [state.local.name for state in states if state.local.incarnation > 1]
    # A probe or a new link can reach a member before the news of the restart does.
    assert len(refuted) <= 2


@pytest.mark.full
@seeds(2)
def test_one_way_partition_between_two_nodes_is_routed_around(seed: int) -> None:
    cluster = start_cluster(seed)
    cluster.partition_one_way("n1", "n2")

    cluster.say("n1", "via a third node")

    receiver = cluster.nodes["n2"]
    assert cluster.run_until(lambda: bool(delivered_texts(receiver)), timeout=20)
    cluster.run(40)
    assert not members_reported_as(cluster, DEAD)
    assert cluster.membership_converged()


@pytest.mark.full
@seeds(2)
@pytest.mark.parametrize(
    ("seconds", "is_declared_dead"), [(1, False), (3, False), (8, False), (30, True)]
)
def test_paused_node_catches_up_and_does_not_suspect_healthy_members(
    seed: int, seconds: int, is_declared_dead: bool
) -> None:
    cluster = start_cluster(seed)
    cluster.run(3)
    cluster.pause("n2")
    send_messages(cluster, ["n0", "n2"], 1, interval=seconds / 2)
    assert not cluster.histories_match()

    cluster.resume("n2")

    assert cluster.run_until(cluster.membership_converged, timeout=5)
    assert cluster.run_until(lambda: all_delivered(cluster, 2), timeout=2)
    cluster.run(10)
    dead = members_reported_as(cluster, DEAD)
    assert members_reported_as(cluster, SUSPECT) | dead <= {"n2"}
    assert bool(dead) == is_declared_dead


@pytest.mark.full
@seeds(2)
def test_crash_is_detected_in_a_cluster_with_encryption_and_a_label(seed: int) -> None:
    """
    Encryption and labels both add overhead, which leaves less room in each packet.
    """
    cluster = start_cluster(seed, keys=(bytes(32),), label=b"prod")

    cluster.crash("n1")

    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "n1"), timeout=40)
    assert not cluster.notifications_of(WarningRaised)


@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize(("size", "killed"), [(2, 1), (3, 2), (3, 1), (2, 0), (3, 0)])
def test_isolated_node_declares_all_other_members_dead_within_eight_seconds(
    seed: int, size: int, killed: int
) -> None:
    """Some of the other nodes are killed, and the rest are partitioned away."""
    cluster = start_cluster(seed, size)
    cluster.run(5)
    _, *others = cluster.nodes
    cluster.partition(others[killed:], cluster.nodes)
    for name in others[:killed]:
        cluster.crash(name)

    cluster.run(8)

    assert {cluster.nodes["n0"].status_of(name) for name in others} == {DEAD}
    cluster.heal()
    assert cluster.run_until(cluster.membership_converged, timeout=5)


def start_namesake(cluster: SimulatedCluster, name: str) -> SimulatedNode:
    """Start a node with an existing name but a different key, and join through n0."""
    cluster.add_node(name, hostname="namesake", secret="another")
    return cluster.start("namesake", seeds=["n0"])


@seeds(3)
def test_new_node_takes_over_the_name_of_a_crashed_node(seed: int) -> None:
    """A container that is recreated without its volume has a new address and key."""
    cluster = start_cluster(seed, size=5)
    cluster.crash("n2")

    namesake = start_namesake(cluster, "n2")

    assert cluster.run_until(lambda: owns_its_name(namesake), timeout=5)


@pytest.mark.full
@seeds(3)
@pytest.mark.parametrize(("size", "name"), [(5, "n2"), (1, "n0"), (2, "n0"), (5, "n0")])
def test_node_that_joins_with_a_taken_name_uses_a_fallback_until_the_holder_dies(
    seed: int, size: int, name: str
) -> None:
    """The existing member keeps the name, even if it has only just started itself."""
    cluster = start_cluster(seed, size)
    owner = cluster.nodes[name]
    original_nodes = cluster.running_nodes
    is_seed = name == "n0"

    namesake = start_namesake(cluster, name)

    fallback = f"{name}-{namesake.key.hex()[:4]}"
    timeout = 5 if is_seed else 10
    assert cluster.run_until(lambda: cluster.all_consider(ALIVE, fallback), timeout)
    assert owns_its_name(owner, among=original_nodes if is_seed else ())
    for _ in range(2):
        cluster.run(15)
        assert owns_its_name(owner)
        assert owner.running_peer.membership.name == name
    for node in original_nodes:
        member = node.member(name)
        assert member is not None
        assert member.key == owner.key
    assert "n0" in nodes_notified_of(cluster, WarningRaised)

    cluster.crash(name)

    assert cluster.run_until(lambda: owns_its_name(namesake), timeout=15)
    cluster.run(20)
    assert cluster.running_nodes[0].status_of(fallback) is None


@pytest.mark.full
@pytest.mark.promise("key-holders")
@seeds(3)
def test_forged_leave_message_does_not_release_a_name(seed: int) -> None:
    """Anyone with the cluster key can claim that another member has left."""
    cluster = start_cluster(seed, size=5)
    owner = cluster.nodes["n2"]
    attacker = start_namesake(cluster, "n2")

    for _ in range(40):
        for node in cluster.running_nodes:
            incarnation = 1000 + cluster.scheduler.rng.randrange(1000)
            forged = Dead(incarnation=incarnation, node=owner.name, by=owner.name)
            node.handle(PacketReceived(attacker.address, (forged,)))
        cluster.run(0.25)
    cluster.run(3)

    assert owns_its_name(owner)


@pytest.mark.full
@pytest.mark.promise("names")
@seeds(3)
def test_name_conflict_after_a_partition_is_resolved_in_favor_of_the_majority(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=5)
    original = cluster.nodes["n2"]
    cluster.partition(["n2"], ["n0", "n1", "n3", "n4"])
    cluster.run(10)
    namesake = start_namesake(cluster, "n2")
    cluster.partition(["n2"], [namesake.hostname])
    majority = [cluster.nodes["n0"]]
    assert cluster.run_until(lambda: owns_its_name(namesake, majority), timeout=10)
    cluster.run(20)

    cluster.heal()
    cluster.run(20)

    names = {str(node.running_peer.membership.name) for node in (original, namesake)}
    assert len(names) == 2
    assert "n2" in names
    assert owns_its_name(namesake)


@pytest.mark.full
@seeds(1)
def test_false_death_reports_cause_no_storm_of_probes_behind_a_firewall(
    seed: int,
) -> None:
    """
    Each refused TCP ping starts a crash check, and each abandoned crash check asks for
    another probe. Unlike the probes of members that a push/pull reports as dead, those
    probes must not run back to back.
    """
    cluster = start_cluster(seed, size=6)
    node = cluster.nodes["n0"]
    blocked = ["n1", "n2", "n3"]
    cluster.reject(["n0"], blocked)
    cluster.run(5)

    members = node.running_peer.membership.state.members
    reports = tuple(
        replace(member.as_node_state(), state=State.DEAD)
        for member in members
        if member.name in blocked
    )
    stream = PushPullStream(
        Purpose.ROUTINE, cluster.nodes["n5"].address, cluster.scheduler.now
    )
    response = PushPull(join=False, nodes=reports, user_state=b"")
    node.handle(StreamResponseReceived(stream, response))
    cluster.run(10)
    probes_before = node.counters["probes"]
    cluster.run(10)

    assert node.counters["probes"] - probes_before <= 20
