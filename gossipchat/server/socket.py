"""
Serve the client API on ``api.sock``, a Unix socket in the node's data directory.

On Windows, it is served on a loopback port instead, which ``api.json`` names.
The protocol is implemented in ``gossipchat.api``.
"""

from __future__ import annotations

import hmac
import json
import os
import stat
import sys
import typing
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred, succeed
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IReadDescriptor
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from gossipchat.api.handshake import (
    LOOPBACK_HOST,
    NONCE_BYTES,
    PROOF_BYTES,
    SECRET_BYTES,
    ApiEndpoint,
)
from gossipchat.base.errors import StorageError
from gossipchat.base.system.files import open_private
from gossipchat.base.system.sockets import MAX_WATCHED_SOCKETS
from gossipchat.cluster.member.async_utils import call_if_overdue
from gossipchat.cluster.member.net.listening import bound_address, listening_reactor
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.api.connection import ApiConnection
from gossipchat.server.api.turns import Pacer
from gossipchat.server.preauth_limits import (
    ConnectionSlots,
    FrontendFactory,
    SlotLimits,
    exceeds_socket_share,
)

MAX_CONNECTIONS = 128
"""Maximum number of regular connections. The limit leaves file descriptors available
for connections to other members."""

MAX_OVERFLOW_CONNECTIONS = 16
"""Number of additional connections that are served briefly once the limit is reached,
so that a health check with ``gossipchat status`` still succeeds."""

OVERFLOW_TIMEOUT = 5.0
"""Seconds after which an overflow connection is closed."""

TOO_MANY_CONNECTIONS = (
    f"the node is running, but has reached its limit of {MAX_CONNECTIONS} clients;"
    " close one of them or try again later"
)

OUT_OF_SOCKETS = (
    "the node is running, but has as many clients as this system allows; close one of"
    " them or try again later"
)

MAX_HANDSHAKES = 64
"""Maximum number of loopback connections that have not yet proven the secret."""

HANDSHAKE_TIMEOUT = 10.0

SOCKET_CHECK_INTERVAL = 1.0
"""Seconds between checks that the socket file still exists."""

CLOSE_GRACE_PERIOD = 1.0
"""Seconds that clients have to read their remaining output when the service stops."""


class LocalApi(typing.Protocol):
    """The API that a node offers to local clients: ``ChatApi`` or ``MemberApi``."""

    member: RunningMember

    def connect(self, pacer: Pacer) -> ApiConnection:
        """Create the connection for a new client."""


