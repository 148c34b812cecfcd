"""Tests for ``gossipchat chat``, which starts a child node if none is running."""

from collections.abc import Iterator

import pytest

from testbed.lab import NO_FRONTENDS, Lab, NodeProcess, child_pids, is_running
from testbed.lab.terminal import PtyProcess

pytestmark = pytest.mark.processes


@pytest.fixture
def friend(lab: Lab) -> NodeProcess:
    """Start a peer node whose user is Fay."""
    return lab.start("friend", "--nick", "fay")


@pytest.fixture
def screen(lab: Lab, friend: NodeProcess) -> Iterator[PtyProcess]:
    """Run ``gossipchat chat`` as Mia, with a child node that joins Fay's node."""
    command = (
        # The node also exits if the terminal takes this long to connect to it.
        *("env", "GOSSIPCHAT_IDLE_TIMEOUT=8"),
        *("gossipchat", "chat", "--data", str(lab.home / "me"), "--name", "me"),
        *("--nick", "mia", "--listen", f"{lab.host}:0", "--seed", friend.address),
        *NO_FRONTENDS,
    )
    terminal = PtyProcess(lab, *command)
    friend.wait_for_status("me", "alive")
    yield terminal
    terminal.close()


def test_chat_command_starts_its_own_node_and_works_end_to_end(
    lab: Lab, friend: NodeProcess, screen: PtyProcess
) -> None:
    """Typed commands reach a peer, and quitting stops the child node."""
    friend.say("who is there")
    screen.wait_for("who is there")
    screen.type("/react +1")
    lab.wait_for(
        lambda: (
            [each["nicks"] for each in friend.history()[0].get("reactions", ())]
            == [["mia"]]
        ),
        "the reaction arrives",
    )

    screen.type("me, ofcourse")
    screen.wait_for("<mia> me, ofcourse")
    screen.type("/edit me, of course")
    lab.wait_for(
        lambda: friend.history()[-1]["text"] == "me, of course",
        "the edit arrives",
    )
    assert friend.history()[-1]["nick"] == "mia"

    screen.type("/redact")
    lab.wait_for(
        lambda: friend.history()[-1].get("redacted"), "the message is redacted"
    )

    screen.type("/msg fay only for you")
    lab.wait_for(lambda: friend.texts("@mia") == ["only for you"], "the DM arrives")

    screen.type("/join garden")
    screen.type("/me waves")
    lab.wait_for(lambda: friend.texts("garden") == ["waves"], "the emote arrives")
    assert friend.history("garden")[0]["kind"] == "emote"

    screen.type("/who")
    screen.wait_for("Online in #garden: mia")

    node_pids = child_pids(screen.process.pid)
    assert len(node_pids) == 1
    screen.type(":q")
    assert screen.wait_for_exit() == 0
    lab.wait_for(
        lambda: not any(map(is_running, node_pids)), "the child node has exited"
    )
    friend.wait_for_status("me", "left")
    assert (lab.home / "me" / "node.log").exists()


def test_node_started_by_the_chat_command_runs_until_its_last_client_quits(
    lab: Lab, friend: NodeProcess, screen: PtyProcess
) -> None:
    """
    The terminal that started the node is killed while a second terminal is attached.
    The node leaves gracefully when the second terminal quits.
    """
    screen.type("hello")  # shows that the terminal is ready, not just its node
    lab.wait_for(lambda: friend.texts() == ["hello"], "the message arrives")
    node_pids = child_pids(screen.process.pid)
    assert len(node_pids) == 1
    second_screen = PtyProcess(
        lab, "gossipchat", "chat", "--data", str(lab.home / "me")
    )
    second_screen.wait_for("hello")

    screen.process.kill()
    second_screen.type("still here")
    lab.wait_for(lambda: len(friend.texts()) == 2, "the second message arrives")
    assert all(map(is_running, node_pids))

    second_screen.type(":q")
    lab.wait_for(
        lambda: not any(map(is_running, node_pids)), "the child node has exited"
    )
    friend.wait_for_status("me", "left")


def test_chat_attaches_to_a_running_node_and_leaves_it_running(
    lab: Lab, friend: NodeProcess
) -> None:
    """Node options are rejected, because they cannot affect a running node."""
    result = friend.run_cli("chat", "--seed", "127.0.0.1:1")
    assert result.returncode == 1, result
    assert "runs" in result.last_line or "running" in result.last_line, result

    screen = PtyProcess(lab, "gossipchat", "chat", "--data", str(friend.data_dir))
    screen.type("just visiting")
    lab.wait_for(lambda: friend.texts() == ["just visiting"], "the message is stored")
    screen.type(":q")
    assert screen.wait_for_exit() == 0
    screen.close()
    assert friend.run_cli("status").returncode == 0
