"""
How nodes with one key find each other on a LAN, without a seed.

A node that is alone sends a beacon to a multicast group: who and where it is, encrypted
with the cluster's key. Whoever can read it joins that address, as if it were a seed. So
a running cluster sends no multicast, and a stranger gets no answer. A recorded beacon
that is played again leads to the address in it, not to who plays it.
"""

import ipaddress
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from random import SystemRandom
from typing import Self

from msgspec import Struct, field
from twisted.internet.task import deferLater
from twisted.logger import Logger

from gossipchat.errors import DecodeError
from gossipchat.net.addresses import NetworkInterface, interfaces_for, udp_socket
from gossipchat.net.connections import NetContext
from gossipchat.net.transport import UdpPort
from gossipchat.types import Address, AuthorKey
from gossipchat.wire.keyring import KeyRing

log = Logger("gossipchat")

GROUP_V4, GROUP_V6, PORT = "239.255.79.46", "ff12::7946", 27946
"""Not the cluster's port: whoever listens there on all addresses, as Serf agents do,
would get each beacon."""

DOMAIN = b"gossipchat beacon 1\0"
BEACON = struct.Struct("!32s16sH")
IP_MULTICAST_ALL = 49
"""Linux's option, which Python has no name for."""

FIRST_WAIT, LONGEST_WAIT = 1.0, 60.0
"""Seconds from one beacon to the next; each wait is twice the one before."""

LOOK_EVERY = 5.0
"""Seconds between two looks whether the node is alone, and which cards it has."""

DELAY_A_MEMBER, LONGEST_DELAY = 0.2, 10.0
"""Seconds over which members spread their answers. Most then find that another one has
brought the newcomer in."""

MAX_CARDS = 32
MAX_PENDING_JOINS = 64
"""Addresses that are being answered; the others will send their beacons again."""


class Beacon(Struct, frozen=True):
    """The node *key* is alone, and can be joined at *address*."""

    key: AuthorKey
    address: Address

    def encrypt(self, keyring: KeyRing, label: bytes) -> bytes:
        host, port = self.address
        packed = ipaddress.ip_address(host if ":" in host else f"::ffff:{host}").packed
        return keyring.encrypt(BEACON.pack(self.key, packed, port), DOMAIN + label)

    @classmethod
    def decrypt(cls, datagram: bytes, keyring: KeyRing, label: bytes) -> Self:
        """Skips what later versions append. Raises DecodeError."""
        plain = keyring.decrypt(datagram, DOMAIN + label)
        if len(plain) < BEACON.size:
            raise DecodeError("beacon", plain, f"at least {BEACON.size} bytes")
        key, packed, port = BEACON.unpack_from(plain)
        host = ipaddress.IPv6Address(packed)
        return cls(key, Address(str(host.ipv4_mapped or host), port))


class Discovery(Struct):
    """Sends beacons while the node is alone, and answers those of others."""

    net: NetContext
    keyring: KeyRing
    bound: Address
    """Where the node listens; beacons go by the cards that lead there."""
    advertise: Address | None
    """What beacons say; None: the address of the card that they go by."""
    live_keys: Callable[[], list[AuthorKey | None]]
    """The keys of the other members that live; None for each Serf agent."""
    join: Callable[[Address], object]
    """Asks whoever is at an address to let us join."""
    _groups: dict[NetworkInterface, UdpPort | None] = field(default_factory=dict)
    """None: the system has refused, and the log has said so."""
    _newcomers: set[Address] = field(default_factory=set)
    _wait: float = 0.0

    async def run(self) -> None:
        """Until it is cancelled."""
        sent_at = 0.0
        try:
            while True:
                self._use_cards(interfaces_for(self.bound.host)[:MAX_CARDS])
                now = self.net.reactor.seconds()
                if self.live_keys():
                    self._wait = 0.0
                elif now >= sent_at + self._wait:
                    self._send(self.net)
                    sent_at = now
                    self._wait = min(LONGEST_WAIT, 2 * self._wait or FIRST_WAIT)
                due = sent_at + self._wait - now if self._wait else LOOK_EVERY
                await deferLater(self.net.reactor, min(due, LOOK_EVERY))
        finally:
            self._use_cards([])

    def _use_cards(self, cards: list[NetworkInterface]) -> None:
        for card in [one for one in self._groups if one not in cards]:
            if group := self._groups.pop(card):
                group.close()
        for card in [one for one in cards if one not in self._groups]:
            self._wait = 0.0  # a new network is asked at once
            try:
                group = UdpPort(self.net.reactor, join_group(card), self._heard)
            except OSError as problem:
                group, why = None, f"UDP port {PORT}: {problem.strerror}"
                text = "can't look for members on the network of {host} ({why})"
                log.warn(text + ": name one as a seed", host=card.host, why=why)
            self._groups[card] = group

    def _send(self, net: NetContext) -> None:
        for card, group in self._groups.items():
            if group is not None:
                address = self.advertise or Address(card.host, self.bound.port)
                beacon = Beacon(net.key, address).encrypt(self.keyring, net.label)
                with suppress(OSError):  # more will follow
                    group.socket.sendto(beacon, group.socket.getsockname())

    def _heard(self, datagram: bytes, source: object) -> None:
        try:
            beacon = Beacon.decrypt(datagram, self.keyring, self.net.label)
        except DecodeError:
            return  # other clusters share the LAN, and that is nobody's mistake
        is_new = beacon.key != self.net.key and beacon.address not in self._newcomers
        if is_new and len(self._newcomers) < MAX_PENDING_JOINS:
            spread = min(LONGEST_DELAY, DELAY_A_MEMBER * (1 + len(self.live_keys())))
            self._newcomers.add(beacon.address)
            self.net.call_later(SystemRandom().uniform(0, spread), self._answer, beacon)

    def _answer(self, beacon: Beacon) -> None:
        """Once a second at most, however often the beacon is played again."""
        self.net.call_later(FIRST_WAIT, self._newcomers.remove, beacon.address)
        if beacon.key not in self.live_keys():
            self.join(beacon.address)


def join_group(card: NetworkInterface) -> socket.socket:
    """A socket in the group of beacons on the network of *card*. Raises OSError."""
    with udp_socket(card.host) as group:
        option, index = group.setsockopt, struct.pack("@i", card.index)
        option(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # for other nodes here
        if group.family == socket.AF_INET6:
            group.bind((GROUP_V6, PORT, 0, card.index))
            request = socket.inet_pton(socket.AF_INET6, GROUP_V6) + index
            option(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
        else:
            option(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)  # from this card alone
            group.bind((GROUP_V4, PORT))
            request = socket.inet_aton(GROUP_V4) + socket.inet_aton(card.host) + index
            option(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
            option(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)
        return group.dup()
