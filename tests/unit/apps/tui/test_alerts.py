"""Tests for how the full-screen mode shows alerts."""

import json

from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.room_names import RoomName
from gossipchat.server.web.slack_payloads import parse_request
from tests.fakes import FakeNode
from tests.unit.apps.tui.screen_driver import ScreenDriver

LOBBY = PublicRoom(RoomName("#lobby"))


def post_alerts(node: FakeNode, numbers: range) -> None:
    bot = node.view(node.people.bot("alerts").id)
    for number in numbers:
        card = {"color": "danger", "title": f"Down {number}", "text": "<!here>"}
        payload = json.dumps({"attachments": [card]}).encode()
        bot.sending.send(LOBBY, parse_request("application/json", payload))


def settle(ui: ScreenDriver) -> None:
    for _ in range(12):
        ui.node.clock.advance(2)
        ui.refresh()


def test_every_alert_of_a_burst_is_shown() -> None:
    ui = ScreenDriver(size=(80, 50))
    post_alerts(ui.node, range(12))
    settle(ui)

    assert sum("▌ Down" in row for row in ui.body) == 12
    assert ui.body[-3:] == ["-alerts-", "        ▌ Down 11", "        ▌ @here"]
