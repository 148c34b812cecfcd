"""
Simulated TCP streams that carry one request and one response, such as a push/pull.

Lost segments are retransmitted with exponential backoff. A host whose process is dead
refuses the connection, and a host that is powered off does not respond. If the process
is paused, the kernel accepts the connection and the process responds when it resumes.
Once the accept queue of a paused process is full, its host stops responding too.
"""

from collections.abc import Callable
from enum import Enum
from functools import partial

from testbed.simulator.host import Host

SYN_RETRY_DELAY = 1.0
"""Seconds until a lost handshake segment is first retransmitted."""

RETRANSMIT_DELAY = 0.2
"""Seconds until a lost segment of an established connection is first retransmitted."""


class StreamError(Enum):
    """The reason that a stream request did not get a response."""

    REFUSED = "refused"
    TIMED_OUT = "timed out"
    """The connection was never accepted."""
    SILENT = "silent"
    """The connection was accepted, but no response arrived in time."""
    CLOSED = "closed"


def send_request(
    client: Host,
    server: Host | None,
    message: object,
    *,
    size: int,
    timeout: float,
    callback: Callable[[object], None],
) -> None:
    """
    Open a stream and send a request over it.

    Args:
        client: The host that opens the stream.
        server: The host to connect to, or None if no host has the address.
        message: The request.
        size: The size of the request in bytes.
        timeout: Seconds to wait for the response.
        callback: Called once with the response or a ``StreamError``, unless the
            client's process exits first.
    """
    if server is None:
        client.call_later(timeout, partial(callback, StreamError.TIMED_OUT))
    else:
        _Stream(client, server, message, size, callback).open(timeout)


class _Stream:
    """One TCP request and response. Each arriving segment triggers the next step."""

    def __init__(
        self,
        client: Host,
        server: Host,
        message: object,
        size: int,
        callback: Callable[[object], None],
    ) -> None:
        self._client = client
        self._server = server
        self._message = message
        self._size = size
        self._callback = callback
        self._network = client.network
        self._client_generation = client.generation
        self._is_connected = False
        self._is_finished = False

    def open(self, timeout: float) -> None:
        self._client.call_later(timeout, self._time_out)
        network = self._network
        if network.rejects(self._client.name, self._server.name):
            round_trip = network.sample_delay() + network.sample_delay()
            refuse = partial(self._response_arrived, StreamError.REFUSED)
            network.scheduler.call_later(round_trip, refuse)
        else:
            self._send(self._client, SYN_RETRY_DELAY, self._syn_arrived, is_syn=True)

    def _time_out(self) -> None:
        error = StreamError.SILENT if self._is_connected else StreamError.TIMED_OUT
        self._finish(error)

    def _syn_arrived(self) -> None:
        if self._server.process is not None:
            if self._server.accept_connection():
                self._send(self._server, SYN_RETRY_DELAY, self._syn_ack_arrived)
        elif self._server.is_up:
            refuse = partial(self._response_arrived, StreamError.REFUSED)
            self._send(self._server, SYN_RETRY_DELAY, refuse)

    def _syn_ack_arrived(self) -> None:
        if not self._is_finished:
            self._is_connected = True
            self._client.stream_bytes += self._size
            self._send(self._client, RETRANSMIT_DELAY, self._request_arrived)

    def _request_arrived(self) -> None:
        process = self._server.process
        if process is not None:
            self._server.call_when_running(
                partial(
                    process.stream_received, self._client, self._message, self._reply
                )
            )
        elif self._server.is_up:
            self._reply(StreamError.CLOSED, 0)

    def _reply(self, response: object, size: int) -> None:
        self._server.stream_bytes += size
        on_arrival = partial(self._response_arrived, response)
        self._send(self._server, RETRANSMIT_DELAY, on_arrival)

    def _response_arrived(self, response: object) -> None:
        self._client.call_when_running(partial(self._finish, response))

    def _finish(self, result: object) -> None:
        if self._is_client_waiting():
            self._is_finished = True
            self._callback(result)

    def _send(
        self,
        source: Host,
        retry_delay: float,
        on_arrival: Callable[[], None],
        *,
        is_syn: bool = False,
    ) -> None:
        """Send a segment, and retransmit it for as long as the client is waiting."""
        if not self._is_client_waiting():
            return
        network = self._network
        target = self._server if source is self._client else self._client
        delivers = network.delivers_packet if is_syn else network.delivers_segment
        if delivers(source.name, target.name):
            delay = network.sample_delay(source.name, target.name)
            network.scheduler.call_later(delay, on_arrival)
        else:
            retry = partial(
                self._send, source, 2 * retry_delay, on_arrival, is_syn=is_syn
            )
            network.scheduler.call_later(retry_delay, retry)

    def _is_client_waiting(self) -> bool:
        is_same_process = self._client.generation == self._client_generation
        return is_same_process and not self._is_finished
