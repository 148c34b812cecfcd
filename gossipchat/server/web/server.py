"""
The service that listens for browsers.

A port that other devices can reach serves both HTTP and HTTPS, and tells them apart by
the first byte. The owner's browser then needs no exception for the self-signed
certificate, and other devices are redirected to HTTPS (see ``site``).

By default the web UI listens only on loopback. To sign in a phone, the owner can open a
second port on all interfaces while the node is running (see ``WebFrontend.open``).

Requests are handled by ``site``, which is imported only when the first browser
connects. Importing it takes 6 MB and a tenth of a second, and most nodes never need it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.api.warnings import PORT_CHANGED, WEB_UI_FAILED
from gossipchat.base.errors import RefusedError, StorageError
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.warnings import Problem
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.cluster.member.async_utils import call_if_overdue, deferred
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.addresses import (
    DOCUMENTATION_ADDRESSES,
    source_address_for,
)
from gossipchat.cluster.member.net.listening import bound_address, listening_reactor
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.server.config.settings import settings_of
from gossipchat.server.data_files import WEB_CERTIFICATE_FILE
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.listening import (
    describe_fallback,
    has_fixed_port,
    listen_for_frontend,
)
from gossipchat.server.preauth_limits import (
    ConnectionSlots,
    FrontendFactory,
    Slot,
    SlotLimits,
    TlsRefusals,
)

if TYPE_CHECKING:
    from twisted.internet.ssl import CertificateOptions

    from gossipchat.server.web.site import WebSite

log = Logger()

DEFAULT_PORT = 8080

DEFAULT_LAN_PORT = 8443


SERVER_PORT = 443
"""The web UI's default port on a team's server."""


TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS connection (RFC 8446, section 5.1)."""

WILDCARD_ADDRESSES = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104
"""Addresses that a server can listen on but a browser cannot connect to, each with the
loopback address that it includes."""

WEB_LIMITS = SlotLimits(anonymous=128, authenticated=64, deadline=30.0)
"""The limits on connections. Each signed-in tab has one authenticated connection, which
is its WebSocket. A connection that only fetches a file remains anonymous."""

SERVER_WEB_LIMITS = SlotLimits(anonymous=128, authenticated=512, deadline=30.0)
"""The limits on a team's server, which may host everyone's phone."""

KEEPALIVE_OPTIONS = {
    "TCP_KEEPIDLE": 20,
    "TCP_KEEPINTVL": 5,
    "TCP_KEEPCNT": 2,
    "TCP_USER_TIMEOUT": 30_000,
}
"""With these, a connection ends 30 seconds after its browser has vanished, or after the
first data that it did not acknowledge or had no room for. The last one is in
milliseconds. A system that lacks one of these options uses its own default."""

SHUTDOWN_GRACE_PERIOD = 1.0
"""Seconds that the service waits at shutdown for browsers to read buffered output."""


