"""
Let the nodes that join through this one take turns.

A request of a few bytes draws a member list that can have megabytes. A seed that
answered a whole fleet at once would exceed its quota for streams, and evict each
response to make room for the next. A request therefore waits, before any work is done
for it, until there is room for its response.
"""

from collections.abc import Callable, Iterable

from gossipchat.cluster.member.net.connections import NetContext, TcpConnection
from gossipchat.cluster.wire.memberlist import PushPull
from gossipchat.cluster.wire.streams import encode_stream

MAX_WAIT = 5.0
"""Seconds after which a waiting request is refused. A Serf agent allows ten seconds for
the wait and the transfer together."""

CONNECTION_SHARE = 0.75
"""Share of the quota for connections that waiting requests may use. The rest is for
pings, and for the requests that are being refused."""

BUFFER_SHARE = 0.5
"""Share of the quota for streams that responses to joins may use. One site gets half of
that, so that it cannot hold up the others by not reading."""


class Newcomers:
    """The requests to join that are waiting or are being answered."""

    def __init__(self, net: NetContext) -> None:
        self._net = net
        self._waiting: dict[TcpConnection, Callable[[], None]] = {}
        self._answering: set[TcpConnection] = set()
        self._last_encoded: tuple[PushPull, bytes] | None = None

    @property
    def is_full(self) -> bool:
        """Whether a further request must be refused."""
        return len(self._waiting) >= CONNECTION_SHARE * self._net.connection_quota.limit

    def add(self, connection: TcpConnection, answer: Callable[[], None]) -> None:
        """Call ``answer`` when it is a connection's turn, which is normally at once."""
        self._waiting[connection] = answer
        self._answer_waiting()

    def remove(self, connection: TcpConnection) -> None:
        """Forget a connection that has closed or is being refused, if it was added."""
        self._waiting.pop(connection, None)
        if connection in self._answering:
            self._answering.remove(connection)
            self._answer_waiting()
        if not self._answering:
            self._last_encoded = None

    def encode(self, response: PushPull) -> bytes:
        """Encode a response, in any thread, unless it repeats the last one."""
        if (last := self._last_encoded) is not None:
            previous, encoded = last
            # Only the copies of one snapshot share their Serf state. An older list that
            # is merely equal may have been encrypted with a key that is gone.
            if previous.user_state is response.user_state and previous == response:
                return encoded
        net = self._net
        encoded = encode_stream(response, net.keyring, net.label, is_response=True)
        self._last_encoded = (response, encoded)
        return encoded

    def _answer_waiting(self) -> None:
        for connection in list(self._waiting):
            if not self._has_room(self._answering, BUFFER_SHARE):
                return
            neighbors = (
                each for each in self._answering if each.site == connection.site
            )
            if not connection.is_ended and self._has_room(neighbors, BUFFER_SHARE / 2):
                answer = self._waiting.pop(connection)
                self._answering.add(connection)
                answer()

    def _has_room(self, connections: Iterable[TcpConnection], share: float) -> bool:
        """Return whether one more response like those of some connections would fit."""
        quota = self._net.stream_bytes_quota
        sizes = [quota.usage[each] for each in connections]
        return sum(sizes) + max(sizes, default=0) <= share * quota.limit
