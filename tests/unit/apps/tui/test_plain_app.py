"""Tests for the plain mode's event loop, with a fake client and a fake terminal."""

import socket
from collections.abc import Iterable
from typing import cast

from gossipchat.apps.tui.plain import PlainApp, PlainTerminal
from gossipchat.client.connection import Client
from tests.fakes import FakeNode
from tests.unit.apps.tui.session_driver import FakeClient


class ScriptedTerminal:
    """A fake ``PlainTerminal`` that reads a script from a socket."""

    has_keyboard = False
    is_interactive = False
    can_edit = False

    def __init__(self, source: socket.socket) -> None:
        self._source = source
        self.lines: list[str] = []

    def fileno(self) -> int:
        return self._source.fileno()

    def read(self) -> bytes:
        return self._source.recv(1024)

    def print_lines(self, lines: Iterable[str]) -> None:
        self.lines += lines


class PolledClient(FakeClient):
    """A ``FakeClient`` that can be polled, with a socket that is never readable."""

    def __init__(self, node: FakeNode, idle: socket.socket) -> None:
        super().__init__(node)
        self._idle = idle

    def fileno(self) -> int:
        return self._idle.fileno()


def test_backlog_and_the_messages_of_a_script_are_printed() -> None:
    node = FakeNode()
    node.receive_message("lobby", "bob", "earlier")
    source, script = socket.socketpair()
    with source, script:
        script.sendall(b"hello\n")
        script.shutdown(socket.SHUT_WR)
        terminal = ScriptedTerminal(source)
        client = PolledClient(node, idle=script)

        PlainApp(cast(Client, client), cast(PlainTerminal, terminal)).run()

    output = "\n".join(terminal.lines)
    assert "<bob> earlier" in output
    assert "<alice> hello" in output
