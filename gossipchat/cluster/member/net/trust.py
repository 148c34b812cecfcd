"""
Decide whom a node exchanges cluster traffic with.

A key keeps strangers out, so a node that has one talks to any address. Without a key,
whoever can talk to the node is a member. Unless it has ``--open``, it then has three
rules:

- It trusts only its own host and its private network.
- It admits unknown hosts only on a network where it belongs (see ``homes``).
- If it listens only on loopback, it belongs to its user (see ``local_users``).

The transport consults ``Trust`` for every datagram and connection, in both directions.
That covers each protocol above it, and the addresses that it learns by gossip.
"""

import ipaddress
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum
from math import inf
from typing import Protocol

from gossipchat.base import warnings
from gossipchat.base.containers import BoundedDict
from gossipchat.base.memory import cache_per_member
from gossipchat.base.types import Address, AuthorKey
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.cluster.member.net.addresses import (
    bridge_hosts,
    canonical_ip,
    own_hosts,
)
from gossipchat.cluster.member.net.homes import Homes
from gossipchat.cluster.member.net.local_users import LocalUsers
from gossipchat.cluster.wire.memberlist import NodeState

PRIVATE_NETWORKS = tuple(
    ipaddress.ip_network(network)
    for network in (
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"),
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "240.0.0.0/4"),
        *("192.0.0.0/24", "192.0.2.0/24", "198.18.0.0/15"),
        *("2001:2::/48", "2001:10::/28", "3fff::/20"),
    )
)
"""The ranges of IPv4 and of ``INTERNET_IPV6`` that the internet does not route. Three
that are reserved for documentation are left out, so that tests can play the internet:
198.51.100.0/24, 203.0.113.0/24 and 2001:db8::/32. ``ipaddress.is_global`` is no
substitute, because its answers change between releases of Python."""

INTERNET_IPV6 = tuple(map(ipaddress.ip_network, ("2000::/3", "64:ff9b::/32")))
"""The global unicast range, and the prefixes through which NAT64 reaches IPv4 hosts."""

OWN_HOSTS_TTL = 2.0
"""Seconds for which the list of this host's addresses is reused, so that a flood from
strangers does not list the interfaces for every packet."""

MAX_IGNORED = 100
"""Maximum number of ignored hosts and users that are remembered for the warnings."""

WARNING_TTL = 60.0
"""Seconds for which an ignored host is named. A node retries its seeds four times in
this period."""

PUBLIC_REASON = "a node without a key trusts only its host and its private network"

NEWCOMER_PHRASE = "admits new hosts only"
"""Part of every release's refusal of a host that it does not know."""


class TrustRefusal(Enum):
    """Why a node refuses a peer. The value is the reason in a link's ``Close``."""

    PUBLIC = "public"
    NEWCOMER = "newcomer"
    OTHER_USER = "user"


REASONS = {
    TrustRefusal.PUBLIC: PUBLIC_REASON,
    TrustRefusal.NEWCOMER: (
        f"a node without a key {NEWCOMER_PHRASE} at an address where it has met its"
        " cluster"
    ),
    TrustRefusal.OTHER_USER: "a node on loopback without a key belongs to its user",
}

EXPLANATIONS = {
    TrustRefusal.NEWCOMER: (
        f"{REASONS[TrustRefusal.NEWCOMER]}; if this is its cluster's network, restart"
        " that node with its own address on it as --seed"
    ),
    TrustRefusal.OTHER_USER: (
        "it belongs to another user of this host; run as that user, restart that node"
        " with --open (open=True), or give both the same keyring"
    ),
}
"""What a refused caller is told."""


class Acquaintances(Protocol):
    """What a node knows about its cluster."""

    def seeds(self) -> Iterable[Address]:
        """Return the addresses that the node has been told to join."""

    def has_member(self, key: AuthorKey) -> bool:
        """Return whether the node knows another member with an identity key."""

    def has_any_of(self, nodes: Iterable[NodeState]) -> bool:
        """Return whether the node knows another member in a peer's member list."""

    def live_since(self, address: Address) -> float | None:
        """Return when the live member at an address last changed status, if any."""

    def call_back(self, address: Address) -> None:
        """Find out whether a known member is at an address, if one used to be."""


