"""
Measure how many packets per second the membership code can process on one CPU.

One node in a cluster of 64 decodes each packet, runs it through the membership state
machine and encodes the responses. There are no sockets and no reactor, and time is the
thread's CPU time, so other programs do not affect the result. The cases are:

    ping     respond to a ping with an ack that carries a network coordinate
    ack      send a probe and handle its ack, including the peer's decoding and encoding
    stale    handle a gossip packet with nothing new in it, which is the common case
    update   handle a gossip packet in which every message is new and must be queued
    gossip   run a gossip tick, which fills three packets from the queue

Each case runs with and without encryption.

Example:
    python bench/packet_rate.py --seconds 1
"""

import json
import statistics
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from itertools import count, repeat
from random import Random
from typing import NamedTuple, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from bench.harness import options
from bench.harness.charts import draw_bars
from bench.harness.progress import ProgressBar
from bench.harness.results import markdown_table, save_results
from gossipchat.effects import Started, StartTimer, TimerFired
from gossipchat.membership.config import MembershipConfig
from gossipchat.membership.events import Effect, PacketReceived, SendPacket
from gossipchat.membership.identity import IDENTITY_TAG, identity_tag
from gossipchat.membership.machine import Membership
from gossipchat.membership.members import LocalNode
from gossipchat.membership.state import Callback
from gossipchat.types import Address, AuthorKey, NodeName
from gossipchat.wire.keyring import KeyRing
from gossipchat.wire.memberlist import OUR_VSN, Ack, Alive, Ping, encode
from gossipchat.wire.packets import PacketCodec
from gossipchat.wire.serf import encode_tags

CLUSTER_SIZE = 64
REPEATS = 5
MODES = ("plain", "encrypted")

COMPOUND_HEADER_BYTES = 2
PART_LENGTH_BYTES = 2

# Timers are identified by the names of the membership functions that they call.
GOSSIP_TIMER = "_tick"
PROBE_TIMER = "_run_probe_period"
PROBE_FOLLOW_UP_TIMERS = ("_send_indirect_pings", "_handle_probe_timeout")

M = TypeVar("M")


class Round(NamedTuple):
    """One round of benchmark work. Only ``run`` is timed, not the setup."""

    run: Callable[[], int]
    """Processes some packets and returns their number."""
    packet_bytes: int


@dataclass(frozen=True)
class Rate:
    """The packets per second in the median, slowest and fastest run of one case."""

    case: str
    mode: str
    packet_bytes: int
    median: float
    slowest: float
    fastest: float


