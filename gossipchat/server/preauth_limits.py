"""
Limit what clients can use before they authenticate, separately from signed-in users.

Anyone who can reach a port can connect and guess passwords. Such *anonymous* clients
never share a limit with authenticated ones. When anonymous clients reach a limit, the
source address that uses the most is penalized first.

``ConnectionSlots`` limits the connections to a port, and their time and input before
they authenticate.
``FrontendTLSFactory`` limits what their TLS handshakes can cost.
``LoginQueue`` limits the rate of guesses at a secret that a user has chosen.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IProtocolNegotiationFactory,
    IReactorFDSet,
    IReactorTime,
    ISSLTransport,
)
from twisted.internet.protocol import Factory, Protocol, ServerFactory
from twisted.logger import Logger
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOFactory
from zope.interface import implementer

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import DecodeError
from gossipchat.base.system.sockets import MAX_WATCHED_SOCKETS
from gossipchat.cluster.member.async_utils import CoalescedCall
from gossipchat.cluster.member.config.settings import is_loopback
from gossipchat.cluster.member.net.addresses import canonical_address
from gossipchat.cluster.member.net.connections import (
    has_limited_reads,
    limit_read_size,
    site_of,
)
from gossipchat.cluster.member.net.tls_screen import MAX_HANDSHAKE_BYTES, FrontendScreen
from gossipchat.cluster.member.running import RunningMember
from gossipchat.server.api.turns import Pacer
from twisted import __version__ as twisted_version

log = Logger()

MAX_ANONYMOUS_BYTES = MAX_HANDSHAKE_BYTES
"""Bytes of requests that a client may send before it signs in. Browsers need the most,
because they send the cookies of every other program on localhost."""

CLOSE_TIMEOUT = 5.0
"""Seconds that a client has to read its remaining output once it is being closed."""

CLUSTER_SOCKET_RESERVE = 256
"""Sockets that clients must leave for links, transfers and streams, on a system that
limits how many the reactor can watch."""

GUARANTEED_CONNECTIONS = 16
"""Connections that a port may have even if they use the cluster's reserve. Otherwise,
idle connections to one port could lock everyone out of the others."""

FREE_FAILURES = 5
"""Number of failed logins that a source can have before it is slowed down."""

SOURCE_FAILURE_INTERVAL = 1.0
"""Seconds between the failed logins of a source that has used up ``FREE_FAILURES``."""

TOTAL_FAILURE_INTERVAL = 0.05
"""Seconds after any client's failed login before the next one may try."""

FAIRNESS_WINDOW = 5.0
"""Seconds for which a source that has had a turn gives way to the other sources."""

MAX_TRACKED = 4096
"""Maximum number of sources whose recent logins are remembered."""

REFUSAL_LOG_INTERVAL = 60.0
"""Seconds before a frontend logs the same kind of refused TLS handshake again."""

LOCAL_SOURCE = "local"
"""The source of every connection from this host."""

APPLICATION_PROTOCOLS = (b"http/1.1", b"irc")
"""The protocols that frontends accept in a TLS handshake (ALPN, RFC 7301). Browsers
always offer some, and Twisted fails the handshake unless one of them is accepted."""


@implementer(IProtocolNegotiationFactory)
class FrontendFactory(ServerFactory):
    """
    A factory that browsers can also connect to through an ``ssl:`` endpoint.

    Args:
        name: The frontend's name in the log.
        create_protocol: Creates the protocol for a connection, or returns None to
            refuse it.
    """

    noisy = False

    def __init__(
        self, name: str, create_protocol: Callable[[], Protocol | None]
    ) -> None:
        self._name = name
        self._create_protocol = create_protocol

    def buildProtocol(self, addr: IAddress | None) -> Protocol | None:
        """Create the protocol for one connection."""
        return self._create_protocol()

    def logPrefix(self) -> str:
        """Return the name for Twisted's log line "... starting on PORT"."""
        return self._name

    def acceptableProtocols(self) -> list[bytes]:
        """Return the protocols to accept in a TLS handshake."""
        if twisted_version.startswith("25."):
            # These releases would change a context that is in use, which pyOpenSSL
            # forbids. Without a list, they ignore the client's offer.
            return []
        return list(APPLICATION_PROTOCOLS)


