"""`gossipchat chat` in a terminal, in a pipe, and with a node of its own."""

import re
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from twisted.internet import reactor
from twisted.internet.defer import Deferred

from gossipchat.frontends.socket import SocketFrontend
from tests.e2e.harness import child_pids, is_running
from tests.integration.support import wait_until
from tests.unit.cli.builders import ENVIRONMENT, GOSSIPCHAT, Command, run
from tests.unit.frontends.conftest import ServedNode

ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Screen(Command):
    """A command in a terminal of its own."""

    @property
    def text(self) -> str:
        """All that has appeared, as a person would read it."""
        return ESCAPES.sub("", self.output.decode("utf-8", "replace"))

    def shows(self, *words: str) -> "Deferred[None]":
        """Fires when all of *words* have appeared."""
        return self.until(lambda: all(word in self.text for word in words))

    def press(self, keys: bytes) -> None:
        self.transport.write(keys)


def open_chat(*words: str, term: str = "xterm") -> Screen:
    """`gossipchat chat --plain` with *words*, at a keyboard."""
    screen = Screen()
    line = [*GOSSIPCHAT, "chat", "--plain", *words]
    environment = {**ENVIRONMENT, "TERM": term, "GOSSIPCHAT_IDLE_TIMEOUT": "1"}
    reactor.spawnProcess(screen, line[0], line, environment, usePTY=True)
    return screen


def data(served: ServedNode) -> tuple[str, str]:
    return "--data", str(served.data_dir)


@pytest.mark.parametrize("term", ["xterm", "dumb"])
async def test_what_is_typed_is_said_and_what_comes_is_shown(
    served: ServedNode, term: str
) -> None:
    """It opens in #lobby with the last lines; the node was there and stays."""
    for number in range(30):
        served.node.receive_message("lobby", "bob", f"line {number:02}")
    screen = open_chat(*data(served), term=term)
    await screen.shows("line 29", "You are alice")
    assert "line 09" not in screen.text and "line 10" in screen.text
    screen.press("grüß dich\r/me waves\r".encode())
    await screen.shows("<alice> grüß dich", "* alice waves")
    served.node.receive_message("garden", "carol", "over here")
    await screen.shows("#garden <carol> over here")
    screen.press(b"/nonsense\r")
    await screen.shows("Unknown command /nonsense")
    screen.press(b":q\r")
    assert await screen.ended == 0
    assert [line.kind for line in list(served.node.stored_messages)[30:]] == [
        "say",
        "emote",
        "say",
    ]
    assert served.node.watchers == 0


async def test_what_is_being_typed_stays_below_what_comes(served: ServedNode) -> None:
    """A line that arrives neither swallows nor sends it."""
    screen = open_chat(*data(served))
    await screen.shows("#lobby> ")
    screen.press(b"half a")
    await screen.shows("#lobby> half a")
    served.node.receive_message("lobby", "bob", "meanwhile")
    await screen.until(lambda: screen.text.endswith("meanwhile\r\n#lobby> half a"))
    screen.press(b"xx\x7f\x7f line\r")
    await screen.shows("<alice> half a line")
    screen.press(b"\x04")
    assert await screen.ended == 0


async def test_ctrl_c_leaves_with_130(served: ServedNode) -> None:
    """Without a traceback, and the terminal is as it was."""
    screen = open_chat(*data(served))
    await screen.shows("#lobby> ")
    screen.press(b"\x03")
    assert await screen.ended == 130
    assert "Traceback" not in screen.text


async def test_a_pipe_is_said_line_by_line_and_its_end_leaves(
    served: ServedNode,
) -> None:
    """All of it, before it leaves."""
    texts = [f"line {number}" for number in range(500)]
    chat = await run("chat", *data(served), stdin="\n".join(texts))
    assert (chat.status, chat.errors) == (0, b"")
    assert [line.text for line in served.node.stored_messages] == texts


