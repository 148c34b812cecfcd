"""Tests for resolving host names without blocking the reactor."""

import socket
from threading import Event, current_thread

from gossipchat.cluster.member.net.addresses import resolve
from tests.integration.harness import TransportTestCase


class ResolveTests(TransportTestCase):
    def test_hanging_lookups_do_not_delay_other_lookups(self) -> None:
        """
        Twenty lookups hang at once, which would exhaust a thread pool.

        An IP literal must still resolve immediately, and another host name must resolve
        while the lookups hang. The resulting addresses are canonical, usable, free of
        duplicates and in the resolver's order.
        """
        release_slow_lookups = Event()

        def fake_getaddrinfo(host: str, port: int, type: int) -> list[object]:
            if host == "quick" and current_thread().daemon:
                ips = ["10.0.0.2", "10.0.0.1", "fe80::1%eth0", "::ffff:10.0.0.2"]
                return [(type, (ip, port)) for ip in ips]
            release_slow_lookups.wait(60)
            raise RuntimeError if port else OSError

        self.patch(socket, "getaddrinfo", fake_getaddrinfo)
        slow_lookups = [resolve(self.reactor, "slow", port) for port in range(20)]

        literal = self.successResultOf(resolve(self.reactor, "::1", 7))
        self.assertEqual(literal, (("::1", 7),))
        addresses = self.reactor.result_of(resolve(self.reactor, "quick", 7))
        self.assertEqual(addresses, (("10.0.0.2", 7), ("10.0.0.1", 7)))

        release_slow_lookups.set()
        for lookup in slow_lookups:
            self.assertIn("cannot resolve 'slow'", str(self.reactor.result_of(lookup)))