def source_of(transport: Any) -> str:
    """
    Identify where a connection comes from. Clients with one source share limits.

    A host can usually use any address in its IPv6 /64, and a local user can use any
    loopback address, so the exact address would let one client pose as many.
    """
    peer = transport.getPeer()
    if not hasattr(peer, "port") or is_loopback(peer.host):
        return LOCAL_SOURCE
    return site_of(canonical_address(peer.host, peer.port))


def uses_tls(transport: Any) -> bool:
    """Return whether a transport is encrypted."""
    return bool(ISSLTransport.providedBy(transport))


# --- TLS ------------------------------------------------------------------------------


class TlsRefusals:
    """
    Count the clients of a frontend that the TLS screen refuses, and log a few.

    Such a client sees only a closed connection, so nothing else says why.
    """

    def __init__(self, frontend: str, member: RunningMember) -> None:
        self._frontend = frontend
        self._member = member
        self._muted_until: dict[str, float] = {}

    def record(self, host: str, reason: DecodeError) -> None:
        """Record the refusal of one connection."""
        self._member.driver.counts["dropped.tls_handshake"] += 1
        now = self._member.reactor.seconds()
        if now < self._muted_until.get(reason.where, now):
            return
        self._muted_until[reason.where] = now + REFUSAL_LOG_INTERVAL
        # Scanners cause this all day on a public port, so it is no warning.
        log.info(
            "the {frontend} refused a TLS handshake from {host}: {reason}",
            frontend=self._frontend,
            host=host,
            reason=str(reason),
        )


class _PacedTLSProtocol(BufferingTLSTransport):
    """
    A TLS connection whose input waits for a reactor turn with time, until it signs in.

    A greeting that passes the screen can still take 10 ms, and a stranger can complete
    hundreds of them at once. After the handshake, it can send key updates, which no
    frontend sees or counts. Input is never refused because of its rate.
    """

    factory: FrontendTLSFactory
    transport: Any

    def __init__(self, factory: FrontendTLSFactory, wrapped: Protocol) -> None:
        super().__init__(factory, wrapped)
        self._screen = FrontendScreen()
        self._is_waiting = False
        self._is_paused_by_frontend = False

    def dataReceived(self, data: bytes) -> None:
        is_stranger = self._is_handshaking() or has_limited_reads(self.transport)
        if is_stranger and not self.factory.pacer.has_time():
            self._is_waiting = True
            self.transport.pauseProducing()
            self.factory.pacer.wait().addCallback(lambda _: self._resume(data))
        else:
            self._decrypt(data)

    def _is_handshaking(self) -> bool:
        tls = self.getHandle()  # type: ignore[no-untyped-call]
        return tls.get_peer_finished() is None

    def _decrypt(self, data: bytes) -> None:
        try:
            for admitted in self._screen.limit(data, self._is_handshaking):
                super().dataReceived(admitted)  # type: ignore[no-untyped-call]
        except DecodeError as exc:
            if self.factory.refusals is not None:
                self.factory.refusals.record(self.transport.getPeer().host, exc)
            self.abortConnection()  # type: ignore[no-untyped-call]

    def pauseProducing(self) -> None:
        self._is_paused_by_frontend = True
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self._is_paused_by_frontend = False
        # New input must not overtake the input that is waiting.
        if not self._is_waiting:
            self.transport.resumeProducing()

    def _resume(self, data: bytes) -> None:
        self._is_waiting = False
        if self.connected:
            if not self._is_paused_by_frontend:
                self.transport.resumeProducing()
            # The connection's deadline closes it after a failure.
            with log.failuresHandled("unexpected error while reading from a client"):
                self._decrypt(data)


