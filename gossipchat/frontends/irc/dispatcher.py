"""
Queue the lines from one client, and run their commands in order.

Messages are pipelined: the next one is submitted without waiting for the disk. Every
other command first waits until the client's earlier messages have been persisted and
delivered to the local clients. A PONG therefore confirms everything before its PING.

A client that sends too fast is slowed down by pausing its connection. Its messages are
never rejected for that reason.
"""

from collections import deque
from collections.abc import Mapping

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError
from gossipchat.frontends.irc.call import Call, Command
from gossipchat.frontends.irc.client import ClientTransport, IrcClient, Response
from gossipchat.frontends.irc.network import Network
from gossipchat.frontends.irc.protocol import Reply, parse_line

log = Logger()

MAX_QUEUED_BYTES = 64 * 1024
"""Size of the queue of unprocessed lines above which the connection is paused."""

LINES_PER_TURN = 20
"""Number of lines that are processed before yielding to the reactor."""

MAX_PENDING_WRITES = 20
"""Maximum number of one client's messages that can be in flight at the same time."""

REGISTRATION_TIMEOUT = 60.0
"""Seconds within which a client must complete registration."""

PING_AFTER = 120.0
"""Seconds of silence after which a client is pinged. It is disconnected after twice
that time."""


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
            transport, network.server_name, network.reactor, self._handle_closed
        )
        network.directory.clients.add(self.client)

        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._is_processing = False
        self._is_connection_lost = False
        self._last_input_at = network.now()
        self._timer = network.reactor.callLater(REGISTRATION_TIMEOUT, self._check_idle)

    def line_received(self, line: bytes) -> None:
        """Queue a line from the client, without its line ending."""
        if self.client.is_closed:
            return
        self._last_input_at = self._network.now()
        self.client.last_active_arrival = self._network.delivery.latest_arrival
        self._queue.append(line)
        self._queued_bytes += len(line) + 1
        if self._queued_bytes > MAX_QUEUED_BYTES:
            self.client.transport.pause_reading()
        self._start_processing()

    def line_too_long(self) -> None:
        """Tell the client that one of its lines was discarded for being too long."""
        self.client.send_now(self.client.numeric("417", "Input line was too long"))

    def connection_lost(self) -> None:
        """Close the client once the lines that it has already sent are processed."""
        self._is_connection_lost = True
        self._start_processing()

    def _start_processing(self) -> None:
        if not self._is_processing:
            self._is_processing = True
            processing = Deferred.fromCoroutine(self._process_queue())
            processing.addErrback(handle_internal_error, self.client)

    async def _process_queue(self) -> None:
        client = self.client
        processed = 0
        while self._queue and not client.is_closed:
            line = self._queue.popleft()
            self._queued_bytes -= len(line) + 1
            await self._process_line(line)
            processed += 1
            if processed % LINES_PER_TURN == 0:
                await self._network.next_turn()
            if self._queued_bytes <= MAX_QUEUED_BYTES // 2:
                client.transport.resume_reading()
        self._is_processing = False
        if self._is_connection_lost:
            await client.wait_for_writes()
            client.mark_closed("Connection closed")

    async def _process_line(self, line: bytes) -> None:
        try:
            request = parse_line(line)
        except DecodeError as exc:
            self._reject_line(exc)
            return
        if request is None:
            return

        client = self.client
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
            await self._run(command, call)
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
            self.line_too_long()
        else:
            params = ["*", "INVALID_UTF8", "Text must be UTF-8"]
            self.client.send_now(Reply(self._network.server_name, "FAIL", params))

    def _check_idle(self) -> None:
        client = self.client
        if client.user is None:
            client.disconnect("Registration timed out")
            return
        if self._queue:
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
        self._queue.clear()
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