class NodeUnderTest:
    """The membership state machine and packet codec of member 0 in the cluster."""

    def __init__(self, seed: int, *, encrypted: bool) -> None:
        self._rng = Random(seed)
        self.codec = PacketCodec(
            KeyRing([self._rng.randbytes(32)]) if encrypted else None
        )
        self.now = 100.0
        self._timers: dict[object, None] = {}
        self._metadata = [self._new_metadata(index) for index in range(CLUSTER_SIZE)]

        key = AuthorKey(self._new_private_key().public_key().public_bytes_raw())
        local = LocalNode(name=_name(0), address=_address(0), key=key)
        self._membership = Membership(
            local, MembershipConfig(), self._rng, budget=self.codec.budget
        )
        self._apply(self._membership.handle(Started(), self.now))
        for index in range(1, CLUSTER_SIZE):
            self.receive(self.codec.pack([self._alive_message(index, incarnation=1)]))
        # Drain the gossip queue, so that nothing is piggybacked on acks.
        while self.fire_timer(GOSSIP_TIMER):
            pass

    def receive(self, packet: bytes) -> list[bytes]:
        """Handle a packet from member 1, and return the packets sent in response."""
        event = PacketReceived(PEER_ADDRESS, self.codec.unpack(packet).messages)
        return self._apply(self._membership.handle(event, self.now))

    def receive_all(self, packets: Sequence[bytes]) -> int:
        """Handle several packets, and return how many were handled."""
        for packet in packets:
            self.receive(packet)
        return len(packets)

    def fire_timer(self, function_name: str) -> list[bytes]:
        """
        Fire the oldest timer that calls the named function, if there is one.

        Return the packets that the node sends as a result.
        """
        timer = next((key for key in self._timers if _calls(key, function_name)), None)
        if timer is None:
            return []
        del self._timers[timer]
        return self._apply(self._membership.handle(TimerFired(timer), self.now))

    def discard_timers(self, function_name: str) -> None:
        """Remove all timers that call the named function, without firing them."""
        for timer in [key for key in self._timers if _calls(key, function_name)]:
            del self._timers[timer]

    def find_message(self, packet: bytes, message_type: type[M]) -> M:
        """Decode a packet and return its first message of the given type."""
        messages = self.codec.unpack(packet).messages
        return next(
            message for message in messages if isinstance(message, message_type)
        )

    def gossip_packet(self, *, incarnation: int, offset: int) -> bytes:
        """
        Fill a packet with alive messages for consecutive members, from ``offset`` on.
        """
        parts: list[bytes] = []
        remaining = self.codec.budget - COMPOUND_HEADER_BYTES
        for position in range(offset, offset + CLUSTER_SIZE - 1):
            part = self._alive_message(1 + position % (CLUSTER_SIZE - 1), incarnation)
            remaining -= len(part) + PART_LENGTH_BYTES
            if remaining < 0:
                break
            parts.append(part)
        return self.codec.pack(parts, crc=True)

    def _apply(self, effects: list[Effect]) -> list[bytes]:
        packets = []
        for effect in effects:
            if isinstance(effect, SendPacket):
                packets.append(self.codec.pack(effect.parts, crc=effect.crc))
            elif isinstance(effect, StartTimer):
                self._timers[effect.key] = None
        return packets

    def _alive_message(self, index: int, incarnation: int) -> bytes:
        alive = Alive(
            incarnation=incarnation,
            node=_name(index),
            address=_address(index),
            meta=self._metadata[index],
            vsn=OUR_VSN,
        )
        return encode(alive)

    def _new_private_key(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self._rng.randbytes(32))

    def _new_metadata(self, index: int) -> bytes:
        tag = identity_tag(self._new_private_key(), _name(index), b"")
        return encode_tags({IDENTITY_TAG: tag})


def _name(index: int) -> NodeName:
    return NodeName(f"node-{index}")


def _address(index: int) -> Address:
    return Address(f"10.77.0.{index + 1}", 7946)


PEER_ADDRESS = _address(1)


def _calls(timer: object, function_name: str) -> bool:
    return isinstance(timer, Callback) and timer.function.__name__ == function_name


def _ping_rounds(node: NodeUnderTest) -> Iterator[Round]:
    pings = [
        Ping(seq_no=seq_no, node=_name(0), source=PEER_ADDRESS, source_node=_name(1))
        for seq_no in range(1000)
    ]
    packets = [node.codec.pack([encode(ping)]) for ping in pings]
    return repeat(Round(partial(node.receive_all, packets), len(packets[0])))


def _ack_rounds(node: NodeUnderTest) -> Iterator[Round]:
    # Ping the node to get an ack payload with a valid coordinate.
    (response,) = node.receive(node.codec.pack([encode(Ping(seq_no=1, node=_name(0)))]))
    payload = node.find_message(response, Ack).payload
    probe_count = 200

    def ack_packet(seq_no: int) -> bytes:
        return node.codec.pack([encode(Ack(seq_no=seq_no, payload=payload))])

    def run() -> int:
        for _ in range(probe_count):
            (probe,) = node.fire_timer(PROBE_TIMER)
            ping = node.find_message(probe, Ping)
            node.now += 0.001
            node.receive(ack_packet(ping.seq_no))
            # These timers have nothing to do once the probe has been acked.
            for function_name in PROBE_FOLLOW_UP_TIMERS:
                node.discard_timers(function_name)
            node.now += 1.0
        return probe_count

    return repeat(Round(run, len(ack_packet(1))))


