"""
Let nodes that share a cluster key find each other on a LAN without a seed.

Nodes multicast *beacons*, which contain the sender's public key and address and are
encrypted with the cluster key. Any node that can decrypt a beacon, and does not list
its sender as alive, joins through that address as if it were a seed.

A node that is alone sends beacons often. A connected group sends one every few seconds
on each LAN, whatever its size, so that groups find each other even if all of their
addresses have changed. As in Trickle (RFC 6206), a node that hears a beacon from its
own group holds back its own.

A node without the key gets no response. Replaying a beacon gains an attacker nothing,
because members contact the address inside the beacon and not its sender.

In a team, the key for beacons is derived from the team's ID, so it never changes.

A device that has only an invite code uses beacons too, to find an inviter whose address
has changed. Its beacons have port 0 and a key that is derived from the code, and the
inviter answers them with a beacon under the same key.
"""

import hmac
import ipaddress
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from math import inf
from random import SystemRandom
from typing import Self

from msgspec import Struct, field
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger

from gossipchat.base.errors import DecodeError
from gossipchat.base.system.platforms import IS_WINDOWS
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.member.net.addresses import (
    ANY_ADDRESS,
    NetworkInterface,
    interfaces_for,
    udp_socket,
)
from gossipchat.cluster.member.net.connections import NetContext
from gossipchat.cluster.member.net.transport import UdpPort
from gossipchat.cluster.wire.keyring import KeyRing

log = Logger("gossipchat")

GROUP_V4 = "239.255.79.46"
GROUP_V6 = "ff12::7946"

PORT = 27946
"""The UDP port for beacons. If it were the cluster port, every process that listens on
that port on all interfaces, as Serf agents do, would receive the beacons."""

DOMAIN = b"gossipchat beacon 1\0"
"""Prefix of the associated data with which beacons are encrypted. It prevents a beacon
from being accepted as a gossip packet, and vice versa."""

BEACON_LAYOUT = struct.Struct("!32s16sH")
"""The public key, the IPv6 or IPv4-mapped address, and the port."""

IP_MULTICAST_ALL = 49
"""A Linux socket option that the socket module does not define."""

MIN_BEACON_INTERVAL = 1.0
"""Seconds between the first two beacons. The interval doubles after each beacon."""

MAX_BEACON_INTERVAL = 60.0

GROUP_BEACON_INTERVAL = 10.0
"""Seconds without a beacon from its group after which a connected node sends one."""

POLL_INTERVAL = 5.0
"""Seconds between checks of the network interfaces and of whether the node is alone."""

JOIN_DELAY_PER_MEMBER = 0.2
"""Members wait for a random time, up to this many seconds per live member, before they
respond to a beacon. Most then find that another member has already responded."""

MAX_JOIN_DELAY = 10.0

JOIN_COOLDOWN = 1.0
"""Seconds after a response during which beacons for the same address are ignored."""

MAX_INTERFACES = 32

MAX_PENDING_JOINS = 64
"""Maximum number of addresses that are waiting for a response. Further beacons are
dropped, and their senders will repeat them."""


class Beacon(Struct, frozen=True):
    """An announcement that a node can be joined at an address."""

    key: AuthorKey
    address: Address

    def encrypt(self, keyring: KeyRing, label: bytes) -> bytes:
        """Encode the beacon and encrypt it with the primary cluster key."""
        host, port = self.address
        if ":" not in host:
            host = f"::ffff:{host}"
        plaintext = BEACON_LAYOUT.pack(
            self.key, ipaddress.ip_address(host).packed, port
        )
        return keyring.encrypt(plaintext, DOMAIN + label)

    @classmethod
    def decrypt(cls, datagram: bytes, keyring: KeyRing, label: bytes) -> Self:
        """
        Decrypt and decode a beacon, ignoring any fields that a later version appends.

        Raises:
            DecodeError: The datagram is not a beacon from this cluster.
        """
        plaintext = keyring.decrypt(datagram, DOMAIN + label)
        if len(plaintext) < BEACON_LAYOUT.size:
            raise DecodeError(
                "beacon", plaintext, f"at least {BEACON_LAYOUT.size} bytes"
            )
        key, packed_host, port = BEACON_LAYOUT.unpack_from(plaintext)
        host = ipaddress.IPv6Address(packed_host)
        return cls(key=key, address=Address(str(host.ipv4_mapped or host), port))