class ApiFrontend(Service, ABC):
    """
    A service for API clients, which find it through a file in the data directory.

    An existing file at the path is replaced. It must be stale, because the lock on
    the data directory guarantees that no other node is using it.

    Args:
        api: Creates the connections.
        path: The path of that file.
        reactor: The reactor.
        max_sockets: The number of sockets that the reactor can watch, if limited.
    """

    def __init__(
        self,
        api: LocalApi,
        path: Path,
        reactor: INodeReactor,
        max_sockets: int | None = MAX_WATCHED_SOCKETS,
    ) -> None:
        self._reactor = reactor
        self._pacer = Pacer(self._reactor)
        self._api = api
        self._path = path
        self._port: IListeningPort | None = None
        self._max_sockets = max_sockets
        self._connections: set[ApiConnection] = set()
        self._overflow: set[ApiConnection] = set()
        """The connections that are served only for ``OVERFLOW_TIMEOUT``."""
        self._socket_check = LoopingCall(self._recreate_socket_if_missing)
        self._socket_check.clock = self._reactor

    def startService(self) -> None:
        """
        Start listening.

        Raises:
            StorageError: The socket cannot be created.
        """
        super().startService()  # type: ignore[no-untyped-call]
        try:
            self._remove_stale_socket()
            self._listen()
        except (OSError, CannotListenError) as exc:
            cause = getattr(exc, "socketError", exc)
            reason = getattr(cause, "strerror", None) or cause
            raise StorageError(
                f"cannot create the socket {self._path}: {reason}; check the data"
                " directory and its permissions"
            ) from None
        self._api.member.frontends["socket"] = str(self._path)
        self._socket_check.start(SOCKET_CHECK_INTERVAL, now=False)

    def stopService(self) -> Deferred[None]:
        """
        Remove the socket and close all connections.

        Returns:
            A Deferred that fires when every connection has closed. Clients that are
            reading receive all of their buffered output first.
        """
        super().stopService()  # type: ignore[no-untyped-call]
        if self._socket_check.running:
            self._socket_check.stop()
        closing: list[Deferred[Any]] = []
        if self._port is not None:
            closing.append(self._stop_listening(self._port))
        for connection in list(self._connections):
            closing.append(self._close_connection(connection))
        return DeferredList(closing).addCallback(lambda _: self._pacer.cancel())

    def connect(self) -> Protocol:
        """Create the protocol for a new client, applying the connection limits."""
        limit_error = self._check_limits()
        if limit_error and len(self._overflow) >= MAX_OVERFLOW_CONNECTIONS:
            return _RejectedConnection(limit_error)
        connection = self._api.connect(self._pacer)
        self._connections.add(connection)
        connection.closed.addCallback(lambda _: self._connections.discard(connection))
        if limit_error:
            self._overflow.add(connection)
            connection.closed.addCallback(lambda _: self._overflow.discard(connection))
            refuse = partial(connection.close_with_error, limit_error)
            call_if_overdue(self._reactor, connection.closed, OVERFLOW_TIMEOUT, refuse)
        return connection

    def _check_limits(self) -> str | None:
        """Describe the limit that one more connection would exceed, or return None."""
        new_count = len(self._connections) - len(self._overflow) + 1
        if new_count > MAX_CONNECTIONS:
            return TOO_MANY_CONNECTIONS
        if exceeds_socket_share(self._reactor, new_count, self._max_sockets):
            return OUT_OF_SOCKETS
        return None

    def _close_connection(self, connection: ApiConnection) -> Deferred[None]:
        connection.close()
        return call_if_overdue(
            self._reactor, connection.closed, CLOSE_GRACE_PERIOD, connection.abort
        )

    def _recreate_socket_if_missing(self) -> Deferred[None] | None:
        """
        Recreate the socket if it has been deleted, for example by a /tmp cleaner.

        Without the socket, no command could reach the node, not even ``leave``.
        """
        if os.path.lexists(self._path):
            return None
        return Deferred.fromCoroutine(self._recreate_socket())

    async def _recreate_socket(self) -> None:
        with suppress(OSError, CannotListenError, StorageError):
            if self._port is not None:
                await self._stop_listening(self._port)
            if self.running:
                self._listen()

    @abstractmethod
    def _remove_stale_socket(self) -> None:
        """
        Delete the socket or ``api.json`` that a crashed node may have left behind.
        """

    @abstractmethod
    def _listen(self) -> None:
        """Start listening, set ``_port``, and create the file that clients look for."""

    @abstractmethod
    def _stop_listening(self, port: IListeningPort) -> Deferred[Any]:
        """
        Stop listening, clear ``_port``, and delete the file that clients look for.
        """


class SocketFrontend(ApiFrontend):
    """
    A service that listens for API clients on a Unix socket.

    Only the node's user and the given group can connect. The arguments other than
    ``group`` are described in ``ApiFrontend``.

    Args:
        group: The name or ID of a Unix group.
    """

    def __init__(
        self,
        api: LocalApi,
        path: Path,
        reactor: INodeReactor,
        group: str | None = None,
    ) -> None:
        super().__init__(api, path, reactor)
        self._group = group

    def _remove_stale_socket(self) -> None:
        try:
            details = self._path.lstat()
        except FileNotFoundError:
            return
        # A crash in ``_stop_listening`` can leave an empty file.
        is_empty_file = stat.S_ISREG(details.st_mode) and details.st_size == 0
        if not stat.S_ISSOCK(details.st_mode) and not is_empty_file:
            raise OSError(0, "the path exists and is not a socket")
        self._path.unlink()

    def _listen(self) -> None:
        # Twisted sets the mode only after binding. The umask keeps other users from
        # connecting in between.
        previous_umask = os.umask(0o177)
        try:
            self._port = self._reactor.listenUNIX(
                os.fspath(self._path),
                FrontendFactory("API socket", self.connect),
                backlog=MAX_CONNECTIONS + MAX_OVERFLOW_CONNECTIONS,
                mode=0o600,
            )
        finally:
            os.umask(previous_umask)
        if self._group is not None:
            self._grant_group_access(self._group)

    def _stop_listening(self, port: IListeningPort) -> Deferred[Any]:
        self._port = None
        if self._prepare_for_unlink():
            return maybeDeferred(port.stopListening)
        # The socket stays open until the process ends, and the next start replaces it.
        self._reactor.removeReader(typing.cast(IReadDescriptor, port))
        return succeed(None)

    def _prepare_for_unlink(self) -> bool:
        """Return whether Twisted can close the port, which it does after an unlink."""
        try:
            self._path.touch(mode=0o600)  # The unlink fails if the path is gone.
        except OSError:
            return False
        return os.access(self._path.parent, os.W_OK)

    def _grant_group_access(self, group: str) -> None:
        """
        Allow the members of a Unix group to connect.

        If necessary, the group also gets permission to traverse the data directory. The
        other files in it remain readable only by the node's user.
        """
        if sys.platform == "win32":
            return  # The settings reject --socket-group on Windows.
        import grp

        directory = self._path.parent
        try:
            gid = int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
            os.chown(self._path, -1, gid)
            self._path.chmod(0o660)
            info = directory.stat()
            traverse_bit = stat.S_IXGRP if info.st_gid == gid else stat.S_IXOTH
            if not info.st_mode & traverse_bit:
                directory.chmod(info.st_mode & ~stat.S_IRWXG | stat.S_IXGRP)
                os.chown(directory, -1, gid)
        except (KeyError, ValueError, OverflowError):
            raise StorageError(f"--socket-group {group}: no such group") from None
        except OSError as exc:
            raise StorageError(
                f"--socket-group {group}: {exc.strerror}; the node's user must be a"
                f" member of that group and must own {directory}"
            ) from None


