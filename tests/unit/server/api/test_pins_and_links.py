"""Tests of pinned messages, and of links to messages."""

import pytest

from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode


@pytest.fixture
def team() -> InlineTeam:
    """Anna is the owner, and Bert and Carl are members."""
    return InlineTeam(TeamBuilder.of("anna", "bert", "carl"))


def pins(node: TeamNode, room: str = "#lobby") -> list[tuple[str, str]]:
    messages = node.api.items_of("pins", room=room)
    return [(message["text"], message["pinned_by"]) for message in messages]


@pytest.mark.full
def test_pins_made_on_both_sides_of_a_partition_converge(team: InlineTeam) -> None:
    first = team["anna"].say("first")
    second = team["anna"].say("second")
    team["anna"].api.call("pin", target=first)
    team.run()
    team.disconnect("carl")
    team["bert"].api.call("pin", target=first)
    team["bert"].api.call("pin", target=second)
    team.run()
    team["carl"].api.call("unpin", target=first)
    team["anna"].api.call("edit", target=second, text="second, edited")

    team.connect("anna", "bert", "carl")

    for node in team.nodes.values():
        assert pins(node) == [("second, edited", "bert")]


@pytest.mark.full
def test_deleted_or_hidden_message_is_not_pinned(team: InlineTeam) -> None:
    deleted = team["bert"].say("deleted")
    hidden = team["bert"].say("hidden")
    team.run()
    team.disconnect("carl")
    team["carl"].api.call("pin", target=deleted)
    team["carl"].api.call("pin", target=hidden)
    team["bert"].api.call("redact", target=deleted)
    team["anna"].api.call("hide", target=hidden)

    team.connect("anna", "bert", "carl")

    assert [pins(node) for node in team.nodes.values()] == [[], [], []]
    team["anna"].api.call("unhide", target=hidden)
    team.run()
    assert pins(team["bert"]) == [("hidden", "carl")]


@pytest.mark.parametrize(("room", "for_anna"), [("@anna", "@bert"), ("&den", "&den")])
def test_ordinary_member_can_pin_in_a_private_conversation(
    team: InlineTeam, room: str, for_anna: str
) -> None:
    team["anna"].api.call("create_room", room="den", private=True)
    team["anna"].api.call("invite_to", room="&den", user="bert")
    team["anna"].say("the door code", room=for_anna)
    team.run()

    team["bert"].api.call("input", room=room, text="/pin anna")
    team.run()

    assert pins(team["anna"], for_anna) == [("the door code", "bert")]
    team["bert"].api.call("input", room=room, text="/unpin")
    team.run()
    assert pins(team["anna"], for_anna) == []


def test_pin_does_not_reveal_a_message_from_before_an_invitation(
    team: InlineTeam,
) -> None:
    anna = team["anna"].api
    anna.call("create_room", room="den", private=True)
    secret = team["anna"].say("before bert", room="&den")
    team.run()
    anna.call("invite_to", room="&den", user="bert")
    anna.call("pin", target=secret)
    team.run()

    assert pins(team["bert"], "&den") == []
    assert "before bert" not in str(team["bert"].api.items_of("tail"))


def test_link_in_a_message_opens_only_for_those_who_can_read_its_target(
    team: InlineTeam,
) -> None:
    team["anna"].say("between us", room="@bert")
    (link,) = team["anna"].api.call("input", room="@bert", text="/link")["lines"]
    team["anna"].say(f"see {link}.")
    team.run()
    bert = team["bert"].api

    (posted,) = bert.items_of("history", room="#lobby")
    opened = bert.call("input", room="#lobby", text="/open")

    assert [span.get("url") for span in posted["spans"]] == [None, link, None]
    assert opened["switch_to"]["name"] == "@anna"
    assert opened["message"]["text"] == "between us"
    assert [each["text"] for each in bert.items_of("search", words=link)] == [
        "between us"
    ]
    assert "not found" in team["carl"].api.error("message", target=link)


def test_pin_and_link_lead_to_a_reply_in_its_thread(team: InlineTeam) -> None:
    anna, bert = team["anna"].api, team["bert"].api
    first = team["anna"].say("first")
    answer = anna.call("reply", target=first, text="the fix", thread=True)["id"]
    team["anna"].say("something else")
    team.run()

    bert.call("input", room="#lobby", thread=first, text="/pin")
    (link,) = bert.call("input", room="#lobby", thread=first, text="/link")["lines"]
    team.run()

    (pinned,) = anna.items_of("pins", room="#lobby")
    opened = anna.call("input", room="#lobby", text=f"/open {link}")["message"]
    for message in (pinned, opened):
        assert (message["id"], message["thread"]) == (answer, first)
    anna.call("redact", target=answer)
    team.run()
    assert pins(team["bert"]) == []