class FrontendTLSFactory(TLSMemoryBIOFactory):
    """
    Serve TLS, with limits on the memory and the time that strangers can take.

    Args:
        options: The certificate.
        wrapped: Creates the protocols that run inside TLS.
        pacer: Is shared by all the strangers on a port.
        clock: The reactor.
        refusals: Records the clients that the screen refuses.
    """

    protocol = _PacedTLSProtocol

    def __init__(
        self,
        options: Any,
        wrapped: Any,
        pacer: Pacer,
        clock: IReactorTime,
        refusals: TlsRefusals | None = None,
    ) -> None:
        super().__init__(options, isClient=False, wrappedFactory=wrapped, clock=clock)
        self.pacer = pacer
        self.refusals = refusals


# --- Connections ----------------------------------------------------------------------


def exceeds_socket_share(
    reactor: IReactorTime, count: int, max_sockets: int | None
) -> bool:
    """
    Return whether a port's connections are using sockets that the cluster needs.

    The limits of all ports add up to more than ``select`` can watch. On Windows, one
    socket too many would stop all of the node's I/O.

    Args:
        reactor: The reactor.
        count: The port's number of connections, including the newly accepted one.
        max_sockets: The number of sockets that the reactor can watch, if limited.
    """
    if max_sockets is None or not IReactorFDSet.providedBy(reactor):
        return False
    if count <= GUARANTEED_CONNECTIONS:
        return False
    # A connection with a backlog of output stops reading, but will resume later.
    sockets = {*reactor.getReaders(), *reactor.getWriters()}
    return len(sockets) > max_sockets - CLUSTER_SOCKET_RESERVE


@dataclass(frozen=True, kw_only=True)
class SlotLimits:
    """The limits on the connections to one port."""

    anonymous: int
    """Maximum number of connections that have not authenticated."""
    authenticated: int = 0
    """Maximum number of connections that have authenticated."""
    deadline: float
    """Seconds within which a connection must authenticate, however active it is."""


class ConnectionSlots:
    """
    The connections to one port, in separate pools before and after authentication.

    A new connection is always accepted. If the anonymous pool is full, its oldest
    connection is closed, so idle connections cannot lock anyone out. A source that has
    more than a quarter of the pool pays first, so that its flood displaces nobody else.

    Args:
        limits: The sizes of the pools.
        clock: The reactor.
        max_sockets: The number of sockets that the reactor can watch, if limited.
        refusals: Records the clients that the TLS screen refuses.
    """

    def __init__(
        self,
        limits: SlotLimits,
        clock: IReactorTime,
        max_sockets: int | None = MAX_WATCHED_SOCKETS,
        refusals: TlsRefusals | None = None,
    ) -> None:
        self._refusals = refusals
        self._max_sockets = max_sockets
        self.limits = limits
        self.clock = clock
        self._handshakes = Pacer(clock)
        self._anonymous: dict[Slot, None] = {}
        """The anonymous connections, oldest first."""
        self._authenticated: set[Slot] = set()

    def admit(self, transport: Any) -> Slot:
        """Give a new connection a slot, which it must release when it is closed."""
        slot = Slot(self, transport)
        self.add_anonymous(slot)
        return slot

    def wrap_in_tls(self, protocol: Protocol, options: Any) -> Any:
        """Return an unconnected protocol that serves another one inside TLS."""
        wrapped = Factory.forProtocol(lambda: protocol)
        factory = FrontendTLSFactory(
            options, wrapped, self._handshakes, self.clock, self._refusals
        )
        return factory.buildProtocol(None)

    def add_anonymous(self, slot: Slot) -> None:
        """
        Count a connection toward the limit on unauthenticated connections.

        If that exceeds the limit, or the process is running out of sockets, abort
        another connection.
        """
        self._anonymous[slot] = None
        if len(self._anonymous) > self.limits.anonymous or self._is_out_of_sockets():
            self._next_to_evict().abort()

    def abort_all(self) -> None:
        """Close every connection immediately."""
        for slot in [*self._anonymous, *self._authenticated]:
            slot.abort()

    def can_promote(self, slot: Slot) -> bool:
        """
        Return whether a slot is unauthenticated and the authenticated pool has room.
        """
        has_room = len(self._authenticated) < self.limits.authenticated
        return has_room and slot in self._anonymous

    def promote(self, slot: Slot) -> None:
        """Move a slot to the authenticated pool."""
        del self._anonymous[slot]
        self._authenticated.add(slot)

    def remove(self, slot: Slot) -> None:
        """Stop counting a connection toward the connection limits."""
        self._anonymous.pop(slot, None)
        self._authenticated.discard(slot)

    def _next_to_evict(self) -> Slot:
        counts = Counter(slot.source for slot in self._anonymous)
        # A browser opens six connections at once, and an office has one address. That
        # must not count against them when each stranger's address holds only one.
        ordinary = len(self._anonymous) // 4
        return max(self._anonymous, key=lambda slot: max(counts[slot.source], ordinary))

    def _is_out_of_sockets(self) -> bool:
        count = len(self._anonymous) + len(self._authenticated)
        return exceeds_socket_share(self.clock, count, self._max_sockets)


