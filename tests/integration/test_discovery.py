"""Beacons over real multicast on loopback, in virtual time."""

import os
import select
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock

from gossipchat.errors import DecodeError
from gossipchat.net import discovery
from gossipchat.net.addresses import interfaces_for
from gossipchat.net.discovery import DOMAIN, MAX_PENDING_JOINS, Beacon, Discovery
from gossipchat.net.transport import UdpPort
from gossipchat.types import Address, AuthorKey
from gossipchat.wire.keyring import KeyRing

# one after the other: each would hear the floods of the others
pytestmark = [pytest.mark.loopback, pytest.mark.xdist_group("discovery")]

ANNA = Beacon(AuthorKey(b"a" * 32), Address("127.0.0.1", 1))
BEN = Beacon(AuthorKey(b"b" * 32), Address("fd00::b", 2))


class Lan:
    """Anna's discovery, and somebody beside her who hears and sends."""

    def __init__(self) -> None:
        self.reactor: Any = MemoryReactorClock()
        self.ring = KeyRing([os.urandom(32)])
        self.living: list[AuthorKey | None] = []
        self.joined: list[Address] = []
        self.beacons_at: list[float] = []
        self._heard: list[bytes] = []
        (card,) = interfaces_for("127.0.0.1")
        self.other = UdpPort(self.reactor, discovery.join_group(card), self._hear)
        net: Any = SimpleNamespace(reactor=self.reactor, key=ANNA.key, label=b"")
        net.call_later, ways = (
            self.reactor.callLater,
            (self.living.copy, self.joined.append),
        )
        anna = Discovery(net, self.ring, ANNA.address, None, *ways)
        self.anna = Deferred.fromCoroutine(anna.run())

    def send(self, datagram: bytes) -> None:
        """Returns when all have read it, and so what was sent before."""
        self._heard.clear()
        self.other.socket.sendto(datagram, self.other.socket.getsockname())
        readers = self.reactor.getReaders()
        while ready := select.select(
            readers, [], [], 30 * (datagram not in self._heard)
        )[0]:
            for reader in ready:
                reader.doRead()

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.send(os.urandom(8))
            self.reactor.advance(1)

    def _hear(self, datagram: bytes, source: object) -> None:
        self._heard.append(datagram)
        with suppress(DecodeError):
            if Beacon.decrypt(datagram, self.ring, b"") == ANNA:
                self.beacons_at.append(self.reactor.seconds())


@pytest.fixture
def lan() -> Iterator[Lan]:
    made = Lan()
    yield made
    made.anna.addErrback(lambda _: None).cancel()
    made.other.close()
    assert made.reactor.getReaders() == made.reactor.getDelayedCalls() == []


def test_a_node_asks_while_it_is_alone_ever_more_rarely(lan: Lan) -> None:
    for lan.living[:], seconds in ([], 200), ([None], 100), ([], 8):
        lan.run(seconds)
    assert lan.beacons_at == [0, 1, 3, 7, 15, 31, 63, 123, 183, 303, 304, 306]
    assert lan.joined == [], "it never joins itself"


@pytest.mark.parametrize("is_in", [False, True], ids=["new", "brought in meanwhile"])
def test_a_beacon_that_is_played_again_is_answered_once(lan: Lan, is_in: bool) -> None:
    for _ in range(50):
        lan.send(BEN.encrypt(lan.ring, b""))
    lan.living += [BEN.key] * is_in
    lan.run(5)
    assert lan.joined == ([] if is_in else [BEN.address])


def test_strangers_get_no_answer_and_of_a_flood_only_some(lan: Lan) -> None:
    lan.send(BEN.encrypt(KeyRing([bytes(32)]), b""))
    lan.send(BEN.encrypt(lan.ring, b"other"))
    lan.send(lan.ring.encrypt(b"short", DOMAIN))
    lan.send(lan.ring.encrypt(b"a packet of memberlist" * 9))
    lan.send(b"")
    for port in range(2 * MAX_PENDING_JOINS):
        lan.send(Beacon(BEN.key, Address("10.0.0.1", port)).encrypt(lan.ring, b""))
    lan.run(5)
    assert sorted(lan.joined) == [
        ("10.0.0.1", port) for port in range(MAX_PENDING_JOINS)
    ]
