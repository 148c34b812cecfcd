"""
Serve ``/metrics`` for Prometheus, and ``/livez`` and ``/readyz`` for health probes.

These clients cannot log in, so the frontend is read-only and has a port of its own.

Neither probe depends on the state of the cluster. If it did, an orchestrator would
restart or remove the minority side of a partition, which has to keep running.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from http import HTTPStatus
from io import BytesIO
from pathlib import Path
from typing import Any

from prometheus_client import PROCESS_COLLECTOR, generate_latest
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, maybeDeferred
from twisted.internet.interfaces import IAddress, IDelayedCall, IReactorTime
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel, Request

from gossipchat.node.api import ChatNode, listen_for_frontend

log = Logger()

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8"

MAX_CONNECTIONS = 32
"""Maximum number of open connections. A new connection evicts the oldest, so that idle
connections cannot lock out a probe."""

MAX_HEADER_BYTES = 8192

CONNECTION_TIMEOUT = 30.0
"""Seconds after which a connection is closed, whether or not it is active."""

_Responder = Callable[[bytes, bytes], Coroutine[Any, Any, tuple[HTTPStatus, str]]]


class MetricsFrontend(Service):
    """
    Serve metrics and health probes while the service is running.

    Args:
        node: The local node.
        endpoint: A Twisted server endpoint such as ``tcp:9746``, which listens on
            loopback unless it includes ``interface=``.
        data_dir: The node's data directory.
        reactor: The reactor.
    """

    def __init__(
        self, node: ChatNode, endpoint: str, data_dir: Path, reactor: Any
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._data_dir = data_dir
        self._reactor = reactor
        self._factory = _MetricsFactory(self.respond, reactor)
        self._query_lock = DeferredLock()

    def startService(self) -> None:
        """
        Start listening.

        Raises:
            RefusedError: The endpoint is invalid or unavailable.
        """
        super().startService()  # type: ignore[no-untyped-call]
        self._port = listen_for_frontend(
            self._reactor,
            self._factory,
            frontend="metrics",
            endpoint=self._endpoint,
            default_port=0,
            data_dir=self._data_dir,
        )
        address: Any = self._port.getHost()
        scheme = "https" if self._endpoint.startswith("ssl:") else "http"
        host = f"[{address.host}]" if ":" in address.host else address.host
        self._node.frontends["metrics"] = f"{scheme}://{host}:{address.port}/metrics"

    def stopService(self) -> Deferred[Any]:
        """Abort the open connections and stop listening."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._factory.abort_all()
        return maybeDeferred(self._port.stopListening)

    async def respond(self, method: bytes, path: bytes) -> tuple[HTTPStatus, str]:
        """Return the status and body of the response to a request."""
        if path not in (b"/metrics", b"/livez", b"/readyz"):
            return HTTPStatus.NOT_FOUND, "not found; try /metrics, /livez or /readyz\n"
        if method not in (b"GET", b"HEAD"):
            return HTTPStatus.METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n"
        if path == b"/livez":
            return HTTPStatus.OK, "ok\n"

        # Queries must not pile up behind a hung disk. They therefore run one at a time,
        # and each holds the lock until it finishes, even if its client disconnects.
        # Awaiting a separate Deferred shields the query from cancellation.
        await self._query_lock.acquire()
        query = self._read_metrics() if path == b"/metrics" else self._check_readiness()
        response: Deferred[tuple[HTTPStatus, str]] = Deferred()
        running = Deferred.fromCoroutine(query)
        running.chainDeferred(response).addBoth(lambda _: self._query_lock.release())
        return await response

    async def _read_metrics(self) -> tuple[HTTPStatus, str]:
        process_metrics = generate_latest(PROCESS_COLLECTOR).decode()
        return HTTPStatus.OK, await self._node.metrics() + process_metrics

    async def _check_readiness(self) -> tuple[HTTPStatus, str]:
        status = await self._node.status()
        if status.is_leaving:
            return HTTPStatus.SERVICE_UNAVAILABLE, "this node is leaving\n"
        if not status.store_ok:
            reason = "cannot write to disk; run `gossipchat status` for details\n"
            return HTTPStatus.SERVICE_UNAVAILABLE, reason
        return HTTPStatus.OK, "ok\n"


