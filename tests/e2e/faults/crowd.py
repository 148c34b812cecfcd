"""
Somebody who has the cluster key, and makes up members; and outsiders, who have none.
"""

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

from gossipchat.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.net.links import (
    certificate_key,
    export_session_secret,
    hello_mac,
    make_tls_context,
)
from gossipchat.types import AuthorKey, FeedId, NodeName
from gossipchat.wire import frames
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import OUR_VSN, Ack, Ping, PushPull
from gossipchat.wire.serf import encode_tags
from gossipchat.wire.streams import encode_stream
from tests.e2e.harness import NodeProcess
from tests.interop.fake_member import FakeMember

CLAIMED = 8_192
"""Logs that a made-up link says to have, each with as many holes as are remembered:
12 MB, if nothing bounded what all links hold."""
HOLES = tuple((10 * low, 10 * low + 2) for low in range(1, 17))

IP_BIND_ADDRESS_NO_PORT = 24


@contextlib.contextmanager
def meanwhile(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Do *work* in a thread; its event tells it when to end. What it raises, we do."""
    over = threading.Event()
    with ThreadPoolExecutor() as pool:
        working = pool.submit(work, over)
        try:
            yield
        finally:
            over.set()
    working.result()


class Crowd(FakeMember):
    """Members that were never started: one socket answers pings for all of them."""

    def __init__(self, key: bytes, count: int) -> None:
        super().__init__(KeyRing([key]))
        self._key, self.states = key, []
        self._identities = [Ed25519PrivateKey.generate() for _ in range(count)]
        for number, own in enumerate(self._identities):
            name = NodeName(f"crowd-{number}")
            meta = encode_tags({IDENTITY_TAG: identity_tag(own, name, b"")})
            self.states.append(self.node_state(name, OUR_VSN, meta))

    def join(self, node: NodeProcess) -> None:
        """Tell *node* of all of them; a busy one need not answer."""
        told = PushPull(join=True, nodes=tuple(self.states))
        with socket.create_connection(node.socket_address, timeout=60) as stream:
            stream.sendall(encode_stream(told, self._keyring))
            while stream.recv(65536):
                pass

    def answer(self, over: threading.Event) -> None:
        while not over.is_set():
            for source, message in self.receive(0.2):
                if over.is_set():
                    return
                if isinstance(message, Ping):
                    self.send_packet(source, Ack(message.seq_no))

    def link(self, stream: socket.socket, number: int) -> bool:
        """
        Make *stream* a link of one of them, which claims logs that never were.
        Whether it was let in, and heard to the end.
        """
        link = SSL.Connection(make_tls_context(self._identities[number]), stream)
        link.set_connect_state()
        with contextlib.suppress(SSL.Error):
            link.do_handshake()
            own = AuthorKey(self._identities[number].public_key().public_bytes_raw())
            peer = certificate_key(link.get_peer_certificate())
            assert peer is not None
            mac = hello_mac(
                self._key, export_session_secret(link), own, peer, is_dialer=True
            )
            proof = frames.Hello(1, mac, self.states[number].name)
            link.sendall(frames.encode_frame(proof))
            for frame in claims(number):
                link.sendall(frames.encode_frame(frame))
            return True
        return False


def claims(seed: int) -> Iterator[frames.Have]:
    """As much as one link can say to have."""
    chance, most = Random(seed), frames.MAX_FEEDS_PER_FRAME
    for _ in range(0, CLAIMED, most):
        author = AuthorKey(chance.randbytes(32))
        feeds = (FeedId(author, chance.getrandbits(62)) for _ in range(most))
        yield frames.Have(tuple(frames.FeedRanges.of(feed, HOLES) for feed in feeds))


def outsiders(nodes: Sequence[NodeProcess], rate: int, over: threading.Event) -> None:
    """Open *rate* connections a second, to *nodes* in turn; the newest 400 are held."""
    began, held = time.monotonic(), deque[socket.socket]()
    for number, node in enumerate(cycle(nodes)):
        if over.wait(began + number / rate - time.monotonic()):
            break
        held.append(half_open(node))
        if len(held) > 400:
            held.popleft().close()
    node.lab.record_timing("outsiders a second", number / (time.monotonic() - began))
    for connection in held:
        connection.close()


def half_open(node: NodeProcess) -> socket.socket:
    """A connection that looks like the start of a link, and is none."""
    connection = socket.socket()
    connection.setblocking(False)
    # From a host of their own: a flood costs whoever shares its host their connections.
    connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
    connection.bind((node.socket_address[0].removesuffix(".1") + ".2", 0))
    with contextlib.suppress(BlockingIOError):
        connection.connect(node.socket_address)
    with contextlib.suppress(OSError):  # it may not be up yet
        connection.send(b"\x16")  # a record of TLS
    return connection
