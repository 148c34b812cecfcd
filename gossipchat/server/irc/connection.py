"""
The Twisted protocol for one IRC client.

One coroutine serves the client. It alternates between the API's streams and the
client's commands, and finishes each step before it starts the next, so handlers never
race. It waits while the client is not reading, so the backlog stays in the database.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import GossipChatError
from gossipchat.cluster.member.async_utils import CoalescedCall, Wakeup
from gossipchat.server.irc.client import Gateway, IrcClient
from gossipchat.server.irc.commands.table import run_line
from gossipchat.server.irc.protocol import SERVER_NAME, Reply
from gossipchat.server.preauth_limits import (
    LOCAL_SOURCE,
    ConnectionSlots,
    Slot,
    uses_tls,
)

log = Logger()

TLS_HANDSHAKE = b"\x16"
"""The first byte of a TLS ClientHello. No IRC line starts with it."""

MAX_INPUT_BYTES = 32 * 1024
"""Size of the unprocessed input above which the connection is paused. A line of this
size closes it."""

MAX_ANONYMOUS_LINES = 100
"""Maximum number of lines before signing in. Real clients need about ten."""

ITEMS_PER_COMMAND = 500
"""Number of items from streams after which a waiting command gets its turn."""

PING_INTERVAL = 120.0
"""Seconds between checks that a client is alive. After one silent interval it is
pinged, and after another it is disconnected."""


class IrcConnection(Protocol):
    """
    Serve one client, with or without TLS, as the first byte from the client shows.

    The connection is registered as a push producer, which is how it learns that the
    client is not reading.

    Args:
        gateway: What the clients share.
        slots: The connections to the port.
        get_tls_options: Called if the client starts a TLS handshake.
    """

    transport: Any
    slot: Slot

    def __init__(
        self,
        gateway: Gateway,
        slots: ConnectionSlots,
        get_tls_options: Callable[[], Any],
    ) -> None:
        self._gateway = gateway
        self._slots = slots
        self._get_tls_options = get_tls_options
        self._client = IrcClient(gateway, self)
        self._input = bytearray()
        self._has_received_data = False
        self._anonymous_lines = 0
        self._silent_checks = 0
        self._is_input_paused = False
        self._is_output_full = False
        self._is_lost = False
        self._is_closed = False
        self._has_work = Wakeup()
        self._has_drained = Wakeup()
        self._waker = CoalescedCall(gateway.reactor, self._has_work.set)
        self._watchdog = LoopingCall(self._check_alive)
        self._watchdog.clock = gateway.reactor

    # --- For the client ---------------------------------------------------------------

    @property
    def is_secure(self) -> bool:
        """Whether the connection is safe for passwords: it uses TLS or is local."""
        return uses_tls(self.transport) or self.slot.source == LOCAL_SOURCE

    def write(self, data: bytes) -> None:
        """Write to the client, unless the connection has ended."""
        if not self._is_closed and not self._is_lost:
            self.transport.write(data)

    async def pace(self) -> None:
        """Wait until the client is reading its output, and the reactor has time."""
        while self._is_output_full and not self._is_closed and not self._is_lost:
            await self._has_drained.wait()
        if self._client.is_signed_in:
            await self._gateway.pacer.step()
        else:
            await self._gateway.anonymous_pacer.step()

    def wake(self) -> None:
        """Look at the streams, once the node has finished its current event."""
        if not self._is_closed:
            self._waker.schedule(0)

    def disconnect(self, reason: str) -> None:
        """Stop serving the client at once, and give it a moment to read the reason."""
        if self._is_closed:
            return
        self._client.output.send(Reply("ERROR", [reason], source=""))
        self._is_closed = True
        self._client.close()
        self._waker.cancel()
        self._watchdog.stop()
        if not self._is_lost:
            self.transport.unregisterProducer()
            self.transport.loseConnection()
            self.slot.abort_soon()

    # --- For Twisted ------------------------------------------------------------------

    def connectionMade(self) -> None:
        """Start serving the client, or continue to do so inside TLS."""
        self.transport.registerProducer(self, streaming=True)
        if self._has_received_data:
            return
        if hasattr(self.transport, "setTcpNoDelay"):
            with suppress(OSError):  # This can fail if the client has already reset.
                self.transport.setTcpNoDelay(True)
        self._watchdog.start(PING_INTERVAL, now=False)
        self.slot = self._slots.admit(self.transport)
        self.slot.on_deadline = lambda: self.disconnect("Registration timed out")
        Deferred.fromCoroutine(self._serve()).addErrback(self._handle_failure)

    def dataReceived(self, data: bytes) -> None:
        """Queue input, unless the client starts a TLS handshake."""
        if self._is_closed:
            # TLS keeps reading until the client has confirmed the close.
            if not self.slot.allows_input(len(data)):
                self.slot.abort()
            return
        wants_tls = not self._has_received_data and data.startswith(TLS_HANDSHAKE)
        self._has_received_data = True
        if wants_tls and not uses_tls(self.transport):
            self._start_tls(data)
            return
        self._input += data
        self._apply_backpressure()
        self._has_work.set()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Close the client. If it has signed in, its remaining commands still run."""
        self._is_lost = True
        if not self.slot.is_authenticated:
            self.disconnect("Connection closed")
        self.slot.release()
        self._has_drained.set()
        self._has_work.set()

    def pauseProducing(self) -> None:
        """Stop producing output. Twisted calls this when its buffer fills up."""
        self._is_output_full = True

    def resumeProducing(self) -> None:
        """Produce more output. Twisted calls this when its buffer has drained."""
        self._is_output_full = False
        # A client that is far behind cannot answer a PING in time, but it is alive.
        self._silent_checks = 0
        self._has_drained.set()

    def stopProducing(self) -> None:
        """Do nothing, because ``connectionLost`` follows."""

    # --- Serving ----------------------------------------------------------------------

    def _start_tls(self, greeting: bytes) -> None:
        """Insert a TLS layer below this protocol. Twisted's own way has no limits."""
        tcp = self.transport
        tls = self._slots.wrap_in_tls(self, self._get_tls_options())
        tcp.unregisterProducer()
        tcp.protocol = tls
        tls.makeConnection(tcp)
        tls.dataReceived(greeting)

    async def _serve(self) -> None:
        # A client that has gone needs no news, unless it has left commands to run.
        while not self._is_closed and (not self._is_lost or b"\n" in self._input):
            has_more_items = await self._handle_items()
            await self.pace()
            line = self._take_line()
            if line is not None:
                await run_line(self._client, line)
            elif not (has_more_items or self._is_closed or self._is_lost):
                await self._has_work.wait()
        self.disconnect("Connection closed")

    async def _handle_items(self) -> bool:
        """Handle some items from the streams, and return whether there may be more."""
        client = self._client
        if not client.is_signed_in:
            return False
        handled = 0
        while handled < ITEMS_PER_COMMAND and await client.handle_next_item():
            handled += 1
            await self.pace()
        client.cursor.request_confirmation()
        return handled == ITEMS_PER_COMMAND

    def _take_line(self) -> bytes | None:
        """Remove the next line from the input, or return None if none may run."""
        end = self._input.find(b"\n")
        if end < 0:
            if len(self._input) > MAX_INPUT_BYTES:
                self.disconnect("Input line was too long")
            return None
        line = bytes(self._input[:end]).rstrip(b"\r")
        del self._input[: end + 1]
        self._apply_backpressure()
        self._silent_checks = 0
        if not self._client.is_signed_in:
            self._anonymous_lines += 1
            has_room = self.slot.allows_input(end + 1)
            if not has_room or self._anonymous_lines > MAX_ANONYMOUS_LINES:
                self.disconnect("Too many commands before registration")
        return None if self._is_closed else line

    def _apply_backpressure(self) -> None:
        should_pause = len(self._input) > MAX_INPUT_BYTES
        if should_pause == self._is_input_paused or self._is_lost or self._is_closed:
            return
        self._is_input_paused = should_pause
        if should_pause:
            self.transport.pauseProducing()
        else:
            self.transport.resumeProducing()

    def _check_alive(self) -> None:
        if self._silent_checks == 1:
            self._client.output.send(Reply("PING", [SERVER_NAME], source=""))
        elif self._silent_checks > 1:
            self.disconnect("Ping timeout")
        self._silent_checks += 1

    def _handle_failure(self, failure: Failure) -> None:
        """Disconnect, because a client whose streams have stopped would see silence."""
        if isinstance(failure.value, GossipChatError):
            self.disconnect(str(failure.value))
        else:
            log.failure("unexpected error while serving an IRC client", failure)
            self.disconnect("Internal server error; see the node's log for details")
