"""An IRC server and its clients, running on a fake node without sockets or threads."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet.address import IPv4Address, UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.ssl import CertificateOptions
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from gossipchat.frontends.admission import ConnectionSlots
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.connection import COMMANDS, IrcConnection
from gossipchat.frontends.irc.dispatcher import Dispatcher
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.server import IRC_LIMITS
from gossipchat.node.api import (
    ChatMessage,
    DirectConversation,
    EntryId,
    PrivateRoom,
    Unsubscribe,
)
from tests.fakes import FakeNode
from tests.unit.api.builders import step_timer


class FakeReactor(Clock):
    """A clock with a thread pool that runs its jobs synchronously, unless paused."""

    def __init__(self) -> None:
        super().__init__()
        self._paused_jobs: list[Callable[[], None]] | None = None

    def pause_threads(self) -> None:
        """Queue the thread pool's jobs until ``resume_threads`` is called."""
        self._paused_jobs = []

    def resume_threads(self) -> None:
        """Run the queued jobs."""
        jobs = self._paused_jobs or []
        self._paused_jobs = None
        for job in jobs:
            job()

    def getThreadPool(self) -> FakeReactor:
        return self

    def callFromThread(self, function: Callable[..., Any], *args: Any) -> None:
        function(*args)

    def callInThreadWithCallback(
        self,
        on_result: Callable[[bool, Any], None],
        function: Callable[..., Any],
        *args: Any,
    ) -> None:
        def job() -> None:
            on_result(True, function(*args))

        if self._paused_jobs is None:
            job()
        else:
            self._paused_jobs.append(job)


class AsyncNode(FakeNode):
    """
    A fake node with controllable timing.

    Like a real node, it acknowledges a write before it delivers the message.
    """

    def __init__(self, reactor: FakeReactor) -> None:
        super().__init__()
        self._fake_reactor = reactor
        self.next_write: Deferred[EntryId] | None = None
        """If set, the result of the next call to ``say``."""
        self.next_history_read: Deferred[list[ChatMessage]] | None = None
        """If set, the result of the next call to ``span`` that reads text messages."""
        self.private_view: PrivateRoom | None = None
        """The result of ``private_room``, for every room and account."""

    def watch(self, kind: type, watcher: Callable[[Any], None]) -> Unsubscribe:
        if kind is ChatMessage:
            watcher = partial(self._fake_reactor.callLater, 0, watcher)  # type: ignore[assignment]
        return super().watch(kind, watcher)

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        result = self.next_write
        self.next_write = None
        return result or super().say(room, text, kind, nick, token, tags)

    def span(
        self,
        conversation: str | DirectConversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[ChatMessage]]:
        result = self.next_history_read
        if result is None or "say" not in kinds:
            return super().span(conversation, after, before, limit, oldest, kinds)
        self.next_history_read = None
        return result

    def private_room(self, name: str, account: str) -> PrivateRoom | None:
        return self.private_view


class Server:
    """An IRC network on a fake node. Time passes only when ``advance`` is called."""

    def __init__(self, settings: IrcSettings | None = None) -> None:
        self.reactor = FakeReactor()
        self.node = AsyncNode(self.reactor)
        self.network = Network(
            node=self.node,
            settings=settings or IrcSettings(server_name="irc.test"),
            state_path=None,
            reactor=self.reactor,
            wall_ms=lambda: self.node.wall_ms,
            timer=step_timer(),
        )
        self.slots = ConnectionSlots(IRC_LIMITS, self.reactor)
        self.network.start()

    @property
    def stored_texts(self) -> list[str]:
        """The text of every message that the node has stored."""
        return [message.text for message in self.node.stored_messages]

    def advance(self, seconds: float = 0.0) -> None:
        """Advance the clock, and run any calls that are scheduled as a result."""
        self.reactor.advance(seconds)
        for _ in range(20):
            self.reactor.advance(0)

    def run_one_turn(self) -> None:
        """Run the calls that are due, but not those that they schedule in turn."""
        now = self.reactor.seconds()
        for call in [call for call in self.reactor.calls if call.getTime() <= now]:
            if call.active():
                function, args, kwargs = call.func, call.args, call.kw
                call.cancel()
                function(*args, **kwargs)

    def receive_remote(self, nick: str, text: str) -> None:
        """Deliver a message to #lobby from a user on another node."""
        self.node.receive_message("#lobby", nick, text)
        self.advance()

    def register(self, nick: str, *capabilities: str) -> FakeClient:
        """Connect and register a client, and discard the server's welcome."""
        client = FakeClient(self)
        if capabilities:
            client.send(f"CAP REQ :{' '.join(capabilities)}")
        client.send(f"NICK {nick}", f"USER {nick} 0 * :{nick}", "CAP END")
        return client

    def connect(self) -> tuple[IrcConnection, StringTransport]:
        """Connect the real Twisted protocol to an in-memory transport."""
        transport = StringTransport(peerAddress=UNIXAddress(None))
        slot = self.slots.admit(transport)
        connection = IrcConnection(
            self.network, slot, get_tls_options=CertificateOptions
        )
        connection.makeConnection(transport)  # type: ignore[no-untyped-call]
        return connection, transport


class FakeClient:
    """A client that exchanges lines with the server, and acts as its own transport."""

    def __init__(
        self, server: Server, *, is_owner: bool = True, host: str = "192.0.2.1"
    ) -> None:
        self.is_owner = is_owner
        self.is_secure = is_owner
        self.is_send_buffer_full = False
        self._host = host
        self.is_paused = False
        self.is_closed = False
        self._server = server
        self._received: list[str] = []
        self.slot = server.slots.admit(self)
        self._dispatcher = Dispatcher(server.network, self, COMMANDS)
        self.state = self._dispatcher.client
        """The server's state for this client."""

    def send(self, *lines: str) -> list[str]:
        """Send lines to the server, let it process them, and return ``receive()``."""
        self.feed(*lines)
        self._server.advance()
        return self.receive()

    def feed(self, *lines: str) -> None:
        """Send lines to the server without running the reactor."""
        self._dispatcher.data_received(
            "".join(f"{line}\r\n" for line in lines).encode()
        )

    def stop_reading(self) -> None:
        """Signal that the send buffer is full, as if the client had stopped reading."""
        self.is_send_buffer_full = True

    def continue_reading(self) -> list[str]:
        """Undo ``stop_reading``, and return everything that arrives as a result."""
        self.is_send_buffer_full = False
        self._dispatcher.output_drained()
        self._server.advance()
        return self.receive()

    def receive(self) -> list[str]:
        """Return the lines that have arrived since the previous call."""
        lines = self._received
        self._received = []
        return lines

    def send_lines(self, data: bytes) -> None:
        self._received += data.decode().split("\r\n")[:-1]

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self._host, 50_000)

    def abortConnection(self) -> None:
        self.close()
        self._dispatcher.connection_lost()

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False

    def close(self) -> None:
        self.is_closed = True
        self.slot.release()


def commands(lines: list[str]) -> list[str]:
    """Return the command or numeric of each line. The lines must have no tags."""
    return [line.split(" ")[1 if line.startswith(":") else 0] for line in lines]
