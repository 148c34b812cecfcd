"""
The Twisted protocol for one IRC client.

A single port serves plain IRC, TLS and WebSocket. The first bytes from the client show
which of them it is using, and a TLS connection can carry either of the other two.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import CertificateOptions
from twisted.python.failure import Failure

from gossipchat.api.pacing import PacedInput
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
from gossipchat.frontends.irc.websocket import IrcWebSocket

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

MAX_UNSENT_BYTES = 128 * 1024
"""Bytes written to a full transport at which a WebSocket client is disconnected. The
send queue waits for the client, but the pongs that Twisted sends by itself do not."""

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS ClientHello. No IRC line starts with it."""

HTTP_GET = b"GET "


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
        self._websocket: IrcWebSocket | None = None
        self._websocket_input: PacedInput | None = None
        self._is_plain_irc = False
        self._buffer = b""
        self._is_producer = False
        self._unsent_bytes = 0
        """Bytes written since the transport's buffer became full."""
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
        """Pass input to the protocol that the client is using."""
        if self._is_plain_irc:
            self._dispatcher.data_received(data)
        elif self._websocket_input is not None:
            self._websocket_input.feed(data)
        else:
            self._detect_protocol(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the client after processing the lines that it has already sent."""
        if self._websocket is not None and self._websocket_input is not None:
            self._websocket.connectionLost(reason)
            self._websocket_input.discard()
        self._dispatcher.connection_lost()

    def line_received(self, line: bytes) -> None:
        """Handle an IRC line that arrived as a WebSocket message."""
        self._dispatcher.data_received(line.replace(b"\n", b" ") + b"\n")

    def send_lines(self, data: bytes) -> None:
        """Send one or more IRC lines, each of which must end in CRLF."""
        if self._websocket is None:
            self.write(data)
        else:
            for line in data.splitlines():
                self._websocket.send_line(line)

    def write(self, data: bytes) -> None:
        """
        Send bytes. If the send buffer is full, add them to the count of unsent bytes.
        """
        if self.is_send_buffer_full:
            self._unsent_bytes += len(data)
        self.transport.write(data)

    def pause_reading(self) -> None:
        """Stop reading from the client."""
        if self._websocket_input is None:
            self.transport.pauseProducing()
        else:
            self._websocket_input.pause()

    def resume_reading(self) -> None:
        """Resume reading from the client."""
        if self._websocket_input is None:
            self.transport.resumeProducing()
        else:
            self._websocket_input.resume()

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
        self._unsent_bytes = 0
        self._dispatcher.output_drained()

    def stopProducing(self) -> None:
        """Do nothing, because ``connectionLost`` follows."""

    def _detect_protocol(self, data: bytes) -> None:
        data = self._buffer + data
        self._buffer = b""
        if data.startswith(TLS_HANDSHAKE) and not uses_tls(self.transport):
            self.transport.startTLS(self._get_tls_options())
            # The transport's protocol is now the TLS layer, which needs the bytes that
            # have already been read. Detection runs again on the decrypted data.
            self.transport.protocol.dataReceived(data)
        elif data.startswith(HTTP_GET):
            self._start_websocket(data)
        elif HTTP_GET.startswith(data):
            self._buffer = data
        else:
            self._is_plain_irc = True
            self.dataReceived(data)

    def _start_websocket(self, received: bytes) -> None:
        websocket = IrcWebSocket(self, self._network.settings.origins)

        def parse(data: bytes) -> None:
            websocket.data_received(data)
            paced_input.pacer = self._dispatcher.pacer
            if self._unsent_bytes > MAX_UNSENT_BYTES:
                # The client is sending WebSocket pings without reading the pongs.
                paced_input.discard()
                self.slot.abort()

        paced_input = PacedInput(self.transport, self._dispatcher.pacer, parse)
        self._websocket = websocket
        self._websocket_input = paced_input
        paced_input.feed(received)
