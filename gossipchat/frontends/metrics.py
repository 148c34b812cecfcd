"""
What ``--metrics`` serves: /metrics for Prometheus, /livez and /readyz for probes.

It has a port of its own and changes nothing, for those who ask can't log in. The two
probes never look at the cluster: an orchestrator would restart or hide the smaller side
of a split, which is the side that must go on.
"""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any

import h11
from prometheus_client import PROCESS_COLLECTOR, generate_latest
from twisted.application.service import Service
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredLock,
    maybeDeferred,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure

from gossipchat.node.api import ChatNode, listen_for_frontend

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

MAX_CONNECTIONS = 32
"""At once. The oldest makes room, so that idle ones can't keep a probe out."""

MAX_REQUEST_BYTES = 8192

LONGEST = 30.0
"""Seconds that a connection may last."""


class MetricsFrontend(Service, Factory[Protocol]):
    """
    Answers from start to stop.

    Args:
        endpoint: where, as Twisted writes it (``tcp:9746``); on this machine alone
            unless it says ``interface=``.
        folder: the node's.
    """

    noisy = False

    def __init__(
        self, node: ChatNode, endpoint: str, data_dir: Path, reactor: Any
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._folder = data_dir
        self._reactor = reactor
        self._open: dict[Scrape, Any] = {}
        """Each with the timer that ends it, the oldest first."""
        self._turn = DeferredLock()

    def startService(self) -> None:
        """Listen from now on. Raises Refused with a sentence when that can't be."""
        super().startService()  # type: ignore[no-untyped-call]
        self._port = listen_for_frontend(
            self._reactor, self, "metrics", self._endpoint, 0, self._folder
        )
        where: Any = self._port.getHost()
        scheme = "https" if self._endpoint.startswith("ssl:") else "http"
        host = f"[{where.host}]" if ":" in where.host else where.host
        self._node.frontends["metrics"] = f"{scheme}://{host}:{where.port}/metrics"

    def stopService(self) -> Deferred[Any]:
        """Fires when nobody can connect any more."""
        super().stopService()  # type: ignore[no-untyped-call]
        for scrape in list(self._open):
            self._cut(scrape)
        return maybeDeferred(self._port.stopListening)

    async def respond(self, method: bytes, path: bytes) -> tuple[HTTPStatus, str]:
        """The status and the text that a request gets."""
        if path not in (b"/metrics", b"/livez", b"/readyz"):
            return HTTPStatus.NOT_FOUND, "there are /metrics, /livez and /readyz\n"
        if method not in (b"GET", b"HEAD"):
            return HTTPStatus.METHOD_NOT_ALLOWED, "this can only be read\n"
        if path == b"/livez":
            return HTTPStatus.OK, "ok\n"
        # One at a time, and to its end even if nobody waits for it any more: questions
        # must not pile up before a disk that hangs.
        await self._turn.acquire()
        looked = Deferred.fromCoroutine(self._look(path))
        answer: Deferred[tuple[HTTPStatus, str]] = Deferred()
        looked.chainDeferred(answer).addBoth(lambda _: self._turn.release())
        return await answer

    async def _look(self, path: bytes) -> tuple[HTTPStatus, str]:
        if path == b"/metrics":
            process = generate_latest(PROCESS_COLLECTOR).decode()
            return HTTPStatus.OK, await self._node.metrics() + process
        status = await self._node.status()
        if status.is_leaving:
            return HTTPStatus.SERVICE_UNAVAILABLE, "this node is leaving\n"
        if not status.store_ok:
            why = "the disk takes nothing; `gossipchat status` says why\n"
            return HTTPStatus.SERVICE_UNAVAILABLE, why
        return HTTPStatus.OK, "ok\n"

    # --- connections --------------------------------------------------------

    def buildProtocol(self, addr: object) -> Protocol:
        return Scrape(self)

    def logPrefix(self) -> str:  # noqa: N802
        """What Twisted's log says is "starting on" the port."""
        return "metrics"

    def opened(self, scrape: Scrape) -> None:
        if len(self._open) >= MAX_CONNECTIONS:
            self._cut(next(iter(self._open)))
        self._open[scrape] = self._reactor.callLater(LONGEST, self._cut, scrape)

    def closed(self, scrape: Scrape) -> None:
        timer = self._open.pop(scrape, None)
        if timer is not None and timer.active():
            timer.cancel()

    def _cut(self, scrape: Scrape) -> None:
        self.closed(scrape)
        scrape.transport.abortConnection()


class Scrape(Protocol):
    """One request and its answer. twisted.web would cost 6 MB, and take any body."""

    transport: Any

    def __init__(self, face: MetricsFrontend) -> None:
        self._face = face
        self._http = h11.Connection(h11.SERVER, MAX_REQUEST_BYTES)
        self._answering: Deferred[None] | None = None

    def connectionMade(self) -> None:
        self._face.opened(self)

    def dataReceived(self, data: bytes) -> None:
        if self._answering is not None:
            return
        self._http.receive_data(data)
        try:
            request = self._http.next_event()
        except h11.RemoteProtocolError:
            self.transport.abortConnection()
            return
        if isinstance(request, h11.Request):
            self._answering = Deferred.fromCoroutine(self._answer(request))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._face.closed(self)
        if self._answering is not None:
            self._answering.cancel()

    async def _answer(self, request: h11.Request) -> None:
        with suppress(CancelledError):
            path = request.target.partition(b"?")[0]
            status, text = await self._face.respond(request.method, path)
            body = text.encode()
            headers = [
                ("Content-Type", CONTENT_TYPE),
                ("Content-Length", str(len(body))),
                ("Allow", "GET, HEAD"),
                ("Connection", "close"),
            ]
            head = h11.Response(
                status_code=status, reason=status.phrase, headers=headers
            )
            self.transport.write(self._http.send(head))
            if request.method != b"HEAD":
                self.transport.write(body)
            self.transport.loseConnection()
