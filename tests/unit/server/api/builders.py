"""Helpers for testing the client API without a socket."""

import json
from collections.abc import Callable
from itertools import count
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from gossipchat.api.protocol import JsonObject
from gossipchat.base.types import PersonId
from gossipchat.server.api.chat_api import ChatConnection
from gossipchat.server.api.message_streams import MessageTotals
from gossipchat.server.api.turns import TURN_BUDGET, Pacer
from tests.fakes import FakeNode

STEPS_PER_TURN = 64
"""The approximate number of steps that fit into a turn according to ``step_timer``."""


def step_timer() -> Callable[[], float]:
    """Create a fake timer for a ``Pacer``, so that every step takes the same time."""
    steps = count()
    return lambda: next(steps) * TURN_BUDGET / STEPS_PER_TURN


def stall_requests(node: FakeNode) -> list[Deferred[Any]]:
    """Make a node's send requests hang, and return the Deferreds that complete them."""
    node.driver.stalled = []
    return node.driver.stalled


class FillingTransport(StringTransport):
    """A transport whose buffer can be made to fill up with the next write."""

    producer: Any
    fills_on_next_write = False

    def write(self, data: bytes) -> None:
        super().write(data)  # type: ignore[no-untyped-call]
        if self.fills_on_next_write:
            self.fills_on_next_write = False
            self.producer.pauseProducing()


class InMemoryClient:
    """An API client that is connected to a node through an in-memory transport."""

    def __init__(
        self,
        node: FakeNode,
        totals: MessageTotals | None = None,
        person: PersonId | None = None,
    ) -> None:
        self._call_ids = count(1_000_000)
        self.totals = totals or MessageTotals("test")
        self.transport: Any = FillingTransport()  # type: ignore[no-untyped-call]
        self.now_ms = 1_700_000_000_000
        self.clock = Clock()
        pacer = Pacer(self.clock, step_timer())
        self.connection = ChatConnection(
            node, lambda: self.now_ms, pacer, self.totals, person=person
        )
        self.connection.makeConnection(self.transport)  # type: ignore[no-untyped-call]
        self.hello = self.receive()[0]

    def request(self, request_id: int, do: str, **fields: object) -> list[JsonObject]:
        """Send a request and return the responses that are available immediately."""
        request = {"v": 1, "id": request_id, "do": do, **fields}
        return self.send_raw(json.dumps(request).encode())

    def call(self, do: str, **fields: object) -> JsonObject:
        """Send a request that must succeed, and return its result."""
        (response,) = self._responses_to(do, fields)
        assert "ok" in response, response
        result: JsonObject = response["ok"]
        return result

    def items_of(self, do: str, **fields: object) -> list[JsonObject]:
        """Send a request that must succeed, and return all of its items."""
        responses = self._responses_to(do, fields)
        assert "end" in responses[-1], responses[-1]
        return items(responses)

    def error(self, do: str, **fields: object) -> str:
        """Send a request that must be rejected, and return the error's text."""
        (response,) = self._responses_to(do, fields)
        assert response.get("error", {}).get("kind") not in (None, "internal"), response
        return str(response["error"]["text"])

    def _responses_to(self, do: str, fields: JsonObject) -> list[JsonObject]:
        request_id = next(self._call_ids)
        responses = self.request(request_id, do, **fields)
        return [response for response in responses if response["id"] == request_id]

    def send_raw(self, line: bytes) -> list[JsonObject]:
        """Send a line unchanged, and return the responses."""
        self.feed(line + b"\n")
        return self.receive()

    def feed(self, data: bytes) -> None:
        """Deliver bytes to the node without collecting its responses."""
        self.connection.dataReceived(data)  # type: ignore[no-untyped-call]

    def receive(self) -> list[JsonObject]:
        """Run the reactor until it is idle, and return the new responses."""
        while self.clock.getDelayedCalls():
            self.clock.advance(0)
        return self.receive_now()

    def receive_now(self) -> list[JsonObject]:
        """Return the new responses without running the reactor."""
        text = self.transport.value().decode()
        self.transport.clear()
        return [json.loads(line) for line in text.splitlines()]

    def pause_reading(self) -> None:
        """Signal that the write buffer is full, as if the client stopped reading."""
        self.producer.pauseProducing()

    def resume_reading(self) -> list[JsonObject]:
        """Signal that the write buffer has drained, and return the new responses."""
        self.producer.resumeProducing()
        return self.receive()

    def disconnect(self) -> None:
        self.connection.connectionLost(Failure(ConnectionDone()))

    @property
    def producer(self) -> Any:
        return self.transport.producer


def node_with_messages(*texts: str) -> FakeNode:
    """Create a node that has received the given messages from Bob in #lobby."""
    node = FakeNode()
    for text in texts:
        node.receive_message("lobby", "bob", text)
    return node


def items(responses: list[JsonObject]) -> list[JsonObject]:
    """Extract the stream items from a list of responses."""
    return [response["item"] for response in responses if "item" in response]


def texts(responses: list[JsonObject]) -> list[str]:
    """Extract the text of each chat message from a list of responses."""
    return [item["text"] for item in items(responses)]


def numbered_texts(count: int) -> list[str]:
    return [f"line {number}" for number in range(count)]


def apply(timeline: dict[str, JsonObject], messages: list[JsonObject]) -> None:
    """
    Apply a message from ``tail`` to a client's timeline, as the API docs describe.
    """
    for message in messages:
        current = message.get("updated") if "target" in message else message
        if current is None:
            continue
        quote = current.pop("as_quote", None)
        timeline[current["id"]] = current
        for reply in timeline.values():
            if quote and reply.get("reply_to") == current["id"]:
                reply["quote"] = quote
