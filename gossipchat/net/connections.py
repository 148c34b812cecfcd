"""
What streams and links have in common: a TCP connection with one deadline and one
outcome, and quotas for the callers that have not proven who they are.
"""

from __future__ import annotations

import ipaddress
import os
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct, field
from twisted.internet import error
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IAddress, IConnector, IDelayedCall
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.threads import deferToThreadPool
from twisted.python.failure import Failure

from gossipchat.errors import DecodeError, PeerError, UnreachableError
from gossipchat.membership.events import PacketRejected
from gossipchat.net.config import NetConfig
from gossipchat.peer import Event
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.keyring import KeyRing

MAX_MEMBER_SITES = 10_000
"""As many as there may be members."""

MEMBER_SHARE = 8
"""Of each quota one part in so many is free for each site of a member."""

MAX_REPORTS_PER_SECOND = 50
"""So many of each kind are told; the rest is only counted. A flood must not hold up
the pings that wait behind it."""

STOPPED = "this node has stopped"


def wall_ms() -> int:
    """The machine's clock, in milliseconds since 1970 UTC."""
    return time.time_ns() // 1_000_000


class ClockOffsetMeasured(Struct, frozen=True):
    """The clock of *peer* is *ahead* seconds before ours, give or take a second."""

    peer: AuthorKey
    offset: float


@dataclass(eq=False)
class NetContext:
    """What the parts of one transport share."""

    reactor: Any
    config: NetConfig
    on_event: Callable[[Event | ClockOffsetMeasured], None]
    """Takes all that comes of the network, until the transport stops."""
    identity: Ed25519PrivateKey
    keyring: KeyRing | None
    """The cluster's keys, shared with whoever changes them; None: it is open."""
    label: bytes
    has_log: bool = True
    """Whether this node keeps what people say; links tell it."""
    wall_ms: Callable[[], int] = wall_ms

    def __post_init__(self) -> None:
        config = self.config
        self.key = AuthorKey(self.identity.public_key().public_bytes_raw())
        self.name = NodeName("")
        """What this node calls itself in its proofs."""
        self.is_stopped = False
        self.counters: Counter[str] = Counter()
        self.timers: WeakSet[IDelayedCall] = WeakSet()
        self.connections: dict[TcpConnection, None] = {}
        self.member_sites: dict[str, None] = {}
        self.connection_quota = Quota(
            self, "connections", config.max_unproven_connections
        )
        self.handshake_quota = Quota(self, "links", config.max_unproven_links)
        self.stream_bytes_quota = Quota(self, "streams", config.max_streams_bytes)
        self.small_message_lock, self.large_message_lock = (
            DeferredLock(),
            DeferredLock(),
        )
        self._refusals: Counter[str] = Counter()
        self._refusals_since = 0.0

    def emit(self, event: Event | ClockOffsetMeasured) -> None:
        if not self.is_stopped:
            self.on_event(event)

    def call_later(
        self, delay: float, call: Callable[..., Any], *args: Any
    ) -> IDelayedCall:
        """Like ``callLater``, but the transport's stop cancels it."""
        timer: IDelayedCall = self.reactor.callLater(delay, call, *args)
        self.timers.add(timer)
        return timer

    def in_thread(self, *call: Any, **named: Any) -> Deferred[Any]:
        pool = self.reactor.getThreadPool()
        return deferToThreadPool(self.reactor, pool, *call, **named)

    def report_dropped(self, counter: str, source: Address, problem: object) -> None:
        """Count and tell that something from *source* was dropped."""
        self.counters[counter] += 1
        if abs((now := self.reactor.seconds()) - self._refusals_since) >= 1:
            self._refusals, self._refusals_since = Counter(), now
        self._refusals[counter] += 1
        if self._refusals[counter] <= MAX_REPORTS_PER_SECOND:
            no_key = isinstance(problem, DecodeError) and problem.where == "encryption"
            self.emit(PacketRejected(source, str(problem), no_key))

    def record_member_address(self, source: Address) -> None:
        """Something came from *source* that was made with the cluster key."""
        self.member_sites[site_of(source)] = None
        if len(self.member_sites) > MAX_MEMBER_SITES:
            del self.member_sites[next(iter(self.member_sites))]


