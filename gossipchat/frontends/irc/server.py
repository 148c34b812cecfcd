"""
Where IRC clients connect. What they are answered is in ``connection`` and below, which
is loaded when the first one comes: many nodes have no IRC client.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import LoopingCall
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.node.api import ChatNode, RefusedError, listen_for_frontend

if TYPE_CHECKING:
    from twisted.internet.ssl import CertificateOptions

    from gossipchat.frontends.irc.network import Network

log = Logger()

USUAL_PORT = 6667

KEEP_INTERVAL = 60.0
"""Seconds between two looks at what clients have seen, for the disk."""


class IrcFrontend(Service):
    """
    Answers IRC clients from start to stop.

    Args:
        endpoint: where, as Twisted writes it (``tcp:6667``); on this machine alone
            unless it says ``interface=``. None: port 6667, or a free one.
        folder: where is kept what clients have seen, and the key for TLS.
        wall_ms: the machine's clock, in milliseconds since 1970.
    """

    def __init__(
        self,
        node: ChatNode,
        endpoint: str | None,
        settings: IrcSettings,
        data_dir: Path,
        reactor: Any,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._settings = settings
        self._folder = data_dir
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._port: IListeningPort | None = None
        self._network: Network | None = None
        self._waiting: list[Newcomer] | None = None
        """Who came while the rest is loaded; None: nobody has come yet."""
        self._tls: CertificateOptions | None = None
        self._keeping: LoopingCall | None = None

    def startService(self) -> None:
        """Listen from now on. Raises Refused with a sentence when that can't be."""
        super().startService()  # type: ignore[no-untyped-call]
        how = (self._reactor, IrcPort(self), "irc", self._endpoint, USUAL_PORT)
        try:
            self._port = port = listen_for_frontend(*how, self._folder)
        except RefusedError as why:
            if self._endpoint is not None:
                raise
            log.warn("IRC clients can't connect: {why}", why=str(why))
            return
        where: Any = port.getHost()
        host = f"[{where.host}]" if ":" in where.host else where.host
        self._node.frontends["irc"] = f"{host}:{where.port}"

    def stopService(self) -> Deferred[None]:
        """Fires when nobody can connect any more, and all have been told."""
        super().stopService()  # type: ignore[no-untyped-call]
        if self._keeping is not None and self._network is not None:
            self._keeping.stop()
            self._network.stop()
            self._network.replay.keep()
        port, self._port = self._port, None
        if port is None:
            return succeed(None)
        return maybeDeferred(port.stopListening).addCallback(lambda _: None)

    def take_over(self, transport: Any, first: bytes) -> None:
        """Serve a client that has come to another port, where it has said *first*."""
        Newcomer(self, first).makeConnection(transport)  # type: ignore[no-untyped-call]

    def admit(self, newcomer: Newcomer) -> None:
        """Let *newcomer* be served, as soon as all is there for that."""
        if self._network is not None:
            newcomer.begin(self._network, self.tls)
        elif self._waiting is not None:
            self._waiting.append(newcomer)
        else:
            self._waiting = [newcomer]
            pool = self._reactor.getThreadPool()
            loading = deferToThreadPool(self._reactor, pool, _load)
            loading.addCallback(self._loaded).addErrback(self._failed)

    def _loaded(self, _: object) -> None:
        from gossipchat.frontends.irc.connection import open_network

        if not self.running:
            return
        path, what = self._folder / "irc.json", (self._node, self._settings)
        network = open_network(*what, path, self._reactor, self._wall_ms)
        self._network = network
        self._keeping = LoopingCall(network.replay.keep)
        self._keeping.clock = self._reactor
        self._keeping.start(KEEP_INTERVAL, now=False)
        waiting, self._waiting = self._waiting or [], None
        for newcomer in waiting:
            newcomer.begin(network, self.tls)

    def _failed(self, why: Failure) -> None:
        log.failure("IRC clients can't be served", failure=why)
        waiting, self._waiting = self._waiting or [], None
        for newcomer in waiting:
            newcomer.transport.abortConnection()

    def tls(self) -> CertificateOptions:
        """For clients that begin with it."""
        from gossipchat.frontends.irc.connection import tls_options

        if self._tls is None:
            self._tls = tls_options(self._folder / "irc.pem")
        return self._tls


def _load() -> None:
    """In a thread: members are answered meanwhile."""
    import gossipchat.frontends.irc.connection  # noqa: F401


class IrcPort(Factory[Protocol]):
    """Gives each client its connection."""

    noisy = False

    def __init__(self, face: IrcFrontend) -> None:
        self._face = face

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return Newcomer(self._face)

    def logPrefix(self) -> str:  # noqa: N802
        """What Twisted's log says is "starting on" the port."""
        return "the face for IRC clients"


class Newcomer(Protocol):
    """
    A connection that isn't read before there is somebody to answer.

    Args:
        first: what was read of it already.
    """

    transport: Any

    def __init__(self, face: IrcFrontend, first: bytes = b"") -> None:
        self._face = face
        self._first = first
        self._is_gone = False

    def connectionMade(self) -> None:
        self.transport.pauseProducing()
        self._face.admit(self)

    def begin(self, network: Network, tls: Callable[[], CertificateOptions]) -> None:
        """Hand the connection over to who answers it."""
        from gossipchat.frontends.irc.connection import IrcConnection

        if not self._is_gone:
            connection = IrcConnection(network, tls)
            self.transport.protocol = connection
            connection.makeConnection(self.transport)  # type: ignore[no-untyped-call]
            self.transport.resumeProducing()
            if self._first:
                connection.dataReceived(self._first)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_gone = True
