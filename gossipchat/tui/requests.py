"""Track the terminal UI's API requests and dispatch the responses to callbacks."""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.errors import NodeStoppedError
from gossipchat.tui.notices import ErrorNotice, notice

ResponseHandler = Callable[[JsonObject], list[str]]
"""A callback that takes a response or a stream item and returns lines to display."""


def ignore(response: JsonObject) -> list[str]:
    """Discard a response. This is the default ``ResponseHandler``."""
    return []


def new_token() -> str:
    """
    Generate an idempotency token for a request that sends a message.

    If the node stops before it responds, the request is repeated. The token ensures
    that the message is still sent only once.
    """
    return secrets.token_hex(8)


class PendingRequest(Struct, frozen=True, eq=False, kw_only=True):
    """A request that has not completed yet, with the callbacks for its responses."""

    name: str
    fields: JsonObject
    on_item: ResponseHandler
    on_end: ResponseHandler
    is_subscription: bool = False

    @property
    def sends_message(self) -> bool:
        """Whether the request sends a chat message, edit, deletion or reaction."""
        return "token" in self.fields


class PendingRequests:
    """
    The requests that are waiting to be sent or waiting for a response.

    Requests that send a message are issued one at a time. This keeps the messages in
    order even if one of them is rate limited and has to be retried.

    Args:
        send: A function that sends a request and returns its ID (``Client.send``).
    """

    def __init__(self, send: Callable[..., int]) -> None:
        self._send = send
        self._in_flight: dict[int, PendingRequest] = {}
        self._outbox: deque[PendingRequest] = deque()
        self._rate_limited: PendingRequest | None = None
        self.retry_after: float | None = None
        """Seconds to wait before calling ``retry``, or None if no retry is needed."""

    @property
    def pending_count(self) -> int:
        """The number of incomplete requests, excluding subscriptions."""
        in_flight = self._in_flight.values()
        return self._queued_count + sum(not r.is_subscription for r in in_flight)

    @property
    def unsent_count(self) -> int:
        """The number of messages that the node has not yet acknowledged."""
        in_flight = self._in_flight.values()
        return self._queued_count + sum(r.sends_message for r in in_flight)

    @property
    def _queued_count(self) -> int:
        return len(self._outbox) + (self._rate_limited is not None)

    def call(
        self,
        name: str,
        failure_text: str,
        on_result: ResponseHandler = ignore,
        **fields: object,
    ) -> None:
        """
        Send a request that has a single result.

        Args:
            name: The name of the request.
            failure_text: The text to display, along with the node's reason, if the
                request fails.
            on_result: Called with the result if the request succeeds.
            **fields: The fields of the request.
        """

        def on_end(response: JsonObject) -> list[str]:
            if "error" in response:
                return []
            return on_result(response.get("ok", {}))

        self.stream(name, failure_text, ignore, on_end, **fields)

    def stream(
        self,
        name: str,
        failure_text: str,
        on_item: ResponseHandler = ignore,
        on_end: ResponseHandler = ignore,
        **fields: object,
    ) -> PendingRequest:
        """
        Send a request that returns a finite stream of items.

        Args:
            name: The name of the request.
            failure_text: The text to display, along with the node's reason, if the
                request fails.
            on_item: Called with each item.
            on_end: Called with the final response, even if it is an error.
            **fields: The fields of the request.
        """

        def finish(response: JsonObject) -> list[str]:
            if "error" not in response:
                return on_end(response)
            reason = response["error"]["text"]
            error = ErrorNotice(notice(f"{failure_text} ({reason})"))
            return [error, *on_end(response)]

        request = PendingRequest(
            name=name, fields=fields, on_item=on_item, on_end=finish
        )
        self._submit(request)
        return request

    def subscribe(
        self, name: str, on_item: ResponseHandler, **fields: object
    ) -> PendingRequest:
        """Subscribe to a stream. The subscription is renewed after a reconnect."""
        request = PendingRequest(
            name=name,
            fields=fields,
            on_item=on_item,
            on_end=ignore,
            is_subscription=True,
        )
        self._submit(request)
        return request

    def discard(self, request: PendingRequest | None) -> None:
        """Ignore any further responses to a request. The node is not notified."""
        self._in_flight = {
            request_id: other
            for request_id, other in self._in_flight.items()
            if other is not request
        }

    def retry(self) -> None:
        """Resend the request that was rate limited, if there is one."""
        request = self._rate_limited
        self._rate_limited = None
        self.retry_after = None
        if request is not None:
            self._transmit(request)

    def resume(self, log_in: Callable[[], None]) -> None:
        """Call ``log_in`` on a new connection, then resend the incomplete requests."""
        incomplete = self._in_flight
        self._in_flight = {}
        log_in()
        for request in incomplete.values():
            self._transmit(request)

    def handle_response(self, response: JsonObject) -> list[str]:
        """Pass a response to its request's callback and return the lines to display."""
        request_id = response.get("id", 0)
        request = self._in_flight.get(request_id)
        if request is None:
            return []
        if "item" in response:
            return request.on_item(response["item"])

        if not request.is_subscription:
            del self._in_flight[request_id]
        error = response.get("error", {})
        if error.get("kind") == "rate_limited":
            self._rate_limited = request
            self.retry_after = error["retry_after"]
            return []
        if request.sends_message and self._outbox:
            self._transmit(self._outbox.popleft())
        return request.on_end(response)

    def _submit(self, request: PendingRequest) -> None:
        if request.sends_message and self.unsent_count:
            self._outbox.append(request)
        else:
            self._transmit(request)

    def _transmit(self, request: PendingRequest) -> None:
        try:
            request_id = self._send(request.name, **request.fields)
        except NodeStoppedError:
            # The event loop will notice the disconnect on its next read. Store the
            # request under an unused ID so that ``resume`` sends it.
            request_id = min(self._in_flight, default=0) - 1
        self._in_flight[request_id] = request
