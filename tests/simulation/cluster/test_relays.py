"""Test members behind NAT: relays, routers, uplinks and laptops."""

from functools import partial

import pytest

from gossipchat.base.types import Address
from gossipchat.chat.protocol.core.events import ReceiptChanged
from gossipchat.cluster.effects import LinkLost
from gossipchat.cluster.membership import events
from gossipchat.cluster.routing.events import ReachabilityChanged
from testbed.simulator.cluster import SimulatedCluster
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    DEAD,
    SUSPECT,
    count_suspicions,
    members_reported_as,
    nodes_notified_of,
    seeds,
)
from tests.simulation.cluster.relays import (
    INTERNET,
    RELAYED,
    delivers_within,
    start_team,
)

pytestmark = pytest.mark.full


def is_relayed(cluster: SimulatedCluster, name: str) -> bool:
    """Return whether every running node lists a member at a relayed address."""
    members = [node.member(name) for node in cluster.running_nodes]
    return all(member and member.address.is_relayed for member in members)


@pytest.mark.promise("nat")
@seeds(1)
@pytest.mark.parametrize("allows_udp", [True, False])
def test_members_with_the_same_private_address_are_not_suspected_and_get_receipts(
    seed: int, allows_udp: bool
) -> None:
    """
    The cluster is idle for two minutes, four times as long as a NAT mapping lasts.
    """
    cluster = start_team(seed, relay_count=1, allows_udp=allows_udp)
    assert cluster.nodes["ann"].address == cluster.nodes["bob"].address
    settled_at = cluster.scheduler.now

    cluster.run(120)
    for name in cluster.nodes:
        assert delivers_within(cluster, 1, name)
    cluster.run(5)

    assert not members_reported_as(cluster, SUSPECT)
    assert not cluster.notifications_of(LinkLost, since=settled_at)
    changes = cluster.notifications_of(ReachabilityChanged)
    assert sorted(name for _, name, _ in changes) == sorted(RELAYED)
    receipts = {
        name: set(change.receipt.have)
        for _, name, change in cluster.notifications_of(ReceiptChanged, settled_at)
    }
    assert receipts == {name: set(cluster.nodes) for name in cluster.nodes}


@seeds(3)
def test_members_reconnect_quickly_when_their_only_relay_leaves_and_returns(
    seed: int,
) -> None:
    """This happens whenever the always-on node is restarted or upgraded."""
    cluster = start_team(seed, relay_count=1)

    cluster.leave("relay0")
    cluster.run(40)
    cluster.start("relay0")

    assert cluster.run_until(cluster.membership_converged, timeout=3)
    assert delivers_within(cluster, 1, "bob")


@seeds(2)
@pytest.mark.parametrize("is_behind_nat", [True, False])
def test_laptop_at_a_new_address_reconnects_when_its_last_peer_comes_back(
    seed: int, is_behind_nat: bool
) -> None:
    """The server knows only the laptop's old address, and the seed is gone for good."""
    cluster = SimulatedCluster(seed, INTERNET)
    office = cluster.add_site("office", subnet="10.1.0")
    cluster.start("seed")
    cluster.start("server", ["seed"])
    laptop = cluster.start("laptop", ["seed"])
    cluster.run(10)
    cluster.crash("seed")
    cluster.leave("server")
    cluster.run(10)

    laptop.public_address = Address("203.0.113.77", laptop.address.port)
    cluster.move("laptop", office if is_behind_nat else None)
    cluster.run(10)
    cluster.start("server")

    assert cluster.run_until(cluster.membership_converged, timeout=5)
    assert laptop.running_peer.routing.is_relayed == is_behind_nat
    assert delivers_within(cluster, 1, "server")


@seeds(1)
def test_events_and_queries_of_a_relayed_member_reach_everyone(seed: int) -> None:
    cluster = start_team(seed, allows_udp=False)
    bob = cluster.nodes["bob"]

    bob.handle(events.UserEventRequest("event", name="deploy", payload=b""))
    bob.handle(events.QueryRequest("query", name="load", payload=b"", acks=True))
    cluster.run(5)

    assert nodes_notified_of(cluster, events.UserEventReceived) == set(cluster.nodes)
    assert set(cluster.nodes) == {
        response.reply.sender
        for response in bob.responses
        if isinstance(response, events.QueryReplyReceived)
    }


@pytest.mark.promise("nat")
@seeds(1)
@pytest.mark.parametrize("relay", ["relay0", "relay1"])
@pytest.mark.parametrize("fault", ["crash", "lose_power", "pause"])
def test_relay_failure_delays_messages_under_a_second_and_causes_no_false_positive(
    seed: int, relay: str, fault: str
) -> None:
    cluster = start_team(seed)
    for name in RELAYED:
        assert delivers_within(cluster, 1, name)

    getattr(cluster, fault)(relay)
    for sender in RELAYED * 6:
        assert delivers_within(cluster, 1, sender, *RELAYED)
        cluster.run(1)

    assert members_reported_as(cluster, DEAD) == {relay}


