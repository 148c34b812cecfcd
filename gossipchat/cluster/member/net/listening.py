"""
Listen on TCP ports without logging a traceback for each connection that is reset.

Windows reports a connection that was reset before it was accepted as a failure of
``accept``, which Twisted treats as unexpected. Such connections are normal: crash
checks, health checks and port scanners all make them.
"""

import errno
import socket
from typing import Any, cast

from twisted.internet import tcp
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import IListeningPort, IReactorTCP

from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.types import Address


def listening_reactor(reactor: IReactorTCP) -> IReactorTCP:
    """Return a reactor whose TCP ports are ``ResetTolerantPort``, if needed."""
    return cast(IReactorTCP, _ResetTolerantReactor(reactor)) if IS_WINDOWS else reactor


def bound_address(port: IListeningPort) -> Address:
    """Return the address that a TCP port listens on."""
    bound = cast(IPv4Address | IPv6Address, port.getHost())
    return Address(bound.host, bound.port)


class ResetTolerantPort(tcp.Port):
    """A TCP port that skips connections that were reset before being accepted."""

    def createInternetSocket(self) -> socket.socket:  # noqa: N802
        """Create the listening socket."""
        listener: socket.socket
        if IS_WINDOWS:
            listener = _ResetTolerantListener(self.addressFamily, self.socketType)
            listener.setblocking(False)
        else:
            listener = super().createInternetSocket()  # type: ignore[no-untyped-call]
        return listener


class _ResetTolerantListener(socket.socket):
    def accept(self) -> tuple[socket.socket, Any]:
        try:
            return super().accept()
        except OSError as exc:
            if exc.errno not in (errno.ECONNRESET, errno.ENOTCONN):
                raise
            # If more connections are waiting, the next reactor turn accepts them.
            raise BlockingIOError(errno.EWOULDBLOCK, exc.strerror) from None


class _ResetTolerantReactor:
    """
    Wrap a reactor so that it listens with ``ResetTolerantPort``.

    Twisted's endpoints have no parameter for the class of a port. They only call
    methods of the reactor that they are given.
    """

    def __init__(self, reactor: IReactorTCP) -> None:
        self._reactor = reactor

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def listenTCP(  # noqa: N802
        self, port: Any, factory: Any, backlog: int = 50, interface: str = ""
    ) -> ResetTolerantPort:
        listening = ResetTolerantPort(port, factory, backlog, interface, self._reactor)
        listening.startListening()
        return listening
