"""
Open outgoing TCP connections through an HTTP proxy, with CONNECT (RFC 9110, 9.3.6).

The proxy is a second way to reach a member, not a replacement for the first. A direct
connection races against a tunnel, as IPv6 does against IPv4 in RFC 8305. A laptop whose
proxy exists only at the office therefore also works at home, and servers that have
``HTTPS_PROXY`` set for other programs still connect to each other directly.
"""

from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IAddress, IConnector
from twisted.internet.protocol import ClientFactory, Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.python.win32 import formatError

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import UnreachableError
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.addresses import resolve
from gossipchat.cluster.member.net.config import ProxyConfig
from gossipchat.cluster.member.net.reactor import INodeReactor, connect_tcp

HEAD_START = 0.25
"""Seconds by which the direct attempt precedes the tunnel, unless the previous
connection needed the proxy. RFC 8305 recommends this value."""

MAX_RESPONSE_BYTES = 4096
"""Maximum size of a response's head, as in nginx. h11 takes quadratic time for a field
that consists of spaces."""

MAX_EXCLUDED_HOSTS = 1024
"""Maximum number of addresses remembered for the host names in ``NO_PROXY``."""

_ADVICE = {
    401: "check the user name and password in its URL",
    403: "it may allow only port 443",
    407: "check the user name and password in its URL",
}


class Proxy:
    """
    A proxy server, and the state that all connections through it share.

    Attributes:
        is_needed: Whether the proxy beat the direct attempt in the most recent
            ``ConnectionRace``.
    """

    def __init__(self, reactor: INodeReactor, config: ProxyConfig) -> None:
        self.reactor = reactor
        self.config = config
        self.is_needed = False
        self._excluded_names = BoundedDict[str, str](MAX_EXCLUDED_HOSTS)
        self._addresses: list[Address] = []
        self._lookups: list[Deferred[Address]] = []

    def applies_to(self, address: Address) -> bool:
        """Return whether connections to this address may use the proxy."""
        # A private address means something else in the proxy's network.
        if address.is_private or address.is_loopback:
            return False
        name = self._excluded_names.get(address.host) or address.host
        return not any(
            self.config.excludes(host, address.port) for host in (address.host, name)
        )

    def record_name(self, name: str, addresses: Sequence[Address]) -> None:
        """
        Bypass the proxy for a seed's addresses if ``NO_PROXY`` lists its host name.
        """
        for address in addresses:
            if self.config.excludes(name, address.port):
                self._excluded_names.put(address.host, name)

    def address(self) -> Deferred[Address]:
        """Return the proxy's address. Concurrent callers share one DNS lookup."""
        if self._addresses:
            return succeed(self._addresses[0])
        result: Deferred[Address] = Deferred()
        self._lookups.append(result)
        if len(self._lookups) == 1:
            lookup = resolve(self.reactor, self.config.host, self.config.port)
            lookup.addBoth(self._lookup_finished)
        return result

    def forget_address(self, address: Address) -> None:
        """
        Drop one of the proxy's IP addresses, so that the next one is tried.

        When none are left, the proxy's host name is resolved again.
        """
        if address in self._addresses:
            self._addresses.remove(address)

    def _lookup_finished(self, result: Sequence[Address] | Failure) -> None:
        lookups = self._lookups
        self._lookups = []
        if isinstance(result, Failure):
            for lookup in lookups:
                lookup.errback(result)
            return
        # "localhost" often resolves to ::1 first, where few proxies listen.
        self._addresses = sorted(result, key=lambda address: ":" in address.host)
        first = self._addresses[0]
        for lookup in lookups:
            lookup.callback(first)