class LoopbackFrontend(ApiFrontend):
    """
    A service that listens for API clients on a loopback TCP port, as on Windows.

    Clients read the port and a secret from ``api.json``. See
    ``gossipchat.api.handshake``.
    """

    def __init__(
        self,
        api: LocalApi,
        path: Path,
        reactor: INodeReactor,
        max_sockets: int | None = MAX_WATCHED_SOCKETS,
    ) -> None:
        super().__init__(api, path, reactor, max_sockets=max_sockets)
        limits = SlotLimits(anonymous=MAX_HANDSHAKES, deadline=HANDSHAKE_TIMEOUT)
        self._slots = ConnectionSlots(limits, reactor, max_sockets)

    def _remove_stale_socket(self) -> None:
        self._path.unlink(missing_ok=True)

    def _listen(self) -> None:
        port = listening_reactor(self._reactor).listenTCP(
            0,
            FrontendFactory("API socket", self._start_handshake),
            backlog=MAX_CONNECTIONS + MAX_OVERFLOW_CONNECTIONS,
            interface=LOOPBACK_HOST,
        )
        self._port = port
        secret = os.urandom(SECRET_BYTES)
        self._endpoint = ApiEndpoint(port=bound_address(port).port, secret=secret)
        # A client that reads the file too early finds it invalid, and tries again.
        with open(self._path, "xb", opener=open_private) as file:
            file.write(msgspec.json.encode(self._endpoint))

    def _stop_listening(self, port: IListeningPort) -> Deferred[Any]:
        with suppress(OSError):  # Windows refuses while a client is reading the file.
            self._path.unlink()
        self._port = None
        self._slots.abort_all()
        return maybeDeferred(port.stopListening)

    def _start_handshake(self) -> Protocol:
        return _Handshake(self._endpoint, self.connect, self._slots)


class _Handshake(Protocol):
    """Authenticate a client, and then pass its connection to the API's protocol."""

    transport: Any

    def __init__(
        self,
        endpoint: ApiEndpoint,
        create_protocol: Callable[[], Protocol],
        slots: ConnectionSlots,
    ) -> None:
        self._endpoint = endpoint
        self._create_protocol = create_protocol
        self._slots = slots
        self._nonce = os.urandom(NONCE_BYTES)
        self._received = b""

    def connectionMade(self) -> None:
        with suppress(OSError):  # This can fail if the client has already reset.
            self.transport.setTcpNoDelay(True)
        self._slot = self._slots.admit(self.transport)

    def dataReceived(self, data: bytes) -> None:
        had_nonce = len(self._received) >= NONCE_BYTES
        self._received += data
        if len(self._received) < NONCE_BYTES:
            return
        client_nonce = self._received[:NONCE_BYTES]
        if not had_nonce:
            proof = self._endpoint.node_proof(client_nonce, self._nonce)
            self.transport.write(self._nonce + proof)
        if len(self._received) >= NONCE_BYTES + PROOF_BYTES:
            self._check_proof(client_nonce, self._received[NONCE_BYTES:])

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._slot.release()

    def _check_proof(self, client_nonce: bytes, data: bytes) -> None:
        expected = self._endpoint.client_proof(client_nonce, self._nonce)
        if not hmac.compare_digest(data[:PROOF_BYTES], expected):
            self._slot.abort()
            return
        self._slot.release()
        protocol = self._create_protocol()
        # Twisted reports a half-close only to the transport's own protocol.
        self.transport.protocol = protocol
        protocol.makeConnection(self.transport)
        if data[PROOF_BYTES:]:
            protocol.dataReceived(data[PROOF_BYTES:])


class _RejectedConnection(Protocol):
    """Tell a client that the node has too many connections, and disconnect it."""

    transport: Any

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def connectionMade(self) -> None:
        error = {"kind": "refused", "text": self._reason}
        line = json.dumps({"id": None, "error": error}) + "\n"
        self.transport.write(line.encode("ascii"))
        self.transport.loseConnection()
