"""Test Serf's events, queries, keys, tags and coordinates in a whole cluster."""

from statistics import mean

import pytest

from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import KEY_UNKNOWN
from gossipchat.cluster.effects import RequestCompleted, WarningCleared, WarningRaised
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.events import MemberForgotten
from gossipchat.cluster.membership.serf.serf import estimate_rtt
from gossipchat.cluster.wire.keyring import format_key
from testbed.simulator.cluster import SimulatedCluster, SimulatedNode
from testbed.simulator.network import NetworkConditions
from tests.simulation.builders import (
    DEAD,
    nodes_notified_of,
    owns_its_name,
    seeds,
    start_cluster,
)

pytestmark = pytest.mark.full

OLD_KEY = bytes(32)
NEW_KEY = b"n" * 32

TWO_PUSH_PULLS = 2 * MembershipConfig().push_pull_interval + 5
"""Seconds in which a member that gossip has missed is sure to catch up. Only every
second push/pull targets a member that is known to be behind."""


def user_events_at(cluster: SimulatedCluster, name: str) -> list[str]:
    """Return the names of the user events that a node has received, in order."""
    notifications = cluster.notifications_of(events.UserEventReceived)
    return [event.name for _, receiver, event in notifications if receiver == name]


def wait_for_result(node: SimulatedNode, request_id: object) -> object:
    """Run the simulation until a request completes, and return its result."""

    def results() -> list[object]:
        return [
            response.result
            for response in node.responses
            if isinstance(response, RequestCompleted)
            and response.request_id == request_id
        ]

    assert node.cluster.run_until(lambda: bool(results()), timeout=30)
    (result,) = results()
    return result


@seeds(5)
def test_user_events_reach_every_node_exactly_once_despite_packet_loss(
    seed: int,
) -> None:
    """Gossip delivers most of the events, and push/pull delivers the rest."""
    cluster = start_cluster(seed)
    cluster.network.conditions = NetworkConditions(loss=0.1, duplication=0.05)
    sender = cluster.nodes["n2"]

    for number in range(5):
        sender.handle(
            events.UserEventRequest(number, name=str(number), payload=b"payload")
        )
        assert wait_for_result(sender, number)
    cluster.run(60)

    for name in cluster.nodes:
        assert sorted(user_events_at(cluster, name)) == ["0", "1", "2", "3", "4"]


@seeds(5)
def test_query_reaches_every_node_despite_packet_loss(seed: int) -> None:
    """The query is retransmitted, and relaying gets nearly all responses back."""
    cluster = start_cluster(seed)
    cluster.network.conditions = NetworkConditions(loss=0.1)
    sender = cluster.nodes["n3"]

    sender.handle(
        events.QueryRequest(
            "query", name="load", payload=b"", acks=True, relay_factor=2
        )
    )
    cluster.run(2.7)
    for _, name, received in cluster.notifications_of(events.QueryReceived):
        response = events.LocalQueryResponse(received.query, payload=name.encode())
        cluster.nodes[name].handle(response)

    assert nodes_notified_of(cluster, events.QueryReceived) == set(cluster.nodes)
    result = wait_for_result(sender, "query")
    assert isinstance(result, events.QueryResult)
    assert result.acks >= 7
    assert result.responses >= 7
    replies = [
        received.reply
        for received in sender.responses
        if isinstance(received, events.QueryReplyReceived) and not received.reply.ack
    ]
    assert len(replies) == result.responses
    assert all(reply.payload == reply.sender.encode() for reply in replies)


def send_event(cluster: SimulatedCluster, sender: str, name: str) -> None:
    cluster.nodes[sender].handle(events.UserEventRequest(name, name=name, payload=b""))


def assert_everyone_gets(cluster: SimulatedCluster, count: int) -> None:
    """Wait until a number of events have been accepted, and check their delivery."""

    def accepted() -> list[str]:
        return sorted(
            str(response.request_id)
            for node in cluster.running_nodes
            for response in node.responses
            if isinstance(response, RequestCompleted)
        )

    for _ in range(300):
        if len(accepted()) < count:
            cluster.run(1)
    cluster.run(TWO_PUSH_PULLS)

    expected = accepted()
    assert len(expected) == count
    received = {name: sorted(user_events_at(cluster, name)) for name in cluster.nodes}
    missing = {name: count - len(each) for name, each in received.items()}
    assert missing == dict.fromkeys(cluster.nodes, 0)
    assert all(each == expected for each in received.values())


@seeds(1)
@pytest.mark.parametrize(
    ("senders", "count", "name_bytes", "loss"),
    [
        (1, 1200, 10, 0.05),
        pytest.param(1, 10_000, 10, 0.0, marks=pytest.mark.soak),
        pytest.param(8, 10_000, 10, 0.05, marks=pytest.mark.soak),
        pytest.param(8, 1000, 1200, 0.0, marks=pytest.mark.soak),
    ],
)
def test_burst_of_events_waits_and_reaches_every_member(
    seed: int, senders: int, count: int, name_bytes: int, loss: float
) -> None:
    cluster = start_cluster(seed)
    cluster.network.conditions = NetworkConditions(loss=loss)

    for number in range(count):
        send_event(cluster, f"n{number % senders}", str(number).zfill(name_bytes))

    assert_everyone_gets(cluster, count)