class Slot:
    """
    One connection's place in ``ConnectionSlots``.

    Attributes:
        source: Where the connection comes from.
        on_deadline: Called if the connection has not authenticated in time. A frontend
            can set this to tell the client why it is about to be disconnected.
    """

    def __init__(self, slots: ConnectionSlots, transport: Any) -> None:
        self._slots = slots
        self._transport = transport
        self.source = source_of(transport)
        limit_read_size(transport, is_stranger=True)
        self.is_authenticated = False
        self.is_released = False
        self._anonymous_bytes = 0
        self.on_deadline: Callable[[], None] = self.abort
        self._timer: IDelayedCall = slots.clock.callLater(
            slots.limits.deadline, self._handle_deadline
        )

    @property
    def can_authenticate(self) -> bool:
        """Whether ``authenticate`` would succeed."""
        return self.is_authenticated or self._slots.can_promote(self)

    def allows_input(self, size: int) -> bool:
        """Count bytes that are about to be handled, and return False if too many."""
        if self.is_authenticated:
            return True
        self._anonymous_bytes += size
        return self._anonymous_bytes <= MAX_ANONYMOUS_BYTES

    def authenticate(self) -> bool:
        """
        Record that the client has signed in, which protects it from eviction.

        Returns:
            False if there are too many authenticated connections.
        """
        if not self.is_authenticated and self.can_authenticate:
            self._slots.promote(self)
            limit_read_size(self._transport, is_stranger=False)
            self.is_authenticated = True
            self._cancel_timer()
        return self.is_authenticated

    def suspend(self) -> None:
        """
        Exempt the connection from the sign-in deadline and the connection limits.

        The caller must apply limits of its own until it calls ``resume``.
        """
        self._cancel_timer()
        self._slots.remove(self)
        limit_read_size(self._transport, is_stranger=False)

    def resume(self) -> None:
        """
        Undo ``suspend``: treat the connection as unauthenticated, with a new deadline.
        """
        if not self.is_released:
            deadline = self._slots.limits.deadline
            self._timer = self._slots.clock.callLater(deadline, self._handle_deadline)
            limit_read_size(self._transport, is_stranger=True)
            self._slots.add_anonymous(self)

    def abort_soon(self) -> None:
        """
        Abort the connection unless it has closed within ``CLOSE_TIMEOUT``.

        A graceful close never finishes if the client does not read.
        """
        self._cancel_timer()
        if not self.is_released:
            self._timer = self._slots.clock.callLater(CLOSE_TIMEOUT, self.abort)

    def abort(self) -> None:
        """Close the connection immediately, and release the slot."""
        if not self.is_released:
            self.release()
            self._transport.abortConnection()

    def release(self) -> None:
        """Free the slot. This is idempotent."""
        self.is_released = True
        self._cancel_timer()
        self._slots.remove(self)

    def _handle_deadline(self) -> None:
        self.abort_soon()
        self.on_deadline()

    def _cancel_timer(self) -> None:
        if self._timer.active():
            self._timer.cancel()


