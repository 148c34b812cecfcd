"""The state of routing, which the other modules of this package update in place."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping
from dataclasses import dataclass, field
from math import inf
from random import Random
from typing import TypeVarTuple

from msgspec import Struct

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import Address, AuthorKey, NodeName, relayed_address
from gossipchat.cluster.effects import StartTimer
from gossipchat.cluster.membership.events import (
    AddressChanged,
    CheckIdentity,
    OpenStream,
)
from gossipchat.cluster.replication.events import Link, LinkOpened
from gossipchat.cluster.routing.directory import (
    UNKNOWN_SITE,
    KnownNode,
    RouteDirectory,
    RouteTag,
    relay_id,
)
from gossipchat.cluster.routing.events import Effect, PassUp, Reachable
from gossipchat.cluster.wire.frames import Routed

Args = TypeVarTuple("Args")

SILENCE_TTL = 1.0
"""Seconds for which a link counts as silent after a ``LinkSilent`` event. The event
repeats every half second for as long as it applies."""

MAX_SEEN_PACKETS = 4096
"""Number of recent packets whose second copy is recognized. A duplicate that arrives
later than that is delivered again, which the protocols tolerate."""

MAX_PENDING = 256
"""Maximum number of concurrent reachability tests, and also of link queries."""


class RoutingTimer(Struct, frozen=True):
    """The key of a timer that calls ``function(state, *args, now)``."""

    function: Callable[..., list[Effect]]
    args: tuple[object, ...]

    def __repr__(self) -> str:
        """Format the callback like a function call."""
        return f"{self.function.__name__}{self.args}"


def after(
    seconds: float,
    function: Callable[[RoutingState, *Args, float], list[Effect]],
    *args: *Args,
) -> StartTimer:
    """Return an effect that calls ``function(state, *args, now)`` after a delay."""
    return StartTimer(key=RoutingTimer(function=function, args=args), delay=seconds)


class ThisHost(Struct, frozen=True, kw_only=True):
    """The host on which this node runs. By default, all addresses count as its own."""

    site: int = UNKNOWN_SITE
    """The site of this host's members that have a loopback address."""
    has_address: Callable[[str], bool] = lambda host: True
    is_loopback_only: bool = False
    """Whether this node listens on loopback, and advertises that address."""


class OpenLink(Struct):
    """An open link to a peer."""

    number: Link
    opened_at: float
    received_at: float
    """When the link opened, or last delivered a routing frame."""
    silent_at: float = -inf
    """When TCP last reported that the peer's host is not acknowledging data."""
    synced_at: float = -inf
    """When this node last started a push/pull at the peer's request."""

    def is_silent(self, now: float) -> bool:
        """Return whether data that is written to the link is currently stuck."""
        return now - self.silent_at < SILENCE_TTL


class CheckPath(Struct, frozen=True, kw_only=True):
    """The way that a question about delivery, or an answer, takes from this node."""

    origin: AuthorKey
    hop: AuthorKey
    target: AuthorKey
    is_question: bool


class DialHistory(Struct):
    """The recent failures to open, or keep open, a link to one member."""

    failures: int = 0
    retry_at: float = -inf


class LinkQuestion(Struct, eq=False):
    """A query to a member's relays that stands in for a TCP ping (see ``streams``)."""

    request: OpenStream
    target: AuthorKey
    nonce: int
    has_report: bool = False
    is_acknowledged: bool = False


class PendingCheck(Struct, eq=False):
    """An identity check that is waiting for our relays to confirm an address's key."""

    request: CheckIdentity
    deadline: float = inf
    """When to stop waiting for the relays. It is set once our own handshake fails."""


class ReplyFromTester(Struct, frozen=True):
    """A response to our request for a reachability test. See ``ReachabilityReply``."""

    key: AuthorKey
    observed_host: str
    is_connecting: bool
    is_relayed: bool
    has_relay: bool


