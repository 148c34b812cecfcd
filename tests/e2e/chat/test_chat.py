"""`gossipchat chat`: a person at a terminal, with a node as a child if needed."""

from collections.abc import Iterator

import pytest

from tests.e2e.harness import NO_FRONTENDS, Lab, NodeProcess, child_pids, is_running
from tests.e2e.harness.terminal import PtyProcess

pytestmark = pytest.mark.processes


@pytest.fixture
def friend(lab: Lab) -> NodeProcess:
    """Another node, whose user will be spoken to."""
    return lab.start("friend", "--nick", "fay")


@pytest.fixture
def screen(lab: Lab, friend: NodeProcess) -> Iterator[PtyProcess]:
    """Somebody in `gossipchat chat` with a node of their own, linked to the friend."""
    command = (
        *("env", "GOSSIPCHAT_IDLE_TIMEOUT=1"),
        *("gossipchat", "chat", "--data", str(lab.home / "me"), "--name", "me"),
        *("--nick", "mia", "--listen", f"{lab.host}:0", "--seed", friend.address),
        *NO_FRONTENDS,
    )
    opened = PtyProcess(lab, *command)
    friend.wait_for_status("me", "alive")
    yield opened
    opened.close()


def test_what_is_typed_arrives_and_leaving_ends_the_node_that_was_started(
    lab: Lab, friend: NodeProcess, screen: PtyProcess
) -> None:
    friend.say("who is there")
    screen.wait_for("who is there")
    screen.type("/react +1")
    lines = friend.history
    lab.wait_for(lambda: lines()[0].get("reactions") == {"+1": ["mia"]}, "the reaction")
    screen.type("me, ofcourse")
    screen.wait_for("<mia> me, ofcourse")
    screen.type("/edit me, of course")
    lab.wait_for(lambda: lines()[-1].get("edited") == "me, of course", "the edit")
    assert lines()[-1]["nick"] == "mia"
    screen.type("/redact")
    lab.wait_for(lambda: lines()[-1].get("redacted"), "the line is taken back")
    screen.type("/msg fay only for you")
    lab.wait_for(lambda: friend.texts("@mia") == ["only for you"], "the private line")
    screen.type("/join garden")
    screen.type("/me waves")
    lab.wait_for(lambda: friend.texts("garden") == ["waves"], "the friend sees it")
    assert friend.history("garden")[0]["kind"] == "emote"
    screen.type("/who")
    screen.wait_for("friend")

    nodes = child_pids(screen.process.pid)
    assert len(nodes) == 1
    screen.type(":q")
    assert screen.wait_for_exit() == 0
    lab.wait_for(lambda: not any(map(is_running, nodes)), "the child has ended")
    friend.wait_for_status("me", "left")
    assert (lab.home / "me" / "node.log").exists()


def test_the_node_of_a_killed_terminal_ends_when_the_last_one_has_gone(
    lab: Lab, friend: NodeProcess, screen: PtyProcess
) -> None:
    """Gracefully, and not before: it is another terminal's, too."""
    screen.type("hello")  # it is up, not only its node
    lab.wait_for(lambda: friend.texts() == ["hello"], "the friend hears me")
    nodes = child_pids(screen.process.pid)
    assert len(nodes) == 1
    other = PtyProcess(lab, "gossipchat", "chat", "--data", str(lab.home / "me"))
    other.wait_for("hello")
    screen.process.kill()
    other.type("still here")
    lab.wait_for(lambda: len(friend.texts()) == 2, "the other one talks on")
    assert all(map(is_running, nodes))
    other.type(":q")
    lab.wait_for(lambda: not any(map(is_running, nodes)), "the child has ended")
    friend.wait_for_status("me", "left")


def test_leaving_keeps_a_node_that_was_there(lab: Lab, friend: NodeProcess) -> None:
    """It is someone else's: options for it would be without effect, and are refused."""
    ran = friend.run_cli("chat", "--seed", "127.0.0.1:1")
    assert ran.returncode == 1, ran
    assert "runs" in ran.last_line or "running" in ran.last_line, ran
    screen = PtyProcess(lab, "gossipchat", "chat", "--data", str(friend.data_dir))
    screen.type("I only visit")
    lab.wait_for(lambda: friend.texts() == ["I only visit"], "the node hears me")
    screen.type(":q")
    assert screen.wait_for_exit() == 0
    screen.close()
    assert friend.run_cli("status").returncode == 0
