"""Tests of how a team's nodes agree on the roster and the cluster key."""

from itertools import product
from random import Random

import pytest

from gossipchat.chat.protocol.core.events import Persist
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.chat.team.sync.keys import OLD_KEY_LIFETIME, SECRET_BYTES, ClusterKey
from gossipchat.cluster.membership.events import MemberChanged, Status
from gossipchat.cluster.replication.events import SendFrames
from gossipchat.cluster.wire.frames import SignedKey
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.teams import SimulatedTeam
from tests.simulation.builders import (
    DEAD,
    SUSPECT,
    count_suspicions,
    members_reported_as,
    seeds,
    stored_texts,
)


def start_team(seed: int, size: int, admins: tuple[str, ...] = ()) -> SimulatedTeam:
    team = SimulatedTeam(SimulatedCluster(seed))
    team.start_all(size, admins)
    assert_settles(team, within=10)
    team.cluster.run(3)
    return team


def assert_settles(team: SimulatedTeam, within: float) -> None:
    deadline = team.cluster.scheduler.now + within
    # The first step gives the signer of a change time to write it to disk.
    team.cluster.run(0.1)
    while not team.has_converged() and team.cluster.scheduler.now + 0.1 <= deadline:
        team.cluster.run(0.1)
    assert list(team.disagreements()) == []
    assert team.leaks == []


def outsiders(team: SimulatedTeam) -> set[str]:
    return {node.hostname for node in team.outsiders}


def linked_to(team: SimulatedTeam, name: str) -> list[str]:
    key = team.builder.device(name)
    nodes = team.cluster.running_nodes
    return [node.name for node in nodes if key in node.running_peer.replication.links()]


def give_each_peer_a_key(attacker: SimulatedNode, keys: list[ClusterKey]) -> None:
    """Pop a cluster key from ``keys`` for each of the attacker's links, and send it."""
    for link in attacker.running_peer.replication.state.links:
        frame = SignedKey(encoded=keys.pop().encoded)
        attacker.perform([SendFrames(link=link, frames=(frame,))])


def grind_keys(attacker: SimulatedNode, count: int) -> list[ClusterKey]:
    """
    Generate cluster keys whose hashes are lower than the current key's hash.

    Nodes prefer such keys to the current key. The result is sorted by ascending hash.
    """
    rng = Random(0)
    roster = attacker.team.roster
    current = ClusterKey.parse(roster.team, attacker.team.stored().keys[0])
    keys: list[ClusterKey] = []
    while len(keys) < count:
        key = ClusterKey.sign(roster, attacker.signing_key, rng.randbytes(SECRET_BYTES))
        if key.id < current.id:
            keys.append(key)
    return sorted(keys, key=lambda key: key.id)


@pytest.mark.full
@seeds(2)
def test_removal_closes_links_and_changes_the_key_without_any_suspicion(
    seed: int,
) -> None:
    team = start_team(seed, size=16, admins=("n1",))
    cluster = team.cluster
    old_key = cluster.nodes["n0"].team.keys[0]
    removed_at = cluster.scheduler.now

    team.remove("n7", by="n1")
    assert_settles(team, within=2)

    assert outsiders(team) == {"n7"}
    assert linked_to(team, "n7") == []
    assert cluster.nodes["n7"].team.is_removed
    assert all(old_key in node.team.keys[1:] for node in team.members)

    cluster.crash("n7")
    cluster.run(OLD_KEY_LIFETIME + 1)
    assert all(len(node.team.keys) == 1 for node in team.members)
    suspecting = {
        name
        for time, name, event in cluster.notifications
        if time >= removed_at and name != "n7" and is_accusation_of_a_member(event)
    }
    assert suspecting == set()


def is_accusation_of_a_member(event: object) -> bool:
    if not isinstance(event, MemberChanged) or event.member.name == "n7":
        return False
    return event.member.status in (SUSPECT, DEAD)


