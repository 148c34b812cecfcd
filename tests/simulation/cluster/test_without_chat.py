"""Test clusters in which some nodes take part in membership but do not run chat."""

from functools import partial

import pytest

from gossipchat.cluster.effects import SendOverLinks
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.identity import EPHEMERAL_KIND, KIND_TAG, MEMBER_KIND
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.wire.frames import MembershipFrame, RosterStatements
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import DEAD, members_reported_as
from tests.simulation.cluster.relays import INTERNET, delivers_within


def start_mixed_cluster(size: int) -> tuple[SimulatedCluster, list[str], list[str]]:
    """
    Start a cluster in which the odd-numbered nodes do not run chat.

    Returns:
        The cluster, the names of the nodes with chat, and the names of those without.
    """
    cluster = SimulatedCluster(1)
    names = [f"n{number}" for number in range(size)]
    with_chat = names[::2]
    without_chat = names[1::2]
    for name in names:
        tags = {KIND_TAG: MEMBER_KIND} if name in without_chat else {}
        cluster.start(name, seeds=() if name == "n0" else ["n0"], tags=tags)
        cluster.run(0.1)
    assert cluster.run_until(cluster.membership_converged, timeout=30)
    cluster.run(15)
    return cluster, with_chat, without_chat


def are_connected(nodes: list[SimulatedNode]) -> bool:
    """Return whether the links among some nodes join all of them together."""
    unreached = {node.key: node for node in nodes[1:]}
    reached = nodes[:1]
    for node in reached:
        for link in node.running_peer.replication.state.links.values():
            if link.peer in unreached:
                reached.append(unreached.pop(link.peer))
    return not unreached


@pytest.mark.parametrize("size", [4, pytest.param(32, marks=pytest.mark.full)])
def test_replication_frames_are_only_exchanged_between_nodes_with_chat(
    size: int,
) -> None:
    cluster, with_chat, without_chat = start_mixed_cluster(size)
    replicating_nodes: set[str] = set()

    def record_replication_traffic(node: SimulatedNode, effect: object) -> None:
        if not isinstance(effect, SendFrames):
            return
        if not all(isinstance(frame, MembershipFrame) for frame in effect.frames):
            replicating_nodes.add(node.hostname)
            replicating_nodes.add(cluster.links.remote_hostname(effect.link))

    cluster.on_effect = record_replication_traffic
    for name in with_chat:
        cluster.say(name, f"hello from {name}")
    cluster.run(20)

    for name in with_chat:
        assert len(cluster.nodes[name].history()) == len(with_chat)
    for name in without_chat:
        assert not cluster.nodes[name].disk.messages
    assert replicating_nodes == set(with_chat)


@pytest.mark.promise("detection")
@pytest.mark.parametrize(
    "size",
    [
        6,
        pytest.param(32, marks=pytest.mark.full),
        pytest.param(64, marks=pytest.mark.soak),
    ],
)
def test_all_nodes_in_a_mixed_cluster_detect_a_crash_within_half_a_second(
    size: int,
) -> None:
    """
    The test crashes one node with chat and one without. Nodes without chat also have
    links, which carry the crash confirmations.
    """
    cluster, with_chat, without_chat = start_mixed_cluster(size)
    victims = [with_chat[2], without_chat[2]]

    for victim in victims:
        cluster.crash(victim)
        is_known_dead = partial(cluster.all_consider, DEAD, victim)
        assert cluster.run_until(is_known_dead, timeout=0.5), victim
    cluster.run(3)

    assert members_reported_as(cluster, DEAD) == set(victims)


@pytest.mark.full
def test_partition_of_a_mixed_cluster_heals_within_five_seconds() -> None:
    """Each side of the partition has nodes with chat and nodes without it."""
    cluster, with_chat, without_chat = start_mixed_cluster(32)
    side = with_chat[:8] + without_chat[:8]
    cluster.partition(side, [name for name in cluster.nodes if name not in side])
    cluster.run(30)

    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=5)


