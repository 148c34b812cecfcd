"""A face on a socket, or on nothing at all, with a node in memory behind it."""

import json
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from gossipchat.api.connection import ApiConnection
from gossipchat.types import EntryId
from tests.fakes import FakeNode

Message = dict[str, Any]


class StalledNode(FakeNode):
    """A node that takes its time: what is said waits in ``unanswered``."""

    def __init__(self) -> None:
        super().__init__()
        self.pending_sends: list[Deferred[EntryId]] = []

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        said: Deferred[EntryId] = Deferred()
        self.pending_sends.append(said)
        return said


class InMemoryClient:
    """A client without a socket: sends lines, and has what came back as objects."""

    def __init__(self, node: FakeNode) -> None:
        self.transport = StringTransport()
        self.now_ms = 1_700_000_000_000
        self.clock = Clock()
        self.connection = ApiConnection(node, lambda: self.now_ms, self.clock)
        self.connection.makeConnection(self.transport)  # type: ignore[no-untyped-call]
        self.hello = self.receive()[0]

    def send_raw(self, line: bytes) -> list[Message]:
        """Send *line* as it is; what came back."""
        self.feed(line + b"\n")
        return self.receive()

    def feed(self, piece: bytes) -> None:
        """*piece* comes in, however many lines that is."""
        self.connection.dataReceived(piece)  # type: ignore[no-untyped-call]

    def request(self, number: int, do: str, **given: object) -> list[Message]:
        """Ask for *do*; what came back at once."""
        return self.send_raw(
            json.dumps({"v": 1, "id": number, "do": do, **given}).encode()
        )

    def receive(self) -> list[Message]:
        """What has come since the last look, in as many turns as it took."""
        while self.clock.getDelayedCalls():
            self.clock.advance(0)
        return self.receive_now()

    def receive_now(self) -> list[Message]:
        """What has come without another turn of the reactor."""
        text = self.transport.value().decode()
        self.transport.clear()
        return [json.loads(line) for line in text.splitlines()]

    def pause_reading(self) -> None:
        """The client reads no more: the transport says so."""
        self.producer.pauseProducing()

    def resume_reading(self) -> list[Message]:
        """It reads; what came then."""
        self.producer.resumeProducing()
        return self.receive()

    def disconnect(self) -> None:
        """The client is gone."""
        from twisted.internet.error import ConnectionDone
        from twisted.python.failure import Failure

        self.connection.connectionLost(Failure(ConnectionDone()))

    @property
    def producer(self) -> Any:
        return self.transport.producer


def node_with_messages(*texts: str) -> FakeNode:
    """A node that has heard *texts* in the lobby."""
    node = FakeNode()
    for text in texts:
        node.receive_message("lobby", "bob", text)
    return node


def texts(messages: list[Message]) -> list[str]:
    return [message["item"]["text"] for message in messages if "item" in message]


def numbered_texts(count: int) -> list[str]:
    return [f"line {number}" for number in range(count)]