class Trust:
    """
    The peers that one node trusts, and those that it has recently ignored.

    Hosts are IP addresses in canonical form.

    Args:
        now: Returns the current time in seconds.
        trusts_everyone: Whether the node has a key or ``--open``.
        list_own_hosts: Returns the addresses of this host's interfaces.

    Attributes:
        cluster: It must be set along with ``homes`` or ``users``.
        homes: Where the node admits unknown hosts, or None for everywhere.
        users: The users of this host that the node admits, or None for all of them.
    """

    cluster: Acquaintances

    def __init__(
        self,
        now: Callable[[], float],
        *,
        trusts_everyone: bool,
        list_own_hosts: Callable[[], frozenset[str]] = own_hosts,
    ) -> None:
        self.trusts_everyone = trusts_everyone
        self.homes: Homes | None = None
        self.users: LocalUsers | None = None
        self._now = now
        self._list_own_hosts = list_own_hosts
        self._own_hosts: frozenset[str] = frozenset()
        self._bridges: frozenset[str] | None = None
        self._listed_at = -inf
        self._checked_members = BoundedDict[Address, float]()
        """The ``live_since`` with which each member's UDP port last passed."""
        self._ignored = BoundedDict[tuple[TrustRefusal, str], float](MAX_IGNORED)
        """When each host or user was last ignored."""

    def is_in_range(self, host: str) -> bool:
        """Return whether the node may talk to a host at all."""
        return self.trusts_everyone or is_private(host) or self.is_own(host)

    def is_own(self, host: str) -> bool:
        """Return whether an address is loopback or another address of this host."""
        if host.startswith("127.") or host == "::1":
            return True
        now = self._now()
        # The absolute value allows for a reactor whose clock can be set back.
        if abs(now - self._listed_at) >= OWN_HOSTS_TTL:
            self._own_hosts = self._list_own_hosts()
            self._bridges = None
            self._listed_at = now
        return host in self._own_hosts

    def allows(self, host: str) -> bool:
        """Check a datagram or a connection in either direction, and note a refusal."""
        if self.is_in_range(host):
            return True
        self._ignore(TrustRefusal.PUBLIC, host)
        return False

    # --- Datagrams --------------------------------------------------------------------

    def allows_port(self, address: Address) -> bool:
        """Check the UDP port that a datagram is for, or from."""
        return self.allows(address.host) and not self._is_other_users_port(address)

    def allows_datagram_from(self, source: Address) -> bool:
        """Check a datagram that the node has received."""
        if not self.allows_port(source):
            return False
        if self.is_welcome(source):
            return True
        # A stranger may have a member's address here, and only TCP can tell.
        self.cluster.call_back(source)
        return False

    def _is_other_users_port(self, address: Address) -> bool:
        users = self.users
        if users is None or not self.is_own(address.host):
            return False
        # A port changes hands only when its member ends. Asking once also spares two
        # system calls per datagram, each of which can wait for the GIL.
        live_since = self.cluster.live_since(address)
        if live_since is not None and self._checked_members.get(address) == live_since:
            return False
        if not users.trusts(users.owners.of_udp(address, users.bound)):
            return True
        if live_since is not None:
            self._checked_members.put(address, live_since)
        return False

    # --- Connections that have passed ``allows`` --------------------------------------

    def allows_callee(self, address: Address) -> bool:
        """Check who has accepted a connection, before the node sends it anything."""
        users = self.users
        # A member with any other address listens on the network, and ends the rule.
        if users is None or not address.is_loopback:
            return True
        return users.trusts(users.owners.of_listener(address))

    def check_user(self, source: Address, local: Address) -> TrustRefusal | None:
        """Check whose program has connected to one of the node's ports."""
        users = self.users
        if users is None or not self.is_own(source.host):
            return None
        user = users.owners.of_connection(source, local)
        if users.trusts(user):
            return None
        if user is not None:  # Otherwise the caller has given up waiting.
            self._ignore(TrustRefusal.OTHER_USER, f"user {user}")
        return TrustRefusal.OTHER_USER

    # --- Networks on which the node does not belong -----------------------------------

    def is_welcome(self, peer: Address) -> bool:
        """Return whether a peer may get more than pings and acks, whoever it is."""
        if self.homes is None or self.is_own(peer.host):
            return True
        local = self.homes.route(peer.host)
        if local is None:
            # A process that is out of descriptors cannot look up routes.
            return self.cluster.live_since(peer) is not None
        if local in self.homes.addresses:
            return True
        # Docker creates its networks on demand, and they go wherever this host goes.
        if self._bridges is None:
            self._bridges = bridge_hosts()
        return local in self._bridges or peer in self.cluster.seeds()

    def check_host(
        self,
        source: Address,
        *,
        key: AuthorKey | None = None,
        nodes: Sequence[NodeState] = (),
    ) -> TrustRefusal | None:
        """
        Check a caller that wants more than an ack.

        Args:
            source: The caller's address.
            key: The identity that the caller has proven, if any.
            nodes: The caller's member list, if it has sent one.
        """
        if self.is_welcome(source):
            return None
        is_member = key is not None and self.cluster.has_member(key)
        # A seed calls from another port, and lists the one on which it listens.
        seeds = {seed for seed in self.cluster.seeds() if seed.host == source.host}
        is_seed = any(node.address in seeds for node in nodes)
        if is_member or is_seed or self.cluster.has_any_of(nodes):
            self.met_cluster(source.host)
            return None
        self._ignore(TrustRefusal.NEWCOMER, source.host)
        return TrustRefusal.NEWCOMER

    def met_cluster(self, host: str) -> None:
        """Record that a seed or a known member has answered or called from a host."""
        # A member on this host moves with it, and says nothing about the network.
        if self.homes is not None and not self.is_own(host):
            self.homes.add_route_to(host)

    # --- Reporting --------------------------------------------------------------------

    def problems(self) -> Iterator[Problem]:
        """Name the hosts and users that have recently been ignored, with the reason."""
        now = self._now()
        ignored: dict[TrustRefusal, list[str]] = {}
        for (refusal, peer), ignored_at in self._ignored.items():
            if abs(now - ignored_at) < WARNING_TTL and self._still_holds(refusal, peer):
                ignored.setdefault(refusal, []).append(peer)
        for refusal, peers in ignored.items():
            text = f"ignoring {list_names(peers)}, because {REASONS[refusal]}"
            if refusal is TrustRefusal.NEWCOMER:
                yield warnings.NEWCOMERS_REFUSED.problem(text)
            else:
                yield warnings.HOSTS_IGNORED.problem(text, subject=refusal.value)

    def _ignore(self, refusal: TrustRefusal, peer: str) -> None:
        self._ignored.put((refusal, peer), self._now())

    def _still_holds(self, refusal: TrustRefusal, peer: str) -> bool:
        if refusal is not TrustRefusal.NEWCOMER or self.homes is None:
            return True
        # The host may have left that network, or may have met its cluster there.
        is_nearby = self.homes.route(peer) is not None
        return is_nearby and not self.is_welcome(Address(peer, 0))


@cache_per_member(len)
def is_private(host: str) -> bool:
    """
    Return whether the internet does not route an IP address. That includes loopback.

    This is wider than ``Address.is_private``, which tells whether a host is behind NAT.
    """
    literal = canonical_ip(host)
    if literal is None:
        return False
    address = ipaddress.ip_address(literal)
    if any(address in network for network in PRIVATE_NETWORKS):
        return True
    if address.version == 4 or address.is_multicast:
        return False
    return not any(address in network for network in INTERNET_IPV6)
