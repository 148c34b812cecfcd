"""Tests for continuing a private room whose founder has left."""

import json
from typing import Any

import pytest

from gossipchat.chat.model.conversation import FOUNDER_WARNING, MEMBERSHIP_NOTICE
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.alerts.webhooks import Destination, find_private_room
from gossipchat.chat.node.services.team.removal_text import describe_stranded
from gossipchat.chat.protocol.core.events import CreateRoomRequest
from gossipchat.chat.room_names import RoomName
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode

OLD = "&plans"


def team_with_room() -> InlineTeam:
    """Fay founds a room with Bert, and later invites Carl without the history."""
    team = InlineTeam(TeamBuilder.of("anna", "fay", "bert", "carl"))
    team.connect("anna", "fay", "bert", "carl")
    fay = team["fay"]
    fay.api.call("create_room", room="plans", private=True, topic="launch")
    for guest, text in (("bert", "early"), ("carl", "late")):
        fay.api.call("invite_to", room=OLD, user=guest)
        fay.say(text, OLD)
        team.run()
        team[guest].api.call("join", room=OLD)
    team.run()
    return team


def remove_founder(team: InlineTeam) -> None:
    team.disconnect("fay")
    team.remove("fay")
    team.announce("anna", "bert", "carl")
    team.run()


def info(node: TeamNode, room: str) -> dict[str, Any]:
    details: dict[str, Any] = node.api.call("room", room=room)["private"]
    return details


def ranks(node: TeamNode, room: str) -> dict[str, str]:
    return {member["nick"]: member["rank"] for member in info(node, room)["members"]}


def continue_room(team: InlineTeam, name: str) -> str:
    room: str = team[name].api.call("continue_room", room=OLD)["room"]
    team.run()
    return room


def exported(node: TeamNode, *rooms: str) -> list[str]:
    chunks = node.api.items_of("export", rooms=rooms, format="json")
    entries = json.loads("".join(chunk.get("text", "") for chunk in chunks))
    return [entry["text"] for entry in entries if entry["kind"] == "say"]


def test_member_continues_a_room_and_everyone_keeps_exactly_their_history() -> None:
    team = team_with_room()
    anna, bert, carl = team["anna"], team["bert"], team["carl"]
    remove_founder(team)
    assert info(bert, OLD)["is_stranded"]

    new = continue_room(team, "bert")
    assert continue_room(team, "carl") == new
    bert.api.call("invite_to", room=new, user="anna", history=True)
    bert.say("onward", new)
    team.run()
    carl.restart()

    assert ranks(carl, new) == {"bert": "founder", "carl": "member", "anna": "member"}
    assert carl.api.call("room", room=new)["topic"] == "launch"
    assert said(bert, new) == ["early", "late", "onward"]
    assert said(carl, new) == ["late", "onward"]
    assert said(anna, OLD) == ["onward"]  # The name is free on her node.
    assert exported(bert, new) == ["early", "late", "onward"]
    assert exported(carl, new) == ["late", "onward"]
    assert exported(carl, OLD, new) == ["late", "onward"]
    assert f"continues in {new}" in carl.api.error("say", room=OLD, text="hello?")


def sidebar(node: TeamNode) -> dict[str, str]:
    rows = node.api.items_of("conversations")
    return {
        row["name"]: row["id"]
        for row in rows
        if row["is_joined"] and row["kind"] == "private"
    }


@pytest.mark.full
def test_sidebar_shows_one_room_unless_someone_still_writes_in_the_old_one() -> None:
    team = team_with_room()
    bert, carl = team["bert"], team["carl"]
    remove_founder(team)

    new = continue_room(team, "bert")
    assert sidebar(bert) == {OLD: new}
    assert sidebar(carl) == {OLD: OLD, new: new}
    switched = bert.api.call("input", room="#lobby", text=f"/join {OLD}")["switch_to"]
    assert switched["id"] == new

    carl.say("is anyone here?", OLD)
    carl.api.call("join", room=new)
    team.run()
    assert sidebar(carl) == {OLD: new}
    assert sidebar(bert) == {OLD: new, f"{OLD} (old room)": OLD}

    bert.api.call("read", room=OLD, n=bert.api.items_of("history", room=OLD)[-1]["n"])
    assert sidebar(bert) == {OLD: new}


