"""
The state and connection handling that streams and links have in common.

``NetContext`` holds the state of one transport. ``TcpConnection`` is a connection with
a timer and a single outcome. ``Quota`` limits the resources that unauthenticated
clients can tie up.
"""

from __future__ import annotations

import errno
import hmac
import ipaddress
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any
from weakref import WeakSet

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec import Struct, field
from twisted.internet import error
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IAddress, IConnector, IDelayedCall
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.tcp import Connection
from twisted.internet.threads import deferToThreadPool
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import (
    DecodeError,
    PeerError,
    StalledError,
    UnreachableError,
)
from gossipchat.base.memory import MemoryUsage
from gossipchat.base.system.wall_clock import wall_ms
from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.net.addresses import (
    is_on_lan,
    share_interface,
    source_address_for,
)
from gossipchat.cluster.member.net.config import NetConfig
from gossipchat.cluster.member.net.descriptors import DescriptorShortage
from gossipchat.cluster.member.net.firewall import FIREWALL
from gossipchat.cluster.member.net.proxy import (
    ConnectionRace,
    Proxy,
    describe_connect_error,
)
from gossipchat.cluster.member.net.reactor import INodeReactor, connect_tcp
from gossipchat.cluster.member.net.trust import PUBLIC_REASON, Trust, is_private
from gossipchat.cluster.member.peer import Event
from gossipchat.cluster.membership.events import PacketRejected
from gossipchat.cluster.wire.keyring import KeyRing

MAX_MEMBER_SITES = 10_000
"""Maximum number of sites (see ``site_of``) recorded as having a member. This matches
the default limit on the number of members."""

MEMBER_ALLOWANCE_DIVISOR = 8
"""A site with a member may use one eighth of a quota without it counting against the
site when a connection has to be evicted."""

MAX_REPORTS_PER_SECOND = 50
"""Maximum number of events per second for each kind of invalid input. Anything beyond
that is only counted, so that a flood cannot delay the pings queued behind it."""

MAX_REQUEST_SECONDS_PER_TURN = 0.25
"""Time after which a reactor turn queues even small requests from streams. One of 500
bytes can take 50 ms, and a peer can complete a hundred at once."""

STRANGER_READ_BYTES = 2048
"""Bytes that are read in one reactor turn from a peer that has not authenticated."""

NODE_STOPPED = "this node has stopped"

TIMEOUT_PHRASES = ("did not accept the connection", "did not respond")
"""Parts of the errors for an outgoing connection that has timed out."""

NO_ANSWER_PHRASES = ("refused the connection", "is unreachable", *TIMEOUT_PHRASES)
"""Parts of the errors for an outgoing connection that no node has answered."""


def limit_read_size(transport: Any, *, is_stranger: bool) -> None:
    """
    Set how much a connection reads in one turn of the reactor.

    Twisted reads 64 KiB from every socket in each turn. That can be 3,000 TLS records,
    so a hundred strangers' connections would make a turn last for over a second.
    """
    while isinstance(transport, ProtocolWrapper):
        transport = transport.transport
    if is_stranger:
        transport.bufferSize = STRANGER_READ_BYTES
    elif has_limited_reads(transport):
        transport.bufferSize = Connection.bufferSize


def has_limited_reads(transport: Any) -> bool:
    """Return whether ``limit_read_size`` has marked a connection as a stranger's."""
    return getattr(transport, "bufferSize", None) == STRANGER_READ_BYTES


def site_of(address: Address) -> str:
    """
    Return the *site* of an address, which is the unit that quotas apply to.

    A site is one IPv4 address or one IPv6 /64 network, because a single IPv6 host can
    usually use any address in its /64.
    """
    if ":" not in address.host:
        return address.host
    return str(int(ipaddress.IPv6Address(address.host)) >> 64)


def team_key(team_id: bytes, purpose: bytes) -> bytes:
    """
    Derive a key from a team's ID, for devices that may not share a cluster key.

    Anyone who knows the ID can derive this key, so it keeps out strangers but not
    devices that have been removed from the team.
    """
    return hmac.digest(team_id, b"gossipchat team key 1\0" + purpose, "sha256")


class ClockOffsetMeasured(Struct, frozen=True):
    """A peer's clock is ``offset`` seconds ahead of ours, to within about a second."""

    peer: AuthorKey
    offset: float


