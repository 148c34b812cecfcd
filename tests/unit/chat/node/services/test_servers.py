"""Tests for choosing one of a team's servers, and for who may add one."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import Address, NodeName
from gossipchat.chat.node.services.team.add_server import add_server
from gossipchat.chat.team.identity.statements import ServerProfile
from gossipchat.chat.team.joining.join_code import JoinCode, fingerprint_of
from gossipchat.cluster.member.bootstrap import key_suffix
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.unit.chat.node.services.administered_team import (
    AdministeredTeam,
    team_with_server,
)


def test_people_see_a_host_by_its_name_without_the_suffix_of_its_key() -> None:
    def team_with(server: str) -> TeamBuilder:
        builder = TeamBuilder.of("anna")
        builder.add_server(server)
        builder.host("phone", on=server, to="anna")
        return builder

    # The builder draws the same keys each time.
    key = team_with("hub").device("hub")
    builder = team_with("hub" + key_suffix(key))
    people = AdministeredTeam(builder)["anna"].people

    assert people.device_label(builder.device("phone")) == "hub"
    assert people.host_nick(people.table.get(people.owner)) == "the server hub"
    assert people.member_label(people.node_name(key)) == "hub"
    assert people.member_label(NodeName("laptop-3fa2")) == "laptop-3fa2"


def test_server_is_chosen_only_if_no_other_one_fits() -> None:
    builder = TeamBuilder()
    builder.add_server("hub-east")
    builder.add_server("hub-west")
    team = AdministeredTeam(builder)
    servers = team["anna"].servers

    for name, is_exact, reason in [
        (None, False, "choose a server; the team has hub-east, hub-west"),
        ("hub", False, "choose a server"),
        ("", False, "no server named ''"),
        ("hub-e", True, "no server named 'hub-e'"),
    ]:
        with pytest.raises(RefusedError, match=reason):
            servers.find(name, exact=is_exact)
    assert servers.find("hub-e").name == "hub-east"

    team.disconnect("hub-east")
    assert servers.find(None).name == "hub-west"
    with pytest.raises(RefusedError, match="this team has no server"):
        FakeNode().servers.find(None)


def test_phones_are_sent_only_to_an_online_server_with_a_valid_url() -> None:
    team = team_with_server()
    servers = team["anna"].servers

    for url, count in [("javascript:alert(1)", 0), ("https://hub.example/", 1)]:
        team["hub"].people.announce(ServerProfile(web_url=url))
        team.run()
        assert len(servers.for_phones()) == count

    team.disconnect("hub")
    assert servers.for_phones() == []


def test_only_an_admins_primary_device_adds_a_server_and_never_a_removed_one() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.link("laptop", to="anna")
    team = AdministeredTeam(builder)
    builder.add_server("hub")
    builder.remove("hub")
    team.announce("anna")
    code = JoinCode(
        inviter=fingerprint_of(builder.device("hub")),
        secret=bytes(16),
        addresses=(Address("127.0.0.1", 1),),
        is_for_server=True,
    )

    for node, reason in [
        (FakeNode(), "not in a team; create one"),
        (team["bert"], "only the team's owner and admins"),
        (team["laptop"], "only your primary device"),
        (team["anna"], "this server has been removed"),
    ]:
        with pytest.raises(RefusedError, match=reason):
            result_of(Deferred.fromCoroutine(add_server(node.member, code.format())))


@pytest.mark.parametrize(
    ("address", "expected"),
    [("hub.example:7946", [("hub.example", 7946)]), ("hub.example:port", [])],
)
def test_lost_server_is_sought_only_at_a_valid_address(
    address: str, expected: list[tuple[str, int]]
) -> None:
    team = team_with_server()
    team["hub"].people.announce(ServerProfile(address=address))
    team.run()
    team.disconnect("hub")
    member: Any = team["anna"].member
    member.members.has_company = lambda: True
    member.peer._routing = SimpleNamespace(is_relayed=False)

    assert team["anna"].servers.addresses_to_try() == expected
