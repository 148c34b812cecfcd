"""
A fake cluster member that sends arbitrary memberlist messages.

Tests use it to send the same input to a Serf agent and to a gossipchat node, and then
compare how the two respond.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Self

from gossipchat.base.types import Address, NodeName, split_host_port
from gossipchat.cluster.wire import memberlist
from gossipchat.cluster.wire.keyring import KeyRing
from gossipchat.cluster.wire.memberlist import (
    Ack,
    Message,
    NodeState,
    Ping,
    PushPull,
    Vsn,
)
from gossipchat.cluster.wire.packets import PacketCodec
from gossipchat.cluster.wire.streams import StreamReader, encode_stream
from testbed.lab import DEFAULT_TIMEOUT, loopback_host

RECEIVE_BUFFER_BYTES = 1 << 20
"""Size of the UDP receive buffer. A burst of 256 acks with piggybacked gossip overflows
the default buffer unless this process is scheduled immediately."""

SENTINEL_SEQ_NO = 4_000_000
"""Sequence number of a ping whose ack shows that earlier packets were processed."""

EMPTY_TAGS = b"\xff\x80"
"""The metadata of a member without tags: Serf's magic byte and an empty msgpack map."""


class FakeMember:
    """
    A UDP socket and a TCP client that speak the memberlist protocol.

    Methods take the address of the receiving member as ``HOST:PORT``.

    Args:
        keyring: The cluster's keyring, if the cluster uses encryption.
    """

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

    def __exit__(self, *exc_info: object) -> None:
        self._socket.close()

    def send_packet(self, address: str, message: bytes | Message) -> None:
        """Send a message in a UDP packet. Raw bytes are sent unchanged."""
        if not isinstance(message, bytes):
            message = self._packets.pack([memberlist.encode(message)])
        self._socket.sendto(message, split_host_port(address))

    def receive(
        self, timeout: float = DEFAULT_TIMEOUT
    ) -> Iterator[tuple[str, Message]]:
        """Yield ``(sender, message)`` until nothing arrives for ``timeout`` seconds."""
        self._socket.settimeout(timeout)
        with suppress(TimeoutError):
            while True:
                datagram, (host, port) = self._socket.recvfrom(65535)
                for message in self._packets.unpack(datagram).messages:
                    yield f"{host}:{port}", message

    def ack_pings(self, stop: threading.Event) -> None:
        """Ack every ping until `stop` is set."""
        while not stop.is_set():
            for source, message in self.receive(0.2):
                if stop.is_set():
                    return
                if isinstance(message, Ping):
                    self.send_packet(source, Ack(message.seq_no))

    def acked_by(self, address: str, datagram: bytes) -> set[int]:
        """
        Send a datagram, and return the sequence numbers of the acks that come back.

        A sentinel ping follows the datagram. Once the sentinel is acked, no further
        acks are expected, so there is no need to wait for a timeout.
        """
        self.send_packet(address, datagram)
        self.send_packet(address, Ping(seq_no=SENTINEL_SEQ_NO, node=NodeName("")))

        acked: set[int] = set()
        for _, message in self.receive():
            if type(message) is not Ack:
                continue
            if message.seq_no == SENTINEL_SEQ_NO:
                return acked
            acked.add(message.seq_no)
        raise AssertionError(f"{address} did not ack the sentinel ping")

    def node_state(self, name: str, vsn: Vsn, meta: bytes = EMPTY_TAGS) -> NodeState:
        """Build a push/pull record for a live member at this fake's address."""
        return NodeState(
            name=NodeName(name),
            address=self.address,
            meta=meta,
            incarnation=1,
            state=memberlist.State.ALIVE,
            vsn=vsn,
        )

    def push_pull(self, address: str, *nodes: NodeState) -> Message:
        """Send a join request that lists the given members, and return the response."""
        request = PushPull(join=True, nodes=nodes)
        reader = StreamReader(self._keyring, is_response=True)
        with _connect(address) as stream:
            stream.sendall(encode_stream(request, self._keyring))
            while not reader.feed(data := stream.recv(65536)):
                assert data, f"{address} closed the connection without a full response"
        return reader.finish()

    def send_stream(self, address: str, message: Message) -> None:
        """Send a message over TCP, and wait until the recipient has read it."""
        with _connect(address) as stream:
            stream.sendall(encode_stream(message, self._keyring))
            # A node without a key ignores a socket that is closed, and so has no user.
            stream.recv(1)


def encoded_ping(seq_no: int) -> bytes:
    """Encode a ping that any member accepts and acks to the packet's source address."""
    return memberlist.encode(Ping(seq_no=seq_no, node=NodeName("")))


def _connect(address: str) -> socket.socket:
    return socket.create_connection(split_host_port(address), DEFAULT_TIMEOUT)
