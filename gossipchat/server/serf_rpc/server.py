"""Accept RPC clients, and take each through the handshake and authentication."""

from __future__ import annotations

import hmac
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import Address
from gossipchat.cluster.member.async_utils import call_if_overdue
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.listening import bound_address, listening_reactor
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.api.turns import PacedInput, Pacer
from gossipchat.server.preauth_limits import (
    ConnectionSlots,
    FrontendFactory,
    LoginQueue,
    SlotLimits,
)
from gossipchat.server.serf_rpc import protocol
from gossipchat.server.serf_rpc.commands import COMMANDS, RpcSession
from gossipchat.server.serf_rpc.output import RpcOutput
from gossipchat.server.serf_rpc.protocol import RpcRequest, encode_response

log = Logger()

RPC_LIMITS = SlotLimits(anonymous=32, authenticated=64, deadline=10.0)

CLOSE_GRACE_PERIOD = 1.0
"""Seconds that clients have to read their remaining output when the service stops."""

BODY_TYPES: dict[str, type[protocol.RpcBody]] = {
    "handshake": protocol.HandshakeBody,
    "auth": protocol.AuthBody,
    **{name: row.body_type for name, row in COMMANDS.items() if row.body_type},
}


class SerfRpcFrontend(Service):
    """
    Serve Serf's RPC protocol while the service is running.

    Args:
        node: The local node.
        address: The host and port to listen on.
        token: The token that clients must present, which is optional on loopback.
        reactor: The reactor.
    """

    def __init__(
        self,
        node: RunningMember,
        address: tuple[str, int],
        token: str | None,
        reactor: INodeReactor,
    ) -> None:
        self.node = node
        self.token = token
        self.reactor = reactor
        self.slots = ConnectionSlots(RPC_LIMITS, reactor)
        self.logins = LoginQueue(reactor)
        self.pacer = Pacer(reactor)
        self.connections: set[RpcConnection] = set()
        self._address = address

    def startService(self) -> None:
        """
        Start listening.

        Raises:
            RefusedError: The address is unavailable, or needs a token.
        """
        super().startService()  # type: ignore[no-untyped-call]
        host, port = self._address
        if not (self.token or is_loopback(host)):
            raise RefusedError(
                f"refusing to serve RPC on {Address(host, port)} without a token,"
                " because other hosts could control this node and read its keys; set"
                " --rpc-auth, or use --rpc-addr 127.0.0.1"
            )
        factory = FrontendFactory("Serf RPC server", lambda: RpcConnection(self))
        reactor = listening_reactor(self.reactor)
        try:
            self._port = reactor.listenTCP(port, factory, interface=host)
        except CannotListenError as exc:
            reason = getattr(exc.socketError, "strerror", None) or exc.socketError
            raise RefusedError(f"--rpc-addr {Address(host, port)}: {reason}") from None
        self.node.frontends["rpc"] = str(bound_address(self._port))

    def stopService(self) -> Deferred[Any]:
        """Stop listening, and close the connections once they have their responses."""
        super().stopService()  # type: ignore[no-untyped-call]
        self.logins.cancel()
        closing: list[Deferred[Any]] = [maybeDeferred(self._port.stopListening)]
        closing += [connection.close() for connection in list(self.connections)]
        closed = DeferredList(closing)
        call_if_overdue(self.reactor, closed, CLOSE_GRACE_PERIOD, self.slots.abort_all)
        return closed.addCallback(lambda _: self.pacer.cancel())