@pytest.mark.full
@seeds(2)
def test_groups_that_each_heard_that_the_other_has_left_find_each_other(
    seed: int,
) -> None:
    """Two offices work at different hours, and then lose the server between them."""
    team = start_team(seed, size=5)
    cluster = team.cluster
    east = ["n1", "n2"]
    west = ["n3", "n4"]
    for name in east + west:
        cluster.leave(name)
    cluster.partition(east, west)
    for office in (east, west):
        for name in office:
            cluster.start(name)
        cluster.run(40)
        for name in office:
            cluster.leave(name)
    cluster.lose_power("n0")
    for name in east + west:
        cluster.start(name)
    cluster.run(40)
    for name, other in [*product(east, west), *product(west, east)]:
        assert cluster.nodes[name].status_of(other) is Status.LEFT

    cluster.heal()

    assert cluster.run_until(
        lambda: cluster.all_consider(Status.ALIVE, *east, *west), timeout=45
    )


@pytest.mark.full
@pytest.mark.promise("removal")
@pytest.mark.promise("team-recovery")
@seeds(2)
@pytest.mark.parametrize("duration", [3, 40])
def test_removals_on_both_sides_of_a_partition_apply_soon_after_it_heals(
    seed: int, duration: float
) -> None:
    """
    Each side of a partition removes a device that is on the other side. Until the
    partition heals, both removed devices therefore still receive new cluster keys.
    """
    team = start_team(seed, size=8, admins=("n4",))
    cluster = team.cluster
    cluster.partition(["n0", "n1", "n2", "n3"], ["n4", "n5", "n6", "n7"])
    team.remove("n7", by="n0")
    team.remove("n3", by="n4")
    cluster.run(duration)
    assert cluster.nodes["n3"].team.keys[0] == cluster.nodes["n0"].team.keys[0]
    assert cluster.nodes["n7"].team.keys[0] == cluster.nodes["n4"].team.keys[0]

    cluster.heal()
    assert_settles(team, within=5)

    assert outsiders(team) == {"n3", "n7"}
    assert linked_to(team, "n3") == linked_to(team, "n7") == []


@pytest.mark.full
@pytest.mark.promise("team-recovery")
@seeds(3)
def test_removed_device_rejoins_if_its_remover_was_concurrently_removed(
    seed: int,
) -> None:
    team = start_team(seed, size=5, admins=("n2",))
    cluster = team.cluster
    cluster.partition(["n0", "n1"], ["n2", "n3", "n4"])
    team.remove("n4", by="n2")
    team.remove("n2", by="n0")
    cluster.run(20)
    assert cluster.nodes["n4"].team.is_removed

    cluster.heal()
    assert_settles(team, within=5)

    assert outsiders(team) == {"n2"}


@pytest.mark.full
@pytest.mark.promise("team-recovery")
@seeds(2)
def test_device_that_was_offline_through_three_removals_is_back_within_5_seconds(
    seed: int,
) -> None:
    team = start_team(seed, size=7)
    cluster = team.cluster
    cluster.crash("n6")
    for name in ("n1", "n2", "n3"):
        team.remove(name)
        cluster.run(OLD_KEY_LIFETIME + 1)
    cluster.say("n4", "welcome back")

    cluster.start("n6")
    restarted_at = cluster.scheduler.now
    assert_settles(team, within=5)

    assert cluster.run_until(
        lambda: stored_texts(cluster.nodes["n6"]) == ["welcome back"],
        timeout=restarted_at + 5 - cluster.scheduler.now,
    )


