"""
The Twisted protocol for one IRC client.

A single port serves IRC with and without TLS. The first byte from the client shows
which of them it is using.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import CertificateOptions
from twisted.python.failure import Failure

from gossipchat.frontends.admission import Slot, uses_tls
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

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS ClientHello. No IRC line starts with it."""


class IrcConnection(Protocol):
    """
    Pass a client's input to its ``Dispatcher``, and write its output.

    The connection implements ``ClientTransport``. It is also registered as a push
    producer, which is how it learns that the client is not keeping up.

    Args:
        network: The network that the client connects to.
        slot: The connection's slot, which the caller releases.
        get_tls_options: Called if the client starts a TLS handshake.
    """

    transport: Any
    _dispatcher: Dispatcher

    def __init__(
        self,
        network: Network,
        slot: Slot,
        get_tls_options: Callable[[], CertificateOptions],
    ) -> None:
        self._network = network
        self._get_tls_options = get_tls_options
        self.slot = slot
        self._has_received_data = False
        self._is_producer = False
        self.is_send_buffer_full = False

    @property
    def is_secure(self) -> bool:
        """Whether the connection is safe for passwords: it uses TLS or is local."""
        return uses_tls(self.transport) or self.slot.source.network == "local"

    def connectionMade(self) -> None:
        """Start serving the client."""
        if hasattr(self.transport, "setTcpNoDelay"):
            with suppress(OSError):  # This can fail if the client has already reset.
                self.transport.setTcpNoDelay(True)
        self._dispatcher = Dispatcher(self._network, self, COMMANDS)
        self.transport.registerProducer(self, streaming=True)
        self._is_producer = True

    def dataReceived(self, data: bytes) -> None:
        """Pass input to the dispatcher, unless the client starts a TLS handshake."""
        wants_tls = not self._has_received_data and data.startswith(TLS_HANDSHAKE)
        self._has_received_data = True
        if wants_tls and not uses_tls(self.transport):
            self.transport.startTLS(self._get_tls_options())
            # The transport's protocol is now the TLS layer, which needs the bytes that
            # have already been read.
            self.transport.protocol.dataReceived(data)
        else:
            self._dispatcher.data_received(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the client after processing the lines that it has already sent."""
        self._dispatcher.connection_lost()

    def send_lines(self, data: bytes) -> None:
        """Send one or more IRC lines, each of which must end in CRLF."""
        self.transport.write(data)

    def pause_reading(self) -> None:
        """Stop reading from the client."""
        self.transport.pauseProducing()

    def resume_reading(self) -> None:
        """Resume reading from the client."""
        self.transport.resumeProducing()

    def close(self) -> None:
        """Close the connection, giving the client a moment to read the last output."""
        if self._is_producer:
            self._is_producer = False
            self.transport.unregisterProducer()
            self.transport.loseConnection()
            self.slot.abort_soon()

    def pauseProducing(self) -> None:
        """Start queuing output. Twisted calls this when its buffer fills up."""
        self.is_send_buffer_full = True

    def resumeProducing(self) -> None:
        """Send the queued output. Twisted calls this when its buffer has drained."""
        self.is_send_buffer_full = False
        self._dispatcher.output_drained()

    def stopProducing(self) -> None:
        """Do nothing, because ``connectionLost`` follows."""
