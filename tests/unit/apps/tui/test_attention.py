"""Tests for typing indicators, suggestions, mentions and notification levels."""

import time

import pytest

from gossipchat.api import schema
from gossipchat.apps.tui.typists import EXPIRY, REPEAT_INTERVAL, Typists
from gossipchat.chat.model.conversation import ConversationId
from tests.fakes import FakeNode
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.apps.tui.session_driver import stored_texts
from tests.unit.server.api.builders import InMemoryClient, items


def ui_and_bob() -> tuple[ScreenDriver, InMemoryClient]:
    """Open the UI, and connect a client to Bob's node. Both are in the lobby."""
    node = FakeNode()
    bob = InMemoryClient(node.add_user("bob", "bob", "lobby").node)
    return ScreenDriver(node), bob


def test_typing_indicator_shows_in_its_room_until_a_message_or_timeout() -> None:
    ui, bob = ui_and_bob()
    ui.type("/join ops")
    before = time.monotonic()

    bob.call("typing", room="#lobby")
    ui.refresh()
    assert ui.session.typing_hint(before) == ""
    ui.press("meta 1")
    assert ui.session.typing_hint(before) == "bob is typing…"
    assert ui.session.typing_hint(time.monotonic() + EXPIRY) == ""

    ui.node.receive_message("lobby", "bob", "done")
    ui.refresh()
    assert ui.session.typing_hint(before) == ""


def test_typing_indicator_is_sent_for_a_message_but_not_for_a_command() -> None:
    ui, bob = ui_and_bob()
    bob.request(1, do="watch_typing")

    ui.press(*"/msg carol secret", "ctrl u")
    assert items(bob.receive()) == []
    ui.press("h")
    assert [hint["conversation"] for hint in items(bob.receive())] == ["#lobby"]


def test_typing_indicator_is_resent_only_after_an_interval_or_a_room_change() -> None:
    typists = Typists()
    lobby = ConversationId("#lobby")

    assert typists.claim_report(lobby, 0)
    assert not typists.claim_report(lobby, REPEAT_INTERVAL / 2)
    assert typists.claim_report(lobby, REPEAT_INTERVAL)
    assert typists.claim_report(ConversationId("#ops"), REPEAT_INTERVAL)


def test_row_above_the_status_bar_suggests_completions_and_shows_usage() -> None:
    ui, _ = ui_and_bob()

    for typed, hint in [
        ("hi @", "Tab: @bob"),
        ("see #l", "Tab: #lobby"),
        ("/rep", "Tab: /reply"),
        ("/reply b", "/reply NICK TEXT · Reply to the last message from NICK"),
        ("hi b", ""),
        ("hi :pizz", "Tab: 🍕 :pizza:"),
        ("see /rep", ""),
    ]:
        ui.press("ctrl u", *typed)
        assert ui.rows[-3] == hint


def test_alt_enter_inserts_a_line_break_without_sending_the_message() -> None:
    ui = ScreenDriver()

    ui.press(*"```", "meta enter", *"  x = 1", "meta enter", *"```", "enter")

    assert stored_texts(ui.node) == ["```\n  x = 1\n```"]


def test_mentions_panel_opens_a_mention_in_its_room() -> None:
    ui = ScreenDriver()
    ui.node.receive_message("ops", "bob", "@alice the disk is full")
    ui.node.receive_message("ops", "bob", "unrelated")
    ui.refresh()

    ui.type("/mentions")
    (row,) = ui.body
    assert row.endswith("#ops <bob> @alice the disk is full")

    ui.press("enter")
    assert ui.input_box == "#ops>"


@pytest.mark.parametrize(
    ("level", "expected"),
    [("all", ["hello", "@alice hello"]), ("mentions", ["@alice hello"]), ("none", [])],
)
def test_notification_level_determines_which_messages_trigger_an_alert(
    level: str, expected: list[str]
) -> None:
    ui = ScreenDriver()
    ui.type(f"/notify {level}")
    ui.type("/join ops")

    alerts: list[schema.NotificationInfo] = []
    for text in ("hello", "@alice hello"):
        ui.node.receive_message("lobby", "bob", text)
        alerts += ui.take_alerts()

    assert [alert.body for alert in alerts] == expected