class WebFrontend(Service):
    """
    Serve the web UI while the service is running. This implements ``WebAccess``.

    Args:
        node: The local node.
        endpoint: A Twisted server endpoint such as ``tcp:8080``, which listens on
            loopback unless it includes ``interface=``. None means its usual port.
        reactor: The reactor.
        addresses: Where the usual port is saved.
        static: The directory with the web UI's files. Defaults to the packaged one.
        public_url: The address of a reverse proxy in front of the web UI, if any.
    """

    def __init__(
        self,
        node: ChatNode,
        endpoint: str | None,
        reactor: INodeReactor,
        addresses: FrontendAddresses,
        static: Path | None = None,
        public_url: str | None = None,
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._addresses = addresses
        self._reactor = reactor
        self._static = static
        self._public_url = public_url
        self._port: IListeningPort | None = None
        self._lan_port: IListeningPort | None = None
        self._default_url = ""
        self._warnings: dict[str, str] = {}
        self._is_certified = False
        self.is_fixed = False
        limits = SERVER_WEB_LIMITS if node.member.settings.server else WEB_LIMITS
        self._refusals = TlsRefusals("web UI", node.member)
        slots = ConnectionSlots(limits, reactor, refusals=self._refusals)
        self.factory = BrowserFactory(self._load_site, slots)

    def startService(self) -> None:
        """
        Start listening. If no endpoint was configured, a failure is a warning.

        Raises:
            RefusedError: The configured endpoint is invalid or unavailable, or the
                certificate cannot be loaded.
        """
        super().startService()  # type: ignore[no-untyped-call]
        member = self._node.member
        member.warnings.add_source(self._problems)
        # Behind a reverse proxy, a server needs no public port of its own.
        is_public = member.settings.server and self._public_url is None
        try:
            self._port = listen_for_frontend(
                self._reactor,
                self.factory,
                frontend="web",
                endpoint=self._endpoint,
                default_port=SERVER_PORT if is_public else DEFAULT_PORT,
                addresses=self._addresses,
                on_fallback=partial(self._warn, "web"),
                default_interface=member.bound.host if is_public else None,
                refusals=self._refusals,
            )
        except RefusedError as exc:
            if self._endpoint is not None:
                raise
            self._warn("web", f"could not start the web UI: {exc}")
            return

        address: Any = self._port.getHost()
        is_tls_only = (self._endpoint or "").startswith("ssl:")
        if not is_tls_only and not is_loopback(address.host):
            self.factory.tls = self._own_certificate

        self._publish_urls(address, is_tls_only=is_tls_only)
        self._node.web_access = self
        self.is_fixed = self._public_url is not None or not is_loopback(address.host)
        if self._endpoint is None or has_fixed_port(self._endpoint):
            self._warn_if_moved()
        self._reopen()

    @property
    def is_open(self) -> bool:
        """Whether other devices, such as phones, can connect to the web UI."""
        return self.is_fixed or self._lan_port is not None

    @property
    def fingerprint(self) -> str:
        """The SHA-256 hash of the web UI's self-signed TLS certificate, if in use."""
        is_self_signed = not (self._public_url or self._is_certified)
        if self.factory.tls is None or not is_self_signed or not self.is_open:
            return ""
        from gossipchat.server.tls import fingerprint_of

        return fingerprint_of(self.factory.tls)

    def use_certificate(self, name: str, tls: CertificateOptions | None) -> None:
        """
        Serve the web UI under a public name. Open connections are not affected.

        Args:
            name: The domain or IP address for sign-in links.
            tls: An authority's certificate for that name, or None if there is none yet.
        """
        if self._port is None or (tls is None and self.factory.tls is None):
            return
        address: Any = self._port.getHost()
        self._default_url = _url("https", name, address.port)
        self._node.web_url = self._default_url
        self._is_certified = tls is not None
        self.factory.tls = tls or self._own_certificate

    @deferred
    async def open(self) -> None:
        """
        Accept connections from other devices, now and after a restart.

        Raises:
            RefusedError: The certificate cannot be loaded, or no port can be opened.
            StorageError: The choice is in effect, but could not be saved yet.
        """
        self._open_to_lan()
        await self._addresses.file.flush()

    @deferred
    async def close(self) -> None:
        """
        Stop serving the web UI to other devices, and disconnect them.

        Their sign-in sessions remain valid.

        Raises:
            RefusedError: The node's options keep the web UI open.
            StorageError: The choice is in effect, but could not be saved yet.
        """
        if self.is_fixed:
            raise RefusedError(
                "cannot close the web UI to other devices, because --web or --web-url"
                " keeps it open; restart the node without that option"
            )
        self._close_to_lan()
        await self._addresses.file.flush()

    def stopService(self) -> Deferred[None]:
        """Stop listening, and wait until every connection is closed."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._warnings.clear()
        closed = self.factory.close_all()
        call_if_overdue(
            self._reactor, closed, SHUTDOWN_GRACE_PERIOD, self.factory.abort_all
        )
        stopping: list[Deferred[Any]] = [closed]
        for port in (self._port, self._lan_port):
            if port is not None:
                stopping.append(maybeDeferred(port.stopListening))
        self._port = None
        self._lan_port = None
        return DeferredList(stopping).addCallback(lambda _: self.factory.stop_site())

    def _warn(self, kind: str, text: str) -> None:
        self._warnings[kind] = text

    def _problems(self) -> list[Problem]:
        problems = [
            PORT_CHANGED.problem(text, subject=kind)
            for kind, text in self._warnings.items()
        ]
        if self.factory.load_error:
            problems.append(WEB_UI_FAILED.problem(self.factory.load_error))
        # The service that obtains an authority's certificate also warns about it.
        if self.factory.tls is not None and self.is_open and not self._is_certified:
            from gossipchat.server.tls import certificate_of, expiry_problems

            certificate = certificate_of(self.factory.tls)
            problems += expiry_problems(
                certificate, WEB_CERTIFICATE_FILE.name, wall_ms()
            )
        return problems

    def _warn_if_moved(self) -> None:
        """Warn during this run if people may rely on the previous run's address."""
        previous = self._addresses.saved.web_url
        if previous == self._default_url:
            return
        self._addresses.update(web_url=self._default_url)
        is_used = self._node.accounts.sessions() or self._node.webhooks.credentials()
        if previous and is_used and "web" not in self._warnings:
            self._warn(
                "moved",
                f"the web UI has moved from {previous} to {self._default_url}; update"
                " any bookmarks, installed apps and webhook URLs that no longer work",
            )

    def _publish_urls(self, address: Any, *, is_tls_only: bool) -> None:
        """Tell the node the web UI's addresses for this host and for sign-in links."""
        member = self._node.member
        remote_host = _address_for_others(address.host)
        if member.settings.server and address.host in WILDCARD_ADDRESSES:
            remote_host = settings_of(member).domain or member.address.host
        remote_url = _url("https", remote_host, address.port)
        if address.host in WILDCARD_ADDRESSES or is_loopback(address.host):
            local_host = WILDCARD_ADDRESSES.get(address.host, address.host)
            scheme = "https" if is_tls_only else "http"
            local_url = _url(scheme, local_host, address.port)
        else:
            local_url = remote_url
        member.frontends["web"] = local_url
        direct_url = local_url if is_loopback(address.host) else remote_url
        self._default_url = self._public_url or direct_url
        self._node.web_url = self._default_url

    def _reopen(self) -> None:
        """
        Serve the web UI to other devices again, if that was enabled before a restart.
        """
        saved_port = self._addresses.saved.lan_port
        if saved_port is None or self.is_fixed:
            return
        try:
            self._open_to_lan()
        except (RefusedError, StorageError) as exc:
            self._warn("lan", f"other devices cannot reach the web UI: {exc}")

    def _open_to_lan(self) -> None:
        if not self.is_open:
            self._listen_on_lan()
        if self._lan_port is not None:
            # A laptop may have moved to another network since the port was opened.
            address: Any = self._lan_port.getHost()
            host = _address_for_others(address.host)
            self._node.web_url = _url("https", host, address.port)

    def _close_to_lan(self) -> None:
        if self._lan_port is None:
            return
        self._addresses.update(lan_port=None)
        address: Any = self._lan_port.getHost()
        self._warnings.pop("lan", None)
        self._lan_port.stopListening()
        self._lan_port = None
        self._node.web_url = self._default_url
        for connection in list(self.factory.connections):
            if connection.transport.getHost().port == address.port:
                connection.transport.abortConnection()

    def _listen_on_lan(self) -> None:
        """Listen on all interfaces, and save the port to keep bookmarks working."""
        self.factory.tls = self._own_certificate
        reactor = listening_reactor(self._reactor)
        listen = partial(reactor.listenTCP, factory=self.factory, interface="")
        usual = self._addresses.saved.lan_port
        try:
            port = listen(usual or DEFAULT_LAN_PORT)
        except (CannotListenError, OverflowError):
            try:
                port = listen(0)
            except CannotListenError as exc:
                raise RefusedError(
                    f"cannot open a port for the web UI: {exc.socketError}"
                ) from None
        actual = bound_address(port).port
        self._warnings.pop("lan", None)
        if usual is None:
            self._addresses.update(lan_port=actual)
        elif actual != usual:
            self._warn("lan", describe_fallback("web UI for phones", usual, actual))
        self._lan_port = port

    @cached_property
    def _own_certificate(self) -> CertificateOptions:
        # Most nodes serve only loopback, and these modules are large.
        from OpenSSL import SSL, crypto

        from gossipchat.server.tls import load_tls_options

        member = self._node.member
        try:
            return load_tls_options(member.files, WEB_CERTIFICATE_FILE)
        except (ValueError, crypto.Error, SSL.Error) as exc:
            path = member.settings.data / WEB_CERTIFICATE_FILE
            raise RefusedError(
                f"cannot load the web UI's certificate {path}: {exc}; it must contain"
                " a private key and a certificate, or delete it to get a self-signed"
                " one"
            ) from None

    def _load_site(self) -> Deferred[WebSite]:
        """Load the site in a thread, so that the node keeps responding to probes."""

        def load() -> WebSite:
            from gossipchat.server.web.site import STATIC_DIR, WebSite

            return WebSite(
                node=self._node,
                reactor=self._reactor,
                static_dir=self._static or STATIC_DIR,
                public_url=self._public_url,
            )

        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), load)