class Discovery(Struct):
    """Send beacons, and respond to the beacons of nodes outside our group."""

    net: NetContext
    keyring: KeyRing
    bound: Address
    """The node's listen address. Beacons use the interfaces that lead to it."""
    advertise: Address | None
    """The address to put in beacons, or None to use the address of each interface."""
    has_peers: Callable[[], bool]
    """Returns whether any other member is live."""
    live_keys: Callable[[], list[AuthorKey | None]]
    """Returns the keys of the other live members, with None for each Serf agent."""
    join: Callable[[Address], object]
    """Joins the cluster through the node at an address."""
    invite_keyring: Callable[[], KeyRing | None] = lambda: None
    """Returns the key with which invited devices look for this node, if any may."""
    _ports: dict[NetworkInterface, UdpPort | None] = field(default_factory=dict)
    """The multicast port of each interface, or None if it could not be opened."""
    _group_heard_at: dict[NetworkInterface, float] = field(default_factory=dict)
    """When this node or a live member last sent a beacon on each interface."""
    _pending_joins: set[Address] = field(default_factory=set)
    _pending_answers: set[NetworkInterface] = field(default_factory=set)
    _interval: float = 0.0
    """Seconds between the last beacon and the next, or 0 if the backoff was reset."""

    async def run(self) -> None:
        """Run discovery until the coroutine is canceled."""
        last_sent_at = 0.0
        try:
            while True:
                interfaces = await self._list_interfaces()
                self._set_interfaces(interfaces[:MAX_INTERFACES])
                now = self.net.reactor.seconds()
                if self.has_peers():
                    self._interval = 0.0
                    self._send_beacons(self._quiet_interfaces(now))
                elif now >= last_sent_at + self._interval:
                    self._send_beacons(list(self._ports))
                    last_sent_at = now
                    doubled = max(2 * self._interval, MIN_BEACON_INTERVAL)
                    self._interval = min(doubled, MAX_BEACON_INTERVAL)

                delay = POLL_INTERVAL
                if self._interval:
                    delay = min(delay, last_sent_at + self._interval - now)
                await deferLater(self.net.reactor, delay)
        finally:
            self._set_interfaces([])

    async def _list_interfaces(self) -> list[NetworkInterface]:
        if not IS_WINDOWS:
            return interfaces_for(self.bound.host)
        # Windows takes too long for one turn of the reactor.
        reactor = self.net.reactor
        interfaces: list[NetworkInterface] = await deferToThreadPool(
            reactor, reactor.getThreadPool(), interfaces_for, self.bound.host
        )
        return interfaces

    def _set_interfaces(self, interfaces: list[NetworkInterface]) -> None:
        """Open and close multicast ports to match the given interfaces."""
        for interface, port in list(self._ports.items()):
            if interface not in interfaces:
                del self._ports[interface]
                self._group_heard_at.pop(interface, None)
                if port is not None:
                    port.close()
        for interface in interfaces:
            if interface not in self._ports:
                self._ports[interface] = self._open_port(interface)
                # Send a beacon on the new network immediately.
                self._interval = 0.0

    def _open_port(self, interface: NetworkInterface) -> UdpPort | None:
        handle_beacon = partial(self._handle_beacon, interface)
        try:
            return UdpPort(self.net.reactor, join_group(interface), handle_beacon)
        except OSError as exc:
            log.warn(
                "cannot discover members on the network of {host} (UDP port {port}:"
                " {reason}); specify a seed instead",
                host=interface.host,
                port=PORT,
                reason=exc.strerror,
            )
            return None

    def _quiet_interfaces(self, now: float) -> list[NetworkInterface]:
        """Return the interfaces on which our group is due to send a beacon."""
        return [
            interface
            for interface in self._ports
            if now - self._group_heard_at.get(interface, -inf) >= GROUP_BEACON_INTERVAL
        ]

    def _send_beacons(self, interfaces: list[NetworkInterface]) -> None:
        for interface in interfaces:
            self._group_heard_at[interface] = self.net.reactor.seconds()
            address = self.advertise or Address(interface.host, self.bound.port)
            self._send_beacon(interface, address, self.keyring)

    def _send_beacon(
        self, interface: NetworkInterface, address: Address, keyring: KeyRing
    ) -> None:
        port = self._ports.get(interface)
        if port is None:
            return
        beacon = Beacon(key=self.net.key, address=address)
        datagram = beacon.encrypt(keyring, self.net.label)
        try:
            port.socket.sendto(datagram, group_address(interface))
        except OSError as exc:  # There is no need to retry, since beacons repeat.
            self.net.record_send_result(interface.host, exc.errno)
        else:
            self.net.record_send_result(interface.host, None)

    def _handle_beacon(
        self, interface: NetworkInterface, datagram: bytes, source: object
    ) -> None:
        try:
            beacon = Beacon.decrypt(datagram, self.keyring, self.net.label)
        except DecodeError:
            self._answer_invited_device(interface, datagram)
            return
        live_keys = self.live_keys()
        if beacon.key in live_keys:
            self._group_heard_at[interface] = self.net.reactor.seconds()
        if beacon.key == self.net.key or beacon.address in self._pending_joins:
            return
        if len(self._pending_joins) >= MAX_PENDING_JOINS:
            return
        member_count = 1 + len(live_keys)
        max_delay = min(JOIN_DELAY_PER_MEMBER * member_count, MAX_JOIN_DELAY)
        self._pending_joins.add(beacon.address)
        self.net.call_later(SystemRandom().uniform(0, max_delay), self._respond, beacon)

    def _respond(self, beacon: Beacon) -> None:
        self.net.call_later(JOIN_COOLDOWN, self._pending_joins.remove, beacon.address)
        if beacon.key not in self.live_keys():
            self.join(beacon.address)

    def _answer_invited_device(
        self, interface: NetworkInterface, datagram: bytes
    ) -> None:
        keyring = self.invite_keyring()
        if keyring is None or interface in self._pending_answers:
            return
        try:
            beacon = Beacon.decrypt(datagram, keyring, self.net.label)
        except DecodeError:
            return  # This is not an error, since other clusters may share the LAN.
        if beacon.address.port == ANY_ADDRESS.port:
            self._pending_answers.add(interface)
            self.net.call_later(JOIN_COOLDOWN, self._pending_answers.remove, interface)
            address = Address(interface.host, self.bound.port)
            self._send_beacon(interface, address, keyring)


