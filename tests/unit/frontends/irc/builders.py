"""IRC clients without sockets, at a node in memory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.task import Clock

from gossipchat.frontends.irc.client import IrcClient
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.connection import COMMANDS, open_network
from gossipchat.node.api import ChatMessage, Unsubscribe
from tests.fakes import FakeNode


class Threads(Clock):
    """A reactor whose threads do all at once."""

    def getThreadPool(self) -> Threads:
        return self

    def callFromThread(self, call: Callable[..., Any], *given: Any) -> None:
        call(*given)

    def callInThreadWithCallback(
        self, done: Callable[[bool, Any], None], call: Callable[..., Any], *given: Any
    ) -> None:
        done(True, call(*given))


class SlowNode(FakeNode):
    """As real nodes do, it answers who said a line before it shows that to all."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = Threads()

    def watch(self, kind: type, watcher: Callable[[Any], None]) -> Unsubscribe:
        """See ``ChatNode``."""

        def later(line: ChatMessage) -> None:
            self.clock.callLater(0, watcher, line)

        return super().watch(kind, later if kind is ChatMessage else watcher)


class Server:
    """The face over a node, whose time moves with ``pass_time`` alone."""

    def __init__(self, settings: IrcSettings | None = None) -> None:
        self.node = node = SlowNode()
        self.clock = node.clock
        settings = settings or IrcSettings(server_name="irc.test")
        now = lambda: node.wall_ms  # noqa: E731
        self.network = open_network(node, settings, None, self.clock, now)

    def pass_time(self, seconds: float = 0.0) -> None:
        """What is due is done, and what follows from it."""
        self.clock.advance(seconds)
        for _ in range(20):
            self.clock.advance(0)

    def hear(self, nick: str, text: str) -> None:
        """Somebody at another node says *text* in #lobby."""
        self.node.receive_message("#lobby", nick, text)
        self.pass_time()

    def client(self, nick: str, *capabilities: str) -> Person:
        """Somebody who is registered."""
        person = Person(self)
        person.say(f"CAP REQ :{' '.join(capabilities)}") if capabilities else None
        person.say(f"NICK {nick}", f"USER {nick} 0 * :{nick}", "CAP END")
        person.heard()
        return person


class Person:
    """A client; also its wire."""

    def __init__(self, server: Server, trusted: bool = True) -> None:
        self.secure = self.trusted = trusted
        self.unread = 0
        self.is_paused = self.is_closed = False
        self._server = server
        self._heard: list[str] = []
        self.client = IrcClient(server.network, self, COMMANDS)
        server.network.clients.add(self.client)

    def say(self, *lines: str) -> list[str]:
        """Send *lines*; what it has heard since it was asked last."""
        for line in lines:
            self.client.received(line.encode())
        self._server.pass_time()
        return self.heard()

    def heard(self) -> list[str]:
        """What came since this was called last."""
        heard, self._heard = self._heard, []
        return heard

    def send(self, line: bytes) -> None:
        self._heard.append(line.decode().removesuffix("\r\n"))

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        self.is_paused = False

    def close(self) -> None:
        self.is_closed = True


def commands(lines: list[str]) -> list[Any]:
    """The command of each of *lines*."""
    return [
        line.split(" ")[1] if line[0] == ":" else line.split(" ")[0] for line in lines
    ]
