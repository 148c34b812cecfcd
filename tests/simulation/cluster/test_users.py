"""Test that names and presence are replicated between nodes."""

from collections import Counter
from hashlib import sha256

import pytest

from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.model.presence_types import (
    PeopleEdited,
    SessionsChanged,
    SessionState,
)
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.protocol.presence.names import CHECK_INTERVAL
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import AccountId
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from tests.simulation.builders import seeds


def start_two_nodes() -> tuple[SimulatedCluster, SimulatedNode, SimulatedNode]:
    cluster = SimulatedCluster(1)
    cluster.start_all(2)
    return cluster, cluster.nodes["n0"], cluster.nodes["n1"]


def people(node: SimulatedNode) -> People:
    return chat_of(node.running_peer).people


def bot(node: SimulatedNode, handle: str) -> PersonId:
    """Return a node's bot with the given handle, and create it if necessary."""
    person = people(node).nicks.find_local(handle)
    if person is None:
        account = AccountId(sha256(handle.encode()).hexdigest()[:16])
        person = people(node).local.create_bot(account, handle)
    return person.id


def go_online(node: SimulatedNode, handle: str) -> None:
    node.handle(SessionsChanged(person=bot(node, handle), sessions=[SessionState()]))


def go_offline(node: SimulatedNode, handle: str) -> None:
    node.handle(SessionsChanged(person=bot(node, handle)))


def rename(node: SimulatedNode, handle: str) -> None:
    people(node).local.rename(node.owner, handle=handle)
    node.handle(PeopleEdited())


def online_count(node: SimulatedNode) -> int:
    return len(chat_of(node.running_peer).presence.all())


@pytest.mark.full
def test_remote_node_tracks_500_users_through_login_restart_and_logout() -> None:
    cluster, local, remote = start_two_nodes()
    assert cluster.run_until(cluster.membership_converged, timeout=20)
    handles = [f"user{number}" for number in range(500)]

    for handle in handles:
        go_online(local, handle)
    assert online_count(local) == 500
    assert cluster.run_until(lambda: online_count(remote) == 500, timeout=5)
    assert cluster.run_until(lambda: len(people(remote).all()) == 502, timeout=5)

    cluster.crash(remote.hostname)
    remote.start()
    assert cluster.run_until(lambda: online_count(remote) == 500, timeout=10)

    for handle in handles[1:]:
        go_offline(local, handle)
    assert online_count(local) == 1
    assert cluster.run_until(lambda: online_count(remote) == 1, timeout=5)
    assert people(remote).all() == people(local).all()


@pytest.mark.full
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
            go_offline(node, f"user{number}")
        users_per_node[name] = rng.choice((0, 1, 40))
        for number in range(users_per_node[name]):
            go_online(node, f"user{number}")
    cluster.heal()
    cluster.run(45)

    peers = [node.running_peer for node in cluster.running_nodes]
    (online,) = {tuple(chat_of(peer).presence.all()) for peer in peers}
    assert Counter(str(presence.node) for presence in online) == Counter(users_per_node)
    assert len({tuple(chat_of(peer).people.all()) for peer in peers}) == 1
    assert len({peer.replication.state.inventory.digest() for peer in peers}) == 1
    for node in cluster.running_nodes:
        assert len(peers[0].replication.log.registers_of(node.key)) <= 4


def test_presence_is_replicated_while_all_disks_are_full() -> None:
    cluster, local, remote = start_two_nodes()
    local.disk.is_full = True
    remote.disk.is_full = True

    go_online(local, "zoe")
    assert cluster.run_until(lambda: online_count(remote) == 1, timeout=4)

    go_offline(local, "zoe")
    assert cluster.run_until(lambda: online_count(remote) == 0, timeout=2)


def test_nick_change_on_a_full_disk_is_published_once_space_is_freed() -> None:
    """
    The rename cannot be written, and a later message reuses its entry ID. The node must
    still notice that the rename is missing from its log.
    """
    cluster, local, remote = start_two_nodes()
    cluster.run(5)
    local.disk.is_full = True
    cron = bot(local, "cron")
    rename(local, "zoe")
    cluster.run(1)

    local.disk.is_full = False
    cluster.say("n0", "hello")
    cluster.run(CHECK_INTERVAL)

    assert [people(remote).get(id).nick for id in (local.owner, cron)] == [
        "zoe",
        "cron",
    ]


@pytest.mark.full
@pytest.mark.promise("impostors")
def test_nick_taken_on_both_sides_of_a_partition_gets_consistent_suffixes() -> None:
    cluster = SimulatedCluster(1)
    cluster.start_all(4)
    cluster.run(10)
    claimants = [cluster.nodes["n0"], cluster.nodes["n2"]]
    cluster.partition(["n0", "n1"], ["n2", "n3"])
    for node in claimants:
        rename(node, "zoe")
    cluster.run(20)

    cluster.heal()
    cluster.run(10)
    for node in cluster.running_nodes:
        for claimant in claimants:
            assert people(node).get(claimant.owner).nick == f"zoe~{claimant.owner[:4]}"

    rename(claimants[1], "zoey")
    cluster.run(5)
    for node in cluster.running_nodes:
        assert people(node).nicks.resolve("zoe").id == claimants[0].owner
        assert people(node).nicks.resolve("zoey").id == claimants[1].owner


def test_new_node_learns_nicks_even_after_retention_has_trimmed_the_log() -> None:
    cluster, local, remote = start_two_nodes()
    rename(local, "zoe")
    cluster.run(5)
    for node in (local, remote):
        while node.disk.batches():
            node.handle(node.disk.trim_random_feed(cluster.scheduler.rng))
    cluster.crash(remote.hostname)
    remote.start()
    assert people(remote).nicks.resolve("zoe").id == local.owner

    cluster.run(CHECK_INTERVAL)
    cluster.crash(local.hostname)
    newcomer = cluster.start("n2", seeds=["n1"])

    assert cluster.run_until(
        lambda: bool(people(newcomer).nicks.find("zoe")), timeout=10
    )


@pytest.mark.full
def test_idle_node_does_not_republish_the_name_of_its_owner_after_a_restart() -> None:
    cluster, local, _ = start_two_nodes()
    cluster.run(5)
    entries = local.disk.entries()

    cluster.crash(local.hostname)
    local.start()
    cluster.run(3 * CHECK_INTERVAL)

    assert local.disk.entries() == entries


@pytest.mark.promise("impostors")
@pytest.mark.parametrize("clock_offset_hours", [-2, 0, 2])
def test_impostor_with_a_backdated_clock_gets_no_direct_message_until_accepted(
    clock_offset_hours: int,
) -> None:
    cluster, anna, bert = start_two_nodes()
    cluster.run(5)
    cluster.crash(bert.hostname)
    impostor = cluster.add_node("n1", hostname="eve", secret="another key")
    impostor.clock_offset_ms = clock_offset_hours * 3_600_000
    cluster.start("eve", seeds=["n0"])
    assert cluster.run_until(lambda: impostor.owner in people(anna), timeout=40)
    cluster.run(1)
    cluster.crash(anna.hostname)
    anna.start()

    conversation = DirectConversation.between(anna.owner, impostor.owner)
    for attempt in ("first", "second"):
        anna.send(conversation, Say(text="for bert alone"), request_id=attempt)
        assert "new key" in anna.refusals[attempt]

    people(anna).trust.accept_key(impostor.owner, people(anna).owner)
    anna.send(conversation, Say(text="welcome back"), request_id="third")
    assert cluster.run_until(lambda: bool(impostor.delivered), timeout=40)
    assert [message.text for message in impostor.delivered] == ["welcome back"]
