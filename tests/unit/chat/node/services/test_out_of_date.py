"""Tests for the wait before a removal, with real replication state machines."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from gossipchat.chat.node.machines import CHAT
from gossipchat.chat.node.services.durable_log.out_of_date import (
    CATCH_UP_TIMEOUT,
    catch_up,
)
from gossipchat.cluster.replication.health import CHECK_INTERVAL, WARNING_DELAY
from gossipchat.cluster.wire.datagrams import DeliveryQuestion
from gossipchat.cluster.wire.frames import Digest, FeedRanges
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.unit.cluster.replication.builders import (
    ReplicationHarness,
    author,
    have,
    key,
    make_batches,
)

DEPARTING = 5
NEIGHBOR = 1
ROOM = "&ops"


def begin_removal(node: ReplicationHarness, clock: Clock) -> list[str]:
    """Start to catch up, and return the list that will receive the warning."""
    people = SimpleNamespace(devices=SimpleNamespace(node_of=lambda device: device))
    member: Any = SimpleNamespace(
        key=node.core.local_key,
        reactor=clock,
        peer=SimpleNamespace(
            replication=node.core, machines={CHAT: SimpleNamespace(people=people)}
        ),
        driver=SimpleNamespace(feed=node.handle),
    )
    warnings: list[str] = []
    waiting = catch_up(member, departing={author(DEPARTING).feed.author}, loss="")
    Deferred.fromCoroutine(waiting).addCallback(warnings.append)
    return warnings


@pytest.mark.parametrize(
    ("offered_author", "is_delivered", "expected"),
    [
        pytest.param(
            DEPARTING, False, "still fetching up to 2 messages", id="withheld"
        ),
        pytest.param(DEPARTING, True, "", id="delivered"),
        pytest.param(DEPARTING + 1, False, "", id="someone-else"),
    ],
)
def test_removal_waits_only_for_the_entries_of_the_departing_device(
    offered_author: int, is_delivered: bool, expected: str
) -> None:
    node = ReplicationHarness()
    node.open_link(NEIGHBOR)
    clock = Clock()
    batches = make_batches(offered_author, 2)

    warnings = begin_removal(node, clock)
    node.receive(NEIGHBOR, have(1, 2, feed=batches[0].feed))
    node.receive(NEIGHBOR, Digest(bytes(16), answer=1))
    clock.advance(1)
    if is_delivered:
        node.receive_batches(NEIGHBOR, *batches)
    clock.advance(CATCH_UP_TIMEOUT)

    (warning,) = warnings
    assert expected in warning
    assert bool(warning) == bool(expected)


@pytest.mark.parametrize(
    ("offered_author", "seconds", "is_out_of_date"),
    [
        pytest.param(DEPARTING, 0, True, id="theirs"),
        pytest.param(DEPARTING + 1, 0, False, id="in-transit"),
        pytest.param(DEPARTING + 1, 2 * WARNING_DELAY, True, id="stuck"),
    ],
)
def test_neighbors_answer_does_not_excuse_entries_that_only_an_unlinked_member_has(
    offered_author: int, seconds: float, is_out_of_date: bool
) -> None:
    node = ReplicationHarness()
    node.open_link(NEIGHBOR)
    hub = key(NEIGHBOR + 1)
    health = node.core.health
    node.update_members(hub)
    offer = FeedRanges.of(author(offered_author).feed, ((1, 10),))
    health.receive_question(
        hub, DeliveryQuestion(session=1, serial=1, digest=b"", offers=(offer,))
    )
    for check in range(round(seconds / CHECK_INTERVAL)):
        health.check(check * CHECK_INTERVAL)
    clock = Clock()

    warnings = begin_removal(node, clock)
    node.receive(NEIGHBOR, Digest(bytes(16), answer=1))
    clock.pump([1, CATCH_UP_TIMEOUT])

    (warning,) = warnings
    assert ("is not getting some messages" in warning) == is_out_of_date
    assert bool(warning) == is_out_of_date


def team_with_missed_note(*absent: str) -> InlineTeam:
    """Let Cara write from her laptop to a private room, while some devices are off."""
    builder = TeamBuilder.of("anna", "bert", "cara")
    builder.link("laptop", to="cara")
    team = InlineTeam(builder)
    team["anna"].api.call("create_room", room=ROOM, private=True)
    for name in ("bert", "cara"):
        team["anna"].api.call("invite_to", room=ROOM, user=name)
        team.run()
        team[name].api.call("join", room=ROOM, accept=True)
    team.run()
    for name in absent:
        team.disconnect(name)
    team["laptop"].say("note", ROOM)
    team.run()
    team.disconnect("laptop")
    assert "note" in team["bert"].texts(ROOM)
    return team


@pytest.mark.parametrize(
    ("name", "do", "fields"),
    [("anna", "kick", {"user": "cara"}), ("cara", "leave_room", {})],
)
def test_removal_from_a_room_waits_for_messages_that_colleagues_have_read(
    name: str, do: str, fields: dict[str, str]
) -> None:
    team = team_with_missed_note(name)

    refusal = team.ask(name, do, room=ROOM, **fields)["error"]
    assert refusal["kind"] == "confirmation_needed"
    assert "Whatever cara wrote in &ops" in refusal["text"]

    team.connect(name, "bert")
    assert "ok" in team.ask(name, do, room=ROOM, **fields)
    team.connect(*team.nodes)
    assert "note" in team["bert"].texts(ROOM)


@pytest.mark.full
def test_departing_device_answers_only_for_its_own_messages() -> None:
    team = team_with_missed_note("anna", "cara")
    team.connect("anna", "cara")

    assert "error" in team.ask("anna", "kick", room=ROOM, user="cara")

    team.connect("anna", "laptop")
    assert "ok" in team.ask("anna", "kick", room=ROOM, user="cara")
    assert "note" in team["anna"].texts(ROOM)


@pytest.mark.full
def test_message_behind_an_unconfirmed_removal_is_not_sent() -> None:
    """Its author did not mean the member who is still in the room to read it."""
    team = team_with_missed_note("anna")
    team["anna"].api.request(1, "kick", room=ROOM, user="cara")

    refusal = team.ask("anna", "say", room=ROOM, text="she is gone")
    assert "did not take effect" in refusal["error"]["text"]

    team["anna"].api.call("kick", room=ROOM, user="cara", out_of_date=True)
    team["anna"].say("she is gone", ROOM)


@pytest.mark.full
def test_message_behind_a_removal_is_sent_after_it_and_withheld_from_the_removed() -> (
    None
):
    team = team_with_missed_note()
    anna = team["anna"].api

    assert anna.request(1, "kick", room=ROOM, user="cara") == []
    assert anna.request(2, "say", room=ROOM, text="she is gone") == []
    team.run()

    assert "she is gone" in team["bert"].texts(ROOM)
    assert "she is gone" not in [each.text for each in team["cara"].stored_messages]


@pytest.mark.full
def test_demotion_in_a_room_needs_a_confirmation_if_the_node_has_reached_nobody() -> (
    None
):
    team = team_with_missed_note("anna")
    team["anna"].api.call("set_room_admin", room=ROOM, user="cara")
    demotion = {"room": ROOM, "user": "cara", "admin": False}

    refusal = team.ask("anna", "set_room_admin", **demotion)["error"]

    assert refusal["kind"] == "confirmation_needed"
    assert "that cara made in &ops" in refusal["text"]
    assert "ok" in team.ask("anna", "set_room_admin", out_of_date=True, **demotion)