class ConnectionRace(ClientFactory):
    """
    Connect both directly and through the proxy, and keep the first connection.

    Args:
        proxy: The proxy to use.
        address: The peer's address.
        factory: Builds the protocol for the winning connection, or is told through
            ``clientConnectionFailed`` that both attempts have failed.
        source: The local IP address of the direct connection, if it needs one.

    Attributes:
        proxy_error: Why there is no tunnel, for use in error messages.
    """

    noisy = False

    def __init__(
        self, proxy: Proxy, address: Address, factory: Any, source: str | None = None
    ) -> None:
        self.proxy_error = f"the proxy {proxy.config} did not respond"
        self._has_tunnel_failed = False
        self._proxy = proxy
        self._factory = factory
        self._is_over = False
        self._direct_failure: Failure | None = None
        self._tunnel = _Tunnel(proxy, address)
        self._tunnel.opened.addCallbacks(self._tunnel_opened, self._tunnel_failed)

        head_start = 0 if proxy.is_needed else HEAD_START
        self._timer = proxy.reactor.callLater(head_start, self._tunnel.open)
        self._direct = connect_tcp(
            proxy.reactor, address, self, timeout=None, source=source
        )

    def disconnect(self) -> None:
        """Cancel both the direct connection attempt and the proxied attempt."""
        if not self._is_over:
            self._end()
            self._direct.disconnect()
            self._tunnel.cancel()

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Use the direct connection, which opened first, and cancel the tunnel."""
        self._end()
        self._tunnel.cancel()
        self._proxy.is_needed = False
        return self._factory.buildProtocol(addr)

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        """Fall back on the proxy, because the direct connection attempt has failed."""
        self._direct_failure = reason
        if self._timer.active():
            self._timer.reset(0)
        self._fail_if_both_failed()

    def _tunnel_opened(self, transport: Any) -> None:
        self._end()
        self._direct.disconnect()
        self._proxy.is_needed = True
        protocol = self._factory.buildProtocol(None)
        transport.protocol = protocol
        protocol.makeConnection(transport)

    def _tunnel_failed(self, failure: Failure) -> None:
        self.proxy_error = f"the proxy {self._proxy.config} {failure.value}"
        self._has_tunnel_failed = True
        self._fail_if_both_failed()

    def _fail_if_both_failed(self) -> None:
        reason = self._direct_failure
        if self._is_over or reason is None or not self._has_tunnel_failed:
            return
        self._end()
        if self._proxy.is_needed:
            # A refusal would count as evidence that the peer has crashed, but here it
            # may come from the firewall that makes the proxy necessary.
            reason = Failure(UnreachableError("there is no direct connection"))
        self._factory.clientConnectionFailed(self._direct, reason)

    def _end(self) -> None:
        self._is_over = True
        if self._timer.active():
            self._timer.cancel()


class _Tunnel(Protocol, ClientFactory):
    """One CONNECT request. ``opened`` fires with the transport if the proxy accepts."""

    transport: Any
    noisy = False

    def __init__(self, proxy: Proxy, target: Address) -> None:
        self.opened: Deferred[Any] = Deferred()
        self._proxy = proxy
        self._target = target
        self._connector: IConnector | None = None
        self._room = MAX_RESPONSE_BYTES
        self._is_finished = False

    def open(self) -> None:
        self._proxy.address().addCallbacks(
            self._connect, lambda _: self._fail("has a name that does not resolve")
        )

    def cancel(self) -> None:
        if self._is_finished:
            return
        self._is_finished = True
        if self.transport is not None:
            self.transport.abortConnection()
        elif self._connector is not None:
            self._connector.disconnect()

    def buildProtocol(self, addr: IAddress | None) -> Any:
        return self

    def connectionMade(self) -> None:
        import h11  # Few members have a proxy, and the others should not pay for this.

        target = str(self._target)
        headers = [(b"Host", target.encode())]
        credentials = self._proxy.config.credentials
        if credentials is not None:
            headers.append((b"Proxy-Authorization", b"Basic " + b64encode(credentials)))
        self._http = h11.Connection(h11.CLIENT)
        request = h11.Request(method="CONNECT", target=target, headers=headers)
        self.transport.write(self._http.send(request))

    def dataReceived(self, data: bytes) -> None:
        import h11

        if self._is_finished:
            return
        self._http.receive_data(data[: self._room])
        self._room -= len(data)
        try:
            event = self._http.next_event()
            while isinstance(event, h11.InformationalResponse):
                event = self._http.next_event()
        except h11.RemoteProtocolError:
            self._fail("does not speak HTTP")
            return
        if isinstance(event, h11.Response):
            self._handle_status(event.status_code)
        elif self._room <= 0:
            self._fail("sent a response that is too long")

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._fail("closed the connection")

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        # This includes an attempt that was canceled because it never got a response.
        self._proxy.forget_address(self._proxy_address)
        self._connector = None
        self._fail(f"is unreachable: {describe_connect_error(reason)}")

    def _handle_status(self, status: int) -> None:
        # Only the status code is quoted, because an error page can echo our request,
        # including the credentials. Nothing follows a successful response, because the
        # dialer speaks first on both links and streams.
        if status < 300:
            self._is_finished = True
            self.opened.callback(self.transport)
        else:
            advice = f" ({_ADVICE[status]})" if status in _ADVICE else ""
            self._fail(f"responded with status {status}{advice}")

    def _connect(self, address: Address) -> None:
        if not self._is_finished:
            self._proxy_address = address
            reactor = self._proxy.reactor
            self._connector = connect_tcp(reactor, address, self, timeout=None)

    def _fail(self, problem: str) -> None:
        if not self._is_finished:
            self.cancel()
            self.opened.errback(UnreachableError(problem))


def describe_connect_error(reason: Failure) -> str:
    """Return the operating system's description of a failure to connect, if any."""
    exc: Any = reason.value
    code = getattr(exc, "osError", None)
    if isinstance(code, int):
        # Unlike os.strerror, this also knows the codes of Windows sockets.
        return str(formatError(code))
    # If an ICMP error ends the attempt, Twisted wraps a Failure that has no details.
    if any(isinstance(argument, Failure) for argument in exc.args):
        return "the network rejected the connection"
    return str(exc)
