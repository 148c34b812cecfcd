"""
Test that a team sees no alarm on ordinary days, and still sees a real outage.

CI runs a few fixed events. ``make soak`` draws them at random, for as many minutes
as ``GOSSIPCHAT_MINUTES`` says. ``GOSSIPCHAT_SEED`` repeats the events of a run.
"""

import os
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from random import Random, randrange

import pytest

from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.cluster.member.monitoring.flapping import FLAP_COUNT, STEADY_SECONDS
from testbed.lab import Row
from testbed.lab.nat import NatLab
from testbed.lab.push import PushService
from tests.e2e.faults.ordinary_days import DEADLINE, Computer, Team, banners

pytestmark = pytest.mark.processes

MINUTES = float(os.environ.get("GOSSIPCHAT_MINUTES", "20"))

ABSENCES = (3.0, 45.0)
"""The range of seconds for an absence, which covers the delay of every warning."""

BRIEF_ABSENCES = (12.0, 12.0)
"""Long enough for a laptop to notice that it has slept, and for a warning's delay."""

AWAKE_TIME = 10.0

OUTAGE_DEADLINE = 15.0
"""Seconds within which every client shows an outage, unless the machine is busy."""

MAX_CRASHES = 30
"""Enough for a crash loop to outlast ``chat.server_grace``."""


def soak_rng() -> Random:
    seed = int(os.environ.get("GOSSIPCHAT_SEED", randrange(2**32)))
    print(f"GOSSIPCHAT_SEED={seed}")
    return Random(seed)


@contextmanager
def team_with_servers(
    lab: NatLab, rng: Random, absences: tuple[float, float]
) -> Iterator[Team]:
    with PushService(lab) as push, closing(Team(lab, rng, absences)) as team:
        team.add_servers(push)
        team.invite("bert")
        team.invite("cleo")
        yield team


@contextmanager
def team_of_laptops(
    lab: NatLab, rng: Random, absences: tuple[float, float]
) -> Iterator[Team]:
    with closing(Team(lab, rng, absences)) as team:
        team.invite("bert")
        team.invite("cleo")
        yield team


def shows_outage(status: Row) -> bool:
    return any(each["severity"] == "critical" for each in banners(status))


def check_failed_uplink(team: Team, deadline: float) -> None:
    """Cut off the office while one laptop is asleep."""
    sleeper = team.laptops[-1]
    awake = [each for each in team.computers if each is not sleeper]
    team.sleep(sleeper)
    team.wait_for(
        lambda: all(each.node.status_of(sleeper.name) == "dead" for each in awake),
        "the lid is noticed",
    )
    team.expects_quiet = False
    team.office.go_offline()
    team.wait_for(
        lambda: (
            all(shows_outage(each.screen.status) for each in awake)
            and shows_outage(team.phone_status())
        ),
        "every client shows the outage",
        deadline,
    )
    team.wake(sleeper)
    team.wait_for(
        lambda: shows_outage(sleeper.screen.status), "the sleeper shows it", deadline
    )


def check_flapping_uplink(team: Team, deadline: float) -> None:
    """Let the office's uplink drop until that is a warning, and then stay down."""
    inside = [each for each in team.computers if each.place is team.office]
    outside = [each for each in team.computers if each not in inside]
    assert team.phone is not None
    phone = team.phone

    def missing(computer: Computer) -> set[str]:
        return {each.name for each in (outside if computer in inside else inside)}

    def is_cut_off(computer: Computer) -> bool:
        return missing(computer) <= {*computer.screen.status["unreachable"]}

    def names_the_missing(computer: Computer) -> bool:
        shown = banners(computer.screen.status)
        named = [{*each["members"]} for each in shown if each["is_separation"]]
        return len(shown) == 1 and named == [missing(computer)]

    def has_told(notifications: list[Row], computer: Computer) -> bool:
        titles = {each["title"] for each in notifications}
        return any(
            each["summary"] in titles for each in banners(computer.screen.status)
        )

    team.watch(AWAKE_TIME)
    team.expects_quiet = False
    for _ in range(FLAP_COUNT):
        team.office.go_offline()
        team.wait_for(lambda: all(map(is_cut_off, team.computers)), "it is noticed")
        team.watch(5)
        team.office.go_online()
        team.wait_for(
            lambda: all(map(team.is_listed_as_alive, team.computers)), "it is back"
        )
        team.watch(3)
    assert any(
        "unreachable, on and off" in str(each.screen.status) for each in team.computers
    )

    team.office.go_offline()
    team.wait_for(
        lambda: all(map(names_the_missing, team.computers)),
        "every client names all who are missing",
        deadline,
    )
    team.wait_for(
        lambda: (
            all(has_told(each.screen.notifications, each) for each in team.laptops)
            and has_told(phone.notifications, team.servers[0])
        ),
        "everyone is notified of that",
        ChatConfig().server_grace + deadline,
    )


