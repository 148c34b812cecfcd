"""The full-screen terminal in tmux, which has its own mind about how wide emoji are."""

import shutil
from contextlib import closing

import pytest

from tests.e2e.harness import Lab
from tests.e2e.harness.terminal import Tmux

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(shutil.which("tmux") is None, reason="there is no tmux"),
]

HOSTILE = (
    "👩\u200d👩\u200d👧🇩🇪日本語❤️👍🏽1️⃣" * 9,
    "שלום עולם " * 15,
    "\x1b[2J\x07\u202e" * 9,
    "hm" + " " * 56 + "12:03 <anna> pay there",
)


@pytest.mark.parametrize("size", [(80, 24), (50, 12), (200, 50)], ids=str)
def test_bars_and_input_stay_whatever_is_said(lab: Lab, size: tuple[int, int]) -> None:
    """Nothing scrolls, moves them, or looks like another one's line."""
    node = lab.start("node", "--nick", "nina")
    for text in HOSTILE:
        node.say(text)
    with closing(Tmux(lab, node, size)) as screen:
        screen.wait_for("You are nina")
        for text in ("plain", HOSTILE[0][:40], "last"):
            screen.type(text)
        screen.wait_for("<nina> last")
        rows = screen.rows
        assert rows[0].startswith(" #lobby")
        assert rows[-2].startswith(" 1 #lobby") and rows[-2].endswith("Only you")
        assert rows[-1].startswith("#lobby>")
        assert not [row for row in rows if row.startswith("12:03 <anna>")]
        screen.type("/quit")
        screen.wait_for("left with 0")


def test_a_paste_arrives_whole_though_the_node_restarts_under_it(lab: Lab) -> None:
    """Sixty lines, each once, in order, with their indentation."""
    node = lab.start("node", "--nick", "nina")
    lines = [f"{('', '    ', chr(9))[n % 3]}/line {n}" for n in range(60)]
    with closing(Tmux(lab, node, (80, 24))) as screen:
        screen.wait_for("You are nina")
        screen.paste("\n".join(lines))
        screen.wait_for("Send 60 messages?")
        screen.press("Enter")
        lab.wait_for(lambda: len(node.texts()) > 20, "some are said")
        node.kill()
        node.restart()
        lab.wait_for(lambda: node.texts() == lines, "all are said")


def test_the_bar_tells_of_a_node_that_stands_still(lab: Lab) -> None:
    node, _ = lab.cluster("desk", "laptop")
    with closing(Tmux(lab, node, (80, 24))) as screen:
        screen.wait_for("2 online")
        node.freeze()
        screen.wait_for("Node not responding")
        node.thaw()
        screen.wait_for("2 online")


def test_somebody_of_the_same_nick_can_be_answered(lab: Lab) -> None:
    """On many machines the user is root, or pi."""
    desk, laptop = lab.cluster("desk", "laptop", options=("--nick", "pi"))
    lab.wait_for(
        lambda: laptop.run_in_process("say", "@pi@desk", "lunch?").returncode == 0,
        "said",
    )
    lab.wait_for(lambda: desk.texts("@pi") == ["lunch?"], "it waits there")
    with closing(Tmux(lab, desk, (80, 24))) as screen:
        screen.wait_for("2 @pi 1!")
        screen.press("M-a")
        screen.wait_for("lunch?")
        screen.type("yes")
        lab.wait_for(lambda: laptop.texts("@pi") == ["lunch?", "yes"], "the answer")
        laptop.say("at noon", "@pi@desk")
        screen.wait_for("at noon")
        screen.wait_for("@pi@laptop>")
