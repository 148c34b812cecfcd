"""
The service that listens for IRC clients.

Many nodes never have an IRC client, so the rest of the frontend is imported and started
only when the first one connects.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

from OpenSSL.crypto import Error as CryptoError
from OpenSSL.SSL import Error as SslError
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import LoopingCall
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.api.irc_settings import CERTIFICATE_FILE
from gossipchat.errors import RefusedError, StoreError
from gossipchat.frontends.admission import (
    ConnectionSlots,
    FrontendFactory,
    Slot,
    SlotLimits,
)
from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.listening import listen_for_frontend
from gossipchat.net.connections import wall_ms
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.config.settings import is_loopback

if TYPE_CHECKING:
    from twisted.internet.ssl import CertificateOptions

    from gossipchat.frontends.irc.network import Network

log = Logger()

DEFAULT_PORT = 6667

IRC_LIMITS = SlotLimits(anonymous=256, authenticated=600, deadline=60.0)
"""The limits on connections before and after registration. A node has up to 500 users,
and many of them reconnect at the same time after a restart."""

SAVE_INTERVAL = 60.0
"""Seconds between writes of the delivery positions to disk."""


class IrcFrontend(Service):
    """
    Serve IRC clients while the service is running.

    Args:
        node: The local node.
        endpoint: A Twisted server endpoint such as ``tcp:6667``, which listens on
            loopback unless it includes ``interface=``. None means port 6667, or a free
            port if that one is taken.
        settings: The ``[irc]`` settings.
        data_dir: The directory for the frontend's state and its TLS certificate.
        reactor: The reactor.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
    """

    def __init__(
        self,
        node: ChatNode,
        endpoint: str | None,
        settings: IrcSettings,
        data_dir: Path,
        reactor: Any,
        wall_ms: Callable[[], int] = wall_ms,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._settings = settings
        self._data_dir = data_dir
        self._reactor = reactor
        self._wall_ms = wall_ms
        self._port: IListeningPort | None = None
        self._slots = ConnectionSlots(IRC_LIMITS, reactor)
        self._network: Network | None = None
        self._waiting: list[_PendingConnection] = []
        """The clients that have connected while the frontend is being imported."""
        self._tls_options: CertificateOptions | None = None
        self._save_loop: LoopingCall | None = None

    def startService(self) -> None:
        """
        Start listening. If no endpoint was configured, a failure is only logged.

        Raises:
            RefusedError: The configured endpoint is invalid or unavailable.
        """
        super().startService()  # type: ignore[no-untyped-call]
        try:
            self._port = listen_for_frontend(
                self._reactor,
                _IrcFactory(self._admit),
                frontend="irc",
                endpoint=self._endpoint,
                default_port=DEFAULT_PORT,
                data_dir=self._data_dir,
            )
        except RefusedError as exc:
            if self._endpoint is not None:
                raise
            log.warn("could not start the IRC server: {error}", error=str(exc))
            return
        address: Any = self._port.getHost()
        host = f"[{address.host}]" if ":" in address.host else address.host
        self._node.member.frontends["irc"] = f"{host}:{address.port}"
        if self._settings.password and not self._settings.guests:
            log.warn("[irc] password has no effect without --irc-guests")
        if not is_loopback(address.host):
            self._prepare_certificate()

    def stopService(self) -> Deferred[None]:
        """Disconnect every client, save the frontend's state and stop listening."""
        super().stopService()  # type: ignore[no-untyped-call]
        if self._save_loop is not None and self._network is not None:
            self._save_loop.stop()
            self._network.stop()
            self._network.save()
        while self._waiting:
            self._waiting.pop().slot.abort()
        if self._port is None:
            return succeed(None)
        stopping = maybeDeferred(self._port.stopListening)
        self._port = None
        return stopping.addCallback(lambda _: None)

    def _prepare_certificate(self) -> None:
        """Create the certificate now, so that people can be shown its fingerprint."""
        try:
            self._get_tls_options()
        except (OSError, ValueError, StoreError, SslError, CryptoError) as exc:
            log.warn("could not load the IRC certificate: {error}", error=str(exc))

    def _admit(self, pending: _PendingConnection) -> None:
        pending.slot = self._slots.admit(pending.transport)
        if self._network is not None:
            self._serve(pending, self._network)
            return
        self._waiting.append(pending)
        if len(self._waiting) == 1:
            # Import in a thread, so that the node keeps responding to probes.
            importing = deferToThreadPool(
                self._reactor,
                self._reactor.getThreadPool(),
                import_module,
                "gossipchat.frontends.irc.connection",
            )
            importing.addCallback(self._start_network)
            importing.addErrback(self._handle_start_failure)

    def _start_network(self, _module: object) -> None:
        from gossipchat.frontends.irc.network import Network

        if not self.running:
            return
        network = Network(
            node=self._node,
            settings=self._settings,
            state_path=self._data_dir / "irc.json",
            reactor=self._reactor,
            wall_ms=self._wall_ms,
        )
        network.start()
        self._network = network
        self._save_loop = LoopingCall(network.save)
        self._save_loop.clock = self._reactor
        self._save_loop.start(SAVE_INTERVAL, now=False)
        while self._waiting:
            self._serve(self._waiting.pop(0), network)

    def _handle_start_failure(self, failure: Failure) -> None:
        log.failure("could not start serving IRC clients", failure=failure)
        while self._waiting:
            self._waiting.pop().slot.abort()

    def _serve(self, pending: _PendingConnection, network: Network) -> None:
        from gossipchat.frontends.irc.connection import IrcConnection

        pending.start(IrcConnection(network, pending.slot, self._get_tls_options))

    def _get_tls_options(self) -> CertificateOptions:
        from gossipchat.frontends.tls import load_tls_options

        if self._tls_options is None:
            self._tls_options = load_tls_options(self._data_dir / CERTIFICATE_FILE)
        return self._tls_options


class _IrcFactory(FrontendFactory):
    def __init__(self, admit: Callable[[_PendingConnection], None]) -> None:
        self._admit = admit

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return _PendingConnection(self._admit)

    def logPrefix(self) -> str:
        """Return the name for Twisted's log line "... starting on PORT"."""
        return "IRC server"


class _PendingConnection(Protocol):
    """
    Pause a connection until the frontend is ready, and then forward its events.

    Args:
        admit: Called when the connection is made. It must set ``slot``, and lead to a
            call to ``start``.
    """

    transport: Any
    slot: Slot

    def __init__(self, admit: Callable[[_PendingConnection], None]) -> None:
        self._admit = admit
        self._received = b""
        self._protocol: Protocol | None = None

    def start(self, protocol: Protocol) -> None:
        """Hand the connection to ``protocol``, unless the client has disconnected."""
        if self.slot.is_released:
            return
        self._protocol = protocol
        protocol.makeConnection(self.transport)
        self.transport.resumeProducing()
        if self._received:
            protocol.dataReceived(self._received)
            self._received = b""

    def connectionMade(self) -> None:
        self.transport.pauseProducing()
        self._admit(self)

    def dataReceived(self, data: bytes) -> None:
        if self._protocol is None:
            # A TLS transport still delivers the records that it read before the pause.
            self._received += data
        else:
            self._protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.slot.release()
        if self._protocol is not None:
            self._protocol.connectionLost(reason)