@pytest.mark.promise("nat")
@seeds(1)
def test_relayed_members_are_not_declared_dead_during_a_partition_between_relays(
    seed: int,
) -> None:
    cluster = start_team(seed)

    cluster.partition(["relay0"], ["relay1"])
    cluster.run(30)

    assert members_reported_as(cluster, DEAD).isdisjoint(RELAYED)
    assert delivers_within(cluster, 2, "relay0")


def is_dead_to_others(cluster: SimulatedCluster, name: str) -> bool:
    others = [node for node in cluster.running_nodes if node.name != name]
    return all(node.status_of(name) is DEAD for node in others)


@seeds(1)
@pytest.mark.parametrize(
    ("fault", "deadline"),
    [("crash", 6), ("lose_power", 6), ("sleep", 6), ("pause", 13)],
)
def test_failed_relayed_member_is_declared_dead(
    seed: int, fault: str, deadline: float
) -> None:
    cluster = start_team(seed)

    getattr(cluster, fault)("bob")

    assert cluster.run_until(partial(is_dead_to_others, cluster, "bob"), deadline)
    assert members_reported_as(cluster, DEAD) == {"bob"}


@seeds(1)
@pytest.mark.parametrize("paused", ["bob", "relay0"])
def test_no_false_positive_when_a_relayed_member_or_the_sole_relay_pauses_8_seconds(
    seed: int, paused: str
) -> None:
    cluster = start_team(seed, relay_count=1)

    cluster.pause(paused)
    cluster.run(8)
    cluster.resume(paused)
    cluster.run(15)

    assert not members_reported_as(cluster, DEAD)


@pytest.mark.promise("nat")
@seeds(3)
def test_lan_chat_works_during_an_uplink_outage_and_syncs_within_3_seconds_afterward(
    seed: int,
) -> None:
    cluster = start_team(seed)
    home = cluster.sites["home"]

    cluster.set_uplink(home, is_online=False)
    cluster.run(20)
    assert delivers_within(cluster, 1, "ann", "amy")
    assert delivers_within(cluster, 1, "bob", "relay0")
    cluster.crash("amy")
    cluster.run(10)
    cluster.start("amy", ["relay0"])
    cluster.run(10)
    assert delivers_within(cluster, 1, "amy", "ann")
    assert cluster.nodes["amy"].alive_members() == {"amy", "ann"}
    cluster.run(20)
    cluster.set_uplink(home, is_online=True)

    assert cluster.run_until(
        lambda: cluster.membership_converged() and cluster.histories_match(), timeout=3
    )


@pytest.mark.promise("nat")
@seeds(1)
@pytest.mark.parametrize("resets", [False, True])
@pytest.mark.parametrize("sender", ["bob", "ann"])
def test_messages_flow_within_10_seconds_after_a_router_loses_its_nat_mappings(
    seed: int, sender: str, resets: bool
) -> None:
    cluster = start_team(seed, resets_unknown_connections=resets)

    cluster.forget_mappings(cluster.sites["other home"])

    assert delivers_within(cluster, 10, sender)
    assert cluster.run_until(cluster.membership_converged, timeout=10)


@pytest.mark.promise("nat")
@seeds(1)
@pytest.mark.parametrize("asleep_for", [0, 60])
def test_messages_flow_within_10_seconds_after_a_laptop_moves_home_and_back(
    seed: int, asleep_for: float
) -> None:
    cluster = start_team(seed)
    cluster.start("laptop", ["relay0"])
    cluster.run(10)

    for site in (cluster.sites["home"], cluster.sites["other home"], None):
        if asleep_for:
            cluster.sleep("laptop")
            cluster.run(asleep_for)
        cluster.move("laptop", site)
        cluster.resume("laptop")

        assert delivers_within(cluster, 10, "laptop")
        assert delivers_within(cluster, 1, "bob")
        cluster.run(20)
        assert cluster.membership_converged()
        assert is_relayed(cluster, "laptop") == (site is not None)


@seeds(1)
def test_sole_relay_stays_reachable_when_a_relayed_laptop_moves_into_the_same_subnet(
    seed: int,
) -> None:
    """The relay must not conclude that it shares a NAT router with the laptop."""
    cluster = start_team(seed, relay_count=1)

    cluster.move("bob", None)
    cluster.run(20)

    assert not cluster.nodes["relay0"].running_peer.routing.is_relayed
    assert not is_relayed(cluster, "bob")
    assert cluster.membership_converged()


