"""Attacks by an insider who invents members and by outsiders with no cluster key."""

import contextlib
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from random import Random

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL

from gossipchat.base.types import AuthorKey, FeedId, NodeName
from gossipchat.cluster.member.net.links.handshake import (
    certificate_key,
    export_session_secret,
    hello_mac,
    make_tls_context,
)
from gossipchat.cluster.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import OUR_VSN, NodeState, PushPull
from gossipchat.cluster.wire.serf import encode_tags
from gossipchat.cluster.wire.streams import encode_stream
from testbed.lab import NodeProcess
from testbed.lab.fake_member import FakeMember

FEEDS_PER_LINK = 8_192
"""
Number of feeds that each fake link advertises, each with as many gaps as a node tracks.
This would take 12 MB if there were no limit on the total for all links.
"""
RANGES_WITH_GAPS = tuple((10 * low, 10 * low + 2) for low in range(1, 17))

IP_BIND_ADDRESS_NO_PORT = 24


@contextlib.contextmanager
def in_background(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """
    Run `work` in a thread for the duration of the block, and re-raise its errors.

    The event passed to `work` is set when the block ends.
    """
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        future = pool.submit(work, stop)
        try:
            yield
        finally:
            stop.set()
    future.result()


class SybilMembers(FakeMember):
    """Many fake members that share one socket, which acks pings for all of them."""

    def __init__(self, key: bytes, count: int) -> None:
        super().__init__(KeyRing([key]))
        self._key = key
        self.states: list[NodeState] = []
        self._identities = [Ed25519PrivateKey.generate() for _ in range(count)]
        for number, identity in enumerate(self._identities):
            name = NodeName(f"crowd-{number}")
            meta = encode_tags({IDENTITY_TAG: identity_tag(identity, name, b"")})
            self.states.append(self.node_state(name, OUR_VSN, meta))

    def join(self, node: NodeProcess) -> None:
        """
        Announce all fake members to the node in a push/pull, ignoring the response.

        An overloaded node may time out before it has read the request, so this repeats
        the request until the node responds.
        """
        push_pull = PushPull(join=True, nodes=tuple(self.states))
        request = encode_stream(push_pull, self._keyring)

        def gets_response() -> bool:
            received = 0
            with connect_during_flood(node) as stream, contextlib.suppress(OSError):
                stream.settimeout(60)
                stream.sendall(request)
                while data := stream.recv(65536):
                    received += len(data)
            return received > 0

        node.lab.wait_for(gets_response, f"{node.name} answers the push/pull", 180)

    def link(self, stream: socket.socket, number: int) -> bool:
        """
        Open a link as the fake member with this index and advertise fake feeds.

        Returns whether the handshake and every frame were sent without a TLS error.
        """
        link = SSL.Connection(make_tls_context(self._identities[number]), stream)
        link.set_connect_state()
        with contextlib.suppress(SSL.Error):
            link.do_handshake()
            local_key = AuthorKey(
                self._identities[number].public_key().public_bytes_raw()
            )
            peer_key = certificate_key(link.get_peer_certificate())
            assert peer_key is not None
            mac = hello_mac(
                self._key,
                export_session_secret(link),
                local_key,
                peer_key,
                is_dialer=True,
            )
            hello = frames.Hello(1, mac, self.states[number].name)
            link.sendall(frames.encode_frame(hello))
            for frame in fake_inventory(number):
                link.sendall(frames.encode_frame(frame))
            return True
        return False


def fake_inventory(seed: int) -> Iterator[frames.Have]:
    """Generate the longest list of feeds that one link is allowed to advertise."""
    rng = Random(seed)
    feeds_per_frame = frames.MAX_FEEDS_PER_FRAME
    for _ in range(0, FEEDS_PER_LINK, feeds_per_frame):
        author = AuthorKey(rng.randbytes(32))
        feeds = (FeedId(author, rng.getrandbits(62)) for _ in range(feeds_per_frame))
        yield frames.Have(
            tuple(frames.FeedRanges.of(feed, RANGES_WITH_GAPS) for feed in feeds)
        )


def flood_connections(
    nodes: Sequence[NodeProcess], rate: int, stop: threading.Event
) -> None:
    """Open `rate` connections per second, round-robin, keeping the newest 400 open."""
    started_at = time.monotonic()
    connections = deque[socket.socket]()
    for number, node in enumerate(cycle(nodes)):
        if stop.wait(started_at + number / rate - time.monotonic()):
            break
        connections.append(open_stalled_connection(node))
        if len(connections) > 400:
            connections.popleft().close()
    node.lab.record_timing(
        "flood connections per second", number / (time.monotonic() - started_at)
    )
    for connection in connections:
        connection.close()


def connect_during_flood(node: NodeProcess) -> socket.socket:
    """
    Connect to a node whose accept queue may be full.

    On a busy host, the node cannot keep up with a flood, and the kernel drops most
    attempts to connect. Its own retries back off so quickly that it makes only six in
    a minute, so this function starts again every few milliseconds instead.
    """
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(TimeoutError):
            connection = socket.create_connection(node.socket_address, timeout=0.02)
            connection.settimeout(None)
            return connection
    raise AssertionError(f"{node.name} did not accept a connection within 120 s")


def open_stalled_connection(node: NodeProcess) -> socket.socket:
    """Open a connection that starts a TLS handshake and never finishes it."""
    connection = socket.socket()
    connection.setblocking(False)
    # Use a separate source address. A flood also crowds out legitimate connections that
    # come from the same host.
    connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
    connection.bind((node.socket_address[0].removesuffix(".1") + ".2", 0))
    with contextlib.suppress(BlockingIOError):
        connection.connect(node.socket_address)
    with contextlib.suppress(OSError):  # The connection may not be established yet.
        connection.send(b"\x16")  # The first byte of a TLS handshake record.
    return connection
