"""
A member made by hand, which says whatever the test likes: to an agent and to a node
alike, so that both can be seen to make the same of it.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

from gossipchat.types import Address, NodeName, split_host_port
from gossipchat.wire import memberlist
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import Ack, Message, NodeState, Ping, PushPull, Vsn
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.streams import StreamReader, encode_stream
from tests.e2e.harness import DEFAULT_TIMEOUT, loopback_host

RECEIVE_BUFFER_BYTES = 1 << 20
"""
Bytes of answers that wait unread: 256 acks with what rides on them are more than the
usual buffer, which drops the last of them when this process is not scheduled at once.
"""

SENTINEL_SEQ_NO = 4_000_000
"""The number of the ping that ends a question: what was asked before is heard."""


class FakeMember:
    """One UDP socket and whatever streams it opens; *keyring* as the cluster's."""

    def __init__(self, keyring: KeyRing | None = None) -> None:
        self._keyring = keyring
        self._packets = PacketCodec(keyring)
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setsockopt(
            socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES
        )
        self._socket.bind((loopback_host(), 0))
        self.address = Address(*self._socket.getsockname())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *raised: object) -> None:
        self._socket.close()

    def send_packet(self, address: str, message: bytes | Message) -> None:
        """Send a datagram to HOST:PORT *where*: bytes as they are, a message packed."""
        if not isinstance(message, bytes):
            message = self._packets.pack([memberlist.encode(message)])
        self._socket.sendto(message, split_host_port(address))

    def receive(
        self, timeout: float = DEFAULT_TIMEOUT
    ) -> Iterator[tuple[str, Message]]:
        """Each sender and message, until nothing has come for *patience* seconds."""
        self._socket.settimeout(timeout)
        with suppress(TimeoutError):
            while True:
                datagram, (host, port) = self._socket.recvfrom(65535)
                for message in self._packets.unpack(datagram).messages:
                    yield f"{host}:{port}", message

    def acked_by(self, address: str, datagram: bytes) -> set[int]:
        """
        The pings in *datagram* that *where* has answered by the time it answers a
        plain one that was sent after it.
        """
        self.send_packet(address, datagram)
        self.send_packet(address, Ping(SENTINEL_SEQ_NO, NodeName("")))
        acks = (said.seq_no for _, said in self.receive() if type(said) is Ack)
        numbers: set[int] = set()
        while (number := next(acks)) != SENTINEL_SEQ_NO:
            numbers.add(number)
        return numbers

    def node_state(self, name: str, vsn: Vsn, meta: bytes = b"\xff\x80") -> NodeState:
        """This stranger as a push/pull lists it."""
        alive = memberlist.State.ALIVE
        return NodeState(NodeName(name), self.address, meta, 1, alive, vsn)

    def push_pull(self, address: str, *nodes: NodeState) -> Message:
        """What *where* answers to a join that lists *nodes*."""
        with socket.create_connection(
            split_host_port(address), DEFAULT_TIMEOUT
        ) as stream:
            stream.sendall(encode_stream(PushPull(True, nodes), self._keyring))
            reader = StreamReader(self._keyring, is_response=True)
            while not reader.feed(data := stream.recv(65536)):
                assert data, f"{address} hung up"
        return reader.finish()

    def send_stream(self, address: str, message: Message) -> None:
        """A stream to *where* that wants no answer."""
        with socket.create_connection(
            split_host_port(address), DEFAULT_TIMEOUT
        ) as stream:
            stream.sendall(encode_stream(message, self._keyring))


def encoded_ping(number: int) -> bytes:
    """For whoever hears it; the ack comes back to the socket."""
    return memberlist.encode(Ping(number, NodeName("")))
