"""The web UI's dialogs: keyboard access, and loading them in the background."""

from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from selenium.webdriver.common.keys import Keys

from gossipchat.chat.node.datadir.recovery_key import (
    format_recovery_key,
    recovery_key_path,
)
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.controls import click, close_dialogs, control
from testbed.team_builder import TeamBuilder
from tests.e2e.web.chat_page import draft, keys

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

ROOM_SETTINGS = "1 member. Show members and settings"

DIALOGS = {
    "Search": ["Search"],
    "New message": ["New message"],
    "New group message": ["New message", "Message several people"],
    "Create a room": ["Create a room"],
    "Browse rooms": ["Browse rooms"],
    "Pinned messages": ["Pinned messages"],
    "Export timeline": ["Conversation options", "Export timeline"],
    "Do not disturb": ["Profile menu", "Do not disturb"],
    "Preferences": ["Profile menu", "Preferences"],
    "Shortcuts and commands": ["Profile menu", "Shortcuts and commands"],
    "Edit profile": ["Profile menu", "Edit profile"],
    "Link another device": ["Profile menu", "Link another device"],
    "Sign in on a phone": ["Profile menu", "Sign in on a phone"],
    "Sessions": ["Profile menu", "Sessions"],
    "IRC settings": ["Profile menu", "IRC settings"],
    "Browser-only people": ["Lab", "Browser-only people"],
    "Add a server": ["Lab", "Add a server"],
    "Put your recovery key away": ["Lab", "Recovery key"],
    "Leave Lab?": ["Lab", "Leave team"],
    "People": ["People"],
    "&leads": [ROOM_SETTINGS],
}
"""The title of each dialog, and the labels of the controls that open it."""

NESTED_DIALOGS = {
    "People": {
        "Profile": ["Options for bert", "Profile and devices"],
        "Safety numbers": ["Options for bert", "Verify safety number"],
        "Remove bert from the team?": ["Options for bert", "Remove from team"],
    },
    "&leads": {
        "Add a webhook": ["Add a webhook"],
    },
}
"""The dialogs that can be opened only from another dialog."""

TAB_STOPS = """
    const dialog = [...document.querySelectorAll("dialog")].at(-1);
    const controls = dialog.querySelectorAll("button, input, textarea, select, a");
    window.unvisited = new Set([...controls].filter((control) =>
        control.checkVisibility() &&
        !control.matches(":disabled, :focus, [type=radio]:not(:checked)")
    ));
    window.hasEscaped = false;
    window.visit ??= ({ target }) => {
        unvisited.delete(target);
        hasEscaped ||= !target.closest("dialog");
    };
    addEventListener("focusin", visit);
    // Each part of a date is a stop of its own.
    return dialog.querySelectorAll(":is(button, input, textarea, [tabindex])").length
        + 7 * dialog.querySelectorAll("[type=datetime-local]").length;
"""
"""Starts to track which controls of the top dialog get the focus, and counts them."""

MISSED_CONTROLS = """
    const missed = [...unvisited].filter((control) => control.isConnected);
    return [hasEscaped, missed.map((control) => control.outerHTML)];
"""

HAS_PREFETCHED = """
    const resources = performance.getEntriesByType("resource");
    return resources.some(({ name }) => name.endsWith("/lazy-parts.js"));
"""


@pytest.fixture(scope="module")
def ui(shared: Lab) -> Iterator[Browser]:
    """The browser of a team's owner. Bert, the other member, is offline."""
    team = TeamBuilder.of("anna", "bert")
    (anna,) = shared.start_team(team, "anna", options=WEB_UI_OPTIONS)
    key_file = recovery_key_path(anna.data_dir)
    key_file.write_text(format_recovery_key(team.recovery_key), "utf-8")
    anna.request("create_room", room="leads", private=True)
    with open_browsers(anna) as (browser,):
        # The page can only reconnect to the same port.
        anna.options = (*anna.options[:-1], f"tcp:{urlsplit(browser.url).port}")
        yield browser


def test_every_dialog_is_opened_traversed_and_closed_with_the_keyboard(
    ui: Browser,
) -> None:
    """The image viewer is covered by the test of attachments."""
    click(ui, "leads")
    for title, labels in DIALOGS.items():
        check_dialog(ui, title, labels)

    # Only a device that is alone in its team can join another one.
    click(ui, "People", "Options for bert", "Remove from team", "Continue")
    click(ui, "Go ahead without catching up", "Confirm and remove")
    ui.wait_for(lambda: len(ui.texts(".person-row")) == 1, "Bert has been removed")
    ui.wait_for(lambda: ui.texts("dialog.people:focus"), "the dialog has the focus")
    close_dialogs(ui)
    check_dialog(ui, "Join another team", ["Lab", "Join another team"])
    assert not ui.console_errors()


def check_dialog(ui: Browser, title: str, labels: list[str]) -> None:
    """Open a dialog, tab through all of it, and close it with Escape."""
    below = ui.texts("dialog h2")
    opener = control(ui, labels[0])
    for label in labels:
        control(ui, label).send_keys(Keys.ENTER)
    ui.wait_for(lambda: ui.texts("dialog h2") == [*below, title], f"{title!r} opens")
    assert ui.texts("dialog:focus-within h2") == [title]

    def tab_through() -> bool:
        # Controls that are still loading move the focus, which calls for another round.
        count = ui.driver.execute_script(TAB_STOPS)
        keys(ui, Keys.TAB * (count + 1))
        has_escaped, missed = ui.driver.execute_script(MISSED_CONTROLS)
        assert not has_escaped, f"the focus has left {title!r}"
        return not missed

    ui.wait_for(tab_through, f"Tab reaches every control of {title!r}")
    for nested_title, nested_labels in NESTED_DIALOGS.get(title, {}).items():
        check_dialog(ui, nested_title, nested_labels)

    control(ui, "Close").send_keys(Keys.ESCAPE)
    ui.wait_for(lambda: ui.texts("dialog h2") == below, f"{title!r} closes")
    assert ui.driver.switch_to.active_element == opener, title


def test_dialogs_open_while_the_node_is_down_and_recover_from_a_failed_prefetch(
    ui: Browser,
) -> None:
    devtools = ui.driver.execute_cdp_cmd
    devtools("Network.enable", {})
    devtools("Network.setBlockedURLs", {"urls": ["*/lazy-parts.js"]})
    ui.driver.get(ui.url)
    ui.type("textarea", "a draft")
    click(ui, "People")
    ui.wait_for_text("Part of this page didn’t load.", ".toast")

    # The page reloads when it reconnects, and then prefetches without being asked.
    devtools("Network.setBlockedURLs", {"urls": []})
    ui.driver.execute_script("window.isOldPage = true")
    ui.node.kill()
    ui.node.restart()
    ui.wait_for(lambda: ui.driver.execute_script("return !window.isOldPage"), "reload")
    ui.wait_for(lambda: ui.driver.execute_script(HAS_PREFETCHED), "the prefetch")
    ui.wait_for(lambda: draft(ui) == "a draft", "the draft is back")
    click(ui, "People", "Close")

    devtools("Network.clearBrowserCache", {})
    ui.node.kill()
    ui.wait_for_text("Reconnecting…", ".connection-banner")
    click(ui, "Profile menu", "Preferences")
    ui.wait_for_text("Play a sound", "dialog")
    close_dialogs(ui)
    click(ui, "Emoji")
    ui.wait_for_text("😀", ".emoji-grid")

    ui.node.restart()
    ui.open()
    ui.console_errors()  # Discard the report of the blocked request.
