"""
Somebody who has the cluster key, and makes up members; and outsiders, who have none.
"""

import contextlib
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from random import Random

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from OpenSSL import SSL

from gossipchat.errors import DecodeError
from gossipchat.membership.identity import TAG, identity_tag
from gossipchat.net.links import exporter, make_context, prove, raw_key
from gossipchat.types import Address, AuthorKey, FeedId, NodeName
from gossipchat.wire.frames import (
    MAX_HOLDINGS_IN_FRAME,
    Frame,
    Have,
    Holding,
    Proof,
    encode_frame,
)
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import (
    OUR_VSN,
    Ack,
    NodeState,
    Ping,
    PushPull,
    State,
    encode,
)
from gossipchat.wire.packets import Packets
from gossipchat.wire.serf import encode_tags
from gossipchat.wire.streams import encode_stream
from tests.processes.lab import Lab, Node

CLAIMED = 8_192
"""Logs that a made-up link says to have, each with as many holes as are remembered:
12 MB, if nothing bounded what all links hold."""
HOLES = tuple((10 * low, 10 * low + 2) for low in range(1, 17))

TLS_RECORD = b"\x16"
"""How a link begins."""

IP_BIND_ADDRESS_NO_PORT = 24

HELD = 400
"""Connections that outsiders keep open; the older ones are closed."""


class Crowd:
    """Members that were never started: one socket answers pings for all of them."""

    def __init__(self, lab: Lab, key: bytes, count: int) -> None:
        self._ring = KeyRing([key])
        self._packets = Packets(self._ring)
        self._udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._udp.bind((lab.host, 0))
        home = Address(*self._udp.getsockname())
        self._keys = [Ed25519PrivateKey.generate() for _ in range(count)]
        self._states = tuple(
            NodeState(name, home, meta_of(name, own), 1, State.ALIVE, OUR_VSN)
            for name, own in zip(map(name_of, range(count)), self._keys, strict=True)
        )
        self._links: list[SSL.Connection] = []
        self._silent = threading.Event()
        self._udp.settimeout(0.2)
        self._answering = threading.Thread(target=self._answer)
        self._answering.start()

    def join(self, node: Node) -> None:
        """Tell *node* of all of them, as somebody does who joins."""
        told = PushPull(join=True, nodes=self._states, user_state=b"")
        with socket.create_connection(node.where, timeout=60) as stream:
            stream.sendall(encode_stream(told, self._ring, b"", answer=False))
            while stream.recv(65536):
                pass

    def link(self, node: Node, number: int) -> bool:
        """
        A link to *node* in the name of one of them, which claims logs that never were.
        Whether it was let in, and heard to the end.
        """
        link = SSL.Connection(
            make_context(self._keys[number]), socket.create_connection(node.where)
        )
        link.set_connect_state()
        try:
            link.do_handshake()
            own = AuthorKey(self._keys[number].public_key().public_bytes_raw())
            peer = raw_key(link.get_peer_certificate())
            assert peer is not None
            mac = prove(self._ring.primary, exporter(link), own, peer, dials=True)
            send(link, Proof(1, mac, name_of(number)))
            for vector in claims(number):
                send(link, vector)
        except SSL.Error:
            link.close()
            return False
        self._links.append(link)
        return True

    def fall_silent(self) -> None:
        """Nobody answers for them any more; their links stay."""
        self._silent.set()
        self._answering.join()

    def close(self) -> None:
        """End it all."""
        self.fall_silent()
        self._udp.close()
        for link in self._links:
            link.close()

    def _answer(self) -> None:
        while not self._silent.is_set():
            with contextlib.suppress(TimeoutError, DecodeError):
                datagram, source = self._udp.recvfrom(65536)
                for message in self._packets.unpack(datagram).messages:
                    if isinstance(message, Ping):
                        ack = encode(Ack(message.seq_no))
                        self._udp.sendto(self._packets.pack([ack]), source)


def name_of(number: int) -> NodeName:
    """That of one who was made up."""
    return NodeName(f"crowd-{number}")


def meta_of(name: NodeName, key: Ed25519PrivateKey) -> bytes:
    """What shows it as a node of gossipchat."""
    return encode_tags({TAG: identity_tag(key, name, b"")})


def claims(number: int) -> Iterator[Have]:
    """As much as one link can say to have."""
    chance = Random(number)
    for _ in range(0, CLAIMED, MAX_HOLDINGS_IN_FRAME):
        author = AuthorKey(chance.randbytes(32))
        holdings = tuple(
            Holding.of(FeedId(author, chance.getrandbits(62)), HOLES)
            for _ in range(MAX_HOLDINGS_IN_FRAME)
        )
        yield Have(holdings)


def send(link: SSL.Connection, frame: Frame) -> None:
    """All of it, however much the other side takes at a time."""
    data = memoryview(encode_frame(frame))
    while data:
        data = data[link.send(bytes(data[:16384])) :]


class Outsiders:
    """
    Somebody without a key who opens *rate* connections a second, to all *nodes* in
    turn, and says one byte over each.
    """

    def __init__(self, nodes: Sequence[Node], rate: int) -> None:
        self.connections = 0
        self._nodes, self._rate = nodes, rate
        self._over = threading.Event()
        self._calling = threading.Thread(target=self._call)
        self._calling.start()

    def close(self) -> None:
        self._over.set()
        self._calling.join()

    def _call(self) -> None:
        began, held = time.monotonic(), deque[socket.socket]()
        while not self._over.wait(0.002):
            due = int((time.monotonic() - began) * self._rate)
            for number in range(self.connections, due):
                held.append(half_open(self._nodes[number % len(self._nodes)]))
                if len(held) > HELD:
                    held.popleft().close()
            self.connections = due
        for connection in held:
            connection.close()


def half_open(node: Node) -> socket.socket:
    """A connection that looks like the start of a link, and is none."""
    connection = socket.socket()
    connection.setblocking(False)
    # From a host of their own: a flood costs whoever shares its host their connections.
    connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
    connection.bind((node.where[0].removesuffix(".1") + ".2", 0))
    with contextlib.suppress(BlockingIOError):
        connection.connect(node.where)
    with contextlib.suppress(OSError):  # it may not be up yet
        connection.send(TLS_RECORD)
    return connection
