"""Webhooks, alerts and a storm in the web UI."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.controls import click, close_dialogs
from testbed.lab.webhooks import post, storm_alert
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import open_conversation

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

STORM = 200
"""More alerts than the web UI keeps of other messages."""

SETTINGS = "2 members. Show members and settings"


def test_add_a_webhook_then_read_its_alerts_and_a_storm(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=WEB_UI_OPTIONS)
    anna.request("create_room", room="ops", private=True)
    with open_browsers(anna) as (ui,):
        open_conversation(ui, "ops")
        click(ui, "1 member. Show members and settings", "Add a webhook")
        ui.wait_for_text("can then read new messages here", ".add-webhook")
        ui.assert_accessible()
        click(ui, "Add webhook")
        ui.wait_for_text("/hooks/", ".webhook-url")
        (url,) = ui.texts(".webhook-url")
        click(ui, "Done")
        ui.wait_for_text("alerts", ".webhook-list")
        close_dialogs(ui)

        assert post(anna, url, storm_alert(0)) == (200, "ok")
        ui.wait_for_text("HostDown web-0", ".alert-card.danger .alert-heading")
        assert [text.split() for text in ui.texts(".alert-field")] == [
            ["Rack:", "B4"],
            ["Team:", "web"],
        ]
        anna.say("looking into it", "&ops")
        with ThreadPoolExecutor(8) as senders:
            payloads = map(storm_alert, range(1, STORM + 1))
            answers = set(senders.map(lambda each: post(anna, url, each), payloads))
        assert answers == {(200, "ok")}

        ui.wait_for_text(f"{STORM - 1} earlier alerts", ".storm")
        ui.open()  # The storm now comes from the history, in several pages.
        ui.wait_for_text(f"{STORM - 1} earlier alerts", ".storm")
        ui.wait_for_text("looking into it", ".message")
        ui.wait_for_text("unread messages above", ".unread-bar")
        assert len(ui.texts(".alert-card")) == 2
        ui.assert_accessible_in_all_layouts()

        ui.click(".storm")
        ui.wait_for(lambda: len(ui.texts(".alert-card")) == STORM + 1, "all are shown")
        ui.click(".storm")
        ui.wait_for(lambda: len(ui.texts(".alert-card")) == 2, "they are folded again")
        click(ui, "Show next unread message")
        ui.wait_for_text("HostDown", ".message:focus")
        assert len(ui.texts(".alert-card")) == STORM + 1

        click(ui, SETTINGS, "Remove the webhook alerts", "Remove")
        ui.wait_for(lambda: not ui.texts(".webhook-list"), "the webhook is gone")
        assert post(anna, url, storm_alert(0))[0] == 404
        assert not ui.console_errors()
