"""Tests for choosing relays and keeping links open."""

import pytest

from gossipchat.base.types import Address
from gossipchat.cluster.effects import CloseLink, KeepLinks
from gossipchat.cluster.membership.events import AddressChanged, Status
from gossipchat.cluster.replication.events import Dial, DialFailed
from gossipchat.cluster.routing.directory import RouteTag
from gossipchat.cluster.routing.events import Reachable
from gossipchat.cluster.routing.relays import (
    KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT,
    LAN_LINK_COUNT,
    MAX_FOREIGN_RELAYS,
    URGENT_PERIOD,
)
from tests.unit.cluster.routing.builders import (
    ROUTER,
    RoutingHarness,
    key_of,
    reachable,
    relayed,
)

NEIGHBOR_ADDRESS = Address("192.168.1.11", 7946)


def count_failing_dials(node: RoutingHarness, seconds: int) -> int:
    """Fail every dial immediately, as a host without a network does."""
    total = 0
    for _ in range(50 * seconds):
        for dial in node.advance(0.02).of(Dial):
            total += 1
            node.handle(DialFailed(dial.peer, "network is unreachable"))
    return total


def test_node_prefers_relays_that_run_chat_and_that_other_members_already_use() -> None:
    node = RoutingHarness(Reachable.NO)
    node.learn(reachable("a", has_chat=False), reachable("b"), reachable("c"))
    node.learn(reachable("d"), relayed("other", "d"))

    assert node.advance(1).dials() == ["d", "b"]


def test_relays_are_announced_once_and_are_not_replaced_while_they_work() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")

    node.learn(reachable("a"))
    node.link("a")
    output = node.advance(600)

    assert node.routing.relay_names() == ("r1", "r2")
    assert not output.of(AddressChanged)
    assert not output.of(CloseLink)


@pytest.mark.promise("nat")
def test_lost_relay_is_redialed_and_then_replaced() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")
    node.learn(reachable("spare"))
    node.advance(10)

    node.break_link("r1")
    assert node.advance(0.1).dials() == ["r1"]
    node.handle(DialFailed(key_of("r1"), "refused"))
    assert node.advance(0.1).dials() == ["spare"]
    node.link("spare")
    (change,) = node.advance(0.1).of(AddressChanged)

    assert node.routing.relay_names() == ("r2", "spare")
    assert len(RouteTag.parse(change.route).relays) == 2


@pytest.mark.promise("nat")
def test_relay_that_ignores_keepalives_is_replaced() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")
    node.learn(reachable("spare"))
    node.unresponsive.add("r1")

    output = node.advance(KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT)

    assert output.of(CloseLink) == [CloseLink(key_of("r1"), "silent")]
    assert output.dials() == ["spare"]


@pytest.mark.full
def test_offline_node_keeps_dialing_dead_members_at_a_limited_rate() -> None:
    node = RoutingHarness(Reachable.NO)
    node.learn(*(reachable(f"n{number}", Status.DEAD) for number in range(50)))

    assert 20 <= count_failing_dials(node, seconds=10) <= 100
    count_failing_dials(node, seconds=int(URGENT_PERIOD))
    assert 5 <= count_failing_dials(node, seconds=10) <= 20


def test_long_redial_delay_is_cut_short_when_the_last_relay_is_lost() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")
    node.advance(10)
    node.break_link("r1")
    count_failing_dials(node, seconds=120)
    while not count_failing_dials(node, seconds=1):
        pass  # Wait for the start of a long delay.

    node.break_link("r2")

    assert "r1" in node.advance(1).dials()


@pytest.mark.promise("nat")
def test_links_are_reopened_when_the_host_changes_networks() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")
    node.advance(10)
    new_address = Address("10.1.2.3", 7946)

    (change,) = node.handle(AddressChanged(new_address)).of(AddressChanged)

    assert change.address == node.routing.address
    assert RouteTag.parse(change.route).lan == new_address
    assert node.advance(0.1).dials() == ["r1", "r2"]


def test_reachable_node_also_closes_its_links_when_its_address_changes() -> None:
    node = RoutingHarness()
    node.link("r1")

    output = node.handle(AddressChanged(Address("10.1.2.3", 7946)))

    assert output.of(CloseLink) == [CloseLink(key_of("r1"), "silent")]


def test_node_dials_only_a_limited_number_of_relays_used_by_other_members() -> None:
    node = RoutingHarness.behind_nat("r1", "r2")
    node.learn(reachable("unneeded"), relayed("shares", "r2", "unneeded"))
    for number in range(40):
        node.learn(reachable(f"x{number}"), relayed(f"home{number}", f"x{number}"))

    output = node.advance(1)

    assert output.dials() == [f"x{number}" for number in range(MAX_FOREIGN_RELAYS)]
    assert key_of("x0") in output.of(KeepLinks)[-1].peers


def test_node_dials_a_few_members_behind_the_same_nat_and_none_behind_other_nats() -> (
    None
):
    node = RoutingHarness.behind_nat("r1")
    node.learn(relayed("elsewhere", "r1", lan=NEIGHBOR_ADDRESS))
    for number in range(20, 30):
        lan = Address(f"192.168.2.{number}", 7946)
        node.learn(relayed(f"n{number}", "r1", lan=lan, router=ROUTER))

    addresses = [dial.address.host for dial in node.advance(1).of(Dial)]

    assert addresses == [f"192.168.2.{20 + index}" for index in range(LAN_LINK_COUNT)]


@pytest.mark.parametrize("is_neighbor", [True, False])
def test_dial_to_a_relayed_member_fails_unless_it_is_on_the_same_lan(
    is_neighbor: bool,
) -> None:
    node = RoutingHarness.behind_nat("r1")
    router = ROUTER if is_neighbor else "198.51.100.9"
    member = relayed("bob", "r1", lan=NEIGHBOR_ADDRESS, router=router)
    node.learn(member)

    output = node.handle(Dial(key_of("bob"), member.address))

    assert output.of(Dial) == [Dial(key_of("bob"), NEIGHBOR_ADDRESS)] * is_neighbor
    assert bool(output.of(DialFailed)) is not is_neighbor


@pytest.mark.parametrize(
    "text",
    ["", "- -", "zz - 0", "- example.com:1 0", "- 10.0.0.1:99999 0", "- - nonsense"],
)
def test_malformed_route_tag_is_parsed_as_an_empty_tag(text: str) -> None:
    assert RouteTag.parse(text) == RouteTag()


def test_relay_that_has_left_is_redialed_while_no_other_relay_works() -> None:
    """A relay leaves whenever it is restarted, and cannot announce that it is back."""
    node = RoutingHarness.behind_nat("r1")

    node.learn(reachable("r1", Status.LEFT))
    node.break_link("r1")

    assert "r1" in node.advance(5).dials()
