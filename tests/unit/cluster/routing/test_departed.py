"""Tests for rejoining through members that left before this host moved."""

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.effects import LeaveRequest, Notify
from gossipchat.cluster.membership.events import (
    AddressChanged,
    JoinClusterRequest,
    JoinFailed,
    Member,
    OpenStream,
    Status,
    StreamResponseReceived,
)
from gossipchat.cluster.routing.events import Reachable
from gossipchat.cluster.wire.memberlist import Ack, Err, Message, Ping
from tests.unit.cluster.routing.builders import RoutingHarness, reachable, serf_agent

DEPARTED = reachable("server", Status.LEFT)


@pytest.mark.parametrize(
    ("live_members", "expected"),
    [
        pytest.param([], {DEPARTED.address}, id="alone"),
        pytest.param([reachable("other")], set(), id="live-node"),
        pytest.param([serf_agent("agent")], set(), id="live-agent"),
    ],
)
def test_node_with_a_new_address_joins_through_a_departed_member_only_when_alone(
    live_members: list[Member], expected: set[Address]
) -> None:
    node = RoutingHarness(Reachable.YES)
    node.learn(DEPARTED, *live_members)

    node.handle(AddressChanged(Address("10.1.2.3", 7946)))

    checks = node.advance(10).of(OpenStream)
    assert {check.to for check in checks} == expected
    for check in checks:
        output = node.handle(StreamResponseReceived(check.stream, Ack(0)))
        assert output.of(JoinClusterRequest) == [JoinClusterRequest(DEPARTED.address)]


def moved_node() -> RoutingHarness:
    node = RoutingHarness(Reachable.YES)
    node.learn(DEPARTED)
    node.handle(AddressChanged(Address("10.1.2.3", 7946)))
    return node


def test_second_address_change_does_not_double_the_attempts_to_rejoin() -> None:
    node = moved_node()
    node.advance(1)

    node.handle(AddressChanged(Address("10.1.2.4", 7946)))

    expected = len(moved_node().advance(10).of(OpenStream))
    assert len(node.advance(10).of(OpenStream)) == expected


def test_leaving_node_does_not_try_to_rejoin() -> None:
    node = moved_node()

    node.handle(LeaveRequest())

    assert not node.advance(10).of(OpenStream)


@pytest.mark.parametrize(
    ("response", "reason"),
    [(Err("busy"), "busy"), (Ping(1, DEPARTED.name), "invalid response")],
)
def test_node_does_not_join_through_a_remembered_address_that_sends_no_ack(
    response: Message, reason: str
) -> None:
    node = moved_node()
    (check,) = node.advance(1).of(OpenStream)

    output = node.handle(StreamResponseReceived(check.stream, response))

    assert output == [Notify(JoinFailed(address=DEPARTED.address, reason=reason))]
