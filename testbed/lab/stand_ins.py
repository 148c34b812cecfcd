"""
Present thousands of members to one real member, over the real protocol on loopback.

Each stand-in has its own address, and answers pings, indirect pings and push/pulls.
Together they ping the real member, and gossip to it at the rate of a real cluster.

They are not a cluster, so they show only what one member pays. They do not talk to each
other, forward or merge what the real member sends, refute suspicions, encrypt, or send
coordinates or digests. They accept no links, so there is no flood, store or chat among
them. This module needs Linux.
"""

import heapq
import math
import select
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from typing import Self

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import Address, NodeName
from gossipchat.cluster.membership import identity
from gossipchat.cluster.wire import lzw, memberlist, packets, streams
from gossipchat.cluster.wire.go_codec import pack_value
from gossipchat.cluster.wire.memberlist import Ack, Message, NodeState, Ping, State
from gossipchat.cluster.wire.serf import SerfState, encode_serf, encode_tags

GOSSIP_INTERVAL = 0.2 / 3
"""Every member gossips to three others five times a second, and receives as much."""

TIMEOUT = 10.0
"""Seconds that a stand-in waits on a connection, as memberlist does."""

MAX_PING_BYTES = 512

IP_PKTINFO = 8
"""The socket option with which one socket receives and sends for many addresses."""