@dataclass(eq=False)
class NetContext:
    """The state shared by the packets, streams and links of one transport."""

    reactor: INodeReactor
    config: NetConfig
    on_event: Callable[[Event | ClockOffsetMeasured], None]
    """Receives every network event until the transport stops."""
    identity: Ed25519PrivateKey
    keyring: KeyRing | None
    """The cluster keys, or None in an unencrypted cluster. Key rotation modifies this
    object in place."""
    label: bytes
    has_log: bool = True
    """Whether this node stores chat messages. Peers learn this from its hello frame."""
    wall_ms: Callable[[], int] = wall_ms
    proxy: Proxy | None = None
    team_id: bytes | None = None
    """The ID of this node's team, or None outside a team."""
    has_tcp_info: bool = sys.platform == "linux"
    """Whether links can use the kernel's view of TCP (see ``net.delivery``)."""

    def __post_init__(self) -> None:
        self.key = AuthorKey(self.identity.public_key().public_bytes_raw())
        self.name = NodeName("")
        """The name that this node sends in its hello frames."""
        self.is_stopped = False
        self.bound = Address("", 0)
        """The address that the transport listens on, once it has started."""
        has_key = self.keyring is not None
        self.trust = Trust(self.reactor.seconds, trusts_everyone=has_key)
        self.shortage = DescriptorShortage(self.reactor.seconds)
        self.counters: Counter[str] = Counter()
        self.timers: WeakSet[IDelayedCall] = WeakSet()
        self.connections: dict[TcpConnection, None] = {}
        self.arriving_lists: set[TcpConnection] = set()
        """Our push/pulls whose response is being received or decoded."""
        self.member_sites = BoundedDict[str, None](MAX_MEMBER_SITES)
        self.is_lan_unroutable = False
        """Whether sending to the LAN has failed with "no route to host", and no
        datagram has been sent there since."""

        config = self.config
        self.connection_quota = Quota(
            net=self, name="connections", limit=config.max_unauthenticated_connections
        )
        self.handshake_quota = Quota(
            net=self, name="links", limit=config.max_unauthenticated_links
        )
        self.stream_bytes_quota = Quota(
            net=self, name="streams", limit=config.max_stream_buffer_bytes
        )
        self.small_message_lock = DeferredLock()
        self.large_message_lock = DeferredLock()
        self._recent_drops: Counter[str] = Counter()
        self._recent_drops_since = 0.0
        self._request_deadline: float | None = None

    def emit(self, event: Event | ClockOffsetMeasured) -> None:
        """Pass an event to ``on_event``, unless the transport has stopped."""
        if not self.is_stopped:
            self.on_event(event)

    def call_later(
        self, delay: float, function: Callable[..., Any], *args: Any
    ) -> IDelayedCall:
        """Schedule a call that is canceled automatically when the transport stops."""
        timer: IDelayedCall = self.reactor.callLater(delay, function, *args)
        self.timers.add(timer)
        return timer

    def is_cut_off(self, peer: Address) -> bool:
        """Return whether a test or the demo has cut the path to an address."""
        for partition in FIREWALL.partitions:
            if partition.separates(self.bound, peer, self.trust.is_own):
                return True
        return False

    def source_for(self, peer: Address) -> str | None:
        """
        Return the IP address to connect from, or None to let the system choose.

        Firewalls admit members by their listen addresses, from which datagrams come
        too. That address is not used where it could get no answer.
        """
        host = self.bound.host
        if not host or ip_address(host).is_unspecified:
            return None
        is_same_version = (":" in host) == (":" in peer.host)
        if not is_same_version or self.bound.is_loopback != peer.is_loopback:
            return None
        usual = source_address_for(peer.host)
        if usual == host:
            return None  # A bound socket cannot share its port, so ports could run out.
        if usual and is_private(host) and not is_private(peer.host):
            # The address may be that of a VPN, which does not lead to the internet.
            return host if share_interface(host, usual) else None
        return host

    def in_thread(
        self, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Deferred[Any]:
        """Call a function in the reactor's thread pool."""
        pool = self.reactor.getThreadPool()
        return deferToThreadPool(self.reactor, pool, function, *args, **kwargs)

    def has_time_for_request(self) -> bool:
        """Return whether this reactor turn may handle another incoming stream."""
        now = self.reactor.seconds()
        if self._request_deadline is None:
            self._request_deadline = now + MAX_REQUEST_SECONDS_PER_TURN
            self.call_later(0, self._end_turn)
        return now < self._request_deadline

    def _end_turn(self) -> None:
        self._request_deadline = None

    def report_dropped(self, counter: str, source: Address, reason: object) -> None:
        """
        Count invalid input, and emit ``PacketRejected`` subject to a rate limit.

        Args:
            counter: The name of the counter to increment.
            source: The sender's address.
            reason: An exception or a string that describes the problem.
        """
        self.counters[counter] += 1
        now = self.reactor.seconds()
        # The absolute value allows for a reactor whose clock can be set back.
        if abs(now - self._recent_drops_since) >= 1:
            self._recent_drops = Counter()
            self._recent_drops_since = now
        self._recent_drops[counter] += 1
        if self._recent_drops[counter] > MAX_REPORTS_PER_SECOND:
            return
        unknown_key = isinstance(reason, DecodeError) and reason.where == "encryption"
        self.emit(
            PacketRejected(
                source=source,
                reason=str(reason),
                unknown_key=unknown_key,
                is_stalled=isinstance(reason, StalledError),
            )
        )

    def record_send_result(self, host: str, error_number: int | None) -> None:
        """
        Update ``is_lan_unroutable`` after sending a datagram or connecting.

        Args:
            host: The destination's IP address.
            error_number: The ``errno`` of the failure, or None after a success.
        """
        # This runs for every packet, so the address is parsed only when it matters.
        if error_number is None:
            if self.is_lan_unroutable and is_on_lan(host):
                self.is_lan_unroutable = False
        elif error_number == errno.EHOSTUNREACH and is_on_lan(host):
            self.is_lan_unroutable = True

    def record_member_address(self, source: Address) -> None:
        """
        Record that an address belongs to a member, as its traffic is authenticated.
        """
        site = site_of(source)
        if site not in self.member_sites:
            self.member_sites.put(site, None)


class Quota(Struct):
    """
    A limit on the total amount of a resource that unauthenticated clients can use.

    Usage is grouped by site (an IPv4 address or an IPv6 /64). When the limit is
    reached, the site that uses the most loses its largest connection, or its oldest in
    a tie. A flood from a few addresses therefore displaces only its own connections. A
    flood from many addresses cannot lock out members, because each member's site has an
    allowance that is not counted as usage.
    """

    net: NetContext
    name: str
    limit: int
    usage: Counter[TcpConnection] = field(default_factory=Counter)
    last_evicted: str | None = None
    """The host that most recently lost a connection."""

    def memory_usage(self) -> MemoryUsage:
        """Return a snapshot of a quota that counts bytes."""
        return MemoryUsage(
            name=self.name,
            used=self.usage.total(),
            limit=self.limit,
            overflows=self.net.counters[f"{self.name}.evicted"],
            largest=self.last_evicted,
        )

    def acquire(self, connection: TcpConnection, amount: int = 1) -> None:
        """
        Charge an amount to a connection, evicting connections until the amount fits.

        The requesting connection can itself be evicted, which sets its ``is_ended``.
        """
        while not connection.is_ended:
            if not self.usage or self.usage.total() + amount <= self.limit:
                self.usage[connection] += amount
                return
            self._evict_one()

    def release(self, connection: TcpConnection) -> None:
        """Release everything that was charged to a connection."""
        self.usage.pop(connection, None)

    def _evict_one(self) -> None:
        site = self._heaviest_site()
        candidates = [
            connection for connection in self.usage if connection.site == site
        ]
        largest = max(candidates, key=lambda connection: self.usage[connection])
        self.net.counters[f"{self.name}.evicted"] += 1
        self.last_evicted = largest.address.host
        largest.abort(StalledError("too many unauthenticated connections"))

    def _heaviest_site(self) -> str:
        allowance = self.limit // MEMBER_ALLOWANCE_DIVISOR
        usage_by_site: Counter[str] = Counter()
        for connection, amount in self.usage.items():
            usage_by_site[connection.site] += amount

        def weight(site: str) -> int:
            if site in self.net.member_sites:
                return usage_by_site[site] - allowance
            # A newcomer needs several connections at once. Below the allowance, the
            # oldest therefore goes first, even if it is its site's only one.
            return max(usage_by_site[site], allowance)

        return max(usage_by_site, key=weight)


class TcpConnection(Protocol, ClientFactory):
    """
    A TCP protocol base class that also acts as its own client factory.

    Args:
        net: The transport that the connection belongs to.
        address: The peer's address.

    Attributes:
        outcome: Fires when the peer has sent what the subclass is waiting for, such as
            a message or a hello frame. Fails if the peer does not send it.
        closed: Fires when the socket has been closed or handed to another protocol.
        is_ended: Whether this node has finished with the connection. The socket may
            still be open.
    """

    transport: Any
    noisy = False
    is_cluster_traffic = True
    """Whether the connection may go only to a host that the node trusts."""

    def __init__(self, net: NetContext, address: Address) -> None:
        self.net = net
        self.address = address
        self.site = site_of(address)
        self.outcome: Deferred[Any] = Deferred()
        self.closed: Deferred[None] = Deferred()
        self.is_ended = False
        self._connector: IConnector | ConnectionRace | None = None
        self._timer: IDelayedCall | None = None
        self._awaits_heal = False
        net.connections[self] = None

    def connect(self, timeout: float | None = None) -> None:
        """
        Start connecting to the peer.

        Args:
            timeout: Seconds after which the attempt fails. An attempt that may use the
                proxy continues until the connection is aborted.
        """
        proxy = self.net.proxy
        if self.net.is_stopped:
            self.abort(UnreachableError(NODE_STOPPED))
        elif self.is_ended:
            return
        elif self.is_cluster_traffic and not self.net.trust.allows(self.address.host):
            message = (
                f"{self.address} is a public address, and {PUBLIC_REASON}; give every"
                " member the same keyring (`gossipchat keygen --write`)"
            )
            # Like any other failure to connect, this is reported in a later turn.
            self.set_timer(0, self.abort, UnreachableError(message))
        elif self.net.is_cut_off(self.address):
            # As with a dropped SYN, only the connection's own timer ends the wait.
            self._awaits_heal = True
        elif proxy is not None and proxy.applies_to(self.address):
            source = self.net.source_for(self.address)
            self._connector = ConnectionRace(proxy, self.address, self, source)
        else:
            self._connector = connect_tcp(
                self.net.reactor,
                self.address,
                self,
                timeout,
                self.net.source_for(self.address),
            )

    def check_callee(self) -> bool:
        """Abort an outgoing connection, and return False, if its peer is untrusted."""
        if self.net.trust.allows_callee(self.address):
            return True
        reason = "it belongs to another user of this host, and is not a seed"
        self.abort(UnreachableError(f"{self.address} is unreachable: {reason}"))
        return False

    def follow_firewall(self) -> None:
        """Reset the connection if its path is cut, or connect if the cut has ended."""
        is_cut_off = self.net.is_cut_off(self.address)
        if self._awaits_heal:
            self._awaits_heal = False
            self.connect()
        elif is_cut_off and self.transport is not None:
            self.transport.abortConnection()
        elif is_cut_off and self._connector is not None:
            self.abort(UnreachableError(f"{self.address} is unreachable"))

    def set_timer(self, delay: float, function: Callable[..., Any], *args: Any) -> None:
        """
        Schedule a call on the connection's only timer, replacing any pending call.

        The call is canceled when ``outcome`` fires. If ``outcome`` has already fired,
        the call is canceled when the socket closes.
        """
        self._cancel_timer()
        if not self.closed.called:
            self._timer = self.net.call_later(delay, function, *args)

    def settle(self, result: object) -> None:
        """Fire ``outcome`` with a result or a Failure, unless it has already fired."""
        if not self.outcome.called:
            self._cancel_timer()
            self.outcome.callback(result)

    def abort(self, exc: PeerError | None = None) -> None:
        """
        Close the connection immediately, discarding any unsent data.

        Args:
            exc: The error with which ``outcome`` fails, if it has not fired yet.
        """
        self.is_ended = True
        self.release_quotas()
        if exc is not None:
            self.settle(Failure(self._add_proxy_error(exc)))
        if self.transport is None:
            if self._connector is not None:
                self._connector.disconnect()
            self.unregister()
        elif not self.closed.called:
            self.transport.abortConnection()

    def release_quotas(self) -> None:
        """Stop counting this connection toward the limits for unauthenticated peers."""
        self.net.connection_quota.release(self)
        self.net.handshake_quota.release(self)
        self.net.stream_bytes_quota.release(self)

    def unregister(self) -> None:
        """Remove the connection from the transport once it no longer owns a socket."""
        self.release_quotas()
        if self.outcome.called:
            self._cancel_timer()
        if not self.closed.called:
            del self.net.connections[self]
            self.closed.callback(None)

    def report_failure(self, failure: Failure, counter: str) -> None:
        """Report why an incoming connection failed, unless it was simply closed."""
        failure.trap(PeerError)
        if not failure.check(UnreachableError):
            self.net.report_dropped(counter, self.address, failure.value)

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Use this object as the protocol of the outgoing connection."""
        return self

    def clientConnectionFailed(self, connector: IConnector, reason: Failure) -> None:
        """Fail ``outcome`` with an ``UnreachableError`` that describes the cause."""
        if not isinstance(self._connector, ConnectionRace):
            self._connector = None
        error_number = getattr(reason.value, "osError", None)
        if error_number is not None:
            self.net.record_send_result(self.address.host, error_number)
            self.net.shortage.record(error_number)
        refused = bool(reason.check(error.ConnectionRefusedError))
        if refused:
            message = f"{self.address} refused the connection: nothing is listening"
        else:
            message = f"{self.address} is unreachable: {describe_connect_error(reason)}"
        self.abort(UnreachableError(message, refused=refused))

    def _add_proxy_error(self, exc: PeerError) -> PeerError:
        """Add the proxy's failure to a connection error, if the proxy was tried too."""
        race = self._connector
        if self.transport is not None or not isinstance(race, ConnectionRace):
            return exc
        refused = isinstance(exc, UnreachableError) and exc.refused
        return UnreachableError(f"{exc}, and {race.proxy_error}", refused=refused)

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
