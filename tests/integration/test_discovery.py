"""Tests for LAN discovery, using real multicast on loopback and a fake clock."""

import contextlib
import os
import select
from types import SimpleNamespace
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.testing import MemoryReactorClock

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.member.net.addresses import interfaces_for
from gossipchat.cluster.member.net.discovery import (
    DOMAIN,
    MAX_PENDING_JOINS,
    Beacon,
    Discovery,
    group_address,
    join_group,
)
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.transport import UdpPort
from gossipchat.cluster.wire.keyring import KeyRing
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase

ALICE = Beacon(key=AuthorKey(b"a" * 32), address=Address("127.0.0.1", 1))
BOB = Beacon(key=AuthorKey(b"b" * 32), address=Address("fd00::b", 2))


class DiscoveryTests(IntegrationTestCase):
    """Run Alice's discovery next to an observer that sends and records datagrams."""

    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.keyring = KeyRing([os.urandom(32)])
        self.live_keys: list[AuthorKey | None] = []
        self.joined: list[Address] = []
        self.beacon_times: list[float] = []
        self.observed: list[bytes] = []

        (loopback,) = interfaces_for("127.0.0.1")
        self.group = group_address(loopback)
        self.observer = UdpPort(
            cast(INodeReactor, self.reactor), join_group(loopback), self.observe
        )
        net: Any = SimpleNamespace(
            reactor=self.reactor,
            key=ALICE.key,
            label=b"",
            call_later=self.reactor.callLater,
            record_send_result=lambda host, error_number: None,
        )
        discovery = Discovery(
            net=net,
            keyring=self.keyring,
            bound=ALICE.address,
            advertise=None,
            has_peers=lambda: bool(self.live_keys),
            live_keys=lambda: list(self.live_keys),
            join=self.joined.append,
        )
        self.running = Deferred.fromCoroutine(discovery.run())

    def tearDown(self) -> None:
        self.running.cancel()
        self.failureResultOf(self.running, CancelledError)
        self.observer.close()
        self.assertEqual(self.reactor.getReaders(), [])
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def observe(self, datagram: bytes, source: object) -> None:
        self.observed.append(datagram)
        with contextlib.suppress(DecodeError):
            if Beacon.decrypt(datagram, self.keyring, label=b"") == ALICE:
                self.beacon_times.append(self.reactor.seconds())

    def multicast(self, datagram: bytes) -> None:
        """Send a datagram, and wait until it and all earlier ones have been read."""
        self.observed.clear()
        self.observer.socket.sendto(datagram, self.group)
        while True:
            timeout = 0 if datagram in self.observed else WAIT_TIMEOUT
            readable, _, _ = select.select(self.reactor.getReaders(), [], [], timeout)
            if not readable:
                return
            for port in readable:
                port.doRead()

    def send_beacon(self, beacon: Beacon) -> None:
        self.multicast(beacon.encrypt(self.keyring, label=b""))

    def advance(self, seconds: int) -> None:
        for _ in range(seconds):
            # The random datagram flushes any beacon that Alice has just sent.
            self.multicast(os.urandom(8))
            self.reactor.advance(1)

    def test_node_sends_beacons_with_backoff_whenever_it_is_alone(self) -> None:
        self.advance(200)
        self.live_keys = [None]  # A Serf agent has joined.
        self.advance(30)
        self.live_keys = []
        self.advance(8)

        while_alone = [0, 1, 3, 7, 15, 31, 63, 123, 183]
        while_connected = [203, 213, 223]
        alone_again = [233, 234, 236]
        self.assertEqual(self.beacon_times, while_alone + while_connected + alone_again)
        # The node ignores its own beacons.
        self.assertEqual(self.joined, [])

    def test_connected_node_leaves_the_beacons_to_a_member_that_sends_them(
        self,
    ) -> None:
        self.live_keys = [BOB.key]
        for _ in range(10):
            self.send_beacon(BOB)
            self.advance(9)
        self.assertEqual(self.beacon_times, [0])

        self.advance(6)

        self.assertEqual(self.beacon_times, [0, 91])
        self.assertEqual(self.joined, [])

    def test_connected_node_responds_to_a_beacon_from_another_group(self) -> None:
        self.live_keys = [AuthorKey(b"c" * 32)]
        self.send_beacon(BOB)
        self.advance(5)

        self.assertEqual(self.joined, [BOB.address])

    def test_replayed_beacon_causes_only_one_join(self) -> None:
        for _ in range(50):
            self.send_beacon(BOB)
        self.advance(5)

        self.assertEqual(self.joined, [BOB.address])

    def test_beacon_causes_no_join_if_its_sender_has_joined_meanwhile(self) -> None:
        for _ in range(50):
            self.send_beacon(BOB)
        self.live_keys = [BOB.key]
        self.advance(5)

        self.assertEqual(self.joined, [])

    def test_invalid_beacons_are_ignored_and_pending_joins_are_limited(self) -> None:
        self.multicast(BOB.encrypt(KeyRing([bytes(32)]), label=b""))
        self.multicast(BOB.encrypt(self.keyring, label=b"other"))
        self.multicast(self.keyring.encrypt(b"too short", DOMAIN))
        self.multicast(self.keyring.encrypt(b"a memberlist packet" * 9))
        self.multicast(b"")
        flood = [Address("10.0.0.1", port) for port in range(2 * MAX_PENDING_JOINS)]
        for address in flood:
            self.send_beacon(Beacon(key=BOB.key, address=address))
        self.advance(5)

        self.assertEqual(sorted(self.joined), flood[:MAX_PENDING_JOINS])
