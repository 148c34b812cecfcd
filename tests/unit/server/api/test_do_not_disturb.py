"""Tests of do not disturb and quiet hours."""

from datetime import datetime
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from gossipchat.base.errors import UsageError
from gossipchat.base.types import PersonId
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.node.services.people.choices import Choices, Subjects
from gossipchat.chat.node.services.people.do_not_disturb import (
    CHECK_INTERVAL,
    DoNotDisturb,
)
from testbed.inline import inline_files
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.unit.chat.node.builders import outcome
from tests.unit.server.api.builders import InMemoryClient, items


def settings_at(tmp_path: Path, time: str) -> tuple[DoNotDisturb, Clock]:
    """Return settings with quiet hours from 22:00 to 07:00 in Berlin."""
    clock = Clock()
    clock.advance(datetime.fromisoformat(time).timestamp())
    person = PersonId("a" * 32)
    node = FakeNode()
    subjects = Subjects(person, chat_of(node.peer).private_rooms)
    choices = Choices(
        inline_files(tmp_path, clock), person, [], subjects, order_key=lambda: 0
    )
    settings = DoNotDisturb(person, choices, clock, lambda: int(clock.seconds() * 1000))
    settings.run_command("quiet 22:00-7:00 Europe/Berlin")
    return settings, clock


@pytest.mark.parametrize(
    ("now", "until"),
    [
        ("2027-01-10T20:59:59Z", None),
        ("2027-01-10T21:00:00Z", "2027-01-11T06:00:00.000Z"),
        ("2027-01-11T05:59:59Z", "2027-01-11T06:00:00.000Z"),
        ("2027-01-11T06:00:00Z", None),
        # Daylight saving time begins during this night.
        ("2027-03-27T21:00:00Z", "2027-03-28T05:00:00.000Z"),
        ("2027-07-10T20:00:00Z", "2027-07-11T05:00:00.000Z"),
    ],
)
def test_quiet_hours_follow_their_time_zone(
    tmp_path: Path, now: str, until: str | None
) -> None:
    settings, _ = settings_at(tmp_path, now)
    assert (settings.is_on, settings.describe().until) == (until is not None, until)


def test_turning_it_off_during_quiet_hours_lasts_for_one_night(tmp_path: Path) -> None:
    settings, clock = settings_at(tmp_path, "2027-01-10T23:00:00Z")
    settings.change("off")
    tonight = settings.is_on
    clock.advance(24 * 3600)
    assert (tonight, settings.is_on) == (False, True)


def test_watcher_is_told_when_a_pause_begins_and_ends(tmp_path: Path) -> None:
    settings, clock = settings_at(tmp_path, "2027-01-10T12:00:00Z")
    seen: list[bool] = []
    unsubscribe = settings.watch(lambda person: seen.append(settings.is_on))

    settings.change("30m")
    clock.pump([CHECK_INTERVAL] * 200)
    unsubscribe()

    assert seen == [True, False]
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize(
    "command",
    [
        "soon",
        "quiet",
        "quiet 25:00-7:00",
        "quiet 7:00-7:00",
        "quiet 1:00-2:00 Mars/Olympus",
        "quiet 1:00-2:00 ../../etc/passwd",
        "quiet 1:00-2:00 Europe",
    ],
)
def test_invalid_command_changes_nothing(tmp_path: Path, command: str) -> None:
    settings, _ = settings_at(tmp_path, "2027-01-10T12:00:00Z")
    before = settings.describe()
    (error,) = outcome(settings.run_command(command))
    assert isinstance(error, UsageError)
    assert settings.describe() == before


def test_linked_device_is_silenced_too_and_still_counts_unread_messages() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.link("phone", to="bert")
    team = InlineTeam(builder)
    phone = team["phone"].api
    phone.request(1, "notifications")

    team["bert"].api.call("do_not_disturb", state="2h")
    team.run(10)
    team["anna"].say("are you there?", room="@bert")
    team.run(10)

    assert items(phone.receive()) == []
    _lobby, conversation = team["phone"].api.items_of("conversations")
    assert conversation["mentions"] == 1
    people = team["phone"].api.items_of("people")
    assert [each["nick"] for each in people if each["do_not_disturb"]] == ["bert"]


def test_quiet_hours_get_the_time_zone_of_the_client_and_then_keep_it() -> None:
    client = InMemoryClient(FakeNode())
    for zone in ("America/Los_Angeles", "Asia/Tokyo"):
        client.call("login", time_zone=zone)
        client.call("input", room="#lobby", text="/dnd quiet 23:00-07:00")
        assert client.call("do_not_disturb")["time_zone"] == "America/Los_Angeles"


def test_new_quiet_hours_end_an_exception_to_the_previous_ones(tmp_path: Path) -> None:
    settings, _ = settings_at(tmp_path, "2027-01-10T23:00:00Z")
    settings.change("off")

    settings.run_command("quiet 23:00-8:00")
    assert settings.is_on

    settings.run_command("quiet off")
    assert not settings.describe().quiet_hours
