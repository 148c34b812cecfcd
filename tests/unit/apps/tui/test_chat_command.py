"""Tests that run ``gossipchat chat`` in plain mode as a subprocess."""

import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from gossipchat.server.api.chat_api import ChatApi
from gossipchat.server.socket import SocketFrontend
from testbed.lab import child_pids, is_running
from tests.integration.support import wait_until
from tests.reactors import reactor
from tests.unit.apps.cli.builders import ENVIRONMENT, GOSSIPCHAT, Command, run
from tests.unit.server.conftest import ServedNode

ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class PtyCommand(Command):
    """A subprocess that is attached to a pseudo-terminal."""

    @property
    def text(self) -> str:
        """The output so far, without escape sequences."""
        return ESCAPE_SEQUENCE.sub("", self.output.decode("utf-8", "replace"))

    def wait_for(self, *phrases: str) -> "Deferred[None]":
        """Wait until the output contains all of the phrases."""
        return self.until(lambda: all(phrase in self.text for phrase in phrases))

    def press(self, keys: bytes) -> None:
        self.transport.write(keys)


def open_chat(*args: str, term: str = "xterm") -> PtyCommand:
    """Start ``gossipchat chat --plain`` on a pseudo-terminal."""
    terminal = PtyCommand()
    argv = [*GOSSIPCHAT, "chat", "--plain", *args]
    environment = {**ENVIRONMENT, "TERM": term, "GOSSIPCHAT_IDLE_TIMEOUT": "1"}
    reactor.spawnProcess(terminal, argv[0], argv, environment, usePTY=True)
    return terminal


def data_option(served: ServedNode) -> tuple[str, str]:
    return "--data", str(served.data_dir)


@pytest.mark.parametrize("term", ["xterm", "dumb"])
async def test_plain_mode_shows_the_backlog_and_sends_and_receives_messages(
    served: ServedNode, term: str
) -> None:
    for number in range(30):
        served.node.receive_message("lobby", "bob", f"line {number:02}")
    terminal = open_chat(*data_option(served), term=term)
    await terminal.wait_for("line 29", "You are alice")
    assert "line 09" not in terminal.text and "line 10" in terminal.text
    terminal.press("grüß dich\r/me waves\r".encode())
    await terminal.wait_for("<alice> grüß dich", "* alice waves")
    served.node.receive_message("garden", "carol", "over here")
    await terminal.wait_for("#garden <carol> over here")
    terminal.press(b"/nonsense\r")
    await terminal.wait_for("unknown command '/nonsense'")
    terminal.press(b":q\r")
    assert await terminal.ended == 0
    new_messages = list(served.node.stored_messages)[30:]
    assert [message.kind for message in new_messages] == ["say", "emote", "say"]
    assert served.node.watchers == 0


@pytest.mark.full
async def test_incoming_message_is_printed_above_the_partially_typed_line(
    served: ServedNode,
) -> None:
    terminal = open_chat(*data_option(served))
    await terminal.wait_for("#lobby> ")
    terminal.press(b"half a")
    await terminal.wait_for("#lobby> half a")
    served.node.receive_message("lobby", "bob", "meanwhile")
    await terminal.wait_for("meanwhile\r\n#lobby> half a")
    terminal.press(b"xx\x7f\x7f line\r")
    await terminal.wait_for("<alice> half a line")
    terminal.press(b"\x04")
    assert await terminal.ended == 0


@pytest.mark.full
async def test_ctrl_c_prints_the_draft_and_exits_with_status_130(
    served: ServedNode,
) -> None:
    terminal = open_chat(*data_option(served))
    await terminal.wait_for("#lobby> ")
    terminal.press(b"half a")
    await terminal.wait_for("#lobby> half a")
    terminal.press(b"\x03")
    assert await terminal.ended == 130
    assert "Traceback" not in terminal.text
    assert "-- Unsent in #lobby: half a" in terminal.text


@pytest.mark.parametrize("command", ["/jion &club", "/join a,b", "/query nobody"])
async def test_script_stops_if_it_fails_to_switch_rooms(
    served: ServedNode, command: str
) -> None:
    script = f"hello\n{command}\npsst\nand more\n"
    chat = await run("chat", *data_option(served), stdin=script)
    assert chat.status == 1
    assert "not sent" in chat.error_line
    assert chat.lines[-2:] == ["-- Unsent in #lobby: psst", "-- Unsent: and more"]
    assert [message.text for message in served.node.stored_messages] == ["hello"]


@pytest.mark.full
async def test_dumb_terminal_does_not_send_lines_typed_after_a_failed_query_command(
    served: ServedNode,
) -> None:
    terminal = open_chat(*data_option(served), term="dumb")
    terminal.press(b"/query nobody\rpsst\rand more\r")
    await terminal.wait_for("still in #lobby", "-- Unsent: and more")
    terminal.press(b"hello\r")
    await terminal.wait_for("<alice> hello")
    terminal.press(b":q\r")
    assert await terminal.ended == 0
    assert [message.text for message in served.node.stored_messages] == ["hello"]


