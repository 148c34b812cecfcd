"""Test a Windows node in a team of Linux nodes: joining, chatting and faults."""

import os
import signal
from pathlib import Path

import pytest

from testbed.attachments import PLACE, photo
from testbed.lab import NodeProcess
from testbed.lab.browser import Browser, open_browsers
from testbed.lab.irc import connect_as_owner
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.wine import COMMAND_TIMEOUT, GOSSIPCHAT, WindowsHost, WindowsNode
from testbed.team_builder import TeamBuilder
from tests.e2e.web.attachments import choose, wait_for_images

pytestmark = [pytest.mark.processes, pytest.mark.imitation]

NODE_OPTIONS = ("--name", "wendy")

TEXT = "Grüße, 世界 🎉"
"""Text that no single Windows code page can encode."""

BINARY = b"\r\n\n\x1a\0" + os.urandom(1 << 20)
"""Several chunks of content, starting with the bytes that text mode would corrupt."""


def test_windows_node_joins_chats_shares_files_and_survives_faults(
    wired: NamespaceLab, windows: WindowsHost
) -> None:
    anna, bert = wired.start_team(TeamBuilder.of("anna", "bert"))
    anna.say("before the invite")

    wendy = join_by_invite(windows, anna)
    wired.wait_for_all_alive([anna, bert, wendy])
    with open_browsers(wendy) as (ui,):
        chat_in_web_ui(ui, bert)
        send_photo_from_web_ui(ui, bert)
        transfer_files_with_commands(wendy, anna)
        recover_from_kill(ui, wendy, anna)
        recover_from_partition(wired, ui, anna, bert)
    chat_over_irc(wendy, anna)
    chat_in_plain_terminal(wendy, anna)

    wired.wait_for(lambda: wendy.ids() == anna.ids() == bert.ids(), "histories match")
    windows.gossipchat("leave")
    assert wendy.wait_for_exit() == 0
    anna.wait_for_status("wendy", "left")
    assert not (wendy.data_dir / "api.json").exists()


def join_by_invite(windows: WindowsHost, anna: NodeProcess) -> WindowsNode:
    """Run ``gossipchat accept``, which starts a background node and joins the team."""
    wendy = WindowsNode(windows, *NODE_OPTIONS)
    code = anna.request("invite")["code"]
    command = ("accept", "--nick=wendy", "--no-open", *NODE_OPTIONS)
    try:
        windows.gossipchat(*command, stdin=f"{code}\r\n".encode())
    finally:
        # The lab then checks this log for tracebacks too.
        if (wendy.data_dir / "node.log").exists():
            (windows.lab.home / "node.log").symlink_to(wendy.data_dir / "node.log")
    return wendy


def chat_in_web_ui(ui: Browser, bert: NodeProcess) -> None:
    ui.wait_for_text("before the invite", ".message-text")
    ui.say("from the web UI")
    wait_for_message(bert, "from the web UI")
    bert.say(TEXT)
    ui.wait_for_text(TEXT, ".message-text")


def send_photo_from_web_ui(ui: Browser, bert: NodeProcess) -> None:
    """
    Send a photo, and check that the Windows node makes a thumbnail and strips metadata.
    """
    assert PLACE.encode() in photo()
    choose(ui, "photo.jpg", photo())
    ui.say("a photo")
    message_id = wait_for_message(bert, "a photo")
    wait_for_images(ui, ".inline-image", [360, 720])

    received = download_on_linux(bert, message_id)
    assert received.startswith(b"\xff\xd8")
    assert PLACE.encode() not in received


def transfer_files_with_commands(wendy: WindowsNode, anna: NodeProcess) -> None:
    windows = wendy.host
    (windows.profile / "résumé.bin").write_bytes(BINARY)
    windows.gossipchat("upload", "lobby", "résumé.bin", "--caption=to Linux", "--wait")
    assert download_on_linux(anna, wait_for_message(anna, "to Linux")) == BINARY

    # On Windows, this name would be a device.
    path = anna.lab.home / "nul.bin"
    path.write_bytes(BINARY[::-1])
    anna.run_json("upload", "lobby", str(path), "--caption=to Windows")
    windows.gossipchat("download", wait_for_message(wendy, "to Windows"))
    assert (windows.profile / "_nul.bin").read_bytes() == BINARY[::-1]


