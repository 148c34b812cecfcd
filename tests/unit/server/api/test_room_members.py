"""Tests of who is in a public room, and of what follows from that."""

from typing import Any

import pytest

from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode
from tests.unit.server.api.builders import items


@pytest.fixture
def team() -> InlineTeam:
    """Anna is the owner, and Bert has a second device."""
    builder = TeamBuilder.of("anna", "bert", "carl")
    builder.link("tablet", to="bert")
    return InlineTeam(builder)


def members(node: TeamNode, room: str = "#ops") -> list[str]:
    return [each["nick"] for each in node.api.items_of("room_members", room=room)]


def listed(node: TeamNode, room: str = "#ops") -> dict[str, Any]:
    (info,) = (
        each for each in node.api.items_of("conversations") if each["id"] == room
    )
    return info


@pytest.mark.full
def test_people_are_in_a_room_once_they_join_write_or_are_added(
    team: InlineTeam,
) -> None:
    team["bert"].api.call("join", room="#ops")
    team["anna"].say("hello", "#ops")
    team["carl"].api.call("join", room="#ops", accept=False)
    team.run()
    assert members(team["carl"]) == ["anna", "bert"]
    assert not listed(team["carl"])["is_joined"]

    team["bert"].api.call("invite_to", room="#ops", user="carl")
    team.run()
    assert not team["anna"].api.call("invite_to", room="#ops", user="carl")["id"]
    team["carl"].restart()

    for node in team.nodes.values():
        assert members(node) == ["anna", "bert", "carl"]
        assert listed(node)["is_joined"]
        assert [room["users"] for room in node.api.items_of("rooms")] == [3, 3]
        assert [each["kind"] for each in node.api.items_of("tail")] == ["say", "add"]
        assert listed(node)["mentions"] == (node is team["carl"])
    assert "no room named #opps" in team["anna"].api.error("restrict", room="opps")
    team["carl"].api.call("read_all")
    assert listed(team["carl"])["unread"] == 0


def test_everyone_starts_in_the_lobby_and_leaves_it_on_all_devices(
    team: InlineTeam,
) -> None:
    team["bert"].say("goodbye")
    assert members(team["anna"], "#lobby") == ["anna", "bert", "carl"]

    team["tablet"].api.call("leave_room", room="#lobby")
    team.run()

    assert members(team["anna"], "#lobby") == ["anna", "carl"]
    assert not listed(team["bert"], "#lobby")["is_joined"]


@pytest.mark.full
def test_follower_learns_of_joins_leaves_and_removals(team: InlineTeam) -> None:
    client = team["anna"].api
    client.request(1, "room_members", room="#ops", follow=True)

    def changes() -> dict[str, bool]:
        team.run()
        return {each["person"]: each["is_member"] for each in items(client.receive())}

    bert, carl = map(team.builder.person, ("bert", "carl"))
    team["bert"].api.call("join", room="#ops")
    team["carl"].api.call("join", room="#ops")
    assert changes() == {bert: True, carl: True}

    team["bert"].api.call("part", room="#ops")
    team.remove("carl")
    team.announce("anna")
    assert changes() == {bert: False, carl: False}


@pytest.mark.full
def test_here_mentions_only_the_people_in_the_room(team: InlineTeam) -> None:
    team["bert"].api.call("join", room="#ops")
    first = team["anna"].say("@here the disk is full", "#ops")
    team["anna"].api.call("reply", target=first, text="@here still full", thread=True)
    team.run()

    for name, count in (("tablet", 1), ("carl", 0)):
        node = team[name]
        assert listed(node)["mentions"] == len(listed(node)["unread_threads"]) == count
        assert len(node.api.items_of("mentions")) == 2 * count
        message = node.api.items_of("history", room="#ops")[0]
        assert message.get("is_mention", False) == bool(count)


@pytest.mark.full
def test_mention_by_name_reaches_an_outsider_without_adding_them(
    team: InlineTeam,
) -> None:
    team["anna"].say("@carl have a look", "#ops")
    team.run()

    info = listed(team["carl"])
    assert (info["mentions"], info["is_joined"]) == (1, False)
    assert members(team["carl"]) == ["anna"]


@pytest.mark.full
def test_members_can_only_join_react_and_delete_in_a_restricted_room(
    team: InlineTeam,
) -> None:
    bert = team["bert"].api
    earlier = team["bert"].say("earlier", "#ops")
    team.run()
    assert "only the team's admins" in bert.error("restrict", room="#ops")
    team["anna"].api.call("restrict", room="#ops")
    news = team["anna"].say("news", "#ops")
    team.run()

    assert listed(team["bert"])["is_restricted"]
    assert "only admins" in bert.error("say", room="#ops", text="hello")
    assert "only admins" in bert.error("topic", room="#ops", text="hello")
    assert "only admins" in bert.error("pin", target=news)
    bert.call("react", target=news, text="+")
    bert.call("redact", target=earlier)
    team["carl"].api.call("join", room="#ops")

    team["anna"].api.call("input", room="#ops", text="/unrestrict")
    team.run()
    bert.call("say", room="#ops", text="hello")
