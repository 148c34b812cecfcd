"""Test that presence, the list of logged-in users, is replicated between nodes."""

from collections import Counter

from gossipchat.chat.events import SessionsChanged
from gossipchat.types import RoomName
from simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import seeds
from tests.unit.chat.builders import login


def start_two_nodes() -> tuple[SimulatedCluster, SimulatedNode, SimulatedNode]:
    cluster = SimulatedCluster(1)
    cluster.start_all(2)
    return cluster, cluster.nodes["n0"], cluster.nodes["n1"]


def user_count(node: SimulatedNode) -> int:
    """Return the number of users that a node lists, across the whole cluster."""
    return len(node.running_peer.chat.presence.users())


def test_remote_node_tracks_500_users_through_login_restart_and_logout() -> None:
    cluster, local, remote = start_two_nodes()
    assert cluster.run_until(cluster.membership_converged, timeout=20)
    accounts = [f"user{number}" for number in range(500)]

    for account in accounts:
        local.handle(login(account, RoomName("#lobby")))
    assert user_count(local) == 500
    assert cluster.run_until(lambda: user_count(remote) == 500, timeout=5)

    cluster.crash(remote.hostname)
    remote.start()
    assert cluster.run_until(lambda: user_count(remote) == 500, timeout=10)

    for account in accounts[1:]:
        local.handle(SessionsChanged(account, sessions=()))
    assert user_count(local) == 1
    assert cluster.run_until(lambda: user_count(remote) == 1, timeout=5)


@seeds(4)
def test_user_lists_converge_after_restarts_partitions_and_clock_changes(
    seed: int,
) -> None:
    """A restarted node must also reuse its presence registers rather than add more."""
    cluster = SimulatedCluster(seed)
    names = cluster.start_all(7)
    rng = cluster.scheduler.rng
    users_per_node = dict.fromkeys(names, 0)

    for _ in range(20):
        cluster.run(rng.uniform(0, 3))
        cluster.heal()
        name, *others = rng.sample(names, len(names))
        cluster.partition(others[:2], [name, *others[2:]])
        node = cluster.nodes[name]
        if rng.random() < 0.5:
            cluster.crash(name)
            node.clock_offset_ms = rng.randint(-60_000, 60_000)
            cluster.start(name, seeds=others)
        for number in range(users_per_node[name]):
            node.handle(SessionsChanged(f"user{number}", sessions=()))
        users_per_node[name] = rng.choice((0, 1, 40))
        for number in range(users_per_node[name]):
            node.handle(login(f"user{number}"))
    cluster.heal()
    cluster.run(45)

    peers = [node.running_peer for node in cluster.running_nodes]
    (users,) = {tuple(peer.chat.presence.users()) for peer in peers}
    assert Counter(str(user.node) for user in users) == Counter(users_per_node)
    assert len({peer.replication.state.inventory.digest() for peer in peers}) == 1
    for node in cluster.running_nodes:
        assert len(peers[0].replication.registers_of(node.key)) <= 4


def test_presence_is_replicated_while_all_disks_are_full() -> None:
    cluster, local, remote = start_two_nodes()
    local.disk.is_full = True
    remote.disk.is_full = True

    local.handle(login("zoe"))
    assert cluster.run_until(lambda: user_count(remote) == 1, timeout=4)

    local.handle(SessionsChanged("zoe", sessions=()))
    assert cluster.run_until(lambda: user_count(remote) == 0, timeout=2)


def test_user_keeps_a_contested_nick_when_their_node_restarts_immediately() -> None:
    cluster, first, second = start_two_nodes()
    for node in (first, second):
        node.handle(login("zoe"))
        cluster.run(3)

    cluster.crash(first.hostname)
    first.start()
    first.handle(login("zoe"))
    cluster.run(10)

    assert second.running_peer.chat.presence.display_nick(first.key, "zoe") == "zoe"
