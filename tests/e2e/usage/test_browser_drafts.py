"""Check in a real browser that private text stays private and no draft is lost."""

from collections.abc import Iterator

import pytest
from selenium.webdriver.common.keys import Keys

from tests.e2e.harness import Lab
from tests.e2e.harness.browser import WEB_UI_OPTIONS, Browser, open_browsers

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]


@pytest.fixture
def ui(lab: Lab) -> Iterator[Browser]:
    """Open Anna's web UI."""
    with open_browsers(lab.start("anna", "--nick", "anna", *WEB_UI_OPTIONS)) as (ui,):
        yield ui


def draft(ui: Browser) -> str:
    return str(ui.composer.get_property("value"))


def fill(ui: Browser, text: str) -> None:
    """Replace the draft, as pasting over a selection does."""
    script = """
        const box = document.querySelector("textarea");
        box.value = arguments[0];
        box.dispatchEvent(new Event("input"));
    """
    ui.driver.execute_script(script, text)


def wait_for_draft(ui: Browser, text: str) -> None:
    ui.wait_for(lambda: draft(ui) == text, f"the draft is {text!r}")


def enter_at_once(ui: Browser, *texts: str) -> None:
    """Type and enter several texts before the node can respond to the first one."""
    script = """
        const box = document.querySelector("textarea");
        for (const text of arguments) {
          box.value = text;
          box.dispatchEvent(new KeyboardEvent("keydown", { key: "Enter" }));
        }
    """
    ui.driver.execute_script(script, *texts)


def wait_for_problem(ui: Browser, words: str) -> None:
    ui.wait_for(lambda: words in ui.texts(".problem")[0], f"the notice has {words!r}")


def wait_for_conversation(ui: Browser, name: str) -> None:
    ui.wait_for(lambda: name in ui.driver.title, f"{name} is open")


def test_text_meant_for_another_conversation_is_never_posted(ui: Browser) -> None:
    with ui.node.connect() as ben:
        ben.request("login", nick="ben")
        ui.wait_for(lambda: "ben" in ui.texts(".rooms")[0], "Ben is listed")
        for text in (
            " /mgs ben psst",
            "\\msg ben psst",
            "/ msg ben psst",
            "msg ben psst",
            "half a thought/msg ben psst",
            "half a thought/query ben psst",
            "hello\n/msg ben psst",
            "/join ops\npsst",
        ):
            fill(ui, text)
            ui.composer.send_keys(Keys.ENTER)
            wait_for_draft(ui, text)

        fill(ui, "\n\ufeff /query ben one")
        ui.composer.send_keys(Keys.ENTER)
        ui.wait_for(lambda: ui.node.texts("@ben") == ["one"], "the direct message")
        wait_for_conversation(ui, "@ben")

        # Enter follows the shortcut before the browser has had time to render.
        fill(ui, "psst")
        ui.driver.execute_script("""
            const previousRoom = { key: "ArrowUp", code: "ArrowUp", altKey: true };
            for (const key of [previousRoom, { key: "Enter" }])
              document.querySelector("textarea")
                .dispatchEvent(new KeyboardEvent("keydown", { ...key, bubbles: true }));
        """)
        wait_for_conversation(ui, "#lobby")

        for text in ("psst", "/me whispers", "/say psst"):
            fill(ui, "")
            ui.say("/join a,b")
            wait_for_problem(ui, "invalid room name")
            fill(ui, "")
            ui.say(text)
            wait_for_problem(ui, "still in #lobby")

        ordinary = ["POST /query returns 500", "w/ help from ben"]
        for text in ("/say /etc is full", *ordinary):
            fill(ui, text)
            ui.composer.send_keys(Keys.ENTER)
        ui.wait_for(lambda: len(ui.node.texts()) >= 3, "the public messages")
        assert ui.node.texts() == ["/etc is full", *ordinary]