# --- Logins ---------------------------------------------------------------------------


@dataclass
class _SourceRecord:
    """
    The recent login attempts from one client address. Times are in reactor seconds.
    """

    served_at: float = float("-inf")
    has_logged_in: bool = False
    forgiven_at: float = float("-inf")
    """When the source's failures stop counting. Each failure postpones this."""

    @property
    def ready_at(self) -> float:
        return self.forgiven_at - (FREE_FAILURES - 1) * SOURCE_FAILURE_INTERVAL


class _Attempt(NamedTuple):
    slot: Slot
    is_correct: bool
    turn: Deferred[None]


class LoginQueue:
    """
    Answer logins one at a time, and slow down the sources that send wrong secrets.

    A correct secret waits as long as a wrong one. Delaying only the rejections would
    not limit guessing, because silence would be as informative as a rejection. There is
    no lockout, because strangers could use it to keep the real user out.

    Sources that have not had a turn recently go first, and among those, sources from
    which someone has logged in before. Otherwise the newest attempt goes first, so that
    a backlog of guesses does not delay a new login.

    The queue is bounded by ``ConnectionSlots``, provided that each connection makes one
    attempt at a time. The attempts of closed connections are dropped.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting: list[_Attempt] = []
        self._sources = BoundedDict[str, _SourceRecord](MAX_TRACKED)
        self._ready_at = float("-inf")
        self._timer = CoalescedCall(clock, self._serve_next)

    def wait_for_turn(self, slot: Slot, *, is_correct: bool) -> Deferred[None]:
        """
        Wait until a connection may be told whether its secret is correct.

        The Deferred never fires if the connection closes before its turn.
        """
        attempt = _Attempt(slot=slot, is_correct=is_correct, turn=Deferred())
        self._waiting.append(attempt)
        self._serve_next()
        return attempt.turn

    def cancel(self) -> None:
        """Drop the queued login attempts, because the frontend is stopping."""
        self._waiting.clear()
        self._timer.cancel()

    def _serve_next(self) -> None:
        self._waiting = [
            attempt for attempt in self._waiting if not attempt.slot.is_released
        ]
        if not self._waiting:
            return

        ready = [attempt for attempt in self._waiting if self._delay(attempt) <= 0]
        if not ready:
            self._timer.schedule(max(0, min(map(self._delay, self._waiting))))
            return
        now = self._clock.seconds()
        chosen = min(reversed(ready), key=lambda attempt: self._priority(attempt, now))
        self._waiting.remove(chosen)
        self._record(chosen)
        if self._waiting:
            self._timer.schedule(0)
        chosen.turn.callback(None)

    def _delay(self, attempt: _Attempt) -> float:
        """Return how many seconds a login attempt must wait because of rate limits."""
        ready_at = max(self._record_of(attempt).ready_at, self._ready_at)
        return ready_at - self._clock.seconds()

    def _priority(self, attempt: _Attempt, now: float) -> tuple[float, bool]:
        record = self._record_of(attempt)
        return (max(record.served_at, now - FAIRNESS_WINDOW), not record.has_logged_in)

    def _record_of(self, attempt: _Attempt) -> _SourceRecord:
        return self._sources.get(attempt.slot.source) or _SourceRecord()

    def _record(self, attempt: _Attempt) -> None:
        now = self._clock.seconds()
        record = self._record_of(attempt)
        self._sources.put(attempt.slot.source, record)
        record.served_at = now
        if attempt.is_correct:
            record.has_logged_in = True
            return
        record.forgiven_at = max(record.forgiven_at, now) + SOURCE_FAILURE_INTERVAL
        self._ready_at = now + TOTAL_FAILURE_INTERVAL
