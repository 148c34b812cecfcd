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
) -> IConnector:
    """Open a TCP connection, with a timeout in seconds or without one."""
    # Every reactor accepts None, although the interface does not say so.
    return reactor.connectTCP(address.host, address.port, factory, cast(float, timeout))
