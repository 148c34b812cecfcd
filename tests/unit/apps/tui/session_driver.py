"""Connect a session to a fake node, whose responses arrive only when the test asks."""

import itertools
import re

import msgspec

from gossipchat.api import schema
from gossipchat.api.protocol import JsonObject
from gossipchat.apps.tui.plain_session import PlainSession
from gossipchat.base.errors import NodeStoppedError, RateLimitError, RefusedError
from gossipchat.client.connection import ApiResponse
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient

TIME = re.compile(r"^(\d{4}-\d\d-\d\d )?\d\d:\d\d ")


class FakeClient:
    """A fake ``Client`` whose node handles each request at once, unless it is down."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.is_down = False
        self._request_ids = itertools.count(1)
        self._requests_by_id: dict[int, schema.Request] = {}
        self._responses: list[JsonObject] = []
        self._connection = InMemoryClient(node)
        self.hello = msgspec.convert(self._connection.hello, schema.Greeting)

    def disconnect(self) -> None:
        """Drop the connection, along with the responses that have not been read."""
        self.is_down = True
        self._connection.disconnect()
        self._responses = []

    def connect_again(self) -> "FakeClient":
        raise AssertionError("FakeClient cannot open a connection for a file transfer")

    def reconnect(self) -> None:
        self.is_down = False
        self._connection = InMemoryClient(self.node)
        self.hello = msgspec.convert(self._connection.hello, schema.Greeting)

    def fileno(self) -> int:
        return 0  # The event loop never runs, so this is never polled.

    @property
    def has_buffered_responses(self) -> bool:
        if self.is_down:
            return False
        self._responses += self._connection.receive()
        if not self._responses:
            self.node.clock.advance(1)  # The node counts unread messages on a timer.
            self._responses += self._connection.receive()
        return bool(self._responses)

    def send_dated(self, request: schema.Request, written_ms: int | None) -> int:
        self._check_connected()
        request_id = next(self._request_ids)
        self._requests_by_id[request_id] = request
        fields = msgspec.to_builtins(request)
        if written_ms is not None:
            fields["written_ms"] = written_ms
        self._responses += self._connection.request(request_id, **fields)
        return request_id

    def ping(self) -> bool:
        return not self.is_down

    def receive(self) -> list[ApiResponse]:
        self._check_connected()
        responses = self._responses + self._connection.receive()
        self._responses = []
        return [self._decode(response) for response in responses]

    def latest_message_number(self, *, unordered: bool = False) -> int:
        return max((message.n for message in self.node.stored_messages), default=0)

    def _decode(self, response: JsonObject) -> ApiResponse:
        request_id = response["id"]
        if error := response.get("error"):
            assert error["kind"] != "internal", error
            if error["kind"] == "rate_limited":
                limited = RateLimitError(error["text"], error["retry_after"])
                return ApiResponse(request_id=request_id, error=limited)
            return ApiResponse(request_id=request_id, error=RefusedError(error["text"]))
        if "end" in response:
            return ApiResponse(request_id=request_id)
        result_type = self._requests_by_id[request_id].result_type()
        result = msgspec.convert(response.get("ok", response.get("item")), result_type)
        return ApiResponse(
            request_id=request_id, result=result, is_last="ok" in response
        )

    def _check_connected(self) -> None:
        if self.is_down:
            raise NodeStoppedError("the node has stopped")


class SessionDriver:
    """A test driver that simulates Alice using the plain mode."""

    def __init__(self, node: FakeNode | None = None) -> None:
        self.node = node or FakeNode()
        self.client = FakeClient(self.node)
        since = self.client.latest_message_number()
        self.session = PlainSession(self.client.send_dated, since)
        self.session.start()
        self.first_output = self.refresh()

    def type(self, text: str) -> list[str]:
        """Enter a line and return the output."""
        self.session.handle_input(text)
        return self.refresh()

    def receive(self, room: str, text: str) -> list[str]:
        """Deliver a message from Bob and return the output."""
        self.node.receive_message(room, "bob", text)
        return self.refresh()

    def refresh(self) -> list[str]:
        """Handle all responses, and return the new output without its times."""
        while self.client.has_buffered_responses:
            for response in self.client.receive():
                self.session.handle_response(response)
        return [TIME.sub("", line) for line in self.session.take_output()]

    def disconnect(self) -> None:
        self.client.disconnect()
        self.session.handle_disconnect()

    def reconnect(self) -> None:
        self.client.reconnect()
        self.session.resume(self.client.hello)


def stored_texts(node: FakeNode) -> list[str]:
    """Return the text of each message that a node has."""
    return [message.text for message in node.stored_messages]
