"""
Queue the lines from one client, and run their commands in order.

Messages are pipelined: the next one is submitted without waiting for the disk. Every
other command first waits until the client's earlier messages have been persisted and
delivered to the local clients. A PONG therefore confirms everything before its PING.

A client that sends too fast is slowed down by pausing its connection. Its messages are
never rejected for that reason. The same goes for a client that does not read the
responses to its commands.

Before registration, anything that is not IRC closes the connection. Any website can
make a browser send an HTTP request to this port, and the lines in its body would
otherwise run as commands from a guest.
"""

import re
from collections.abc import Mapping

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.api.pacing import Pacer
from gossipchat.errors import DecodeError, GossipChatError
from gossipchat.frontends.admission import LoginAbandonedError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import ClientTransport, IrcClient, Response
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.protocol import (
    MAX_LINE_BYTES,
    MAX_TAG_BYTES,
    Reply,
    parse_line,
)

log = Logger()

MAX_QUEUED_BYTES = 64 * 1024
"""Size of the unprocessed input above which the connection is paused."""

MAX_ANONYMOUS_LINES = 100
"""Maximum number of lines before registration. Real clients need up to about 40, if
they request each capability separately."""

MAX_PENDING_WRITES = 20
"""Maximum number of one client's messages that can be in flight at the same time."""

PING_AFTER = 120.0
"""Seconds of silence after which a client is pinged. It is disconnected after twice
that time."""

NOT_IRC = "This is an IRC server, and that was not an IRC command"

_IRC_COMMAND = re.compile(r"[A-Z]+|[0-9]{3}")
_HTTP_REQUEST_LINE = re.compile(rb"\S+ \S+ HTTP/[0-9.]+")