class BrowserFactory(FrontendFactory):
    """
    Track the connections to the web port, and load the site on first use.

    Args:
        load_site: Creates the site that handles the requests.
        slots: Limits the connections.

    Attributes:
        tls: The certificate for connections that start a TLS handshake, if any.
        load_error: Why the latest attempt to load the site failed, if it did.
    """

    def __init__(
        self,
        load_site: Callable[[], Deferred[WebSite]],
        slots: ConnectionSlots,
    ) -> None:
        super().__init__("web UI", self._accept)
        self.slots = slots
        self._load_site = load_site
        self.tls: CertificateOptions | None = None
        self.connections: set[BrowserConnection] = set()
        self._site: WebSite | None = None
        self.load_error = ""
        self._is_loading = False
        self._is_stopping = False
        self._all_closed: Deferred[None] | None = None

    def _accept(self) -> Protocol | None:
        """Accept a connection, unless the service is stopping."""
        if self._is_stopping:
            return None
        return BrowserConnection(self)

    def add(self, connection: BrowserConnection) -> None:
        """Track a new connection, and serve it as soon as the site is loaded."""
        self.connections.add(connection)
        if self._site is not None:
            connection.start(self._site)
        elif not self._is_loading:
            self._is_loading = True
            self._load_site().addCallbacks(
                self._handle_loaded, self._handle_load_failure
            )

    def remove(self, connection: BrowserConnection) -> None:
        """Stop tracking a connection that has been closed."""
        self.connections.discard(connection)
        if self._all_closed is not None and not self.connections:
            all_closed = self._all_closed
            self._all_closed = None
            all_closed.callback(None)

    def close_all(self) -> Deferred[None]:
        """Close every connection gracefully, and wait until all of them are closed."""
        self._is_stopping = True
        if not self.connections:
            return succeed(None)
        all_closed: Deferred[None] = Deferred()
        self._all_closed = all_closed
        for connection in list(self.connections):
            connection.close()
        return all_closed

    def abort_all(self) -> None:
        """Close every connection immediately, discarding its buffered output."""
        for connection in list(self.connections):
            connection.transport.abortConnection()

    def stop_site(self) -> None:
        """Stop the site, if it has been loaded. Every connection must be closed."""
        if self._site is not None:
            self._site.stop()

    def _handle_loaded(self, site: WebSite) -> None:
        self._site = site
        self.load_error = ""
        for connection in list(self.connections):
            connection.start(site)

    def _handle_load_failure(self, failure: Failure) -> None:
        log.failure("could not load the web UI", failure=failure)
        self.load_error = "browsers and webhooks are refused; the log has the reason"
        self._is_loading = False
        self.abort_all()


