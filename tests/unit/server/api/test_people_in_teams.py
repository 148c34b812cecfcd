"""Tests for how a team's roles and devices appear in the API, and for moderation."""

import pytest
from msgspec import convert

from gossipchat.api import schema
from gossipchat.api.private_room_text import (
    describe_private_room,
    slash_commands_for,
)
from gossipchat.client.formatting.directory import people_table
from gossipchat.client.formatting.messages import format_message
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam


@pytest.fixture
def team() -> InlineTeam:
    """Anna is the owner, Bert and Carl are members, and Bert has linked a phone."""
    builder = TeamBuilder.of("anna", "bert", "carl")
    builder.link("phone", to="bert")
    return InlineTeam(builder)


@pytest.mark.full
def test_people_list_shows_roles_and_device_names_even_for_devices_never_seen_online(
    team: InlineTeam,
) -> None:
    team["phone"].say("from my phone")
    team["carl"].version = "1.1"
    team["carl"].restart()
    team.connect("anna", "carl")
    team.builder.invite("dora")
    team.announce("anna")
    dora = team.start("dora")
    team.connect("anna", "dora")
    dora.restart()

    people = convert(dora.api.items_of("people"), list[schema.PersonInfo])

    assert [" ".join(line.split()) for line in people_table(people)] == [
        "NICK NAME STATUS ROLE DEVICES LAST SEEN VERSION",
        "anna offline owner anna-host not yet 1.0",
        "bert offline member bert-host (primary) not yet 1.0",
        "phone-host not yet 1.0",
        "carl offline member carl-host not yet 1.1",
        "dora offline member dora-host not yet 1.0 you",
    ]
    assert [each["nick"] for each in dora.api.items_of("tail")] == ["bert"]
    shown = str(dora.api.call("input", room="#lobby", text="/who bert"))
    assert "Role: member" in shown
    assert "Devices: bert-host (primary), phone-host" in shown


def test_direct_message_to_a_removed_person_is_refused(team: InlineTeam) -> None:
    team.remove("carl")
    team.announce("anna")

    error = team["anna"].api.error("say", room="@carl", text="are you there?")

    assert error == "carl is no longer in the team"


def test_removed_device_refuses_to_send_messages(team: InlineTeam) -> None:
    team.remove("carl")
    team.announce("carl")

    error = team["carl"].api.error("say", room="#lobby", text="hello?")

    assert error.startswith("this device has been removed from the team")
    assert team["carl"].texts() == []


@pytest.mark.full
def test_hidden_message_names_its_moderator_until_it_is_unhidden(
    team: InlineTeam,
) -> None:
    anna = team["anna"].api
    bert = team["bert"].api
    target = team["carl"].say("an insult", room="#den")
    team.run()
    bert.call("reply", target=target, text="rude")
    assert "only the team's admins" in bert.error("hide", target=target)
    assert "`hide`" in anna.error("redact", target=target)

    anna.call("input", room="#den", text="/hide carl")
    team.run()

    hidden, reply = bert.items_of("history", room="#den")
    assert (hidden["text"], hidden["hidden_by"]) == ("", "anna")
    assert reply["quote"]["text"] == "a hidden message from carl"
    line = format_message(convert(hidden, schema.Message))
    assert str(line).endswith("from carl was hidden by an admin (anna)")
    assert "only the team's admins" in team["carl"].api.error("unhide", target=target)
    assert not bert.items_of("search", words="insult")

    anna.call("input", room="#den", text="/unhide carl")
    team.run()

    assert team["bert"].texts("#den") == ["an insult", "rude"]
    assert "not hidden" in anna.error("unhide", target=target)


@pytest.mark.full
def test_private_room_member_list_shows_who_hosts_a_person(
    team: InlineTeam,
) -> None:
    team.connect("anna", "bert")
    team.host("wren", on="anna")
    team.run()
    bert = team["bert"].api
    bert.call("create_room", room="hiring", private=True)
    bert.call("invite_to", room="&hiring", user="wren")
    team.run()

    (room,) = convert(bert.items_of("private_rooms"), list[schema.PrivateRoomInfo])

    assert describe_private_room(room, slash_commands_for(room))[1:] == [
        "  bert, founder",
        "  wren, invited, hosted by anna",
        "So can anyone who manages a computer or server that they use.",
    ]


@pytest.mark.promise("private-text")
def test_edit_does_not_reveal_a_message_to_someone_invited_without_the_history(
    team: InlineTeam,
) -> None:
    anna = team["anna"].api
    anna.call("create_room", room="board", private=True)
    old = anna.call("say", room="&board", text="salaries")["id"]
    anna.call("invite_to", room="&board", user="bert", history=True)
    anna.call("edit", target=old, text="the salaries")
    anna.call("invite_to", room="&board", user="carl")
    new = anna.call("say", room="&board", text="welcom")["id"]

    anna.call("edit", target=new, text="welcome")
    refusal = anna.request(1, "edit", target=old, text="all salaries")
    team.run()

    assert "carl was invited later" in repr(refusal)
    seen = repr(team["carl"].api.items_of("tail", since=0))
    assert "welcome" in seen and "salaries" not in seen
    anna.call("redact", target=old)
