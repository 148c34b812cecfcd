"""
The Twisted protocol for one IRC client.

A single port serves plain IRC, TLS and WebSocket. The first bytes from the client show
which of them it is using, and a TLS connection can carry either of the other two.
"""

import os
from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import ISSLTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import CertificateOptions
from twisted.python.failure import Failure

from gossipchat.frontends.irc.client import MAX_UNSENT_BYTES
from gossipchat.frontends.irc.commands import (
    accounts,
    history,
    info,
    messages,
    modes,
    operators,
    registration,
    rooms,
    users,
)
from gossipchat.frontends.irc.dispatcher import Dispatcher
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.protocol import MAX_LINE_BYTES, MAX_TAG_BYTES
from gossipchat.frontends.irc.websocket import IrcWebSocket
from gossipchat.node.api import connection_uid

COMMANDS = {
    **registration.COMMANDS,
    **accounts.COMMANDS,
    **rooms.COMMANDS,
    **modes.COMMANDS,
    **messages.COMMANDS,
    **history.COMMANDS,
    **users.COMMANDS,
    **info.COMMANDS,
    **operators.COMMANDS,
}
"""Every supported command, by name."""

MAX_CLIENTS = 600
"""Maximum number of connections. This is somewhat above a node's limit of 500 users."""

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS ClientHello. No IRC line starts with it."""

HTTP_GET = b"GET "


class IrcConnection(Protocol):
    """
    Split a client's input into lines for its ``Dispatcher``, and write its output.

    The connection implements ``ClientTransport``. It is also registered as a push
    producer, which is how it learns that the client is not keeping up.

    Args:
        network: The network that the client connects to.
        get_tls_options: Called if the client starts a TLS handshake.
    """

    transport: Any

    def __init__(
        self, network: Network, get_tls_options: Callable[[], CertificateOptions]
    ) -> None:
        self._network = network
        self._get_tls_options = get_tls_options
        self._dispatcher: Dispatcher | None = None
        """The client's dispatcher, or None if the connection was refused."""
        self._websocket: IrcWebSocket | None = None
        self._is_plain_irc = False
        self._buffer = b""
        self._is_discarding_line = False
        self._is_producer = False
        self._is_send_buffer_full = False
        self.is_secure = False
        self.is_owner = False
        self.unsent_bytes = 0

    def connectionMade(self) -> None:
        """Identify the client's OS user and start serving it, if there is capacity."""
        clients = self._network.directory.clients
        if len(clients) >= MAX_CLIENTS:
            self._evict_unregistered_client()
        if len(clients) >= MAX_CLIENTS:
            self.transport.write(b"ERROR :Too many connections; try again later\r\n")
            self.transport.loseConnection()
            return

        peer = self.transport.getPeer()
        host = self.transport.getHost()
        if hasattr(peer, "port"):
            self.transport.setTcpNoDelay(True)
            uid = connection_uid((peer.host, peer.port), (host.host, host.port))
            self.is_secure = uid is not None
            self.is_owner = uid in (os.getuid(), 0)
        self.transport.registerProducer(self, streaming=True)
        self._is_producer = True
        self._dispatcher = Dispatcher(self._network, self, COMMANDS)

    def dataReceived(self, data: bytes) -> None:
        """Pass input to the protocol that the client is using."""
        if self._dispatcher is None:
            return
        if self._is_plain_irc:
            self._receive_lines(self._dispatcher, data)
        elif self._websocket is not None:
            self._websocket.data_received(data)
            if self.unsent_bytes > MAX_UNSENT_BYTES:
                # The client is sending WebSocket pings without reading the pongs.
                self.close()
        else:
            self._detect_protocol(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the client after processing the lines that it has already sent."""
        if self._websocket is not None:
            self._websocket.connectionLost(reason)
        if self._dispatcher is not None:
            self._dispatcher.connection_lost()

    def line_received(self, line: bytes) -> None:
        """Handle an IRC line that arrived as a WebSocket message."""
        if self._dispatcher is not None:
            self._dispatcher.line_received(line)

    def send_line(self, line: bytes) -> None:
        """Send an IRC line, which must end in CRLF."""
        if self._websocket is None:
            self.write(line)
        else:
            self._websocket.send_line(line)

    def write(self, data: bytes) -> None:
        """Send bytes, and count them if the transport's buffer is already full."""
        if self._is_send_buffer_full:
            self.unsent_bytes += len(data)
        self.transport.write(data)

    def pause_reading(self) -> None:
        """Stop reading from the client."""
        self.transport.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading from the client."""
        self.transport.resumeProducing()

    def close(self) -> None:
        """Close the connection, flushing the output if the client is still reading."""
        if self._is_producer:
            self._is_producer = False
            self.transport.unregisterProducer()
        if self.unsent_bytes > MAX_UNSENT_BYTES:
            self.transport.abortConnection()
        else:
            self.transport.loseConnection()

    def pauseProducing(self) -> None:
        """Start counting unsent bytes. Twisted calls this when its buffer fills up."""
        self._is_send_buffer_full = True

    def resumeProducing(self) -> None:
        """Reset ``unsent_bytes``. Twisted calls this when its buffer has drained."""
        self._is_send_buffer_full = False
        self.unsent_bytes = 0

    def stopProducing(self) -> None:
        """Do nothing, because ``connectionLost`` follows."""

    def _evict_unregistered_client(self) -> None:
        """Drop the oldest unregistered client, so idle sockets cannot block users."""
        clients = self._network.directory.clients
        unregistered = [client for client in clients if client.user is None]
        if unregistered:
            # The owner's connections are evicted last.
            victim = min(
                unregistered,
                key=lambda client: (client.transport.is_owner, client.connected_at),
            )
            victim.disconnect("Too many unregistered connections")

    def _detect_protocol(self, data: bytes) -> None:
        data = self._buffer + data
        self._buffer = b""
        uses_tls = ISSLTransport.providedBy(self.transport)
        if data.startswith(TLS_HANDSHAKE) and not uses_tls:
            self.is_secure = True
            self.transport.startTLS(self._get_tls_options())
            # The transport's protocol is now the TLS layer, which needs the bytes that
            # have already been read. Detection runs again on the decrypted data.
            self.transport.protocol.dataReceived(data)
        elif data.startswith(HTTP_GET):
            self._websocket = IrcWebSocket(self, self._network.settings.origins)
            self.dataReceived(data)
        elif HTTP_GET.startswith(data):
            self._buffer = data
        else:
            self._is_plain_irc = True
            self.dataReceived(data)

    def _receive_lines(self, dispatcher: Dispatcher, data: bytes) -> None:
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            if not self._is_discarding_line:
                dispatcher.line_received(line.rstrip(b"\r"))
            self._is_discarding_line = False
        if len(self._buffer) > MAX_TAG_BYTES + MAX_LINE_BYTES:
            if not self._is_discarding_line:
                dispatcher.line_too_long()
            self._buffer = b""
            self._is_discarding_line = True