def invite_keyring(inviter: bytes) -> KeyRing:
    """Derive the key for the beacons of an invite, from the inviter's fingerprint."""
    return KeyRing([hmac.digest(inviter, b"gossipchat invite beacon 1", "sha256")])


async def search_for_inviter(
    net: NetContext, inviter: bytes, on_found: Callable[[Address], None]
) -> None:
    """
    Look for an inviter on every LAN of this host, until the coroutine is canceled.

    Args:
        net: The transport of the invited device.
        inviter: The fingerprint in the invite code.
        on_found: Called with the address in each answer, which is not authenticated.
    """

    def handle_address(address: Address) -> None:
        # Another invited device may be searching too.
        if address.port != ANY_ADDRESS.port:
            on_found(address)

    discovery = Discovery(
        net=net,
        keyring=invite_keyring(inviter),
        bound=ANY_ADDRESS,
        advertise=None,
        has_peers=lambda: False,
        live_keys=list,
        join=handle_address,
    )
    await discovery.run()


def group_address(
    interface: NetworkInterface,
) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return the socket address to which beacons are sent on an interface."""
    if ":" in interface.host:
        return (GROUP_V6, PORT, 0, interface.index)
    return (GROUP_V4, PORT)


def join_group(interface: NetworkInterface) -> socket.socket:
    """
    Open a socket that sends and receives beacons on an interface.

    Raises:
        OSError: The port cannot be bound or the multicast group cannot be joined.
    """
    with ExitStack() as cleanup:
        udp = cleanup.enter_context(udp_socket(interface.host))
        _bind_shared_port(udp, interface)
        if udp.family == socket.AF_INET6:
            index = struct.pack("@I", interface.index)
            request = socket.inet_pton(socket.AF_INET6, GROUP_V6) + index
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index)
        else:
            local_ip = socket.inet_aton(interface.host)
            request = socket.inet_aton(GROUP_V4) + local_ip
            udp.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
            udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, local_ip)
        cleanup.pop_all()
    return udp


def _bind_shared_port(udp: socket.socket, interface: NetworkInterface) -> None:
    """Bind the beacon port in a way that lets other nodes on this host bind it too."""
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if sys.platform == "linux":
        # Receive only the group's traffic, and only from this interface.
        if udp.family == socket.AF_INET:
            udp.setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)
        udp.bind(group_address(interface))
    else:
        # Windows cannot bind to a group, and BSD would use the group as the source
        # address of our beacons. On BSD, sharing a wildcard address needs SO_REUSEPORT.
        if sys.platform != "win32":
            udp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if udp.family == socket.AF_INET6:
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        udp.bind(("", PORT))
