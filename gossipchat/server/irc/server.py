"""
The service that listens for IRC clients.

Most nodes never have one, so the rest of the gateway is imported when the port opens.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from OpenSSL.crypto import Error as CryptoError
from OpenSSL.SSL import Error as SslError
from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IListeningPort
from twisted.logger import Logger

from gossipchat.api.warnings import PORT_CHANGED
from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.node.services.people.accounts import SessionKind
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.server.data_files import IRC_CERTIFICATE_FILE
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.listening import listen_for_frontend
from gossipchat.server.preauth_limits import (
    ConnectionSlots,
    FrontendFactory,
    SlotLimits,
    TlsRefusals,
)

if TYPE_CHECKING:
    from twisted.internet.ssl import CertificateOptions

    from gossipchat.server.irc.client import Gateway

log = Logger()

DEFAULT_PORT = 6667

IRC_LIMITS = SlotLimits(anonymous=256, authenticated=256, deadline=60.0)
"""The limits on connections before and after signing in."""


class IrcFrontend(Service):
    """
    Serve IRC clients, if an endpoint is configured or anyone has an IRC password.

    Args:
        node: The local node.
        endpoint: A Twisted server endpoint such as ``tcp:6667``, which listens on
            loopback unless it includes ``interface=``. None means port 6667, or a free
            port if that one is taken.
        reactor: The reactor.
        addresses: Where the usual port is saved.
    """

    def __init__(
        self,
        node: ChatNode,
        endpoint: str | None,
        reactor: INodeReactor,
        addresses: FrontendAddresses,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._reactor = reactor
        self._addresses = addresses
        self._port: IListeningPort | None = None
        self._gateway: Gateway | None = None
        self._tls_options: CertificateOptions | None = None

    def startService(self) -> None:
        """
        Open the port if it is needed. Without an endpoint, a failure is only logged.

        Raises:
            RefusedError: The configured endpoint is invalid or unavailable.
        """
        super().startService()  # type: ignore[no-untyped-call]
        self._node.open_irc_port = self._open_port
        sessions = self._node.accounts.sessions()
        if self._endpoint is not None:
            self._open_port()
        elif any(session.kind is SessionKind.IRC for session in sessions):
            try:
                self._open_port()
            except RefusedError as exc:
                log.warn("could not open the IRC port: {error}", error=str(exc))

    def stopService(self) -> Deferred[None]:
        """Disconnect every client and stop listening."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._node.open_irc_port = None
        if self._gateway is not None:
            self._gateway.stop()
        if self._port is None:
            return succeed(None)
        stopping = maybeDeferred(self._port.stopListening)
        self._port = None
        return stopping.addCallback(lambda _: None)

    def _open_port(self) -> None:
        from gossipchat.server.irc.client import Gateway
        from gossipchat.server.irc.connection import IrcConnection

        if self._port is not None:
            return
        self._gateway = self._gateway or Gateway(self._node, self._reactor, wall_ms)
        refusals = TlsRefusals("IRC gateway", self._node.member)
        slots = ConnectionSlots(IRC_LIMITS, self._reactor, refusals=refusals)
        connect = partial(IrcConnection, self._gateway, slots, self._get_tls_options)
        self._port = listen_for_frontend(
            self._reactor,
            FrontendFactory("IRC gateway", connect),
            frontend="irc",
            endpoint=self._endpoint,
            default_port=DEFAULT_PORT,
            refusals=refusals,
            addresses=self._addresses,
            on_fallback=lambda text: self._node.member.warnings.add(
                PORT_CHANGED.problem(text, subject="irc")
            ),
        )
        address: Any = self._port.getHost()
        host = f"[{address.host}]" if ":" in address.host else address.host
        self._node.member.frontends["irc"] = f"{host}:{address.port}"
        if not is_loopback(address.host):
            self._prepare_certificate()

    def _prepare_certificate(self) -> None:
        """Create the certificate now, so that people can be shown its fingerprint."""
        from gossipchat.server.tls import fingerprint_of

        try:
            fingerprint = fingerprint_of(self._get_tls_options())
            self._node.irc_fingerprint = fingerprint.replace(":", "").lower()
        except (OSError, ValueError, StorageError, SslError, CryptoError) as exc:
            log.warn("could not load the IRC certificate: {error}", error=str(exc))

    def _get_tls_options(self) -> CertificateOptions:
        from gossipchat.server.tls import (
            certificate_of,
            expiry_problems,
            load_tls_options,
        )

        if self._tls_options is None:
            self._tls_options = load_tls_options(
                self._node.member.files, IRC_CERTIFICATE_FILE
            )
            certificate = certificate_of(self._tls_options)
            self._node.member.warnings.add_source(
                lambda: expiry_problems(
                    certificate, IRC_CERTIFICATE_FILE.name, wall_ms()
                )
            )
        return self._tls_options
