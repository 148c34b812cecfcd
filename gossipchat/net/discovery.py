"""
How nodes with one key find each other on a LAN, without a seed.

A node that is alone sends a beacon to a multicast group: who and where it is, encrypted
with the cluster's key. Whoever can read it joins that address, as if it were a seed. So
a running cluster sends no multicast, and a stranger gets no answer. A recorded beacon
that is played again leads to the address in it, not to who plays it.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Self

from msgspec import Struct
from twisted.internet.interfaces import IDelayedCall, IReadDescriptor
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from gossipchat.errors import DecodeError
from gossipchat.net.addresses import Card, cards_of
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
MAX_NEWCOMERS = 64
"""Addresses that are being answered; the others will send their beacons again."""


class Beacon(Struct, frozen=True):
    """The node *key* is alone, and can be joined at *address*."""

    key: AuthorKey
    address: Address

    def encrypted(self, keyring: KeyRing, label: bytes) -> bytes:
        host, port = self.address
        packed = ipaddress.ip_address(host if ":" in host else f"::ffff:{host}").packed
        return keyring.encrypt(BEACON.pack(self.key, packed, port), DOMAIN + label)

    @classmethod
    def decrypted(cls, datagram: bytes, keyring: KeyRing, label: bytes) -> Self:
        """Skips what later versions append. Raises DecodeError."""
        plain = keyring.decrypt(datagram, DOMAIN + label)
        if len(plain) < BEACON.size:
            raise DecodeError("beacon", plain, f"at least {BEACON.size} bytes")
        key, packed, port = BEACON.unpack_from(plain)
        host = ipaddress.IPv6Address(packed)
        return cls(key, Address(str(host.ipv4_mapped or host), port))


class Discovery:
    """
    Sends beacons while this node is alone, and answers those of others.

    Args:
        key: this node's.
        bound: where it listens; beacons go by the cards that lead there.
        advertise: what beacons say; None: the address of the card that they go by.
        living: the keys of the other members that live; None for each Serf agent.
        join: asks whoever is at an address to let us join.
    """

    def __init__(
        self,
        reactor: Any,
        chance: Random,
        keyring: KeyRing,
        label: bytes,
        key: AuthorKey,
        bound: Address,
        advertise: Address | None,
        living: Callable[[], list[AuthorKey | None]],
        join: Callable[[Address], None],
    ) -> None:
        self._reactor = reactor
        self._chance = chance
        self._keyring = keyring
        self._label = label
        self._key = key
        self._bound = bound
        self._advertise = advertise
        self._living = living
        self._join = join
        self._groups: dict[Card, MulticastGroup | None] = {}
        """None: the system has refused, and the log has said so."""
        self._newcomers: dict[Address, IDelayedCall] = {}
        self._wait = 0.0
        self._sent_at = reactor.seconds()
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Send a beacon if one is due, now and again and again."""
        self._use_cards(cards_of(self._bound.host)[:MAX_CARDS])
        now = self._reactor.seconds()
        if self._living():
            self._wait = 0.0
        elif now >= self._sent_at + self._wait:
            self._send()
            self._sent_at = now
            self._wait = min(LONGEST_WAIT, 2 * self._wait or FIRST_WAIT)
        due = self._sent_at + self._wait - now if self._wait else LOOK_EVERY
        self._timer = self._reactor.callLater(min(due, LOOK_EVERY), self.start)

    def stop(self) -> None:
        """Send and answer nothing more."""
        self._use_cards([])
        for timer in (self._timer, *self._newcomers.values()):
            if timer is not None and timer.active():
                timer.cancel()

    def _use_cards(self, cards: list[Card]) -> None:
        for card in [one for one in self._groups if one not in cards]:
            if group := self._groups.pop(card):
                group.close()
        for card in [one for one in cards if one not in self._groups]:
            self._wait = 0.0  # a new network is asked at once
            try:
                self._groups[card] = MulticastGroup(self._reactor, card, self._heard)
            except OSError as problem:
                self._groups[card] = None
                log.warn(
                    "can't look for members on the network of {host} (UDP port {port}:"
                    " {why}): name one with --seed",
                    host=card.host,
                    port=PORT,
                    why=problem.strerror,
                )

    def _send(self) -> None:
        for card, group in self._groups.items():
            if group is not None:
                address = self._advertise or Address(card.host, self._bound.port)
                beacon = Beacon(self._key, address)
                group.send(beacon.encrypted(self._keyring, self._label))

    def _heard(self, datagram: bytes) -> None:
        try:
            beacon = Beacon.decrypted(datagram, self._keyring, self._label)
        except DecodeError:
            return  # other clusters share the LAN, and that is nobody's mistake
        is_new = beacon.key != self._key and beacon.address not in self._newcomers
        if is_new and len(self._newcomers) < MAX_NEWCOMERS:
            spread = min(LONGEST_DELAY, DELAY_A_MEMBER * (1 + len(self._living())))
            self._newcomers[beacon.address] = self._reactor.callLater(
                self._chance.uniform(0, spread), self._answer, beacon
            )

    def _answer(self, beacon: Beacon) -> None:
        """Once a second at most, however often the beacon is played again."""
        self._newcomers[beacon.address] = self._reactor.callLater(
            FIRST_WAIT, self._newcomers.pop, beacon.address
        )
        if beacon.key not in self._living():
            self._join(beacon.address)


@implementer(IReadDescriptor)
class MulticastGroup:
    """
    The group of beacons on the network of *card*. Raises OSError.

    Not ``reactor.listenMulticast``: like ``udp.Datagrams``, it must not let a flood
    hold up the reactor.
    """

    def __init__(
        self, reactor: Any, card: Card, heard: Callable[[bytes], None]
    ) -> None:
        self._reactor = reactor
        self._heard = heard
        family = socket.AF_INET6 if ":" in card.host else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self._join(card)
        except OSError:
            self._socket.close()
            raise
        reactor.addReader(self)

    def _join(self, card: Card) -> None:
        option, index = self._socket.setsockopt, struct.pack("@i", card.number)
        self._socket.setblocking(False)
        option(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # for other nodes here
        if self._socket.family == socket.AF_INET6:
            self._socket.bind((GROUP_V6, PORT, 0, card.number))
            request = socket.inet_pton(socket.AF_INET6, GROUP_V6) + index
            option(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
        else:
            option(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)  # from this card alone
            self._socket.bind((GROUP_V4, PORT))
            request = socket.inet_aton(GROUP_V4) + socket.inet_aton(card.host) + index
            option(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
            option(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)

    def send(self, datagram: bytes) -> None:
        """No router passes it on. What the system refuses is lost: more will follow."""
        with suppress(OSError):
            self._socket.sendto(datagram, self._socket.getsockname())

    def close(self) -> None:
        self._reactor.removeReader(self)
        self._socket.close()

    # what the reactor calls

    def fileno(self) -> int:
        return self._socket.fileno()

    def doRead(self) -> None:  # noqa: N802
        with suppress(OSError):
            self._heard(self._socket.recv(1500))

    def connectionLost(self, reason: Failure) -> None:
        self.close()

    def logPrefix(self) -> str:  # noqa: N802
        return "gossipchat discovery"