@pytest.mark.full
async def test_every_piped_line_is_sent_before_the_command_exits(
    served: ServedNode,
) -> None:
    texts = [f"line {number}" for number in range(500)]
    chat = await run("chat", *data_option(served), stdin="\n".join(texts))
    assert (chat.status, chat.errors) == (0, b"")
    assert [message.text for message in served.node.stored_messages] == texts


@pytest.mark.full
@pytest.mark.promise("restarts")
async def test_chat_survives_a_node_restart_without_losing_or_repeating_messages(
    served: ServedNode,
) -> None:
    terminal = open_chat(*data_option(served))
    await terminal.wait_for("#lobby> ")
    served.node.receive_message("lobby", "bob", "before")
    await terminal.wait_for("before")
    await served.frontend.stopService()
    await terminal.wait_for("Reconnecting…")
    served.node.receive_message("lobby", "bob", "meanwhile")
    terminal.press(b"typed meanwhile\r")
    served.frontend = SocketFrontend(ChatApi(served.node), served.path, reactor)
    served.frontend.startService()
    await terminal.wait_for(
        "Reconnected.", "<bob> meanwhile", "<alice> typed meanwhile"
    )
    assert (
        terminal.text.count("<bob> before")
        == terminal.text.count("<bob> meanwhile")
        == 1
    )
    terminal.press(b":q\r")
    assert await terminal.ended == 0


@pytest.mark.full
async def test_user_can_quit_while_waiting_to_reconnect(served: ServedNode) -> None:
    terminal = open_chat(*data_option(served))
    await terminal.wait_for("#lobby> ")
    await served.frontend.stopService()
    await terminal.wait_for("Reconnecting…")
    terminal.press(b":q\r")
    assert await terminal.ended == 0


async def test_node_options_are_refused_if_a_node_is_already_running(
    served: ServedNode,
) -> None:
    """The options cannot apply to a running node and must not be silently ignored."""
    chat = await run("chat", *data_option(served), "--seed", "host:1", "-l", "x:2")
    assert chat.status == 1
    assert "--seed host:1 -l x:2" in chat.error_line


@pytest.mark.parametrize(
    ("options", "expected_error", "status"),
    [
        (["--listen", "non:sense"], "HOST:PORT", 2),
        (["--nonsense"], "nonsense", 2),
        (["--listen", "0.0.0.0:0"], "keygen", 1),
    ],
    ids=["invalid-value", "unknown-option", "missing-key"],
)
async def test_node_that_fails_to_start_reports_its_error_and_exit_status(
    tmp_path: Path, options: list[str], expected_error: str, status: int
) -> None:
    """The reported error must be the new one, not an older entry in the node's log."""
    log = tmp_path / "node.log"
    log.write_text("an old failure\n", encoding="ascii")
    chat = await run("chat", "--data", str(tmp_path), *options)
    assert (chat.status, chat.output) == (status, b"")
    assert expected_error in chat.error_line
    assert log.read_text(encoding="utf-8").startswith("an old failure\n")


async def test_data_directory_that_cannot_be_created_is_reported(
    tmp_path: Path,
) -> None:
    (tmp_path / "file").write_text("in the way", encoding="ascii")
    chat = await run("chat", "--data", str(tmp_path / "file" / "data"))
    assert chat.status == 1
    assert str(tmp_path / "file") in chat.error_line


def press_keys(terminal: PtyCommand, keys: bytes) -> None:
    terminal.press(keys)


def send_signal(terminal: PtyCommand, signal_number: int) -> None:
    terminal.transport.signalProcess(signal_number)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("interrupt", "argument", "status"),
    [
        (press_keys, b"\x03", 130),
        (send_signal, signal.SIGTERM, 128 + signal.SIGTERM),
        (send_signal, signal.SIGHUP, 128 + signal.SIGHUP),
    ],
    ids=["ctrl-c", "sigterm", "sighup"],
)
async def test_background_node_stops_after_the_chat_is_interrupted(
    tmp_path: Path,
    interrupt: Callable[[PtyCommand, Any], None],
    argument: Any,
    status: int,
) -> None:
    """The case of a normal exit is covered by tests/e2e/chat/test_chat_command.py."""
    data_dir = tmp_path / "me"
    terminal = open_chat(
        "--data", str(data_dir), "--listen", "127.0.0.1:0", "--name", "me"
    )
    await terminal.wait_for(" on me. ", "#lobby> ")
    (node_pid,) = child_pids(terminal.transport.pid)
    assert (data_dir / "node.log").stat().st_mode & 0o777 == 0o600
    interrupt(terminal, argument)
    assert await terminal.ended == status
    await wait_until(lambda: not is_running(node_pid))
    assert not (data_dir / "api.sock").exists()
    assert "Traceback" not in terminal.text
