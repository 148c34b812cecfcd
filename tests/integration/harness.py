"""A harness that runs transports on real sockets in virtual time, and fake clients."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, TypeVar, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IHandshakeListener, IOpenSSLContextFactory
from twisted.internet.pollreactor import PollReactor
from twisted.internet.protocol import ClientFactory, Protocol, connectionDone
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from gossipchat.base.types import Address, AuthorKey, NodeName
from gossipchat.cluster.member.net.config import NetConfig
from gossipchat.cluster.member.net.links.handshake import (
    LINK_VERSION,
    export_session_secret,
    hello_mac,
    make_tls_context,
)
from gossipchat.cluster.member.net.reactor import INodeReactor
from gossipchat.cluster.member.net.transport import Transport
from gossipchat.cluster.replication.events import (
    FrameReceived,
    FramesReceived,
    LinkOpened,
)
from gossipchat.cluster.wire.frames import Frame, Hello, encode_frame, take_frame
from gossipchat.cluster.wire.keyring import KeyRing
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase

T = TypeVar("T")

IPV4 = Address("127.0.0.1", 0)
IPV6 = Address("::1", 0)
KEY = bytes(range(16))
OTHER_KEY = bytes(range(32))


def encode_frames(*frames: Frame) -> bytes:
    return b"".join(encode_frame(frame) for frame in frames)


class ManualReactor(PollReactor):
    """
    A real reactor that the test runs step by step, with a manually advanced clock.

    Attributes:
        cleanups: Closes the sockets, transports and threads at the end of the test.
    """

    now = 0.0
    turn = 0
    getReaders: Callable[[], list[Any]]  # noqa: N815
    getWriters: Callable[[], list[Any]]  # noqa: N815

    def __init__(self) -> None:
        super().__init__()
        self.cleanups = ExitStack()
        self.threadpool = ThreadPool(minthreads=0, maxthreads=2)
        self.threadpool.start()
        self.cleanups.callback(self.threadpool.stop)

    def seconds(self) -> float:
        return self.now

    def iterate(self, delay: float = 0.0) -> None:
        self.turn += 1
        super().iterate(delay)

    def installWaker(self) -> None:
        """Skip the waker, since this reactor never sleeps for over a millisecond."""

    def advance(self, seconds: float) -> None:
        """Advance the clock, then run enough turns for pending I/O to settle."""
        self.now += seconds
        for _ in range(20):
            self.iterate()

    def run_until(self, condition: Callable[[], T], step: float = 0.0) -> T:
        """Run until the condition is true, advancing the clock by ``step`` per turn."""
        deadline = time.monotonic() + WAIT_TIMEOUT
        while not (result := condition()):
            assert time.monotonic() < deadline, "timed out waiting for a condition"
            self.now += step
            self.iterate(0.001)
        return result

    def result_of(self, deferred: Deferred[Any]) -> Any:
        """Run until a Deferred fires, and return its result or its exception."""
        results: list[Any] = []
        deferred.addErrback(lambda failure: failure.value).addCallback(results.append)
        self.run_until(lambda: results)
        return results[0]


class RecordingTransport(Transport):
    """
    A running transport that records the events that it emits.

    Attributes:
        events: All events so far. A ``FramesReceived`` is recorded as separate frames.
        frames_per_turn: The number of frames in each reactor turn that had any.
        handlers: An optional callback for each type of event.
        clock_offset: Seconds by which this transport's wall clock is ahead.
    """

    reactor: ManualReactor  # type: ignore[assignment]

    def __init__(
        self,
        reactor: ManualReactor,
        keys: tuple[bytes, ...],
        label: bytes,
        address: Address,
        config: NetConfig,
    ) -> None:
        super().__init__(
            reactor=cast(INodeReactor, reactor),
            config=config,
            on_event=self._record,
            identity=Ed25519PrivateKey.generate(),
            keyring=KeyRing(keys) if keys else None,
            label=label,
            wall_ms=lambda: round((1e9 + reactor.now + self.clock_offset) * 1000),
        )
        self.name = NodeName("node")
        self.clock_offset = 0.0
        self.events: list[object] = []
        self._last_turn = -1
        self.frames_per_turn: list[int] = []
        self.handlers: dict[type, Callable[[Any], object]] = {}
        self.address = self.start(address)
        reactor.cleanups.callback(self.shut_down, within=NetConfig.close_grace)

    def emitted(self, event_type: type[T]) -> list[T]:
        """Return the events of a type that have been emitted so far."""
        return [event for event in self.events if isinstance(event, event_type)]

    def wait_for(self, event_type: type[T], count: int = 1) -> list[T]:
        """Wait for at least ``count`` events of a type, and return all of them."""
        self.reactor.run_until(lambda: len(self.emitted(event_type)) >= count)
        return self.emitted(event_type)

    def wait_for_frames(self, count: int) -> list[Frame]:
        """Wait for at least ``count`` frames, and return all of them."""
        return [event.frame for event in self.wait_for(FrameReceived, count)]

    def has_emitted(self, *event_types: type) -> bool:
        """Let pending I/O settle, then check for any event of the given types."""
        self.reactor.advance(0)
        return any(isinstance(event, event_types) for event in self.events)

    def link_to(self, other: RecordingTransport) -> tuple[int, int]:
        """Open a link to another transport, and return its link number at each end."""
        our_count = len(self.emitted(LinkOpened))
        their_count = len(other.emitted(LinkOpened))
        self.links.dial(other.key, other.address)
        ours = self.wait_for(LinkOpened, our_count + 1)[-1]
        theirs = other.wait_for(LinkOpened, their_count + 1)[-1]
        return ours.link, theirs.link

    def shut_down(self, within: float = 0) -> None:
        """Stop the transport, which must finish within the given virtual seconds."""
        stopped = Deferred.fromCoroutine(self.stop())
        self.reactor.advance(within)
        assert self.reactor.result_of(stopped) is None

    def _record(self, event: object) -> None:
        parts = event.frames if isinstance(event, FramesReceived) else (event,)
        self.events += parts
        if isinstance(parts[0], FrameReceived):
            if self._last_turn != self.reactor.turn:
                self._last_turn = self.reactor.turn
                self.frames_per_turn.append(0)
            self.frames_per_turn[-1] += len(parts)
        handler = self.handlers.get(type(event))
        if handler is not None:
            handler(event)


class RawClient(Protocol, ClientFactory):
    """
    A TCP client that sends fixed bytes. Construction waits for the server to accept.
    """

    transport: Any
    is_closed = False
    received = b""

    def __init__(self, server: RecordingTransport, data: bytes = b"") -> None:
        self.server = server
        self.data = data
        accepted = server.counters["connections.accepted"]
        server.reactor.connectTCP(server.address.host, server.address.port, self)
        server.reactor.cleanups.callback(self.disconnect)
        server.reactor.run_until(
            lambda: server.counters["connections.accepted"] > accepted
        )

    def disconnect(self) -> None:
        if self.transport and not self.is_closed:
            self.transport.abortConnection()

    def wait_until_closed(self, step: float = 0.0) -> None:
        self.server.reactor.run_until(lambda: self.is_closed, step)

    def buildProtocol(self, addr: object) -> Any:
        return self

    def connectionMade(self) -> None:
        self.transport.write(self.data)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_closed = True


@implementer(IHandshakeListener, IOpenSSLContextFactory)
class LinkClient(RawClient):
    """
    A client that opens a link by hand, so that it can violate the protocol.

    Args:
        server: The transport to connect to.
        data: Bytes to send after the hello frame.
        cluster_key: The key to authenticate with, or None to send no hello frame.
        tls_context: Replaces the normal TLS context.
    """

    is_handshake_complete = False
    version = LINK_VERSION
    wants_acks = False
    is_transfer = False

    def __init__(
        self,
        server: RecordingTransport,
        data: bytes = b"",
        cluster_key: bytes | None = b"",
        tls_context: Any = None,
    ) -> None:
        identity = Ed25519PrivateKey.generate()
        self.key = AuthorKey(identity.public_key().public_bytes_raw())
        self.cluster_key = cluster_key
        self.tls_context: SSL.Context = tls_context or make_tls_context(identity)
        super().__init__(server, data)
        server.reactor.run_until(lambda: self.is_handshake_complete or self.is_closed)

    def send(self, *frames: Frame) -> None:
        self.transport.write(encode_frames(*frames))

    def frames(self) -> list[Any]:
        """Return all complete frames that have been received."""
        unread = bytearray(self.received)
        frames = []
        while (frame := take_frame(unread)) is not None:
            frames.append(frame)
        return frames

    def getContext(self) -> SSL.Context:
        return self.tls_context

    def buildProtocol(self, addr: object) -> Any:
        factory = TLSMemoryBIOFactory(self, isClient=True, wrappedFactory=self)
        return TLSMemoryBIOProtocol(factory, self)

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)

    def handshakeCompleted(self) -> None:
        self.is_handshake_complete = True
        if self.cluster_key is not None:
            mac = hello_mac(
                cluster_key=self.cluster_key,
                session_secret=export_session_secret(self.transport.getHandle()),
                sender=self.key,
                receiver=self.server.key,
                is_dialer=True,
            )
            self.hello = Hello(
                version=self.version,
                mac=mac,
                name=NodeName("mallory"),
                is_transfer=self.is_transfer,
                wants_acks=self.wants_acks,
            )
            self.send(self.hello)
        self.transport.write(self.data)


class TransferClient(LinkClient):
    """A client that opens a transfer connection by hand."""

    is_transfer = True


class TransportTestCase(IntegrationTestCase):
    """A test case that has a ``ManualReactor`` and checks that it is left clean."""

    def setUp(self) -> None:
        self.reactor = ManualReactor()

    def tearDown(self) -> None:
        """Check that stopped transports leave no sockets or timers behind."""
        reactor = self.reactor
        reactor.cleanups.close()
        reactor.run_until(lambda: not reactor.getReaders() and not reactor.getWriters())
        reactor.advance(0)
        self.assertEqual(reactor.getDelayedCalls(), [])

    def start_transport(
        self, *keys: bytes, label: bytes = b"", address: Address = IPV4, **settings: Any
    ) -> RecordingTransport:
        """Start a transport with the given cluster keys and ``NetConfig`` settings."""
        return RecordingTransport(
            self.reactor, keys, label, address, NetConfig(**settings)
        )

    def bind_socket(self, socket_type: int) -> tuple[socket.socket, Address]:
        """
        Bind a plain socket to a free loopback port, and return it with its address.
        """
        plain = socket.socket(socket.AF_INET, socket_type)
        self.reactor.cleanups.enter_context(plain)
        plain.bind(IPV4)
        return plain, Address(*plain.getsockname())

    def silent_server(self) -> Address:
        """Return an address that accepts connections but never sends anything."""
        listener, address = self.bind_socket(socket.SOCK_STREAM)
        listener.listen()
        return address