def recover_from_kill(ui: Browser, wendy: WindowsNode, anna: NodeProcess) -> None:
    """
    Kill the Windows node, start it again, and check that no message was lost.

    The node has two processes, because it restarted itself to join the team. Killing
    the older process must end both.
    """
    windows = wendy.host
    windows.gossipchat("say", "lobby", "-", stdin=f"piped {TEXT}\r\n".encode())
    node_pids = [pid for pid, line in windows.processes().items() if " node " in line]
    assert len(node_pids) == 2
    os.kill(min(node_pids, key=start_time_of), signal.SIGKILL)
    anna.wait_for_status("wendy", "dead")
    anna.say("while Wendy was down")
    assert "no node is running" in windows.python(*GOSSIPCHAT, "status").stderr

    wendy.start()

    anna.wait_for_status("wendy", "alive")
    ui.wait_for_text("while Wendy was down", ".message-text")
    wait_for_message(anna, f"piped {TEXT}")
    history = windows.gossipchat("history", "lobby", "--json").rows
    assert f"piped {TEXT}" in [message["text"] for message in history]


def recover_from_partition(
    lab: NamespaceLab, ui: Browser, anna: NodeProcess, bert: NodeProcess
) -> None:
    lab.partition(["wendy"], ["anna", "bert"])
    ui.say("from the Windows side")
    anna.say("from the Linux side")
    anna.wait_for_status("wendy", "dead")
    ui.node.wait_for_status("anna", "dead")
    assert "from the Windows side" not in anna.texts()

    lab.heal()

    lab.wait_for_all_alive([anna, bert, ui.node])
    ui.wait_for_text("from the Linux side", ".message-text")
    wait_for_message(anna, "from the Windows side")


def chat_over_irc(wendy: WindowsNode, anna: NodeProcess) -> None:
    irc = connect_as_owner(wendy)
    irc.wait_for(" 366 ", "JOIN #lobby")
    irc.send(f"PRIVMSG #lobby :from IRC: {TEXT}")
    wait_for_message(anna, f"from IRC: {TEXT}")
    anna.say("to IRC")
    irc.wait_for("PRIVMSG #lobby :to IRC")
    irc.quit()


def chat_in_plain_terminal(wendy: WindowsNode, anna: NodeProcess) -> None:
    lab = wendy.lab
    screen = lab.home / "terminal.log"
    terminal = wendy.host.spawn(*GOSSIPCHAT, "chat", log=screen)
    assert terminal.stdin is not None
    with terminal.stdin as keyboard:
        keyboard.write(f"from the terminal: {TEXT}\r\n".encode())
        keyboard.flush()
        wait_for_message(anna, f"from the terminal: {TEXT}")
        anna.say(f"to the terminal: {TEXT}")
        expected = f"to the terminal: {TEXT}".encode()
        lab.wait_for(lambda: expected in screen.read_bytes(), "the terminal shows it")
        keyboard.write(rb"/upload Downloads\..\_nul.bin with backslashes" + b"\r\n")
    wait_for_message(anna, "with backslashes")
    lab.wait_for(lambda: terminal.poll() is not None, "the terminal exits")
    assert terminal.returncode == 0


def wait_for_message(node: NodeProcess, text: str) -> str:
    """Wait until a node has a message, and return the message's ID."""
    (message_id,) = node.lab.wait_for(
        lambda: [row["id"] for row in node.history() if row["text"] == text],
        f"{node.name} has {text!r}",
        COMMAND_TIMEOUT,  # Sending it may start a process under Wine.
    )
    return str(message_id)


def start_time_of(pid: int) -> int:
    stat = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8")
    return int(stat.rpartition(")")[2].split()[19])


def download_on_linux(node: NodeProcess, message_id: str) -> bytes:
    (saved,) = node.run_json("download", message_id, "-o", str(node.lab.home / "saved"))
    return Path(saved["path"]).read_bytes()
