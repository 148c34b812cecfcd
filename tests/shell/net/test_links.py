"""
Links: how they are dialled, and whether what was written to them gets through.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from twisted.internet.error import TimeoutError
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.python.failure import Failure

from gossipchat.net.config import NetConfig
from gossipchat.net.connections import DelayedCalls, NetContext
from gossipchat.net.link_tls import ALL_ACKED, TcpInfo
from gossipchat.net.links import DELIVERY_CHECK, REDIAL_AFTER, DeliveryWatch, Links
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import Have
from tests.shell.net.recorded import Recorded

PEER = AuthorKey(bytes(32))
THERE = Address("10.0.0.7", 7946)


class Dialler:
    """Links whose reactor connects to nobody."""

    def __init__(self) -> None:
        self.seen = Recorded()
        self.reactor: Any = MemoryReactorClock()
        net = NetContext(self.reactor, NetConfig(), self.seen.take, lambda: 0)
        key = Ed25519PrivateKey.from_private_bytes(bytes([1]) * 32)
        self.links = Links(net, key, NodeName("n"))

    def time_out(self) -> None:
        """Nothing has answered the last attempt for as long as it should wait."""
        _, _, factory, timeout, _ = self.reactor.tcpClients[-1]
        self.reactor.advance(timeout)
        factory.clientConnectionFailed(
            self.reactor.connectors[-1], Failure(TimeoutError())
        )


def test_a_dial_is_begun_anew_each_second_at_first() -> None:
    """The kernel would be silent for longer each time; it is one dial all the same."""
    dialler = Dialler()
    dialler.links.dial(PEER, THERE)
    for tried in range(len(REDIAL_AFTER)):
        assert len(dialler.reactor.tcpClients) == tried + 1
        dialler.time_out()
    assert dialler.seen.failed == []
    dialler.reactor.advance(NetConfig().proof_timeout)
    assert [peer for peer, _ in dialler.seen.failed] == [PEER]
    assert dialler.reactor.connectors[-1]._disconnected


def test_while_a_dial_is_under_way_there_is_no_second_one() -> None:
    """Whoever asks again hears of the first."""
    dialler = Dialler()
    dialler.links.dial(PEER, THERE)
    dialler.links.dial(PEER, THERE)
    assert len(dialler.reactor.tcpClients) == 1
    dialler.reactor.advance(NetConfig().proof_timeout)
    assert len(dialler.seen.failed) == 1
    dialler.links.dial(PEER, THERE)
    assert len(dialler.reactor.tcpClients) == 2


@pytest.mark.parametrize(("tcp", "ends"), [(ALL_ACKED, 1), (TcpInfo(1, 1), 0)])
def test_a_dial_ends_when_the_old_link_goes_on(tcp: TcpInfo, ends: int) -> None:
    """Both ways: what comes over it says nothing of what we sent."""
    dialler = Dialler()
    dialler.links.dial(PEER, THERE)
    old: Any = SimpleNamespace(number=1, peer=PEER, tcp_info=lambda: tcp)
    dialler.links._open[old.number] = old
    dialler.links.received(old, Have(()))
    assert len(dialler.seen.failed) == ends
    assert dialler.reactor.connectors[-1]._disconnected == bool(ends)


# --- Whether what was written to links gets through.


class Link:
    """One whose path a test sets."""

    def __init__(self, path: TcpInfo) -> None:
        self.now = path

    def tcp_info(self) -> TcpInfo:
        return self.now


class Watched:
    def __init__(self) -> None:
        self.clock = Clock()
        self.silent: list[object] = []
        self.watch = DeliveryWatch(DelayedCalls(self.clock), self.silent.append)


def test_a_link_that_repeats_itself_in_vain_is_told_of_at_each_look() -> None:
    """Until something is acknowledged; then it is let alone."""
    watched, link = Watched(), Link(TcpInfo(retransmits=1, unacked=3))
    watched.watch.wrote(link)
    watched.clock.advance(DELIVERY_CHECK)
    assert watched.silent == []  # one packet got lost: that happens
    link.now = TcpInfo(retransmits=2, unacked=3)
    watched.clock.advance(DELIVERY_CHECK)
    watched.clock.advance(DELIVERY_CHECK)
    assert watched.silent == [link, link]
    link.now = TcpInfo(retransmits=0, unacked=1)
    watched.clock.advance(DELIVERY_CHECK)
    link.now = ALL_ACKED
    watched.clock.advance(DELIVERY_CHECK)
    assert watched.silent == [link, link]
    assert watched.clock.getDelayedCalls() == []


def test_links_on_which_nothing_is_said_are_not_looked_at() -> None:
    """No timer runs for them; one look is for all that said something."""
    watched = Watched()
    assert watched.clock.getDelayedCalls() == []
    for _ in range(3):
        watched.watch.wrote(Link(ALL_ACKED))
    assert len(watched.clock.getDelayedCalls()) == 1
    watched.clock.advance(DELIVERY_CHECK)
    assert watched.clock.getDelayedCalls() == []


def test_a_link_that_is_gone_is_forgotten() -> None:
    """Whatever it last was."""
    watched, link = Watched(), Link(TcpInfo(retransmits=9, unacked=1))
    watched.watch.wrote(link)
    watched.watch.forget(link)
    watched.clock.advance(DELIVERY_CHECK)
    assert watched.silent == []
