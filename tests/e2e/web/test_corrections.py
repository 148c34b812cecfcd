"""What the web UI shows when a correction crosses the answer to it."""

from datetime import UTC, datetime, timedelta

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.controls import click
from testbed.lab.namespaces import NamespaceLab
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import activate, draft, fill, keys, open_conversation

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

CUT_NAMES = """
    return [...document.querySelectorAll(".sidebar .person-name bdi")]
        .filter((each) => each.scrollWidth > each.clientWidth)
        .map((each) => each.textContent);
"""

LOG = "kernel: eth0 link is down\n" * 2000


def test_correction_stands_out_and_is_not_quoted_as_what_was_answered(
    wired: NamespaceLab,
) -> None:
    anna, bert = wired.start_team(
        TeamBuilder.of("anna", "bert"), options=WEB_UI_OPTIONS
    )
    bert.request("nick", name="Bertram Okafor-Lind")
    bert.say("hello", "@anna")
    advice = bert.request("say", room="#lobby", text="Safe to fail over")["id"]
    with open_browsers(anna) as (ui,):
        open_conversation(ui, "lobby")
        ui.wait_for_text("Safe to fail over", ".message-text")
        wired.partition(["anna"], ["bert"])
        bert.request("edit", target=advice, text="Do **NOT** fail over")
        noticeable = datetime.now(UTC) + timedelta(seconds=11)
        anna.request("reply", target=advice, text="Doing it now")

        fill(ui, LOG)
        keys(ui, Keys.ENTER)
        ui.wait_for_text("too long for a message", ".composer")
        ui.assert_accessible()
        click(ui, "Send as a file")
        ui.wait_for_text("pasted-text", ".message:not(.pending)")
        assert anna.history()[-1]["attachment"]["size"] == len(LOG)
        assert draft(ui) == ""

        ui.wait_for(
            lambda: anna.status_of("bert") == "dead" and datetime.now(UTC) > noticeable,
            "the partition has lasted",
        )
        ui.wait_for_text("Bertram Okafor-Lind", ".sidebar")
        assert not ui.driver.execute_script(CUT_NAMES)
        wired.heal()

        ui.wait_for_text("may have read differently", ".quote")
        activate(ui, "Catch up on what they wrote")
        ui.wait_for_text("NOT", ".correction .message-text strong")
        ui.assert_accessible()
        assert not ui.console_errors()
