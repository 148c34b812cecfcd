"""
Serve ``/metrics`` for Prometheus, and ``/livez`` and ``/readyz`` for health probes.

These clients cannot log in, so the frontend is read-only and has a port of its own.

Neither probe depends on the state of the cluster. If it did, an orchestrator would
restart or remove the minority side of a partition, which has to keep running.
"""

from __future__ import annotations

from functools import partial
from http import HTTPStatus
from typing import Any

from prometheus_client import PROCESS_COLLECTOR, generate_latest
from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.http import (
    INVALID_HOST,
    AnonymousHttpFactory,
    host_headers,
    is_local_host,
    send_response,
    send_text,
)
from gossipchat.server.listening import listen_for_frontend
from gossipchat.server.preauth_limits import SlotLimits, TlsRefusals

log = Logger()

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8"

METRICS_LIMITS = SlotLimits(anonymous=32, deadline=30.0)

PATHS = (b"/metrics", b"/livez", b"/readyz")
"""The paths that are served, which are stable."""


class MetricsFrontend(Service):
    """
    Serve metrics and health probes while the service is running.

    Args:
        node: The local node.
        endpoint: A Twisted server endpoint such as ``tcp:9746``, which listens on
            loopback unless it includes ``interface=``.
        reactor: The reactor.
        addresses: Where the usual port is saved.
    """

    def __init__(
        self,
        node: RunningMember,
        endpoint: str,
        reactor: INodeReactor,
        addresses: FrontendAddresses,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._reactor = reactor
        self._addresses = addresses
        self._factory = AnonymousHttpFactory(
            "metrics server", self._handle_request, METRICS_LIMITS, reactor
        )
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
            addresses=self._addresses,
            on_fallback=lambda text: log.warn("{text}", text=text),
            refusals=TlsRefusals("metrics server", self._node),
        )
        address: Any = self._port.getHost()
        scheme = "https" if self._endpoint.startswith("ssl:") else "http"
        host = f"[{address.host}]" if ":" in address.host else address.host
        self._node.frontends["metrics"] = f"{scheme}://{host}:{address.port}/metrics"

    def stopService(self) -> Deferred[Any]:
        """Abort the open connections and stop listening."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._factory.slots.abort_all()
        return maybeDeferred(self._port.stopListening)

    async def respond(self, method: bytes, path: bytes) -> tuple[HTTPStatus, str]:
        """Return the status and body of the response to a request."""
        if path not in PATHS:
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

    def _handle_request(self, request: Any) -> None:
        # On loopback, the port is meant to be private, so a website must not be able to
        # read it through DNS rebinding. Elsewhere, scrapers can use any name.
        is_private = is_loopback(self._port.getHost().host)
        if is_private and not all(map(is_local_host, host_headers(request))):
            send_text(request, HTTPStatus.FORBIDDEN, INVALID_HOST)
            return
        disconnected = request.notifyFinish()
        responding = Deferred.fromCoroutine(self.respond(request.method, request.path))
        disconnected.addErrback(lambda _: responding.cancel())
        responding.addCallbacks(
            partial(_send_result, request), partial(_handle_failure, request)
        )

    async def _read_metrics(self) -> tuple[HTTPStatus, str]:
        process_metrics = generate_latest(PROCESS_COLLECTOR).decode()
        return HTTPStatus.OK, await self._node.health.metrics() + process_metrics

    async def _check_readiness(self) -> tuple[HTTPStatus, str]:
        status = await self._node.health.status()
        if status.is_leaving:
            return HTTPStatus.SERVICE_UNAVAILABLE, "this node is leaving\n"
        if not status.storage.ok:
            reason = "cannot write to disk; run `gossipchat status` for details\n"
            return HTTPStatus.SERVICE_UNAVAILABLE, reason
        return HTTPStatus.OK, "ok\n"


def _send_result(request: Any, result: tuple[HTTPStatus, str]) -> None:
    status, text = result
    request.setResponseCode(status.value)
    request.setHeader(b"allow", b"GET, HEAD")
    send_response(request, CONTENT_TYPE, text.encode())


def _handle_failure(request: Any, failure: Failure) -> None:
    if not isinstance(failure.value, CancelledError):
        log.failure("could not respond to a metrics request", failure=failure)
        request.loseConnection()