class BrowserConnection(Protocol):
    """Pause a connection until the site is loaded, and then serve HTTP or HTTPS."""

    transport: Any
    _slot: Slot
    _site: WebSite

    def __init__(self, factory: BrowserFactory) -> None:
        self._factory = factory
        self._protocol: Any = None
        self._http: Any = None

    def start(self, site: WebSite) -> None:
        """Start reading from the browser, now that the site has been loaded."""
        self._site = site
        self.transport.resumeProducing()

    def close(self) -> None:
        """Close the connection after flushing the buffered output."""
        transport = (self._http or self).transport
        transport.unregisterProducer()
        transport.loseConnection()

    def connectionMade(self) -> None:
        """Pause the connection until the factory starts it."""
        self._slot = self._factory.slots.admit(self.transport)
        _enable_keepalive(self.transport.socket)
        self.transport.pauseProducing()
        self._factory.add(self)

    def dataReceived(self, data: bytes) -> None:
        """Pass data to the wrapped protocol, detecting TLS from the first byte."""
        if self._protocol is None:
            self._connect_protocol(wants_tls=data.startswith(TLS_HANDSHAKE))
        self._protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """
        Notify the wrapped protocol of the disconnect, and free the connection's slot.
        """
        if self._protocol is not None:
            self._protocol.connectionLost(reason)
        self._slot.release()
        self._factory.remove(self)

    def _connect_protocol(self, *, wants_tls: bool) -> None:
        http = self._site.create_protocol(self._slot)
        self._http = http
        self._protocol = http
        if wants_tls and self._factory.tls is not None:
            self._protocol = self._factory.slots.wrap_in_tls(http, self._factory.tls)
        self._protocol.makeConnection(self.transport)


def _enable_keepalive(tcp: socket.socket) -> None:
    """
    Make the system close a connection whose browser has vanished.

    A phone that loses its network closes nothing. Such connections would keep their
    person online, and use up their tabs.
    """
    with suppress(OSError):  # On macOS, this fails if the browser has disconnected.
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in KEEPALIVE_OPTIONS.items():
            if hasattr(socket, name):
                tcp.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _address_for_others(listen_host: str) -> str:
    """
    Guess the address at which other devices can reach a server on ``listen_host``.
    """
    if listen_host not in WILDCARD_ADDRESSES:
        return listen_host
    default_route = source_address_for(DOCUMENTATION_ADDRESSES[4])
    return default_route or socket.gethostname()


def _url(scheme: str, host: str, port: int) -> str:
    bracketed = f"[{host}]" if ":" in host else host
    if (scheme, port) == ("https", 443):
        return f"https://{bracketed}/"
    return f"{scheme}://{bracketed}:{port}/"
