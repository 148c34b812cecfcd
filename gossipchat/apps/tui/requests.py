"""Track the terminal UI's API requests and dispatch the responses to callbacks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct

from gossipchat.api import schema
from gossipchat.apps.tui.notices import ErrorNotice, notice
from gossipchat.base.errors import GossipChatError, NodeStoppedError
from gossipchat.client.connection import ApiResponse

ResultT = TypeVar("ResultT", bound=schema.Result)

Send = Callable[[schema.Request, int | None], int]
"""A function that sends a request and returns its ID, like ``Client.send_dated``."""


def _ignore(*arguments: object) -> None:
    pass


class PendingRequest(Struct, frozen=True, eq=False, kw_only=True):
    """A request that has not completed yet, with the callbacks for its responses."""

    request: schema.Request
    on_result: Callable[[Any], object] = _ignore
    """Called with the result, or with each item of a stream."""
    on_end: Callable[[GossipChatError | None], object] = _ignore
    is_subscription: bool = False
    written_ms: int | None = None
    """When the user entered the request's text, in Unix milliseconds."""


class PendingRequests:
    """
    The requests that are waiting for a response.

    Args:
        send: Sends a request to the node.
        show: Displays a notice about a request that has failed.
    """

    def __init__(self, send: Send, show: Callable[[str], None]) -> None:
        self._send = send
        self._show = show
        self._in_flight: dict[int, PendingRequest] = {}

    @property
    def pending_count(self) -> int:
        """The number of incomplete requests, excluding subscriptions."""
        return sum(not pending.is_subscription for pending in self._in_flight.values())

    def call(
        self,
        request: schema.SingleRequest[ResultT] | schema.StreamRequest[ResultT],
        failure_text: str,
        on_result: Callable[[ResultT], object] = _ignore,
        on_end: Callable[[], object] = _ignore,
        *,
        is_subscription: bool = False,
    ) -> PendingRequest:
        """
        Send a request, and display a notice if it fails.

        Args:
            request: The request.
            failure_text: The text to display before the node's reason for a failure.
            on_result: Called with the result, or with each item of a stream.
            on_end: Called last, even if the request has failed.
            is_subscription: Whether the request is a stream that does not end.
        """

        def finish(error: GossipChatError | None) -> None:
            if error is not None:
                self._show(ErrorNotice(notice(f"{failure_text} ({error})")))
            on_end()

        pending = PendingRequest(
            request=request,
            on_result=on_result,
            on_end=finish,
            is_subscription=is_subscription,
        )
        self.submit(pending)
        return pending

    def subscribe(
        self,
        request: schema.StreamRequest[ResultT],
        on_item: Callable[[ResultT], object],
    ) -> PendingRequest:
        """Follow a stream. The subscription is renewed after a reconnect."""
        failure_text = "The screen is no longer up to date; restart the chat"
        return self.call(request, failure_text, on_item, is_subscription=True)

    def submit(self, pending: PendingRequest) -> None:
        """
        Send a request. Errors go to its callbacks and are not displayed automatically.
        """
        try:
            request_id = self._send(pending.request, pending.written_ms)
        except NodeStoppedError:
            # The event loop will notice the disconnect on its next read. Store the
            # request under an unused ID so that ``resume`` sends it.
            request_id = min([0, *self._in_flight]) - 1
        self._in_flight[request_id] = pending

    def discard(self, pending: PendingRequest | None) -> None:
        """Ignore any further responses to a request. The node is not notified."""
        self._in_flight = {
            request_id: other
            for request_id, other in self._in_flight.items()
            if other is not pending
        }

    def resume(self, log_in: Callable[[], None]) -> None:
        """Call ``log_in`` on a new connection, then resend the incomplete requests."""
        incomplete = self._in_flight
        self._in_flight = {}
        log_in()
        for pending in incomplete.values():
            self.submit(pending)

    def handle_response(self, response: ApiResponse) -> None:
        """Pass a response to its request's callbacks."""
        if response.request_id is None or response.request_id not in self._in_flight:
            return
        pending = self._in_flight[response.request_id]
        if response.is_last:
            del self._in_flight[response.request_id]
        if response.result is not None:
            pending.on_result(response.result)
        if response.is_last:
            pending.on_end(response.error)