class StandIns:
    """
    Stand-ins that answer, in threads of this process, while the context is open.

    Args:
        size: The number of stand-ins.
        is_signed: Whether they have the signed identities of gossipchat members without
            chat. Otherwise they look like Serf agents, and compress what they send.

    Attributes:
        seed: The address of a stand-in that never dies.
        ping_interval: Seconds between pings to the real member.
        on_push_pull: Called, in another thread, before each member list is sent.
    """

    def __init__(self, size: int, *, is_signed: bool = False) -> None:
        self.ping_interval = 1.0
        self.on_push_pull: Callable[[], object] = lambda: None
        self._is_signed = is_signed
        self._survivors = _Port()
        self._victims = _Port()
        self._records = [
            self._record(number, self._victims if number % 2 else self._survivors)
            for number in range(size)
        ]
        self.seed = self._records[0].address
        self._list = self._encode_list(self._records)
        self._codec = packets.PacketCodec()
        self._serials = count(1)
        self._lock = threading.Lock()
        self._gossip: list[tuple[int, int, bytes]] = []
        """A heap of each message's transmissions so far, serial number and bytes."""
        self._pinged_at: dict[int, float] = {}
        self._slowest_ack = 0.0
        self._is_closed = threading.Event()

    def __enter__(self) -> Self:
        for port in (self._survivors, self._victims):
            _in_thread(self._listen, port)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._is_closed.set()
        self._survivors.is_open = False
        self._victims.is_open = False

    def watch(self, name: NodeName, address: Address) -> None:
        """Start to ping the real member, and to gossip to it."""
        _in_thread(self._keep_pinging, name, address)
        _in_thread(self._keep_gossiping, address)

    def take_slowest_ack(self) -> float:
        """Return the longest wait for an ack since the last call, finished or not."""
        with self._lock:
            now = time.monotonic()
            unanswered = now - min(self._pinged_at.values(), default=now)
            slowest = max(self._slowest_ack, unanswered)
            self._slowest_ack = 0.0
            self._pinged_at.clear()
        return slowest

    def add_newcomers(self, number: int) -> list["Newcomer"]:
        """Add stand-ins that the real member will know of once they join through it."""
        newcomers = []
        for _ in range(number):
            record = self._record(len(self._records), self._survivors)
            self._records.append(record)
            request = self._encode_list([record], join=True)
            newcomers.append(Newcomer(record.address.host, request))
        return newcomers

    def kill_half(self) -> threading.Event:
        """
        Close the ports of half of the original stand-ins.

        The others gossip suspicions at once, and deaths after memberlist's timeout.

        Returns:
            An event that is set when each death has been gossiped once.
        """
        self._victims.is_open = False
        victims = [each for each in self._records if self._is_dead(each.address)]
        self._list = self._encode_list(
            [
                replace(each, state=State.DEAD) if self._is_dead(each.address) else each
                for each in self._records
            ]
        )
        reported = threading.Event()
        _in_thread(self._report_deaths, victims, reported)
        return reported

    # --- Records ----------------------------------------------------------------------

    def _record(self, number: int, port: "_Port") -> NodeState:
        name = NodeName(f"web-{number}")
        tags = {"role": "web", "dc": "east"}
        if self._is_signed:
            key = Ed25519PrivateKey.generate()
            tags[identity.IDENTITY_TAG] = identity.identity_tag(key, name, b"")
            tags[identity.KIND_TAG] = identity.MEMBER_KIND
            tags[identity.RUN_TAG] = f"{number:016x}"
        return NodeState(
            name=name,
            address=Address(f"127.1.{number // 250}.{number % 250 + 1}", port.number),
            meta=encode_tags(tags),
            incarnation=1,
            state=State.ALIVE,
            vsn=memberlist.OUR_VSN,
        )

    def _is_dead(self, address: Address) -> bool:
        return address.port == self._victims.number and not self._victims.is_open

    def _encode_list(self, nodes: Sequence[NodeState], *, join: bool = False) -> bytes:
        state = SerfState(
            ltime=2,
            status_ltimes={each.name: 1 for each in nodes},
            event_ltime=1,
            query_ltime=1,
            is_gossipchat=self._is_signed,
        )
        message = memberlist.PushPull(
            join=join, nodes=tuple(nodes), user_state=encode_serf(state)
        )
        return self._compress(streams.encode_stream(message))

    def _compress(self, message: bytes) -> bytes:
        if self._is_signed:
            return message
        body = {"Algo": 0, "Buf": _lzw_compress(message)}
        return bytes([packets.COMPRESS]) + pack_value(body)

    # --- Sending ----------------------------------------------------------------------

    def _keep_pinging(self, name: NodeName, address: Address) -> None:
        last_ping_at = 0.0
        # Short waits let a change of the interval take effect at once.
        while not self._is_closed.wait(0.02):
            if time.monotonic() - last_ping_at < self.ping_interval:
                continue
            last_ping_at = time.monotonic()
            ping = Ping(seq_no=next(self._serials), node=name)
            with self._lock:
                self._pinged_at[ping.seq_no] = last_ping_at
            self._survivors.send(self.seed.host, memberlist.encode(ping), address)

    def _report_deaths(
        self, victims: Sequence[NodeState], reported: threading.Event
    ) -> None:
        accuser = self._records[0].name
        self._spread(memberlist.Suspect(1, each.name, accuser) for each in victims)
        self._is_closed.wait(4 * math.log10(len(self._records)))
        with self._lock:
            self._gossip.clear()  # A death replaces the suspicion in a gossip queue.
        self._spread(memberlist.Dead(1, each.name, accuser) for each in victims)
        while not reported.is_set() and not self._is_closed.wait(GOSSIP_INTERVAL):
            with self._lock:
                if not self._gossip or self._gossip[0][0] > 0:
                    reported.set()

    def _spread(self, messages: Iterable[Message]) -> None:
        for encoded in map(memberlist.encode, messages):
            with self._lock:
                heapq.heappush(self._gossip, (0, next(self._serials), encoded))

    def _keep_gossiping(self, address: Address) -> None:
        while not self._is_closed.wait(GOSSIP_INTERVAL):
            with self._lock:
                parts = self._take_gossip()
            if parts:
                packet = self._compress(self._codec.pack(parts))
                self._survivors.send(self.seed.host, packet, address)

    def _take_gossip(self) -> list[bytes]:
        """Fill a packet with the messages that have been sent least often."""
        limit = 4 * math.ceil(math.log10(len(self._records) + 1))
        room = self._codec.budget - 2
        taken = []
        while self._gossip and len(self._gossip[0][2]) + 2 <= room:
            room -= len(self._gossip[0][2]) + 2
            taken.append(heapq.heappop(self._gossip))
        for transmissions, serial, encoded in taken:
            if transmissions + 1 < limit:
                heapq.heappush(self._gossip, (transmissions + 1, serial, encoded))
        return [encoded for _, _, encoded in taken]

    # --- Answering --------------------------------------------------------------------

    def _listen(self, port: "_Port") -> None:
        with port.tcp, port.udp:
            poller = select.poll()
            poller.register(port.tcp, select.POLLIN)
            poller.register(port.udp, select.POLLIN)
            while port.is_open:
                for descriptor, _ in poller.poll(100):
                    if descriptor == port.udp.fileno():
                        self._answer_packet(port)
                    else:
                        _in_thread(self._answer_stream, port.tcp.accept()[0])

    def _answer_packet(self, port: "_Port") -> None:
        packet, ancillary, _, sender = port.udp.recvmsg(65_536, 64)
        host = socket.inet_ntoa(ancillary[0][2][8:12])
        with suppress(DecodeError):
            for message in self._codec.unpack(packet).messages:
                if (response := self._respond(message)) is not None:
                    port.send(host, memberlist.encode(response), sender)

    def _respond(self, message: Message) -> Message | None:
        match message:
            case memberlist.IndirectPing() if self._is_dead(message.target):
                return memberlist.Nack(message.seq_no)
            case Ping() | memberlist.IndirectPing():
                return Ack(message.seq_no)
            case Ack():
                with self._lock:
                    now = time.monotonic()
                    waited = now - self._pinged_at.pop(message.seq_no, now)
                    self._slowest_ack = max(self._slowest_ack, waited)
        return None

    def _answer_stream(self, connection: socket.socket) -> None:
        # A link's TLS handshake is not a valid stream, and ends the connection.
        with connection, suppress(OSError, DecodeError):
            connection.settimeout(TIMEOUT)
            reader = streams.StreamReader()
            size = _read_message(connection, reader)
            request = reader.finish() if size <= MAX_PING_BYTES else None
            if isinstance(request, Ping):
                connection.sendall(streams.encode_stream(Ack(request.seq_no)))
            else:
                self.on_push_pull()
                connection.sendall(self._list)


