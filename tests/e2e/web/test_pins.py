"""Pins, links, groups and do not disturb in the web UI."""

import pytest

from gossipchat.base.types import EntryId
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.controls import click
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import message_action

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]


def test_pin_a_thread_reply_then_link_to_it_from_a_group(lab: Lab) -> None:
    (anna,) = lab.start_team(TeamBuilder.of("anna"), "anna", options=WEB_UI_OPTIONS)
    for account in ("bert", "carl"):
        anna.request("add_account", account=account)
    first = anna.request("say", room="#lobby", text="How do we fail over?")["id"]
    plan = anna.request(
        "reply", target=first, text="Failover runbook: drain db-2 first", thread=True
    )
    with open_browsers(anna) as (ui,):
        ui.click(".thread-summary")
        message_action(ui, "Failover runbook", "More actions", "Pin")
        ui.wait_for_text("Pinned by", ".message")
        click(ui, "Close thread", "Pinned messages")
        ui.wait_for_text("Failover runbook", "dialog")
        anna.request("edit", target=plan["id"], text="Failover runbook: drain db-3")
        ui.wait_for_text("(edited)", "dialog .result")
        ui.assert_accessible()
        ui.click("dialog .result")
        ui.wait_for_text("Failover runbook", ".message:focus")

        click(ui, "New message", "Message several people")
        ui.click(".choice-row:nth-of-type(1) input")
        ui.click(".choice-row:nth-of-type(2) input")
        ui.assert_accessible()
        click(ui, "Start")
        ui.wait_for_text("bert, carl", ".conversation-title")
        ui.say(f"Please review {EntryId.parse(plan['id']).link}")
        click(ui, "Link to a message")
        ui.wait_for_text("Failover runbook", ".message:focus")

        click(ui, "Profile menu", "Do not disturb", "2 hours")
        ui.wait_for_text("Notifications are paused until", "dialog")
        ui.click("dialog [type=checkbox]")
        ui.assert_accessible()
        click(ui, "Save")
        ui.wait_for(
            lambda: anna.request("do_not_disturb")["quiet_hours"] == "22:00-07:00",
            "the node has the quiet hours",
        )
        assert not ui.console_errors()