@pytest.mark.promise("nat")
@seeds(2)
def test_office_lan_starts_using_relays_when_one_member_joins_a_public_node(
    seed: int,
) -> None:
    """Before that join, the office's members see no sign that they need relays."""
    cluster = SimulatedCluster(seed, INTERNET)
    office = cluster.add_site("office", subnet="10.1.0")
    cluster.start("ann", site=office)
    cluster.start("amy", ["ann"], site=office)
    cluster.start("abe", ["ann"], site=office)
    relay = cluster.start("relay0")
    cluster.start("bob", ["relay0"], site=cluster.add_site("home"))
    cluster.run(10)

    cluster.nodes["amy"].handle(events.JoinClusterRequest(relay.address))
    cluster.run(20)

    assert cluster.membership_converged()
    assert all(is_relayed(cluster, name) for name in ("ann", "amy", "abe"))
    assert delivers_within(cluster, 1, "abe")


@seeds(2)
def test_relayed_member_whose_host_vanishes_is_not_mistaken_for_a_paused_one(
    seed: int,
) -> None:
    """The member's link still appears to work when the first probe fails."""
    cluster = SimulatedCluster(seed, INTERNET)
    cluster.start("relay0")
    cluster.start("relay1", ["relay0"])
    cluster.start("bob", ["relay0"], site=cluster.add_site("home"))
    cluster.run(8)
    assert is_relayed(cluster, "bob")

    cluster.lose_power("bob")
    cluster.run(6)

    views = [node.member("bob") for node in cluster.running_nodes]
    assert all(view and view.status is DEAD for view in views)


@pytest.mark.promise("nat")
@seeds(2)
def test_member_switches_to_another_relay_when_both_of_its_relays_vanish(
    seed: int,
) -> None:
    cluster = start_team(seed, relay_count=4)

    for relay in cluster.nodes["bob"].running_peer.routing.relay_names():
        cluster.lose_power(relay)

    assert delivers_within(cluster, 10, "bob")
    assert cluster.run_until(cluster.membership_converged, timeout=15)


@pytest.mark.promise("nat")
@seeds(2)
def test_nodes_behind_nat_stay_alive_and_can_chat_without_a_relay_in_common(
    seed: int,
) -> None:
    cluster = start_team(seed)

    cluster.partition(["relay0"], ["ann", "amy"])
    cluster.partition(["relay1"], ["bob"])
    cluster.run(40)

    assert not members_reported_as(cluster, DEAD)
    assert delivers_within(cluster, 1, "bob")


@pytest.mark.parametrize(
    ("member_count", "seconds"),
    [(8, 120), pytest.param(100, 3600, marks=pytest.mark.soak)],
)
def test_relayed_members_on_a_slow_lossy_network_have_no_false_positives(
    member_count: int, seconds: int
) -> None:
    """
    Each member has its own home. Every hop takes 100 ms and loses 2% of its packets.

    Someone sends a message every ten seconds. Pass ``-s`` to see the relays' traffic.
    """
    cluster = SimulatedCluster(0, NetworkConditions.uniform(0.1, 0.01, loss=0.02))
    relays = [cluster.start("relay0"), cluster.start("relay1", ["relay0"])]
    names = [f"n{number}" for number in range(member_count)]
    for name in names:
        cluster.run(0.5)
        cluster.start(name, ["relay0"], site=cluster.add_site(f"home of {name}"))
    cluster.run(30)
    assert all(is_relayed(cluster, name) for name in names)
    sent_before = [relay.bytes_sent for relay in relays]

    for number in range(seconds // 10):
        cluster.say(names[number % member_count], f"message {number}")
        cluster.run(10)

    assert not members_reported_as(cluster, DEAD)
    assert cluster.histories_match()
    for relay, before in zip(relays, sent_before, strict=True):
        rate = (relay.bytes_sent - before) / seconds
        print(f"{relay.name} sent {rate / 1000:.1f} kB/s")
    print(f"{count_suspicions(cluster)} suspicions")


@pytest.mark.promise("nat")
@seeds(1)
def test_busy_relays_catch_up_after_a_partition_and_cause_no_false_positives(
    seed: int,
) -> None:
    """
    Each process has a tenth of a CPU, of which an idle relay needs a quarter.

    The partition makes every probe late. If failure detection responded with more
    pings, the relays' queues would grow for as long as the cluster runs.
    """
    cluster = SimulatedCluster(seed, NetworkConditions.uniform(0.001, spread=0.0005))
    names = [f"n{number}" for number in range(16)]
    for number, name in enumerate(names):
        home = cluster.add_site(name) if number >= 4 else None
        cluster.start(name, ["n0"] if number else [], site=home)
    assert cluster.run_until(cluster.membership_converged, timeout=30)
    for name in names:
        cluster.limit_cpu(name, 0.1)
    cluster.run(10)

    cluster.partition(names[::2], names[1::2])
    cluster.run(30)
    cluster.heal()
    healed_at = cluster.scheduler.now

    assert cluster.run_until(cluster.membership_converged, timeout=10)
    assert delivers_within(cluster, 5, "n15")
    assert not members_reported_as(cluster, DEAD, since=healed_at)
