"""Name the combination of Twisted's reactor interfaces that a node uses."""

from typing import cast

from twisted.internet.interfaces import (
    IConnector,
    IReactorCore,
    IReactorFDSet,
    IReactorProcess,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
)
from twisted.internet.protocol import ClientFactory

from gossipchat.base.types import Address


class INodeReactor(
    IReactorCore,
    IReactorFDSet,
    IReactorProcess,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
):
    """
    The type of a reactor in code that needs more than one of Twisted's interfaces.

    This exists only for type checking, because Python has no intersection types. No
    reactor declares it, and on Windows none provides ``IReactorUNIX``.
    """


def connect_tcp(
    reactor: IReactorTCP,
    address: Address,
    factory: ClientFactory,
    timeout: float | None,
    source: str | None = None,
) -> IConnector:
    """
    Open a TCP connection.

    Args:
        reactor: The reactor.
        address: The address to connect to.
        factory: Builds the protocol.
        timeout: The timeout in seconds, if any.
        source: The local IP address to connect from, or None to let the system choose.
    """
    bind_address = None if source is None else (source, 0)
    # Every reactor accepts None, although the interface does not say so.
    return reactor.connectTCP(
        address.host, address.port, factory, cast(float, timeout), bind_address
    )
