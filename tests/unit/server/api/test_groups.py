"""Tests of group direct messages."""

import pytest

from gossipchat.chat.model.bodies import Archive
from gossipchat.chat.model.conversation import group_room_name
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.client.connection import JsonObject
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode


@pytest.fixture
def team() -> InlineTeam:
    return InlineTeam(TeamBuilder.of("anna", "bert", "carl", "dora"))


def groups(node: TeamNode) -> dict[str, JsonObject]:
    listed = node.api.items_of("conversations")
    return {
        each["name"]: each
        for each in listed
        if each["is_group"] and not each["merged_into"]
    }


@pytest.mark.full
def test_same_people_share_one_group_in_which_every_message_alerts_them(
    team: InlineTeam,
) -> None:
    team["anna"].say("one", room="@bert,@carl")
    team.run()
    team["carl"].api.call("input", room="#lobby", text="/msg bert,carl,anna two")
    team.run()

    ((name, group),) = groups(team["bert"]).items()
    assert (name, group["is_joined"], group["mentions"]) == ("@anna,@carl", True, 2)
    assert team["anna"].texts("@carl,@bert") == ["one", "two"]
    assert groups(team["dora"]) == {}
    assert [each["room"] for each in team["anna"].api.items_of("rooms")] == ["#lobby"]
    error = team["anna"].api.error("invite_to", room="@bert,@carl", user="dora")
    assert "cannot be changed" in error


@pytest.mark.full
def test_group_that_both_sides_of_a_partition_start_is_shown_as_one(
    team: InlineTeam,
) -> None:
    team.disconnect("bert")
    firsts = [
        team["anna"].say("from anna", room="@bert,@carl"),
        team["bert"].say("from bert", room="@anna,@carl"),
    ]
    team.connect("anna", "bert", "carl")

    team["anna"].say("anna again", room="@bert,@carl")
    team.run()
    team["bert"].say("bert again", room="@anna,@carl")
    team.run()

    carl = team["carl"]
    ((name, group),) = groups(carl).items()
    room = group["id"]
    texts = carl.texts(name)
    assert sorted(texts[:2]) == ["from anna", "from bert"]
    assert texts[2:] == ["anna again", "bert again"]
    assert group["unread"] == group["mentions"] == 4
    for request, fields in [
        ("unread", {}),
        ("tail", {}),
        ("search", {"words": "from"}),
    ]:
        found = carl.api.items_of(request, room=room, **fields)
        assert set(texts[:2]) <= {each["text"] for each in found}
        assert {each["conversation"] for each in found} == {room}

    for first in firsts:
        carl.api.call("input", room=room, thread=first, text="answer")
    team.run()
    assert groups(team["anna"])["@bert,@carl"]["unread_threads"].keys() == set(firsts)
    threads = team["anna"].api.items_of("threads")
    assert [each["unread"] for each in threads] == [1, 1]

    seen = [each["n"] for each in carl.api.items_of("unread", room=room, limit=2)]
    carl.api.call("read", room=room, seen=seen)
    assert groups(carl)[name]["unread"] == 2


def test_room_with_a_groups_name_and_another_member_is_not_that_group(
    team: InlineTeam,
) -> None:
    people = frozenset(map(team.builder.person, ["anna", "bert", "carl"]))
    dora = team.builder.person("dora")
    team["dora"].room_service.gather(dora, group_room_name(people), people)
    team.run()

    team["anna"].say("not for dora", room="@bert,@carl")
    team.run()

    assert set(groups(team["anna"])) == {
        "@bert,@carl",
        "@bert,@carl,@dora (former group)",
    }
    assert team["bert"].texts("@anna,@carl") == ["not for dora"]
    assert "not for dora" not in str(team["dora"].api.items_of("tail"))


@pytest.mark.parametrize("room", ["@bert,@carl", "@bert,@nobody", "@bert,"])
def test_group_is_not_started_unless_everyone_can_be_invited(
    team: InlineTeam, room: str
) -> None:
    team.remove("carl")
    team.announce("anna")

    team["anna"].api.error("say", room=room, text="hello")

    assert team["anna"].api.items_of("tail") == []
    assert groups(team["anna"]) == {}


@pytest.mark.full
def test_everyone_in_a_group_follows_its_threads(team: InlineTeam) -> None:
    first = team["anna"].say("lunch?", room="@bert,@carl")
    team["anna"].api.call("reply", target=first, text="at noon", thread=True)
    team.run()

    assert groups(team["bert"])["@anna,@carl"]["unread_threads"] == {first: 1}


@pytest.mark.full
def test_person_who_started_a_group_cannot_moderate_it(team: InlineTeam) -> None:
    anna = team["anna"]
    anna.say("hello", room="@bert,@carl")
    team.run()
    answer = team["bert"].say("hi", room="@anna,@carl")
    team.run()
    assert "no admins" in anna.api.error("hide", target=answer)

    request = SendRequest(
        request_id=object(),
        sender=team.builder.person("anna"),
        conversation=anna.view(team.builder.person("anna")).names.resolve(
            "@bert,@carl"
        ),
        body=Archive(is_archived=True),
    )
    anna.room_service.send(request)
    team.run()

    assert team["bert"].api.items_of("tail")[-1]["kind"] == "archive"
    team["bert"].say("still here", room="@anna,@carl")


@pytest.mark.full
def test_moved_nick_needs_confirming_even_if_its_new_holder_started_the_group(
    team: InlineTeam,
) -> None:
    anna = team["anna"]
    team.host("finn", on="anna")
    team.remove("finn")
    team.host("finn", on="anna").names.resolve_or_start("@anna,@bert")
    team.run()
    assert list(groups(anna)) == ["@bert,@finn"]

    error = anna.api.error("say", room="@bert,@finn", text="for the real Finn")

    assert "/verify finn accept" in error
    anna.api.call("verify", user="finn", accept=True)
    anna.say("hello, new Finn", room="@bert,@finn")


def test_list_of_only_one_other_person_means_the_direct_conversation(
    team: InlineTeam,
) -> None:
    team["anna"].say("hi", room="@anna,@bert")

    assert team["anna"].texts("@bert") == ["hi"]
    assert groups(team["anna"]) == {}


@pytest.mark.full
def test_muted_group_does_not_count_the_unread_messages_of_its_duplicate(
    team: InlineTeam,
) -> None:
    team.disconnect("bert")
    team["anna"].say("from anna", room="@bert,@carl")
    team["bert"].say("from bert", room="@anna,@carl")
    team.connect("anna", "bert", "carl")
    carl = team["carl"]

    carl.owner.mutes.mute(carl.owner.names.resolve("@anna,@bert"))

    (group,) = groups(carl).values()
    assert (group["is_muted"], group["unread"], group["mentions"]) == (True, 0, 0)