@seeds(1)
def test_event_that_gossip_missed_is_repaired_although_later_ones_arrived(
    seed: int,
) -> None:
    """Too few events are sent to cause a push/pull, and all clocks end up equal."""
    cluster = start_cluster(seed)
    cluster.network.conditions = NetworkConditions(loss=0.1)

    for number in range(100):
        send_event(cluster, f"n{number % 8}", str(number))
        cluster.run(0.1)

    assert_everyone_gets(cluster, 100)


@seeds(1)
def test_member_that_is_paused_during_a_burst_gets_every_event(seed: int) -> None:
    cluster = start_cluster(seed, size=4)
    for number in range(1200):
        send_event(cluster, "n0", str(number))

    cluster.run(1)
    cluster.pause("n1")
    cluster.run(8)
    cluster.resume("n1")

    assert_everyone_gets(cluster, 1200)


@seeds(3)
def test_events_that_were_accepted_just_before_a_leave_arrive(seed: int) -> None:
    cluster = start_cluster(seed, size=2)
    names = [str(number) * 1000 for number in range(4)]
    for name in names:
        send_event(cluster, "n0", name)

    cluster.leave("n0")
    cluster.run(5)

    assert sorted(user_events_at(cluster, "n1")) == names


def ask(cluster: SimulatedCluster, sender: str, owner: str, count: int) -> float:
    """Send queries to one member at once, and return the seconds until all finish."""
    asker = cluster.nodes[sender]
    asker.responses.clear()
    handled = already_handled = len(cluster.notifications_of(events.QueryReceived))
    started_at = cluster.scheduler.now
    for number in range(count):
        names = (cluster.nodes[owner].name,)
        asker.handle(events.QueryRequest(number, "get", payload=b"", names=names))

    results: list[object] = []
    while len(results) < count:
        cluster.run(0.02)
        received = cluster.notifications_of(events.QueryReceived)
        for _, name, query in received[handled:]:
            cluster.nodes[name].handle(events.LocalQueryResponse(query.query, b"42"))
        handled = len(received)
        results = [
            each.result
            for each in asker.responses
            if isinstance(each, RequestCompleted)
        ]

    assert results == [events.QueryResult(acks=0, responses=1)] * count
    assert handled - already_handled == count
    return cluster.scheduler.now - started_at


@seeds(1)
def test_hundreds_of_queries_to_a_named_member_take_one_round_trip(seed: int) -> None:
    """The busy member does not push another member's clock out of Serf's window."""
    cluster = start_cluster(seed, size=3)

    assert ask(cluster, "n0", owner="n1", count=400) < 0.1
    assert ask(cluster, "n0", owner="n1", count=400) < 0.1
    assert ask(cluster, "n2", owner="n1", count=1) < 0.1


@seeds(1)
def test_lost_response_of_a_named_member_is_repeated_without_its_handler(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=3)
    cluster.network.conditions = NetworkConditions(loss=0.05)

    assert ask(cluster, "n0", owner="n1", count=100) > 0.1


@pytest.mark.promise("restarts")
@seeds(3)
@pytest.mark.parametrize("size", [2, 5])
@pytest.mark.parametrize("path", ["seed", "remembered", "contacted"])
def test_past_events_and_queries_are_not_replayed_to_a_restarted_node(
    seed: int, size: int, path: str
) -> None:
    """
    In the two-node case, the sender has nobody to gossip to while the other is down.
    """
    cluster = start_cluster(seed, size=size)
    send_event(cluster, "n0", "before")
    cluster.run(TWO_PUSH_PULLS)
    cluster.crash("n1")
    cluster.run(60)
    send_event(cluster, "n0", "reboot")
    cluster.nodes["n0"].handle(events.QueryRequest("q", name="load", payload=b""))
    cluster.run(10)

    if path == "contacted":
        cluster.nodes["n1"].disk.members.clear()
    cluster.start("n1", seeds=["n0"] if path == "seed" else [])
    assert cluster.run_until(cluster.membership_converged, timeout=120)
    cluster.run(5)
    send_event(cluster, "n0", "after")
    cluster.run(TWO_PUSH_PULLS)

    assert user_events_at(cluster, "n1") == ["before", "after"]
    assert "n1" not in nodes_notified_of(cluster, events.QueryReceived)


@pytest.mark.promise("restarts")
@seeds(3)
def test_past_events_are_not_replayed_to_nodes_that_join_the_cluster_as_a_group(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=4)
    cluster.crash("n2")
    cluster.crash("n3")
    cluster.run(30)
    send_event(cluster, "n0", "reboot")
    cluster.run(10)

    cluster.start("new", seeds=[])
    for name in ("n2", "n3"):
        cluster.nodes[name].disk.members.clear()
        cluster.start(name, seeds=["new"])
    assert cluster.run_until(cluster.membership_converged, timeout=120)
    cluster.run(5)
    send_event(cluster, "n0", "after")
    cluster.run(TWO_PUSH_PULLS)

    for name in ("n2", "n3", "new"):
        assert user_events_at(cluster, name) == ["after"]


