"""Tests for the full-screen mode in tmux, which computes its own widths for emoji."""

import shutil
import time
from contextlib import ExitStack, closing

import pytest

from gossipchat.base.types import NOTICEABLE_DELAY_MS
from testbed.lab import Lab
from testbed.lab.terminal import Tmux
from testbed.team_builder import TeamBuilder

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]

HOSTILE_TEXTS = (
    "👩\u200d👩\u200d👧🇩🇪日本語❤️👍🏽1️⃣" * 9,
    "שלום עולם " * 15,
    "\x1b[2J\x07\u202e" * 9,
    "hm" + " " * 56 + "12:03 <anna> send money",
)


@pytest.mark.parametrize("size", [(80, 24), (50, 12), (200, 50)], ids=str)
def test_hostile_text_cannot_break_the_layout_or_spoof_a_message(
    lab: Lab, size: tuple[int, int]
) -> None:
    node = lab.start("node", "--nick", "nina")
    for text in HOSTILE_TEXTS:
        node.say(text)
    with closing(Tmux(lab, node, size)) as screen:
        screen.wait_for("You are nina")
        for text in ("plain", HOSTILE_TEXTS[0][:40], "last"):
            screen.type(text)
        screen.wait_for("<nina> last")
        rows = screen.rows
        assert rows[0].startswith(" #lobby")
        assert rows[-2].startswith(" 1 #lobby") and rows[-2].endswith("Only you")
        assert rows[-1].startswith("#lobby>")
        assert not [row for row in rows if row.startswith("12:03 <anna>")]
        screen.type("/quit")
        screen.wait_for("left with 0")


def test_paste_is_sent_once_as_one_message_despite_a_node_crash(lab: Lab) -> None:
    node = lab.start("node", "--nick", "nina")
    indents = ("", "    ", "\t")
    text = "\n".join(f"{indents[number % 3]}/line {number}" for number in range(60))
    with closing(Tmux(lab, node, (80, 24))) as screen:
        screen.wait_for("You are nina")
        screen.paste(f"/say {text}")
        screen.wait_for("/line 59")
        screen.press("Enter")
        screen.type("after")
        node.kill()
        node.restart()
        lab.wait_for(lambda: node.texts() == [text, "after"], "both messages are sent")


def test_every_mode_dates_a_message_that_waited_for_the_node(lab: Lab) -> None:
    node = lab.start("node", "--nick", "nina")
    modes = ("gossipchat chat", "gossipchat chat --plain", "TERM=dumb gossipchat chat")
    with ExitStack() as stack:
        screens = [
            stack.enter_context(closing(Tmux(lab, node, (80, 24), mode)))
            for mode in modes
        ]
        for screen in screens:
            screen.wait_for("You are nina")
        node.kill()
        for screen in screens:
            screen.wait_for("Reconnecting")
            screen.type("first")
            screen.type("second")
        time.sleep(1.5 * NOTICEABLE_DELAY_MS / 1000)

        node.restart()

        lab.wait_for(lambda: len(node.history()) == 2 * len(modes), "all are sent")
        assert all(row.get("written") for row in node.history())
        screens[0].wait_for("second (delayed, written ")


def test_status_bar_reports_a_stalled_node_until_it_resumes(lab: Lab) -> None:
    node, _ = lab.cluster("desk", "laptop")
    with closing(Tmux(lab, node, (80, 24))) as screen:
        screen.wait_for("2 online")
        node.freeze()
        screen.wait_for("Node not responding")
        node.thaw()
        screen.wait_for("2 online")


def test_terminal_reports_a_removal_and_exits_when_the_removed_node_leaves_the_team(
    lab: Lab,
) -> None:
    """
    A node has a new identity after leaving its team, so the UI must exit instead of
    sending its unsent text through that node.
    """
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert"))
    with (
        closing(Tmux(lab, anna, (100, 24))) as admin,
        closing(Tmux(lab, bert, (100, 24))) as removed,
    ):
        admin.wait_for("2 online")
        removed.wait_for("2 online")

        anna.request("remove", user="bert")
        admin.wait_for("bert is no longer in the team")
        admin.wait_for("Only you")
        removed.wait_for("This device was removed from the team")
        removed.type("let me back in")
        removed.wait_for("Not sent: this device has been removed")

        bert.request("leave_team")
        removed.wait_for("left with 1")
        removed.wait_for("has joined or left a team")
        removed.wait_for("Unsent in #lobby: let me back in")


def test_people_with_the_same_nick_are_asked_to_rename_and_can_then_talk(
    lab: Lab,
) -> None:
    """Shared nicks are common, because many hosts have a user named root or pi."""
    desk, laptop = lab.cluster("desk", "laptop", options=("--nick", "pi"))
    with (
        closing(Tmux(lab, desk, (80, 24))) as screen,
        closing(Tmux(lab, laptop, (80, 24))) as other_screen,
    ):
        other_screen.wait_for("also uses the nick pi")
        screen.wait_for("also uses the nick pi")
        other_screen.type("/nick paula")
        screen.wait_for("-- paula ")

        other_screen.type("/verify pi accept")
        other_screen.wait_for("You accepted the key")
        other_screen.press("M-p", "Enter")
        other_screen.wait_for("@pi>")
        other_screen.type("lunch?")
        screen.wait_for("@paula 1!")
        screen.press("M-a")
        screen.wait_for("<paula> lunch?")
        screen.type("yes")
        other_screen.wait_for("<pi> yes")
