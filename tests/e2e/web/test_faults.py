"""Three people chat in real browsers while their nodes and their network fail."""

import pytest

from testbed.lab import Lab
from testbed.lab.browser import (
    WEB_UI_OPTIONS,
    Browser,
    open_browsers,
    wait_for_all_browsers,
)
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.processes import skewed_clock_prefix
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import wait_for_messages

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

FIXED_WEB_PORT = ("--web", "tcp:8080")
"""Keeps a node's URL stable across restarts. Each node has its own namespace."""


def wait_until_converged(browsers: list[Browser], message_count: int) -> None:
    def is_complete(ui: Browser) -> bool:
        is_connected = "3 of 3" in ui.texts(".status-pill")[0]
        return is_connected and len(ui.messages) == message_count

    wait_for_all_browsers(browsers, is_complete, f"{message_count} messages")


def test_three_people_chat_through_a_crash_a_pause_and_a_partition(
    wired: NamespaceLab,
) -> None:
    """Every message appears once and in the same order, and nothing else is posted."""
    team = TeamBuilder.of("anna", "ben", "cleo")
    anna, ben, cleo = wired.start_team(team, options=FIXED_WEB_PORT)
    with open_browsers(anna, ben, cleo) as browsers:
        anna_ui, ben_ui, cleo_ui = browsers
        for ui in browsers:
            ui.say(f"hello from {ui.node.name}")
        wait_until_converged(browsers, 3)

        cleo.kill()
        anna_ui.wait_for_text("cleo\nOffline", ".sidebar .nav-item")
        cleo_ui.wait_for_text("Reconnecting", ".connection-banner")
        anna_ui.say("sent while Cleo was down")
        cleo_ui.say("queued while my node was down")
        cleo_ui.wait_for_text("Sending", ".pending")
        cleo.restart()
        wait_until_converged(browsers, 5)

        ben.freeze()
        ben_ui.say("typed during the pause")
        anna_ui.say("sent during the pause")
        ben_ui.wait_for_text("isn’t responding", ".connection-banner")
        cleo_ui.wait_for_text("sent during the pause", ".message-text")
        ben.thaw()
        wait_until_converged(browsers, 7)

        earlier = anna_ui.messages
        wired.partition(["anna", "ben"], ["cleo"])
        cleo_ui.wait_for_text("2 went offline", ".status-pill")
        anna_ui.say("can you hear me?")
        cleo_ui.say("nobody here")
        wait_for_messages(ben_ui, *earlier, "can you hear me?")
        wait_for_messages(cleo_ui, *earlier, "nobody here")
        anna_ui.wait_for_text("2 of 3", ".delivery")
        wired.heal()
        wait_until_converged(browsers, 9)

        assert anna_ui.messages == ben_ui.messages == cleo_ui.messages == anna.texts()
        assert len(set(anna.texts())) == 9
        for ui in browsers:
            assert not ui.texts(".pending, .connection-banner")
            assert not ui.console_errors()


def test_message_from_a_slow_clock_is_flagged_and_a_banner_names_the_device(
    lab: Lab,
) -> None:
    lab.command_prefixes["ben"] = skewed_clock_prefix(lab.home / "off", -2 * 86_400)
    anna, ben = lab.start_team(TeamBuilder.of("anna", "ben"), options=WEB_UI_OPTIONS)
    with open_browsers(anna) as (ui,):
        ui.wait_for_text("(ben): its clock is 2 days behind", ".clocks-disagree-banner")
        ui.say("what time is it?")
        lab.wait_for(ben.texts, "ben has the question")
        ui.wait_for_text("ben", ".sidebar .nav-item")

        ben.say("two days ago")

        ui.wait_for_text("The sender’s clock said", ".message-note")
    assert "sender's clock said" in anna.run_in_process("history", "lobby").stdout
