"""Test the mark on the messages that a live stream delivers out of order."""

import pytest

from gossipchat.api.protocol import JsonObject
from gossipchat.base.types import Reference
from gossipchat.chat.model.bodies import Say
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, forge
from tests.unit.server.api.builders import InMemoryClient, items

pytestmark = pytest.mark.full


@pytest.fixture
def team() -> InlineTeam:
    """A team in which Anna is cut off from the others."""
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl"))
    team.disconnect("anna")
    return team


@pytest.fixture
def follower(team: InlineTeam) -> InMemoryClient:
    client = team["anna"].api
    client.request(1, "tail", follow=True)
    return client


def marks(responses: list[JsonObject]) -> list[tuple[str, bool]]:
    return [(item["text"], item.get("late", False)) for item in items(responses)]


def run_until_delivered(team: InlineTeam, follower: InMemoryClient) -> list[JsonObject]:
    """Let time pass until the stream stops waiting, and return what it delivers."""
    for _ in range(10):
        team.run(100)
        if responses := follower.receive():
            return responses
    raise AssertionError("the stream is still waiting")


def test_message_that_only_sorts_before_a_delivered_one_is_not_late(
    team: InlineTeam, follower: InMemoryClient
) -> None:
    team["bert"].say("earlier")
    team.run()
    team["anna"].say("later")

    team.connect("anna", "bert")

    assert marks(follower.receive()) == [("later", False), ("earlier", False)]


def test_message_that_comes_after_a_later_one_from_its_sender_is_late(
    team: InlineTeam, follower: InMemoryClient
) -> None:
    bert = team.thief("bert")
    first = forge(bert, "first", team["anna"].wall_ms)
    second = forge(bert, "second", team["anna"].wall_ms)

    team.inject("anna", second)
    early = run_until_delivered(team, follower)
    team.inject("anna", first)

    assert marks(early + follower.receive()) == [("second", False), ("first", True)]


def test_reply_that_comes_before_its_parent_is_late(
    team: InlineTeam, follower: InMemoryClient
) -> None:
    wall_ms = team["anna"].wall_ms
    question = forge(team.thief("bert"), "question", wall_ms)
    parent = Reference(
        question.feed.entry(question.first), question.entries()[0].order_key
    )
    answer = forge(team.thief("carl"), Say(text="answer", reply_to=parent), wall_ms + 1)

    team.inject("anna", answer)
    early = run_until_delivered(team, follower)
    team.inject("anna", question)

    assert marks(early + follower.receive()) == [("answer", True), ("question", False)]