async def test_it_outlives_a_restart_of_its_node(served: ServedNode) -> None:
    """What is said meanwhile, at both ends, is there once."""
    screen = open_chat(*data(served))
    await screen.shows("#lobby> ")
    served.node.receive_message("lobby", "bob", "before")
    await screen.shows("before")
    await served.frontend.stopService()
    await screen.shows("Reconnecting…")
    served.node.receive_message("lobby", "bob", "meanwhile")
    screen.press(b"typed meanwhile\r")
    served.frontend = SocketFrontend(served.node, served.path, reactor)
    served.frontend.startService()
    await screen.shows("Reconnected.", "<bob> meanwhile", "<alice> typed meanwhile")
    assert (
        screen.text.count("<bob> before") == screen.text.count("<bob> meanwhile") == 1
    )
    screen.press(b":q\r")
    assert await screen.ended == 0


async def test_who_waits_for_a_node_can_leave(served: ServedNode) -> None:
    """As ever."""
    screen = open_chat(*data(served))
    await screen.shows("#lobby> ")
    await served.frontend.stopService()
    await screen.shows("Reconnecting…")
    screen.press(b":q\r")
    assert await screen.ended == 0


async def test_options_for_a_node_that_runs_already_are_refused(
    served: ServedNode,
) -> None:
    """They would be without effect, and nobody would know."""
    chat = await run("chat", *data(served), "--seed", "host:1", "-l", "x:2")
    assert chat.status == 1
    assert "--seed host:1 -l x:2" in chat.error_line


@pytest.mark.parametrize(
    ("words", "word", "status"),
    [
        (["--listen", "nonsense"], "HOST:PORT", 2),
        (["--nonsense"], "nonsense", 2),
        (["--listen", "0.0.0.0:0"], "keygen", 1),
    ],
    ids=["value", "option", "circumstances"],
)
async def test_a_node_that_can_not_start_says_why(
    tmp_path: Path, words: list[str], word: str, status: int
) -> None:
    """Its own sentence, the one of this start, and its own status."""
    log = tmp_path / "node.log"
    log.write_text("an old failure\n", encoding="ascii")
    chat = await run("chat", "--data", str(tmp_path), *words)
    assert (chat.status, chat.output) == (status, b"")
    assert word in chat.error_line
    assert log.read_text(encoding="utf-8").startswith("an old failure\n")


async def test_a_folder_that_can_not_be_made_is_told(tmp_path: Path) -> None:
    """Before any node is started."""
    (tmp_path / "file").write_text("in the way", encoding="ascii")
    chat = await run("chat", "--data", str(tmp_path / "file" / "data"))
    assert chat.status == 1
    assert str(tmp_path / "file") in chat.error_line


def leave_by_key(screen: Screen, keys: bytes) -> None:
    screen.press(keys)


def leave_by_signal(screen: Screen, number: int) -> None:
    screen.transport.signalProcess(number)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("leave", "how", "status"),
    [
        (leave_by_key, b"\x03", 130),
        (leave_by_signal, signal.SIGTERM, 128 + signal.SIGTERM),
        (leave_by_signal, signal.SIGHUP, 128 + signal.SIGHUP),
    ],
    ids=["ctrl-c", "sigterm", "sighup"],
)
async def test_a_node_of_its_own_ends_after_it(
    tmp_path: Path, leave: Callable[[Screen, Any], None], how: Any, status: int
) -> None:
    """However it is ended, no process stays behind (the e2e tests cover ``:q``)."""
    home = tmp_path / "me"
    screen = open_chat("--data", str(home), "--listen", "127.0.0.1:0", "--name", "me")
    await screen.shows(" on me. ", "#lobby> ")
    (child,) = child_pids(screen.transport.pid)
    assert (home / "node.log").stat().st_mode & 0o777 == 0o600
    leave(screen, how)
    assert await screen.ended == status
    await wait_until(lambda: not is_running(child))
    assert not (home / "api.sock").exists()
    assert "Traceback" not in screen.text
