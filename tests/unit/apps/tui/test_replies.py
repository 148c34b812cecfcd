"""Tests for writing and showing replies in the full-screen mode."""

from gossipchat.base.errors import RefusedError
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.server.api.builders import InMemoryClient


def quotes(ui: ScreenDriver) -> list[str]:
    return [row.partition("in reply to ")[2] for row in ui.body if "┌" in row]


def test_reply_quotes_the_chosen_message_and_reflects_later_changes_to_it() -> None:
    ui = ScreenDriver()
    parent = str(ui.node.receive_message("lobby", "bob", "hunter2").id)
    ui.node.receive_message("lobby", "bob", "newer")
    bob = InMemoryClient(ui.node.remote("bob").node)
    ui.refresh()

    ui.press("meta r", "down")
    ui.node.receive_message("lobby", "bob", "arrives while choosing")
    ui.refresh()
    ui.press("enter")
    assert ui.input_box == "#lobby (reply to bob)>"
    ui.type("oops")
    assert (quotes(ui), ui.input_box) == (["bob: hunter2"], "#lobby>")

    bob.call("edit", target=parent, text="hunter3")
    ui.refresh()
    assert quotes(ui) == ["bob (edited, may have read differently): hunter3"]
    ui.node.remote("bob").rename("robert")
    ui.refresh()
    assert quotes(ui) == ["robert (edited, may have read differently): hunter3"]
    bob.call("redact", target=parent)
    ui.refresh()
    assert quotes(ui) == ["a deleted message from robert"]
    assert "hunter" not in "".join(ui.rows)


def test_each_conversation_keeps_its_own_reply_target_until_the_reply_is_canceled() -> (
    None
):
    ui = ScreenDriver()
    ui.node.receive_message("lobby", "bob", "public")
    ui.type("/join ops")
    ui.press("meta 1")

    ui.press("meta r", "enter", *"draft")
    ui.press("meta 2")
    assert ui.input_box == "#ops>"
    ui.type("elsewhere")
    ui.press("meta 1")
    assert ui.input_box == "#lobby (reply to bob)> draft"
    ui.press("esc")
    ui.press("enter")

    sent = list(ui.node.stored_messages)[-2:]
    assert [(each.conversation.id, each.text, each.reply_to) for each in sent] == [
        ("#ops", "elsewhere", None),
        ("#lobby", "draft", None),
    ]


def test_refused_reply_restored_with_the_up_key_still_replies_to_the_same_message() -> (
    None
):
    ui = ScreenDriver()
    ui.node.receive_message("lobby", "bob", "question")
    ui.refresh()
    ui.node.next_error = RefusedError("the disk is full")

    ui.press("meta r", "enter", *"answer", "enter")
    assert ui.input_box == "#lobby>"
    ui.press("up", "enter")

    assert quotes(ui) == ["bob: question"]
