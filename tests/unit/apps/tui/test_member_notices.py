"""Tests for the lines that say when members fail and when they are back."""

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.cluster.membership.events import Status
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.apps.tui.session_driver import SessionDriver


def test_person_is_not_also_said_to_go_and_come_with_their_restarted_node() -> None:
    """The others learn only from the restarted node that its sessions have ended."""
    ui = SessionDriver()
    ui.node.add_user("bob", "web", "lobby")
    ui.node.update_member(ui.node.make_member("web"))
    ui.node.update_member(ui.node.make_member("web", Status.DEAD))
    ui.node.wait(2)
    assert "-- web went offline" in ui.refresh()
    ui.node.update_member(ui.node.make_member("web"))
    ui.refresh()
    (bob,) = ui.session.people.others
    assert bob.online

    ui.session.handle_person(replace(bob, online=False))
    ui.session.handle_person(bob)
    ui.node.wait(2)

    assert ui.refresh() == ["-- web is back"]


def test_member_that_was_dead_before_the_chat_opened_is_said_to_return_once() -> None:
    ui = SessionDriver()
    ui.node.update_member(ui.node.make_member("web", Status.DEAD))
    ui.node.wait(2)
    late = SessionDriver(ui.node)
    assert "-- Warning: web is offline." in late.first_output

    ui.node.update_member(ui.node.make_member("web"))
    ui.node.wait(2)

    assert late.refresh() == ["-- web is back"]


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
