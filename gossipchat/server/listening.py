"""Listen on the port of a frontend, such as the web UI or the IRC gateway."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTCP
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import RefusedError
from gossipchat.cluster.member.net.listening import listening_reactor
from gossipchat.server.api.turns import Pacer
from gossipchat.server.frontend_addresses import FrontendAddresses
from gossipchat.server.preauth_limits import FrontendTLSFactory, TlsRefusals

log = Logger()


def listen_for_frontend(
    reactor: IReactorTCP,
    factory: Any,
    frontend: str,
    endpoint: str | None,
    default_port: int,
    addresses: FrontendAddresses,
    on_fallback: Callable[[str], None],
    default_interface: str | None = None,
    refusals: TlsRefusals | None = None,
) -> Any:
    """
    Start listening for a frontend, on loopback unless the endpoint has ``interface=``.

    Without an endpoint, the frontend returns to its *usual* port, which bookmarks and
    clients rely on: the last one that was configured, or else the first one it got. If
    that port is taken, it uses another for this run only, and warns.

    Args:
        reactor: The reactor to listen with.
        factory: The frontend's protocol factory.
        frontend: The name of the frontend's command-line option, such as ``web``.
        endpoint: A Twisted server endpoint such as ``tcp:8080``, or None.
        default_port: The port to try if ``endpoint`` is None.
        addresses: Where the usual port is saved.
        on_fallback: Called with the text of that warning.
        default_interface: The address to listen on if ``endpoint`` is None, instead of
            loopback. Its default port is tried again at every start.
        refusals: Records the clients that an ``ssl:`` endpoint refuses.

    Returns:
        The listening port.

    Raises:
        RefusedError: The endpoint is invalid, or its port cannot be bound.
    """
    saved = addresses.saved.ports.get(frontend)
    if endpoint is not None:
        label = f"--{frontend} {endpoint}"
        port = _listen(reactor, factory, endpoint, label=label, refusals=refusals)
        if default_port and has_fixed_port(endpoint):
            _save_port(addresses, frontend, port)
        return port

    usual = saved
    suffix = ""
    if default_interface is not None:
        usual = default_port
        suffix = ":interface=" + default_interface.replace(":", r"\:")
    for number in filter(None, (usual, saved or default_port)):
        with suppress(RefusedError):
            port = _listen(reactor, factory, f"tcp:{number}{suffix}", label=frontend)
            break
    else:
        port = _listen(reactor, factory, f"tcp:0{suffix}", label=frontend)

    actual = port.getHost().port
    if saved is None and actual != usual:
        _save_port(addresses, frontend, port)
    if usual not in (None, actual):
        text = describe_fallback(factory.logPrefix(), usual, actual)
        on_fallback(f"{text}, or choose another with --{frontend} tcp:PORT")
    return port


def has_fixed_port(endpoint: str) -> bool:
    """Return whether an endpoint names a port, instead of asking for any free one."""
    return re.match(r"\w+:(port=)?[1-9]", endpoint) is not None


def describe_fallback(name: str, usual: int, actual: int) -> str:
    """Build the warning that a frontend is not on its usual port."""
    reason = "is in use or needs a privilege" if usual < 1024 else "is in use"
    return (
        f"port {usual} {reason}, so the {name} is on port {actual} for now, and its"
        " usual address does not work; free that port and restart the node"
    )


def _save_port(addresses: FrontendAddresses, frontend: str, port: Any) -> None:
    addresses.update(ports=addresses.saved.ports | {frontend: port.getHost().port})


def _listen(
    reactor: IReactorTCP,
    factory: Any,
    endpoint: str,
    *,
    label: str,
    refusals: TlsRefusals | None = None,
) -> Any:
    """Listen on an endpoint, or raise a ``RefusedError`` that starts with ``label``."""
    reactor = listening_reactor(reactor)
    try:
        scheme, _, port = endpoint.partition(":")
        if scheme == "tcp" and port.isdecimal():
            return reactor.listenTCP(int(port), factory, interface="127.0.0.1")
        return _listen_on_endpoint(
            _EndpointReactor(reactor, refusals), factory, endpoint
        )
    except (CannotListenError, OverflowError) as exc:
        # A port above 65535 causes an OverflowError.
        cause = getattr(exc, "socketError", exc)
        reason = getattr(cause, "strerror", None) or cause
        raise RefusedError(f"{label}: {reason}") from None
    except (ValueError, TypeError, OSError) as exc:
        raise RefusedError(
            f"{label}: {exc}; expected an endpoint such as tcp:8080"
        ) from None


def _listen_on_endpoint(
    reactor: "_EndpointReactor", factory: Any, endpoint: str
) -> Any:
    # This module is large, and most nodes use only plain TCP ports.
    from twisted.internet.endpoints import serverFromString

    if "interface=" not in endpoint:
        endpoint += ":interface=127.0.0.1"
    # TCP and SSL endpoints bind synchronously, so the Deferred has already fired.
    results: list[Any] = []
    serverFromString(reactor, endpoint).listen(factory).addBoth(results.append)
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]


class _EndpointReactor:
    """The part of a reactor that ``tcp:`` and ``ssl:`` endpoints use, with limits."""

    def __init__(self, reactor: Any, refusals: TlsRefusals | None) -> None:
        self._reactor = reactor
        self._refusals = refusals

    def listenTCP(  # noqa: N802
        self, port: int, factory: Any, backlog: int, interface: str
    ) -> Any:
        return self._reactor.listenTCP(port, factory, backlog, interface)

    def listenSSL(  # noqa: N802
        self,
        port: int,
        factory: Any,
        contextFactory: Any,  # noqa: N803
        backlog: int,
        interface: str,
    ) -> Any:
        pacer = Pacer(self._reactor)
        tls = FrontendTLSFactory(
            contextFactory, factory, pacer, self._reactor, self._refusals
        )
        return self.listenTCP(port, tls, backlog, interface)