def said(node: TeamNode, room: str) -> list[str]:
    """Return what was said in a room, reading it one message at a time."""
    texts: list[str] = []
    page = node.api.items_of("history", room=room, limit=1)
    while page:
        (message,) = page
        assert message["room"] == room
        if message["kind"] == "say":
            texts.insert(0, message["text"])
        page = node.api.items_of("history", room=room, limit=1, before=message["id"])
    return texts


@pytest.mark.full
def test_no_message_is_lost_if_two_members_each_create_a_successor_room() -> None:
    team = team_with_room()
    bert, carl = team["bert"], team["carl"]
    remove_founder(team)
    team.disconnect("carl")

    berts = continue_room(team, "bert")
    carls = continue_room(team, "carl")
    bert.say("from bert", berts)
    carl.say("from carl", carls)
    team.connect("bert", "carl")
    team.run()

    assert said(carl, berts) == ["late", "from bert"]
    assert said(bert, carls) == ["early", "late", "from carl"]
    assert info(carl, OLD)["continued_in"] == carls
    assert info(carl, berts)["continues"] == OLD


@pytest.mark.full
def test_room_that_has_its_founder_cannot_be_continued_even_by_a_modified_node() -> (
    None
):
    team = team_with_room()
    bert, carl = team["bert"], team["carl"]

    assert "still has its founder" in bert.api.error("continue_room", room=OLD)
    fake = claim_to_continue(team, "bert")

    assert info(carl, fake)["continues"] is None
    assert info(carl, OLD)["continued_in"] is None
    assert said(carl, fake) == []


def test_outsider_cannot_continue_a_stranded_room() -> None:
    team = team_with_room()
    remove_founder(team)

    assert "not a member" in team["anna"].api.error("continue_room", room=OLD)
    fake = claim_to_continue(team, "anna")

    assert info(team["carl"], fake)["continues"] is None
    assert continue_room(team, "carl") != fake


def claim_to_continue(team: InlineTeam, name: str) -> str:
    """Create a room that claims to continue ``OLD``, and invite Carl to it."""
    node = team[name]
    old = chat_of(team["carl"].peer).private_rooms.by_name[RoomName(OLD)]
    node.driver.request(
        CreateRoomRequest(object(), node.owner.id, name="fake", continues=old.id)
    )
    node.api.call("invite_to", room="&fake", user="carl")
    team.run()
    return "&fake"


@pytest.mark.full
def test_continued_room_keeps_its_admins_and_outlives_its_own_founder() -> None:
    team = team_with_room()
    carl = team["carl"]
    team["fay"].api.call("set_room_admin", room=OLD, user="carl")
    team.run()
    remove_founder(team)
    new = continue_room(team, "bert")
    assert ranks(carl, new) == {"bert": "founder", "carl": "admin"}

    team.disconnect("bert")
    team.remove("bert")
    team.announce("carl")
    newest = carl.api.call("continue_room", room=new)["room"]

    assert said(carl, newest) == ["late"]


@pytest.mark.full
def test_founder_is_warned_before_leaving_and_an_admin_before_removing_them() -> None:
    team = team_with_room()
    fay = team["fay"]

    def warnings(node: TeamNode) -> list[str]:
        rooms = chat_of(node.peer).private_rooms
        founded = list(map(rooms.summary_of, rooms.founded_by([fay.key])))
        return list(describe_stranded("fay", founded, node.owner.id))

    (for_outsider,) = warnings(team["anna"])
    (for_member,) = warnings(team["bert"])
    assert for_outsider.startswith("fay founded 1 private room. Nobody can appoint")
    assert for_member.startswith("fay founded 1 private room (&plans).")
    error = fay.api.error("input", room=OLD, text=f"/leave-private {OLD}")
    assert FOUNDER_WARNING in error
    created = fay.api.call("input", room=OLD, text="/private other")
    assert MEMBERSHIP_NOTICE in created["lines"]


@pytest.mark.full
def test_repeated_request_and_webhook_both_find_the_continued_room() -> None:
    team = team_with_room()
    bert = team["bert"]
    old = chat_of(bert.peer).private_rooms.by_name[RoomName(OLD)]
    remove_founder(team)
    new = continue_room(team, "bert")
    sent_before = len(bert.stored_messages)

    assert continue_room(team, "bert") == new
    assert len(bert.stored_messages) == sent_before
    found = find_private_room(bert.owner, Destination(private_id=old.id))
    assert found is not None and found.room.name == new
