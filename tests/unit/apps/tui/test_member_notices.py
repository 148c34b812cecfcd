"""Tests for the lines that say when members fail and when they are back."""

from math import inf
from types import SimpleNamespace
from typing import cast

import pytest
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.apps.tui.member_notices import MemberNotices
from gossipchat.base.warnings import MEMBERS_DEAD
from gossipchat.gossip.membership.events import Status
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.apps.tui.session_driver import SessionDriver


def member(name: str, status: str, cause: str = "crashed") -> schema.MemberInfo:
    fields = SimpleNamespace(name=name, status=status, cause=cause)
    return cast(schema.MemberInfo, fields)


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ("alive suspect alive", []),
        ("alive left alive", []),
        ("dead dead left", []),
        ("dead alive", ["web is back"]),
        ("alive suspect dead dead", ["web went offline"]),
        (
            "alive dead alive dead",
            ["web went offline", "web is back", "web went offline"],
        ),
    ],
)
def test_only_failures_and_recoveries_are_announced_and_in_order(
    statuses: str, expected: list[str]
) -> None:
    notices = MemberNotices()
    for status in statuses.split():
        notices.record(member("web", status), now=0)

    assert notices.take(inf) == expected


def test_steady_failures_get_one_short_line_without_waiting_for_their_end() -> None:
    notices = MemberNotices()
    lines = []
    for number in range(1000):
        now = number / 100
        notices.record(member(f"w{number:03}", "alive"), now)
        notices.record(member(f"w{number:03}", "dead", "unresponsive"), now)
        lines += notices.take(now)

    assert lines == ["w000, w001, w002, w003 and 497 more went offline"]


def test_restart_of_the_local_node_is_not_announced_as_a_failure_of_others() -> None:
    notices = MemberNotices()
    notices.record(member("web", "alive"), now=0)

    notices.handle_reconnect()
    notices.record(member("web", "dead"), now=1)

    assert notices.take(inf) == []


def test_person_is_not_also_said_to_go_and_come_with_their_restarted_node() -> None:
    """The others learn only from the restarted node that its sessions have ended."""
    ui = SessionDriver()
    ui.node.add_user("bob", "web", "lobby")
    for status in (Status.ALIVE, Status.DEAD, Status.ALIVE):
        ui.node.update_member(ui.node.make_member("web", status))
        ui.refresh()
    (bob,) = ui.session.people.others
    assert bob.online

    ui.session.handle_person(replace(bob, online=False))
    ui.session.handle_person(bob)
    ui.session.show_member_changes(inf)

    assert ui.refresh() == ["-- web went offline", "-- web is back"]


@pytest.mark.parametrize(
    ("first_seen_as", "expected"),
    [
        (Status.ALIVE, "-- web went offline"),
        (Status.DEAD, "-- Warning: web is offline."),
    ],
)
def test_plain_mode_reports_a_dead_member_once(
    first_seen_as: Status, expected: str
) -> None:
    ui = SessionDriver()
    web = ui.node.make_member("web", first_seen_as)
    ui.node.update_member(web)
    ui.refresh()

    ui.node.warn(
        MEMBERS_DEAD.problem("", summary="web is offline", members=(web.name,))
    )
    ui.node.update_member(replace(web, status=Status.DEAD))
    lines = ui.refresh()
    ui.session.show_member_changes(inf)

    assert lines + ui.refresh() == [expected]


def test_new_failure_is_shown_below_the_end_of_an_earlier_outage() -> None:
    ui = ScreenDriver()
    earlier = "2020-01-01T00:00:00.000Z"
    restored = schema.OutageMoment(
        time=earlier, since=earlier, is_restored=True, text="web came back"
    )
    ui.session.timeline.outages = (restored,)

    ui.session.show_notice("web went offline")
    ui.refresh()

    assert [row.split()[-1] for row in ui.body] == ["back", "offline"]