class RpcConnection(Protocol):
    """
    The connection to one Serf RPC client.

    As in a Serf agent, the client's requests are handled one at a time.
    """

    transport: Any

    def __init__(self, server: SerfRpcFrontend) -> None:
        self._server = server
        self._decoder = protocol.RpcDecoder(BODY_TYPES)
        self._has_handshake = False
        self._is_closing = False
        self._closed: Deferred[None] = Deferred()

    def connectionMade(self) -> None:
        """Count the connection toward the limit on unauthenticated clients."""
        server = self._server
        server.connections.add(self)
        self._input = PacedInput(self.transport, server.pacer, self._parse)
        self._output = RpcOutput(self.transport, server.pacer)
        self._session = RpcSession(
            server.node, self._output, server.pacer, server.reactor.seconds
        )
        self._slot = server.slots.admit(self.transport)

    def dataReceived(self, data: bytes) -> None:
        """
        Queue received bytes for parsing, which is paced so as not to block the reactor.
        """
        if not self._is_closing:
            self._input.feed(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """
        Stop the client's event streams, and stop counting it toward connection limits.
        """
        self._stop_serving()
        self._output.stopProducing()
        self._slot.release()
        self._server.connections.discard(self)
        self._closed.callback(None)

    def close(self) -> Deferred[None]:
        """Close the connection after the queued output, and wait until it is closed."""
        if not self._is_closing:
            self._stop_serving()
            self._slot.abort_soon()
            self._output.respond([]).addCallback(self._disconnect)
        return self._closed

    def _disconnect(self, _: None) -> None:
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def _stop_serving(self) -> None:
        self._is_closing = True
        self._input.discard()
        self._session.close()

    def _parse(self, data: bytes) -> None:
        if not self._slot.allows_input(len(data)):
            self.close()
            return
        self._input.pause()
        Deferred.fromCoroutine(self._serve(data)).addErrback(self._abort)

    async def _serve(self, data: bytes) -> None:
        try:
            for request in self._decoder.feed(data):
                await self._handle(request)
                if self._is_closing:
                    break
        except protocol.MalformedRpcError as exc:
            log.debug("closing an RPC connection: {reason}", reason=str(exc))
            self.close()
        self._input.resume()

    async def _handle(self, request: RpcRequest) -> None:
        is_fatal = False
        if request.command == "handshake":
            error = self._handshake(request.body)
        elif not self._has_handshake:
            error = "Handshake required"
            is_fatal = True
        elif request.command == "auth":
            error = await self._authenticate(request.body)
        elif not self._slot.is_authenticated:
            error = "Authentication required"
        elif request.command in COMMANDS:
            await self._output.respond(await self._session.run(request))
            return
        else:
            # The rest of the input cannot be parsed, because a body may or may not
            # follow.
            error = "Unsupported command"
            is_fatal = True
        await self._output.respond([encode_response(request.seq, error=error)])
        if is_fatal:
            self.close()

    def _handshake(self, body: protocol.HandshakeBody) -> str:
        """Handle ``handshake``, and return an error message or an empty string."""
        if body.version != protocol.RPC_VERSION:
            return "Unsupported IPC version"
        if self._has_handshake:
            return "Handshake already performed"
        error = ""
        if self._server.token is None:
            error = self._check_user() or self._admit()
        self._has_handshake = not error
        return error

    async def _authenticate(self, body: protocol.AuthBody) -> str:
        """Handle ``auth``, and return an error message or an empty string."""
        expected = protocol.to_bytes(self._server.token or "")
        is_correct = hmac.compare_digest(protocol.to_bytes(body.auth_key), expected)
        await self._server.logins.wait_for_turn(self._slot, is_correct=is_correct)
        if not is_correct:
            return "Invalid authentication token"
        return self._admit()

    def _check_user(self) -> str:
        """Keep other users from controlling a node that they could not join."""
        peer = self.transport.getPeer()
        local = self.transport.getHost()
        refusal = self._server.node.transport.trust.check_user(
            Address(peer.host, peer.port), Address(local.host, local.port)
        )
        if refusal is None:
            return ""
        return (
            "this node belongs to another user of this host; restart it with --rpc-auth"
            " or --open"
        )

    def _admit(self) -> str:
        if self._slot.authenticate():
            return ""
        return (
            f"the node has reached its limit of {RPC_LIMITS.authenticated} RPC clients"
        )

    def _abort(self, failure: Failure) -> None:
        log.failure("unexpected error in an RPC request", failure)
        self._slot.abort()