class Dispatcher:
    """
    Create a client for a new connection, and process its input until it is closed.

    Args:
        network: The network that the client connects to.
        transport: The connection to the client.
        commands: The available commands, by name.
    """

    def __init__(
        self,
        network: Network,
        transport: ClientTransport,
        commands: Mapping[str, Command],
    ) -> None:
        self._network = network
        self._commands = commands
        self.client = IrcClient(
            transport,
            network.server_name,
            network.reactor,
            network.pacer,
            network.output_totals,
            self._handle_closed,
        )
        network.directory.clients.add(self.client)

        self._input = bytearray()
        self._is_discarding_line = False
        self._is_reading_paused = False
        self._anonymous_lines = 0
        self._is_processing = False
        self._is_connection_lost = False
        self._last_input_at = network.now()
        self._timer = network.reactor.callLater(PING_AFTER / 2, self._check_idle)
        transport.slot.on_deadline = lambda: self.client.disconnect(
            "Registration timed out"
        )

    @property
    def pacer(self) -> Pacer:
        """
        The pacer for this client's input. Unregistered clients use a separate pacer.
        """
        is_registered = self.client.user is not None
        return self._network.pacer if is_registered else self._network.anonymous_pacer

    def data_received(self, data: bytes) -> None:
        """Queue input from the client, which need not end with a complete line."""
        if self.client.is_closed:
            return
        self._last_input_at = self._network.now()
        if not self.client.send_queue.queued_bytes:
            self.client.last_active_news = self._network.delivery.latest_news
        self._input += data
        if len(self._input) > MAX_QUEUED_BYTES:
            self._is_reading_paused = True
            self.client.transport.pause_reading()
        self._start_processing()

    def output_drained(self) -> None:
        """Send more output, because the client has read what was buffered."""
        # A client that is far behind cannot answer a PING in time, but it is alive.
        self._last_input_at = self._network.now()
        self.client.send_queue.resume()

    def connection_lost(self) -> None:
        """Close the client once the lines that it has already sent are processed."""
        self._is_connection_lost = True
        self.client.stop_sending()
        self._start_processing()

    def _start_processing(self) -> None:
        if not self._is_processing:
            self._is_processing = True
            processing = Deferred.fromCoroutine(self._process_queue())
            processing.addErrback(handle_internal_error, self.client)

    async def _process_queue(self) -> None:
        client = self.client
        while not client.is_closed and self._has_line():
            await client.send_queue.wait_for_room()
            await self.pacer.step()
            line = self._take_line()
            if line is not None:
                try:
                    await self._process_line(line)
                except LoginAbandonedError:
                    client.mark_closed("Connection closed")
        self._is_processing = False
        if self._is_connection_lost:
            await client.wait_for_writes()
            client.mark_closed("Connection closed")

    def _has_line(self) -> bool:
        """
        Return whether the input has a complete line or exceeds the line length limit.
        """
        is_too_long = len(self._input) > MAX_TAG_BYTES + MAX_LINE_BYTES
        return is_too_long or b"\n" in self._input

    def _take_line(self) -> bytes | None:
        """
        Remove the next line from the input.

        If a line is too long, the part that has arrived is returned, so that the caller
        rejects it. The result is None for the rest of that line.
        """
        end = self._input.find(b"\n")
        size = len(self._input) if end < 0 else end + 1
        line = bytes(self._input[:size]).rstrip(b"\r\n")
        del self._input[:size]
        is_remainder = self._is_discarding_line
        self._is_discarding_line = end < 0
        if self._is_reading_paused and len(self._input) <= MAX_QUEUED_BYTES // 2:
            self._is_reading_paused = False
            self.client.transport.resume_reading()
        return None if is_remainder or self.client.is_closed else line

    def _check_anonymous_line(self, line: bytes) -> bool:
        """Return whether to process a line before registration. If not, disconnect."""
        self._anonymous_lines += 1
        if self._anonymous_lines > MAX_ANONYMOUS_LINES:
            self.client.disconnect("Too many commands before registration")
        elif self._is_discarding_line or _HTTP_REQUEST_LINE.fullmatch(line):
            self.client.disconnect(NOT_IRC)
        return not self.client.is_closed

    async def _process_line(self, line: bytes) -> None:
        client = self.client
        if client.user is None and not self._check_anonymous_line(line):
            return
        try:
            request = parse_line(line)
        except DecodeError as exc:
            self._reject_line(exc)
            return
        if request is None:
            return
        if client.user is None and not _IRC_COMMAND.fullmatch(request.command):
            client.disconnect(NOT_IRC)
            return

        command = self._commands.get(request.command)
        is_backed_up = client.is_rate_limited or (
            client.pending_writes >= MAX_PENDING_WRITES
        )
        if is_backed_up or command is None or not command.pipelined:
            await client.wait_for_writes()
            client.is_rate_limited = False

        response = Response(client, label=request.tags.get("label"))
        call = Call(self._network, request, response)
        if _check_allowed(command, call) and command is not None:
            try:
                await self._run(command, call)
            except GossipChatError as exc:
                # The disk failed, or the user lost access while the command waited.
                call.fail("UNKNOWN_ERROR", str(exc))
        response.release()

    async def _run(self, command: Command, call: Call) -> None:
        """
        Run a command's handler.

        Lines sent to the client before the handler first suspends are caused by the
        command, so they are added to its response. Later lines may be unrelated to the
        command, so they are not added automatically.
        """
        self.client.current_response = call.response
        try:
            coroutine = command.handler(call)
            running = None if coroutine is None else Deferred.fromCoroutine(coroutine)
        finally:
            self.client.current_response = None
        if running is not None:
            await running

    def _reject_line(self, error: DecodeError) -> None:
        if error.where in ("tags", "length"):
            self.client.send_now(self.client.numeric("417", "Input line was too long"))
        else:
            params = ["*", "INVALID_UTF8", "Text must be UTF-8"]
            self.client.send_now(Reply(self._network.server_name, "FAIL", params))
        if self.client.user is None:
            self.client.disconnect(NOT_IRC)

    def _check_idle(self) -> None:
        client = self.client
        if self._is_processing and client.send_queue.has_room:
            # The client is waiting for us, and its connection may be paused.
            self._last_input_at = self._network.now()

        silence = self._network.now() - self._last_input_at
        if silence >= 2 * PING_AFTER:
            client.is_unresponsive = True
            client.disconnect(f"Ping timeout: {silence:.0f} seconds")
            return
        self._timer = self._network.reactor.callLater(PING_AFTER / 2, self._check_idle)
        if silence >= PING_AFTER:
            client.send_now(Reply("", "PING", [self._network.server_name]))

    def _handle_closed(self, quit_reason: str) -> None:
        if self._timer.active():
            self._timer.cancel()
        self._input.clear()
        self._network.directory.remove_client(self.client, quit_reason)


def handle_internal_error(failure: Failure, client: IrcClient) -> None:
    """Log an unexpected exception, and disconnect only the client that triggered it."""
    log.failure("unexpected error while serving an IRC client", failure)
    client.disconnect("Internal server error; see the node's log for details")


def _check_allowed(command: Command | None, call: Call) -> bool:
    """Return whether a command may run. If not, reply with the reason."""
    name = call.request.command
    client = call.client
    if client.user is None and not (command and command.before_registration):
        call.reply("451", "You have not registered")
    elif command is None or (
        command.capability and command.capability not in client.capabilities
    ):
        call.reply("421", name, "Unknown command")
    elif len(call.params) < command.min_params:
        call.reply("461", name, "Not enough parameters")
    else:
        return True
    return False
