"""Somebody at a full-screen terminal, with a node in memory and a screen of text."""

import itertools
from collections.abc import Sequence
from typing import Any, cast

from urwid.testing import ScriptedScreen

from gossipchat.client.connection import Client, JsonObject
from gossipchat.errors import NodeStoppedError
from gossipchat.tui.display import FullScreenApp
from gossipchat.tui.full_screen import FullScreenSession
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient


class MemoryClient:
    """A ``Client`` whose node answers at once, unless it is down."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.is_down = False
        self._numbers = itertools.count(1)
        self._waiting: list[JsonObject] = []
        self.reconnect()

    def reconnect(self) -> None:
        self._talker = InMemoryClient(self.node)
        self.hello = self._talker.hello

    def fileno(self) -> int:
        return 0  # nobody waits for it

    @property
    def has_buffered_responses(self) -> bool:
        self._waiting += self._talker.receive()
        return bool(self._waiting)

    def send(self, do: str, **given: object) -> int:
        if self.is_down:
            raise NodeStoppedError("gone")
        number = next(self._numbers)
        said = {key: value for key, value in given.items() if value is not None}
        self._waiting += self._talker.request(number, do, **said)
        return number

    def receive(self) -> list[JsonObject]:
        if self.is_down:
            raise NodeStoppedError("gone")
        answers, self._waiting = [*self._waiting, *self._talker.receive()], []
        return answers

    def latest_message_number(self) -> int:
        return max((line.n for line in self.node.stored_messages), default=0)


class Seat:
    """Alice at her terminal."""

    def __init__(
        self, node: FakeNode | None = None, size: tuple[int, int] = (80, 24)
    ) -> None:
        self.node = node or FakeNode()
        self.client = MemoryClient(self.node)
        self.screen = ScriptedScreen(size=size, inputs=None)
        self._display = FullScreenApp(
            cast(Client, self.client), lambda: None, self.screen
        )
        self.press()

    def press(self, *keys: str) -> None:
        """Press *keys*; then the node's answers come, and the screen is drawn."""
        loop: Any = self._display.loop
        loop.process_input(keys)
        self.look()

    def type(self, text: str) -> None:
        """*text* and Enter."""
        self.press(*text, "enter")

    def look(self) -> None:
        """What has happened meanwhile comes to the screen."""
        self._display.read_responses(is_readable=self.client.is_down)
        self._display.loop.draw_screen()

    def reconnect(self) -> None:
        """The node is up again."""
        self._display.try_reconnect()
        self.look()

    @property
    def talk(self) -> FullScreenSession:
        return self._display.session

    def resize(self, columns: int, rows: int) -> None:
        self.screen.size = columns, rows
        self.press("window resize")

    @property
    def rows(self) -> list[str]:
        """What the screen shows."""
        return [row.rstrip() for row in self.screen.last_text]

    @property
    def said(self) -> Sequence[str]:
        """What stands in the room, without times and empty rows."""
        rows = (row for row in self.rows[1:-2] if row and "─ 2023-" not in row)
        return [row[6:] if row[2:3] == ":" else row for row in rows]

    @property
    def bar(self) -> str:
        """The rooms, and how the cluster is."""
        return " ".join(self.rows[-2].split())

    @property
    def input(self) -> str:
        """The last row."""
        return self.rows[-1]