class Newcomer:
    """
    A stand-in that asks the real member for its list.

    Attributes:
        attempts: The number of requests so far.
    """

    def __init__(self, host: str, request: bytes) -> None:
        self.attempts = 0
        self._host = host
        self._request = request

    def join(self, seed: Address, patience: float) -> bool:
        """Retry as a real newcomer does, and return whether a whole list arrived."""
        deadline = time.monotonic() + patience
        rng = Random(self._host)
        delay = 0.5
        while time.monotonic() < deadline:
            with suppress(OSError):
                if self._ask(seed):
                    return True
            time.sleep(delay * rng.uniform(0.5, 1))
            delay = min(2 * delay, 4.0)
        return False

    def _ask(self, seed: Address) -> bool:
        self.attempts += 1
        reader = streams.StreamReader(is_response=True)
        with socket.create_connection(seed, TIMEOUT, (self._host, 0)) as connection:
            connection.sendall(self._request)
            size = _read_message(connection, reader)
        # Decoding every list would take CPU time from the seed.
        return size > MAX_PING_BYTES or isinstance(reader.finish(), memberlist.PushPull)


class _Port:
    """A UDP and a TCP socket that have the same port on every loopback address."""

    def __init__(self) -> None:
        self.is_open = True
        while not self._bind():
            self.tcp.close()
            self.udp.close()
        self.udp.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
        self.udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        self.tcp.listen(1024)

    def send(self, source_host: str, packet: bytes, to: Address) -> None:
        source = struct.pack("I4s4x", 0, socket.inet_aton(source_host))
        with suppress(OSError):  # Another thread has just closed the socket.
            self.udp.sendmsg([packet], [(socket.IPPROTO_IP, IP_PKTINFO, source)], 0, to)

    def _bind(self) -> bool:
        self.tcp: socket.socket = socket.socket()
        self.udp: socket.socket = socket.socket(type=socket.SOCK_DGRAM)
        for each in (self.tcp, self.udp):
            each.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        self.tcp.bind(("", 0))
        self.number: int = self.tcp.getsockname()[1]
        try:
            self.udp.bind(("", self.number))
        except OSError:
            return False
        return True


def _in_thread(function: Callable[..., None], *args: object) -> None:
    threading.Thread(target=function, args=args, daemon=True).start()


def _read_message(connection: socket.socket, reader: streams.StreamReader) -> int:
    """Feed a reader until it has a whole message, and return the message's size."""
    size = 0
    while data := connection.recv(1 << 20):
        size += len(data)
        if reader.feed(data):
            return size
    raise ConnectionResetError


def _lzw_compress(plain: bytes) -> bytes:
    """Compress data as memberlist does, clearing the table whenever it is full."""
    codes = []
    table: dict[tuple[int, int], int] = {}
    code = plain[0]
    for byte in plain[1:]:
        if (code, byte) in table:
            code = table[code, byte]
            continue
        codes.append(code)
        table[code, byte] = lzw.END + 1 + len(table)
        if lzw.END + len(table) == lzw.MAX_CODE:
            codes.append(lzw.CLEAR)
            table.clear()
        code = byte
    return _pack_codes([*codes, code, lzw.END])


def _pack_codes(codes: Iterable[int]) -> bytes:
    packed = bytearray()
    bits = 0
    bit_count = 0
    highest_code = lzw.END
    for code in codes:
        bits |= code << bit_count
        bit_count += min(highest_code.bit_length(), lzw.MAX_WIDTH)
        highest_code = lzw.END if code == lzw.CLEAR else highest_code + 1
        while bit_count >= 8:
            packed.append(bits & 0xFF)
            bits >>= 8
            bit_count -= 8
    return bytes([*packed, bits])