@pytest.mark.full
def test_dead_ephemeral_node_is_reaped_within_minutes_but_a_regular_member_is_not() -> (
    None
):
    """Such a node has no data directory, so nobody waits for it to come back."""
    cluster, _, without_chat = start_mixed_cluster(6)
    regular = without_chat[0]
    cluster.start("job", seeds=["n0"], tags={KIND_TAG: EPHEMERAL_KIND})
    assert cluster.run_until(cluster.membership_converged, timeout=30)

    cluster.crash("job")
    cluster.crash(regular)
    cluster.run(200)
    assert cluster.all_consider(DEAD, "job", regular)

    cluster.run(200)
    assert all(node.status_of("job") is None for node in cluster.running_nodes)
    assert cluster.all_consider(DEAD, regular)


@pytest.mark.full
@pytest.mark.parametrize("is_rejected", [False, True], ids=["dropped", "rejected"])
def test_ephemeral_nodes_heal_a_long_partition_without_their_seed(
    is_rejected: bool,
) -> None:
    """The sides have reaped each other, and a firewall's refusals look like crashes."""
    cluster = SimulatedCluster(1, membership_config=MembershipConfig(dead_timeout=300))
    cluster.start("seed", tags={KIND_TAG: MEMBER_KIND})
    for name in "abcd":
        cluster.start(name, seeds=["seed"], tags={KIND_TAG: EPHEMERAL_KIND})
    assert cluster.run_until(cluster.membership_converged, timeout=30)
    cluster.leave("seed")
    cluster.run(10)

    cut = cluster.reject if is_rejected else cluster.partition
    cut("ab", "cd")
    cluster.run(600)
    assert cluster.nodes["a"].status_of("c") is None
    assert cluster.nodes["c"].status_of("a") is None
    cluster.heal()

    assert cluster.run_until(cluster.membership_converged, timeout=10)


@pytest.mark.full
def test_link_across_a_short_partition_of_a_mixed_cluster_is_replaced_at_once() -> None:
    """Nobody is declared dead, so no heal opens a link, and TCP has backed off."""
    cluster, _, _ = start_mixed_cluster(16)
    cluster.run(45)  # The links that replicate logs become idle.
    names = list(cluster.nodes)
    side = [cluster.nodes[name] for name in names[:8]]
    others = {cluster.nodes[name].key for name in names[8:]}

    def links_across() -> set[int]:
        links = (node.running_peer.replication.state.links for node in side)
        return {n for each in links for n, link in each.items() if link.peer in others}

    old = links_across()
    cluster.partition(names[:8], names[8:])
    for node in cluster.running_nodes:
        node.handle(SendOverLinks(RosterStatements(())))  # Its receivers ignore it.
    cluster.run(1.7)
    assert links_across() == old, "a link to a live member was given up"
    cluster.heal()

    assert cluster.run_until(lambda: bool(links_across() - old), timeout=0.5)
    assert not members_reported_as(cluster, DEAD)


@pytest.mark.full
@pytest.mark.parametrize("size", [2, 10])
def test_mixed_office_stays_connected_when_its_uplink_fails(size: int) -> None:
    """Only the first and the last member of the office have chat, if there are many."""
    cluster = SimulatedCluster(1, INTERNET)
    cluster.start("relay")
    office = cluster.add_site("office")
    with_chat = ["n0", "n9"]
    nodes = []
    for name in (f"n{number}" for number in range(size)):
        tags = {} if name in with_chat else {KIND_TAG: MEMBER_KIND}
        nodes.append(cluster.start(name, ["relay"], site=office, tags=tags))
    assert cluster.run_until(cluster.membership_converged, timeout=30)
    cluster.run(5)

    cluster.set_uplink(office, is_online=False)
    cluster.run(20)

    assert are_connected(nodes)
    assert all(len(node.alive_members()) == size for node in nodes)
    recipients = [name for name in with_chat if name in cluster.nodes]
    assert delivers_within(cluster, 1, "n0", *recipients)
