"""
The TCP connections over which a new device redeems an invite to a team.

A connection starts with ``JOIN_MARKER`` and carries one ``InviteQuery`` frame and its
``InviteReply``. It needs no TLS, because the payloads are encrypted end to end.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from gossipchat.base.errors import (
    DecodeError,
    StalledError,
    UnreachableError,
)
from gossipchat.base.types import Address
from gossipchat.cluster.member.net.connections import NetContext, TcpConnection
from gossipchat.cluster.wire.frames import (
    MAX_FRAME_BYTES,
    InviteQuery,
    InviteReply,
    encode_frame,
    take_frame,
)

JOIN_MARKER = b"J"
"""The first byte of a join connection. Neither TLS nor memberlist starts with it."""

QueryHandler = Callable[[str, InviteQuery], Deferred[InviteReply]]
"""Responds to a query, given the site (see ``site_of``) that it came from."""


class _JoinConnection(TcpConnection):
    """A connection whose ``outcome`` fires with the one frame that the peer sends."""

    expected: type[InviteQuery | InviteReply]
    max_bytes: int

    def __init__(self, net: NetContext, address: Address) -> None:
        super().__init__(net, address)
        self._unread = bytearray()

    def dataReceived(self, data: bytes) -> None:
        if self.outcome.called:
            return
        self.net.stream_bytes_quota.acquire(self, len(data))
        if self.is_ended:
            return
        self._unread += data
        try:
            frame = take_frame(self._unread, self.max_bytes)
        except DecodeError as exc:
            self.abort(exc)
            return
        if isinstance(frame, self.expected):
            self._unread.clear()
            self.settle(frame)
        elif frame is not None:
            self.abort(DecodeError("join frame", frame, self.expected.__name__))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.unregister()
        self.abort(UnreachableError(f"{self.address} closed the connection"))


class _OutgoingJoin(_JoinConnection):
    expected = InviteReply
    max_bytes = MAX_FRAME_BYTES
    is_cluster_traffic = False  # The invite code protects the exchange.

    def __init__(self, net: NetContext, address: Address, query: InviteQuery) -> None:
        super().__init__(net, address)
        self._query = query

    def connectionMade(self) -> None:
        self.transport.write(JOIN_MARKER + encode_frame(self._query))


class IncomingJoin(_JoinConnection):
    """
    An incoming connection from a device that wants to redeem an invite.

    It reads one ``InviteQuery`` and sends the reply. The caller has already consumed
    the first byte, ``JOIN_MARKER``. The connection counts toward the limits on
    unauthenticated peers for as long as it is open.
    """

    expected = InviteQuery

    def __init__(
        self, net: NetContext, source: Address, handler: QueryHandler, max_bytes: int
    ) -> None:
        super().__init__(net, source)
        self.max_bytes = max_bytes
        self._handler = handler
        self.outcome.addCallback(self._handle_query)
        self.outcome.addErrback(self.report_failure, "joins.dropped")

    def connectionMade(self) -> None:
        """
        Count this connection as unauthenticated, and set a timeout for the request.
        """
        timeout = self.net.config.first_byte_timeout
        timed_out = StalledError(f"no join request received within {timeout:g} s")
        self.set_timer(timeout, self.abort, timed_out)
        self.net.connection_quota.acquire(self)

    def _handle_query(self, query: InviteQuery) -> Deferred[None]:
        self.set_timer(2 * self.net.config.stream_timeout, self.abort)
        return self._handler(self.site, query).addCallback(self._send_reply)

    def _send_reply(self, reply: InviteReply) -> None:
        encoded = encode_frame(reply)
        self.net.stream_bytes_quota.acquire(self, len(encoded))
        if not self.is_ended:
            self.transport.write(encoded)
            self.transport.loseConnection()


def send_invite_query(
    net: NetContext, address: Address, query: InviteQuery, timeout: float
) -> Deferred[InviteReply]:
    """
    Send an invite request to a team member, through the proxy if necessary.

    Returns:
        A Deferred that fires with the reply, or fails with ``PeerError``. Canceling it
        closes the connection.
    """
    connection = _OutgoingJoin(net, address, query)
    canceled = UnreachableError("the request was canceled")
    reply: Deferred[Any] = Deferred(lambda _: connection.abort(canceled))

    def finish(result: object) -> None:
        if not connection.is_ended:
            connection.abort()
        reply.callback(result)

    connection.outcome.addBoth(finish)
    timed_out = UnreachableError(f"{address} did not respond within {timeout:g} s")
    connection.set_timer(timeout, connection.abort, timed_out)
    connection.connect()
    return reply
