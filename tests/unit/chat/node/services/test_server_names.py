"""Tests for the names by which people know a team's servers."""

from gossipchat.chat.node.services.people.server_names import server_names
from gossipchat.chat.team.identity.people import People
from testbed.team_builder import TeamBuilder


def people_of(team: TeamBuilder) -> People:
    return People(team.device("anna"), roster=team.roster, person=team.person("anna"))


def test_names_are_worked_out_once_until_the_servers_change() -> None:
    team = TeamBuilder("anna")
    team.add_server("east")
    people = people_of(team)

    assert server_names(people) is server_names(people)
    team.add_server("west")
    assert sorted(server_names(people_of(team)).values()) == ["east", "west"]