class Quota(Struct):
    """
    A limit on what all unproven callers hold together.

    When it is reached, the site that holds most loses its largest connection, or of
    equal ones its oldest. So a flood from few addresses keeps nobody else out; and one
    from many keeps no members out, for a share is free for each of their sites.
    """

    net: NetContext
    name: str
    limit: int
    held: Counter[TcpConnection] = field(default_factory=Counter)

    def acquire(self, connection: TcpConnection, amount: int = 1) -> None:
        """Make room for *amount* more, which may cut *connection* itself."""
        while not connection.is_ended:
            if not self.held or self.held.total() + amount <= self.limit:
                self.held[connection] += amount
                return
            self._evict()

    def _evict(self) -> None:
        used: dict[str, int] = {}
        for one, amount in self.held.items():
            used[one.site] = used.get(one.site, 0) + amount
        free, members = self.limit // MEMBER_SHARE, self.net.member_sites
        site = max(used, key=lambda site: used[site] - free * (site in members))
        of_site = (one for one in self.held if one.site == site)
        largest = max(of_site, key=self.held.__getitem__)
        self.net.counters[f"{self.name}.evicted"] += 1
        largest.abort(PeerError("a connection had to make room before it was proven"))


def site_of(source: Address) -> str:
    """The host; of IPv6 its network, for whoever has one has 2**64 addresses."""
    host = source.host
    return host if ":" not in host else str(int(ipaddress.IPv6Address(host)) >> 64)


class TcpConnection(Protocol, ClientFactory):
    """One connection with *address*; if we dial it, also its own factory."""

    transport: Any
    noisy = False

    def __init__(self, net: NetContext, address: Address) -> None:
        self.net = net
        self.address = address
        self.site = site_of(address)
        self.outcome: Deferred[Any] = Deferred()
        """Fires with what the peer has to bring first, or fails with why it did not."""
        self.closed: Deferred[None] = Deferred()
        """Fires when the socket is gone."""
        self.is_ended = False
        """We are done with it, though the socket may still be there."""
        self._connector: IConnector | None = None
        self._timer: IDelayedCall | None = None
        net.connections[self] = None

    def connect(self, timeout: float | None = None) -> None:
        if self.net.is_stopped:
            self.abort(UnreachableError(STOPPED))
        elif not self.is_ended:
            self._connector = self.net.reactor.connectTCP(*self.address, self, timeout)

    def set_timer(self, delay: float, call: Callable[..., Any], *args: Any) -> None:
        """A connection has one timer. It ends with the outcome and with the socket."""
        self._cancel_timer()
        if not self.closed.called:
            self._timer = self.net.call_later(delay, call, *args)

    def settle(self, result: object) -> None:
        """Make *result*, which may be a Failure, the outcome, unless there is one."""
        if not self.outcome.called:
            self._cancel_timer()
            self.outcome.callback(result)

    def abort(self, problem: PeerError | None = None) -> None:
        """Cut it now, with all that is unsent. An open outcome fails with *problem*."""
        self.is_ended = True
        self.release_quotas()
        if problem is not None:
            self.settle(Failure(problem))
        if self.transport is None:
            if self._connector is not None:
                self._connector.disconnect()
            self.forget()
        elif not self.closed.called:
            self.transport.abortConnection()

    def release_quotas(self) -> None:
        for quota in (
            self.net.connection_quota,
            self.net.handshake_quota,
            self.net.stream_bytes_quota,
        ):
            quota.held.pop(self, None)

    def forget(self) -> None:
        """The socket is gone, or never was, or another protocol has it."""
        self.release_quotas()
        if self.outcome.called:
            self._cancel_timer()
        if not self.closed.called:
            del self.net.connections[self]
            self.closed.callback(None)

    def refuse(self, why: Failure, counter: str) -> None:
        """Tell *why* a caller's outcome has failed; but hanging up is no mistake."""
        if why.trap(UnreachableError, PeerError) is PeerError:
            self.net.report_dropped(counter, self.address, why.value)

    def buildProtocol(self, addr: IAddress | None) -> Any:
        return self

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        self._connector = None
        code = getattr(reason.value, "osError", None)
        detail = os.strerror(code) if isinstance(code, int) else reason.value
        why = f"can't be reached: {detail}"
        if refused := bool(reason.check(error.ConnectionRefusedError)):
            why = "refused the connection: nothing listens there"
        self.abort(UnreachableError(f"{self.address} {why}", refused=refused))

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
