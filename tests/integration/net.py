"""Transports on real sockets in virtual time, and callers that misbehave."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL
from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IHandshakeListener, IOpenSSLContextFactory
from twisted.internet.pollreactor import PollReactor
from twisted.internet.protocol import ClientFactory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.logger import globalLogPublisher
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from gossipchat.net.config import NetConfig
from gossipchat.net.links import export_session_secret, hello_mac, make_tls_context
from gossipchat.net.transport import Transport
from gossipchat.replication.events import FrameReceived, FramesReceived, LinkOpened
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.frames import Frame, Hello, encode_frame, take_frame
from gossipchat.wire.keyring import KeyRing
from tests.unit.node.builders import outcome

reactor: Any = global_reactor
DEADLINE = 30.0
V4, V6 = Address("127.0.0.1", 0), Address("::1", 0)
KEY, OTHER_KEY = bytes(range(16)), bytes(range(32))
T = TypeVar("T")


async def wait_until(true: Callable[[], object]) -> None:
    """Wait for a condition, on the reactor of the process."""
    end = reactor.seconds() + DEADLINE
    while not true():
        assert reactor.seconds() < end, "it did not come to that"
        await deferLater(reactor, 0.005)


class ManualReactor(PollReactor):
    """A reactor that its test turns by hand. Time passes only when the test says so."""

    now = 0.0
    getReaders: Callable[[], list[Any]]  # noqa: N815
    getWriters: Callable[[], list[Any]]  # noqa: N815

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.opened = ExitStack()
        self.failures: list[Failure] = []
        self.threadpool = ThreadPool(0, 2)
        self.threadpool.start()
        self.opened.callback(self.threadpool.stop)
        observer: Any = self._logged
        globalLogPublisher.addObserver(observer)
        self.opened.callback(globalLogPublisher.removeObserver, observer)

    def _logged(self, event: dict[str, Any]) -> None:
        """Not what the garbage of earlier tests says."""
        failure = event.get("log_failure")
        if failure and "gossipchat/net/" in failure.getTraceback():
            self.failures.append(failure)

    def seconds(self) -> float:
        return self.now

    def installWaker(self) -> None:
        """It never sleeps for long."""

    def advance(self, seconds: float) -> None:
        self.now += seconds
        for _ in range(20):
            self.iterate()

    def until(self, true: Callable[[], T], step: float = 0.0) -> T:
        """Turn until something is true; *step* seconds pass in each turn."""
        end = time.monotonic() + DEADLINE
        while not (found := true()):
            assert time.monotonic() < end, "it did not come to that"
            self.now += step
            self.iterate(0.001)
        return found

    def outcome(self, asked: Deferred[Any]) -> Any:
        """The result, or the error that it failed with."""
        return self.until(outcome(asked).copy)[0]

    def bound(self, kind: int, at: Address = V4) -> tuple[socket.socket, Address]:
        """A socket that is no transport's."""
        family = socket.AF_INET6 if ":" in at.host else socket.AF_INET
        other = self.opened.enter_context(socket.socket(family, kind))
        other.bind(at)
        return other, Address(*other.getsockname()[:2])

    def silent(self) -> Address:
        """Where connections are taken, and nothing is said."""
        listening, address = self.bound(socket.SOCK_STREAM)
        listening.listen()
        return address


class Node(Transport):
    """A transport that remembers what it told."""

    def __init__(
        self,
        net: ManualReactor,
        *keys: bytes,
        label: bytes = b"",
        at: Address = V4,
        **more: Any,
    ) -> None:
        own, ring = Ed25519PrivateKey.generate(), KeyRing(keys) if keys else None
        super().__init__(net, NetConfig(**more), self._take, own, ring, label)
        self.wall_ms = lambda: round((1e9 + net.now + self.ahead) * 1000)
        self.net, self.name = net, NodeName("node")
        self.ahead = 0.0
        self.events: list[object] = []
        self.turns: list[int] = []
        """How many frames were told together."""
        self.on: dict[type, Callable[[Any], object]] = {}
        self.address = self.start(at)
        net.opened.callback(self.end, NetConfig.close_grace)

    def _take(self, event: object) -> None:
        several = event.frames if isinstance(event, FramesReceived) else (event,)
        self.events += several
        if isinstance(several[0], FrameReceived):
            self.turns.append(len(several))
        if react := self.on.get(type(event)):
            react(event)

    def told(self, kind: type[T], at_least: int = 1) -> list[T]:
        """All events of *kind*, once there are so many."""
        self.net.until(lambda: list(map(type, self.events)).count(kind) >= at_least)
        return [event for event in self.events if isinstance(event, kind)]

    def never_told(self, *kinds: type) -> bool:
        self.net.advance(0)
        return not any(isinstance(event, kinds) for event in self.events)

    def frames(self, at_least: int) -> list[Frame]:
        return [each.frame for each in self.told(FrameReceived, at_least)]

    def link_to(self, other: Node) -> list[int]:
        """Both sides' numbers of a new link."""
        before = {node: len(node.told(LinkOpened, 0)) for node in (self, other)}
        self.links.dial(other.key, other.address)
        return [node.told(LinkOpened, had + 1)[-1].link for node, had in before.items()]

    def end(self, within: float = 0) -> None:
        stopped = Deferred.fromCoroutine(self.stop())
        self.net.advance(within)
        assert self.net.outcome(stopped) is None


class Raw(Protocol, ClientFactory):
    """A TCP connection that *says* something. Returns when it is accepted."""

    transport: Any
    lost = False
    received = b""

    def __init__(self, to: Node, says: bytes = b"") -> None:
        self.to, self.says = to, says
        before = to.counters["connections.accepted"]
        to.net.connectTCP(*to.address, self)
        to.net.opened.callback(self.hang_up)
        to.net.until(lambda: to.counters["connections.accepted"] > before)

    def hang_up(self) -> None:
        if self.transport and not self.lost:
            self.transport.abortConnection()

    def until_lost(self, step: float = 0.0) -> None:
        self.to.net.until(lambda: self.lost, step)

    def buildProtocol(self, addr: object) -> Any:
        return self

    def connectionMade(self) -> None:
        self.transport.write(self.says)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost = True


@implementer(IHandshakeListener, IOpenSSLContextFactory)
class Caller(Raw):
    """Dials a link by hand: proves *key*, if any, and *says* what it likes."""

    shook_hands = False

    def __init__(
        self, to: Node, says: bytes = b"", key: bytes | None = b"", tls: Any = None
    ) -> None:
        private = Ed25519PrivateKey.generate()
        self.own = AuthorKey(private.public_key().public_bytes_raw())
        self.key = key
        self.context: SSL.Context = tls or make_tls_context(private)
        super().__init__(to, says)
        to.net.until(lambda: self.shook_hands or self.lost)

    def say(self, *frames: Frame) -> None:
        self.transport.write(encoded(*frames))

    def frames(self) -> list[Any]:
        unread = bytearray(self.received)
        return list(iter(lambda: take_frame(unread), None))

    def getContext(self) -> SSL.Context:
        return self.context

    def buildProtocol(self, addr: object) -> Any:
        return TLSMemoryBIOProtocol(TLSMemoryBIOFactory(self, True, self), self)

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)

    def handshakeCompleted(self) -> None:
        self.shook_hands = True
        if self.key is not None:
            secret = export_session_secret(self.transport.getHandle())
            mac = hello_mac(self.key, secret, self.own, self.to.key, is_dialer=True)
            self.say(Hello(1, mac, NodeName("mallory")))
        self.transport.write(self.says)


def encoded(*frames: Frame) -> bytes:
    return b"".join(map(encode_frame, frames))