class ReachabilityTest(Struct, eq=False):
    """One attempt to have another member connect to this node."""

    tester: Address
    address: Address
    """The address of this host that is being tested."""
    nonce: int
    started_at: float
    is_join: bool
    """Whether this node will afterward join the cluster through the member that runs
    the test."""
    attempt: int = 1
    reply: ReplyFromTester | None = None
    was_reached: bool = False


class ReachabilitySchedule(Struct):
    """What earlier reachability tests found, and when the next one is due."""

    due: float = inf
    interval: float = 0.0
    turn: int = 0
    is_confirmed: bool = False
    """Whether a member has connected to this node at its current address."""
    is_outdated: bool = False
    """Whether this node may have changed networks since its last conclusive
    reachability test."""
    witness: AuthorKey | None = None
    """While this node is relayed, the member whose failure to connect showed that it
    needs relays."""


@dataclass(slots=True)
class RoutingState:
    """The mutable state behind ``Routing``."""

    key: AuthorKey
    local_address: Address
    """The address of this host, which it advertises unless it is relayed."""
    setting: Reachable
    rng: Random
    has_log: bool
    is_relayed: bool
    site: int
    host: ThisHost
    devices: Container[AuthorKey] | None = None
    """The devices on the team's roster, or None outside a team."""
    servers: Collection[AuthorKey] = ()
    """The team's servers."""
    hosts: Mapping[AuthorKey, AuthorKey] = field(default_factory=dict)
    """The host of each of the team's hosted devices."""

    members: RouteDirectory = field(default_factory=RouteDirectory)
    links: dict[AuthorKey, OpenLink] = field(default_factory=dict)
    peers_by_link: dict[Link, AuthorKey] = field(default_factory=dict)
    opening: LinkOpened | None = None
    """The link that opened most recently. It is recorded in ``links`` only once
    replication has accepted it."""
    is_leaving: bool = False
    stalled_at: float = -inf

    # Used by ``paths`` and ``streams``.
    last_serial: int = 0
    seen: BoundedDict[int, None] = field(
        default_factory=lambda: BoundedDict(MAX_SEEN_PACKETS)
    )
    last_hops: BoundedDict[AuthorKey, AuthorKey] = field(default_factory=BoundedDict)
    """The relay through which each member's most recent packet arrived."""
    recent_checks: BoundedDict[CheckPath, tuple[Routed, float]] = field(
        default_factory=BoundedDict
    )
    """The latest check of delivery on each path that needs a link, and its time."""
    reply_addresses: BoundedDict[Address, AuthorKey] = field(
        default_factory=BoundedDict
    )
    """Addresses from routed pings whose senders are not in the member list yet."""
    questions: dict[int, LinkQuestion] = field(default_factory=dict)

    # Used by ``relays``.
    relays: tuple[AuthorKey, ...] = ()
    """The relays that this node's tag names. They may be unreachable at the moment."""
    wanted: dict[AuthorKey, None] = field(default_factory=dict)
    """The peers to which routing keeps links, as an ordered set."""
    dialing: set[AuthorKey] = field(default_factory=set)
    dial_history: BoundedDict[AuthorKey, DialHistory] = field(
        default_factory=BoundedDict
    )
    seed_addresses: BoundedDict[AuthorKey, Address] = field(default_factory=BoundedDict)
    """The address at which each seed responded, which it may not be advertising."""
    pending_joins: dict[AuthorKey, list[Address]] = field(default_factory=dict)
    """The seeds that this node will join through once it has dialed them."""
    review_due: float = inf
    keepalive_due: float = inf
    had_relay_at: float = 0.0
    announced: AddressChanged | None = None

    # Used by ``relay_congestion``.
    congested_at: float = -inf
    """When a congested relay was last reported to membership."""

    # Used by ``departed``.
    moved_at: float = -inf
    """When this host's address last changed."""

    # Used by ``loopback``.
    remote_members: set[NodeName] = field(default_factory=set)
    """The members on other hosts, including dead ones."""
    ambiguous_addresses: set[Address] = field(default_factory=set)
    """The loopback addresses of new members that may be on another host."""

    # Used by ``identities``.
    checks: dict[tuple[AuthorKey, int], PendingCheck] = field(default_factory=dict)

    # Used by ``serf``.
    events_to_bridge: list[bytes] = field(default_factory=list)
    """Encoded user events that are about to be sent to agents and relayed members."""

    # Used by ``udp``.
    lacks_udp: bool = False
    """Whether this node accepts connections, but no UDP packets are reaching it."""
    udp_received_at: float = -inf
    tcp_pinged_at: float = -inf

    # Used by ``reachability``.
    tests: BoundedDict[int, ReachabilityTest] = field(
        default_factory=lambda: BoundedDict(MAX_PENDING)
    )
    schedule: ReachabilitySchedule = field(default_factory=ReachabilitySchedule)
    tested_networks: BoundedDict[bytes, None] = field(default_factory=BoundedDict)
    """The networks on which a member has run a test, or is about to be asked to."""
    next_testers: BoundedDict[AuthorKey, None] = field(default_factory=BoundedDict)
    previous_address: Address | None = None
    """The address that this node still advertises while its new one is tested."""
    has_made_contact: bool = False
    """Whether this node has had a test result since it started, or a member has found
    it at its address. See ``reachability.must_stay_quiet``."""
    dial_backs: int = 0
    """Number of connections that this node is opening for other members' tests."""

    @property
    def address(self) -> Address:
        """The address that this node advertises."""
        if self.is_relayed:
            return relayed_address(self.key)
        return self.previous_address or self.local_address

    @property
    def uses_relays(self) -> bool:
        """
        Whether this node uses relays, because it cannot accept connections or UDP.
        """
        return self.is_relayed or self.lacks_udp

    @property
    def route_tag(self) -> str:
        """The value of this node's ``gc-route`` tag, or "" if it needs none."""
        relays = tuple(map(relay_id, self.relays))
        if not self.is_relayed:
            return RouteTag(relays=relays).encode() if relays else ""
        site = self.host.site if self.local_address.is_loopback else self.site
        return RouteTag(relays=relays, lan=self.local_address, site=site).encode()

    def announce(self) -> list[Effect]:
        """Tell membership about this node's address and route, if they have changed."""
        change = AddressChanged(address=self.address, route=self.route_tag)
        if change == self.announced:
            return []
        self.announced = change
        return [PassUp(change)]

    def has_working_link(self, peer: AuthorKey, now: float) -> bool:
        """Return whether there is a link to a peer whose data is getting through."""
        link = self.links.get(peer)
        return link is not None and not link.is_silent(now)

    def has_working_relay(self, now: float) -> bool:
        """Return whether data is getting through to any of this node's relays."""
        return any(self.has_working_link(relay, now) for relay in self.relays)

    def linked_relays(self) -> list[AuthorKey]:
        """Return those of this node's relays to which it has a link."""
        return [relay for relay in self.relays if relay in self.links]

    def lan_address_of(self, member: KnownNode, now: float) -> Address | None:
        """Return a relayed member's own address, if it seems to be on our network."""
        lan = member.route.lan
        if not self.is_relayed or lan is None or lan == self.local_address:
            return None
        if lan.is_loopback:
            return lan if member.route.site == self.host.site else None
        if self.host.is_loopback_only:
            return lan if self.host.has_address(lan.host) else None
        sites = {self.site, member.route.site}
        if UNKNOWN_SITE not in sites:
            if len(sites) == 1:
                return lan
            # One router can have several public addresses. That matters only when the
            # LAN is the last way to reach the member.
            if self.has_working_relay(now):
                return None
        return lan if self.is_on_our_subnet(lan) else None

    def is_on_our_subnet(self, address: Address) -> bool:
        """Return whether an address looks as if it is on this host's LAN."""
        return _subnet_of(address) == _subnet_of(self.local_address)


def _subnet_of(address: Address) -> bytes:
    """Return the prefix of the most common size of LAN: an IPv4 /24 or an IPv6 /64."""
    packed = address.packed
    return packed[:3] if len(packed) == 4 else packed[:8]
