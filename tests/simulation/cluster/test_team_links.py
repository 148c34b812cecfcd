"""Tests for how a simulated team's devices find each other without a common key."""

import pytest

from gossipchat.cluster.membership.events import (
    ForgetMemberRequest,
    MemberChanged,
    Status,
)
from gossipchat.cluster.replication.events import Dial
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.teams import SimulatedTeam


def settled_team(size: int, seed: int = 1) -> SimulatedTeam:
    team = SimulatedTeam(SimulatedCluster(seed=seed))
    team.start_all(size, admins=["n1"])
    assert team.cluster.run_until(team.has_converged, timeout=10)
    return team


def accusations(team: SimulatedTeam) -> list[MemberChanged]:
    """
    Return the team's notifications that a member is suspect, dead or has left.

    Notifications from devices that are not on the roster are ignored.
    """
    names = {node.name for node in team.members}
    return [
        event
        for _, observer, event in team.cluster.notifications_of(MemberChanged)
        if observer in names and event.member.status is not Status.ALIVE
    ]


def start_heal(team: SimulatedTeam) -> None:
    """
    Trigger the heal protocol by crashing and restarting n2.

    During a heal, nodes exchange their member lists over new links.
    """
    cluster = team.cluster
    cluster.crash("n2")
    assert cluster.run_until(lambda: cluster.all_consider(Status.DEAD, "n2"), timeout=5)
    cluster.start("n2")
    assert cluster.run_until(team.has_converged, timeout=5)


def was_listed_at_own_address(cluster: SimulatedCluster, name: str) -> bool:
    """
    Return whether any peer has ever listed the node at its host's current address.
    """
    return any(
        event.member.address == cluster.nodes[name].address
        for _, observer, event in cluster.notifications_of(MemberChanged)
        if event.member.name == name and observer != name
    )


@pytest.mark.full
def test_seed_may_briefly_exceed_its_inbound_link_limit_when_many_devices_join() -> (
    None
):
    team = settled_team(20)
    seed = team.cluster.nodes["n0"].running_peer.replication
    limit = team.cluster.replication_config.inbound_for(20)

    def inbound_links() -> int:
        return sum(not link.dialed for link in seed.state.links.values())

    assert inbound_links() > limit
    assert team.cluster.run_until(lambda: inbound_links() <= limit, timeout=120)


def test_new_devices_that_join_during_a_heal_never_announce_a_private_address() -> None:
    team = settled_team(3)
    cluster = team.cluster
    start_heal(team)

    team.invite("invited", site=cluster.add_site("home"))
    team.link("linked", to="n1", site=cluster.add_site("cafe"))

    assert cluster.run_until(team.has_converged, timeout=10)
    assert not was_listed_at_own_address(cluster, "invited")
    assert not was_listed_at_own_address(cluster, "linked")


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_forgotten_laptop_that_restarts_behind_nat_never_announces_its_private_address(
    seed: int,
) -> None:
    """Members verify a known member's new address, but not that of a forgotten one."""
    team = settled_team(4, seed)
    cluster = team.cluster
    cluster.crash("n3")
    assert cluster.run_until(lambda: cluster.all_consider(Status.DEAD, "n3"), timeout=5)
    cluster.nodes["n0"].handle(ForgetMemberRequest(cluster.nodes["n3"].name))
    start_heal(team)

    cluster.start("n3", site=cluster.add_site("home"))

    assert cluster.run_until(team.has_converged, timeout=10)
    assert not was_listed_at_own_address(cluster, "n3")


@pytest.mark.full
def test_members_behind_nat_survive_the_removal_of_one_of_their_relays() -> None:
    team = settled_team(4)
    cluster = team.cluster
    for name in ("home1", "home2"):
        team.invite(name, site=cluster.add_site(name))
    cluster.run(10)
    routing = cluster.nodes["home1"].running_peer.routing
    victim = next(name for name in routing.relay_names() if name != "n0")

    team.remove(victim)

    assert cluster.run_until(team.has_converged, timeout=2)
    cluster.run(30)
    assert len(set(routing.relay_names()) - {victim}) == 2
    assert accusations(team) == []


@pytest.mark.full
@pytest.mark.parametrize("is_behind_nat", [False, True])
def test_laptop_that_slept_through_three_removals_is_back_within_five_seconds(
    is_behind_nat: bool,
) -> None:
    team = settled_team(7)
    cluster = team.cluster
    team.invite("laptop", site=cluster.add_site("home") if is_behind_nat else None)
    cluster.run(10)
    cluster.sleep("laptop")
    for name in ("n4", "n5", "n6"):
        team.remove(name)
        cluster.run(20)

    cluster.resume("laptop")

    assert cluster.run_until(team.has_converged, timeout=5), [*team.disagreements()]


@pytest.mark.full
def test_whole_team_makes_about_one_attempt_per_second_to_dial_offline_devices() -> (
    None
):
    team = settled_team(12)
    cluster = team.cluster
    offline = [cluster.nodes[f"n{number}"] for number in range(6, 12)]
    for node in offline:
        cluster.crash(node.name)
    cluster.run(30)
    dials: list[Dial] = []
    cluster.on_effect = lambda node, effect: (
        dials.append(effect) if isinstance(effect, Dial) else None
    )

    cluster.run(60)

    assert {dial.peer for dial in dials} >= {node.key for node in offline}
    assert len(dials) <= 90
