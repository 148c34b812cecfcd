"""
The api.sock: where programs of the node's own user connect to it.

docs/reference/api.md has every request.
"""

from __future__ import annotations

import grp
import json
import os
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredList, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import LoopingCall

from gossipchat.api.connection import ApiConnection
from gossipchat.node.api import ChatNode, StoreError

MAX_CONNECTIONS = 128
"""At once. Descriptors are for members, too."""

MAX_OVERFLOW_CONNECTIONS = 16
"""Who comes then may ask all the same, so that ``status`` is answered, but not stay."""

OVERFLOW_TIMEOUT = 5.0
"""Seconds that these have."""

TOO_MANY_CONNECTIONS = (
    f"the node runs, but {MAX_CONNECTIONS} programs are connected with it, which is all"
    " that it takes: end one of them, or try again"
)

SOCKET_CHECK_INTERVAL = 1.0
"""Seconds from one look whether the socket is still there to the next."""

CLOSE_GRACE_PERIOD = 1.0
"""Seconds that a stop waits for clients to take what they have been sent."""


class SocketFrontend(Service):
    """
    Answers on *path* from start to stop.

    The data directory's lock says that no other node lives there, so a socket that
    was left behind is removed.

    Args:
        path: at most 107 bytes.
        reactor: None: the global one.
        wall_ms: the machine's clock, in milliseconds since 1970.
        group: its members may connect, too; a name or a number.
    """

    def __init__(
        self,
        node: ChatNode,
        path: Path,
        reactor: Any = None,
        wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
        group: str | None = None,
    ) -> None:
        if reactor is None:
            from twisted.internet import reactor
        self._reactor: Any = reactor
        self._node = node
        self._path = path
        self._group = group
        self._wall_ms = wall_ms
        self._port: IListeningPort | None = None
        self._connections: set[ApiConnection] = set()
        self._check = LoopingCall(self._keep_there)
        self._check.clock = self._reactor

    def startService(self) -> None:
        """
        Answer from now on. Only this user, and the group, can connect.

        Raises StoreError with a sentence when the socket can't be made.
        """
        super().startService()  # type: ignore[no-untyped-call]
        try:
            self._remove_stale()
            self._listen()
        except (OSError, CannotListenError) as problem:
            why = getattr(problem, "socketError", problem)
            raise StoreError(
                f"can't make the socket {self._path}:"
                f" {getattr(why, 'strerror', None) or why}; see whose directory it is"
            ) from None
        self._node.frontends["socket"] = str(self._path)
        self._check.start(SOCKET_CHECK_INTERVAL, now=False)

    def stopService(self) -> Deferred[None]:
        """
        Fires when the socket is gone and all connections are closed: those that
        read have got all that was sent to them.
        """
        super().stopService()  # type: ignore[no-untyped-call]
        if self._check.running:
            self._check.stop()
        port, self._port = self._port, None
        closing: list[Deferred[Any]] = []
        if port is not None:
            # Twisted removes the socket, and stumbles when somebody else has
            self._path.touch(mode=0o600)
            closing.append(maybeDeferred(port.stopListening))
        closing += [self._closed(one) for one in list(self._connections)]
        return DeferredList(closing).addCallback(lambda _: None)

    def _closed(self, connection: ApiConnection) -> Deferred[None]:
        """Fires when *connection* is closed, which it is about now."""
        connection.close()
        late = self._reactor.callLater(CLOSE_GRACE_PERIOD, connection.abort)
        return connection.closed.addCallback(lambda _: late.active() and late.cancel())

    def _keep_there(self) -> Deferred[None] | None:
        """
        Make the socket anew when somebody deleted it, a cleaner of /tmp perhaps: a node
        that can't be asked could not even be told to leave.
        """
        is_there = os.path.lexists(self._path)
        return None if is_there else Deferred.fromCoroutine(self._listen_anew())

    async def _listen_anew(self) -> None:
        with suppress(OSError, CannotListenError, StoreError):
            if self._port is not None:
                self._path.touch(mode=0o600)  # Twisted removes it
                port, self._port = self._port, None
                await maybeDeferred(port.stopListening)
            if self.running:
                self._listen()

    def _remove_stale(self) -> None:
        try:
            mode = self._path.lstat().st_mode
        except FileNotFoundError:
            return
        if not stat.S_ISSOCK(mode):
            raise OSError(0, "something that is no socket is there")
        self._path.unlink()

    def _listen(self) -> None:
        before = os.umask(0o177)  # there is no moment in which others could connect
        try:
            self._port = self._reactor.listenUNIX(
                os.fspath(self._path),
                ApiSocket(self.connect),
                MAX_CONNECTIONS + MAX_OVERFLOW_CONNECTIONS,
                0o600,
            )
        finally:
            os.umask(before)
        if self._group is not None:
            self._admit(self._group)

    def _admit(self, group: str) -> None:
        """
        Let *group* connect. It may pass through the directory for that, where all else
        is for this user alone.
        """
        folder = self._path.parent
        try:
            number = int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
            os.chown(self._path, -1, number)
            self._path.chmod(0o660)
            found = folder.stat()
            passes = stat.S_IXGRP if found.st_gid == number else stat.S_IXOTH
            if not found.st_mode & passes:
                folder.chmod(found.st_mode & ~stat.S_IRWXG | stat.S_IXGRP)
                os.chown(folder, -1, number)
        except (KeyError, ValueError, OverflowError):
            raise StoreError(
                f"--socket-group {group}: there is no such group"
            ) from None
        except OSError as problem:
            raise StoreError(
                f"--socket-group {group}: {problem.strerror}; the node's user must be a"
                f" member of that group, and own {folder}"
            ) from None

    def connect(self) -> Protocol:
        """For who comes now."""
        others = len(self._connections)
        if others >= MAX_CONNECTIONS + MAX_OVERFLOW_CONNECTIONS:
            return Refusal()
        connection = ApiConnection(self._node, self._wall_ms, self._reactor)
        self._connections.add(connection)
        connection.closed.addCallback(lambda _: self._connections.discard(connection))
        if others >= MAX_CONNECTIONS:
            end = self._reactor.callLater(
                OVERFLOW_TIMEOUT, connection.close_with_error, TOO_MANY_CONNECTIONS
            )
            connection.closed.addCallback(lambda _: end.active() and end.cancel())
        return connection


class Refusal(Protocol):
    """Says why nobody is let in, and closes."""

    transport: Any

    def connectionMade(self) -> None:
        error = {"kind": "refused", "text": TOO_MANY_CONNECTIONS}
        line = json.dumps({"id": None, "error": error}) + "\n"
        self.transport.write(line.encode("ascii"))
        self.transport.loseConnection()


class ApiSocket(Factory[Protocol]):
    """Gives each program that comes the connection that *connect* makes."""

    noisy = False

    def __init__(self, connect: Callable[[], Protocol]) -> None:
        self._connect = connect

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return self._connect()

    def logPrefix(self) -> str:  # noqa: N802
        """What Twisted's log says is "starting on" the socket."""
        return "the socket for commands"
