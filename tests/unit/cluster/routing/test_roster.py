"""Tests for routing in a team."""

import pytest
from msgspec.structs import replace

from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.routing.transfers import TransferRoutes
from testbed.team_builder import TeamBuilder
from tests.unit.cluster.routing.builders import RoutingHarness, key_of, relayed, routed


@pytest.mark.promise("removal")
def test_packet_from_a_removed_device_is_dropped_even_if_a_relay_forwards_it() -> None:
    team = TeamBuilder.of("anna")
    devices = dict.fromkeys(map(key_of, ["me", "hub", "bert"]), team.person("anna"))
    roster = replace(team.roster, devices=devices)
    node = RoutingHarness.behind_nat("hub")
    node.handle(RosterChanged(roster=roster, previous=roster))

    assert node.receive("hub", routed("bert", "me")).of(PacketReceived)
    assert not node.receive("hub", routed("carl", "me")).of(PacketReceived)


def test_files_are_relayed_only_to_a_member_that_is_on_the_roster() -> None:
    team = TeamBuilder.of("anna")
    names = ["me", "hub", "bert", "unknown"]
    devices = dict.fromkeys(map(key_of, names), team.person("anna"))
    roster = replace(team.roster, devices=devices)
    node = RoutingHarness.behind_nat("hub")
    node.learn(relayed("bert", "hub"), relayed("carl", "hub"))
    node.handle(RosterChanged(roster=roster, previous=roster))
    routes = TransferRoutes(node.routing.state)

    assert routes.relays_to(key_of("bert")) == [key_of("hub")]
    assert routes.relays_to(key_of("carl")) == []
    assert routes.relays_to(key_of("unknown")) == []
