"""Tests of following threads, and of what a modified member can do with them."""

import pytest

from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Say
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, forge


@pytest.fixture
def team() -> InlineTeam:
    return InlineTeam(TeamBuilder.of("anna", "bert", "carl"))


def test_thread_can_be_followed_before_its_first_reply_and_unfollowed(
    team: InlineTeam,
) -> None:
    anna, bert = team["anna"].api, team["bert"].api
    first = team["bert"].say("any news?")
    team.run()
    assert bert.call("thread", target=first)["is_followed"]
    assert not anna.call("thread", target=first)["is_followed"]

    anna.call("input", room="#lobby", text="/follow bert")
    assert anna.call("thread", target=first)["is_followed"]
    bert.call("reply", target=first, text="yes", thread=True)
    team.run()
    assert [each["unread"] for each in anna.items_of("threads")] == [1]

    anna.call("input", room="#lobby", thread=first, text="/unfollow")
    assert anna.items_of("threads") == []


def test_public_thread_on_a_missing_private_message_does_not_attract_its_replies(
    team: InlineTeam,
) -> None:
    team.disconnect("anna")
    secret = team["bert"].say("what is the password?", room="@anna")
    bait = Say(text="bait", thread=Reference(EntryId.parse(secret), 1))
    team.inject("anna", forge(team.thief("carl"), bait, team["carl"].wall_ms + 1))
    anna = team["anna"].api
    assert [each["room"] for each in anna.items_of("threads")] == ["#lobby"]

    assert "not found" in anna.error("reply", target=secret, text="tulip", thread=True)


@pytest.mark.full
def test_removal_undoes_discarded_replies_mentions_and_pins(team: InlineTeam) -> None:
    anna, bert, carl = team["anna"].api, team["bert"].api, team["carl"].api
    first = team["bert"].say("the runbook")
    bert.call("reply", target=first, text="step one", thread=True)
    bert.call("pin", target=first)
    team.run()
    tips = team.tips_on("anna")
    spam = carl.call("reply", target=first, text="@here @anna spam", thread=True)["id"]
    carl.call("pin", target=spam)
    carl.call("unpin", target=first)
    team.run()
    assert [each["unread"] for each in anna.items_of("threads")] == [2]

    team.builder.remove("carl", tips=tips)
    team.announce("anna", "bert")

    (pinned,) = anna.items_of("pins", room="#lobby")
    assert (pinned["id"], pinned["replies"]["nicks"]) == (first, ["bert"])
    assert anna.items_of("threads") == []
    assert [each["id"] for each in bert.items_of("threads")] == [first]