def _stale_rounds(node: NodeUnderTest) -> Iterator[Round]:
    packets = [
        node.gossip_packet(incarnation=1, offset=offset) for offset in range(0, 1000, 3)
    ]
    return repeat(Round(partial(node.receive_all, packets), len(packets[0])))


def _update_rounds(node: NodeUnderTest) -> Iterator[Round]:
    for first_incarnation in count(2000, 1000):
        packets = [
            node.gossip_packet(incarnation=first_incarnation + index, offset=4 * index)
            for index in range(200)
        ]
        yield Round(partial(node.receive_all, packets), len(packets[0]))


def _gossip_rounds(node: NodeUnderTest) -> Iterator[Round]:
    def run() -> int:
        return sum(len(node.fire_timer(GOSSIP_TIMER)) for _ in range(10))

    for incarnation in count(2):
        # Refill the gossip queue.
        for offset in range(0, CLUSTER_SIZE, 4):
            node.receive(node.gossip_packet(incarnation=incarnation, offset=offset))
        yield Round(run, node.codec.budget)


CASES = {
    "ping": _ping_rounds,
    "ack": _ack_rounds,
    "stale": _stale_rounds,
    "update": _update_rounds,
    "gossip": _gossip_rounds,
}


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark, print a table and save the results."""
    args = _parse_args(argv)
    cases = list(args.case or CASES)
    progress = ProgressBar(stages=len(MODES) * len(cases))
    rates = []
    for mode in MODES:
        for case in cases:
            report_progress = progress.start_stage(f"{case}, {mode}")
            rates.append(measure(case, mode, args.seed, args.seconds))
            report_progress(1, 1)

    rows = [asdict(rate) for rate in rates]
    table = _format_table(rates)
    save_results("packet_rate", {"seed": args.seed, "rates": rows}, table)
    draw_bars(
        "packet_rate",
        title="Packets decoded, handled and answered on one CPU",
        groups=cases,
        series={
            mode: [rate.median for rate in rates if rate.mode == mode] for mode in MODES
        },
        x_label="Packets per second",
    )
    print(json.dumps(rows) if args.json else table)


def measure(case: str, mode: str, seed: int, seconds: float) -> Rate:
    """Run one case ``REPEATS`` times, for the given number of CPU seconds each."""
    rounds = CASES[case](NodeUnderTest(seed, encrypted=mode == "encrypted"))
    current = next(rounds)
    current.run()  # Warm up caches and lazily built tables.

    rates = []
    for _ in range(REPEATS):
        packets = 0
        cpu_time = 0.0
        while cpu_time < seconds:
            current = next(rounds)
            started_at = time.thread_time()
            packets += current.run()
            cpu_time += time.thread_time() - started_at
        rates.append(packets / cpu_time)
    return Rate(
        case=case,
        mode=mode,
        packet_bytes=current.packet_bytes,
        median=statistics.median(rates),
        slowest=min(rates),
        fastest=max(rates),
    )


def _format_table(rates: Sequence[Rate]) -> str:
    header = ["Case", "Bytes", "Packets/s", "Slowest run", "Fastest run", "µs/packet"]
    rows = [
        [
            f"{rate.case}, {rate.mode}",
            str(rate.packet_bytes),
            f"{rate.median:,.0f}",
            f"{rate.slowest:,.0f}",
            f"{rate.fastest:,.0f}",
            f"{1e6 / rate.median:.0f}",
        ]
        for rate in rates
    ]
    return markdown_table(header, rows)


def _parse_args(argv: Sequence[str] | None) -> Namespace:
    parser = options.new_parser(__doc__)
    options.add_only_mode(parser, "--sim")
    parser.add_argument(
        "--seed", type=options.integer(0), default=1, help="random seed"
    )
    parser.add_argument(
        "--seconds",
        type=options.number(0.01),
        default=1.0,
        help="CPU time for each run of a case (default: %(default)s)",
    )
    parser.add_argument(
        "--case", choices=CASES, action="append", help="run only this case (repeatable)"
    )
    options.add_json(parser)
    return options.parse(parser, argv)


if __name__ == "__main__":
    main()
