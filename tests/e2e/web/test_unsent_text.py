"""Check in a real browser that private text stays private and no draft is lost."""

from collections.abc import Iterator
from itertools import count

import pytest
from selenium.webdriver.common.keys import Keys

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from tests.e2e.web.chat_page import (
    activate,
    draft,
    fill,
    keys,
    message_action,
    open_conversation,
    wait_for_messages,
)

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

_room_numbers = count()


@pytest.fixture(scope="module")
def browser(shared: Lab) -> Iterator[Browser]:
    anna = shared.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)
    anna.request("login", nick="ben")
    with open_browsers(anna) as (ui,):
        yield ui


@pytest.fixture
def room() -> str:
    return f"room{next(_room_numbers)}"


@pytest.fixture
def ui(browser: Browser, room: str) -> Iterator[Browser]:
    """Show an empty room on a newly loaded page."""
    browser.node.request("join", room=room)
    browser.open()
    open_conversation(browser, room)
    yield browser
    assert not browser.console_errors()


def wait_for_notice(ui: Browser, words: str) -> None:
    ui.wait_for_text(words, ".composer-notice")


@pytest.mark.promise("private-text")
def test_text_meant_for_another_conversation_is_never_posted(
    ui: Browser, room: str
) -> None:
    for text in (
        " /mgs ben psst",
        "\\msg ben psst",
        "msg ben psst",
        "half a thought/msg ben psst",
        "hello\n/msg ben psst",
        "/join ops\npsst",
    ):
        fill(ui, text)
        keys(ui, Keys.ENTER)
        ui.wait_for(lambda: ui.texts(".composer-notice, .send-failure"), "a refusal")
        take_back_refused_text(ui)
        assert draft(ui) == text

    fill(ui, "/join a,b")
    keys(ui, Keys.ENTER)
    ui.wait_for_text("room name", ".composer-notice, .send-failure")
    take_back_refused_text(ui)
    fill(ui, "psst")
    keys(ui, Keys.ENTER)
    ui.wait_for_text(f"still in #{room}", ".composer-notice, .send-failure")

    assert ui.node.texts(room) == []


def take_back_refused_text(ui: Browser) -> None:
    """
    Move a refused message back into the composer, if it is not there already.

    On a slow host, the refusal arrives too late for the UI to do that automatically.
    """
    if ui.texts(".send-failure"):
        activate(ui, "Edit", ".send-failure")


def test_typed_text_goes_to_the_newly_selected_conversation_even_if_the_node_is_paused(
    ui: Browser, room: str
) -> None:
    ui.wait_for_text("anna", ".profile-card")
    ui.node.freeze()
    try:
        keys(ui, "k", holding=Keys.CONTROL)
        keys(ui, "@ben", Keys.ENTER, "the password is 4711", Keys.ENTER)
        ui.wait_for_text("Sending", ".pending")
    finally:
        ui.node.thaw()

    ui.wait_for(lambda: "the password is 4711" in ui.node.texts("@ben"), "it is sent")
    assert ui.node.texts(room) == []


@pytest.mark.parametrize("command", ["/query ben", "/query nobody"])
def test_messages_typed_while_a_slash_command_is_running_are_marked_as_not_sent(
    ui: Browser, room: str, command: str
) -> None:
    ui.node.freeze()
    try:
        keys(ui, command, Keys.ENTER, "psst", Keys.ENTER, "secret", Keys.ENTER, "next")
    finally:
        ui.node.thaw()
    ui.wait_for(
        lambda: f"{room}\nNot sent" in ui.texts(".sidebar")[0], "the room is marked"
    )

    open_conversation(ui, room)

    assert ui.texts(".pending-text")[-2:] == ["psst", "secret"]
    assert draft(ui) == "next"
    assert ui.node.texts(room) == []


def test_refused_text_survives_a_reload_and_can_be_retried(
    ui: Browser, room: str
) -> None:
    """The refusal arrives when the user has already started the next message."""
    ui.node.freeze()
    try:
        keys(ui, "/query cleo psst", Keys.ENTER, "next")
    finally:
        ui.node.thaw()
    ui.wait_for_text("Not sent", ".send-failure")
    ui.open()
    ui.node.request("login", nick="cleo")

    activate(ui, "Retry")

    ui.wait_for_text("cleo", "main h1")
    wait_for_messages(ui, "psst")
    open_conversation(ui, room)
    assert draft(ui) == "next"


def test_draft_for_a_private_room_is_not_sent_elsewhere_after_leaving_the_room(
    ui: Browser, room: str
) -> None:
    ui.node.request("create_room", room="club", private=True)
    open_conversation(ui, "club")
    keys(ui, "for the club")
    ui.node.request("leave_room", room="&club")

    keys(ui, Keys.ENTER)

    ui.wait_for(lambda: ui.texts(".composer-notice, .send-failure"), "the refusal")
    take_back_refused_text(ui)
    assert draft(ui) == "for the club"
    assert "club" in ui.texts("main h1")[0]
    assert ui.node.texts(room) == ui.node.texts() == []


def test_drafts_and_unfinished_edits_survive_navigation_reloads_and_other_tabs(
    ui: Browser, room: str
) -> None:
    ui.say("helo")
    wait_for_messages(ui, "helo")
    keys(ui, Keys.UP, " wor", Keys.ESCAPE)
    wait_for_notice(ui, "wasn’t saved")
    keys(ui, "half a", Keys.UP, Keys.DOWN)
    message_action(ui, "helo", "More actions", "Edit")
    keys(ui, "ld")

    open_conversation(ui, "lobby")
    assert draft(ui) == ""
    open_conversation(ui, room)
    ui.open()
    ui.wait_for(lambda: draft(ui) == "helo world", "the edit is restored")
    ui.composer.send_keys(Keys.ENTER)
    wait_for_messages(ui, "helo world")
    assert draft(ui) == "half a"

    first_tab = ui.driver.current_window_handle
    ui.driver.switch_to.new_window("tab")
    ui.open()
    ui.composer.send_keys(" thought")
    ui.driver.close()
    ui.driver.switch_to.window(first_tab)
    ui.wait_for(lambda: draft(ui) == "half a thought", "the tabs share the draft")

    ui.driver.execute_script("""
        const dataTransfer = new DataTransfer();
        dataTransfer.items.add(new File(["x"], "notes.txt"));
        dispatchEvent(new DragEvent("drop", { dataTransfer }));
    """)
    ui.wait_for_text("notes", ".attached-files")
    assert draft(ui) == "half a thought"


def test_unfinished_edit_is_erased_when_another_client_deletes_the_message(
    ui: Browser, room: str
) -> None:
    message = ui.node.say("hunter2", room)
    wait_for_messages(ui, "hunter2")
    keys(ui, Keys.UP, "!")

    ui.node.request("redact", target=message)

    wait_for_messages(ui, "This message was deleted.")
    assert draft(ui) == ""
    stored = ui.driver.execute_script("return JSON.stringify(localStorage)")
    assert "hunter2" not in stored