@pytest.mark.parametrize("command", ["/query ben", "/query nobody"])
def test_text_typed_before_a_switch_has_finished_is_held_back(
    ui: Browser, command: str
) -> None:
    with ui.node.connect() as ben:
        ben.request("login", nick="ben")
    enter_at_once(ui, command, "psst", "the password is 4711")
    ui.wait_for(lambda: "@ben" in ui.driver.title or draft(ui), "the response")

    ui.click_button("#lobby")

    ui.wait_for(lambda: len(ui.texts(".refused")) == 2, "both texts are held back")
    assert ui.node.texts() == []


def test_refused_message_stays_in_its_conversation_until_it_is_retried(
    ui: Browser,
) -> None:
    """The refusal arrives when the user has already started the next message."""
    ui.node.freeze()
    ui.say("/query ben psst")
    ui.composer.send_keys("next")
    ui.node.thaw()
    ui.wait_for(lambda: ui.texts(".refused"), "the refusal")
    assert draft(ui) == "next"
    ui.open()

    with ui.node.connect() as ben:
        ben.request("login", nick="ben")
        ui.wait_for(lambda: ui.texts(".refused"), "the refusal survives the reload")
        ui.click_button("Retry")
        ui.wait_for(lambda: ui.node.texts("@ben") == ["psst"], "the direct message")
        wait_for_conversation(ui, "@ben")

    # The same applies to a private room that the user is no longer a member of.
    ui.node.run_json("room", "&club", "--private")
    ui.say("/join &club")
    wait_for_conversation(ui, "&club")
    ui.composer.send_keys("for the club")
    ui.node.run_json("room", "&club", "--leave")
    ui.composer.send_keys(Keys.ENTER)
    ui.wait_for(lambda: ui.texts(".problem"), "the second refusal")
    assert draft(ui) == "for the club"
    assert "&club" in ui.driver.title
    assert ui.node.texts() == []
    assert not ui.console_errors()


def test_drafts_and_edits_survive_every_way_of_leaving_them(ui: Browser) -> None:
    ui.say("helo")
    ui.wait_for(lambda: ui.texts(".more"), "the message is sent")

    ui.composer.send_keys(Keys.UP, " wor", Keys.ESCAPE)
    wait_for_problem(ui, "not saved")
    ui.composer.send_keys(Keys.UP, "ld")
    ui.click(".find")
    ui.type(".finder input", "#ops")
    ui.wait_for(lambda: "#ops" in ui.texts(".finder li")[0], "the room is offered")
    ui.press(Keys.ENTER)
    wait_for_conversation(ui, "#ops")
    ui.say("/join lobby")
    wait_for_conversation(ui, "#lobby")
    ui.open()
    assert draft(ui) == "helo world"

    ui.composer.send_keys(" /msg ben psst", Keys.ENTER)
    wait_for_problem(ui, "you are editing a message")
    fill(ui, "hello world")
    ui.composer.send_keys(Keys.ENTER)
    ui.wait_for(lambda: ui.messages == ["hello world"], "the edit")

    ui.composer.send_keys("half a")
    ui.click_button("Topic")
    assert draft(ui) == "half a"

    first_tab = ui.driver.current_window_handle
    ui.driver.switch_to.new_window("tab")
    ui.open()
    ui.composer.send_keys(" thought")
    ui.driver.switch_to.window(first_tab)
    ui.wait_for(lambda: draft(ui) == "half a thought", "the tabs share the draft")
    assert not ui.console_errors()


def test_unfinished_edit_follows_the_recipients_nick_change(
    lab: Lab, ui: Browser
) -> None:
    ben = lab.start("desk", "--nick", "ben", seeds=[ui.node])
    with ben.connect() as client:
        client.request("login")
        ui.wait_for(lambda: "ben" in ui.texts(".rooms")[0], "Ben is listed")
        ben.say("good morning")
        ui.wait_for(lambda: ui.messages == ["good morning"], "Ben's node is known")
        ui.say("/query ben helo")
        ui.wait_for(
            lambda: ui.messages == ["helo"] and ui.texts(".more"), "the message"
        )
        ui.composer.send_keys(Keys.UP, " wor")

        client.request("nick", nick="benno")
        wait_for_conversation(ui, "benno")
        ui.composer.send_keys("ld", Keys.ENTER)

        ui.wait_for(lambda: ui.messages == ["helo world"], "the edit")