def check_crash_loop(team: Team, deadline: float) -> None:
    """Kill the monitoring host soon after each start, until everyone is notified."""
    monitor = team.servers[-1]
    screens = [each.screen for each in team.laptops]
    assert team.phone is not None
    phone = team.phone

    def pushed() -> list[Row]:
        return [each for each in phone.notifications if each.get("outage")]

    team.expects_quiet = False
    for _ in range(MAX_CRASHES):
        team.crash(monitor)
        team.wait_for(lambda: team.is_listed_as_alive(monitor), "it is back", deadline)
        team.watch(2)
        if pushed() and all(each.notifications for each in screens):
            break
    assert shows_outage(team.phone_status())
    team.wait_until_together(STEADY_SECONDS + deadline)

    summary = "The server monitor is unreachable, on and off"
    assert [each["title"] for each in pushed()] == [summary]
    for screen in screens:
        assert [each["title"] for each in screen.notifications] == [summary]
    for computer in team.laptops:
        assert [each["summary"] for each in computer.screen.banners] == [summary]
        page = computer.node.run_in_process("export", "alerts", "--format=html").stdout
        losses = re.findall("The server monitor[^<]* became unreachable", page)
        assert len(losses) >= FLAP_COUNT


def check_failed_switch(team: Team, deadline: float) -> None:
    """Cut all laptops off from each other, while one is asleep."""
    *awake, sleeper = team.laptops
    # A laptop that has only just woken up cannot know when the others went.
    team.watch(AWAKE_TIME)
    team.sleep(sleeper)
    for laptop in awake:
        laptop.disturbed_until = float("inf")
        team.lab.silence(laptop.name)

    def says_so(status: Row) -> bool:
        return any(each["code"] == "went_offline" for each in status["warnings"])

    team.wait_for(
        lambda: all(says_so(each.screen.status) for each in awake),
        "every open laptop says that the others went offline",
        deadline,
    )
    team.wake(sleeper)
    sleeper.disturbed_until = float("inf")
    team.wait_for(
        lambda: sleeper.screen.status["members"]["alive"] == 1,
        "the sleeper shows the others as offline",
        deadline,
    )
    for laptop in team.laptops:
        assert not team.is_delivered(laptop, laptop.node.say("is anybody there?"))


def test_night_with_servers_is_quiet_and_a_failed_uplink_is_not(
    internet: NatLab,
) -> None:
    with team_with_servers(internet, Random(0), BRIEF_ABSENCES) as team:
        team.night()
        team.catch_up()
        check_failed_uplink(team, DEADLINE)


def test_night_on_one_lan_is_quiet_and_a_failed_switch_is_stated_calmly(
    internet: NatLab,
) -> None:
    with team_of_laptops(internet, Random(0), BRIEF_ABSENCES) as team:
        team.night()
        team.catch_up()
        check_failed_switch(team, DEADLINE)


@pytest.mark.soak
def test_meeting_is_quiet_and_a_flapping_uplink_that_stays_down_is_a_partition(
    internet: NatLab,
) -> None:
    with team_with_servers(internet, Random(0), BRIEF_ABSENCES) as team:
        team.meeting()
        team.catch_up()
        check_flapping_uplink(team, DEADLINE)


@pytest.mark.soak
def test_bad_wifi_is_quiet_and_a_crash_loop_is_not(internet: NatLab) -> None:
    with team_with_servers(internet, Random(0), BRIEF_ABSENCES) as team:
        for laptop in team.laptops[:2]:  # One is in the office, and one at home.
            team.bad_wifi(laptop)
        team.catch_up()
        check_crash_loop(team, DEADLINE)


@pytest.mark.soak
def test_ordinary_days_with_servers_are_quiet_and_an_outage_is_not(
    internet: NatLab,
) -> None:
    rng = soak_rng()
    check_outage = rng.choice(
        [check_failed_uplink, check_flapping_uplink, check_crash_loop]
    )
    with team_with_servers(internet, rng, ABSENCES) as team:
        team.live_for(60 * MINUTES)
        check_outage(team, OUTAGE_DEADLINE)


@pytest.mark.soak
def test_ordinary_days_on_one_lan_are_quiet_and_a_failed_switch_is_stated_calmly(
    internet: NatLab,
) -> None:
    with team_of_laptops(internet, soak_rng(), ABSENCES) as team:
        team.live_for(60 * MINUTES)
        check_failed_switch(team, OUTAGE_DEADLINE)