@pytest.mark.full
@seeds(2)
def test_returning_laptop_learns_of_its_phones_removal_before_it_takes_any_entry(
    seed: int,
) -> None:
    """
    The laptop would otherwise forward new room keys to the phone. Messages keep coming
    while it reconnects, so that some are pushed to it instead of being requested.
    """
    team = start_team(seed, size=3)
    cluster = team.cluster
    team.link("phone", to="n2")
    team.link("laptop", to="n2")
    assert_settles(team, within=10)
    cluster.crash("laptop")
    team.unlink("phone", by="n2")
    cluster.run(1)
    cluster.crash("phone")
    phone = team.builder.device("phone")
    was_phone_on_roster = []

    def watch_writes(node: SimulatedNode, effect: object) -> None:
        is_remote_write = isinstance(effect, Persist) and not effect.is_local
        if is_remote_write and node.hostname == "laptop":
            was_phone_on_roster.append(phone in node.team.roster.devices)

    cluster.on_effect = watch_writes
    laptop = cluster.start("laptop")
    for number in range(40):
        cluster.say("n1", f"message {number}")
        cluster.run(0.005)

    assert cluster.run_until(lambda: len(stored_texts(laptop)) == 40, timeout=5)
    assert set(was_phone_on_roster) == {False}


@pytest.mark.full
@seeds(2)
def test_new_device_behind_nat_gets_the_roster_and_learns_of_a_later_removal(
    seed: int,
) -> None:
    team = start_team(seed, size=4)
    team.set_role("n1", TeamRank.ADMIN)
    assert_settles(team, within=2)
    team.invite("laptop", by="n1", site=team.cluster.add_site("home"))
    assert_settles(team, within=15)

    team.remove("n1")
    assert_settles(team, within=2)

    assert outsiders(team) == {"n1"}


@pytest.mark.promise("team-members")
@seeds(3)
def test_member_who_gives_each_node_a_different_key_does_not_split_the_team(
    seed: int,
) -> None:
    team = start_team(seed, size=4)
    cluster = team.cluster
    attacker = cluster.nodes["n3"]
    keys = grind_keys(attacker, count=3)
    best = keys[0]
    attacked_at = cluster.scheduler.now

    give_each_peer_a_key(attacker, keys)
    cluster.run(OLD_KEY_LIFETIME + 2)

    assert keys == []
    assert {node.team.keys for node in team.members} == {(best.secret,)}
    assert count_suspicions(cluster, since=attacked_at) == 0

    for name in cluster.nodes:
        cluster.crash(name)
    for name in cluster.nodes:
        cluster.start(name)
    assert_settles(team, within=5)


@pytest.mark.full
@seeds(1)
def test_attacker_cannot_cause_false_positives_by_repeatedly_changing_the_cluster_key(
    seed: int,
) -> None:
    """
    Nodes prefer the cluster key with the lowest hash, so the attacker sends keys with
    ever lower hashes. The attack lasts longer than nodes retain the original key.
    """
    team = start_team(seed, size=4)
    cluster = team.cluster
    attacker = cluster.nodes["n3"]
    keys = grind_keys(attacker, count=150)
    attacked_at = cluster.scheduler.now

    while keys:
        give_each_peer_a_key(attacker, keys)
        cluster.run(0.25)

    assert members_reported_as(cluster, DEAD, since=attacked_at) == set()
    assert_settles(team, within=1)


@pytest.mark.full
def test_message_that_a_removed_device_sent_in_a_partition_ends_up_discarded() -> None:
    team = start_team(1, size=6, admins=())
    cluster = team.cluster
    cluster.say("n5", "kept")
    cluster.run(1)
    cluster.partition(["n0", "n1", "n2"], ["n3", "n4", "n5"])
    team.remove("n5")
    cluster.say("n5", "too late")
    cluster.run(1)
    cluster.say("n4", "an answer")
    cluster.run(5)
    assert len(cluster.nodes["n3"].history()) == 3

    cluster.heal()
    team.invite("n6")

    def shows_only_what_counts() -> bool:
        return all(
            sorted(text for _, text in node.history()) == ["an answer", "kept"]
            for node in team.members
        )

    assert cluster.run_until(shows_only_what_counts, timeout=15)
    assert len(team.members) == 6