@seeds(3)
def test_running_node_that_joins_another_cluster_gets_none_of_its_past_events(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=2)
    cluster.start("left", seeds=[])
    cluster.start("right", seeds=["left"])
    cluster.run(5)
    send_event(cluster, "n0", "reboot")
    cluster.run(10)

    cluster.nodes["left"].handle(events.JoinClusterRequest(cluster.nodes["n0"].address))
    cluster.run(TWO_PUSH_PULLS)

    assert cluster.membership_converged()
    assert user_events_at(cluster, "left") == []


@seeds(3)
def test_node_that_missed_a_key_rotation_is_locked_out_until_it_gets_the_key(
    seed: int,
) -> None:
    """The cluster shows a warning about the node for as long as it uses the old key."""
    cluster = start_cluster(seed, keys=(OLD_KEY,))
    operator = cluster.nodes["n0"]
    cluster.crash("n7")
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "n7"), timeout=40)

    for operation, key in [("install", NEW_KEY), ("use", NEW_KEY), ("remove", OLD_KEY)]:
        operator.handle(events.KeysRequest(operation, operation=operation, key=key))
        result = wait_for_result(operator, operation)
        assert isinstance(result, events.KeysResult)
        assert (result.members, result.answered, result.problems) == (7, 7, {})
    operator.handle(events.KeysRequest("list", operation="list"))
    assert wait_for_result(operator, "list") == events.KeysResult(
        primary=format_key(NEW_KEY),
        keys={format_key(NEW_KEY): 7},
        members=7,
        answered=7,
        problems={},
        absent=(NodeName("n7"),),
    )

    cluster.start("n7", seeds=["n0"])
    cluster.run(60)
    assert operator.status_of("n7") is DEAD
    raised = [warning for _, _, warning in cluster.notifications_of(WarningRaised)]
    assert any(
        warning.member == "n7" and warning.kind is KEY_UNKNOWN for warning in raised
    )

    cluster.crash("n7")
    cluster.nodes["n7"].key_file = (NEW_KEY,)
    cluster.start("n7", seeds=["n0"])
    assert cluster.run_until(cluster.membership_converged, timeout=60)
    cluster.run(10)
    cleared = [warning for _, _, warning in cluster.notifications_of(WarningCleared)]
    assert any(
        warning.member == "n7" and warning.kind is KEY_UNKNOWN for warning in cleared
    )


@seeds(5)
def test_tag_change_reaches_every_node_despite_packet_loss(seed: int) -> None:
    cluster = start_cluster(seed)
    cluster.network.conditions = NetworkConditions(loss=0.1)
    node = cluster.nodes["n5"]

    node.handle(events.TagsRequest("tags", put={"role": "web"}))
    wait_for_result(node, "tags")
    cluster.run(10)

    for observer in cluster.running_nodes:
        member = observer.member("n5")
        assert member is not None
        assert member.tags["role"] == "web"
        assert member.key == node.key


@seeds(3)
def test_coordinates_estimate_round_trip_time_within_a_factor_of_three(
    seed: int,
) -> None:
    cluster = start_cluster(seed, size=6)
    cluster.run(240)
    nodes = cluster.running_nodes
    members = [node.member(other.name) for node in nodes for other in nodes]
    mean_rtt = mean(member.rtt for member in members if member and member.rtt)

    state = nodes[0].running_peer.membership.state
    for first, second in [(nodes[1], nodes[2]), (nodes[3], nodes[0])]:
        estimate = estimate_rtt(state, first.name, second.name)
        assert mean_rtt / 3 < estimate < mean_rtt * 3


@seeds(3)
def test_node_that_restarts_at_a_new_address_keeps_its_name(seed: int) -> None:
    """
    The node proves that it holds the same identity key, so it does not have to wait for
    its old address to expire.
    """
    cluster = start_cluster(seed, size=6)
    node = cluster.nodes["n2"]
    cluster.crash("n2")
    cluster.run(1)

    node.address = Address("10.0.9.9", 7946)
    cluster.start("n2", seeds=["n0"])

    assert cluster.run_until(lambda: owns_its_name(node), timeout=5)
    cluster.run(30)
    assert cluster.membership_converged()
    assert not cluster.notifications_of(events.NameChanged)


@seeds(3)
def test_forgetting_a_dead_member_removes_it_from_every_node(seed: int) -> None:
    """This is the equivalent of ``serf force-leave -prune``."""
    cluster = start_cluster(seed, size=5)
    cluster.crash("n3")
    assert cluster.run_until(lambda: cluster.all_consider(DEAD, "n3"), timeout=40)

    cluster.nodes["n0"].handle(events.ForgetMemberRequest(cluster.nodes["n3"].name))
    cluster.run(10)

    running = cluster.running_nodes
    assert all(node.status_of("n3") is None for node in running)
    assert nodes_notified_of(cluster, MemberForgotten) == {
        node.name for node in running
    }
