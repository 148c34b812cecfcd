"""Tests for how the full-screen mode shows alerts, and storms of them."""

import json

import pytest

from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.frontends.web.slack_payloads import parse_request
from gossipchat.tui.timeline import MAX_TIMELINE_ITEMS
from gossipchat.types import RoomName
from tests.fakes import FakeNode
from tests.unit.tui.screen_driver import ScreenDriver

LOBBY = PublicRoom(RoomName("#lobby"))


def post_alerts(node: FakeNode, numbers: range) -> None:
    bot = node.view(node.people.bot("alerts").id)
    for number in numbers:
        card = {"color": "danger", "title": f"Down {number}", "text": "<!here>"}
        payload = json.dumps({"attachments": [card]}).encode()
        bot.send(LOBBY, parse_request("application/json", payload))


def settle(ui: ScreenDriver) -> None:
    for _ in range(12):
        ui.node.clock.advance(2)
        ui.refresh()


def test_storm_is_one_row_whose_alerts_stay_unread_until_it_is_expanded() -> None:
    ui = ScreenDriver(size=(80, 50))
    ui.type("before")
    post_alerts(ui.node, range(10))
    settle(ui)

    assert ui.body[-4:] == [
        "▸ 9 earlier alerts · Alt-E to expand",
        "-alerts-",
        "        ▌ Down 9",
        "        ▌ @here",
    ]
    assert any("9 unread messages above" in row for row in ui.rows)

    ui.press("meta u")
    settle(ui)

    assert sum("▌ Down" in row for row in ui.body) == 10
    assert ui.session.current.unread == 0
    ui.press("meta e")
    assert sum("▌ Down" in row for row in ui.body) == 1


@pytest.mark.full
def test_storm_of_many_pages_does_not_push_the_conversation_off_the_screen() -> None:
    node = FakeNode()
    count = MAX_TIMELINE_ITEMS + 50
    node.owner.send(LOBBY, Say(text="before"))
    post_alerts(node, range(count))
    node.owner.send(LOBBY, Say(text="after"))

    ui = ScreenDriver(node)
    settle(ui)

    screen = "\n".join(ui.body)
    assert all(text in screen for text in ("before", f"{count - 1} earlier", "after"))


def test_storm_rings_the_bell_once() -> None:
    ui = ScreenDriver()
    ui.press("focus out")
    notifications = []

    for start in range(0, 40, 10):
        post_alerts(ui.node, range(start, start + 10))
        notifications += ui.take_alerts()

    assert len(notifications) == 1


def test_few_alerts_and_alerts_far_apart_are_not_folded() -> None:
    ui = ScreenDriver(size=(80, 50))
    post_alerts(ui.node, range(9))
    ui.node.wall_ms += 60_000
    post_alerts(ui.node, range(9, 11))
    settle(ui)

    assert sum("▌ Down" in row for row in ui.body) == 11