class _MetricsFactory(Factory[Protocol]):
    """Limit the number of connections and the lifetime of each."""

    noisy = False

    def __init__(self, respond: _Responder, clock: IReactorTime) -> None:
        self._respond = respond
        self._clock = clock
        self._timeouts: dict[_MetricsChannel, IDelayedCall] = {}
        """The open connections, oldest first, and the timer that will abort each."""

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return _MetricsChannel(self, self._respond)

    def logPrefix(self) -> str:
        """Return the name for Twisted's log line "... starting on PORT"."""
        return "metrics server"

    def add(self, channel: _MetricsChannel) -> None:
        if len(self._timeouts) >= MAX_CONNECTIONS:
            oldest, *_ = self._timeouts
            self._abort(oldest)
        timeout = self._clock.callLater(CONNECTION_TIMEOUT, self._abort, channel)
        self._timeouts[channel] = timeout

    def remove(self, channel: _MetricsChannel) -> None:
        timeout = self._timeouts.pop(channel, None)
        if timeout is not None and timeout.active():
            timeout.cancel()

    def abort_all(self) -> None:
        for channel in list(self._timeouts):
            self._abort(channel)

    def _abort(self, channel: _MetricsChannel) -> None:
        self.remove(channel)
        channel.transport.abortConnection()


class _MetricsChannel(HTTPChannel):
    """An HTTP connection that serves a single request."""

    transport: Any
    requestFactory: Any

    MAX_LENGTH = MAX_HEADER_BYTES
    totalHeadersSize = MAX_HEADER_BYTES

    def __init__(self, connections: _MetricsFactory, respond: _Responder) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._connections = connections
        self.requestFactory = partial(_MetricsRequest, respond)

    def connectionMade(self) -> None:
        super().connectionMade()  # type: ignore[no-untyped-call]
        self._connections.add(self)

    def dataReceived(self, data: bytes) -> None:
        try:
            super().dataReceived(data)  # type: ignore[no-untyped-call]
        except ValueError:
            # HTTPChannel raises this for a Content-Length of thousands of digits.
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._connections.remove(self)
        super().connectionLost(reason)  # type: ignore[no-untyped-call]

    def checkPersistence(self, request: Request, version: bytes) -> bool:
        return False


class _MetricsRequest(Request):
    """An HTTP request whose body is discarded as it arrives."""

    def __init__(
        self, respond: _Responder, channel: HTTPChannel, queued: object
    ) -> None:
        super().__init__(channel, queued)
        self._respond = respond

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()

    def handleContentChunk(self, data: bytes) -> None:
        pass

    def process(self) -> None:
        disconnected = self.notifyFinish()
        responding = Deferred.fromCoroutine(self._respond(self.method, self.path))
        disconnected.addErrback(lambda _: responding.cancel())
        responding.addCallbacks(self._send_response, self._handle_failure)

    def _send_response(self, response: tuple[HTTPStatus, str]) -> None:
        status, text = response
        body = text.encode()
        headers = {
            b"content-type": CONTENT_TYPE,
            b"content-length": b"%d" % len(body),
            b"allow": b"GET, HEAD",
            b"connection": b"close",
        }
        self.setResponseCode(status.value)
        for name, value in headers.items():
            self.responseHeaders.setRawHeaders(name, [value])
        self.write(body)  # type: ignore[no-untyped-call]
        self.finish()  # type: ignore[no-untyped-call]

    def _handle_failure(self, failure: Failure) -> None:
        if not isinstance(failure.value, CancelledError):
            log.failure("could not respond to a metrics request", failure=failure)
            self.loseConnection()  # type: ignore[no-untyped-call]
